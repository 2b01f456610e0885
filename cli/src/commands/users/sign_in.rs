//! Selects the flow of `login --sso`, prints the provider's sign-in page and opens a browser.

use std::io::Write;
use std::process::{Command, Stdio};

use backup::text::escape::{plain, plain_json};
use client::Result;
use client::access::login::sso::{SignInPage, SsoFlow, SsoOptions};
use client::access::tokens::profile::SsoProfile;

use crate::process::platform::ALWAYS_HAS_DISPLAY;

/// The program that opens the sign-in page.
#[derive(Debug, PartialEq, Eq)]
enum Browser {
    /// The value of `BROWSER`, which remote editors set to a program that also forwards ports.
    Program(String),
    /// The desktop's default browser.
    Desktop,
}

impl Browser {
    /// Returns the browser that the user would see. `variable` reads the environment.
    fn detect(variable: impl Fn(&str) -> Option<String>, always_has_display: bool) -> Option<Self> {
        let value = |name: &str| variable(name).filter(|value| !value.is_empty());
        if let Some(program) = value("BROWSER") {
            return Some(Self::Program(program));
        }
        let has_display = ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|it| value(it).is_some());
        ((always_has_display || has_display) && value("SSH_CONNECTION").is_none())
            .then_some(Self::Desktop)
    }

    fn open(&self, url: &str) -> std::io::Result<()> {
        match self {
            Self::Program(program) => {
                let mut command = Command::new(program);
                command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                command.spawn().map(drop)
            }
            Self::Desktop => open::that_detached(url),
        }
    }
}

/// Returns the options of an SSO login in this environment.
pub(super) fn options(profile: Option<&str>, device: bool, is_json: bool) -> Result<SsoOptions> {
    let browser = Browser::detect(|name| std::env::var(name).ok(), ALWAYS_HAS_DISPLAY);
    let flow = match (device, &browser) {
        (true, _) => SsoFlow::Device,
        (false, Some(_)) => SsoFlow::Browser,
        (false, None) => SsoFlow::PreferDevice,
    };
    Ok(SsoOptions {
        profile: profile.map(SsoProfile::from_text).transpose()?,
        flow,
        prompt: Box::new(move |page: &SignInPage| prompt(page, browser.as_ref(), is_json)),
    })
}

/// Prints the page at once and unwrapped, in every output format, because the command waits for it.
fn prompt(page: &SignInPage, browser: Option<&Browser>, is_json: bool) {
    let is_opened = match (page, browser) {
        (SignInPage::Browser { url, .. }, Some(browser)) => browser.open(url).is_ok(),
        _ => false,
    };
    let text = match page {
        _ if is_json => plain_json(&format!("{}\n", serde_json::json!({ "sign_in": page }))),
        SignInPage::Device { url, code } => format!(
            "To sign in, open this page on any device, and enter or confirm the code {}:\n\n  {}\n\n",
            plain(code),
            plain(url)
        ),
        SignInPage::Browser { url, .. } if is_opened => {
            format!("Sign in with your browser. If no page opens, use this link:\n\n  {url}\n\n")
        }
        SignInPage::Browser { url, redirect_url } => format!(
            "To sign in, open this page:\n\n  {url}\n\n\
             The browser then returns to {redirect_url}.\n\
             If it runs on another machine, forward that port first, for example with `ssh -L`.\n\n"
        ),
    };
    // The browser may be open even if standard error is closed.
    let _ = std::io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_browser_over_ssh_or_without_a_display() {
        let program = || Some(Browser::Program("x".to_owned()));
        for (variables, always_has_display, expected) in [
            ("", false, None),
            ("", true, Some(Browser::Desktop)),
            ("WAYLAND_DISPLAY", false, Some(Browser::Desktop)),
            ("DISPLAY SSH_CONNECTION", false, None),
            ("SSH_CONNECTION", true, None),
            ("BROWSER SSH_CONNECTION", false, program()),
        ] {
            let variable =
                |name: &str| variables.split(' ').any(|it| it == name).then(|| "x".to_owned());
            assert_eq!(Browser::detect(variable, always_has_display), expected, "{variables}");
        }
    }
}
