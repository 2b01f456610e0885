//! Coordinators, voter changes, forced recoveries and join tokens.

use std::collections::BTreeSet;

use proto_types::{Epoch, LogIndex, LogTime, NodeId};

/// Coordinator metadata that Raft does not track. Rows of removed nodes are kept permanently, so
/// that IDs are never reused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRow {
    pub id: NodeId,
    /// The node name. Empty for a removed initial member.
    pub name: String,
    /// The gRPC address, as `host:port`. Empty for a removed initial member.
    pub address: String,
    /// Whether the node is still a member.
    pub state: NodeState,
    /// Log time at which the node entered this state.
    pub since: LogTime,
}

/// The membership state in a [`NodeRow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// The node may participate.
    Admitted,
    /// The node may never participate again.
    Removed,
}

/// A record of a forced recovery, which made one node the only voter after the quorum was
/// permanently lost.
///
/// It is kept permanently, to distinguish this fleet's history from any that the lost coordinators
/// might continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedRecoveryRow {
    /// Consecutive number, starting at 1.
    pub number: u64,
    /// The surviving node.
    pub node: NodeId,
    /// Log time of the recovery.
    pub at: LogTime,
    /// Log index of the recovery.
    pub index: LogIndex,
    /// The last index that the node knew to be committed. The recovery forcibly committed the
    /// entries after it.
    pub committed: LogIndex,
    /// The nodes that the recovery removed.
    pub removed: BTreeSet<NodeId>,
    /// The lowest node ID assigned after the recovery.
    pub ids_from: NodeId,
    /// The lowest epoch issued after the recovery.
    pub epochs_from: Epoch,
    /// Number of required bundles that had no copy after the recovery.
    pub lost_bundles: u64,
    /// Number of backups that required one of those bundles.
    pub lost_backups: u64,
}

/// A voter change in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChangeRow {
    /// The voters after the change.
    pub voters: BTreeSet<NodeId>,
    /// The node that the change removes from the fleet.
    pub remove: Option<NodeId>,
    /// Log index at which the change started.
    pub begun: LogIndex,
    /// Whether the change is locked: every required bundle is on a quorum of the new voters, so it
    /// can proceed to Raft. From then on, commits need both quorums.
    pub sealed: bool,
}

/// A one-time token with which a coordinator joins, identified by the SHA-256 hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The new node's name.
    pub name: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
    /// Log time at which the token expires.
    pub expires: LogTime,
    /// Set once the token is redeemed.
    pub redeemed: Option<JoinTokenRedemption>,
    /// The user who created it, or [`Self::NO_USER`]. Empty if that is not recorded.
    pub creator: String,
}

impl JoinToken {
    /// The creator of a token that a coordinator's host requested. No user can have this name.
    pub const NO_USER: &str = "-";

    /// Returns whether it is unused, and may have been created by `user`.
    pub fn ends_with(&self, user: &str) -> bool {
        self.redeemed.is_none() && [user, ""].contains(&self.creator.as_str())
    }
}

/// The node and key that redeemed a [`JoinToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinTokenRedemption {
    /// The assigned node ID.
    pub node: NodeId,
    /// SHA-256 of the public key that was certified.
    pub key: [u8; 32],
}
