//! Validation of `HOST:PORT` addresses, shared by all config files, flags and messages.
//!
//! Replicated addresses keep their original check in `apply`, because coordinators of all versions
//! must reach the same result.

use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};

/// The error for an invalid address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a valid address{reason}: use HOST:PORT, such as 10.0.0.1:7401 or [::1]:7401"
)]
pub struct AddressError {
    text: String,
    reason: &'static str,
}

/// Splits a `HOST:PORT` listen address. Port 0 is allowed and selects a free port.
pub fn split_address(text: &str) -> Result<(&str, u16), AddressError> {
    let refused = |reason| AddressError { text: text.to_owned(), reason };
    if text.contains("://") {
        return Err(refused(", because it includes a URL scheme"));
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Err(refused(", because its port is missing"));
    }
    let (host, port) =
        text.rsplit_once(':').ok_or_else(|| refused(", because its port is missing"))?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let port = port.parse().ok().filter(|_| is_number);
    let port = port.ok_or_else(|| refused(", because its port is not a number up to 65535"))?;
    let is_name = |c: char| c.is_alphanumeric() || matches!(c, '-' | '.' | '_');
    let is_host = match host.starts_with('[') {
        true => text.parse::<SocketAddrV6>().is_ok(),
        false => !host.is_empty() && host.chars().all(is_name),
    };
    if is_host { Ok((host, port)) } else { Err(refused("")) }
}

/// Validates a `HOST:PORT` address to connect to. Port 0 is rejected.
pub fn check_address(text: &str) -> Result<(), AddressError> {
    match split_address(text)? {
        (_, 0) => Err(AddressError {
            text: text.to_owned(),
            reason: ", because clients cannot connect to port 0",
        }),
        _ => Ok(()),
    }
}

/// Validates an address that is advertised to other hosts. Like [`check_address`], but also rejects
/// wildcard addresses such as `0.0.0.0`.
pub fn check_advertised(text: &str) -> Result<(), AddressError> {
    check_address(text)?;
    let (host, _) = split_address(text)?;
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            let reason = ", because clients cannot connect to a wildcard address";
            Err(AddressError { text: text.to_owned(), reason })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_host_and_port_and_nothing_else() {
        for good in [
            "10.0.0.1:7401",
            "[::1]:7401",
            "[fe80::1%2]:7401",
            "one.example:7401",
            "co_1.strongroom.svc.cluster.local.:7401",
            "bücher.example:1",
        ] {
            assert_eq!(check_advertised(good), Ok(()), "{good}");
        }
        for (bad, reason) in [
            ("https://one.example:7401", "URL scheme"),
            ("grpc://10.0.0.1:7401/", "URL scheme"),
            ("::1", "missing"),
            ("fd00::1:7401", "missing"),
            ("one.example", "missing"),
            ("[::1]", "65535"),
            ("one.example:", "65535"),
            ("one.example:+80", "65535"),
            ("one.example:70000", "65535"),
            ("one.example:7401/", "65535"),
            ("one.example:0", "port 0"),
            ("0.0.0.0:7401", "wildcard"),
            ("[::]:7401", "wildcard"),
            (":7401", "HOST:PORT"),
            ("one example:7401", "HOST:PORT"),
            ("ann@one.example:7401", "HOST:PORT"),
            ("", "missing"),
        ] {
            let message = check_advertised(bad).unwrap_err().to_string();
            assert!(message.contains(reason) && message.contains("HOST:PORT"), "{bad}: {message}");
        }
        for listen in ["0.0.0.0:7401", "[::]:0", "127.0.0.1:0"] {
            assert!(split_address(listen).is_ok(), "{listen}");
        }
        // Connecting to the wildcard address works on the same host.
        assert_eq!(check_address("0.0.0.0:7401"), Ok(()));
    }
}
