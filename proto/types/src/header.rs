//! The plaintext header of a bundle file, which identifies its signer, fleet, cluster and keys.
//!
//! Coordinators read the header, verify its signature and compare its key IDs (invariant B4). It
//! contains no secrets. `docs/formats.md` specifies the exact layout.
//!
//! ```text
//! file    = lead body trailer
//! lead    = "strgroom" version:u16 kind:u8 0:u8 0:u32      16 bytes; hashed as part of the body
//! trailer = header signature[64] header_len:u32 "SRTRAIL1"
//! ```
//!
//! The header is at the end so that a file of any size can be written in one pass.

use ed25519_dalek::{Signature, VerifyingKey};

use crate::{
    BundleId, ClusterId, DekId, Epoch, FleetId, Generation, KeyFingerprint, Level, LogTime,
    Sequence, SigningPublicKey,
};

/// The cipher suite with AES-256-GCM blobs, HKDF-SHA-256 key derivation, HMAC-SHA-256 blob IDs and
/// Ed25519 signatures.
pub const SUITE_AES256GCM_HKDF_SHA256: u16 = 1;
/// First bytes of every bundle file.
pub const LEAD_MAGIC: [u8; 8] = *b"strgroom";
/// Length of the lead, the fixed prefix of a bundle file.
pub const LEAD_BYTES: usize = 16;
/// Last bytes of every bundle file.
pub const TRAILER_MAGIC: [u8; 8] = *b"SRTRAIL1";
/// Maximum number of data key (DEK) IDs in a header, which keeps a commit under 4 KiB. With a new
/// data key every 30 days, this lasts over seven years.
pub const MAX_DEK_IDS: usize = 96;
/// Maximum length of the trailer. Reading this many bytes from the end of a file is always enough.
pub const MAX_TRAILER_BYTES: usize = FIXED_BYTES + MAX_DEK_IDS * DekId::LEN + 64 + 4 + 8;

const FIXED_BYTES: usize = 2 + 2 + 1 + 1 + 16 + 16 + 4 + 8 + 8 + 8 + 8 + 4 + 32 * 5 + 4 + 2;
const SIGNING_DOMAIN: &[u8] = b"strongroom bundle header v1\0";

/// The format version of a bundle file. This release reads all of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BundleFormat {
    /// The original format.
    #[default]
    V1,
    /// Secrets may be padded to powers of two. Used only for config bundles.
    V2,
    /// Base64 values in a secret may be stored decoded. Used only for config bundles.
    V3,
    /// Wrapped keys have a third record, for personal keys. Config bundles may have dictionaries.
    V4,
    /// Values that are base64-encoded twice, such as Helm releases, may be stored fully decoded.
    /// Used only for config bundles.
    V5,
}

impl BundleFormat {
    /// The newest format.
    pub const NEWEST: Self = Self::V5;

    /// Returns the newest format that every member of a fleet at this feature level can read.
    pub fn of_level(level: Level) -> Self {
        match level.get() {
            0..5 => Self::V1,
            5 => Self::V2,
            6 | 7 => Self::V3,
            8 => Self::V4,
            _ => Self::V5,
        }
    }
    /// Returns the version number stored in the file.
    pub const fn number(self) -> u16 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
            Self::V3 => 3,
            Self::V4 => 4,
            Self::V5 => 5,
        }
    }
    fn from_number(number: u16) -> Result<Self, HeaderError> {
        match number {
            0 => Err(HeaderError::Field { field: "format_version" }),
            1 => Ok(Self::V1),
            2 => Ok(Self::V2),
            3 => Ok(Self::V3),
            4 => Ok(Self::V4),
            5 => Ok(Self::V5),
            found => Err(HeaderError::UnsupportedVersion { found }),
        }
    }
}

/// The type of a bundle's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BundleKind {
    /// Encrypted items.
    Config,
    /// The keyring and the sources' secrets, encrypted with a dedicated content key.
    Key,
    /// The encrypted list of items, either full or a delta.
    Manifest,
    /// The content key of one key bundle, wrapped with the cluster key (KEK) and with the recovery
    /// key.
    Wraps,
}

impl BundleKind {
    /// Returns the byte stored in the file.
    pub const fn to_byte(self) -> u8 {
        match self {
            Self::Config => 1,
            Self::Key => 2,
            Self::Manifest => 3,
            Self::Wraps => 4,
        }
    }
    /// Returns the kind that a byte encodes, if any.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Config),
            2 => Some(Self::Key),
            3 => Some(Self::Manifest),
            4 => Some(Self::Wraps),
            _ => None,
        }
    }
    /// Returns the name used in output, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "key",
            Self::Manifest => "manifest",
            Self::Wraps => "wraps",
        }
    }
}

/// A bundle's plaintext header. Unused IDs are zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClearHeader {
    /// Version of the file's format.
    pub format: BundleFormat,
    /// The type of the contents.
    pub kind: BundleKind,
    /// Cryptographic suite.
    pub suite: u16,
    /// The fleet that the bundle belongs to.
    pub fleet: FleetId,
    /// The cluster that the bundle belongs to.
    pub cluster: ClusterId,
    /// Number of times that the cluster's chain of keys was broken and restarted.
    pub lineage: u32,
    /// The backup that the bundle was created for.
    pub sequence: Sequence,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Creation time according to the agent's clock. Informational only.
    pub created: LogTime,
    /// Number of bytes before the header, including the lead.
    pub body_bytes: u64,
    /// Number of encrypted blobs in the body.
    pub blob_count: u32,
    /// SHA-256 of the bytes before the header.
    pub body_sha256: [u8; 32],
    /// The cluster's public signing key.
    pub signer: SigningPublicKey,
    /// For a manifest or key bundle, the previous one. For wrapped keys, the key bundle that they
    /// decrypt.
    pub predecessor: BundleId,
    /// For a delta manifest, the full manifest that it is based on. Zero for a full manifest.
    pub base: BundleId,
    /// For key bundles and wrapped keys, the fingerprint of the recovery key used for the second
    /// wrapped key.
    pub recovery_key: KeyFingerprint,
    /// For key bundles and wrapped keys, the generation of the cluster key used for the first
    /// wrapped key.
    pub kek_generation: Generation,
    /// For config bundles and manifests, the data keys that encrypt the blobs. For key bundles, the
    /// data keys that they contain. Sorted, without duplicates.
    pub dek_ids: Vec<DekId>,
}

/// An error in parsing or verifying a bundle header.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The file is shorter than its header specifies, or than the smallest possible bundle.
    #[error("the bundle is truncated: found {have} bytes, but at least {need} are needed")]
    Truncated {
        /// Number of bytes present.
        have: u64,
        /// Number of bytes required.
        need: u64,
    },
    /// The magic bytes at the start or end are wrong.
    #[error("not a strongroom bundle: its {place} bytes do not match the file format")]
    NotABundle {
        /// "first" or "last".
        place: &'static str,
    },
    /// The bundle was written by a newer release.
    #[error(
        "bundle format version {found} is newer than this build supports ({}): use a newer \
         strongroom",
        BundleFormat::NEWEST.number()
    )]
    UnsupportedVersion {
        /// The version found.
        found: u16,
    },
    /// The cipher suite is unknown to this release.
    #[error("unsupported cipher suite {found}: use a newer strongroom")]
    UnsupportedSuite {
        /// The suite found.
        found: u16,
    },
    /// A field has an invalid value.
    #[error("the bundle's header field {field} is not valid")]
    Field {
        /// The field's name in `docs/formats.md`.
        field: &'static str,
    },
    /// The signature is not valid for the header and signer.
    #[error("the bundle's signature does not match its header")]
    BadSignature,
    /// The header names a different signer.
    #[error("the bundle is signed by {found}, not by the cluster's key {expected}")]
    WrongSigner {
        /// Fingerprint of the signer in the header.
        found: KeyFingerprint,
        /// Fingerprint of the expected key.
        expected: KeyFingerprint,
    },
    /// The body does not match the checksum in the signed header.
    #[error("the bundle's contents do not match the signed checksum")]
    BodyMismatch,
}

impl HeaderError {
    /// Returns `true` if the error indicates a bundle from a newer release.
    pub const fn is_newer(&self) -> bool {
        matches!(self, Self::UnsupportedVersion { found: 1.. } | Self::UnsupportedSuite { .. })
    }
}

/// Returns the bytes that a header's Ed25519 signature covers.
pub fn header_signing_input(header: &[u8]) -> Vec<u8> {
    [SIGNING_DOMAIN, header].concat()
}

impl ClearHeader {
    /// Encodes the header as it is signed.
    ///
    /// # Panics
    /// Panics if there are more than [`MAX_DEK_IDS`] data key IDs. The caller must reject that
    /// earlier.
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.dek_ids.len() <= MAX_DEK_IDS, "too many DEK ids for a header");
        let mut out = Vec::with_capacity(FIXED_BYTES + self.dek_ids.len() * DekId::LEN);
        out.extend_from_slice(&self.format.number().to_le_bytes());
        out.extend_from_slice(&self.suite.to_le_bytes());
        out.push(self.kind.to_byte());
        out.push(0);
        out.extend_from_slice(self.fleet.as_bytes());
        out.extend_from_slice(self.cluster.as_bytes());
        out.extend_from_slice(&self.lineage.to_le_bytes());
        out.extend_from_slice(&self.sequence.get().to_le_bytes());
        out.extend_from_slice(&self.epoch.get().to_le_bytes());
        out.extend_from_slice(&self.created.as_millis().to_le_bytes());
        out.extend_from_slice(&self.body_bytes.to_le_bytes());
        out.extend_from_slice(&self.blob_count.to_le_bytes());
        out.extend_from_slice(&self.body_sha256);
        out.extend_from_slice(self.signer.as_bytes());
        out.extend_from_slice(self.predecessor.as_bytes());
        out.extend_from_slice(self.base.as_bytes());
        out.extend_from_slice(self.recovery_key.as_bytes());
        out.extend_from_slice(&self.kek_generation.get().to_le_bytes());
        let count = u16::try_from(self.dek_ids.len()).expect("checked above");
        out.extend_from_slice(&count.to_le_bytes());
        for id in &self.dek_ids {
            out.extend_from_slice(id.as_bytes());
        }
        out
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// Fails if it is truncated, has trailing bytes, comes from a newer release, or has an invalid
    /// field.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let mut reader = HeaderReader { bytes, at: 0 };
        let format = BundleFormat::from_number(u16::from_le_bytes(reader.take()?))?;
        let suite = u16::from_le_bytes(reader.take()?);
        if suite != SUITE_AES256GCM_HKDF_SHA256 {
            return Err(HeaderError::UnsupportedSuite { found: suite });
        }
        let [kind] = reader.take()?;
        let kind = BundleKind::from_byte(kind).ok_or(HeaderError::Field { field: "kind" })?;
        if reader.take()? != [0u8] {
            return Err(HeaderError::Field { field: "reserved" });
        }
        let header = Self {
            format,
            kind,
            suite,
            fleet: FleetId::from_bytes(reader.take()?),
            cluster: ClusterId::from_bytes(reader.take()?),
            lineage: u32::from_le_bytes(reader.take()?),
            sequence: Sequence::new(u64::from_le_bytes(reader.take()?)),
            epoch: Epoch::new(u64::from_le_bytes(reader.take()?)),
            created: LogTime::from_millis(u64::from_le_bytes(reader.take()?)),
            body_bytes: u64::from_le_bytes(reader.take()?),
            blob_count: u32::from_le_bytes(reader.take()?),
            body_sha256: reader.take()?,
            signer: SigningPublicKey::from_bytes(reader.take()?),
            predecessor: BundleId::from_bytes(reader.take()?),
            base: BundleId::from_bytes(reader.take()?),
            recovery_key: KeyFingerprint::from_bytes(reader.take()?),
            kek_generation: Generation::new(u32::from_le_bytes(reader.take()?)),
            dek_ids: {
                let count = usize::from(u16::from_le_bytes(reader.take()?));
                if count > MAX_DEK_IDS {
                    return Err(HeaderError::Field { field: "dek_count" });
                }
                (0..count)
                    .map(|_| reader.take().map(DekId::from_bytes))
                    .collect::<Result<_, _>>()?
            },
        };
        if reader.at != bytes.len() {
            return Err(HeaderError::Field { field: "header_len" });
        }
        if !header.dek_ids.is_sorted_by(|a, b| a < b) {
            return Err(HeaderError::Field { field: "dek_ids" });
        }
        if header.sequence.get() == 0 {
            return Err(HeaderError::Field { field: "sequence" });
        }
        Ok(header)
    }
}

/// A header and its signature, as sent in a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedHeader {
    header: ClearHeader,
    bytes: Vec<u8>,
    signature: [u8; 64],
}

impl SignedHeader {
    /// Combines a header with its signature.
    pub fn new(header: ClearHeader, signature: [u8; 64]) -> Self {
        let bytes = header.encode();
        Self { header, bytes, signature }
    }

    /// Parses header bytes and a 64-byte signature that were sent separately from their file. Does
    /// not verify the signature.
    pub fn from_parts(header: &[u8], signature: &[u8]) -> Result<Self, HeaderError> {
        Ok(Self {
            header: ClearHeader::decode(header)?,
            bytes: header.to_vec(),
            signature: signature
                .try_into()
                .map_err(|_| HeaderError::Field { field: "signature" })?,
        })
    }

    /// Parses the trailer at the end of a file. Does not verify the signature.
    ///
    /// `tail` is the last [`MAX_TRAILER_BYTES`] or more of the file, or the whole file.
    /// `file_bytes` is the file's total length.
    pub fn from_tail(tail: &[u8], file_bytes: u64) -> Result<Self, HeaderError> {
        let smallest = FIXED_BYTES + 64 + 4 + 8;
        let truncated =
            |need: usize| HeaderError::Truncated { have: file_bytes, need: need as u64 };
        if tail.len() < smallest {
            return Err(truncated(smallest + LEAD_BYTES));
        }
        let (rest, magic) = tail.split_at(tail.len() - TRAILER_MAGIC.len());
        if magic != TRAILER_MAGIC {
            return Err(HeaderError::NotABundle { place: "last" });
        }
        let (rest, len) = rest.split_at(rest.len() - 4);
        let len = u32::from_le_bytes(len.try_into().expect("four bytes")) as usize;
        let (rest, signature) = rest.split_at(rest.len() - 64);
        if !(FIXED_BYTES..=FIXED_BYTES + MAX_DEK_IDS * DekId::LEN).contains(&len) {
            return Err(HeaderError::Field { field: "header_len" });
        }
        if rest.len() < len {
            return Err(truncated(LEAD_BYTES + len + 64 + 4 + 8));
        }
        let signed = Self::from_parts(&rest[rest.len() - len..], signature)?;
        if signed.header.body_bytes.checked_add(signed.trailer_bytes()) != Some(file_bytes) {
            return Err(HeaderError::Field { field: "body_bytes" });
        }
        Ok(signed)
    }

    /// Like [`Self::from_tail`], for a whole file. If the trailer is not recognized, the lead is
    /// checked for a newer format version.
    pub fn of_file(file: &[u8]) -> Result<Self, HeaderError> {
        let newer = || BundleKind::from_lead(file).err().filter(HeaderError::is_newer);
        Self::from_tail(file, file.len() as u64).map_err(|error| newer().unwrap_or(error))
    }

    /// Encodes the file's trailer.
    pub fn to_trailer(&self) -> Vec<u8> {
        let len = u32::try_from(self.bytes.len()).expect("a header is short");
        [&self.bytes[..], &self.signature, &len.to_le_bytes(), &TRAILER_MAGIC].concat()
    }

    /// Returns the length of the trailer.
    pub fn trailer_bytes(&self) -> u64 {
        (self.bytes.len() + 64 + 4 + 8) as u64
    }

    /// Returns the length of the whole file.
    pub fn file_bytes(&self) -> u64 {
        self.header.body_bytes + self.trailer_bytes()
    }

    /// Returns the parsed header.
    pub const fn header(&self) -> &ClearHeader {
        &self.header
    }
    /// Returns the header's bytes as they were signed.
    pub fn header_bytes(&self) -> &[u8] {
        &self.bytes
    }
    /// Returns the signature.
    pub const fn signature(&self) -> &[u8; 64] {
        &self.signature
    }

    /// Verifies that `signer` signed this header. It is deterministic, so `apply` may call it.
    ///
    /// # Errors
    /// Returns [`HeaderError::WrongSigner`] if the header names another key, or
    /// [`HeaderError::BadSignature`] if the signature is invalid.
    pub fn verify(&self, signer: &SigningPublicKey) -> Result<(), HeaderError> {
        if self.header.signer != *signer {
            return Err(HeaderError::WrongSigner {
                found: self.header.signer.fingerprint(),
                expected: signer.fingerprint(),
            });
        }
        let key =
            VerifyingKey::from_bytes(signer.as_bytes()).map_err(|_| HeaderError::BadSignature)?;
        // Strict verification rejects small-order keys and non-canonical encodings, so that all
        // replicas agree.
        key.verify_strict(
            &header_signing_input(&self.bytes),
            &Signature::from_bytes(&self.signature),
        )
        .map_err(|_| HeaderError::BadSignature)
    }
}

/// Encoding of the lead, the first 16 bytes of a bundle file.
impl BundleKind {
    /// Returns the lead for a file of this kind.
    pub fn lead(self, format: BundleFormat) -> [u8; LEAD_BYTES] {
        let mut lead = [0; LEAD_BYTES];
        lead[..8].copy_from_slice(&LEAD_MAGIC);
        lead[8..10].copy_from_slice(&format.number().to_le_bytes());
        lead[10] = self.to_byte();
        lead
    }
    /// Parses a lead. Fails if it is invalid or its version is unsupported.
    pub fn from_lead(lead: &[u8]) -> Result<(Self, BundleFormat), HeaderError> {
        let lead: &[u8; LEAD_BYTES] = lead
            .get(..LEAD_BYTES)
            .and_then(|l| l.try_into().ok())
            .ok_or(HeaderError::Truncated { have: lead.len() as u64, need: LEAD_BYTES as u64 })?;
        if lead[..8] != LEAD_MAGIC {
            return Err(HeaderError::NotABundle { place: "first" });
        }
        let version = u16::from_le_bytes([lead[8], lead[9]]);
        let format = BundleFormat::from_number(version)
            .map_err(|_| HeaderError::UnsupportedVersion { found: version })?;
        if lead[11..] != [0; 5] {
            return Err(HeaderError::Field { field: "lead" });
        }
        let kind = Self::from_byte(lead[10]).ok_or(HeaderError::Field { field: "kind" })?;
        Ok((kind, format))
    }
}

struct HeaderReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl HeaderReader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], HeaderError> {
        let end = self.at + N;
        let Some(slice) = self.bytes.get(self.at..end) else {
            return Err(HeaderError::Truncated { have: self.bytes.len() as u64, need: end as u64 });
        };
        self.at = end;
        Ok(slice.try_into().expect("length was asked for"))
    }
}

#[cfg(test)]
#[path = "header_tests.rs"]
mod tests;
