//! Runs a request on the current leader, and retries it across leader changes.

use std::pin::pin;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use openraft::async_runtime::watch::WatchReceiver;
use proto::ApiError;
use proto_types::{Code, NodeId};

use super::RaftNode;
use crate::peers::Peer;
use crate::raft::errors::stopped;

/// The location of the leader.
pub(crate) enum LeaderTarget {
    This,
    Peer(Box<Peer>),
}

impl RaftNode {
    /// Runs `attempt` against the current leader until it succeeds, fails permanently or times out.
    pub(crate) async fn through_leader<T, F, Fut>(
        &self,
        what: &str,
        too_late: Code,
        attempt: F,
    ) -> Result<T, ApiError>
    where
        F: Fn(LeaderTarget) -> Fut,
        Fut: Future<Output = Result<T, ApiError>>,
    {
        let max_wait = self.timing.leader_timeout();
        let started = self.env.clock.elapsed_millis();
        let mut delays = ExponentialBuilder::default()
            .with_min_delay(Duration::from_millis(5))
            .with_max_delay(Duration::from_millis(100))
            .without_max_times()
            .build();
        loop {
            let asked = self.known_leader()?;
            let error = match self.leader(asked) {
                None => ApiError::new(
                    Code::Unavailable,
                    "the coordinators have no leader; try again, and run `strongroom status` if \
                     this persists",
                ),
                Some(leader) => match tokio::time::timeout(
                    max_wait,
                    self.unless_replaced(asked, pin!(attempt(leader))),
                )
                .await
                {
                    Ok(Ok(done)) => return Ok(done),
                    // The leader rejects this node, so the client must try another one.
                    Ok(Err(error)) if error.code() == Code::PermissionDenied => {
                        ApiError::new(Code::Unavailable, error.message())
                    }
                    Ok(Err(error)) => error,
                    Err(_) => ApiError::new(
                        too_late,
                        format!("the leader did not respond to the {what} within {max_wait:?}"),
                    ),
                },
            };
            let waited = self.env.clock.elapsed_millis().saturating_sub(started);
            if !error.is_retryable() || u128::from(waited) >= max_wait.as_millis() {
                return Err(error);
            }
            if let Some(delay) = delays.next() {
                // Retry immediately when a new leader appears. In a planned transfer, the backoff
                // would be the longest delay.
                let _ = tokio::time::timeout(delay, self.wait_for_new_leader(asked)).await;
            }
        }
    }

    /// Abandons a request once its leader has been replaced, because a frozen leader never responds.
    async fn unless_replaced<T>(
        &self,
        leader: Option<NodeId>,
        request: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let replaced = async {
            // Most requests finish sooner, including those during a planned transfer.
            tokio::time::sleep(Duration::from_millis(self.timing.heartbeat_ms)).await;
            self.wait_for_new_leader(leader).await;
        };
        tokio::select! {
            biased;
            response = request => response,
            () = replaced => Err(ApiError::new(
                Code::DeadlineExceeded,
                "the leader was replaced before it responded; the request may still take effect",
            )),
        }
    }

    /// Waits until this node knows a leader other than `before`.
    async fn wait_for_new_leader(&self, before: Option<NodeId>) {
        let mut metrics = self.raft.metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader.map(NodeId::new);
            if leader.is_some() && leader != before {
                return;
            }
            if metrics.changed().await.is_err() {
                // Raft has stopped. The next leader lookup reports why.
                return std::future::pending().await;
            }
        }
    }

    /// Returns the current leader, without copying the metrics as [`RaftNode::status`] does.
    fn known_leader(&self) -> Result<Option<NodeId>, ApiError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Ok(()) => Ok(metrics.current_leader.map(NodeId::new)),
            Err(error) => Err(stopped(&error.to_string())),
        }
    }

    fn leader(&self, leader: Option<NodeId>) -> Option<LeaderTarget> {
        let leader = leader?;
        if leader == self.this {
            return Some(LeaderTarget::This);
        }
        let peer = self.peers.get(leader).filter(|_| self.guard.trusts(leader));
        peer.map(|peer| LeaderTarget::Peer(Box::new(peer)))
    }
}
