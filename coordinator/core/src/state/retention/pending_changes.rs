//! Lists pending changes and computes when each may be executed. A pending change is a destructive
//! operation, such as deleting a cluster, that awaits a second admin's approval or a delay.

use proto_types::{LogIndex, LogTime};

use crate::model::{ChangeDelay, PendingChange, PendingChangeRow};
use crate::state::State;

impl State {
    /// Returns the pending changes, ordered by ID.
    pub fn pending_changes(&self) -> impl Iterator<Item = (LogIndex, &PendingChangeRow)> {
        self.pending_changes.iter().map(|(change_id, row)| (*change_id, row.as_ref()))
    }

    /// Returns the delay setting for pending changes.
    pub const fn change_delay(&self) -> ChangeDelay {
        self.change_delay
    }

    /// Returns the time at which a change will be executed, or `None` while it needs approval.
    ///
    /// A retention change needs no approval once its requester has been the only admin for one full
    /// delay. Its own delay starts then.
    pub fn due(&self, row: &PendingChangeRow, now: LogTime) -> Option<LogTime> {
        if row.approved_by.is_some() {
            return Some(row.due);
        }
        let alone = row
            .what
            .affects_retention()
            .then(|| self.sole_admin_since(&row.requested_by, now))??;
        let waits_ms = if alone == LogTime::ZERO { 0 } else { 2 * self.change_delay.delay_ms };
        Some(row.due.max(alone.plus_millis(waits_ms)))
    }

    /// Returns the changes that the leader should execute now.
    pub fn changes_due(&self, now: LogTime) -> Vec<LogIndex> {
        if self.time_is_frozen() {
            return Vec::new();
        }
        let is_held = |row: &PendingChangeRow| match &row.what {
            PendingChange::DeleteCluster { cluster } => self.has_holds(cluster, now),
            _ => false,
        };
        let due = self
            .pending_changes
            .iter()
            .filter(|(_, row)| self.due(row, now).is_some_and(|due| due <= now));
        let due = due.filter(|(_, row)| !is_held(row));
        due.map(|(change_id, _)| *change_id).collect()
    }
}
