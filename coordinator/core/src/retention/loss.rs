//! Protects the last good backup after a cluster has lost data.
//!
//! A finding holds the backups that it names for as long as it is open. Independently of any agent,
//! the item counts show when a cluster shrinks, so the largest recent backup is kept as well.

use proto_types::{BackupId, count};

use crate::command::{FindingHandle, RaiseFinding};
use crate::finding_kinds::CLUSTER_MASS_DELETION;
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

/// Whether everything is gone, or more than half and at least five items.
fn is_mass_deletion(before: u64, now: u64) -> bool {
    now < before && (now == 0 || before - now > now.max(4))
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

    /// The finding to raise when a cluster has lost most of its items and its agent is too old to
    /// detect that reliably, together with the first backup that shows the loss.
    pub fn mass_deletion(&self, cluster: &Cluster) -> Option<(RaiseFinding, &BackupRow)> {
        if cluster.agent_detects_loss() {
            return None;
        }
        let (largest, newest) =
            (self.last_before_shrinking(cluster)?, self.newest_backup(&cluster.id)?);
        let is_loss = |backup: &&BackupRow| is_mass_deletion(size(largest), size(backup));
        let newest_first = || self.backups(&cluster.id).rev();
        let first_loss = newest_first().take_while(is_loss).last()?;
        let last_good = newest_first().find(|backup| !is_loss(backup))?;
        let is_held = |backup: &BackupRow| {
            self.finding_holds(&cluster.id).any(|(sequence, ..)| sequence == backup.sequence)
        };
        let topic = FindingHandle::of_cluster(&CLUSTER_MASS_DELETION, cluster.id);
        if topic.open_finding(self).is_some() || (is_held(largest) && is_held(last_good)) {
            return None;
        }
        let message = format!(
            "the newest backup has {}, but {} had {}; that backup is held",
            count(size(newest), "item"),
            BackupId::new(&cluster.name, largest.sequence),
            size(largest),
        );
        let mut held = vec![largest.sequence, last_good.sequence];
        held.dedup();
        Some((topic.raise(message).holding(held), first_loss))
    }
}
