//! Encrypts and decrypts key bundles, the files that hold a cluster's keyring and its sources'
//! secrets. Also has the check that an agent runs before it commits one (invariant B4). Each key
//! bundle has its own content key, which the `wraps` module encrypts.

pub(crate) mod keyring_wire;
pub(crate) mod reader_record;
pub(crate) mod wraps;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use proto_types::env::Random;
use proto_types::{
    BundleFormat, BundleId, BundleKind, ClearHeader, DekId, SUITE_AES256GCM_HKDF_SHA256,
};
use zeroize::Zeroizing;

use crate::blob::{BlobId, RecordKind};
use crate::encoding::{Decoder, Encoder, Encoding};
use crate::file::{EncryptedBundle, FileWriter};
use crate::identity::{BundleExpectation, BundleIdentity, blank_header};
use crate::key_bundle::wraps::open_wraps_with_kek;
use crate::keyring::Keyring;
use crate::keys::recovery_public::RecoveryPublic;
use crate::keys::secret::Secret32;
use crate::keys::{ContentKey, Kek};
use crate::manifest::{BlobLocation, Item, Manifest, Piece};
use crate::record::{self, MAX_BLOB_BYTES, associated_data};
use crate::verify::{VerifiedBundle, records, verify_bytes};
use crate::{OpenError, SealError, check_lineage};

const AAD_DOMAIN: &[u8] = b"strongroom key bundle record v1";
const KEY_INFO: &[u8] = b"strongroom key bundle record key v1";

/// The source secrets of a backup, by blob ID. Zeroized on drop.
#[derive(Default)]
pub struct KeyBundleSecrets(BTreeMap<BlobId, Zeroizing<Vec<u8>>>);

impl KeyBundleSecrets {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }
    /// Stores a copy of a secret and returns its ID. Equal secrets are stored once.
    pub fn insert(&mut self, keyring: &Keyring, secret: &[u8]) -> BlobId {
        let id = keyring.blob_id(secret);
        self.0.entry(id).or_insert_with(|| Zeroizing::new(secret.to_vec()));
        id
    }
    /// Returns the secret with this ID.
    pub fn get(&self, id: &BlobId) -> Option<&[u8]> {
        self.0.get(id).map(|secret| secret.as_slice())
    }
    /// Returns the IDs in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = BlobId> {
        self.0.keys().copied()
    }
    /// Keeps only the secrets that the next backup needs.
    pub fn retain(&mut self, needed: &BTreeSet<BlobId>) {
        self.0.retain(|id, _| needed.contains(id));
    }
    /// Returns the number of secrets.
    pub fn len(&self) -> usize {
        self.0.len()
    }
    /// Returns whether there are no secrets.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A decrypted key bundle.
pub struct KeyBundle {
    /// The verified file.
    pub file: VerifiedBundle,
    /// The cluster's keys.
    pub keyring: Keyring,
    /// The sources' secrets.
    pub secrets: KeyBundleSecrets,
}

/// The keys and secrets that a backup requires from its key bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyRequirements {
    /// The DEKs that encrypt its bundles.
    pub deks: BTreeSet<DekId>,
    /// The blobs that its manifest places in the key bundle.
    pub secrets: BTreeSet<BlobId>,
}

impl KeyRequirements {
    /// Collects the requirements of these items.
    pub fn of<'a>(items: impl IntoIterator<Item = &'a Item>) -> Self {
        let mut needs = Self::default();
        for piece in items.into_iter().flat_map(|item| &item.content) {
            match *piece {
                Piece::Blob { location: BlobLocation::Config { dek, .. }, .. } => {
                    needs.deks.insert(dek);
                }
                Piece::Blob { id, location: BlobLocation::Key, .. } => {
                    needs.secrets.insert(id);
                }
                Piece::Hole { .. } => {}
            }
        }
        needs
    }

    /// Adds the DEKs listed in the header of a config bundle or manifest. Call this for every file
    /// of the backup, including inherited files and the base of a delta.
    pub fn add_file(&mut self, header: &ClearHeader) {
        self.deks.extend(&header.dek_ids);
    }
}

/// Writes a key bundle under a new content key, and returns that key for [`crate::encrypt_wraps`].
/// `predecessor` is the previous key bundle, or zero for the first.
///
/// Fails on a write error, if a secret is too large, if there are too many secrets, or if the
/// lineages differ.
pub fn encrypt_key_bundle<W: Write>(
    writer: W,
    keyring: &Keyring,
    secrets: &KeyBundleSecrets,
    identity: &BundleIdentity,
    predecessor: BundleId,
    recovery: &RecoveryPublic,
    random: &dyn Random,
) -> Result<(EncryptedBundle, ContentKey, W), SealError> {
    check_lineage(keyring, identity)?;
    let signing = keyring.signing_key()?;
    let mut header = blank_header(BundleKind::Key, identity, signing.public());
    header.predecessor = predecessor;
    header.recovery_key = recovery.fingerprint();
    header.kek_generation = keyring.kek_generation();
    header.dek_ids = keyring.dek_ids();
    header.blob_count = u32::try_from(secrets.len() + 1).map_err(|_| SealError::TooManyBlobs)?;

    let content_key = ContentKey::generate(random);
    let mut encoder = Encoder::new(BundleFormat::V1);
    let mut file = FileWriter::new(writer, BundleKind::Key, BundleFormat::V1)?;
    let mut encrypt = |index: u32, plaintext: &[u8]| {
        let key = record_key(&content_key, index);
        let aad = record_aad(&header, index);
        record::encrypt(&mut encoder, &key, &aad, plaintext, Encoding::Secret, random)
    };
    file.record(&encrypt(0, &keyring_wire::encode(keyring))?)?;
    for (index, (id, secret)) in (1_u32..).zip(&secrets.0) {
        let mut plaintext = Zeroizing::new(Vec::with_capacity(BlobId::LEN + secret.len()));
        plaintext.extend_from_slice(id.as_bytes());
        plaintext.extend_from_slice(secret);
        file.record(&encrypt(index, &plaintext)?)?;
    }
    let (bundle, writer) = file.finish(header, signing)?;
    Ok((bundle, content_key, writer))
}

/// Decrypts a key bundle with the content key from its wrapped keys.
///
/// # Errors
/// Returns any error from [`crate::verify_bytes`], [`OpenError::Sealed`] if a record cannot be
/// decrypted, and [`OpenError::Contents`] if a record has invalid content.
pub fn open_key_bundle(
    file: &[u8],
    content_key: &ContentKey,
    expect: &BundleExpectation,
) -> Result<KeyBundle, OpenError> {
    let kind = BundleKind::Key;
    let verified = verify_bytes(file, &expect.of_kind(kind))?;
    let header = verified.header.header();
    let mut decoder = Decoder::new();
    let mut encrypted = (0_u32..).zip(records(file, &verified.header));
    let contents = |what| OpenError::Contents { kind, what };
    let keyring = encrypted.next().ok_or_else(|| contents("the keyring is missing"))?;
    let keyring = open_record(&mut decoder, &record_key(content_key, 0), header, keyring)?;
    let keyring = keyring_wire::decode(&keyring).map_err(contents)?;
    if keyring.lineage() != header.lineage || keyring.dek_ids() != header.dek_ids {
        return Err(contents("the keys listed in the header do not match the keyring"));
    }
    let mut secrets = KeyBundleSecrets::new();
    for record in encrypted {
        let key = record_key(content_key, record.0);
        open_secret(&mut decoder, &key, header, record, &keyring, &mut secrets)?;
    }
    if secrets.len() + 1 != header.blob_count as usize {
        return Err(contents("duplicate secret"));
    }
    Ok(KeyBundle { file: verified, keyring, secrets })
}

/// Checks a key bundle before a commit (invariant B4). The bundle must decrypt with the KEK and
/// hold every key and secret that the backup needs, and its recovery wrap must name the pinned
/// recovery key.
///
/// The sequence number and ID in `expect` are ignored, because a backup may reuse an older key
/// bundle.
pub fn check_key_bundle(
    key_file: &[u8],
    wraps_file: &[u8],
    kek: &Kek,
    pinned: &RecoveryPublic,
    needs: &KeyRequirements,
    expect: &BundleExpectation,
) -> Result<KeyBundle, OpenError> {
    let expect = BundleExpectation { sequence: None, id: None, ..*expect };
    let wraps = open_wraps_with_kek(wraps_file, kek, &expect)?;
    let (expected, found) = (pinned.fingerprint(), wraps.names.recovery_key);
    if expected != found {
        return Err(OpenError::NotThePinnedRecoveryKey { expected, found });
    }
    let bundle = open_key_bundle(key_file, &wraps.content_key, &expect)?;
    if wraps.names.key_bundle != bundle.file.id {
        let (expected, found) = (bundle.file.id, wraps.names.key_bundle);
        return Err(OpenError::WrongWraps { expected, found });
    }
    if let Some(dek) = needs.deks.iter().find(|dek| !bundle.keyring.has_dek(dek)) {
        return Err(OpenError::UnknownDek(*dek));
    }
    if let Some(id) = needs.secrets.iter().find(|id| bundle.secrets.get(id).is_none()) {
        return Err(OpenError::MissingSecret(*id));
    }
    Ok(bundle)
}

fn open_record(
    decoder: &mut Decoder,
    key: &Secret32,
    header: &ClearHeader,
    (index, record): (u32, &[u8]),
) -> Result<Zeroizing<Vec<u8>>, OpenError> {
    record::open(decoder, key, &record_aad(header, index), record, MAX_BLOB_BYTES)
        .map_err(|reason| reason.into_open_error(BundleKind::Key, index))
}

/// Decrypts the record of a secret, and adds the secret to `secrets`.
pub(crate) fn open_secret(
    decoder: &mut Decoder,
    key: &Secret32,
    header: &ClearHeader,
    record: (u32, &[u8]),
    keyring: &Keyring,
    secrets: &mut KeyBundleSecrets,
) -> Result<(), OpenError> {
    let contents = |what| OpenError::Contents { kind: BundleKind::Key, what };
    let plaintext = open_record(decoder, key, header, record)?;
    let (id, secret) = plaintext
        .split_first_chunk::<{ BlobId::LEN }>()
        .ok_or_else(|| contents("a secret has no ID"))?;
    if secrets.insert(keyring, secret) != BlobId::from_bytes(*id) {
        return Err(contents("a secret does not match its ID"));
    }
    Ok(())
}

pub(crate) fn record_key(content_key: &ContentKey, index: u32) -> Secret32 {
    content_key.secret().derive(&[KEY_INFO, &index.to_le_bytes()])
}

/// Returns the associated data of one record (invariant K2). It includes the index and the record
/// count, so records cannot be dropped or reordered.
fn record_aad(header: &ClearHeader, index: u32) -> Vec<u8> {
    let kind = if index == 0 { RecordKind::Keyring } else { RecordKind::Secret };
    associated_data(&[
        AAD_DOMAIN,
        &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
        header.fleet.as_bytes(),
        header.cluster.as_bytes(),
        &header.lineage.to_le_bytes(),
        &header.sequence.get().to_le_bytes(),
        &[kind.to_byte()],
        &index.to_le_bytes(),
        &header.blob_count.to_le_bytes(),
    ])
}

impl Manifest {
    /// Returns the keys and secrets that the listed items require. The DEKs of the manifest files,
    /// including a delta's base, are also required: see [`KeyRequirements::add_file`].
    pub fn key_needs(&self) -> KeyRequirements {
        KeyRequirements::of(&self.items)
    }
}
