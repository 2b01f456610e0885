//! Records the latest and the latest successful scheduled snapshot, so that a new leader can resume
//! the schedule. Also decides which pruned objects stay in the bucket for a snapshot.

use proto_types::{BundleId, ClusterId, LogIndex};

use crate::apply::ApplyContext;
use crate::command::RecordSnapshot;
use crate::fleet;
use crate::limits::{SNAPSHOT_NAME_BYTES_MAX, SNAPSHOT_PROBLEM_BYTES_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Refusal};
use crate::rows::{BundleHome, ManualSnapshot, ObjectRow, PrunedObject, SnapshotRow};
use crate::state::State;

/// A manual snapshot that is this much newer than the last scheduled one replaces it: 30 days.
const SCHEDULE_ABANDONED_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// Records the result of a scheduled snapshot. A result older than the last recorded one is
/// ignored.
pub(crate) fn record(
    state: &mut State,
    context: &ApplyContext<'_>,
    command: &RecordSnapshot,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let row = &command.snapshot;
    let is_text = |text: &str, max: usize| text.len() <= max && !text.chars().any(char::is_control);
    let valid = is_text(&row.name, SNAPSHOT_NAME_BYTES_MAX)
        && is_text(&row.problem, SNAPSHOT_PROBLEM_BYTES_MAX)
        && row.problem.is_empty() == row.sha256.is_some();
    if !valid {
        return Err(Refusal::InvalidField { field: Field::Snapshot });
    }
    // A retry may replace a failed result for the same scheduled time.
    let is_new = |last: &Option<SnapshotRow>| {
        last.as_ref().is_none_or(|l| l.due < row.due || (l.due == row.due && !l.is_good()))
    };
    let row = SnapshotRow { ended: context.now, ..row.clone() };
    let recorded = is_new(&state.last_snapshot);
    if recorded {
        if row.is_good() {
            state.manual_snapshot.take_if(|manual| manual.index <= row.index);
            state.last_good_snapshot = Some(row.clone());
        }
        state.last_snapshot = Some(row);
    }
    Ok(Outcome::SnapshotRecorded { recorded })
}

/// Records that a user saved a snapshot of the state at `index`.
pub(crate) fn record_manual(
    state: &mut State,
    context: &ApplyContext<'_>,
    index: LogIndex,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let recorded = state.manual_snapshot.is_none_or(|last| last.index < index);
    if recorded {
        state.manual_snapshot = Some(ManualSnapshot { index, saved: context.now });
    }
    Ok(Outcome::SnapshotRecorded { recorded })
}

impl State {
    /// The log indexes of the last good scheduled snapshot, and of a newer manual one.
    fn protected_snapshots(&self) -> impl Iterator<Item = LogIndex> {
        let manual = self.manual_snapshot;
        let scheduled = self.last_good_snapshot().filter(|row| {
            manual.is_none_or(|manual| manual.saved.millis_since(row.ended) < SCHEDULE_ABANDONED_MS)
        });
        scheduled.map(|row| row.index).into_iter().chain(manual.map(|manual| manual.index))
    }

    /// Whether the object was written before a protected snapshot and pruned after it.
    pub(crate) fn is_kept_for_snapshot(&self, generation: LogIndex, row: &ObjectRow) -> bool {
        let Some(pruned) = row.pruned else { return false };
        self.home.to == BundleHome::Bucket
            && self.protected_snapshots().any(|index| (generation..pruned.index).contains(&index))
    }

    /// Objects of pruned backups that stay in the bucket because a snapshot needs them.
    pub fn objects_kept_for_snapshots(&self) -> impl Iterator<Item = &ObjectRow> {
        let kept = self.objects.iter().filter(|(key, row)| self.is_kept_for_snapshot(key.0, row));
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
}
