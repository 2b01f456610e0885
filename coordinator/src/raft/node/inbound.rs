//! Handles Raft messages from other coordinators. The handlers take and return encoded messages.

use std::sync::atomic::Ordering;

use openraft::raft::{AppendEntriesRequest, AppendError};
use proto::ApiError;
use proto_types::Code;
use storage::raft::types::{LogId, TypeConfig as C, Vote};

use super::RaftNode;
use super::failover::overrides_lease;
use crate::raft::errors::{internal, stopped};
use crate::raft::history_guard::Admission;
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::wire;

/// Decodes an append request, and rejects it if its commit index is from a later term than its vote.
///
/// Releases up to 0.2.0 can send such a request if they lose and regain leadership while building
/// it. The follower would apply the request's entries, which the later term may have replaced.
fn read_append(payload: &[u8]) -> Result<AppendEntriesRequest<C>, ApiError> {
    let request = wire::read_append_request(payload)?;
    let term = request.vote.leader_id.term;
    match request.leader_commit {
        Some(commit) if commit.leader_id.term > term => Err(ApiError::new(
            Code::Unavailable,
            format!(
                "rejected an outdated Raft message: it is from term {term}, but commits an entry \
                 of term {}",
                commit.leader_id.term
            ),
        )),
        _ => Ok(request),
    }
}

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
        let request = read_append(payload)?;
        let ids = request.entries.iter().map(|entry| entry.log_id);
        let ids = ids.chain(request.prev_log_id).chain(request.leader_commit);
        if let Admission::Challenge(index) = self.admit(&request.vote, ids, payload)? {
            return Ok(wire::challenge(index));
        }
        let committed = request.leader_commit.map(|id| id.index());
        let reply = self.raft.append_entries(request).await;
        if reply.as_ref().is_ok_and(|r| !matches!(r, Err(AppendError::HigherVote(_)))) {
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

#[cfg(test)]
mod tests {
    use storage::raft::types::log_id;

    use super::*;

    #[test]
    fn append_that_commits_a_later_term_is_rejected() {
        let read = |leader_commit| {
            read_append(&wire::append_request(&AppendEntriesRequest {
                vote: Vote::new_committed(3, 1),
                prev_log_id: Some(log_id(3, 1, 9)),
                entries: Vec::new(),
                leader_commit,
            }))
        };
        for commit in [None, Some(log_id(2, 2, 8)), Some(log_id(3, 1, 12))] {
            assert!(read(commit).is_ok(), "{commit:?}");
        }
        let error = read(Some(log_id(4, 1, 12))).expect_err("term 4 is after term 3");
        assert!(error.is_retryable(), "the leader must back off: {error}");
    }
}
