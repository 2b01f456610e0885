//! Tests for encrypting and decrypting blobs.

use proto_types::env::SystemRandom;
use proto_types::{Generation, LogTime};

use super::*;
use crate::keyring::Dek;
use crate::keys::SigningKey;
use crate::keys::secret::Secret32;

const FLEET: FleetId = FleetId::from_bytes([1; 16]);
const CLUSTER: ClusterId = ClusterId::from_bytes([2; 16]);

/// Returns a keyring with two DEKs that share the same key bytes, which never happens in a real
/// keyring.
fn keyring_with_duplicate_keys() -> Keyring {
    let dek = |id: u8, generation| {
        let key = Secret32::from_slice(&[3; 32]).unwrap();
        Dek::new(DekId::from_bytes([id; 16]), Generation::new(generation), LogTime::ZERO, key)
    };
    let blob_id_secret = Secret32::from_slice(&[4; 32]).unwrap();
    let signer = SigningKey::generate(&SystemRandom).public();
    Keyring::from_parts(0, vec![dek(8, 1), dek(9, 2)], blob_id_secret, signer, None)
}

fn encrypt(keyring: &Keyring, blob: &PlainBlob<'_>) -> (EncryptedBlob, BlobRef) {
    let mut encryptor = BlobEncryptor::new(BundleFormat::V1, keyring, FLEET, CLUSTER);
    let encrypted = encryptor.encrypt(blob, Encoding::Compress, &SystemRandom).unwrap();
    let reference = encrypted.reference(16);
    (encrypted, reference)
}

/// The DEK's ID is authenticated directly, and not only through the key.
#[test]
fn invariant_k2_blob_is_bound_to_its_dek_id() {
    let keyring = keyring_with_duplicate_keys();
    let (encrypted, blob) = encrypt(&keyring, &keyring.identify(b"plain"));
    let mut opener = BlobOpener::new(&keyring, FLEET, CLUSTER);
    assert_eq!(opener.open(&encrypted.record, &blob).unwrap().as_slice(), b"plain");
    let twin = BlobRef { dek: DekId::from_bytes([8; 16]), ..blob };
    assert!(matches!(opener.open(&encrypted.record, &twin), Err(OpenError::Blob(_))));
}

/// A record of another kind is rejected even if it is encrypted with the blob's key.
#[test]
fn invariant_k2_a_blob_is_bound_to_its_kind() {
    let keyring = keyring_with_duplicate_keys();
    let id = keyring.blob_id(b"plain");
    let key = keyring.current().expand(&[KEY_INFO, id.as_bytes()]);
    let record_of = |kind: RecordKind| {
        let aad = record::associated_data(&[
            AAD_DOMAIN,
            &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
            FLEET.as_bytes(),
            CLUSTER.as_bytes(),
            keyring.current_dek().as_bytes(),
            &[kind.to_byte()],
            id.as_bytes(),
        ]);
        let mut encoder = Encoder::new(BundleFormat::V1);
        record::encrypt(&mut encoder, &key, &aad, b"plain", Encoding::Compress, &SystemRandom)
            .unwrap()
    };
    let (_, blob) = encrypt(&keyring, &keyring.identify(b"plain"));
    let mut opener = BlobOpener::new(&keyring, FLEET, CLUSTER);
    opener.open(&record_of(RecordKind::Item), &blob).unwrap();
    for kind in [RecordKind::Secret, RecordKind::Keyring, RecordKind::Manifest] {
        assert!(matches!(opener.open(&record_of(kind), &blob), Err(OpenError::Blob(_))));
    }
}

/// A plaintext that a faulty encryptor encrypted under another plaintext's ID is rejected.
#[test]
fn invariant_b3_blob_content_must_match_its_id() {
    let keyring = keyring_with_duplicate_keys();
    let wrong = PlainBlob { id: keyring.blob_id(b"right"), plaintext: b"wrong" };
    let (encrypted, blob) = encrypt(&keyring, &wrong);
    let mut opener = BlobOpener::new(&keyring, FLEET, CLUSTER);
    let outcome = opener.open(&encrypted.record, &blob);
    assert!(matches!(outcome, Err(OpenError::Blob(id)) if id == wrong.id));
}
