//! Backup sources: the `Source` trait, and the types that all kinds of source share.
//!
//! Each kind of source is in a package under `sources/` and listed in `sources::KINDS`. No other
//! code branches on the kind. Sources know nothing about keys, bundles or coordinators, and never
//! report themselves complete without checking.

mod change_watcher;
pub mod drill;
pub mod findings;
mod guard;
mod issue;
mod kind;
pub mod loss;
pub mod loss_scope;
mod memory;
mod pieces;
mod secret_location;
pub mod source_finding_kinds;
mod unmatched_patterns;
mod validation;

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use bundle::{FileTime, ItemKind, Xattr};
use proto_types::{Code, LogTime};

pub use bundle::Xattr as Attribute;
pub use change_watcher::{ChangeWatcher, ChangeWatchers};
pub use guard::{
    AgentBackupAccess, BackupListener, GuardContext, GuardError, GuardHost, ObservedBackup,
    REQUEST_LEDGER_FILE, SourceGuard,
};
pub use issue::{IssueDetails, IssueScope, SourceIssue};
pub use kind::{
    ItemNameQuery, SettingsFingerprint, SourceConfig, SourceItemType, SourceKind,
    SourceOpenContext, SourceSettings, SourceTable, configs_of,
};
pub use memory::{MemoryEntries, MemorySource};
pub use pieces::{
    InMemoryContent, PIECE_BYTES, PieceData, PieceReader, PieceSplitter, by_content, fixed_size,
};
pub use secret_location::{KubeConnection, SecretLocation};
pub use unmatched_patterns::unmatched;
pub use validation::{SourceValidator, ValidationError, ValidationInput, ValidationResult};

/// The way in which an entry's content is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageClass {
    /// Compressed, in the config bundle.
    Config,
    /// Padded, in the config bundle, so that the length reveals little.
    Secret,
    /// In the key bundle.
    KeyBundle,
}

/// An opaque, source-defined version of an entry. Equal versions mean that the entry is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryVersion([u8; Self::BYTES]);

impl EntryVersion {
    /// Length in bytes.
    pub const BYTES: usize = 16;

    pub const fn new(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    pub const fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }
}

/// File attributes. Other kinds of entry use them when they are restored into a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryAttributes {
    /// Permission bits, without the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time.
    pub modified: FileTime,
}

impl EntryAttributes {
    /// Owner-only attributes for entries that are not files at their source.
    pub const PRIVATE: Self =
        Self { mode: 0o600, uid: 0, gid: 0, modified: FileTime { seconds: 0, nanos: 0 } };
}

/// Identifies entries of a source that must be stored together, such as a snapshot and the keys
/// that decrypt it. A backup contains all of them as newly read, all of them from the previous
/// backup, or none.
pub type AtomicGroup = NonZeroU32;

/// A restorable item listed by a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Path relative to the source's root, as bytes. Empty for the root itself.
    pub path: Vec<u8>,
    pub kind: ItemKind,
    /// Content size in bytes, or 0 if it is unknown before reading.
    pub size: u64,
    /// Attributes at the time of listing.
    pub attributes: EntryAttributes,
    /// If `None`, changes cannot be detected and the entry is read in every backup.
    pub version: Option<EntryVersion>,
    /// How the content is stored.
    pub place: StorageClass,
    /// The atomic group to which the entry belongs.
    pub atomic_group: Option<AtomicGroup>,
}

/// Issues with their paths. The paths are for the local log only (invariant K1).
pub type SourceIssues = Vec<(SourceIssue, Vec<u8>)>;

/// The result of listing a source, apart from its entries.
#[derive(Debug, Default)]
pub struct SourceListing {
    /// Issues that occurred during listing.
    pub source_issues: SourceIssues,
    /// Paths that could not be listed. Their items are carried over from the previous backup.
    pub unknown: UnknownPaths,
    /// Stored in the manifest: see [`bundle::SourceMetadata`]. Empty for most sources.
    pub metadata: Vec<u8>,
    /// If the entries come from a cache that may be outdated, when it was last known to be current.
    pub outdated_since: Option<LogTime>,
}

/// Subtrees whose contents are unknown. An item that cannot be listed is not treated as deleted.
#[derive(Debug, Default)]
pub struct UnknownPaths {
    paths: BTreeSet<Vec<u8>>,
    /// Paths inside the unknown subtrees that were listed successfully.
    listed: BTreeSet<Vec<u8>>,
}

impl UnknownPaths {
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns whether the path is in an unknown subtree. The nearest recorded ancestor decides.
    pub fn covers(&self, path: &[u8]) -> bool {
        let coverage = |path: &[u8]| match (self.paths.contains(path), self.listed.contains(path)) {
            (true, _) => Some(true),
            (false, true) => Some(false),
            (false, false) => None,
        };
        std::iter::once(path).chain(ancestors(path)).find_map(coverage).unwrap_or(false)
    }

    /// Returns the roots of the unknown subtrees.
    pub fn into_roots(self) -> BTreeSet<Vec<u8>> {
        self.paths
    }

    pub fn add(&mut self, path: Vec<u8>) {
        self.paths.insert(path);
    }

    pub fn except(&mut self, path: Vec<u8>) {
        self.listed.insert(path);
    }
}

/// Returns the ancestors of a path, ending with the root.
pub fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(parent(path), |path| parent(path))
}

fn parent(path: &[u8]) -> Option<&[u8]> {
    let end = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
    (!path.is_empty()).then_some(&path[..end])
}

impl SourceListing {
    /// Records a path as unreadable and its subtree as unknown.
    pub fn note_unknown(&mut self, path: Vec<u8>) {
        self.unknown.add(path.clone());
        self.source_issues.push((SourceIssue::UNREADABLE, path));
    }
}

/// An error that makes a whole source unreadable.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SourceError {
    source_name: String,
    code: Code,
    message: String,
    cause: Option<SourceIssue>,
    is_from_server: bool,
}

impl SourceError {
    /// Creates an error. The message should name the source.
    pub fn new(source: &str, code: Code, message: String) -> Self {
        Self { source_name: source.to_owned(), code, message, cause: None, is_from_server: false }
    }

    /// Creates the error for a failed request to the source's server.
    pub fn from_server(source: &str, code: Code, failure: &dyn std::fmt::Display) -> Self {
        let message = format!("cannot read the source {source}: {failure}");
        Self { is_from_server: true, ..Self::new(source, code, message) }
    }

    /// Returns whether the error was created by [`Self::from_server`].
    pub const fn is_from_server(&self) -> bool {
        self.is_from_server
    }

    /// Adds an issue to report in addition to the source being unreachable.
    pub fn with_cause(self, cause: Option<SourceIssue>) -> Self {
        Self { cause, ..self }
    }

    /// Returns the issues to report.
    pub fn issues(&self) -> impl Iterator<Item = SourceIssue> {
        std::iter::once(SourceIssue::UNREACHABLE).chain(self.cause)
    }

    /// Creates the error for a source that stopped responding after it was listed.
    pub fn stopped_responding(source: &str) -> Self {
        let message = format!("the source {source} stopped responding");
        Self::new(source, Code::Unavailable, message)
    }

    /// Returns the name of the unreachable source.
    pub fn source_name(&self) -> &str {
        &self.source_name
    }

    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        self.code
    }
}

/// An error reading one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadError {
    /// The entry was deleted after it was listed. This is not a failure.
    Vanished,
    /// The source identified an issue to report to the user.
    Issue(SourceIssue),
    /// The entry exists but cannot be read.
    Unreadable(std::io::ErrorKind),
    /// The source stopped responding, so its other entries cannot be read either.
    OutOfReach,
}

impl From<rustix::io::Errno> for ReadError {
    fn from(error: rustix::io::Errno) -> Self {
        match error {
            rustix::io::Errno::NOENT => Self::Vanished,
            other => Self::Unreadable(other.kind()),
        }
    }
}

/// A reader for one entry. An entry without content yields no pieces.
pub trait EntryReader: Send {
    /// Returns the next piece of content, or `None` at the end. The reader chooses the boundaries,
    /// ideally where repeated content is likely to start, because equal pieces are deduplicated.
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError>;

    /// Returns the entry's metadata after all pieces have been read.
    ///
    /// Fails if the metadata is unavailable or the content is incomplete. The pieces already read
    /// are then discarded.
    fn finish(&mut self) -> Result<EntryMetadata, ReadError>;
}

/// The metadata of an entry at the time it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryMetadata {
    pub attributes: EntryAttributes,
    /// The version to compare in the next backup. If `None`, the entry is read again.
    pub version: Option<EntryVersion>,
    /// The target of a symbolic link. Empty for other kinds.
    pub link_target: Vec<u8>,
    /// Entries with the same number are hard links to one file.
    pub hard_link: Option<u64>,
    /// Extended attributes, sorted by name.
    pub xattrs: Vec<Xattr>,
    /// See [`bundle::Item::field_managers`].
    pub field_managers: Vec<u8>,
    /// An issue to report although the entry was read.
    pub issue: Option<SourceIssue>,
    /// Whether the entry changed while it was being read. If so, it is read again.
    pub has_changed: bool,
}

impl EntryMetadata {
    /// Creates the metadata for an entry that is not a file and did not change during the read.
    pub const fn of(version: Option<EntryVersion>) -> Self {
        Self {
            attributes: EntryAttributes::PRIVATE,
            version,
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::new(),
            field_managers: Vec::new(),
            issue: None,
            has_changed: false,
        }
    }
}

/// The result of a source's completeness check after reading.
#[derive(Debug, Default)]
pub struct SourceCheck {
    /// Issues that make the source incomplete.
    pub source_issues: SourceIssues,
    /// Whether the backup missed something that existed throughout. If so, another backup starts
    /// immediately.
    pub needs_another_backup: bool,
}

/// A source of data to back up. The methods block, so do not call them on async threads.
pub trait Source: Send + Sync {
    /// Returns the name that identifies the source in manifests.
    fn name(&self) -> &str;

    /// Lists all entries in path order without reading their content, and passes each to `found`.
    ///
    /// Fails if the source is unreachable. Problems with individual entries are recorded as issues
    /// in the listing.
    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError>;

    /// Opens a listed entry for reading.
    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError>;

    /// Checks, after all changed entries have been read, that the data is complete and consistent.
    /// Only the source knows what can go wrong during a read.
    ///
    /// On error, everything read is discarded and the backup keeps the source's items from the
    /// previous backup.
    fn check_complete(&self) -> Result<SourceCheck, SourceError> {
        Ok(SourceCheck::default())
    }

    /// Explains why reading failed, if the source has more detail than its [`SourceIssue`]. The text
    /// may contain item names or secrets, so it must stay on this machine (invariant K1).
    fn read_failure(&self) -> Option<String> {
        None
    }

    /// Stops any work still running for the source when the backup ends or is interrupted. After an
    /// interruption, another thread may still be reading, and the process exits without joining it.
    /// Must not wait for anything.
    fn close(&self) {}

    /// Returns the `kube-system` UID and the CA fingerprint of the Kubernetes cluster that the source
    /// has listed. The coordinators record them, so that no drill restores into that cluster, and to
    /// detect whether they run in it.
    fn cluster_identities(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Returns whether the configuration selects this path.
    fn selects(&self, _path: &[u8]) -> bool {
        true
    }

    /// Returns a detector for data that the vendor encrypts with a fixed key, if the source has
    /// such data.
    fn fixed_key(&self) -> Option<&dyn FixedKeyDetector> {
        None
    }
}

/// Collects all entries of a source, together with its listing result.
pub fn list_all(source: &dyn Source) -> Result<(Vec<Entry>, SourceListing), SourceError> {
    let mut entries = Vec::new();
    let listing = source.list(&mut |entry| entries.push(entry))?;
    Ok((entries, listing))
}

/// Detects data that a vendor encrypts with a fixed, publicly known key. Such data is effectively
/// plaintext. The agent treats it as secret regardless of how the source classified the entry,
/// encrypts it with the cluster's keys, and raises a finding.
pub trait FixedKeyDetector: Send + Sync {
    /// Returns whether the piece contains values that the fixed key decrypts. The decrypted values
    /// are zeroized and never leave this method.
    fn detects(&self, entry: &Entry, piece: &[u8]) -> bool;
}
