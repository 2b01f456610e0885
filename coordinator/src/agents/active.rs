//! Tracks agent heartbeats and selects the active agent among duplicates.
//!
//! Agents send a heartbeat every few seconds. Several can run from copies of one directory, for
//! example on a cloned machine, a volume restored elsewhere or a second replica. The active agent
//! stays active as long as its heartbeats arrive. A process restarted in the same place inherits
//! its predecessor's status, because the directory lock prevents both from running.
//!
//! Each coordinator keeps heartbeats only in memory and queries its peers when necessary.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Mutex;

use proto::v1::{AgentProcess, HeardAgent};
use proto_types::{ClusterId, lock};

/// Time without a heartbeat after which an agent counts as stopped or suspended. It allows for
/// three heartbeats and one unavailable coordinator.
pub(crate) const HEARTBEAT_TIMEOUT_MS: u64 = 20_000;
/// Time without a heartbeat after which an agent is forgotten.
const HEARTBEAT_RETENTION_MS: u64 = 600_000;
/// Maximum number of directory copies tracked per cluster. A cluster has one agent, or two by
/// mistake.
const PLACES_MAX: usize = 16;
/// Maximum interval between queries to the other coordinators.
const PEER_QUERY_INTERVAL_MS: u64 = 30_000;

/// The latest agent heartbeats that this coordinator received, by cluster.
#[derive(Default)]
pub(crate) struct AgentHeartbeatRegistry(Mutex<HashMap<ClusterId, Vec<ReceivedAgentHeartbeat>>>);

struct ReceivedAgentHeartbeat {
    agent: HeardAgent,
    at_ms: u64,
    /// Time of the last query to the other coordinators for this agent.
    gathered_ms: u64,
}

impl AgentHeartbeatRegistry {
    /// Records a heartbeat received at `now_ms`.
    pub(crate) fn record(
        &self,
        cluster: ClusterId,
        agent: HeardAgent,
        now_ms: u64,
        gathered: bool,
    ) {
        let mut all = lock(&self.0);
        let seen = all.entry(cluster).or_default();
        let place = place(&agent);
        let before = seen.iter().position(|known| self::place(&known.agent) == place);
        let before = before.map(|at| seen.remove(at));
        let gathered_ms = match before {
            Some(before) if !gathered => before.gathered_ms,
            _ => now_ms,
        };
        seen.retain(|known| now_ms.saturating_sub(known.at_ms) < HEARTBEAT_RETENTION_MS);
        if seen.len() >= PLACES_MAX {
            seen.remove(0);
        }
        seen.push(ReceivedAgentHeartbeat { agent, at_ms: now_ms, gathered_ms });
    }

    /// Returns the agents of a cluster from which this coordinator has received heartbeats.
    pub(crate) fn agents_of(&self, cluster: ClusterId, now_ms: u64) -> Vec<HeardAgent> {
        let all = lock(&self.0);
        let seen = all.get(&cluster).into_iter().flatten();
        let agents = seen.map(|known| {
            let silent_ms = now_ms.saturating_sub(known.at_ms);
            HeardAgent { silent_ms, ..known.agent.clone() }
        });
        agents.collect()
    }

    /// Returns whether the other coordinators must be queried before this agent gets a response.
    pub(crate) fn needs_peer_query(
        &self,
        cluster: ClusterId,
        asks: &AgentProcess,
        now_ms: u64,
    ) -> bool {
        let all = lock(&self.0);
        let known = all.get(&cluster).into_iter().flatten();
        let mut known = known.filter(|known| place(&known.agent) == asks.place_id);
        let is_fresh = |known: &ReceivedAgentHeartbeat| {
            now_ms.saturating_sub(known.gathered_ms) < PEER_QUERY_INTERVAL_MS
        };
        !asks.acts || !known.next().is_some_and(is_fresh)
    }
}

fn place(agent: &HeardAgent) -> &[u8] {
    agent.process.as_ref().map_or(&[], |process| &process.place_id)
}

/// Returns the other processes that run from copies of the same directory and sent a recent
/// heartbeat.
pub(crate) fn copies<'a>(
    asks: &'a AgentProcess,
    seen: &'a [HeardAgent],
) -> impl Iterator<Item = (&'a HeardAgent, &'a AgentProcess)> {
    let seen = seen.iter().filter(|agent| agent.silent_ms < HEARTBEAT_TIMEOUT_MS);
    seen.filter_map(|agent| Some((agent, agent.process.as_ref()?))).filter(|(_, process)| {
        process.directory_id == asks.directory_id && process.place_id != asks.place_id
    })
}

/// Returns the agent that takes precedence over `asks`, or `None` if `asks` may be active.
/// `waits_ms` is how long `asks` has been on standby.
pub(crate) fn preferred_agent<'a>(
    asks: &'a AgentProcess,
    waits_ms: u64,
    seen: &'a [HeardAgent],
) -> Option<&'a HeardAgent> {
    let mut here = seen.iter().filter(|agent| place(agent) == asks.place_id);
    let was_active =
        |agent: &HeardAgent| agent.process.as_ref().is_some_and(|process| process.acts);
    let acts =
        asks.acts || here.any(|agent| agent.silent_ms < HEARTBEAT_TIMEOUT_MS && was_active(agent));
    // If two agents became active without knowing of each other, the older one wins.
    let rank = |acts: bool, process: &'a AgentProcess| {
        (acts, Reverse(process.started_ms), &process.place_id[..])
    };
    // An agent that exited may restart or be replaced shortly. A process started since then takes
    // over immediately; one that was already on standby takes over a little later.
    let exists = |agent: &HeardAgent| !agent.has_left || agent.silent_ms < waits_ms;
    copies(asks, seen)
        .filter(|(agent, process)| exists(agent) && rank(process.acts, process) > rank(acts, asks))
        .max_by_key(|(_, process)| rank(process.acts, process))
        .map(|(agent, _)| agent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

    fn process(place: u8, started_ms: u64, acts: bool) -> AgentProcess {
        AgentProcess {
            directory_id: vec![7; 16].into(),
            place_id: vec![place; 16].into(),
            host: format!("host-{place}"),
            started_ms,
            acts,
        }
    }

    fn seen(process: AgentProcess, silent_ms: u64) -> HeardAgent {
        HeardAgent { process: Some(process), silent_ms, ..HeardAgent::default() }
    }

    /// Returns the place ID of the agent that takes precedence, or 0 if there is none.
    fn preferred_place(asks: &AgentProcess, waits_ms: u64, all: &[HeardAgent]) -> u8 {
        preferred_agent(asks, waits_ms, all).map_or(0, |agent| place(agent)[0])
    }

    #[test]
    fn copy_is_refused_while_active_agent_sends_heartbeats() {
        let first = seen(process(1, 10, true), 4_000);
        let copy = process(2, 5, false);
        assert_eq!(preferred_place(&copy, 0, &[]), 0);
        assert_eq!(preferred_place(&copy, 0, std::slice::from_ref(&first)), 1);
        let silent = seen(process(1, 10, true), HEARTBEAT_TIMEOUT_MS);
        assert_eq!(preferred_place(&copy, 9_000, &[silent]), 0);
        // A separate installation of the agent is not a copy. It takes over as the newer instance.
        let other = AgentProcess { directory_id: vec![8; 16].into(), ..copy.clone() };
        assert_eq!(preferred_place(&other, 0, std::slice::from_ref(&first)), 0);
        // A copy on standby does not affect the active agent.
        assert_eq!(preferred_place(&process(1, 10, true), 0, &[seen(copy, 0), first]), 0);
    }

    #[test]
    fn process_restarted_in_place_resumes_immediately() {
        let killed = seen(process(1, 10, true), 100);
        let waits = seen(process(2, 5, false), 0);
        assert_eq!(preferred_place(&process(1, 90, false), 0, &[killed.clone(), waits.clone()]), 0);
        // The agent shut down cleanly and restarted.
        let left = HeardAgent { has_left: true, ..killed.clone() };
        assert_eq!(preferred_place(&process(1, 90, false), 0, &[left.clone(), waits]), 0);
        // A rebooted machine or a pod on another node takes over immediately if its predecessor
        // reported its shutdown, and otherwise after the heartbeat timeout.
        assert_eq!(preferred_place(&process(3, 90, false), 0, std::slice::from_ref(&left)), 0);
        assert_eq!(preferred_place(&process(3, 90, false), 0, &[killed]), 1);
        // A copy that was already on standby gives the agent time to restart.
        assert_eq!(preferred_place(&process(2, 5, false), 60_000, &[left]), 1);
    }

    #[test]
    fn two_active_agents_agree_on_one_winner() {
        for (a, b) in [(10, 20), (20, 10), (10, 10)] {
            let (one, two) = (process(1, a, true), process(2, b, true));
            let all = [seen(one.clone(), 0), seen(two.clone(), 0)];
            let held = [preferred_place(&one, 0, &all), preferred_place(&two, 0, &all)];
            assert_eq!(held.iter().filter(|rival| **rival == 0).count(), 1, "{held:?}");
            assert_eq!(held[0] == 0, a < b, "{held:?}");
        }
    }

    #[test]
    fn attendance_keeps_latest_heartbeats_within_limit() {
        let agent_heartbeats = AgentHeartbeatRegistry::default();
        let first = process(1, 10, true);
        assert!(agent_heartbeats.needs_peer_query(CLUSTER, &first, 0), "no agent is known yet");
        agent_heartbeats.record(CLUSTER, seen(first.clone(), 0), 1000, true);
        assert!(!agent_heartbeats.needs_peer_query(
            CLUSTER,
            &first,
            1000 + PEER_QUERY_INTERVAL_MS - 1
        ));
        agent_heartbeats.record(CLUSTER, seen(first.clone(), 0), 6000, false);
        assert!(agent_heartbeats.needs_peer_query(CLUSTER, &first, 1000 + PEER_QUERY_INTERVAL_MS));
        assert!(
            agent_heartbeats.needs_peer_query(CLUSTER, &process(1, 10, false), 6000),
            "it does not act yet"
        );
        let known = agent_heartbeats.agents_of(CLUSTER, 6500);
        assert_eq!(known.iter().map(|agent| agent.silent_ms).collect::<Vec<_>>(), [500]);
        for place in 2..100 {
            agent_heartbeats.record(CLUSTER, seen(process(place, 0, false), 0), 7000, true);
        }
        assert_eq!(agent_heartbeats.agents_of(CLUSTER, 7000).len(), PLACES_MAX);
        agent_heartbeats.record(CLUSTER, seen(first, 0), 7000 + HEARTBEAT_RETENTION_MS, true);
        assert_eq!(agent_heartbeats.agents_of(CLUSTER, 7000 + HEARTBEAT_RETENTION_MS).len(), 1);
    }
}
