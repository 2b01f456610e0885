//! Writes the local unseal key files of a restore. They are readable only by their owner, written
//! atomically, and synced to disk before Vault depends on them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use backup::files::durable;
use backup::restore::RestoreError;
use backup::text::escape;
use proto_types::Code;
use source_http::refusal;
use tempfile::NamedTempFile;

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

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl PendingKeyFile {
    pub(super) fn begin(path: &Path) -> Result<Self, RestoreError> {
        let made = std::fs::create_dir_all(directory_of(path));
        let file = made.and_then(|()| NamedTempFile::new_in(directory_of(path)));
        Ok(Self { file: file.map_err(write_error(path))?, path: path.to_owned() })
    }

    pub(super) fn ignored_by_git(self) -> Result<Self, RestoreError> {
        let ignored = backup::files::git_ignore::ignore(&self.path).map_err(io::Error::other);
        ignored.map_err(write_error(&self.path))?;
        Ok(self)
    }

    pub(super) fn finish(self, bytes: &[u8]) -> Result<(), RestoreError> {
        let Self { mut file, path } = self;
        let write = || {
            file.write_all(bytes)?;
            durable::sync(file.as_file())?;
            file.persist(&path)?;
            durable::sync_parent(&path)
        };
        write().map_err(write_error(&path))
    }
}
