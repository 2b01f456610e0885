//! Reads the signing keys, recovery keys, shares and tokens that are passed on the command line.
//! The `agent` crate reads the keys that decrypt backups.

use std::io::ErrorKind;
use std::path::Path;

use backup::text::escape;
use bundle::{
    MAX_KEY_FILE_BYTES, RecoveryPublic, RecoveryPublicFile, RecoverySecret, RecoveryShare,
    ShareError, SigningKey,
};
use proto::input_file::{self, InputLimit};
use proto_types::{Code, SigningPublicKey, file_text};
use zeroize::Zeroizing;

use super::age_file::is_age_file;
use super::identities::Identities;
use crate::error::{Error, Result};

const KEY_FILE_LIMIT: InputLimit = InputLimit::new(MAX_KEY_FILE_BYTES, "a key file");

/// Reads a cluster's signing key.
///
/// # Errors
/// Returns `KEY_MISSING`, `KEY_TOO_SHORT`, `DAMAGED` or `WRONG_KEY`, with the file name.
pub fn signing(path: &Path) -> Result<SigningKey> {
    let text = read(path)?;
    SigningKey::from_text(&text)
        .map_err(|error| Error::new(error.code(), format!("{}: {error}", escape::path(path))))
}

/// Reads a public recovery key (`recovery.pub`). Returns the same errors as [`signing`].
pub fn recovery_public(path: &Path) -> Result<RecoveryPublic> {
    recovery_public_file(path).map(|file| file.public)
}

/// Reads a public recovery key with its share digests. Returns the same errors as [`signing`].
pub fn recovery_public_file(path: &Path) -> Result<RecoveryPublicFile> {
    let text = read(path)?;
    RecoveryPublicFile::from_text(&text)
        .map_err(|error| Error::new(error.code(), format!("{}: {error}", escape::path(path))))
}

/// Reads a private recovery key (`recovery.key`). Returns the same errors as [`signing`].
pub fn recovery_secret(path: &Path) -> Result<RecoverySecret> {
    let text = read(path)?;
    RecoverySecret::from_text(&text)
        .map_err(|error| Error::new(error.code(), format!("{}: {error}", escape::path(path))))
}

/// Reads one recovery key share. Returns the same errors as [`signing`], including the damaged
/// character group if it is known.
pub fn share(path: &Path) -> Result<RecoveryShare> {
    decrypt_share(path, &Identities::default())
}

/// Like [`share`], and decrypts the file with `identities` if it is an age file.
pub fn decrypt_share(path: &Path, identities: &Identities) -> Result<RecoveryShare> {
    let (mut bytes, place) = (read_bytes(path)?, escape::path(path));
    if is_age_file(&bytes) {
        bytes = identities.decrypt(&bytes, &place).map_err(|error| match error.code() {
            Code::KeyMissing | Code::WrongKey => error.and_remedy(
                "commands that combine shares can also ask a holder on another machine, with --shares. If \
                 the private key is lost, tell an admin to rotate the recovery key",
            ),
            _ => error,
        })?;
    }
    RecoveryShare::from_text(&key_text(&bytes, path)?)
        .map_err(|error| damaged_share(&place, &error))
}

/// Converts a share parse error. `place` identifies where the share came from.
pub fn damaged_share(place: &str, error: &ShareError) -> Error {
    let converted = Error::new(error.code(), format!("{place}: {error}"));
    match error {
        ShareError::Version(_) => converted,
        ShareError::Missing | ShareError::NotAShare => {
            converted.with_remedy("pass a share created by `strongroom key init`")
        }
        ShareError::Character { .. }
        | ShareError::TooShort { .. }
        | ShareError::TooLong
        | ShareError::OneCharacter { .. }
        | ShareError::Checksum
        | ShareError::Contents { .. } => converted
            .with_remedy("copy it again from its holder's paper or file, or use another share"),
    }
}

/// Parses the value of `--signing-key`: 64 hexadecimal digits, a file that contains them, or the
/// private `signing.key`, of which only the public key is used.
pub fn signing_public(text: &str) -> Result<SigningPublicKey> {
    if let Ok(key) = text.parse() {
        return Ok(key);
    }
    let path = Path::new(text);
    if !path.exists() {
        return Err(Error::usage(format!("{text:?} is neither 64 hexadecimal digits nor a file"))
            .with_remedy(
                "pass the public key that `strongroom agent init` printed, or its signing.key file",
            ));
    }
    let content = read(path)?;
    if let Ok(key) = content.trim().parse() {
        return Ok(key);
    }
    signing(path).map(|key| key.public())
}

/// Reads a token from a text file.
pub fn token(path: &Path) -> Result<Zeroizing<String>> {
    let read = InputLimit::CREDENTIAL.read(path);
    let bytes = read.map_err(|error| Error::io("read the token in", path, &error))?;
    file_text(&bytes).map(Zeroizing::new).ok_or_else(|| {
        Error::usage(format!("{} is not a token file: it contains binary data", escape::path(path)))
    })
}

fn read(path: &Path) -> Result<Zeroizing<String>> {
    key_text(&read_bytes(path)?, path)
}

fn read_bytes(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    KEY_FILE_LIMIT.read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => {
            Error::new(Code::KeyMissing, format!("key file {} not found", escape::path(path)))
        }
        _ if input_file::is_too_large(&error) => {
            Error::new(Code::Damaged, format!("{}: {error}", escape::path(path)))
        }
        _ => Error::io("read", path, &error),
    })
}

/// Decodes the content of the key file at `path`.
pub(crate) fn key_text(bytes: &[u8], path: &Path) -> Result<Zeroizing<String>> {
    file_text(bytes).map(Zeroizing::new).ok_or_else(|| {
        Error::new(Code::Damaged, format!("{} is not a key file", escape::path(path)))
    })
}
