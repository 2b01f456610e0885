//! Tests that backups stay decryptable (invariant B4) when keys change during a backup: manual
//! replacement in each phase, requested rotation, a second agent, and a crash. Progress events
//! trigger the changes, so the timing is deterministic.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use agent::backup::{BackupError, BackupRequest};
use bundle::Kek;
use point::pin_store::KnownHeads;
use point::point_store::PointSelector;
use point::progress::{Phase, Progress, ProgressEvent};
use point::{DecryptionKey, OpenedPoint};
use proto::v1;
use proto_types::env::{Clock, SystemClock, SystemRandom};
use proto_types::{Code, LogTime};

use crate::story::{AgentFixture, options, restore};
use crate::tree;

/// Runs a callback once, when a backup reaches a phase.
struct PhaseHook<F>(Phase, AtomicBool, F);

impl<F: Fn() + Send + Sync + 'static> Progress for PhaseHook<F> {
    fn on(&self, event: ProgressEvent) {
        if event.phase == self.0 && !self.1.swap(true, Ordering::SeqCst) {
            self.2();
        }
    }
}

async fn backup_with(
    story: &mut AgentFixture,
    phase: Phase,
    work: impl Fn() + Send + Sync + 'static,
) -> Result<v1::Point, BackupError> {
    let at = Arc::new(PhaseHook(phase, AtomicBool::new(false), work));
    // With a bandwidth limit, even a small backup is uploaded before its commit.
    let limit_bytes_per_second = if phase == Phase::Uploading { 1 << 30 } else { 0 };
    let request = BackupRequest { limit_bytes_per_second, ..BackupRequest::default() };
    let result = story.engine.as_mut().unwrap().run(request, at.clone()).await;
    assert!(at.1.load(Ordering::SeqCst), "the backup came to {}", phase.as_str());
    result
}

/// Asserts that the stored KEK restores the newest backup, and that its keyring decrypts every
/// older backup.
async fn assert_every_point_decrypts(story: &AgentFixture) {
    let newest = story.store(PointSelector::Newest).await;
    let sequence = newest.point().sequence.get();
    let opened =
        OpenedPoint::open(newest, &story.kek(), &mut KnownHeads::in_memory(), &story.env).await;
    let opened = opened.unwrap();
    let to = story.path(&format!("newest-{sequence}"));
    let _ = std::fs::remove_dir_all(&to);
    restore(&opened, &options(&to)).await.unwrap();
    tree::assert_equal(&story.source(), &to);
    let opener = DecryptionKey::Keyring(opened.keyring().clone());
    for sequence in 1..=sequence {
        let selector = PointSelector::Sequence(proto_types::Sequence::new(sequence));
        let store = story.store(selector).await;
        let older =
            OpenedPoint::open(store, &opener, &mut KnownHeads::in_memory(), &story.env).await;
        assert!(older.is_ok(), "point {sequence}: {:?}", older.err().map(|e| e.to_string()));
    }
}

fn write_source(story: &AgentFixture, text: &str) {
    for directory in ["conf", "secrets"] {
        std::fs::create_dir_all(story.source().join(directory)).unwrap();
    }
    tree::write(&story.source(), "conf/a.yaml", text.as_bytes());
    tree::write(&story.source(), "secrets/token", format!("secret of {text}").as_bytes());
}

fn kek_path(story: &AgentFixture) -> PathBuf {
    story.path("state/kek.key")
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_manually_replaced_kek_decrypts_next_backup() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    let phases =
        [Phase::Scanning, Phase::Sealing, Phase::Uploading, Phase::Committing, Phase::Done];
    for (phase, number) in phases.into_iter().zip(1..) {
        write_source(&story, &format!("changed {number}"));
        let (path, text) = (kek_path(&story), Kek::generate(&SystemRandom).to_text().to_string());
        let written = text.clone();
        let point =
            backup_with(&mut story, phase, move || std::fs::write(&path, &written).unwrap()).await;
        point.unwrap();
        assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), text, "it is kept");
        assert_every_point_decrypts(&story).await;
    }
    let key = ("store-secret-changed".to_owned(), String::new());
    assert!(story.fleet.lock().findings.contains_key(&key));
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_kek_lost_during_upload_is_regenerated() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    write_source(&story, "second");
    let path = kek_path(&story);
    backup_with(&mut story, Phase::Uploading, move || std::fs::remove_file(&path).unwrap())
        .await
        .unwrap();
    assert_every_point_decrypts(&story).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_rotation_requested_mid_backup_applies_next() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    write_source(&story, "second");
    let state = story.fleet.state.clone();
    let orders = v1::KeyOrders { kek: 1, kek_done: 0, dek: 1, dek_done: 0 };
    let point = backup_with(&mut story, Phase::Sealing, move || {
        state.lock().unwrap().orders = orders;
    });
    let point = point.await.unwrap();
    assert_eq!(point.sequence, 3, "the order is fulfilled at once, with a point of its own");
    assert!(!point.unchanged);
    assert_ne!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert!(!story.path("state/kek.next").exists());
    let done = story.fleet.lock().orders;
    assert_eq!((done.kek_done, done.dek_done), (1, 1));
    assert_every_point_decrypts(&story).await;
    assert!(story.backup().await.unchanged, "once ordered, once done");
}

/// The system clock, advanced by a number of milliseconds.
struct OffsetClock(u64);

impl Clock for OffsetClock {
    fn now(&self) -> LogTime {
        SystemClock.now().plus_millis(self.0)
    }
    fn elapsed_millis(&self) -> u64 {
        SystemClock.elapsed_millis()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_key_rotates_after_thirty_days() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "at first");
    let mut key_bundles = Vec::new();
    for (days, content) in [(0, "first"), (29, "second"), (31, "third"), (32, "fourth")] {
        story.env.clock = Arc::new(OffsetClock(days * 24 * 3_600_000));
        story.start_agent();
        // Do not change a secret, because that alone would require a new key bundle.
        tree::write(&story.source(), "conf/a.yaml", content.as_bytes());
        key_bundles.push(story.backup().await.key_bundle_id);
    }
    assert_eq!(key_bundles[0], key_bundles[1], "a key of 29 days is in use");
    assert_ne!(key_bundles[1], key_bundles[2], "one of 31 days has a successor");
    assert_eq!(key_bundles[2], key_bundles[3]);
    assert_every_point_decrypts(&story).await;
}

/// Another agent becomes active just before this one commits a rotated KEK. The rotation has no
/// effect, and the stored KEK still decrypts the newest backup (E1).
#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_fenced_agent_changes_no_key() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    story.fleet.lock().orders = v1::KeyOrders { kek: 1, ..v1::KeyOrders::default() };
    story.start_agent();
    let state = story.fleet.state.clone();
    let fenced = backup_with(&mut story, Phase::Uploading, move || {
        let mut state = state.lock().unwrap();
        state.epoch += 1;
        state.active = vec![7; 16];
    });
    assert_eq!(fenced.await.unwrap_err().code(), Code::StaleEpoch);
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert_every_point_decrypts(&story).await;
    // After a restart, the older agent is active again and finishes the prepared rotation.
    story.start_agent();
    story.backup().await;
    assert_ne!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert!(!story.path("state/kek.next").exists());
    assert_every_point_decrypts(&story).await;
}

/// A rotation is committed, but the response is lost or the agent crashes before it promotes the
/// new KEK.
#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_crash_before_kek_promotion_loses_no_key() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    {
        let mut state = story.fleet.lock();
        state.orders = v1::KeyOrders { kek: 1, ..v1::KeyOrders::default() };
        state.faults.lose_commit_answers = 1000;
    }
    story.start_agent();
    assert!(story.try_backup(false).await.is_err(), "the answer is lost for good");
    assert_eq!(story.fleet.lock().points.len(), 2, "and the point is there");
    story.fleet.lock().faults.lose_commit_answers = 0;
    assert_every_point_decrypts(&story).await;
    story.backup().await;
    let after = std::fs::read_to_string(kek_path(&story)).unwrap();
    assert_ne!(after, before);
    assert_every_point_decrypts(&story).await;

    // Recreate the files left by a crash right after the acknowledgment.
    story.engine = None;
    std::fs::rename(kek_path(&story), story.path("state/kek.next")).unwrap();
    std::fs::write(kek_path(&story), &before).unwrap();
    let points = story.fleet.lock().points.len();
    story.start_agent();
    assert!(story.backup().await.unchanged, "nothing has to be sealed for it");
    assert_eq!(story.fleet.lock().points.len(), points + 1);
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), after);
    assert!(!story.path("state/kek.next").exists());
    assert_every_point_decrypts(&story).await;

    // After a crash before the commit, the next backup finishes the prepared rotation.
    story.engine = None;
    let prepared = Kek::generate(&SystemRandom).to_text().to_string();
    std::fs::write(story.path("state/kek.next"), &prepared).unwrap();
    story.start_agent();
    assert!(!story.backup().await.unchanged, "its key bundle comes with it");
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), prepared);
    assert_every_point_decrypts(&story).await;
}

/// The agent encrypts nothing to a recovery key that the coordinators substitute (K3).
#[tokio::test(flavor = "multi_thread")]
async fn invariant_k3_unsigned_recovery_key_is_rejected() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    let random = &SystemRandom;
    let (stranger, other) =
        (bundle::RecoverySecret::generate(random), bundle::RecoverySecret::generate(random));
    story.fleet.lock().recovery = Some(stranger.public());
    let pinned = point::files::load_recovery_public(&story.path("recovery.pub")).unwrap();
    let former = |key: bundle::RecoveryPublic, signature: [u8; 64]| v1::FormerRecoveryKey {
        hpke: key.hpke.to_vec().into(),
        signing: key.signing.to_vec().into(),
        signature: signature.to_vec().into(),
        ..v1::FormerRecoveryKey::default()
    };
    let fleet = crate::fleet::FLEET;
    let elsewhere = proto_types::FleetId::from_bytes([9; 16]);
    let own = point::files::load_recovery_secret(&story.path("recovery.key")).unwrap();
    for (what, chain) in [
        ("no word of the pinned key", vec![]),
        (
            "signed by the stranger",
            vec![former(pinned, stranger.sign_successor(fleet, &stranger.public()))],
        ),
        ("of another successor", vec![former(pinned, own.sign_successor(fleet, &other.public()))]),
        (
            "of another fleet",
            vec![former(pinned, own.sign_successor(elsewhere, &stranger.public()))],
        ),
        (
            "a step missing",
            vec![
                former(pinned, own.sign_successor(fleet, &other.public())),
                former(stranger.public(), stranger.sign_successor(fleet, &stranger.public())),
            ],
        ),
    ] {
        story.fleet.lock().former = chain;
        story.start_agent();
        let refused = story.try_backup(true).await.unwrap_err();
        assert_eq!(refused.code(), Code::WrongKey, "{what}: {refused}");
    }
    assert_eq!(story.fleet.lock().points.len(), 1);
    // A key signed by the pinned key through one intermediate key is accepted.
    story.fleet.lock().former = vec![
        former(pinned, own.sign_successor(fleet, &other.public())),
        former(other.public(), other.sign_successor(fleet, &stranger.public())),
    ];
    story.start_agent();
    write_source(&story, "second");
    story.backup().await;
    let store = story.store(PointSelector::Newest).await;
    let opener = DecryptionKey::Recovery(stranger);
    OpenedPoint::open(store, &opener, &mut KnownHeads::in_memory(), &story.env).await.unwrap();
    // The agent remembers the new key, so the chain is no longer required.
    story.fleet.lock().former = vec![];
    story.start_agent();
    assert!(story.backup().await.unchanged);
}

/// Simulates a malicious coordinator that replaces the newest key bundle with its own keyring, for
/// this cluster or another. The keyring is wrapped to the fleet's recovery key and an arbitrary
/// KEK.
fn replace_keys(
    story: &AgentFixture,
    cluster: proto_types::ClusterId,
    signing: &bundle::SigningKey,
) {
    let random = &SystemRandom;
    let recovery = point::files::load_recovery_public(&story.path("recovery.pub")).unwrap();
    let kek = Kek::generate(random);
    let now = proto_types::LogTime::from_millis(1_790_000_000_000);
    let keyring = bundle::Keyring::create(0, &kek, signing, now, random);
    let mut state = story.fleet.lock();
    let state = &mut *state;
    let point = state.points.last_mut().unwrap();
    let identity = bundle::BundleIdentity {
        fleet: crate::fleet::FLEET,
        cluster,
        lineage: 0,
        sequence: proto_types::Sequence::new(point.sequence),
        epoch: proto_types::Epoch::new(point.epoch),
        created: now,
    };
    let none = proto_types::BundleId::ZERO;
    let secrets = bundle::KeyBundleSecrets::new();
    let (keys, content_key, key_bytes) =
        bundle::seal_key_bundle(Vec::new(), &keyring, &secrets, &identity, none, &recovery, random)
            .unwrap();
    let (wraps, wraps_bytes) = bundle::seal_wraps(
        Vec::new(),
        &keyring,
        &content_key,
        keys.id,
        &identity,
        &recovery,
        random,
    )
    .unwrap();
    let needs = state.needs.last_mut().unwrap();
    needs.remove(&point.key_bundle_id[..]);
    needs.remove(&point.wraps_id[..]);
    for (id, bytes) in [(keys.id, key_bytes), (wraps.id, wraps_bytes)] {
        let header =
            proto_types::SignedHeader::from_tail(&bytes, bytes.len() as u64).expect("just sealed");
        let id = id.as_bytes().to_vec();
        needs.insert(id.clone());
        state.headers.insert(id.clone(), header);
        state.bundles.insert(id, bytes);
    }
    point.key_bundle_id = keys.id.as_bytes().to_vec().into();
    point.wraps_id = wraps.id.as_bytes().to_vec().into();
}

/// If a coordinator substitutes its own key bundle or another cluster's, the agent neither builds
/// on it nor starts a new lineage, and a reader gets an error (K3).
#[tokio::test(flavor = "multi_thread")]
async fn invariant_k3_forged_key_bundle_is_detected() {
    let stranger = bundle::SigningKey::generate(&SystemRandom);
    let elsewhere = proto_types::ClusterId::from_bytes([9; 16]);
    for (cluster, own_key, expected) in
        [(crate::fleet::CLUSTER, false, Code::BadSignature), (elsewhere, true, Code::WrongCluster)]
    {
        let mut story = AgentFixture::begin().await;
        write_source(&story, "first");
        story.backup().await;
        let path = story.path("state/signing.key");
        let text = std::fs::read_to_string(path).unwrap();
        let own = bundle::SigningKey::from_text(&text).unwrap();
        replace_keys(&story, cluster, if own_key { &own } else { &stranger });
        // Delete the agent's cache.
        std::fs::remove_dir_all(story.path("state/cache")).unwrap();
        story.start_agent();
        write_source(&story, "second");
        let refused = story.try_backup(false).await.unwrap_err();
        assert_eq!(refused.code(), expected, "{refused}");
        assert_eq!(story.fleet.lock().points.len(), 1, "nothing is built on it");
        assert!(!story.path("state/notices").exists(), "no key of its own was given up for it");
        // A reader with a pinned signing key and the matching recovery key also detects it.
        let mut heads = KnownHeads::in_memory();
        let id = crate::fleet::CLUSTER;
        heads.pin(crate::fleet::FLEET, id, crate::fleet::CLUSTER_NAME, own.public()).unwrap();
        let store = story.store(PointSelector::Newest).await;
        let opened = OpenedPoint::open(store, &story.recovery(), &mut heads, &story.env).await;
        let error = opened.err().unwrap();
        assert_eq!(error.code(), expected, "{error}");
    }
}
