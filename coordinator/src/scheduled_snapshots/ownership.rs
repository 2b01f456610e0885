//! Decides which of the snapshots in a directory or bucket belong to a fleet, and which of those
//! it may prune. File names do not identify the fleet, so the decision rests on each file's header.

use std::ops::Range;

use coordinator_core::State;
use proto_types::{FleetId, LogTime};

use crate::state::generation;
use coordinator_snapshot::SnapshotHeader;

/// Identifies a fleet across snapshot restores, which keep its ID and creation time.
///
/// The ID is not enough: coordinators that restart with their configs and empty disks initialize a
/// new fleet with the same ID.
#[derive(Debug, Clone, Copy)]
pub(super) struct FleetIdentity {
    id: FleetId,
    created_ms: u64,
}

impl FleetIdentity {
    /// Returns the identity of the fleet that has this state.
    pub(super) fn of(state: &State) -> Option<Self> {
        let fleet = state.fleet()?;
        // A creation time in the future comes from a wrong clock, and proves nothing.
        let created = Some(fleet.created).filter(|created| *created <= state.log_time());
        Some(Self { id: fleet.id, created_ms: created.map_or(0, LogTime::as_millis) })
    }

    /// Returns the identity of a fleet whose creation time is unknown.
    pub(super) const fn with_id(id: FleetId) -> Self {
        Self { id, created_ms: 0 }
    }

    pub(super) fn owns(&self, snapshot: &SnapshotHeader) -> bool {
        snapshot.fleet == self.id && snapshot.log_time_ms >= self.created_ms
    }
}

/// The snapshots that a fleet may prune: its own, unless they have data that its state lacks.
#[derive(Debug, Clone)]
pub(super) struct PruningScope {
    fleet: FleetIdentity,
    /// Log time at which the current Raft log began.
    log_began_ms: u64,
    /// Log index of the last good snapshot.
    index: u64,
    /// The log times that a snapshot restore skipped, until a user has reviewed the restore.
    skipped_ms: Range<u64>,
}

impl PruningScope {
    /// Returns `None` if the fleet has no good snapshot.
    pub(super) fn of(state: &State) -> Option<Self> {
        let millis = |time: Option<LogTime>| time.map_or(0, LogTime::as_millis);
        Some(Self {
            fleet: FleetIdentity::of(state)?,
            log_began_ms: generation::log_began(state).map_or(u64::MAX, LogTime::as_millis),
            index: state.last_good_snapshot()?.index.get(),
            skipped_ms: millis(state.restored_snapshot_time()) + 1..millis(state.restored_at()),
        })
    }

    pub(super) fn contains(&self, snapshot: &SnapshotHeader) -> bool {
        // A snapshot is ahead of the log if the coordinators' disks were rolled back.
        let is_ahead = snapshot.log_time_ms >= self.log_began_ms && snapshot.index > self.index;
        self.fleet.owns(snapshot) && !is_ahead && !self.skipped_ms.contains(&snapshot.log_time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_superseded_snapshots_may_be_pruned() {
        let (ours, other) = (FleetId::from_bytes([1; 16]), FleetId::from_bytes([2; 16]));
        // Created at 100, and restored at 500 from the snapshot of time 300.
        let scope = PruningScope {
            fleet: FleetIdentity { id: ours, created_ms: 100 },
            log_began_ms: 500,
            index: 40,
            skipped_ms: 301..500,
        };
        for (what, fleet, log_time_ms, index, expected) in [
            ("another fleet's", other, 600, 30, false),
            ("of a lost fleet with the same ID", ours, 99, 30, false),
            ("from before the restore", ours, 200, 9000, true),
            ("the restored one", ours, 300, 9100, true),
            ("newer than the restored one", ours, 400, 9200, false),
            ("from after the restore", ours, 600, 30, true),
            ("ahead of the log", ours, 600, 41, false),
        ] {
            let (fleet_name, includes_bundles) = ("home".into(), false);
            let header = SnapshotHeader { fleet, fleet_name, index, log_time_ms, includes_bundles };
            assert_eq!(scope.contains(&header), expected, "{what}");
        }
    }
}
