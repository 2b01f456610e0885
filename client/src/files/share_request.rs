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
/// About twice the length of an answer.
const ANSWER_BYTES_MAX: usize = 1024;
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
pub struct ShareRequester {
    identity: Identity,
    /// The lines of an unfinished answer.
    partial: Option<String>,
}

impl ShareRequester {
    /// Creates a new key.
    pub fn generate() -> Self {
        Self { identity: Identity::generate(), partial: None }
    }

    /// Returns the request for the holders.
    pub fn request(&self) -> ShareRequest {
        ShareRequest(self.identity.to_public())
    }

    /// Reads the next pasted line. Chat and mail programs may wrap an answer, quote its lines, and add
    /// text around it.
    pub fn read_line(&mut self, line: &str) -> PastedLine {
        let (start, rest) =
            line.split_once(ANSWER_PREFIX).map_or((None, line), |it| (Some(String::new()), it.1));
        let Some(mut encoded) = start.or(self.partial.take()) else { return PastedLine::Other };
        self.partial = None;
        let words = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '+' && c != '/');
        for word in words.filter(|word| !word.is_empty()) {
            encoded.push_str(word);
            let encrypted = BASE64_STANDARD_NO_PAD.decode(&encoded).unwrap_or_default();
            match age::decrypt(&self.identity, &encrypted).map(Zeroizing::new) {
                Ok(text) => {
                    return PastedLine::Share(String::from_utf8_lossy(&text).into_owned().into());
                }
                Err(age::DecryptError::NoMatchingKeys) => return PastedLine::OtherRequest,
                Err(_) if encoded.len() > ANSWER_BYTES_MAX => return PastedLine::Other,
                Err(_) => {}
            }
        }
        self.partial = Some(encoded);
        PastedLine::Incomplete { is_start: line.contains(ANSWER_PREFIX) }
    }
}

/// The meaning of one line of input.
pub enum PastedLine {
    /// It completes an answer, which has this share.
    Share(Zeroizing<String>),
    /// It belongs to an answer that needs more lines.
    Incomplete {
        is_start: bool,
    },
    OtherRequest,
    /// It is not part of an answer.
    Other,
}
