//! Writes on their way into the log. What is asked for while others are under way goes in together:
//! one entry after the other would cost an fsync, a message to each follower and a new view of the
//! state each. Nobody waits where little is written.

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

/// Under way at a time: while one is written here, another one is at the followers.
const BATCHES_MAX: usize = 2;
/// How long a batch may hold up the next one: one that waits for a majority that is gone may take
/// any time, and whoever comes then has to hear that.
const HELD_UP_MAX: Duration = Duration::from_millis(50);
/// So many entries are worth a batch of their own while another one is under way. Fewer wait a little for
/// company: each batch costs all of them.
const ENTRIES_WORTH: usize = 16;
const COMPANY_MAX: Duration = Duration::from_millis(5);
/// Entries of a batch; each has at most 16 KiB.
const ENTRIES_MAX: usize = 128;
/// Who comes after so many is not taken before others are.
const WAITING_MAX: usize = 1024;

type Answer = Result<WriteResponse<C>, ApiError>;

/// The way into the log. Clones lead to the same.
#[derive(Clone)]
pub(super) struct Writes(mpsc::Sender<Waiting>);

struct Waiting {
    command: Command,
    caller: Caller,
}

/// Who asked; may have gone away.
struct Caller {
    answer: oneshot::Sender<Answer>,
    /// Held until it is known what became of the entry, whether anybody waits for that or not.
    _taking: Option<SomeGo>,
}

impl Writes {
    /// Begins to take writes; ends when the last clone is gone.
    pub(super) fn start(env: &Env, this: NodeId, raft: Raft<C, StateMachine>) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let submitting = Submitting { env: env.clone(), this, raft };
        env.spawn.task("submit-writes", Box::pin(submitting.run(waiting)));
        Self(sender)
    }

    /// Returns when the command is committed and applied. Refused where this node does not lead.
    /// `taking`: for entries that take bundles away.
    pub(super) async fn write(&self, command: Command, taking: Option<SomeGo>) -> Answer {
        let (answer, answered) = oneshot::channel();
        let ended = |_| stopped("it no longer accepts writes");
        let caller = Caller { answer, _taking: taking };
        self.0.send(Waiting { command, caller }).await.map_err(|_| ended(()))?;
        answered.await.map_err(|_| ended(()))?
    }
}

/// How many batches are under way; each of them holds a clone.
#[derive(Clone, Default)]
struct UnderWay(Arc<watch::Sender<usize>>);

impl UnderWay {
    /// Another one begins; it has ended when what is given back is dropped.
    fn begin(&self) -> Batch {
        self.0.send_modify(|count| *count += 1);
        Batch(self.clone())
    }

    /// Takes who comes until the batch may go: at once where none is under way; beside another one when
    /// it is worth its cost, or has waited for that.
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

/// A batch under way.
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
            // What is held up for so long goes on its own.
            let gathered = under_way.gather(&mut waiting, &mut batch);
            let _ = tokio::time::timeout(HELD_UP_MAX, gathered).await;
            // Who does not wait any more was told that it may not be written.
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
                        // A caller that went away does not want to know.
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
