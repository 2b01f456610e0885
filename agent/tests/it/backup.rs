//! Integration tests for backups of a directory source against a mock control plane.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use agent::backup::BackupRequest;
use point::export::{ExportPointStore, write_export};
use point::opened::OpenedPoint;
use point::pin_store::KnownHeads;
use point::point_store::PointSelector;
use point::progress::{NoProgress, Phase, Progress, ProgressEvent};
use proto::v1;
use proto_types::{BundleId, Code};

use crate::story::AgentFixture;
use crate::tree;

/// Waits until the file timestamps are old enough to be trusted for change detection.
fn wait_for_stable_timestamps(root: &std::path::Path) {
    let path = root.to_owned();
    // The ctime cannot be set, so wait until the clock is well past it.
    let changed = || std::os::unix::fs::MetadataExt::ctime_nsec(&std::fs::metadata(&path).unwrap());
    let _ = changed();
    let probe = root.parent().unwrap().join("probe");
    let newest = newest_change(root);
    loop {
        std::fs::write(&probe, "x").unwrap();
        let now = std::os::unix::fs::MetadataExt::ctime(&std::fs::metadata(&probe).unwrap())
            as i128
            * 1_000_000_000
            + i128::from(std::os::unix::fs::MetadataExt::ctime_nsec(
                &std::fs::metadata(&probe).unwrap(),
            ));
        if now - newest > 100_000_000 {
            break;
        }
        std::thread::yield_now();
    }
}

fn newest_change(root: &std::path::Path) -> i128 {
    use std::os::unix::fs::MetadataExt;
    let mut newest = 0;
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let meta = std::fs::symlink_metadata(&path).unwrap();
        newest =
            newest.max(i128::from(meta.ctime()) * 1_000_000_000 + i128::from(meta.ctime_nsec()));
        if meta.is_dir() {
            pending.extend(std::fs::read_dir(&path).unwrap().map(|e| e.unwrap().path()));
        }
    }
    newest
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_full_unchanged_and_delta_all_restore() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    wait_for_stable_timestamps(&source);

    let first = story.backup().await;
    assert_eq!(first.sequence, 1);
    assert!(!first.unchanged && first.base_manifest_id.is_empty());
    let copy = story.path("copy");
    story.restore(1, &copy).await;
    tree::assert_equal(&source, &copy);

    // An unchanged backup commits only a statement, without a lease or an upload.
    story.fleet.take_calls();
    let second = story.backup().await;
    assert!(second.unchanged);
    let calls = story.fleet.take_calls();
    assert_eq!(calls.into_iter().collect::<Vec<_>>(), [("commit_point", 1)]);

    tree::write(&source, "conf/deep/er/b.yaml", b"kind: Secret\nname: changed\n");
    std::fs::remove_file(source.join("dangling")).unwrap();
    symlink("elsewhere", source.join("new-link")).unwrap();
    wait_for_stable_timestamps(&source);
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

#[tokio::test(flavor = "multi_thread")]
async fn backup_touched_files_are_read_and_still_unchanged() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    wait_for_stable_timestamps(&source);
    story.backup().await;
    // Change only the ctime.
    tree::mode(&source, "big", 0o600);
    tree::mode(&source, "big", 0o400);
    wait_for_stable_timestamps(&source);
    let before = story.fleet.lock().uploaded;
    let point = story.backup().await;
    assert!(point.unchanged);
    assert_eq!(story.fleet.lock().uploaded, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_continues_after_cache_loss_or_damage() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    wait_for_stable_timestamps(&source);
    story.backup().await;
    tree::write(&source, "conf/new", b"new");
    wait_for_stable_timestamps(&source);
    story.backup().await;

    // A restarted agent trusts its cache and downloads nothing.
    story.start_agent();
    story.fleet.take_calls();
    assert!(story.backup().await.unchanged);
    assert!(!story.fleet.take_calls().contains_key("read_bundle"));

    // A lost cache is rebuilt from the coordinators, and no data is uploaded again.
    story.engine = None;
    std::fs::remove_dir_all(story.path("state/cache")).unwrap();
    story.start_agent();
    let before = story.fleet.lock().uploaded;
    assert!(story.backup().await.unchanged);
    assert!(story.fleet.take_calls()["read_bundle"] >= 4);
    assert_eq!(story.fleet.lock().uploaded, before);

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

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_an_empty_directory_has_no_config_bundle() {
    let mut story = AgentFixture::begin().await;
    wait_for_stable_timestamps(&story.source());
    let point = story.backup().await;
    assert_eq!(point.items, 1);
    assert_eq!(story.fleet.lock().bundles.len(), 3);
    let copy = story.path("copy");
    story.restore(1, &copy).await;
    tree::assert_equal(&story.source(), &copy);
    assert!(story.backup().await.unchanged);
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_secrets_stay_in_the_key_bundle() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    tree::write(&source, "secrets/other.key", b"another secret");
    wait_for_stable_timestamps(&source);
    let first = story.backup().await;
    tree::write(&source, "secrets/unseal.key", b"rotated");
    wait_for_stable_timestamps(&source);
    let second = story.backup().await;
    assert_ne!(second.key_bundle_id, first.key_bundle_id);
    {
        let state = story.fleet.lock();
        let needs = state.needs.last().unwrap();
        assert!(!needs.contains(&first.key_bundle_id[..]), "the old one is dropped");
        assert!(!needs.contains(&first.wraps_id[..]));
    }
    // The unchanged secret was copied from the previous key bundle instead of being read again.
    let copy = story.path("copy");
    story.restore(2, &copy).await;
    tree::assert_equal(&source, &copy);
    let old = story.path("old");
    story.restore(1, &old).await;
    assert_eq!(std::fs::read(old.join("secrets/unseal.key")).unwrap(), b"s3cr3t-unseal-share");
    let point = story.open(2).await;
    let shown = point::inspect::show(&point);
    let secret: Vec<&str> =
        shown.iter().filter(|item| item.secret).map(|item| item.path.as_str()).collect();
    assert_eq!(secret, ["secrets/other.key", "secrets/unseal.key"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_after_large_change_is_full_and_repacks() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    for n in 0..40 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, n));
    }
    wait_for_stable_timestamps(&source);
    let first = story.backup().await;
    for n in 0..4 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, 100 + n));
    }
    wait_for_stable_timestamps(&source);
    let delta = story.backup().await;
    assert_eq!(delta.base_manifest_id, first.manifest_id);
    // Over a quarter of the items changed and over half of the first bundle is unused, so it is
    // repacked.
    for n in 4..30 {
        tree::write(&source, &format!("f{n:02}"), &tree::noise(3000, 200 + n));
    }
    wait_for_stable_timestamps(&source);
    let full = story.backup().await;
    assert!(full.base_manifest_id.is_empty());
    {
        let state = story.fleet.lock();
        let config = |at: usize| {
            state.needs[at]
                .iter()
                .filter(|id| state.headers[*id].header().kind.as_str() == "config")
                .count()
        };
        assert_eq!((config(0), config(1), config(2)), (1, 2, 2));
        let oldest = state.needs[0].intersection(&state.needs[2]).count();
        assert_eq!(oldest, 2, "only key bundle and wraps are left of the first point");
    }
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

#[tokio::test(flavor = "multi_thread")]
async fn invariant_e1_an_older_agent_can_commit_nothing() {
    let mut story = AgentFixture::begin().await;
    story.backup().await;
    story.fleet.lock().epoch += 1;
    tree::write(&story.source(), "x", b"y");
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::StaleEpoch);
    assert_eq!(story.fleet.lock().points.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_rejects_keys_that_are_not_pinned() {
    let mut story = AgentFixture::begin().await;
    let right = story.fleet.lock().recovery;
    let other = bundle::RecoverySecret::generate(&*story.env.random).public();
    story.fleet.lock().recovery = Some(other);
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::WrongKey);
    assert!(matches!(error, agent::backup::BackupError::OtherRecoveryKey { .. }), "{error}");

    story.fleet.lock().recovery = right;
    let ours = story.fleet.lock().signing_key.clone();
    story.fleet.lock().signing_key = vec![7; 32];
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::WrongKey);
    story.fleet.lock().signing_key = ours;
    // Backups resume once the keys are correct.
    assert_eq!(story.backup().await.sequence, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_raises_and_clears_findings_for_skipped_files() {
    let mut story = AgentFixture::with_keys(&[]).await;
    let source = story.source();
    tree::write(&source, "file", b"kept");
    let fifo = source.join("secret-name-of-a-fifo");
    rustix::fs::mknodat(rustix::fs::CWD, &fifo, rustix::fs::FileType::Fifo, 0o600.into(), 0)
        .unwrap();
    story.backup().await;
    {
        let state = story.fleet.lock();
        let found = &state.findings[&("source-special-file".to_owned(), "directory".to_owned())];
        assert_eq!(found.message, "1 FIFO, socket or device was skipped");
        assert!(!format!("{:?}", state.findings).contains("secret-name"), "K1");
        assert_eq!(state.points[0].proofs[0].state(), proto::v1::ProofState::Proved);
    }
    std::fs::remove_file(fifo).unwrap();
    // A restarted agent also clears findings that it does not remember, including those of a
    // renamed source.
    let (kind, subject) = ("source-unreadable".to_owned(), "before".to_owned());
    let old = v1::Finding { kind: kind.clone(), subject: subject.clone(), ..Default::default() };
    story.fleet.lock().findings.insert((kind, subject), old);
    story.start_agent();
    story.backup().await;
    assert!(story.fleet.lock().findings.is_empty());
    // No findings are reported again, even by a restarted agent when none are open.
    for restart in [false, true] {
        if restart {
            story.engine = None;
            story.start_agent();
        }
        story.fleet.take_calls();
        story.backup().await;
        assert!(!story.fleet.take_calls().contains_key("report_findings"), "{restart}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_clears_a_finding_after_a_lost_response() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"kept");
    let fifo = story.source().join("fifo");
    rustix::fs::mknodat(rustix::fs::CWD, &fifo, rustix::fs::FileType::Fifo, 0o600.into(), 0)
        .unwrap();
    story.fleet.lock().faults.lose_report_answers = 1;
    story.backup().await;
    assert_eq!(story.fleet.lock().findings.len(), 1);
    std::fs::remove_file(fifo).unwrap();
    story.backup().await;
    assert!(story.fleet.lock().findings.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_parent_directory_excludes_agent_state() {
    let mut story = AgentFixture::begin().await;
    story.tables = "[[sources]]\nkind = \"directory\"\nname = \"above\"\npath = \"source/..\"\n";
    story.start_agent();
    tree::write(&story.source(), "file", b"kept");
    story.backup().await;
    let point = story.open(1).await;
    let items = point.manifest().items.iter().filter(|item| item.key.source == "above");
    let paths = items.map(|item| String::from_utf8_lossy(&item.key.path).into_owned());
    let paths: Vec<String> = paths.collect();
    assert!(paths.contains(&"source/file".to_owned()), "{paths:?}");
    assert!(!paths.iter().any(|path| path.starts_with("state")), "{paths:?}");
}

/// The system clock, advanced by a number of days.
struct DaysAheadClock(u64);

impl proto_types::env::Clock for DaysAheadClock {
    fn now(&self) -> proto_types::LogTime {
        let days = 24 * 60 * 60 * 1000;
        proto_types::env::SystemClock.now().plus_millis(self.0 * days)
    }
    fn elapsed_millis(&self) -> u64 {
        proto_types::env::SystemClock.elapsed_millis()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_b4_data_key_rotation_keeps_the_old_key() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::rich(&source);
    wait_for_stable_timestamps(&source);
    let first = story.backup().await;
    story.env.clock = std::sync::Arc::new(DaysAheadClock(31));
    story.start_agent();
    // Nothing new is encrypted, so no new key is needed.
    assert!(story.backup().await.unchanged);
    tree::write(&source, "conf/new", b"sealed under the new key");
    wait_for_stable_timestamps(&source);
    let third = story.backup().await;
    assert_ne!(third.key_bundle_id, first.key_bundle_id);
    {
        let state = story.fleet.lock();
        let deks = |id: &[u8]| state.headers[id].header().dek_ids.len();
        assert_eq!((deks(&first.key_bundle_id), deks(&third.key_bundle_id)), (1, 2));
    }
    for (sequence, name) in [(1, "old"), (3, "new")] {
        let to = story.path(name);
        story.restore(sequence, &to).await;
        assert_eq!(to.join("conf/new").exists(), sequence == 3);
    }
    tree::assert_equal(&source, &story.path("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_renew_their_leases_while_they_work() {
    let mut story = AgentFixture::begin().await;
    let noise: Vec<u8> =
        (0..300_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    std::fs::write(story.source().join("large"), noise).unwrap();
    story.fleet.lock().faults.lease_millis = Some(90);
    story.fleet.take_calls();
    let request = BackupRequest { limit_bytes_per_second: 1 << 20, ..BackupRequest::default() };
    let engine = story.engine.as_mut().unwrap();
    engine.run(request, Arc::new(NoProgress)).await.unwrap();
    let renewals = story.fleet.take_calls().get("renew_upload").copied().unwrap_or(0);
    assert!(renewals >= 3, "{renewals} renewals in most of a second");

    story.fleet.lock().faults.lease_millis = Some(2);
    story.restore(1, &story.path("copy")).await;
    assert!(story.fleet.take_calls().contains_key("renew_read_lease"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_renews_its_lease_until_it_ends() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "file", b"content");
    story.backup().await;
    story.fleet.lock().faults.lease_millis = Some(60);
    story.fleet.take_calls();
    let store = story.store(PointSelector::Newest).await;
    let asked_ms = story.fleet.lock().read_ttl_ms;
    assert!((60_000..=600_000).contains(&asked_ms), "minutes, and not {asked_ms} ms");
    // The reader is idle. The coordinators drop its lease once, as they would after this machine
    // was suspended.
    story.fleet.lock().faults.forget_reads = 1;
    let mut calls = std::collections::BTreeMap::new();
    for _ in 0..500 {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        for (call, count) in story.fleet.take_calls() {
            *calls.entry(call).or_insert(0) += count;
        }
        if calls.get("renew_read_lease") >= Some(&3) {
            break;
        }
    }
    assert!(calls.get("renew_read_lease") >= Some(&3), "{calls:?}");
    assert_eq!(calls["open_read_lease"], 2, "the lease is reopened");
    store.end().await;
    assert!(story.fleet.take_calls().contains_key("end_read_lease"));
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    assert!(story.fleet.take_calls().is_empty(), "it asks for nothing more");
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_k3_agent_detects_lost_acknowledged_backups() {
    let mut story = AgentFixture::with_keys(&[]).await;
    for text in ["one", "two", "three"] {
        tree::write(&story.source(), "file", text.as_bytes());
        story.backup().await;
    }
    // Closing flushes the acknowledgments from within a second of the last write.
    story.engine.as_mut().unwrap().close().await;
    // Roll the coordinators back to the first backup, and restart the agent.
    {
        let mut state = story.fleet.lock();
        state.points.truncate(1);
        state.needs.truncate(1);
    }
    story.start_agent();
    let point = story.backup().await;
    assert_eq!(point.sequence, 2, "backups continue");
    let found = story.fleet.lock().findings.keys().cloned().collect::<Vec<_>>();
    assert_eq!(found, [("head-rolled-back".to_owned(), String::new())]);
    tree::write(&story.source(), "file", b"four");
    story.backup().await;
    assert!(!story.fleet.lock().findings.is_empty(), "only a person may clear it");
}

#[tokio::test(flavor = "multi_thread")]
async fn invariant_k3_unchanged_backup_requires_a_valid_signature() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "file", b"content");
    story.backup().await;
    let good = story.backup().await;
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
    for (what, point, code) in [
        ("a flipped bit", forged, Code::BadSignature),
        ("another time", later, Code::BadSignature),
        ("another number", repeated, Code::BadSignature),
        ("no signature", silent, Code::Rollback),
    ] {
        story.fleet.lock().points[1] = point.clone();
        let selector = PointSelector::Newest;
        let store = story.store(selector).await;
        let opened =
            OpenedPoint::open(store, &story.kek(), &mut KnownHeads::in_memory(), &story.env).await;
        assert_eq!(opened.err().map(|error| error.code()), Some(code), "{what}");
        // The agent does not build on the forged backup either.
        story.start_agent();
        let error = story.try_backup(false).await.unwrap_err();
        assert_eq!(error.code(), code, "{what}: {error}");
    }
}

/// Returns whether a backup lists every bundle that its manifest references.
async fn lists_all(story: &AgentFixture, sequence: u64) -> bool {
    let point = story.open(sequence).await;
    let listed: Vec<BundleId> = point.info().bundles.iter().map(|entry| entry.id).collect();
    point.manifest().config_bundles().iter().all(|id| listed.contains(id))
}

#[tokio::test(flavor = "multi_thread")]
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
    {
        let mut state = story.fleet.lock();
        assert!(state.needs[4].remove(&forgotten.as_bytes()[..]));
    }
    assert!(third.sequence == 3 && !lists_all(&story, 5).await);
    let there = story.path("there");
    story.restore(5, &there).await;
    tree::assert_equal(&source, &there);
    let file = story.path("point.srx");
    let store = story.store(PointSelector::Newest).await;
    write_export(&store, &file, &story.env, Arc::new(NoProgress)).await.unwrap();
    let store = ExportPointStore::open(&file, &story.env).await.unwrap();
    let mut heads = KnownHeads::in_memory();
    let exported =
        OpenedPoint::open(Arc::new(store), &story.kek(), &mut heads, &story.env).await.unwrap();
    assert_eq!(exported.lost(), ["f0"]);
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

#[tokio::test(flavor = "multi_thread")]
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
    let point = engine.run(BackupRequest::default(), Arc::new(renaming)).await.unwrap();
    engine.wait_for_caching().await;
    assert!(source.join("u/w/two").exists() && point.sequence > 1);
    let back = story.path("back");
    story.restore(point.sequence, &back).await;
    tree::assert_equal(&source, &back);
    let proved = i32::from(v1::ProofState::Proved);
    assert!(point.proofs.iter().all(|proof| proof.state == proved), "{point:?}");
    let changed = ("source-changed-while-read".to_owned(), "directory".to_owned());
    assert!(!story.fleet.lock().findings.contains_key(&changed));
}

/// In a source with few items, any change affects a quarter of them and triggers a full manifest.
#[tokio::test(flavor = "multi_thread")]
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
        let point = story.backup().await;
        sent.push(point.added_bytes / MIB as u64);
        let copy = story.path(&format!("copy-{seed}"));
        story.restore(point.sequence, &copy).await;
        tree::assert_equal(&story.source(), &copy);
    }
    assert_eq!(sent, [0, 5, 1, 0]);
}
