//! Starts an election as soon as a quorum agrees that the leader has failed.
//!
//! openraft waits for the leader's lease and then for an election timeout, even if the leader's
//! process has exited. Here, a follower that misses a heartbeat probes the leader. If the probe
//! fails, the follower asks for pre-votes, which only voters whose own probe has failed grant. With
//! a quorum, it holds the same kind of election as a leadership transfer, which ignores the lease.
//!
//! This affects only the timing of elections: no read or write relies on the lease (invariant R6).
//! A follower without a quorum changes no Raft state, and openraft's timer remains as the fallback.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use proto::v1;
use proto_types::NodeId;
use storage::raft::types::{TypeConfig as C, Vote};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::RaftNode;
use crate::raft::state_machine::voters;
use crate::raft::wire;

/// Pre-vote rounds after each failed probe. The other voters may notice the failure a little later.
const PRE_VOTE_ROUNDS: u32 = 5;
/// Requests per probe. The first may use a connection that timed out while this node was stalled.
const PROBE_ATTEMPTS: u32 = 3;

/// Identifies the latest message from a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderContact {
    vote: Vote,
    /// Arrival time, in elapsed milliseconds.
    at_ms: u64,
}

/// A follower's view of its leader's health.
#[derive(Default)]
pub(crate) struct FailureDetector {
    pub(crate) may_campaign: AtomicBool,
    /// The last contact before a failed probe. Any later contact makes it obsolete.
    failed_after: watch::Sender<Option<LeaderContact>>,
}

impl RaftNode {
    /// Monitors the leader until the future is dropped.
    pub(crate) async fn monitor_leader(&self) {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        let overdue = heartbeat * 3 / 2;
        loop {
            let Some(contact) = self.leader_contact() else {
                sleep(heartbeat).await;
                continue;
            };
            let silence = self.env.clock.elapsed_millis().saturating_sub(contact.at_ms);
            sleep(overdue.saturating_sub(Duration::from_millis(silence))).await;
            if self.leader_contact() != Some(contact) {
                continue;
            }
            let has_failed = self.probe_fails(contact, overdue).await;
            self.failure_detector.failed_after.send_replace(has_failed.then_some(contact));
            if !has_failed {
                sleep(heartbeat).await;
            }
            for round in (0..PRE_VOTE_ROUNDS).take_while(|_| self.failed_leader().is_some()) {
                self.campaign(contact.vote).await;
                sleep(heartbeat * (1 << round) / 8).await;
            }
        }
    }

    /// Returns `None` unless this node follows a leader that has contacted it.
    fn leader_contact(&self) -> Option<LeaderContact> {
        let vote = self.raft.metrics().borrow_watched().vote;
        let lease_end_ms = self.led_until_ms.load(Ordering::Relaxed);
        let at_ms = lease_end_ms.checked_sub(self.timing.election_timeout_max_ms)?;
        (vote.committed && vote.leader_id.node_id != self.this.get())
            .then_some(LeaderContact { vote, at_ms })
    }

    /// Returns the leader's vote if its probe has failed and it has been silent since.
    pub(crate) fn failed_leader(&self) -> Option<Vote> {
        let failed_after = (*self.failure_detector.failed_after.borrow())?;
        (self.leader_contact() == Some(failed_after)).then_some(failed_after.vote)
    }

    /// Sends the leader a request that its Raft task must answer. Returns `true` if new connections
    /// fail, or if the leader stays silent for the rest of its lease.
    async fn probe_fails(&self, contact: LeaderContact, mut silence: Duration) -> bool {
        let Some(mut leader) = self.peers.get(NodeId::new(contact.vote.leader_id.node_id)) else {
            return false;
        };
        let mut probe = std::pin::pin!(async {
            for _ in 0..PROBE_ATTEMPTS {
                // Only transport errors have a source. A healthy leader also responds with an
                // error if its followers have stalled, because it has no quorum yet.
                let response = leader.get_read_index(v1::GetReadIndexRequest {}).await;
                if !response.is_err_and(|status| status.source().is_some()) {
                    return false;
                }
            }
            true
        });
        let tick = Duration::from_millis(self.timing.heartbeat_ms) / 2;
        // Count ticks instead of reading the clock, so that a stall of this node is not attributed
        // to the leader.
        while self.leader_contact() == Some(contact) {
            if let Ok(has_failed) = timeout(tick, &mut probe).await {
                return has_failed;
            }
            silence += tick;
            if silence >= Duration::from_millis(self.timing.election_timeout_max_ms) {
                return true;
            }
        }
        false
    }

    /// Runs one pre-vote round, and starts an election if a quorum grants it.
    async fn campaign(&self, failed: Vote) {
        let voters = voters(&self.raft.metrics().borrow_watched().membership_config);
        let members = voters.all();
        if !self.failure_detector.may_campaign.load(Ordering::Relaxed)
            || !members.contains(&self.this)
        {
            return;
        }
        let payload = wire::vote_request(&VoteRequest {
            vote: Vote::new(failed.leader_id.term + 1, self.this.get()),
            last_log_id: self.log.bounds().last,
            leadership_transfer_from: Some(failed),
        });
        let message = &v1::RaftMessage { payload: payload.into() };
        let limit = Duration::from_millis(self.timing.heartbeat_ms);
        let mut grants: FuturesUnordered<_> = self
            .peers
            .all()
            .filter(|(node, _)| members.contains(node))
            .map(|(node, mut peer)| async move {
                let reply = timeout(limit, peer.pre_vote(message.clone())).await.ok()?.ok()?;
                wire::read_vote_reply(&reply.get_ref().payload).ok()?.vote_granted.then_some(node)
            })
            .collect();
        let mut granted = BTreeSet::from([self.this]);
        while !voters.have_majority(&granted) {
            let Some(grant) = grants.next().await else { return };
            granted.extend(grant);
        }
        if self.failed_leader() == Some(failed) {
            tracing::info!(
                leader = failed.leader_id.node_id,
                "a quorum cannot reach the leader; starting an election"
            );
            let request = TransferLeaderRequest::new(failed, self.this.get(), None);
            // openraft ignores the request if the leader has changed. `RaftNode::failed` reports errors.
            let _ = self.raft.handle_transfer_leader(request).await;
        }
    }
}

/// Returns whether to grant a pre-vote that openraft has rejected with `own`, because only the
/// lease of the `failed` leader prevents it.
pub(crate) fn overrides_lease(
    request: &VoteRequest<C>,
    own: &VoteResponse<C>,
    failed: Option<Vote>,
) -> bool {
    request.leadership_transfer_from == Some(own.vote)
        && failed == Some(own.vote)
        && request.vote.leader_id.term > own.vote.leader_id.term
        && request.last_log_id >= own.last_log_id
}

#[cfg(test)]
mod tests {
    use storage::raft::types::log_id;

    use super::*;

    #[test]
    fn pre_vote_needs_a_failed_leader_and_current_log() {
        let leader = Vote::new_committed(3, 1);
        let own = VoteResponse::new(leader, Some(log_id(3, 1, 9)), false);
        let grants = |term, index, leadership_transfer_from, failed| {
            let (vote, last_log_id) = (Vote::new(term, 2), Some(log_id(3, 1, index)));
            let request = VoteRequest { vote, last_log_id, leadership_transfer_from };
            overrides_lease(&request, &own, failed)
        };
        let (current, earlier) = (Some(leader), Some(Vote::new_committed(2, 1)));
        assert!(grants(4, 9, current, current));
        assert!(!grants(4, 9, current, None), "the leader is healthy");
        assert!(!grants(4, 9, current, earlier), "an earlier leader failed");
        assert!(!grants(4, 9, earlier, current), "the candidate replaces an earlier leader");
        assert!(!grants(4, 8, current, current), "the candidate's log is behind");
        assert!(!grants(3, 9, current, current), "the candidate's term is behind");
        assert!(!grants(4, 9, None, current), "the lease would reject the election");
    }
}
