//! Checks that the target file system can store every path of a restore under a name of its own.
//!
//! APFS, the Windows drives of WSL and most network shares treat `Makefile` and `makefile` as one
//! name. A restore would merge such files or directories, so it is refused during planning.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use icu_normalizer::DecomposingNormalizerBorrowed;

use super::DirectoryError;
use super::tree::full_path;
use crate::platform;
use crate::safe_open::split;

/// How a file system compares names.
#[derive(Debug, Clone, Copy)]
pub(super) struct NameRules {
    /// Names must be UTF-8, and their Unicode normalization is ignored.
    is_unicode: bool,
    /// Case is ignored. Normalization is then assumed to be ignored too.
    ignores_case: bool,
}

impl NameRules {
    /// Determines the rules of the directory `to`, which need not exist. Writes nothing.
    pub(super) fn detect(to: &Path) -> Self {
        let is_unicode = platform::has_unicode_names();
        let exists = |path: &Path| path.symlink_metadata().is_ok();
        Self { is_unicode, ignores_case: probe_case(to, &exists).unwrap_or(is_unicode) }
    }

    /// Fails if a path is invalid, or if two paths or their ancestors name the same entry.
    pub(super) fn check<'p>(
        self,
        to: &Path,
        paths: impl IntoIterator<Item = &'p [u8]>,
    ) -> Result<(), DirectoryError> {
        if !self.is_unicode && !self.ignores_case {
            return Ok(());
        }
        let mut seen: HashMap<Vec<u8>, &[u8]> = HashMap::new();
        for mut path in paths {
            if self.is_unicode && std::str::from_utf8(path).is_err() {
                return Err(DirectoryError::NameNotUtf8 { path: full_path(to, path) });
            }
            // A backup does not always list the ancestors.
            while !path.is_empty() {
                match seen.insert(self.fold(path), path) {
                    None => path = split(path).0,
                    Some(other) if other == path => break,
                    Some(other) => {
                        let (first, second) = (full_path(to, other), full_path(to, path));
                        return Err(DirectoryError::NameCollision { first, second });
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns a key that is equal for all spellings of a path.
    fn fold(self, path: &[u8]) -> Vec<u8> {
        let decomposer = DecomposingNormalizerBorrowed::new_nfd();
        let mut key = Vec::with_capacity(path.len());
        for chunk in path.utf8_chunks() {
            let mut text = decomposer.normalize(chunk.valid()).into_owned();
            if self.ignores_case {
                // Both conversions are needed for letters with several forms, such as ẞ, ß and ss.
                text = decomposer.normalize(&text.to_lowercase().to_uppercase()).into_owned();
            }
            key.extend(text.bytes().chain(chunk.invalid().iter().copied()));
        }
        key
    }
}

/// Returns whether the file system of `to` ignores case, by looking up an existing entry in the
/// other case. Returns `None` if neither `to` nor an ancestor on that file system has such an entry.
fn probe_case(to: &Path, exists: &dyn Fn(&Path) -> bool) -> Option<bool> {
    let to = std::path::absolute(to).ok()?;
    let nearest = to.ancestors().find_map(|path| path.canonicalize().ok())?;
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let mut directories = nearest.ancestors().take_while(|path| device(path) == device(&nearest));
    directories.find_map(|directory| {
        let names =
            || directory.read_dir().into_iter().flatten().flatten().map(|it| it.file_name());
        names().find_map(|name| {
            let other = swap_case(&name);
            if other == name {
                return None;
            }
            let is_found = exists(&directory.join(&other));
            // The answer is meaningless if the entry has just been deleted.
            exists(&directory.join(&name)).then(|| is_found && names().all(|it| it != other))
        })
    })
}

fn swap_case(name: &OsStr) -> OsString {
    let swap = |byte: &u8| if byte.is_ascii_alphabetic() { byte ^ 0x20 } else { *byte };
    OsString::from_vec(name.as_bytes().iter().map(swap).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_name_one_entry_are_refused() {
        // Whether the paths collide on ext4, case-sensitive APFS, default APFS and a Windows drive.
        for (paths, expected) in [
            (["a/b", "a/c"], [false; 4]),
            (["a/name", "b/NAME"], [false; 4]),
            (["Makefile", "makefile"], [false, false, true, true]),
            (["Conf/a", "conf/b"], [false, false, true, true]),
            (["Conf", "conf/b/c"], [false, false, true, true]),
            (["caf\u{e9}", "cafe\u{301}"], [false, true, true, true]),
            (["CAF\u{c9}", "cafe\u{301}"], [false, false, true, true]),
            (["stra\u{1e9e}e", "strasse"], [false, false, true, true]),
        ] {
            let systems = [(false, false), (true, false), (true, true), (false, true)];
            let found = systems.map(|(is_unicode, ignores_case)| {
                let rules = NameRules { is_unicode, ignores_case };
                let checked = rules.check(Path::new("to"), paths.map(str::as_bytes));
                matches!(checked, Err(DirectoryError::NameCollision { .. }))
            });
            assert_eq!(found, expected, "{paths:?}");
        }
        let invalid = |is_unicode| {
            let rules = NameRules { is_unicode, ignores_case: true };
            rules.check(Path::new("to"), [&b"a\xfe"[..], &b"a\xff"[..]])
        };
        assert!(invalid(false).is_ok());
        assert!(matches!(invalid(true), Err(DirectoryError::NameNotUtf8 { .. })));
    }

    #[test]
    fn case_sensitivity_is_detected_without_writing() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(temp.path().join("name/123")).unwrap();
        let exact = |path: &Path| path.exists();
        let lowercase = |path: &Path| {
            path.with_file_name(path.file_name().unwrap().to_ascii_lowercase()).exists()
        };
        for to in ["", "name/123", "name/123/missing/too"].map(|to| temp.path().join(to)) {
            assert_eq!(probe_case(&to, &exact), Some(false), "{to:?}");
            assert_eq!(probe_case(&to, &lowercase), Some(true), "{to:?}");
        }
        // Both spellings exist.
        std::fs::create_dir(temp.path().join("NAME")).unwrap();
        assert_eq!(probe_case(temp.path(), &exact), Some(false));
    }
}
