//! Commands that add, change and remove coordinators.

use std::collections::BTreeSet;

use proto_types::{LogIndex, NodeId};

/// See [`crate::Command::AddNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddNode {
    /// The node name: an RFC 1123 label that is unique among the fleet's members.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
}

/// See [`crate::Command::BeginVoterChange`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginVoterChange {
    /// The voters after the change, with exactly one added or removed.
    pub voters: BTreeSet<NodeId>,
    /// The departing voter, if it should also be removed from the fleet.
    pub remove: Option<NodeId>,
}

/// Identifies the voter change for [`crate::Command::LockVoterChange`] and
/// [`crate::Command::EndVoterChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterChangeRef {
    /// Log index at which the change started.
    pub begun: LogIndex,
}

/// See [`crate::Command::RemoveNode`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveNode {
    pub node: NodeId,
}

/// See [`crate::Command::RecoverByForce`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverByForce {
    /// The surviving node.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// All Raft members before the recovery.
    pub members: BTreeSet<NodeId>,
    /// The last log index that the node knew to be committed.
    pub committed: LogIndex,
}

/// See [`crate::Command::MoveNode`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveNode {
    pub node: NodeId,
    /// The node's name. Used only for an initial member, whose name is known only to Raft.
    pub name: String,
    /// The new address, as `host:port`.
    pub address: String,
}

/// See [`crate::Command::CreateJoinToken`]. Idempotent until the token is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateJoinToken {
    /// SHA-256 hash of the token's secret. Coordinators never store the secret.
    pub token: [u8; 32],
    /// The new node's name, as in [`AddNode`].
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// Milliseconds until the token expires.
    pub ttl_ms: u64,
}

/// See [`crate::Command::RedeemJoinToken`]. Idempotent until the token expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedeemJoinToken {
    /// SHA-256 of the token's secret.
    pub token: [u8; 32],
    /// SHA-256 hash of the public key to certify. The sender has proved possession of the key.
    pub key: [u8; 32],
}
