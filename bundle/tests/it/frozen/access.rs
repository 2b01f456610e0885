//! Tests that the checked-in files of format version 4 and of personal keys are unchanged and still
//! decrypt. They use the keys in `fixtures/v1`, and are never regenerated.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use bundle::{
    KeyPackage, PersonalKey, PersonalKeyFile, open_key_bundle, open_wraps_with_kek,
    open_wraps_with_recovery, read_reader_record,
};
use proto_types::access::{
    AccessChange, AccessEntry, AccessLogState, Acknowledgement, ClusterLeaf, ClusterPrefix,
    ClusterSet, Grantee, MembershipProof, SignedEntry, TrustAnchors,
};
use proto_types::{AccessHash, BundleId, ClusterId};

use crate::cluster_fixture::{CLUSTER, ClusterFixture, FLEET, UNSEAL_KEY};
use crate::reader_fixture::{POSITION, ReaderFixture, cluster_with_read_key};

const FILES: [&str; 5] =
    ["key.bundle", "wraps.bundle", "personal.key", "personal-encrypted.key", "access.hex"];
const PASSPHRASE: &str = "correct horse battery staple";

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v4").join(name)
}

fn bytes(name: &str) -> Vec<u8> {
    fs::read(path(name)).unwrap()
}

/// Returns the value of a line of `access.hex`.
fn access(name: &str) -> Vec<u8> {
    let text = fs::read_to_string(path("access.hex")).unwrap();
    let digits = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    hex::decode(digits.unwrap()).unwrap()
}

fn key_file(name: &str) -> PersonalKeyFile {
    PersonalKeyFile::from_text(&fs::read_to_string(path(name)).unwrap()).unwrap()
}

#[test]
fn frozen_v4_files_are_untouched() {
    let document = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/formats-access.md");
    let document = fs::read_to_string(document).unwrap();
    for name in FILES {
        let row = format!("| `{name}` | `{}` |", BundleId::of(&bytes(name)));
        assert!(document.contains(&row), "{row}");
    }
}

#[test]
fn frozen_v4_files_open_with_every_kind_of_key() {
    let PersonalKeyFile::Encrypted(file) = key_file("personal-encrypted.key") else {
        panic!("the key is not encrypted");
    };
    let user = file.decrypt(PASSPHRASE).unwrap();
    assert_eq!(user.public(), key_file("personal.key").public());
    let envelopes = vec![(user.public().fingerprint(), access("envelope"))];
    let package = KeyPackage { keys: access("package"), envelopes };
    let read_keys = package.open(&user, (FLEET, CLUSTER)).unwrap();
    assert_eq!(read_keys[0].created_at(), Some(POSITION));

    let world = ClusterFixture::new(1);
    let (wraps, key, expect) = (bytes("wraps.bundle"), bytes("key.bundle"), world.expect());
    let record = read_reader_record(&wraps, &expect).unwrap();
    let keys = record.open_key_bundle(&key, &read_keys, &expect).unwrap();
    assert_eq!(keys.keyring.dek_ids(), world.keyring.dek_ids());
    assert_eq!(keys.secrets.ids().collect::<Vec<_>>(), [world.keyring.blob_id(UNSEAL_KEY)]);
    for opened in [
        open_wraps_with_kek(&wraps, &world.kek, &expect).unwrap(),
        open_wraps_with_recovery(&wraps, &world.recovery, &expect).unwrap(),
    ] {
        let keys = open_key_bundle(&key, &opened.content_key, &expect).unwrap();
        assert_eq!((keys.secrets.len(), keys.keyring.read_keys()[0].id()), (2, read_keys[0].id()));
    }
}

#[test]
fn frozen_access_log_verifies() {
    let world = ClusterFixture::new(1);
    let entries = ["signers", "grant"].map(|name| SignedEntry::decode(&access(name)).unwrap());
    let recovery_keys = [world.recovery.signing_key().public()];
    let trust = TrustAnchors { fleet: FLEET, recovery_keys: &recovery_keys, checkpoint: None };
    let state = AccessLogState::default().advance(&entries, &trust).unwrap();
    let (grant, signer) = (&state.grants["alice"], world.signing.public());
    assert_eq!(grant.key, key_file("personal.key").public());
    assert_eq!(ClusterSet::decode(&access("set")).unwrap().root(), grant.clusters);
    let proof = MembershipProof::decode(&access("proof")).unwrap();
    assert_eq!(
        (proof.root(), proof.leaf.id, proof.leaf.signing_key),
        (grant.clusters, CLUSTER, signer)
    );
    let statement = Acknowledgement::verify(&access("acknowledgement"), (FLEET, CLUSTER), &signer);
    assert_eq!(
        statement.map(|it| (Some(it.position), it.is_backfilling)),
        Some((state.head, true))
    );
}

/// Returns the contents of [`FILES`].
fn generate() -> [Vec<u8>; 5] {
    let world = cluster_with_read_key();
    let files = ReaderFixture::new(&world, &[UNSEAL_KEY, world.kek.to_text().as_bytes()]);
    let (user, owner) = (PersonalKey::generate(&world.random), (FLEET, CLUSTER));
    let (key, cluster) = (user.public(), |byte| ClusterId::from_bytes([byte; 16]));
    let set =
        ClusterSet::new([(0x21, "dock"), (0x22, "harbour"), (0x23, "pier")].map(|(byte, name)| {
            ClusterLeaf {
                id: cluster(byte),
                signing_key: world.signing.public(),
                name: name.to_owned(),
            }
        }));
    let first = AccessEntry {
        fleet: FLEET,
        epoch: 5,
        index: 1,
        previous: AccessHash::ZERO,
        author: world.recovery.signing_key().public(),
        change: AccessChange::Signers([("alice".to_owned(), key)].into()),
    };
    let signers = world.recovery.signing_key().sign_access_entry(&first).unwrap();
    let change = AccessChange::Grant {
        clusters: set.root(),
        users: vec![Grantee {
            user: "alice".to_owned(),
            key,
            selectors: vec!["env=prod".to_owned()],
        }],
        revoked: vec![ClusterPrefix::of(cluster(0x24))],
    };
    let previous = signers.position().hash;
    let second = AccessEntry { index: 2, previous, author: key.signing, change, ..first };
    let grant = user.signing_key().sign_access_entry(&second).unwrap();
    let statement = Acknowledgement { position: grant.position(), is_backfilling: true };
    let package =
        KeyPackage::encrypt(world.keyring.read_keys(), [&key], owner, &world.random).unwrap();
    let lines = [
        ("signers", signers.to_vec()),
        ("grant", grant.to_vec()),
        ("set", set.to_vec()),
        ("proof", set.proofs(CLUSTER).next().unwrap().to_vec()),
        ("acknowledgement", world.signing.sign_acknowledgement(owner, &statement)),
        ("package", package.keys),
        ("envelope", package.envelopes[0].1.clone()),
    ];
    let lines = lines.map(|(name, bytes)| format!("{name}: {}\n", hex::encode(bytes))).concat();
    let text = |passphrase| user.to_text(passphrase, &world.random).as_bytes().to_vec();
    [files.key, files.wraps, text(None), text(Some(PASSPHRASE)), lines.into_bytes()]
}

/// Documents how the fixtures were generated. Writes them if they are missing, but never overwrites
/// one.
#[test]
fn frozen_v4_files_are_never_written_again() {
    if fs::create_dir(path("")).is_ok() {
        for (name, bytes) in FILES.into_iter().zip(generate()) {
            fs::File::create_new(path(name)).unwrap().write_all(&bytes).unwrap();
        }
        panic!("the v4 fixtures were missing and have been written again: were they deleted?");
    }
}
