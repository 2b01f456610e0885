//! Compares directory trees byte for byte: file types, contents, modes, link targets, modification
//! times, hard links, `user.*` extended attributes, and owners if this process can set them.
//!
//! This is deliberately independent of the agent's code, so that it does not share its bugs. Holes
//! in sparse files compare as zeros. Sockets, pipes and devices are skipped.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::{Error, Result};
use proto_types::Sha256;

/// A snapshot of a directory tree, keyed by relative path. The root is the empty path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TreeSnapshot {
    entries: BTreeMap<Vec<u8>, TreeEntry>,
    skipped: u64,
    bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct TreeEntry {
    kind: TreeEntryKind,
    mode: u32,
    modified: (i64, i64),
    owner: (u32, u32),
    attributes: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum TreeEntryKind {
    Directory,
    /// Size, SHA-256 and, if the file has several hard links in the tree, the path of the first.
    File {
        size: u64,
        digest: [u8; 32],
        link_of: Option<Vec<u8>>,
    },
    Symlink {
        target: Vec<u8>,
    },
}

/// A difference between two trees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TreeDifference {
    /// Path relative to the root.
    pub(crate) path: String,
    /// Description of the difference.
    pub(crate) what: String,
}

impl TreeSnapshot {
    /// Reads the entire tree under `root`.
    pub(crate) fn read(root: &Path) -> Result<Self> {
        let mut reader = TreeScanner { root, links: BTreeMap::new(), tree: Self::empty() };
        reader.read_all()?;
        Ok(reader.tree)
    }

    const fn empty() -> Self {
        Self { entries: BTreeMap::new(), skipped: 0, bytes: 0 }
    }

    /// Returns the number of files, directories and symlinks, including the root.
    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns the total size of all files, in bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of sockets, pipes and devices, which backups skip.
    pub(crate) const fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Returns the path of the smallest regular file. Ties go to the first path.
    pub(crate) fn smallest_file(&self) -> Option<PathBuf> {
        let sizes = self.entries.iter().filter_map(|(path, entry)| match &entry.kind {
            TreeEntryKind::File { size, .. } => Some((*size, path)),
            TreeEntryKind::Directory | TreeEntryKind::Symlink { .. } => None,
        });
        let (_, path) = sizes.min()?;
        Some(PathBuf::from(std::ffi::OsString::from_vec(path.clone())))
    }

    /// Returns all differences of `other` from this tree, which is the expected state.
    pub(crate) fn differences(&self, other: &Self) -> Vec<TreeDifference> {
        let mut found = Vec::new();
        for (path, expected) in &self.entries {
            match other.entries.get(path) {
                None => found.push(difference(path, "is missing".to_owned())),
                Some(entry) => found.extend(
                    expected.differences(entry).into_iter().map(|what| difference(path, what)),
                ),
            }
        }
        for path in other.entries.keys().filter(|path| !self.entries.contains_key(*path)) {
            found.push(difference(path, "is unexpected".to_owned()));
        }
        found
    }

    /// Returns the differences at `path` only.
    pub(crate) fn differences_at(&self, other: &Self, path: &Path) -> Vec<TreeDifference> {
        let bytes = path.as_os_str().as_bytes();
        let pick = |tree: &Self| {
            let entry = tree.entries.get_key_value(bytes);
            let entries = entry.map(|(path, entry)| (path.clone(), entry.clone()));
            Self { entries: entries.into_iter().collect(), skipped: 0, bytes: 0 }
        };
        pick(self).differences(&pick(other))
    }
}

fn difference(path: &[u8], what: String) -> TreeDifference {
    let path = if path.is_empty() { "the root".into() } else { path.escape_ascii().to_string() };
    TreeDifference { path, what }
}

impl TreeEntry {
    fn differences(&self, other: &Self) -> Vec<String> {
        let mut found = Vec::new();
        match (&self.kind, &other.kind) {
            (
                TreeEntryKind::File { size, digest, link_of },
                TreeEntryKind::File { size: other_size, digest: other_digest, link_of: other_link },
            ) => {
                if size != other_size {
                    found.push(format!("has {other_size} bytes, not {size}"));
                } else if digest != other_digest {
                    found.push("has different content".to_owned());
                }
                if link_of != other_link {
                    found.push("has different hard links".to_owned());
                }
            }
            (
                TreeEntryKind::Symlink { target },
                TreeEntryKind::Symlink { target: other_target },
            ) => {
                if target != other_target {
                    found.push(format!(
                        "points to {}, not to {}",
                        other_target.escape_ascii(),
                        target.escape_ascii()
                    ));
                }
            }
            (TreeEntryKind::Directory, TreeEntryKind::Directory) => {}
            (expected, found_kind) => {
                // Entries of different types cannot be compared further.
                return vec![format!("is a {}, not a {}", found_kind.name(), expected.name())];
            }
        }
        if self.mode != other.mode {
            found.push(format!("has mode {:o}, not {:o}", other.mode, self.mode));
        }
        if self.modified != other.modified {
            found.push(format!(
                "was modified at {}.{:09}, not {}.{:09}",
                other.modified.0, other.modified.1, self.modified.0, self.modified.1
            ));
        }
        if self.owner != other.owner && rustix::process::geteuid().is_root() {
            found.push(format!(
                "belongs to {}:{}, not {}:{}",
                other.owner.0, other.owner.1, self.owner.0, self.owner.1
            ));
        }
        if self.attributes != other.attributes {
            found.push("has different extended attributes".to_owned());
        }
        found
    }
}

impl TreeEntryKind {
    const fn name(&self) -> &'static str {
        match self {
            Self::Directory => "directory",
            Self::File { .. } => "file",
            Self::Symlink { .. } => "symbolic link",
        }
    }
}

struct TreeScanner<'a> {
    root: &'a Path,
    /// Maps the device and inode of each hard-linked file to its first path in the tree.
    links: BTreeMap<(u64, u64), Vec<u8>>,
    tree: TreeSnapshot,
}

impl TreeScanner<'_> {
    fn read_all(&mut self) -> Result<()> {
        let mut paths = vec![Vec::new()];
        let mut directories = vec![PathBuf::new()];
        while let Some(directory) = directories.pop() {
            let path = self.root.join(&directory);
            let entries =
                std::fs::read_dir(&path).map_err(|error| Error::io("list", &path, &error))?;
            for entry in entries {
                let entry = entry.map_err(|error| Error::io("list", &path, &error))?;
                let relative = directory.join(entry.file_name());
                let kind = entry.file_type().map_err(|error| Error::io("stat", &path, &error))?;
                if kind.is_dir() {
                    directories.push(relative.clone());
                }
                paths.push(relative.into_os_string().into_vec());
            }
        }
        // Sort, so that the first path of a hard link is the same in every tree.
        paths.sort();
        for path in paths {
            self.read_one(path)?;
        }
        let mut names: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
        for entry in self.tree.entries.values() {
            if let TreeEntryKind::File { link_of: Some(first), .. } = &entry.kind {
                *names.entry(first.clone()).or_default() += 1;
            }
        }
        for entry in self.tree.entries.values_mut() {
            if let TreeEntryKind::File { link_of, .. } = &mut entry.kind {
                // Ignore hard links outside the tree.
                let alone = link_of.as_ref().is_some_and(|first| names.get(first) == Some(&1));
                if alone {
                    *link_of = None;
                }
            }
        }
        Ok(())
    }

    fn read_one(&mut self, relative: Vec<u8>) -> Result<()> {
        let path = if relative.is_empty() {
            self.root.to_owned()
        } else {
            self.root.join(std::ffi::OsStr::from_bytes(&relative))
        };
        let look = |error| Error::io("stat", &path, &error);
        let metadata = if relative.is_empty() {
            // Follow the root if it is a symlink.
            std::fs::metadata(&path).map_err(look)?
        } else {
            path.symlink_metadata().map_err(look)?
        };
        let kind = if metadata.is_dir() {
            TreeEntryKind::Directory
        } else if metadata.is_symlink() {
            let target = std::fs::read_link(&path)
                .map_err(|error| Error::io("read the link", &path, &error))?;
            TreeEntryKind::Symlink { target: target.into_os_string().into_vec() }
        } else if metadata.is_file() {
            self.tree.bytes += metadata.len();
            TreeEntryKind::File {
                size: metadata.len(),
                digest: digest(&path).map_err(|error| Error::io("read", &path, &error))?,
                link_of: self.link(&metadata, &relative),
            }
        } else {
            self.tree.skipped += 1;
            return Ok(());
        };
        let attributes = if metadata.is_symlink() { BTreeMap::new() } else { attributes(&path) };
        let entry = TreeEntry {
            // Symlinks have no meaningful mode.
            mode: if metadata.is_symlink() { 0 } else { metadata.mode() & 0o7777 },
            kind,
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            owner: (metadata.uid(), metadata.gid()),
            attributes,
        };
        self.tree.entries.insert(relative, entry);
        Ok(())
    }

    fn link(&mut self, metadata: &Metadata, relative: &[u8]) -> Option<Vec<u8>> {
        if metadata.nlink() < 2 {
            return None;
        }
        let key = (metadata.dev(), metadata.ino());
        Some(self.links.entry(key).or_insert_with(|| relative.to_vec()).clone())
    }
}

fn digest(path: &Path) -> std::io::Result<[u8; 32]> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finalize()),
            read => hash.update(&buffer[..read]),
        }
    }
}

/// Returns the `user.*` extended attributes. Other namespaces are managed by the system.
fn attributes(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    // The file system may not support extended attributes.
    let Ok(names) = xattr::list(path) else { return BTreeMap::new() };
    names
        .filter(|name| name.as_bytes().starts_with(b"user."))
        .filter_map(|name| {
            let value = xattr::get(path, &name).ok().flatten()?;
            Some((name.into_vec(), value))
        })
        .collect()
}

#[cfg(test)]
#[path = "compare_tests.rs"]
mod tests;
