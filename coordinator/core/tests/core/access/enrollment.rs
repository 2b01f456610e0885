//! Tests for enrollment tokens, certificate renewal and revocation.

use std::collections::BTreeMap;

use coordinator_core::{
    Actor, AuditSender, Command, CreateEnrollToken, DecideEnrollment, EnrollGrant,
    EnrollmentStatus, Outcome, PrincipalId, RaiseLevel, RecordCertificate, RecordClusterUids,
    RedeemEnrollToken, Refusal, RegisterCluster, Request, RevokeParty, SetAuthority, State,
    UserRole, limits,
};
use proto_types::{ClusterId, Code, Level, LogTime, NodeId, SigningPublicKey};

use crate::scenario::{CoreTestWorld, HOUR_MS, cluster, public_key, register_cluster, signing_key};

const KEY: [u8; 32] = [8; 32];
const OTHER_KEY: [u8; 32] = [9; 32];
const CERTIFICATE_EXPIRY: LogTime = LogTime::from_millis(90_000_000);

/// Returns a world with a CA and a manually registered cluster 1.
pub(crate) fn world() -> CoreTestWorld {
    let mut world = CoreTestWorld::new();
    world.ok(Command::SetAuthority(SetAuthority {
        root_certificate: b"certificate".to_vec(),
        sealed_root_key: b"sealed".to_vec(),
    }));
    world
}

pub(crate) fn labels() -> BTreeMap<String, String> {
    [("env".to_owned(), "prod".to_owned())].into()
}

pub(crate) fn cluster_grant(n: u8, again: bool) -> EnrollGrant {
    let name = register_cluster(n).name;
    let labels = if again { BTreeMap::new() } else { labels() };
    EnrollGrant::Cluster { cluster: cluster(n), name, labels, again }
}

fn ann_grant(role: UserRole, again: bool) -> EnrollGrant {
    EnrollGrant::User { name: "ann".to_owned(), role, again }
}

fn token(number: u8, grant: EnrollGrant) -> CreateEnrollToken {
    let count = if matches!(grant, EnrollGrant::Clusters { .. }) { 2 } else { 1 };
    CreateEnrollToken { token: [number; 32], grant, count, ttl_ms: HOUR_MS }
}

pub(crate) fn create(number: u8, grant: EnrollGrant) -> Command {
    Command::CreateEnrollToken(Box::new(token(number, grant)))
}

fn signing(n: u8) -> SigningPublicKey {
    public_key(&signing_key(n))
}

fn redeem(number: u8, key: [u8; 32], signing_key: SigningPublicKey) -> RedeemEnrollToken {
    RedeemEnrollToken {
        token: [number; 32],
        key,
        name: String::new(),
        candidate: cluster(77),
        signing_key,
        kube_system_uid: None,
        ends: CERTIFICATE_EXPIRY,
    }
}

pub(crate) fn redeem_as_agent(number: u8, key: [u8; 32], n: u8) -> Command {
    Command::RedeemEnrollToken(Box::new(redeem(number, key, signing(n))))
}

pub(crate) fn redeem_as_user(number: u8, key: [u8; 32]) -> Command {
    Command::RedeemEnrollToken(Box::new(redeem(number, key, SigningPublicKey::ZERO)))
}

pub(crate) fn shared_token_redemption(number: u8, key: [u8; 32], n: u8) -> RedeemEnrollToken {
    let name = register_cluster(n).name;
    RedeemEnrollToken { name, candidate: cluster(n), ..redeem(number, key, signing(n)) }
}

pub(crate) fn redeem_shared_token(number: u8, key: [u8; 32], n: u8) -> Command {
    Command::RedeemEnrollToken(Box::new(shared_token_redemption(number, key, n)))
}

pub(crate) fn agent(n: u8) -> PrincipalId {
    PrincipalId::Agent(cluster(n))
}

fn ann() -> PrincipalId {
    PrincipalId::User("ann".to_owned())
}

pub(crate) fn revoke(party: PrincipalId) -> Command {
    Command::RevokeParty(RevokeParty { party })
}

pub(crate) fn renew(party: PrincipalId, generation: u32, ends: LogTime) -> Command {
    Command::RecordCertificate(RecordCertificate { party, generation, ends })
}

pub(crate) fn decide(n: u8, approve: bool) -> Command {
    Command::DecideEnrollment(DecideEnrollment { cluster: cluster(n), approve })
}

pub(crate) fn enrolled(n: u8, generation: u32) -> Outcome {
    Outcome::Enrolled { cluster: Some(cluster(n)), generation }
}

/// Returns a sample of every command for the format fixtures.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let many = EnrollGrant::Clusters { labels: labels(), auto_approve: false };
    let mut of_kubernetes = shared_token_redemption(3, KEY, 3);
    of_kubernetes.kube_system_uid = Some("u-3".to_owned());
    vec![
        ("create_enrol_token", create(1, cluster_grant(2, false))),
        ("create_enrol_token-again", create(1, cluster_grant(1, true))),
        ("create_enrol_token-operator", create(2, ann_grant(UserRole::Admin, true))),
        ("create_enrol_token-many", create(3, many)),
        ("redeem_enrol_token", redeem_as_agent(1, KEY, 2)),
        ("redeem_enrol_token-operator", redeem_as_user(2, KEY)),
        ("redeem_enrol_token-many", Command::RedeemEnrollToken(Box::new(of_kubernetes))),
        (
            "record_certificate",
            renew(PrincipalId::Coordinator(NodeId::new(2)), 0, CERTIFICATE_EXPIRY),
        ),
        ("record_certificate-agent", renew(agent(1), 3, CERTIFICATE_EXPIRY)),
        ("revoke_party", revoke(agent(1))),
        ("revoke_party-operator", revoke(ann())),
        ("decide_enrolment", decide(3, true)),
        ("decide_enrolment-reject", decide(3, false)),
    ]
}

/// Returns a state with a row of every kind.
pub(crate) fn state() -> State {
    let mut world = world();
    let many = EnrollGrant::Clusters { labels: labels(), auto_approve: false };
    world.ok(create(1, cluster_grant(2, false)));
    world.ok(redeem_as_agent(1, KEY, 2));
    world.ok(create(2, ann_grant(UserRole::Viewer, false)));
    world.ok(redeem_as_user(2, KEY));
    world.ok(revoke(ann()));
    world.ok(renew(PrincipalId::Coordinator(NodeId::new(2)), 0, CERTIFICATE_EXPIRY));
    world.ok(create(3, many));
    world.ok(redeem_shared_token(3, KEY, 3));
    world.ok(redeem_shared_token(3, OTHER_KEY, 4));
    world.ok(decide(4, false));
    world.state
}

#[test]
fn enroll_registers_cluster_once_for_one_key() {
    let mut world = world();
    let expires = LogTime::from_millis(world.now_ms + HOUR_MS);
    let made = Outcome::EnrollTokenCreated { cluster: Some(cluster(2)), expires };
    assert_eq!(world.ok(create(1, cluster_grant(2, false))), made);
    assert_eq!(world.ok(create(1, cluster_grant(2, false))), made, "the same again");
    assert!(world.state.cluster(&cluster(2)).is_none(), "nothing before the agent comes");
    let refused = Refusal::EnrollTokenRefused;
    assert_eq!(world.refused(redeem_as_agent(7, KEY, 2)), refused, "guessed");
    assert_eq!(world.ok(redeem_as_agent(1, KEY, 2)), enrolled(2, 1));
    let row = world.state.cluster(&cluster(2)).unwrap();
    assert_eq!((&row.labels, row.signing_key), (&labels(), signing(2)));
    assert_eq!(world.ok(redeem_as_agent(1, KEY, 2)), enrolled(2, 1), "a lost answer");
    assert_eq!(world.refused(redeem_as_agent(1, OTHER_KEY, 2)), refused, "used up");
    assert_eq!(world.refused(create(1, cluster_grant(2, false))), refused, "recreated");
    let party = world.state.principal(&agent(2)).unwrap();
    assert_eq!((party.least, party.issued, party.ends), (1, 1, CERTIFICATE_EXPIRY));
    world.now_ms += HOUR_MS;
    assert_eq!(
        world.refused(redeem_as_agent(1, KEY, 2)),
        refused,
        "also the repeat, when it is over"
    );
}

#[test]
fn enroll_again_keeps_cluster_and_revokes_old_certificates() {
    let mut world = world();
    let taken = world.refused(create(1, cluster_grant(1, false)));
    assert_eq!(taken.code(), Code::AlreadyExists, "{taken}");
    let nobody = world.refused(create(1, cluster_grant(2, true)));
    assert_eq!(nobody.code(), Code::NothingMatches, "{nobody}");
    assert!(!world.state.is_certificate_revoked(&agent(1), 0), "registered by hand");
    world.ok(create(1, cluster_grant(1, true)));
    assert!(!world.state.is_certificate_revoked(&agent(1), 0), "a token alone changes nothing");
    let before = world.state.cluster(&cluster(1)).unwrap().clone();
    let differs = Refusal::SigningKeyDiffers { cluster: cluster(1) };
    assert_eq!(world.refused(redeem_as_agent(1, KEY, 9)), differs);
    assert_eq!(world.ok(redeem_as_agent(1, KEY, 1)), enrolled(1, 1), "and that used nothing up");
    assert_eq!(world.state.cluster(&cluster(1)).unwrap(), &before);
    assert!(world.state.is_certificate_revoked(&agent(1), 0));
    assert!(!world.state.is_certificate_revoked(&agent(1), 1));
    world.ok(create(2, cluster_grant(1, true)));
    assert_eq!(world.ok(redeem_as_agent(2, OTHER_KEY, 1)), enrolled(1, 2));
    assert!(world.state.is_certificate_revoked(&agent(1), 1));
    assert_eq!(world.refused(renew(agent(1), 1, CERTIFICATE_EXPIRY)), Refusal::CertificateVoid);
    // A new token replaces an unredeemed one.
    world.ok(create(3, cluster_grant(1, true)));
    world.ok(create(4, cluster_grant(1, true)));
    assert_eq!(world.refused(redeem_as_agent(3, KEY, 1)), Refusal::EnrollTokenRefused);
    assert_eq!(world.ok(redeem_as_agent(4, KEY, 1)), enrolled(1, 3));
}

#[test]
fn enroll_tokens_expire_and_are_validated() {
    let mut world = world();
    world.ok(create(1, cluster_grant(2, false)));
    world.now_ms += HOUR_MS - 1;
    assert_eq!(world.clone().ok(redeem_as_agent(1, KEY, 2)), enrolled(2, 1));
    world.now_ms += 1;
    assert_eq!(world.refused(redeem_as_agent(1, KEY, 2)), Refusal::EnrollTokenRefused);
    world.ok(create(2, cluster_grant(2, false)));
    assert_eq!(world.state.enroll_tokens().count(), 1, "those that are over are forgotten");
    let many = || token(9, EnrollGrant::Clusters { labels: labels(), auto_approve: false });
    let spoil: [fn(&mut CreateEnrollToken); 7] = [
        |token| token.ttl_ms = 0,
        |token| token.ttl_ms = limits::ENROLL_TOKEN_TTL_MS_MAX + 1,
        |token| token.count = 0,
        |token| token.count = limits::ENROLL_COUNT_MAX + 1,
        |token| {
            token.grant = EnrollGrant::Clusters {
                labels: [(String::new(), String::new())].into(),
                auto_approve: false,
            };
        },
        |token| token.grant = cluster_grant(2, false),
        |token| {
            token.count = 1;
            let role = UserRole::Viewer;
            token.grant = EnrollGrant::User { name: "No!".to_owned(), role, again: false };
        },
    ];
    for (at, spoil) in spoil.into_iter().enumerate() {
        let mut bad = many();
        spoil(&mut bad);
        let refused = world.refused(Command::CreateEnrollToken(Box::new(bad)));
        assert_eq!(refused.code(), Code::InvalidArgument, "{at}: {refused}");
    }
    let mut without = CoreTestWorld::new();
    assert_eq!(without.refused(create(1, cluster_grant(2, false))), Refusal::AuthorityMissing);
}

#[test]
fn enroll_user_again_replaces_role() {
    let mut world = world();
    world.ok(create(1, ann_grant(UserRole::Admin, false)));
    let done = |generation| Outcome::Enrolled { cluster: None, generation };
    assert_eq!(world.ok(redeem_as_user(1, KEY)), done(1));
    assert_eq!(world.state.principal(&ann()).unwrap().role, Some(UserRole::Admin));
    let taken = world.refused(create(2, ann_grant(UserRole::Viewer, false)));
    assert_eq!(taken, Refusal::AlreadyEnrolled { name: "ann".to_owned() });
    world.ok(create(2, ann_grant(UserRole::Viewer, true)));
    assert_eq!(world.ok(redeem_as_user(2, OTHER_KEY)), done(2));
    assert_eq!(world.state.principal(&ann()).unwrap().role, Some(UserRole::Viewer));
    assert!(
        world.state.is_certificate_revoked(&ann(), 1),
        "the admin's certificate does not outlive it"
    );
    let now = LogTime::from_millis(world.now_ms);
    let found = world.state.enrollment_status(&[1; 32], &KEY, now);
    assert_eq!(found, None, "the first token's enrollment is removed");
    assert_eq!(world.refused(redeem_as_user(1, KEY)), Refusal::EnrollTokenRefused);
    world.ok(revoke(ann()));
    assert_eq!(world.refused(redeem_as_user(2, OTHER_KEY)), Refusal::EnrollTokenRefused);
    world.ok(create(3, ann_grant(UserRole::Operator, false)));
    assert_eq!(world.ok(redeem_as_user(3, KEY)), done(3), "a revoked name is free");
    assert!(
        world.state.is_certificate_revoked(&ann(), 2)
            && !world.state.is_certificate_revoked(&ann(), 3)
    );
}

#[test]
fn revoke_invalidates_certificates_and_unredeemed_tokens() {
    let mut world = world();
    assert_eq!(world.ok(revoke(ann())), Outcome::PartyRevoked { was_known: false });
    assert!(
        world.state.is_certificate_revoked(&ann(), 0),
        "one that came with the fleet's first files"
    );
    world.ok(renew(agent(1), 0, CERTIFICATE_EXPIRY));
    world.ok(create(1, cluster_grant(1, true)));
    assert_eq!(world.ok(revoke(agent(1))), Outcome::PartyRevoked { was_known: true });
    assert!(world.state.is_certificate_revoked(&agent(1), 0));
    assert_eq!(world.refused(redeem_as_agent(1, KEY, 1)), Refusal::EnrollTokenRefused);
    assert_eq!(world.refused(renew(agent(1), 0, CERTIFICATE_EXPIRY)), Refusal::CertificateVoid);
    let row = world.state.principal(&agent(1)).unwrap().clone();
    assert!(row.is_revoked() && row.ends == LogTime::ZERO);
    world.ok(revoke(agent(1)));
    assert_eq!(world.state.principal(&agent(1)).unwrap(), &row, "again is the same");
    world.ok(create(2, cluster_grant(1, true)));
    let outcome = world.ok(redeem_as_agent(2, KEY, 1));
    assert_eq!(outcome, enrolled(1, 1));
    assert!(!world.state.is_certificate_revoked(&agent(1), 1));
    // Other principals are unaffected. Revoking a coordinator, which must be removed instead, or an
    // unknown cluster fails.
    assert!(!world.state.is_certificate_revoked(&agent(2), 0));
    let node = world.refused(revoke(PrincipalId::Coordinator(NodeId::new(2))));
    assert_eq!(node.code(), Code::InvalidArgument);
    assert_eq!(world.refused(revoke(agent(9))).code(), Code::ClusterNotFound);
}

#[test]
fn revoke_of_own_certificate_is_rejected() {
    let mut world = world();
    let actor = Actor::User { name: "ann".to_owned(), role: UserRole::Admin };
    let sender = Some(AuditSender { actor, certificate: None, via: NodeId::new(1) });
    let own = Request { sender, ..world.request(revoke(ann())) };
    let outcome = world.apply(&own).outcome;
    assert_eq!(outcome, Outcome::Refused(Refusal::OwnCertificate));
    assert!(!world.state.is_certificate_revoked(&ann(), 0));
    let other = PrincipalId::User("bob".to_owned());
    let request = Request { command: revoke(other.clone()), ..own };
    assert_eq!(world.apply(&request).outcome.refusal(), None);
    assert!(world.state.is_certificate_revoked(&other, 0));
}

#[test]
fn renewals_are_recorded_for_valid_principals() {
    let mut world = world();
    let done = |generation| Outcome::CertificateRecorded { generation };
    for (party, generation) in
        [(agent(1), 0), (ann(), 4), (PrincipalId::Coordinator(NodeId::new(2)), 0)]
    {
        let later = LogTime::from_millis(CERTIFICATE_EXPIRY.as_millis() + 7);
        assert_eq!(
            world.ok(renew(party.clone(), generation, CERTIFICATE_EXPIRY)),
            done(generation)
        );
        assert_eq!(world.ok(renew(party.clone(), generation, later)), done(generation));
        let row = world.state.principal(&party).unwrap();
        assert_eq!((row.least, row.issued, row.ends), (0, generation, later));
        assert_eq!(row.since.as_millis(), world.now_ms);
    }
    assert_eq!(world.refused(renew(agent(9), 0, CERTIFICATE_EXPIRY)).code(), Code::ClusterNotFound);
}

#[test]
fn agents_sharing_token_need_approval_and_respect_count() {
    let mut world = world();
    world.ok(create(3, EnrollGrant::Clusters { labels: labels(), auto_approve: false }));
    let pending = |n| Outcome::EnrollmentPending { cluster: cluster(n) };
    assert_eq!(world.ok(redeem_shared_token(3, KEY, 3)), pending(3));
    let mut repeat = shared_token_redemption(3, KEY, 3);
    repeat.candidate = cluster(66);
    assert_eq!(world.ok(Command::RedeemEnrollToken(Box::new(repeat))), pending(3), "asked again");
    // The name of an existing or pending cluster is rejected without consuming the token.
    for n in [1, 3] {
        let mut taken = shared_token_redemption(3, OTHER_KEY, n);
        taken.candidate = cluster(50 + n);
        let refused = world.refused(Command::RedeemEnrollToken(Box::new(taken)));
        assert_eq!(refused.code(), Code::AlreadyExists, "{refused}");
    }
    assert_eq!(world.ok(redeem_shared_token(3, OTHER_KEY, 4)), pending(4));
    assert_eq!(
        world.refused(redeem_shared_token(3, [7; 32], 5)),
        Refusal::EnrollTokenRefused,
        "the third of two"
    );
    assert!(world.state.cluster(&cluster(3)).is_none());
    assert_eq!(world.ok(decide(3, true)), Outcome::EnrollmentDecided { approved: true });
    assert_eq!(world.ok(decide(3, true)), Outcome::EnrollmentDecided { approved: true });
    assert_eq!(world.state.cluster(&cluster(3)).unwrap().labels, labels());
    // An approved agent can fetch its certificate even after the token has expired.
    world.now_ms += HOUR_MS + 1;
    assert_eq!(world.ok(redeem_shared_token(3, KEY, 3)), enrolled(3, 1));
    assert_eq!(world.refused(redeem_shared_token(3, [7; 32], 3)), Refusal::EnrollTokenRefused);
    world.now_ms += limits::ENROLL_APPROVED_MS;
    assert_eq!(world.refused(redeem_shared_token(3, KEY, 3)), Refusal::EnrollTokenRefused);
    assert_eq!(world.refused(decide(9, true)).code(), Code::NothingMatches);
}

#[test]
fn an_agent_cannot_reuse_token_after_rejection() {
    let mut world = world();
    world.ok(create(3, EnrollGrant::Clusters { labels: labels(), auto_approve: false }));
    world.ok(redeem_shared_token(3, KEY, 3));
    assert_eq!(world.ok(decide(3, false)), Outcome::EnrollmentDecided { approved: false });
    assert_eq!(world.refused(redeem_shared_token(3, KEY, 3)), Refusal::EnrollTokenRefused);
    let now = LogTime::from_millis(world.now_ms);
    assert_eq!(world.state.enrollment_status(&[3; 32], &KEY, now), Some(EnrollmentStatus::Refused));
    // Another agent can use the name.
    let mut other = shared_token_redemption(3, OTHER_KEY, 3);
    other.candidate = cluster(4);
    world.ok(Command::RedeemEnrollToken(Box::new(other)));
    assert_eq!(world.state.pending_enrollments().count(), 2);
}

#[test]
fn a_cluster_registered_meanwhile_keeps_its_name() {
    let mut world = world();
    world.ok(create(1, cluster_grant(2, false)));
    let by_hand =
        RegisterCluster { cluster: ClusterId::from_bytes([99; 16]), ..register_cluster(2) };
    world.ok(Command::RegisterCluster(by_hand));
    assert_eq!(world.refused(redeem_as_agent(1, KEY, 2)).code(), Code::AlreadyExists);
}

#[test]
fn a_restored_fleet_skips_generations_and_keeps_revocations() {
    let restored = crate::recovery::restore::restored(&state(), &[1, 2, 9]).state;
    let enrolled = restored.principal(&agent(2)).unwrap();
    assert_eq!((enrolled.least, enrolled.issued), (1, 1_000_001));
    assert!(!restored.is_certificate_revoked(&agent(2), 1), "agent certificates stay valid");
    let revoked = restored.principal(&ann()).unwrap();
    assert!(revoked.is_revoked(), "{revoked:?}");
    assert!(
        restored.is_certificate_revoked(&ann(), 1)
            && restored.is_certificate_revoked(&ann(), 1_000_001)
    );
    assert_eq!(restored.enroll_tokens().count(), 0, "tokens end with the fleet that gave them");
    assert_eq!(restored.pending_enrollments().count(), 0);
}

pub(crate) fn record_uids(uids: &[&str]) -> Command {
    let uids = uids.iter().map(|uid| (*uid).to_owned()).collect();
    Command::RecordClusterUids(RecordClusterUids { cluster: cluster(1), uids })
}

#[test]
fn rebuilt_cluster_keeps_every_uid_from_level_9() {
    let mut world = world();
    let first = register_cluster(1).kube_system_uid.unwrap();
    let uids = |state: &State| -> Vec<String> {
        state.cluster(&cluster(1)).unwrap().known_uids().cloned().collect()
    };
    for (level, expected) in [(8, vec![&*first]), (9, vec!["rebuilt", &*first])] {
        world.ok(Command::RaiseLevel(RaiseLevel { to: Level::new(level.into()) }));
        world.ok(create(level, cluster_grant(1, true)));
        let kube_system_uid = Some("rebuilt".to_owned());
        let again = RedeemEnrollToken { kube_system_uid, ..redeem(level, [level; 32], signing(1)) };
        world.ok(Command::RedeemEnrollToken(Box::new(again)));
        assert_eq!(uids(&world.state), expected, "level {level}");
    }
    world.ok(record_uids(&["moved", "rebuilt", "moved"]));
    world.refused(record_uids(&["valid", "not valid"]));
    let stored = crate::encoding::fixtures::state_bytes(&world.state);
    let read = coordinator_core::codec::read_state(&mut &stored[..]).unwrap();
    assert_eq!(uids(&read), ["rebuilt", &*first, "moved"]);
}
