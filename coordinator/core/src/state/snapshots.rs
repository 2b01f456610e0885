//! Queries on coordinator snapshots (backups of the coordinators' own state): the latest ones, the
//! pruned bucket objects that they still need, and the progress and result of restoring one.

use std::collections::BTreeSet;

use proto_types::{BundleId, ClusterId, LogIndex, LogTime};

use super::State;
use crate::finding_kinds::RESTORED;
use crate::model::{
    BundleLocation, FindingScope, FormerRecoveryKeyRow, ObjectRow, PrunedObject,
    SnapshotRestoreRow, SnapshotRow,
};

/// A manual snapshot that is this much newer than the last scheduled one replaces it: 30 days.
const SCHEDULE_ABANDONED_MS: u64 = 30 * 24 * 60 * 60 * 1000;

impl State {
    /// The log index of the last good scheduled snapshot, unless the schedule was abandoned.
    pub(crate) fn protected_scheduled_snapshot(&self) -> Option<LogIndex> {
        let manual = self.manual_snapshot;
        let scheduled = self.last_good_snapshot().filter(|row| {
            manual.is_none_or(|manual| manual.saved.millis_since(row.ended) < SCHEDULE_ABANDONED_MS)
        });
        scheduled.map(|row| row.index)
    }

    /// The log indexes of the last good scheduled snapshot, and of a newer manual one.
    fn protected_snapshots(&self) -> impl Iterator<Item = LogIndex> {
        let manual = self.manual_snapshot.map(|manual| manual.index);
        self.protected_scheduled_snapshot().into_iter().chain(manual)
    }

    /// Whether a snapshot of this fleet is known to exist.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.last_good_snapshot.is_some()
            || self.manual_snapshot.is_some()
            || self.fleet().is_some_and(|fleet| fleet.generation > 0)
    }

    /// Whether no stored backup needs this previous recovery key, but the newest snapshot may. With
    /// a schedule, a manual snapshot does not count, because `snapshot fetch` does not find it.
    pub fn snapshot_needs_key(&self, key: &FormerRecoveryKeyRow, has_schedule: bool) -> bool {
        let is_scheduled = has_schedule && self.last_good_snapshot.is_some();
        let manual = self.manual_snapshot.filter(|_| !is_scheduled);
        let is_newest_older = |finished| manual.is_none_or(|manual| manual.index < finished);
        self.has_snapshot() && key.awaits_snapshot.is_some_and(is_newest_older)
    }

    /// Whether the object has replaced wrapped keys that are kept, or was written before a protected
    /// snapshot and pruned after it.
    pub(crate) fn is_kept_for_snapshot(&self, key: &(LogIndex, BundleId), row: &ObjectRow) -> bool {
        let (generation, bundle) = *key;
        if self.keys.replaced.contains_key(&bundle) {
            return true;
        }
        let Some(pruned) = row.pruned else { return false };
        // The objects of earlier generations precede every entry of this log.
        let written = LogIndex::new(generation.get().saturating_sub(self.location.name_base));
        self.location.to == BundleLocation::Bucket
            && self.protected_snapshots().any(|index| (written..pruned.index).contains(&index))
    }

    /// Objects of pruned backups and replaced keys that stay in the bucket because a snapshot needs them.
    pub fn objects_kept_for_snapshots(&self) -> impl Iterator<Item = &ObjectRow> {
        let kept = self.objects.iter().filter(|(key, row)| self.is_kept_for_snapshot(key, row));
        kept.map(|(_, row)| row)
    }

    /// A cluster's pruned objects that have not been deleted yet.
    pub(crate) fn pruned_objects_of(
        &self,
        cluster: &ClusterId,
    ) -> Vec<((LogIndex, BundleId), PrunedObject)> {
        let pruned = self.objects.iter().filter_map(|(key, row)| Some((*key, row.pruned?)));
        pruned.filter(|(_, pruned)| pruned.cluster == *cluster).collect()
    }

    /// Returns the latest scheduled snapshot, whether or not it succeeded.
    pub fn last_snapshot(&self) -> Option<&SnapshotRow> {
        self.last_snapshot.as_ref()
    }

    /// Returns the latest scheduled snapshot that was read back and verified.
    pub fn last_good_snapshot(&self) -> Option<&SnapshotRow> {
        self.last_good_snapshot.as_ref()
    }

    /// Returns the snapshot restore in progress.
    pub fn restore(&self) -> Option<&SnapshotRestoreRow> {
        self.restore.as_ref()
    }

    /// Returns the time of the last snapshot restore while its finding is open. Older data reflects
    /// the time of the snapshot.
    pub fn restored_at(&self) -> Option<LogTime> {
        let findings =
            self.findings_of(FindingScope::Fleet).filter(|(key, _)| key.kind == RESTORED.name);
        findings.map(|(_, finding)| finding.since).max()
    }

    /// Returns the log time of the snapshot that was restored last, while its finding is open. Only
    /// the finding's stored text, which never changes, records it.
    pub fn restored_snapshot_time(&self) -> Option<LogTime> {
        let findings =
            self.findings_of(FindingScope::Fleet).filter(|(key, _)| key.kind == RESTORED.name);
        let (_, finding) = findings.max_by_key(|(_, finding)| finding.since)?;
        let (millis, _) = finding.message.split_once("log time ")?.1.split_once(" ms")?;
        millis.parse().ok().map(LogTime::from_millis)
    }

    /// Returns the bundles that backups need and that have no known copy.
    pub fn absent_bundles(&self) -> BTreeSet<proto_types::BundleId> {
        self.bundles.iter().filter(|(_, row)| row.has_no_copy()).map(|(id, _)| *id).collect()
    }

    /// Counts a backup's bundles that are lost or unreadable. The backup can be restored only if this
    /// is zero.
    pub fn absent_of(&self, backup: &crate::BackupRow) -> u64 {
        self.bundles_of(backup).filter(|(_, row)| row.is_unreadable()).count() as u64
    }
}
