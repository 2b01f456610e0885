//! Serializable types for a cluster's schedules, RPO and drills, and for whether they are met.

use std::collections::BTreeMap;

use proto::v1;
use proto_types::{BackupId, DrillDepth};
use serde::Serialize;

use crate::datetime::format_millis;

/// A policy's `schedule`, `rpo` or `drill`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct PolicySettingView {
    pub name: String,
    /// The value as it is written in a policy file.
    pub value: String,
    pub policy: String,
    pub line: u32,
    /// Whether it applies through a pending change of the policies or labels.
    pub pending: bool,
    /// Whether another policy has a stricter value.
    pub overridden: bool,
}

impl From<v1::PolicySetting> for PolicySettingView {
    fn from(setting: v1::PolicySetting) -> Self {
        let v1::PolicySetting { name, value, policy, line, pending, overridden } = setting;
        Self { name, value, policy, line, pending, overridden }
    }
}

/// Whether an agent follows the schedules and drills of its policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AgentPolicyStatus {
    Applied,
    Pending,
    Unsupported,
    Offline,
}

impl AgentPolicyStatus {
    /// Returns the name used in tables and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Pending => "pending",
            Self::Unsupported => "unsupported",
            Self::Offline => "offline",
        }
    }
}

/// A cron pattern in a time zone.
#[derive(Debug, Clone, Serialize)]
pub struct AgentScheduleView {
    pub pattern: String,
    pub time_zone: String,
}

/// The last complete backup of a source.
#[derive(Debug, Clone, Serialize)]
pub struct SourceFreshnessView {
    pub source: String,
    /// RFC 3339, or `None` if the source has no complete backup.
    pub last_complete: Option<String>,
    /// `last_complete` in milliseconds since the Unix epoch, or 0.
    #[serde(skip)]
    pub last_complete_ms: u64,
    /// The time since `last_complete` or, without one, since the source was added.
    pub age_ms: u64,
    pub rpo_missed: bool,
}

/// The result of a cluster's last drill.
#[derive(Debug, Clone, Serialize)]
pub struct LastDrillView {
    pub point: String,
    pub passed: bool,
    pub error: Option<String>,
    pub depth: &'static str,
    pub items: u64,
    pub duration_ms: u64,
    /// RFC 3339.
    pub recorded: String,
    /// `None` if the cluster's agent ran the drill.
    pub user: Option<String>,
}

impl LastDrillView {
    fn new(cluster: &str, drill: &v1::Drill) -> Option<Self> {
        let result = drill.result.as_ref()?;
        let depth = DrillDepth::ALL.into_iter().find(|depth| *depth as i32 == result.depth);
        Some(Self {
            point: BackupId::new(cluster, result.sequence).to_string(),
            passed: result.error.is_empty(),
            error: Some(result.error.clone()).filter(|error| !error.is_empty()),
            depth: depth.map_or("unknown", DrillDepth::as_str),
            items: result.items,
            duration_ms: result.duration_ms,
            recorded: format_millis(drill.recorded_ms),
            user: Some(drill.user.clone()).filter(|user| !user.is_empty()),
        })
    }
}

/// The schedules, RPO and drills of a cluster.
#[derive(Debug, Clone, Serialize)]
pub struct ProtectionView {
    /// The settings of all policies that select the cluster.
    pub settings: Vec<PolicySettingView>,
    pub rpo_ms: Option<u64>,
    pub drill_interval_ms: Option<u64>,
    /// `None` if the agent has no schedule or drill to apply.
    pub status: Option<AgentPolicyStatus>,
    /// The schedule in the agent's own config, if it has reported one.
    pub agent_schedule: Option<AgentScheduleView>,
    /// Whether an agent has connected that reports its schedule.
    #[serde(skip)]
    pub is_agent_schedule_known: bool,
    /// Empty if the cluster has no backup.
    pub sources: Vec<SourceFreshnessView>,
    /// The agent's last drill of the newest backup.
    pub last_drill: Option<LastDrillView>,
    /// The last restore into a scratch cluster, or drill of an old backup.
    pub last_supplementary_drill: Option<LastDrillView>,
    /// RFC 3339.
    pub last_passed_drill: Option<String>,
    pub drill_overdue: bool,
    /// The time (RFC 3339) until which Object Lock is known to protect all backups.
    pub locked_until: Option<String>,
}

impl ProtectionView {
    /// Returns `None` if the coordinators did not report the cluster's protection.
    pub fn of(cluster: &v1::Cluster) -> Option<Self> {
        let message = cluster.protection.as_ref()?;
        let non_zero = |number: u64| (number != 0).then_some(number);
        let status = match message.status() {
            v1::PolicyStatus::Applied => Some(AgentPolicyStatus::Applied),
            v1::PolicyStatus::Pending => Some(AgentPolicyStatus::Pending),
            v1::PolicyStatus::Offline => Some(AgentPolicyStatus::Offline),
            v1::PolicyStatus::Unsupported => Some(AgentPolicyStatus::Unsupported),
            v1::PolicyStatus::Unspecified => None,
        };
        let sources = message.sources.iter().filter(|source| !source.source.is_empty());
        let sources = sources.map(|source| SourceFreshnessView {
            source: source.source.clone(),
            last_complete: non_zero(source.last_complete_ms).map(format_millis),
            last_complete_ms: source.last_complete_ms,
            age_ms: source.age_ms,
            rpo_missed: source.rpo_missed,
        });
        let schedule = message.agent_schedule.clone();
        let last_drill = |counts: bool| {
            let mut drills = message.last_drill.iter().chain(&message.last_supplementary_drill);
            LastDrillView::new(&cluster.name, drills.find(|it| it.counts_for_policy() == counts)?)
        };
        Some(Self {
            settings: message.settings.iter().cloned().map(PolicySettingView::from).collect(),
            rpo_ms: non_zero(message.rpo_ms),
            drill_interval_ms: non_zero(message.drill_interval_ms),
            status,
            agent_schedule: schedule
                .map(|it| AgentScheduleView { pattern: it.pattern, time_zone: it.time_zone }),
            is_agent_schedule_known: cluster.agent.as_ref().is_some_and(|it| it.version.is_some()),
            sources: sources.collect(),
            last_drill: last_drill(true),
            last_supplementary_drill: last_drill(false),
            last_passed_drill: non_zero(message.last_passed_drill_ms).map(format_millis),
            drill_overdue: message.drill_overdue,
            locked_until: non_zero(message.locked_until_ms).map(format_millis),
        })
    }

    /// Returns the sources that have missed the RPO.
    pub fn late_sources(&self) -> impl Iterator<Item = &SourceFreshnessView> {
        self.sources.iter().filter(|source| source.rpo_missed)
    }
}

/// A setting that a stricter one overrides.
#[derive(Debug, Serialize)]
pub struct OverriddenSettingView {
    #[serde(flatten)]
    pub setting: PolicySettingView,
    /// Number of clusters for which it is overridden.
    pub clusters: u64,
}

/// How far the agents have applied the policies. Revoked clusters are not counted.
#[derive(Debug, Default, Serialize)]
pub struct PolicyRolloutView {
    /// Number of clusters whose agent has applied them. The next three fields name the others.
    pub applied: u64,
    pub pending: Vec<String>,
    pub unsupported: Vec<String>,
    pub offline: Vec<String>,
    pub overridden: Vec<OverriddenSettingView>,
}

impl PolicyRolloutView {
    /// Returns `None` if the coordinators did not report the protection of any cluster.
    pub fn of(clusters: &[v1::Cluster]) -> Option<Self> {
        clusters.iter().find(|cluster| cluster.protection.is_some())?;
        let (mut view, mut overridden) = (Self::default(), BTreeMap::new());
        for cluster in clusters.iter().filter(|cluster| !cluster.revoked) {
            let Some(protection) = &cluster.protection else { continue };
            for setting in protection.settings.iter().filter(|setting| setting.overridden) {
                *overridden.entry(PolicySettingView::from(setting.clone())).or_default() += 1;
            }
            match protection.status() {
                v1::PolicyStatus::Unspecified => {}
                v1::PolicyStatus::Applied => view.applied += 1,
                v1::PolicyStatus::Pending => view.pending.push(cluster.name.clone()),
                v1::PolicyStatus::Unsupported => view.unsupported.push(cluster.name.clone()),
                v1::PolicyStatus::Offline => view.offline.push(cluster.name.clone()),
            }
        }
        for names in [&mut view.pending, &mut view.unsupported, &mut view.offline] {
            names.sort();
        }
        let row = |(setting, clusters)| OverriddenSettingView { setting, clusters };
        view.overridden = overridden.into_iter().map(row).collect();
        Some(view)
    }
}
