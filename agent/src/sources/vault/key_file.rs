//! Unseal keys in files: those that people have, and the one that a point keeps, which has the form that `vault
//! operator init -format=json` prints.

use std::path::{Path, PathBuf};

use agent_archive::vault::{Keys, KeysError, Seal, Share};
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::shown;

/// The keys of one generation.
#[derive(Clone, Default, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub(super) struct KeyFile {
    pub(super) unseal_keys_hex: Vec<String>,
    pub(super) unseal_shares: u8,
    pub(super) unseal_threshold: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) root_token: Option<String>,
    /// Under which an unsealer had them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_prefix: Option<String>,
}

impl KeyFile {
    /// Of these shares, and the root token that stood among `keys`.
    pub(super) fn new(seal: &Seal, shares: &[Share], keys: &Keys, prefix: Option<String>) -> Self {
        Self {
            unseal_keys_hex: shares.iter().map(|share| share.hex().to_string()).collect(),
            unseal_shares: seal.shares,
            unseal_threshold: seal.threshold,
            root_token: keys.root_token.as_ref().map(|token| token.to_string()),
            key_prefix: prefix,
        }
    }

    pub(super) fn bytes(&self) -> Zeroizing<Vec<u8>> {
        let mut bytes = Zeroizing::new(serde_json::to_vec_pretty(self).unwrap_or_default());
        bytes.push(b'\n');
        bytes
    }

    pub(super) fn keys(&self, place: &str) -> Keys {
        let root_token = self.root_token.clone().map(Zeroizing::new);
        let mut keys = Keys { root_token, ..Keys::default() };
        for (number, key) in (1..).zip(&self.unseal_keys_hex) {
            // One that is none is missed when they are tried.
            let _ = keys.add_share(format!("key {number} of {place}"), key);
        }
        keys
    }
}

/// Why a file gave no keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// It cannot be read.
    #[error("cannot read {}: {source}", shown::path(path))]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// It has none.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

impl KeyFileError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Read { source, .. } => input_file::error_code(source),
            Self::Keys(error) => error.code(),
        }
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
    InputLimit::SECRETS
        .read(path)
        .map_err(|source| KeyFileError::Read { path: path.to_owned(), source })
}

/// The keys in a file of any form that people have, or in the files of a directory: a mounted Secret, or what Stash
/// keeps beside its snapshot.
///
/// # Errors
/// When it cannot be read, or has none.
pub fn read_keys(path: &Path) -> Result<Keys, KeyFileError> {
    let (mut keys, place) = (Keys::default(), shown::path(path));
    if !path.is_dir() {
        keys.add_file(&place, &read(path)?)?;
        return Ok(keys);
    }
    let files = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut files = files.map_err(|source| KeyFileError::Read { path: path.to_owned(), source })?;
    files.sort_by_key(std::fs::DirEntry::file_name);
    let is_small =
        |path: &Path| path.metadata().is_ok_and(|of| of.is_file() && of.len() < 64 << 10);
    for file in files.iter().filter(|file| is_small(&file.path())) {
        keys.add_named(&place, &shown::path(file.file_name()), &read(&file.path())?)?;
    }
    match keys.shares.is_empty() && !keys.has_recovery_keys {
        true => Err(KeysError::None(place).into()),
        false => Ok(keys),
    }
}
