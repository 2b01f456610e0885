//! Tests of an agent's decisions: who gets read keys, and when the keys are rotated.

use bundle::{Kek, PersonalKey, RecoverySecret, SigningKey};
use proto_types::access::{AccessEntry, ClusterSet, Grantee};
use proto_types::env::SystemRandom;
use proto_types::{ClusterId, LogTime};

use super::*;

const FLEET: FleetId = FleetId::from_bytes([1; 16]);

fn new_user() -> PersonalPublicKey {
    PersonalKey::generate(&SystemRandom).public()
}

fn new_leaf(number: u8) -> ClusterLeaf {
    let signing_key = SigningKey::generate(&SystemRandom).public();
    ClusterLeaf { id: ClusterId::from_bytes([number; 16]), signing_key, name: format!("c{number}") }
}

/// A log as the coordinators serve it, and one agent that follows it.
struct TestFleet {
    recovery: RecoverySecret,
    signer: PersonalKey,
    epoch: u64,
    entries: Vec<SignedEntry>,
    proofs: Vec<(AccessHash, ClusterLeaf)>,
    cluster: ClusterLeaf,
    keyring: Keyring,
    follower: AccessFollower,
}

impl TestFleet {
    /// Returns a fleet with one signer and no grants.
    fn new() -> Self {
        let (kek, signing) = (Kek::generate(&SystemRandom), SigningKey::generate(&SystemRandom));
        let mut fleet = Self {
            recovery: RecoverySecret::generate(&SystemRandom),
            signer: PersonalKey::generate(&SystemRandom),
            epoch: 0,
            entries: Vec::new(),
            proofs: Vec::new(),
            cluster: ClusterLeaf { signing_key: signing.public(), ..new_leaf(2) },
            keyring: Keyring::create(0, &kek, &signing, LogTime::ZERO, &SystemRandom),
            follower: AccessFollower::default(),
        };
        fleet.reset();
        fleet
    }

    /// Returns a fleet whose agent has applied a grant to Alice in entry 2, and her key.
    fn with_reader() -> (Self, PersonalPublicKey) {
        let (mut fleet, alice) = (Self::new(), new_user());
        fleet.grant("alice", alice);
        assert_eq!(fleet.sync(), Ok(true));
        (fleet, alice)
    }

    fn reset(&mut self) {
        self.epoch += 1;
        self.entries.clear();
        self.set_signers(&[]);
    }

    /// Makes `signer` and `others` the signers.
    fn set_signers(&mut self, others: &[PersonalPublicKey]) {
        let keys = [self.signer.public()].into_iter().chain(others.iter().copied());
        let signers = keys.enumerate().map(|(at, key)| (format!("signer{at}"), key)).collect();
        self.append(&self.recovery.signing_key(), AccessChange::Signers(signers));
    }

    fn append(&mut self, author: &SigningKey, change: AccessChange) {
        let entry = AccessEntry {
            fleet: FLEET,
            epoch: self.epoch,
            index: self.entries.len() as u64 + 1,
            previous: self.entries.last().map_or(AccessHash::ZERO, |last| last.position().hash),
            author: author.public(),
            change,
        };
        self.entries.push(author.sign_access_entry(&entry).unwrap());
    }

    fn set_grant(
        &mut self,
        (user, key): (&str, PersonalPublicKey),
        leaves: &[ClusterLeaf],
        revoked: &[ClusterId],
    ) {
        let set = ClusterSet::new(leaves.iter().cloned());
        self.proofs.extend(leaves.iter().map(|leaf| (set.root(), leaf.clone())));
        let users = vec![Grantee { user: user.to_owned(), key, selectors: Vec::new() }];
        let revoked = revoked.iter().copied().map(ClusterPrefix::of).collect();
        let change = AccessChange::Grant { clusters: set.root(), users, revoked };
        self.append(&self.signer.signing_key(), change);
    }

    fn grant(&mut self, user: &str, key: PersonalPublicKey) {
        self.set_grant((user, key), &[self.cluster.clone(), new_leaf(3)], &[]);
    }

    fn revoke(&mut self, user: &str, key: PersonalPublicKey) {
        self.set_grant((user, key), &[], &[self.cluster.id]);
    }

    fn fetch(&self) -> FetchedLog {
        let known = self.entries.iter().position(|it| Some(it.position()) == self.follower.head());
        FetchedLog {
            entries: self.entries[known.map_or(0, |at| at + 1)..].to_vec(),
            head: self.entries.last().map(|last| last.position().hash),
            proofs: self.proofs.clone(),
            packages: Vec::new(),
        }
    }

    /// Applies the log and restarts the agent. Returns whether a rotation is due.
    fn apply(&mut self) -> Result<bool, AccessError> {
        let (trust, keyring) = ((FLEET, &self.recovery.public()), Some(&self.keyring));
        let follower = self.follower.advance(&self.fetch(), trust, &self.cluster, keyring)?;
        self.follower = serde_json::from_slice(&serde_json::to_vec(&follower).unwrap()).unwrap();
        assert_eq!(self.follower, follower);
        Ok(self.follower.is_rotation_due(keyring))
    }

    /// Applies the log and rotates the read key if that is due. Returns whether it was.
    fn sync(&mut self) -> Result<bool, AccessError> {
        let is_due = self.apply()?;
        if is_due {
            self.keyring.add_read_key(self.follower.head().unwrap(), &SystemRandom).unwrap();
            assert!(!self.follower.is_rotation_due(Some(&self.keyring)));
        }
        Ok(is_due)
    }

    fn readers(&self) -> Vec<PersonalPublicKey> {
        self.follower.readers_for(self.keyring.read_keys()).unwrap().into_iter().copied().collect()
    }
}

#[test]
fn only_the_first_grant_creates_a_read_key() {
    let (mut fleet, alice) = TestFleet::with_reader();
    let bob = new_user();
    fleet.grant("bob", bob);
    fleet.grant("alice", alice);
    fleet.set_signers(&[bob]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![alice, bob]));
    assert!(fleet.follower.is_rotation_due(None), "a new lineage needs its own read key");
}

#[test]
fn clusters_without_grants_never_get_a_read_key() {
    let (mut fleet, other, alice) = (TestFleet::new(), new_leaf(3), new_user());
    fleet.set_signers(&[alice]);
    fleet.set_grant(("alice", alice), std::slice::from_ref(&other), &[]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![]));
    fleet.set_grant(("alice", alice), &[], &[other.id]);
    fleet.set_signers(&[]);
    assert_eq!(fleet.sync(), Ok(false));
}

#[test]
fn an_agent_refuses_grants_that_no_signer_signed() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.signer = PersonalKey::generate(&SystemRandom);
    fleet.grant("bob", new_user());
    assert_eq!((fleet.sync(), fleet.readers()), (Err(AccessError::Untrusted(3)), vec![alice]));
}

#[test]
fn an_agent_refuses_logs_of_another_recovery_key() {
    let (mut fleet, _) = TestFleet::with_reader();
    let pinned = std::mem::replace(&mut fleet.recovery, RecoverySecret::generate(&SystemRandom));
    fleet.reset();
    fleet.grant("bob", new_user());
    fleet.recovery = pinned;
    assert_eq!(fleet.sync(), Err(AccessError::Untrusted(1)));
    fleet.follower = AccessFollower::default();
    assert_eq!(fleet.sync(), Err(AccessError::Untrusted(1)));
}

#[test]
fn grants_for_another_id_name_or_key_share_nothing() {
    let mut fleet = TestFleet::new();
    let (own, other) = (fleet.cluster.clone(), new_leaf(3));
    // The agent has a valid proof, but not for the sets of these grants.
    fleet.proofs.push((ClusterSet::new([own.clone()]).root(), own.clone()));
    for leaf in [
        ClusterLeaf { id: other.id, ..own.clone() },
        ClusterLeaf { name: other.name, ..own.clone() },
        ClusterLeaf { signing_key: other.signing_key, ..own },
    ] {
        fleet.set_grant(("alice", new_user()), &[leaf], &[]);
        assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![]));
    }
}

#[test]
fn withholding_a_proof_cannot_keep_a_reader() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.proofs.clear();
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![alice]), "the set is unchanged");
    fleet.grant("alice", alice);
    fleet.proofs.clear();
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![]));
}

#[test]
fn a_replaced_signing_key_needs_a_new_grant() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.cluster.signing_key = new_leaf(2).signing_key;
    fleet.set_signers(&[]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![]));
    fleet.grant("alice", alice);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![alice]));
}

#[test]
fn a_revocation_stays_due_until_the_keys_rotate() {
    let (mut fleet, alice) = TestFleet::with_reader();
    let bob = new_user();
    fleet.revoke("alice", alice);
    assert_eq!((fleet.apply(), fleet.readers()), (Ok(true), vec![]));
    fleet.grant("bob", bob);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![bob]));
    assert_eq!(fleet.sync(), Ok(false));
}

#[test]
fn losing_a_reader_rotates_even_without_a_revoked_list() {
    let (mut fleet, alice) = TestFleet::with_reader();
    let replacement = new_user();
    fleet.grant("alice", replacement);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![replacement]));
    fleet.set_grant(("alice", alice), &[new_leaf(3)], &[]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![]));
}

/// A reader or the shares may have passed on the keys while the agent was offline.
#[test]
fn revoking_a_reader_the_agent_never_saw_rotates() {
    for mut fleet in [TestFleet::new(), TestFleet::with_reader().0] {
        let bob = new_user();
        fleet.grant("bob", bob);
        fleet.revoke("bob", bob);
        assert_eq!(fleet.sync(), Ok(true));
        assert!(!fleet.readers().contains(&bob));
    }
}

#[test]
fn removing_a_signer_rotates_the_keys() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.set_signers(&[new_user()]);
    assert_eq!(fleet.sync(), Ok(false));
    fleet.set_signers(&[]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![alice]));
    fleet.set_signers(&[new_user()]);
    fleet.set_signers(&[]);
    assert_eq!(fleet.sync(), Ok(true), "the agent never saw this signer in office");
}

#[test]
fn a_reset_drops_all_readers_and_rotates() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.reset();
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![]));
    fleet.grant("alice", alice);
    fleet.sync().unwrap();
    fleet.reset();
    fleet.grant("alice", alice);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![alice]));
}

#[test]
fn an_agent_refuses_a_rolled_back_access_log() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.revoke("alice", alice);
    fleet.sync().unwrap();
    let granted = fleet.entries[1].clone();
    fleet.entries.push(granted);
    assert_eq!(fleet.sync(), Err(AccessError::OutOfOrder(2)), "a replayed grant");
    fleet.entries.truncate(2);
    assert_eq!(fleet.sync(), Err(AccessError::Rollback(3)));
    fleet.grant("alice", alice);
    assert_eq!(fleet.sync(), Err(AccessError::Rollback(3)), "a fork");
    fleet.entries.clear();
    assert_eq!((fleet.sync(), fleet.readers()), (Err(AccessError::Rollback(3)), vec![]));
}

#[test]
fn lost_or_outdated_agent_state_cannot_undo_a_revocation() {
    let (mut fleet, alice) = TestFleet::with_reader();
    let outdated = fleet.follower.clone();
    fleet.revoke("alice", alice);
    fleet.sync().unwrap();
    for state in [AccessFollower::default(), outdated] {
        fleet.follower = state;
        let refusal = fleet.follower.readers_for(fleet.keyring.read_keys());
        assert_eq!(refusal, Err(AccessError::Rollback(fleet.follower.head().map_or(2, |_| 3))));
        let revocation = fleet.entries.pop().unwrap();
        assert_eq!(fleet.sync(), Err(AccessError::Rollback(3)));
        fleet.entries.push(revocation);
        assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![]));
    }
}

#[test]
fn an_agent_that_lost_its_state_applies_missed_revocations() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.revoke("alice", alice);
    fleet.follower = AccessFollower::default();
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(true), vec![]));
}

#[test]
fn grants_survive_a_recovery_key_rotation() {
    let (mut fleet, alice) = TestFleet::with_reader();
    fleet.recovery = RecoverySecret::generate(&SystemRandom);
    fleet.set_signers(&[]);
    assert_eq!((fleet.sync(), fleet.readers()), (Ok(false), vec![alice]));
    let trust = (FLEET, &fleet.recovery.public());
    fleet.follower = AccessFollower::default();
    let enrolled_later =
        fleet.follower.advance(&fleet.fetch(), trust, &fleet.cluster, None).unwrap();
    assert!(enrolled_later.readers().eq([&alice]));
}
