//! Tests for key management in the replicated state: recovery key rotation, replacement of wrapped
//! keys, lineages, rotation orders and share attestations.

use coordinator_core::{
    ATTESTATION_VALIDITY_MS, AddedBundle, ApproveLineage, AttestShare, BeginLineage, Command,
    CommitContent, Completeness, FindingScope, HeaderField, KeyOrders, KeysCommand, KeysProblem,
    OrderKeys, Outcome, PerformChange, RaiseLevel, RecordKeys, RecoveryPublicKey, Refusal,
    ReplaceWraps, RotateRecovery, SnapshotRow, State, codec,
};
use ed25519_dalek::{Signer, SigningKey};
use proto_types::{
    BundleFormat, BundleId, BundleKind, Code, Epoch, LeaseId, Level, LineageStatement, LogIndex,
    LogTime, RecoverySuccession, Severity,
};

use crate::backups::bucket::{record_snapshot, snapshot};
use crate::scenario::{
    CommitDraft, CoreTestWorld, FLEET, bundle, check, cluster, lease, nodes, public_key, seq,
    signing_key,
};

/// Returns a recovery public key and its matching signing key.
pub(crate) fn recovery(n: u8) -> (RecoveryPublicKey, SigningKey) {
    let key = SigningKey::from_bytes(&[n; 32]);
    (RecoveryPublicKey { hpke: [n; 32], signing: key.verifying_key().to_bytes() }, key)
}

/// Returns a world with two backups. The first adds `k1` and `w1`, and the second inherits them.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::empty();
    world.ok(Command::InitFleet(coordinator_core::InitFleet {
        fleet: FLEET,
        name: "home".to_owned(),
        recovery: recovery(1).0,
    }));
    world.add_cluster(1);
    let id = world.open(1);
    let mut draft = CommitDraft::first(&world, 1, id);
    for letter in ['k', 'w'] {
        draft.edit(letter, |header| header.recovery_key = recovery(1).0.fingerprint());
    }
    world.ok(draft.command());
    world.commit_delta(1);
    world
}

fn keys(command: KeysCommand) -> Command {
    Command::Keys(Box::new(command))
}

pub(crate) fn rotate(from: u8, to: u8) -> Command {
    let (former, key) = recovery(from);
    let (successor, _) = recovery(to);
    let statement = RecoverySuccession {
        fleet: FLEET,
        former: former.fingerprint(),
        hpke: successor.hpke,
        signing: successor.signing,
    };
    let signature = key.sign(&statement.signing_input()).to_bytes();
    keys(KeysCommand::RotateRecovery(RotateRecovery {
        successor,
        signature,
        sealed_root_key: Vec::new(),
    }))
}

/// Returns new wrapped keys for `key_bundle`, encrypted to recovery key `to`, as the bundle
/// `label`.
fn wraps(
    world: &CoreTestWorld,
    id: LeaseId,
    key_bundle: BundleId,
    to: u8,
    label: &str,
) -> AddedBundle {
    edited_wraps(world, id, key_bundle, label, |header| {
        header.recovery_key = recovery(to).0.fingerprint();
    })
}

pub(crate) fn edited_wraps(
    world: &CoreTestWorld,
    id: LeaseId,
    key_bundle: BundleId,
    label: &str,
    edit: impl FnOnce(&mut proto_types::ClearHeader),
) -> AddedBundle {
    let mut draft = CommitDraft::unchanged(world, 1);
    draft.statement_signer = None;
    draft.commit.lease = Some(id);
    draft.key_bundle = key_bundle;
    draft.commit.sequence = seq(1);
    draft.add_labelled(BundleKind::Wraps, label.to_owned());
    edit(&mut draft.bundles.get_mut(label).unwrap().header);
    let CommitContent::Changed(mut content) = draft.build().content else { unreachable!() };
    content.added.remove(0)
}

pub(crate) fn replace(id: LeaseId, key_bundle: BundleId, wraps: AddedBundle) -> Command {
    let cluster = cluster(1);
    keys(KeysCommand::ReplaceWraps(Box::new(ReplaceWraps {
        cluster,
        key_bundle,
        lease: id,
        wraps,
    })))
}

fn refused(problem: KeysProblem) -> Refusal {
    Refusal::KeysRefused { problem }
}

/// Asserts that the state, including each backup's required bundles, survives an encoding round
/// trip.
fn assert_round_trip(world: &CoreTestWorld) {
    let mut bytes = Vec::new();
    codec::write_state(&world.state, &mut bytes).unwrap();
    assert!(codec::read_state(&mut &bytes[..]).unwrap() == world.state);
}

#[test]
fn invariant_k3_recovery_key_must_sign_its_successor() {
    let world = world();
    check(&world, rotate(1, 2), Ok(Outcome::RecoveryRotated { generation: 1 }));
    // A coordinator offers a successor signed with its own key.
    check(&world, rotate(2, 3), Err(refused(KeysProblem::NotSignedByFormer)));
    assert_eq!(refused(KeysProblem::NotSignedByFormer).code(), Code::BadSignature);
    // The signature covers a different successor.
    let Command::Keys(command) = rotate(1, 2) else { unreachable!() };
    let KeysCommand::RotateRecovery(mut command) = *command else { unreachable!() };
    command.successor = recovery(3).0;
    let forged = keys(KeysCommand::RotateRecovery(command));
    check(&world, forged, Err(refused(KeysProblem::NotSignedByFormer)));

    let mut rotated = world;
    rotated.ok(rotate(1, 2));
    assert_eq!(rotated.state.fleet().unwrap().recovery, recovery(2).0);
    check(&rotated, rotate(1, 2), Ok(Outcome::RecoveryRotated { generation: 1 }));
    check(&rotated, rotate(2, 3), Err(refused(KeysProblem::RotationUnderWay)));
    assert_round_trip(&rotated);
}

#[test]
fn key_rotation_finishes_after_all_keys_are_rewrapped() {
    let mut world = world();
    // Finishing is a no-op when no rotation is in progress.
    check(&world, keys(KeysCommand::FinishRotation), Ok(Outcome::KeysNoted { new: false }));
    assert_eq!(world.state.outdated_wraps().count(), 0);
    world.ok(rotate(1, 2));
    assert_eq!(world.state.key_bundles_to_rewrap(&cluster(1)), [(bundle("k1"), seq(1))]);
    check(&world, keys(KeysCommand::FinishRotation), Err(refused(KeysProblem::WrapsLeft)));

    // An agent that does not know the new key yet can still use the old one, but then has more key
    // bundles to rewrap.
    let id = world.open(1);
    let mut late = CommitDraft::repack(&world, 1, id);
    for letter in ['k', 'w'] {
        late.edit(letter, |header| header.recovery_key = recovery(1).0.fingerprint());
    }
    let mut other = world.clone();
    other.ok(late.command());
    let pending = [(bundle("k1"), seq(1)), (bundle("k3"), seq(3))];
    assert_eq!(other.state.key_bundles_to_rewrap(&cluster(1)), pending);

    let added = wraps(&world, id, bundle("k1"), 2, "w1-new");
    // A replacement encrypted to the old key is rejected.
    let old = wraps(&world, id, bundle("k1"), 1, "w1-old");
    let mismatch =
        Refusal::HeaderMismatch { bundle: bundle("w1-old"), field: HeaderField::RecoveryKey };
    check(&world, replace(id, bundle("k1"), old), Err(mismatch));
    let of_other =
        Refusal::HeaderMismatch { bundle: bundle("w1-new"), field: HeaderField::Predecessor };
    let command = replace(id, bundle("k9"), added.clone());
    check(&world, command, Err(refused(KeysProblem::WrapsUnknown)));
    let elsewhere = wraps(&world, id, bundle("k9"), 2, "w1-new");
    check(&world, replace(id, bundle("k1"), elsewhere), Err(of_other));
    // A read lease still refers to the old bundle ID.
    let mut read = world.clone();
    read.open_read(1, lease(77), 1);
    let command = replace(id, bundle("k1"), added.clone());
    check(&read, command.clone(), Err(refused(KeysProblem::WrapsInUse)));
    // A bundle on one of three nodes is not durable (B1).
    let few = AddedBundle { holders: nodes(&[1]).into_iter().collect(), ..added.clone() };
    let not_durable = Refusal::BundleNotDurable { bundle: bundle("w1-new"), have: 1, need: 2 };
    check(&world, replace(id, bundle("k1"), few), Err(not_durable));

    world.ok(command.clone());
    for sequence in [1, 2] {
        let backup = world.state.backup(&cluster(1), seq(sequence)).unwrap();
        assert_eq!((backup.key_bundle, backup.wraps), (bundle("k1"), bundle("w1-new")));
        assert!(backup.needs.contains(&bundle("w1-new")) && !backup.needs.contains(&bundle("w1")));
    }
    assert_eq!(world.state.bundle(&bundle("w1-new")).unwrap().backups, 2);
    assert!(world.state.bundle(&bundle("w1")).is_none(), "nothing needs the old file");
    assert!(world.state.upload(&id).is_none());
    check(&world, command, Ok(Outcome::KeysNoted { new: false }));
    assert_round_trip(&world);
    assert_eq!(world.state.outdated_wraps().count(), 0);
    assert!(world.state.is_rotating());
    world.ok(keys(KeysCommand::FinishRotation));
    assert!(!world.state.is_rotating());
    // The old key is rejected from now on.
    let id = world.open(1);
    let mut late = CommitDraft::repack(&world, 1, id);
    for letter in ['k', 'w'] {
        late.edit(letter, |header| header.recovery_key = recovery(1).0.fingerprint());
    }
    assert_eq!(world.refused(late.command()).code(), Code::WrongKey);
    for letter in ['k', 'w'] {
        late.edit(letter, |header| header.recovery_key = recovery(2).0.fingerprint());
    }
    world.ok(late.command());
    assert_round_trip(&world);
    check(&world, rotate(2, 3), Ok(Outcome::RecoveryRotated { generation: 2 }));
}

/// Returns a world at `level` that has a manual snapshot, and has since rotated its recovery key.
fn rotated_after_snapshot(level: u16) -> CoreTestWorld {
    let mut world = world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
    world.ok(Command::RecordManualSnapshot(LogIndex::new(world.index)));
    world.ok(rotate(1, 2));
    let id = world.open(1);
    let added = wraps(&world, id, bundle("k1"), 2, "w1-new");
    world.ok(replace(id, bundle("k1"), added));
    world.ok(keys(KeysCommand::FinishRotation));
    world
}

/// Returns whether the replaced wrapped keys are kept, and whether the previous key is needed.
fn snapshot_needs(state: &State, has_schedule: bool) -> (bool, bool) {
    let former = state.former_recovery_keys().next().unwrap();
    (state.is_needed(&bundle("w1")), state.snapshot_needs_key(former, has_schedule))
}

#[test]
fn replaced_keys_stay_until_a_newer_snapshot() {
    assert_eq!(snapshot_needs(&rotated_after_snapshot(8).state, false), (false, false));
    let mut world = rotated_after_snapshot(9);
    assert_eq!(snapshot_needs(&world.state, false), (true, true));
    assert_round_trip(&world);
    let scheduled = |due, index| {
        record_snapshot(SnapshotRow { index: LogIndex::new(index), ..snapshot(due, "") })
    };
    // A snapshot that began before the replacement releases nothing.
    world.ok(scheduled(1, 1));
    assert_eq!(snapshot_needs(&world.state, true), (true, true));

    let mut manual = world.clone();
    manual.ok(Command::RecordManualSnapshot(LogIndex::new(manual.index)));
    assert_eq!(snapshot_needs(&manual.state, false), (false, false));
    assert_eq!(snapshot_needs(&manual.state, true), (false, true), "the schedule must follow");
    world.ok(scheduled(2, world.index));
    assert_eq!(snapshot_needs(&world.state, true), (false, false));
}

#[test]
fn cluster_deletion_releases_replaced_keys() {
    let mut world = rotated_after_snapshot(9);
    let change_id = crate::retention::erasure::make_deletion_due(&mut world);
    world.ok(Command::PerformChange(PerformChange { change_id }));
    assert!(!world.state.is_needed(&bundle("w1")));
}

/// Covers backups whose wrapped keys an earlier commit replaced, and backups that dropped the key
/// bundle.
#[test]
fn key_rotation_preserves_required_bundles() {
    let mut world = world();
    let id = world.open(1);
    let mut alone = CommitDraft::delta(&world, 1, id);
    alone.dropped.push(bundle("w1"));
    alone.wraps = alone.add(BundleKind::Wraps);
    alone.edit('w', |header| header.recovery_key = recovery(1).0.fingerprint());
    world.ok(alone.command());
    let id = world.open(1);
    let mut repack = CommitDraft::repack(&world, 1, id);
    for letter in ['k', 'w'] {
        repack.edit(letter, |header| header.recovery_key = recovery(1).0.fingerprint());
    }
    world.ok(repack.command());
    world.commit_delta(1);
    world.ok(rotate(1, 2));
    let id = world.open(1);
    let added = wraps(&world, id, bundle("k1"), 2, "w1-new");
    world.ok(replace(id, bundle("k1"), added));
    assert_round_trip(&world);
    for sequence in [1, 2, 3] {
        let backup = world.state.backup(&cluster(1), seq(sequence)).unwrap();
        assert_eq!(backup.wraps, bundle("w1-new"));
    }
    assert_eq!(world.state.bundle(&bundle("w1-new")).unwrap().backups, 3);
    assert_eq!(world.state.key_bundles_to_rewrap(&cluster(1)), [(bundle("k4"), seq(4))]);
    // The next commit builds on the updated backups.
    world.commit_delta(1);
    assert_round_trip(&world);
}

pub(crate) fn begin(world: &CoreTestWorld, n: u8, lineage: u32, key: &SigningKey) -> Command {
    let statement = LineageStatement {
        fleet: FLEET,
        cluster: cluster(n),
        lineage,
        signing_key: public_key(key),
    };
    keys(KeysCommand::BeginLineage(BeginLineage {
        cluster: cluster(n),
        epoch: world.epoch(n),
        lineage,
        signing_key: public_key(key),
        signature: key.sign(&statement.signing_input()).to_bytes(),
    }))
}

/// Returns a draft for the next backup of cluster 1 in `lineage`, with all bundles new and signed
/// by `key`.
fn lineage_draft(
    world: &CoreTestWorld,
    id: LeaseId,
    lineage: u32,
    key: &SigningKey,
) -> CommitDraft {
    let mut draft = CommitDraft::repack(world, 1, id);
    for letter in ['c', 'm', 'k', 'w'] {
        draft.edit(letter, |header| {
            header.lineage = lineage;
            header.signer = public_key(key);
            if header.recovery_key != proto_types::KeyFingerprint::ZERO {
                header.recovery_key = recovery(1).0.fingerprint();
            }
        });
        draft.bundle(letter).signer = key.clone();
    }
    draft
}

#[test]
fn a_lost_kek_starts_lineage_with_same_signer() {
    let mut world = world();
    let ours = signing_key(1);
    let begun = Ok(Outcome::LineageBegun { lineage: 1, approved: true });
    check(&world, begin(&world, 1, 1, &ours), begun.clone());
    check(&world, begin(&world, 1, 2, &ours), Err(refused(KeysProblem::LineageNotNext)));
    let id = world.open(1);
    world.ok(begin(&world, 1, 1, &ours));
    check(&world, begin(&world, 1, 1, &ours), begun);
    assert!(world.state.upload(&id).is_none(), "an earlier upload cannot be committed");
    let id = world.open(1);
    let draft = lineage_draft(&world, id, 1, &ours);
    world.ok(draft.command());
    let (old, new) = (world.state.backup(&cluster(1), seq(2)).unwrap(), world.head(1).unwrap());
    assert_eq!((old.lineage, new.lineage), (0, 1));
    assert!(new.is_complete());
    assert_round_trip(&world);
}

#[test]
fn invariant_b6_each_lost_key_holds_the_previous_lineage() {
    for (level, expected) in [(8, vec![]), (9, vec![seq(2), seq(3)])] {
        let (mut world, ours) = (world(), signing_key(1));
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        for lineage in [1, 2] {
            world.ok(begin(&world, 1, lineage, &ours));
            let id = world.open(1);
            world.ok(lineage_draft(&world, id, lineage, &ours).command());
        }
        let key = coordinator_core::FindingKey {
            scope: FindingScope::Cluster(cluster(1)),
            kind: "key-lineage-begun".to_owned(),
            subject: String::new(),
            loss: 0,
        };
        let clear = Command::ClearFinding(coordinator_core::ClearFinding { key });
        let agent = coordinator_core::Actor::Agent(cluster(1));
        crate::retention::pruning::run_as(&mut world, agent, clear.clone());
        let held: Vec<_> = world.state.finding_holds(&cluster(1)).map(|hold| hold.0).collect();
        assert_eq!(held, expected, "level {level}");
        crate::retention::pruning::admin(&mut world, "ann", clear);
        assert_eq!(world.state.finding_holds(&cluster(1)).count(), 0);
    }
}

#[test]
fn approval_lowers_the_lineage_finding_but_keeps_its_hold() {
    let (mut world, new) = (world(), signing_key(9));
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(9) }));
    world.ok(begin(&world, 1, 1, &new));
    let severities = |world: &CoreTestWorld| -> Vec<Severity> {
        let findings = world.state.findings_of(FindingScope::Cluster(cluster(1)));
        findings.map(|(_, finding)| finding.severity).collect()
    };
    assert_eq!(severities(&world), [Severity::Critical; 2]);
    let approve = ApproveLineage { cluster: cluster(1), signing_key: public_key(&new) };
    world.ok(keys(KeysCommand::ApproveLineage(approve)));
    assert_eq!(severities(&world), [Severity::Info]);
    let held: Vec<_> = world.state.finding_holds(&cluster(1)).map(|hold| hold.0).collect();
    assert_eq!(held, [seq(2)]);
}

#[test]
fn invariant_k3_unapproved_signing_key_makes_backups_incomplete() {
    let mut world = world();
    let new = signing_key(9);
    // The agent's certificate alone is not enough: the caller must hold the signing key that it
    // names.
    let Command::Keys(command) = begin(&world, 1, 1, &new) else { unreachable!() };
    let KeysCommand::BeginLineage(mut command) = *command else { unreachable!() };
    command.signing_key = public_key(&signing_key(8));
    let forged = keys(KeysCommand::BeginLineage(command.clone()));
    check(&world, forged, Err(refused(KeysProblem::LineageNotSigned)));
    let mut stale = command;
    stale.epoch = Epoch::new(99);
    assert_eq!(
        world.clone().refused(keys(KeysCommand::BeginLineage(stale))).code(),
        Code::StaleEpoch
    );

    world.ok(begin(&world, 1, 1, &new));
    let raised = |world: &CoreTestWorld| {
        world
            .state
            .findings_of(FindingScope::Cluster(cluster(1)))
            .any(|(key, _)| key.kind == "key-lineage-unapproved")
    };
    assert!(raised(&world));
    world.assert_frozen(
        "key-lineage-unapproved",
        Severity::Critical,
        "compare the fingerprint with what `strongroom agent keys` prints on the cluster, then `strongroom cluster \
         approve-lineage`; if nobody lost a key, revoke the agent",
    );
    let id = world.open(1);
    let command = lineage_draft(&world, id, 1, &new).command();
    let first = world.ok(command.clone());
    assert_eq!(world.ok(command), first, "a repeat answers the same");
    let incomplete = Completeness::Incomplete {
        reason: "signed by a new key that no operator has approved".to_owned(),
    };
    assert_eq!(world.head(1).unwrap().source_statuses[0].state, incomplete);
    assert_eq!(world.state.newest_complete_backup(&cluster(1)).unwrap().sequence, seq(2));
    assert_round_trip(&world);

    let approve = |key: &SigningKey| {
        let signing_key = public_key(key);
        keys(KeysCommand::ApproveLineage(ApproveLineage { cluster: cluster(1), signing_key }))
    };
    let other = approve(&signing_key(1));
    check(&world, other, Err(refused(KeysProblem::OtherSigningKey)));
    world.ok(approve(&new));
    assert!(!raised(&world));
    check(&world, approve(&new), Ok(Outcome::KeysNoted { new: false }));
    let id = world.open(1);
    let draft = lineage_draft(&world, id, 1, &new);
    world.ok(draft.command());
    assert!(world.head(1).unwrap().is_complete());
    let before = world.state.backup(&cluster(1), seq(3)).unwrap();
    assert!(!before.is_complete(), "an incomplete backup stays incomplete");
    assert_eq!(world.state.lineage_of(&cluster(1)).unwrap().former, [public_key(&signing_key(1))]);
    assert_round_trip(&world);
}

/// Each feature level keeps its original behavior, so that coordinators of different versions do
/// not diverge.
#[test]
fn invariant_k3_replaced_signing_key_needs_new_approval() {
    for (level, comes_back) in [(3, true), (4, false)] {
        let mut world = world();
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        let (old, new) = (signing_key(1), signing_key(9));
        let approved = |lineage, approved| Ok(Outcome::LineageBegun { lineage, approved });
        // The old key stays valid for the cluster until a user approves its replacement.
        world.ok(begin(&world, 1, 1, &new));
        check(&world, begin(&world, 1, 2, &old), approved(2, true));
        world.ok(begin(&world, 1, 2, &old));
        world.ok(begin(&world, 1, 3, &new));
        let signing_key = public_key(&new);
        let approve = ApproveLineage { cluster: cluster(1), signing_key };
        world.ok(keys(KeysCommand::ApproveLineage(approve)));
        check(&world, begin(&world, 1, 4, &old), approved(4, comes_back));
    }
}

#[test]
fn orders_for_key_rotation_persist_until_fulfilled() {
    let mut world = world();
    let order =
        |kek, dek| keys(KeysCommand::OrderKeys(OrderKeys { cluster: cluster(1), kek, dek }));
    let record = |world: &CoreTestWorld, kek, dek| {
        let epoch = world.epoch(1);
        keys(KeysCommand::RecordKeys(RecordKeys { cluster: cluster(1), epoch, kek, dek }))
    };
    check(&world, order(true, false), Ok(Outcome::KeysOrdered { kek: 1, dek: 0 }));
    assert_eq!(world.clone().refused(order(false, false)).code(), Code::InvalidArgument);
    world.ok(order(true, false));
    // Repeating an unfulfilled order does not create a new one.
    check(&world, order(true, true), Ok(Outcome::KeysOrdered { kek: 1, dek: 1 }));
    assert_eq!(world.clone().refused(record(&world, 2, 0)).code(), Code::InvalidArgument);
    check(&world, record(&world, 1, 0), Ok(Outcome::KeysNoted { new: true }));
    world.ok(record(&world, 1, 0));
    world.ok(order(true, false));
    let expect = KeyOrders { kek: 2, kek_done: 1, dek: 0, dek_done: 0 };
    assert_eq!(world.state.key_orders(&cluster(1)), expect);
    assert_round_trip(&world);
}

pub(crate) fn attest(index: u8) -> AttestShare {
    AttestShare { set: [5; 5], key: recovery(1).0.fingerprint(), index, threshold: 3, total: 5 }
}

#[test]
fn holders_must_attest_shares_every_180_days() {
    let mut world = world();
    let show = |share| keys(KeysCommand::AttestShare(share));
    let day = ATTESTATION_VALIDITY_MS / 180;
    let made = world.state.fleet().unwrap().created;
    let overdue = |world: &CoreTestWorld, days: u64| {
        world.state.attestation_summary(made.plus_millis(days * day)).is_overdue
    };
    assert!(!overdue(&world, 179), "a new fleet has time");
    assert!(overdue(&world, 180));
    for bad in [
        AttestShare { index: 0, ..attest(1) },
        AttestShare { index: 6, ..attest(1) },
        AttestShare { threshold: 1, ..attest(1) },
        AttestShare { threshold: 6, ..attest(1) },
        AttestShare { total: 65, ..attest(1) },
    ] {
        assert_eq!(world.clone().refused(show(bad)).code(), Code::InvalidArgument, "{bad:?}");
    }
    let other = AttestShare { key: recovery(2).0.fingerprint(), ..attest(1) };
    check(&world, show(other), Err(refused(KeysProblem::OtherRecoveryKey)));
    world.now_ms += 100 * day;
    world.ok(show(attest(1)));
    world.ok(show(attest(2)));
    let lies = AttestShare { threshold: 2, ..attest(3) };
    assert_eq!(world.clone().refused(show(lies)).code(), Code::InvalidArgument);
    assert!(overdue(&world, 180), "two of three");
    world.ok(show(attest(2)));
    assert!(overdue(&world, 180), "one holder twice is one");
    world.now_ms += 50 * day;
    world.ok(show(attest(4)));
    assert!(!overdue(&world, 180));
    assert!(!overdue(&world, 279));
    assert!(overdue(&world, 280), "the first two are too long ago");
    let found = world.state.attestation_summary(LogTime::from_millis(world.now_ms));
    assert_eq!((found.holders, found.threshold), (3, 3));
    assert_round_trip(&world);
    // Attestations of the previous key's shares do not apply to the new key.
    world.ok(rotate(1, 2));
    assert_eq!(world.state.attestations().count(), 0);
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let world = world();
    let order = OrderKeys { cluster: cluster(1), kek: true, dek: false };
    let record = RecordKeys { cluster: cluster(1), epoch: Epoch::new(1), kek: 2, dek: 3 };
    let signing_key = public_key(&signing_key(9));
    let approve = ApproveLineage { cluster: cluster(1), signing_key };
    vec![
        ("keys-rotate_recovery", rotate(1, 2)),
        (
            "keys-replace_wraps",
            replace(lease(9), bundle("k1"), wraps(&world, lease(9), bundle("k1"), 2, "w1-new")),
        ),
        ("keys-finish_rotation", keys(KeysCommand::FinishRotation)),
        ("keys-begin_lineage", begin(&world, 1, 1, &crate::scenario::signing_key(9))),
        ("keys-approve_lineage", keys(KeysCommand::ApproveLineage(approve))),
        ("keys-order_keys", keys(KeysCommand::OrderKeys(order))),
        ("keys-record_keys", keys(KeysCommand::RecordKeys(record))),
        ("keys-attest_share", keys(KeysCommand::AttestShare(attest(3)))),
    ]
}

/// Returns a state with every kind of key-related row.
pub(crate) fn state() -> coordinator_core::State {
    let mut world = world();
    world.ok(rotate(1, 2));
    let id = world.open(1);
    let added = wraps(&world, id, bundle("k1"), 2, "w1-new");
    world.ok(replace(id, bundle("k1"), added));
    world.ok(keys(KeysCommand::FinishRotation));
    let share = AttestShare { key: recovery(2).0.fingerprint(), ..attest(3) };
    world.ok(keys(KeysCommand::AttestShare(share)));
    world.ok(begin(&world, 1, 1, &signing_key(9)));
    let order = OrderKeys { cluster: cluster(1), kek: true, dek: true };
    world.ok(keys(KeysCommand::OrderKeys(order)));
    let id = world.open(1);
    let mut draft = lineage_draft(&world, id, 1, &signing_key(9));
    for letter in ['k', 'w'] {
        draft.edit(letter, |header| header.recovery_key = recovery(2).0.fingerprint());
    }
    world.ok(draft.command());
    world.state
}

/// Also covers a replacement outside a rotation, for a key bundle of an earlier lineage and signer.
#[test]
fn wrapped_keys_with_reader_record_need_level_8() {
    let mut world = world();
    let new_key = signing_key(9);
    world.ok(begin(&world, 1, 1, &new_key));
    world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(7) }));
    let id = world.open(1);
    let with_reader_record = |header: &mut proto_types::ClearHeader| {
        (header.format, header.blob_count, header.body_bytes) = (BundleFormat::V4, 3, 4 << 20);
        header.recovery_key = recovery(1).0.fingerprint();
    };
    let added = edited_wraps(&world, id, bundle("k1"), "w1-new", with_reader_record);
    let mut draft = lineage_draft(&world, id, 1, &new_key);
    draft.edit('w', with_reader_record);
    for command in [replace(id, bundle("k1"), added), draft.command()] {
        let mut world = world.clone();
        assert_eq!(world.refused(command.clone()).code(), Code::UnsupportedVersion);
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(8) }));
        world.ok(command);
        assert_round_trip(&world);
    }
}
