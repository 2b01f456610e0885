//! Serializable types that describe retention policies and the backups that they keep or prune.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_policy::{RetentionRule, RetentionRuleSet};
use proto::v1;
use serde::Serialize;

use crate::datetime::format_millis;
use crate::fleet::policies::setting_changes::SettingChangeView;
use crate::fleet::protection::{PolicySettingView, ProtectionView};

/// One rule of a policy.
#[derive(Debug, Clone, Serialize)]
pub struct RuleView {
    pub rule: String,
    /// The rule's count, or a duration in seconds for `within`.
    pub number: u64,
    pub policy: String,
    pub line: u32,
}

impl From<v1::KeepRule> for RuleView {
    fn from(rule: v1::KeepRule) -> Self {
        Self { rule: rule.rule, number: rule.number, policy: rule.policy, line: rule.line }
    }
}

impl RuleView {
    /// Formats the value as it is written in a policy file.
    pub fn display_value(&self) -> String {
        self.parsed_rule().map_or(self.number.to_string(), |rule| rule.format_value(self.number))
    }

    /// Returns the rule, or `None` if this release does not know it.
    pub fn parsed_rule(&self) -> Option<RetentionRule> {
        RetentionRule::ALL.into_iter().find(|rule| rule.as_str() == self.rule)
    }
}

/// One term of a label selector.
#[derive(Debug, Serialize)]
pub struct LabelTermView {
    pub key: String,
    pub values: Vec<String>,
    pub negated: bool,
}

/// One policy.
#[derive(Debug, Serialize)]
pub struct PolicyView {
    pub name: String,
    pub selector: Vec<LabelTermView>,
    /// Number of clusters that the policy currently selects.
    pub clusters: u64,
    pub keep: Vec<RuleView>,
    /// `None` if the policy has no retention rules.
    pub points_most: Option<u64>,
    pub settings: Vec<PolicySettingView>,
}

/// All policies of one file.
#[derive(Debug, Serialize)]
pub struct PolicySetView {
    pub file: String,
    pub time_zone: String,
    pub policies: Vec<PolicyView>,
    pub unnamed_clusters: u64,
}

impl From<v1::PolicySet> for PolicySetView {
    fn from(set: v1::PolicySet) -> Self {
        let policy = |policy: v1::Policy| {
            let term = |t: v1::LabelTerm| LabelTermView {
                key: t.key,
                values: t.values,
                negated: t.negated,
            };
            let keep: Vec<RuleView> = policy.keep.into_iter().map(RuleView::from).collect();
            let known = keep.iter().filter_map(|rule| Some((rule.parsed_rule()?, rule.number)));
            let sum = known
                .fold(RetentionRuleSet::default(), |keep, (rule, number)| keep.with(rule, number));
            PolicyView {
                name: policy.name,
                selector: policy.selector.into_iter().map(term).collect(),
                clusters: policy.clusters,
                points_most: (!keep.is_empty()).then(|| sum.max_backups()),
                keep,
                settings: policy.settings.into_iter().map(PolicySettingView::from).collect(),
            }
        };
        Self {
            file: set.file,
            time_zone: set.time_zone,
            policies: set.policies.into_iter().map(policy).collect(),
            unnamed_clusters: set.unnamed_clusters,
        }
    }
}

/// The result of a policy or label change.
#[derive(Debug, Serialize)]
pub struct RetentionChangeView {
    /// Whether the change took effect immediately. Otherwise it is pending.
    pub counts: bool,
    pub act: Option<u64>,
    /// Time at which the change takes effect, or `None` while it needs approval.
    pub due: Option<String>,
    #[serde(skip)]
    pub due_ms: u64,
    pub withdrawn_act: Option<u64>,
}

impl From<v1::RetentionChange> for RetentionChangeView {
    fn from(change: v1::RetentionChange) -> Self {
        let some = |number| Some(number).filter(|number| *number != 0);
        Self {
            counts: change.act == 0,
            act: some(change.act),
            due: some(change.due_ms).map(format_millis),
            due_ms: change.due_ms,
            withdrawn_act: some(change.withdrawn_act),
        }
    }
}

/// The effective retention rules of a cluster.
#[derive(Debug, Serialize)]
pub struct EffectiveRetentionView {
    pub labels: BTreeMap<String, String>,
    /// This field and the next two are `None` if no policy sets `keep` for the cluster, which then
    /// keeps all backups.
    pub time_zone: Option<String>,
    pub keep: Option<BTreeMap<String, u64>>,
    pub points_most: Option<u64>,
    /// The rules of all policies that select the cluster. The first rule of each type takes
    /// precedence.
    pub rules: Vec<RuleView>,
}

impl From<v1::Promise> for EffectiveRetentionView {
    fn from(promise: v1::Promise) -> Self {
        let is_named = !promise.rules.is_empty();
        let keep = promise.rules.iter().rev().map(|rule| (rule.rule.clone(), rule.number));
        Self {
            labels: promise.labels.into_iter().collect(),
            time_zone: is_named.then_some(promise.time_zone),
            keep: is_named.then(|| keep.collect()),
            points_most: is_named.then_some(promise.points_most),
            rules: promise.rules.into_iter().map(RuleView::from).collect(),
        }
    }
}

impl EffectiveRetentionView {
    /// Returns the effective rule of each type, with the rules that it overrides.
    pub fn effective_rules(&self) -> impl Iterator<Item = (&RuleView, &[RuleView])> {
        self.rules.chunk_by(|a, b| a.rule == b.rule).filter_map(<[RuleView]>::split_first)
    }
}

/// Whether a backup is kept, and why.
#[derive(Debug, Serialize)]
pub struct BackupVerdictView {
    pub sequence: u64,
    pub committed: String,
    pub committed_ms: u64,
    pub stays: bool,
    pub reasons: Vec<String>,
}

/// The retention result for one cluster.
#[derive(Debug, Serialize)]
pub struct ClusterVerdictView {
    pub cluster: String,
    pub now: EffectiveRetentionView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub then: Option<EffectiveRetentionView>,
    pub keeps_less: bool,
    pub points: u64,
    pub points_going: u64,
    /// Inclusive ranges of the sequence numbers to prune.
    pub going: Vec<[u64; 2]>,
    pub bundles_freed: u64,
    pub bytes_freed: u64,
    /// ID of the pending label change, if any.
    pub labels_act: Option<u64>,
    /// The result for each backup, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub verdicts: Vec<BackupVerdictView>,
    /// The cluster's schedules, RPO and drills. Set only by `policy show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<ProtectionView>,
}

/// The retention results for all requested clusters.
#[derive(Debug, Default, Serialize)]
pub struct VerdictsView {
    /// Whether the change keeps fewer backups for any of these clusters, and so must be delayed.
    pub keeps_less: bool,
    pub frozen: bool,
    pub points_going: u64,
    pub bundles_freed: u64,
    pub bytes_freed: u64,
    pub clusters: Vec<ClusterVerdictView>,
    /// The changes to schedules, RPOs and drills. Set only for a policy file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setting_changes: Option<Vec<SettingChangeView>>,
    /// Set in a preview for a user with a cluster limit. The other fields then say nothing about
    /// the clusters outside the limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_limit: Option<String>,
}

impl VerdictsView {
    /// Adds the next message of the response stream.
    pub fn add(&mut self, message: v1::JudgePointsResponse) {
        self.frozen |= message.frozen;
        if let Some(verdict) = message.cluster {
            self.keeps_less |= verdict.keeps_less;
            self.points_going += verdict.points_going;
            self.bundles_freed += verdict.bundles_freed;
            self.bytes_freed += verdict.bytes_freed;
            self.clusters.push(ClusterVerdictView {
                cluster: verdict.cluster,
                now: verdict.now.unwrap_or_default().into(),
                then: verdict.then.map(EffectiveRetentionView::from),
                keeps_less: verdict.keeps_less,
                points: verdict.points,
                points_going: verdict.points_going,
                going: verdict.going.iter().map(|run| [run.first, run.last]).collect(),
                bundles_freed: verdict.bundles_freed,
                bytes_freed: verdict.bytes_freed,
                labels_act: Some(verdict.labels_act).filter(|change_id| *change_id != 0),
                verdicts: Vec::new(),
                protection: None,
            });
        }
        let Some(cluster) = self.clusters.last_mut() else { return };
        cluster.verdicts.extend(message.points.into_iter().map(|backup| BackupVerdictView {
            sequence: backup.sequence,
            committed: format_millis(backup.committed_ms),
            committed_ms: backup.committed_ms,
            stays: backup.stays,
            reasons: backup.reasons,
        }));
    }

    /// Keeps only the clusters that are `selected`, and recomputes the totals.
    pub fn retain(&mut self, selected: &[v1::Cluster]) {
        let names: BTreeSet<&String> = selected.iter().map(|cluster| &cluster.name).collect();
        self.clusters.retain(|view| names.contains(&view.cluster));
        self.clusters.sort_by(|one, other| one.cluster.cmp(&other.cluster));
        self.keeps_less = self.clusters.iter().any(|cluster| cluster.keeps_less);
        self.points_going = self.clusters.iter().map(|cluster| cluster.points_going).sum();
        self.bundles_freed = self.clusters.iter().map(|cluster| cluster.bundles_freed).sum();
        self.bytes_freed = self.clusters.iter().map(|cluster| cluster.bytes_freed).sum();
    }
}
