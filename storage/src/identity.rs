//! The fleet and node IDs that tie a data directory to one coordinator, and the recovery advice in
//! errors about damaged files.

use std::fmt;

use proto_types::{FleetId, NodeId};

/// The fleet and node that own a data directory. Every log segment and snapshot in it is checked
/// against this identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDirIdentity {
    /// The fleet's ID.
    pub fleet: FleetId,
    /// The coordinator's node ID, which is never reused.
    pub node: NodeId,
}

impl fmt::Display for DataDirIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of fleet {}", self.node, self.fleet)
    }
}

/// The remedy included in every message about damaged durable state. A node that has lost a vote or
/// an acknowledged entry must never return under its old ID.
pub(crate) const REJOIN: &str = "remove this coordinator from the fleet, then rejoin as a new \
    coordinator, with a new ID and an empty data \
     directory; you can keep its bundles for `export`";
