//! Parses and opens files in the [age](https://age-encryption.org/v1) format, and connects age's
//! prompts to the user.

use std::fmt::Display;
use std::io::Read;
use std::sync::Arc;

use age::armor::ArmoredReader;
use age::secrecy::SecretString;
use age::{DecryptError, Decryptor};
use backup::text::escape::plain;
use proto_types::{Code, file_text};
use zeroize::Zeroizing;

use crate::{Error, Result};

const BINARY_START: &[u8] = b"age-encryption.org/";
const ARMOR_START: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
/// The highest scrypt cost that the `age` command accepts. The library's default depends on the
/// machine's current speed, so it could reject a valid file.
const WORK_FACTOR_MAX: u8 = 22;

/// Asks the user for passphrases and PINs. By default, no answer is available.
pub trait KeyPrompt: Send + Sync {
    /// Shows a plugin's message, such as a request to touch a hardware token.
    fn show(&self, _message: &str) {}

    /// Asks a question. Returns `None` if there is no terminal.
    fn ask(&self, _question: &str, _is_secret: bool) -> Option<Zeroizing<String>> {
        None
    }
}

impl KeyPrompt for () {}

/// Adapts a [`KeyPrompt`] to the `age` library.
#[derive(Clone)]
pub(super) struct AgeCallbacks(pub(super) Arc<dyn KeyPrompt>);

impl age::Callbacks for AgeCallbacks {
    fn display_message(&self, message: &str) {
        self.0.show(&one_line(message));
    }

    fn confirm(&self, message: &str, yes: &str, no: Option<&str>) -> Option<bool> {
        let question = format!("{message} [y: {yes}, N: {}]", no.unwrap_or("cancel"));
        let answer = self.request_public_string(&question)?;
        Some(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
    }

    fn request_public_string(&self, question: &str) -> Option<String> {
        self.0.ask(&one_line(question), false).map(|answer| answer.as_str().to_owned())
    }

    fn request_passphrase(&self, question: &str) -> Option<SecretString> {
        self.0.ask(&one_line(question), true).map(|answer| answer.as_str().to_owned().into())
    }
}

/// Formats a message of the library or of a plugin as one line that is safe for a terminal.
pub(super) fn one_line(message: impl Display) -> String {
    // The library's translations put these directional marks around each value.
    let text = message.to_string().replace(['\u{2068}', '\u{2069}'], "");
    plain(&text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Returns whether the bytes start like a binary or armored age file.
pub fn is_age_file(bytes: &[u8]) -> bool {
    bytes.starts_with(BINARY_START) || armor(bytes).is_some()
}

/// Returns the text of an armored file, without a byte order mark, surrounding blank lines, and the
/// spaces that mail programs add around lines.
fn armor(bytes: &[u8]) -> Option<String> {
    let text = Zeroizing::new(file_text(bytes)?);
    text.trim()
        .starts_with(ARMOR_START)
        .then(|| Vec::from_iter(text.trim().lines().map(str::trim)).join("\n"))
}

/// The plaintext, or the reason why one identity could not decrypt a file.
pub(super) type Attempt = std::result::Result<Zeroizing<Vec<u8>>, String>;

/// An age file with a valid header.
pub(super) struct AgeFile<'a> {
    binary: Vec<u8>,
    /// The file's name in messages.
    place: &'a str,
}

impl<'a> AgeFile<'a> {
    pub(super) fn parse(bytes: &[u8], place: &'a str) -> Result<Self> {
        let text = armor(bytes);
        let mut file = Self { binary: Vec::new(), place };
        let read = ArmoredReader::new(text.as_ref().map_or(bytes, |text| text.as_bytes()))
            .read_to_end(&mut file.binary);
        read.map_err(|error| file.damaged(error))?;
        file.decryptor()?;
        Ok(file)
    }

    fn decryptor(&self) -> Result<Decryptor<&[u8]>> {
        Decryptor::new_buffered(self.binary.as_slice()).map_err(|error| self.damaged(error))
    }

    fn damaged(&self, cause: impl Display) -> Error {
        let (place, cause) = (self.place, one_line(cause));
        Error::new(Code::Damaged, format!("{place} is a damaged age file: {cause}"))
            .with_remedy("use another copy of the file")
    }

    pub(super) fn needs_passphrase(&self) -> bool {
        self.decryptor().is_ok_and(|decryptor| decryptor.is_scrypt())
    }

    /// Returns whether the header names the SSH key with this tag as a recipient.
    pub(super) fn has_ssh_recipient(&self, tag: &str) -> bool {
        self.binary.split(|byte| *byte == b'\n').any(|line| {
            line.starts_with(b"-> ssh-")
                && line.split(|byte| *byte == b' ').nth(2) == Some(tag.as_bytes())
        })
    }

    /// Tries one identity. Fails only if the file is damaged.
    pub(super) fn open(&self, identity: &dyn age::Identity) -> Result<Attempt> {
        let mut reader = match self.decryptor()?.decrypt(std::iter::once(identity)) {
            Ok(reader) => reader,
            Err(DecryptError::NoMatchingKeys) => return Ok(Err(NOT_A_RECIPIENT.to_owned())),
            Err(error @ (DecryptError::InvalidHeader | DecryptError::InvalidMac)) => {
                return Err(self.damaged(error));
            }
            Err(error) => return Ok(Err(one_line(error))),
        };
        // The plaintext is shorter, so no reallocation leaves a copy in memory.
        let mut plaintext = Zeroizing::new(Vec::with_capacity(self.binary.len()));
        reader.read_to_end(&mut plaintext).map_err(|error| self.damaged(error))?;
        Ok(Ok(plaintext))
    }

    /// Decrypts a file from `age --passphrase`.
    pub(super) fn open_with_passphrase(&self, user: &AgeCallbacks) -> Result<Zeroizing<Vec<u8>>> {
        let place = self.place;
        let passphrase =
            age::Callbacks::request_passphrase(user, &format!("passphrase of {place}"));
        let passphrase = passphrase.ok_or_else(|| {
            Error::new(Code::KeyMissing, format!("cannot decrypt {place}: it needs a passphrase"))
                .with_remedy("run the command in a terminal")
        })?;
        let mut identity = age::scrypt::Identity::new(passphrase);
        identity.set_max_work_factor(WORK_FACTOR_MAX);
        self.open(&identity)?.map_err(|cause| {
            Error::new(
                Code::WrongKey,
                format!("cannot decrypt {place} with this passphrase: {cause}"),
            )
            .with_remedy("check the passphrase, and try again")
        })
    }
}

pub(super) const NOT_A_RECIPIENT: &str = "not a recipient of this file";

/// Returns the lines of a key file that are neither blank nor comments, with their numbers.
pub(super) fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, it)| !it.is_empty() && !it.starts_with('#'))
}
