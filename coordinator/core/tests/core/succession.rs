//! Tests for CA rotation.

use coordinator_core::{
    Command, KeysCommand, KeysProblem, Outcome, PartyId, Refusal, RevokeParty, SetAuthority, State,
    SucceedAuthority,
};
use proto_types::{Code, NodeId};

use crate::scenario::{World, cluster, register};

fn keys(command: KeysCommand) -> Command {
    Command::Keys(Box::new(command))
}

fn succeed(root: &str, link: &str) -> Command {
    keys(KeysCommand::SucceedAuthority(Box::new(SucceedAuthority {
        root_certificate: root.as_bytes().to_vec(),
        link: link.as_bytes().to_vec(),
        sealed_root_key: b"sealed anew".to_vec(),
    })))
}

fn show(party: PartyId) -> Command {
    keys(KeysCommand::ShowAuthority(party))
}

fn end(force: bool) -> Command {
    keys(KeysCommand::EndAuthority { force })
}

fn node(n: u64) -> PartyId {
    PartyId::Coordinator(NodeId::new(n))
}

fn problem(problem: KeysProblem) -> Refusal {
    Refusal::KeysRefused { problem }
}

/// Returns a world with a CA and two clusters.
fn world() -> World {
    let mut world = World::new();
    world.ok(Command::SetAuthority(SetAuthority {
        root_certificate: b"first".to_vec(),
        sealed_root_key: b"sealed".to_vec(),
    }));
    world.ok(register(1));
    world.ok(register(2));
    world
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    vec![
        ("keys-succeed_authority", succeed("second", "link")),
        ("keys-show_authority", show(PartyId::Agent(cluster(1)))),
        ("keys-end_authority", end(true)),
    ]
}

/// Returns a state with its second CA rotation in progress.
pub(crate) fn state() -> State {
    let mut world = world();
    world.ok(succeed("second", "link"));
    for n in 1..=3 {
        world.ok(show(node(n)));
    }
    world.ok(end(true));
    world.ok(succeed("second", ""));
    world.ok(show(node(2)));
    world.ok(show(PartyId::Agent(cluster(1))));
    world.state
}

#[test]
fn authorities_overlap_until_nobody_needs_the_one_before() {
    let mut world = world();
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (0, 0));
    assert_eq!(world.ok(succeed("second", "link")), Outcome::KeysNoted { new: true });
    assert_eq!(world.ok(succeed("second", "link")), Outcome::KeysNoted { new: false });
    assert_eq!(world.state.authority().unwrap().root_certificate, b"second");
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (1, 0));
    assert_eq!(world.refused(succeed("third", "l")), problem(KeysProblem::AuthorityOverlaps));

    assert_eq!(world.refused(end(true)), problem(KeysProblem::CoordinatorsLeft), "force or not");
    for n in 1..=3 {
        assert_eq!(world.ok(show(node(n))), Outcome::KeysNoted { new: true });
        assert_eq!(world.ok(show(node(n))), Outcome::KeysNoted { new: false });
    }
    world.ok(show(PartyId::Agent(cluster(1))));
    assert_eq!(world.refused(end(false)), problem(KeysProblem::PartiesLeft));
    let now = world.state.log_time();
    let left: Vec<PartyId> = world.state.left_behind(now).collect();
    assert_eq!(left, [PartyId::Agent(cluster(2))]);
    // The rotation does not wait for a revoked principal.
    world.ok(Command::RevokeParty(RevokeParty { party: PartyId::Agent(cluster(2)) }));
    assert_eq!(world.state.left_behind(now).count(), 0);
    assert_eq!(world.ok(end(false)), Outcome::KeysNoted { new: true });
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (1, 1));
    assert_eq!(world.ok(end(false)), Outcome::KeysNoted { new: false });
    assert_eq!(world.ok(show(node(1))), Outcome::KeysNoted { new: false }, "nobody asks any more");
    let former: Vec<_> = world.state.former_authorities().collect();
    assert_eq!((former[0].root_certificate.as_slice(), former[0].ended), (&b"first"[..], true));
}

#[test]
fn authority_that_cannot_follow_is_refused() {
    let mut world = world();
    // Rejected: a new root without a link from the current root, the same root with a link, and an
    // empty root.
    for (root, link) in [("second", ""), ("first", "link"), ("", "link")] {
        assert_eq!(world.refused(succeed(root, link)).code(), Code::InvalidArgument, "{root:?}");
    }
    let mut without = World::new();
    assert_eq!(without.refused(succeed("a", "b")), Refusal::AuthorityMissing);
    world.ok(succeed("first", ""));
    assert_eq!(world.state.authority_number(), 1, "only the intermediate is new");
}
