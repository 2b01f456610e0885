//! Streaming writer for config bundles, the files that hold a backup's encrypted content as blobs.
//! Blobs are appended in order, and only one is held in memory. The agent and the manifest track
//! which blobs are needed and which items they belong to.

use std::io::Write;

use proto_types::env::Random;
use proto_types::{BundleFormat, BundleKind, DekId};

use crate::blob::{BlobEncryptor, BlobRef, EncryptedBlob, EncryptedGroup, PlainBlob};
use crate::encoding::Encoding;
use crate::file::{EncryptedBundle, FileWriter};
use crate::identity::{BundleIdentity, blank_header};
use crate::keyring::Keyring;
use crate::{SealError, check_lineage};

/// Writes one config bundle. Use a buffered writer, because records can be as small as a few
/// hundred bytes.
pub struct ConfigEncryptor<'k, W> {
    format: BundleFormat,
    file: FileWriter<W>,
    keyring: &'k Keyring,
    identity: BundleIdentity,
    encryptor: BlobEncryptor<'k>,
    /// Sorted DEK IDs. There is only one, unless the bundle is repacked.
    deks: Vec<DekId>,
}

impl<'k, W: Write> ConfigEncryptor<'k, W> {
    /// Starts a bundle. Choose a format that all of its readers support.
    ///
    /// Fails on a write error, or if the identity and keyring belong to different lineages.
    pub fn new(
        format: BundleFormat,
        writer: W,
        keyring: &'k Keyring,
        identity: BundleIdentity,
    ) -> Result<Self, SealError> {
        check_lineage(keyring, &identity)?;
        Ok(Self {
            format,
            file: FileWriter::new(writer, BundleKind::Config, format)?,
            keyring,
            identity,
            encryptor: BlobEncryptor::new(format, keyring, identity.fleet, identity.cluster),
            deks: Vec::new(),
        })
    }

    /// Encrypts a plaintext on the current thread and appends it. Fails if the blob is too large or
    /// on a write error.
    pub fn encrypt(
        &mut self,
        blob: &PlainBlob<'_>,
        encoding: Encoding,
        random: &dyn Random,
    ) -> Result<BlobRef, SealError> {
        let encrypted = self.encryptor.encrypt(blob, encoding, random)?;
        self.append(&encrypted)
    }

    /// Appends a blob that a [`BlobEncryptor`] encrypted on any thread.
    ///
    /// Fails on a write error, if the header cannot list another DEK, or if the blob needs a newer
    /// format.
    pub fn append(&mut self, blob: &EncryptedBlob) -> Result<BlobRef, SealError> {
        if blob.format > self.format {
            return Err(SealError::Format { blob: blob.format, bundle: self.format });
        }
        if let Err(place) = self.deks.binary_search(&blob.dek) {
            if self.deks.len() >= proto_types::MAX_DEK_IDS {
                return Err(SealError::TooManyDeks);
            }
            self.deks.insert(place, blob.dek);
        }
        let offset = self.file.record(&blob.record)?;
        Ok(blob.reference(offset))
    }

    /// Appends the blobs of a group between two copies of its dictionary. Fails like [`Self::append`].
    pub fn append_group(&mut self, group: &EncryptedGroup) -> Result<Vec<BlobRef>, SealError> {
        let dictionary = group.dictionary.as_deref();
        dictionary.map(|record| self.file.record(record)).transpose()?;
        let blobs = group.blobs().iter().map(|blob| self.append(blob)).collect::<Result<_, _>>()?;
        dictionary.map(|record| self.file.record(record)).transpose()?;
        Ok(blobs)
    }

    /// Returns the number of bytes written so far, excluding the trailer.
    pub const fn bytes_written(&self) -> u64 {
        self.file.written()
    }

    /// Signs and writes the trailer. Returns the writer flushed but not synced.
    pub fn finish(self) -> Result<(EncryptedBundle, W), SealError> {
        let signing = self.keyring.signing_key()?;
        let mut header = blank_header(BundleKind::Config, &self.identity, signing.public());
        header.format = self.format;
        header.dek_ids = self.deks;
        self.file.finish(header, signing)
    }
}
