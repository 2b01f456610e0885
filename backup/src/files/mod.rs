//! Reads key files, and writes private files durably.

pub mod git_ignore;
pub mod json_checksum;
pub mod state_files;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bundle::{Kek, KeyFileError, RecoveryPublic, RecoverySecret};
use proto::atomic_file;
use proto::input_file::{self, InputLimit};
use proto_types::{Code, file_text};
use zeroize::Zeroizing;

/// An error from using the agent's directory or a key file.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// A key file already exists. Keys are never overwritten.
    #[error(
        "{} already exists and may be the only key to this cluster's backups: use another \
         directory, or move the file first",
        crate::text::escape::path(path)
    )]
    KeyExists { path: PathBuf },
    #[error(
        "the key file {} is missing: restore it from your copy; `strongroom agent init` creates \
         keys only for a new cluster",
        crate::text::escape::path(path)
    )]
    KeyMissing { path: PathBuf },
    /// A key file does not contain a valid key.
    #[error("{}: {source}", crate::text::escape::path(path))]
    Key {
        path: PathBuf,
        #[source]
        source: KeyFileError,
    },
    #[error(
        "another agent is already running in {}: stop it, or give this agent its own state_dir",
        crate::text::escape::path(path)
    )]
    Locked { path: PathBuf },
    /// Other users could replace the keys.
    #[error(
        "the key directory {} is writable by other users: run chmod go-w on it, or use another directory",
        crate::text::escape::path(path)
    )]
    Shared { path: PathBuf },
    /// The Secret that holds the cluster key cannot be read or written.
    #[error("cannot access the cluster key in Secret {name}: {source}")]
    StoreSecret {
        /// Namespace and name of the Secret.
        name: String,
        code: Code,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The Secret that holds the identity of an agent in a pod cannot be read or written.
    #[error("cannot access the agent's identity in Secret {name}: {source}")]
    IdentitySecret {
        /// Namespace and name of the Secret.
        name: String,
        code: Code,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A file system operation failed.
    #[error("cannot {what} {}: {source}", crate::text::escape::path(path))]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
}

impl HomeError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::KeyExists { .. } => Code::AlreadyExists,
            Self::KeyMissing { .. } => Code::KeyMissing,
            Self::Key { source, .. } => source.code(),
            Self::Locked { .. } => Code::Busy,
            Self::Shared { .. } => Code::PermissionDenied,
            Self::StoreSecret { code, .. } | Self::IdentitySecret { code, .. } => *code,
            // Same code as for any other file that is not a key.
            Self::Io { source, .. } if input_file::is_too_large(source) => Code::Damaged,
            Self::Io { source, .. } => io_code(source),
        }
    }
}

/// Returns the error code for a local I/O error.
pub fn io_code(error: &std::io::Error) -> Code {
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Code::NoSpace,
        std::io::ErrorKind::AddrInUse => Code::AddressInUse,
        _ => Code::LocalIo,
    }
}

/// Reads a KEK file.
pub fn load_kek(path: &Path) -> Result<Kek, HomeError> {
    load_key(path, Kek::from_text)
}

/// Reads `recovery.key`.
pub fn load_recovery_secret(path: &Path) -> Result<RecoverySecret, HomeError> {
    load_key(path, RecoverySecret::from_text)
}

/// Reads `recovery.pub`.
pub fn load_recovery_public(path: &Path) -> Result<RecoveryPublic, HomeError> {
    load_key(path, RecoveryPublic::from_text)
}

/// Reads a key file and parses it with `parse`.
pub fn load_key<K>(
    path: &Path,
    parse: impl FnOnce(&str) -> Result<K, KeyFileError>,
) -> Result<K, HomeError> {
    let bytes = match InputLimit::CREDENTIAL.read(path) {
        Ok(bytes) => bytes,
        // A dangling symlink is not a missing key, because its target may be mounted later.
        Err(error)
            if error.kind() == std::io::ErrorKind::NotFound && path.symlink_metadata().is_err() =>
        {
            return Err(HomeError::KeyMissing { path: path.to_owned() });
        }
        Err(error) => return Err(io("read the key file", path)(error)),
    };
    // Pass a placeholder for binary content, so that the parser reports the error.
    let text = Zeroizing::new(file_text(&bytes).unwrap_or_else(|| "?".to_owned()));
    parse(&text).map_err(|source| HomeError::Key { path: path.to_owned(), source })
}

/// Creates a directory with owner-only access. An existing one may belong to a user, so its mode is
/// left unchanged, and it is rejected if others can write to it.
pub fn make_directory(path: &Path) -> Result<(), HomeError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(io("create the directory", path))?;
    let mode = std::fs::metadata(path).map_err(io("stat", path))?.permissions().mode();
    if mode & 0o022 == 0 { Ok(()) } else { Err(HomeError::Shared { path: path.to_owned() }) }
}

/// Writes and syncs a new file with owner-only access. Fails if it exists.
pub fn write_new(path: &Path, bytes: &[u8]) -> Result<(), HomeError> {
    let mut file = create_private(path)?;
    file.write_all(bytes).and_then(|()| atomic_file::sync(&file)).map_err(io("write", path))
}

/// Replaces a file atomically.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), HomeError> {
    atomic_file::write(path, bytes).map_err(io("write", path))
}

/// Creates a new file with owner-only access. Fails if it exists.
pub fn create_private(path: &Path) -> Result<File, HomeError> {
    OpenOptions::new()
        .write(true)
        .read(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(io("create", path))
}

/// Renames a synced file and syncs its directory.
pub fn move_durably(from: &Path, to: &Path) -> Result<(), HomeError> {
    std::fs::rename(from, to).and_then(|()| atomic_file::sync_parent(to)).map_err(io("write", to))
}

/// Flushes the entries of a directory to disk.
pub fn sync_directory(path: &Path) -> Result<(), HomeError> {
    File::open(path).and_then(|directory| atomic_file::sync(&directory)).map_err(io("sync", path))
}

/// Returns a function that adds the failed operation and the path to an I/O error.
pub fn io<'a>(
    what: &'static str,
    path: &'a Path,
) -> impl FnOnce(std::io::Error) -> HomeError + use<'a> {
    move |source| HomeError::Io { what, path: path.to_owned(), source }
}
