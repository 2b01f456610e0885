//! Tests recovery key shares with the real binary: checking a single share, reconstructing the key
//! in each command that decrypts, and the errors for invalid shares. `key_init` tests share
//! creation.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bech32::{Bech32m, Hrp};
use bundle::{RecoveryPublicFile, RecoverySecret, RecoveryShare, ShareDigests};
use proto_types::env::SystemRandom;
use serde_json::Value;
use tempfile::TempDir;

use crate::{CliRunOutput, run_in, strongroom};

/// Returns the path of an `agent` fixture: an exported backup or its recovery key.
pub(crate) fn agent_fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/export").join(name)
}

/// Returns the path of a `bundle` fixture: a key bundle, its wrapped keys or their recovery key.
fn bundle_fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../bundle/tests/fixtures/v1").join(name)
}

/// A temporary directory with one file for each share of a recovery key.
pub(crate) struct ShareFixture {
    directory: TempDir,
    shares: Vec<RecoveryShare>,
}

impl ShareFixture {
    /// Splits the recovery key in the file `key` into shares.
    pub(crate) fn of(key: &Path) -> Self {
        let secret = RecoverySecret::from_text(&std::fs::read_to_string(key).unwrap()).unwrap();
        let shares = secret.split(3, 5, &SystemRandom).unwrap();
        let holders = Self { directory: tempfile::tempdir().unwrap(), shares };
        for share in &holders.shares {
            holders.write(&format!("share-{}", share.index()), &share.to_file_text());
        }
        let shares = ShareDigests::of(&holders.shares);
        let file = RecoveryPublicFile { public: secret.public(), shares };
        holders.write("recovery.pub", &file.to_text());
        holders.write("recovery-v1.pub", &secret.public().to_text());
        std::fs::copy(agent_fixture("export-v1.tar"), holders.at("point.srx")).unwrap();
        holders
    }

    fn at(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.at(name), text).unwrap();
    }

    fn run(&self, arguments: &[&str]) -> CliRunOutput {
        run_in(self.directory.path(), arguments)
    }

    /// Runs the binary with `input` piped to standard input.
    fn run_with(&self, input: &str, arguments: &[&str]) -> CliRunOutput {
        let mut child = strongroom()
            .current_dir(self.directory.path())
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The write may fail, because the binary does not read its input if it rejects the
        // arguments.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output().unwrap().into()
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn text(&self, index: usize) -> String {
        self.shares[index - 1].to_text().to_string()
    }
}

pub(crate) fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

pub(crate) fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Returns the share with an altered value and a valid checksum.
fn forged(share: &str) -> String {
    let (hrp, mut bytes) = bech32::decode(&share.replace(' ', "")).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    assert_eq!(hrp, Hrp::parse("srshare").unwrap());
    bech32::encode::<Bech32m>(hrp, &bytes).unwrap()
}

pub(crate) fn json(ran: &CliRunOutput) -> Value {
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    serde_json::from_str(&ran.stdout).unwrap()
}

#[test]
fn any_three_shares_restore_from_files_or_stdin() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let restored =
        |out: &str| std::fs::read_to_string(holders.at(out).join("secrets/key")).unwrap();
    let restore = ["restore", "--from", "point.srx", "--to"];
    for (out, shares) in
        [("a", ["share-1", "share-2", "share-3"]), ("b", ["share-5", "share-3", "share-2"])]
    {
        let mut arguments = restore.to_vec();
        arguments.push(out);
        arguments.extend(shares.iter().flat_map(|share| ["--share", share]));
        let ran = holders.run(&arguments);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert_eq!(restored(out), "s3cr3t\n");
    }
    let lines = format!("\n{}\n{}\n{}", holders.text(4), holders.text(1), holders.text(5));
    let files = [1, 2, 4].map(|index| holders.shares[index - 1].to_file_text().to_string());
    // Extra valid shares are accepted.
    let all = [1, 2, 3, 4, 5].map(|index| holders.text(index)).join("\n");
    for (out, input) in [("c", lines), ("d", files.concat()), ("e", all)] {
        let mut arguments = restore.to_vec();
        arguments.extend([out, "--shares"]);
        let ran = holders.run_with(&input, &arguments);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert_eq!(restored(out), "s3cr3t\n");
        let seen = ran.stdout + &ran.stderr;
        assert!(!seen.contains("srshare1") && !seen.contains(&holders.text(1)[9..15]), "{seen}");
    }
}

#[test]
fn every_decrypting_command_accepts_shares() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let three = ["--share", "share-1", "--share", "share-4", "--share", "share-5"];
    for verb in ["show", "verify"] {
        let mut arguments = vec!["--output", "json", "backup", verb, "--from", "point.srx"];
        arguments.extend(three);
        let answer = json(&holders.run(&arguments));
        match verb {
            "show" => assert_eq!(answer["trust"]["origin"], "unproven", "{answer}"),
            _ => assert!(answer["blobs_opened"].as_u64().unwrap() > 0, "{answer}"),
        }
    }
    // These commands also need coordinators or a snapshot, but they read and combine the shares
    // first.
    for arguments in [
        &["restore", "--cluster", "a", "--to", "out"][..],
        &["backup", "diff", "a@1", "a@2"],
        &["snapshot", "restore", "absent"],
        &["fleet", "init", "--from-snapshot", "absent", "--dir", "d", "--listen", "127.0.0.1:1"],
    ] {
        let mut few = vec!["--user-dir", "nowhere"];
        few.extend(arguments.iter().chain(&three[..4]));
        let ran = holders.run(&few);
        assert_eq!(ran.code, if arguments[0] == "snapshot" { 2 } else { 7 }, "{}", ran.stderr);
    }
    let mut public = vec!["fleet", "init", "--name", "home", "--dir", "d", "--listen", "h:1"];
    public.extend(three);
    let ran = holders.run(&public);
    assert_eq!(ran.code, 2, "{}", ran.stderr);
    assert!(ran.stderr.contains("recovery.pub"), "{}", ran.stderr);
}

/// A test case: description, share files, exit code, error code and expected message fragments.
type InvalidShareCase<'a> = (&'a str, Vec<&'a str>, i32, &'a str, Vec<String>);

#[test]
fn shares_with_different_faults_give_distinct_errors() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let others = ShareFixture::of(&bundle_fixture("recovery.key"));
    for share in &others.shares {
        holders.write(&format!("other-{}", share.index()), &share.to_file_text());
    }
    let text = holders.text(3);
    let groups: Vec<&str> = text.split(' ').collect();
    let flipped = if groups[5].ends_with('q') { "p" } else { "q" };
    let flipped = text.replace(groups[5], &format!("{}{flipped}", &groups[5][..5]));
    holders.write("damaged", &flipped);
    holders.write("unknown", &text.replace(groups[5], &format!("{}b", &groups[5][..5])));
    holders.write("short", &text[..text.len() - 10]);
    holders.write("long", &format!("{text} qqqqqq"));
    holders.write("forged", &forged(&text));
    holders.write("empty", "# share of nobody\n");
    std::fs::copy(agent_fixture("recovery.key"), holders.at("whole")).unwrap();

    let set = holders.shares[0].set().id();
    let other_set = others.shares[0].set().id();
    let rows: Vec<InvalidShareCase<'_>> = vec![
        (
            "too few",
            vec!["share-1", "share-2"],
            7,
            "KEY_MISSING",
            vec![set.clone(), "2 of the 3".into(), "1 more share".into()],
        ),
        (
            "mixed sets",
            vec!["share-1", "share-2", "other-3"],
            7,
            "WRONG_KEY",
            vec!["other-3: share 3 ".into(), set.clone(), other_set.clone(), "key status".into()],
        ),
        (
            "one twice",
            vec!["share-1", "share-2", "share-1"],
            2,
            "INVALID_ARGUMENT",
            vec!["share-1: share 1".into(), " 3 ".into()],
        ),
        (
            "two with one number",
            vec!["share-3", "share-2", "forged"],
            6,
            "DAMAGED",
            vec!["share-3 and forged: ".into(), " 3 ".into(), "key attest".into()],
        ),
        (
            "a wrong character",
            vec!["share-1", "share-2", "damaged"],
            6,
            "DAMAGED",
            vec!["damaged: ".into(), "group 5 ".into(), "checksum".into()],
        ),
        (
            "an impossible character",
            vec!["share-1", "share-2", "unknown"],
            6,
            "DAMAGED",
            vec!["unknown: ".into(), "group 5 ".into(), "invalid".into()],
        ),
        ("cut short", vec!["short"], 7, "KEY_TOO_SHORT", vec!["short: ".into(), "69 of 78".into()]),
        ("too long", vec!["long"], 6, "DAMAGED", vec!["long: ".into(), " 78 ".into()]),
        ("empty", vec!["empty"], 7, "KEY_MISSING", vec!["empty: ".into()]),
        ("absent", vec!["absent"], 7, "KEY_MISSING", vec!["absent".into()]),
        (
            "the whole key",
            vec!["whole"],
            7,
            "WRONG_KEY",
            vec!["whole: ".into(), "not a recovery key share".into()],
        ),
        (
            "right checksums, another key",
            vec!["share-1", "share-2", "forged"],
            7,
            "WRONG_KEY",
            vec![set.clone(), "key attest".into()],
        ),
        (
            "one too many, and wrong",
            vec!["share-1", "share-2", "forged", "share-5"],
            6,
            "DAMAGED",
            vec!["forged: share 3 ".into(), set.clone()],
        ),
        (
            "another fleet's",
            vec!["other-1", "other-2", "other-4"],
            7,
            "WRONG_KEY",
            vec!["fingerprint".into(), "recovery.pub".into()],
        ),
    ];
    for (what, shares, exit, code, expected) in rows {
        let mut arguments =
            vec!["--output", "json", "restore", "--from", "point.srx", "--to", "out"];
        arguments.extend(shares.iter().flat_map(|share| ["--share", share]));
        let ran = holders.run(&arguments);
        assert_eq!(
            (ran.code, ran.error()["code"].as_str().unwrap()),
            (exit, code),
            "{what}: {}",
            ran.stderr
        );
        let error = ran.error();
        let message = format!("{} {}", error["message"].as_str().unwrap(), error["remedy"]);
        for expected in expected {
            assert!(message.contains(&expected), "{what}: {expected:?} in {message}");
        }
        for secret in groups.iter().skip(4) {
            assert!(!message.contains(secret), "{what}: {message}");
        }
        assert!(!holders.at("out").exists(), "{what}");
    }
    // For shares on standard input, the error includes the line number.
    let input = format!("{}\n# a comment\n{flipped}\n", holders.text(1));
    let arguments = ["restore", "--from", "point.srx", "--to", "out", "--shares"];
    let ran = holders.run_with(&input, &arguments);
    assert_eq!(ran.code, 6, "{}", ran.stderr);
    assert!(ran.stderr.contains("error[DAMAGED]: line 3 "), "{}", ran.stderr);
    let ran = holders.run_with("", &arguments);
    assert_eq!(ran.code, 7, "{}", ran.stderr);
    assert!(ran.stderr.contains("no share"), "{}", ran.stderr);
    // Pass a share where the recovery key file is expected.
    let ran = holders.run(&[
        "restore",
        "--from",
        "point.srx",
        "--to",
        "out",
        "--recovery-key",
        "share-1",
    ]);
    assert_eq!(ran.code, 7, "{}", ran.stderr);
    assert!(ran.stderr.contains("a share of a recovery key"), "{}", ran.stderr);
}

#[test]
fn a_share_argument_is_rejected_and_not_echoed() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let text = holders.text(1);
    let joined = text.replace(' ', "");
    let upper = joined.to_uppercase();
    let words: Vec<&str> = text.split(' ').collect();
    let restore = ["restore", "--from", "point.srx", "--to", "out", "--share"];
    let attest = ["key", "attest", "--recovery-pub", "recovery.pub", "--"];
    for share in [&words[..], &[joined.as_str()], &[upper.as_str()], &[text.as_str()]] {
        for verb in [&restore[..], &attest[..]] {
            if verb[0] == "restore" && share.len() > 1 {
                continue;
            }
            let ran = holders.run(&verb.iter().chain(share).copied().collect::<Vec<_>>());
            assert_eq!(ran.code, 2, "{}", ran.stderr);
            assert!(ran.stderr.contains("command line"), "{}", ran.stderr);
            let stderr = ran.stderr.to_lowercase();
            assert!(words[1..].iter().all(|word| !stderr.contains(word)), "{stderr}");
        }
    }
}

#[test]
fn key_attest_checks_one_share_alone() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let others = ShareFixture::of(&agent_fixture("recovery.key"));
    let attest = |file: &str, public: &str| {
        holders.run(&["--output", "json", "key", "attest", file, "--recovery-pub", public])
    };
    for index in 1..=5 {
        let found = json(&attest(&format!("share-{index}"), "recovery.pub"));
        assert_eq!((&found["attested"], &found["share"]), (&true.into(), &index.into()));
        assert_eq!(found["set"], holders.shares[0].set().id());
    }
    let arguments = ["key", "attest", "--recovery-pub", "recovery.pub"];
    let ran = holders.run_with(&holders.text(2), &arguments);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(ran.stdout.starts_with("Share 2 of 5 is intact."), "{}", ran.stdout);
    let two = format!("{}\n{}\n", holders.text(2), holders.text(1));
    assert_eq!(holders.run_with(&two, &arguments).code, 2);
    assert_eq!(holders.run_with("", &arguments).code, 7);

    holders.write("other", &others.text(2));
    holders.write("forged", &forged(&holders.text(2)));
    holders.write("short", &holders.text(2)[..40]);
    for (file, public, code, expected) in [
        ("other", "recovery.pub", "WRONG_KEY", "other: share 2 "),
        ("forged", "recovery.pub", "DAMAGED", "forged: share 2 "),
        ("short", "recovery.pub", "KEY_TOO_SHORT", "short: "),
        ("share-1", "recovery-v1.pub", "KEY_MISSING", "recovery.pub"),
        ("share-1", "share-2", "WRONG_KEY", "a share of a recovery key"),
        ("share-1", "absent", "KEY_MISSING", "absent"),
    ] {
        let ran = attest(file, public);
        assert_eq!(ran.error()["code"], code, "{file}: {}", ran.stderr);
        assert!(ran.error()["message"].as_str().unwrap().contains(expected), "{}", ran.stderr);
    }
    let status = holders.run(&["key", "status", "--recovery-pub", "recovery-v1.pub"]);
    assert!(status.stdout.contains("none recorded"), "{}", status.stdout);
}

#[test]
fn key_verify_decrypts_files_without_writing() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let before = names(holders.directory.path());
    let verify = ["--output", "json", "key", "verify", "--share", "share-2", "--share", "share-3"];
    fn with<'a>(verify: &[&'a str], more: &[&'a str]) -> Vec<&'a str> {
        [verify, &["--share", "share-5"], more].concat()
    }
    let found = json(&holders.run(&with(&verify, &["--file", "point.srx"])));
    assert_eq!((&found["opened"], &found["keks"]), (&true.into(), &1.into()), "{found}");
    assert_eq!(found["set"], holders.shares[0].set().id());
    assert!(found["point"].as_str().unwrap().ends_with("@3"), "{found}");
    let few = holders.run(&[&verify[..], &["--file", "point.srx"]].concat());
    assert_eq!(few.error()["code"], "KEY_MISSING");

    // Use bundle files as they are stored on a coordinator's disk.
    let others = ShareFixture::of(&bundle_fixture("recovery.key"));
    for name in ["key.bundle", "wraps.bundle", "config.bundle"] {
        for holders in [&holders, &others] {
            std::fs::copy(bundle_fixture(name), holders.at(name)).unwrap();
        }
    }
    let bundle = ["--file", "key.bundle", "--wraps", "wraps.bundle"];
    let found = json(&others.run(&with(&verify, &bundle)));
    assert_eq!(
        (&found["opened"], &found["deks"], &found["point"]),
        (&true.into(), &2.into(), &Value::Null)
    );
    assert_eq!(found["cluster_id"], "22".repeat(16));
    for (holders, more, code, expected) in [
        (&holders, &bundle[..], "WRONG_KEY", "wraps.bundle"),
        (&others, &bundle[..2], "INVALID_ARGUMENT", "key.bundle"),
        (
            &others,
            &["--file", "config.bundle", "--wraps", "wraps.bundle"],
            "DAMAGED",
            "config.bundle: ",
        ),
        (&others, &["--file", "key.bundle", "--wraps", "key.bundle"], "DAMAGED", "key.bundle: "),
        (
            &others,
            &["--file", "point.srx", "--wraps", "wraps.bundle"],
            "INVALID_ARGUMENT",
            "--wraps wraps.bundle",
        ),
        (&others, &["--file", "share-1"], "DAMAGED", "not a strongroom export"),
        (&others, &["--file", "point.srx"], "WRONG_KEY", "recovery key"),
        (&others, &["--file", "absent"], "LOCAL_IO", "absent"),
    ] {
        let ran = holders.run(&with(&verify, more));
        assert_eq!(ran.error()["code"], code, "{more:?}: {}", ran.stderr);
        assert!(ran.error()["message"].as_str().unwrap().contains(expected), "{}", ran.stderr);
    }
    let copied: Vec<String> =
        names(holders.directory.path()).into_iter().filter(|n| !n.ends_with(".bundle")).collect();
    assert_eq!(copied, before);
}

#[test]
fn key_recover_gives_keys_that_restore_without_the_cluster() {
    let holders = ShareFixture::of(&agent_fixture("recovery.key"));
    let three = ["--share", "share-1", "--share", "share-4", "--share", "share-5"];
    let recover = |more: &[&str]| {
        let verb = ["--output", "json", "key", "recover", "--from", "point.srx"];
        holders.run(&[&verb, more, &three].concat())
    };
    let found = json(&recover(&["--out", "keys"]));
    let backup = &found["recovered"][0];
    let name = backup["point"].as_str().unwrap();
    let cluster = name.strip_suffix("@3").unwrap();
    let kek = backup["kek"].as_str().unwrap();
    assert_eq!(kek, format!("keys/{name}/kek.key"));
    let directory = holders.at("keys").join(name);
    assert_eq!(names(&directory), ["kek.key", "signing.key"]);
    for path in [directory.join("kek.key"), directory.join("signing.key")] {
        assert_eq!(mode(&path), 0o600);
    }
    assert_eq!(mode(&directory), 0o700);
    let ran = holders.run(&["restore", "--from", "point.srx", "--to", "out", "--kek", kek]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(std::fs::read_to_string(holders.at("out/secrets/key")).unwrap(), "s3cr3t\n");

    // Identical existing files are accepted, different ones are not overwritten, and an unknown
    // cluster creates nothing.
    assert_eq!(json(&recover(&["--out", "keys"])), found);
    std::fs::write(directory.join("kek.key"), "another").unwrap();
    assert_eq!(recover(&["--out", "keys"]).error()["code"], "ALREADY_EXISTS");
    let none = recover(&["--out", "more", "--cluster", "nowhere"]);
    assert_eq!(none.error()["code"], "CLUSTER_NOT_FOUND");
    assert!(none.error()["message"].as_str().unwrap().contains("nowhere"), "{}", none.stderr);
    assert!(!holders.at("more").exists());
    let chosen = json(&recover(&["--out", "more", "--cluster", cluster]));
    assert_eq!(chosen["recovered"].as_array().unwrap().len(), 1);
    let few = ["key", "recover", "--from", "point.srx", "--out", "few", "--share", "share-1"];
    assert_eq!(holders.run(&few).code, 7);
    let without = holders.run(&["key", "recover", "--from", "point.srx", "--out", "few"]);
    assert_eq!(without.code, 2);
    assert!(without.stderr.contains("--shares"), "{}", without.stderr);
    assert!(!holders.at("few").exists());
}
