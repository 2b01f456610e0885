//! Detects symbolic links whose targets are outside all directory sources. A backup contains only
//! the links, so they would dangle when restored on another machine.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use backup::source::{Entry, SourceConfig, SourceIssues, configs_of};
use bundle::ItemKind;

use super::DirectoryConfig;
use super::config::canonical_path;
use super::issues::LINK_OUTSIDE;

/// Directories that packages or the running system recreate. Every `/etc` has links into them.
const SYSTEM_DIRECTORIES: [&str; 12] = [
    "/usr",
    "/lib",
    "/lib64",
    "/bin",
    "/sbin",
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/snap",
    "/nix/store",
    "/gnu/store",
];
/// Subdirectories of the system directories that hold user-managed files.
const USER_MANAGED_DIRECTORIES: [&str; 2] = ["/usr/local", "/dev/shm"];

/// Returns the canonical roots of all directory sources.
pub(super) fn source_roots(sources: &[SourceConfig]) -> Vec<PathBuf> {
    configs_of(sources)
        .map(|(_, directory): (_, &DirectoryConfig)| canonical_path(&directory.path))
        .collect()
}

/// Returns an issue for each link under `root` whose target is outside all of `places`. The check
/// is skipped if `places` is empty.
pub(super) fn outside_link_issues(
    root: &Path,
    entries: &[Entry],
    places: &[PathBuf],
) -> SourceIssues {
    if places.is_empty() {
        return Vec::new();
    }
    let has_files = entries.iter().any(|e| e.kind == ItemKind::File && e.size > 0);
    let is_outside = |target: &Path| {
        let is_made = SYSTEM_DIRECTORIES.iter().any(|made| target.starts_with(made));
        // If the tree contains only links, the user probably wanted to back up their targets.
        let is_by_hand = USER_MANAGED_DIRECTORIES.iter().any(|made| target.starts_with(made));
        let counts = !has_files || !is_made || is_by_hand;
        counts && !places.iter().any(|place| target.starts_with(place))
    };
    let links = entries.iter().filter(|entry| entry.kind == ItemKind::Symlink);
    let links = links.filter(|link| {
        let path = root.join(OsStr::from_bytes(&link.path));
        target(&path).is_some_and(|target| is_outside(&target))
    });
    links.map(|link| (LINK_OUTSIDE, link.path.clone())).collect()
}

/// Returns the link's target if it is a file or directory, or if permission to inspect it is
/// denied.
fn target(link: &Path) -> Option<PathBuf> {
    match link.metadata() {
        Ok(found) => (found.is_file() || found.is_dir()).then(|| canonical_path(link)),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            let target = link.read_link().ok()?;
            Some(canonical_path(&link.parent()?.join(target)))
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use backup::patterns::Patterns;
    use backup::source::Source;

    use super::*;
    use crate::DirectorySource;

    #[test]
    fn links_pointing_outside_all_sources_are_reported() {
        let temp = tempfile::tempdir().unwrap();
        let top = temp.path();
        for directory in ["live", "archive", "other"] {
            std::fs::create_dir(top.join(directory)).unwrap();
            std::fs::write(top.join(directory).join("key"), "x").unwrap();
        }
        for (name, target) in [
            ("archived", "../archive/key"),
            ("directory", "../archive"),
            ("elsewhere", "../other/key"),
            ("near", "key"),
            ("round", "../live/key"),
            ("dangling", "../gone"),
            ("null", "/dev/null"),
            ("system", "/usr/bin/env"),
        ] {
            symlink(target, top.join("live").join(name)).unwrap();
        }
        let config = |name: &str| DirectoryConfig {
            path: top.join("live/..").join(name),
            keys: Patterns::default(),
            include: Patterns::default(),
            exclude: Patterns::default(),
        };
        let find = |sources: &[&str]| -> Vec<String> {
            let source = |name: &&str| config(name).named(name);
            let sources: Vec<SourceConfig> = sources.iter().map(source).collect();
            let live = DirectorySource::open("live", &config("live")).unwrap();
            let found = live
                .with_source_roots(source_roots(&sources))
                .list(&mut drop)
                .unwrap()
                .source_issues;
            assert!(found.iter().all(|(issue, _)| *issue == LINK_OUTSIDE));
            found.into_iter().map(|(_, path)| String::from_utf8(path).unwrap()).collect()
        };
        assert_eq!(find(&["live"]), ["archived", "directory", "elsewhere"]);
        assert_eq!(find(&["live", "archive"]), ["elsewhere"]);
        // The tree now contains only links.
        std::fs::remove_file(top.join("live/key")).unwrap();
        assert_eq!(find(&["live", "archive"]), ["elsewhere", "system"]);
    }
}
