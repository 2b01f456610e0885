//! Tests that a personal key accepts only key files from a signing key in its grant.

use bundle::{
    BundleIdentity, Kek, KeyBundleSecrets, Keyring, ReaderRecord, RecoverySecret, SigningKey,
};
use proto_types::env::SystemRandom;
use proto_types::{BundleId, LogTime};

use super::*;
use crate::testing::info;

fn new_keyring() -> Keyring {
    let (kek, signing) = (Kek::generate(&SystemRandom), SigningKey::generate(&SystemRandom));
    Keyring::create(0, &kek, &signing, LogTime::ZERO, &SystemRandom)
}

/// Writes a key bundle with `owner`, and its wrapped keys with `wrapper`. Then decrypts them with
/// the right read key and a grant for `signers`.
fn open(owner: &Keyring, wrapper: &Keyring, signers: &[&Keyring]) -> Result<KeyBundle, OpenError> {
    let (mut info, random) = (info(1, 0, 1, None), &SystemRandom);
    let BackupInfo { fleet, cluster, lineage, sequence, epoch, taken_ms: created, .. } = info;
    let identity = BundleIdentity { fleet, cluster, lineage, sequence, epoch, created };
    let (secrets, recovery) = (KeyBundleSecrets::new(), RecoverySecret::generate(random).public());
    let (encrypted, key, key_bundle) = bundle::encrypt_key_bundle(
        Vec::new(),
        owner,
        &secrets,
        &identity,
        BundleId::ZERO,
        &recovery,
        random,
    )
    .unwrap();
    let read_key = ReadKey::derive(&key);
    let record =
        ReaderRecord::encrypt(&read_key, (encrypted.id, &key), owner, &secrets, random).unwrap();
    let wraps = bundle::encrypt_wraps(
        Vec::new(),
        wrapper,
        &key,
        encrypted.id,
        &identity,
        &recovery,
        random,
    );
    let (_, wraps) = bundle::add_reader_record(wraps.unwrap(), record.as_ref(), wrapper).unwrap();
    (info.key_bundle, info.wraps) = (encrypted.id, BundleId::of(&wraps));

    let access = PersonalAccess::new(PersonalKey::generate(random), recovery);
    let signers = signers.iter().map(|keyring| keyring.signer()).collect();
    access.set_grant(cluster, ClusterGrant { signers, read_keys: vec![read_key] });
    access.open_key_bundle(&info, (&wraps, &key_bundle), &BundleExpectation::of(fleet, cluster))
}

#[test]
fn readers_accept_only_signing_keys_in_their_grant() {
    let (own, other) = (new_keyring(), new_keyring());
    let keyring = open(&own, &own, &[&other, &own]).unwrap().keyring;
    assert_eq!((keyring.signer(), keyring.is_read_only()), (own.signer(), true));
    assert!(matches!(open(&own, &own, &[]), Err(OpenError::NoReadKey)));
    for (owner, wrapper) in [(&other, &other), (&other, &own), (&own, &other)] {
        let result = open(owner, wrapper, &[&own]);
        assert!(matches!(result, Err(OpenError::Header(HeaderError::WrongSigner { .. }))));
    }
}
