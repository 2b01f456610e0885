//! Tests the errors for a file of the wrong type.

use std::path::Path;

use crate::run_in;

/// Creates files of many types.
fn files(directory: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let made = |words: &str| assert_eq!(run_in(directory, words.split(' ')).code, 0, "{words}");
    made("agent init --dir a");
    made("key init --out k --seed-file k/recovery.key");
    let copy = |from, to| std::fs::copy(root.join(from), directory.join(to)).unwrap();
    copy("tests/fixtures/export/export-v1.tar", "point.srx");
    let write = |name, bytes: &[u8]| std::fs::write(directory.join(name), bytes).unwrap();
    write("fleet.snap", &zstd::encode_all(&b"meta.json\0\0\0"[..], 0).unwrap());
}

#[test]
fn a_wrong_file_is_named_but_not_echoed() {
    let directory = tempfile::tempdir().unwrap();
    files(directory.path());
    let file = "k/share-1-of-5.txt";
    let share = std::fs::read_to_string(directory.path().join(file)).unwrap();
    let secret = share.lines().find(|line| line.starts_with("srshare1")).unwrap();
    for (words, expected) in [
        ("restore --from point.srx --to out --kek", "another kind of key"),
        ("backup show --from point.srx --recovery-key", "another kind of key"),
        ("cluster enroll harbour --recovery-key", "another kind of key"),
        ("restore --to out --kek a/kek.key --from", "not a strongroom export"),
        ("snapshot inspect", "not a strongroom snapshot"),
        ("backup now --config", "INVALID_CONFIG"),
        ("coordinator run --config", "INVALID_CONFIG"),
        ("source discover --kubeconfig", "INVALID_CONFIG"),
    ] {
        let stderr = run_in(directory.path(), words.split(' ').chain([file])).stderr;
        assert!(stderr.contains(file) && stderr.contains(expected), "{words}: {stderr}");
        assert!(!stderr.contains(secret), "{words}: {stderr}");
    }
}

#[test]
fn what_is_corrupt_locally_is_damaged_without_scrub_hint() {
    let directory = tempfile::tempdir().unwrap();
    files(directory.path());
    let changed = |from, to, change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = std::fs::read(directory.path().join(from)).unwrap();
        change(&mut bytes);
        std::fs::write(directory.path().join(to), bytes).unwrap();
    };
    changed("a/kek.key", "zeros.key", &|bytes| bytes.fill(0));
    changed("a/kek.key", "slip.key", &|bytes| {
        *bytes = String::from_utf8_lossy(bytes).replace("strongroom-", "strongroum-").into();
    });
    changed("point.srx", "zeros.srx", &|bytes| bytes.fill(0));
    changed("point.srx", "cut.srx", &|bytes| bytes.truncate(5));
    for words in [
        "backup show --from point.srx --kek zeros.key",
        "backup show --from point.srx --kek slip.key",
        "backup verify --from zeros.srx",
        "backup verify --from cut.srx",
        "snapshot inspect fleet.snap",
        "audit verify fleet.snap",
    ] {
        let stderr = run_in(directory.path(), words.split(' ')).stderr;
        assert!(
            stderr.starts_with("error[DAMAGED]") && !stderr.contains("scrub"),
            "{words}: {stderr}"
        );
    }
}

#[test]
fn a_malformed_cluster_list_is_not_echoed() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("notes"), "root hunter2\n").unwrap();
    let stderr = run_in(directory.path(), ["cluster", "enroll", "--file", "notes"]).stderr;
    assert!(stderr.contains("line 1") && !stderr.contains("hunter2"), "{stderr}");
}

#[test]
fn a_mistyped_config_key_gets_a_suggestion() {
    let directory = tempfile::tempdir().unwrap();
    for (file, text, words, meant) in [
        ("coordinator.toml", "lisen = 1", "coordinator run --config coordinator.toml", "listen"),
        ("operator.toml", "coordinator = []", "cluster list --user-dir .", "coordinators"),
    ] {
        std::fs::write(directory.path().join(file), text).unwrap();
        let stderr = run_in(directory.path(), words.split(' ')).stderr;
        assert!(stderr.ends_with(&format!("`{meant}`?\n")), "{stderr}");
    }
}
