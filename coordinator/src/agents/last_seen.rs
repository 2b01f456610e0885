//! Tracks when each cluster's agent was last seen.
//!
//! An agent sends its heartbeats to one coordinator. The coordinators exchange them in memory, so
//! any of them can report on every agent without writing heartbeats to the Raft log.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{Cluster, State};
use futures::future::join_all;
use proto::env::Env;
use proto::v1;
use proto_types::{ClusterId, LogTime, lock};

use crate::peers::Peers;
use crate::raft::RaftNode;

/// An agent that is silent for this long counts as stopped. This leaves time to fail over to another
/// coordinator and for one exchange.
const STOPPED_AFTER_MS: u64 = 60_000;
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    /// On this coordinator's monotonic clock; negative if it was before that clock started.
    at_ms: i128,
    shut_down: bool,
}

impl Heartbeat {
    fn age_ms(self, now_ms: u64) -> u64 {
        u64::try_from(i128::from(now_ms) - self.at_ms).unwrap_or(0)
    }
}

/// The latest heartbeat of each agent.
pub(crate) struct Heartbeats {
    started_ms: u64,
    latest: Mutex<BTreeMap<ClusterId, Heartbeat>>,
}

impl Heartbeats {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self { started_ms: now_ms, latest: Mutex::default() }
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<ClusterId, Heartbeat>> {
        lock(&self.latest)
    }

    /// Records a heartbeat that was `age_ms` old at `now_ms`, unless a later one is known.
    pub(crate) fn record(&self, cluster: ClusterId, now_ms: u64, age_ms: u64, shut_down: bool) {
        let heartbeat = Heartbeat { at_ms: i128::from(now_ms) - i128::from(age_ms), shut_down };
        let mut latest = self.latest();
        let known = latest.entry(cluster).or_insert(heartbeat);
        if known.at_ms <= heartbeat.at_ms {
            *known = heartbeat;
        }
    }

    pub(crate) fn list(&self, now_ms: u64) -> Vec<v1::AgentHeartbeat> {
        let message = |(cluster, heartbeat): (&ClusterId, &Heartbeat)| v1::AgentHeartbeat {
            cluster_id: Bytes::copy_from_slice(cluster.as_bytes()),
            age_ms: heartbeat.age_ms(now_ms),
            shut_down: heartbeat.shut_down,
        };
        self.latest().iter().map(message).collect()
    }

    /// The state of a cluster's agent. `now_ms` is monotonic time and `clock` is wall-clock time.
    pub(crate) fn status(
        &self,
        state: &State,
        cluster: &Cluster,
        now_ms: u64,
        clock: LogTime,
    ) -> v1::AgentStatus {
        let heartbeat = self.latest().get(&cluster.id).copied();
        let commit_age = state.last_certain_commit(cluster).map(|time| clock.millis_since(time));
        let silent_ms =
            heartbeat.map(|last| last.age_ms(now_ms)).into_iter().chain(commit_age).min();
        let is_silent = silent_ms.is_some_and(|ms| ms >= STOPPED_AFTER_MS);
        let stopped = match heartbeat {
            Some(last) => last.shut_down || is_silent,
            // The oldest release sends no heartbeats, and none survive a restart of all coordinators.
            None => {
                let has_listened = now_ms.saturating_sub(self.started_ms) >= STOPPED_AFTER_MS;
                cluster.agent.is_some() && has_listened && is_silent
            }
        };
        v1::AgentStatus {
            version: cluster.agent.as_ref().map(|agent| v1::AgentVersion {
                version: agent.version.clone(),
                level: agent.level.get().into(),
            }),
            last_seen_ms: silent_ms.map_or(0, |ms| clock.as_millis().saturating_sub(ms)),
            silent_ms: silent_ms.unwrap_or(0),
            stopped,
        }
    }
}

/// Merges the heartbeats that the other coordinators know of, until it is dropped.
pub(crate) async fn exchange(env: &Env, raft: &RaftNode, peers: &Peers, heartbeats: &Heartbeats) {
    loop {
        tokio::time::sleep(EXCHANGE_INTERVAL).await;
        // Ages count from before the request, so a heartbeat cannot get younger by being passed around.
        let asked_ms = env.clock.elapsed_millis();
        let answers = peers.all().map(|(_, mut peer)| async move {
            let answer = peer.list_heartbeats(v1::ListHeartbeatsRequest {});
            tokio::time::timeout(EXCHANGE_TIMEOUT, answer).await.ok()?.ok()
        });
        let answers = join_all(answers).await.into_iter().flatten();
        for heartbeat in answers.flat_map(|answer| answer.into_inner().heartbeats) {
            if let Ok(cluster) = ClusterId::from_slice(&heartbeat.cluster_id) {
                let age_ms = heartbeat.age_ms.saturating_add(1);
                heartbeats.record(cluster, asked_ms, age_ms, heartbeat.shut_down);
            }
        }
        let state = raft.local().state;
        heartbeats.latest().retain(|cluster, _| state.cluster(cluster).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn killed_agent_counts_as_stopped_after_a_minute() {
        let fleet = include_bytes!("../../snapshot/tests/fixtures/v4.snapshot");
        let state = coordinator_snapshot::inspect(&fleet[..]).unwrap().state;
        let cluster = state.clusters().next().unwrap();
        let start = state.last_contact(cluster).plus_millis(3_600_000);
        let heartbeats = Heartbeats::new(0);
        let at = |ms| {
            let status = heartbeats.status(&state, cluster, ms, start.plus_millis(ms));
            (status.silent_ms, status.stopped)
        };
        assert_eq!(at(100_000), (3_700_000, false), "this release sends no heartbeats");
        heartbeats.record(cluster.id, 100_000, 0, false);
        heartbeats.record(cluster.id, 101_000, 500_000, true);
        assert_eq!(at(159_999), (59_999, false), "an older heartbeat changes nothing");
        assert_eq!(at(160_000), (60_000, true));
        heartbeats.record(cluster.id, 170_000, 0, true);
        assert_eq!(at(170_000), (0, true), "a clean shutdown shows immediately");
    }
}
