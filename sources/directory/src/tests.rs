//! Tests for listing and reading a directory source.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;

use backup::source::list_all;
use bundle::ItemKind;

use super::*;

fn source(
    path: &std::path::Path,
    keys: &[&str],
    include: &[&str],
    exclude: &[&str],
) -> DirectorySource {
    let config = DirectoryConfig {
        path: path.to_owned(),
        keys: Patterns::new(keys).unwrap(),
        include: Patterns::new(include).unwrap(),
        exclude: Patterns::for_exclusion(exclude).unwrap(),
    };
    DirectorySource::open("directory", &config).unwrap()
}

fn list(source: &DirectorySource) -> Vec<Entry> {
    list_all(source).unwrap().0
}

fn paths(entries: &[Entry]) -> Vec<&[u8]> {
    entries.iter().map(|entry| &entry.path[..]).collect()
}

/// Returns an entry's metadata without reading its content.
fn read_metadata(source: &DirectorySource, entry: &Entry) -> EntryMetadata {
    source.read(entry).unwrap().finish().unwrap()
}

#[test]
fn directory_lists_every_kind_sorted_without_following_links() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    std::fs::create_dir_all(root.join("d/e")).unwrap();
    std::fs::write(root.join("d/e/file"), "x").unwrap();
    std::fs::write(root.join(OsStr::from_bytes(b"n\xffme")), "").unwrap();
    symlink("/", root.join("d/up")).unwrap();
    symlink("nowhere", root.join("dangling")).unwrap();
    rustix::fs::mknodat(rustix::fs::CWD, root.join("fifo"), FileType::Fifo, 0o600.into(), 0)
        .unwrap();

    let source = source(root, &["*.none", "d/e/*"], &[], &[]);
    let (entries, listing) = list_all(&source).unwrap();
    assert_eq!(
        paths(&entries),
        [&b""[..], b"d", b"d/e", b"d/e/file", b"d/up", b"dangling", b"n\xffme"]
    );
    let kinds: Vec<ItemKind> = entries.iter().map(|entry| entry.kind).collect();
    use ItemKind::{Directory, File, Symlink};
    assert_eq!(kinds, [Directory, Directory, Directory, File, Symlink, Symlink, File]);
    assert!(listing.source_issues.contains(&(SPECIAL, b"fifo".to_vec())));
    let secrets: Vec<bool> =
        entries.iter().map(|entry| entry.place == StorageClass::KeyBundle).collect();
    assert_eq!(secrets, [false, false, false, true, false, false, false]);
    assert_eq!(read_metadata(&source, &entries[5]).link_target, b"nowhere");
}

#[test]
fn directory_entries_are_streamed_in_path_order() {
    let temp = tempfile::tempdir().unwrap();
    for directory in ["a/b/c", "a-b/c", "a/b-c", "empty", "left"] {
        std::fs::create_dir_all(temp.path().join(directory)).unwrap();
    }
    for file in ["a/b.c", "a/b/c/d", "a/b/c.d", "a.b", "a0", "a-b/x", "left/out", "z"] {
        std::fs::write(temp.path().join(file), "x").unwrap();
    }
    let source = source(temp.path(), &["a0"], &[], &["left"]);
    assert!(source.can_stream());
    let entries = list(&source);
    assert!(entries.is_sorted_by(|a, b| a.path < b.path), "{:?}", paths(&entries));
    assert_eq!(entries, source.walk_sorted().unwrap().entries);
    assert_eq!(entries.len(), 15);
}

#[test]
fn directory_patterns_keep_ancestors() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    for path in ["a/b/c", "a/x", "y"] {
        std::fs::create_dir_all(root.join(path)).unwrap();
        std::fs::write(root.join(path).join("f.yaml"), "1").unwrap();
        std::fs::write(root.join(path).join("f.tmp"), "1").unwrap();
    }
    let source = source(root, &[], &["*.yaml"], &["x", "y"]);
    assert_eq!(paths(&list(&source)), [&b""[..], b"a", b"a/b", b"a/b/c", b"a/b/c/f.yaml"]);
    std::fs::write(root.join("top"), "1").unwrap();
    let source = self::source(root, &[], &[], &["*/"]);
    assert_eq!(paths(&list(&source)), [&b""[..], b"top"]);
}

#[test]
fn directory_exclude_prefers_literal_name_over_bracket_glob() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    for name in ["old [19].conf", "old 1.conf", "log1", "log2", "*.tmp", "a.tmp"] {
        std::fs::write(root.join(name), "x").unwrap();
    }
    let exclude = ["old [19].conf", "log[0-9]", "*.tmp", "none"];
    let source = source(root, &[], &[], &exclude);
    let (entries, listing) = list_all(&source).unwrap();
    assert_eq!(paths(&entries), [&b""[..], b"old 1.conf"]);
    assert_eq!(listing.source_issues, [(SourceIssue::PATTERN_UNUSED, b"exclude: none".to_vec())]);
    assert!(source.selects(b"old 1.conf") && !source.selects(b"old [19].conf"));
}

#[test]
fn directory_excludes_state_dir_by_any_path() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("tree");
    std::fs::create_dir_all(root.join("agent/state/spool")).unwrap();
    std::fs::write(root.join("agent/state/kek.key"), "x").unwrap();
    std::fs::write(root.join("agent/agent.toml"), "x").unwrap();
    symlink(&root, temp.path().join("link")).unwrap();
    for own in ["tree/agent/state", "link/agent/../agent/state", "link/agent//state/"] {
        let own = temp.path().join(own);
        let of =
            |path: &str| source(&temp.path().join(path), &[], &[], &[]).excluding_state_dir(&own);
        for path in ["tree", "link", "link/agent/.."] {
            assert_eq!(
                paths(&list(&of(path).unwrap())),
                [&b""[..], b"agent", b"agent/agent.toml"],
                "{own:?} {path}"
            );
        }
        let error = of("link/agent/state").err().unwrap();
        assert!(error.to_string().contains("state_dir"), "{error}");
        assert!(of("tree/agent/state/spool").is_ok());
    }
}

#[test]
fn directory_reports_vanished_and_replaced_entries() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    std::fs::create_dir(root.join("d")).unwrap();
    for name in ["d/a", "b", "c"] {
        std::fs::write(root.join(name), "x").unwrap();
    }
    let source = source(root, &[], &[], &[]);
    let entries = list(&source);
    let entry = |path: &[u8]| entries.iter().find(|e| e.path == path).unwrap();
    std::fs::remove_file(root.join("b")).unwrap();
    std::fs::remove_file(root.join("c")).unwrap();
    symlink("/etc/passwd", root.join("c")).unwrap();
    std::fs::remove_dir_all(root.join("d")).unwrap();
    symlink("/etc", root.join("d")).unwrap();
    for path in [&b"b"[..], b"c"] {
        assert_eq!(source.read(entry(path)).err(), Some(ReadError::Vanished), "{path:?}");
    }
    assert!(source.read(entry(b"d/a")).is_err());
    let link = Entry { kind: ItemKind::Symlink, ..entry(b"b").clone() };
    assert_eq!(source.read(&link).err(), Some(ReadError::Vanished));
}

#[test]
fn directory_reads_extended_attributes() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("f");
    std::fs::write(&path, "x").unwrap();
    if xattr::set(&path, "user.b", b"2").is_err() {
        // The file system does not support extended attributes.
        return;
    }
    xattr::set(&path, "user.a", b"\x00\xff").unwrap();
    let source = source(temp.path(), &[], &[], &[]);
    let entries = list(&source);
    assert_eq!(
        read_metadata(&source, &entries[1]).xattrs,
        [
            Xattr { name: b"user.a".to_vec(), value: vec![0, 255] },
            Xattr { name: b"user.b".to_vec(), value: b"2".to_vec() },
        ]
    );
    assert_eq!(read_metadata(&source, &entries[0]).xattrs, []);
}

#[test]
fn directory_missing_root_gives_clear_error() {
    let config = DirectoryConfig {
        path: "/nowhere/at/all".into(),
        keys: Patterns::default(),
        include: Patterns::default(),
        exclude: Patterns::default(),
    };
    let error = DirectorySource::open("conf", &config).err().unwrap();
    let text = error.to_string();
    assert!(text.contains(" conf ") && text.contains("/nowhere/at/all"), "{text}");
}

const LISTED: LogTime = LogTime::from_millis(1_000_000);

#[test]
fn hints_of_recently_changed_files_are_not_trusted() {
    let at = |millis: u64| StatTimestamp {
        seconds: (millis / 1000) as i64,
        nanoseconds: (millis % 1000) as u32 * 1_000_000,
    };
    assert!(is_settled(at(999_949), LISTED));
    assert!(!is_settled(at(999_950), LISTED));
    assert!(!is_settled(at(1_000_000), LISTED));
    assert!(!is_settled(at(2_000_000), LISTED));
}

#[test]
fn backup_waits_longer_to_trust_whole_second_timestamps() {
    let changed = |nanoseconds| StatTimestamp { seconds: 10, nanoseconds };
    assert!(!is_settled(changed(0), LogTime::from_millis(10_300)));
    assert!(!is_settled(changed(0), LogTime::from_millis(12_000)));
    assert!(is_settled(changed(0), LogTime::from_millis(12_001)));
    assert!(!is_settled(changed(1), LogTime::from_millis(10_050)));
    assert!(is_settled(changed(1), LogTime::from_millis(10_300)));
}

#[test]
fn every_pattern_without_a_match_is_reported() {
    let temp = tempfile::tempdir().unwrap();
    for name in ["site [eu].conf", "prod [eu].key", "left [out]"] {
        std::fs::write(temp.path().join(name), "x").unwrap();
    }
    let patterns = |globs: &[&str]| Patterns::new(globs).unwrap();
    let selection = Selection {
        include: patterns(&["site [eu].conf", "*.key", "site.conf", "left*"]),
        exclude: patterns(&["left [out]", "*.tmp", "temp"]),
    };
    // `left [out]` exists but is excluded.
    let keys = patterns(&["prod [eu].key", "left [out]", "*.pem"]);
    let Selection { include, exclude } = selection;
    let config = DirectoryConfig { path: temp.path().to_owned(), include, exclude, keys };
    let found = |config: &DirectoryConfig| {
        let listing = DirectorySource::open("conf", config).unwrap().list(&mut drop).unwrap();
        let text = |text: &Vec<u8>| String::from_utf8(text.clone()).unwrap();
        listing.source_issues.iter().map(|(t, path)| (*t, text(path))).collect::<Vec<_>>()
    };
    let expected = [
        (SourceIssue::PATTERN_UNMATCHED, "include: site.conf"),
        (SourceIssue::PATTERN_UNMATCHED, "include: left*"),
        (SourceIssue::PATTERN_UNMATCHED, "keys: left [out]"),
        (SourceIssue::PATTERN_UNUSED, "keys: *.pem"),
        (SourceIssue::PATTERN_UNUSED, "exclude: *.tmp"),
        (SourceIssue::PATTERN_UNUSED, "exclude: temp"),
    ];
    assert_eq!(found(&config), expected.map(|(issue, text)| (issue, text.to_owned())));
}

/// Runs the tests of the restore again, with the system calls that macOS uses.
#[test]
fn portable_code_passes_the_same_tests() {
    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    tests
        .args(["restore::", "safe_open::", "platform::"])
        .env("STRONGROOM_TEST_PLATFORM", "portable");
    let done = tests.output().unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success() && stdout.contains("invariant_p1_"), "{stdout}");
}
