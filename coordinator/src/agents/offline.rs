//! Raises a finding for each cluster whose agent has stopped sending heartbeats. Does no I/O.

use std::collections::BTreeMap;

use coordinator_core::finding_kinds::AGENT_OFFLINE;
use coordinator_core::{Cluster, Command, FindingHandle, FindingScope, State, limits};
use proto::v1;
use proto_types::ClusterId;

/// The silence after which the finding is raised.
const SILENT_MS: u64 = 5 * 60_000;
/// How long the leader must see an agent as stopped. After an outage of the coordinators, the agents
/// need time to reconnect.
const OBSERVED_MS: u64 = 60_000;
/// Maximum number of findings changed per leader round.
const ROUND_MAX: usize = 256;

/// Remembers since when this leader has seen each agent as stopped, on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct OfflineWatch(BTreeMap<ClusterId, u64>);

impl OfflineWatch {
    /// Returns the commands that raise or clear findings. `status` returns `None` for an agent that
    /// is not expected to run.
    pub(crate) fn pending_commands(
        &mut self,
        state: &State,
        now_ms: u64,
        status: impl Fn(&Cluster) -> Option<v1::AgentStatus>,
    ) -> Vec<Command> {
        let (earlier, mut commands) = (std::mem::take(&mut self.0), Vec::new());
        for cluster in state.clusters() {
            let finding = FindingHandle::of_cluster(&AGENT_OFFLINE, cluster.id);
            let Some(agent) = status(cluster).filter(|it| it.silent_ms >= OBSERVED_MS) else {
                commands.extend(finding.reconcile(state, None));
                continue;
            };
            // A coordinator that has just started does not know yet.
            if !agent.stopped {
                continue;
            }
            let since_ms = earlier.get(&cluster.id).copied().unwrap_or(now_ms);
            self.0.insert(cluster.id, since_ms);
            let open = state.findings_of(FindingScope::Cluster(cluster.id));
            if agent.silent_ms >= SILENT_MS
                && now_ms.saturating_sub(since_ms) >= OBSERVED_MS
                && open.count() < limits::FINDINGS_PER_SCOPE_MAX
            {
                let message = "continuous backup has stopped, because the agent has been silent for \
                               more than five minutes";
                commands.extend(finding.reconcile(state, Some(finding.raise(message))));
            }
        }
        commands.truncate(ROUND_MAX);
        commands
    }
}
