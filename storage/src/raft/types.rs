//! The openraft type configuration. Commands and outcomes are opaque bytes that coordinator-core
//! interprets. `raft::codec` defines the disk and wire encoding.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An encoded command in a log entry. The encoding includes its own version.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Command(Bytes);

impl Command {
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }
    pub const fn bytes(&self) -> &Bytes {
        &self.0
    }
    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

/// The encoded outcome of a command.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outcome(Bytes);

impl Outcome {
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }
    pub const fn bytes(&self) -> &Bytes {
        &self.0
    }
    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

// openraft includes commands in its traces, so print only the length, never the content.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.0.len())
    }
}
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outcome of {} bytes", self.0.len())
    }
}
impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A coordinator's entry in the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Member {
    /// The coordinator's name, as in its certificate.
    pub name: String,
    /// The `host:port` address that peers connect to.
    pub address: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.address)
    }
}

openraft::declare_raft_types!(
    /// The openraft type configuration for coordinators.
    pub TypeConfig:
        D = Command,
        R = Outcome,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_adv::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = crate::raft::runtime::RaftRuntime,
);

/// A log entry.
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// The payload of a log entry.
pub type EntryPayload = openraft::alias::EntryPayloadOf<TypeConfig>;
/// A log index and the leader that wrote the entry.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A leader's term and node ID.
pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
/// A Raft vote.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, Member>;
/// A membership and the ID of the log entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// Snapshot metadata: the last log ID and membership that it covers.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// Builds a log ID from a term, node ID and index.
pub fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: node }, index }
}
