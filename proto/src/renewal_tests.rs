//! Tests for certificate renewal and crash-safe replacement of the TLS files.

use std::cell::RefCell;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use proto_types::env::{Clock, SystemClock, SystemRandom};
use proto_types::{FleetId, NodeId};

use super::*;
use crate::authority::{CertificateTerms, IntermediateCa, RootCa, certificate_pem};
use crate::identity::{Identity, Principal};

const FLEET: FleetId = FleetId::from_bytes([7; 16]);

struct RenewalFixture {
    files: TlsFiles,
    intermediate: IntermediateCa,
    directory: tempfile::TempDir,
}

fn identity(node: u64) -> Identity {
    Identity { fleet: FLEET, party: Principal::Coordinator(NodeId::new(node)) }
}

impl RenewalFixture {
    fn new() -> Self {
        crate::tls::install_crypto_provider();
        let now = SystemClock.now();
        let root = RootCa::create(FLEET, 0, now, &SystemRandom).unwrap();
        let intermediate = root.intermediate(FLEET, 0, now, &SystemRandom).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let files = TlsFiles { ca: at("ca"), certificate: at("crt"), key: at("key") };
        let key = PrivateKey::generate().unwrap();
        let term = CertificateTerms { generation: 1, life_ms: 60_000 };
        let certified =
            intermediate.certify(&identity(1), &key, &term, now, &SystemRandom).unwrap();
        std::fs::write(&files.ca, certificate_pem(root.certificate())).unwrap();
        std::fs::write(&files.certificate, certified.chain).unwrap();
        std::fs::write(&files.key, key.to_pem().as_bytes()).unwrap();
        Self { files, intermediate, directory }
    }

    fn sign(&self, request: &[u8], node: u64) -> String {
        self.sign_for(request, node, 600_000)
    }

    fn sign_for(&self, request: &[u8], node: u64, life_ms: u64) -> String {
        let term = CertificateTerms { generation: 1, life_ms };
        let identity = identity(node);
        let signed = self.intermediate.certify_request(
            &identity,
            request,
            &term,
            SystemClock.now(),
            &SystemRandom,
        );
        signed.unwrap().chain
    }

    fn names(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.directory.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

#[tokio::test]
async fn a_renewal_stores_and_uses_new_certificate_and_key() {
    let place = RenewalFixture::new();
    let env = Env::system();
    let tls = place.files.load().unwrap();
    let old = (tls.certificate(), std::fs::read(&place.files.key).unwrap());
    let ask = |request: Vec<u8>| std::future::ready(Ok(place.sign(&request, 1)));
    renew_now(&env, &place.files, &tls, &ask).await.unwrap();
    let new = (tls.certificate(), std::fs::read(&place.files.key).unwrap());
    assert_ne!(old.0, new.0);
    assert_ne!(old.1, new.1, "a new key each time");
    assert_eq!(place.files.load().unwrap().certificate(), new.0);
    assert_eq!(place.names(), ["ca", "crt", "key"]);
    for path in [&place.files.key, &place.files.certificate] {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[tokio::test]
async fn a_replaced_certificate_is_renewed_on_its_own_schedule() {
    let place = RenewalFixture::new();
    let env = Env::system();
    let tls = place.files.load().unwrap();
    let asked = std::cell::Cell::new(0);
    let ask = |request: Vec<u8>| {
        asked.set(asked.get() + 1);
        std::future::ready(Ok(place.sign(&request, 1)))
    };
    // This certificate is long-lived, so it is checked only every 50 seconds.
    renew_now(&env, &place.files, &tls, &ask).await.unwrap();
    let kept = run_renewal_loop(&env, &place.files, &tls, ask, || std::future::ready(Ok(None)));
    let replaced = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let key = place.files.next_key().unwrap();
        place.files.replace(&place.sign_for(&key.request().unwrap(), 1, 6000)).unwrap();
        assert!(tls.replace_from(&place.files.load().unwrap()).unwrap());
        while asked.get() < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = kept => panic!("it is kept until it is dropped"),
        done = tokio::time::timeout(Duration::from_secs(30), replaced) => done.expect("renewed in time"),
    }
}

#[tokio::test]
async fn what_fails_validation_does_not_replace_the_certificate() {
    let place = RenewalFixture::new();
    let env = Env::system();
    let tls = place.files.load().unwrap();
    let before = tls.certificate();
    let stranger = RenewalFixture::new();
    let keys = RefCell::new(Vec::new());
    for kind in 0..3 {
        let ask = |request: Vec<u8>| {
            keys.borrow_mut().push(crate::authority::requested_key(&request).unwrap());
            let other = PrivateKey::generate().unwrap().request().unwrap();
            let chain = match kind {
                0 => place.sign(&request, 2),
                1 => place.sign(&other, 1),
                _ => stranger.sign(&request, 1),
            };
            async { Ok(chain) }
        };
        let refused = renew_now(&env, &place.files, &tls, &ask).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{kind}: {refused}");
        assert_eq!(tls.certificate(), before, "{kind}");
        assert_eq!(place.files.load().unwrap().certificate(), before, "{kind}");
    }
    let keys = keys.into_inner();
    assert!(keys.iter().all(|key| *key == keys[0]), "the key of a try that failed is tried again");
}

#[tokio::test]
async fn a_renewal_interrupted_anywhere_leaves_a_matching_pair() {
    for cut in 0..3 {
        let place = RenewalFixture::new();
        let before = place.files.load().unwrap().certificate();
        let key = place.files.next_key().unwrap();
        let chain = place.sign(&key.request().unwrap(), 1);
        match cut {
            0 => {}
            1 => std::fs::write(&place.files.certificate, &chain).unwrap(),
            _ => place.files.replace(&chain).unwrap(),
        }
        let after = place.files.load().unwrap().certificate();
        assert_eq!(after != before, cut >= 1, "{cut}");
        // The next renewal succeeds from that state.
        let tls = place.files.load().unwrap();
        let ask = |request: Vec<u8>| std::future::ready(Ok(place.sign(&request, 1)));
        renew_now(&Env::system(), &place.files, &tls, &ask).await.unwrap();
        assert_eq!(place.files.load().unwrap().certificate(), tls.certificate());
        assert_eq!(place.names(), ["ca", "crt", "key"], "{cut}");
    }
    // A partial key left by a full disk is discarded.
    let place = RenewalFixture::new();
    std::fs::write(place.files.key_next(), "-----BEGIN").unwrap();
    place.files.next_key().unwrap();
}

#[tokio::test]
async fn what_is_renewed_keeps_its_file_owner() {
    let place = RenewalFixture::new();
    let owner = |path: &Path| path.metadata().map(|found| (found.uid(), found.gid())).unwrap();
    let all = [&place.files.ca, &place.files.certificate, &place.files.key];
    // Only root can create files for another user. Other users renew their own.
    let is_root = owner(place.directory.path()).0 == 0;
    let expected = if is_root { (4711, 4712) } else { owner(&place.files.key) };
    if is_root {
        for path in all {
            chown(path, Some(expected.0), Some(expected.1)).unwrap();
        }
    }
    let tls = place.files.load().unwrap();
    let ask = |request: Vec<u8>| std::future::ready(Ok(place.sign(&request, 1)));
    place.files.next_key().unwrap();
    assert_eq!(owner(&place.files.key_next()), expected, "an interrupted run's, too");
    renew_now(&Env::system(), &place.files, &tls, &ask).await.unwrap();
    place.files.replace_ca(&tls.trusted()).unwrap();
    for path in all {
        assert_eq!(owner(path), expected, "{}", path.display());
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[tokio::test]
async fn certificate_of_an_undone_rotation_is_renewed() {
    let RenewalFixture { files, directory: _directory, .. } = RenewalFixture::new();
    let now = SystemClock.now();
    let root = |number| RootCa::create(FLEET, number, now, &SystemRandom).unwrap();
    let (first, lost, repeated) = (root(0), root(1), root(1));
    let link = |to: &RootCa| first.link(to, now, &SystemRandom).unwrap();
    let issuer = lost.intermediate(FLEET, 1, now, &SystemRandom).unwrap();
    let issuer = issuer.with_link(&link(&lost), &[first.certificate().to_vec()]).unwrap();
    let (key, term) =
        (files.next_key().unwrap(), CertificateTerms { generation: 1, life_ms: 60_000 });
    let issued = issuer.certify(&identity(1), &key, &term, now, &SystemRandom).unwrap();
    files.replace(&issued.chain).unwrap();
    files.replace_ca(&[lost.certificate().to_vec(), first.certificate().to_vec()]).unwrap();
    let tls = files.load().unwrap();
    for (newest, is_behind) in [(&lost, false), (&repeated, true)] {
        let certificate = first.certificate().to_vec();
        let former =
            vec![crate::ca_rotation::FormerRoot { certificate, link: link(newest), ended: false }];
        let history = CaHistory { number: 1, root: newest.certificate().to_vec(), former };
        let followed = follow_authority(&Env::system(), &files, &tls, &history).await;
        assert_eq!(followed.unwrap(), is_behind);
    }
}
