//! Tests for restoring into a real directory tree.

use proto_types::env::SystemRandom;

use super::*;

#[test]
fn invariant_p1_file_changed_after_safety_copy_is_preserved() {
    let temp = tempfile::tempdir().unwrap();
    let open = || {
        TargetTree::open(temp.path(), ProcessPrivileges { owners: false }, &SystemRandom).unwrap()
    };
    let name = b"file";
    let stat = || {
        let found = std::fs::File::open(temp.path().join("file")).unwrap();
        crate::stat(&rustix::fs::fstat(&found).unwrap())
    };
    std::fs::write(temp.path().join("file"), "kept").unwrap();
    let kept = HashMap::from([(name.to_vec(), FileFingerprint::of(&stat()))]);
    let mut target = open();
    target.set_saved_files(kept.clone());
    let temporary = target.temporary_name(name);
    target.begin_file(name, 0).unwrap();
    target.rename(name, &temporary, true).unwrap();
    assert_eq!(std::fs::read(temp.path().join("file")).unwrap(), b"");
    drop(target);

    std::fs::write(temp.path().join("file"), "written meanwhile").unwrap();
    let mut target = open();
    target.set_saved_files(kept);
    let temporary = target.temporary_name(name);
    target.begin_file(name, 0).unwrap();
    let refused = target.rename(name, &temporary, true);
    assert!(matches!(refused, Err(DirectoryError::TargetChanged { .. })));
    drop(target);
    assert_eq!(std::fs::read(temp.path().join("file")).unwrap(), b"written meanwhile");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 1, "nothing is left behind");
}

/// A target in which `file` contains "kept" and is recorded as saved, with its replacement under a
/// temporary name.
struct ReplacementFixture {
    temp: tempfile::TempDir,
    target: TargetTree,
}

impl ReplacementFixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("file"), "kept").unwrap();
        let mut target =
            TargetTree::open(temp.path(), ProcessPrivileges { owners: false }, &SystemRandom)
                .unwrap();
        let raw = rustix::fs::statat(target.root.fd(), "file", AtFlags::SYMLINK_NOFOLLOW);
        let kept = FileFingerprint::of(&crate::stat(&raw.unwrap()));
        target.set_saved_files(HashMap::from([(b"file".to_vec(), kept)]));
        std::io::Write::write_all(&mut target.begin_file(b"file", 0).unwrap(), b"restored")
            .unwrap();
        Self { temp, target }
    }

    fn file(&self) -> PathBuf {
        self.temp.path().join("file")
    }

    /// Runs the part of a replacement that follows the check.
    fn exchange(&self) -> Result<(), DirectoryError> {
        let (parent, name) = self.target.parent(b"file").unwrap();
        self.target.exchange(&parent, name, &self.target.temporary_name(b"file"), b"file")
    }

    fn remove_existing(&self) -> Result<(), DirectoryError> {
        let (parent, name) = self.target.parent(b"file").unwrap();
        self.target.remove_existing(&parent, name, b"file")
    }

    /// Ends the restore and returns the names left in the directory.
    fn remaining_names(self) -> Vec<String> {
        drop(self.target);
        let entries = std::fs::read_dir(self.temp.path()).unwrap();
        entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect()
    }
}

/// A named concurrent change between the check and the rename.
type ConcurrentChange = (&'static str, fn(&Path));

fn concurrent_changes() -> Vec<ConcurrentChange> {
    vec![
        ("another length", |file| std::fs::write(file, "written").unwrap()),
        ("the same length", |file| {
            std::fs::write(file, "tpek").unwrap();
            // Simulate the clock having advanced.
            let later = std::time::SystemTime::now() + std::time::Duration::from_secs(1);
            std::fs::File::open(file).unwrap().set_modified(later).unwrap();
        }),
        ("another file", |file| {
            std::fs::write(file.with_extension("new"), "kept").unwrap();
            std::fs::rename(file.with_extension("new"), file).unwrap();
        }),
        ("a link", |file| {
            std::fs::remove_file(file).unwrap();
            std::os::unix::fs::symlink("elsewhere", file).unwrap();
        }),
        ("a directory with contents", |file| {
            std::fs::remove_file(file).unwrap();
            std::fs::create_dir(file).unwrap();
            std::fs::write(file.join("precious"), "x").unwrap();
        }),
    ]
}

#[test]
fn invariant_p1_change_between_check_and_rename_is_preserved() {
    for (what, inject) in concurrent_changes() {
        for in_one_step in [true, false] {
            let fixture = ReplacementFixture::new();
            inject(&fixture.file());
            let describe = || {
                let meta = std::fs::symlink_metadata(fixture.file()).unwrap();
                let read = std::fs::read(fixture.file()).ok();
                (std::os::unix::fs::MetadataExt::ino(&meta), meta.modified().unwrap(), read)
            };
            let before = describe();
            let done = if in_one_step { fixture.exchange() } else { fixture.remove_existing() };
            let changed = matches!(done, Err(DirectoryError::TargetChanged { .. }));
            assert!(changed, "{what}, {in_one_step}: {done:?}");
            assert_eq!(describe(), before, "{what}, {in_one_step}");
            assert_eq!(fixture.remaining_names(), ["file"], "{what}, {in_one_step}");
        }
    }
}

#[test]
fn what_is_unchanged_or_missing_is_replaced() {
    for gone in [false, true] {
        let fixture = ReplacementFixture::new();
        if gone {
            std::fs::remove_file(fixture.file()).unwrap();
        }
        fixture.exchange().unwrap();
        assert_eq!(std::fs::read(fixture.file()).unwrap(), b"restored");
        assert_eq!(fixture.remaining_names(), ["file"]);
    }
    let fixture = ReplacementFixture::new();
    fixture.remove_existing().unwrap();
    assert!(fixture.remaining_names().is_empty());
}

#[test]
fn only_a_directory_is_replaced_without_a_safety_copy() {
    let mut fixture = ReplacementFixture::new();
    fixture.target.set_saved_files(HashMap::new());
    let temporary = fixture.target.temporary_name(b"file");
    let refused = fixture.target.rename(b"file", &temporary, true);
    assert!(matches!(refused, Err(DirectoryError::TargetChanged { .. })), "{refused:?}");
    assert_eq!(std::fs::read(fixture.file()).unwrap(), b"kept");
    std::fs::remove_file(fixture.file()).unwrap();
    std::fs::create_dir(fixture.file()).unwrap();
    fixture.target.rename(b"file", &temporary, true).unwrap();
    assert_eq!(std::fs::read(fixture.file()).unwrap(), b"restored");
    assert_eq!(fixture.remaining_names(), ["file"]);
}

#[test]
fn a_time_is_tolerated_only_if_read_back_rounded() {
    let seconds = |seconds: i64, nanoseconds: u32| StatTimestamp { seconds, nanoseconds };
    let item = Item {
        key: bundle::ItemKey { source: "directory".to_owned(), path: b"file".to_vec() },
        kind: ItemKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        modified: bundle::FileTime { seconds: 1_000_000_001, nanos: 987_654_321 },
        link_target: Vec::new(),
        hard_link: None,
        xattrs: Vec::new(),
        field_managers: Box::default(),
        size: 0,
        content: Vec::new(),
    };
    for (read_back, excused) in [
        (seconds(1_000_000_001, 987_654_300), true),
        (seconds(1_000_000_001, 987_654_000), true),
        (seconds(1_000_000_001, 987_000_000), true),
        (seconds(1_000_000_001, 0), true),
        (seconds(1_000_000_002, 0), true),
        (seconds(1_000_000_000, 0), true),
        // An exact time needs no exception. A time that is off the grid or too far away is not a
        // rounding.
        (seconds(1_000_000_001, 987_654_321), false),
        (seconds(1_000_000_001, 500_000_001), false),
        (seconds(1_000_000_003, 0), false),
        (seconds(1_000_000_004, 0), false),
        (seconds(999_999_998, 0), false),
        (seconds(315_532_800, 0), false),
    ] {
        let fixture = ReplacementFixture::new();
        fixture.target.record_rounded_time(b"file", &item, read_back);
        let unapplied =
            UnappliedAttributes { modified: Some(read_back), ..UnappliedAttributes::default() };
        let expected = excused.then_some(unapplied);
        let found = fixture.target.unapplied().remove(&b"file"[..]);
        assert_eq!(found, expected, "{read_back:?}");
    }
    // A hard link inherits the rounded time.
    let fixture = ReplacementFixture::new();
    let random = &SystemRandom;
    let (kek, signing) = (bundle::Kek::generate(random), bundle::SigningKey::generate(random));
    let now = proto_types::LogTime::ZERO;
    let keyring = Keyring::create(1, &kek, &signing, now, random);
    fixture.target.record_rounded_time(b"file", &item, seconds(1_000_000_000, 0));
    fixture.target.hard_link(b"file", b"other", &item, &keyring, false).unwrap();
    let unapplied_by_path = fixture.target.unapplied();
    assert_eq!(unapplied_by_path.get(&b"other"[..]), unapplied_by_path.get(&b"file"[..]));
    assert_eq!(unapplied_by_path.len(), 2);
    // A file system that does not round returns the exact time.
    let fixture = ReplacementFixture::new();
    fixture.target.set_times(b"file", &item).unwrap();
    assert!(fixture.target.unapplied().is_empty());
}
