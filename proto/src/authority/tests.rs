//! Tests for issuing, reloading and verifying the fleet's certificates.

use proto_types::env::SystemRandom;
use proto_types::{ClusterId, NodeId};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;

use super::*;
use crate::identity::{Principal, Role, coordinator_server_name};
use crate::tls::pinning::PinnedRoot;

const FLEET: FleetId = FleetId::from_bytes([7; 16]);
/// 2026-11-21.
const NOW: LogTime = LogTime::from_millis(1_795_219_200_000);
const NODE: Identity = Identity { fleet: FLEET, party: Principal::Coordinator(NodeId::new(4)) };

/// Terms with the same expiry as the intermediate.
const LONG: CertificateTerms = CertificateTerms { generation: 0, life_ms: u64::MAX };

fn fleet() -> (RootCa, IntermediateCa) {
    crate::tls::install_crypto_provider();
    let root = RootCa::create(FLEET, 0, NOW, &SystemRandom).unwrap();
    let intermediate = root.intermediate(FLEET, 0, NOW, &SystemRandom).unwrap();
    (root, intermediate)
}

fn is_trusted(root: &RootCa, chain: &str, at: LogTime) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from(root.certificate().to_vec())).unwrap();
    let verifier = WebPkiClientVerifier::builder(roots.into()).build().unwrap();
    let chain = certificates_of(chain.as_bytes()).unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_millis(at.as_millis()));
    verifier.verify_client_cert(&chain[0], &chain[1..], now).is_ok()
}

#[test]
fn authority_issues_certificates_only_for_its_fleet() {
    let (root, intermediate) = fleet();
    let key = PrivateKey::generate().unwrap();
    let certified = intermediate.certify(&NODE, &key, &LONG, NOW, &SystemRandom).unwrap();
    let chain = certificates_of(certified.chain.as_bytes()).unwrap();
    assert_eq!(chain.len(), 3, "up to the root, which a joining node looks for");
    assert_eq!(Identity::from_certificate(&chain[0]).unwrap(), NODE);
    assert!(is_trusted(&root, &certified.chain, NOW));
    // The certificate expires with the intermediate after five years. The root is valid for twenty.
    assert!(is_trusted(&root, &certified.chain, NOW.plus_millis(5 * YEAR_MS - DAY_MS)));
    assert!(!is_trusted(&root, &certified.chain, NOW.plus_millis(5 * YEAR_MS + DAY_MS)));
    assert_eq!(intermediate.expires_at().millis_since(NOW), 5 * YEAR_MS);
    assert_eq!(not_after(root.certificate()).unwrap().millis_since(NOW), 20 * YEAR_MS);
    let late = NOW.plus_millis(17 * YEAR_MS);
    let last = root.intermediate(FLEET, 0, late, &SystemRandom).unwrap();
    assert_eq!(last.expires_at(), not_after(root.certificate()).unwrap(), "not beyond the root");

    // The name constraint stops a stolen intermediate from issuing certificates for another fleet.
    let strange = Identity {
        fleet: FleetId::from_bytes([8; 16]),
        party: Principal::Agent(ClusterId::from_bytes([1; 16])),
    };
    let certified = intermediate.certify(&strange, &key, &LONG, NOW, &SystemRandom).unwrap();
    assert!(!is_trusted(&root, &certified.chain, NOW));
    let (other, _) = fleet();
    let certified = intermediate.certify(&NODE, &key, &LONG, NOW, &SystemRandom).unwrap();
    assert!(!is_trusted(&other, &certified.chain, NOW));
}

#[test]
fn authority_reloads_from_files_and_decrypted_root_key() {
    let (root, intermediate) = fleet();
    let chain = intermediate.chain().as_bytes().to_vec();
    let again = IntermediateCa::from_pem(&chain, &intermediate.key().to_pem()).unwrap();
    assert_eq!((again.root(), again.expires_at()), (root.certificate(), intermediate.expires_at()));
    let stranger = PrivateKey::generate().unwrap();
    assert!(IntermediateCa::from_pem(&chain, &stranger.to_pem()).is_err());
    let (_, other) = fleet();
    let mixed = [intermediate.chain(), other.chain()].map(|chain| {
        let at = chain[1..].find("-----BEGIN").unwrap() + 1;
        chain.split_at(at)
    });
    let mixed = [mixed[0].0, mixed[1].1].concat();
    assert!(IntermediateCa::from_pem(mixed.as_bytes(), &intermediate.key().to_pem()).is_err());

    let reopened = RootCa::reopen(root.certificate(), root.key().as_der()).unwrap();
    let renewed = reopened.intermediate(FLEET, 0, NOW, &SystemRandom).unwrap();
    let key = PrivateKey::generate().unwrap();
    let certified = renewed.certify(&NODE, &key, &LONG, NOW, &SystemRandom).unwrap();
    assert!(is_trusted(&root, &certified.chain, NOW));
    assert!(RootCa::reopen(root.certificate(), stranger.as_der()).is_err());
}

#[test]
fn authority_signs_requested_key_with_assigned_identity() {
    let (root, intermediate) = fleet();
    let key = PrivateKey::generate().unwrap();
    let request = key.request().unwrap();
    let certified =
        intermediate.certify_request(&NODE, &request, &LONG, NOW, &SystemRandom).unwrap();
    assert!(is_trusted(&root, &certified.chain, NOW));
    assert_eq!(certified.key, requested_key(&request).unwrap());
    let leaf = certificates_of(certified.chain.as_bytes()).unwrap().remove(0);
    assert!(is_key_of(&key, &leaf).unwrap());
    // A request cannot be forged without the private key.
    for at in 0..request.len() {
        let mut forged = request.clone();
        forged[at] ^= 1;
        // Flipping an insignificant bit may succeed, but must not change the requested key.
        let found = requested_key(&forged).ok();
        assert!(found.is_none_or(|found| found == certified.key), "byte {at}");
    }
    assert!(requested_key(b"").is_err());
}

#[test]
fn pinned_root_is_the_only_one_trusted() {
    let (root, intermediate) = fleet();
    let (impostor, false_intermediate) = fleet();
    let key = PrivateKey::generate().unwrap();
    let name = ServerName::try_from(coordinator_server_name(FLEET)).unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_millis(NOW.as_millis()));
    let pinned = PinnedRoot::new(certificate_digest(root.certificate()));
    let accepts = |chain: &[CertificateDer<'_>]| {
        pinned.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).is_ok()
    };
    let chain_of = |intermediate: &IntermediateCa, identity: &Identity| {
        let certified = intermediate.certify(identity, &key, &LONG, NOW, &SystemRandom).unwrap();
        certificates_of(certified.chain.as_bytes()).unwrap()
    };
    let good = chain_of(&intermediate, &NODE);
    assert!(accepts(&good));
    assert!(!accepts(&good[..2]), "the root must be shown");
    let bad = chain_of(&false_intermediate, &NODE);
    assert!(!accepts(&bad));
    // The correct root, appended to a chain that it did not issue.
    assert!(!accepts(&[bad[0].clone(), bad[1].clone(), good[2].clone()]));
    let agent = Principal::Agent(ClusterId::from_bytes([1; 16]));
    let agent = chain_of(&intermediate, &Identity { fleet: FLEET, party: agent });
    assert!(!accepts(&agent), "an agent is no coordinator");
    drop(impostor);
}

#[test]
fn certificates_carry_generation_and_renewal_time() {
    let (root, intermediate) = fleet();
    let key = PrivateKey::generate().unwrap();
    let party = Principal::User { name: "ann".to_owned(), role: Role::Admin };
    let ann = Identity { fleet: FLEET, party };
    for (generation, life_ms, ends_ms, renews_ms) in [
        (0, 90_000, 90_000, 60_000),
        (7, 90 * DAY_MS, 90 * DAY_MS, 60 * DAY_MS),
        (u32::MAX, u64::MAX, 5 * YEAR_MS, 5 * YEAR_MS / 3 * 2),
    ] {
        let term = CertificateTerms { generation, life_ms };
        let certified = intermediate.certify(&ann, &key, &term, NOW, &SystemRandom).unwrap();
        let leaf = certificates_of(certified.chain.as_bytes()).unwrap().remove(0);
        let facts = CertificateMetadata::of(&leaf).unwrap();
        let ends = NOW.plus_millis(ends_ms);
        assert_eq!(facts, CertificateMetadata { generation, authority: 0, made: NOW, ends });
        assert_eq!(facts.renewal_time(), NOW.plus_millis(renews_ms));
        assert_eq!(Identity::from_certificate(&leaf).unwrap(), ann, "the identity is preserved");
        assert!(is_trusted(&root, &certified.chain, NOW));
        assert!(!is_trusted(&root, &certified.chain, ends.plus_millis(1000)));
    }
}
