//! Writes the local unseal key files of a restore. They are readable only by their owner, written
//! atomically, and synced to disk before Vault depends on them.

use std::io;
use std::path::{Path, PathBuf};

use backup::restore::RestoreError;
use backup::text::escape;
use proto::atomic_file::{self, NamedTempFile, directory_of};
use proto_types::Code;
use source_http::refusal;

/// A temporary file in the destination directory that is renamed when it is finished.
pub(super) struct PendingKeyFile {
    file: NamedTempFile,
    path: PathBuf,
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    move |error| {
        let message = format!("cannot write {}: {error}", escape::path(path));
        refusal(Code::LocalIo, message, "pass a writable path with --safety-dir or --keys-to")
    }
}

impl PendingKeyFile {
    pub(super) fn begin(path: &Path) -> Result<Self, RestoreError> {
        let made = std::fs::create_dir_all(directory_of(path));
        let file = made.and_then(|()| atomic_file::begin(path));
        Ok(Self { file: file.map_err(write_error(path))?, path: path.to_owned() })
    }

    pub(super) fn ignored_by_git(self) -> Result<Self, RestoreError> {
        let ignored = backup::files::git_ignore::ignore(&self.path).map_err(io::Error::other);
        ignored.map_err(write_error(&self.path))?;
        Ok(self)
    }

    pub(super) fn finish(self, bytes: &[u8]) -> Result<(), RestoreError> {
        atomic_file::finish(self.file, &self.path, bytes).map_err(write_error(&self.path))
    }
}
