//! Tests of personal key files and key packages.

use bundle::{KeyPackage, PersonalKey, PersonalKeyFile, ReadKey};
use proto_types::access::PersonalPublicKey;
use proto_types::{ClusterId, Code, FleetId, file_text};

use crate::cluster_fixture::{CLUSTER, ClusterFixture, CounterRandom, FLEET};
use crate::reader_fixture::{POSITION, cluster_with_read_key};

const OWNER: (FleetId, ClusterId) = (FLEET, CLUSTER);
const PASSPHRASE: &str = "correct horse \u{1f511}";

fn user(seed: u64) -> PersonalKey {
    PersonalKey::generate(&CounterRandom::new(seed))
}

/// Returns the key's file without and with a passphrase.
fn files(key: &PersonalKey) -> [String; 2] {
    [None, Some(PASSPHRASE)].map(|it| key.to_text(it, &CounterRandom::new(3)).to_string())
}

fn error_code(text: &str) -> Option<Code> {
    PersonalKeyFile::from_text(text).err().map(|error| error.code())
}

#[test]
fn an_encrypted_personal_key_needs_its_passphrase() {
    let key = user(10);
    let [plain, encrypted] = files(&key);
    assert!(matches!(PersonalKeyFile::from_text(&plain), Ok(PersonalKeyFile::Plain(_))));
    let seed = plain.lines().find_map(|line| line.strip_prefix("seed ")).unwrap();
    assert!(!encrypted.contains(seed));
    let Ok(PersonalKeyFile::Encrypted(file)) = PersonalKeyFile::from_text(&encrypted) else {
        panic!("the key is not encrypted");
    };
    assert_eq!(file.decrypt(PASSPHRASE).unwrap().public(), key.public());
    assert!(file.decrypt("correct horse").is_none());
}

#[test]
fn personal_key_files_survive_windows_editors() {
    let key = user(10);
    for text in files(&key) {
        let uncommented = &text[text.find("\nstrongroom-").unwrap() + 1..];
        for text in [text.as_str(), uncommented] {
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), windows.into_bytes(), utf16] {
                let file = PersonalKeyFile::from_text(&file_text(&bytes).unwrap()).unwrap();
                assert_eq!(file.public(), key.public());
            }
        }
    }
}

#[test]
fn bad_personal_key_files_have_distinct_errors() {
    assert_eq!(error_code(""), Some(Code::KeyMissing));
    assert_eq!(error_code(&ClusterFixture::new(1).kek.to_text()), Some(Code::WrongKey));
    for text in files(&user(10)) {
        assert_eq!(bundle::Kek::from_text(&text).err().unwrap().code(), Code::WrongKey);
        assert_eq!(error_code(&text[..text.len() - 4]), Some(Code::KeyTooShort));
        let altered = text.replace("key-v1", "key-v2");
        assert_eq!(error_code(&altered), Some(Code::Damaged), "the checksum is that of version 1");
        let newer = &altered[..altered.find("checksum").unwrap()];
        assert_eq!(error_code(newer), Some(Code::UnsupportedVersion));
        for at in text.find("\nstrongroom-").unwrap()..text.len() - 1 {
            let mut damaged = text.clone().into_bytes();
            damaged[at] = if damaged[at] == b'0' { b'1' } else { b'0' };
            assert!(error_code(std::str::from_utf8(&damaged).unwrap()).is_some(), "byte {at}");
            assert!(error_code(&text[..at]).is_some(), "{at} bytes");
        }
    }
}

#[test]
fn safety_file_keys_differ_by_user_and_cluster() {
    let kek = user(10).safety_file_kek(CLUSTER);
    assert!(kek.is(&user(10).safety_file_kek(CLUSTER)));
    assert!(!kek.is(&user(11).safety_file_kek(CLUSTER)));
    assert!(!kek.is(&user(10).safety_file_kek(ClusterId::ZERO)));
}

#[test]
fn only_its_readers_decrypt_a_key_package() {
    let (world, [alice, bob, carol]) = (cluster_with_read_key(), [10, 11, 12].map(user));
    let keys = [world.keyring.read_keys()[0].duplicate(), ReadKey::derive(&world.content_key)];
    let readers = [alice.public(), bob.public()];
    let mut package = KeyPackage::encrypt(&keys, &readers, OWNER, &world.random).unwrap();
    for reader in [&alice, &bob] {
        let opened = package.open(reader, OWNER).unwrap();
        let found: Vec<_> = opened.iter().map(|key| (key.id(), key.created_at())).collect();
        assert_eq!(found, [(keys[0].id(), Some(POSITION)), (keys[1].id(), None)]);
    }
    assert!(package.open(&carol, OWNER).is_none());
    package.envelopes[0].0 = carol.public().fingerprint();
    assert!(package.open(&carol, OWNER).is_none());
}

#[test]
fn key_packages_are_bound_to_fleet_and_cluster() {
    let (world, alice) = (cluster_with_read_key(), user(10));
    let encrypt =
        || KeyPackage::encrypt(world.keyring.read_keys(), [&alice.public()], OWNER, &world.random);
    let (package, later) = (encrypt().unwrap(), encrypt().unwrap());
    assert!(package.open(&alice, (FLEET, ClusterId::ZERO)).is_none());
    assert!(package.open(&alice, (FleetId::ZERO, CLUSTER)).is_none());
    let mixed = KeyPackage { keys: later.keys, ..package };
    assert!(mixed.open(&alice, OWNER).is_none(), "an old envelope decrypts no later package");
}

#[test]
fn damaged_key_packages_and_envelopes_are_rejected() {
    let (world, alice) = (cluster_with_read_key(), user(10));
    let keys = world.keyring.read_keys();
    let package = KeyPackage::encrypt(keys, [&alice.public()], OWNER, &world.random).unwrap();
    assert_eq!(package.envelopes[0].1.len(), 80);
    let parts: [fn(&mut KeyPackage) -> &mut Vec<u8>; 2] =
        [|it| &mut it.keys, |it| &mut it.envelopes[0].1];
    for part in parts {
        for at in 0..part(&mut package.clone()).len() {
            let (mut flipped, mut truncated) = (package.clone(), package.clone());
            part(&mut flipped)[at] ^= 1;
            part(&mut truncated).truncate(at);
            assert!(
                flipped.open(&alice, OWNER).or(truncated.open(&alice, OWNER)).is_none(),
                "{at}"
            );
        }
    }
}

#[test]
fn an_invalid_public_key_gets_no_envelope() {
    let (world, alice) = (cluster_with_read_key(), user(10));
    let readers = [PersonalPublicKey { hpke: [0; 32], ..alice.public() }, alice.public()];
    let package =
        KeyPackage::encrypt(world.keyring.read_keys(), &readers, OWNER, &world.random).unwrap();
    assert_eq!(package.envelopes.len(), 1);
    assert!(package.open(&alice, OWNER).is_some());
}
