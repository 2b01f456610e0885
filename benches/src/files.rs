//! Directory trees as the measurements need them: warmed, weighed, compared.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// The cargo target directory that this program was built into.
pub(crate) fn target_directory() -> Result<PathBuf> {
    let exe = std::env::current_exe().context("cannot find the path of this executable")?;
    let target = exe.parent().and_then(Path::parent);
    Ok(target
        .with_context(|| format!("{} is not in a target directory", exe.display()))?
        .to_owned())
}

/// Puts the machine in the same state before every measurement: nothing dirty is left to be
/// written on somebody else's account, and the source is in the page cache. What vanishes meanwhile
/// needs neither: the directories of running servers are settled too.
pub(crate) fn settle(source: &Path) -> Result<()> {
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

/// Sum of the lengths of all files; 0 when there is no such directory.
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

/// Fails unless both trees hold the same files with the same bytes.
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

/// All files below a directory, by their paths relative to it.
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

/// What is in a directory, and whether it is one itself.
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

/// `None` of what vanished since it was listed.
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
    fn files_that_vanish_while_they_are_settled_are_passed_over() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        std::fs::write(root.join("there"), "four").unwrap();
        // Listed, and not to be found when it is opened.
        std::os::unix::fs::symlink("gone", root.join("vanished")).unwrap();
        settle(root).unwrap();
        assert!(unless_gone(list(&root.join("gone"))).unwrap().is_none());
        // A whole tree that is not there is a mistake all the same.
        assert!(settle(&root.join("gone")).is_err());
    }
}
