//! Manifest file format. The serialized manifest is split into encrypted records. Each record is
//! bound to its index and the total count, so records cannot be dropped, added or reordered
//! (invariants K2, K3).

use std::io::Write;

use proto_types::env::Random;
use proto_types::{BundleFormat, BundleId, BundleKind, ClearHeader, SUITE_AES256GCM_HKDF_SHA256};
use zeroize::Zeroizing;

use crate::blob::RecordKind;
use crate::encoding::{Decoder, Encoder, Encoding};
use crate::file::{EncryptedBundle, FileWriter};
use crate::identity::{BundleExpectation, BundleIdentity, bad_field, blank_header};
use crate::keyring::{Dek, Keyring};
use crate::manifest::wire::{ManifestReader, ManifestWriter};
use crate::manifest::{Item, Manifest};
use crate::record::{self, associated_data};
use crate::verify::{VerifiedBundle, records, verify_bytes};
use crate::{ManifestError, OpenError, SealError, check_lineage};

/// Plaintext size of every record except the last.
const PIECE_BYTES: usize = 1 << 20;

const AAD_DOMAIN: &[u8] = b"strongroom manifest record v1";
const KEY_INFO: &[u8] = b"strongroom manifest record key v1";

/// A decrypted manifest file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenedManifest {
    /// The verified file.
    pub file: VerifiedBundle,
    /// The parsed manifest.
    pub manifest: Manifest,
}

/// Writes a manifest. `predecessor` is the previous manifest, or zero for the first.
///
/// Fails on a write error, if the manifest is invalid, or if its sequence number or the keyring's
/// lineage does not match the identity.
pub fn encrypt_manifest<W: Write>(
    writer: W,
    keyring: &Keyring,
    identity: &BundleIdentity,
    predecessor: BundleId,
    manifest: &Manifest,
    random: &dyn Random,
) -> Result<(EncryptedBundle, W), SealError> {
    let items = manifest.items.iter();
    encrypt_list(writer, keyring, identity, predecessor, manifest, items, random)
}

/// Writes a manifest with `items` in place of its own, so that a very large list need not be
/// copied. The iterator is traversed several times.
///
/// # Errors
/// Same as [`encrypt_manifest`].
pub fn encrypt_list<'a, W: Write>(
    writer: W,
    keyring: &Keyring,
    identity: &BundleIdentity,
    predecessor: BundleId,
    manifest: &'a Manifest,
    items: impl Iterator<Item = &'a Item> + Clone,
    random: &dyn Random,
) -> Result<(EncryptedBundle, W), SealError> {
    check_lineage(keyring, identity)?;
    manifest.check_with(items.clone())?;
    if manifest.sequence != identity.sequence {
        return Err(ManifestError::Field { what: "its sequence number does not match" }.into());
    }
    let stream = ManifestWriter::new(manifest, items);
    let mut stream_bytes = 0_u64;
    stream.write(|message| {
        stream_bytes += message.len() as u64;
        Ok::<_, SealError>(())
    })?;

    let dek = keyring.current();
    let signing = keyring.signing_key()?;
    let mut header = blank_header(BundleKind::Manifest, identity, signing.public());
    header.predecessor = predecessor;
    header.base = manifest.form.base();
    header.dek_ids = vec![dek.id];
    header.blob_count = u32::try_from(stream_bytes.div_ceil(PIECE_BYTES as u64))
        .map_err(|_| SealError::TooManyBlobs)?;

    let mut file = FileWriter::new(writer, BundleKind::Manifest, BundleFormat::V1)?;
    let mut encoder = Encoder::new(BundleFormat::V1);
    let mut index = 0;
    let mut encrypt = |piece: &[u8]| {
        let key = record_key(dek, &header, index);
        let aad = record_aad(dek, &header, index);
        index += 1;
        let record = record::encrypt(&mut encoder, &key, &aad, piece, Encoding::Compress, random)?;
        file.record(&record).map(|_| ())
    };
    // Allocate no more than necessary, because the whole buffer is zeroized.
    let room = usize::try_from(stream_bytes).map_or(PIECE_BYTES, |bytes| bytes.min(PIECE_BYTES));
    let mut piece = Zeroizing::new(Vec::with_capacity(room));
    stream.write(|mut message| {
        while !message.is_empty() {
            let (now, later) = message.split_at(message.len().min(PIECE_BYTES - piece.len()));
            piece.extend_from_slice(now);
            message = later;
            if piece.len() == PIECE_BYTES {
                encrypt(&piece)?;
                piece.clear();
            }
        }
        Ok::<_, SealError>(())
    })?;
    if !piece.is_empty() {
        encrypt(&piece)?;
    }
    file.finish(header, signing)
}

/// Verifies and decrypts a manifest file.
///
/// # Errors
/// Returns any error from [`verify_bytes`], [`OpenError::UnknownDek`] if the keyring is from
/// another backup, [`OpenError::Sealed`] if a record cannot be decrypted, and
/// [`OpenError::Manifest`] if the content is invalid.
pub fn open_manifest(
    file: &[u8],
    keyring: &Keyring,
    expect: &BundleExpectation,
) -> Result<OpenedManifest, OpenError> {
    let kind = BundleKind::Manifest;
    let verified = verify_bytes(file, &expect.of_kind(kind))?;
    let header = verified.header.header();
    let [dek_id] = header.dek_ids[..] else {
        return Err(bad_field("dek_ids"));
    };
    let dek = keyring.dek(&dek_id).ok_or(OpenError::UnknownDek(dek_id))?;
    let mut decoder = Decoder::new();
    let mut reader = ManifestReader::default();
    for (index, record) in (0_u32..).zip(records(file, &verified.header)) {
        let key = record_key(dek, header, index);
        let aad = record_aad(dek, header, index);
        let piece = record::open(&mut decoder, &key, &aad, record, PIECE_BYTES)
            .map_err(|reason| reason.into_open_error(kind, index))?;
        reader.feed(&piece)?;
    }
    let manifest = reader.finish()?;
    if manifest.sequence != header.sequence || manifest.form.base() != header.base {
        return Err(OpenError::Contents {
            kind,
            what: "the header names a different backup or base manifest",
        });
    }
    Ok(OpenedManifest { file: verified, manifest })
}

fn record_key(dek: &Dek, header: &ClearHeader, index: u32) -> crate::keys::secret::Secret32 {
    dek.expand(&[KEY_INFO, &header.sequence.get().to_le_bytes(), &index.to_le_bytes()])
}

fn record_aad(dek: &Dek, header: &ClearHeader, index: u32) -> Vec<u8> {
    associated_data(&[
        AAD_DOMAIN,
        &SUITE_AES256GCM_HKDF_SHA256.to_le_bytes(),
        header.fleet.as_bytes(),
        header.cluster.as_bytes(),
        &header.lineage.to_le_bytes(),
        dek.id.as_bytes(),
        &[RecordKind::Manifest.to_byte()],
        &header.sequence.get().to_le_bytes(),
        header.predecessor.as_bytes(),
        header.base.as_bytes(),
        &index.to_le_bytes(),
        &header.blob_count.to_le_bytes(),
    ])
}
