//! Encrypts shares and personal keys to the public keys of their holder, as armored age files.

// The library deprecates every recipient type that is not post-quantum, but holders have those.
#![allow(deprecated)]

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::path::Path;

use age::armor::{ArmoredWriter, Format};
use age::{EncryptError, Encryptor, plugin, ssh};
use backup::text::escape;
use bundle::MAX_KEY_FILE_BYTES;
use proto::input_file::InputLimit;

use super::age_file::{AgeCallbacks, key_lines, one_line};
use super::identities::Identities;
use crate::{Error, Result};

const RECIPIENTS_LIMIT: InputLimit = InputLimit::new(64 << 10, "a file of recipients");
const NOT_A_RECIPIENT: &str = "is not an age recipient or an SSH public key";
const PRIVATE_KEY: &str = "is a private key";

type Recipient = Box<dyn age::Recipient + Send + Sync>;

/// The holder of a share or a personal key. Each of the holder's recipients decrypts it.
pub struct Holder {
    name: String,
    /// The recipients by their canonical text.
    recipients: BTreeMap<String, Recipient>,
}

impl Holder {
    /// Parses an age, SSH or plugin recipient, or reads a file with one per line. Plugins use the
    /// prompt of `identities`.
    pub fn parse(value: &str, identities: &Identities) -> Result<Self> {
        let (user, path) = (identities.callbacks(), Path::new(value));
        let cause = match parse_recipient(value.trim(), user) {
            Ok((name, recipient)) => {
                return Ok(Self { name: name.clone(), recipients: [(name, recipient)].into() });
            }
            Err(cause) => cause,
        };
        if !path.exists() {
            let name = escape::path(path);
            return Err(invalid_recipient(match cause.as_str() {
                PRIVATE_KEY => format!("a recipient {cause}"),
                NOT_A_RECIPIENT => format!("{name} {cause}, and no such file exists"),
                _ => format!("{name} {cause}"),
            }));
        }
        let name = escape::path(path);
        let read = RECIPIENTS_LIMIT.read_text(path);
        let text = read.map_err(|error| Error::io("read the recipients in", path, &error))?;
        let recipients = key_lines(&text).map(|(number, line)| {
            parse_recipient(line, user)
                .map_err(|cause| invalid_recipient(format!("line {number} of {name} {cause}")))
        });
        let recipients = recipients.collect::<Result<BTreeMap<_, _>>>()?;
        if recipients.is_empty() {
            return Err(invalid_recipient(format!("{name} contains no recipient")));
        }
        Ok(Self { name, recipients })
    }

    /// Returns the recipient or the name of its file, escaped for display.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the canonical text of each recipient.
    pub(crate) fn recipients(&self) -> impl Iterator<Item = &str> {
        self.recipients.keys().map(String::as_str)
    }

    /// Returns the armored age file that contains `plaintext`.
    pub(crate) fn encrypt(&self, plaintext: &str) -> Result<String> {
        let failed = |cause: String| {
            Error::usage(format!("cannot encrypt to {}: {cause}", self.name))
                .with_remedy("correct the recipient, or use another one")
        };
        let bytes = self.write_file(plaintext).map_err(|error| failed(one_line(error)))?;
        // A larger file could not be read back.
        if bytes.len() > MAX_KEY_FILE_BYTES {
            return Err(failed("there are too many recipients for one key file".to_owned()));
        }
        String::from_utf8(bytes).map_err(|error| failed(error.to_string()))
    }

    fn write_file(&self, plaintext: &str) -> std::result::Result<Vec<u8>, EncryptError> {
        let recipients = self.recipients.values().map(|it| &**it as &dyn age::Recipient);
        let armor = ArmoredWriter::wrap_output(Vec::new(), Format::AsciiArmor)?;
        let mut writer = Encryptor::with_recipients(recipients)?.wrap_output(armor)?;
        writer.write_all(plaintext.as_bytes())?;
        Ok(writer.finish()?.finish()?)
    }
}

fn invalid_recipient(message: String) -> Error {
    Error::usage(message).with_remedy(
        "pass a public key (age1..., ssh-ed25519 or ssh-rsa), or a file with one per line",
    )
}

/// Returns a recipient with its canonical text, or the rest of a sentence about the problem.
fn parse_recipient(
    text: &str,
    user: &AgeCallbacks,
) -> std::result::Result<(String, Recipient), String> {
    fn native<R>(text: &str) -> Option<(String, Recipient)>
    where
        R: age::Recipient + std::str::FromStr + Display + Send + Sync + 'static,
    {
        let recipient = text.parse::<R>().ok()?;
        Some((recipient.to_string(), Box::new(recipient)))
    }
    if ["AGE-SECRET-KEY-", "AGE-PLUGIN-", "PRIVATE KEY"].iter().any(|it| text.contains(*it)) {
        return Err(PRIVATE_KEY.to_owned());
    }
    // The SSH parser would take further keys for a comment.
    if text.contains('\n') {
        return Err(NOT_A_RECIPIENT.to_owned());
    }
    // The library writes a new stanza for these, which the released hardware plugins ignore.
    if text.parse::<age::tag::Recipient>().is_ok() || text.parse::<age::tagpq::Recipient>().is_ok()
    {
        return Err(
            "is a tagged recipient, whose plugin could not decrypt the file; use the plugin's \
                    own recipient, such as age1tpm1..., age1se1... or age1yubikey1..."
                .to_owned(),
        );
    }
    let found =
        native::<age::x25519::Recipient>(text).or_else(|| native::<age::pq::Recipient>(text));
    if let Some(found) = found {
        return Ok(found);
    }
    if let Ok(recipient) = text.parse::<plugin::Recipient>() {
        let (name, recipients) = (recipient.plugin(), std::slice::from_ref(&recipient));
        let plugin = plugin::RecipientPluginV1::new(name, recipients, &[], user.clone())
            .map_err(|_| format!("needs age-plugin-{name}, which is not in PATH"))?;
        return Ok((recipient.to_string(), Box::new(plugin)));
    }
    match text.parse::<ssh::Recipient>() {
        Ok(recipient) => Ok((recipient.to_string(), Box::new(recipient))),
        Err(ssh::ParseRecipientKeyError::Invalid(_)) => Err(NOT_A_RECIPIENT.to_owned()),
        Err(_) => Err("is an SSH key of a type or size that age does not support".to_owned()),
    }
}
