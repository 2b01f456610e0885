//! Lets a coordinator follow only a leader whose log contains its committed entries (invariant R5).
//!
//! Raft guarantees this unless disks lose acknowledged writes. openraft relies on it: it treats any
//! entry at or below the commit index as matching, without comparing it, and installs any snapshot
//! with a higher log ID. So the check runs before a leader's message reaches openraft.

use std::io;
use std::sync::{Arc, Mutex};

use prost::Message;
use proto::ApiError;
use proto::env::Env;
use proto_types::{Code, NodeId, lock};
use storage::data_dir::DataDir;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{Entry, LeaderId, LogId, Vote};
use tokio::sync::watch;

use super::history::{Conflict, History, LogPrefix, Milestone, order_conflict};
use super::wire::Handshake;
use crate::state::divergence;

/// The result of checking a leader's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// Pass the message to openraft.
    Accept,
    /// Ask the leader to describe its log up to this index first.
    Challenge(u64),
}

/// A leader that passed the check.
#[derive(Clone, Copy)]
struct VerifiedLeader {
    leader: LeaderId,
    process_id: u64,
    /// The check is repeated after a silence, in which the leader may have been rolled back.
    expires_ms: u64,
}

/// Tracks this node's history and checks leaders against it. Clones share their state.
#[derive(Clone)]
pub(super) struct HistoryGuard(Arc<Inner>);

struct Inner {
    env: Env,
    data_dir: DataDir,
    log: RaftLogStore,
    /// Random, to distinguish this process from an earlier leader with the same term.
    process_id: u64,
    /// The history of the applied entries.
    applied: Mutex<History>,
    /// The history that came with the leader's latest snapshot.
    received: Mutex<History>,
    /// Serializes writes of the summary file.
    saving: Mutex<()>,
    verified: Mutex<Option<VerifiedLeader>>,
    divergence: watch::Sender<Option<String>>,
}

impl HistoryGuard {
    pub(super) fn new(env: Env, data_dir: DataDir, log: RaftLogStore) -> Self {
        // Without the summary, only entries after the newest snapshot can be compared.
        let saved = storage::raft::history::read_summary(&data_dir).ok().flatten();
        let saved = saved.filter(|_| log.bounds().last.is_some());
        let applied = saved.and_then(|bytes| History::decode(&*bytes).ok()).unwrap_or_default();
        Self(Arc::new(Inner {
            process_id: env.random.next_u64(),
            env,
            data_dir,
            log,
            applied: Mutex::new(applied),
            received: Mutex::default(),
            saving: Mutex::default(),
            verified: Mutex::default(),
            divergence: watch::Sender::default(),
        }))
    }

    /// Records an applied entry.
    pub(super) fn record(&self, entry: &Entry) {
        lock(&self.0.applied).push(entry);
    }

    /// Records that the state is now that of a snapshot, which ends before `next_index`.
    pub(super) fn record_snapshot(&self, next_index: u64) {
        let (mut applied, received) = (lock(&self.0.applied), lock(&self.0.received));
        if applied.next_index() < next_index {
            applied.clone_from(&received);
        }
        applied.seek(next_index);
    }

    /// Writes the summary file. Call this before storing a snapshot, which lets the log be purged.
    pub(super) fn save(&self) -> io::Result<()> {
        let _saving = lock(&self.0.saving);
        let bytes = lock(&self.0.applied).encode_to_vec();
        storage::raft::history::write_summary(&self.0.data_dir, &bytes)
    }

    /// Returns the leader's part of an append request, with the answer to a pending challenge.
    pub(super) fn append_handshake(&self, challenge: Option<u64>) -> io::Result<Handshake> {
        let prefix = challenge.map(|index| self.prefix(index)).transpose()?;
        Ok(Handshake { process_id: self.0.process_id, prefix, history: None })
    }

    /// Returns the leader's part of a snapshot header.
    pub(super) fn snapshot_handshake(&self) -> Handshake {
        let history = Some(lock(&self.0.applied).clone());
        Handshake { process_id: self.0.process_id, prefix: None, history }
    }

    fn prefix(&self, index: u64) -> io::Result<LogPrefix> {
        let (log, end) = (&self.0.log, index.saturating_add(1));
        let mut history = lock(&self.0.applied).clone();
        while history.next_index() < end {
            let entries = log.unpurged_entries(history.next_index(), end)?;
            if entries.is_empty() {
                break;
            }
            entries.iter().for_each(|entry| history.push(entry));
        }
        history.seek(end);
        let entry = log.unpurged_entries(index, end)?.first().map(Milestone::of);
        let last_index = log.bounds().last.map_or(0, |id| id.index);
        Ok(LogPrefix { index, last_index, history, entry })
    }

    /// Checks a message from a leader. `entries` are the log IDs that the message names. A leader
    /// stays verified until it has been silent for `valid_ms`.
    ///
    /// # Errors
    /// When the histories have diverged, which also stops this node, or the log cannot be read.
    pub(super) fn admit(
        &self,
        vote: &Vote,
        mut entries: impl Iterator<Item = LogId>,
        handshake: Handshake,
        valid_ms: u64,
    ) -> Result<Admission, ApiError> {
        if let Some(reason) = &*self.0.divergence.borrow() {
            return Err(self.refusal(reason));
        }
        let (leader, process_id) = (vote.leader_id, handshake.process_id);
        let (own_vote, committed) = self.0.log.vote_and_committed();
        if own_vote.is_some_and(|own| leader < own.leader_id) {
            // A deposed leader may lack committed entries. openraft rejects its message.
            return Ok(Admission::Accept);
        }
        if let Some(committed) = committed {
            let mut conflict = entries.find_map(|entry| order_conflict(committed, entry));
            let is_verified = self
                .verified()
                .is_some_and(|known| (known.leader, known.process_id) == (leader, process_id));
            if conflict.is_none() && !is_verified {
                let Some(theirs) = handshake.prefix.filter(|it| it.index == committed.index) else {
                    return Ok(Admission::Challenge(committed.index));
                };
                let ours = self.prefix(committed.index).map_err(|error| {
                    ApiError::new(Code::Unavailable, format!("cannot read the Raft log: {error}"))
                })?;
                conflict = ours.conflict(committed, &theirs);
            }
            if let Some(conflict) = conflict {
                return Err(self.stop(leader, committed, conflict));
            }
        }
        let expires_ms = self.0.env.clock.elapsed_millis() + valid_ms;
        *lock(&self.0.verified) = Some(VerifiedLeader { leader, process_id, expires_ms });
        if let Some(history) = handshake.history {
            let mut received = lock(&self.0.received);
            if history.next_index() > received.next_index() {
                *received = history;
            }
        }
        Ok(Admission::Accept)
    }

    fn verified(&self) -> Option<VerifiedLeader> {
        let now_ms = self.0.env.clock.elapsed_millis();
        lock(&self.0.verified).filter(|known| now_ms < known.expires_ms)
    }

    /// Whether `node` is a verified leader. Log indexes from any other node may refer to another
    /// history, so they must not confirm a read or a write.
    pub(super) fn trusts(&self, node: NodeId) -> bool {
        self.verified().is_some_and(|known| known.leader.node_id == node.get())
    }

    fn stop(&self, leader: LeaderId, committed: LogId, conflict: Conflict) -> ApiError {
        let problem = match conflict {
            Conflict::EndsAt(index) => format!("ends at entry {index}"),
            Conflict::DiffersAt(index) => format!("has a different entry {index}"),
        };
        let reason = format!(
            "it has committed log entries up to {}, but the log of the leader (coordinator {}) \
             {problem}",
            committed.index, leader.node_id
        );
        let error = self.refusal(&reason);
        self.0.divergence.send_replace(Some(reason));
        error
    }

    /// The answer to the leader. It is retryable, so that the leader backs off.
    fn refusal(&self, reason: &str) -> ApiError {
        let error = divergence::error(self.0.data_dir.identity().node, reason);
        ApiError::new(Code::Unavailable, error.message())
    }

    /// Waits for a divergence, records it on disk, and returns the error that stops the node.
    pub(super) async fn diverged(&self) -> ApiError {
        let mut divergence = self.0.divergence.subscribe();
        let reason = divergence.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        divergence::record(&self.0.env, &self.0.data_dir, reason.unwrap_or_default()).await
    }
}
