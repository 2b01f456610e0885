//! Tests of reader records: a read key decrypts backups, and nothing that can sign one.

use aes_gcm::aead::{Aead, Payload};
use aes_gcm::{Aes256Gcm, KeyInit};
use base64::prelude::{BASE64_STANDARD, Engine};
use bundle::{
    BlobOpener, BundleExpectation, ConfigEncryptor, KeyBundleSecrets, OpenError,
    READER_SECRETS_MAX, ReadKey, ReaderRecord, SealError, add_reader_record, encrypt_key_bundle,
    encrypt_manifest, encrypt_wraps, open_key_bundle, open_manifest, open_wraps_with_kek,
    open_wraps_with_recovery, read_reader_record,
};
use hkdf::Hkdf;
use proto_types::{BundleFormat, BundleId, Code};
use sha2::Sha256;

use crate::cluster_fixture::{
    CLUSTER, CONFIG_MAP, ClusterFixture, CounterRandom, FLEET, UNSEAL_KEY, forge, forge_header,
    header_of, identity, records_of,
};
use crate::reader_fixture::{POSITION, ReaderFixture, cluster_with_read_key};

#[test]
fn a_read_key_decrypts_manifests_blobs_and_secrets() {
    let world = cluster_with_read_key();
    let keys =
        ReaderFixture::new(&world, &[UNSEAL_KEY]).open(&world, world.keyring.read_keys()).unwrap();
    assert_eq!(keys.secrets.get(&world.keyring.blob_id(UNSEAL_KEY)), Some(UNSEAL_KEY));
    let manifest =
        open_manifest(&world.full_file, &keys.keyring, &world.expect()).unwrap().manifest;
    let (_, blob) = manifest.items[1].content[0].config_blob().unwrap();
    let record =
        &world.config[blob.record_range().start as usize..blob.record_range().end as usize];
    let plaintext = BlobOpener::new(&keys.keyring, FLEET, CLUSTER).open(record, &blob).unwrap();
    assert_eq!(plaintext.as_slice(), CONFIG_MAP);
}

#[test]
fn invariant_k4_a_readers_keyring_cannot_sign() {
    let world = cluster_with_read_key();
    let files = ReaderFixture::new(&world, &[]);
    let mut keyring = files.open(&world, world.keyring.read_keys()).unwrap().keyring;
    assert!(keyring.is_read_only() && keyring.read_keys().is_empty());
    assert_eq!((keyring.signer(), keyring.keks().count()), (world.signing.public(), 0));
    let (identity, random, zero) = (identity(1), &world.random, BundleId::ZERO);
    let (secrets, recovery) = (KeyBundleSecrets::new(), world.recovery.public());
    let key = &files.content_key;
    for error in [
        keyring.add_read_key(POSITION, random).err(),
        keyring.signing_key().err(),
        ConfigEncryptor::new(BundleFormat::V3, Vec::new(), &keyring, identity)
            .unwrap()
            .finish()
            .err(),
        encrypt_manifest(Vec::new(), &keyring, &identity, zero, &world.full, random).err(),
        encrypt_key_bundle(Vec::new(), &keyring, &secrets, &identity, zero, &recovery, random)
            .err(),
        encrypt_wraps(Vec::new(), &keyring, key, world.key_id, &identity, &recovery, random).err(),
    ] {
        assert!(matches!(error, Some(SealError::ReadOnly)), "{error:?}");
    }
}

fn hkdf(key: &[u8], info: &[&[u8]]) -> [u8; 32] {
    let mut derived = [0; 32];
    Hkdf::<Sha256>::new(None, key).expand(&info.concat(), &mut derived).unwrap();
    derived
}

/// Returns the secret bytes in a key file.
fn secret_of(text: &str) -> Vec<u8> {
    let line = text.lines().find(|line| line.starts_with("key ") || line.starts_with("seed "));
    hex::decode(line.unwrap().split_once(' ').unwrap().1).unwrap()
}

/// Decrypts the record as `docs/formats-access.md` specifies, so that the crate's parser cannot hide
/// a field.
#[test]
fn invariant_k4_reader_records_hold_no_cluster_keys() {
    let mut world = ClusterFixture::new(1);
    world.keyring.add_read_key(POSITION, &CounterRandom::new(9)).unwrap();
    let mut read_key = [0; 32];
    proto_types::env::Random::fill(&CounterRandom::new(9), &mut read_key);
    let (kek, signing) = (world.kek.to_text(), world.signing.to_text());
    let files = ReaderFixture::new(&world, &[UNSEAL_KEY, kek.as_bytes(), signing.as_bytes()]);

    let (wrap, bundle) = (records_of(&files.wraps).remove(2), BundleId::of(&files.key));
    let (id, nonce, msg) = (&wrap[6..22], &wrap[26..38], &wrap[38..]);
    assert_eq!(id, &hkdf(&read_key, &[b"strongroom read key id v1"])[..16]);
    let key = hkdf(&read_key, &[b"strongroom reader record key v1", bundle.as_bytes()]);
    let fields: [&[u8]; 3] = [b"strongroom reader record v1", id, bundle.as_bytes()];
    let aad = fields.map(|it| [&(it.len() as u32).to_le_bytes()[..], it].concat()).concat();
    let payload = Payload { msg, aad: &aad };
    let padded = Aes256Gcm::new(&key.into()).decrypt(nonce.try_into().unwrap(), payload).unwrap();
    let plaintext = &padded[9..][..u64::from_le_bytes(padded[1..9].try_into().unwrap()) as usize];

    let secret_keys: Vec<_> = plaintext[plaintext.len() - 96..].chunks(32).collect();
    assert_eq!(secret_keys.iter().filter(|key| **key == [0; 32]).count(), 2);
    let index = secret_keys.iter().position(|key| *key != [0; 32]).unwrap();
    let info: [&[u8]; 2] =
        [b"strongroom key bundle record key v1", &(index as u32 + 1).to_le_bytes()];
    let is_content_key = |bytes: &[u8]| hkdf(bytes, &info) == secret_keys[index];
    assert!(!plaintext.windows(32).any(is_content_key));
    for secret in [secret_of(&kek), secret_of(&signing), read_key.to_vec()] {
        assert!(plaintext.windows(32).all(|bytes| bytes != secret));
    }
}

#[test]
fn invariant_k4_secrets_with_key_files_are_withheld() {
    let world = cluster_with_read_key();
    let mut secrets = vec![UNSEAL_KEY.to_vec()];
    for text in [world.kek.to_text(), world.signing.to_text(), world.recovery.to_text()] {
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for file in [text.as_bytes().to_vec(), text.replace('\n', "\r\n").into_bytes(), little, big]
        {
            for offset in 0..3 {
                let value = BASE64_STANDARD.encode([&b"\n\n"[..offset], &file].concat());
                secrets.push(format!(r#"{{"data":{{"kek.key":"{value}"}}}}"#).into_bytes());
            }
            secrets.push(file);
        }
    }
    let files = ReaderFixture::new(&world, &secrets.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let keys = files.open(&world, world.keyring.read_keys()).unwrap();
    assert_eq!(keys.secrets.ids().collect::<Vec<_>>(), [world.keyring.blob_id(UNSEAL_KEY)]);
    let all = open_key_bundle(&files.key, &files.content_key, &world.expect()).unwrap();
    assert_eq!(all.secrets.len(), secrets.len());
}

#[test]
fn old_read_keys_cannot_decrypt_backups_after_rotation() {
    let mut world = cluster_with_read_key();
    let before = ReaderFixture::new(&world, &[]);
    let old = [world.keyring.read_keys()[0].duplicate()];
    world.keyring.add_read_key(POSITION, &world.random).unwrap();
    world.keyring.add_dek(identity(2).created, &world.random).unwrap();
    let after = ReaderFixture::new(&world, &[]);
    assert!(matches!(after.open(&world, &old), Err(OpenError::NoReadKey)));
    assert!(before.open(&world, world.keyring.read_keys()).is_ok());

    let (keyring, zero) = (&world.keyring, BundleId::ZERO);
    let (_, manifest) =
        encrypt_manifest(Vec::new(), keyring, &identity(1), zero, &world.full, &world.random)
            .unwrap();
    let copied = before.open(&world, &old).unwrap().keyring;
    assert!(matches!(
        open_manifest(&manifest, &copied, &world.expect()),
        Err(OpenError::UnknownDek(_))
    ));
}

#[test]
fn a_reader_record_is_bound_to_its_key_bundle() {
    let world = cluster_with_read_key();
    let (first, second) = (ReaderFixture::new(&world, &[]), ReaderFixture::new(&world, &[]));
    let mixed = ReaderFixture { key: second.key, ..first };
    let result = mixed.open(&world, world.keyring.read_keys());
    assert!(matches!(result, Err(OpenError::Sealed { index: 2, .. })));
}

#[test]
fn cluster_and_recovery_keys_decrypt_version_4_wraps() {
    let world = cluster_with_read_key();
    let (files, expect) = (ReaderFixture::new(&world, &[]), world.expect());
    assert_eq!(header_of(&files.wraps).format, BundleFormat::V4);
    assert_eq!(header_of(&files.key).format, BundleFormat::V1);
    for opened in [
        open_wraps_with_kek(&files.wraps, &world.kek, &expect).unwrap(),
        open_wraps_with_recovery(&files.wraps, &world.recovery, &expect).unwrap(),
    ] {
        let keyring = open_key_bundle(&files.key, &opened.content_key, &expect).unwrap().keyring;
        let read_key = opened.reader_record.unwrap().find_key(keyring.read_keys()).unwrap();
        assert_eq!(read_key.created_at(), Some(POSITION));
    }
}

#[test]
fn a_derived_read_key_fits_only_its_key_bundle() {
    let world = cluster_with_read_key();
    let (expect, key) = (world.expect(), &world.content_key);
    assert!(matches!(read_reader_record(&world.wraps, &expect), Err(OpenError::NoReadKey)));
    let keys = open_key_bundle(&world.key, key, &expect).unwrap();
    let encrypt = |secrets| {
        let derived = ReadKey::derive(key);
        ReaderRecord::encrypt(&derived, (world.key_id, key), &keys.keyring, secrets, &world.random)
    };
    let record = encrypt(&keys.secrets).unwrap().unwrap();
    let opened = record.open_key_bundle(&world.key, &[ReadKey::derive(key)], &expect).unwrap();
    assert_eq!(opened.secrets.len(), 2);
    let other = ReaderFixture::new(&world, &[]).content_key;
    assert!(record.find_key(&[ReadKey::derive(&other)]).is_none());

    let none = KeyBundleSecrets::new();
    let record = encrypt(&none).unwrap().unwrap();
    let result = record.open_key_bundle(&world.key, &[ReadKey::derive(key)], &expect);
    assert!(matches!(result, Err(OpenError::Contents { .. })), "it lacks the secrets' keys");
}

#[test]
fn the_largest_reader_record_fits_in_its_file() {
    let world = cluster_with_read_key();
    let ClusterFixture { keyring, content_key: key, key_id, random, .. } = &world;
    let (mut secrets, recovery) = (KeyBundleSecrets::new(), world.recovery.public());
    for number in 0..READER_SECRETS_MAX {
        secrets.insert(keyring, &number.to_le_bytes());
    }
    let wraps_of = |secrets: &KeyBundleSecrets| {
        let record = ReaderRecord::encrypt(
            &keyring.read_keys()[0],
            (*key_id, key),
            keyring,
            secrets,
            random,
        );
        let wraps =
            encrypt_wraps(Vec::new(), keyring, key, *key_id, &identity(1), &recovery, random);
        add_reader_record(wraps.unwrap(), record.unwrap().as_ref(), keyring).unwrap().1
    };
    let largest = wraps_of(&secrets);
    assert!(largest.len() < 4_000_000 && read_reader_record(&largest, &world.expect()).is_ok());
    secrets.insert(keyring, b"one more");
    assert_eq!(header_of(&wraps_of(&secrets)).format, BundleFormat::V1);
}

#[test]
fn damaged_version_4_wraps_are_rejected() {
    let world = cluster_with_read_key();
    let wraps = ReaderFixture::new(&world, &[]).wraps;
    for at in 0..wraps.len() {
        let mut damaged = wraps.clone();
        damaged[at] ^= 1;
        assert!(read_reader_record(&damaged, &world.expect()).is_err(), "byte {at}");
    }
    let read = |file: Vec<u8>| read_reader_record(&file, &BundleExpectation::anything());
    let mut records = records_of(&wraps);
    assert!(read(forge_header(&wraps, |_| {})).is_ok());
    let missing = read(forge(&records[..2], |_| {}, &wraps));
    assert!(matches!(missing, Err(OpenError::RecordCount { expected: 3, found: 2 })));
    assert_eq!(read(forge(&records, |_| {}, &world.wraps)).unwrap_err().code(), Code::Damaged);
    records[2][4] = 9;
    assert!(matches!(read(forge(&records, |_| {}, &wraps)), Err(OpenError::Record { index: 2 })));
}
