//! Tests of key changes while backups continue: a lost, truncated, changed or rotated cluster key,
//! a lost signing key, and a recovery key rotation with an offline cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto_types::Code;
use serde_json::Value;
use tests::agent::{KEY_CHECK_NEVER, text};
use tests::cli::CliOutput;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until;
use tests::{Agent, Fleet, text as path_str};

fn source(fleet: &Fleet, name: &str) -> PathBuf {
    let source = fleet.scratch(name);
    std::fs::create_dir_all(source.join("secrets")).expect("a directory");
    std::fs::write(source.join("conf"), "as it was at first\n").expect("a file");
    std::fs::write(source.join("secrets/token"), "a secret of the source\n").expect("a file");
    source
}

fn change(source: &Path, what: &str) {
    std::fs::write(source.join("conf"), what).expect("a file");
}

fn kek_text() -> String {
    bundle::Kek::generate(&proto_types::env::SystemRandom).to_text().to_string()
}

async fn findings(agent: &Agent) -> Vec<String> {
    let found = agent.cli.json(&["finding", "list"]).await;
    let list = found.as_array().cloned().or_else(|| found["findings"].as_array().cloned());
    list.unwrap_or_default().iter().map(|finding| text(finding, "kind")).collect()
}

/// Restores a backup with the agent's current cluster key and checks its content.
async fn assert_restores_with_kek(agent: &Agent, fleet: &Fleet, sequence: u64, expect: &str) {
    let to = fleet.scratch(&format!("{}-{sequence}-{}", agent.cluster, expect.len()));
    let (backup, kek) = (format!("{}@{sequence}", agent.cluster), agent.kek());
    drop(
        agent
            .cli
            .run(&["restore", "--backup", &backup, "--to", path_str(&to), "--kek", path_str(&kek)])
            .await
            .success(),
    );
    assert_eq!(std::fs::read_to_string(to.join("conf")).expect("restored"), expect);
    let token = std::fs::read_to_string(to.join("secrets/token")).expect("restored");
    assert_eq!(token, "a secret of the source\n");
}

async fn uploaded(agent: &Agent, sequence: u64) -> u64 {
    let shown = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    let backups = shown.as_array().cloned().or_else(|| shown["points"].as_array().cloned());
    let backups = backups.unwrap_or_default();
    let backup = backups
        .iter()
        .find(|backup| backup["sequence"].as_u64() == Some(sequence))
        .unwrap_or_else(|| panic!("no point {sequence} in {shown}"));
    backup["added_bytes"].as_u64().unwrap_or_else(|| panic!("no added_bytes in {backup}"))
}

#[tests::simulated(second_tier)]
async fn kek_changes_keep_backups_readable_and_raise_findings() {
    let fleet = Fleet::start_single().await;
    let source = source(&fleet, "source");
    // Enough data that a second upload would be noticeable.
    let big: Vec<u8> =
        (0..400_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    std::fs::write(source.join("big"), &big).expect("a file");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &["secrets/**"]).await;
    assert_eq!(agent.backup().await, 1);
    let first = std::fs::read_to_string(agent.kek()).expect("a KEK");

    // If the key is deleted while the agent runs, it creates a new one for the next key bundle,
    // even with no other change.
    std::fs::remove_file(agent.kek()).expect("removed");
    assert_eq!(agent.backup().await, 2);
    let second = std::fs::read_to_string(agent.kek()).expect("made by the agent");
    assert_ne!(first, second);
    assert!(findings(&agent).await.contains(&"store-secret-created".to_owned()));
    assert_restores_with_kek(&agent, &fleet, 1, "as it was at first\n").await;
    assert_restores_with_kek(&agent, &fleet, 2, "as it was at first\n").await;

    // Replace the key manually.
    let third = kek_text();
    std::fs::write(agent.kek(), &third).expect("written");
    change(&source, "after the hand\n");
    assert_eq!(agent.backup().await, 3);
    assert_eq!(std::fs::read_to_string(agent.kek()).expect("kept"), third);
    assert!(findings(&agent).await.contains(&"store-secret-changed".to_owned()));
    assert_restores_with_kek(&agent, &fleet, 1, "as it was at first\n").await;
    assert_restores_with_kek(&agent, &fleet, 3, "after the hand\n").await;

    // A truncated key is replaced, and the old file is kept.
    let cut = &third[..third.len() / 2];
    std::fs::write(agent.kek(), cut).expect("written");
    assert_eq!(agent.backup().await, 4);
    assert!(findings(&agent).await.contains(&"store-secret-replaced".to_owned()));
    let aside = agent.directory().join("kek.unusable.1");
    assert_eq!(std::fs::read_to_string(aside).expect("kept aside"), cut);
    assert_restores_with_kek(&agent, &fleet, 1, "as it was at first\n").await;

    // A requested rotation uploads no data again, and the new key decrypts every backup.
    let before = std::fs::read_to_string(agent.kek()).expect("a KEK");
    let ordered = agent.cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    assert_eq!((ordered["order"].as_u64(), ordered["done"].as_u64()), (Some(1), Some(0)));
    let sequence = agent.backup().await;
    let after = std::fs::read_to_string(agent.kek()).expect("a KEK");
    assert_ne!(before, after, "the agent took a new one");
    assert!(!agent.directory().join("kek.next").exists());
    assert!(uploaded(&agent, sequence).await < 100_000, "no data moved");
    assert_restores_with_kek(&agent, &fleet, 1, "as it was at first\n").await;
    assert_restores_with_kek(&agent, &fleet, sequence, "after the hand\n").await;
    let status = agent.cli.json(&["key", "status"]).await;
    assert_eq!(status["clusters"][0]["kek_ordered"], Value::Bool(false), "{status}");

    // A data key rotation takes effect immediately, without uploading existing data again.
    agent.cli.json(&["cluster", "rotate-dek", "harbour"]).await;
    let sequence = agent.backup().await;
    assert!(uploaded(&agent, sequence).await < 100_000, "no data moved");
    let status = agent.cli.json(&["key", "status"]).await;
    assert_eq!(status["clusters"][0]["dek_ordered"], Value::Bool(false), "{status}");
    assert_restores_with_kek(&agent, &fleet, sequence, "after the hand\n").await;
    // Each requested rotation runs only once.
    let backup = agent.backup().await;
    assert!(uploaded(&agent, backup).await == 0, "nothing to do any more");

    // If the key changes while the agent is down, the previous key is unknown. The agent starts a
    // new lineage with a full backup. The recovery key still decrypts the older backups.
    agent.kill();
    std::fs::write(agent.kek(), kek_text()).expect("written");
    agent.start().await;
    let after_rotation = agent.backup().await;
    assert!(uploaded(&agent, after_rotation).await > 400_000, "everything is sealed anew");
    assert!(findings(&agent).await.contains(&"key-lineage-begun".to_owned()));
    assert_restores_with_kek(&agent, &fleet, after_rotation, "after the hand\n").await;
    let to = fleet.scratch("old-by-recovery");
    let key = fleet.recovery_files();
    drop(
        agent
            .cli
            .run(&[
                "restore",
                "--backup",
                "harbour@1",
                "--to",
                path_str(&to),
                "--recovery-key",
                path_str(&key),
            ])
            .await
            .success(),
    );
    assert_eq!(std::fs::read_to_string(to.join("conf")).expect("restored"), "as it was at first\n");
    let status = agent.cli.json(&["key", "status"]).await;
    assert_eq!(status["clusters"][0]["lineage"], Value::from(1));
    assert_eq!(
        status["clusters"][0]["unapproved"],
        Value::Bool(false),
        "its signing key is the same"
    );
}

/// If the cluster key changes between a backup's upload and its commit, the new key must decrypt
/// the committed backup.
#[tests::simulated]
async fn invariant_b4_kek_changed_before_commit_decrypts_backup() {
    let fleet = Fleet::start_single().await;
    let source = source(&fleet, "source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &["secrets/**"]).await;
    assert_eq!(agent.backup().await, 1);
    agent.kill();
    let between = crate::keys::hostile::insert_proxy(&fleet, &agent).await;
    agent.start().await;
    // Too large to be sent inline with the commit.
    std::fs::write(source.join("big"), tests::faults::crash_points::noise(100_000, 7))
        .expect("a file");
    change(&source, "raced\n");
    let (kek, third) = (agent.kek(), kek_text());
    let (written, is_done) = (third.clone(), AtomicBool::new(false));
    let seen = Arc::new(AtomicBool::new(false));
    let happened = seen.clone();
    between.rewrite_responses(move |path, _| {
        if path.ends_with("/OpenUpload") && !is_done.swap(true, Ordering::SeqCst) {
            std::fs::write(&kek, &written).expect("written");
            happened.store(true, Ordering::SeqCst);
        }
        None
    });
    let sequence = agent.backup().await;
    assert!(seen.load(Ordering::SeqCst), "the key was changed in the middle");
    assert_eq!(std::fs::read_to_string(agent.kek()).expect("kept"), third);
    assert_restores_with_kek(&agent, &fleet, 1, "as it was at first\n").await;
    assert_restores_with_kek(&agent, &fleet, sequence, "raced\n").await;
}

#[tests::simulated]
async fn key_rotation_and_loss_are_handled_between_backups() {
    let fleet = Fleet::start_single().await;
    let source = source(&fleet, "source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.kill();
    let config = std::fs::read_to_string(agent.config()).expect("a config");
    let config = config.replace(KEY_CHECK_NEVER, "key_check_seconds = 1\n");
    std::fs::write(agent.config(), config).expect("written");
    agent.start().await;
    assert_eq!(agent.backup().await, 1);

    let kek = async || std::fs::read_to_string(agent.kek()).ok();
    let first = kek().await.expect("a KEK");
    agent.cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    let second =
        until("the KEK is rotated", async || kek().await.filter(|now| *now != first)).await;
    agent.cli.json(&["cluster", "rotate-dek", "harbour"]).await;
    until("the data key is rotated", async || {
        let status = agent.cli.json(&["key", "status"]).await;
        (status["clusters"][0]["dek_ordered"] == Value::Bool(false)).then_some(())
    })
    .await;
    std::fs::remove_file(agent.kek()).expect("removed");
    until("a new KEK is there", async || kek().await.filter(|now| *now != second)).await;
    until("a person is told", async || {
        findings(&agent).await.contains(&"store-secret-created".to_owned()).then_some(())
    })
    .await;
}

#[tests::simulated]
async fn signing_key_lost_is_recovered_or_needs_approval() {
    let fleet = Fleet::start_single().await;
    let source = source(&fleet, "source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &["secrets/**"]).await;
    assert_eq!(agent.backup().await, 1);
    let path = agent.directory().join("signing.key");
    let first = std::fs::read_to_string(&path).expect("a key");

    // The signing key is recovered from the key bundle, which the cluster key decrypts.
    agent.kill();
    std::fs::remove_file(&path).expect("removed");
    agent.start().await;
    change(&source, "signed as before\n");
    assert_eq!(agent.backup().await, 2);
    assert_eq!(std::fs::read_to_string(&path).expect("found"), first);
    assert!(findings(&agent).await.contains(&"signing-key-found".to_owned()));

    // With both keys lost, the agent creates new ones, and its backups do not count as complete.
    agent.kill();
    std::fs::remove_file(&path).expect("removed");
    let lost_kek = fleet.scratch("found").join("kek.key");
    std::fs::rename(agent.kek(), &lost_kek).expect("moved");
    agent.start().await;
    let backup = agent.backup().await;
    assert!(findings(&agent).await.contains(&"key-lineage-unapproved".to_owned()));
    let source_statuses = async |sequence: u64| {
        let name = format!("harbour@{sequence}");
        let listed = agent.cli.json(&["backup", "list", "--cluster", "harbour"]).await.to_string();
        assert!(listed.contains(&name) || listed.contains("\"sequence\""), "{listed}");
        let status = agent.cli.json(&["status"]).await;
        status["clusters"][0]["newest_proved"]["sequence"]
            .as_u64()
            .unwrap_or_else(|| panic!("no proved point in {status}"))
    };
    assert_eq!(source_statuses(backup).await, 2, "the newest good one is from before");
    // The CLI has not pinned the new signing key, so it rejects the backup too.
    let (name, kek) = (format!("harbour@{backup}"), agent.kek());
    let to = fleet.scratch("unapproved");
    let restore = ["restore", "--backup", &name, "--to", path_str(&to), "--kek", path_str(&kek)];
    agent.cli.run(&restore).await.assert_refused(
        "a new signer",
        Code::BadSignature,
        &["signed by"],
    );

    let keys = agent.cli.json(&["agent", "keys", "--dir", path_str(agent.directory())]).await;
    let fingerprint = text(&keys, "signing_key_fingerprint");
    let wrong = "0".repeat(fingerprint.len());
    let refused =
        agent.cli.run(&["cluster", "approve-lineage", "harbour", "--fingerprint", &wrong]).await;
    refused.assert_refused("another fingerprint", Code::WrongKey, &[&fingerprint]);
    let approve = ["cluster", "approve-lineage", "harbour", "--fingerprint", &fingerprint];
    let approved = agent.cli.json(&approve).await;
    assert_eq!(approved["approved"], Value::Bool(true));
    assert!(!findings(&agent).await.contains(&"key-lineage-unapproved".to_owned()));
    assert_restores_with_kek(&agent, &fleet, backup, "signed as before\n").await;
    change(&source, "approved\n");
    let backup = agent.backup().await;
    assert_eq!(source_statuses(backup).await, backup, "proved again");
    assert_restores_with_kek(&agent, &fleet, backup, "approved\n").await;
    // Backups signed with the lost key can be restored with either key, but are unverified, because
    // anyone who finds that key can sign with it.
    let key = fleet.recovery_files();
    for (option, key) in [("--recovery-key", &key), ("--kek", &lost_kek)] {
        let to = fleet.scratch(&format!("before{option}"));
        let restore =
            ["restore", "--backup", "harbour@2", "--to", path_str(&to), option, path_str(key)];
        let trust = agent.cli.json(&restore).await["trust"].clone();
        assert!(trust["origin"] == "unproven" && trust["signer_replaced"] == true, "{trust}");
    }
    for (backup, is_proven) in [(2, false), (backup, true)] {
        let verify = ["backup", "verify", &format!("harbour@{backup}")];
        assert_eq!(agent.cli.json(&verify).await["origin_proven"], is_proven, "{backup}");
    }
}

fn shares_in(directory: &Path) -> Vec<String> {
    (1..=3).map(|n| path_str(&directory.join(format!("share-{n}-of-5.txt"))).to_owned()).collect()
}

async fn restore_with(agent: &Agent, key: &[String], backup: &str, to: &Path) -> CliOutput {
    let mut arguments = vec!["restore", "--backup", backup, "--to", path_str(to)];
    for share in key {
        arguments.extend(["--share", share]);
    }
    agent.cli.run(&arguments).await
}

#[tests::simulated]
async fn backup_succeeds_after_a_user_rewraps_its_parent() {
    let fleet = Fleet::start_single().await;
    let source = source(&fleet, "source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &["secrets/**"]).await;
    agent.backup().await;
    let (old, new) = (fleet.recovery_files(), fleet.scratch("new-shares"));
    let rotate = ["key", "rotate", "--recovery-key", path_str(&old)];
    agent.cli.json(&[&rotate[..], &["--out", path_str(&new)]].concat()).await;
    // The new process knows the new key, and the wrapped keys from before the rewrap.
    agent.stop().await;
    agent.start().await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let finished = agent.cli.json(&[&rotate[..], &["--finish-for", "harbour"]].concat()).await;
    assert_eq!(finished[0]["left"], 0, "{finished}");

    change(&source, "after the rotation\n");
    let next = agent.backup().await;
    assert_restores_with_kek(&agent, &fleet, next, "after the rotation\n").await;
}

#[tests::simulated(second_tier)]
async fn key_rotate_rewraps_online_and_offline_clusters() {
    let fleet = Fleet::start().await;
    let first_source = source(&fleet, "first");
    let second_source = source(&fleet, "second");
    let agent = Agent::enroll(&fleet, "harbour", &first_source, &["secrets/**"]).await;
    let mut gone = Agent::enroll(&fleet, "village", &second_source, &["secrets/**"]).await;
    assert_eq!(agent.backup().await, 1);
    assert_eq!(gone.backup().await, 1);
    change(&second_source, "the last of it\n");
    assert_eq!(gone.backup().await, 2);
    // Leave an older key bundle that the newest backup does not need.
    agent.cli.json(&["cluster", "rotate-dek", "harbour"]).await;
    change(&first_source, "under another key\n");
    let before = agent.backup().await;
    gone.kill();

    // Split the recovery key into shares for the rotation.
    let whole = fleet.recovery_files();
    let (old, new) = (fleet.scratch("old-shares"), fleet.scratch("new-shares"));
    let split = agent
        .cli
        .json(&["key", "split", "--recovery-key", path_str(&whole), "--out", path_str(&old)])
        .await;
    assert_eq!(split["total"], Value::from(5));
    let mut rotate = vec!["key", "rotate", "--out", path_str(&new)];
    let old_shares = shares_in(&old);
    for share in &old_shares {
        rotate.extend(["--share", share]);
    }
    let rotated = agent.cli.json(&rotate).await;
    let fingerprint = text(&rotated, "fingerprint");
    let status = agent.cli.json(&["key", "status"]).await;
    assert_eq!(text(&status, "fingerprint"), fingerprint);
    assert_eq!(status["rotating"], Value::Bool(true));
    assert_eq!(status["owed"].as_array().map(Vec::len), Some(2), "{status}");
    // The old shares cannot start another rotation.
    let again = fleet.scratch("again");
    let mut twice = rotate.clone();
    twice[3] = path_str(&again);
    let refused = agent.cli.run(&twice).await;
    refused.assert_refused("the old shares", Code::WrongKey, &["the fleet"]);
    assert!(!again.exists() || again.read_dir().expect("a directory").next().is_none());

    // The old key still decrypts backups that have not been rewrapped.
    let to = fleet.scratch("old-opens");
    drop(restore_with(&gone, &old_shares, "village@2", &to).await.success());

    // The running agent detects the rotation and rewraps its earlier keys.
    let backup = agent.backup().await;
    assert!(backup > before);
    let new_shares = shares_in(&new);
    until("the agent renewed its wraps", async || {
        let status = agent.cli.json(&["key", "status"]).await;
        let pending = status["owed"].as_array().expect("a list").clone();
        pending.iter().all(|pending| pending["cluster"] != "harbour").then_some(())
    })
    .await;
    for sequence in [1, before, backup] {
        let to = fleet.scratch(&format!("harbour-{sequence}"));
        let name = format!("harbour@{sequence}");
        drop(restore_with(&agent, &new_shares, &name, &to).await.success());
        let refused =
            restore_with(&agent, &old_shares, &name, &fleet.scratch(&format!("no-{sequence}")))
                .await;
        refused.assert_refused("the old shares", Code::WrongKey, &[]);
    }
    // It also continues to take backups.
    change(&first_source, "after the rotation\n");
    let next = agent.backup().await;
    assert_restores_with_kek(&agent, &fleet, next, "after the rotation\n").await;

    // The offline cluster's keys are rewrapped by the CLI with the old shares. The new shares
    // cannot decrypt them yet.
    let mut finish = vec!["key", "rotate", "--finish-for", "village"];
    for share in &new_shares {
        finish.extend(["--share", share]);
    }
    let refused = agent.cli.run(&finish).await;
    refused.assert_refused(
        "the new shares",
        Code::WrongKey,
        &[" 1 key bundle", "strongroom key status"],
    );
    let mut finish = vec!["key", "rotate", "--finish-for", "village"];
    for share in &old_shares {
        finish.extend(["--share", share]);
    }
    let finished = agent.cli.json(&finish).await;
    assert_eq!(finished[0]["left"], Value::from(0), "{finished}");
    until("the rotation is over", async || {
        let status = agent.cli.json(&["key", "status"]).await;
        (status["rotating"] == Value::Bool(false)).then_some(())
    })
    .await;
    let to = fleet.scratch("village");
    drop(restore_with(&gone, &new_shares, "village@2", &to).await.success());
    assert_same(&Tree::read(&second_source), &Tree::read(&to));

    // A holder attests a share. The fleet records the attestation, but never the share.
    let recovery_pub = new.join("recovery.pub");
    let attested = agent
        .cli
        .json(&["key", "attest", &new_shares[0], "--recovery-pub", path_str(&recovery_pub)])
        .await;
    assert_eq!(attested["told"], Value::Bool(true));
    let status = agent.cli.json(&["key", "status"]).await;
    assert_eq!(status["attested"][0]["share"], Value::from(1));
    let old_pub = old.join("recovery.pub");
    let refused = agent
        .cli
        .run(&["key", "attest", &old_shares[0], "--recovery-pub", path_str(&old_pub)])
        .await;
    refused.assert_refused("a share of before", Code::WrongKey, &["fleet's recovery key"]);
}
