//! Tests that every command identifies a file of the wrong type. A file is reported as damaged only
//! if it could be of the expected type.

use std::path::Path;

use crate::run_in;

/// Creates files of many types, and returns each path with its description in error messages.
fn files(directory: &Path) -> Vec<(&'static str, &'static str)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let made = |words: &str| assert_eq!(run_in(directory, words.split(' ')).code, 0, "{words}");
    made("agent init --dir a");
    made("key init --out k --seed-file k/recovery.key");
    let copy = |from, to| std::fs::copy(root.join(from), directory.join(to)).unwrap();
    copy("tests/fixtures/export/export-v1.tar", "point.srx");
    copy("sources/vault/format/tests/fixtures/vault/one-term.snap", "vault.snap");
    let write = |name, bytes: &[u8]| std::fs::write(directory.join(name), bytes).unwrap();
    write("fleet.snap", &zstd::encode_all(&b"meta.json\0\0\0"[..], 0).unwrap());
    write("agent.toml", b"cluster = \"harbour\"\ncoordinators = []\n");
    vec![
        ("a/kek.key", "a cluster key"),
        ("a/signing.key", "a signing key"),
        ("k/recovery.pub", "a public recovery key"),
        ("point.srx", "an exported backup"),
        ("vault.snap", "a Vault or Consul snapshot"),
        ("fleet.snap", "a coordinator snapshot"),
        ("agent.toml", "an agent config"),
    ]
}

#[test]
fn a_wrong_file_type_is_identified_in_the_error() {
    let directory = tempfile::tempdir().unwrap();
    let files = files(directory.path());
    for (words, wanted, code) in [
        ("restore --from point.srx --to out --kek", "a cluster key", "WRONG_KEY"),
        ("backup show --from point.srx --recovery-key", "a private recovery key", "WRONG_KEY"),
        ("backup verify --from point.srx --share", "a recovery key share", "WRONG_KEY"),
        ("cluster register harbour --signing-key", "a signing key", "WRONG_KEY"),
        ("restore --to out --kek a/kek.key --from", "an exported backup", "INVALID_ARGUMENT"),
        (
            "key verify --recovery-key k/recovery.key --file",
            "an exported backup",
            "INVALID_ARGUMENT",
        ),
        ("snapshot inspect", "a coordinator snapshot", "INVALID_ARGUMENT"),
        ("audit verify", "an exported audit log", "INVALID_"),
        ("backup now --config", "an agent config", "INVALID_CONFIG"),
        ("coordinator run --config", "a coordinator config", "INVALID_CONFIG"),
        ("cluster enroll --file", "a list of clusters", "INVALID_"),
        ("source discover --kubeconfig", "a kubeconfig", "INVALID_CONFIG"),
    ] {
        // Coordinator snapshots also contain the audit log.
        // A restore accepts a server's own snapshot.
        let is_taken = |file: &str| {
            words == "audit verify" && file == "fleet.snap"
                || words.starts_with("restore --to") && file == "vault.snap"
        };
        for (file, is) in files.iter().filter(|(file, is)| *is != wanted && !is_taken(file)) {
            let ran = run_in(directory.path(), words.split(' ').chain([*file]));
            let (first_line, help) = ran.stderr.split_once('\n').unwrap();
            assert!(
                first_line.starts_with(&format!("error[{code}")),
                "{words} {file}: {first_line}"
            );
            assert!(
                first_line.ends_with(&format!("{file} is {is}, not {wanted}")),
                "{words}: {first_line}"
            );
            assert!(help.starts_with("  help: pass ") && !help.contains("copy"), "{words}: {help}");
        }
    }
    let ran = run_in(directory.path(), "backup show --from point.srx --share a/kek.key".split(' '));
    assert!(ran.stderr.ends_with(" --kek\n"), "{}", ran.stderr);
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
