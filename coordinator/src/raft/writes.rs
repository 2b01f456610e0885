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
use openraft::raft::{WriteResponse, WriteResult};
use proto::ApiError;
use proto::env::Env;
use proto_types::NodeId;
use storage::raft_types::{Command, TypeConfig as C};
use tokio::sync::{mpsc, oneshot, watch};

use super::node::{internal, not_leader, stopped};
use super::state_machine::StateMachine;
use super::staying::SomeGo;

/// Maximum number of batches in flight, so that one is written locally while another is being
/// replicated.
const BATCHES_MAX: usize = 2;
/// Maximum time that a batch may delay the next one. A batch without a quorum can hang
/// indefinitely, and later callers must still get an answer.
const HELD_UP_MAX: Duration = Duration::from_millis(50);
/// Minimum size for submitting a batch while another is in flight. A smaller batch waits briefly
/// for more entries, because every batch has a fixed cost.
const ENTRIES_WORTH: usize = 16;
const COMPANY_MAX: Duration = Duration::from_millis(5);
/// Maximum number of entries per batch. Each is at most 16 KiB.
const ENTRIES_MAX: usize = 128;
/// Queue capacity. Further writers wait until there is space.
const WAITING_MAX: usize = 1024;

type Answer = Result<WriteResponse<C>, ApiError>;

/// A handle for submitting writes. Clones share one queue.
#[derive(Clone)]
pub(super) struct Writes(mpsc::Sender<Waiting>);

struct Waiting {
    command: Command,
    caller: Caller,
}

/// The caller of a write, which may have been canceled.
struct Caller {
    answer: oneshot::Sender<Answer>,
    /// Held until the entry's result is known, even if the caller is no longer waiting.
    _taking: Option<SomeGo>,
}

impl Writes {
    /// Starts the batching task, which ends when the last clone is dropped.
    pub(super) fn start(env: &Env, this: NodeId, raft: Raft<C, StateMachine>) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let submitting = Submitting { env: env.clone(), this, raft };
        env.spawn.task("submit-writes", Box::pin(submitting.run(waiting)));
        Self(sender)
    }

    /// Waits until the command is committed and applied. Fails if this node is not the leader.
    /// `taking` is the permit for an entry that deletes bundles.
    pub(super) async fn write(&self, command: Command, taking: Option<SomeGo>) -> Answer {
        let (answer, answered) = oneshot::channel();
        let ended = |_| stopped("it no longer accepts writes");
        let caller = Caller { answer, _taking: taking };
        self.0.send(Waiting { command, caller }).await.map_err(|_| ended(()))?;
        answered.await.map_err(|_| ended(()))?
    }
}

/// Counts the batches in flight. Each batch holds a clone.
#[derive(Clone, Default)]
struct UnderWay(Arc<watch::Sender<usize>>);

impl UnderWay {
    /// Counts a new batch until the returned guard is dropped.
    fn begin(&self) -> Batch {
        self.0.send_modify(|count| *count += 1);
        Batch(self.clone())
    }

    /// Collects writes until the batch may be submitted: immediately if none is in flight, and
    /// otherwise once it is large enough or has waited long enough.
    async fn gather(&self, waiting: &mut mpsc::Receiver<Waiting>, batch: &mut Vec<Waiting>) {
        let mut counts = self.0.subscribe();
        let company = tokio::time::sleep(COMPANY_MAX);
        tokio::pin!(company);
        loop {
            let count = *counts.borrow_and_update();
            let is_worth = batch.len() >= ENTRIES_WORTH || company.is_elapsed();
            if count == 0 || (count < BATCHES_MAX && is_worth) {
                return;
            }
            let room = ENTRIES_MAX - batch.len();
            tokio::select! {
                biased;
                _ = counts.changed() => {}
                () = &mut company, if !company.is_elapsed() => {}
                more = waiting.recv_many(batch, room), if room > 0 => if more == 0 { return },
            }
        }
    }
}

/// Guard for a batch in flight.
struct Batch(UnderWay);

impl Drop for Batch {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

struct Submitting {
    env: Env,
    this: NodeId,
    raft: Raft<C, StateMachine>,
}

impl Submitting {
    async fn run(self, mut waiting: mpsc::Receiver<Waiting>) {
        let under_way = UnderWay::default();
        loop {
            let mut batch = Vec::new();
            if waiting.recv_many(&mut batch, ENTRIES_MAX).await == 0 {
                return;
            }
            // After the timeout, submit the batch regardless of those in flight.
            let gathered = under_way.gather(&mut waiting, &mut batch);
            let _ = tokio::time::timeout(HELD_UP_MAX, gathered).await;
            // Skip callers that timed out. Their error already allows for the write not happening.
            batch.retain(|one| !one.caller.answer.is_closed());
            if batch.is_empty() {
                continue;
            }
            let (commands, callers) =
                batch.into_iter().map(|one| (one.command, one.caller)).unzip();
            self.submit(commands, callers, under_way.begin()).await;
        }
    }

    async fn submit(&self, commands: Vec<Command>, callers: Vec<Caller>, batch: Batch) {
        let this = self.this;
        match self.raft.client_write_many(commands).await {
            Ok(written) => self.env.spawn.task(
                "answer-writes",
                Box::pin(async move {
                    let mut answers =
                        written.map(|one| answer_of(this, one)).zip(futures::stream::iter(callers));
                    while let Some((answer, caller)) = answers.next().await {
                        // The caller may have been canceled.
                        let _ = caller.answer.send(answer);
                    }
                    drop(batch);
                }),
            ),
            Err(fatal) => {
                for caller in callers {
                    let _ = caller.answer.send(answer_of(this, Err(fatal.clone())));
                }
            }
        }
    }
}

fn answer_of(this: NodeId, written: Result<WriteResult<C>, Fatal<C>>) -> Answer {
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

    fn write() -> Waiting {
        let caller = Caller { answer: oneshot::channel().0, _taking: None };
        Waiting { command: Command::new(Vec::new()), caller }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_wait_for_company_only_beside_a_batch_and_only_a_little() {
        const LONG: Duration = Duration::from_secs(1);
        let under_way = UnderWay::default();
        let (sender, mut waiting) = mpsc::channel(WAITING_MAX);
        let mut batch = vec![write()];
        let mut waits = async |batch: &mut Vec<Waiting>| {
            let begun = tokio::time::Instant::now();
            let _ = tokio::time::timeout(LONG, under_way.gather(&mut waiting, batch)).await;
            begun.elapsed()
        };
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "nobody is in front of it");
        let first = under_way.begin();
        assert!((COMPANY_MAX..LONG).contains(&waits(&mut batch).await), "it is alone");
        for _ in 1..ENTRIES_WORTH {
            sender.send(write()).await.unwrap();
        }
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "they are many");
        assert_eq!(batch.len(), ENTRIES_WORTH);
        let _second = under_way.begin();
        assert!(waits(&mut batch).await >= LONG, "two are under way");
        drop(first);
        assert_eq!(waits(&mut batch).await, Duration::ZERO, "one is");
    }
}
