//! The leader's part in retention: it brings in the policies that the fleet was founded with, and proposes
//! to remove what has no reason to stay. Whether it goes is decided by `apply` (B2).

use std::sync::Arc;
use std::time::Duration;

use coordinator_core::{Command, Outcome, RETENTION_LEVEL, SetPolicies, State};
use futures::{StreamExt, TryStreamExt, stream};
use proto::ApiError;
use proto::env::Env;
use proto_types::{ClusterId, Code};

use crate::config::Config;
use crate::policy_file::PolicyFile;
use crate::raft::RaftNode;
use crate::service::core_request;
use crate::telemetry;

/// Between two looks at all points, at least.
const ROUND: Duration = Duration::from_secs(2);
/// A look takes a twentieth of the time at most.
const REST_PER_LOOK: u32 = 19;
/// Removals on their way at one time: commits queue behind them.
const AT_ONCE: usize = 4;

/// Whether the fleet has yet to be told of the policies that this coordinator's config names.
pub(crate) fn is_first_owed(config: &Config, state: &State) -> bool {
    config.fleet.policy.is_some() && state.takes_first_policies()
}

/// Tells it, once it can hear of them.
pub(crate) async fn bring_first(config: &Config, raft: &RaftNode) -> Result<(), ApiError> {
    let state = raft.local().state;
    let is_due = is_first_owed(config, &state) && state.level() >= RETENTION_LEVEL;
    let Some(path) = config.fleet.policy.as_ref().filter(|_| is_due) else { return Ok(()) };
    let text = std::fs::read_to_string(path).map_err(|error| {
        ApiError::new(Code::InvalidConfig, format!("fleet.policy: {}: {error}", path.display()))
    })?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let policies = Arc::new(PolicyFile::parse(&name, &text)?.policies);
    let command = Command::SetPolicies(SetPolicies { policies });
    raft.propose_here(core_request(None, command)).await.map(drop)
}

/// Removes points, as often as this node leads, until it is dropped.
pub(crate) async fn prune(env: &Env, config: &Config, raft: &RaftNode) {
    let grace_ms = config.retention.grace_seconds.saturating_mul(1000);
    let mut rest = ROUND;
    loop {
        tokio::time::sleep(rest).await;
        rest = ROUND;
        let state = raft.local().state;
        let may_go = state.policies().is_some() && !state.time_is_frozen() && !raft.keeps_bundles();
        if !may_go || !raft.status().is_leader {
            continue;
        }
        let (now, began_ms) = (raft.log_time_now().await, env.clock.elapsed_millis());
        let due = env.blocking("look-at-points", move || {
            let due = state.clusters().filter_map(|c| state.removal_due(c, now, grace_ms));
            due.map(|removal| removal.cluster).collect::<Vec<_>>()
        });
        let due = due.await.unwrap_or_default();
        let took = Duration::from_millis(env.clock.elapsed_millis().saturating_sub(began_ms));
        rest = ROUND.max(took * REST_PER_LOOK);
        let removals = stream::iter(due).map(|cluster| remove(env, raft, cluster, grace_ms));
        if let Err(error) = removals.buffer_unordered(AT_ONCE).try_collect::<()>().await {
            tracing::debug!(%error, "not all points that go are removed; the next round follows");
        }
    }
}

/// All that goes of one cluster, in as many entries as it takes.
async fn remove(
    env: &Env,
    raft: &RaftNode,
    cluster: ClusterId,
    grace_ms: u64,
) -> Result<(), ApiError> {
    let now = raft.log_time_now().await;
    loop {
        let state = raft.local().state;
        let due = move || state.removal_due(state.cluster(&cluster)?, now, grace_ms);
        let Ok(Some(removal)) = env.blocking("look-at-points", due).await else { return Ok(()) };
        match raft.propose_here(core_request(None, Command::RemovePoints(removal))).await? {
            (Outcome::PointsRemoved { removed }, index) if removed > 0 => {
                telemetry::points_removed(cluster, removed);
                raft.applied(index).await?;
            }
            _ => return Ok(()),
        }
    }
}
