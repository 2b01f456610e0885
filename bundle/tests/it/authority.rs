//! Tests that the encrypted root CA key decrypts only with its own recovery key, fleet and
//! certificate.

use std::fs;
use std::io::Write;

use bundle::{
    AuthorityError, RecoverySecret, SealError, encrypt_authority, open_authority,
    read_authority_key_owner,
};
use proto_types::{Code, FleetId};
use sha2::{Digest, Sha256};

use crate::cluster_fixture::{CounterRandom, FLEET};
use crate::frozen::directory;

const CERTIFICATE: &[u8] = b"a root certificate in DER";
const KEY: &[u8] = b"a private key in PKCS#8";
const FROZEN: &str = "authority.sealed";
const FROZEN_SHA256: &str = "995ed3d63a6ed46f9c6283333ca7dac4fd32196caeb3d24e71fa185d7f1d4b79";

fn recovery() -> RecoverySecret {
    let text = fs::read_to_string(directory().join("recovery.key")).unwrap();
    RecoverySecret::from_text(&text).unwrap()
}

fn encrypt() -> Vec<u8> {
    encrypt_authority(KEY, FLEET, CERTIFICATE, &recovery().public(), &CounterRandom::new(9))
        .unwrap()
}

#[test]
fn authority_requires_its_recovery_key_fleet_and_root() {
    let (encrypted, recovery) = (encrypt(), recovery());
    assert_eq!(encrypted.len(), 162 + KEY.len() + 16);
    assert!(!encrypted.windows(KEY.len()).any(|window| window == KEY));
    assert_eq!(open_authority(&encrypted, FLEET, CERTIFICATE, &recovery).unwrap().as_slice(), KEY);
    let names = read_authority_key_owner(&encrypted).unwrap();
    assert_eq!((names.fleet, names.recovery_key), (FLEET, recovery.public().fingerprint()));
    assert_eq!(names.root, <[u8; 32]>::from(Sha256::digest(CERTIFICATE)));

    let strange = FleetId::from_bytes([9; 16]);
    let refused = open_authority(&encrypted, strange, CERTIFICATE, &recovery).unwrap_err();
    assert_eq!(refused.code(), Code::WrongFleet);
    let refused = open_authority(&encrypted, FLEET, b"another", &recovery).unwrap_err();
    assert_eq!(refused, AuthorityError::WrongRoot);
    let other = RecoverySecret::generate(&CounterRandom::new(10));
    let refused = open_authority(&encrypted, FLEET, CERTIFICATE, &other).unwrap_err();
    assert_eq!(refused.code(), Code::WrongKey);
    // Encrypting the same key twice gives different ciphertexts.
    let public = recovery.public();
    let again =
        encrypt_authority(KEY, FLEET, CERTIFICATE, &public, &CounterRandom::new(11)).unwrap();
    assert_ne!(encrypted[96..], again[96..]);
    let long = encrypt_authority(&[0; 513], FLEET, CERTIFICATE, &public, &CounterRandom::new(1));
    assert!(matches!(long.unwrap_err(), SealError::BlobTooLarge { found: 513, limit: 512 }));
}

#[test]
fn authority_detects_every_bit_flip_and_truncation() {
    let (encrypted, recovery) = (encrypt(), recovery());
    for at in 0..encrypted.len() {
        let mut damaged = encrypted.clone();
        damaged[at] ^= 1;
        assert!(open_authority(&damaged, FLEET, CERTIFICATE, &recovery).is_err(), "byte {at}");
        assert!(
            open_authority(&encrypted[..at], FLEET, CERTIFICATE, &recovery).is_err(),
            "cut {at}"
        );
    }
    let longer = [&encrypted[..], &[0]].concat();
    let refused = open_authority(&longer, FLEET, CERTIFICATE, &recovery).unwrap_err();
    assert_eq!(refused, AuthorityError::Damaged);
    // Substitute another certificate's hash, keeping the unencrypted fields consistent.
    let mut moved = encrypted;
    moved[32..64].copy_from_slice(&Sha256::digest(b"another"));
    let refused = open_authority(&moved, FLEET, b"another", &recovery).unwrap_err();
    assert_eq!(refused, AuthorityError::Damaged);
}

#[test]
fn authority_frozen_v1_file_opens() {
    let path = directory().join(FROZEN);
    if let Ok(mut file) = fs::File::create_new(&path) {
        file.write_all(&encrypt()).unwrap();
        panic!("{FROZEN} was missing and has been recreated: was it deleted by mistake?");
    }
    let bytes = fs::read(path).unwrap();
    assert_eq!(hex::encode(Sha256::digest(&bytes)), FROZEN_SHA256);
    let document = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/formats.md");
    let line = format!("| `{FROZEN}` | `{FROZEN_SHA256}` |");
    assert!(fs::read_to_string(document).unwrap().contains(&line));
    assert_eq!(open_authority(&bytes, FLEET, CERTIFICATE, &recovery()).unwrap().as_slice(), KEY);
}
