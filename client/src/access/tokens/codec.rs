//! The text encoding that enrollment tokens and join tokens share.
//!
//! ```text
//! text    = prefix base64url(bytes)       without padding
//! bytes   = version:u8 = 1  fields  count:u8 (length:u8 host:port)*  checksum[4]
//! ```

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto_types::{Code, Sha256};
use zeroize::Zeroizing;

use crate::error::{Error, Result};

const VERSION: u8 = 1;
/// Maximum number of coordinator addresses in a token. One reachable coordinator is enough.
const COORDINATORS_MAX: usize = 5;

/// The constants and error messages of one kind of token.
pub(crate) struct TokenCodec {
    pub(crate) prefix: &'static str,
    pub(crate) checksum_domain: &'static [u8],
    /// The token's name in the error about an unsupported version.
    pub(crate) name: &'static str,
    /// Creates the error for a text that contains no such token.
    pub(crate) missing: fn() -> Error,
    /// Creates the error for a truncated or mistyped token.
    pub(crate) mistyped: fn() -> Error,
}

impl TokenCodec {
    /// Encodes a token. `coordinators` must come from [`select_coordinators`].
    pub(crate) fn encode(&self, fields: &[&[u8]], coordinators: &[String]) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(2048));
        bytes.push(VERSION);
        for field in fields {
            bytes.extend_from_slice(field);
        }
        bytes.push(u8::try_from(coordinators.len()).expect("few coordinators"));
        for address in coordinators {
            bytes.push(u8::try_from(address.len()).expect("checked when it was generated"));
            bytes.extend_from_slice(address.as_bytes());
        }
        let checksum = self.checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        let mut text = Zeroizing::new(String::with_capacity(4096));
        text.push_str(self.prefix);
        URL_SAFE_NO_PAD.encode_string(&bytes[..], &mut text);
        text
    }

    /// Verifies a token's version and checksum, and calls `parse` with the bytes between them.
    pub(crate) fn decode<T>(&self, text: &str, parse: fn(&[u8]) -> Option<T>) -> Result<T> {
        // Accept a pasted command that contains the token.
        let mut words = text.split_whitespace();
        let encoded =
            words.find_map(|word| word.strip_prefix(self.prefix)).ok_or_else(self.missing)?;
        let mistyped = self.mistyped;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map(Zeroizing::new).map_err(|_| mistyped())?;
        if let Some(newer) = bytes.first().filter(|version| **version != VERSION) {
            let message = format!(
                "the {} has version {newer}, but this release supports only version {VERSION}",
                self.name
            );
            return Err(Error::new(Code::UnsupportedVersion, message)
                .with_remedy("use the same strongroom release as the coordinators"));
        }
        let (content, found) = bytes.split_last_chunk::<4>().ok_or_else(mistyped)?;
        if self.checksum(content) != *found {
            return Err(mistyped());
        }
        parse(content.get(1..).unwrap_or_default()).ok_or_else(mistyped)
    }

    pub(crate) fn checksum(&self, content: &[u8]) -> [u8; 4] {
        let digest: [u8; 32] = Sha256::digest([self.checksum_domain, content].concat());
        [digest[0], digest[1], digest[2], digest[3]]
    }
}

/// Returns the addresses that fit in a token. Fails if one is longer than 255 bytes.
pub(crate) fn select_coordinators(all: impl IntoIterator<Item = String>) -> Result<Vec<String>> {
    let coordinators: Vec<String> = all.into_iter().take(COORDINATORS_MAX).collect();
    if let Some(long) = coordinators.iter().find(|address| address.len() > 255) {
        return Err(Error::usage(format!("address {long:?} is too long")));
    }
    Ok(coordinators)
}

/// Parses the address list that ends a token. It must not be empty.
pub(crate) fn parse_coordinators(bytes: &[u8]) -> Option<Vec<String>> {
    let (count, mut rest) = bytes.split_first()?;
    let mut coordinators = Vec::new();
    for _ in 0..*count {
        let (length, more) = rest.split_first()?;
        let (address, more) = more.split_at_checked(usize::from(*length))?;
        coordinators.push(std::str::from_utf8(address).ok()?.to_owned());
        rest = more;
    }
    (rest.is_empty() && !coordinators.is_empty()).then_some(coordinators)
}
