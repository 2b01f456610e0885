//! Tests for coordinator membership and voter changes (invariant B1).

use coordinator_core::{
    AddNode, BeginVoterChange, Command, MoveNode, NodeState, Outcome, RecordHolders, Refusal,
    RemoveNode, Voters, limits,
};
use proto_types::{Code, NodeId};

use crate::scenario::{CommitDraft, CoreTestWorld, bundle, nodes};

fn add(name: &str, port: u16) -> Command {
    Command::AddNode(AddNode { name: name.to_owned(), address: format!("10.0.0.1:{port}") })
}

fn change(voters: &[u64]) -> Command {
    Command::BeginVoterChange(BeginVoterChange { voters: nodes(voters), remove: None })
}

fn removal(voters: &[u64], remove: u64) -> Command {
    let remove = Some(NodeId::new(remove));
    Command::BeginVoterChange(BeginVoterChange { voters: nodes(voters), remove })
}

fn record_holder(node: u64, bundles: &[&str]) -> Command {
    Command::RecordHolders(RecordHolders {
        node: NodeId::new(node),
        present: bundles.iter().map(|name| bundle(name)).collect(),
        absent: vec![],
        location: proto_types::LogIndex::new(0),
    })
}

const ALL: [&str; 4] = ["c1", "k1", "m1", "w1"];

#[test]
fn membership_ids_are_never_reused() {
    let mut world = CoreTestWorld::new();
    let added = |node| Outcome::NodeAdded { node: NodeId::new(node) };
    assert_eq!(world.ok(add("four", 4)), added(4), "after the first members");
    assert_eq!(world.ok(add("four", 4)), added(4), "the same again");
    assert_eq!(world.ok(add("five", 5)), added(5));
    world.ok(Command::RemoveNode(RemoveNode { node: NodeId::new(5) }));
    assert_eq!(world.ok(add("five", 5)), added(6), "a removed ID is not reused");
    assert!(world.state.was_removed(NodeId::new(5)));
    // New IDs also skip Raft members that have no row in the state.
    world.voters = nodes(&[1, 2, 9]);
    assert_eq!(world.ok(add("ten", 10)), added(10));
    let taken = Refusal::NodeNameTaken { name: "four".to_owned(), node: NodeId::new(4) };
    assert_eq!(world.refused(add("four", 44)), taken);
    for (name, address) in [("", "a:1"), ("Up", "a:1"), ("ok", "a"), ("ok", ":1"), ("ok", "a b:1")]
    {
        let command =
            Command::AddNode(AddNode { name: name.to_owned(), address: address.to_owned() });
        assert_eq!(world.refused(command).code(), Code::InvalidArgument, "{name} {address}");
    }
}

/// Nodes hold no bundles when bundles are in a bucket, but a node that lost its disk must still be
/// recognized.
#[test]
fn membership_recognizes_added_voter_without_bundles() {
    let mut world = CoreTestWorld::new();
    world.ok(add("four", 4));
    let known = |world: &CoreTestWorld, voters: &[u64]| {
        let voters = Voters::of(nodes(voters));
        [1, 4].map(|node| world.state.has_acknowledged_data(NodeId::new(node), &voters, node < 4))
    };
    assert_eq!(known(&world, &[1, 2, 3]), [false, false]);
    assert_eq!(known(&world, &[1, 2, 3, 4]), [false, true]);
    let (node, name) = (NodeId::new(1), "one".to_owned());
    world.ok(Command::MoveNode(MoveNode { node, name, address: "10.0.0.9:1".to_owned() }));
    assert_eq!(known(&world, &[1, 2, 3, 4]), [false, true], "moved before it ever ran");
    let world = CoreTestWorld::with_first_backup();
    assert_eq!(known(&world, &[1, 2, 3]), [true, false], "by what it holds");
}

#[test]
fn membership_changes_one_voter_at_a_time() {
    let mut world = CoreTestWorld::new();
    world.ok(add("four", 4));
    world.ok(add("five", 5));
    for voters in [&[1, 2, 3][..], &[1, 2, 3, 4, 5], &[1, 2, 4], &[1], &[]] {
        assert_eq!(world.refused(change(voters)), Refusal::VoterChangeNotOneStep, "{voters:?}");
    }
    assert_eq!(world.refused(removal(&[1, 2], 1)), Refusal::VoterChangeNotOneStep);
    assert_eq!(world.refused(removal(&[1, 2, 3, 4], 4)), Refusal::VoterChangeNotOneStep);
    let unknown = Refusal::NodeUnknown { node: NodeId::new(7) };
    assert_eq!(world.refused(change(&[1, 2, 3, 7])), unknown);
    assert_eq!(world.refused(world.lock_change()), Refusal::NoChange);
    assert_eq!(world.refused(world.end()), Refusal::NoChange);

    world.ok(change(&[1, 2, 3, 4]));
    world.ok(change(&[1, 2, 3, 4]));
    assert_eq!(world.refused(change(&[1, 2, 3, 5])), Refusal::VoterChangeUnderWay);
    let node = NodeId::new(4);
    assert_eq!(
        world.refused(Command::RemoveNode(RemoveNode { node })),
        Refusal::NodeVotes { node }
    );
    // A change that ends before it is locked has no effect.
    assert_eq!(world.ok(world.end()), Outcome::VoterChangeEnded { done: false });
    world.ok(change(&[1, 2, 3, 5]));
    world.ok(world.lock_change());
    assert_eq!(world.refused(world.end()), Refusal::VoterChangeUnderWay, "Raft may have it");
    world.next_voters = Some(nodes(&[1, 2, 3, 5]));
    assert_eq!(world.refused(world.end()), Refusal::VoterChangeUnderWay);
    world.voters = nodes(&[1, 2, 3, 5]);
    world.next_voters = None;
    assert_eq!(world.ok(world.end()), Outcome::VoterChangeEnded { done: true });
    assert!(world.state.change().is_none());
    // A voter cannot be added again under the same ID, even if it lost its disk.
    let node = NodeId::new(5);
    assert_eq!(world.refused(add("five", 5)), Refusal::NodeVotes { node });
    // The end command of a finished change does not apply to a later change.
    let old = world.end();
    world.ok(change(&[1, 2, 5]));
    assert_ne!(world.end(), old);
    assert_eq!(world.refused(old), Refusal::NoChange);
    world.ok(world.end());
    // No change can begin during Raft joint consensus.
    world.next_voters = Some(nodes(&[1, 2, 3]));
    assert_eq!(world.refused(change(&[1, 2, 3])), Refusal::VoterChangeUnderWay);
}

#[test]
fn invariant_b1_new_quorum_must_hold_every_bundle() {
    let mut world = CoreTestWorld::with_first_backup();
    // Each bundle has three holders. Five voters need three, and six voters need four.
    world.voters = nodes(&[1, 2, 3, 4, 5]);
    world.ok(add("six", 6));
    world.ok(change(&[1, 2, 3, 4, 5, 6]));
    let refusal = world.refused(world.lock_change());
    assert!(matches!(refusal, Refusal::BundleNotDurable { have: 3, need: 4, .. }), "{refusal:?}");
    assert_eq!(world.state.not_durable_on(&nodes(&[1, 2, 3, 4, 5, 6])), 4);
    world.ok(record_holder(6, &ALL[..3]));
    let last = Refusal::BundleNotDurable { bundle: bundle("w1"), have: 3, need: 4 };
    assert_eq!(world.refused(world.lock_change()), last);
    world.ok(record_holder(6, &ALL[3..]));
    world.ok(world.lock_change());
    assert!(world.state.change().unwrap().sealed);
}

#[test]
fn invariant_b1_commits_need_both_quorums_after_lock() {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(add("four", 4));
    world.ok(change(&[1, 2, 3, 4]));
    let lease = world.open(1);
    // Until the change is locked, only the old voters count, so a slow new node does not block
    // commits.
    let mut draft = CommitDraft::delta(&world, 1, lease);
    draft.bundle('m').holders = vec![1, 2];
    let mut ahead = world.clone();
    ahead.ok(draft.command());
    // After sealing, two holders are not enough, because they are not a quorum of four.
    world.ok(record_holder(4, &ALL));
    world.ok(world.lock_change());
    let refusal = world.refused(draft.command());
    assert!(matches!(refusal, Refusal::BundleNotDurable { have: 2, need: 3, .. }), "{refusal:?}");
    draft.bundle('m').holders = vec![1, 2, 4];
    world.ok(draft.command());
}

#[test]
fn invariant_b1_copies_on_removed_node_are_ignored() {
    let mut world = CoreTestWorld::with_first_backup();
    world.ok(Command::RecordHolders(RecordHolders {
        node: NodeId::new(1),
        present: vec![],
        absent: vec![bundle("c1")],
        location: proto_types::LogIndex::new(0),
    }));
    // Without node 3, only node 2 holds the bundle.
    world.ok(removal(&[1, 2], 3));
    let refusal = world.refused(world.lock_change());
    assert!(matches!(refusal, Refusal::BundleNotDurable { have: 1, need: 2, .. }), "{refusal:?}");
    world.ok(record_holder(1, &["c1"]));
    world.ok(world.lock_change());
    world.voters = nodes(&[1, 2]);
    assert_eq!(world.ok(world.end()), Outcome::VoterChangeEnded { done: true });
    let gone = NodeId::new(3);
    assert!(world.state.was_removed(gone));
    assert!(world.state.bundles().all(|(_, row)| !row.holders.contains(&gone)));
    let row = world.state.nodes().find(|row| row.id == gone).unwrap();
    assert_eq!(row.state, NodeState::Removed);
    // The removed node cannot rejoin under the same ID.
    assert_eq!(world.refused(change(&[1, 2, 3])), Refusal::NodeWasRemoved { node: gone });
}

#[test]
fn membership_is_bounded() {
    let mut world = CoreTestWorld::new();
    for n in 0..limits::NODES_MAX {
        world.ok(add(&format!("n{n}"), 1));
    }
    assert!(matches!(world.refused(add("more", 1)), Refusal::LimitReached { .. }));
    world.voters = (1..=15).map(NodeId::new).collect();
    let more: Vec<u64> = (1..=16).collect();
    assert!(matches!(world.refused(change(&more)), Refusal::LimitReached { .. }));
}
