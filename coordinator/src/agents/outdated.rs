//! Raises a finding for each agent of an unsupported release. Its backups are still accepted.

use coordinator_core::finding_kinds::AGENT_TOO_OLD;
use coordinator_core::{Cluster, Command, FindingHandle, FindingScope, PrincipalId, State, limits};
use proto_types::{Level, Severity};

/// Maximum number of findings changed per leader round.
const ROUND_MAX: usize = 32;
/// An agent below this feature level gets a critical finding instead of a warning.
const WARNING_LEVEL: Level = Level::new(10);

/// Returns the commands that raise and clear these findings.
pub(crate) fn due_commands(state: &State) -> Vec<Command> {
    state.clusters().filter_map(|cluster| due_command(state, cluster)).take(ROUND_MAX).collect()
}

/// Returns the feature level of the cluster's agent, if that is known.
fn agent_level(cluster: &Cluster) -> Option<Level> {
    // An agent reports its version before its first backup, unless it is from the first release.
    let has_backed_up = cluster.instance.is_some() && cluster.head.manifest.is_some();
    cluster.agent.as_ref().map(|agent| agent.level).or(has_backed_up.then_some(Level::OLDEST))
}

fn due_command(state: &State, cluster: &Cluster) -> Option<Command> {
    let finding = FindingHandle::of_cluster(&AGENT_TOO_OLD, cluster.id);
    let open = finding.open_finding(state).map(|open| open.severity);
    let is_revoked =
        state.principal(&PrincipalId::Agent(cluster.id)).is_some_and(|row| row.is_revoked());
    let severity = match agent_level(cluster).filter(|_| !is_revoked) {
        Some(level) if level < WARNING_LEVEL => Severity::Critical,
        Some(level) if level < Level::RUNNING => Severity::Warning,
        _ => return finding.reconcile(state, None),
    };
    let version = cluster.agent.as_ref().map_or("0.1", |agent| agent.version.as_str());
    let message = format!("this cluster's agent runs strongroom {version}, which is unsupported");
    let raise = finding.raise_as(severity, message);
    let has_room = state.findings_of(FindingScope::Cluster(cluster.id)).count()
        < limits::FINDINGS_PER_SCOPE_MAX;
    match open {
        Some(open) => (open != severity).then(|| raise.into()),
        None if has_room => finding.reconcile(state, Some(raise)),
        None => None,
    }
}
