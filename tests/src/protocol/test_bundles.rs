//! Builds valid encrypted bundles for raw protocol tests: the four files of a backup, created with
//! the production encryption code. Tests can then corrupt them as needed.

use bundle::{
    BundleIdentity, Completeness, ConfigEncryptor, Encoding, EncryptedBundle, FileTime, Item,
    ItemKey, ItemKind, KeyBundleSecrets, Keyring, Manifest, ManifestForm, ManifestTotals, Piece,
    RecoveryPublic, SourceStatus,
};
use bytes::Bytes;
use proto_types::{BundleFormat, BundleId};

/// One encrypted bundle file.
#[derive(Debug, Clone)]
pub struct TestBundle {
    /// The bundle's metadata.
    pub bundle: EncryptedBundle,
    /// The file's contents.
    pub file: Vec<u8>,
}

/// The four bundles of a backup.
#[derive(Debug, Clone)]
pub struct BackupFiles {
    /// The items' blobs.
    pub config: TestBundle,
    /// The list of items.
    pub manifest: TestBundle,
    /// The keyring and the secrets.
    pub key: TestBundle,
    /// The wrapped keys that decrypt the key bundle.
    pub wraps: TestBundle,
}

/// The bundles of the previous backup. The IDs are zero for the first backup.
#[derive(Debug, Clone, Copy)]
pub struct ParentBundles {
    pub manifest: BundleId,
    pub key_bundle: BundleId,
}

impl ParentBundles {
    /// The parent of the first backup.
    pub const NONE: Self = Self { manifest: BundleId::ZERO, key_bundle: BundleId::ZERO };
}

/// A file to back up.
#[derive(Debug, Clone)]
pub struct TestFileContent {
    /// Path within the source.
    pub path: String,
    pub bytes: Vec<u8>,
    /// Whether the content is stored in the key bundle.
    pub is_secret: bool,
}

impl TestFileContent {
    /// Creates a regular file.
    pub fn file(path: &str, bytes: &[u8]) -> Self {
        Self { path: path.to_owned(), bytes: bytes.to_vec(), is_secret: false }
    }
    /// Creates a file that holds a key.
    pub fn secret(path: &str, bytes: &[u8]) -> Self {
        Self { is_secret: true, ..Self::file(path, bytes) }
    }
}

impl TestBundle {
    fn new((bundle, file): (EncryptedBundle, Vec<u8>)) -> Self {
        Self { bundle, file }
    }
    /// Returns the bundle ID.
    pub const fn id(&self) -> BundleId {
        self.bundle.id
    }
    /// Returns the bundle ID in its wire format.
    pub fn id_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.bundle.id.as_bytes())
    }
    /// Returns the name of the bundle's kind.
    pub fn kind(&self) -> &'static str {
        self.bundle.header.header().kind.as_str()
    }
}

impl BackupFiles {
    /// Encrypts a full backup. Panics if the contents are invalid.
    pub fn encrypt(
        keyring: &Keyring,
        identity: BundleIdentity,
        parent: ParentBundles,
        contents: &[TestFileContent],
        recovery: &RecoveryPublic,
    ) -> Self {
        let random = crate::env().random;
        let random = &*random;
        let mut encryptor = ConfigEncryptor::new(BundleFormat::V1, Vec::new(), keyring, identity)
            .expect("one lineage");
        let mut secrets = KeyBundleSecrets::new();
        let mut placed = Vec::new();
        for content in contents {
            let blob = keyring.identify(&content.bytes);
            let reference = if content.is_secret {
                secrets.insert(keyring, &content.bytes);
                None
            } else {
                let encrypted = encryptor.encrypt(&blob, Encoding::Compress, random);
                Some(encrypted.expect("a test's contents are small"))
            };
            placed.push((content, blob.id(), reference));
        }
        let config = TestBundle::new(encryptor.finish().expect("memory can be written"));
        let (key, content_key, file) = bundle::encrypt_key_bundle(
            Vec::new(),
            keyring,
            &secrets,
            &identity,
            parent.key_bundle,
            recovery,
            random,
        )
        .expect("memory can be written");
        let key = TestBundle { bundle: key, file };
        let wraps = TestBundle::new(
            bundle::encrypt_wraps(
                Vec::new(),
                keyring,
                &content_key,
                key.id(),
                &identity,
                recovery,
                random,
            )
            .expect("memory can be written"),
        );
        let mut items: Vec<Item> = placed
            .into_iter()
            .map(|(content, id, reference)| {
                let plain_len = u32::try_from(content.bytes.len()).expect("small");
                item(
                    content,
                    reference.map_or(
                        Piece::Blob { id, plain_len, location: bundle::BlobLocation::Key },
                        |blob| Piece::in_config(config.id(), &blob),
                    ),
                )
            })
            .collect();
        items.sort_by(|a, b| a.key.cmp(&b.key));
        let manifest = Manifest {
            sequence: identity.sequence,
            key_bundle: key.id(),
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
        let manifest = TestBundle::new(
            bundle::encrypt_manifest(
                Vec::new(),
                keyring,
                &identity,
                parent.manifest,
                &manifest,
                random,
            )
            .expect("a valid manifest"),
        );
        Self { config, manifest, key, wraps }
    }

    /// Returns all four bundles in upload order.
    pub const fn all(&self) -> [&TestBundle; 4] {
        [&self.config, &self.key, &self.wraps, &self.manifest]
    }
}

fn item(content: &TestFileContent, piece: Piece) -> Item {
    Item {
        key: ItemKey { source: "directory".to_owned(), path: content.path.as_bytes().to_vec() },
        kind: ItemKind::File,
        mode: 0o640,
        uid: 0,
        gid: 0,
        modified: FileTime { seconds: 1_700_000_000, nanos: 5 },
        link_target: Vec::new(),
        hard_link: None,
        xattrs: Vec::new(),
        field_managers: Box::default(),
        size: content.bytes.len() as u64,
        content: vec![piece],
    }
}
