//! Property tests that apply random valid and invalid commands to a fleet of two clusters.
//!
//! After each command, a separate function checks each invariant using only the state's rows.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{
    AcquireEpoch, Actor, AnnounceObject, ApplyResult, AuditSender, BundleLocation, ClearFinding,
    Command, EndReadLease, EndUpload, Event, ExpireLeases, ExpireSessions, FindingKey,
    FindingScope, LogContext, Outcome, RETENTION_LEVEL, RaiseFinding, RaiseLevel, RecordHolders,
    RecordObjects, RemoveBackups, RenewLease, Request, RetentionRule, SequenceRange,
    SetBundleLocation, State, TaskKind, TaskRef, UploadEnd, apply, codec, majority,
};
use proptest::prelude::{
    Just, ProptestConfig, Strategy, any, prop, prop_assert, prop_oneof, proptest,
};
use proptest::strategy::ValueTree;
use proto_types::{
    BundleId, BundleKind, DekId, DrillDepth, LeaseId, Level, LogIndex, LogTime, NodeId, Severity,
};

use crate::clusters::drills::{drill, signed};
use crate::clusters::tasks::{agent_at, requested, schedules, task_of, update};
use crate::levels::MANAGEMENT_LEVEL;
use crate::retention::pruning::{everywhere, set};
use crate::scenario::{
    CommitDraft, CoreTestWorld, HOUR_MS, cluster, dek, instance, lease, open_read, open_upload,
    seq, session,
};

/// One random step. Indexes are taken modulo the number of available choices.
#[derive(Debug, Clone)]
enum RandomAction {
    Acquire { n: u8, who: u8 },
    Open { n: u8, lease: u8, ahead: bool },
    Commit { n: u8, lease: u8, repack: bool, spoil: u8 },
    Unchanged { n: u8, spoil: u8 },
    EndUpload { lease: u8 },
    Renew { lease: u8 },
    OpenRead { n: u8, lease: u8, sequence: u8 },
    EndRead { lease: u8 },
    ExpireLeases,
    ExpireSessions,
    Record { node: u8, present: u32, absent: u32 },
    Raise { n: u8, subject: u8 },
    Clear { n: u8, subject: u8 },
    Voters { count: u8 },
    Wait { ms: u64 },
    ClockBack { ms: u64 },
    Location { bucket: bool },
    Settle,
    Announce { n: u8, lease: u8, which: u8 },
    Objects { present: u32, absent: u32, gone: bool },
    Remove { n: u8, first: u8, more: u8 },
    Task { n: u8, step: u8 },
}

fn action() -> impl Strategy<Value = RandomAction> {
    let n = 1..=2_u8;
    let id = 0..6_u8;
    prop_oneof![
        1 => any::<bool>().prop_map(|bucket| RandomAction::Location { bucket }),
        1 => Just(RandomAction::Settle),
        8 => (n.clone(), 0..12_u8).prop_map(|(n, step)| RandomAction::Task { n, step }),
        5 => (n.clone(), 0..3_u8, 0..6_u8).prop_map(|(n, first, more)| RandomAction::Remove { n, first, more }),
        8 => (n.clone(), id.clone(), 0..4_u8)
            .prop_map(|(n, lease, which)| RandomAction::Announce { n, lease, which }),
        2 => (any::<u32>(), prop_oneof![3 => Just(0), 1 => any::<u32>()], any::<bool>())
            .prop_map(|(present, absent, gone)| RandomAction::Objects { present, absent, gone }),
        1 => (n.clone(), 0..3_u8).prop_map(|(n, who)| RandomAction::Acquire { n, who }),
        9 => (n.clone(), id.clone(), prop::bool::weighted(0.1))
            .prop_map(|(n, lease, ahead)| RandomAction::Open { n, lease, ahead }),
        12 => (n.clone(), id.clone(), prop::bool::weighted(0.2), 0..24_u8)
            .prop_map(|(n, lease, repack, spoil)| RandomAction::Commit { n, lease, repack, spoil }),
        2 => (n.clone(), 0..12_u8).prop_map(|(n, spoil)| RandomAction::Unchanged { n, spoil }),
        1 => id.clone().prop_map(|lease| RandomAction::EndUpload { lease }),
        1 => id.clone().prop_map(|lease| RandomAction::Renew { lease }),
        2 => (n.clone(), id.clone(), 0..6_u8)
            .prop_map(|(n, lease, sequence)| RandomAction::OpenRead { n, lease, sequence }),
        1 => id.prop_map(|lease| RandomAction::EndRead { lease }),
        1 => Just(RandomAction::ExpireLeases),
        1 => Just(RandomAction::ExpireSessions),
        2 => (0..5_u8, any::<u32>(), prop_oneof![3 => Just(0), 1 => any::<u32>()])
            .prop_map(|(node, present, absent)| RandomAction::Record { node, present, absent }),
        1 => (n.clone(), 0..2_u8).prop_map(|(n, subject)| RandomAction::Raise { n, subject }),
        1 => (n, 0..2_u8).prop_map(|(n, subject)| RandomAction::Clear { n, subject }),
        1 => (1..=5_u8).prop_map(|count| RandomAction::Voters { count }),
        2 => (0..2 * HOUR_MS).prop_map(|ms| RandomAction::Wait { ms }),
        1 => (0..HOUR_MS).prop_map(|ms| RandomAction::ClockBack { ms }),
    ]
}

/// Generates an optional session ID and request number.
fn sender() -> impl Strategy<Value = Option<(u8, u8)>> {
    prop_oneof![2 => Just(None), 1 => (1..3_u8, 1..70_u8).prop_map(Some)]
}

/// Returns the command for an action, or `None` if the action only changes the test world.
fn command(world: &mut CoreTestWorld, action: &RandomAction) -> Option<Command> {
    Some(match *action {
        RandomAction::Acquire { n, who } => {
            Command::AcquireEpoch(AcquireEpoch { cluster: cluster(n), instance: instance(who) })
        }
        RandomAction::Open { n, lease: id, ahead } => {
            let head = world.state.cluster(&cluster(n))?.head.sequence;
            let parent = if ahead { head.next() } else { head };
            open_upload(n, world.epoch(n), lease(id), parent)
        }
        RandomAction::Commit { n, lease: id, repack, spoil } => {
            // Prefer the lease of a live upload, so that many commits succeed.
            let of_cluster = cluster(n);
            let live: Vec<LeaseId> =
                world.state.uploads_of(&of_cluster).map(|(id, _)| *id).collect();
            let lease = live.get(usize::from(id) % live.len().max(1)).copied();
            let mut draft = draft(world, n, lease.unwrap_or(self::lease(id)), repack);
            into_bucket(world, lease, &mut draft);
            corrupt_commit(&mut draft, spoil);
            draft.command()
        }
        RandomAction::Unchanged { n, spoil } => {
            let mut draft = CommitDraft::unchanged(world, n);
            match spoil {
                0 => draft.commit.epoch = draft.commit.epoch.next(),
                1 => draft.manifest = crate::scenario::bundle("other"),
                2 => draft.commit.sequence = draft.commit.sequence.next(),
                _ => {}
            }
            draft.command()
        }
        RandomAction::EndUpload { lease: id } => {
            Command::EndUpload(EndUpload { lease: lease(id), reason: UploadEnd::Abandoned })
        }
        RandomAction::Renew { lease: id } => Command::RenewLease(RenewLease { lease: lease(id) }),
        RandomAction::OpenRead { n, lease: id, sequence } => {
            open_read(n, lease(id), sequence.into())
        }
        RandomAction::EndRead { lease: id } => {
            Command::EndReadLease(EndReadLease { lease: lease(id) })
        }
        RandomAction::ExpireLeases => {
            Command::ExpireLeases(ExpireLeases { leases: (0..6).map(lease).collect() })
        }
        RandomAction::ExpireSessions => {
            Command::ExpireSessions(ExpireSessions { sessions: (1..3).map(session).collect() })
        }
        RandomAction::Record { node, present, absent } => {
            let of = |mask: u32| -> Vec<BundleId> {
                let known = world.state.bundles().map(|(id, _)| *id).take(32);
                known.enumerate().filter(|(at, _)| mask >> at & 1 == 1).map(|(_, id)| id).collect()
            };
            Command::RecordHolders(RecordHolders {
                node: NodeId::new(node.into()),
                present: of(present & !absent),
                absent: of(absent),
                location: world.state.location().changed,
            })
        }
        RandomAction::Raise { n, subject } => Command::RaiseFinding(RaiseFinding {
            key: finding_key(n, subject),
            severity: Severity::Warning,
            message: "something".to_owned(),
            remedy: "do something".to_owned(),
            held: Vec::new(),
            loss: None,
        }),
        RandomAction::Clear { n, subject } => {
            Command::ClearFinding(ClearFinding { key: finding_key(n, subject) })
        }
        RandomAction::Voters { count } => {
            world.voters = (1..=u64::from(count)).map(NodeId::new).collect();
            return None;
        }
        RandomAction::Wait { ms } => {
            world.now_ms += ms;
            return None;
        }
        RandomAction::Location { bucket } => {
            let to = if bucket { BundleLocation::Bucket } else { BundleLocation::Disks };
            Command::SetBundleLocation(SetBundleLocation::Begin { to })
        }
        RandomAction::Settle => Command::SetBundleLocation(SetBundleLocation::Settle {
            began: world.state.location().began,
        }),
        RandomAction::Announce { n, lease: id, which } => {
            let of_cluster = cluster(n);
            let live: Vec<LeaseId> =
                world.state.uploads_of(&of_cluster).map(|(id, _)| *id).collect();
            let lease = *live.get(usize::from(id) % live.len().max(1))?;
            let mut draft = draft(world, n, lease, false);
            draft.statement_signer = None;
            let commit = draft.build();
            let coordinator_core::CommitContent::Changed(content) = commit.content else {
                return None;
            };
            let added = content.added.get(usize::from(which) % content.added.len())?;
            Command::AnnounceObject(AnnounceObject { lease, bundle: added.id, bytes: added.bytes })
        }
        RandomAction::Objects { present, absent, gone } => {
            let of = |mask: u32| -> Vec<BundleId> {
                let known = world.state.bundles().map(|(id, _)| *id).take(32);
                known.enumerate().filter(|(at, _)| mask >> at & 1 == 1).map(|(_, id)| id).collect()
            };
            let deleted = world.state.objects_to_delete().take(if gone { 9 } else { 0 });
            Command::RecordObjects(RecordObjects {
                began: world.state.location().began,
                present: of(present & !absent),
                absent: of(absent),
                gone: deleted.collect(),
            })
        }
        RandomAction::Remove { n, first, more } => {
            let runs =
                vec![SequenceRange { first: seq(first.into()), last: seq((first + more).into()) }];
            Command::RemoveBackups(RemoveBackups {
                cluster: cluster(n),
                runs,
                verified: Vec::new(),
            })
        }
        RandomAction::Task { n, step } => task_command(world, n, step),
        RandomAction::ClockBack { ms } => {
            world.now_ms = world.now_ms.saturating_sub(ms);
            return None;
        }
    })
}

/// Returns a command that creates a task, or that refers to the newest one.
fn task_command(world: &CoreTestWorld, n: u8, step: u8) -> Command {
    let task = world.state.tasks().next_back().map_or(LogIndex::new(1), |(id, _)| id);
    match step {
        0 | 1 => Command::CreateTask(task_of(TaskKind::Backup, &[])),
        2 => Command::CreateTask(task_of(TaskKind::Drill, &[n])),
        3..=5 => update(n, world.epoch(n), task, ""),
        6 => update(n, world.epoch(n), task, "busy"),
        7 => Command::CancelTask(TaskRef { task }),
        8 => Command::ExpireTask(TaskRef { task }),
        9 => schedules(&format!("{n} * * * *")),
        10 => {
            let result = drill(
                world,
                n.into(),
                DrillDepth::Validate,
                ["", "damaged"][world.index as usize % 2],
            );
            Command::RecordDrill(Box::new(signed(result, Some(task))))
        }
        _ => requested(world, &[task]).command(),
    }
}

fn draft(world: &CoreTestWorld, n: u8, lease: LeaseId, repack: bool) -> CommitDraft {
    match (world.head(n).is_some(), repack) {
        (false, _) => CommitDraft::first(world, n, lease),
        (true, false) => CommitDraft::delta(world, n, lease),
        (true, true) => CommitDraft::repack(world, n, lease),
    }
}

/// Marks the draft's announced bundles as stored only in the bucket.
fn into_bucket(world: &CoreTestWorld, lease: Option<LeaseId>, draft: &mut CommitDraft) {
    let Some(upload) = lease.and_then(|lease| world.state.upload(&lease)) else { return };
    for bundle in draft.bundles.values_mut() {
        if world.state.is_announced(upload.index, &bundle.id) {
            bundle.in_bucket = true;
            bundle.holders.clear();
        }
    }
}

fn corrupt_commit(draft: &mut CommitDraft, spoil: u8) {
    match spoil {
        0 => draft.bundle('c').holders = vec![1],
        1 => draft.bundle('m').holders = vec![],
        2 => draft.edit('c', |header| header.dek_ids = vec![dek(9)]),
        3 => draft.commit.epoch = draft.commit.epoch.next(),
        4 => draft.commit.sequence = draft.commit.sequence.next(),
        5 => draft.commit.lease = None,
        6 => draft.dropped.push(draft.key_bundle),
        7 => draft.edit('m', |header| header.predecessor = BundleId::ZERO),
        8 => draft.edit('c', |header| header.cluster = cluster(7)),
        9 => draft.bundle('c').signer = crate::scenario::signing_key(66),
        10 => draft.manifest = draft.wraps,
        _ => {}
    }
}

fn finding_key(n: u8, subject: u8) -> FindingKey {
    FindingKey {
        scope: FindingScope::Cluster(cluster(n)),
        kind: "random".to_owned(),
        subject: subject.to_string(),
        loss: 0,
    }
}

/// One applied request, with its result and the states before and after it.
struct AppliedStep<'a> {
    before: &'a State,
    after: &'a State,
    request: &'a Request,
    applied: &'a ApplyResult,
    voters: &'a BTreeSet<NodeId>,
}

impl AppliedStep<'_> {
    fn check(&self) {
        self.log_time_never_decreases();
        self.committed_backups_never_change();
        self.backups_are_a_chain();
        self.bundle_reference_counts_match();
        self.leases_match_events_and_pin_bundles();
        self.only_unused_objects_are_deleted();
        self.refusals_change_nothing();
        self.ended_runs_never_change();
        self.snapshot_round_trips();
        if let Outcome::Committed { cluster, sequence, .. } = self.applied.outcome
            && self.before.cluster(&cluster).is_some_and(|before| before.head.sequence < sequence)
        {
            self.new_backups_are_durable_and_decryptable(cluster, sequence);
        }
    }

    fn log_time_never_decreases(&self) {
        assert!(self.after.log_time() >= self.before.log_time());
        assert!(self.after.log_time() >= self.request.time);
    }

    /// Invariant B3, as far as it concerns the replicated state.
    fn committed_backups_never_change(&self) {
        for n in [1, 2] {
            for backup in self.before.backups(&cluster(n)) {
                match self.after.backup(&cluster(n), backup.sequence) {
                    Some(after) => assert_eq!(after, backup),
                    None => assert!(matches!(self.request.command, Command::RemoveBackups(_))),
                }
            }
        }
    }

    fn backups_are_a_chain(&self) {
        for n in [1, 2] {
            let mut before = (seq(0), LogTime::ZERO, LogIndex::new(0));
            for backup in self.after.backups(&cluster(n)) {
                assert!(backup.parent >= before.0 && backup.sequence == backup.parent.next());
                assert!(backup.committed >= before.1 && backup.index > before.2);
                before = (backup.sequence, backup.committed, backup.index);
            }
            let head = self.after.cluster(&cluster(n)).unwrap().head;
            assert_eq!(head.sequence, before.0);
        }
    }

    fn bundle_reference_counts_match(&self) {
        let mut count: BTreeMap<BundleId, u64> = BTreeMap::new();
        for n in [1, 2] {
            for backup in self.after.backups(&cluster(n)) {
                for bundle in &backup.needs {
                    *count.entry(*bundle).or_default() += 1;
                }
            }
        }
        let rows: BTreeMap<BundleId, u64> =
            self.after.bundles().map(|(id, row)| (*id, row.backups)).collect();
        assert_eq!(rows, count);
    }

    /// Invariant B2.
    fn leases_match_events_and_pin_bundles(&self) {
        let live = |state: &State| -> BTreeSet<LeaseId> {
            state.uploads().map(|(id, _)| *id).chain(state.reads().map(|(id, _)| *id)).collect()
        };
        let mut expect = live(self.before);
        for event in &self.applied.events {
            match event {
                Event::UploadOpened { lease, .. } | Event::ReadOpened { lease, .. } => {
                    assert!(expect.insert(*lease));
                }
                Event::LeaseEnded { lease, .. } => assert!(expect.remove(lease)),
                _ => {}
            }
        }
        assert_eq!(live(self.after), expect);
        let pinned = self.after.uploads().flat_map(|(_, lease)| &lease.pinned);
        for bundle in pinned.chain(self.after.reads().flat_map(|(_, lease)| &lease.pinned)) {
            assert!(self.after.is_needed(bundle) && self.after.bundle(bundle).is_some());
        }
    }

    /// Invariant B2 for the bucket: an object that a backup or live upload uses is never scheduled
    /// for deletion, an object is tracked until its deletion is reported, and names are never
    /// reused.
    fn only_unused_objects_are_deleted(&self) {
        let doomed = |state: &State| state.objects_to_delete().collect::<BTreeSet<_>>();
        let (before, after) = (doomed(self.before), doomed(self.after));
        for (generation, bundle) in &after {
            let of_backup = self.after.bundle(bundle).and_then(|row| row.object);
            assert_ne!(of_backup, Some(*generation), "B2: {bundle}");
            assert!(!self.after.is_announced(*generation, bundle));
        }
        let reported_gone: BTreeSet<_> = match &self.request.command {
            Command::RecordObjects(command) => command.gone.iter().copied().collect(),
            _ => BTreeSet::new(),
        };
        assert!(before.difference(&after).all(|object| reported_gone.contains(object)));
        // An object is detached from a backup only if it is scheduled for deletion or lost.
        let lost: BTreeSet<BundleId> = match &self.request.command {
            Command::RecordObjects(command) => command.absent.iter().copied().collect(),
            _ => BTreeSet::new(),
        };
        for (bundle, row) in self.before.bundles() {
            let now = self.after.bundle(bundle).and_then(|row| row.object);
            if let Some(generation) = row.object.filter(|g| now != Some(*g)) {
                assert!(lost.contains(bundle) || after.contains(&(generation, *bundle)));
            }
            // Only a bundle that is in the bucket can be released.
            assert!(!self.after.is_released(bundle) || now.is_some(), "B1");
            if self.after.is_released(bundle) {
                assert!(self.after.bundle(bundle).is_some_and(|row| row.holders.is_empty()));
            }
        }
    }

    /// Invariant R3.
    fn refusals_change_nothing(&self) {
        if matches!(self.applied.outcome, Outcome::Refused(_)) {
            assert_eq!(self.applied.events, []);
            assert!(self.before.clusters().eq(self.after.clusters()));
            assert!(self.before.bundles().eq(self.after.bundles()));
            assert!(self.before.findings().eq(self.after.findings()));
            assert!(self.before.tasks().eq(self.after.tasks()));
            assert_eq!(self.before.drills(&cluster(1)), self.after.drills(&cluster(1)));
        }
    }

    fn ended_runs_never_change(&self) {
        for (task, _) in self.before.tasks() {
            let mut ended = self.before.runs_of_task(task).filter(|(_, run)| !run.state.is_open());
            assert!(ended.all(|run| self.after.runs_of_task(task).any(|after| after == run)));
        }
    }

    fn snapshot_round_trips(&self) {
        let mut bytes = Vec::new();
        codec::write_state(self.after, &mut bytes).unwrap();
        assert!(codec::read_state(&mut &bytes[..]).unwrap() == *self.after);
    }

    /// Invariants B1, B4 and E1.
    fn new_backups_are_durable_and_decryptable(
        &self,
        of: proto_types::ClusterId,
        at: proto_types::Sequence,
    ) {
        let backup = self.after.backup(&of, at).unwrap();
        let mut encrypted_under = BTreeSet::<DekId>::new();
        for (_, row) in self.after.bundles_of(backup) {
            let have = row.holders.intersection(self.voters).count();
            let on_disks = have >= majority(self.voters.len());
            assert!(on_disks || row.object.is_some(), "B1");
            assert_eq!(row.facts.cluster, of);
            if matches!(row.facts.kind, BundleKind::Config | BundleKind::Manifest) {
                encrypted_under.extend(&row.facts.dek_ids);
            }
        }
        let held = &self.after.bundle(&backup.key_bundle).unwrap().facts.dek_ids;
        assert!(encrypted_under.is_subset(&held.iter().copied().collect()), "B4");
        assert_eq!(backup.epoch, self.before.cluster(&of).unwrap().epoch, "E1");
    }
}

/// A log entry recorded by a test run.
struct RecordedEntry {
    bytes: Vec<u8>,
    index: LogIndex,
    voters: BTreeSet<NodeId>,
    applied: ApplyResult,
}

fn run(
    level: Level,
    actions: &[(RandomAction, Option<(u8, u8)>)],
) -> (CoreTestWorld, Vec<RecordedEntry>) {
    let mut world = CoreTestWorld::empty();
    let mut log = Vec::new();
    let mut setup = vec![crate::scenario::init_fleet()];
    for n in [1, 2] {
        setup.push(crate::scenario::register(n));
        let acquire = AcquireEpoch { cluster: cluster(n), instance: instance(0) };
        setup.push(Command::AcquireEpoch(acquire));
    }
    setup.push(Command::RaiseLevel(RaiseLevel { to: level }));
    setup.extend([1, 2].map(|n| agent_at(n, level)));
    setup.push(set(everywhere(&[(RetentionRule::Hourly, 1)])));
    let setup_len = setup.len();
    for at in 0..setup_len + actions.len() {
        let (command, sender) = if at < setup_len {
            (Some(setup[at].clone()), None)
        } else {
            let (action, sender) = &actions[at - setup_len];
            (command(&mut world, action), *sender)
        };
        let Some(command) = command else { continue };
        let mut request = world.request(command);
        if matches!(request.command, Command::SetPolicies(_)) {
            let (actor, via) = (Actor::Coordinator(NodeId::new(1)), NodeId::new(1));
            request.sender = Some(AuditSender { actor, certificate: None, via });
        }
        request.session = sender.map(|(id, number)| (session(id), number.into()));
        let before = world.state.clone();
        let applied = world.apply(&request);
        if at >= setup_len {
            let (before, after) = (&before, &world.state);
            let voters = &world.voters;
            AppliedStep { before, after, request: &request, applied: &applied, voters }.check();
        }
        log.push(RecordedEntry {
            bytes: codec::encode_request(&request),
            index: LogIndex::new(world.index),
            voters: world.voters.clone(),
            applied,
        });
    }
    (world, log)
}

/// Invariant R1: another node that decodes and applies the log gets the same results.
fn replay(mut state: State, log: &[RecordedEntry]) -> State {
    for entry in log {
        let request = codec::decode_request(&entry.bytes).unwrap();
        let context = LogContext {
            index: entry.index,
            voters: &coordinator_core::Voters::of(entry.voters.clone()),
        };
        assert_eq!(apply(&mut state, &request, &context), entry.applied);
        let outcome = codec::encode_outcome(&entry.applied.outcome);
        assert_eq!(codec::decode_outcome(&outcome).unwrap(), entry.applied.outcome);
    }
    state
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariant_r1_random_actions_keep_every_invariant_and_replay(
        actions in prop::collection::vec((action(), sender()), 1..80),
        level in prop_oneof![Just(RETENTION_LEVEL), Just(MANAGEMENT_LEVEL)],
    ) {
        let (world, log) = run(level, &actions);
        prop_assert!(replay(State::new(), &log) == world.state);
        // A node that starts from a snapshot of the first half reaches the same state.
        let (first, rest) = log.split_at(log.len() / 2);
        let mut bytes = Vec::new();
        codec::write_state(&replay(State::new(), first), &mut bytes).unwrap();
        let snapshot = codec::read_state(&mut &bytes[..]).unwrap();
        prop_assert!(replay(snapshot, rest) == world.state);
    }
}

/// Checks that the random actions reach enough interesting states to be useful.
#[test]
fn random_actions_reach_commits_and_refusals() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = prop::collection::vec((action(), sender()), 80..100);
    let (mut commits, mut refusals, mut deepest, mut gone) = (0, 0, 0, 0);
    for _ in 0..20 {
        let actions = strategy.new_tree(&mut runner).unwrap().current();
        let (world, log) = run(RETENTION_LEVEL, &actions);
        for entry in &log {
            commits += usize::from(matches!(entry.applied.outcome, Outcome::Committed { .. }));
            refusals += usize::from(entry.applied.outcome.refusal().is_some());
            if let Outcome::BackupsRemoved { removed } = entry.applied.outcome {
                gone += removed;
            }
        }
        deepest = deepest.max(world.head(1).map_or(0, |head| head.sequence.get()));
    }
    assert!(commits > 60 && refusals > 60 && deepest > 4, "{commits} {refusals} {deepest}");
    assert!(gone > 10, "{gone}");
}
