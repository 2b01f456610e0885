//! Findings, the problems and notices that `status` lists.

use std::fmt;

use proto_types::{ClusterId, LogTime, NodeId, Sequence, Severity};

/// The scope of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingScope {
    /// The whole fleet.
    Fleet,
    /// One coordinator.
    Node(NodeId),
    /// One workload cluster.
    Cluster(ClusterId),
}

impl fmt::Display for FindingScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fleet => f.write_str("fleet"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Cluster(cluster) => write!(f, "cluster {cluster}"),
        }
    }
}

/// Identifies a finding by scope, kind, subject and loss.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FindingKey {
    pub scope: FindingScope,
    /// Stable identifier of the kind, consisting of lowercase letters, digits and hyphens.
    pub kind: String,
    /// Distinguishes findings of the same kind, and may be empty. Never contains an item name (K1).
    pub subject: String,
    /// The ID of the loss that the finding records, or 0.
    pub loss: u64,
}

/// The kind of the fleet findings that store the accepted items of the production checklist.
pub(crate) const ACCEPTANCE_KIND: &str = "precaution-accepted";

impl FindingKey {
    /// Returns whether it stores an acceptance, which users never see as a finding.
    pub fn is_acceptance(&self) -> bool {
        self.scope == FindingScope::Fleet && self.kind == ACCEPTANCE_KIND
    }
}

/// A problem or notice for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity with which the finding was last raised.
    pub severity: Severity,
    /// Log time when it was first raised.
    pub since: LogTime,
    /// Log time when it was last raised.
    pub last_seen: LogTime,
    /// Description of the problem.
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// Backups that it holds, oldest first. Read them with [`crate::State::held_by`].
    pub held: Vec<Sequence>,
    /// Set exactly if the key has a loss ID.
    pub loss: Option<Loss>,
}

impl Finding {
    /// Returns whether it records the deletion of short-lived or temporary items.
    pub fn is_routine_loss(&self) -> bool {
        self.loss.as_ref().is_some_and(|loss| loss.is_routine)
    }

    /// Returns when the finding ends without a user, if it does.
    pub fn expires(&self) -> Option<LogTime> {
        self.loss.as_ref().map(|loss| loss.expires).filter(|at| *at > LogTime::ZERO)
    }
}

/// The details of one loss of data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// The last backup from before the loss.
    pub last_good: Sequence,
    /// The first backup that shows the whole loss, or 0 if that is the newest one. It is kept, so
    /// that a restore can tell the lost items from later changes.
    pub end: Sequence,
    pub items: u64,
    pub is_routine: bool,
    /// The affected namespaces and kinds, which only the cluster's readers can decrypt (K1).
    pub scope: Vec<u8>,
    /// When the record ends, or zero. The state machine sets it.
    pub expires: LogTime,
    /// The IDs of the losses whose holds this record took over. The state machine sets them.
    pub merged: Vec<u64>,
}

impl Loss {
    /// Updates the backup numbers after a recovery has changed them.
    pub(crate) fn renumber(&mut self, current: impl Fn(Sequence) -> Sequence) {
        (self.last_good, self.end) = (current(self.last_good), current(self.end));
    }
}

/// Returns whether `text` is within the length limit and has only lowercase letters, digits and
/// hyphens, which are safe in metric labels and URLs.
pub(crate) fn is_word(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}
