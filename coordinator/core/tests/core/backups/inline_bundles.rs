//! Tests commits whose bundles are stored inline in the log entry.

use std::collections::BTreeMap;

use coordinator_core::{
    AddedBundle, BeginVoterChange, BundleLocation, Command, CommitBackup, CommitContent, Field,
    Limit, Outcome, RecordHolders, Refusal, SetBundleLocation, State, VoterChangeRef,
};
use ed25519_dalek::Signer;
use proto_types::{
    BundleId, INLINE_BYTES_MAX, LogIndex, NodeId, SignedHeader, header_signing_input,
};

use crate::scenario::{CommitDraft, CoreTestWorld, check, nodes};

/// Builds the draft's commit with inline bundle files, whose IDs are the hashes of their contents.
fn inline_commit(mut draft: CommitDraft) -> CommitBackup {
    let mut files = BTreeMap::new();
    for letter in ['c', 'm', 'k', 'w'] {
        if !draft.has(letter) {
            continue;
        }
        let key_bundle = draft.key_bundle;
        if letter == 'w' {
            draft.edit('w', |header| header.predecessor = key_bundle);
        }
        let bundle = draft.bundle(letter);
        bundle.holders = Vec::new();
        let mut file = vec![letter as u8; 1_000];
        let header = bundle.header.clone();
        let signature = bundle.signer.sign(&header_signing_input(&header.encode())).to_bytes();
        file.extend(SignedHeader::new(header, signature).to_trailer());
        bundle.id = BundleId::of(&file);
        let id = bundle.id;
        files.insert(id, file);
        match letter {
            'm' => draft.manifest = id,
            'k' => draft.key_bundle = id,
            'w' => draft.wraps = id,
            _ => {}
        }
    }
    let mut commit = draft.build();
    commit.lease = None;
    let CommitContent::Changed(content) = &mut commit.content else { panic!("a changed point") };
    for added in &mut content.added {
        added.carried = files[&added.id].clone();
    }
    commit
}

fn command(commit: &CommitBackup) -> Command {
    Command::CommitBackup(Box::new(commit.clone()))
}

fn first() -> (CoreTestWorld, CommitBackup) {
    let world = CoreTestWorld::new();
    let lease = crate::scenario::lease(90);
    let commit = inline_commit(CommitDraft::first(&world, 1, lease));
    (world, commit)
}

/// Returns a sample command for the golden file tests.
pub(crate) fn sample() -> Command {
    command(&first().1)
}

/// Returns a state whose bundles are durable only through the log.
pub(crate) fn state() -> State {
    let (mut world, commit) = first();
    world.ok(command(&commit));
    world.state
}

fn ids(commit: &CommitBackup) -> Vec<BundleId> {
    let CommitContent::Changed(content) = &commit.content else { panic!("a changed point") };
    content.added.iter().map(|added| added.id).collect()
}

fn record(node: u64, present: Vec<BundleId>) -> Command {
    let node = NodeId::new(node);
    let location = LogIndex::new(0);
    Command::RecordHolders(RecordHolders { node, present, absent: Vec::new(), location })
}

fn in_log(world: &CoreTestWorld) -> Vec<bool> {
    world.state.bundles().map(|(_, row)| row.in_log).collect()
}

#[test]
fn invariant_b1_inline_bundles_are_durable_before_holders_report() {
    let (mut world, commit) = first();
    world.ok(command(&commit));
    assert_eq!(in_log(&world), [true; 4]);
    assert!(world.state.absent_bundles().is_empty());
    assert_eq!(world.state.under_replicated(&world.voters), []);
    // Repeating the commit returns the same outcome.
    assert!(matches!(world.ok(command(&commit)), Outcome::Committed { .. }));
    // The next backup inherits three of the bundles.
    let next = inline_commit(CommitDraft::delta(&world, 1, crate::scenario::lease(91)));
    world.ok(command(&next));
    assert_eq!(in_log(&world), [true; 6]);
    // One holder is not a quorum, so `in_log` stays set. A second holder clears it.
    let all: Vec<BundleId> = world.state.bundles().map(|(id, _)| *id).collect();
    world.ok(record(1, all.clone()));
    assert_eq!(in_log(&world), [true; 6]);
    world.ok(record(3, all.clone()));
    assert_eq!(in_log(&world), [false; 6]);
    let [row, ..] = &world.state.bundles().map(|(_, row)| row.clone()).collect::<Vec<_>>()[..]
    else {
        panic!("there are bundles")
    };
    assert_eq!(row.holders, nodes(&[1, 3]));
    // From now on, only the recorded holders count.
    let mut lost = RecordHolders {
        node: NodeId::new(3),
        present: Vec::new(),
        absent: vec![next_manifest(&commit)],
        location: LogIndex::new(0),
    };
    world.ok(Command::RecordHolders(lost.clone()));
    let after = inline_commit(CommitDraft::delta(&world, 1, crate::scenario::lease(92)));
    let refusal = world.refused(command(&after));
    assert!(matches!(refusal, Refusal::BundleNotDurable { have: 1, need: 2, .. }), "{refusal:?}");
    std::mem::swap(&mut lost.present, &mut lost.absent);
    world.ok(Command::RecordHolders(lost));
    world.ok(command(&after));
}

fn next_manifest(commit: &CommitBackup) -> BundleId {
    let CommitContent::Changed(content) = &commit.content else { panic!("a changed point") };
    content.manifest
}

#[test]
fn invariant_b1_voter_change_needs_holders_and_blocks_inline() {
    let (mut world, commit) = first();
    world.ok(command(&commit));
    world.ok(Command::BeginVoterChange(BeginVoterChange { voters: nodes(&[1, 2]), remove: None }));
    let of = VoterChangeRef { begun: LogIndex::new(world.index) };
    assert!(matches!(
        world.refused(Command::LockVoterChange(of)),
        Refusal::BundleNotDurable { have: 0, need: 2, .. }
    ));
    assert_eq!(world.state.not_durable_on(&nodes(&[1, 2])), 4);
    let next = inline_commit(CommitDraft::delta(&world, 1, crate::scenario::lease(91)));
    check(&world, command(&next), Err(Refusal::UploadFirst));
    for node in [1, 2] {
        world.ok(record(node, ids(&commit)));
    }
    world.ok(Command::LockVoterChange(of));
}

#[test]
fn commit_rejects_inline_bundles_in_bucket_mode() {
    let (mut world, commit) = first();
    world.ok(Command::SetBundleLocation(SetBundleLocation::Begin { to: BundleLocation::Bucket }));
    check(&world, command(&commit), Err(Refusal::UploadFirst));
}

#[test]
fn commit_rejects_inconsistent_or_oversized_inline_bundles() {
    let invalid = Refusal::InvalidField { field: Field::Inline };
    let (mut world, good) = first();
    type CommitMutation = fn(&mut CommitBackup, &mut AddedBundle);
    let cases: [(&str, CommitMutation, Refusal); 6] = [
        ("other bytes", |_, added| added.carried[0] ^= 1, invalid.clone()),
        ("longer", |_, added| added.carried.push(0), invalid.clone()),
        ("another length", |_, added| added.bytes += 1, invalid.clone()),
        ("a holder", |_, added| added.holders.push(NodeId::new(1)), invalid.clone()),
        ("the bucket", |_, added| added.in_bucket = true, invalid.clone()),
        ("one is lacking", |_, added| added.carried.clear(), Refusal::LeaseRequired),
    ];
    for (what, change, expect) in cases {
        let mut commit = good.clone();
        let mut added = {
            let CommitContent::Changed(content) = &mut commit.content else { panic!("changed") };
            content.added[0].clone()
        };
        change(&mut commit, &mut added);
        let CommitContent::Changed(content) = &mut commit.content else { panic!("changed") };
        content.added[0] = added;
        assert_eq!(world.clone().refused(command(&commit)), expect, "{what}");
    }
    let mut leased = good.clone();
    leased.lease = Some(world.open(1));
    check(&world, command(&leased), Err(invalid));
    let mut large = good.clone();
    let CommitContent::Changed(content) = &mut large.content else { panic!("changed") };
    content.added[0].carried = vec![0; 9_000];
    let have = large.inline_bytes();
    let expect = Refusal::LimitReached { limit: Limit::Inline, have, max: INLINE_BYTES_MAX };
    check(&world, command(&large), Err(expect));
    world.ok(command(&good));
}

#[test]
fn level_two_is_required_for_inline_bundles() {
    let (_, commit) = first();
    assert_eq!(command(&commit).level().get(), 2);
    let mut plain = commit;
    let CommitContent::Changed(content) = &mut plain.content else { panic!("changed") };
    content.added[0].carried.clear();
    assert_eq!(command(&plain).level().get(), 1);
}
