//! Evaluates whether a cluster met its RPO during a period.

use proto::v1;
use proto_types::LogTime;
use serde::Serialize;

use crate::datetime::format_millis;

/// Whether a cluster met its RPO, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RpoResult {
    Missed,
    /// A source has no complete backup, but was added less than one RPO ago.
    NoBackup,
    NoRpo,
    /// The RPO was met as far back as the records go, which is not the whole period.
    MetSince,
    Met,
}

/// A cluster's current RPO, applied to the whole period.
#[derive(Debug, Serialize)]
pub struct RpoReport {
    pub result: RpoResult,
    pub rpo_ms: Option<u64>,
    /// The start of the records, if that is later than the start of the period.
    pub known_since: Option<String>,
    pub longest_gap: Option<BackupGapView>,
}

/// A time during which a source had no new complete backup.
#[derive(Debug, Serialize)]
pub struct BackupGapView {
    /// `None` if the cluster has no backup.
    pub source: Option<String>,
    pub duration_ms: u64,
    /// `None` if the gap is still open.
    pub ended: Option<String>,
}

/// Returns whether the cluster, or one of its sources, has no complete backup.
fn lacks_complete_backup(cluster: &v1::Cluster) -> bool {
    let mut sources = cluster.protection.iter().flat_map(|protection| &protection.sources);
    cluster.head_sequence == 0 || sources.any(|source| source.last_complete_ms == 0)
}

impl RpoReport {
    pub(super) fn new(cluster: &v1::Cluster, history: &v1::ClusterHistory, since: LogTime) -> Self {
        let rpo_ms = cluster.protection.as_ref().map(|it| it.rpo_ms).filter(|ms| *ms > 0);
        let known_since_ms = history.known_since_ms.max(cluster.registered_ms);
        let known_since =
            (known_since_ms > since.as_millis()).then(|| format_millis(known_since_ms));
        // Older coordinators count emptied and damaged backups in the history, but the ages of the
        // sources always come from the verdict.
        let sources = cluster.protection.iter().flat_map(|protection| &protection.sources);
        let open = sources.filter(|source| source.rpo_missed).map(|source| v1::BackupGap {
            source: source.source.clone(),
            duration_ms: source.age_ms,
            ended_ms: 0,
        });
        let gap =
            history.longest_gap.clone().into_iter().chain(open).max_by_key(|it| it.duration_ms);
        let gap = gap.as_ref();
        let result = match (rpo_ms, gap) {
            (None, _) => RpoResult::NoRpo,
            (Some(rpo_ms), Some(gap)) if gap.duration_ms > rpo_ms => RpoResult::Missed,
            _ if gap.is_none() || lacks_complete_backup(cluster) => RpoResult::NoBackup,
            _ if known_since.is_some() => RpoResult::MetSince,
            _ => RpoResult::Met,
        };
        let longest_gap = gap.map(|gap| BackupGapView {
            source: Some(gap.source.clone()).filter(|source| !source.is_empty()),
            duration_ms: gap.duration_ms,
            ended: (gap.ended_ms > 0).then(|| format_millis(gap.ended_ms)),
        });
        Self { result, rpo_ms, known_since, longest_gap }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_claims_no_more_than_the_records_show() {
        // The period starts at 100.
        for (rpo_ms, duration_ms, registered_ms, known_since_ms, last_complete_ms, expected) in [
            (0, 50, 1, 0, 200, RpoResult::NoRpo),
            (10, 10, 1, 100, 200, RpoResult::Met),
            (10, 11, 1, 0, 200, RpoResult::Missed),
            (10, 10, 101, 0, 200, RpoResult::MetSince),
            (10, 10, 1, 101, 200, RpoResult::MetSince),
            (10, 11, 1, 101, 200, RpoResult::Missed),
            (10, 10, 1, 0, 0, RpoResult::NoBackup),
            (10, 11, 1, 0, 0, RpoResult::Missed),
        ] {
            let sources = vec![v1::SourceFreshness { last_complete_ms, ..Default::default() }];
            let protection = Some(v1::ClusterProtection { rpo_ms, sources, ..Default::default() });
            let cluster =
                v1::Cluster { head_sequence: 1, registered_ms, protection, ..Default::default() };
            let longest_gap = Some(v1::BackupGap { duration_ms, ..Default::default() });
            let history = v1::ClusterHistory { longest_gap, known_since_ms, ..Default::default() };
            let report = RpoReport::new(&cluster, &history, LogTime::from_millis(100));
            assert_eq!(report.result, expected, "{cluster:?} {history:?}");
        }
    }
}
