//! Pure conversions of retention policies, and of their results for a cluster's backups, to API
//! messages.

use std::sync::Arc;

use coordinator_core::{
    Cluster, Labels, PendingChange, Refusal, RetentionPlan, RetentionPolicies,
    RetentionPolicyDefinition, State,
};
use proto::{ApiError, v1};
use proto_types::{ClusterId, LogIndex, LogTime};

use crate::errors::refusal_error;
use crate::service::policies::protection;
use crate::service::request::{cluster_limit, convert};

/// Number of backups per message. Each takes a few hundred bytes.
const BACKUPS_PER_MESSAGE: usize = 1000;

/// A hypothetical policy or label change to evaluate.
#[derive(Debug, Clone)]
pub(super) enum ProposedRetentionChange {
    None,
    Policies(Arc<RetentionPolicies>),
    Labels(ClusterId, Labels),
}

impl ProposedRetentionChange {
    pub(super) fn of_change(state: &State, change_id: LogIndex) -> Result<Self, ApiError> {
        match state
            .pending_changes()
            .find(|(number, _)| *number == change_id)
            .map(|(_, row)| &row.what)
        {
            Some(PendingChange::SetPolicies { policies }) => Ok(Self::Policies(policies.clone())),
            Some(PendingChange::SetLabels { cluster, labels }) => {
                Ok(Self::Labels(*cluster, labels.clone()))
            }
            Some(_) => Err(convert::invalid(format!(
                "pending change {change_id} is not a policy or label change"
            ))),
            None => {
                let refusal = Refusal::ChangeUnknown { change_id };
                Err(refusal_error(&refusal))
            }
        }
    }

    pub(super) fn affects(&self, cluster: &Cluster) -> bool {
        !matches!(self, Self::Labels(other, _) if *other != cluster.id)
    }

    /// Evaluates retention for a cluster. Returns the cluster's summary, followed by the result for
    /// each backup if `with_backups` is set.
    pub(super) fn evaluate(
        &self,
        state: &State,
        cluster: &ClusterId,
        now: LogTime,
        with_backups: bool,
    ) -> Vec<v1::JudgePointsResponse> {
        let Some(cluster) = state.cluster(cluster) else { return Vec::new() };
        let (then, keeps_less) = match self {
            Self::None => (None, false),
            Self::Policies(policies) => (
                Some((Some(&**policies), &cluster.labels)),
                state.policies_keep_less(policies, cluster),
            ),
            Self::Labels(_, labels) => {
                (Some((state.policies(), labels)), state.labels_keep_less(labels, cluster))
            }
        };
        let verdicts = match then {
            Some((policies, labels)) => {
                state.verdicts_by(cluster, RetentionPlan::of(policies, labels), now)
            }
            None => state.verdicts(cluster, now),
        };
        let (bundles_freed, bytes_freed) = verdicts.freed();
        let runs = verdicts.runs().into_iter();
        let verdict = v1::ClusterVerdict {
            cluster: cluster.name.clone(),
            now: Some(effective_rules(state.policies(), &cluster.labels)),
            then: then.map(|(policies, labels)| effective_rules(policies, labels)),
            keeps_less,
            points: verdicts.all().count() as u64,
            points_going: verdicts.prunable_backups().count() as u64,
            going: runs
                .map(|r| v1::PointRun { first: r.first.get(), last: r.last.get() })
                .collect(),
            bundles_freed,
            bytes_freed,
            labels_act: state
                .pending_labels(&cluster.id)
                .map_or(0, |(change_id, _)| change_id.get()),
        };
        let backups = if with_backups { verdicts.explanations() } else { Vec::new() };
        let backups = backups.into_iter().rev().map(|(backup, stays, reasons)| v1::PointVerdict {
            sequence: backup.sequence.get(),
            committed_ms: backup.committed.as_millis(),
            stays,
            reasons,
        });
        let backups: Vec<_> = backups.collect();
        let first = v1::JudgePointsResponse { cluster: Some(verdict), ..Default::default() };
        let more = backups.chunks(BACKUPS_PER_MESSAGE).map(|backups| v1::JudgePointsResponse {
            points: backups.to_vec(),
            ..Default::default()
        });
        std::iter::once(first).chain(more).collect()
    }
}

fn rules(policy: &RetentionPolicyDefinition) -> impl Iterator<Item = (usize, v1::KeepRule)> {
    policy.keep.rules().map(|(rule, number)| {
        let (name, line) = (policy.name.clone(), policy.lines[rule as usize]);
        (rule as usize, v1::KeepRule { rule: rule.as_str().to_owned(), number, policy: name, line })
    })
}

fn effective_rules(policies: Option<&RetentionPolicies>, labels: &Labels) -> v1::Promise {
    let naming = policies.into_iter().flat_map(|policies| policies.matching(labels));
    let mut all: Vec<_> = naming.flat_map(rules).collect();
    all.sort_by_key(|(order, rule)| (*order, std::cmp::Reverse(rule.number)));
    let (time_zone, backups_max) = match RetentionPlan::of(policies, labels) {
        RetentionPlan::Everything => (String::new(), 0),
        RetentionPlan::Rules(keep, zone) => (zone.name().to_owned(), keep.max_backups()),
    };
    v1::Promise {
        labels: labels.clone().into_iter().collect(),
        time_zone,
        rules: all.into_iter().map(|(_, rule)| rule).collect(),
        points_most: backups_max,
    }
}

/// Converts a set of policies. A limited user gets those that select a cluster within the limit.
pub(super) fn policy_set(state: &State, policies: &RetentionPolicies) -> v1::PolicySet {
    let policy = |policy: &RetentionPolicyDefinition| {
        let terms = policy.clusters.0.iter().map(|(key, term)| v1::LabelTerm {
            key: key.clone(),
            values: term.values.iter().cloned().collect(),
            negated: term.is_negated,
        });
        v1::Policy {
            name: policy.name.clone(),
            selector: terms.collect(),
            settings: protection::settings(policy).collect(),
            keep: rules(policy).map(|(_, rule)| rule).collect(),
            clusters: state.clusters().filter(|c| policy.clusters.matches(&c.labels)).count()
                as u64,
        }
    };
    let unnamed = state
        .clusters()
        .filter(|c| RetentionPlan::of(Some(policies), &c.labels) == RetentionPlan::Everything);
    let is_limited = cluster_limit::current(state).is_some();
    v1::PolicySet {
        file: policies.file.clone(),
        time_zone: policies.zone.name().to_owned(),
        policies: policies
            .list
            .iter()
            .map(policy)
            .filter(|it| !is_limited || it.clusters > 0)
            .collect(),
        unnamed_clusters: unnamed.count() as u64,
    }
}
