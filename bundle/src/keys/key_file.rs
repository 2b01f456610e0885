//! Text format of key files: comment lines, a line with the kind and version, `name value` lines,
//! and a checksum. The format distinguishes missing, truncated, damaged and wrong key files. The
//! caller handles file I/O and permissions.

use proto_types::Code;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::keys::share::START as SHARE_START;

/// Maximum number of bytes that are parsed. A key file is well under 1 KiB.
pub const MAX_KEY_FILE_BYTES: usize = 16 * 1024;

const CHECKSUM_DOMAIN: &[u8] = b"strongroom key file v1\0";

/// An error parsing a key file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The file has no content.
    #[error("the {what} is missing: the file contains no key")]
    Missing {
        /// Display name of the key.
        what: &'static str,
    },
    /// Part of the key is missing.
    #[error("the {what} is truncated: {part} is missing or too short; use a complete copy")]
    TooShort {
        /// Display name of the key.
        what: &'static str,
        /// The line that is missing or too short.
        part: &'static str,
    },
    /// The file is complete but corrupted.
    #[error("the {what} is damaged: {part} is invalid; use another copy")]
    Damaged {
        /// Display name of the key.
        what: &'static str,
        /// The invalid line.
        part: &'static str,
    },
    /// The file has the right kind of key, in a newer format.
    #[error("the {what} has unsupported format version {found}: use a newer strongroom")]
    Version {
        /// Display name of the key.
        what: &'static str,
        /// Format version of the file.
        found: u32,
    },
    /// The file has a different kind of key.
    #[error("this file contains another kind of key ({found}), not the {what}")]
    WrongKind {
        /// Display name of the key.
        what: &'static str,
        /// The kind line found.
        found: String,
        /// The kind line expected.
        expected: &'static str,
    },
}

impl KeyFileError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Missing { .. } => Code::KeyMissing,
            Self::TooShort { .. } => Code::KeyTooShort,
            Self::Damaged { .. } => Code::Damaged,
            Self::Version { .. } => Code::UnsupportedVersion,
            Self::WrongKind { .. } => Code::WrongKey,
        }
    }

    /// Returns whether the file may hold a valid key of another kind or version. Such a file must
    /// not be overwritten.
    pub const fn is_other_kind_or_version(&self) -> bool {
        matches!(self, Self::Version { .. } | Self::WrongKind { .. })
    }
}

/// One kind of key file.
pub(crate) struct KeyFileKind {
    /// Display name of the key.
    pub(crate) what: &'static str,
    /// The first non-comment line, which has the kind and version.
    pub(crate) kind: &'static str,
    /// Comment lines, without `# `.
    pub(crate) comment: &'static [&'static str],
    /// Names of the value lines, in order; each value is 32 bytes in hexadecimal.
    pub(crate) parts: &'static [&'static str],
}

impl KeyFileKind {
    /// Formats a key as text.
    pub(crate) fn print(&self, values: &[&[u8; 32]]) -> Zeroizing<String> {
        assert_eq!(values.len(), self.parts.len(), "one value per part");
        let mut text = KeyFileWriter::new(self);
        for (part, value) in self.parts.iter().zip(values) {
            text.part(part, *value);
        }
        text.finish()
    }

    /// Parses the values from a key file's text.
    pub(crate) fn parse(&self, text: &str) -> Result<Vec<Zeroizing<[u8; 32]>>, KeyFileError> {
        let mut reader = KeyFileReader::new(self, text)?;
        let mut values = Vec::with_capacity(self.parts.len());
        for part in self.parts {
            let mut value = Zeroizing::new([0; 32]);
            reader.part(part, &mut value[..])?;
            values.push(value);
        }
        reader.finish()?;
        Ok(values)
    }

    /// Returns whether a text has the kind line of this kind.
    pub(crate) fn is_kind_of(&self, text: &str) -> bool {
        lines(text).any(|line| line == self.kind)
    }

    /// Returns an error if the text has the kind line of a newer version. Returns `None` if the
    /// checksum matches a known version, because then the version digit is corrupted.
    fn newer_version_error(&self, text: &str) -> Option<KeyFileError> {
        let (line, (name, found)) = lines(text).find_map(|line| {
            let (name, found) = versioned(line)?;
            let known = KINDS.iter().filter_map(|kind| versioned(kind));
            let newest = known.filter(|(of, _)| *of == name).map(|(_, version)| version).max()?;
            (found > newest).then_some((line, (name, found)))
        })?;
        let rest = || lines(text).skip_while(move |other| *other != line).skip(1);
        if KINDS.iter().any(|kind| has_checksum_of(kind, rest()) == Some(true)) {
            return None;
        }
        let what = self.what;
        Some(match versioned(self.kind) {
            Some((ours, _)) if ours == name => KeyFileError::Version { what, found },
            _ => KeyFileError::WrongKind {
                what,
                found: format!("{name}-v{found}"),
                expected: self.kind,
            },
        })
    }

    /// Classifies an unexpected first line as another kind of key, a truncation, or damage. The
    /// line is quoted only if it is a known kind, because it could be a secret.
    fn first_line_error(&self, found: &str) -> KeyFileError {
        let what = self.what;
        if let Some(kind) = KINDS.iter().find(|kind| **kind == found) {
            let found = (*kind).to_owned();
            return KeyFileError::WrongKind { what, found, expected: self.kind };
        }
        if found.to_ascii_lowercase().starts_with(SHARE_START) {
            let found = "a share of a recovery key".to_owned();
            return KeyFileError::WrongKind { what, found, expected: self.kind };
        }
        if self.kind.starts_with(found) {
            return KeyFileError::TooShort { what, part: "the first line" };
        }
        KeyFileError::Damaged { what, part: "the first line" }
    }
}

/// Splits a kind line into its name and version.
fn versioned(line: &str) -> Option<(&str, u32)> {
    let (name, version) = line.rsplit_once("-v")?;
    Some((name, version.parse().ok()?))
}

/// Returns whether the lines end with the checksum that they would have under `kind`.
fn has_checksum_of<'a>(kind: &str, lines: impl Iterator<Item = &'a str>) -> Option<bool> {
    let mut checksum = begin_checksum(kind);
    for line in lines {
        let (name, digits) = line.split_once(' ')?;
        let value = Zeroizing::new(hex::decode(digits.trim()).ok()?);
        if name == "checksum" {
            return Some(value[..] == end_checksum(checksum));
        }
        checksum.update(&value[..]);
    }
    None
}

/// Returns the significant lines within the size limit. Strips the `>` prefix of quoted email.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.get(..MAX_KEY_FILE_BYTES.min(text.len()))
        .unwrap_or_default()
        .lines()
        .map(|line| line.trim_start_matches(['>', ' ']).trim())
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Writes a key file part by part.
pub(crate) struct KeyFileWriter {
    text: Zeroizing<String>,
    checksum: Sha256,
}

impl KeyFileWriter {
    pub(crate) fn new(kind: &KeyFileKind) -> Self {
        // Reserve the full size, so that no reallocation leaves a copy of a key behind.
        let mut text = Zeroizing::new(String::with_capacity(MAX_KEY_FILE_BYTES));
        for line in kind.comment {
            text.push_str("# ");
            text.push_str(line);
            text.push('\n');
        }
        text.push_str(kind.kind);
        text.push('\n');
        Self { text, checksum: begin_checksum(kind.kind) }
    }

    pub(crate) fn part(&mut self, part: &str, value: &[u8]) {
        self.text.push_str(part);
        self.text.push(' ');
        push_hex(&mut self.text, value);
        self.text.push('\n');
        self.checksum.update(value);
    }

    pub(crate) fn finish(mut self) -> Zeroizing<String> {
        self.text.push_str("checksum ");
        push_hex(&mut self.text, &end_checksum(self.checksum));
        self.text.push('\n');
        self.text
    }
}

/// Reads a key file part by part. The values are not validated until [`KeyFileReader::finish`].
pub(crate) struct KeyFileReader<'a> {
    what: &'static str,
    lines: Box<dyn Iterator<Item = &'a str> + 'a>,
    checksum: Sha256,
}

impl<'a> KeyFileReader<'a> {
    pub(crate) fn new(kind: &KeyFileKind, text: &'a str) -> Result<Self, KeyFileError> {
        let what = kind.what;
        let first = lines(text).next().ok_or(KeyFileError::Missing { what })?;
        // Other text in the file is ignored, because the checksum covers only the key.
        let wanted = kind.kind;
        let mut lines = Box::new(lines(text).skip_while(move |line| *line != wanted));
        if lines.next().is_none() {
            return Err(kind
                .newer_version_error(text)
                .unwrap_or_else(|| kind.first_line_error(first)));
        }
        Ok(Self { what, lines, checksum: begin_checksum(kind.kind) })
    }

    pub(crate) fn part(
        &mut self,
        part: &'static str,
        value: &mut [u8],
    ) -> Result<(), KeyFileError> {
        read_hex(self.what, part, self.lines.next(), value)?;
        self.checksum.update(&*value);
        Ok(())
    }

    pub(crate) fn damaged(&self, part: &'static str) -> KeyFileError {
        KeyFileError::Damaged { what: self.what, part }
    }

    pub(crate) fn finish(mut self) -> Result<(), KeyFileError> {
        let mut checksum = [0; 8];
        read_hex(self.what, "checksum", self.lines.next(), &mut checksum)?;
        let damaged = self.damaged("checksum");
        if checksum == end_checksum(self.checksum) { Ok(()) } else { Err(damaged) }
    }
}

fn begin_checksum(kind: &str) -> Sha256 {
    Sha256::new().chain_update(CHECKSUM_DOMAIN).chain_update(kind).chain_update([0])
}

fn end_checksum(hash: Sha256) -> [u8; 8] {
    let digest: [u8; 32] = hash.finalize().into();
    let mut checksum = [0; 8];
    checksum.copy_from_slice(&digest[..8]);
    checksum
}

pub(crate) const KEK_KIND: &str = "strongroom-store-secret-v1";
pub(crate) const SIGNING_KIND: &str = "strongroom-signing-key-v1";
pub(crate) const RECOVERY_SECRET_KIND: &str = "strongroom-recovery-key-v1";
pub(crate) const RECOVERY_PUBLIC_KIND: &str = "strongroom-recovery-public-v1";
pub(crate) const RECOVERY_PUBLIC_SHARES_KIND: &str = "strongroom-recovery-public-v2";
pub(crate) const PERSONAL_KIND: &str = "strongroom-personal-key-v1";
pub(crate) const PERSONAL_ENCRYPTED_KIND: &str = "strongroom-encrypted-personal-key-v1";
const KINDS: [&str; 7] = [
    PERSONAL_KIND,
    PERSONAL_ENCRYPTED_KIND,
    KEK_KIND,
    SIGNING_KIND,
    RECOVERY_SECRET_KIND,
    RECOVERY_PUBLIC_KIND,
    RECOVERY_PUBLIC_SHARES_KIND,
];

fn push_hex(text: &mut String, bytes: &[u8]) {
    const DIGITS: [char; 16] =
        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    for byte in bytes {
        text.push(DIGITS[usize::from(byte >> 4)]);
        text.push(DIGITS[usize::from(byte & 15)]);
    }
}

fn read_hex(
    what: &'static str,
    part: &'static str,
    line: Option<&str>,
    value: &mut [u8],
) -> Result<(), KeyFileError> {
    let line = line.ok_or(KeyFileError::TooShort { what, part })?;
    let Some((name, digits)) = line.split_once(' ') else {
        // A prefix of the expected line means truncation. Anything else is damage.
        return Err(if part.starts_with(line) {
            KeyFileError::TooShort { what, part }
        } else {
            KeyFileError::Damaged { what, part }
        });
    };
    let digits = digits.trim();
    if name != part {
        return Err(KeyFileError::Damaged { what, part });
    }
    if digits.len() < value.len() * 2 {
        return Err(KeyFileError::TooShort { what, part });
    }
    hex::decode_to_slice(digits, value).map_err(|_| KeyFileError::Damaged { what, part })
}

/// Reads fixed-size fields from the start of a byte string.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl FieldReader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }
}
