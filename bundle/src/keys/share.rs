//! A Shamir share of the recovery key and its text format. The text holds the share's set, its
//! value, and a Bech32m checksum that detects up to four wrong characters.
//!
//! Shares may be typed from paper, so spaces, hyphens, line breaks and case are ignored. See
//! `docs/formats.md` for the layout, and `share_set` for splitting and combining.

use std::fmt;

use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32m, ByteIterExt, Fe32IterExt, Hrp};
use proto_types::{Code, KeyFingerprint};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::keys::key_file::{FieldReader, MAX_KEY_FILE_BYTES};
use crate::keys::secret::Secret32;

/// Maximum number of shares in a set. This is enough in practice, and keeps `recovery.pub` small.
pub const MAX_SHARES: u8 = 64;
/// Minimum threshold. With a threshold of one, every holder would have the whole key.
pub const MIN_THRESHOLD: u8 = 2;

const PREFIX: &str = "srshare";
pub(crate) const START: &str = "srshare1";
const ALPHABET: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const VERSION: u8 = 1;
const SET_BYTES: usize = 5;
const KEY_BYTES: usize = 4;
const SHARE_BYTES: usize = 1 + SET_BYTES + KEY_BYTES + 3 + 32;
/// 45 bytes encode to exactly 72 characters, followed by six checksum characters.
const CHARACTERS: usize = SHARE_BYTES * 8 / 5 + 6;
/// Number of characters per group. A share has 13 groups.
const GROUP: usize = 6;
const DIGEST_DOMAIN: &[u8] = b"strongroom recovery share v1\0";

/// Identifies the shares from one split of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareSet {
    id: [u8; SET_BYTES],
    key: [u8; KEY_BYTES],
    threshold: u8,
    total: u8,
}

impl ShareSet {
    pub(crate) fn new(
        id: [u8; SET_BYTES],
        key: KeyFingerprint,
        threshold: u8,
        total: u8,
    ) -> Option<Self> {
        Self::checked(id, first_bytes(key), threshold, total)
    }

    fn checked(
        id: [u8; SET_BYTES],
        key: [u8; KEY_BYTES],
        threshold: u8,
        total: u8,
    ) -> Option<Self> {
        let possible = MIN_THRESHOLD <= threshold && threshold <= total && total <= MAX_SHARES;
        possible.then_some(Self { id, key, threshold, total })
    }

    /// Returns the set's random ID in hexadecimal.
    pub fn id(&self) -> String {
        hex::encode(self.id)
    }
    /// Returns the number of shares needed to reconstruct the key.
    pub const fn threshold(&self) -> u8 {
        self.threshold
    }
    /// Returns the number of shares in the set.
    pub const fn total(&self) -> u8 {
        self.total
    }
    /// Returns whether the set claims to belong to the recovery key with this fingerprint.
    pub fn is_of(&self, key: KeyFingerprint) -> bool {
        self.key == first_bytes(key)
    }
    /// Returns the set's random ID.
    pub const fn id_bytes(&self) -> &[u8; SET_BYTES] {
        &self.id
    }
}

impl fmt::Display for ShareSet {
    /// Formats the set's ID and the start of its key's fingerprint.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of recovery key {}", self.id(), hex::encode(self.key))
    }
}

fn first_bytes(key: KeyFingerprint) -> [u8; KEY_BYTES] {
    let mut first = [0; KEY_BYTES];
    first.copy_from_slice(&key.as_bytes()[..KEY_BYTES]);
    first
}

/// An error parsing a share.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShareError {
    /// The input is empty.
    #[error("the share is missing: the input is empty")]
    Missing,
    /// The input does not start with the share prefix.
    #[error(
        "not a recovery key share: a share begins with {START}; if you typed it in, check the \
         first characters for a typo"
    )]
    NotAShare,
    /// The input has a character outside the alphabet.
    #[error(
        "the share is damaged: group {group} contains an invalid character (groups have six \
         characters and start after {START}). A group never contains b, i, o, 1 or punctuation"
    )]
    Character {
        /// One-based index of the character group.
        group: usize,
    },
    /// Characters are missing.
    #[error("the share is truncated: found {found} of {CHARACTERS} characters after {START}")]
    TooShort {
        /// Number of characters found.
        found: usize,
    },
    /// There are too many characters.
    #[error(
        "the share is too long: found more than {CHARACTERS} characters after {START}; enter one \
         share at a time"
    )]
    TooLong,
    /// The checksum is invalid, but changing one character would make it valid.
    #[error(
        "the share is damaged: its checksum does not match. If only one character is wrong, it is \
         in group {group} (groups have six characters and start after {START})"
    )]
    OneCharacter {
        /// One-based index of the character group.
        group: usize,
    },
    /// The checksum is invalid.
    #[error(
        "the share is damaged: its checksum does not match, and more than one character is wrong \
         or two are swapped; compare it with your paper copy, group by group"
    )]
    Checksum,
    /// The format version is not supported.
    #[error(
        "the share has format version {0}, but this build supports version {VERSION}: use a newer \
         strongroom"
    )]
    Version(u8),
    /// The checksum is valid, but a field is out of range.
    #[error(
        "the share is not valid: its {what} is out of range. This is not a share that strongroom \
         created"
    )]
    Contents {
        /// Name of the field.
        what: &'static str,
    },
}

impl ShareError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Missing => Code::KeyMissing,
            Self::NotAShare => Code::WrongKey,
            Self::TooShort { .. } => Code::KeyTooShort,
            Self::Version(_) => Code::UnsupportedVersion,
            Self::Character { .. }
            | Self::TooLong
            | Self::OneCharacter { .. }
            | Self::Checksum
            | Self::Contents { .. } => Code::Damaged,
        }
    }
}

/// One share of the recovery key. Fewer shares than the threshold reveal nothing about the key.
pub struct RecoveryShare {
    set: ShareSet,
    index: u8,
    value: Secret32,
}

impl RecoveryShare {
    pub(crate) fn new(set: ShareSet, index: u8, value: &[u8]) -> Option<Self> {
        let possible = 1 <= index && index <= set.total;
        Some(Self { set, index, value: Secret32::from_slice(value)? }).filter(|_| possible)
    }

    /// Returns the set that the share belongs to.
    pub const fn set(&self) -> &ShareSet {
        &self.set
    }
    /// Returns the share's one-based index in its set.
    pub const fn index(&self) -> u8 {
        self.index
    }
    pub(crate) const fn value(&self) -> &Secret32 {
        &self.value
    }
    /// Returns whether two shares are identical. Compares their values in constant time.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.set == other.set
            && self.index == other.index
            && bool::from(self.value.expose()[..].ct_eq(&other.value.expose()[..]))
    }

    /// Returns the digest that is recorded so that this share can be verified alone. It does not
    /// reveal the share, whose value is 32 random bytes.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::new().chain_update(DIGEST_DOMAIN).chain_update(&self.bytes()[..]).finalize().into()
    }

    /// Parses a share from its text form or from a share file. Lines that start with `#` are
    /// ignored. Errors never quote the input.
    pub fn from_text(text: &str) -> Result<Self, ShareError> {
        let written = normalize(text);
        if written.is_empty() {
            return Err(ShareError::Missing);
        }
        let data = written.strip_prefix(START).ok_or(if START.starts_with(written.as_str()) {
            ShareError::TooShort { found: 0 }
        } else {
            ShareError::NotAShare
        })?;
        if let Some(at) = data.chars().position(|c| !ALPHABET.contains(c)) {
            return Err(ShareError::Character { group: at / GROUP + 1 });
        }
        if data.len() < CHARACTERS {
            return Err(ShareError::TooShort { found: data.len() });
        }
        if data.len() > CHARACTERS {
            return Err(ShareError::TooLong);
        }
        let checked =
            CheckedHrpstring::new::<Bech32m>(&written).map_err(|_| locate_typo(&written))?;
        let mut bytes = Zeroizing::new([0; SHARE_BYTES]);
        for (place, byte) in bytes.iter_mut().zip(checked.byte_iter()) {
            *place = byte;
        }
        Self::from_bytes(&bytes)
    }

    /// Returns the text form: one line of character groups to write down or print.
    pub fn to_text(&self) -> Zeroizing<String> {
        let hrp = Hrp::parse(PREFIX).expect("the prefix is lower-case letters");
        // Reserve the full size here and below, so that no reallocation leaves a copy behind.
        let mut joined = Zeroizing::new(String::with_capacity(START.len() + CHARACTERS));
        let bytes = self.bytes();
        let symbols = bytes.iter().copied().bytes_to_fes();
        for character in symbols.with_checksum::<Bech32m>(&hrp).chars() {
            joined.push(character);
        }
        let mut text = Zeroizing::new(String::with_capacity(2 * joined.len()));
        for (at, character) in joined.chars().enumerate() {
            if at >= START.len() && (at - START.len()).is_multiple_of(GROUP) {
                text.push(' ');
            }
            text.push(character);
        }
        text
    }

    /// Returns the text of the file or printout for the share's holder.
    pub fn to_file_text(&self) -> Zeroizing<String> {
        let Self { set, index, .. } = self;
        let mut text = Zeroizing::new(String::with_capacity(1024));
        let comment = format!(
            "# strongroom share {index} of {}, set {set}.\n\
             # Any {} shares of this set together decrypt every backup in the fleet. Keep this one\n\
             # secret, offline, and separate from the others.\n",
            set.total, set.threshold
        );
        text.push_str(&comment);
        text.push_str(&self.to_text());
        text.push('\n');
        text
    }

    fn bytes(&self) -> Zeroizing<[u8; SHARE_BYTES]> {
        let ShareSet { id, key, threshold, total } = &self.set;
        let mut bytes = Zeroizing::new([0; SHARE_BYTES]);
        let fields: [&[u8]; 5] =
            [&[VERSION], id, key, &[*threshold, *total, self.index], self.value.expose()];
        let mut rest = &mut bytes[..];
        for field in fields {
            let (place, next) = rest.split_at_mut(field.len());
            place.copy_from_slice(field);
            rest = next;
        }
        bytes
    }

    fn from_bytes(bytes: &[u8; SHARE_BYTES]) -> Result<Self, ShareError> {
        let impossible = |what| ShareError::Contents { what };
        let mut fields = FieldReader(bytes);
        let short = || impossible("length");
        let [version] = fields.take().ok_or_else(short)?;
        if version != VERSION {
            return Err(ShareError::Version(version));
        }
        let id = fields.take().ok_or_else(short)?;
        let key = fields.take().ok_or_else(short)?;
        let [threshold, total, index] = fields.take().ok_or_else(short)?;
        let set = ShareSet::checked(id, key, threshold, total)
            .ok_or_else(|| impossible("number of shares"))?;
        Self::new(set, index, fields.0).ok_or_else(|| impossible("index"))
    }
}

/// Locates a single wrong character by finding the substitution that makes the checksum valid.
/// There is at most one. The error reports its position but never corrects it, because the user can
/// check the paper copy.
fn locate_typo(written: &str) -> ShareError {
    let mut tried = Zeroizing::new(written.as_bytes().to_vec());
    for at in START.len()..written.len() {
        let before = tried[at];
        for character in ALPHABET.bytes() {
            tried[at] = character;
            let text = std::str::from_utf8(&tried).unwrap_or_default();
            if CheckedHrpstring::new::<Bech32m>(text).is_ok() {
                return ShareError::OneCharacter { group: (at - START.len()) / GROUP + 1 };
            }
        }
        tried[at] = before;
    }
    ShareError::Checksum
}

/// Returns the text in lowercase, without comments, whitespace and hyphens.
fn normalize(text: &str) -> Zeroizing<String> {
    let mut written = Zeroizing::new(String::with_capacity(MAX_KEY_FILE_BYTES));
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let all = lines.flat_map(str::chars).filter(|c| !c.is_whitespace() && *c != '-');
    // Longer input cannot be a share, so the rest is ignored.
    for character in all.take(MAX_KEY_FILE_BYTES / 4) {
        written.push(character.to_ascii_lowercase());
    }
    written
}
