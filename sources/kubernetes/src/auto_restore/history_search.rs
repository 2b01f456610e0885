//! Determines whether a monitored controller lost its objects, and which backup has them, when the
//! agent has no persisted state and must ask the coordinators.
//!
//! Backups show which one contains the controller's objects, and the previous agent's findings show
//! whether the objects were lost in a controller failure. Objects that may have been deleted on
//! purpose are reported, never restored automatically.

use std::ops::ControlFlow;
use std::sync::Arc;

use backup::history::{self, BackupItems, HistoryItemFilter, HistoryReader};
use backup::opened::OpenedBackup;
use backup::progress::NoProgress;
use backup::source::{AgentBackupAccess, GuardError};
use backup::store::{BackupInfo, StoreError};
use bundle::{Item, Manifest, ManifestForm, ManifestTotals};
use proto::env::Env;
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{FindingKind, Sequence};
use tokio::runtime::Handle;

use super::backup_coverage::CoverageTracker;
use super::health::{HOLD_MILLIS, STOPPED_MILLIS, UNWANTED_MILLIS};
use super::run::{AutoRestoreError, open};
use crate::finding_kinds::{
    CONTROLLER_EMPTY, CONTROLLER_MISSING, CONTROLLER_RESTORE_FAILED, CONTROLLER_STOPPED,
};

/// The finding kinds that record a controller's history. They stay open until the history has been
/// read.
pub(super) const HISTORY_FINDING_KINDS: [&FindingKind; 4] =
    [&CONTROLLER_EMPTY, &CONTROLLER_RESTORE_FAILED, &CONTROLLER_STOPPED, &CONTROLLER_MISSING];

/// The findings that the previous agent reported for a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PreviousFindings {
    /// The controller restarted without its objects.
    is_empty: bool,
    /// A restore of the objects did not complete.
    pub(super) is_unfinished: bool,
    /// When the controller last ran, in milliseconds since the Unix epoch.
    down_since_ms: Option<u64>,
}

impl PreviousFindings {
    pub(super) fn of(open: &[v1::Finding], label: &str) -> Self {
        let find = |kind: &FindingKind| {
            open.iter().find(|finding| finding.kind == kind.name && finding.subject == label)
        };
        let down = [&CONTROLLER_STOPPED, &CONTROLLER_MISSING].into_iter().filter_map(find);
        Self {
            is_empty: find(&CONTROLLER_EMPTY).is_some(),
            is_unfinished: find(&CONTROLLER_RESTORE_FAILED).is_some(),
            down_since_ms: down
                .filter_map(|finding| finding.since_ms.checked_sub(STOPPED_MILLIS))
                .min(),
        }
    }

    /// Returns whether objects that disappeared at `gone_ms` were lost in the controller's failure.
    fn lost_in_failure(self, gone_ms: u64) -> bool {
        let is_soon = |down_since_ms: u64| down_since_ms.saturating_sub(gone_ms) < UNWANTED_MILLIS;
        self.is_empty || self.is_unfinished || self.down_since_ms.is_some_and(is_soon)
    }
}

/// The result of searching the backup history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HistoryVerdict {
    /// There are no objects to restore.
    Nothing,
    /// The backup to restore from, and the number of objects in it.
    Wanted(Sequence, u64),
    /// This backup contains the objects, newer ones do not, and the cause is unknown.
    InDoubt(Sequence),
}

/// Searches complete backups from newest to oldest, mirroring the forward logic of
/// [`super::health::ControllerHealth`].
pub(super) struct ControllerHistorySearch {
    reported: PreviousFindings,
    now_ms: u64,
    /// Whether the controller keeps its state internally.
    has_internal_state: bool,
    /// The time since which backups contain none of the objects.
    gone_ms: Option<u64>,
    found: Option<(Sequence, u64)>,
    /// The period during which the object count equaled that of the backup found.
    span_ms: (u64, u64),
}

impl ControllerHistorySearch {
    pub(super) const fn new(
        reported: PreviousFindings,
        now_ms: u64,
        has_internal_state: bool,
    ) -> Self {
        let span_ms = (now_ms, now_ms);
        Self { reported, now_ms, has_internal_state, gone_ms: None, found: None, span_ms }
    }

    /// Returns whether objects that disappeared at `gone_ms` are no longer relevant.
    fn is_forgotten(&self, gone_ms: u64) -> bool {
        !self.reported.lost_in_failure(gone_ms)
            && self.now_ms.saturating_sub(gone_ms) >= HOLD_MILLIS
    }

    /// Processes the next older backup, given its object count.
    fn visit(&mut self, backup: Sequence, at_ms: u64, objects: u64) -> ControlFlow<()> {
        let known = self.found.map_or(0, |(_, objects)| objects);
        if objects < known {
            return ControlFlow::Break(());
        }
        if objects > known {
            (self.found, self.span_ms.1) = (Some((backup, objects)), self.span_ms.0);
        }
        self.span_ms.0 = at_ms;
        let is_over = if self.found.is_none() {
            self.gone_ms = Some(at_ms);
            self.is_forgotten(at_ms)
        } else {
            // A count is final once it lasted a minute while the controller ran. A shorter period
            // was a step in the failure.
            let until_ms = self.span_ms.1.min(self.reported.down_since_ms.unwrap_or(u64::MAX));
            // With internal state, any backup from before the failure is final.
            let was_running = self.reported.down_since_ms.is_some_and(|down_ms| at_ms < down_ms);
            until_ms.saturating_sub(at_ms) >= UNWANTED_MILLIS
                || self.has_internal_state && was_running
        };
        if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn verdict(&self) -> HistoryVerdict {
        match (self.found, self.gone_ms) {
            (None, _) => HistoryVerdict::Nothing,
            (Some((backup, _)), Some(gone_ms)) if !self.reported.lost_in_failure(gone_ms) => {
                HistoryVerdict::InDoubt(backup)
            }
            (Some((backup, objects)), _) => HistoryVerdict::Wanted(backup, objects),
        }
    }
}

/// Reads manifests backward from `newest` until the search ends. Like a restore, it runs on a
/// separate thread.
pub(super) async fn search_history(
    access: AgentBackupAccess,
    env: &Env,
    record: Arc<CoverageTracker>,
    newest: Sequence,
    mut search: ControllerHistorySearch,
) -> Result<HistoryVerdict, AutoRestoreError> {
    let (inner, runtime) = (env.clone(), Handle::current());
    let work = move || {
        runtime.block_on(async {
            let through = open(&access, newest, &inner).await?;
            read_back(&access, &through, &record, &mut search).await.map(|()| search.verdict())
        })
    };
    env.blocking("load a controller's history", work).await.map_err(GuardError::from)?
}

async fn read_back(
    access: &AgentBackupAccess,
    through: &OpenedBackup,
    record: &Arc<CoverageTracker>,
    search: &mut ControllerHistorySearch,
) -> Result<(), AutoRestoreError> {
    let reader = HistoryReader::with(through, Vec::new(), &access.heads);
    let of_it = record.clone();
    let wanted: HistoryItemFilter = Arc::new(move |item: &Item| of_it.is_relevant(item));
    let cluster_name = access.cluster_name.clone();
    let mut request = v1::ListPointsRequest { cluster_name, ..Default::default() };
    loop {
        let listing = access.client.call("listing backups", |channel| {
            let request = request.clone();
            async move { CatalogClient::new(channel).list_points(request).await }
        });
        let page = listing.await.map_err(StoreError::from)?;
        // Backups from an earlier key lineage cannot be decrypted here.
        let backups =
            page.points.into_iter().filter(|backup| backup.lineage == through.info().lineage);
        let backups = backups.map(|backup| BackupInfo::from_wire(through.info().fleet, backup));
        let backups = backups.collect::<Result<Vec<_>, _>>()?;
        let mut flow = ControlFlow::Continue(());
        let see = |BackupItems { info, items, source_statuses, .. }| {
            let items: Vec<Item> = items.iter().cloned().collect();
            let (sequence, key_bundle, totals) =
                (info.sequence, info.key_bundle, ManifestTotals::of(&items));
            let manifest = Manifest {
                sequence,
                key_bundle,
                form: ManifestForm::Full,
                totals,
                items,
                source_statuses,
                metadata: Default::default(),
                readings: Vec::new(),
            };
            if let Some(objects) = record.record_earlier(&manifest) {
                flow = search.visit(sequence, info.committed_ms.as_millis(), objects);
            }
            flow
        };
        history::walk(&reader, &backups, Some(&wanted), &NoProgress, see).await?;
        if flow.is_break() || page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    /// Runs a search and returns its result with the number of backups read. `backups` holds the age
    /// in seconds and the object count of each backup, oldest first, numbered from 1.
    fn recalled(reported: PreviousFindings, backups: &[(u64, u64)]) -> (HistoryVerdict, usize) {
        let mut search = ControllerHistorySearch::new(reported, NOW * 1000, false);
        let mut read = 0;
        let _ = backups.iter().enumerate().rev().try_for_each(|(at, (ago, objects))| {
            read += 1;
            search.visit(Sequence::new(at as u64 + 1), (NOW - ago) * 1000, *objects)
        });
        (search.verdict(), read)
    }

    #[test]
    fn kubernetes_export_from_before_the_failure_is_trusted() {
        let reported = PreviousFindings { down_since_ms: Some(500_000), ..Default::default() };
        for (at_ms, expected) in [(490_000, (2, 4)), (510_000, (1, 5))] {
            let mut search = ControllerHistorySearch::new(reported, NOW * 1000, true);
            if search.visit(Sequence::new(2), at_ms, 4).is_continue() {
                assert!(search.visit(Sequence::new(1), 0, 5).is_break());
            }
            let (backup, objects) = expected;
            assert_eq!(search.verdict(), HistoryVerdict::Wanted(Sequence::new(backup), objects));
        }
    }

    #[test]
    fn kubernetes_objects_are_restored_only_if_lost_with_controller() {
        let (silent, backup) = (PreviousFindings::default(), Sequence::new);
        let empty = PreviousFindings { is_empty: true, ..silent };
        let fell =
            |ago: u64| PreviousFindings { down_since_ms: Some((NOW - ago) * 1000), ..silent };
        let gone = [(9000, 4), (8000, 5), (3000, 0), (10, 0)];
        let long_gone = [(900_000, 5), (800_000, 0), (700_000, 0), (10, 0)];
        let one_by_one = [(9000, 500), (3002, 300), (3001, 7), (3000, 0)];
        for (reported, backups, expected) in [
            (empty, &gone[..], (HistoryVerdict::Wanted(backup(2), 5), 3)),
            (fell(3100), &gone, (HistoryVerdict::Wanted(backup(2), 5), 4)),
            (fell(2950), &gone, (HistoryVerdict::Wanted(backup(2), 5), 3)),
            // The controller ran without the objects for a minute, or there is no record.
            (fell(2940), &gone, (HistoryVerdict::InDoubt(backup(2)), 3)),
            (silent, &gone, (HistoryVerdict::InDoubt(backup(2)), 3)),
            (silent, &long_gone, (HistoryVerdict::Nothing, 2)),
            (empty, &long_gone, (HistoryVerdict::Wanted(backup(1), 5), 4)),
            (empty, &one_by_one, (HistoryVerdict::Wanted(backup(1), 500), 4)),
            // Some objects were deleted long before the failure, and some after it.
            (
                empty,
                &[(9000, 500), (5000, 300), (3000, 0)],
                (HistoryVerdict::Wanted(backup(2), 300), 2),
            ),
            (fell(5010), &[(9000, 500), (5000, 300)], (HistoryVerdict::Wanted(backup(1), 500), 2)),
            (empty, &[(20, 0)], (HistoryVerdict::Nothing, 1)),
        ] {
            assert_eq!(recalled(reported, backups).0, expected.0, "{reported:?} {backups:?}");
            assert!(recalled(reported, backups).1 <= expected.1, "{reported:?} {backups:?}");
        }
    }
}
