//! Unseal key files: those supplied by users, and the one stored in a backup, which has the format
//! of `vault operator init -format=json`.

use std::path::{Path, PathBuf};

use backup::text::escape;
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use serde::{Deserialize, Serialize};
use vault_format::vault::{UnsealKeyParseError, UnsealKeySet, UnsealKeyShare, VaultSealConfig};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// The unseal keys of one key generation.
#[derive(Clone, Default, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub(super) struct KeyFile {
    pub(super) unseal_keys_hex: Vec<String>,
    pub(super) unseal_shares: u8,
    pub(super) unseal_threshold: u8,
    /// Unseal keys of OpenBao namespaces that have their own seal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) namespace_keys_hex: Vec<String>,
    /// Recovery keys of a Vault that uses auto-unseal. They are stored without being checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) recovery_keys_hex: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) root_token: Option<String>,
    /// Prefix under which the unsealer stored the keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_prefix: Option<String>,
}

impl KeyFile {
    /// Creates a key file from `shares` and the root token in `keys`.
    pub(super) fn new(
        seal: &VaultSealConfig,
        shares: &[UnsealKeyShare],
        keys: &UnsealKeySet,
        prefix: Option<String>,
    ) -> Self {
        Self {
            unseal_keys_hex: shares.iter().map(|share| share.hex().to_string()).collect(),
            unseal_shares: seal.shares,
            unseal_threshold: seal.threshold,
            namespace_keys_hex: Vec::new(),
            recovery_keys_hex: keys.recovery_keys.iter().map(|key| key.to_string()).collect(),
            root_token: keys.root_token.as_ref().map(|token| token.to_string()),
            key_prefix: prefix,
        }
    }

    pub(super) fn bytes(&self) -> Zeroizing<Vec<u8>> {
        let mut bytes = Zeroizing::new(serde_json::to_vec_pretty(self).unwrap_or_default());
        bytes.push(b'\n');
        bytes
    }

    pub(super) fn keys(&self, place: &str) -> UnsealKeySet {
        let root_token = self.root_token.clone().map(Zeroizing::new);
        let mut keys = UnsealKeySet { root_token, ..UnsealKeySet::default() };
        for (number, key) in (1..).zip(self.unseal_keys_hex.iter().chain(&self.namespace_keys_hex))
        {
            // An invalid key is skipped. Its absence shows when the keys are tried.
            let _ = keys.add_share(format!("key {number} of {place}"), key);
        }
        self.recovery_keys_hex.iter().for_each(|key| keys.add_recovery_key(key));
        keys
    }
}

/// An error reading unseal keys from a file.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", escape::path(path))]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file contains no valid keys.
    #[error(transparent)]
    Keys(#[from] UnsealKeyParseError),
}

impl KeyFileError {
    /// Returns the stable error code.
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

/// Reads unseal keys from a file in any supported format, or from a directory such as a mounted
/// Secret or the files that Stash stores next to its snapshot. Fails if there are no keys.
pub fn read_keys(path: &Path) -> Result<UnsealKeySet, KeyFileError> {
    let mut keys = UnsealKeySet::default();
    add_keys(&mut keys, path).map(|()| keys)
}

/// Like [`read_keys`], but also accepts a root token without keys, as auto-unseal needs none.
pub(super) fn read_keys_or_root_token(path: &Path) -> Result<UnsealKeySet, KeyFileError> {
    let mut keys = UnsealKeySet::default();
    match add_keys(&mut keys, path) {
        Err(KeyFileError::Keys(UnsealKeyParseError::None(_))) if keys.root_token.is_some() => {
            Ok(keys)
        }
        added => added.map(|()| keys),
    }
}

fn add_keys(keys: &mut UnsealKeySet, path: &Path) -> Result<(), KeyFileError> {
    let place = escape::path(path);
    if !path.is_dir() {
        return Ok(keys.add_file(&place, &read(path)?)?);
    }
    let files = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut files = files.map_err(|source| KeyFileError::Read { path: path.to_owned(), source })?;
    files.sort_by_key(std::fs::DirEntry::file_name);
    let is_small =
        |path: &Path| path.metadata().is_ok_and(|of| of.is_file() && of.len() < 64 << 10);
    for file in files.iter().filter(|file| is_small(&file.path())) {
        keys.add_named(&place, &escape::path(file.file_name()), &read(&file.path())?)?;
    }
    match keys.shares.is_empty() && !keys.has_recovery_keys {
        true => Err(UnsealKeyParseError::None(place).into()),
        false => Ok(()),
    }
}
