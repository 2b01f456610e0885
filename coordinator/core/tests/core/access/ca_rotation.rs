//! Tests for CA rotation.

use coordinator_core::{
    Command, KeysCommand, KeysProblem, Outcome, PrincipalId, Refusal, RevokeParty, SetAuthority,
    State, SucceedAuthority,
};
use proto_types::{Code, NodeId};

use crate::scenario::{CoreTestWorld, cluster, register};

fn keys(command: KeysCommand) -> Command {
    Command::Keys(Box::new(command))
}

fn rotate_ca(root: &str, link: &str) -> Command {
    keys(KeysCommand::SucceedAuthority(Box::new(SucceedAuthority {
        root_certificate: root.as_bytes().to_vec(),
        link: link.as_bytes().to_vec(),
        sealed_root_key: b"sealed anew".to_vec(),
    })))
}

fn confirm_new_ca(party: PrincipalId) -> Command {
    keys(KeysCommand::ShowAuthority(party))
}

fn end(force: bool) -> Command {
    keys(KeysCommand::EndAuthority { force })
}

fn node(n: u64) -> PrincipalId {
    PrincipalId::Coordinator(NodeId::new(n))
}

fn problem(problem: KeysProblem) -> Refusal {
    Refusal::KeysRefused { problem }
}

/// Returns a world with a CA and two clusters.
fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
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
        ("keys-succeed_authority", rotate_ca("second", "link")),
        ("keys-show_authority", confirm_new_ca(PrincipalId::Agent(cluster(1)))),
        ("keys-end_authority", end(true)),
    ]
}

/// Returns a state with its second CA rotation in progress.
pub(crate) fn state() -> State {
    let mut world = world();
    world.ok(rotate_ca("second", "link"));
    for n in 1..=3 {
        world.ok(confirm_new_ca(node(n)));
    }
    world.ok(end(true));
    world.ok(rotate_ca("second", ""));
    world.ok(confirm_new_ca(node(2)));
    world.ok(confirm_new_ca(PrincipalId::Agent(cluster(1))));
    world.state
}

#[test]
fn authorities_overlap_until_old_ca_is_unused() {
    let mut world = world();
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (0, 0));
    assert_eq!(world.ok(rotate_ca("second", "link")), Outcome::KeysNoted { new: true });
    assert_eq!(world.ok(rotate_ca("second", "link")), Outcome::KeysNoted { new: false });
    assert_eq!(world.state.authority().unwrap().root_certificate, b"second");
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (1, 0));
    assert_eq!(world.refused(rotate_ca("third", "l")), problem(KeysProblem::AuthorityOverlaps));

    assert_eq!(world.refused(end(true)), problem(KeysProblem::CoordinatorsLeft), "force or not");
    for n in 1..=3 {
        assert_eq!(world.ok(confirm_new_ca(node(n))), Outcome::KeysNoted { new: true });
        assert_eq!(world.ok(confirm_new_ca(node(n))), Outcome::KeysNoted { new: false });
    }
    world.ok(confirm_new_ca(PrincipalId::Agent(cluster(1))));
    assert_eq!(world.refused(end(false)), problem(KeysProblem::PartiesLeft));
    let now = world.state.log_time();
    let left: Vec<PrincipalId> = world.state.unmigrated_principals(now).collect();
    assert_eq!(left, [PrincipalId::Agent(cluster(2))]);
    // The rotation does not wait for a revoked principal.
    world.ok(Command::RevokeParty(RevokeParty { party: PrincipalId::Agent(cluster(2)) }));
    assert_eq!(world.state.unmigrated_principals(now).count(), 0);
    assert_eq!(world.ok(end(false)), Outcome::KeysNoted { new: true });
    assert_eq!((world.state.authority_number(), world.state.least_authority()), (1, 1));
    assert_eq!(world.ok(end(false)), Outcome::KeysNoted { new: false });
    assert_eq!(
        world.ok(confirm_new_ca(node(1))),
        Outcome::KeysNoted { new: false },
        "no confirmation is pending"
    );
    let former: Vec<_> = world.state.former_authorities().collect();
    assert_eq!((former[0].root_certificate.as_slice(), former[0].ended), (&b"first"[..], true));
}

#[test]
fn authority_rotation_rejects_invalid_successor() {
    let mut world = world();
    // Rejected: a new root without a link from the current root, the same root with a link, and an
    // empty root.
    for (root, link) in [("second", ""), ("first", "link"), ("", "link")] {
        assert_eq!(world.refused(rotate_ca(root, link)).code(), Code::InvalidArgument, "{root:?}");
    }
    let mut without = CoreTestWorld::new();
    assert_eq!(without.refused(rotate_ca("a", "b")), Refusal::AuthorityMissing);
    world.ok(rotate_ca("first", ""));
    assert_eq!(world.state.authority_number(), 1, "only the intermediate is new");
}
