//! Tests for committing backups: durability (B1), keys (B4), epochs (E1) and required bundles.

use coordinator_core::{
    AcquireEpoch, BundlePrefix, Command, Completeness, Event, Field, LeaseEnd, Limit, Outcome,
    RecordHolders, Refusal, Role, SourceStatus,
};
use proto_types::{BundleId, BundleKind, Code, Epoch, LogIndex, LogTime, NodeId};

use crate::scenario::{
    CommitDraft, CoreTestWorld, bundle, check, cluster, complete, dek, incomplete, instance, lease,
    nodes, open_upload, seq, signing_key,
};

/// Returns a world with an open upload for the first backup, and the draft of that backup.
fn first_backup_draft() -> (CoreTestWorld, CommitDraft) {
    let mut world = CoreTestWorld::new();
    let lease = world.open(1);
    let draft = CommitDraft::first(&world, 1, lease);
    (world, draft)
}

/// Returns a world with one backup and an open upload for a delta, and the draft of that delta.
fn delta_draft() -> (CoreTestWorld, CommitDraft) {
    let mut world = CoreTestWorld::with_first_backup();
    let lease = world.open(1);
    let draft = CommitDraft::delta(&world, 1, lease);
    (world, draft)
}

#[test]
fn commit_creates_backup_and_ends_upload() {
    let (mut world, draft) = first_backup_draft();
    let applied = world.run(draft.command());
    assert_eq!(
        applied.outcome,
        Outcome::Committed {
            cluster: cluster(1),
            sequence: seq(1),
            manifest: bundle("m1"),
            index: LogIndex::new(5),
            time: LogTime::from_millis(1_000_000),
        }
    );
    let mut added = [bundle("c1"), bundle("k1"), bundle("m1"), bundle("w1")];
    added.sort();
    assert_eq!(
        applied.events,
        [
            Event::BackupCommitted {
                cluster: cluster(1),
                sequence: seq(1),
                manifest: bundle("m1"),
                added: added.to_vec(),
            },
            Event::LeaseEnded { lease: lease(100), cluster: cluster(1), end: LeaseEnd::Committed },
        ]
    );
    let backup = world.head(1).unwrap();
    assert_eq!(backup.needs.iter().copied().collect::<Vec<_>>(), added);
    assert_eq!((backup.parent, backup.base), (seq(0), None));
    // Four bodies of 1000 bytes, each with a trailer of 76 + 244 bytes. Three headers list one DEK
    // each; the wrapped keys list none.
    assert_eq!(backup.stored_bytes_added, 4 * (1_000 + 76 + 244) + 3 * 16);
    assert!(backup.statement.is_none() && backup.is_complete());
    assert!(!world.state.lease_live(&lease(100)));
}

#[test]
fn commit_of_a_delta_inherits_and_drops() {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    world.commit_delta(1);
    let backup = world.head(1).unwrap();
    let mut needs: Vec<BundleId> =
        ["c1", "c2", "c3", "k1", "m1", "m3", "w1"].into_iter().map(bundle).collect();
    needs.sort();
    assert_eq!(backup.needs.iter().copied().collect::<Vec<_>>(), needs);
    assert_eq!((backup.base, backup.parent), (Some(bundle("m1")), seq(2)));
    assert_eq!(backup.dropped, [bundle("m2")]);
    // Backup 2 still needs m2, and all three backups need c1.
    assert_eq!(world.state.bundle(&bundle("m2")).unwrap().backups, 1);
    assert_eq!(world.state.bundle(&bundle("c1")).unwrap().backups, 3);
}

#[test]
fn commit_of_a_repack_drops_everything_old() {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    let lease = world.open(1);
    world.ok(CommitDraft::repack(&world, 1, lease).command());
    let backup = world.head(1).unwrap();
    let mut needs: Vec<BundleId> = ["c3", "k3", "m3", "w3"].into_iter().map(bundle).collect();
    needs.sort();
    assert_eq!(backup.needs.iter().copied().collect::<Vec<_>>(), needs);
    assert_eq!(backup.base, None);
}

#[test]
fn commit_of_an_unchanged_backup_is_a_statement() {
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    world.commit_unchanged(1);
    let (second, third) = (
        world.state.backup(&cluster(1), seq(2)).unwrap().clone(),
        world.state.backup(&cluster(1), seq(3)).unwrap().clone(),
    );
    assert!(third.statement.is_some());
    assert_eq!((third.manifest, third.base), (bundle("m2"), Some(bundle("m1"))));
    assert_eq!(third.needs, second.needs);
    assert_eq!(third.stored_bytes_added, 0);
    assert!(third.added.is_empty() && third.dropped.is_empty());
    // The next delta follows the manifest that is still current.
    world.commit_delta(1);
    assert_eq!(world.head(1).unwrap().dropped, [bundle("m2")]);
}

/// Invariant B1: a backup commits only if every bundle is on a quorum of the voters at that log
/// index.
#[test]
fn invariant_b1_added_bundles_need_quorum() {
    for letter in ['c', 'm', 'k', 'w'] {
        for (holders, have) in [(&[1][..], 1), (&[], 0), (&[1, 7, 8, 9], 1), (&[3], 1)] {
            let (world, mut draft) = first_backup_draft();
            draft.bundle(letter).holders = holders.to_vec();
            let id = draft.bundle(letter).id;
            let expect = Refusal::BundleNotDurable { bundle: id, have, need: 2 };
            assert_eq!(expect.code(), Code::BundleNotDurable);
            check(&world, draft.command(), Err(expect));
        }
        let (mut world, mut draft) = first_backup_draft();
        draft.bundle(letter).holders = vec![1, 3];
        world.ok(draft.command());
    }
}

#[test]
fn invariant_b1_inherited_bundles_need_quorum() {
    // Nodes 2 and 3 lost the first config bundle, so even an unchanged statement cannot depend on
    // it.
    let mut world = CoreTestWorld::with_first_backup();
    for node in [2, 3] {
        world.ok(Command::RecordHolders(RecordHolders {
            node: NodeId::new(node),
            present: vec![],
            absent: vec![bundle("c1")],
            location: LogIndex::new(0),
        }));
    }
    let expect = Refusal::BundleNotDurable { bundle: bundle("c1"), have: 1, need: 2 };
    check(&world, CommitDraft::unchanged(&world, 1).command(), Err(expect.clone()));
    let lease = world.open(1);
    check(&world, CommitDraft::delta(&world, 1, lease).command(), Err(expect));
    // The commit succeeds once one of them is repaired.
    world.ok(Command::RecordHolders(RecordHolders {
        node: NodeId::new(3),
        present: vec![bundle("c1")],
        absent: vec![],
        location: LogIndex::new(0),
    }));
    world.ok(CommitDraft::delta(&world, 1, lease).command());
}

#[test]
fn invariant_b1_quorum_uses_voters_at_log_entry() {
    let (mut world, draft) = first_backup_draft();
    for (voters, need) in [(&[1, 2, 3, 4, 5, 6][..], 4), (&[4, 5, 6], 2), (&[], 1)] {
        world.voters = nodes(voters);
        let refusal = world.refused(draft.command());
        let Refusal::BundleNotDurable { have, need: found, .. } = refusal else {
            panic!("{refusal:?}")
        };
        assert_eq!((have, found), (if need == 4 { 3 } else { 0 }, need));
    }
    world.voters = nodes(&[1, 2, 3, 4, 5]);
    world.ok(draft.command());
}

/// Invariant B4: the key bundle holds every key that encrypts one of the backup's bundles.
#[test]
fn invariant_b4_key_bundle_covers_added_bundles() {
    for letter in ['c', 'm'] {
        let (world, mut draft) = first_backup_draft();
        draft.edit(letter, |header| header.dek_ids = vec![dek(1), dek(2), dek(3)]);
        let expect = Refusal::KeysMissing { key_bundle: bundle("k1"), missing: 2, first: dek(2) };
        assert_eq!(expect.code(), Code::KeyBundleIncomplete);
        check(&world, draft.command(), Err(expect));
        let mut world = world;
        draft.edit('k', |header| header.dek_ids = vec![dek(1), dek(2), dek(3)]);
        world.ok(draft.command());
    }
}

#[test]
fn invariant_b4_key_bundle_covers_inherited_bundles() {
    // The new key bundle omits the DEK of the inherited config bundle and base manifest.
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("k1"), bundle("w1")];
    draft.key_bundle = draft.add(BundleKind::Key);
    draft.wraps = draft.add(BundleKind::Wraps);
    draft.edit('w', |header| header.predecessor = bundle("k2"));
    for letter in ['c', 'm', 'k'] {
        draft.edit(letter, |header| header.dek_ids = vec![dek(2)]);
    }
    let expect = Refusal::KeysMissing { key_bundle: bundle("k2"), missing: 1, first: dek(1) };
    check(&world, draft.command(), Err(expect));
    let mut world = world;
    draft.edit('k', |header| header.dek_ids = vec![dek(1), dek(2)]);
    world.ok(draft.command());
    // The check also applies to an inherited key bundle.
    let lease = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, lease);
    draft.edit('c', |header| header.dek_ids = vec![dek(3)]);
    let expect = Refusal::KeysMissing { key_bundle: bundle("k2"), missing: 1, first: dek(3) };
    check(&world, draft.command(), Err(expect));
}

#[test]
fn invariant_b4_requires_key_bundle_and_wrapped_keys() {
    for (letter, role) in [('k', Role::KeyBundle), ('w', Role::Wraps), ('m', Role::Manifest)] {
        let (world, mut draft) = first_backup_draft();
        draft.remove(letter);
        let id = bundle(&format!("{letter}1"));
        check(&world, draft.command(), Err(Refusal::RoleMissing { role, bundle: id }));
    }
    // Dropping the inherited key bundle, or naming none, is also rejected.
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("k1")];
    let missing = |bundle| Refusal::RoleMissing { role: Role::KeyBundle, bundle };
    assert_eq!(missing(bundle("k1")).code(), Code::KeyBundleIncomplete);
    check(&world, draft.command(), Err(missing(bundle("k1"))));
    let (world, mut draft) = delta_draft();
    draft.key_bundle = BundleId::ZERO;
    check(&world, draft.command(), Err(missing(BundleId::ZERO)));
    // A new key bundle needs new wrapped keys; those of another key bundle are rejected.
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("k1")];
    draft.key_bundle = draft.add(BundleKind::Key);
    let wrong = Refusal::RoleWrong { role: Role::Wraps, bundle: bundle("w1") };
    assert_eq!(wrong.code(), Code::KeyBundleIncomplete);
    check(&world, draft.command(), Err(wrong));
}

/// Invariant E1: of two agent instances, the one with the older epoch cannot commit.
#[test]
fn invariant_e1_an_older_epoch_commits_nothing() {
    let (mut world, draft) = delta_draft();
    let statement = CommitDraft::unchanged(&world, 1);
    world.ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(9) }));
    let expect =
        Refusal::StaleEpoch { cluster: cluster(1), offered: Epoch::new(1), current: Epoch::new(2) };
    assert_eq!(expect.code(), Code::StaleEpoch);
    check(&world, draft.command(), Err(expect.clone()));
    check(&world, statement.command(), Err(expect.clone()));
    check(&world, open_upload(1, Epoch::new(1), lease(9), seq(1)), Err(expect));
    // An epoch that has not been issued yet is also rejected.
    let mut future = CommitDraft::unchanged(&world, 1);
    future.commit.epoch = Epoch::new(3);
    assert!(matches!(world.refused(future.command()), Refusal::StaleEpoch { .. }));
    // The new instance can commit.
    world.commit_delta(1);
    assert_eq!(world.head(1).unwrap().epoch, Epoch::new(2));
}

#[test]
fn invariant_e1_upload_without_epoch_is_rejected() {
    let mut world = CoreTestWorld::new();
    world.ok(crate::scenario::register(2));
    let expect =
        Refusal::StaleEpoch { cluster: cluster(2), offered: Epoch::new(0), current: Epoch::new(0) };
    check(&world, open_upload(2, Epoch::new(0), lease(9), seq(0)), Err(expect));
}

#[test]
fn commit_must_follow_the_head() {
    let (world, draft) = delta_draft();
    for offered in [0, 1, 3, u64::MAX] {
        let mut draft = draft.clone();
        draft.commit.sequence = seq(offered);
        let expect =
            Refusal::StaleHead { cluster: cluster(1), offered: seq(offered), head: seq(1) };
        assert_eq!(expect.code(), Code::StaleHead);
        check(&world, draft.command(), Err(expect));
    }
    let mut draft = draft;
    draft.commit.parent_manifest = bundle("c1");
    let expect = Refusal::ParentManifestDiffers { cluster: cluster(1), head: seq(1) };
    check(&world, draft.command(), Err(expect));
}

#[test]
fn commit_retry_is_idempotent() {
    let (mut world, draft) = delta_draft();
    let outcome = world.ok(draft.command());
    let before = world.state.clone();
    world.now_ms += 5;
    // A retry succeeds even after another instance has taken over, because the commit is already
    // applied.
    world.ok(Command::AcquireEpoch(AcquireEpoch { cluster: cluster(1), instance: instance(9) }));
    let mut without_headers = draft.clone();
    without_headers.bundles.clear();
    for repeat in [&draft, &without_headers] {
        let applied = world.run(repeat.command());
        assert_eq!((applied.outcome, applied.events), (outcome.clone(), vec![]));
    }
    assert_eq!(
        world.state.bundles().collect::<Vec<_>>(),
        before.bundles().collect::<Vec<_>>(),
        "nothing is counted twice"
    );
    // Any other commit with the same sequence number is stale.
    type Change = fn(&mut CommitDraft);
    let changes: [Change; 9] = [
        |d| d.dropped.push(bundle("c1")),
        |d| d.commit.lease = Some(lease(77)),
        |d| d.commit.taken = LogTime::from_millis(1),
        |d| d.commit.items = 8,
        |d| d.commit.logical_bytes = 8,
        |d| d.commit.source_statuses = vec![],
        |d| d.commit.parent_manifest = BundleId::ZERO,
        |d| d.manifest = bundle("c2"),
        |d| d.statement_signer = Some(signing_key(1)),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let mut other = draft.clone();
        change(&mut other);
        let refusal = world.refused(other.command());
        assert!(matches!(refusal, Refusal::StaleEpoch { .. }), "{at}: {refusal:?}");
    }
}

#[test]
fn commit_retry_of_statement_is_idempotent() {
    let mut world = CoreTestWorld::with_first_backup();
    let draft = CommitDraft::unchanged(&world, 1);
    let outcome = world.ok(draft.command());
    assert_eq!(world.ok(draft.command()), outcome);
    let mut later = draft;
    later.commit.taken = LogTime::from_millis(5);
    assert!(matches!(world.refused(later.command()), Refusal::StaleHead { .. }));
}

#[test]
fn commit_needs_the_lease_of_its_upload() {
    let (mut world, draft) = delta_draft();
    world.add_cluster(2);
    let other = world.open(2);
    for (lease_in_commit, expect) in [
        (None, Refusal::LeaseRequired),
        (Some(lease(77)), Refusal::LeaseGone { lease: lease(77) }),
        (Some(other), Refusal::LeaseOfAnother { lease: other }),
    ] {
        let mut draft = draft.clone();
        draft.commit.lease = lease_in_commit;
        check(&world, draft.command(), Err(expect));
    }
    // An unchanged statement needs no lease, but a lease that it names must match.
    let mut statement = CommitDraft::unchanged(&world, 1);
    statement.commit.lease = Some(other);
    check(&world, statement.command(), Err(Refusal::LeaseOfAnother { lease: other }));
    // A commit ends all uploads that were opened against the previous parent.
    let old = draft.commit.lease.unwrap();
    world.commit_unchanged(1);
    let mut late = CommitDraft::delta(&world, 1, old);
    late.commit.lease = Some(old);
    check(&world, late.command(), Err(Refusal::LeaseGone { lease: old }));
    // An expired lease remains valid until a log entry ends it.
    let fresh = lease(55);
    world.ok(open_upload(1, Epoch::new(1), fresh, seq(2)));
    world.now_ms += 48 * crate::scenario::HOUR_MS;
    world.ok(CommitDraft::delta(&world, 1, fresh).command());
}

#[test]
fn commit_of_delta_requires_inherited_full_base() {
    let wrong = |bundle| Refusal::RoleWrong { role: Role::Base, bundle };
    // The base is itself a delta.
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    let lease = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, lease);
    draft.dropped.clear();
    draft.edit('m', |header| header.base = bundle("m2"));
    check(&world, draft.command(), Err(wrong(bundle("m2"))));
    // The base is not a manifest.
    let (world, mut draft) = delta_draft();
    draft.edit('m', |header| header.base = bundle("k1"));
    check(&world, draft.command(), Err(wrong(bundle("k1"))));
    // The base was dropped or is unknown. Any base of a first backup is unknown.
    let missing = |bundle| Refusal::RoleMissing { role: Role::Base, bundle };
    let (world, mut draft) = delta_draft();
    draft.dropped.push(bundle("m1"));
    check(&world, draft.command(), Err(missing(bundle("m1"))));
    let (world, mut draft) = first_backup_draft();
    draft.edit('m', |header| header.base = bundle("nowhere"));
    check(&world, draft.command(), Err(missing(bundle("nowhere"))));
    // The base is added by the same commit.
    let (world, mut draft) = first_backup_draft();
    let twin = draft.add_labelled(BundleKind::Manifest, "twin".to_owned());
    draft.edit('m', |header| header.base = twin);
    check(&world, draft.command(), Err(wrong(twin)));
    // The base belongs to another cluster.
    let (mut world, mut draft) = delta_draft();
    world.add_cluster(2);
    world.commit_first(2);
    draft.edit('m', |header| header.base = bundle("2/m1"));
    check(&world, draft.command(), Err(missing(bundle("2/m1"))));
}

#[test]
fn commit_rejects_wrong_roles_and_surplus_bundles() {
    // The manifest must be a new bundle of the manifest kind.
    for (id, expect) in [
        ("m1", Refusal::RoleWrong { role: Role::Manifest, bundle: bundle("m1") }),
        ("c2", Refusal::RoleWrong { role: Role::Manifest, bundle: bundle("c2") }),
    ] {
        let (world, mut draft) = delta_draft();
        draft.manifest = bundle(id);
        check(&world, draft.command(), Err(expect));
    }
    let (world, mut draft) = delta_draft();
    draft.key_bundle = bundle("w1");
    let expect = Refusal::RoleWrong { role: Role::KeyBundle, bundle: bundle("w1") };
    check(&world, draft.command(), Err(expect));
    let (world, mut draft) = delta_draft();
    draft.wraps = bundle("k1");
    let expect = Refusal::RoleWrong { role: Role::Wraps, bundle: bundle("k1") };
    check(&world, draft.command(), Err(expect));
    // A new key bundle names its predecessor, as wrapped keys do, but cannot replace them.
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("w1")];
    draft.wraps = draft.add(BundleKind::Key);
    let expect = Refusal::RoleWrong { role: Role::Wraps, bundle: bundle("k2") };
    check(&world, draft.command(), Err(expect));
    // The previous delta is no longer needed, so it must be dropped.
    let mut world = CoreTestWorld::with_first_backup();
    world.commit_delta(1);
    let lease = world.open(1);
    let mut draft = CommitDraft::delta(&world, 1, lease);
    draft.dropped.clear();
    check(&world, draft.command(), Err(Refusal::Surplus { bundle: bundle("m2") }));
}

#[test]
fn commit_names_each_bundle_once() {
    let (world, mut draft) = first_backup_draft();
    let twin = draft.bundle('c').clone();
    draft.bundles.insert("twin".to_owned(), twin);
    check(&world, draft.command(), Err(Refusal::BundleRepeated { bundle: bundle("c1") }));
    // A bundle that a backup of any cluster already needs cannot be added again.
    let (mut world, mut draft) = delta_draft();
    draft.bundle('c').id = bundle("c1");
    check(&world, draft.command(), Err(Refusal::BundleRepeated { bundle: bundle("c1") }));
    world.add_cluster(2);
    world.commit_first(2);
    draft.bundle('c').id = bundle("2/c1");
    check(&world, draft.command(), Err(Refusal::BundleRepeated { bundle: bundle("2/c1") }));
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("nowhere")];
    check(
        &world,
        draft.command(),
        Err(Refusal::DroppedUnknown { prefix: BundlePrefix::of(&bundle("nowhere")) }),
    );
    let (world, mut draft) = delta_draft();
    draft.dropped = vec![bundle("c1"), bundle("c1")];
    check(
        &world,
        draft.command(),
        Err(Refusal::DroppedUnknown { prefix: BundlePrefix::of(&bundle("c1")) }),
    );
    let (world, mut draft) = delta_draft();
    draft.bundle('c').holders = vec![1, 2, 2];
    check(&world, draft.command(), Err(Refusal::InvalidField { field: Field::Holders }));
}

#[test]
fn commit_is_bounded() {
    let limit = |limit, have, max| Refusal::LimitReached { limit, have, max };
    let (world, mut draft) = first_backup_draft();
    for n in 0..5 {
        draft.add_labelled(BundleKind::Config, format!("more-{n}"));
    }
    assert!(draft.build().entry_bytes() <= 4096);
    check(&world, draft.command(), Err(limit(Limit::Added, 9, 8)));
    // When headers list many keys, the entry size limit is reached first.
    let (world, mut draft) = first_backup_draft();
    let many: Vec<_> = (1..=96).map(dek).collect();
    for letter in ['c', 'm', 'k'] {
        let deks = many.clone();
        draft.edit(letter, |header| header.dek_ids = deks);
    }
    let bytes = draft.build().entry_bytes();
    assert!(bytes > 4096);
    check(&world, draft.command(), Err(limit(Limit::CommitBytes, bytes, 4096)));
    assert_eq!(limit(Limit::CommitBytes, bytes, 4096).code(), Code::TooLarge);
    let (world, mut draft) = first_backup_draft();
    draft.bundle('c').holders = (1..=17).collect();
    check(&world, draft.command(), Err(limit(Limit::Holders, 17, 16)));
    let (world, mut draft) = delta_draft();
    draft.dropped = (0..133).map(|n| bundle(&format!("x{n}"))).collect();
    check(&world, draft.command(), Err(limit(Limit::Dropped, 133, 132)));
}

#[test]
fn commit_needs_at_most_128_config_bundles() {
    let mut world = CoreTestWorld::with_first_backup();
    // Each delta adds four config bundles: 1 + 31 × 4 = 125. Three more fit, and the fourth exceeds
    // the limit.
    for backup in 2..=33_u64 {
        let id = lease(u8::try_from(backup).unwrap());
        world.ok(open_upload(1, Epoch::new(1), id, seq(backup - 1)));
        let mut draft = CommitDraft::delta(&world, 1, id);
        for n in 0..3 {
            draft.add_labelled(BundleKind::Config, format!("c{backup}-{n}"));
        }
        if backup == 33 {
            let expect = Refusal::LimitReached { limit: Limit::ConfigBundles, have: 129, max: 128 };
            assert_eq!(world.refused(draft.command()), expect);
            draft.bundles.remove("c33-0");
        }
        world.ok(draft.command());
    }
    assert_eq!(world.head(1).unwrap().needs.len(), 128 + 4);
}

#[test]
fn source_statuses_are_validated_and_sorted_by_source() {
    let invalid = Refusal::InvalidField { field: Field::SourceStatuses };
    let with = |source: &str, state| SourceStatus { source: source.to_owned(), state };
    let long = "x".repeat(201);
    for source_statuses in [
        vec![complete("vault"), incomplete("vault")],
        vec![complete("")],
        vec![complete("Vault")],
        vec![complete("a-source-with-a-name-of-33-letter")],
        vec![with("vault", Completeness::Failed { reason: long })],
    ] {
        let (world, mut draft) = first_backup_draft();
        draft.commit.source_statuses = source_statuses;
        check(&world, draft.command(), Err(invalid.clone()));
    }
    let (world, mut draft) = first_backup_draft();
    draft.commit.source_statuses = (0..17).map(|n| complete(&format!("s{n}"))).collect();
    let expect = Refusal::LimitReached { limit: Limit::SourceStatuses, have: 17, max: 16 };
    check(&world, draft.command(), Err(expect));
    let (mut world, mut draft) = first_backup_draft();
    draft.commit.source_statuses = vec![complete("vault"), complete("consul")];
    world.ok(draft.command());
    assert_eq!(world.head(1).unwrap().source_statuses, [complete("consul"), complete("vault")]);
}
