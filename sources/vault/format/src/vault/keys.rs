//! Parses unseal keys from `vault operator init` output, an unsealer's Kubernetes Secret, or plain
//! lines of text. Errors give the location of an invalid key, never its content.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use proto_types::{Code, file_text};
use serde_json::Value;
use zeroize::Zeroizing;

use super::barrier::from_base64;
use super::seal_key::SealKey;

/// Key list fields in the JSON or YAML output of `init` and `rekey`. Each command prints the same
/// keys in two encodings. The last field is that of `bao namespace create`.
const LISTS: [&str; 5] =
    ["unseal_keys_hex", "keys", "unseal_keys_b64", "keys_base64", "key_shares"];
const RECOVERY_LISTS: [&str; 4] =
    ["recovery_keys_hex", "recovery_keys", "recovery_keys_b64", "recovery_keys_base64"];

/// One unseal key.
#[derive(Clone)]
pub struct UnsealKeyShare {
    /// Human-readable origin of the key.
    pub place: String,
    pub(super) bytes: Zeroizing<Vec<u8>>,
}

impl UnsealKeyShare {
    /// Returns the key in hex, as Vault accepts it.
    pub fn hex(&self) -> Zeroizing<String> {
        Zeroizing::new(hex::encode(&self.bytes))
    }
}

/// Unseal keys from any number of Vaults and generations, and the credentials found with them.
#[derive(Clone, Default)]
pub struct UnsealKeySet {
    /// Unseal keys, in the order found.
    pub shares: Vec<UnsealKeyShare>,
    /// Access to the seal key, which decrypts the snapshots of an auto-unsealed Vault.
    pub seal: Option<Arc<dyn SealKey>>,
    /// The last root token found.
    pub root_token: Option<Zeroizing<String>>,
    /// Whether the input had recovery keys, which cannot decrypt a snapshot.
    pub has_recovery_keys: bool,
    /// The recovery keys in hex. Keys that are not hex or base64 are kept as written.
    pub recovery_keys: Vec<Zeroizing<String>>,
}

/// An error from parsing unseal keys.
#[derive(Debug, thiserror::Error)]
pub enum UnsealKeyParseError {
    #[error("no unseal keys found in {0}")]
    None(String),
    #[error("{place} is not a valid unseal key: {reason}")]
    NoKey { place: String, reason: &'static str },
}

impl UnsealKeyParseError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::None(_) => Code::KeyMissing,
            Self::NoKey { .. } => Code::KeyTooShort,
        }
    }
}

impl UnsealKeySet {
    /// Adds the keys in a file. `place` names the file in messages.
    ///
    /// Fails if the file has no keys or an invalid key.
    pub fn add_file(&mut self, place: &str, bytes: &[u8]) -> Result<(), UnsealKeyParseError> {
        let before = self.shares.len();
        let text = Zeroizing::new(file_text(bytes).unwrap_or_default());
        let documents = proto_types::json_or_yaml_documents(&text).unwrap_or_default();
        let mut is_known = false;
        for document in &documents {
            is_known |= self.add_document(place, document)?;
        }
        if !is_known {
            self.add_lines(place, &text)?;
        }
        match self.shares.len() > before || self.has_recovery_keys {
            true => Ok(()),
            false => Err(UnsealKeyParseError::None(place.to_owned())),
        }
    }

    /// Adds a Secret entry or a file from a directory, if its name identifies it as a key or the
    /// root token.
    ///
    /// Fails if the name indicates an unseal key but the value is not one.
    pub fn add_named(
        &mut self,
        place: &str,
        name: &str,
        value: &[u8],
    ) -> Result<(), UnsealKeyParseError> {
        let text = Zeroizing::new(file_text(value).unwrap_or_default());
        let word = text.trim().trim_matches('"');
        let place = format!("{name} of {place}");
        let name = name.to_ascii_lowercase().replace('_', "-");
        // Entry names include the Vault's namespace and name, so only the suffix is significant.
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
        let is_key_line = |line| {
            split_label(line)
                .is_some_and(|(label, _)| label.contains("unseal") || label.contains("recovery"))
        };
        let is_list = name.split('.').next().is_some_and(|stem| stem.ends_with("unseal-keys"));
        if word.starts_with('{') || is_list || word.lines().any(is_key_line) {
            // The whole output of `init`, a file of variables, or unrelated JSON.
            return match self.add_file(&place, value) {
                Err(UnsealKeyParseError::None(_)) => Ok(()),
                added => added,
            };
        } else if ["unseal-key", "unsealkey", "unseal"].iter().any(|end| stem.ends_with(end)) {
            self.add_share(place, word)?;
        } else if ["root-token", "roottoken", "root"].iter().any(|end| stem.ends_with(end)) {
            self.root_token = Some(Zeroizing::new(word.to_owned()));
        } else if stem.ends_with("recovery-key") {
            self.add_recovery_key(word);
        }
        Ok(())
    }

    /// Adds an unseal key in hex or base64.
    pub fn add_share(&mut self, place: String, text: &str) -> Result<(), UnsealKeyParseError> {
        let bare = text.trim().trim_end_matches('=');
        let readings = [
            hex::decode(bare).ok(),
            BASE64_STANDARD_NO_PAD.decode(bare).ok(),
            BASE64_URL_SAFE_NO_PAD.decode(bare).ok(),
        ];
        let mut readings = readings.into_iter().flatten().map(Zeroizing::new);
        // A single key has 32 bytes. Shamir shares have an extra byte that identifies the share.
        let Some(bytes) = readings.find(|bytes| matches!(bytes.len(), 32 | 33)) else {
            let reason = match bare.len() {
                _ if is_token(bare) => "it is a token",
                200.. => {
                    "it is too long; if you passed PGP keys to `vault operator init`, decrypt it first"
                }
                _ => "expected 66 hexadecimal digits or 44 base64 characters",
            };
            return Err(UnsealKeyParseError::NoKey { place, reason });
        };
        self.shares.push(UnsealKeyShare { place, bytes });
        Ok(())
    }

    /// Adds a recovery key. It cannot be checked offline, so a PGP-encrypted key is accepted too.
    pub fn add_recovery_key(&mut self, text: &str) {
        let bytes = hex::decode(text).ok().map(Zeroizing::new).or_else(|| from_base64(text));
        let key = bytes.map_or_else(|| text.to_owned(), |bytes| hex::encode(&bytes));
        self.recovery_keys.push(Zeroizing::new(key));
        self.has_recovery_keys = true;
    }

    /// Merges `others` into this set.
    pub fn extend(&mut self, others: Self) {
        self.shares.extend(others.shares);
        self.seal = others.seal.or(self.seal.take());
        self.root_token = others.root_token.or(self.root_token.take());
        self.has_recovery_keys |= others.has_recovery_keys;
        self.recovery_keys.extend(others.recovery_keys);
    }

    /// Adds the keys in a JSON or YAML document. Returns whether its format was recognized.
    fn add_document(&mut self, place: &str, document: &Value) -> Result<bool, UnsealKeyParseError> {
        let list = |name: &&str| document[name].as_array().filter(|list| !list.is_empty());
        if let Some(items) = list(&"items") {
            items.iter().try_for_each(|item| self.add_document(place, item).map(drop))?;
            return Ok(true);
        }
        if document["kind"] == "Secret" {
            let entries = |name: &str| document[name].as_object().into_iter().flatten();
            for (name, value) in entries("data") {
                let bytes = from_base64(value.as_str().unwrap_or_default().trim());
                self.add_named(place, name, &bytes.unwrap_or_default())?;
            }
            for (name, value) in entries("stringData") {
                self.add_named(place, name, value.as_str().unwrap_or_default().as_bytes())?;
            }
            return Ok(true);
        }
        let shares = LISTS.iter().find_map(list).or(document.as_array());
        // The key file of a backup also has the keys of namespaces with their own seal.
        let all = shares.into_iter().chain(list(&"namespace_keys_hex")).flatten();
        for (number, share) in (1..).zip(all) {
            self.add_share(format!("key {number} of {place}"), share.as_str().unwrap_or_default())?;
        }
        if let Some(token) = document["root_token"].as_str().filter(|token| !token.is_empty()) {
            self.root_token = Some(Zeroizing::new(token.to_owned()));
        }
        let recovery_keys = RECOVERY_LISTS.iter().find_map(list);
        for key in recovery_keys.into_iter().flatten() {
            self.add_recovery_key(key.as_str().unwrap_or_default());
        }
        // With auto-unseal, a document may have a root token and no keys.
        let has_known_field = ["kind", "root_token"].iter().any(|name| document[name].is_string());
        Ok(shares.is_some() || recovery_keys.is_some() || has_known_field)
    }

    fn add_lines(&mut self, place: &str, text: &str) -> Result<(), UnsealKeyParseError> {
        let lines = || (1..).zip(text.lines().map(str::trim));
        // The output of `init` also contains prose.
        let is_printed = lines().any(|(_, line)| split_label(line).is_some());
        for (number, line) in lines().filter(|(_, line)| !line.starts_with('#')) {
            let (label, rest) = match split_label(line) {
                Some(labelled) => labelled,
                None if is_printed => continue,
                None => (String::new(), line),
            };
            // Strip a trailing ANSI color code or comment.
            let rest = rest.split(['\x1b', '#']).next().unwrap_or_default();
            let words =
                rest.split([' ', '\t', ',', ';', '"', '\'']).filter(|word| !word.is_empty());
            for word in words {
                if label.contains("recovery") {
                    self.add_recovery_key(word);
                } else if label.contains("token") || is_token(word) {
                    self.root_token = Some(Zeroizing::new(word.to_owned()));
                } else {
                    self.add_share(format!("line {number} of {place}"), word)?;
                }
            }
        }
        Ok(())
    }
}

/// Splits a line such as `Unseal Key 1: …`, `Initial Root Token: …` or `export KEY_1=…` into label
/// and value.
fn split_label(line: &str) -> Option<(String, &str)> {
    let (label, rest) = line.split_once([':', '=']).filter(|(_, rest)| !rest.is_empty())?;
    let label = label.to_ascii_lowercase();
    let stem = label.trim_end_matches(|c: char| c.is_ascii_digit() || " _-#".contains(c));
    (stem.ends_with("key") || stem.ends_with("token")).then(|| (label.clone(), rest))
}

fn is_token(word: &str) -> bool {
    ["hvs.", "s."].iter().any(|begin| word.starts_with(begin))
}
