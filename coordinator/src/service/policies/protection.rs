//! Pure conversions of a cluster's schedules, RPO and drills to and from API messages.

use bytes::Bytes;
use coordinator_core::{
    AgentSchedules, Cluster, CronSchedule, Drill, PrincipalId, ProtectionPlan, RetentionPlan,
    RetentionPolicyDefinition, State, TaskKind,
};
use proto::v1;
use proto_types::LogTime;

pub(crate) fn settings(
    policy: &RetentionPolicyDefinition,
) -> impl Iterator<Item = v1::PolicySetting> {
    policy.protection.entries().map(|(name, value, line)| v1::PolicySetting {
        name: name.to_owned(),
        value,
        policy: policy.name.clone(),
        line,
        ..v1::PolicySetting::default()
    })
}

fn plan_settings(plan: &ProtectionPlan<'_>) -> Vec<v1::PolicySetting> {
    let all = plan.policies.iter().flat_map(|&(policy, pending)| {
        settings(policy).map(move |setting| {
            let overridden = match setting.name.as_str() {
                "rpo" => plan.rpo_ms != Some(policy.protection.rpo_seconds * 1000),
                "drill" => plan.drill_interval_ms != Some(policy.protection.drill_seconds * 1000),
                _ => false,
            };
            v1::PolicySetting { pending, overridden, ..setting }
        })
    });
    all.collect()
}

/// Returns a cluster's policy requirements and their status.
pub(crate) fn of_cluster(
    state: &State,
    cluster: &Cluster,
    is_offline: bool,
    now: LogTime,
) -> v1::ClusterProtection {
    let (plan, reported) = (state.protection_plan(cluster), state.agent_schedules(&cluster.id));
    let applied = reported.iter().flat_map(|schedules| &schedules.central);
    let is_applied = applied.eq(&plan.schedules);
    let status = if is_applied && plan.schedules.is_empty() && plan.drill_interval_ms.is_none() {
        v1::PolicyStatus::Unspecified
    } else if cluster.has_outdated_agent() {
        v1::PolicyStatus::Unsupported
    } else if is_offline {
        v1::PolicyStatus::Offline
    } else if is_applied {
        v1::PolicyStatus::Applied
    } else {
        v1::PolicyStatus::Pending
    };
    let sources = state.source_freshness(cluster, now).into_iter().map(Into::into);
    let drills = state.drills(&cluster.id);
    let locked_until = state.newest_backup(&cluster.id).map(|_| state.location().locked_until);
    v1::ClusterProtection {
        locked_until_ms: locked_until.filter(|it| *it > now).map_or(0, LogTime::as_millis),
        settings: plan_settings(&plan),
        rpo_ms: plan.rpo_ms.unwrap_or(0),
        drill_interval_ms: plan.drill_interval_ms.unwrap_or(0),
        status: status.into(),
        agent_schedule: reported.and_then(|schedules| schedules.own.as_ref()).map(schedule),
        sources: sources.collect(),
        last_drill: drills.last_for_policy().map(unsigned_drill),
        last_supplementary_drill: drills.last_supplementary().map(unsigned_drill),
        last_passed_drill_ms: drills.last_passed().map_or(0, |drill| drill.recorded.as_millis()),
        drill_overdue: plan
            .drill_interval_ms
            .is_some_and(|interval_ms| state.is_drill_overdue(cluster, interval_ms, now)),
    }
}

fn unsigned_drill(drill: &Drill) -> v1::Drill {
    v1::Drill {
        result: Some((&drill.result).into()),
        recorded_ms: drill.recorded.as_millis(),
        user: drill.user.clone(),
        supplementary: !drill.counts_for_policy(),
        ..v1::Drill::default()
    }
}

/// Returns a cluster's drills and its longest backup gap since `since`.
pub(crate) fn history(
    state: &State,
    cluster: &Cluster,
    has_damage: bool,
    since: LogTime,
    now: LogTime,
) -> v1::ClusterHistory {
    let coverage = state.backup_coverage(cluster);
    let drills = state.drills(&cluster.id).0.iter().map(|drill| v1::Drill {
        signature: Bytes::copy_from_slice(&drill.signature),
        signer: Bytes::copy_from_slice(&drill.signer),
        ..unsigned_drill(drill)
    });
    v1::ClusterHistory {
        cluster: Some(crate::service::request::convert::cluster(state, cluster)),
        longest_gap: state.longest_backup_gap(cluster, has_damage, since, now).map(|gap| {
            v1::BackupGap {
                source: gap.source,
                duration_ms: gap.duration_ms,
                ended_ms: gap.ended.map_or(0, LogTime::as_millis),
            }
        }),
        known_since_ms: coverage.known_since.as_millis(),
        drills: drills.collect(),
    }
}

/// Looks for a drill's target among `all` clusters, and names only those that are `visible`.
pub(crate) fn drill_target(
    all: &State,
    visible: &State,
    uid: &str,
) -> v1::CheckDrillTargetResponse {
    let mut response = v1::CheckDrillTargetResponse::default();
    for cluster in all.clusters() {
        let name = visible.cluster(&cluster.id).map(|row| &row.name);
        let agent = all.principal(&PrincipalId::Agent(cluster.id));
        if cluster.known_uids().any(|known| known == uid) {
            response.enrolled = true;
            if let Some(name) = name {
                response.cluster.clone_from(name);
            }
        } else if cluster.known_uids().next().is_none() && !agent.is_some_and(|it| it.is_revoked())
        {
            response.clusters_without_uid.extend(name.cloned());
            response.hidden_clusters_without_uid |= name.is_none();
        }
    }
    response.clusters_without_uid.sort();
    response
}

fn schedule(CronSchedule { pattern, time_zone }: &CronSchedule) -> v1::CronSchedule {
    v1::CronSchedule { pattern: pattern.clone(), time_zone: time_zone.clone() }
}

/// Converts an agent's report. A schedule that is too long to store is left out.
pub(crate) fn reported_schedules(message: v1::AgentSchedules) -> AgentSchedules {
    let row = |v1::CronSchedule { pattern, time_zone }| {
        Some(CronSchedule { pattern, time_zone }).filter(CronSchedule::is_valid)
    };
    let central = message.central.into_iter().take(coordinator_core::limits::SCHEDULES_MAX);
    let mut central: Vec<CronSchedule> = central.filter_map(row).collect();
    central.sort();
    AgentSchedules { own: message.own.and_then(row), central }
}

pub(crate) const fn task_kind(kind: TaskKind) -> v1::TaskKind {
    match kind {
        TaskKind::Backup => v1::TaskKind::Backup,
        TaskKind::Drill => v1::TaskKind::Drill,
    }
}

/// Returns the schedules and open tasks of a cluster's agent, and the head of the access log.
pub(crate) fn assignment(state: &State, cluster: &Cluster) -> v1::AgentAssignment {
    let open = state.runs_of_cluster(cluster.id).filter(|(_, _, run)| run.state.is_open());
    let tasks = open.map(|(id, task, _)| v1::AssignedTask {
        id: id.get(),
        kind: task_kind(task.kind).into(),
        sequence: task.sequence.unwrap_or_default().get(),
        ttl_ms: task.ttl_ms,
    });
    let schedules = state.protection_plan(cluster).schedules.iter().map(schedule).collect();
    v1::AgentAssignment {
        schedules,
        tasks: tasks.collect(),
        access_log_head: crate::service::access::head_hash(state),
        needs_backup: cluster.awaits_agent(),
        has_retention: RetentionPlan::of(state.policies(), &cluster.labels)
            != RetentionPlan::Everything,
    }
}
