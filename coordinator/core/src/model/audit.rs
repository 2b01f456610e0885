//! Audit entries and the hash chain that links them.

use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto_types::{ClusterId, FleetId, Level, LogIndex, LogTime, NodeId, Sequence, Sha256};

use super::access::enrollment::UserRole;
use crate::limits::{AUDIT_SEGMENT_ENTRIES, AUDIT_TEXT_BYTES_MAX};

/// The key by which rejections are aggregated: actor, action and error code.
pub(crate) type AuditRefusalKey = (Actor, String, String);

const GENESIS_LABEL: &[u8] = b"strongroom audit log v1\0";
const ENTRY_LABEL: &[u8] = b"strongroom audit entry v1\0";

/// The principal that performs an action.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// A user, identified by a client certificate.
    User {
        /// The name in the certificate.
        name: String,
        /// The role in the certificate.
        role: UserRole,
    },
    /// The agent of a cluster.
    Agent(ClusterId),
    /// A coordinator that acts on its own behalf.
    Coordinator(NodeId),
    /// The holder of a token, identified by the first bytes of the token's hash.
    Token([u8; 8]),
    /// A person with access to the files of a stopped coordinator.
    Console(NodeId),
}

impl Actor {
    /// Returns the stable identifier of the actor's kind.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::User { .. } => "operator",
            Self::Agent(_) => "agent",
            Self::Coordinator(_) => "coordinator",
            Self::Token(_) => "token",
            Self::Console(_) => "console",
        }
    }

    /// Returns the name or ID that identifies the actor within its kind.
    pub fn name(&self) -> String {
        match self {
            Self::User { name, .. } => name.clone(),
            Self::Agent(cluster) => cluster.to_string(),
            Self::Coordinator(node) | Self::Console(node) => node.to_string(),
            Self::Token(hash) => hex::encode(hash),
        }
    }
}

/// The sender of a request, as reported by the coordinator that received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditSender {
    pub actor: Actor,
    /// SHA-256 hash of the DER certificate that authenticated the sender, if any.
    pub certificate: Option<[u8; 32]>,
    /// The coordinator that authenticated the sender.
    pub via: NodeId,
}

/// The target of an audit event. Never contains an item name (K1).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditSubject {
    /// The affected cluster.
    pub cluster: Option<ClusterId>,
    /// Sequence number of the affected backup.
    pub sequence: Option<Sequence>,
    /// The affected coordinator.
    pub node: Option<NodeId>,
    /// Further details, such as a finding kind, a purpose or a name that the fleet assigned.
    pub text: String,
}

impl AuditSubject {
    /// Creates a subject for a cluster.
    pub fn cluster(cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), ..Self::default() }
    }

    /// Creates a subject for a coordinator.
    pub fn node(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }

    /// Creates a subject from text, which is sanitized and truncated.
    pub fn text(text: &str) -> Self {
        Self { text: sanitize_text(text), ..Self::default() }
    }

    /// Sets the text, which is sanitized and truncated.
    #[must_use]
    pub fn with_text(self, text: &str) -> Self {
        Self { text: sanitize_text(text), ..self }
    }
}

/// Replaces control characters with spaces and truncates the text to the audit entry limit.
fn sanitize_text(text: &str) -> String {
    let mut text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    text.truncate(text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX));
    text
}

/// An audit event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    /// Consecutive entry number, starting at 1.
    pub number: u64,
    /// Log time.
    pub time: LogTime,
    /// Index of the Raft log entry that caused this entry to be written.
    pub index: LogIndex,
    pub sender: AuditSender,
    /// Stable identifier of the action.
    pub act: String,
    pub subject: AuditSubject,
    /// The error code, or empty if the request was accepted.
    pub refusal: String,
    /// Number of events that this entry represents. Rejections with the same actor, action and code
    /// are aggregated per minute.
    pub count: u64,
}

impl AuditEntry {
    /// Returns whether the request was rejected.
    pub fn is_refused(&self) -> bool {
        !self.refusal.is_empty()
    }
}

/// Aggregated rejections that have not been written to the log yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingRefusals {
    /// Time at which the last entry with this key was written.
    pub(crate) since: LogTime,
    /// Number of rejections since then.
    pub(crate) count: u64,
    /// This field and the next two describe the most recent rejection.
    pub(crate) certificate: Option<[u8; 32]>,
    pub(crate) via: NodeId,
    pub(crate) subject: AuditSubject,
}

/// The part of the audit log that is kept in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditLog {
    /// The end of the last closed segment.
    pub(crate) base: AuditHead,
    /// The position of the last entry.
    pub(crate) head: AuditHead,
    /// The encoded entries after `base`.
    pub(crate) tail: Vector<Arc<[u8]>>,
    pub(crate) pending: OrdMap<AuditRefusalKey, PendingRefusals>,
}

impl AuditLog {
    /// From this feature level on, the bucket has a copy of the log, which a recovery continues.
    pub const BUCKET_LEVEL: Level = Level::new(10);

    /// Returns the end of the last closed segment. Entries up to this position are stored in files.
    pub const fn base(&self) -> AuditHead {
        self.base
    }

    /// Returns the number and hash of the last entry. The number is 0 if the log is empty.
    pub const fn head(&self) -> AuditHead {
        self.head
    }

    /// The encoded entries after [`AuditLog::base`], oldest first.
    pub fn tail(&self) -> impl DoubleEndedIterator<Item = &Arc<[u8]>> {
        self.tail.iter()
    }
}

/// A position in the audit log: an entry number and the chain hash up to that entry.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct AuditHead {
    /// The entry number, or 0 for the position before the first entry.
    pub number: u64,
    /// SHA-256 of a domain separation label, the previous hash and the encoded entry.
    pub hash: [u8; 32],
}

impl AuditHead {
    /// Returns the position before the first entry of a fleet's log.
    pub fn first(fleet: FleetId) -> Self {
        Self { number: 0, hash: Sha256::digest_parts(&[GENESIS_LABEL, fleet.as_bytes()]) }
    }

    /// Returns the position after `encoded`, without validating the entry.
    pub fn link(&self, encoded: &[u8]) -> Self {
        let hash = Sha256::digest_parts(&[ENTRY_LABEL, &self.hash, encoded]);
        Self { number: self.number + 1, hash }
    }
}

impl std::fmt::Debug for AuditHead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AuditHead({}, {})", self.number, hex::encode(self.hash))
    }
}

/// A closed part of the audit log, with exactly [`AUDIT_SEGMENT_ENTRIES`] entries.
#[derive(Clone, PartialEq, Eq)]
pub struct AuditSegment {
    /// The fleet that owns the log.
    pub fleet: FleetId,
    /// The end of the previous segment.
    pub previous: AuditHead,
    /// The encoded entries.
    pub entries: Vec<Arc<[u8]>>,
}

impl AuditSegment {
    /// Returns the zero-based segment number. All segments have the same number of entries.
    pub fn number(&self) -> u64 {
        self.previous.number / AUDIT_SEGMENT_ENTRIES as u64
    }
}

impl std::fmt::Debug for AuditSegment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Segment({}, {} entries)", self.number(), self.entries.len())
    }
}
