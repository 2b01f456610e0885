//! Tests of restores straight from the bucket with a personal key, while no coordinator runs.

use std::path::{Path, PathBuf};

use coordinator_core::{AccessRecord, AccessRecordName};
use proto::identity::Role;
use proto_types::{AccessHash, Code, Sha256};
use serde_json::json;
use tempfile::TempDir;
use tests::fleet::TestFleetSettings;
use tests::wait::until_true;
use tests::{Agent, Fleet, text};

use crate::bucket::recovery::{files, move_to_bucket};
use crate::bucket::rollback::fleet_with_bucket;
use crate::keys::personal::{User, back_up, enroll, share_flags};

/// A fleet whose bucket is a directory, and in which Alice has a grant for `harbour`.
struct GrantedFleet {
    bucket: TempDir,
    fleet: Fleet,
    harbour: Agent,
    admin: User,
    alice: User,
}

impl GrantedFleet {
    async fn start() -> Self {
        let bucket = tempfile::tempdir().expect("a directory");
        let mut fleet = fleet_with_bucket(bucket.path());
        fleet.start_and_wait().await;
        move_to_bucket(&fleet).await;
        let (harbour, admin, alice) = tokio::join!(
            enroll(&fleet, "harbour", "env=prod"),
            User::first_signer(&fleet),
            User::new(&fleet, "alice", Role::Viewer)
        );
        admin.json(&alice.grant("-l env=prod")).await;
        Self { bucket, fleet, harbour, admin, alice }
    }

    /// Returns the arguments that select a backup in the bucket.
    fn in_bucket(&self, backup: &str) -> String {
        format!("{backup} --from file://{}", text(self.bucket.path()))
    }

    /// Returns the access records, with their paths.
    fn records(&self) -> Vec<(AccessRecordName, PathBuf)> {
        let name = |path: &Path| text(path.strip_prefix(self.bucket.path()).ok()?).parse().ok();
        let paths = files(&self.bucket.path().join("catalog/access")).into_iter();
        let mut records: Vec<_> = paths.filter_map(|path| Some((name(&path)?, path))).collect();
        records.sort();
        records
    }

    /// Returns whether any record has keys for this user.
    fn has_keys_for(&self, user: &User) -> bool {
        let packages = self.records().into_iter().filter_map(|(name, path)| {
            AccessRecord::decode_keys(name, &std::fs::read(path).ok()?).ok()
        });
        let mut envelopes = packages.flatten().flat_map(|package| package.envelopes);
        envelopes.any(|envelope| envelope.reader.to_string() == user.fingerprint)
    }

    async fn until_restorable(&self, user: &User, backup: &str) {
        let what = format!("{} restores {backup} from the bucket", user.name);
        until_true(&what, async || user.restore(&self.in_bucket(backup)).await.is_ok()).await;
    }
}

#[tests::simulated(second_tier)]
async fn personal_key_reads_the_bucket_until_access_is_revoked() {
    let mut it = GrantedFleet::start().await;
    let bob = User::new(&it.fleet, "bob", Role::Viewer).await;
    let _lab = enroll(&it.fleet, "lab", "env=test").await;
    it.admin.json(&bob.grant("--cluster harbour")).await;
    it.until_restorable(&it.alice, "harbour@1").await;
    // An admin who is not a signer can end only the login.
    let revoked = User::new(&it.fleet, "carol", Role::Admin).await.run("user revoke alice").await;
    revoked.assert_refused("no signer", proto_types::Code::Partial, &["access revoke alice"]);
    assert_eq!((revoked.exit, &revoked.json()["revoked"]), (6, &true.into()));
    back_up(&it.harbour, "second").await;
    it.fleet.node_mut(1).kill();

    assert_eq!(it.alice.restore(&it.in_bucket("harbour")).await.unwrap(), "second");
    assert_eq!(it.alice.restore(&it.in_bucket("harbour@1")).await.unwrap(), "harbour");
    it.alice.assert_cannot_restore(&it.in_bucket("lab"), &["no grant", "--shares"]).await;
    // The grant has the cluster's signing key, which a writer of the bucket cannot change.
    let shown = it.alice.json(&format!("backup show {}", it.in_bucket("harbour@1"))).await;
    assert_eq!(shown["trust"]["origin"], "proven", "{shown}");

    it.fleet.start_node(1).await;
    assert!(it.has_keys_for(&it.alice));
    it.admin.json("access revoke alice").await;
    it.alice.assert_cannot_restore(&it.in_bucket("harbour@1"), &["no grant"]).await;
    until_true("Alice's keys are deleted", async || !it.has_keys_for(&it.alice)).await;
    back_up(&it.harbour, "third").await;
    it.fleet.node_mut(1).kill();

    it.alice.assert_cannot_restore(&it.in_bucket("harbour"), &["no grant"]).await;
    // A reader needs no login, only the personal key and the public recovery key.
    std::fs::remove_file(bob.directory.join("operator.toml")).unwrap();
    assert_eq!(bob.restore(&it.in_bucket("harbour")).await.unwrap(), "third");
}

#[tests::simulated(second_tier)]
async fn access_records_follow_rotations_and_resist_forgery() {
    let mut it = GrantedFleet::start().await;
    let (old, new) = (share_flags(&it.fleet.recovery_shares()), it.fleet.scratch("new-shares"));
    it.admin.json("cluster rotate-kek harbour").await;
    it.admin.json("cluster rotate-dek harbour").await;
    it.admin.json(&format!("key rotate --out {} {old}", text(&new))).await;
    back_up(&it.harbour, "rotating").await;
    until_true("the agent has rewrapped its keys", async || {
        it.admin.json("key status").await["owed"] == json!([])
    })
    .await;
    back_up(&it.harbour, "rotated").await;
    // Alice has only ever known the previous recovery key.
    assert_eq!(it.alice.restore(&it.in_bucket("harbour")).await.unwrap(), "rotated");
    it.until_restorable(&it.alice, "harbour@1").await;

    // A new leader replaces damaged records.
    it.admin.json("access grant root -l env=prod --yes").await;
    it.harbour.kill();
    it.fleet.node_mut(1).kill();
    for (_, path) in it.records() {
        std::fs::write(path, "damaged").unwrap();
    }
    let damaged = it.alice.restore(&it.in_bucket("harbour")).await.unwrap_err();
    damaged.assert_refused("a damaged log", Code::Damaged, &["--shares"]);
    it.fleet.start_node(1).await;
    it.until_restorable(&it.alice, "harbour").await;
    until_true("one log and one record of keys remain", async || it.records().len() == 2).await;
    it.fleet.node_mut(1).kill();

    // Change the selector in the last entry, and give the record a matching name.
    let (name, path) = it.records().remove(0);
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(8).rposition(|window| window == b"env=prod").expect("a selector");
    bytes[at..at + 8].copy_from_slice(b"env=test");
    let forged = AccessRecordName {
        generation: name.generation + 1,
        digest: AccessHash::from_bytes(Sha256::digest(&bytes)),
        ..name
    };
    let forged = it.bucket.path().join(forged.to_string());
    std::fs::write(&forged, bytes).unwrap();
    for user in [&it.alice, &it.admin] {
        let refused = user.restore(&it.in_bucket("harbour")).await.unwrap_err();
        refused.assert_refused("a forged entry", Code::BadSignature, &[]);
    }
    std::fs::remove_file(forged).unwrap();

    let other = Fleet::prepare(TestFleetSettings::single()).recovery_public();
    std::fs::write(it.alice.directory.join("recovery.pub"), other.to_text()).unwrap();
    let refused = it.alice.restore(&it.in_bucket("harbour")).await.unwrap_err();
    refused.assert_refused("the log of another recovery key", Code::BadSignature, &[]);
}

#[tests::simulated(second_tier)]
async fn deleting_a_cluster_erases_its_keys_in_the_bucket() {
    let mut it = GrantedFleet::start().await;
    it.harbour.kill();
    let change_id = it.admin.json("cluster delete harbour").await["act"].clone();
    it.fleet.admin_cli().json(&["pending", "approve", &change_id.to_string()]).await;
    // A stopped fleet accepts a clock jump of at most one day.
    for hours in [23, 46, 69, 73] {
        assert!(it.has_keys_for(&it.alice), "before {hours} hours");
        it.fleet.stop_all().await;
        it.fleet.node_mut(1).set_clock_ahead(hours);
        it.fleet.start_node(1).await;
        let due = tests::env().clock.now().as_millis() + hours * 3_600_000;
        until_true("log time follows the clock", async || it.fleet.log_time(1).await >= due).await;
    }
    until_true("the erasure is complete", async || {
        it.admin.json("cluster erased").await[0]["complete"] == true
    })
    .await;
    assert!(!it.has_keys_for(&it.alice), "{:?}", it.records());
}
