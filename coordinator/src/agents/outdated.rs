//! Raises a finding for each agent that is too old to read the keys of its own backups.
//!
//! Such an agent keeps sending heartbeats while every backup fails.

use coordinator_core::finding_kinds::AGENT_TOO_OLD;
use coordinator_core::{Cluster, Command, FindingHandle, FindingScope, PrincipalId, State, limits};

/// Maximum number of findings changed per leader round.
const ROUND_MAX: usize = 32;

/// Returns the commands that raise and clear these findings.
pub(crate) fn due_commands(state: &State) -> Vec<Command> {
    state.clusters().filter_map(|cluster| due_command(state, cluster)).take(ROUND_MAX).collect()
}

fn due_command(state: &State, cluster: &Cluster) -> Option<Command> {
    let finding = FindingHandle::of_cluster(&AGENT_TOO_OLD, cluster.id);
    let has_room = || {
        let open = state.findings_of(FindingScope::Cluster(cluster.id));
        open.count() < limits::FINDINGS_PER_SCOPE_MAX
    };
    let is_revoked =
        || state.principal(&PrincipalId::Agent(cluster.id)).is_some_and(|row| row.is_revoked());
    // Only converted keys can be shared, and they stay converted after a revocation.
    let is_due = cluster.has_outdated_agent()
        && !is_revoked()
        && (finding.open_finding(state).is_some()
            || !state.key_holders(&cluster.id).is_empty() && has_room());
    let message = "this cluster's agent is older than 0.2.0, and cannot back up because a grant has \
                   converted the keys of its backups to a newer format";
    finding.reconcile(state, is_due.then(|| finding.raise(message)))
}
