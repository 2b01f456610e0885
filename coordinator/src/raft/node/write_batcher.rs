//! Batches writes to the Raft log (group commit).
//!
//! Writes that arrive while others are in flight are submitted together. Otherwise each would cost
//! an fsync, a message to every follower and a new state view. Under low load, writes are not
//! delayed.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::Raft;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::{WriteOption, WriteResponse, WriteResult};
use proto::ApiError;
use proto::env::Env;
use proto_types::NodeId;
use storage::raft::types::{Command, TypeConfig as C};
use tokio::sync::{mpsc, oneshot, watch};

use super::gc_lock::BundleDeletionPermit;
use crate::raft::errors::{internal, not_leader, stopped};
use crate::raft::state_machine::StateMachine;

/// Maximum number of batches in flight, so that one is written locally while another is being
/// replicated.
const BATCHES_MAX: usize = 2;
/// Maximum time that a batch may delay the next one. A batch without a quorum can hang
/// indefinitely, and later callers must still get an answer.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(50);
/// Minimum size for submitting a batch while another is in flight. A smaller batch waits briefly
/// for more entries, because every batch has a fixed cost.
const CONCURRENT_BATCH_ENTRIES_MIN: usize = 16;
const LINGER_MAX: Duration = Duration::from_millis(5);
/// Maximum number of entries per batch. Nearly all are at most 16 KiB.
const ENTRIES_MAX: usize = 128;
/// Queue capacity. Further writers wait until there is space.
const QUEUE_CAPACITY: usize = 1024;

type BatchedWriteResult = Result<WriteResponse<C>, ApiError>;

/// A handle for submitting writes. Clones share one queue.
#[derive(Clone)]
pub(crate) struct WriteBatcher(mpsc::Sender<QueuedWrite>);

struct QueuedWrite {
    command: Command,
    caller: WriteCaller,
}

/// The caller of a write, which may have been canceled.
struct WriteCaller {
    answer: oneshot::Sender<BatchedWriteResult>,
    /// Held until the entry's result is known, even if the caller is no longer waiting.
    _taking: Option<BundleDeletionPermit>,
}

impl WriteBatcher {
    /// Starts the batching task, which ends when the last clone is dropped.
    pub(crate) fn start(env: &Env, this: NodeId, raft: Raft<C, StateMachine>) -> Self {
        let (sender, waiting) = mpsc::channel(QUEUE_CAPACITY);
        let submitting = WriteSubmitter { env: env.clone(), this, raft };
        env.spawn.task("submit-writes", Box::pin(submitting.run(waiting)));
        Self(sender)
    }

    /// Waits until the command is committed and applied. Fails if this node is not the leader.
    /// `taking` is the permit for an entry that deletes bundles.
    pub(crate) async fn write(
        &self,
        command: Command,
        taking: Option<BundleDeletionPermit>,
    ) -> BatchedWriteResult {
        let (answer, answered) = oneshot::channel();
        let ended = |_| stopped("it no longer accepts writes");
        let caller = WriteCaller { answer, _taking: taking };
        self.0.send(QueuedWrite { command, caller }).await.map_err(|_| ended(()))?;
        answered.await.map_err(|_| ended(()))?
    }
}

/// Counts the batches in flight. Each batch holds a clone.
#[derive(Clone, Default)]
struct InFlightBatches(Arc<watch::Sender<usize>>);

impl InFlightBatches {
    /// Counts a new batch until the returned guard is dropped.
    fn begin(&self) -> InFlightBatchGuard {
        self.0.send_modify(|count| *count += 1);
        InFlightBatchGuard(self.clone())
    }

    /// Collects writes until the batch may be submitted: immediately if none is in flight, and
    /// otherwise once it is large enough or has waited long enough.
    async fn gather(
        &self,
        waiting: &mut mpsc::Receiver<QueuedWrite>,
        batch: &mut Vec<QueuedWrite>,
    ) {
        let mut counts = self.0.subscribe();
        let linger = tokio::time::sleep(LINGER_MAX);
        tokio::pin!(linger);
        loop {
            let count = *counts.borrow_and_update();
            let is_worth = batch.len() >= CONCURRENT_BATCH_ENTRIES_MIN || linger.is_elapsed();
            if count == 0 || (count < BATCHES_MAX && is_worth) {
                return;
            }
            let room = ENTRIES_MAX - batch.len();
            tokio::select! {
                biased;
                _ = counts.changed() => {}
                () = &mut linger, if !linger.is_elapsed() => {}
                more = waiting.recv_many(batch, room), if room > 0 => if more == 0 { return },
            }
        }
    }
}

/// Guard for a batch in flight.
struct InFlightBatchGuard(InFlightBatches);

impl Drop for InFlightBatchGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

struct WriteSubmitter {
    env: Env,
    this: NodeId,
    raft: Raft<C, StateMachine>,
}

impl WriteSubmitter {
    async fn run(self, mut waiting: mpsc::Receiver<QueuedWrite>) {
        let in_flight = InFlightBatches::default();
        loop {
            let mut batch = Vec::new();
            if waiting.recv_many(&mut batch, ENTRIES_MAX).await == 0 {
                return;
            }
            // After the timeout, submit the batch regardless of those in flight.
            let gathered = in_flight.gather(&mut waiting, &mut batch);
            let _ = tokio::time::timeout(BATCH_DELAY_MAX, gathered).await;
            // Skip callers that timed out. Their error already allows for the write not happening.
            batch.retain(|one| !one.caller.answer.is_closed());
            if batch.is_empty() {
                continue;
            }
            let (commands, callers) =
                batch.into_iter().map(|one| (one.command, one.caller)).unzip();
            self.submit(commands, callers, in_flight.begin()).await;
        }
    }

    async fn submit(
        &self,
        commands: Vec<Command>,
        callers: Vec<WriteCaller>,
        batch: InFlightBatchGuard,
    ) {
        let this = self.this;
        match self.raft.client_write_many(commands, WriteOption::default()).await {
            Ok(written) => self.env.spawn.task(
                "answer-writes",
                Box::pin(async move {
                    let mut answers = written
                        .map(|one| map_write_result(this, one))
                        .zip(futures::stream::iter(callers));
                    while let Some((answer, caller)) = answers.next().await {
                        // The caller may have been canceled.
                        let _ = caller.answer.send(answer);
                    }
                    drop(batch);
                }),
            ),
            Err(fatal) => {
                for caller in callers {
                    let _ = caller.answer.send(map_write_result(this, Err(fatal.clone())));
                }
            }
        }
    }
}

fn map_write_result(this: NodeId, written: Result<WriteResult<C>, Fatal<C>>) -> BatchedWriteResult {
    match written {
        Ok(Ok(written)) => Ok(written),
        Ok(Err(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_))) => {
            Err(not_leader(this))
        }
        Ok(Err(error)) => Err(internal(&error.to_string())),
        Err(fatal) => Err(stopped(&fatal.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write() -> QueuedWrite {
        let caller = WriteCaller { answer: oneshot::channel().0, _taking: None };
        QueuedWrite { command: Command::new(Vec::new()), caller }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_linger_briefly_only_behind_another_batch() {
        const LONG: Duration = Duration::from_secs(1);
        let in_flight = InFlightBatches::default();
        let (sender, mut waiting) = mpsc::channel(QUEUE_CAPACITY);
        let mut batch = vec![write()];
        let mut waits = async |batch: &mut Vec<QueuedWrite>| {
            let begun = tokio::time::Instant::now();
            let _ = tokio::time::timeout(LONG, in_flight.gather(&mut waiting, batch)).await;
            begun.elapsed()
        };
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "the queue is empty");
        let first = in_flight.begin();
        assert!((LINGER_MAX..LONG).contains(&waits(&mut batch).await), "it is alone");
        for _ in 1..CONCURRENT_BATCH_ENTRIES_MIN {
            sender.send(write()).await.unwrap();
        }
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "they are many");
        assert_eq!(batch.len(), CONCURRENT_BATCH_ENTRIES_MIN);
        let _second = in_flight.begin();
        assert!(waits(&mut batch).await >= LONG, "two are under way");
        drop(first);
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "one is");
    }
}
