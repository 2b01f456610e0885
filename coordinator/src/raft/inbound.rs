//! Handles Raft messages from other coordinators. The handlers take and return encoded messages.

use std::sync::atomic::Ordering;

use openraft::raft::AppendEntriesResponse;
use proto::ApiError;
use proto_types::Code;
use storage::raft_types::{LogId, Vote};

use super::errors::{internal, stopped};
use super::failover::overrides_lease;
use super::history_guard::Admission;
use super::node::RaftNode;
use super::snapshot_data::SnapshotData;
use super::wire;

impl RaftNode {
    fn admit(
        &self,
        vote: &Vote,
        entries: impl Iterator<Item = LogId>,
        message: &[u8],
    ) -> Result<Admission, ApiError> {
        let handshake = wire::read_handshake(message)?;
        self.guard.admit(vote, entries, handshake, self.timing.election_timeout_max_ms)
    }

    pub(crate) async fn handle_append(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let request = wire::read_append_request(payload)?;
        let ids = request.entries.iter().map(|entry| entry.log_id);
        let ids = ids.chain(request.prev_log_id).chain(request.leader_commit);
        if let Admission::Challenge(index) = self.admit(&request.vote, ids, payload)? {
            return Ok(wire::challenge(index));
        }
        let committed = request.leader_commit.map(|id| id.index());
        let reply = self.raft.append_entries(request).await;
        if reply.as_ref().is_ok_and(|r| !matches!(r, AppendEntriesResponse::HigherVote(_))) {
            let now_ms = self.env.clock.elapsed_millis();
            self.led_until_ms
                .store(now_ms + self.timing.election_timeout_max_ms, Ordering::Relaxed);
            if let Some(committed) = committed {
                let applied = self.published.borrow().applied.get();
                self.catch_up().record(committed, applied, now_ms);
            }
        }
        reply.map(|r| wire::append_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_vote(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let reply = self.raft.vote(wire::read_vote_request(payload)?).await;
        reply.map(|r| wire::vote_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_pre_vote(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let request = wire::read_vote_request(payload)?;
        let reply = self.raft.pre_vote(request.clone()).await;
        let mut reply = reply.map_err(|error| stopped(&error.to_string()))?;
        reply.vote_granted |= overrides_lease(&request, &reply, self.failed_leader());
        Ok(wire::vote_reply(&reply))
    }

    pub(crate) async fn handle_transfer(&self, payload: &[u8]) -> Result<Vec<u8>, ApiError> {
        let reply = self.raft.handle_transfer_leader(wire::read_transfer_request(payload)?).await;
        reply.map(|r| wire::transfer_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }

    pub(crate) async fn handle_snapshot(
        &self,
        head: &[u8],
        data: SnapshotData,
    ) -> Result<Vec<u8>, ApiError> {
        let (vote, meta, _) = wire::read_snapshot_head(head)?;
        if self.admit(&vote, meta.last_log_id.into_iter(), head)? != Admission::Accept {
            // The next heartbeat completes the check.
            return Err(ApiError::new(
                Code::Unavailable,
                format!(
                    "coordinator {} has not yet checked that its Raft log matches the leader's; \
                     try again",
                    self.this
                ),
            ));
        }
        let applied = self.published.borrow().applied.get();
        let (skipped_entry_saver, raft) = (self.skipped_entry_saver.clone(), self.raft.clone());
        let (report, done) = tokio::sync::oneshot::channel();
        // Run to completion even if the leader disconnects, so that a failed write is never missed.
        self.env.spawn.task(
            "install-snapshot",
            Box::pin(async move {
                let _ = report
                    .send(skipped_entry_saver.install(&raft, applied, vote, meta, data).await);
            }),
        );
        let installed =
            done.await.map_err(|_| internal("the snapshot task stopped unexpectedly"))?;
        let reply = installed.map_err(|error| stopped(&error.to_string()))?;
        reply.map(|r| wire::snapshot_reply(&r)).map_err(|error| stopped(&error.to_string()))
    }
}
