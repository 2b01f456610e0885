//! Stores the cluster key in a file in the agent's directory.

use std::path::{Path, PathBuf};

use backup::files::{HomeError, load_kek, move_durably, replace, sync_directory, write_new};
use bundle::Kek;
use proto::input_file::InputLimit;

use super::{KekStorage, StoredKek};

/// File with the current key.
pub(crate) const KEK_FILE: &str = "kek.key";
/// File with the prepared key.
pub(crate) const NEXT_FILE: &str = "kek.next";
/// Prefix of the numbered files that preserve invalid key data.
pub(super) const UNUSABLE_FILE: &str = "kek.unusable";
/// Prefix of the numbered files that preserve a local KEK when other storage already has one.
const UNUSED: &str = "kek.unused";
/// Every file that can hold a cluster key.
pub(crate) const KEK_FILES: [&str; 4] = [KEK_FILE, NEXT_FILE, UNUSABLE_FILE, UNUSED];

/// Key storage in `kek.key` and its sibling files.
pub(crate) struct FileKekStorage {
    directory: PathBuf,
}

impl FileKekStorage {
    pub(crate) const fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn unused_path(&self, name: &str) -> Option<PathBuf> {
        let mut numbered = (1_u32..).map(|n| self.path(&format!("{name}.{n}")));
        numbered.find(|path| std::fs::symlink_metadata(path).is_err())
    }

    /// Removes the local key after a move to other storage. A key that differs from the one there
    /// is saved aside, because it may still decrypt some backups.
    pub(super) fn remove_after_migration(&self, is_same: bool) -> Result<(), HomeError> {
        let path = self.path(KEK_FILE);
        if is_same {
            self.discard()?;
            std::fs::remove_file(&path).map_err(|source| HomeError::Io {
                what: "remove",
                path,
                source,
            })?;
            return sync_directory(&self.directory);
        }
        match self.unused_path(UNUSED) {
            Some(aside) => move_durably(&path, &aside),
            None => Ok(()),
        }
    }
}

fn read(path: &Path) -> Result<StoredKek, HomeError> {
    match load_kek(path) {
        Ok(kek) => Ok(StoredKek::Present(kek)),
        Err(HomeError::KeyMissing { .. }) => Ok(StoredKek::Missing),
        // A different type of key, or one from a newer version, is an error instead: it was put
        // there by mistake, and nothing is lost yet.
        Err(HomeError::Key { source, .. }) if !source.is_other_kind_or_version() => {
            Ok(StoredKek::Unusable)
        }
        Err(error) => Err(error),
    }
}

impl KekStorage for FileKekStorage {
    fn current(&self) -> Result<StoredKek, HomeError> {
        read(&self.path(KEK_FILE))
    }

    fn prepared(&self) -> Result<Option<Kek>, HomeError> {
        match read(&self.path(NEXT_FILE))? {
            StoredKek::Present(kek) => Ok(Some(kek)),
            // A crash truncated the file before anything was encrypted with the key.
            StoredKek::Missing | StoredKek::Unusable => Ok(None),
        }
    }

    fn prepare(&self, kek: &Kek) -> Result<(), HomeError> {
        replace(&self.path(NEXT_FILE), kek.to_text().as_bytes())
    }

    fn discard(&self) -> Result<(), HomeError> {
        let path = self.path(NEXT_FILE);
        match std::fs::remove_file(&path) {
            Ok(()) => sync_directory(&self.directory),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(HomeError::Io { what: "remove", path, source }),
        }
    }

    fn promote(&self) -> Result<(), HomeError> {
        let current = self.path(KEK_FILE);
        if let StoredKek::Unusable = read(&current)?
            && let Some(aside) = self.unused_path(UNUSABLE_FILE)
        {
            // Copy instead of moving, so that the key file never disappears.
            let bytes = InputLimit::CREDENTIAL.read(&current).map_err(|source| HomeError::Io {
                what: "read",
                path: current.clone(),
                source,
            })?;
            write_new(&aside, &bytes)?;
            sync_directory(&self.directory)?;
        }
        move_durably(&self.path(NEXT_FILE), &current)
    }
}
