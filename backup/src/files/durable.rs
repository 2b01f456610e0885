//! Syncs and publishes files on any file system that users write to, including SMB and exFAT.

use std::fs::File;
use std::io::Result;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;

fn is_unsupported(errno: Option<Errno>) -> bool {
    errno.is_some_and(|it| {
        [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL].contains(&it)
    })
}

/// Waits until a file or directory is on stable storage.
pub fn sync(file: &File) -> Result<()> {
    // On macOS, this is `F_FULLFSYNC`, which network file systems may lack.
    match file.sync_all() {
        Err(error) if is_unsupported(Errno::from_io_error(&error)) => {}
        done => return done,
    }
    match rustix::fs::fsync(file) {
        // Such a file system has no way to sync a directory.
        Err(errno) if is_unsupported(Some(errno)) && file.metadata()?.is_dir() => Ok(()),
        done => Ok(done?),
    }
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync(&File::open(parent.unwrap_or(Path::new(".")))?)
}

/// Gives a finished file its name, and fails if that exists.
pub fn publish(partial: &Path, out: &Path) -> Result<()> {
    if rustix::fs::renameat_with(CWD, partial, CWD, out, RenameFlags::NOREPLACE).is_err() {
        // Without `RENAME_NOREPLACE`, an empty file reserves the name.
        File::create_new(out)?;
        std::fs::rename(partial, out).inspect_err(|_| _ = std::fs::remove_file(out))?;
    }
    sync_parent(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishing_never_replaces_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let [partial, out] = ["partial", "out"].map(|name| directory.path().join(name));
        for (content, is_published) in [("first", true), ("second", false)] {
            std::fs::write(&partial, content).unwrap();
            assert_eq!(publish(&partial, &out).is_ok(), is_published);
            assert_eq!(std::fs::read_to_string(&out).unwrap(), "first");
        }
    }

    /// `/proc` refuses to sync a directory, as some SMB clients do.
    #[cfg(target_os = "linux")]
    #[test]
    fn only_a_directory_may_lack_a_way_to_sync() {
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        assert!(sync_parent(Path::new("/proc/version")).is_ok());
        assert!(sync(&File::open("/proc/version").unwrap()).is_err());
    }
}
