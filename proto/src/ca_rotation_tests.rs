//! Tests for moving trust to a new root during a CA rotation.

use std::time::Duration;

use proto_types::env::SystemRandom;
use proto_types::{Code, FleetId, LogTime, NodeId};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;

use super::*;
use crate::authority::{CertificateTerms, PrivateKey, RootCa, certificates_of};
use crate::identity::{Identity, Principal};
use crate::tls::trust::ReloadableVerifier;

const FLEET: FleetId = FleetId::from_bytes([7; 16]);
/// 2026-11-21.
const NOW: LogTime = LogTime::from_millis(1_795_219_200_000);

fn root(number: u32) -> RootCa {
    crate::tls::install_crypto_provider();
    RootCa::create(FLEET, number, NOW, &SystemRandom).unwrap()
}

fn der(root: &RootCa) -> Vec<u8> {
    root.certificate().to_vec()
}

fn link(from: &RootCa, to: &RootCa) -> Vec<u8> {
    from.link(to, NOW, &SystemRandom).unwrap()
}

fn former(certificate: &RootCa, link: Vec<u8>, ended: bool) -> FormerRoot {
    FormerRoot { certificate: der(certificate), link, ended }
}

#[test]
fn invariant_k3_new_root_needs_link_from_trusted_root() {
    let [first, second, third] = [0, 1, 2].map(root);
    let stranger = root(1);
    let history = |link: Vec<u8>, newest: &RootCa, ended| CaHistory {
        number: 1,
        root: der(newest),
        former: vec![former(&first, link, ended)],
    };
    let trusted = [der(&first)];
    // Both roots are trusted during the overlap, and only the new one afterwards.
    let overlaps = resolve_trusted_roots(&trusted, &history(link(&first, &second), &second, false));
    assert_eq!(overlaps.unwrap(), [der(&second), der(&first)]);
    let ended = resolve_trusted_roots(&trusted, &history(link(&first, &second), &second, true));
    assert_eq!(ended.unwrap(), [der(&second)]);
    for (what, forged) in [
        ("of its own, without a word", history(Vec::new(), &stranger, false)),
        ("signed by itself", history(link(&stranger, &stranger), &stranger, false)),
        ("with the word for another", history(link(&first, &second), &stranger, false)),
        ("with the root itself as a word", history(der(&first), &stranger, false)),
        ("with bytes", history(b"link".to_vec(), &stranger, false)),
        ("alone", CaHistory { number: 0, root: der(&stranger), former: Vec::new() }),
    ] {
        let refused = resolve_trusted_roots(&trusted, &forged).unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{what}");
    }
    // A link with the right name and key, but signed by an untrusted root.
    let impostor = history(link(&stranger, &second), &second, false);
    assert!(resolve_trusted_roots(&trusted, &impostor).is_err());

    // A client that missed one rotation follows both links.
    let both = CaHistory {
        number: 2,
        root: der(&third),
        former: vec![
            former(&first, link(&first, &second), true),
            former(&second, link(&second, &third), false),
        ],
    };
    assert_eq!(resolve_trusted_roots(&trusted, &both).unwrap(), [der(&third), der(&second)]);
    let mut gap = both.clone();
    gap.former[0].link = link(&stranger, &second);
    assert!(resolve_trusted_roots(&trusted, &gap).is_err(), "a link signed by an untrusted CA");
    assert_eq!(
        resolve_trusted_roots(&[der(&third)], &both).unwrap(),
        [der(&third)],
        "no step back"
    );
    // Only the intermediate is new.
    let same =
        CaHistory { number: 1, root: der(&first), former: vec![former(&first, Vec::new(), false)] };
    assert_eq!(resolve_trusted_roots(&trusted, &same).unwrap(), [der(&first)]);
}

#[test]
fn certificates_from_new_root_verify_against_either_root() {
    let [first, second] = [0, 1].map(root);
    let before = first.intermediate(FLEET, 0, NOW, &SystemRandom).unwrap();
    let after = second.intermediate(FLEET, 1, NOW, &SystemRandom).unwrap();
    let after = after.with_link(&link(&first, &second), &before.issuer_chain().unwrap()).unwrap();
    assert_eq!(after.roots().unwrap(), [der(&second), der(&first)]);
    assert_eq!((before.number(), after.number()), (0, 1));
    let identity = Identity { fleet: FLEET, party: Principal::Coordinator(NodeId::new(4)) };
    let key = PrivateKey::generate().unwrap();
    let term = CertificateTerms { generation: 0, life_ms: 60_000 };
    let now = UnixTime::since_unix_epoch(Duration::from_millis(NOW.as_millis()));
    let is_trusted = |chain: &str, roots: Vec<Vec<u8>>| {
        let chain = certificates_of(chain.as_bytes()).unwrap();
        let trust = ReloadableVerifier::of(roots).unwrap();
        trust.verify_client_cert(&chain[0], &chain[1..], now).is_ok()
    };
    let old = before.certify(&identity, &key, &term, NOW, &SystemRandom).unwrap().chain;
    let new = after.certify(&identity, &key, &term, NOW, &SystemRandom).unwrap().chain;
    assert!(is_trusted(&new, vec![der(&first)]), "by the link");
    assert!(is_trusted(&new, vec![der(&second)]));
    assert!(is_trusted(&old, vec![der(&first)]));
    assert!(!is_trusted(&old, vec![der(&second)]), "the old one has ended there");
    assert!(is_trusted(&old, vec![der(&second), der(&first)]), "and not while both count");
    let leaf = certificates_of(new.as_bytes()).unwrap().remove(0);
    assert_eq!(crate::authority::CertificateMetadata::of(&leaf).unwrap().authority, 1);
    // The intermediate can be reloaded from its files.
    let again =
        crate::authority::IntermediateCa::from_pem(after.chain().as_bytes(), &after.key().to_pem());
    assert_eq!(again.unwrap().root(), second.certificate());
}

#[test]
fn trust_update_rejects_empty_or_invalid_roots() {
    let [first, second] = [0, 1].map(root);
    let trust = ReloadableVerifier::of(vec![der(&first)]).unwrap();
    trust.set_roots(vec![der(&second), der(&first)]).unwrap();
    assert_eq!(trust.roots(), [der(&second), der(&first)]);
    assert!(trust.set_roots(Vec::new()).is_err());
    assert!(trust.set_roots(vec![b"none".to_vec()]).is_err());
    assert_eq!(trust.roots(), [der(&second), der(&first)]);
}
