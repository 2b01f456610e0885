//! The leader's maintenance loop: initializes the fleet in an empty log, and expires leases and
//! sessions. The submodules contain the leader's other periodic work.
//!
//! Every expiry is a log entry, which `apply` validates again.

mod initial_storage;
mod key_maintenance;
mod membership;
pub(crate) mod peer_monitor;
mod policy_enforcement;
#[cfg(test)]
mod policy_enforcement_tests;
mod read_budget;
mod redundancy;
pub(crate) mod retention;
mod storage_findings;

use std::time::Duration;

use coordinator_config::Config;
use coordinator_core::{
    ClearFinding, Cluster, Command, ExpireLeases, ExpireSessions, InitFleet, Outcome,
    PerformChange, RecoveryPublicKey, limits,
};
use futures::future::try_join_all;
use proto::ApiError;
use proto_types::Code;

use crate::agents::offline::OfflineWatch;
use crate::agents::outdated;
use crate::agents::silent::SilenceWatch;
use crate::auth::certificates;
use crate::auth::grant_findings::GrantWatch;
use crate::bundle_manager;
use crate::bundle_manager::missing_bundles::{self, MissingBundleMonitor};
use crate::initialization::{FIRST_NODE, is_initialized, waits_for_restore};
use crate::raft::{RaftNode, core_request};
use crate::service::ServiceContext;
use crate::service::policies::initial_policies;
use crate::telemetry;

/// Interval between rounds. An expired lease may last this much longer, which is harmless.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks of a bucket that keeps the fleet from being initialized.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);

/// Runs maintenance whenever this node is the leader, until the future is dropped.
pub(crate) async fn lead(shared: &ServiceContext) {
    let (config, authority, raft) = (&shared.config, shared.authority.as_deref(), &shared.raft);
    let mut leader = None;
    let mut has_lost_majority = false;
    let mut missing = MissingBundleMonitor::default();
    let mut silence = SilenceWatch::default();
    let mut offline = OfflineWatch::default();
    let mut grants = GrantWatch::default();
    loop {
        let status = raft.status();
        if status.leader != leader {
            leader = status.leader;
            telemetry::leader_changed(leader, status.term, status.is_leader);
        }
        let state = raft.local().state;
        let majority = raft.leader_stats().has_majority(raft.leader_timeout());
        let is_lost = status.is_leader && majority == Some(false);
        if std::mem::replace(&mut has_lost_majority, is_lost) != is_lost && status.is_leader {
            telemetry::quorum_changed(is_lost);
        }
        silence.observe(&state);
        if !status.is_leader || is_lost {
            offline = OfflineWatch::default();
        }
        if status.is_leader
            && let Err(error) =
                round(shared, &mut missing, &mut silence, &mut offline, &mut grants).await
        {
            // A permanent error needs a warning, but not ten times per second.
            if error.is_retryable() {
                tracing::debug!(%error, "leader maintenance did not finish; will retry");
            } else {
                tracing::warn!(%error, "leader maintenance failed; will retry");
                tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            }
        }
        let state = raft.local().state;
        let is_urgent = !is_initialized(raft, authority, &state)
            || initial_policies::needs_initial_policies(config, &state)
            || membership::needs_reconciliation(raft, &state);
        tokio::time::sleep(if is_urgent {
            MAINTENANCE_INTERVAL / 20
        } else {
            MAINTENANCE_INTERVAL
        })
        .await;
    }
}

/// Records the fleet's identity and where it stores its backups, unless it has to wait.
async fn initialize(shared: &ServiceContext) -> Result<(), ApiError> {
    let raft = &shared.raft;
    let storage = match initial_storage::prepare(shared).await {
        Ok(command) => command,
        Err(reason) => {
            shared.initialization_blocker.set(reason);
            tokio::time::sleep(BLOCKED_INTERVAL).await;
            return Ok(());
        }
    };
    let fleet = &shared.config.fleet;
    let identity = Command::InitFleet(InitFleet {
        fleet: fleet.id,
        name: fleet.name.clone(),
        recovery: RecoveryPublicKey { hpke: fleet.recovery_hpke, signing: fleet.recovery_signing },
    });
    // If leadership is lost in between, the finding `bucket-unused` reports it.
    for command in std::iter::once(identity).chain(storage) {
        let (outcome, _) = raft.propose_here(core_request(None, command)).await?;
        if let Outcome::Refused(refusal) = outcome {
            return Err(ApiError::new(Code::InvalidConfig, refusal.to_string()));
        }
    }
    Ok(())
}

async fn round(
    shared: &ServiceContext,
    missing: &mut MissingBundleMonitor,
    silence: &mut SilenceWatch,
    offline: &mut OfflineWatch,
    grants: &mut GrantWatch,
) -> Result<(), ApiError> {
    let (config, authority, raft) = (&shared.config, shared.authority.as_deref(), &shared.raft);
    let state = raft.local().state;
    if state.fleet().is_none() {
        return initialize(shared).await;
    }
    // An unreadable policy file must not block the other steps.
    let first_policies = initial_policies::install_initial_policies(config, raft).await;
    membership::reconcile(config, raft).await?;
    let now = raft.log_time_now().await;
    if let Some(authority) = authority {
        authority.reconcile(raft, &state, now).await?;
    }
    for command in missing_bundles::unreadable_findings(&state) {
        raft.propose_here(core_request(None, command)).await?;
    }
    for command in certificates::expiry_finding_commands(&state, now) {
        raft.propose_here(core_request(None, command)).await?;
    }
    let (clock, now_ms) = (shared.env.clock.now(), shared.env.clock.elapsed_millis());
    let agent = |cluster: &Cluster| {
        let is_expected = config.findings.agent_silent_after_hours > 0
            && !coordinator_messages::is_revoked(&state, cluster);
        is_expected.then(|| shared.heartbeats.status(&state, cluster, now_ms, clock))
    };
    for command in offline.pending_commands(&state, now_ms, agent) {
        raft.propose_here(core_request(None, command)).await?;
    }
    if state.time_is_frozen() {
        return check_clusters(config, raft, silence).await;
    }
    // Pending changes can delete bundles that a snapshot is reading, so they wait. The other steps
    // continue.
    let due_changes = if raft.is_gc_paused() { Vec::new() } else { state.changes_due(now) };
    for change_id in due_changes {
        let command = Command::PerformChange(PerformChange { change_id });
        raft.propose_here(core_request(None, command)).await?;
    }
    let expired = state.findings().filter(|(_, finding)| state.has_expired(finding, now));
    for key in expired.map(|(key, _)| key.clone()).take(limits::EXPIRED_MAX).collect::<Vec<_>>() {
        raft.propose_here(core_request(None, Command::ClearFinding(ClearFinding { key }))).await?;
    }
    let leases = state.leases_due(now);
    if !leases.is_empty() {
        let command = Command::ExpireLeases(ExpireLeases { leases });
        raft.propose_here(core_request(None, command)).await?;
    }
    let mut sessions = state.sessions_due(now);
    sessions.truncate(limits::EXPIRED_MAX);
    if !sessions.is_empty() {
        let command = Command::ExpireSessions(ExpireSessions { sessions });
        raft.propose_here(core_request(None, command)).await?;
    }
    if let Some(command) = key_maintenance::due(&state, now) {
        raft.propose_here(core_request(None, command)).await?;
    }
    if let Some(command) = missing.check(&state) {
        raft.propose_here(core_request(None, command)).await?;
    }
    for command in outdated::due_commands(&state) {
        raft.propose_here(core_request(None, command)).await?;
    }
    for key in bundle_manager::findings_of_removed_nodes(&state) {
        let command = Command::ClearFinding(ClearFinding { key });
        raft.propose_here(core_request(None, command)).await?;
    }
    if let Some(command) =
        redundancy::finding_command(config.findings, &state, &raft.membership(), now)
    {
        raft.propose_here(core_request(None, command)).await?;
    }
    for command in grants.due_commands(&raft.local().state, now, now_ms) {
        raft.propose_here(core_request(None, command)).await?;
    }
    let view = raft.local();
    let is_waiting = waits_for_restore(&view.state, view.members.contains_key(&FIRST_NODE));
    for command in storage_findings::due_commands(config, &view.state, is_waiting) {
        raft.propose_here(core_request(None, command)).await?;
    }
    for command in crate::setting_findings::due_commands(config, &view.state) {
        raft.propose_here(core_request(None, command)).await?;
    }
    check_clusters(config, raft, silence).await?;
    first_policies
}

/// Reports silent agents and missed RPOs, and requests drills. This continues while log time is
/// ahead of the clocks, but not while it is frozen behind them.
async fn check_clusters(
    config: &Config,
    raft: &RaftNode,
    silence: &mut SilenceWatch,
) -> Result<(), ApiError> {
    let state = raft.local().state;
    let now = raft.current_time(&state);
    if state.time_is_frozen() && now.log_lead_ms() == 0 {
        return Ok(());
    }
    for command in silence.pending_commands(config.findings, &state.for_ages(now), now) {
        raft.propose_here(core_request(None, command)).await?;
    }
    let enforced = policy_enforcement::due_commands(&raft.local().state.for_ages(now), now.log);
    let enforced = enforced.into_iter();
    try_join_all(enforced.map(|command| raft.propose_here(core_request(None, command)))).await?;
    Ok(())
}
