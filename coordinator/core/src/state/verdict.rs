//! Supplies the state to [`proto_types::verdict`], which decides whether a cluster is protected.

use std::collections::BTreeSet;

use proto_types::verdict::{
    self, BackupFacts, ClusterFacts, Evaluation, FindingFacts, SourceFacts, SourceFreshness,
    StatusOnlyFacts,
};
use proto_types::{ClusterId, LogTime, Severity};

use super::State;
use crate::finding_kinds::CLOCK_JUMPED;
use crate::levels::MANAGEMENT_LEVEL;
use crate::model::{BackupGap, BackupRow, Cluster, Completeness, FindingScope, PrincipalId};

impl State {
    /// Returns the kinds of the critical findings of the fleet and its coordinators, sorted.
    pub fn critical_fleet_findings(&self) -> Vec<&str> {
        // The findings of clusters sort last.
        let findings =
            self.findings().take_while(|(key, _)| !matches!(key.scope, FindingScope::Cluster(_)));
        let critical = findings.filter(|(_, finding)| finding.severity == Severity::Critical);
        let mut kinds: BTreeSet<&str> = critical.map(|(key, _)| key.kind.as_str()).collect();
        // No age can be trusted while time is frozen, even before the finding is raised.
        kinds.extend(self.time_is_frozen().then_some(CLOCK_JUMPED.name));
        kinds.into_iter().collect()
    }

    /// Evaluates whether a cluster is protected.
    ///
    /// `fleet_findings` is [`State::critical_fleet_findings`] of a state that no cluster limit has
    /// filtered.
    pub fn evaluate_protection(
        &self,
        cluster: &Cluster,
        fleet_findings: &[&str],
        status_only: StatusOnlyFacts,
        now: LogTime,
    ) -> Evaluation {
        let (plan, coverage) = (self.protection_plan(cluster), self.backup_coverage(cluster));
        let sources = coverage.sources.iter().map(|(name, source)| SourceFacts {
            name,
            since: source.since,
            is_backed_up: source.is_backed_up,
            is_failing: source.is_failing,
        });
        let findings = self.findings_of(FindingScope::Cluster(cluster.id));
        let findings = findings.map(|(key, finding)| FindingFacts {
            kind: &key.kind,
            subject: &key.subject,
            severity: finding.severity,
            held: self.held_by(key, finding).into_iter().max(),
        });
        let agent = self.principal(&PrincipalId::Agent(cluster.id));
        let facts = ClusterFacts {
            name: &cluster.name,
            registered: cluster.registered,
            is_revoked: agent.is_some_and(|agent| agent.is_revoked()),
            awaits_agent: cluster.awaits_agent(),
            runs_tasks: self.level >= MANAGEMENT_LEVEL && !cluster.has_outdated_agent(),
            rpo_ms: plan.rpo_ms,
            sources: sources.collect(),
            findings: findings.collect(),
            fleet_findings,
            status_only,
            has_failed_drill: self.drills(&cluster.id).has_unresolved_failure(false, self.level),
            is_drill_overdue: plan
                .drill_interval_ms
                .is_some_and(|interval_ms| self.is_drill_overdue(cluster, interval_ms, now)),
        };
        let backups = self.backups(&cluster.id).rev().map(|backup| {
            let source_statuses = backup.source_statuses.iter();
            BackupFacts {
                sequence: backup.sequence,
                committed: backup.committed,
                is_empty: backup.is_empty(),
                sources: source_statuses
                    .map(|it| (&*it.source, it.state == Completeness::Complete))
                    .collect(),
            }
        });
        let is_damaged =
            |sequence| self.backup(&cluster.id, sequence).is_none_or(|it| self.is_damaged(it));
        verdict::evaluate(&facts, backups, is_damaged, now)
    }

    /// Returns the age of each source's last good backup, as the verdict sees it.
    pub fn source_freshness(&self, cluster: &Cluster, now: LogTime) -> Vec<SourceFreshness> {
        self.evaluate_protection(cluster, &[], StatusOnlyFacts::default(), now).sources
    }

    fn is_damaged(&self, backup: &BackupRow) -> bool {
        self.bundles_of(backup).any(|(_, row)| row.is_unreadable())
    }

    /// Returns the clusters that have a damaged or unreadable backup.
    pub fn clusters_with_damage(&self) -> BTreeSet<ClusterId> {
        let damaged = self.bundles().filter(|(_, row)| row.is_unreadable());
        damaged.map(|(_, row)| row.facts.cluster).collect()
    }

    /// Returns the longest time without a good backup that is open, or ended at or after `since`.
    /// `has_damage` is whether the cluster is one of [`State::clusters_with_damage`].
    pub fn longest_backup_gap(
        &self,
        cluster: &Cluster,
        has_damage: bool,
        since: LogTime,
        now: LogTime,
    ) -> Option<BackupGap> {
        let recorded = self.backup_coverage(cluster).longest_gap(since, now);
        let unusable = self.gaps_of_unusable_backups(cluster, has_damage, since);
        let open = self.source_freshness(cluster, now).into_iter();
        let open =
            open.map(|it| BackupGap { source: it.source, duration_ms: it.age_ms, ended: None });
        recorded.into_iter().chain(unusable).chain(open).max_by_key(|gap| gap.duration_ms)
    }

    /// Returns the gaps that runs of damaged or empty backups leave. A gap includes the good backup
    /// at either end only if nothing was pruned in between, because pruning creates no gap.
    fn gaps_of_unusable_backups(
        &self,
        cluster: &Cluster,
        has_damage: bool,
        since: LogTime,
    ) -> Vec<BackupGap> {
        let (mut gaps, mut newer, mut run_end) = (Vec::new(), None::<&BackupRow>, None);
        for backup in self.backups(&cluster.id).rev() {
            let child = newer.replace(backup).filter(|newer| newer.parent == backup.sequence);
            let end = if backup.is_empty() || (has_damage && self.is_damaged(backup)) {
                Some(*run_end.get_or_insert(child.unwrap_or(backup).committed))
            } else {
                run_end.take().filter(|_| child.is_some())
            };
            if let Some(end) = end.filter(|end| *end >= since) {
                let source =
                    backup.source_statuses.first().map(|it| it.source.clone()).unwrap_or_default();
                let duration_ms = end.millis_since(backup.committed);
                gaps.push(BackupGap { source, duration_ms, ended: Some(end) });
            } else if backup.committed < since {
                break;
            }
        }
        gaps
    }
}
