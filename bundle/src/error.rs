//! The errors of sealing and of opening, each with its stable code. Key files have their own in
//! `key_file`, manifests' contents theirs in `manifest`.

use std::io;

use proto_types::{
    BundleFormat, BundleId, BundleKind, ClusterId, Code, DekId, FleetId, Generation, HeaderError,
    KeyFingerprint, MAX_DEK_IDS, Sequence,
};

use crate::blob::BlobId;
use crate::manifest::ManifestError;

/// Why something could not be sealed.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The writer that was handed in failed.
    #[error("cannot write the bundle")]
    Write(#[source] io::Error),
    /// One blob may not be larger.
    #[error("a blob of {found} bytes exceeds the limit of {limit}: split it into smaller blobs")]
    BlobTooLarge {
        /// Its length.
        found: usize,
        /// The limit.
        limit: usize,
    },
    /// More records than a header can count.
    #[error("a bundle holds at most {} blobs: start a new bundle", u32::MAX)]
    TooManyBlobs,
    /// More DEKs than a header names.
    #[error(
        "a keyring holds at most {MAX_DEK_IDS} data keys: remove those that no retained backup \
         needs"
    )]
    TooManyDeks,
    /// The identity says another lineage than the keyring.
    #[error(
        "cannot encrypt the bundle: it is for key lineage {identity}, but the agent's keys are \
         from lineage {keyring}"
    )]
    Lineage {
        /// The keyring's.
        keyring: u32,
        /// The identity's.
        identity: u32,
    },
    /// A blob was sealed for bundles of a newer format.
    #[error(
        "the blob was encrypted for bundle format version {}, but this bundle has version {}",
        blob.number(),
        bundle.number()
    )]
    Format {
        /// The blob's.
        blob: BundleFormat,
        /// The bundle's.
        bundle: BundleFormat,
    },
    /// The public recovery key is no point that can be sealed to.
    #[error(
        "cannot encrypt with recovery key {0}: it is not a valid public key; check recovery.pub"
    )]
    RecoveryKey(KeyFingerprint),
    /// The manifest contradicts itself.
    #[error("the manifest is not valid")]
    Manifest(#[from] ManifestError),
    /// The cipher refused, which no input within the limits makes it do.
    #[error("encryption failed: the cipher rejected the input")]
    Cipher,
}

impl SealError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Write(source) => match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::NoSpace,
                _ => Code::LocalIo,
            },
            Self::BlobTooLarge { .. } | Self::TooManyBlobs | Self::TooManyDeks => Code::TooLarge,
            Self::Lineage { .. } | Self::Format { .. } | Self::Cipher => Code::Internal,
            Self::RecoveryKey(_) => Code::InvalidArgument,
            Self::Manifest(source) => source.code(),
        }
    }
}

/// Why something could not be opened or is not what it should be.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The reader that was handed in failed.
    #[error("cannot read the bundle")]
    Read(#[source] io::Error),
    /// Lead, trailer, header, signature or body hash are wrong.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// A bundle's beginning without its end.
    #[error("the bundle is truncated or its end is damaged ({bytes} bytes): download it again")]
    CutShort {
        /// Bytes that are there.
        bytes: u64,
    },
    /// A bundle, but not of the kind that is needed here.
    #[error("found a {} bundle, but expected a {} bundle", found.as_str(), expected.as_str())]
    WrongKind {
        /// The kind needed.
        expected: BundleKind,
        /// The kind found.
        found: BundleKind,
    },
    /// Sealed for another fleet.
    #[error("the bundle belongs to fleet {found}, not to {expected}")]
    WrongFleet {
        /// The fleet it should be of.
        expected: FleetId,
        /// The fleet it is of.
        found: FleetId,
    },
    /// Sealed for another cluster.
    #[error("the bundle belongs to cluster {found}, not to {expected}")]
    WrongCluster {
        /// The cluster it should be of.
        expected: ClusterId,
        /// The cluster it is of.
        found: ClusterId,
    },
    /// Of another recovery point than was asked for.
    #[error("the bundle belongs to backup {found}, not to {expected}: try another coordinator")]
    WrongSequence {
        /// The point it should be of.
        expected: Sequence,
        /// The point it is of.
        found: Sequence,
    },
    /// A point said to equal an older one, without the cluster's signature that it does.
    #[error(
        "this backup is marked as unchanged since backup {since}, but that claim is not signed by \
         the cluster's signing key: try another coordinator"
    )]
    BadStatement {
        /// The point it is said to equal.
        since: Sequence,
    },
    /// Other bytes than were asked for.
    #[error("received bundle {found} instead of {expected}: download it from another coordinator")]
    WrongId {
        /// The id it should have.
        expected: BundleId,
        /// The id of the bytes.
        found: BundleId,
    },
    /// An older state than one already seen.
    #[error(
        "possible rollback: backup {offered} was returned as the newest, but backup {known} was \
         seen earlier; try another coordinator"
    )]
    Rollback {
        /// The newest point seen before.
        known: Sequence,
        /// The point offered.
        offered: Sequence,
    },
    /// Another manifest under the number of one already seen.
    #[error(
        "the backup history has forked: backup {sequence} differs from the one that this machine \
         saw earlier (its manifest is {offered}, and was {known}); try another coordinator"
    )]
    Forked {
        /// The point.
        sequence: Sequence,
        /// The manifest seen before.
        known: BundleId,
        /// The manifest offered.
        offered: BundleId,
    },
    /// A record's lengths do not fit the body.
    #[error(
        "the bundle is damaged: record {index} has an invalid length or format; download it again"
    )]
    Record {
        /// Number of the record, from 0.
        index: u32,
    },
    /// The body holds another number of records than its header says.
    #[error("the bundle is damaged: it contains {found} records, but its header lists {expected}")]
    RecordCount {
        /// Number in the header.
        expected: u32,
        /// Number found.
        found: u32,
    },
    /// The record is not the one that the reference names.
    #[error(
        "a chunk of backup data (blob {0}) is damaged or missing from its bundle: download the \
         bundle again"
    )]
    Blob(BlobId),
    /// It opens, and is written in a way that this program does not know.
    #[error(
        "a chunk of backup data (blob {0}) was written by a newer version of strongroom: upgrade \
         to that version or later"
    )]
    NewerBlob(BlobId),
    /// The same of a record of a manifest, a key bundle or its wraps.
    #[error("record {index} of the {} bundle was written by a newer version of strongroom: upgrade to \
         that version or later", kind.as_str())]
    NewerRecord {
        /// The file's kind.
        kind: BundleKind,
        /// Number of the record, from 0.
        index: u32,
    },
    /// A record of a manifest or key bundle does not open.
    #[error("the {} bundle is damaged or has been tampered with: cannot decrypt record \
         {index}; download the bundle again", kind.as_str())]
    Sealed {
        /// The file's kind.
        kind: BundleKind,
        /// Number of the record, from 0.
        index: u32,
    },
    /// What a sealed record holds is not what a writer writes.
    #[error("the {} bundle's contents are not valid: {what}", kind.as_str())]
    Contents {
        /// The file's kind.
        kind: BundleKind,
        /// What is wrong.
        what: &'static str,
    },
    /// The keyring lacks the key.
    #[error(
        "cannot decrypt the data: the key bundle does not contain data key {0}; use the key \
         bundle of the same backup"
    )]
    UnknownDek(DekId),
    /// The key bundle lacks a secret that the point needs.
    #[error("the key bundle does not contain secret {0}: use the key bundle of the same backup")]
    MissingSecret(BlobId),
    /// The KEK does not open the wraps.
    #[error(
        "this cluster key belongs to another cluster or has been rotated (the backup needs key \
         generation {0})"
    )]
    WrongKek(Generation),
    /// The recovery key is another one.
    #[error(
        "the backup was encrypted with recovery key {expected}, but the key provided is {found}"
    )]
    WrongRecoveryKey {
        /// The key it is sealed to.
        expected: KeyFingerprint,
        /// The key offered.
        found: KeyFingerprint,
    },
    /// The recovery key that the wraps name is not the pinned one.
    #[error(
        "the backup's keys are encrypted with recovery key {found}, but the pinned recovery key \
         is {expected}: compare both fingerprints with `strongroom key status`, and enroll again \
         if the fleet's recovery key was rotated"
    )]
    NotThePinnedRecoveryKey {
        /// The pinned one.
        expected: KeyFingerprint,
        /// The one the wraps name.
        found: KeyFingerprint,
    },
    /// The wraps belong to another key bundle.
    #[error(
        "cannot decrypt key bundle {expected}: the wrapped keys provided for it belong to key \
         bundle {found}"
    )]
    WrongWraps {
        /// The key bundle at hand.
        expected: BundleId,
        /// The key bundle that the wraps name.
        found: BundleId,
    },
    /// The manifest's contents contradict themselves.
    #[error("the manifest is not valid")]
    Manifest(#[from] ManifestError),
}

impl OpenError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Read(_) => Code::LocalIo,
            Self::Header(source) => match source {
                HeaderError::UnsupportedVersion { .. } | HeaderError::UnsupportedSuite { .. } => {
                    Code::UnsupportedVersion
                }
                HeaderError::BadSignature | HeaderError::WrongSigner { .. } => Code::BadSignature,
                HeaderError::Truncated { .. }
                | HeaderError::NotABundle { .. }
                | HeaderError::Field { .. }
                | HeaderError::BodyMismatch => Code::Damaged,
            },
            Self::NewerBlob(_) | Self::NewerRecord { .. } => Code::UnsupportedVersion,
            Self::BadStatement { .. } => Code::BadSignature,
            Self::WrongFleet { .. } | Self::WrongCluster { .. } => Code::WrongCluster,
            Self::WrongSequence { expected, found } if found < expected => Code::Rollback,
            Self::Rollback { .. } | Self::Forked { .. } => Code::Rollback,
            Self::WrongKek(_)
            | Self::WrongRecoveryKey { .. }
            | Self::NotThePinnedRecoveryKey { .. } => Code::WrongKey,
            Self::UnknownDek(_) | Self::MissingSecret(_) | Self::WrongWraps { .. } => {
                Code::KeyBundleIncomplete
            }
            Self::CutShort { .. }
            | Self::WrongKind { .. }
            | Self::WrongSequence { .. }
            | Self::WrongId { .. }
            | Self::Record { .. }
            | Self::RecordCount { .. }
            | Self::Blob(_)
            | Self::Sealed { .. }
            | Self::Contents { .. } => Code::Damaged,
            Self::Manifest(source) => source.code(),
        }
    }
}
