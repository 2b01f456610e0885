//! Reads the events of a cluster's recent history that need no key: gaps in protection, failed
//! backups and drops in the number of items.

use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::tasks_client::TasksClient;
use proto_types::LogTime;
use proto_types::verdict::DEFAULT_RPO_MS;

use crate::backup::BackupView;
use crate::fleet::status::ClusterStatusView;
use crate::{Client, Result};

/// Maximum number of backups that are listed, and of recorded gaps that are requested.
const BACKUPS_MAX: usize = 10_000;
const RECORDED_GAPS_MAX: usize = 8;
/// A smaller drop in the number of items is routine.
const DROP_ITEMS_MIN: u64 = 5;
const DROP_PERCENT_MIN: u64 = 2;

/// The facts about a kept backup that a timeline needs.
#[derive(Debug, Clone, Copy)]
pub struct TimelineBackup {
    pub sequence: u64,
    pub committed_ms: u64,
    pub items: u64,
    /// The result of [`BackupView::condition`].
    pub condition: &'static str,
}

impl TimelineBackup {
    /// Extracts the facts.
    pub fn of(backup: &BackupView) -> Self {
        let BackupView { sequence, committed_ms, items, .. } = *backup;
        Self { sequence, committed_ms, items, condition: backup.condition() }
    }

    /// Returns whether nothing is known to be wrong with the backup.
    pub fn is_usable(&self) -> bool {
        matches!(self.condition, "complete" | "unchecked")
    }
}

/// The type of a [`TimelineEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimelineEventKind {
    /// A source had no complete backup for longer than the RPO.
    Gap { is_open: bool },
    /// Successive backups are not usable. `last` is the newest of them.
    Failure { backups: u64, last: u64, condition: &'static str },
    /// The next kept backup has `items` fewer items than the backup `before`.
    Deletion { before: u64, items: u64 },
}

/// An event, with its period in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelineEvent {
    pub kind: TimelineEventKind,
    pub start_ms: u64,
    pub end_ms: u64,
}

/// The result of [`Client::cluster_timeline`].
#[derive(Debug, Clone, Default)]
pub struct ClusterTimeline {
    /// The backups of the period and the one before it, oldest first.
    pub backups: Vec<TimelineBackup>,
    /// Whether the period has older backups, which were not listed.
    pub is_truncated: bool,
    /// The start and end of the gaps that the coordinators have recorded. They outlive pruning.
    recorded_gaps: Vec<(u64, u64)>,
}

impl ClusterStatusView {
    /// Returns the longest time without a complete backup that is not a gap in protection.
    pub fn gap_limit_ms(&self) -> u64 {
        self.cluster.rpo_ms().unwrap_or(DEFAULT_RPO_MS)
    }
}

impl ClusterTimeline {
    /// Returns the events, oldest first. `status` adds the gap that is still open.
    pub fn events(&self, status: &ClusterStatusView, now: LogTime) -> Vec<TimelineEvent> {
        let sources = status.cluster.protection.iter().flat_map(|it| &it.sources);
        let age_ms = sources.map(|source| source.age_ms).max();
        let last_good_ms = age_ms.map(|age_ms| now.as_millis().saturating_sub(age_ms));
        let open = last_good_ms.or(status.last_good_backup_ms()).map(|it| (it, now.as_millis()));
        self.events_with(open, status.gap_limit_ms())
    }

    fn events_with(&self, open: Option<(u64, u64)>, limit_ms: u64) -> Vec<TimelineEvent> {
        let mut gaps = self.recorded_gaps.clone();
        gaps.extend(open);
        // Pruning creates no gap, so only a run of backups with consecutive numbers can show one.
        for run in self.backups.chunk_by(|older, newer| older.sequence + 1 == newer.sequence) {
            let mut start_ms = run[0].committed_ms;
            for backup in run.iter().filter(|it| it.is_usable()).chain(run.last()) {
                gaps.push((start_ms, backup.committed_ms));
                start_ms = backup.committed_ms;
            }
        }
        gaps.retain(|(start_ms, end_ms)| end_ms.saturating_sub(*start_ms) > limit_ms);
        gaps.sort_unstable();
        let mut events: Vec<TimelineEvent> = Vec::new();
        for (start_ms, end_ms) in gaps {
            let kind = TimelineEventKind::Gap { is_open: open == Some((start_ms, end_ms)) };
            match events.last_mut() {
                // The start of the open gap is computed from an age, and so it is not exact.
                Some(last) if start_ms + limit_ms / 2 < last.end_ms => {
                    if end_ms >= last.end_ms {
                        (last.kind, last.end_ms) = (kind, end_ms);
                    }
                }
                _ => events.push(TimelineEvent { kind, start_ms, end_ms }),
            }
        }

        let runs = self.backups.chunk_by(|older, newer| older.condition == newer.condition);
        for run in runs.filter(|run| !run[0].is_usable()) {
            let TimelineBackup { sequence, committed_ms, condition, .. } = run[run.len() - 1];
            let kind =
                TimelineEventKind::Failure { backups: run.len() as u64, last: sequence, condition };
            events.push(TimelineEvent {
                kind,
                start_ms: run[0].committed_ms,
                end_ms: committed_ms,
            });
        }

        // A source that could not be read has not lost its items.
        let is_read = |backup: &&TimelineBackup| backup.is_usable() || backup.condition == "empty";
        let read = self.backups.iter().filter(is_read);
        for (older, newer) in read.clone().zip(read.skip(1)) {
            let items = older.items.saturating_sub(newer.items);
            if items >= DROP_ITEMS_MIN && items * 100 >= older.items * DROP_PERCENT_MIN {
                let kind = TimelineEventKind::Deletion { before: older.sequence, items };
                let at_ms = newer.committed_ms;
                events.push(TimelineEvent { kind, start_ms: at_ms, end_ms: at_ms });
            }
        }
        events.sort_by_key(|event| event.end_ms);
        events
    }
}

impl Client {
    /// Reads a cluster's history from `since` on. `limit_ms` is its
    /// [gap limit](ClusterStatusView::gap_limit_ms).
    #[proto::boxed]
    pub async fn cluster_timeline(
        &self,
        cluster: &str,
        since: LogTime,
        limit_ms: u64,
    ) -> Result<ClusterTimeline> {
        let ((backups, is_truncated), recorded_gaps) = futures::try_join!(
            self.timeline_backups(cluster, since),
            self.recorded_gaps(cluster, since, limit_ms)
        )?;
        Ok(ClusterTimeline { backups, is_truncated, recorded_gaps })
    }

    async fn timeline_backups(
        &self,
        cluster: &str,
        since: LogTime,
    ) -> Result<(Vec<TimelineBackup>, bool)> {
        let mut request =
            v1::ListPointsRequest { cluster_name: cluster.to_owned(), ..Default::default() };
        let mut backups: Vec<TimelineBackup> = Vec::new();
        let is_truncated = loop {
            let page =
                rpc!(self, "listing backups", CatalogClient::list_points, request.clone()).await?;
            let older = page.points.iter().position(|it| it.committed_ms < since.as_millis());
            let wanted = page.points.iter().take(older.map_or(usize::MAX, |index| index + 1));
            backups.extend(wanted.map(|backup| TimelineBackup::of(&BackupView::from(backup))));
            let is_complete = older.is_some() || page.next_page_token.is_empty();
            if is_complete || backups.len() >= BACKUPS_MAX {
                break !is_complete;
            }
            request.page_token = page.next_page_token;
        };
        backups.reverse();
        Ok((backups, is_truncated))
    }

    /// Returns the longest gap since a time, then the longest after that one, and so on.
    async fn recorded_gaps(
        &self,
        cluster: &str,
        since: LogTime,
        limit_ms: u64,
    ) -> Result<Vec<(u64, u64)>> {
        let (mut gaps, mut since_ms) = (Vec::new(), since.as_millis());
        while gaps.len() < RECORDED_GAPS_MAX {
            let cluster = cluster.to_owned();
            let request =
                v1::ListClusterHistoriesRequest { cluster, since_ms, ..Default::default() };
            let listed =
                rpc!(self, "reading the history", TasksClient::list_cluster_histories, request);
            let gap = listed.await?.clusters.into_iter().find_map(|history| history.longest_gap);
            let Some(gap) = gap.filter(|it| it.ended_ms > 0 && it.duration_ms > limit_ms) else {
                break;
            };
            gaps.push((gap.ended_ms.saturating_sub(gap.duration_ms), gap.ended_ms));
            since_ms = gap.ended_ms + 1;
        }
        Ok(gaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes the events of backups with these numbers, times, item counts and conditions.
    fn events(
        backups: &[(u64, u64, u64, &'static str)],
        recorded_gaps: &[(u64, u64)],
        open: Option<(u64, u64)>,
    ) -> String {
        let backups = backups.iter().map(|&(sequence, committed_ms, items, condition)| {
            TimelineBackup { sequence, committed_ms, items, condition }
        });
        let timeline = ClusterTimeline {
            backups: backups.collect(),
            is_truncated: false,
            recorded_gaps: recorded_gaps.to_vec(),
        };
        let describe = |event: TimelineEvent| {
            let name = match event.kind {
                TimelineEventKind::Gap { is_open: false } => "gap".to_owned(),
                TimelineEventKind::Gap { is_open: true } => "open".to_owned(),
                TimelineEventKind::Failure { backups, .. } => format!("{backups} failed"),
                TimelineEventKind::Deletion { before, items } => format!("{items} of @{before}"),
            };
            format!("{name} {}-{}", event.start_ms, event.end_ms)
        };
        timeline.events_with(open, 10).into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn pruning_is_not_a_gap_in_the_timeline() {
        let pruned = [(1, 0, 9, "complete"), (9, 50, 9, "complete")];
        assert_eq!(events(&pruned, &[], Some((50, 60))), "");
        assert_eq!(events(&pruned, &[(20, 40)], Some((50, 61))), "gap 20-40, open 50-61");
        let consecutive = [(1, 0, 9, "complete"), (2, 50, 9, "complete")];
        assert_eq!(events(&consecutive, &[], None), "gap 0-50");
        assert_eq!(events(&consecutive, &[(0, 50)], Some((49, 70))), "gap 0-50, open 49-70");
    }

    #[test]
    fn failed_backups_leave_a_gap_but_no_deletion() {
        let mut backups = vec![(1, 0, 90, "complete"), (2, 8, 0, "failed"), (3, 16, 0, "failed")];
        assert_eq!(events(&backups, &[], Some((0, 20))), "2 failed 8-16, open 0-20");
        backups.extend([(4, 24, 88, "complete"), (5, 25, 70, "complete")]);
        assert_eq!(events(&backups, &[], None), "2 failed 8-16, gap 0-24, 18 of @4 25-25");
    }
}
