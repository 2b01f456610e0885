//! Requests shares from remote holders over any channel. The requester has a one-time age
//! key that exists only in memory, and each holder encrypts a share to it.

// The library deprecates X25519, but a post-quantum answer is too long for one line of a terminal.
#![allow(deprecated)]

use age::x25519::{Identity, Recipient};
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bundle::RecoveryShare;
use proto_types::{Code, Sha256};
use zeroize::Zeroizing;

use crate::{Error, Result};

const ANSWER_PREFIX: &str = "sranswer1";
const CODE_DOMAIN: &[u8] = b"strongroom share request v1\0";
/// Number of groups of four digits in a code. Someone who replaces the request can search offline for
/// a key with the same code, so it needs about 80 bits.
const CODE_GROUPS: usize = 6;

/// The public half of a requester's one-time key.
#[derive(Debug, Clone)]
pub struct ShareRequest(Recipient);

impl std::str::FromStr for ShareRequest {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let recipient = text.trim().parse().map_err(|_| "not a complete request; copy it again");
        recipient.map(Self)
    }
}

impl std::fmt::Display for ShareRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl ShareRequest {
    /// Returns the digits with which a holder checks, by voice, that the request is the requester's.
    pub fn code(&self) -> String {
        let digest = Sha256::digest_parts(&[CODE_DOMAIN, self.to_string().as_bytes()]);
        let groups = digest.as_chunks().0.iter().take(CODE_GROUPS);
        Vec::from_iter(groups.map(|it| format!("{:04}", u32::from_be_bytes(*it) % 10_000)))
            .join(" ")
    }

    /// Encrypts a share to the requester, as one line. Fails unless `code` is this request's.
    pub fn answer(&self, share: &RecoveryShare, code: &str) -> Result<String> {
        let digits = |text: &str| text.replace(|c: char| !c.is_ascii_digit(), "");
        if digits(code) != digits(&self.code()) {
            return Err(Error::new(Code::WrongKey, "the code does not belong to this request; no answer was created")
                .with_remedy("have the requester read the code again. If it still differs, the request is outdated or someone has replaced it"));
        }
        let encrypted = age::encrypt(&self.0, share.to_text().as_bytes()).map_err(|error| {
            Error::new(Code::Internal, format!("cannot encrypt the share: {error}"))
        })?;
        Ok(format!("{ANSWER_PREFIX}{}", BASE64_STANDARD_NO_PAD.encode(encrypted)))
    }
}

/// The one-time key that decrypts the answers to one request.
pub struct ShareRequester(Identity);

impl ShareRequester {
    /// Creates a new key.
    pub fn generate() -> Self {
        Self(Identity::generate())
    }

    /// Returns the request for the holders.
    pub fn request(&self) -> ShareRequest {
        ShareRequest(self.0.to_public())
    }

    /// Returns the text of the share in an answer, or `None` if `line` has no answer. Chat programs
    /// may add a name before it.
    pub fn open(&self, line: &str) -> Option<Result<Zeroizing<String>>> {
        let encoded = line.split_once(ANSWER_PREFIX)?.1.replace([' ', '`', '"', '\r', '\n'], "");
        let encrypted = BASE64_STANDARD_NO_PAD.decode(encoded).unwrap_or_default();
        Some(match age::decrypt(&self.0, &encrypted).map(Zeroizing::new) {
            Ok(text) => Ok(String::from_utf8_lossy(&text).into_owned().into()),
            Err(age::DecryptError::NoMatchingKeys) => Err(Error::new(
                Code::WrongKey,
                "this answers another request, and the holder has to answer the one above",
            )),
            Err(_) => {
                Err(Error::new(Code::Damaged, "the answer is incomplete, or is not on one line"))
            }
        })
    }
}
