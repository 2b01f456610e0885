//! Selects the proxy for a coordinator or a Kubernetes API server by the same rules as Go programs
//! such as `kubectl`. The caller supplies the environment.

use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// The proxy for a connection, or the reason why its URL is unusable.
pub type SelectedProxy = Result<Intercept, String>;

/// Returns the environment's proxy for the coordinator at `host:port`, if there is one.
pub fn for_coordinator(
    address: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<SelectedProxy> {
    let server: Uri = format!("https://{address}").parse().ok()?;
    select(&server, None, variable).transpose()
}

/// Returns `named`, which is a kubeconfig's `proxy-url`, and otherwise the environment's proxy
/// unless `NO_PROXY` exempts the server. Errors omit the proxy URL, which may contain a password.
pub fn select(
    server: &Uri,
    named: Option<&str>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Intercept>, String> {
    let first = |names: [&str; 2]| {
        names.into_iter().find_map(|name| variable(name).filter(|value| !value.is_empty()))
    };
    let (address, whose) = if let Some(named) = named.filter(|named| !named.is_empty()) {
        (named.to_owned(), "proxy-url")
    } else {
        let names = match server.scheme_str() {
            Some("http") => ["HTTP_PROXY", "http_proxy"],
            _ => ["HTTPS_PROXY", "https_proxy"],
        };
        let Some(address) = first(names) else { return Ok(None) };
        if is_exempt(server, &first(["NO_PROXY", "no_proxy"]).unwrap_or_default()) {
            return Ok(None);
        }
        (address, names[0])
    };
    let found =
        Matcher::builder().all(escape_credentials(address.trim())).build_lossy().intercept(server);
    let is_known =
        |proxy: &Intercept| !proxy.uri().scheme_str().unwrap_or("").starts_with("socks4");
    found.filter(is_known).map(Some).ok_or_else(|| {
        format!("the proxy of {whose} must be an http://, https:// or socks5:// URL")
    })
}

/// Percent-encodes the user name and password in a proxy URL. Otherwise, a character such as `@` or
/// `/` would turn part of the password into the host, which errors show.
fn escape_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let Some((credentials, host)) = rest.rsplit_once('@') else { return url.to_owned() };
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"%:".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    format!("{scheme}://{}@{host}", credentials.bytes().map(escape).collect::<String>())
}

/// Returns whether the server bypasses the environment's proxy.
fn is_exempt(server: &Uri, without: &str) -> bool {
    let Some(host) = server.host() else { return false };
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let is_loopback = host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    if host == "localhost" || is_loopback {
        return true;
    }
    let port =
        server.port_u16().unwrap_or(if server.scheme_str() == Some("http") { 80 } else { 443 });
    without.split(',').map(str::trim).filter(|entry| !entry.is_empty()).any(|entry| {
        let (name, of_port) = split_port(entry);
        if of_port.is_some_and(|of_port| of_port != port) {
            return false;
        }
        let name = name.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(name);
        // A leading dot matches subdomains only, not the domain itself.
        let is_itself = name.strip_prefix('.').is_some_and(|rest| rest.eq_ignore_ascii_case(&host));
        // The library matches addresses, CIDR ranges, names and subdomains.
        let any = Matcher::builder().all("http://proxy").no(name).build_lossy();
        name == "*" || !is_itself && any.intercept(server).is_none()
    })
}

/// Splits the port from a `NO_PROXY` entry. IPv6 addresses also contain colons.
fn split_port(entry: &str) -> (&str, Option<u16>) {
    match entry.rsplit_once(':') {
        Some((name, port)) if !name.contains(':') || name.ends_with(']') => match port.parse() {
            Ok(port) => (name.trim_matches(['[', ']']), Some(port)),
            Err(_) => (entry, None),
        },
        _ => (entry.trim_matches(['[', ']']), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(server: &str, named: Option<&str>, set: &[(&str, &str)]) -> Result<String, String> {
        let variable = |name: &str| {
            let mut set = set.iter();
            set.find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let proxy = select(&server.parse().unwrap(), named, variable)?;
        Ok(proxy.map(|proxy| proxy.uri().to_string()).unwrap_or_default())
    }

    #[test]
    fn proxies_from_environment_match_kubectl() {
        let server = "https://api.corp.example:6443";
        let proxy = ("HTTPS_PROXY", "http://proxy.example:3128");
        let other = ("https_proxy", "http://other:1");
        for (server, named, set, expected) in [
            (server, None, &[][..], ""),
            (server, None, &[proxy, other], "http://proxy.example:3128/"),
            (server, None, &[("HTTPS_PROXY", ""), other], "http://other:1/"),
            (server, None, &[("HTTPS_PROXY", "proxy.example:3128")], "http://proxy.example:3128/"),
            (server, None, &[("HTTP_PROXY", "http://other:1"), ("ALL_PROXY", "http://a:1")], ""),
            ("http://api.corp.example", None, &[proxy], ""),
            // The kubeconfig's proxy takes precedence over `NO_PROXY`.
            (
                server,
                Some("socks5://u:p@jump:1080"),
                &[proxy, ("NO_PROXY", "*")],
                "socks5://jump:1080/",
            ),
            (server, Some(""), &[proxy, ("NO_PROXY", "*")], ""),
        ] {
            assert_eq!(through(server, named, set).as_deref(), Ok(expected), "{named:?} {set:?}");
        }
        for address in ["ftp://u:hunter2@proxy", "http://", "socks4://u:hunter2@proxy:1"] {
            let refused = through(server, None, &[("HTTPS_PROXY", address)]).unwrap_err();
            assert!(refused.contains("HTTPS_PROXY") && !refused.contains("hunter2"), "{refused}");
        }
    }

    #[test]
    fn passwords_may_contain_reserved_characters() {
        for password in ["p@s/s#", "p%40s%2Fs%23"] {
            let url = format!("socks5://corp\\me:{password}@proxy:1080");
            let variable = |name: &str| (name == "https_proxy").then(|| url.clone());
            let proxy = for_coordinator("hub.example:7401", variable).unwrap().unwrap();
            assert_eq!(proxy.uri().to_string(), "socks5://proxy:1080/");
            assert_eq!(proxy.raw_auth(), Some(("corp\\me", "p@s/s#")));
        }
    }

    #[test]
    fn servers_bypass_proxy_as_in_kubectl() {
        let name = "https://api.corp.example:6443";
        let address = "https://10.2.2.5:6443";
        for (server, without, expected) in [
            (name, "corp.example", true),
            (name, " other , ,CORP.Example,", true),
            (name, ".corp.example", true),
            (name, "*.corp.example", true),
            (name, "api.corp.example:6443", true),
            (name, "api.corp.example:443", false),
            (name, ".api.corp.example", false),
            (name, "rp.example", false),
            (name, "*", true),
            (name, "proxy.example", false),
            (address, "*", true),
            (address, "10.0.0.0/8", true),
            (address, "10.2.2.5", true),
            (address, "10.2.2.5:443", false),
            (address, "10.3.0.0/16", false),
            ("https://[fd00::5]:6443", "fd00::/8", true),
            ("https://[fd00::5]:6443", "[fd00::5]:6443", true),
            ("https://[fd00::5]:6443", "fd00::6", false),
            ("https://localhost:6443", "", true),
            ("https://127.0.0.1:6443", "", true),
            ("https://[::1]:6443", "", true),
        ] {
            assert_eq!(
                is_exempt(&server.parse().unwrap(), without),
                expected,
                "{server} {without}"
            );
        }
    }
}
