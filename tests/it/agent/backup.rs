//! Integration tests for backups of a directory source.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use agent::backup::BackupRequest;
use backup::export::{ExportBackupStore, write_export};
use backup::keys::pin_store::KnownHeads;
use backup::opened::OpenedBackup;
use backup::progress::{NoProgress, Phase, Progress, ProgressEvent};
use backup::store::BackupSelector;
use prost::Message;
use proto::v1;
use proto_types::{BundleId, Code, SignedHeader};
use tests::faults::crash_points::copy_tree;
use tests::faults::malicious_coordinator::CallFault;

use super::fixture::AgentFixture;
use super::tree;

#[tests::simulated]
async fn backup_full_unchanged_and_delta_all_restore() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich_and_large(&source);
    story.age_files();

    let first = story.backup().await;
    assert_eq!(first.sequence, 1);
    assert!(!first.unchanged && first.base_manifest_id.is_empty());
    let copy = story.path("copy");
    story.restore(1, &copy).await;
    tree::assert_equal(&source, &copy);

    // An unchanged backup commits only a statement, without a lease or an upload.
    story.take_calls();
    let second = story.backup().await;
    assert!(second.unchanged);
    let calls = story.take_calls();
    assert_eq!(calls.into_iter().collect::<Vec<_>>(), [("CommitPoint".to_owned(), 1)]);

    tree::write(&source, "conf/deep/er/b.yaml", b"kind: Secret\nname: changed\n");
    std::fs::remove_file(source.join("dangling")).unwrap();
    symlink("elsewhere", source.join("new-link")).unwrap();
    story.age_files();
    let third = story.backup().await;
    assert!(!third.unchanged);
    assert_eq!(third.base_manifest_id, first.manifest_id, "a delta against the full one");
    assert_eq!(third.key_bundle_id, first.key_bundle_id, "no key changed");
    assert!(third.added_bytes < 10_000, "{}", third.added_bytes);

    let (then, now) = (story.path("then"), story.path("now"));
    story.restore(2, &then).await;
    story.restore(3, &now).await;
    tree::assert_equal(&copy, &then);
    tree::assert_equal(&source, &now);
}

#[tests::simulated]
async fn backup_touched_files_are_read_and_still_unchanged() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    story.age_files();
    story.backup().await;
    // Change only the ctime.
    tree::mode(&source, "big", 0o600);
    tree::mode(&source, "big", 0o400);
    story.age_files();
    story.take_calls();
    let backup = story.backup().await;
    assert!(backup.unchanged);
    assert!(!story.take_calls().contains_key("UploadBundle"));
}

#[tests::simulated]
async fn backup_continues_after_cache_loss_or_damage() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    story.age_files();
    story.backup().await;
    tree::write(&source, "conf/new", b"new");
    story.age_files();
    story.backup().await;

    // A restarted agent trusts its cache and downloads nothing.
    story.start_agent();
    story.take_calls();
    assert!(story.backup().await.unchanged);
    assert!(!story.take_calls().contains_key("ReadBundle"));

    // A lost cache is rebuilt from the coordinators, and no data is uploaded again.
    story.engine = None;
    std::fs::remove_dir_all(story.path("state/cache")).unwrap();
    story.start_agent();
    assert!(story.backup().await.unchanged);
    let calls = story.take_calls();
    assert!(calls["ReadBundle"] >= 4 && !calls.contains_key("UploadBundle"), "{calls:?}");

    // A damaged cache is not trusted.
    story.engine = None;
    for file in std::fs::read_dir(story.path("state/cache/bundles")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }
    story.start_agent();
    assert!(story.backup().await.unchanged);
}

#[tests::simulated]
async fn backup_of_an_empty_directory_has_no_config_bundle() {
    let mut story = AgentFixture::begin().await;
    story.age_files();
    let backup = story.backup().await;
    assert_eq!(backup.items, 1);
    assert_eq!(story.catalog_entry(1).await.bundles.len(), 3);
    let copy = story.path("copy");
    story.restore(1, &copy).await;
    tree::assert_equal(&story.source(), &copy);
    assert!(story.backup().await.unchanged);
}

#[tests::simulated]
async fn invariant_b4_secrets_stay_in_the_key_bundle() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    tree::write(&source, "secrets/other.key", b"another secret");
    story.age_files();
    let first = story.backup().await;
    tree::write(&source, "secrets/unseal.key", b"rotated");
    story.age_files();
    let second = story.backup().await;
    assert_ne!(second.key_bundle_id, first.key_bundle_id);
    for bundle in story.catalog_entry(2).await.bundles {
        assert_ne!(bundle.bundle_id, first.key_bundle_id, "the old one is dropped");
        assert_ne!(bundle.bundle_id, first.wraps_id);
    }
    // The unchanged secret was copied from the previous key bundle instead of being read again.
    let copy = story.path("copy");
    story.restore(2, &copy).await;
    tree::assert_equal(&source, &copy);
    let old = story.path("old");
    story.restore(1, &old).await;
    assert_eq!(std::fs::read(old.join("secrets/unseal.key")).unwrap(), b"s3cr3t-unseal-share");
    let backup = story.open(2).await;
    let shown = backup::inspect::show(&backup);
    let secret: Vec<&str> =
        shown.iter().filter(|item| item.secret).map(|item| item.path.as_str()).collect();
    assert_eq!(secret, ["secrets/other.key", "secrets/unseal.key"]);
}

#[tests::simulated]
async fn backup_after_large_change_is_full_and_repacks() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    for n in 0..40 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, n));
    }
    story.age_files();
    let first = story.backup().await;
    for n in 0..4 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, 100 + n));
    }
    story.age_files();
    let delta = story.backup().await;
    assert_eq!(delta.base_manifest_id, first.manifest_id);
    // Over a quarter of the items changed and over half of the first bundle is unused, so it is
    // repacked.
    for n in 4..30 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, 200 + n));
    }
    story.age_files();
    let full = story.backup().await;
    assert!(full.base_manifest_id.is_empty());
    let mut bundles = Vec::new();
    for sequence in 1..=3 {
        bundles.push(story.catalog_entry(sequence).await.bundles);
    }
    let config = |at: usize| bundles[at].iter().filter(|bundle| bundle.kind == "config").count();
    assert_eq!((config(0), config(1), config(2)), (1, 2, 2));
    let is_kept = |old: &&v1::BundleInfo| bundles[2].iter().any(|it| it.bundle_id == old.bundle_id);
    let oldest = bundles[0].iter().filter(is_kept).count();
    assert_eq!(oldest, 2, "only key bundle and wraps are left of the first point");
    let copy = story.path("copy");
    story.restore(3, &copy).await;
    tree::assert_equal(&source, &copy);

    let asked = story.try_backup(true).await.unwrap();
    assert!(asked.base_manifest_id.is_empty());
    assert!(asked.added_bytes > 40 * 3000, "everything was encrypted again");
    let copy = story.path("again");
    story.restore(4, &copy).await;
    tree::assert_equal(&source, &copy);
}

#[tests::simulated]
async fn invariant_e1_an_older_agent_can_commit_nothing() {
    let mut story = AgentFixture::begin().await;
    story.backup().await;
    story.activate_other_agent().await;
    tree::write(&story.source(), "x", b"y");
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::StaleEpoch);
    assert_eq!(story.backups().await.len(), 1);
}

#[tests::simulated]
async fn backup_rejects_keys_that_are_not_pinned() {
    let mut story = AgentFixture::begin().await;
    let other = bundle::RecoverySecret::generate(&*story.env.random).public();
    story.rewrite_session(move |session| {
        session.recovery_hpke = other.hpke.to_vec().into();
        session.recovery_signing = other.signing.to_vec().into();
    });
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::WrongKey);
    assert!(matches!(error, agent::backup::BackupError::OtherRecoveryKey { .. }), "{error}");

    story.reset_proxy();
    story.rewrite_session(|session| {
        session.cluster.as_mut().unwrap().signing_key = vec![7; 32].into()
    });
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::WrongKey);
    story.reset_proxy();
    // Backups resume once the keys are correct.
    assert_eq!(story.backup().await.sequence, 1);
}

#[tests::simulated]
async fn backup_raises_and_clears_findings_for_skipped_files() {
    let mut story = AgentFixture::with_keys(&[]).await;
    let source = story.source();
    tree::write(&source, "file", b"kept");
    let fifo = source.join("secret-name-of-a-fifo");
    rustix::fs::mknodat(rustix::fs::CWD, &fifo, rustix::fs::FileType::Fifo, 0o600.into(), 0)
        .unwrap();
    let backup = story.backup().await;
    let findings = story.findings().await;
    let found = &findings[&("source-special-file".to_owned(), "directory".to_owned())];
    assert_eq!(found.message, "1 FIFO, socket or device was skipped");
    assert!(!format!("{findings:?}").contains("secret-name"), "K1");
    assert_eq!(backup.proofs[0].state(), proto::v1::ProofState::Proved);
    std::fs::remove_file(fifo).unwrap();
    // A restarted agent also clears findings that it does not remember, including those of a
    // renamed source.
    let old =
        v1::Finding { kind: "source-unreadable".into(), subject: "before".into(), ..found.clone() };
    let request =
        v1::ReportFindingsRequest { epoch: backup.epoch, raise: vec![old], ..Default::default() };
    story.agent.backup(&story.fleet.address(1)).report_findings(request).await.unwrap();
    assert_eq!(story.findings().await.len(), 2);
    story.start_agent();
    story.backup().await;
    assert!(story.findings().await.is_empty());
    // No findings are reported again, even by a restarted agent when none are open.
    for restart in [false, true] {
        if restart {
            story.engine = None;
            story.start_agent();
        }
        story.take_calls();
        story.backup().await;
        assert!(!story.take_calls().contains_key("ReportFindings"), "{restart}");
    }
}

#[tests::simulated]
async fn backup_clears_a_finding_after_a_lost_response() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"kept");
    let fifo = story.source().join("fifo");
    rustix::fs::mknodat(rustix::fs::CWD, &fifo, rustix::fs::FileType::Fifo, 0o600.into(), 0)
        .unwrap();
    story.proxy.inject("ReportFindings", CallFault::LoseResponse(Code::Internal), 1);
    story.backup().await;
    assert_eq!(story.findings().await.len(), 1);
    std::fs::remove_file(fifo).unwrap();
    story.backup().await;
    assert!(story.findings().await.is_empty());
}

#[tests::simulated]
async fn backup_of_parent_directory_excludes_agent_state() {
    let mut story = AgentFixture::begin().await;
    story.tables = "[[sources]]\nkind = \"directory\"\nname = \"above\"\npath = \"source/..\"\n";
    story.start_agent();
    tree::write(&story.source(), "file", b"kept");
    story.backup().await;
    let backup = story.open(1).await;
    let items = backup.manifest().items.iter().filter(|item| item.key.source == "above");
    let paths = items.map(|item| String::from_utf8_lossy(&item.key.path).into_owned());
    let paths: Vec<String> = paths.collect();
    assert!(paths.contains(&"source/file".to_owned()), "{paths:?}");
    assert!(!paths.iter().any(|path| path.starts_with("state")), "{paths:?}");
}

#[tests::simulated]
async fn invariant_b4_data_key_rotation_keeps_the_old_key() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    story.age_files();
    let first = story.backup().await;
    story.advance_clock_days(31);
    story.start_agent();
    // Nothing new is encrypted, so no new key is needed.
    assert!(story.backup().await.unchanged);
    tree::write(&source, "conf/new", b"sealed under the new key");
    story.age_files();
    let third = story.backup().await;
    assert_ne!(third.key_bundle_id, first.key_bundle_id);
    for (backup, data_keys) in [(first, 1), (third, 2)] {
        let file = story.bundle_file(&backup.key_bundle_id).await;
        let signed = SignedHeader::from_tail(&file, file.len() as u64).unwrap();
        assert_eq!(signed.header().dek_ids.len(), data_keys);
    }
    for (sequence, name) in [(1, "old"), (3, "new")] {
        let to = story.path(name);
        story.restore(sequence, &to).await;
        assert_eq!(to.join("conf/new").exists(), sequence == 3);
    }
    tree::assert_equal(&source, &story.path("new"));
}

#[tests::simulated]
async fn backup_and_restore_renew_their_leases_while_they_work() {
    let mut story = AgentFixture::begin().await;
    let noise: Vec<u8> =
        (0..300_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    std::fs::write(story.source().join("large"), noise).unwrap();
    story.proxy.rewrite("OpenUpload", |lease: &mut v1::OpenUploadResponse| lease.ttl_ms = 90);
    story.take_calls();
    let request = BackupRequest { limit_bytes_per_second: 1 << 20, ..BackupRequest::default() };
    let engine = story.engine.as_mut().unwrap();
    engine.run(request, Arc::new(NoProgress)).await.unwrap();
    let renewals = story.take_calls().get("RenewUpload").copied().unwrap_or(0);
    assert!(renewals >= 3, "{renewals} renewals in most of a second");

    story.rewrite_read_leases(2);
    story.restore(1, &story.path("copy")).await;
    assert!(story.take_calls().contains_key("RenewReadLease"));
}

#[tests::simulated]
async fn a_reader_renews_its_lease_until_it_is_dropped() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"content");
    story.backup().await;
    story.rewrite_read_leases(60);
    let store = story.store(BackupSelector::Newest).await;
    let opened = &story.proxy.take_traffic()["OpenBackup"];
    let asked_ms = v1::OpenBackupRequest::decode(&opened.last_request[..]).unwrap().ttl_ms;
    assert!((60_000..=600_000).contains(&asked_ms), "minutes, and not {asked_ms} ms");
    // The reader is idle. The coordinators drop its lease once, as they would after this machine
    // was suspended.
    story.proxy.inject("RenewReadLease", CallFault::Refuse(Code::LeaseGone), 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let calls = story.take_calls();
    assert!(calls.get("RenewReadLease") >= Some(&3), "{calls:?}");
    assert_eq!(calls["OpenReadLease"], 1, "the lease is reopened");
    let lease = store.lease().unwrap().clone();
    drop(store);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(lease.is_released());
    assert!(story.take_calls().contains_key("EndReadLease"));
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(story.take_calls().is_empty(), "it asks for nothing more");
}

#[tests::simulated]
async fn agent_makes_no_backup_in_a_fleet_below_the_running_level() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"content");
    story.rewrite_session(|session| session.level = 10);
    story.start_agent();
    assert_eq!(story.try_backup(false).await.unwrap_err().code(), Code::LevelTooLow);
    story.reset_proxy();
    assert_eq!(story.backup().await.sequence, 1);
}

#[tests::simulated]
async fn a_cancelled_reader_releases_its_lease() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"content");
    story.backup().await;
    // Cancel the reader when its request for the lease is on the way.
    let requested = Arc::new(tokio::sync::Notify::new());
    let notify = requested.clone();
    story.proxy.rewrite("OpenBackup", move |_: &mut v1::OpenBackupResponse| notify.notify_one());
    tokio::select! {
        biased;
        () = requested.notified() => {}
        _ = story.store(BackupSelector::Newest) => panic!("the reader was not cancelled"),
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(story.take_calls().contains_key("EndReadLease"));
}

#[tests::simulated]
async fn invariant_k3_agent_detects_lost_acknowledged_backups() {
    let mut story = AgentFixture::with_keys(&[]).await;
    let (data, old_data) =
        (story.fleet.node(1).data().to_owned(), story.fleet.directory().join("old"));
    for text in ["one", "two", "three"] {
        tree::write(&story.source(), "file", text.as_bytes());
        if story.backup().await.sequence == 1 {
            copy_tree(&data, &old_data);
        }
    }
    // Closing flushes the acknowledgments from within a second of the last write.
    story.engine.as_mut().unwrap().close().await;
    // Roll the coordinators back to the first backup, and restart the agent.
    story.fleet.node_mut(1).kill();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&old_data, &data).unwrap();
    story.fleet.start_node(1).await;
    story.start_agent();
    let backup = story.backup().await;
    assert_eq!(backup.sequence, 2, "backups continue");
    let found = story.findings().await.keys().cloned().collect::<Vec<_>>();
    assert_eq!(found, [("head-rolled-back".to_owned(), String::new())]);
    tree::write(&story.source(), "file", b"four");
    story.backup().await;
    assert!(!story.findings().await.is_empty(), "only a person may clear it");
}

#[tests::simulated]
async fn invariant_k3_unchanged_backup_requires_a_valid_signature() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "file", b"content");
    story.backup().await;
    story.backup().await;
    let good = story.catalog_entry(2).await;
    assert!(good.unchanged);
    story.open(2).await;

    let flipped = |bytes: &bytes::Bytes| {
        let mut bytes = bytes.to_vec();
        bytes[17] ^= 1;
        bytes::Bytes::from(bytes)
    };
    let mut forged = good.clone();
    forged.statement_signature = flipped(&good.statement_signature);
    let later = v1::Point { taken_ms: good.taken_ms + 60_000, ..good.clone() };
    let repeated = v1::Point { sequence: 3, ..good.clone() };
    let silent = v1::Point { statement_signature: bytes::Bytes::new(), ..good.clone() };
    for (what, backup, code) in [
        ("a flipped bit", forged, Code::BadSignature),
        ("another time", later, Code::BadSignature),
        ("another number", repeated, Code::BadSignature),
        ("no signature", silent, Code::Rollback),
    ] {
        story.reset_proxy();
        story.rewrite_backup(2, move |real| *real = backup.clone());
        let selector = BackupSelector::Newest;
        let store = story.store(selector).await;
        let opened =
            OpenedBackup::open(store, &story.kek(), &mut KnownHeads::in_memory(), &story.env).await;
        assert_eq!(opened.err().map(|error| error.code()), Some(code), "{what}");
        // The agent does not build on the forged backup either.
        story.start_agent();
        let error = story.try_backup(false).await.unwrap_err();
        assert_eq!(error.code(), code, "{what}: {error}");
    }
}

/// Returns whether a backup lists every bundle that its manifest references.
async fn lists_all(story: &AgentFixture, sequence: u64) -> bool {
    let backup = story.open(sequence).await;
    let listed: Vec<BundleId> = backup.info().bundles.iter().map(|entry| entry.id).collect();
    backup.manifest().config_bundles().iter().all(|id| listed.contains(id))
}

#[tests::second_tier(flavor = "multi_thread")]
async fn backup_lists_the_bundle_of_a_reappearing_file() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    for number in 0..12 {
        tree::write(&source, &format!("f{number}"), format!("content {number}").as_bytes());
    }
    story.backup().await;
    let away = story.path("away");
    std::fs::rename(source.join("f0"), &away).unwrap();
    story.backup().await;
    // The file is encrypted again, in the same bundle as a file that is then deleted.
    std::fs::rename(&away, source.join("f0")).unwrap();
    tree::write(&source, "new", b"for a while");
    let third = story.backup().await;
    std::fs::remove_file(source.join("new")).unwrap();
    let fourth = story.backup().await;
    assert!(!fourth.base_manifest_id.is_empty(), "a delta");
    assert!(lists_all(&story, 4).await);
    story.start_agent();
    tree::write(&source, "f1", b"changed");
    story.backup().await;
    assert!(lists_all(&story, 5).await);

    // Simulate an agent that failed to list the bundle. The restore still finds it, and the next
    // backup lists every bundle.
    let manifest = story.open(3).await.manifest().clone();
    let item = manifest.items.iter().find(|item| item.key.path == b"f0").unwrap();
    let (forgotten, _) = item.content[0].config_blob().unwrap();
    story.rewrite_backup(5, move |backup| {
        backup.bundles.retain(|bundle| bundle.bundle_id != forgotten.as_bytes()[..]);
    });
    assert!(third.sequence == 3 && !lists_all(&story, 5).await);
    let there = story.path("there");
    story.restore(5, &there).await;
    tree::assert_equal(&source, &there);
    let file = story.path("point.srx");
    let store = story.store(BackupSelector::Newest).await;
    write_export(&store, &file, &story.env, Arc::new(NoProgress)).await.unwrap();
    let store = ExportBackupStore::open(&file, &story.env).await.unwrap();
    let mut heads = KnownHeads::in_memory();
    let exported =
        OpenedBackup::open(Arc::new(store), &story.kek(), &mut heads, &story.env).await.unwrap();
    assert_eq!(exported.lost(), ["f0"]);
    // Every listed bundle is intact, but the backup is not.
    let verified = backup::inspect::verify_with_key(&exported, &heads, Arc::new(NoProgress)).await;
    let error = verified.unwrap_err();
    assert_eq!(error.code(), Code::Damaged, "{error}");
    assert!(error.to_string().contains("1 item is missing, including f0"), "{error}");
    story.start_agent();
    tree::write(&source, "f2", b"changed");
    story.backup().await;
    assert!(lists_all(&story, 6).await);
    let back = story.path("back");
    story.restore(6, &back).await;
    tree::assert_equal(&source, &back);
}

/// Renames files after they are listed and before they are read.
struct RenameDuringBackup {
    source: PathBuf,
    is_done: AtomicBool,
}

impl Progress for RenameDuringBackup {
    fn on(&self, event: ProgressEvent) {
        if event.phase == Phase::Sealing
            && event.items > 0
            && !self.is_done.swap(true, Ordering::Relaxed)
        {
            let rename = |from: &str, to: &str| {
                std::fs::rename(self.source.join(from), self.source.join(to)).unwrap();
            };
            rename("z/precious", "precious");
            rename("log.1", "log.2");
            rename("log", "log.1");
            rename("v", "u");
        }
    }
}

#[tests::simulated]
async fn backup_includes_files_renamed_while_it_runs() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    std::fs::create_dir(source.join("z")).unwrap();
    std::fs::create_dir_all(source.join("v/w")).unwrap();
    for path in ["a", "log", "log.1", "v/one", "v/w/two", "z/precious"] {
        tree::write(&source, path, path.as_bytes());
    }
    let renaming = RenameDuringBackup { source: source.clone(), is_done: AtomicBool::new(false) };
    let engine = story.engine.as_mut().unwrap();
    let backup = engine.run(BackupRequest::default(), Arc::new(renaming)).await.unwrap();
    engine.wait_for_caching().await;
    assert!(source.join("u/w/two").exists() && backup.sequence > 1);
    let back = story.path("back");
    story.restore(backup.sequence, &back).await;
    tree::assert_equal(&source, &back);
    let complete = i32::from(v1::ProofState::Proved);
    assert!(backup.proofs.iter().all(|status| status.state == complete), "{backup:?}");
    let changed = ("source-changed-while-read".to_owned(), "directory".to_owned());
    assert!(!story.findings().await.contains_key(&changed));
}

/// In a source with few items, any change affects a quarter of them and triggers a full manifest.
#[tests::simulated(second_tier)]
async fn of_a_single_large_file_only_changes_are_uploaded() {
    const MIB: usize = 1 << 20;
    let mut story = AgentFixture::with_keys(&[]).await;
    let mut bytes = tree::noise(6 * MIB, 1);
    tree::write(&story.source(), "db", &bytes);
    story.backup().await;
    let mut sent = Vec::new();
    // Change the end, then most of the file, then the end again, which repacks the rest of the
    // first bundle.
    for (changed, seed) in [(0, 2), (5, 3), (0, 4), (0, 5)] {
        bytes.splice(..changed * MIB, tree::noise(changed * MIB, seed));
        bytes.push(b'x');
        tree::write(&story.source(), "db", &bytes);
        let backup = story.backup().await;
        sent.push(backup.added_bytes / MIB as u64);
        let copy = story.path(&format!("copy-{seed}"));
        story.restore(backup.sequence, &copy).await;
        tree::assert_equal(&story.source(), &copy);
    }
    assert_eq!(sent, [0, 5, 1, 0]);
}
