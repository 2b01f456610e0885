//! Queries on a cluster's schedules, RPO and drills: what its policies require, and whether it is met.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use proto_types::verdict::DEFAULT_RPO_MS;
use proto_types::{ClusterId, LogTime};

use super::State;
use crate::model::{
    AgentSchedules, BackupCoverage, Cluster, Completeness, CronSchedule, DrillHistory, Labels,
    ProtectionSettings, RetentionPolicyDefinition, SourceCoverage,
};

/// The shortest time that a drill may be late before it is overdue.
const DRILL_GRACE_MS_MIN: u64 = 3_600_000;
static NO_DRILLS: DrillHistory = DrillHistory(Vec::new());

/// The sum of a cluster's policies: all their schedules, and the shortest RPO and drill interval.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProtectionPlan<'a> {
    /// The policies with such a setting, each with whether it applies only through a pending change.
    pub policies: Vec<(&'a RetentionPolicyDefinition, bool)>,
    pub schedules: BTreeSet<CronSchedule>,
    pub rpo_ms: Option<u64>,
    pub drill_interval_ms: Option<u64>,
}

impl State {
    /// Returns the plan of a cluster. Pending policies and labels already count, because they can
    /// only add to it.
    pub fn protection_plan<'a>(&'a self, cluster: &'a Cluster) -> ProtectionPlan<'a> {
        let mut plan = ProtectionPlan::default();
        let shortest = |known: Option<u64>, seconds: u64| {
            known.into_iter().chain((seconds > 0).then_some(seconds * 1000)).min()
        };
        let combinations = self
            .all_policies()
            .flat_map(|policies| self.all_labels(cluster).map(move |labels| (policies, labels)));
        for (position, (policies, labels)) in combinations.enumerate() {
            let Some(policies) = policies else { continue };
            for policy in policies.matching(labels).filter(|it| !it.protection.is_empty()) {
                let settings = &policy.protection;
                if !settings.schedule.is_empty() {
                    let (pattern, zone) = (settings.schedule.clone(), policies.zone.name());
                    plan.schedules.insert(CronSchedule { pattern, time_zone: zone.to_owned() });
                }
                plan.rpo_ms = shortest(plan.rpo_ms, settings.rpo_seconds);
                plan.drill_interval_ms = shortest(plan.drill_interval_ms, settings.drill_seconds);
                let is_listed = plan.policies.iter().any(|(other, _)| {
                    other.name == policy.name && other.protection.has_same_values(settings)
                });
                if !is_listed {
                    plan.policies.push((policy, position > 0));
                }
            }
        }
        plan
    }

    /// Returns the setting that would be weaker if a cluster had `labels`, under the active or the
    /// pending policies.
    pub fn weakened_by_labels(&self, labels: &Labels, cluster: &Cluster) -> Option<&'static str> {
        if self.labels_keep_less(labels, cluster) {
            return Some("retention");
        }
        self.all_policies().flatten().find_map(|policies| {
            let of = |labels| policies.matching(labels).map(|policy| &policy.protection);
            let is_longer = |seconds: fn(&ProtectionSettings) -> u64, unset: u64| {
                let shortest = |labels| of(labels).map(seconds).filter(|it| *it > 0).min();
                shortest(labels).unwrap_or(unset) > shortest(&cluster.labels).unwrap_or(unset)
            };
            let loses_schedule = of(&cluster.labels).any(|old| {
                !old.schedule.is_empty() && of(labels).all(|new| new.schedule != old.schedule)
            });
            let settings = [
                (loses_schedule, "schedule"),
                (is_longer(|it| it.rpo_seconds, DEFAULT_RPO_MS / 1000), "RPO"),
                (is_longer(|it| it.drill_seconds, u64::MAX), "drills"),
            ];
            settings.into_iter().find_map(|(is_weaker, name)| is_weaker.then_some(name))
        })
    }

    /// Returns when a cluster's sources were backed up. Until the first commit that records this, it
    /// is derived from the existing backups.
    pub fn backup_coverage(&self, cluster: &Cluster) -> Cow<'_, BackupCoverage> {
        if let Some(coverage) = self.coverage.get(&cluster.id) {
            return Cow::Borrowed(coverage);
        }
        let never = SourceCoverage::new(cluster.registered, false);
        let Some(newest) = self.newest_backup(&cluster.id) else {
            let sources = BTreeMap::from([(String::new(), never)]);
            return Cow::Owned(BackupCoverage { sources, ..BackupCoverage::default() });
        };
        let sources = newest.source_statuses.iter().map(|wanted| {
            let complete = self.backups(&cluster.id).rev().find(|backup| {
                let mut source_statuses = backup.source_statuses.iter();
                source_statuses
                    .any(|it| it.source == wanted.source && it.state == Completeness::Complete)
            });
            let open = complete.map(|it| SourceCoverage::new(it.committed, true));
            (wanted.source.clone(), open.unwrap_or(never))
        });
        let (known_since, sources) = (newest.committed, sources.collect());
        Cow::Owned(BackupCoverage { known_since, sources, gaps: Vec::new() })
    }

    /// Returns the recent drills of a cluster.
    pub fn drills(&self, cluster: &ClusterId) -> &DrillHistory {
        self.drills.get(cluster).map_or(&NO_DRILLS, AsRef::as_ref)
    }

    /// Returns whether a cluster has gone noticeably longer than `interval_ms` without passing a
    /// drill that counts for the policy. Before the first one, the time counts from when a policy
    /// began to require drills, or from the cluster's registration if that is later.
    pub fn is_drill_overdue(&self, cluster: &Cluster, interval_ms: u64, now: LogTime) -> bool {
        let allowed_ms = (interval_ms / 10).max(DRILL_GRACE_MS_MIN);
        match self.drills(&cluster.id).last_passed() {
            Some(drill) => now.millis_since(drill.recorded) > interval_ms + allowed_ms,
            None => self.active_policies().is_some_and(|active| {
                let policies = active.policies.matching(&cluster.labels);
                let since = policies.map(|policy| active.drills_required_since(&policy.name)).min();
                now.millis_since(since.unwrap_or(active.since).max(cluster.registered)) > allowed_ms
            }),
        }
    }

    /// Returns the schedules that a cluster's agent last reported, if it reported any.
    pub fn agent_schedules(&self, cluster: &ClusterId) -> Option<&AgentSchedules> {
        self.agent_schedules.get(cluster).map(AsRef::as_ref)
    }
}
