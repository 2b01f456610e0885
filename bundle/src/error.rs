//! Errors from encrypting and decrypting bundles and from validating manifests, each with a stable
//! code. Key file errors are in `key_file`.

use std::io;

use proto_types::{
    BundleFormat, BundleId, BundleKind, ClusterId, Code, DekId, FleetId, Generation, HeaderError,
    KeyFingerprint, MAX_DEK_IDS, Sequence,
};

use crate::blob::BlobId;

/// An error encrypting or writing a bundle.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The underlying writer failed.
    #[error("cannot write the bundle")]
    Write(#[source] io::Error),
    /// A blob exceeds the size limit.
    #[error("a chunk of {found} bytes exceeds the limit of {limit}: split it into smaller chunks")]
    BlobTooLarge {
        /// Size of the blob in bytes.
        found: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// There are more records than a header can count.
    #[error("a bundle holds at most {} chunks: start a new bundle", u32::MAX)]
    TooManyBlobs,
    /// There are more DEKs than a header can list.
    #[error(
        "cannot encrypt the backup: it uses more than the limit of {MAX_DEK_IDS} data keys (the \
         keys that encrypt a cluster's items)"
    )]
    TooManyDeks,
    /// The identity and the keyring have different lineages.
    #[error(
        "cannot encrypt the backup: the agent's signing key and its encryption keys belong to \
         different key chains (lineage {identity} and lineage {keyring})"
    )]
    Lineage {
        /// Lineage of the keyring.
        keyring: u32,
        /// Lineage of the identity.
        identity: u32,
    },
    /// A blob was encrypted for a newer bundle format.
    #[error(
        "cannot write the backup data: a chunk was encrypted for format version {}, but the file \
         being written uses version {}",
        blob.number(),
        bundle.number()
    )]
    Format {
        /// Format of the blob.
        blob: BundleFormat,
        /// Format of the bundle.
        bundle: BundleFormat,
    },
    /// The public recovery key is not a valid curve point.
    #[error(
        "cannot encrypt with recovery key {0}: it is not a valid public key; check recovery.pub"
    )]
    RecoveryKey(KeyFingerprint),
    /// The manifest is inconsistent.
    #[error("the manifest is not valid")]
    Manifest(#[from] ManifestError),
    /// The cipher failed. This cannot happen for inputs within the limits.
    #[error("encryption failed: the cipher rejected the input")]
    Cipher,
    /// The keyring was decrypted with a read key.
    #[error("a personal key cannot sign backups or reveal the cluster's own keys")]
    ReadOnly,
}

impl SealError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Write(source) => match source.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::NoSpace,
                _ => Code::LocalIo,
            },
            Self::BlobTooLarge { .. } | Self::TooManyBlobs | Self::TooManyDeks => Code::TooLarge,
            Self::Lineage { .. } | Self::Format { .. } | Self::Cipher => Code::Internal,
            Self::RecoveryKey(_) => Code::InvalidArgument,
            Self::ReadOnly => Code::WrongKey,
            Self::Manifest(source) => source.code(),
        }
    }
}

/// An error verifying or decrypting a bundle.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The underlying reader failed.
    #[error("cannot read the bundle")]
    Read(#[source] io::Error),
    /// The lead, trailer, header, signature or body hash is invalid.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// The bundle is truncated.
    #[error("the bundle is truncated or its end is damaged ({bytes} bytes): download it again")]
    CutShort {
        /// Number of bytes present.
        bytes: u64,
    },
    /// The bundle has the wrong kind.
    #[error("the backup data is of the wrong type: found a {} bundle, but expected a {} bundle", found.as_str(), expected.as_str())]
    WrongKind {
        /// The expected kind.
        expected: BundleKind,
        /// The actual kind.
        found: BundleKind,
    },
    /// The bundle belongs to another fleet.
    #[error("the bundle belongs to fleet {found}, not to {expected}")]
    WrongFleet {
        /// The expected fleet.
        expected: FleetId,
        /// The actual fleet.
        found: FleetId,
    },
    /// The bundle belongs to another cluster.
    #[error("the bundle belongs to cluster {found}, not to {expected}")]
    WrongCluster {
        /// The expected cluster.
        expected: ClusterId,
        /// The actual cluster.
        found: ClusterId,
    },
    /// The bundle belongs to a different backup than the requested one.
    #[error("the bundle belongs to backup {found}, not to {expected}: try another coordinator")]
    WrongSequence {
        /// The expected sequence number.
        expected: Sequence,
        /// The actual sequence number.
        found: Sequence,
    },
    /// A backup is marked as unchanged without a valid signature from the cluster.
    #[error(
        "the coordinator reports that the requested backup is identical to backup {since}. That \
         report is not signed by the cluster and may be forged: try another coordinator"
    )]
    BadStatement {
        /// The earlier backup that it claims to equal.
        since: Sequence,
    },
    /// The bytes do not hash to the requested bundle ID.
    #[error("received bundle {found} instead of {expected}: download it from another coordinator")]
    WrongId {
        /// The expected ID.
        expected: BundleId,
        /// The ID of the bytes received.
        found: BundleId,
    },
    /// The backup is older than one that was already seen.
    #[error(
        "possible rollback: backup {offered} was returned as the newest, but backup {known} was \
         seen earlier; try another coordinator"
    )]
    Rollback {
        /// The newest backup seen before.
        known: Sequence,
        /// The backup that was returned.
        offered: Sequence,
    },
    /// A known sequence number was returned with a different manifest.
    #[error(
        "the backup history has forked: backup {sequence} has different contents than when this \
         machine last saw it (content ID {known} then, {offered} now); try another coordinator"
    )]
    Forked {
        /// Sequence number of the backup.
        sequence: Sequence,
        /// The manifest seen before.
        known: BundleId,
        /// The manifest that was returned.
        offered: BundleId,
    },
    /// A record's lengths do not fit in the body.
    #[error(
        "the bundle is damaged: record {index} has an invalid length or format; download it again"
    )]
    Record {
        /// Zero-based index of the record.
        index: u32,
    },
    /// The number of records differs from the count in the header.
    #[error("the bundle is damaged: it contains {found} records, but its header lists {expected}")]
    RecordCount {
        /// Count in the header.
        expected: u32,
        /// Actual count.
        found: u32,
    },
    /// The record does not match its blob reference.
    #[error(
        "a chunk of backup data (ID {0}) is damaged or missing: download the backup data again"
    )]
    Blob(BlobId),
    /// The blob decrypts, but uses an encoding that this version does not support.
    #[error(
        "a chunk of backup data (ID {0}) was written by a newer version of strongroom: upgrade to \
         that version or later"
    )]
    NewerBlob(BlobId),
    /// The blob is authentic, but can be decompressed only with this dictionary.
    #[error("the compression dictionary for a chunk of backup data was not loaded")]
    NeedsDictionary(Box<crate::DictionaryRef>),
    /// A dictionary cannot be decrypted.
    #[error("a compression dictionary in the backup data is damaged")]
    Dictionary,
    /// A record of a manifest, key bundle or wrapped keys file uses an unsupported encoding.
    #[error("record {index} of the {} bundle was written by a newer version of strongroom: upgrade to \
         that version or later", kind.as_str())]
    NewerRecord {
        /// Kind of the bundle.
        kind: BundleKind,
        /// Zero-based index of the record.
        index: u32,
    },
    /// A record of a manifest or key bundle cannot be decrypted.
    #[error("the {} bundle is damaged or has been tampered with: cannot decrypt record \
         {index}; download the bundle again", kind.as_str())]
    Sealed {
        /// Kind of the bundle.
        kind: BundleKind,
        /// Zero-based index of the record.
        index: u32,
    },
    /// A record decrypts to invalid content.
    #[error("the {} bundle's contents are not valid: {what}", kind.as_str())]
    Contents {
        /// Kind of the bundle.
        kind: BundleKind,
        /// Description of the problem.
        what: &'static str,
    },
    /// The keyring does not have the DEK.
    #[error(
        "cannot decrypt the data: it needs data key {0}, which is not among the keys stored with \
         this backup"
    )]
    UnknownDek(DekId),
    /// The key bundle does not have a secret that the backup needs.
    #[error(
        "the backup needs a key or credential of one of its sources (ID {0}), which is not among \
         the keys stored with this backup"
    )]
    MissingSecret(BlobId),
    /// The KEK does not decrypt the wrapped keys.
    #[error(
        "this cluster key belongs to another cluster or has been rotated (the backup needs \
         generation {0} of its cluster's key)"
    )]
    WrongKek(Generation),
    /// The wrapped keys have no reader record, or the user lacks its read key.
    #[error("its keys have not been shared with your personal key")]
    NoReadKey,
    /// The wrong recovery key was provided.
    #[error(
        "the backup was encrypted with recovery key {expected}, but the key provided is {found}"
    )]
    WrongRecoveryKey {
        /// The key that the backup is encrypted to.
        expected: KeyFingerprint,
        /// The key that was provided.
        found: KeyFingerprint,
    },
    /// The wrapped keys are encrypted to a recovery key other than the pinned one.
    #[error(
        "the backup's keys are encrypted with recovery key {found}, but this machine trusts \
         recovery key {expected}. Compare both fingerprints with `strongroom key status`. If \
         the fleet's recovery key was rotated, enroll this machine again"
    )]
    NotThePinnedRecoveryKey {
        /// The pinned key.
        expected: KeyFingerprint,
        /// The key named in the wrapped keys.
        found: KeyFingerprint,
    },
    /// The wrapped keys belong to another key bundle.
    #[error(
        "cannot decrypt this backup: the keys that came with it belong to a different backup \
         (they are for key bundle {found}, not key bundle {expected})"
    )]
    WrongWraps {
        /// The key bundle being decrypted.
        expected: BundleId,
        /// The key bundle named in the wrapped keys.
        found: BundleId,
    },
    /// The manifest is inconsistent.
    #[error("the manifest is not valid")]
    Manifest(#[from] ManifestError),
}

impl OpenError {
    /// Returns the stable error code.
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
            Self::NeedsDictionary(_) => Code::Internal,
            Self::Dictionary => Code::Damaged,
            Self::WrongFleet { .. } | Self::WrongCluster { .. } => Code::WrongCluster,
            Self::WrongSequence { expected, found } if found < expected => Code::Rollback,
            Self::Rollback { .. } | Self::Forked { .. } => Code::Rollback,
            Self::WrongKek(_)
            | Self::NoReadKey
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

/// A manifest validation error. Items are identified by index instead of path, because errors are
/// logged and paths are plaintext (invariant K1).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// An item is inconsistent.
    #[error("item {index} of the manifest is not valid: {what}")]
    Item {
        /// Zero-based index in the list.
        index: usize,
        /// Description of the problem.
        what: &'static str,
    },
    /// A list is not sorted by source and path, or has a duplicate key.
    #[error(
        "the backup's item index is invalid: {list} number {index} is out of order or duplicated"
    )]
    Order {
        /// "item" or "removed item".
        list: &'static str,
        /// Zero-based index in the list.
        index: usize,
    },
    /// A field outside the lists is invalid.
    #[error("the manifest is not valid: {what}")]
    Field {
        /// Description of the problem.
        what: &'static str,
    },
    /// The totals do not match the items.
    #[error("the totals in the backup's item index do not match its items")]
    Totals,
    /// A delta was merged with a manifest other than its base.
    #[error(
        "the incremental backup builds on item index {expected}, but was combined with item index \
         {found}"
    )]
    WrongBase {
        /// The base that the delta names.
        expected: BundleId,
        /// The manifest that was provided.
        found: BundleId,
    },
    /// A full manifest was provided instead of a delta, or vice versa.
    #[error("found a {found} manifest, but expected a {expected} manifest")]
    WrongForm {
        /// "full" or "delta".
        expected: &'static str,
        /// "full" or "delta".
        found: &'static str,
    },
}

impl ManifestError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Item { .. } | Self::Order { .. } | Self::Field { .. } | Self::Totals => {
                Code::Damaged
            }
            Self::WrongBase { .. } | Self::WrongForm { .. } => Code::InvalidArgument,
        }
    }
}
