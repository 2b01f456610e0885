//! Fuzzing entry points for this crate's parsers, used by its property tests and the targets in
//! `fuzz/`. Some of these parsers are otherwise reachable only behind signatures and encryption.

use proto_types::env::Random;
use proto_types::{ClusterId, FleetId, LogTime, SignedHeader, SigningPublicKey};

use crate::key_bundle::keyring_wire;
use crate::manifest::wire::ManifestReader;
use crate::packing::Base64Layers;
use crate::{
    BundleExpectation, Kek, Keyring, PersonalKeyFile, RecoveryPublicFile, RecoverySecret,
    RecoveryShare, SigningKey, packing, read_key,
};

/// A deterministic source of "random" bytes.
pub(crate) struct FixedRandom;

impl Random for FixedRandom {
    fn fill(&self, buffer: &mut [u8]) {
        for (place, n) in buffer.iter_mut().zip(1_u8..) {
            *place = n;
        }
    }
}

pub(crate) fn keyring() -> Keyring {
    let (kek, signing) = (Kek::generate(&FixedRandom), SigningKey::generate(&FixedRandom));
    Keyring::create(3, &kek, &signing, LogTime::from_millis(1_790_000_000_000), &FixedRandom)
}

/// Returns the fleet and cluster of the test fixtures.
pub(crate) fn expect() -> BundleExpectation {
    BundleExpectation::of(FleetId::from_bytes([0x11; 16]), ClusterId::from_bytes([0x22; 16]))
}

/// Parses a bundle file of any kind, and returns whether it verifies.
pub fn file(bytes: &[u8]) -> bool {
    let expect = expect();
    let _ = SignedHeader::from_tail(bytes, bytes.len() as u64);
    let _ = crate::read_wrapped_keys_info(bytes, &expect);
    let _ = crate::open_wraps_with_kek(bytes, &Kek::generate(&FixedRandom), &expect);
    let _ =
        crate::open_wraps_with_recovery(bytes, &RecoverySecret::generate(&FixedRandom), &expect);
    let _ = crate::open_manifest(bytes, &keyring(), &expect);
    let _ = crate::read_header(&mut std::io::Cursor::new(bytes), &expect);
    crate::verify_bytes(bytes, &expect).is_ok()
}

/// Parses the decrypted contents of a config bundle, key bundle, reader record, key package and
/// manifest.
///
/// # Panics
/// Panics if a manifest with unsorted items or a keyring without keys is accepted, if a reader
/// gets a keyring that can sign, if read keys have two encodings, or if packing loses data.
pub fn plaintext(bytes: &[u8]) {
    let limit = 1 << 20;
    let unpacked = packing::unpack(bytes, Base64Layers::Two, limit);
    assert!(unpacked.as_ref().is_none_or(|plain| plain.len() <= limit));
    // Unpacked input has long runs of base64, which a fuzzer rarely finds otherwise.
    let text = unpacked.as_ref().map_or(bytes, |plain| plain.as_slice());
    let mut packed = Vec::new();
    if let Some(layers) = packing::pack(text, Base64Layers::Two, &mut packed) {
        assert!(packed.len() <= text.len(), "packing grew the data");
        assert!(packing::unpack(&packed, layers, text.len()).is_some_and(|plain| *plain == text));
    }
    let (id, dek) = (crate::BlobId::from_bytes([0; 32]), proto_types::DekId::ZERO);
    let blob = crate::BlobRef { id, dek, offset: 1 << 31, sealed_len: 0, plain_len: 0 };
    if let Some((location, frame)) = crate::dictionary::parse(bytes, &blob)
        && let Some(mut dictionary) = crate::Dictionary::new(location, frame)
    {
        assert!(dictionary.decompress(frame, limit).is_none_or(|plain| plain.len() <= limit));
    }
    if let Ok(keyring) = keyring_wire::decode(bytes) {
        assert!(!keyring.dek_ids().is_empty(), "a keyring without a key");
    }
    if let Ok((keyring, _)) = keyring_wire::decode_for_readers(bytes, SigningPublicKey::ZERO) {
        assert!(keyring.is_read_only() && !keyring.dek_ids().is_empty());
    }
    assert!(read_key::decode(bytes).is_none_or(|keys| *read_key::encode(&keys) == bytes));
    let mut reader = ManifestReader::default();
    if reader.feed(bytes).is_ok()
        && let Ok(manifest) = reader.finish()
    {
        assert!(manifest.items.is_sorted_by(|a, b| a.key < b.key), "items out of order");
    }
}

/// Parses key files, shares, `recovery.pub` and an encrypted CA key.
pub fn key_text(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = (Kek::from_text(&text), SigningKey::from_text(&text));
    let _ = (RecoverySecret::from_text(&text), RecoveryPublicFile::from_text(&text));
    let _ = PersonalKeyFile::from_text(&text);
    let _ = (RecoveryShare::from_text(&text), crate::read_authority_key_owner(bytes));
}
