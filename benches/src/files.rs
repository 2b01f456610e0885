//! Helpers that cache, measure and compare directory trees for benchmarks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// Returns the Cargo target directory that contains this executable.
pub(crate) fn target_directory() -> Result<PathBuf> {
    let exe = std::env::current_exe().context("cannot find the path of this executable")?;
    let target = exe.parent().and_then(Path::parent);
    Ok(target
        .with_context(|| format!("{} is not in a target directory", exe.display()))?
        .to_owned())
}

/// Puts the machine in a consistent state before a measurement: flushes dirty pages and reads the
/// source into the page cache. Files that vanish are skipped, because this also runs on the
/// directories of live servers.
pub(crate) fn sync_and_warm_cache(source: &Path) -> Result<()> {
    rustix::fs::sync();
    let mut buffer = vec![0; 1 << 20];
    for path in files(source)?.values() {
        let opened = unless_gone(File::open(path));
        let opened = opened.with_context(|| format!("cannot open {}", path.display()))?;
        let Some(mut file) = opened else { continue };
        while file.read(&mut buffer).with_context(|| format!("cannot read {}", path.display()))? > 0
        {
        }
    }
    Ok(())
}

/// Returns the total size of all files, or 0 if the directory does not exist.
pub(crate) fn bytes_below(root: &Path) -> Result<u64> {
    if !root.exists() {
        return Ok(0);
    }
    let mut total = 0;
    for path in files(root)?.values() {
        total += unless_gone(path.symlink_metadata())?.map_or(0, |found| found.len());
    }
    Ok(total)
}

/// Fails unless both trees have the same files with the same contents.
pub(crate) fn require_equal(wanted: &Path, found: &Path) -> Result<()> {
    let (left, right) = (files(wanted)?, files(found)?);
    if left.is_empty() || !left.keys().eq(right.keys()) {
        bail!(
            "file lists differ: {} has {} files, {} has {}",
            wanted.display(),
            left.len(),
            found.display(),
            right.len()
        );
    }
    for (name, path) in &left {
        if std::fs::read(path)? != std::fs::read(&right[name])? {
            bail!("{} differs in {}", name.display(), found.display());
        }
    }
    Ok(())
}

/// Like [`require_equal`], and then removes `found`.
pub(crate) fn require_equal_and_remove(wanted: &Path, found: &Path) -> Result<()> {
    require_equal(wanted, found)?;
    std::fs::remove_dir_all(found).with_context(|| format!("cannot remove {}", found.display()))
}

/// Returns all files below a directory, by relative path.
fn files(root: &Path) -> Result<BTreeMap<PathBuf, PathBuf>> {
    let cannot = |path: &Path| format!("cannot list {}", path.display());
    let mut found = BTreeMap::new();
    let mut left = list(root).with_context(|| cannot(root))?;
    while let Some((path, is_directory)) = left.pop() {
        if is_directory {
            let below = unless_gone(list(&path)).with_context(|| cannot(&path))?;
            left.extend(below.unwrap_or_default());
        } else {
            found.insert(path.strip_prefix(root)?.to_owned(), path);
        }
    }
    Ok(found)
}

/// Returns a directory's entries, each with whether it is a directory.
fn list(directory: &Path) -> std::io::Result<Vec<(PathBuf, bool)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(kind) = unless_gone(entry.file_type())? {
            found.push((entry.path(), kind.is_dir()));
        }
    }
    Ok(found)
}

/// Maps a "not found" error to `None`, for files that vanished after they were listed.
fn unless_gone<T>(result: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_differ_in_name_or_byte_are_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let (one, two) = (directory.path().join("one"), directory.path().join("two"));
        for root in [&one, &two] {
            std::fs::create_dir_all(root.join("in")).unwrap();
            std::fs::write(root.join("in/a"), "same").unwrap();
        }
        require_equal(&one, &two).unwrap();
        assert_eq!(bytes_below(&one).unwrap(), 4);
        assert_eq!(bytes_below(&directory.path().join("absent")).unwrap(), 0);
        std::fs::write(two.join("in/a"), "sAme").unwrap();
        assert!(require_equal(&one, &two).unwrap_err().to_string().contains("in/a"));
        std::fs::write(two.join("in/a"), "same").unwrap();
        std::fs::write(two.join("b"), "").unwrap();
        assert!(require_equal(&one, &two).is_err());
        assert!(require_equal(&directory.path().join("empty"), &two).is_err());
    }

    #[test]
    fn files_that_vanish_during_warmup_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        std::fs::write(root.join("there"), "four").unwrap();
        // A dangling symlink is listed but cannot be opened.
        std::os::unix::fs::symlink("gone", root.join("vanished")).unwrap();
        sync_and_warm_cache(root).unwrap();
        assert!(unless_gone(list(&root.join("gone"))).unwrap().is_none());
        // A missing root is still an error.
        assert!(sync_and_warm_cache(&root.join("gone")).is_err());
    }
}
