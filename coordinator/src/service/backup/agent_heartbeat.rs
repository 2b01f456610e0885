//! Handler for agent heartbeats (`Attend`).
//!
//! The response tells an agent whether it is active or on standby, and carries its schedules and
//! tasks. A finding is open for as long as two agents run from copies of the same directory.

use std::net::IpAddr;
use std::time::Duration;

use coordinator_core::finding_kinds::{AGENT_COPIED, CLUSTER_UNKNOWN};
use coordinator_core::{
    AgentVersion, Cluster, Command, FindingHandle, FindingScope, RecordAgent, RecordSchedules,
    State,
};
use futures::future::join_all;
use proto::ApiError;
use proto::v1::{
    self, AgentProcess, AttendRequest, AttendResponse, HeardAgent, HeardAgentsRequest,
};
use proto_types::{ClusterId, Code, Level, NodeId};

use crate::agents::active::{copies, preferred_agent};
use crate::raft::core_request;
use crate::service::policies::protection;
use crate::service::request::convert;
use crate::service::{ServiceContext, members, unknown_cluster_error};

const HOST_CHARS_MAX: usize = 64;
/// Timeout for fetching the agent heartbeats that another coordinator has received.
const PEER_DEADLINE: Duration = Duration::from_millis(800);
const RECORD_DEADLINE: Duration = Duration::from_secs(1);

/// Describes an agent by host, address and start time, so that a user can locate it.
fn describe_agent(process: &AgentProcess, address: &str) -> String {
    let started = i64::try_from(process.started_ms).ok();
    let started = started.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let started = started.map_or_else(|| "at an unknown time".to_owned(), |at| format!("{at:.0}"));
    format!("the agent on {} ({address}, started {started})", process.host)
}

fn validate_process(process: Option<AgentProcess>) -> Result<AgentProcess, ApiError> {
    let process = process.ok_or_else(|| convert::invalid("process: missing"))?;
    if process.directory_id.len() != 16 || process.place_id.len() != 16 {
        return Err(convert::invalid("process: expected IDs of 16 bytes"));
    }
    let host = process.host.chars().filter(|c| !c.is_control()).take(HOST_CHARS_MAX).collect();
    Ok(AgentProcess { host, ..process })
}

impl ServiceContext {
    /// Collects the heartbeats that any coordinator has received from a cluster's agents.
    async fn collect_heartbeats(&self, cluster: ClusterId) -> Vec<HeardAgent> {
        let nodes = members::all_coordinators(&self.raft.local());
        let others = nodes.keys().filter(|node| **node != self.config.node_id);
        let asked = others.map(|node| self.fetch_peer_heartbeats(*node, cluster));
        let mut seen: Vec<HeardAgent> = join_all(asked).await.into_iter().flatten().collect();
        seen.extend(self.agent_heartbeats.agents_of(cluster, self.env.clock.elapsed_millis()));
        // If an agent has switched coordinators, keep only its most recent heartbeat.
        seen.sort_by_key(|agent| agent.silent_ms);
        let mut places = std::collections::BTreeSet::new();
        seen.retain(|agent| {
            places.insert(agent.process.as_ref().map(|process| process.place_id.clone()))
        });
        seen
    }

    async fn fetch_peer_heartbeats(&self, node: NodeId, cluster: ClusterId) -> Vec<HeardAgent> {
        let Some(mut peer) = self.peers.get(node) else { return Vec::new() };
        let request = HeardAgentsRequest { cluster_id: convert::bytes_of(cluster.as_bytes()) };
        match tokio::time::timeout(PEER_DEADLINE, peer.heard_agents(request)).await {
            Ok(Ok(answer)) => answer.into_inner().agents,
            // A peer that is unreachable is treated as having no heartbeats.
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    /// Rejects an agent whose cluster is unknown to a restored fleet, and raises a finding.
    /// Otherwise its missing backups would go unnoticed.
    async fn require_known(
        &self,
        cluster: ClusterId,
        process: &AgentProcess,
        address: &str,
    ) -> Result<(), ApiError> {
        if self.raft.local().state.cluster(&cluster).is_some() {
            return Ok(());
        }
        // This coordinator may just be lagging, so confirm with a quorum read.
        let state = self.view(false).await?.state;
        let refused = unknown_cluster_error(&state);
        if state.cluster(&cluster).is_some() || refused.code() != Code::ClusterNotFound {
            return Ok(());
        }
        let finding = FindingHandle::new(&CLUSTER_UNKNOWN, FindingScope::Fleet, cluster);
        if finding.open_finding(&state).is_none() {
            let message = format!(
                "{} cannot back up because its cluster is not registered: it enrolled after the \
                 snapshot from which the fleet was restored",
                describe_agent(process, address)
            );
            self.propose_finding(finding.raise(message).into()).await;
        }
        Err(refused)
    }

    /// Records an agent's heartbeat and responds with whether the agent may be active.
    pub(crate) async fn handle_heartbeat(
        &self,
        cluster: ClusterId,
        address: Option<IpAddr>,
        message: AttendRequest,
    ) -> Result<AttendResponse, ApiError> {
        let process = validate_process(message.process)?;
        let address = address.map_or_else(|| "unknown address".to_owned(), |ip| ip.to_string());
        self.require_known(cluster, &process, &address).await?;
        let now_ms = self.env.clock.elapsed_millis();
        let finding = FindingHandle::of_cluster(&AGENT_COPIED, cluster);
        let is_open = finding.open_finding(&self.raft.local().state).is_some();
        let gathers = is_open || self.agent_heartbeats.needs_peer_query(cluster, &process, now_ms);
        let seen = match gathers {
            true => self.collect_heartbeats(cluster).await,
            false => self.agent_heartbeats.agents_of(cluster, now_ms),
        };
        // A replacement pod starts while its predecessor shuts down. Unless the two were seen running
        // concurrently, it takes over as soon as the predecessor has left.
        let standby_ms = if is_open { message.waits_ms } else { 0 };
        let rival = preferred_agent(&process, standby_ms, &seen);
        let agent = HeardAgent {
            process: Some(AgentProcess { acts: rival.is_none(), ..process.clone() }),
            address: address.clone(),
            silent_ms: 0,
            has_left: message.leaves,
        };
        self.agent_heartbeats.record(cluster, agent, now_ms, gathers);
        let Some(rival) = rival else {
            self.heartbeats.record(cluster, self.env.clock.elapsed_millis(), 0, message.leaves);
            // The version may not have been recorded when the agent opened its session.
            if self.raft.local().state.cluster(&cluster).is_some_and(|row| row.agent.is_none()) {
                self.record_agent(cluster, message.agent).await;
            }
            if is_open && copies(&process, &seen).all(|(copy, _)| copy.has_left) {
                self.propose_finding(finding.clear()).await;
            }
            return Ok(AttendResponse {
                held: String::new(),
                assignment: self.exchange_assignment(cluster, message.schedules).await,
                coordinators: self.client_addresses(),
            });
        };
        let other = rival.process.as_ref().map(|other| describe_agent(other, &rival.address));
        let held = format!(
            "two agents are running from copies of the same directory: {} is active, and {} is on \
             standby while the active one sends heartbeats",
            other.unwrap_or_default(),
            describe_agent(&process, &address)
        );
        // The rival sent a heartbeat after this agent started waiting, so the two are running
        // concurrently and this is not a restart.
        let are_both_there = !rival.has_left && rival.silent_ms < message.waits_ms;
        if are_both_there && !is_open && !message.leaves {
            self.propose_finding(finding.raise(&held).into()).await;
        }
        Ok(AttendResponse { held, coordinators: self.client_addresses(), assignment: None })
    }

    /// Records the schedules that an agent follows if they have changed, and returns its assignment.
    async fn exchange_assignment(
        &self,
        cluster: ClusterId,
        reported: Option<v1::AgentSchedules>,
    ) -> Option<v1::AgentAssignment> {
        let (state, schedules) =
            (self.raft.local().state, protection::reported_schedules(reported?));
        let row = state.cluster(&cluster)?;
        if state.agent_schedules(&cluster).cloned().unwrap_or_default() != schedules {
            let command = Command::RecordSchedules(RecordSchedules { cluster, schedules });
            // The heartbeat must succeed without a quorum, and the next one repeats the report.
            let recording = self.propose_checked(core_request(None, command));
            let _ = tokio::time::timeout(RECORD_DEADLINE, recording).await;
        }
        Some(protection::assignment(&state, row))
    }

    /// Records the version of a cluster's agent if it has changed.
    pub(crate) async fn record_agent(&self, cluster: ClusterId, agent: Option<v1::AgentVersion>) {
        let agent = agent.and_then(|v1::AgentVersion { version, level }| {
            let level = Level::new(u16::try_from(level).ok().filter(|level| *level > 0)?);
            Some(AgentVersion { version, level }).filter(AgentVersion::is_valid)
        });
        let state = self.raft.local().state;
        let has_changed = state.cluster(&cluster).is_some_and(|row| row.agent != agent);
        if has_changed {
            let command = Command::RecordAgent(RecordAgent { cluster, agent });
            if let Err(error) = self.propose_checked(core_request(None, command)).await {
                tracing::warn!(%error, "cannot record the agent's version");
            }
        }
    }

    /// Adds the state of their agents and policies to these clusters.
    pub(crate) fn add_agents<'a>(
        &self,
        state: &State,
        clusters: impl Iterator<Item = &'a mut v1::Cluster>,
    ) {
        let (state, now) = self.raft.state_for_ages(state);
        for cluster in clusters {
            let id = ClusterId::from_slice(&cluster.cluster_id).ok();
            let Some(row) = id.and_then(|id| state.cluster(&id)) else { continue };
            let (agent, is_offline) = self.agent_status_at(&state, row, now);
            cluster.agent = Some(agent);
            cluster.protection = Some(protection::of_cluster(&state, row, is_offline, now));
        }
    }

    /// Returns the state of a cluster's agent, and whether it has stopped or never run.
    pub(crate) fn agent_status(&self, state: &State, cluster: &Cluster) -> (v1::AgentStatus, bool) {
        self.agent_status_at(state, cluster, self.env.clock.now())
    }

    /// Like [`Self::agent_status`], and measures the age of the last commit from `now`.
    fn agent_status_at(
        &self,
        state: &State,
        cluster: &Cluster,
        now: proto_types::LogTime,
    ) -> (v1::AgentStatus, bool) {
        let clock = &self.env.clock;
        let mut agent = self.heartbeats.status(state, cluster, clock.elapsed_millis(), now);
        if agent.last_seen_ms > 0 {
            // Log time may be in the future.
            agent.last_seen_ms = clock.now().minus_millis(agent.silent_ms).as_millis().max(1);
        }
        let is_offline = agent.stopped || agent.last_seen_ms == 0;
        (agent, is_offline)
    }

    /// Raises or clears a finding. A failure is only logged, because the next heartbeat from either
    /// agent retries it.
    async fn propose_finding(&self, finding: Command) {
        if let Err(error) = self.propose_checked(core_request(None, finding)).await {
            tracing::warn!(%error, "cannot record a finding about an agent");
        }
    }
}
