//! Protects the last good backup after a cluster has lost data.
//!
//! A finding holds the backups that it names for as long as it is open. Independently of any agent,
//! the item counts show when a cluster shrinks, so the largest recent backup is kept as well.

use crate::levels::PROTECTION_LEVEL;
use crate::model::{BackupRow, Cluster};
use crate::state::State;

/// How long the largest backup is kept after a cluster shrinks. Changing this, or the thresholds in
/// [`has_shrunk`], changes the results of `apply` and needs a new feature level.
const SHRINK_WINDOW_MS: u64 = 30 * 24 * 60 * 60 * 1000;

fn size(backup: &BackupRow) -> u64 {
    if backup.is_empty() { 0 } else { backup.items }
}

/// Whether everything is gone, or at least a tenth and three items.
fn has_shrunk(before: u64, now: u64) -> bool {
    now < before && (now == 0 || before - now >= before.div_ceil(10).max(3))
}

impl State {
    /// The largest recent backup, if the newest one is considerably smaller.
    pub(super) fn last_before_shrinking(&self, cluster: &Cluster) -> Option<&BackupRow> {
        if self.level < PROTECTION_LEVEL {
            return None;
        }
        let newest_first = || {
            self.backups(&cluster.id).rev().take_while(|backup| backup.sequence >= cluster.baseline)
        };
        let newest = newest_first().next()?;
        // Empty backups do not move the window, and neither does a pause before the newest one.
        let window_end = newest_first().skip(1).find(|backup| !backup.is_empty())?.committed;
        let recent = newest_first()
            .take_while(|backup| window_end.millis_since(backup.committed) <= SHRINK_WINDOW_MS);
        let largest = recent.reduce(|a, b| if size(b) > size(a) { b } else { a })?;
        has_shrunk(size(largest), size(newest)).then_some(largest)
    }
}
