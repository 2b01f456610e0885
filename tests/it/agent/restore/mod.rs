//! Integration tests for restoring a backup into a directory.

mod distance;
mod export;
mod history;
mod portable;
mod pruned;

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backup::export::ExportBackupStore;
use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::restore::{ConflictPolicy, PlanTotals, RestoreAction};
use backup::store::BackupSelector;
use backup::{DecryptionKey, OpenedBackup};
use bundle::{BundleIdentity, BundleOrigin, Freshness, Kek, Keyring, SigningKey};
use proto::v1;
use proto_types::{ClusterId, Code, Epoch, LogTime, Sequence};
use tests::faults::malicious_coordinator::{CallFault, bundle_range};

use super::fixture::{AgentFixture, CLUSTER_NAME, lines, options, plan, restore, run};
use super::tree;

async fn rich() -> AgentFixture {
    backed_up(tree::rich).await
}

async fn backed_up(create_tree: fn(&Path)) -> AgentFixture {
    let mut story = AgentFixture::begin().await;
    create_tree(&story.source());
    story.backup().await;
    story
}

#[tests::simulated]
async fn invariant_a1_the_recovery_key_alone_opens_everything() {
    let story = rich().await;
    std::fs::remove_dir_all(story.path("state")).unwrap();
    let store = story.store(BackupSelector::Newest).await;
    let mut heads = KnownHeads::in_memory();
    let backup =
        OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await.unwrap();
    // Anyone can encrypt to a public key, so without a pinned signing key only the fingerprint can
    // be compared.
    assert_eq!(backup.origin(), BundleOrigin::Unproven(backup.signer().fingerprint()));
    assert_eq!(backup.freshness(), Some(Freshness::Unproven));
    assert!(heads.cluster(story.cluster).is_none(), "an unverified backup is not pinned");
    let to = story.path("new/place");
    let report = restore(&backup, &options(&to)).await.unwrap();
    tree::assert_equal(&story.source(), &to);
    assert_eq!(report.compared, backup.manifest().totals.items);
    assert_eq!(report.safety_file, None);
}

/// Lists the temporary files directly inside a directory.
fn partials(to: &Path) -> Vec<String> {
    std::fs::read_dir(to)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
        .filter(|name| name.ends_with(".partial"))
        .collect()
}

fn tree_mode(root: &Path, path: &str) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(root.join(path)).unwrap().permissions().mode() & 0o7777
}

#[tests::simulated(second_tier)]
async fn restore_again_finds_nothing_to_do() {
    let story = backed_up(tree::rich_and_large).await;
    let to = story.path("to");
    story.restore(1, &to).await;
    let backup = story.open(1).await;
    let plan = plan(&backup, &options(&to)).await;
    let totals = PlanTotals::of(lines(&plan));
    assert!(totals.changes_nothing(), "{totals:?}");
    assert_eq!(totals.unchanged, backup.manifest().totals.items);
    // An interrupted restore is completed. A file named like one of our temporary files may belong
    // to the user.
    std::fs::remove_file(to.join("conf/zero")).unwrap();
    std::fs::remove_file(to.join("big")).unwrap();
    let digest = proto_types::BundleId::of(b"big");
    let partial = format!(".strongroom-{}.partial", hex::encode(&digest.as_bytes()[..8]));
    tree::write(&to, &partial, b"half");
    tree::write(&to, &partial.replace('-', "-0123456789abcdef-"), b"from a killed restore");
    // An interrupted restore leaves directories with their attributes, but writable by the owner.
    tree::mode(&to, "secrets", 0o700 | tree_mode(&story.source(), "secrets"));
    let report = story.restore(1, &to).await;
    assert_eq!(report.totals.create, 2);
    let left = partials(&to);
    assert_eq!(left, std::slice::from_ref(&partial), "another process's file is kept");
    std::fs::remove_file(to.join(&partial)).unwrap();
    tree::times(&to, ".", 0, 0);
    story.restore(1, &to).await;
    tree::assert_equal(&story.source(), &to);
}

#[tests::simulated]
async fn restore_repairs_hard_links_in_one_run() {
    let story = backed_up(|root| {
        for (name, seconds) in [("a", 1), ("copy", 2), ("twin", 3)] {
            tree::write(root, name, b"same");
            tree::times(root, name, seconds, 0);
        }
        for name in ["b", "c"] {
            std::fs::hard_link(root.join("a"), root.join(name)).unwrap();
        }
    })
    .await;
    let backup = story.open(1).await;
    for (number, damage) in [
        "rm a",
        "rm a b; chmod 400 c",
        "rm a; echo longer > a",
        "rm a; printf else > a",
        "rm b; cp -p a b",
        "ln -f copy twin",
        "ln -f a copy",
    ]
    .into_iter()
    .enumerate()
    {
        let to = story.path(&format!("to-{number}"));
        story.restore(1, &to).await;
        let shell =
            std::process::Command::new("sh").args(["-ec", damage]).current_dir(&to).status();
        assert!(shell.unwrap().success());
        let restored = restore(&backup, &options(&to).on_conflict(ConflictPolicy::Overwrite)).await;
        restored.expect(damage);
        tree::assert_equal(&story.source(), &to);
    }
}

#[tests::simulated]
async fn invariant_p1_a_conflict_changes_nothing() {
    let story = rich().await;
    let to = story.path("to");
    std::fs::create_dir(&to).unwrap();
    tree::write(&to, "big", b"mine");
    tree::write(&to, "other", b"not in the point");
    let before = tree::describe(&to);
    let backup = story.open(1).await;
    let error = restore(&backup, &options(&to)).await.unwrap_err();
    assert_eq!(error.code(), Code::Conflict);
    assert!(error.to_string().contains("big"), "{error}");
    assert_eq!(tree::describe(&to), before);
}

#[tests::simulated]
async fn invariant_p1_safety_file_restores_overwritten_data() {
    let story = rich().await;
    let to = story.path("to");
    story.restore(1, &to).await;
    let untouched = tree::describe(&to);
    tree::write(&to, "conf/deep/er/b.yaml", b"changed on the target");
    tree::write(&to, "secrets/unseal.key", b"another secret");
    tree::mode(&to, "conf/zero", 0o600);
    std::fs::remove_file(to.join("link")).unwrap();
    symlink("changed", to.join("link")).unwrap();
    tree::write(&to, "extra", b"stays");
    let changed = tree::describe(&to);

    let backup = story.open(1).await;
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let report = restore(&backup, &overwrite).await.unwrap();
    assert_eq!(report.totals.overwrite, 4);
    std::fs::remove_file(to.join("extra")).unwrap();
    tree::times(&to, ".", 5, 5);
    restore(&backup, &options(&to)).await.unwrap();
    assert_eq!(tree::describe(&to), untouched);

    let safety = report.safety_file.unwrap();
    let bytes = std::fs::read(&safety).unwrap();
    for secret in [&b"another secret"[..], b"changed on the target", b"unseal.key"] {
        assert!(!bytes.windows(secret.len()).any(|window| window == secret), "sealed");
    }
    let store = backup::export::ExportBackupStore::open(&safety, &story.env).await.unwrap();
    assert_eq!(store.kind(), backup::export::ExportKind::Safety);
    // The machine that wrote the safety file has seen the backup whose sequence number it carries.
    let mut heads = KnownHeads::in_memory();
    let newest = story.store(BackupSelector::Newest).await;
    OpenedBackup::open(newest, &story.kek(), &mut heads, &story.env).await.unwrap();
    assert!(heads.cluster(story.cluster).unwrap().head.is_some());
    let kek = story.kek();
    let kept = OpenedBackup::open(Arc::new(store), &kek, &mut heads, &story.env).await.unwrap();
    assert!(kept.is_safety_file());
    restore(&kept, &overwrite).await.unwrap();
    let now = tree::describe(&to);
    for path in ["conf/deep/er/b.yaml", "secrets/unseal.key", "conf/zero", "link"] {
        assert_eq!(now[Path::new(path)], changed[Path::new(path)], "{path}");
    }
}

#[tests::simulated]
async fn restore_with_skip_policy_keeps_differing_files() {
    let story = rich().await;
    let to = story.path("to");
    std::fs::create_dir(&to).unwrap();
    tree::write(&to, "big", b"mine");
    tree::write(&to, "conf", b"a file where a directory should be");
    let backup = story.open(1).await;
    let skip = options(&to).on_conflict(ConflictPolicy::Skip);
    let report = restore(&backup, &skip).await.unwrap();
    assert_eq!(std::fs::read(to.join("big")).unwrap(), b"mine");
    assert!(to.join("conf").is_file());
    assert!(to.join("secrets/unseal.key").is_file());
    assert!(report.totals.skip >= 5, "{:?}", report.totals);
    // Other hard links to a file are created even if its first name was skipped.
    assert_eq!(std::fs::read(to.join("hard")).unwrap(), b"kind: ConfigMap\nname: a\n");
}

#[tests::simulated]
async fn restore_never_writes_through_a_link_in_the_target() {
    let story = rich().await;
    let outside = story.path("outside");
    std::fs::create_dir_all(outside.join("deep/er")).unwrap();
    tree::write(&outside, "a.yaml", b"untouched");
    let before = tree::describe(&outside);
    for (on_conflict, code) in [
        (ConflictPolicy::Fail, Some(Code::Conflict)),
        (ConflictPolicy::Skip, None),
        (ConflictPolicy::Overwrite, None),
    ] {
        let to = story.path(&format!("to-{on_conflict:?}"));
        std::fs::create_dir(&to).unwrap();
        symlink(&outside, to.join("conf")).unwrap();
        symlink(outside.join("a.yaml"), to.join("big")).unwrap();
        let backup = story.open(1).await;
        let result = restore(&backup, &options(&to).on_conflict(on_conflict)).await;
        assert_eq!(result.err().map(|error| error.code()), code, "{on_conflict:?}");
        assert_eq!(tree::describe(&outside), before, "{on_conflict:?}");
        if on_conflict == ConflictPolicy::Overwrite {
            tree::assert_equal(&story.source(), &to);
        }
    }
}

#[tests::simulated]
async fn restore_never_removes_a_directory_with_contents() {
    let story = rich().await;
    let to = story.path("to");
    std::fs::create_dir_all(to.join("big")).unwrap();
    tree::write(&to, "big/precious", b"x");
    std::fs::create_dir(to.join("link")).unwrap();
    let backup = story.open(1).await;
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let error = restore(&backup, &overwrite).await.unwrap_err();
    assert_eq!(error.code(), Code::Conflict);
    assert!(to.join("big/precious").exists());
    // An empty directory is replaced.
    std::fs::remove_dir_all(to.join("big")).unwrap();
    restore(&backup, &overwrite).await.unwrap();
    tree::assert_equal(&story.source(), &to);
}

#[tests::simulated]
async fn restore_of_one_file_reads_little_data() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    std::fs::create_dir(source.join("d")).unwrap();
    tree::write(&source, "big", &tree::noise(16 << 20, 3));
    tree::write(&source, "d/one.yaml", b"the one that is needed");
    tree::write(&source, "d/two.yaml", b"another");
    story.backup().await;
    let backup = story.open(1).await;
    story.proxy.take_traffic();
    let to = story.path("to");
    let part = options(&to).with_patterns(&["*.yaml"], &["two*"]);
    restore(&backup, &part).await.unwrap();
    assert_eq!(std::fs::read(to.join("d/one.yaml")).unwrap(), b"the one that is needed");
    assert!(!to.join("d/two.yaml").exists() && !to.join("big").exists());
    let read = story.proxy.take_traffic()["ReadBundle"].response_bytes;
    assert!(read < 1000, "{read}");
    let none = options(&to).with_patterns(&["*.nothing"], &[]);
    let error = restore(&backup, &none).await.unwrap_err();
    assert_eq!(error.code(), Code::NothingMatches);
}

/// Flips a bit in the next `count` ranged reads of the first backup.
async fn damage_ranges(story: &AgentFixture, mut count: usize) {
    let mut files = BTreeMap::new();
    for bundle in story.catalog_entry(1).await.bundles {
        files.insert(bundle.bundle_id.to_vec(), story.bundle_file(&bundle.bundle_id).await);
    }
    story.proxy.respond("ReadBundle", move |request: v1::ReadBundleRequest| {
        (request.length > 0 && count > 0).then(|| {
            count -= 1;
            let mut file = files[&request.bundle_id[..]].clone();
            file[request.offset as usize + 20] ^= 1;
            Ok(bundle_range(&file, &request))
        })
    });
}

#[tests::simulated]
async fn invariant_b3_damaged_copy_falls_back_to_another() {
    let story = backed_up(tree::rich_and_large).await;
    let backup = story.open(1).await;
    damage_ranges(&story, 2).await;
    for bytes in [0, 100_000] {
        story.proxy.inject("ReadBundle", CallFault::BreakResponse(bytes), 1);
    }
    let to = story.path("to");
    restore(&backup, &options(&to)).await.unwrap();
    tree::assert_equal(&story.source(), &to);

    // If every copy is damaged, the restore fails and writes no wrong file.
    damage_ranges(&story, usize::MAX).await;
    let to = story.path("never");
    let error = restore(&backup, &options(&to)).await.unwrap_err();
    assert_eq!(error.code(), Code::Damaged);
    assert!(!to.join("big").exists());
}

#[tests::simulated]
async fn invariant_b3_failed_unverified_read_is_repeated_with_verification() {
    let story = backed_up(tree::rich_and_large).await;
    let backup = story.open(1).await;
    let (seen, reads) = std::sync::mpsc::channel();
    let fails = Arc::new(AtomicBool::new(false));
    let is_error = fails.clone();
    story.proxy.respond("ReadBundle", move |request: v1::ReadBundleRequest| {
        seen.send((request.skip_verification, request.offset, request.length)).unwrap();
        let zeros = vec![0; (request.offset + request.length) as usize];
        request.skip_verification.then(|| match is_error.load(Ordering::Relaxed) {
            true => Err(proto::ApiError::new(Code::Internal, "cannot read the disk")),
            false => Ok(bundle_range(&zeros, &request)),
        })
    });
    for is_error in [false, true] {
        fails.store(is_error, Ordering::Relaxed);

        let to = story.path(&format!("to-{is_error}"));
        restore(&backup, &options(&to)).await.unwrap();
        tree::assert_equal(&story.source(), &to);
        let reads = Vec::from_iter(reads.try_iter());
        let is_repeated =
            |&(_, offset, length): &(bool, u64, u64)| reads.contains(&(false, offset, length));
        assert!(reads.iter().any(|it| it.0) && reads.iter().all(is_repeated), "{reads:?}");
    }
}

#[tests::simulated]
async fn restore_failure_reports_the_safety_file_path() {
    let story = rich().await;
    let to = story.path("to");
    std::fs::create_dir(&to).unwrap();
    tree::write(&to, "big", b"mine");
    let backup = story.open(1).await;
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let mut plan = plan(&backup, &overwrite).await;
    // This file appears after planning, so it is not in the safety file.
    tree::write(&to, "link", b"appeared");
    let error = plan.execute(&run()).await.unwrap_err();
    assert_eq!(error.code(), Code::Conflict);
    let safety_files = error.safety_files();
    let [safety_file] = &safety_files[..] else { panic!("{error}") };
    assert!(safety_file.exists());
    assert!(error.to_string().contains(&safety_file.display().to_string()), "{error}");
    assert_eq!(std::fs::read(to.join("link")).unwrap(), b"appeared");
    assert!(partials(&to).is_empty(), "nothing half written is left behind");
}

#[tests::simulated]
async fn restore_into_a_locked_target_fails_immediately() {
    let story = rich().await;
    let to = story.path("to");
    std::fs::create_dir(&to).unwrap();
    let other = std::fs::File::open(&to).unwrap();
    rustix::fs::flock(&other, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    let error = restore(&story.open(1).await, &options(&to)).await.unwrap_err();
    assert_eq!(error.code(), Code::Busy);
    assert_eq!(std::fs::read_dir(&to).unwrap().count(), 0);
    // Unlock explicitly: a child process that another test is spawning may hold a copy of the
    // descriptor.
    other.unlock().unwrap();
    story.restore(1, &to).await;
    tree::assert_equal(&story.source(), &to);
}

#[tests::simulated]
async fn restore_reports_a_mismatch_with_the_backup() {
    let story = rich().await;
    let to = story.path("to");
    story.restore(1, &to).await;
    let backup = story.open(1).await;
    let mut plan = plan(&backup, &options(&to)).await;
    // Modify a file after planning.
    tree::write(&to, "conf/deep/er/b.yaml", b"meanwhile");
    let reports = plan.execute(&run()).await.unwrap();
    assert_eq!(reports[0].problem(), Some(Code::NotEqual));
    assert_eq!(reports[0].items.len(), 1);
    assert_eq!(reports[0].items[0].path, "conf/deep/er/b.yaml");
}

#[tests::simulated]
async fn restore_keeps_files_created_after_planning() {
    let story = rich().await;
    let to = story.path("to");
    let backup = story.open(1).await;
    let mut plan = plan(&backup, &options(&to)).await;
    std::fs::create_dir(&to).unwrap();
    tree::write(&to, "big", b"appeared");
    let done = plan.execute(&run()).await;
    assert_eq!(done.unwrap_err().code(), Code::Conflict);
    assert_eq!(std::fs::read(to.join("big")).unwrap(), b"appeared");
    assert!(partials(&to).is_empty(), "nothing half written is left behind");
}

#[tests::simulated]
async fn restore_diff_shows_text_and_hides_secrets() {
    let story = rich().await;
    let to = story.path("to");
    story.restore(1, &to).await;
    tree::write(&to, "conf/a.yaml", b"kind: ConfigMap\nname: other\n");
    tree::write(&to, "secrets/unseal.key", b"other secret");
    tree::mode(&to, "big", 0o777);
    let before = tree::describe(&to);
    let backup = story.open(1).await;
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let plan = plan(&backup, &overwrite).await;
    let diffs = plan.parts().next().unwrap().differences().await.unwrap();
    assert_eq!(tree::describe(&to), before, "a diff changes nothing");
    let of = |path: &str| diffs.iter().find(|diff| diff.path == path).unwrap();
    let text = of("conf/a.yaml").text.as_deref().unwrap();
    assert!(text.contains("-name: other\n+name: a\n"), "{text}");
    let secret = of("secrets/unseal.key");
    assert_eq!(secret.text, None);
    assert_eq!(secret.changes[0], "secret content differs (not shown)");
    assert!(!format!("{diffs:?}").contains("s3cr3t"));
    let big = of("big");
    assert_eq!((big.action, big.cause), (RestoreAction::Overwrite, Some("attributes-differ")));
    assert_eq!(big.changes[0], "mode 0777 -> 0400");
}

#[tests::simulated]
async fn keys_that_are_wrong_fail_before_decryption() {
    let story = rich().await;
    let random = &*story.env.random;
    let open = |opener: DecryptionKey| {
        let story = &story;
        async move {
            let store = story.store(BackupSelector::Newest).await;
            let mut heads = KnownHeads::in_memory();
            OpenedBackup::open(store, &opener, &mut heads, &story.env).await.err().unwrap()
        }
    };
    assert_eq!(open(DecryptionKey::Kek(Kek::generate(random))).await.code(), Code::WrongKey);
    let stranger = bundle::RecoverySecret::generate(random);
    let fingerprint = stranger.public().fingerprint().to_string();
    let error = open(DecryptionKey::Recovery(stranger)).await;
    assert_eq!(error.code(), Code::WrongKey);
    assert!(error.to_string().contains(&fingerprint), "{error}");
    let missing = DecryptionKey::from_kek_file(&story.path("nowhere")).err().unwrap();
    assert_eq!(missing.code(), Code::KeyMissing);
    std::fs::write(story.path("short"), "strongroom-store-secret-v1\nkey 00ff\n").unwrap();
    let short = DecryptionKey::from_kek_file(&story.path("short")).err().unwrap();
    assert_eq!(short.code(), Code::KeyTooShort);
    let swapped = DecryptionKey::from_kek_file(&story.path("recovery.key")).err().unwrap();
    assert_eq!(swapped.code(), Code::WrongKey);
}

/// Replaces the first backup's manifest with a forged one.
fn forge(story: &AgentFixture, cluster: ClusterId) {
    let random = &*story.env.random;
    let (kek, signing) = (Kek::generate(random), SigningKey::generate(random));
    let keyring = Keyring::create(0, &kek, &signing, LogTime::ZERO, random);
    let identity = BundleIdentity {
        fleet: story.fleet.id,
        cluster,
        lineage: 0,
        sequence: Sequence::new(1),
        epoch: Epoch::new(1),
        created: LogTime::ZERO,
    };
    let manifest = bundle::Manifest {
        sequence: Sequence::new(1),
        key_bundle: proto_types::BundleId::from_bytes([1; 32]),
        form: bundle::ManifestForm::Full,
        items: vec![],
        totals: bundle::ManifestTotals::default(),
        source_statuses: vec![],
        metadata: Default::default(),
        readings: Vec::new(),
    };
    let none = proto_types::BundleId::ZERO;
    let (_, bytes) =
        bundle::encrypt_manifest(Vec::new(), &keyring, &identity, none, &manifest, random).unwrap();
    let forged = story.serve_forged("manifest", bytes);
    story.rewrite_backup(1, move |backup| {
        backup.manifest_id = forged.bundle_id.clone();
        backup.bundles.push(forged.clone());
    });
}

#[tests::simulated]
async fn invariant_k3_foreign_and_forged_manifests_are_refused() {
    let story = rich().await;
    for (cluster, code) in
        [(ClusterId::from_bytes([9; 16]), Code::WrongCluster), (story.cluster, Code::BadSignature)]
    {
        story.reset_proxy();
        forge(&story, cluster);
        for opener in [story.kek(), story.recovery()] {
            let store = story.store(BackupSelector::Newest).await;
            let mut heads = KnownHeads::in_memory();
            let error = OpenedBackup::open(store, &opener, &mut heads, &story.env).await;
            assert_eq!(error.err().unwrap().code(), code);
        }
    }
}

#[tests::simulated]
async fn invariant_k3_rolled_back_manifest_is_rejected() {
    let mut story = rich().await;
    tree::write(&story.source(), "conf/new", b"new");
    story.backup().await;
    let mut heads = KnownHeads::load(&story.path("pins.json")).unwrap();
    let store = story.store(BackupSelector::Newest).await;
    let backup = OpenedBackup::open(store, &story.kek(), &mut heads, &story.env).await.unwrap();
    assert_eq!(backup.origin(), BundleOrigin::Proven, "the wrap requires the cluster key");
    heads.pin(story.fleet.id, story.cluster, CLUSTER_NAME, *backup.signer()).unwrap();
    heads.save().unwrap();

    let mut heads = KnownHeads::load(&story.path("pins.json")).unwrap();
    let first = story.catalog_entry(1).await;
    let offered = first.clone();
    story.rewrite_backup(2, move |backup| *backup = offered.clone());
    let store = story.store(BackupSelector::Newest).await;
    let error = OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await;
    assert_eq!(error.err().unwrap().code(), Code::Rollback);

    // Requesting the backup by number is not a rollback, and the pinned key verifies its origin.
    let store = story.store(BackupSelector::Sequence(Sequence::new(1))).await;
    let opened = OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await;
    let opened = opened.unwrap();
    assert_eq!((opened.origin(), opened.freshness()), (BundleOrigin::Proven, None));

    // Offer the old manifest under the new sequence number.
    story.reset_proxy();
    story.rewrite_backup(2, move |backup| {
        (backup.manifest_id, backup.bundles) = (first.manifest_id.clone(), first.bundles.clone());
    });
    let store = story.store(BackupSelector::Newest).await;
    let mut nothing = KnownHeads::in_memory();
    let error = OpenedBackup::open(store, &story.kek(), &mut nothing, &story.env).await;
    assert_eq!(error.err().unwrap().code(), Code::Rollback);
}

#[tests::second_tier(flavor = "multi_thread")]
async fn inspect_verifies_shows_and_compares() {
    let mut story = backed_up(tree::rich_and_large).await;
    tree::write(&story.source(), "conf/new", b"new");
    std::fs::remove_file(story.source().join("dangling")).unwrap();
    story.backup().await;
    let store = story.store(BackupSelector::Newest).await;
    let mut heads = KnownHeads::in_memory();
    let nobody = || Arc::new(NoProgress);
    let report =
        backup::inspect::verify_without_key(&store, &heads, &story.env, nobody()).await.unwrap();
    assert!(!report.origin_proven);
    assert_eq!(report.bundles.len(), store.backup().bundles.len());
    let new = OpenedBackup::open(store, &story.kek(), &mut heads, &story.env).await.unwrap();
    story.proxy.take_traffic();
    let report = backup::inspect::verify_with_key(&new, &heads, nobody()).await.unwrap();
    assert!(report.blobs_opened > 8 && report.origin_proven);
    let stored: u64 = report.bundles.iter().map(|bundle| bundle.bytes).sum();
    let downloaded = story.proxy.take_traffic()["ReadBundle"].response_bytes as u64;
    assert!((stored..stored * 5 / 4).contains(&downloaded), "{downloaded} of {stored} bytes");
    assert_eq!(report.blobs_opened, backup::inspect::decrypt_all(&new, nobody()).await.unwrap());

    let old = story.open(1).await;
    let diff =
        sources::history::diff([&old, &new], &backup::history::everything(), false).await.unwrap();
    let paths = |items: &[backup::inspect::ItemListing]| -> Vec<String> {
        items.iter().map(|item| item.path.clone()).collect()
    };
    assert_eq!(paths(&diff.added), ["conf/new"]);
    assert_eq!(paths(&diff.removed), ["dangling"]);

    // A flipped bit is detected without a key.
    let id = story.catalog_entry(2).await.bundles.remove(0).bundle_id;
    let mut bytes = story.bundle_file(&id).await;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    story.proxy.serve_bundle(id.clone(), bytes);
    let store = story.store(BackupSelector::Newest).await;
    let error = backup::inspect::verify_without_key(&store, &heads, &story.env, nobody()).await;
    let error = error.unwrap_err();
    assert!(matches!(error.code(), Code::Damaged | Code::BadSignature), "{error} {id:?}");
    let with_key = backup::inspect::verify_with_key(&new, &heads, nobody()).await.unwrap_err();
    assert_eq!(with_key.to_string(), error.to_string());
}

#[tests::simulated]
async fn restore_gives_the_target_itself_its_mode_and_times() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::write(&source, "file", b"x");
    tree::mode(&source, ".", 0o750);
    tree::times(&source, ".", 1_000_000_000, 0);
    story.backup().await;
    let backup = story.open(1).await;

    // The target is missing, or is an empty directory created by `mkdir`.
    story.restore(1, &story.path("new")).await;
    tree::assert_equal(&source, &story.path("new"));
    let empty = story.path("empty");
    std::fs::create_dir(&empty).unwrap();
    tree::mode(&empty, ".", 0o755);
    let adjusting = plan(&backup, &options(&empty)).await;
    let planned = lines(&adjusting)[0];
    assert_eq!((planned.action, planned.reason), (RestoreAction::Adjust, "attributes differ"));
    assert_eq!(planned.changes[0], "mode 0755 -> 0750");
    assert!(planned.changes[1].ends_with(" -> 2001-09-09T01:46:40Z"), "{planned:?}");
    story.restore(1, &empty).await;
    tree::assert_equal(&source, &empty);

    // The attributes of a non-empty directory change only on request.
    let theirs = story.path("theirs");
    std::fs::create_dir(&theirs).unwrap();
    tree::write(&theirs, "other", b"theirs");
    tree::mode(&theirs, ".", 0o755);
    let before = tree::describe(&theirs);
    let error = restore(&backup, &options(&theirs)).await.unwrap_err();
    assert_eq!(error.code(), Code::Conflict, "{error}");
    assert_eq!(tree::describe(&theirs), before);
    let skip = options(&theirs).on_conflict(ConflictPolicy::Skip);
    restore(&backup, &skip).await.unwrap();
    assert_eq!(tree_mode(&theirs, "."), 0o755);
    let overwrite = options(&theirs).on_conflict(ConflictPolicy::Overwrite);
    let report = restore(&backup, &overwrite).await.unwrap();
    let line = |root: &Path| tree::describe(root)[Path::new("")].clone();
    assert_eq!(line(&theirs), line(&source));
    // The previous attributes are saved (invariant P1).
    let safety = report.safety_file.expect("a safety file");
    let store = ExportBackupStore::open(&safety, &story.env).await.unwrap();
    let mut heads = KnownHeads::in_memory();
    let kept =
        OpenedBackup::open(Arc::new(store), &story.kek(), &mut heads, &story.env).await.unwrap();
    restore(&kept, &overwrite).await.unwrap();
    assert_eq!(tree_mode(&theirs, "."), 0o755);
}

#[tests::simulated]
async fn restore_plan_lists_differing_attributes() {
    let story = rich().await;
    let to = story.path("to");
    story.restore(1, &to).await;
    tree::mode(&to, "conf/zero", 0o600);
    tree::times(&to, "conf", 1_000_000_060, 0);
    let attributes = xattr::set(to.join("empty"), "user.new", b"value").is_ok();
    let backup = story.open(1).await;
    let plan = plan(&backup, &options(&to)).await;
    let lines = lines(&plan);
    let of = |path: &str| lines.iter().find(|planned| planned.path == path.as_bytes()).unwrap();
    let (zero, conf) = (of("conf/zero"), of("conf"));
    assert_eq!(
        (zero.action, zero.changes),
        (RestoreAction::Conflict, &["mode 0600 -> 4755".to_owned()][..])
    );
    assert_eq!((conf.action, conf.changes.len()), (RestoreAction::Adjust, 1));
    let modified = "modified 2001-09-09T01:47:40Z -> 2001-09-09T01:46:40";
    assert!(conf.changes[0].starts_with(modified), "{conf:?}");
    if attributes {
        assert_eq!(of("empty").changes, ["remove extended attribute user.new"]);
    }
    assert!(of("big").changes.is_empty());
}

/// Returns a POSIX ACL, in the kernel's format, that grants one additional user read access.
fn access_list() -> Vec<u8> {
    let anybody = u32::MAX;
    let entries = [
        (0x01_u16, 6_u16, anybody),
        (0x02, 4, 1234),
        (0x04, 4, anybody),
        (0x10, 4, anybody),
        (0x20, 0, anybody),
    ];
    let entries = entries.into_iter().flat_map(|(tag, rights, id)| {
        [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat()
    });
    2_u32.to_le_bytes().into_iter().chain(entries).collect()
}

#[tests::simulated]
async fn restore_recreates_lost_acls_and_capabilities() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "shared", b"for two");
    tree::write(&story.source(), "server", b"a program");
    let (source, to) = (story.source(), story.path("to"));
    let listens = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    let mut given = Vec::new();
    for (path, name, value) in [
        ("shared", "system.posix_acl_access", access_list()),
        ("server", "security.capability", listens),
    ] {
        // Only root can set capabilities, and not every file system supports ACLs.
        if xattr::set(source.join(path), name, &value).is_ok() {
            given.push((path, name, value));
        }
    }
    story.backup().await;
    story.restore(1, &to).await;
    let has = |path: &str, name: &str| xattr::get(to.join(path), name).unwrap();
    for (path, name, value) in &given {
        assert_eq!(has(path, name).as_ref(), Some(value), "{name}");
        xattr::remove(to.join(path), name).unwrap();
    }
    let backup = story.open(1).await;
    let found = PlanTotals::of(lines(&plan(&backup, &options(&to)).await)).conflict;
    assert_eq!(found, given.len() as u64, "{given:?}");
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    restore(&backup, &overwrite).await.unwrap();
    for (path, name, value) in &given {
        assert_eq!(has(path, name).as_ref(), Some(value), "{name}");
    }
    // A restored file does not keep the ACL inherited from its directory's default ACL.
    if xattr::set(&to, "system.posix_acl_default", &access_list()).is_ok() {
        std::fs::remove_file(to.join("server")).unwrap();
        restore(&backup, &overwrite).await.unwrap();
        assert_eq!(has("server", "system.posix_acl_access"), None);
    }
}

#[tests::simulated]
async fn restore_sets_attributes_of_all_hard_links() {
    let story = rich().await;
    let to = story.path("to");
    story.restore(1, &to).await;
    // One file has three hard links. Setting its attributes through the first changes the
    // timestamps of all.
    tree::mode(&to, "hard", 0o600);
    tree::times(&to, "hard", 1, 1);
    let backup = story.open(1).await;
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let report = restore(&backup, &overwrite).await.unwrap();
    assert_eq!(report.totals.overwrite, 3);
    tree::assert_equal(&story.source(), &to);
}
