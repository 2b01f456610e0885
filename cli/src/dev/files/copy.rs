//! Copies a directory tree with everything that a backup preserves: data and holes, modes, owners
//! (if permitted), modification times, hard links, symlinks and `user.*` extended attributes. The
//! source is never modified. As in a backup, sockets, pipes and devices are skipped.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use client::{Error, Result};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

/// Copies `from` to `to`, which must not exist.
pub(crate) fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    let mut links: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    // Set directory attributes last, deepest first, because adding entries changes the mtime.
    let mut made: Vec<(PathBuf, PathBuf)> = Vec::new();
    let mut waiting = vec![(from.to_owned(), to.to_owned())];
    while let Some((source, target)) = waiting.pop() {
        DirBuilder::new()
            .mode(0o700)
            .create(&target)
            .map_err(|error| Error::io("create", &target, &error))?;
        let list = |error| Error::io("list", &source, &error);
        for entry in std::fs::read_dir(&source).map_err(list)? {
            let name = entry.map_err(list)?.file_name();
            let (source, target) = (source.join(&name), target.join(&name));
            let metadata =
                source.symlink_metadata().map_err(|error| Error::io("stat", &source, &error))?;
            if metadata.is_dir() {
                waiting.push((source, target));
            } else if metadata.is_symlink() {
                let points_to = std::fs::read_link(&source)
                    .map_err(|error| Error::io("read the link", &source, &error))?;
                std::os::unix::fs::symlink(points_to, &target)
                    .map_err(|error| Error::io("create", &target, &error))?;
                copy_attributes(&source, &target, &metadata)?;
            } else if metadata.is_file() {
                copy_file(&source, &target, &metadata, &mut links)?;
            }
        }
        made.push((source, target));
    }
    for (source, target) in made.iter().rev() {
        let metadata =
            std::fs::metadata(source).map_err(|error| Error::io("stat", source, &error))?;
        copy_attributes(source, target, &metadata)?;
    }
    Ok(())
}

fn copy_file(
    source: &Path,
    target: &Path,
    metadata: &Metadata,
    links: &mut BTreeMap<(u64, u64), PathBuf>,
) -> Result<()> {
    if metadata.nlink() > 1 {
        let key = (metadata.dev(), metadata.ino());
        if let Some(first) = links.get(&key) {
            return std::fs::hard_link(first, target)
                .map_err(|error| Error::io("create", target, &error));
        }
        links.insert(key, target.to_owned());
    }
    let mut input = File::open(source).map_err(|error| Error::io("read", source, &error))?;
    let mut output = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(target)
        .map_err(|error| Error::io("create", target, &error))?;
    copy_content(&mut input, &mut output, metadata.len())
        .map_err(|error| Error::io("copy to", target, &error))?;
    drop(output);
    copy_attributes(source, target, metadata)
}

/// Copies the file's data and preserves holes.
fn copy_content(input: &mut File, output: &mut File, size: u64) -> std::io::Result<()> {
    output.set_len(size)?;
    let mut at = 0;
    while at < size {
        let Some((start, end)) = next_data(input, at, size)? else { break };
        input.seek(SeekFrom::Start(start))?;
        output.seek(SeekFrom::Start(start))?;
        std::io::copy(&mut Read::by_ref(input).take(end - start), output)?;
        at = end;
    }
    output.flush()
}

/// Returns the next data range at or after `at`.
fn next_data(file: &File, at: u64, size: u64) -> std::io::Result<Option<(u64, u64)>> {
    let start = match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(at)) {
        Ok(start) => start,
        // The rest of the file is a hole.
        Err(rustix::io::Errno::NXIO) => return Ok(None),
        // The file system does not report holes, so treat the rest as data.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::OPNOTSUPP) => {
            return Ok(Some((at, size)));
        }
        Err(error) => return Err(error.into()),
    };
    let end = rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(start))?;
    Ok(Some((start, end.min(size))).filter(|(start, end)| start < end))
}

fn copy_attributes(source: &Path, target: &Path, metadata: &Metadata) -> Result<()> {
    let set = |error: &std::io::Error| Error::io("set the attributes of", target, error);
    match std::os::unix::fs::lchown(target, Some(metadata.uid()), Some(metadata.gid())) {
        // Only root can change a file's owner.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        other => other.map_err(|error| set(&error))?,
    }
    if !metadata.is_symlink() {
        for name in xattr::list(source).into_iter().flatten() {
            if !name.as_bytes().starts_with(b"user.") {
                continue;
            }
            if let Some(value) = xattr::get(source, &name).map_err(|error| set(&error))? {
                xattr::set(target, &name, &value).map_err(|error| set(&error))?;
            }
        }
        // Set the mode after the owner, because `chown` clears the setuid bit.
        let mode = std::fs::Permissions::from_mode(metadata.mode() & 0o7777);
        std::fs::set_permissions(target, mode).map_err(|error| set(&error))?;
    }
    let modified = Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() };
    let times = Timestamps { last_access: modified, last_modification: modified };
    utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW).map_err(|error| set(&error.into()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::dev::files::compare::TreeSnapshot;

    #[test]
    fn a_copy_equals_its_source_and_keeps_holes() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        std::fs::create_dir_all(from.join("deep/deeper")).unwrap();
        std::fs::write(from.join("deep/deeper/a"), "a").unwrap();
        std::fs::hard_link(from.join("deep/deeper/a"), from.join("b")).unwrap();
        symlink("nowhere", from.join("dangling")).unwrap();
        std::fs::write(from.join("run"), "#!/bin/sh").unwrap();
        std::fs::set_permissions(from.join("run"), std::fs::Permissions::from_mode(0o4755))
            .unwrap();
        std::fs::write(from.join(std::ffi::OsStr::from_bytes(b"\xfe")), "").unwrap();
        let mut sparse = File::create(from.join("sparse")).unwrap();
        sparse.write_all(b"begin").unwrap();
        sparse.seek(SeekFrom::Start(64 << 20)).unwrap();
        sparse.write_all(b"end").unwrap();
        sparse.set_len(80 << 20).unwrap();
        std::fs::set_permissions(from.join("deep"), std::fs::Permissions::from_mode(0o550))
            .unwrap();

        copy_tree(&from, &to).unwrap();

        let differences =
            TreeSnapshot::read(&from).unwrap().differences(&TreeSnapshot::read(&to).unwrap());
        assert_eq!(differences, []);
        let blocks = to.join("sparse").metadata().unwrap().blocks();
        assert!(blocks * 512 < 4 << 20, "{blocks} blocks");
        std::fs::set_permissions(from.join("deep"), std::fs::Permissions::from_mode(0o750))
            .unwrap();
        std::fs::set_permissions(to.join("deep"), std::fs::Permissions::from_mode(0o750)).unwrap();
    }
}
