//! Checks credentials against an export. After an import, NeuVector accepts only the users and API
//! keys in the imported file.

use sha2::{Digest, Sha512};
use zeroize::Zeroizing;

use crate::compare::is_unset;
use crate::encrypted_field::derive_pbkdf2_key;
use crate::{Export, ExportPair, FieldDecryptor, KeyComparison, endpoint};

/// An API key in its HTTP header format, `NAME:SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey(Zeroizing<String>);

/// The status of an API key according to an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiKeyStatus {
    /// The export has no key with this name, or the secret differs.
    Unknown,
    /// The key has expired.
    Ended,
    /// The key lacks permission to import.
    Lesser,
    /// The key can import until the given Unix time in seconds.
    Admin(u64),
}

impl ApiKey {
    /// Parses `NAME:SECRET`. Returns `None` for any other format.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let is_one = matches!(parts[..], [name, secret] if !name.is_empty() && !secret.is_empty());
        is_one.then(|| Self(text.to_owned().into()))
    }

    /// Returns the full key, including the secret.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Returns the configuration key under which an export stores this API key.
    pub fn key(&self) -> String {
        format!("apikey/{}", self.parts().0)
    }

    fn parts(&self) -> (&str, &str) {
        self.0.split_once(':').unwrap_or_default()
    }

    /// Returns the key's status at `now`, in Unix seconds. Takes about 100 ms.
    pub fn status_in(&self, export: &Export, now: u64) -> ApiKeyStatus {
        let stored = export.value(&self.key());
        let end = stored["expiration_timestamp"].as_u64();
        let end = end.filter(|_| stored["expiration_type"] != "never").unwrap_or(u64::MAX);
        let is_primary = export.header.exported_from_role == "master";
        match stored["role"].as_str() {
            _ if !is_hash_of(self.parts().1, stored["secret_key_hash"].as_str()) => {
                ApiKeyStatus::Unknown
            }
            _ if end <= now => ApiKeyStatus::Ended,
            Some("fedAdmin") => ApiKeyStatus::Admin(end),
            Some("admin") if !is_primary => ApiKeyStatus::Admin(end),
            _ => ApiKeyStatus::Lesser,
        }
    }
}

/// Returns whether `password` is the password of `user` in the export.
pub fn has_password(export: &Export, user: &str, password: &str) -> bool {
    is_hash_of(password, export.value(&format!("user/{user}"))["password_hash"].as_str())
}

/// Returns whether restoring a key recreates a user or an API key, reverts its secret or roles, or
/// recreates or changes an enabled authentication server.
pub fn revives_credential(side: ExportPair<'_>, key: &str) -> bool {
    let (was, is) = (side.wanted.value(key), side.found.value(key));
    let differs =
        |field: &str| was[field] != is[field] && !(is_unset(&was[field]) && is_unset(&is[field]));
    match endpoint::split(key).0 {
        "user" | "apikey" => {
            ["password_hash", "secret_key_hash", "role", "role_domains"].into_iter().any(differs)
        }
        "server" if was["enable"] != false => matches!(
            side.compare_key(key, &mut FieldDecryptor::default()),
            KeyComparison::Missing | KeyComparison::Differs(_)
        ),
        _ => false,
    }
}

fn is_hash_of(secret: &str, hash: Option<&str>) -> bool {
    match hash.unwrap_or_default().split('-').collect::<Vec<_>>()[..] {
        ["s", salt, hash] => hex::decode(salt)
            .is_ok_and(|salt| hex::encode(*derive_pbkdf2_key(secret.as_bytes(), &salt)) == hash),
        [old] => hex::encode(Sha512::digest(secret)) == old,
        _ => false,
    }
}
