//! Commands for the replicated state machine.
//!
//! Each command carries all of its inputs: the proposer generates IDs and nonces, and the leader
//! sets the time. The coordinator's service layer authorizes a command before it is proposed.
//!
//! The `table` module declares every command. The other modules define the payloads, by subject.

mod access;
mod audit;
mod bundles;
mod clusters;
mod commit;
mod enrollment;
mod finding_handle;
mod findings;
mod fleet;
mod keys;
mod leases;
mod members;
mod notifications;
mod pending_changes;
mod retention;
mod snapshots;
mod sso;
mod table;
mod tasks;

use proto_types::{LogIndex, LogTime, SessionId};

use crate::model::{AuditSender, Voters};

pub use access::*;
pub use audit::*;
pub use bundles::*;
pub use clusters::*;
pub use commit::*;
pub use enrollment::*;
pub use finding_handle::*;
pub use findings::*;
pub use fleet::*;
pub use keys::*;
pub use leases::*;
pub use members::*;
pub use notifications::*;
pub use pending_changes::*;
pub use retention::*;
pub use snapshots::*;
pub use sso::*;
pub use table::Command;
pub(crate) use table::with_wire_commands;
pub use tasks::*;

/// The payload of one Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The client session and the request's number within it, starting at 1. `None` for the
    /// coordinators' own commands.
    ///
    /// A duplicate request returns the cached outcome without running again, unless that outcome
    /// was a retryable rejection.
    pub session: Option<(SessionId, u64)>,
    /// A hash of the client's request, which tells a retry from another request with the same
    /// number. Zero if it is unknown.
    pub digest: u64,
    /// The leader's time. Log time becomes the later of this value and its current value.
    pub time: LogTime,
    /// The sender, for the audit log, as set by the authenticating coordinator. `None` in entries
    /// that predate the audit log, which are not audited.
    pub sender: Option<AuditSender>,
    pub command: Command,
}

/// Raft metadata for a log entry. It is identical on every node.
#[derive(Debug, Clone, Copy)]
pub struct LogContext<'a> {
    /// The entry's log index.
    pub index: LogIndex,
    /// The voters as of this index.
    pub voters: &'a Voters,
}

impl Command {
    /// Returns whether the command requires its feature level to be active.
    ///
    /// The exceptions are raising the level, and forced recovery, which no leader proposes and
    /// which is read only by the node that wrote it.
    pub const fn requires_active_level(&self) -> bool {
        !matches!(self, Self::RaiseLevel(_) | Self::RecoverByForce(_))
    }
}
