//! Tests that values which an application encrypts with a hard-coded key are backed up as secrets
//! and reported.

use std::sync::Arc;

use backup::encrypt::{EncryptInput, SECRET_BYTES_MAX, encrypt};
use backup::progress::NoProgress;
use backup::source::{
    Entry, EntryReader, FixedKeyDetector, ReadError, Source, SourceError, SourceIssue,
    SourceListing, list_all,
};
use bundle::{BundleIdentity, Kek, Keyring, SigningKey};
use proto::env::Env;
use proto_types::{ClusterId, Epoch, FleetId, LogTime, Sequence};
use sha2::{Digest, Sha256};
use source_directory::{DirectoryConfig, DirectorySource};

/// The key that is hard-coded in the vendor's program.
const FIXED: &[u8] = b"a key that everybody has";

fn stream(len: usize) -> Vec<u8> {
    let blocks = (0_u64..).flat_map(|n| Sha256::digest([FIXED, &n.to_le_bytes()].concat()));
    blocks.take(len).collect()
}

fn tag(encrypted: &[u8]) -> [u8; 8] {
    Sha256::digest([FIXED, encrypted].concat())[..8].try_into().unwrap()
}

/// Returns `name=ENC(hex)`, where the hex is the value XORed with the vendor's keystream, followed
/// by its tag.
fn vendor_encrypt(name: &str, value: &str) -> String {
    let encrypted: Vec<u8> = value.bytes().zip(stream(value.len())).map(|(a, b)| a ^ b).collect();
    format!("{name}=ENC({}{})\n", hex::encode(&encrypted), hex::encode(tag(&encrypted)))
}

struct FixedKeySource(DirectorySource);

impl FixedKeyDetector for FixedKeySource {
    fn detects(&self, entry: &Entry, piece: &[u8]) -> bool {
        let text = String::from_utf8_lossy(piece);
        entry.path.ends_with(b".conf")
            && text.lines().any(|line| {
                let value = line.split_once("=ENC(").and_then(|(_, rest)| rest.strip_suffix(')'));
                let bytes = value.and_then(|value| hex::decode(value).ok()).unwrap_or_default();
                bytes
                    .split_last_chunk::<8>()
                    .is_some_and(|(encrypted, found)| tag(encrypted) == *found)
            })
    }
}

impl Source for FixedKeySource {
    fn name(&self) -> &str {
        self.0.name()
    }
    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        self.0.list(found)
    }
    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        self.0.read(entry)
    }
    fn fixed_key(&self) -> Option<&dyn FixedKeyDetector> {
        Some(self)
    }
}

#[tokio::test]
async fn fixed_key_values_are_stored_as_secrets_and_reported() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("data");
    std::fs::create_dir(&root).unwrap();
    let encrypted = vendor_encrypt("ldap", "hunter2");
    // A value encrypted with another key, and text that only resembles an encrypted value.
    let other = "ldap=ENC(00112233445566778899aabbccddeeff)\n";
    // A value that spans a piece boundary.
    let piece = usize::try_from(backup::source::PIECE_BYTES).unwrap();
    let long = [&"# nothing\n".repeat(piece / 10 - 2), encrypted.as_str(), other].concat();
    let at = long.find(&encrypted).unwrap();
    assert!(at < piece && at + encrypted.len() > piece);
    let files = [
        ("old.conf", encrypted.as_str()),
        ("new.conf", other),
        ("notes", &encrypted),
        ("x.conf", &long),
    ];
    for (name, text) in files {
        std::fs::write(root.join(name), text).unwrap();
    }
    let none = backup::patterns::Patterns::default;
    let config = DirectoryConfig { path: root, keys: none(), include: none(), exclude: none() };
    let source: Arc<dyn Source> =
        Arc::new(FixedKeySource(DirectorySource::open("vendor", &config).unwrap()));
    let env = Env::system();
    let (kek, signing) = (Kek::generate(&*env.random), SigningKey::generate(&*env.random));
    let keyring = Arc::new(Keyring::create(0, &kek, &signing, LogTime::ZERO, &*env.random));
    let entries = list_all(&*source).unwrap().0;
    let input = EncryptInput {
        env,
        keyring: keyring.clone(),
        identity: BundleIdentity {
            fleet: FleetId::ZERO,
            cluster: ClusterId::ZERO,
            lineage: 0,
            sequence: Sequence::new(1),
            epoch: Epoch::new(1),
            created: LogTime::ZERO,
        },
        known: Arc::default(),
        spool: temp.path().join("spool"),
        split: None,
        progress: Arc::new(NoProgress),
        bytes_total: 0,
        secret_bytes_left: Some(SECRET_BYTES_MAX),
    };
    let output = tokio::task::spawn_blocking(move || encrypt(&input, vec![(source, entries)]));
    let output = output.await.unwrap().unwrap();
    let fixed = |name: &str| (SourceIssue::FIXED_KEY, name.as_bytes().to_vec());
    assert_eq!(output.source_issues[0], [fixed("old.conf"), fixed("x.conf")]);
    // Only the affected files are in the key bundle, unmodified and encrypted with the cluster's
    // own keys.
    let id = keyring.blob_id(encrypted.as_bytes());
    assert_eq!(output.secrets.get(&id), Some(encrypted.as_bytes()));
    for part in [&long[..piece], &long[piece..]] {
        assert_eq!(output.secrets.get(&keyring.blob_id(part.as_bytes())), Some(part.as_bytes()));
    }
    assert_eq!(output.secrets.len(), 3);
}
