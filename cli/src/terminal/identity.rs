//! Selects the identities that decrypt age files, and shows their prompts on the terminal.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use client::Result;
use client::files::age_file::KeyPrompt;
use client::files::identities::Identities;
use zeroize::Zeroizing;

use crate::output::Screen;
use crate::terminal::prompt;

pub(crate) const IDENTITY_FLAG: &str = "--identity";
/// Lists identity files like `PATH`. Unlike the flag, it is not an error where it does not apply.
pub(crate) const IDENTITY_VARIABLE: &str = "STRONGROOM_IDENTITY";

// Declares the flag for a command. `crate::run` passes its values to the session.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct IdentityArgs {
    /// Private key that decrypts a share or your personal key: an age, SSH or age plugin identity
    /// file. Can be repeated [default: $STRONGROOM_IDENTITY, or ~/.config/age/keys.txt,
    /// ~/.ssh/id_ed25519 and ~/.ssh/id_rsa]
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
}

/// Returns the identities from the flag's `files`, or else from the environment or `home`. Only
/// `files` are read immediately.
pub(crate) fn select(
    files: Vec<PathBuf>,
    home: Option<&Path>,
    screen: &Screen,
) -> Result<Identities> {
    let prompt = Arc::new(TerminalKeyPrompt(screen.clone()));
    if !files.is_empty() {
        let identities = Identities::from_files(files, prompt);
        identities.load()?;
        return Ok(identities);
    }
    let variable = std::env::var_os(IDENTITY_VARIABLE).unwrap_or_default();
    let files: Vec<PathBuf> =
        std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty()).collect();
    Ok(match files.is_empty() {
        true => Identities::from_home(home, prompt),
        false => Identities::from_files(files, prompt),
    })
}

struct TerminalKeyPrompt(Screen);

impl TerminalKeyPrompt {
    /// Standard input may be a pipe with other shares, so standard error counts too.
    fn has_terminal(&self) -> bool {
        self.0.captured().is_none() && (prompt::is_interactive() || std::io::stderr().is_terminal())
    }
}

impl KeyPrompt for TerminalKeyPrompt {
    fn show(&self, message: &str) {
        if self.has_terminal() {
            // JSON output omits notes, but the plugin may be waiting for the user.
            let _ = writeln!(std::io::stderr(), "{message}");
        } else {
            self.0.note(message);
        }
    }

    fn ask(&self, question: &str, is_secret: bool) -> Option<Zeroizing<String>> {
        if !self.has_terminal() {
            return None;
        }
        let question = format!("{}: ", question.trim_end_matches(':'));
        let answer = if is_secret { prompt::hidden(&question) } else { prompt::visible(&question) };
        answer.ok()
    }
}
