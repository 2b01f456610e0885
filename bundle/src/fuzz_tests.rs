//! Property tests that feed mutated input to every parser in this crate: bundle files, shares, key
//! files, and the plaintexts of keyrings and manifests, which only a key holder could forge. No
//! parser may panic or use unbounded memory.
//!
//! These tests are a bounded run on stable Rust. `fuzz/run` runs libFuzzer on the same parsers and
//! samples.

use proptest::prelude::*;
use proptest::sample::Index;
use proto_types::access::LogPosition;
use proto_types::{AccessHash, BundleId, DekId};

use crate::fuzz::{self, FixedRandom, keyring};
use crate::key_bundle::keyring_wire;
use crate::manifest::wire::ManifestWriter;
use crate::{
    BlobLocation, Completeness, FileTime, Item, ItemKey, ItemKind, Manifest, ManifestForm,
    ManifestTotals, Piece, RecoveryShare, SourceStatus, read_key,
};

#[derive(Debug, Clone)]
enum ByteMutation {
    Flip(Index, u8),
    Set(Index, u8),
    Cut(Index, Index),
    Double(Index, Index),
    Insert(Index, Vec<u8>),
}

fn edit() -> impl Strategy<Value = ByteMutation> {
    prop_oneof![
        4 => (any::<Index>(), 0_u8..8).prop_map(|(at, bit)| ByteMutation::Flip(at, bit)),
        3 => (any::<Index>(), prop_oneof![Just(0), Just(0xff), Just(0x7f), Just(0x80), any::<u8>()])
            .prop_map(|(at, byte)| ByteMutation::Set(at, byte)),
        1 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| ByteMutation::Cut(a, b)),
        1 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| ByteMutation::Double(a, b)),
        1 => (any::<Index>(), prop::collection::vec(any::<u8>(), 1..12))
            .prop_map(|(at, bytes)| ByteMutation::Insert(at, bytes)),
    ]
}

fn edits() -> impl Strategy<Value = Vec<ByteMutation>> {
    prop::collection::vec(edit(), 0..5)
}

fn range(a: Index, b: Index, len: usize) -> std::ops::Range<usize> {
    let (a, b) = (a.index(len + 1), b.index(len + 1));
    a.min(b)..a.max(b)
}

fn changed(sample: &[u8], edits: &[ByteMutation]) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    for edit in edits {
        let len = bytes.len();
        match edit {
            ByteMutation::Flip(at, bit) if len > 0 => bytes[at.index(len)] ^= 1 << bit,
            ByteMutation::Set(at, byte) if len > 0 => bytes[at.index(len)] = *byte,
            ByteMutation::Flip(..) | ByteMutation::Set(..) => {}
            ByteMutation::Cut(a, b) => drop(bytes.drain(range(*a, *b, len))),
            ByteMutation::Double(a, b) => {
                let again = bytes[range(*a, *b, len)].to_vec();
                bytes.extend(again);
            }
            ByteMutation::Insert(at, more) => {
                let at = at.index(len + 1);
                bytes.splice(at..at, more.iter().copied());
            }
        }
    }
    bytes
}

macro_rules! fixture {
    ($name:literal) => {
        include_bytes!(concat!("../tests/fixtures/v1/", $name))
    };
}

const FILES: [&[u8]; 5] = [
    fixture!("config.bundle"),
    fixture!("key.bundle"),
    fixture!("wraps.bundle"),
    fixture!("full.manifest"),
    fixture!("delta.manifest"),
];
const KEY_FILES: [&[u8]; 4] = [
    fixture!("strongroom-store-secret"),
    fixture!("signing.key"),
    fixture!("recovery.key"),
    fixture!("recovery.pub"),
];
const SHARE: &[u8] = include_bytes!("../tests/fixtures/shares-v1/share-1-of-5.txt");
const SHARES_PUB: &[u8] = include_bytes!("../tests/fixtures/shares-v1/recovery.pub");

fn manifest() -> Vec<u8> {
    let keyring = keyring();
    let id = keyring.blob_id(b"secret");
    let secret = Piece::Blob { id, plain_len: 6, location: BlobLocation::Key };
    let item = |path: &[u8], kind, content: Vec<Piece>| Item {
        key: ItemKey { source: "directory".to_owned(), path: path.to_vec() },
        kind,
        mode: 0o644,
        uid: 1,
        gid: 2,
        modified: FileTime { seconds: 5, nanos: 6 },
        size: content.len() as u64 * 6,
        xattrs: Vec::new(),
        field_managers: Box::default(),
        content,
        link_target: Vec::new(),
        hard_link: None,
    };
    let items =
        vec![item(b"", ItemKind::Directory, vec![]), item(b"a", ItemKind::File, vec![secret])];
    let manifest = Manifest {
        sequence: proto_types::Sequence::new(1),
        key_bundle: BundleId::of(b"k"),
        form: ManifestForm::Full,
        totals: ManifestTotals::of(&items),
        items,
        source_statuses: vec![SourceStatus {
            source: "directory".to_owned(),
            state: Completeness::Complete,
        }],
        metadata: Default::default(),
        readings: Vec::new(),
    };
    let mut bytes = Vec::new();
    let written: Result<(), ()> =
        ManifestWriter::new(&manifest, manifest.items.iter()).write(|piece| {
            bytes.extend_from_slice(piece);
            Ok(())
        });
    written.unwrap();
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn fuzz_bundle_files_verify_only_when_unmodified(at: Index, edits in edits()) {
        let sample = FILES[at.index(FILES.len())];
        let bytes = changed(sample, &edits);
        prop_assert_eq!(fuzz::file(&bytes), bytes == sample, "only what was written verifies");
    }

    #[test]
    fn fuzz_key_files_shares_and_encrypted_authorities(at: Index, edits in edits()) {
        fuzz::key_text(&changed(KEY_FILES[at.index(KEY_FILES.len())], &edits));
        let share = changed(SHARE, &edits);
        if let Ok(share) = RecoveryShare::from_text(&String::from_utf8_lossy(&share)) {
            let original = RecoveryShare::from_text(std::str::from_utf8(SHARE).unwrap()).unwrap();
            prop_assert!(share.digest() == original.digest(), "a damaged share is no other one");
        }
        fuzz::key_text(&changed(SHARES_PUB, &edits));
        fuzz::key_text(&changed(fixture!("authority.sealed"), &edits));
    }

    #[test]
    fn fuzz_plaintexts_of_keyrings_and_manifests(edits in edits()) {
        fuzz::plaintext(&changed(&keyring_wire::encode(&keyring()), &edits));
        fuzz::plaintext(&changed(&manifest(), &edits));
    }

    #[test]
    fn fuzz_plaintexts_of_reader_records_and_key_packages(edits in edits()) {
        let mut keyring = keyring();
        let position = LogPosition { epoch: 1, index: 2, hash: AccessHash::ZERO };
        keyring.add_read_key(position, &FixedRandom).unwrap();
        fuzz::plaintext(&changed(&keyring_wire::encode(&keyring), &edits));
        fuzz::plaintext(&changed(&keyring_wire::encode_for_readers(&keyring, vec![7; 64]), &edits));
        fuzz::plaintext(&changed(&read_key::encode(keyring.read_keys()), &edits));
    }

    #[test]
    fn fuzz_packed_secrets(edits in edits()) {
        // An opening quote, 768 bytes that are encoded twice, and a closing quote.
        let pieces: [&[u8]; 3] = [b"\x01\0\0\0\"\0\x03\0\x80", &[7; 768], b"\x01\0\0\0\"\0\0\0\0"];
        fuzz::plaintext(&changed(&pieces.concat(), &edits));
    }

    #[test]
    fn fuzz_arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        prop_assert!(!fuzz::file(&bytes));
        fuzz::plaintext(&bytes);
        fuzz::key_text(&bytes);
        let _ = DekId::from_slice(&bytes);
    }
}
