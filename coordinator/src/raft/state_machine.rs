//! The replicated state under openraft: applies entries to `coordinator-core`, publishes each
//! result, and turns states into snapshot files and back. Decides nothing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator_core::{
    Command, Event, LogContext, Outcome, Revocations, Segment, State, Voters, apply, codec,
};
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use proto::env::Env;
use proto_types::{BundleId, Level, LogIndex, NodeId};
use storage::home::DataDir;
use storage::raft_log::RaftLogStore;
use storage::raft_types::{
    LogId, Outcome as OutcomeBytes, SnapshotMeta, StoredMembership, TypeConfig as C,
};
use storage::snapshots::SnapshotStore;
use tokio::sync::watch;
use tokio::time::Instant;

use super::history_guard::HistoryGuard;
use super::node::Published;
use super::passed_over::PassedOver;
use super::snapshot_data::SnapshotData;
use crate::audit::Book;
use crate::config::Member;
use crate::feed::{Entry, Feed};
use crate::keeper::Carried;
use crate::opening::Witness;
use crate::telemetry;

/// What a batch of entries leaves to be done.
#[derive(Default)]
struct Batch {
    closed: Vec<Arc<Segment>>,
    /// Bundles that came with commits, to be written to files of their own.
    carried: Vec<(BundleId, Vec<u8>)>,
    /// Whether somebody waits for the entry's answer on this node.
    is_asked: bool,
}

/// The state machine. Lives in memory; its snapshots and the log are what is durable.
pub(crate) struct StateMachine {
    env: Env,
    snapshots: SnapshotStore,
    home: DataDir,
    book: Book,
    feed: Feed,
    carried: Carried,
    passed_over: PassedOver,
    guard: HistoryGuard,
    level_max: Level,
    /// Log time of the state in the newest snapshot, in milliseconds; 0: there is none.
    snapshot_time: Arc<AtomicU64>,
    state: State,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// Of `membership`, which changes rarely, for views, which are published all the time.
    nodes: (Arc<Voters>, Arc<BTreeMap<NodeId, Member>>),
    /// See [`Published::time_set_at`].
    time_set_at: LogIndex,
    published: watch::Sender<Published>,
    witness: Option<Witness>,
    /// Apart, because every call under way waits for a change of it.
    revocations: watch::Sender<Revocations>,
}

/// Who votes.
pub(super) fn voters(membership: &StoredMembership) -> Voters {
    let sets = membership.membership().get_joint_config().iter();
    Voters::joint(sets.map(|set| set.iter().copied().map(NodeId::new).collect()))
}

/// All of Raft's nodes, learners included.
pub(super) fn members(membership: &StoredMembership) -> BTreeMap<NodeId, Member> {
    let nodes = membership.membership().nodes();
    nodes
        .map(|(id, node)| {
            let member = Member { name: node.name.clone(), address: node.address.clone() };
            (NodeId::new(*id), member)
        })
        .collect()
}

/// An error that stops the node: a log entry this program cannot read must not be passed over.
pub(super) fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// What is above the level of this program it must neither apply nor pass over.
fn require_level(needed: Level, level_max: Level) -> io::Result<()> {
    if needed <= level_max {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "this coordinator is too old for the fleet's data (the data requires feature level \
             {needed}, and this coordinator supports up to {level_max}); upgrade strongroom, or \
             remove upgrade.level_max from the config"
        ),
    ))
}

impl StateMachine {
    /// An empty state; openraft installs the newest snapshot and replays the log behind it.
    /// It takes no part in anything above `level_max`.
    /// `log` is only read: what of it a snapshot passes over.
    pub(crate) fn new(
        env: Env,
        snapshots: SnapshotStore,
        home: DataDir,
        level_max: Level,
        carried: Carried,
        log: RaftLogStore,
    ) -> Self {
        let state = State::new();
        let (published, _) = watch::channel(Published {
            state: Arc::new(state.clone()),
            applied: LogIndex::new(0),
            voters: Arc::default(),
            members: Arc::default(),
            time_set_at: LogIndex::new(0),
        });
        Self {
            guard: HistoryGuard::new(env.clone(), home.clone(), log.clone()),
            passed_over: PassedOver { env: env.clone(), carried: carried.clone(), log },
            env,
            snapshots,
            book: Book::new(home.clone()),
            feed: Feed::default(),
            home,
            carried,
            level_max,
            snapshot_time: Arc::default(),
            state,
            last_applied: None,
            membership: StoredMembership::default(),
            nodes: Default::default(),
            time_set_at: LogIndex::new(0),
            published,
            witness: None,
            revocations: watch::Sender::default(),
        }
    }

    /// Has this witness look at each state before it is published.
    pub(crate) fn seen_by(self, witness: Option<Witness>) -> Self {
        Self { witness, ..self }
    }

    /// Log time of the state in the newest snapshot.
    pub(crate) fn snapshot_time(&self) -> Arc<AtomicU64> {
        self.snapshot_time.clone()
    }

    /// What keeps bundles that no entry brings any more.
    pub(super) fn passed_over(&self) -> PassedOver {
        self.passed_over.clone()
    }

    /// Returns the guard that checks leaders against the applied history.
    pub(super) fn guard(&self) -> HistoryGuard {
        self.guard.clone()
    }

    /// This node's part of the audit log.
    pub(crate) fn book(&self) -> Book {
        self.book.clone()
    }

    /// What the last entries did.
    pub(crate) fn feed(&self) -> Feed {
        self.feed.clone()
    }

    /// Every state as it is applied, the newest only.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Published> {
        self.published.subscribe()
    }

    /// Who is revoked; wakes nobody for anything else.
    pub(crate) fn subscribe_to_revocations(&self) -> watch::Receiver<Revocations> {
        self.revocations.subscribe()
    }

    fn set_membership(&mut self, membership: StoredMembership) {
        self.nodes = (Arc::new(voters(&membership)), Arc::new(members(&membership)));
        self.membership = membership;
    }

    fn publish(&self) {
        let applied = LogIndex::new(self.last_applied.map_or(0, |id| id.index()));
        let (voters, members) = self.nodes.clone();
        if let Some(witness) = &self.witness {
            witness(&self.state, applied, &voters);
        }
        self.published.send_replace(Published {
            state: Arc::new(self.state.clone()),
            applied,
            voters,
            members,
            time_set_at: self.time_set_at,
        });
        let revocations = self.state.revocations();
        self.revocations.send_if_modified(|known| {
            let is_new = !known.is_same(&revocations);
            if is_new {
                *known = revocations;
            }
            is_new
        });
    }

    fn apply_command(
        &mut self,
        index: u64,
        bytes: &[u8],
        batch: &mut Batch,
    ) -> io::Result<OutcomeBytes> {
        let request = codec::decode_request(bytes).map_err(unreadable)?;
        require_level(request.command.level(), self.level_max)?;
        if let Command::RaiseLevel(command) = &request.command {
            // Before this node is at the level: an older program is to be refused by HOME.
            self.home.raise_level(command.to).map_err(io::Error::other)?;
        }
        let voters = &self.nodes.0;
        let context = LogContext { index: LogIndex::new(index), voters };
        let before = self.state.watched();
        let applied = apply(&mut self.state, &request, &context);
        match before.updates(&self.state) {
            Some(updates) => {
                self.feed.push(Entry {
                    index: context.index,
                    time: self.state.log_time(),
                    updates,
                });
            }
            None => self.feed.begin_after(context.index),
        }
        for event in &applied.events {
            if let Event::RecoveredByForce { node, number } = event {
                tracing::warn!(event = "recovered_by_force", node = node.get(), number, index);
            }
            match event {
                Event::AuditSegmentClosed { segment } => batch.closed.push(segment.clone()),
                // Counted where the answer goes out from: by one node of all.
                Event::Audited { is_refused, .. } if batch.is_asked => {
                    telemetry::audited(*is_refused);
                }
                _ => {}
            }
            tracing::debug!(?event, index, "applied");
        }
        if matches!(applied.outcome, Outcome::TimeConfirmed { was_frozen: true, .. }) {
            self.time_set_at = LogIndex::new(index);
        }
        if let (Command::CommitPoint(commit), Outcome::Committed { .. }) =
            (request.command, &applied.outcome)
        {
            batch.carried.extend(commit.into_carried());
        }
        Ok(OutcomeBytes::new(codec::encode_outcome(&applied.outcome)))
    }
}

impl RaftStateMachine<C> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        // Answers go out only after the batch is published, so that whoever hears of a write
        // also finds it in this node's state.
        let mut answers = Vec::new();
        // Since the first entry was there: what comes before is waiting for writes.
        let mut began = None;
        let mut batch = Batch::default();
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            began.get_or_insert_with(Instant::now);
            let id = entry.log_id();
            self.guard.record(&entry);
            batch.is_asked = responder.is_some();
            let outcome = match entry.payload {
                EntryPayload::Blank => OutcomeBytes::default(),
                EntryPayload::Normal(command) => {
                    self.apply_command(id.index(), command.bytes(), &mut batch)?
                }
                EntryPayload::Membership(membership) => {
                    self.set_membership(StoredMembership::new(Some(id), membership));
                    OutcomeBytes::default()
                }
            };
            self.last_applied = Some(id);
            if let Some(responder) = responder {
                answers.push((responder, outcome));
            }
        }
        // Before anybody hears of it, and so before any snapshot of a state that lacks them: what left
        // the state is in a file, or the node stops.
        if !batch.closed.is_empty() {
            let (book, closed) = (self.book.clone(), batch.closed);
            self.env
                .blocking("close-audit-segment", move || {
                    closed.iter().try_for_each(|segment| book.close(segment))
                })
                .await
                .map_err(io::Error::other)??;
        }
        let brought: Vec<_> =
            batch.carried.iter().map(|(id, bytes)| (*id, bytes.len() as u64)).collect();
        let mut arriving = None;
        if !brought.is_empty() {
            // Without a sync: the log has them until a snapshot takes its place.
            arriving = Some(self.passed_over.put(batch.carried, false).await?);
        }
        self.publish();
        drop(arriving);
        for (bundle, bytes) in brought {
            telemetry::bundle_stored(bundle, bytes, "log");
        }
        if let Some(began) = began {
            telemetry::applied(began.elapsed());
        }
        for (responder, outcome) in answers {
            responder.send(outcome);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            env: self.env.clone(),
            snapshots: self.snapshots.clone(),
            state: self.state.clone(),
            carried: self.carried.clone(),
            guard: self.guard.clone(),
            snapshot_time: self.snapshot_time.clone(),
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.membership.clone(),
            },
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        // This node's own newest came after a sync of what it covers.
        let is_own = self.snapshots.newest().is_some_and(|own| own.meta() == meta);
        let mut kept = Vec::new();
        if let Some(last) = meta.last_log_id.filter(|_| !is_own) {
            let next = self.last_applied.map_or(0, |id| id.index() + 1);
            kept = self.passed_over.keep(next, last).await?;
        }
        let (expected, store) = (meta.clone(), self.snapshots.clone());
        let (home, level_max) = (self.home.clone(), self.level_max);
        self.guard.record_snapshot(meta.last_log_id.map_or(0, |id| id.index() + 1));
        let guard = self.guard.clone();
        let accept = move |state: &State| {
            require_level(state.level(), level_max)?;
            if !is_own {
                guard.save()?;
            }
            home.raise_level(state.level()).map_err(io::Error::other)
        };
        let (state, found) = self
            .env
            .blocking("install-snapshot", move || snapshot.install(&store, accept))
            .await
            .map_err(io::Error::other)??;
        if found != expected {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot's log position differs from its metadata",
            ));
        }
        self.snapshot_time.store(state.log_time().as_millis(), Ordering::Relaxed);
        self.state = state;
        self.last_applied = meta.last_log_id;
        self.set_membership(meta.last_membership.clone());
        // One of the entries that it stands for may have done it.
        self.time_set_at = LogIndex::new(meta.last_log_id.map_or(0, |id| id.index()));
        self.feed.begin_after(self.time_set_at);
        self.publish();
        drop(kept);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<C, SnapshotData>>, io::Error> {
        let newest = SnapshotData::newest(&self.snapshots);
        Ok(newest.map(|(meta, snapshot)| SnapshotOf::<C, SnapshotData> { meta, snapshot }))
    }
}

/// A state as of one moment, to be written to a snapshot file while `apply` goes on.
pub(crate) struct Builder {
    env: Env,
    snapshots: SnapshotStore,
    state: State,
    carried: Carried,
    guard: HistoryGuard,
    snapshot_time: Arc<AtomicU64>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<C> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<C, SnapshotData>, io::Error> {
        let (snapshots, state) = (self.snapshots.clone(), self.state.clone());
        let (carried, guard) = (self.carried.clone(), self.guard.clone());
        let meta = self.meta.clone();
        let written = meta.clone();
        let snapshot = self
            .env
            .blocking("build-snapshot", move || {
                // The log behind a snapshot is not replayed, and is purged: what came by it has to be
                // on stable storage by itself.
                carried.sync().map_err(io::Error::other)?;
                guard.save()?;
                SnapshotData::write(&snapshots, &written, &state)
            })
            .await
            .map_err(io::Error::other)??;
        self.snapshot_time.store(self.state.log_time().as_millis(), Ordering::Relaxed);
        Ok(SnapshotOf::<C, SnapshotData> { meta, snapshot })
    }
}

#[cfg(test)]
#[path = "state_machine_tests.rs"]
mod tests;
