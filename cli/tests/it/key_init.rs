//! Tests `strongroom key init`: shares are printed once or written to files, and a failure leaves
//! no files.

use std::path::Path;
use std::process::{Command, Stdio};

use bundle::{RecoveryPublicFile, RecoverySecret, RecoveryShare};

use crate::shares::{json, mode, names};
use crate::{CliRunOutput, broken_pipe, run_in, strongroom};

#[test]
fn key_init_writes_share_files_but_no_private_key() {
    let directory = tempfile::tempdir().unwrap();
    let made = run_in(directory.path(), ["key", "init", "--out", "keys"]);
    assert_eq!(made.code, 0, "{}", made.stderr);
    let keys = directory.path().join("keys");
    let files = [
        "recovery.pub",
        "share-1-of-5.txt",
        "share-2-of-5.txt",
        "share-3-of-5.txt",
        "share-4-of-5.txt",
        "share-5-of-5.txt",
    ];
    assert_eq!(names(&keys), [&[".gitignore"][..], &files].concat());
    assert_eq!(mode(&keys), 0o700);
    let mut shares = Vec::new();
    for name in files {
        assert_eq!(mode(&keys.join(name)), 0o600, "{name}");
        assert!(made.stdout.contains(&format!("created      keys/{name}\n")), "{}", made.stdout);
        let text = std::fs::read_to_string(keys.join(name)).unwrap();
        if name != "recovery.pub" {
            shares.push(RecoveryShare::from_text(&text).unwrap());
        }
    }
    // Shares that are written to files must not also be printed.
    assert!(!made.stdout.contains("srshare1"), "{}", made.stdout);
    let public = std::fs::read_to_string(keys.join("recovery.pub")).unwrap();
    let public = RecoveryPublicFile::from_text(&public).unwrap();
    let rebuilt = RecoverySecret::from_shares(&[&shares[4], &shares[0], &shares[2]]).unwrap();
    assert_eq!(rebuilt.public(), public.public);
    assert!(made.stdout.contains(&public.public.fingerprint().to_string()));

    let status = ["--output", "json", "key", "status", "--recovery-pub", "keys/recovery.pub"];
    let status = json(&run_in(directory.path(), status));
    assert_eq!(status["fingerprint"], public.public.fingerprint().to_string());
    assert_eq!(status["shares"]["set"], shares[0].set().id());
    assert_eq!(
        (&status["shares"]["threshold"], &status["shares"]["total"]),
        (&3.into(), &5.into())
    );
    let status = run_in(directory.path(), ["key", "status", "--recovery-pub", "keys/recovery.pub"]);
    let expected = format!("5 in set {}; any 3 of them reconstruct the key", shares[0].set().id());
    assert!(status.stdout.contains(&expected), "{}", status.stdout);
}

/// Runs the binary on a pseudo-terminal, whose screen becomes `stdout`.
fn run_on_terminal(directory: &Path, arguments: &[&str]) -> CliRunOutput {
    let line = format!("'{}' {}", env!("CARGO_BIN_EXE_strongroom"), arguments.join(" "));
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).current_dir(directory).stdin(Stdio::null());
    script.env_clear().env("PATH", "/usr/bin:/bin").env("NO_COLOR", "1").output().unwrap().into()
}

#[test]
fn key_init_without_a_directory_prints_shares_once() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["key", "init", "--share-count", "4", "--threshold", "2"];
    let made = run_on_terminal(directory.path(), &arguments);
    assert_eq!(made.code, 0, "{}", made.stderr);
    assert_eq!(names(directory.path()), ["recovery.pub"]);
    let shown: Vec<RecoveryShare> = made
        .stdout
        .lines()
        .filter(|line| line.starts_with("  srshare1 "))
        .map(|line| RecoveryShare::from_text(line).unwrap())
        .collect();
    assert_eq!(shown.len(), 4);
    let rebuilt = RecoverySecret::from_shares(&[&shown[3], &shown[1]]).unwrap();
    let public = std::fs::read_to_string(directory.path().join("recovery.pub")).unwrap();
    let public = RecoveryPublicFile::from_text(&public).unwrap();
    assert_eq!(rebuilt.public(), public.public);

    let again = run_on_terminal(directory.path(), &arguments);
    assert_eq!(again.code, 4, "{}", again.stdout);
    assert!(again.stdout.contains("recovery.pub"), "{}", again.stdout);
    assert!(!again.stdout.contains("srshare1"), "{}", again.stdout);

    let many = tempfile::tempdir().unwrap();
    let arguments = ["key", "init", "--share-count", "64", "--threshold", "64"];
    let made = run_on_terminal(many.path(), &arguments);
    assert_eq!(made.stdout.matches("\n  srshare1 ").count(), 64, "{}", made.stdout);

    let other = tempfile::tempdir().unwrap();
    let made = json(&run_in(other.path(), ["--output", "json", "key", "init"]));
    assert_eq!(made["shares"].as_array().unwrap().len(), 5);
    assert_eq!((&made["threshold"], &made["total"]), (&3.into(), &5.into()));
    assert!(made.get("share_files").is_none() && made.get("recovery_key").is_none());
}

#[test]
fn key_init_creates_no_key_if_printing_fails() {
    let directory = tempfile::tempdir().unwrap();
    let ran: CliRunOutput = strongroom()
        .current_dir(directory.path())
        .args(["key", "init", "-o", "json"])
        .stdout(broken_pipe())
        .stderr(Stdio::piped())
        .output()
        .unwrap()
        .into();
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    assert!(ran.stderr.contains("shares"), "{}", ran.stderr);
    assert_eq!(names(directory.path()), [""; 0]);
}

#[test]
fn key_init_failure_leaves_no_partial_output() {
    let directory = tempfile::tempdir().unwrap();
    for (shares, threshold) in
        [("5", "6"), ("5", "1"), ("5", "0"), ("0", "0"), ("65", "3"), ("300", "3")]
    {
        let numbers = ["--share-count", shares, "--threshold", threshold];
        let ran = run_in(directory.path(), ["key", "init", "--out", "k"].iter().chain(&numbers));
        assert_eq!(ran.code, 2, "{threshold} of {shares}: {}", ran.stderr);
        assert!(!directory.path().join("k").exists());
    }
    for taken in ["share-3-of-5.txt", "recovery.pub", "seed"] {
        std::fs::write(directory.path().join(taken), "precious").unwrap();
        let ran = run_in(directory.path(), ["key", "init", "--out", ".", "--seed-file", "seed"]);
        assert_eq!(ran.code, 4, "{}", ran.stderr);
        assert_eq!(names(directory.path()), [taken]);
        assert_eq!(std::fs::read(directory.path().join(taken)).unwrap(), b"precious");
        std::fs::remove_file(directory.path().join(taken)).unwrap();
    }
    // If one file cannot be written, the others are removed.
    let ran = run_in(directory.path(), ["key", "init", "--out", "k", "--seed-file", "no/seed"]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    assert_eq!(names(&directory.path().join("k")), [""; 0]);
}

fn git(directory: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("git");
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    let ran: CliRunOutput = command.current_dir(directory).args(arguments).output().unwrap().into();
    assert_eq!(ran.code, 0, "git {arguments:?}: {}", ran.stderr);
    ran.stdout
}

#[test]
fn git_adds_the_users_files_but_no_keys() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    git(root, &["init", "--quiet"]);
    std::fs::write(root.join(".gitignore"), "*.log\n!*.txt").unwrap();
    for name in ["given", "fleet-given", "agent-given"] {
        std::fs::create_dir(root.join(name)).unwrap();
    }
    let fleet = "fleet init --name f --recovery-pub recovery.pub --listen 127.0.0.1:7401 --dir";
    for line in [
        "key init --out new/keys",
        "key init --out . --seed-file seed[1]",
        "key split --recovery-key seed[1] --out given",
        "agent init --dir agent",
        "agent init --dir agent-given",
        &format!("{fleet} fleet"),
        &format!("{fleet} fleet-given"),
    ] {
        let ran = run_in(root, line.split(' '));
        assert_eq!(ran.code, 0, "{line}: {}", ran.stderr);
    }
    for name in ["notes.txt", "debug.log", "given/notes.txt", "fleet-given/notes.txt"] {
        std::fs::write(root.join(name), "mine").unwrap();
    }
    git(root, &["add", "--all"]);
    let added = git(root, &["ls-files"]);
    let added: Vec<&str> = added.lines().filter(|path| !path.ends_with(".gitignore")).collect();
    assert_eq!(
        added,
        [
            "fleet-given/notes.txt",
            "given/notes.txt",
            "given/recovery.pub",
            "notes.txt",
            "recovery.pub"
        ]
    );
}
