//! Creates a directory atomically. Files are written to a staging directory first, and the entry
//! that marks the directory as complete is moved into place last.

use std::path::{Path, PathBuf};

use backup::files::git_ignore;
use backup::text::escape;
use proto::atomic_file;
use proto::authority::PrivateKey;
use proto_types::Code;

use crate::error::{Error, Result};
use crate::files::private;

/// Created automatically in a new file system, so it does not count as content.
const LOST_AND_FOUND: &str = "lost+found";

/// A directory that is being staged.
pub struct StagingDir {
    partial: PathBuf,
    target: PathBuf,
    /// The entry that marks the directory as complete.
    last: &'static str,
    keeps: bool,
}

impl StagingDir {
    /// Starts staging `target`, removing leftovers from an interrupted run. Returns
    /// `ALREADY_EXISTS` unless `target` is absent or empty.
    pub fn begin(target: &Path, last: &'static str) -> Result<Self> {
        let name = target.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.ok_or_else(|| {
            Error::usage(format!("{} is not a valid directory name", escape::path(target)))
        })?;
        // Stage next to a new target, so that one rename completes it. Stage inside an existing
        // target, which may be a mount point that cannot be replaced.
        let partial = match target.symlink_metadata() {
            Ok(_) => target.join(format!(".{last}.partial")),
            Err(_) => target.with_file_name(format!(".{name}.partial")),
        };
        let staging = Self { partial, target: target.to_owned(), last, keeps: false };
        staging.require_empty()?;
        staging.clear()?;
        private::make_directory(&staging.partial)?;
        Ok(staging)
    }

    /// Loads the staged key `name`, or generates one and saves it before it is used.
    pub(crate) fn load_or_generate_key(&self, name: &str) -> Result<PrivateKey> {
        let path = self.path().join(name);
        match std::fs::read_to_string(&path).map(zeroize::Zeroizing::new) {
            Ok(pem) => Ok(PrivateKey::from_pem(&pem)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let key = PrivateKey::generate()?;
                private::create(&path, key.to_pem().as_bytes())?;
                Ok(key)
            }
            Err(error) => Err(Error::io("read", &path, &error)),
        }
    }

    /// Starts or resumes staging inside `target`. Unlike with [`StagingDir::begin`], staged files
    /// survive if staging is not finished, and Git ignores them.
    pub fn resume(target: &Path, last: &'static str) -> Result<Self> {
        git_ignore::create_directory(target)?;
        private::make_directory(target)?;
        let partial = target.join(format!(".{last}.partial"));
        let staging = Self { partial, target: target.to_owned(), last, keeps: true };
        staging.require_empty()?;
        private::make_directory(&staging.partial)?;
        git_ignore::ignore_everything_in(&staging.partial)?;
        Ok(staging)
    }

    /// Finishes an interrupted run that had fully staged its files inside `target`, if there is
    /// one.
    pub fn recover(target: &Path, last: &'static str) -> Result<()> {
        let partial = target.join(format!(".{last}.partial"));
        if !partial.join(last).exists() {
            return Ok(());
        }
        Self { partial, target: target.to_owned(), last, keeps: true }.finish()
    }

    /// Removes all staged entries except `kept`.
    pub fn clear_except(&self, kept: &[&str]) -> Result<()> {
        let failed = |error: &std::io::Error| Error::io("clear", &self.partial, error);
        for name in entries(&self.partial).map_err(|error| failed(&error))? {
            let path = self.partial.join(&name);
            if name == git_ignore::FILE || kept.iter().any(|kept| name == *kept) {
                continue;
            }
            let removed = if path.is_dir() {
                std::fs::remove_dir_all(&path)
            } else {
                std::fs::remove_file(&path)
            };
            removed.map_err(|error| failed(&error))?;
        }
        Ok(())
    }

    /// Returns the directory to write to. When staging inside the target, dotfiles are discarded on
    /// completion.
    pub fn path(&self) -> &Path {
        &self.partial
    }

    /// Moves the staged files into place and syncs the directories. Fails if a target path has been
    /// created in the meantime. Files that Git ignored while they were staged remain ignored.
    pub fn finish(mut self) -> Result<()> {
        let failed = |error: &std::io::Error, path: &Path| Error::io("write", path, error);
        sync(&self.partial).map_err(|error| failed(&error, &self.partial))?;
        if self.partial.parent() == Some(self.target.as_path()) {
            let mut names = entries(&self.partial).map_err(|e| failed(&e, &self.partial))?;
            names.sort_by_key(|name| name.as_os_str() == self.last);
            let is_ignored = git_ignore::ignores_everything_in(&self.partial);
            for name in names.into_iter().filter(|name| !is_hidden(name)) {
                let to = self.target.join(&name);
                private::refuse_existing(&to)?;
                if is_ignored {
                    git_ignore::ignore(&to)?;
                }
                std::fs::rename(self.partial.join(&name), &to).map_err(|e| failed(&e, &to))?;
            }
            std::fs::remove_dir_all(&self.partial).map_err(|e| failed(&e, &self.partial))?;
        } else {
            private::refuse_existing(&self.target)?;
            std::fs::rename(&self.partial, &self.target).map_err(|e| failed(&e, &self.target))?;
        }
        self.keeps = true;
        sync(&self.target).map_err(|error| failed(&error, &self.target))?;
        let parent = std::path::absolute(&self.target).ok();
        match parent.as_deref().and_then(Path::parent) {
            Some(parent) => sync(parent).map_err(|error| failed(&error, parent)),
            None => Ok(()),
        }
    }

    fn require_empty(&self) -> Result<()> {
        let names = match entries(&self.target) {
            Ok(names) => names,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Error::io("list", &self.target, &error)),
        };
        let own = self.partial.file_name();
        let other = names.iter().find(|name| {
            Some(name.as_os_str()) != own && *name != LOST_AND_FOUND && *name != git_ignore::FILE
        });
        let Some(other) = other else { return Ok(()) };
        Err(Error::new(
            Code::AlreadyExists,
            format!(
                "{} is not empty: it contains {}",
                escape::path(&self.target),
                escape::path(Path::new(other))
            ),
        )
        .with_remedy("choose a different directory; existing files are never overwritten"))
    }

    fn clear(&self) -> Result<()> {
        match std::fs::remove_dir_all(&self.partial) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(Error::io("remove", &self.partial, &error)),
        }
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        if !self.keeps {
            // The next attempt removes any leftovers.
            let _ = std::fs::remove_dir_all(&self.partial);
        }
    }
}

fn is_hidden(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

fn entries(directory: &Path) -> std::io::Result<Vec<std::ffi::OsString>> {
    std::fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}

fn sync(directory: &Path) -> std::io::Result<()> {
    atomic_file::sync(&std::fs::File::open(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = entries(directory)
            .unwrap()
            .into_iter()
            .map(|name| name.into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_directory_is_created_atomically() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("new");
        let staging = StagingDir::begin(&target, "last").unwrap();
        private::create(&staging.path().join("last"), b"1").unwrap();
        assert!(!target.exists());
        drop(staging);
        assert_eq!(names(root.path()), [""; 0]);
        // Leftovers from an interrupted run are discarded.
        std::fs::create_dir(root.path().join(".new.partial")).unwrap();
        std::fs::write(root.path().join(".new.partial/old"), "").unwrap();
        let staging = StagingDir::begin(&target, "last").unwrap();
        private::create(&staging.path().join("last"), b"1").unwrap();
        staging.finish().unwrap();
        assert_eq!((names(root.path()), names(&target)), (vec!["new".into()], vec!["last".into()]));
        // Existing content is never modified.
        let refused = StagingDir::begin(&target, "last").err().unwrap();
        assert_eq!(refused.code(), Code::AlreadyExists);
        assert_eq!(names(&target), ["last"]);
    }

    #[test]
    fn an_empty_directory_is_filled_in_place() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join(LOST_AND_FOUND)).unwrap();
        let staging = StagingDir::begin(root.path(), "last").unwrap();
        private::make_directory(&staging.path().join("first")).unwrap();
        private::create(&staging.path().join("last"), b"1").unwrap();
        staging.finish().unwrap();
        assert_eq!(names(root.path()), ["first", "last", LOST_AND_FOUND]);
    }

    #[test]
    fn what_was_staged_survives_until_finished() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("new");
        let staging = StagingDir::resume(&target, "last").unwrap();
        private::create(&staging.path().join(".key"), b"1").unwrap();
        private::create(&staging.path().join("other"), b"1").unwrap();
        drop(staging);
        let staging = StagingDir::resume(&target, "last").unwrap();
        staging.clear_except(&[".key"]).unwrap();
        assert_eq!(names(staging.path()), [".gitignore", ".key"]);
        private::make_directory(&staging.path().join("tls")).unwrap();
        // Nothing is moved until staging is complete.
        drop(staging);
        StagingDir::recover(&target, "last").unwrap();
        assert_eq!(names(&target), [".gitignore", ".last.partial"]);
        let staging = StagingDir::resume(&target, "last").unwrap();
        private::create(&staging.path().join("last"), b"1").unwrap();
        // Simulate an interruption in the middle of the move.
        std::fs::rename(staging.path().join("tls"), target.join("tls")).unwrap();
        drop(staging);
        StagingDir::recover(&target, "last").unwrap();
        assert_eq!(names(&target), [".gitignore", "last", "tls"]);
        assert!(StagingDir::resume(&target, "last").is_err());
    }
}
