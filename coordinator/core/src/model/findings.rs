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

/// Identifies a finding by scope, kind and subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FindingKey {
    pub scope: FindingScope,
    /// Stable identifier of the kind, consisting of lowercase letters, digits and hyphens.
    pub kind: String,
    /// Distinguishes findings of the same kind, and may be empty. Never contains an item name (K1).
    pub subject: String,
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
}

/// Returns whether `text` is within the length limit and has only lowercase letters, digits and
/// hyphens, which are safe in metric labels and URLs.
pub(crate) fn is_word(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}
