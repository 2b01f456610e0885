//! The wrapped keys file of a key bundle. It holds the bundle's content key encrypted twice: with
//! the cluster's KEK, and with HPKE to the fleet's recovery key.
//!
//! Both wraps are bound to their bundle and include a key commitment, so a wrong key is
//! distinguished from damage before decryption. The file can be replaced without rewriting the key
//! bundle. In format version 4, it also has a [`ReaderRecord`].

use std::io::Write;

use aes_gcm::aead::AeadInOut;
use aes_gcm::{Nonce, Tag};
use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, setup_receiver};
use proto_types::env::Random;
use proto_types::{
    BundleFormat, BundleId, BundleKind, ClearHeader, Generation, KeyFingerprint,
    SUITE_AES256GCM_HKDF_SHA256,
};
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

use crate::file::{EncryptedBundle, FileWriter};
use crate::identity::{BundleExpectation, BundleIdentity, bad_field, blank_header};
use crate::key_bundle::reader_record::ReaderRecord;
use crate::keyring::Keyring;
use crate::keys::key_file::FieldReader;
use crate::keys::recovery_public::RecoveryPublic;
use crate::keys::secret::{RngAdapter, Secret32};
use crate::keys::{ContentKey, Kek, RecoveryKem, RecoverySecret, hpke_suite};
use crate::record::{NONCE_BYTES, TAG_BYTES, associated_data, cipher};
use crate::verify::{VerifiedBundle, records, verify_bytes};
use crate::{OpenError, SealError, check_lineage};

const KEK_WRAP: u8 = 1;
const RECOVERY_WRAP: u8 = 2;

const KEK_DOMAIN: &[u8] = b"strongroom kek wrap v1";
const KEK_KEY_INFO: &[u8] = b"strongroom kek wrap key v1";
const KEK_COMMITMENT_INFO: &[u8] = b"strongroom kek wrap commitment v1";
const RECOVERY_DOMAIN: &[u8] = b"strongroom recovery wrap v1";
const RECOVERY_COMMITMENT_INFO: &[u8] = b"strongroom recovery wrap commitment v1";

const ENCRYPTED_KEY_BYTES: usize = 32 + TAG_BYTES;
const KEK_WRAP_BYTES: usize = 1 + 1 + 2 + 4 + 32 + NONCE_BYTES + ENCRYPTED_KEY_BYTES;
const RECOVERY_WRAP_BYTES: usize = 1 + 1 + 6 + 32 + 32 + 32 + ENCRYPTED_KEY_BYTES;

/// The metadata of a wrapped keys file, which is readable without a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrappedKeysInfo {
    /// The key bundle whose content key is wrapped.
    pub key_bundle: BundleId,
    /// Generation of the KEK used for the first wrap.
    pub kek_generation: Generation,
    /// The recovery key that the second wrap is encrypted to.
    pub recovery_key: KeyFingerprint,
}

/// A decrypted wrapped keys file.
pub struct OpenedWraps {
    /// The verified file.
    pub file: VerifiedBundle,
    /// The file's metadata.
    pub names: WrappedKeysInfo,
    /// The content key of the key bundle.
    pub content_key: ContentKey,
    /// The reader record, if the file has one.
    pub reader_record: Option<ReaderRecord>,
}

/// Writes the wrapped keys of a key bundle, using the keyring's current KEK and the recovery key.
///
/// Fails on a write error, if the lineages differ, or if the recovery key is not a valid curve
/// point.
pub fn encrypt_wraps<W: Write>(
    writer: W,
    keyring: &Keyring,
    content_key: &ContentKey,
    key_bundle: BundleId,
    identity: &BundleIdentity,
    recovery: &RecoveryPublic,
    random: &dyn Random,
) -> Result<(EncryptedBundle, W), SealError> {
    check_lineage(keyring, identity)?;
    let signing = keyring.signing_key()?;
    let mut header = blank_header(BundleKind::Wraps, identity, signing.public());
    header.predecessor = key_bundle;
    header.recovery_key = recovery.fingerprint();
    header.kek_generation = keyring.kek_generation();
    let mut file = FileWriter::new(writer, BundleKind::Wraps, BundleFormat::V1)?;
    file.record(&framed(&wrap_under_kek(
        &keyring.current_kek()?.kek,
        content_key,
        &header,
        random,
    )?))?;
    file.record(&framed(&wrap_to_recovery(recovery, content_key, &header, random)?))?;
    file.finish(header, signing)
}

/// Appends a reader record to a file from [`encrypt_wraps`], and signs the result.
pub fn add_reader_record(
    (encrypted, file): (EncryptedBundle, Vec<u8>),
    record: Option<&ReaderRecord>,
    keyring: &Keyring,
) -> Result<(EncryptedBundle, Vec<u8>), SealError> {
    let Some(record) = record else { return Ok((encrypted, file)) };
    let mut extended = FileWriter::new(Vec::new(), BundleKind::Wraps, BundleFormat::V4)?;
    for wrap in records(&file, &encrypted.header) {
        extended.record(wrap)?;
    }
    extended.record(&framed(&record.to_wrap()))?;
    let header = ClearHeader { format: BundleFormat::V4, ..encrypted.header.header().clone() };
    extended.finish(header, keyring.signing_key()?)
}

/// Verifies a wrapped keys file and returns its reader record.
///
/// # Errors
/// Returns [`OpenError::NoReadKey`] if there is none, or any error from [`crate::verify_bytes`].
pub fn read_reader_record(
    file: &[u8],
    expect: &BundleExpectation,
) -> Result<ReaderRecord, OpenError> {
    WrappedKeysFile::read(file, expect)?.reader.ok_or(OpenError::NoReadKey)
}

/// Verifies a wrapped keys file and returns its metadata, without decrypting it.
pub fn read_wrapped_keys_info(
    file: &[u8],
    expect: &BundleExpectation,
) -> Result<WrappedKeysInfo, OpenError> {
    WrappedKeysFile::read(file, expect).map(|wraps| wraps.names())
}

/// Decrypts the content key with the KEK.
///
/// # Errors
/// Returns [`OpenError::WrongKek`] for a different KEK, or any error from [`crate::verify_bytes`].
pub fn open_wraps_with_kek(
    file: &[u8],
    kek: &Kek,
    expect: &BundleExpectation,
) -> Result<OpenedWraps, OpenError> {
    let wraps = WrappedKeysFile::read(file, expect)?;
    let content_key = wraps.open_with_kek(kek)?;
    Ok(OpenedWraps {
        names: wraps.names(),
        file: wraps.file,
        content_key,
        reader_record: wraps.reader,
    })
}

/// Decrypts the content key with the recovery key.
///
/// # Errors
/// Returns [`OpenError::WrongRecoveryKey`] for a different key, or any error from
/// [`crate::verify_bytes`].
pub fn open_wraps_with_recovery(
    file: &[u8],
    recovery: &RecoverySecret,
    expect: &BundleExpectation,
) -> Result<OpenedWraps, OpenError> {
    let wraps = WrappedKeysFile::read(file, expect)?;
    let content_key = wraps.open_with_recovery(recovery)?;
    Ok(OpenedWraps {
        names: wraps.names(),
        file: wraps.file,
        content_key,
        reader_record: wraps.reader,
    })
}

struct KekWrap {
    commitment: [u8; 32],
    nonce: [u8; NONCE_BYTES],
    encrypted: [u8; ENCRYPTED_KEY_BYTES],
}

struct RecoveryWrap {
    encapsulated: [u8; 32],
    commitment: [u8; 32],
    encrypted: [u8; ENCRYPTED_KEY_BYTES],
}

/// A parsed wrapped keys file that is not decrypted yet.
struct WrappedKeysFile {
    file: VerifiedBundle,
    kek: KekWrap,
    recovery: RecoveryWrap,
    reader: Option<ReaderRecord>,
}

impl WrappedKeysFile {
    fn read(bytes: &[u8], expect: &BundleExpectation) -> Result<Self, OpenError> {
        let file = verify_bytes(bytes, &expect.of_kind(BundleKind::Wraps))?;
        let records = records(bytes, &file.header);
        let header = file.header.header();
        let has_reader = header.format >= BundleFormat::V4;
        let (kek, recovery, reader) = match records[..] {
            [kek, recovery] if !has_reader => (kek, recovery, None),
            [kek, recovery, reader] if has_reader => (kek, recovery, Some(reader)),
            _ => {
                let expected = 2 + u32::from(has_reader);
                return Err(OpenError::RecordCount { expected, found: header.blob_count });
            }
        };
        if header.predecessor.is_zero() {
            return Err(bad_field("predecessor"));
        }
        // The signature is valid, so an unknown suite comes from a newer version.
        let suites =
            [(kek, &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes()[..]), (recovery, &hpke_suite()[..])];
        for (index, (wrap, known)) in (0..).zip(suites) {
            if wrap.get(6..6 + known.len()).is_some_and(|suite| suite != known) {
                return Err(OpenError::NewerRecord { kind: BundleKind::Wraps, index });
            }
        }
        let kek = read_kek_wrap(&kek[4..], header).ok_or(OpenError::Record { index: 0 })?;
        let recovery =
            read_recovery_wrap(&recovery[4..], header).ok_or(OpenError::Record { index: 1 })?;
        let reader = reader
            .map(|wrap| ReaderRecord::from_wrap(&wrap[4..]).ok_or(OpenError::Record { index: 2 }))
            .transpose()?;
        Ok(Self { file, kek, recovery, reader })
    }

    fn names(&self) -> WrappedKeysInfo {
        let header = self.file.header.header();
        WrappedKeysInfo {
            key_bundle: header.predecessor,
            kek_generation: header.kek_generation,
            recovery_key: header.recovery_key,
        }
    }

    fn open_with_kek(&self, kek: &Kek) -> Result<ContentKey, OpenError> {
        let header = self.file.header.header();
        let keys = KekWrapKeys::derive(kek, &self.kek.nonce);
        if !bool::from(keys.commitment.expose()[..].ct_eq(&self.kek.commitment[..])) {
            return Err(OpenError::WrongKek(header.kek_generation));
        }
        let damaged = || OpenError::Sealed { kind: BundleKind::Wraps, index: 0 };
        let (ciphertext, tag) = self.kek.encrypted.split_at(32);
        let mut key = Zeroizing::new([0; 32]);
        key.copy_from_slice(ciphertext);
        let tag: [u8; TAG_BYTES] = tag.try_into().map_err(|_| damaged())?;
        cipher(&keys.key)
            .decrypt_inout_detached(
                &Nonce::from(self.kek.nonce),
                &kek_context(header),
                key.as_mut_slice().into(),
                &Tag::from(tag),
            )
            .map_err(|_| damaged())?;
        content_key(&key[..]).ok_or_else(damaged)
    }

    fn open_with_recovery(&self, recovery: &RecoverySecret) -> Result<ContentKey, OpenError> {
        let header = self.file.header.header();
        let found = recovery.public().fingerprint();
        if found != header.recovery_key {
            return Err(OpenError::WrongRecoveryKey { expected: header.recovery_key, found });
        }
        let damaged = || OpenError::Sealed { kind: BundleKind::Wraps, index: 1 };
        let (private, _) = recovery.hpke_pair();
        let encapsulated =
            <RecoveryKem as Kem>::EncappedKey::from_bytes(&self.recovery.encapsulated)
                .map_err(|_| damaged())?;
        let context = recovery_context(header);
        let mut receiver = setup_receiver::<AesGcm256, HkdfSha256, RecoveryKem>(
            &OpModeR::Base,
            &private,
            &encapsulated,
            &context,
        )
        .map_err(|_| damaged())?;
        let mut commitment = [0; 32];
        receiver.export(RECOVERY_COMMITMENT_INFO, &mut commitment).map_err(|_| damaged())?;
        if !bool::from(commitment[..].ct_eq(&self.recovery.commitment[..])) {
            return Err(damaged());
        }
        let key = receiver.open(&self.recovery.encrypted, &context).map(Zeroizing::new);
        content_key(&key.map_err(|_| damaged())?).ok_or_else(damaged)
    }
}

fn content_key(bytes: &[u8]) -> Option<ContentKey> {
    Secret32::from_slice(bytes).map(ContentKey::from_secret)
}

/// The key and commitment of one wrap. Both are derived from the KEK and the wrap's nonce, so no
/// two wraps share a key, and a KEK that matches the commitment is the one that derived the key.
struct KekWrapKeys {
    key: Secret32,
    commitment: Secret32,
}

impl KekWrapKeys {
    fn derive(kek: &Kek, nonce: &[u8; NONCE_BYTES]) -> Self {
        Self {
            key: kek.secret().derive(&[KEK_KEY_INFO, nonce]),
            commitment: kek.secret().derive(&[KEK_COMMITMENT_INFO, nonce]),
        }
    }
}

/// Returns the associated data of the KEK wrap (invariant K2).
fn kek_context(header: &ClearHeader) -> Vec<u8> {
    associated_data(&[
        KEK_DOMAIN,
        &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
        header.fleet.as_bytes(),
        header.cluster.as_bytes(),
        &header.lineage.to_le_bytes(),
        &header.kek_generation.get().to_le_bytes(),
        header.predecessor.as_bytes(),
    ])
}

/// Returns the HPKE info and associated data of the recovery wrap (invariant K2).
fn recovery_context(header: &ClearHeader) -> Vec<u8> {
    associated_data(&[
        RECOVERY_DOMAIN,
        &hpke_suite(),
        header.fleet.as_bytes(),
        header.cluster.as_bytes(),
        &header.lineage.to_le_bytes(),
        header.predecessor.as_bytes(),
        header.recovery_key.as_bytes(),
    ])
}

fn framed(wrap: &[u8]) -> Vec<u8> {
    let len = u32::try_from(wrap.len()).expect("a wrap is short");
    [&len.to_le_bytes()[..], wrap].concat()
}

fn wrap_under_kek(
    kek: &Kek,
    content_key: &ContentKey,
    header: &ClearHeader,
    random: &dyn Random,
) -> Result<Vec<u8>, SealError> {
    let mut nonce = [0; NONCE_BYTES];
    random.fill(&mut nonce);
    let keys = KekWrapKeys::derive(kek, &nonce);
    let mut encrypted = Zeroizing::new(*content_key.secret().expose());
    let tag = cipher(&keys.key)
        .encrypt_inout_detached(
            &Nonce::from(nonce),
            &kek_context(header),
            encrypted.as_mut_slice().into(),
        )
        .map_err(|_| SealError::Cipher)?;
    let wrap = [
        &[KEK_WRAP, 0][..],
        &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
        &header.kek_generation.get().to_le_bytes(),
        keys.commitment.expose(),
        &nonce,
        &encrypted[..],
        &tag,
    ]
    .concat();
    debug_assert_eq!(wrap.len(), KEK_WRAP_BYTES);
    Ok(wrap)
}

fn wrap_to_recovery(
    recovery: &RecoveryPublic,
    content_key: &ContentKey,
    header: &ClearHeader,
    random: &dyn Random,
) -> Result<Vec<u8>, SealError> {
    let invalid = || SealError::RecoveryKey(recovery.fingerprint());
    let public =
        <RecoveryKem as Kem>::PublicKey::from_bytes(&recovery.hpke).map_err(|_| invalid())?;
    let context = recovery_context(header);
    let (encapsulated, mut sender) = hpke::setup_sender_with_rng::<
        AesGcm256,
        HkdfSha256,
        RecoveryKem,
    >(
        &OpModeS::Base, &public, &context, &mut RngAdapter(random)
    )
    .map_err(|_| invalid())?;
    let mut commitment = [0; 32];
    sender.export(RECOVERY_COMMITMENT_INFO, &mut commitment).map_err(|_| SealError::Cipher)?;
    let encrypted =
        sender.seal(content_key.secret().expose(), &context).map_err(|_| SealError::Cipher)?;
    let wrap = [
        &[RECOVERY_WRAP, 0][..],
        &hpke_suite(),
        header.recovery_key.as_bytes(),
        &encapsulated.to_bytes(),
        &commitment,
        &encrypted,
    ]
    .concat();
    commitment.zeroize();
    debug_assert_eq!(wrap.len(), RECOVERY_WRAP_BYTES);
    Ok(wrap)
}

/// Parses the KEK wrap. Returns `None` if it is malformed or disagrees with the signed header.
fn read_kek_wrap(wrap: &[u8], header: &ClearHeader) -> Option<KekWrap> {
    let mut fields = FieldReader(wrap);
    let known = fields.take::<2>()? == [KEK_WRAP, 0]
        && fields.take::<2>()? == SUITE_AES256GCM_HKDF_SHA256.to_le_bytes()
        && fields.take::<4>()? == header.kek_generation.get().to_le_bytes();
    let wrap =
        KekWrap { commitment: fields.take()?, nonce: fields.take()?, encrypted: fields.take()? };
    (known && fields.0.is_empty()).then_some(wrap)
}

/// Parses the recovery wrap. Returns `None` if it is malformed or disagrees with the signed header.
fn read_recovery_wrap(wrap: &[u8], header: &ClearHeader) -> Option<RecoveryWrap> {
    let mut fields = FieldReader(wrap);
    let known = fields.take::<2>()? == [RECOVERY_WRAP, 0]
        && fields.take::<6>()? == hpke_suite()
        && fields.take::<32>()? == *header.recovery_key.as_bytes();
    let wrap = RecoveryWrap {
        encapsulated: fields.take()?,
        commitment: fields.take()?,
        encrypted: fields.take()?,
    };
    (known && fields.0.is_empty()).then_some(wrap)
}
