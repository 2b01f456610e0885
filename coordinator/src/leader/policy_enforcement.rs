//! Selects the leader's commands that enforce policies: drills that are due, findings for missed
//! RPOs and overdue drills, and the expiry of tasks. Does no I/O.

use coordinator_core::finding_kinds::{DRILL_OVERDUE, RPO_MISSED};
use coordinator_core::limits::{FINDINGS_PER_SCOPE_MAX, TASK_TTL_MS_DEFAULT};
use coordinator_core::{
    Cluster, Command, CreateTask, FindingHandle, FindingScope, PrincipalId, RetentionRule, State,
    TaskKind, TaskRef,
};
use proto_types::LogTime;

/// Maximum number of findings changed in one round.
const FINDINGS_PER_ROUND: usize = 256;
/// Maximum number of clusters in one drill task. The next task starts when half of them are done,
/// so that a large fleet does not download all its backups at once.
const DRILLS_PER_TASK: usize = 32;
/// Time after which a drill that did not pass is requested again.
const DRILL_RETRY_MS: u64 = 3_600_000;

/// Returns the commands that are due. They are independent of each other.
pub(crate) fn due_commands(state: &State, now: LogTime) -> Vec<Command> {
    let (mut findings, mut due, mut running) = (Vec::new(), Vec::new(), 0);
    for cluster in state.clusters() {
        let agent = state.principal(&PrincipalId::Agent(cluster.id));
        // A revoked agent is not expected to back up.
        let plan = match agent.is_some_and(|agent| agent.is_revoked()) {
            true => coordinator_core::ProtectionPlan::default(),
            false => state.protection_plan(cluster),
        };
        let mut wanted = rpo_findings(state, cluster, plan.rpo_ms, now);
        if let Some(interval_ms) = plan.drill_interval_ms {
            let step = next_drill_step(state, cluster, interval_ms, now);
            running += usize::from(step == DrillStep::Running);
            due.extend((step == DrillStep::Request).then_some(cluster.id));
            let finding = FindingHandle::of_cluster(&DRILL_OVERDUE, cluster.id);
            // A drill that is about to run gets its chance before the finding is raised.
            let may_raise = step == DrillStep::Wait || finding.open_finding(state).is_some();
            if may_raise && state.is_drill_overdue(cluster, interval_ms, now) {
                let message = format!(
                    "no drill of the newest backup by the agent has passed in the last {}",
                    duration(interval_ms)
                );
                wanted.push((finding, message));
            }
        }
        findings.extend(reconcile(state, cluster, &wanted));
    }
    findings.truncate(FINDINGS_PER_ROUND);
    // The clusters that were asked longest ago go first, so that retries cannot starve the others.
    due.sort_by_cached_key(|cluster| {
        state.runs_of_cluster(*cluster).rfind(|run| run.1.kind == TaskKind::Drill).map(|run| run.0)
    });
    due.truncate(DRILLS_PER_TASK);
    let drill = (!due.is_empty() && running <= DRILLS_PER_TASK / 2).then(|| {
        Command::CreateTask(CreateTask {
            kind: TaskKind::Drill,
            clusters: due,
            selector: Vec::new(),
            ttl_ms: TASK_TTL_MS_DEFAULT,
            sequence: None,
        })
    });
    let expired = state.tasks_to_expire(now).into_iter().filter(|_| !state.time_is_frozen());
    expired.map(|task| Command::ExpireTask(TaskRef { task })).chain(drill).chain(findings).collect()
}

fn duration(millis: u64) -> String {
    RetentionRule::Within.format_value(millis / 1000)
}

fn rpo_findings(
    state: &State,
    cluster: &Cluster,
    rpo_ms: Option<u64>,
    now: LogTime,
) -> Vec<(FindingHandle, String)> {
    let Some(rpo_ms) = rpo_ms else { return Vec::new() };
    let late = state.source_freshness(cluster, now).into_iter().filter(|it| it.is_rpo_missed);
    let finding = |source: &String| {
        let what = match source.as_str() {
            "" => "this cluster".to_owned(),
            source => format!("the source {source}"),
        };
        let message =
            format!("{what} has no complete backup within its RPO of {}", duration(rpo_ms));
        (FindingHandle::new(&RPO_MISSED, FindingScope::Cluster(cluster.id), source), message)
    };
    late.map(|late| finding(&late.source)).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DrillStep {
    /// No drill is due, or none can be requested now.
    Wait,
    Request,
    Running,
}

fn next_drill_step(state: &State, cluster: &Cluster, interval_ms: u64, now: LogTime) -> DrillStep {
    // A drill of a numbered backup may not count for the policy, so it must not postpone one.
    let runs = || {
        let runs = state.runs_of_cluster(cluster.id);
        runs.filter(|(_, task, _)| task.kind == TaskKind::Drill && task.sequence.is_none())
    };
    if runs().any(|(_, _, run)| run.state.is_open()) {
        return DrillStep::Running;
    }
    let passed = state.drills(&cluster.id).last_passed();
    let is_due = passed.is_none_or(|drill| now.millis_since(drill.recorded) >= interval_ms)
        && runs().all(|(_, task, _)| now.millis_since(task.created) >= DRILL_RETRY_MS);
    if is_due && cluster.head.manifest.is_some() { DrillStep::Request } else { DrillStep::Wait }
}

/// Returns the commands after which exactly the `wanted` findings of this module are open.
fn reconcile(state: &State, cluster: &Cluster, wanted: &[(FindingHandle, String)]) -> Vec<Command> {
    let open = || state.findings_of(FindingScope::Cluster(cluster.id)).map(|(key, _)| key);
    let ended = open().filter(|key| {
        [RPO_MISSED.name, DRILL_OVERDUE.name].contains(&key.kind.as_str())
            && !wanted.iter().any(|(finding, _)| finding.key() == *key)
    });
    let ended =
        ended.map(|key| Command::ClearFinding(coordinator_core::ClearFinding { key: key.clone() }));
    let new = wanted.iter().filter(|(finding, message)| match finding.open_finding(state) {
        Some(open) => open.message != *message,
        None => open().count() < FINDINGS_PER_SCOPE_MAX,
    });
    ended.chain(new.map(|(finding, message)| finding.raise(message).into())).collect()
}
