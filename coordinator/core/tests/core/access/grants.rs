//! Tests for the access log, personal keys and key packages.

use coordinator_core::{
    AccessProblem, AccessRecord, AccessRecordName, AccessSubject, Actor, AppendAccessEntry,
    AuditSender, Command, DecideChange, Field, FleetRecord, InitFleet, KeyEnvelope, KeyPackage,
    Limit, Outcome, PendingChange, PerformChange, PrincipalId, PublishReadKeys, RaiseLevel,
    RecordName, Refusal, RegisterPersonalKey, Request, RequestChange, ShareReadKeys, State,
    UserRole, codec, limits,
};
use ed25519_dalek::Signer;
use proto_types::access::{
    AccessChange, AccessEntry, ClusterLeaf, ClusterSet, ENTRY_BYTES_MAX, Grantee, LEAVES_MAX,
    PersonalPublicKey,
};
use proto_types::{AccessHash, ClusterId, Code, Epoch, FleetId, Level, LogIndex, NodeId};

use crate::access::enrollment::revoke;
use crate::access::keys::{recovery, rotate};
use crate::encoding::fixtures::{round_trip, state_bytes};
use crate::levels::ACCESS_LEVEL;
use crate::scenario::{CoreTestWorld, FLEET, cluster, public_key, signing_key};

/// Key numbers. The recovery key has the same signing key as `signing_key(RECOVERY)`.
const RECOVERY: u8 = 100;
const ANN: u8 = 101;
const BOB: u8 = 102;
const EVE: u8 = 103;
const CHANGED: Outcome = Outcome::AccessRecorded { is_changed: true };
const UNCHANGED: Outcome = Outcome::AccessRecorded { is_changed: false };

fn key(n: u8) -> PersonalPublicKey {
    PersonalPublicKey { hpke: [n; 32], signing: public_key(&signing_key(n)) }
}

fn set(clusters: &[u8]) -> ClusterSet {
    ClusterSet::new(clusters.iter().map(|n| ClusterLeaf {
        id: cluster(*n),
        signing_key: public_key(&signing_key(*n)),
        name: format!("c{n}"),
    }))
}

fn signers() -> AccessChange {
    AccessChange::Signers([("ann".to_owned(), key(ANN))].into())
}

/// Returns the entry that follows the head of the log.
fn next_entry(state: &State, author: u8, change: AccessChange) -> AccessEntry {
    let head = state.access_log().head;
    AccessEntry {
        fleet: FLEET,
        epoch: head.map_or(1, |head| head.epoch),
        index: head.map_or(1, |head| head.index + 1),
        previous: head.map_or(AccessHash::ZERO, |head| head.hash),
        author: key(author).signing,
        change,
    }
}

fn append(entry: &AccessEntry, signer: u8, set: Vec<u8>) -> Command {
    let signed = entry.sign(|input| signing_key(signer).sign(input).to_bytes()).unwrap();
    Command::AppendAccessEntry(AppendAccessEntry { entry: signed.to_vec(), set })
}

fn first_entry(epoch: u64, author: u8) -> Command {
    let entry = AccessEntry { epoch, ..next_entry(&State::new(), author, signers()) };
    append(&entry, author, Vec::new())
}

fn grant_change(user: &str, n: u8, set: &ClusterSet) -> AccessChange {
    let grantee = Grantee { user: user.to_owned(), key: key(n), selectors: vec!["env".to_owned()] };
    AccessChange::Grant { clusters: set.root(), users: vec![grantee], revoked: Vec::new() }
}

/// Returns Ann's grant of `clusters` to a user with key `n`.
fn grant(state: &State, user: &str, n: u8, clusters: &[u8]) -> Command {
    let set = set(clusters);
    append(&next_entry(state, ANN, grant_change(user, n, &set)), ANN, set.to_vec())
}

fn envelope(n: u8) -> KeyEnvelope {
    KeyEnvelope { reader: key(n).fingerprint(), ciphertext: [n; 80] }
}

fn package(keys: &[u8], readers: &[u8]) -> KeyPackage {
    KeyPackage { keys: keys.into(), envelopes: readers.iter().copied().map(envelope).collect() }
}

fn publication(n: u8, readers: &[u8]) -> PublishReadKeys {
    PublishReadKeys {
        cluster: cluster(n),
        epoch: Epoch::new(1),
        lineage: 0,
        package: Some(package(b"keys", readers)),
        acknowledgement: b"ack".to_vec(),
    }
}

fn publish(n: u8, readers: &[u8]) -> Command {
    Command::PublishReadKeys(publication(n, readers))
}

fn share(n: u8, reader: u8, keys: &[u8]) -> Command {
    let envelope = envelope(reader);
    Command::ShareReadKeys(ShareReadKeys { cluster: cluster(n), keys: keys.into(), envelope })
}

pub(crate) fn register_key(n: u8) -> Command {
    Command::RegisterPersonalKey(RegisterPersonalKey { key: key(n) })
}

/// Applies a command that a user sent.
pub(crate) fn send(
    world: &mut CoreTestWorld,
    (name, role): (&str, UserRole),
    command: Command,
) -> Outcome {
    let actor = Actor::User { name: name.to_owned(), role };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    world.apply(&Request { sender, ..world.request(command) }).outcome
}

pub(crate) fn admin(world: &mut CoreTestWorld, name: &str, command: Command) -> Outcome {
    send(world, (name, UserRole::Admin), command)
}

/// Returns the action and text of each audit entry.
pub(crate) fn audit_lines(state: &State) -> Vec<String> {
    let entries = state.audit().tail().map(|bytes| codec::decode_audit_entry(bytes).unwrap());
    entries.map(|entry| format!("{}: {}", entry.act, entry.subject.text)).collect()
}

/// Restores a snapshot into a fleet without clusters.
pub(crate) fn restore(world: &mut CoreTestWorld, snapshot: &State) {
    let bytes = state_bytes(snapshot);
    world.ok(crate::recovery::restore::begin(crate::scenario::lease(7), &bytes, &[]));
    crate::recovery::restore::send(world, &bytes);
    world.ok(crate::recovery::restore::finish());
    assert_round_trip(&world.state);
}

pub(crate) fn assert_round_trip(state: &State) {
    assert!(round_trip(state) == *state);
}

fn empty_fleet() -> CoreTestWorld {
    let mut world = CoreTestWorld::empty();
    let (name, recovery) = ("home".to_owned(), recovery(RECOVERY).0);
    world.ok(Command::InitFleet(InitFleet { fleet: FLEET, name, recovery }));
    world.ok(Command::RaiseLevel(RaiseLevel { to: ACCESS_LEVEL }));
    world
}

/// Returns a fleet in which Ann signs, Bob reads clusters 1 and 2, and Eve reads cluster 1.
fn world() -> CoreTestWorld {
    let mut world = empty_fleet();
    world.add_cluster(1);
    world.add_cluster(2);
    world.ok(first_entry(1, RECOVERY));
    world.ok(grant(&world.state, "bob", BOB, &[1, 2]));
    world.ok(grant(&world.state, "eve", EVE, &[1]));
    world.ok(publish(1, &[BOB, EVE]));
    world.ok(publish(2, &[BOB, EVE]));
    world
}

/// Returns the numbers of the keys that have an envelope for cluster `n`.
fn holders(state: &State, n: u8) -> Vec<u8> {
    let holders = state.key_holders(&cluster(n));
    [ANN, BOB, EVE].into_iter().filter(|n| holders.contains(&key(*n).fingerprint())).collect()
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let state = world().state;
    let acknowledge = PublishReadKeys { package: None, lineage: 2, ..publication(1, &[]) };
    vec![
        ("register_personal_key", register_key(BOB)),
        ("append_access_entry-signers", first_entry(1, RECOVERY)),
        ("append_access_entry-grant", grant(&state, "bob", BOB, &[1])),
        ("append_access_entry-revoke", grant(&state, "bob", BOB, &[])),
        ("publish_read_keys", publish(1, &[BOB, EVE])),
        ("publish_read_keys-acknowledgement", Command::PublishReadKeys(acknowledge)),
        ("share_read_keys", share(1, EVE, b"shared")),
    ]
}

/// Returns a state with every kind of access row.
pub(crate) fn state() -> State {
    let mut world = world();
    assert_eq!(admin(&mut world, "bob", register_key(BOB)), CHANGED);
    assert_eq!(admin(&mut world, "bob", share(1, EVE, b"shared")), CHANGED);
    world.state
}

#[test]
fn recovery_imports_only_intact_and_granted_key_packages() {
    let mut world = world();
    let record = AccessRecord::of(&world.state, AccessSubject::Keys(cluster(1))).unwrap();
    let (newer, _) = record.encode(0, LogIndex::new(9));
    let records = [(newer, b"damaged".to_vec()), record.encode(0, LogIndex::new(8))];
    world.ok(grant(&world.state, "eve", EVE, &[]));
    let now = world.state.log_time();
    let fleet_record = FleetRecord::of(&world.state, 1, now, Vec::new()).unwrap();
    assert!(holders(fleet_record.state(), 1).is_empty());
    let state = fleet_record.state().with_key_packages(&records);
    assert_eq!((holders(&state, 1), holders(&state, 2)), (vec![BOB], vec![]));
    assert_round_trip(&state);
}

#[test]
fn only_signers_and_current_recovery_key_append() {
    let untrusted = Refusal::from(AccessProblem::NotASigner);
    assert_eq!(empty_fleet().refused(first_entry(1, ANN)), untrusted);
    let mut world = world();
    let entry = |world: &CoreTestWorld, author| next_entry(&world.state, author, signers());
    assert_eq!(world.refused(append(&entry(&world, BOB), BOB, vec![])), untrusted);
    assert_eq!(world.refused(append(&entry(&world, ANN), BOB, vec![])), untrusted);
    let foreign = AccessEntry { fleet: FleetId::ZERO, ..entry(&world, ANN) };
    assert_eq!(world.refused(append(&foreign, ANN, vec![])).code(), Code::WrongFleet);
    let garbage = AppendAccessEntry { entry: vec![1; 200], set: vec![] };
    assert_eq!(world.refused(Command::AppendAccessEntry(garbage)).code(), Code::InvalidArgument);

    world.ok(rotate(RECOVERY, 99));
    assert_eq!(world.refused(append(&entry(&world, RECOVERY), RECOVERY, vec![])), untrusted);
    assert_eq!(world.ok(append(&entry(&world, 99), 99, vec![])), CHANGED);
}

#[test]
fn replayed_grant_conflicts_and_last_entry_is_idempotent() {
    let mut world = world();
    let granted = grant(&world.state, "eve", EVE, &[1, 2]);
    let concurrent = grant(&world.state, "ann", ANN, &[1]);
    assert_eq!(world.ok(granted.clone()), CHANGED);
    assert_eq!(world.ok(granted.clone()), UNCHANGED);
    assert_eq!(world.refused(concurrent).code(), Code::Conflict);
    world.ok(grant(&world.state, "eve", EVE, &[]));
    assert_eq!(world.refused(granted).code(), Code::Conflict);
    assert_eq!(world.refused(first_entry(1, RECOVERY)).code(), Code::Conflict);

    let head = world.state.access_log().head.unwrap();
    let count = |index, hash| world.state.access_entries_after(index, hash).count();
    assert_eq!(count(head.index, head.hash), 0);
    for unknown in [0, 1, 6, u64::MAX] {
        assert_eq!(count(unknown, head.hash), 5);
    }
}

#[test]
fn cluster_sets_match_roots_and_unused_ones_are_dropped() {
    let mut world = world();
    let command = |world: &CoreTestWorld, user, clusters: &[u8], sent: Vec<u8>| {
        append(&next_entry(&world.state, ANN, grant_change(user, EVE, &set(clusters))), ANN, sent)
    };
    let invalid = Refusal::InvalidField { field: Field::ClusterSet };
    assert_eq!(world.refused(command(&world, "eve", &[2], vec![])), invalid);
    assert_eq!(world.refused(command(&world, "eve", &[2], set(&[1]).to_vec())), invalid);
    assert_eq!(world.refused(command(&world, "eve", &[], set(&[1]).to_vec())), invalid);
    assert_eq!(world.state.membership_proofs(cluster(1)).count(), 2);

    world.ok(command(&world, "eve", &[1, 2], vec![]));
    assert!(world.state.cluster_set(&set(&[1]).root()).is_none());
    world.ok(command(&world, "bob", &[], vec![]));
    let roots: Vec<_> = world.state.membership_proofs(cluster(2)).map(|it| it.root()).collect();
    assert_eq!(roots, [set(&[1, 2]).root()]);
    assert_round_trip(&world.state);
}

#[test]
fn revocation_drops_envelopes_and_empty_packages() {
    let mut world = CoreTestWorld { state: state(), ..world() };
    assert_eq!(holders(&world.state, 2), [BOB], "Eve has no grant for cluster 2");
    let packages = world.state.key_packages(&cluster(1), "eve");
    assert_eq!(packages, [package(b"keys", &[EVE]), package(b"shared", &[EVE])]);

    world.ok(grant(&world.state, "bob", BOB, &[2]));
    assert_eq!((holders(&world.state, 1), holders(&world.state, 2)), (vec![EVE], vec![BOB]));
    // A new key replaces the old one, and a later grant does not restore the envelopes.
    world.ok(grant(&world.state, "eve", ANN, &[1]));
    world.ok(grant(&world.state, "eve", EVE, &[1]));
    assert_eq!(world.state.key_packages(&cluster(1), "eve"), []);
    assert_eq!(world.state.access_acknowledgement(&cluster(1)), b"ack");
    // A key keeps its envelopes while another user's grant covers it.
    world.ok(grant(&world.state, "bot", BOB, &[2]));
    world.ok(grant(&world.state, "bob", BOB, &[]));
    assert_eq!(holders(&world.state, 2), [BOB]);
    assert_round_trip(&world.state);
}

#[test]
fn only_recovery_key_resets_the_access_log() {
    let mut world = CoreTestWorld { state: state(), ..world() };
    assert_eq!(world.refused(first_entry(2, ANN)).code(), Code::BadSignature);
    assert_eq!(world.ok(first_entry(2, RECOVERY)), CHANGED);
    let state = &world.state;
    assert_eq!(state.access_entries_after(0, AccessHash::ZERO).count(), 1);
    assert!(state.access_log().grants.is_empty() && holders(state, 1).is_empty());
    assert_eq!(state.membership_proofs(cluster(1)).count(), 0);
    assert_eq!(state.personal_keys().count(), 1);
    assert_round_trip(state);
}

#[test]
fn invariant_e1_only_active_agent_publishes_read_keys() {
    let mut world = world();
    let command = |edit: fn(&mut PublishReadKeys)| {
        let mut command = publication(1, &[BOB]);
        edit(&mut command);
        Command::PublishReadKeys(command)
    };
    assert_eq!(world.refused(command(|it| it.epoch = Epoch::new(2))).code(), Code::StaleEpoch);
    assert_eq!(world.refused(command(|it| it.lineage = 1)).code(), Code::StaleHead);
    for invalid in [
        command(|it| it.acknowledgement = vec![1; 257]),
        command(|it| it.package = Some(package(b"", &[BOB]))),
        command(|it| it.package = Some(package(b"keys", &[BOB, BOB]))),
    ] {
        assert_eq!(world.refused(invalid), Refusal::InvalidField { field: Field::KeyPackage });
    }
    // A new lineage cannot replace the package of an earlier one.
    world.ok(crate::access::keys::begin(&world, 1, 1, &signing_key(1)));
    assert_eq!(world.refused(command(|_| {})).code(), Code::StaleHead);
    world.ok(command(|it| (it.lineage, it.package) = (1, Some(package(b"new", &[BOB])))));
    let packages = world.state.key_packages(&cluster(1), "bob");
    assert_eq!(packages, [package(b"keys", &[BOB]), package(b"new", &[BOB])]);
}

#[test]
fn only_readers_and_admins_share_with_granted_keys() {
    let mut world = world();
    let eve = ("eve", UserRole::Viewer);
    let refused = |problem: AccessProblem| Outcome::Refused(problem.into());
    assert_eq!(send(&mut world, eve, share(2, BOB, b"k")), refused(AccessProblem::ReaderNeeded));
    assert_eq!(admin(&mut world, "ann", share(2, EVE, b"k")), refused(AccessProblem::NoGrant));
    assert_eq!(send(&mut world, eve, share(1, BOB, b"old")), CHANGED);
    assert_eq!(send(&mut world, eve, share(1, BOB, b"new")), CHANGED);
    assert_eq!(world.state.key_packages(&cluster(1), "bob")[1..], [package(b"new", &[BOB])]);

    let largest = vec![1; limits::PACKAGE_BYTES_MAX];
    for name in ["a", "b", "c", "d"] {
        assert_eq!(admin(&mut world, name, share(2, BOB, &largest)), CHANGED);
    }
    let outcome = admin(&mut world, "e", share(2, BOB, b"k"));
    let refusal = outcome.refusal();
    assert!(matches!(refusal, Some(Refusal::LimitReached { limit: Limit::KeyPackageBytes, .. })));
}

#[test]
fn largest_access_commands_fit_in_a_log_entry() {
    let mut world = world();
    let leaves = (0..LEAVES_MAX as u128).map(|n| ClusterLeaf {
        id: ClusterId::from_bytes(n.to_be_bytes()),
        signing_key: public_key_of_number(n),
        name: "n".repeat(63),
    });
    let set = ClusterSet::new(leaves);
    let selectors = vec!["s".repeat(ENTRY_BYTES_MAX - 300)];
    let users = vec![Grantee { user: "ann".to_owned(), key: key(ANN), selectors }];
    let change = AccessChange::Grant { clusters: set.root(), users, revoked: Vec::new() };
    let grant = append(&next_entry(&world.state, ANN, change), ANN, set.to_vec());
    let envelopes = (0..limits::GRANTS_MAX as u128).map(|n| KeyEnvelope {
        reader: public_key_of_number(n).fingerprint(),
        ciphertext: [1; 80],
    });
    let keys = vec![1; limits::PACKAGE_BYTES_MAX].into();
    let package = Some(KeyPackage { keys, envelopes: envelopes.collect() });
    let publish = Command::PublishReadKeys(PublishReadKeys { package, ..publication(1, &[]) });
    for command in [grant, publish] {
        let bytes = codec::encode_request(&world.request(command.clone())).len();
        // The rest is for the session and the sender.
        assert!(bytes + 1024 < limits::ACCESS_COMMAND_BYTES_MAX, "{bytes}");
        assert_eq!(world.ok(command), CHANGED);
    }
    assert_round_trip(&world.state);
    assert_eq!(size_of::<KeyEnvelope>(), 112);
}

fn public_key_of_number(n: u128) -> proto_types::SigningPublicKey {
    proto_types::SigningPublicKey::from_slice(&n.to_be_bytes().repeat(2)).unwrap()
}

#[test]
fn access_changes_are_audited_except_publications() {
    let mut world = world();
    for command in [register_key(BOB), register_key(BOB), share(1, EVE, b"k"), publish(1, &[BOB])] {
        admin(&mut world, "bob", command);
    }
    for clusters in [&[1, 2][..], &[]] {
        let command = grant(&world.state, "eve", EVE, clusters);
        admin(&mut world, "ann", command);
    }
    admin(&mut world, "ann", first_entry(2, RECOVERY));
    let expected = [
        format!("register-personal-key: fingerprint {}", key(BOB).fingerprint()),
        format!("share-read-keys: fingerprint {}", key(EVE).fingerprint()),
        "grant-access: entry 4: access set to 2 clusters for eve".to_owned(),
        "revoke-access: entry 5: access revoked for eve".to_owned(),
        "set-access-signers: entry 1: log reset, all access revoked; signers set to ann".to_owned(),
    ];
    assert_eq!(audit_lines(&world.state), expected);
}

#[test]
fn revoked_users_and_deleted_clusters_lose_their_rows() {
    let mut world = CoreTestWorld { state: state(), ..world() };
    world.ok(revoke(PrincipalId::User("bob".to_owned())));
    let outcome = admin(&mut world, "bob", register_key(BOB));
    assert_eq!(outcome, Outcome::Refused(Refusal::CertificateVoid));
    assert_eq!(world.state.personal_keys().count(), 0);

    let what = PendingChange::DeleteCluster { cluster: cluster(1) };
    admin(&mut world, "ann", Command::RequestChange(RequestChange { what }));
    let change_id = LogIndex::new(world.index);
    admin(&mut world, "eve", Command::DecideChange(DecideChange { change_id, approve: true }));
    world.now_ms += limits::CHANGE_DELAY_MS;
    world.ok(Command::PerformChange(PerformChange { change_id }));
    assert_eq!((holders(&world.state, 1), holders(&world.state, 2)), (vec![], vec![BOB]));
    assert_round_trip(&world.state);
}

#[test]
fn access_records_round_trip_and_detect_damage() {
    let (state, keys) = (state(), AccessSubject::Keys(cluster(1)));
    let encode = |subject| AccessRecord::of(&state, subject).unwrap().encode(2, LogIndex::new(30));
    let (name, bytes) = encode(AccessSubject::Log);
    let log = AccessRecord::decode_log(name, &bytes).unwrap();
    assert_eq!((log.access_log(), log.fleet()), (state.access_log(), state.fleet()));
    assert_eq!(log.membership_proofs(cluster(1)).count(), 2);
    assert!(holders(&log, 1).is_empty(), "keys must be erasable without the log");
    assert_eq!(AccessRecord::decode_log(name, &bytes[1..]).unwrap_err().code(), Code::Damaged);

    let (name, mut bytes) = encode(keys);
    let packages = AccessRecord::decode_keys(name, &bytes).unwrap();
    assert_eq!(packages.iter().map(|it| it.envelopes.len()).collect::<Vec<_>>(), [2, 1]);
    assert_eq!(packages[1], package(b"shared", &[EVE]));
    *bytes.last_mut().unwrap() ^= 1;
    assert_eq!(AccessRecord::decode_keys(name, &bytes).unwrap_err().code(), Code::Damaged);

    for (name, _) in [AccessSubject::Log, keys].map(encode) {
        let path = name.to_string();
        assert_eq!(path.parse::<AccessRecordName>().unwrap(), name);
        // Version 0.2.0 skips the objects whose names it cannot parse.
        assert!(path.strip_prefix("catalog/").unwrap().parse::<RecordName>().is_err());
    }
}

#[test]
fn only_affected_access_records_change() {
    let mut world = world();
    let before = AccessRecord::all(&world.state);
    let acknowledgement = b"another".to_vec();
    let acknowledge = PublishReadKeys { package: None, acknowledgement, ..publication(1, &[]) };
    world.ok(Command::PublishReadKeys(acknowledge));
    assert!(AccessRecord::all(&world.state) == before);

    world.ok(grant(&world.state, "eve", EVE, &[]));
    let after = AccessRecord::all(&world.state);
    let changed = before.keys().filter(|subject| before.get(subject) != after.get(subject));
    assert!(changed.eq(&[AccessSubject::Log, AccessSubject::Keys(cluster(1))]));
    world.ok(grant(&world.state, "bob", BOB, &[]));
    assert!(AccessRecord::all(&world.state).into_keys().eq([AccessSubject::Log]));
}

#[test]
fn snapshot_restore_keeps_the_newer_access_log() {
    let snapshot = state();
    let mut new = empty_fleet();
    restore(&mut new, &snapshot);
    assert_eq!(new.state.access_log(), snapshot.access_log());
    assert_eq!((holders(&new.state, 1), new.state.personal_keys().count()), (vec![BOB, EVE], 1));

    // This fleet has the snapshot's entries, and a later revocation.
    let mut ahead = empty_fleet();
    ahead.ok(first_entry(1, RECOVERY));
    ahead.ok(grant(&ahead.state, "bob", BOB, &[1, 2]));
    ahead.ok(grant(&ahead.state, "eve", EVE, &[1]));
    ahead.ok(grant(&ahead.state, "eve", EVE, &[]));
    let mut reset = empty_fleet();
    reset.ok(first_entry(2, RECOVERY));
    for (mut world, expected) in [(ahead, vec![BOB]), (reset, vec![])] {
        let log = world.state.access_log().clone();
        restore(&mut world, &snapshot);
        assert_eq!((world.state.access_log(), holders(&world.state, 1)), (&log, expected));
    }
}

#[test]
fn lost_changes_require_review_only_with_grants() {
    let is_due = |state: &State| state.findings().any(|(key, _)| key.kind == "access-unreviewed");
    for (level, has_grants, expected) in [(9, true, true), (9, false, false), (8, true, false)] {
        let (mut old, mut new) = (world(), empty_fleet());
        if !has_grants {
            old.ok(first_entry(2, RECOVERY));
        }
        for world in [&mut old, &mut new] {
            world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level) }));
        }
        restore(&mut new, &old.state);
        old.voters = crate::scenario::nodes(&[1]);
        old.ok(crate::recovery::forced::force_recovery(1, &[1, 2, 3]));
        assert_eq!([is_due(&new.state), is_due(&old.state)], [expected; 2], "level {level}");
    }
}

#[test]
fn package_without_an_access_log_is_discarded() {
    let mut world = empty_fleet();
    world.add_cluster(1);
    admin(&mut world, "bob", register_key(BOB));
    assert_eq!(world.ok(publish(1, &[BOB])), UNCHANGED);
}

#[test]
fn sso_user_cannot_be_a_signer() {
    let mut world = world();
    world.ok(Command::RaiseLevel(RaiseLevel { to: crate::levels::SSO_LEVEL }));
    let change = AccessChange::Signers([(super::sso::BOB.to_owned(), key(BOB))].into());
    let command = append(&next_entry(&world.state, RECOVERY, change), RECOVERY, Vec::new());
    assert_eq!(world.refused(command), Refusal::from(AccessProblem::SsoSigner));
}
