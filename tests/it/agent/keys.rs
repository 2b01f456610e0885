//! Tests that backups stay decryptable (invariant B4) when keys change during a backup: manual
//! replacement in each phase, requested rotation, a second agent, and a crash. Progress events
//! trigger the changes, so the timing is deterministic.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use agent::backup::{BackupError, BackupRequest, Engine};
use backup::keys::pin_store::KnownHeads;
use backup::progress::{Phase, Progress, ProgressEvent};
use backup::store::BackupSelector;
use backup::{DecryptionKey, OpenedBackup};
use bundle::Kek;
use proto::v1;
use proto_types::Code;
use proto_types::env::SystemRandom;
use tests::faults::malicious_coordinator::CallFault;
use tokio::sync::Notify;

use super::fixture::{AgentFixture, CLUSTER_NAME, options, restore};
use super::tree;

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
    engine: &mut Option<Engine>,
    phase: Phase,
    work: impl Fn() + Send + Sync + 'static,
) -> Result<v1::Point, BackupError> {
    let at = Arc::new(PhaseHook(phase, AtomicBool::new(false), work));
    // With a bandwidth limit, even a small backup is uploaded before its commit.
    let limit_bytes_per_second = if phase == Phase::Uploading { 1 << 30 } else { 0 };
    let request = BackupRequest { limit_bytes_per_second, ..BackupRequest::default() };
    let engine = engine.as_mut().unwrap();
    let result = engine.run(request, at.clone()).await;
    engine.wait_for_caching().await;
    assert!(at.1.load(Ordering::SeqCst), "the backup came to {}", phase.as_str());
    result
}

/// Runs a backup, and suspends it in `phase` until `work` has finished.
async fn backup_suspended_for<T>(
    story: &mut AgentFixture,
    phase: Phase,
    work: impl AsyncFnOnce(&AgentFixture) -> T,
) -> Result<v1::Point, BackupError> {
    let (mut engine, reached) = (story.engine.take(), Arc::new(Notify::new()));
    let notify = reached.clone();
    let result = {
        let mut backup = pin!(backup_with(&mut engine, phase, move || notify.notify_one()));
        tokio::select! {
            biased;
            () = reached.notified() => work(story).await,
            result = &mut backup => panic!("the backup ended early: {result:?}"),
        };
        backup.await
    };
    story.engine = engine;
    result
}

/// Requests a new cluster key, and optionally a new data key.
async fn request_rotation(story: &AgentFixture, dek: bool) {
    let (write_id, cluster_name) = (Some(story.admin.write_id()), CLUSTER_NAME.to_owned());
    let request = v1::OrderKeysRequest { write_id, cluster_name, kek: true, dek };
    story.keys_client().order_keys(request).await.unwrap();
}

/// Asserts that the stored KEK restores the newest backup, and that its keyring decrypts every
/// older backup.
async fn assert_every_backup_decrypts(story: &AgentFixture) {
    let newest = story.store(BackupSelector::Newest).await;
    let sequence = newest.backup().sequence.get();
    let opened =
        OpenedBackup::open(newest, &story.kek(), &mut KnownHeads::in_memory(), &story.env).await;
    let opened = opened.unwrap();
    let to = story.path(&format!("newest-{sequence}"));
    let _ = std::fs::remove_dir_all(&to);
    restore(&opened, &options(&to)).await.unwrap();
    tree::assert_equal(&story.source(), &to);
    let opener = DecryptionKey::Keyring(opened.keyring().clone());
    for sequence in 1..=sequence {
        let selector = BackupSelector::Sequence(proto_types::Sequence::new(sequence));
        let store = story.store(selector).await;
        let older =
            OpenedBackup::open(store, &opener, &mut KnownHeads::in_memory(), &story.env).await;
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

async fn with_first_backup() -> AgentFixture {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "first");
    story.backup().await;
    story
}

fn kek_path(story: &AgentFixture) -> PathBuf {
    story.path("state/kek.key")
}

#[tests::simulated(second_tier)]
async fn invariant_b4_manually_replaced_kek_decrypts_next_backup() {
    let mut story = with_first_backup().await;
    let phases =
        [Phase::Scanning, Phase::Sealing, Phase::Uploading, Phase::Committing, Phase::Done];
    for (phase, number) in phases.into_iter().zip(1..) {
        write_source(&story, &format!("changed {number}"));
        let (path, text) = (kek_path(&story), Kek::generate(&SystemRandom).to_text().to_string());
        let written = text.clone();
        let backup =
            backup_with(&mut story.engine, phase, move || std::fs::write(&path, &written).unwrap())
                .await;
        backup.unwrap();
        assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), text, "it is kept");
        assert_every_backup_decrypts(&story).await;
    }
    let key = ("store-secret-changed".to_owned(), String::new());
    assert!(story.findings().await.contains_key(&key));
}

#[tests::simulated]
async fn invariant_b4_kek_lost_during_upload_is_regenerated() {
    let mut story = with_first_backup().await;
    write_source(&story, "second");
    let path = kek_path(&story);
    backup_with(&mut story.engine, Phase::Uploading, move || std::fs::remove_file(&path).unwrap())
        .await
        .unwrap();
    assert_every_backup_decrypts(&story).await;
}

#[tests::simulated]
async fn invariant_b4_rotation_requested_mid_backup_applies_next() {
    let mut story = with_first_backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    write_source(&story, "second");
    let backup = backup_suspended_for(&mut story, Phase::Sealing, async |story| {
        request_rotation(story, true).await;
    });
    let backup = backup.await.unwrap();
    assert_eq!(backup.sequence, 3, "the order is fulfilled at once, with a point of its own");
    assert!(!backup.unchanged);
    assert_ne!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert!(!story.path("state/kek.next").exists());
    let done = story.key_status().await.orders.unwrap();
    assert_eq!((done.kek_done, done.dek_done), (1, 1));
    assert_every_backup_decrypts(&story).await;
    assert!(story.backup().await.unchanged, "once ordered, once done");
}

#[tests::simulated]
async fn data_key_rotates_after_thirty_days() {
    let mut story = AgentFixture::begin().await;
    write_source(&story, "at first");
    let mut key_bundles = Vec::new();
    for (days, content) in [(0, "first"), (29, "second"), (2, "third"), (1, "fourth")] {
        story.advance_clock_days(days);
        story.start_agent();
        // Do not change a secret, because that alone would require a new key bundle.
        tree::write(&story.source(), "conf/a.yaml", content.as_bytes());
        key_bundles.push(story.backup().await.key_bundle_id);
    }
    assert_eq!(key_bundles[0], key_bundles[1], "a key of 29 days is in use");
    assert_ne!(key_bundles[1], key_bundles[2], "one of 31 days has a successor");
    assert_eq!(key_bundles[2], key_bundles[3]);
    assert_every_backup_decrypts(&story).await;
}

/// A drill or an automatic restore holds the keyring for as long as it runs.
#[tests::simulated]
async fn keys_rotate_while_a_drill_uses_them() {
    let mut story = with_first_backup().await;
    let held = story.engine.as_ref().unwrap().access().unwrap().keyring;
    request_rotation(&story, true).await;
    assert!(story.engine.as_mut().unwrap().poll_key_requests().await.unwrap());
    let second = story.backup().await;
    let rotated = story.open(second.sequence).await.keyring().clone();
    assert_ne!(rotated.current_dek(), held.current_dek());
    assert_ne!(rotated.kek_generation(), held.kek_generation());
    assert_every_backup_decrypts(&story).await;
    let first = story.store(BackupSelector::Sequence(proto_types::Sequence::new(1))).await;
    let (key, mut heads) = (DecryptionKey::Keyring(held), KnownHeads::in_memory());
    OpenedBackup::open(first, &key, &mut heads, &story.env).await.unwrap();
}

/// Another agent becomes active just before this one commits a rotated KEK. The rotation has no
/// effect, and the stored KEK still decrypts the newest backup (E1).
#[tests::simulated]
async fn invariant_b4_fenced_agent_changes_no_key() {
    let mut story = with_first_backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    request_rotation(&story, false).await;
    story.start_agent();
    let fenced =
        backup_suspended_for(&mut story, Phase::Uploading, AgentFixture::activate_other_agent);
    assert_eq!(fenced.await.unwrap_err().code(), Code::StaleEpoch);
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert_every_backup_decrypts(&story).await;
    // After a restart, the older agent is active again and finishes the prepared rotation.
    story.start_agent();
    story.backup().await;
    assert_ne!(std::fs::read_to_string(kek_path(&story)).unwrap(), before);
    assert!(!story.path("state/kek.next").exists());
    assert_every_backup_decrypts(&story).await;
}

/// A rotation is committed, but the response is lost or the agent crashes before it promotes the
/// new KEK.
#[tests::simulated(second_tier)]
async fn invariant_b4_crash_before_kek_promotion_loses_no_key() {
    let mut story = with_first_backup().await;
    let before = std::fs::read_to_string(kek_path(&story)).unwrap();
    request_rotation(&story, false).await;
    story.proxy.inject("CommitPoint", CallFault::LoseResponse(Code::Unavailable), usize::MAX);
    story.start_agent();
    assert!(story.try_backup(false).await.is_err(), "the answer is lost for good");
    assert_eq!(story.backups().await.len(), 2, "and the point is there");
    story.reset_proxy();
    assert_every_backup_decrypts(&story).await;
    story.backup().await;
    let after = std::fs::read_to_string(kek_path(&story)).unwrap();
    assert_ne!(after, before);
    assert_every_backup_decrypts(&story).await;

    // Recreate the files left by a crash right after the acknowledgment.
    story.engine = None;
    std::fs::rename(kek_path(&story), story.path("state/kek.next")).unwrap();
    std::fs::write(kek_path(&story), &before).unwrap();
    let backups = story.backups().await.len();
    story.start_agent();
    assert!(story.backup().await.unchanged, "nothing has to be sealed for it");
    assert_eq!(story.backups().await.len(), backups + 1);
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), after);
    assert!(!story.path("state/kek.next").exists());
    assert_every_backup_decrypts(&story).await;

    // After a crash before the commit, the next backup finishes the prepared rotation.
    story.engine = None;
    let prepared = Kek::generate(&SystemRandom).to_text().to_string();
    std::fs::write(story.path("state/kek.next"), &prepared).unwrap();
    story.start_agent();
    assert!(!story.backup().await.unchanged, "its key bundle comes with it");
    assert_eq!(std::fs::read_to_string(kek_path(&story)).unwrap(), prepared);
    assert_every_backup_decrypts(&story).await;
}

/// The agent encrypts nothing to a recovery key that the coordinators substitute (K3).
#[tests::simulated]
async fn invariant_k3_unsigned_recovery_key_is_rejected() {
    let mut story = with_first_backup().await;
    let random = &SystemRandom;
    let (stranger, other) =
        (bundle::RecoverySecret::generate(random), bundle::RecoverySecret::generate(random));
    let pinned = backup::files::load_recovery_public(&story.path("recovery.pub")).unwrap();
    let former = |key: bundle::RecoveryPublic, signature: [u8; 64]| v1::FormerRecoveryKey {
        hpke: key.hpke.to_vec().into(),
        signing: key.signing.to_vec().into(),
        signature: signature.to_vec().into(),
        ..v1::FormerRecoveryKey::default()
    };
    let fleet = story.fleet.id;
    let elsewhere = proto_types::FleetId::from_bytes([9; 16]);
    let own = backup::files::load_recovery_secret(&story.path("recovery.key")).unwrap();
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
        let offered = stranger.public();
        story.rewrite_session(move |session| {
            session.recovery_hpke = offered.hpke.to_vec().into();
            session.recovery_signing = offered.signing.to_vec().into();
            session.former_recovery_keys = chain.clone();
        });
        story.start_agent();
        let refused = story.try_backup(true).await.unwrap_err();
        assert_eq!(refused.code(), Code::WrongKey, "{what}: {refused}");
    }
    assert_eq!(story.backups().await.len(), 1);
    // A key signed by the pinned key through one intermediate key is accepted.
    story.reset_proxy();
    let request = v1::RotateRecoveryRequest {
        write_id: Some(story.admin.write_id()),
        hpke: stranger.public().hpke.to_vec().into(),
        signing: stranger.public().signing.to_vec().into(),
        signature: own.sign_successor(fleet, &stranger.public()).to_vec().into(),
        ..Default::default()
    };
    story.keys_client().rotate_recovery(request).await.unwrap();
    // A second real rotation would have to wait until the first one has finished.
    let chain = vec![
        former(pinned, own.sign_successor(fleet, &other.public())),
        former(other.public(), other.sign_successor(fleet, &stranger.public())),
    ];
    story.rewrite_session(move |session| session.former_recovery_keys = chain.clone());
    story.start_agent();
    write_source(&story, "second");
    story.backup().await;
    let store = story.store(BackupSelector::Newest).await;
    let opener = DecryptionKey::Recovery(stranger);
    OpenedBackup::open(store, &opener, &mut KnownHeads::in_memory(), &story.env).await.unwrap();
    // The agent remembers the new key, so the chain is no longer required.
    story.rewrite_session(|session| session.former_recovery_keys.clear());
    story.start_agent();
    assert!(story.backup().await.unchanged);
}

/// Simulates a malicious coordinator that replaces the first backup's key bundle with its own
/// keyring, for this cluster or another. The keyring is wrapped to the fleet's recovery key and an
/// arbitrary KEK.
fn replace_keys(
    story: &AgentFixture,
    cluster: proto_types::ClusterId,
    signing: &bundle::SigningKey,
) {
    let random = &SystemRandom;
    let recovery = backup::files::load_recovery_public(&story.path("recovery.pub")).unwrap();
    let kek = Kek::generate(random);
    let now = proto_types::LogTime::from_millis(1_790_000_000_000);
    let keyring = bundle::Keyring::create(0, &kek, signing, now, random);
    let identity = bundle::BundleIdentity {
        fleet: story.fleet.id,
        cluster,
        lineage: 0,
        sequence: proto_types::Sequence::new(1),
        epoch: proto_types::Epoch::new(1),
        created: now,
    };
    let none = proto_types::BundleId::ZERO;
    let secrets = bundle::KeyBundleSecrets::new();
    let (keys, content_key, key_bytes) = bundle::encrypt_key_bundle(
        Vec::new(),
        &keyring,
        &secrets,
        &identity,
        none,
        &recovery,
        random,
    )
    .unwrap();
    let (_, wraps_bytes) = bundle::encrypt_wraps(
        Vec::new(),
        &keyring,
        &content_key,
        keys.id,
        &identity,
        &recovery,
        random,
    )
    .unwrap();
    let (keys, wraps) =
        (story.serve_forged("key", key_bytes), story.serve_forged("wraps", wraps_bytes));
    story.rewrite_backup(1, move |backup| {
        backup.bundles.retain(|bundle| bundle.kind != keys.kind && bundle.kind != wraps.kind);
        backup.bundles.extend([keys.clone(), wraps.clone()]);
        (backup.key_bundle_id, backup.wraps_id) = (keys.bundle_id.clone(), wraps.bundle_id.clone());
    });
}

/// If a coordinator substitutes its own key bundle or another cluster's, the agent neither builds
/// on it nor starts a new lineage, and a reader gets an error (K3).
#[tests::simulated]
async fn invariant_k3_forged_key_bundle_is_detected() {
    let stranger = bundle::SigningKey::generate(&SystemRandom);
    let elsewhere = proto_types::ClusterId::from_bytes([9; 16]);
    for (own_key, expected) in [(false, Code::BadSignature), (true, Code::WrongCluster)] {
        let mut story = AgentFixture::begin().await;
        write_source(&story, "first");
        story.backup().await;
        let path = story.path("state/signing.key");
        let text = std::fs::read_to_string(path).unwrap();
        let own = bundle::SigningKey::from_text(&text).unwrap();
        let (cluster, signing) =
            if own_key { (elsewhere, &own) } else { (story.cluster, &stranger) };
        replace_keys(&story, cluster, signing);
        // Delete the agent's cache.
        std::fs::remove_dir_all(story.path("state/cache")).unwrap();
        story.start_agent();
        write_source(&story, "second");
        let refused = story.try_backup(false).await.unwrap_err();
        assert_eq!(refused.code(), expected, "{refused}");
        assert_eq!(story.backups().await.len(), 1, "nothing is built on it");
        assert!(!story.path("state/notices").exists(), "no key of its own was given up for it");
        // A reader with a pinned signing key and the matching recovery key also detects it.
        let mut heads = KnownHeads::in_memory();
        heads.pin(story.fleet.id, story.cluster, CLUSTER_NAME, own.public()).unwrap();
        let store = story.store(BackupSelector::Newest).await;
        let opened = OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await;
        let error = opened.err().unwrap();
        assert_eq!(error.code(), expected, "{error}");
    }
}
