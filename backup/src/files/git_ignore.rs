//! Keeps private keys and shares out of Git, with a `.gitignore` file in their directory.
//!
//! A directory that strongroom creates is ignored entirely. In any other, only the names that
//! strongroom writes are ignored, so that the user's own files stay visible.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::files::{self, HomeError};

/// The name of the file.
pub const FILE: &str = ".gitignore";
const HEADER: &[u8] = b"# Added by strongroom. Never commit these files.\n";
const EVERYTHING: &[u8] = b"*";

/// Creates a directory with mode 0700 that Git ignores. An existing one is left unchanged. Returns
/// the `.gitignore` if it was created.
pub fn create_directory(path: &Path) -> Result<Option<PathBuf>, HomeError> {
    if path.symlink_metadata().is_ok() {
        return Ok(None);
    }
    let parents = DirBuilder::new().recursive(true).mode(0o700).create(parent_of(path));
    match parents.and_then(|()| DirBuilder::new().mode(0o700).create(path)) {
        Ok(()) => ignore_everything_in(path),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(None),
        Err(error) => Err(files::io("create the directory", path)(error)),
    }
}

/// Makes Git ignore a directory that holds none of the user's files. Returns the `.gitignore` if it
/// was created.
pub fn ignore_everything_in(directory: &Path) -> Result<Option<PathBuf>, HomeError> {
    add_rule(directory, EVERYTHING)
}

/// Makes Git ignore one file or directory. Call it before writing that. Returns the `.gitignore` if
/// it was created.
pub fn ignore(path: &Path) -> Result<Option<PathBuf>, HomeError> {
    let Some(name) = path.file_name() else { return Ok(None) };
    let mut rule = vec![b'/'];
    for byte in name.as_bytes() {
        match byte {
            b'\n' | b'\r' => rule.push(b'?'),
            b'*' | b'?' | b'[' | b'\\' | b' ' => rule.extend([b'\\', *byte]),
            _ => rule.push(*byte),
        }
    }
    add_rule(parent_of(path), &rule)
}

/// Returns whether the directory's `.gitignore` is the one that [`ignore_everything_in`] creates.
pub fn ignores_everything_in(directory: &Path) -> bool {
    std::fs::read(directory.join(FILE)).is_ok_and(|content| is_everything(&content))
}

/// Returns whether strongroom created the directory's `.gitignore`.
pub fn is_generated_in(directory: &Path) -> bool {
    std::fs::read(directory.join(FILE)).is_ok_and(|content| content.starts_with(HEADER))
}

fn is_everything(content: &[u8]) -> bool {
    content == [HEADER, EVERYTHING, b"\n"].concat()
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Fails only inside a Git repository. Elsewhere, as in `/tmp`, the file may belong to another user.
fn add_rule(directory: &Path, rule: &[u8]) -> Result<Option<PathBuf>, HomeError> {
    let path = directory.join(FILE);
    let is_new = path.symlink_metadata().is_err();
    let is_in_repository = || {
        let full = directory.canonicalize();
        full.is_ok_and(|full| full.ancestors().any(|it| it.join(".git").exists()))
    };
    match append(&path, rule) {
        Ok(()) => Ok(is_new.then_some(path)),
        Err(error) if is_in_repository() => {
            Err(files::io("keep private keys out of Git with", &path)(error))
        }
        Err(_) => Ok(None),
    }
}

fn append(path: &Path, rule: &[u8]) -> io::Result<()> {
    // Git does not follow a symlink either.
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true).mode(0o600).custom_flags(flags);
    let mut file = options.open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    let lines = || content.split(|byte| *byte == b'\n');
    // A later negation could cancel the rule.
    let mut in_effect = lines().rev().take_while(|line| !line.starts_with(b"!"));
    if is_everything(&content) || in_effect.any(|line| line == rule) {
        return Ok(());
    }
    let mut added = Vec::new();
    if content.last().is_some_and(|byte| *byte != b'\n') {
        added.push(b'\n');
    }
    if !lines().any(|line| line == HEADER.trim_ascii_end()) {
        added.extend_from_slice(HEADER);
    }
    added.extend_from_slice(rule);
    added.push(b'\n');
    file.write_all(&added)
}
