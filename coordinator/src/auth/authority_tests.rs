//! Tests for the coordinator's certificate authority.

use coordinator_core::{
    InitFleet, LogContext, PrincipalId, RaiseLevel, RecoveryPublicKey, Request, RevokeParty,
    UserRole, Voters, apply,
};
use proto::authority::{CertificateTerms, PrivateKey};
use proto::identity::{Identity, Principal, Role};
use proto_types::env::SystemRandom;
use proto_types::{FleetId, Level, LogIndex};

use super::*;

const FLEET: FleetId = FleetId::from_bytes([7; 16]);
const NOW: LogTime = LogTime::from_millis(1_795_219_200_000);
const YEAR_MS: u64 = EXPIRY_WARNING_MS;

pub(crate) fn run_at(state: &mut State, now: LogTime, command: Command) {
    let voters = Voters::of([proto_types::NodeId::new(1)].into());
    let log = LogContext { index: LogIndex::new(1), voters: &voters };
    let applied =
        apply(state, &Request { session: None, digest: 0, time: now, sender: None, command }, &log);
    assert!(applied.outcome.refusal().is_none(), "{:?}", applied.outcome);
}

fn run(state: &mut State, command: Command) {
    run_at(state, NOW, command);
}

/// Returns a newly initialized fleet at feature level 2, and its time.
pub(crate) fn initialized_state() -> (State, LogTime) {
    let mut state = State::new();
    let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
    let init = InitFleet { fleet: FLEET, name: "home".to_owned(), recovery };
    run(&mut state, Command::InitFleet(init));
    run(&mut state, Command::RaiseLevel(RaiseLevel { to: Level::new(2) }));
    (state, NOW)
}

/// Applies the pending commands, and returns the severity of the open finding, if any.
fn round(authority: &Authority, state: &mut State, now: LogTime) -> Option<Severity> {
    for command in authority.pending_commands(state, now) {
        run(state, command);
    }
    assert_eq!(authority.pending_commands(state, now), [], "nothing is owed twice");
    state.findings().next().map(|(key, finding)| {
        assert_eq!(key.kind, "authority-expires");
        finding.severity
    })
}

#[test]
fn authority_is_recorded_once_and_warns_before_expiry() {
    let root = proto::authority::RootCa::create(FLEET, 0, NOW, &SystemRandom).unwrap();
    let intermediate = root.intermediate(FLEET, 0, NOW, &SystemRandom).unwrap();
    let files = AuthorityFiles {
        certificate: "authority.pem".into(),
        key: "authority.key".into(),
        sealed: None,
    };
    let mut authority = Authority::of(files, intermediate, None);
    let (mut state, _) = initialized_state();
    assert_eq!(round(&authority, &mut state, NOW), None);
    assert!(state.authority().is_none(), "a node without the CA key records nothing");
    assert!(!authority.is_initializing(&state));
    authority.encrypted_key = Some(b"sealed".to_vec());
    assert!(authority.is_initializing(&state));
    assert_eq!(round(&authority, &mut state, NOW), None);
    assert!(!authority.is_initializing(&state));
    let recorded = state.authority().unwrap();
    assert_eq!(recorded.root_certificate, root.certificate());
    assert_eq!(recorded.sealed_root_key, b"sealed");

    // The first admin is enrolled like any other user, with the existing certificate.
    let party = Principal::User { name: "boss".to_owned(), role: Role::Admin };
    let term = CertificateTerms::first_admin(&party);
    let identity = Identity { fleet: FLEET, party };
    let key = PrivateKey::generate().unwrap();
    let certified = authority.intermediate().certify(&identity, &key, &term, NOW, &SystemRandom);
    let chain = certified.unwrap().chain;
    authority.first_admin = Some(FirstAdmin::from_pem(chain.as_bytes()).unwrap());
    run(&mut state, Command::RaiseLevel(RaiseLevel { to: Level::NEWEST }));
    assert!(authority.is_initializing(&state));
    authority.was_refused.store(true, Ordering::Relaxed);
    assert!(!authority.is_initializing(&state), "a rejected admin must not block the fleet");
    authority.was_refused.store(false, Ordering::Relaxed);
    assert_eq!(round(&authority, &mut state, NOW), None);
    assert!(!authority.is_initializing(&state));
    let boss = PrincipalId::User("boss".to_owned());
    let row = state.principal(&boss).unwrap();
    assert_eq!((row.role, row.issued), (Some(UserRole::Admin), term.generation));
    assert!(!row.is_revoked() && !state.is_certificate_revoked(&boss, term.generation));
    run(&mut state, Command::RevokeParty(RevokeParty { party: boss.clone() }));
    assert!(state.is_certificate_revoked(&boss, term.generation));
    assert_eq!(round(&authority, &mut state, NOW), None, "the user stays revoked");

    let year = |years: u64| NOW.plus_millis(years * YEAR_MS);
    assert_eq!(round(&authority, &mut state, year(4)), None);
    let warning = round(&authority, &mut state, year(4).plus_millis(2000));
    assert_eq!(warning, Some(Severity::Warning));
    let (_, finding) = state.findings().next().unwrap();
    assert!(finding.message.contains(" 365 days"), "{}", finding.message);
    assert_eq!(round(&authority, &mut state, year(5)), Some(Severity::Critical));
    // A renewed intermediate clears the finding.
    let renewed = root.intermediate(FLEET, 0, year(5), &SystemRandom).unwrap();
    authority.set_intermediate(Arc::new(renewed));
    assert_eq!(round(&authority, &mut state, year(5)), None);
}
