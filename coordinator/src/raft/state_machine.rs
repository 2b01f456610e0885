//! The openraft state machine. It applies entries with `coordinator-core`, publishes each result,
//! and converts between states and snapshot files. It makes no decisions of its own.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator_core::{
    AuditSegment, Command, Event, LogContext, Outcome, Revocations, State, Voters, apply, codec,
};
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use proto::env::Env;
use proto_types::{BundleId, Level, LogIndex, NodeId};
use storage::data_dir::DataDir;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{
    LogId, Outcome as OutcomeBytes, SnapshotMeta, StoredMembership, TypeConfig as C,
};
use storage::snapshots::SnapshotStore;
use tokio::sync::watch;
use tokio::time::Instant;

use super::history_guard::HistoryGuard;
use super::skipped_entries::SkippedEntrySaver;
use super::snapshot_data::SnapshotData;
use crate::state::applied::{AppliedStateObserver, AppliedStateView};
use crate::state::audit_store::AuditStore;
use crate::state::inline_bundles::InlineBundleWriter;
use crate::state::update_feed::{FeedEntry, UpdateFeed};
use crate::telemetry;
use coordinator_config::Member;

/// Side effects to perform after applying a batch of entries.
#[derive(Default)]
struct ApplyBatch {
    closed: Vec<Arc<AuditSegment>>,
    /// Inline bundles from commits, to be written to their own files.
    inline: Vec<(BundleId, Vec<u8>)>,
    /// Whether a caller on this node is waiting for the entry's result.
    is_asked: bool,
}

/// The in-memory state machine. Its snapshots and the log provide durability.
pub(crate) struct StateMachine {
    env: Env,
    snapshots: SnapshotStore,
    data_dir: DataDir,
    audit_store: AuditStore,
    feed: UpdateFeed,
    inline: InlineBundleWriter,
    skipped_entry_saver: SkippedEntrySaver,
    guard: HistoryGuard,
    level_max: Level,
    /// Log time of the state in the newest snapshot, in milliseconds, or 0 if there is none.
    snapshot_time: Arc<AtomicU64>,
    state: State,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// Voters and members derived from `membership`, cached because it changes rarely and views are
    /// published often.
    nodes: (Arc<Voters>, Arc<BTreeMap<NodeId, Member>>),
    /// See [`AppliedStateView::time_set_at`].
    time_set_at: LogIndex,
    published: watch::Sender<AppliedStateView>,
    witness: Option<AppliedStateObserver>,
    /// A separate channel, because every call in progress waits on it.
    revocations: watch::Sender<Revocations>,
}

/// Returns the voters of a membership.
pub(super) fn voters(membership: &StoredMembership) -> Voters {
    let sets = membership.membership().get_joint_config().iter();
    Voters::joint(sets.map(|set| set.iter().copied().map(NodeId::new).collect()))
}

/// Returns all nodes of a membership, including learners.
pub(super) fn members(membership: &StoredMembership) -> BTreeMap<NodeId, Member> {
    let nodes = membership.membership().nodes();
    nodes
        .map(|(id, node)| {
            let member = Member { name: node.name.clone(), address: node.address.clone() };
            (NodeId::new(*id), member)
        })
        .collect()
}

/// Returns an error that stops the node, because an undecodable log entry must not be skipped.
pub(super) fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Fails on data above this node's feature level, which must be neither applied nor skipped.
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
    /// Creates an empty state machine, into which openraft installs the newest snapshot and replays
    /// the log.
    ///
    /// It rejects anything above `level_max`. `log` is only read, for the entries that a snapshot
    /// skips.
    pub(crate) fn new(
        env: Env,
        snapshots: SnapshotStore,
        data_dir: DataDir,
        level_max: Level,
        inline: InlineBundleWriter,
        log: RaftLogStore,
    ) -> Self {
        let state = State::new();
        let (published, _) = watch::channel(AppliedStateView {
            state: Arc::new(state.clone()),
            applied: LogIndex::new(0),
            voters: Arc::default(),
            members: Arc::default(),
            time_set_at: LogIndex::new(0),
        });
        Self {
            guard: HistoryGuard::new(env.clone(), data_dir.clone(), log.clone()),
            skipped_entry_saver: SkippedEntrySaver {
                env: env.clone(),
                inline: inline.clone(),
                log,
            },
            env,
            snapshots,
            audit_store: AuditStore::new(data_dir.clone()),
            feed: UpdateFeed::default(),
            data_dir,
            inline,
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

    /// Sets an observer that sees each state before it is published.
    pub(crate) fn with_observer(self, witness: Option<AppliedStateObserver>) -> Self {
        Self { witness, ..self }
    }

    /// Returns the shared log time of the state in the newest snapshot.
    pub(crate) fn snapshot_time(&self) -> Arc<AtomicU64> {
        self.snapshot_time.clone()
    }

    /// Returns the helper that saves the bundles of skipped entries.
    pub(super) fn skipped_entry_saver(&self) -> SkippedEntrySaver {
        self.skipped_entry_saver.clone()
    }

    /// Returns the guard that checks leaders against the applied history.
    pub(super) fn guard(&self) -> HistoryGuard {
        self.guard.clone()
    }

    /// Returns this node's audit log.
    pub(crate) fn audit_store(&self) -> AuditStore {
        self.audit_store.clone()
    }

    /// Returns the buffer of recent updates.
    pub(crate) fn feed(&self) -> UpdateFeed {
        self.feed.clone()
    }

    /// Subscribes to the latest applied state.
    pub(crate) fn subscribe(&self) -> watch::Receiver<AppliedStateView> {
        self.published.subscribe()
    }

    /// Subscribes to revocations. Other changes do not wake the receiver.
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
        self.published.send_replace(AppliedStateView {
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
        batch: &mut ApplyBatch,
    ) -> io::Result<OutcomeBytes> {
        let request = codec::decode_request(bytes).map_err(unreadable)?;
        require_level(request.command.level(), self.level_max)?;
        if let Command::RaiseLevel(command) = &request.command {
            // Record the level in the `HOME` file before applying it, so that an older version
            // refuses this directory.
            self.data_dir.raise_level(command.to).map_err(io::Error::other)?;
        }
        let voters = &self.nodes.0;
        let context = LogContext { index: LogIndex::new(index), voters };
        let before = self.state.watch_snapshot();
        let applied = apply(&mut self.state, &request, &context);
        match before.updates(&self.state) {
            Some(updates) => {
                for pruned in before.pruned_backups(&updates) {
                    self.feed.release_bundle_lists(pruned);
                }
                self.feed.push(FeedEntry {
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
                // Count only on the node that responds, so that each event is counted once.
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
        if let (Command::CommitBackup(commit), Outcome::Committed { .. }) =
            (request.command, &applied.outcome)
        {
            batch.inline.extend(commit.into_inline_bundles());
        }
        Ok(OutcomeBytes::new(codec::encode_outcome(&applied.outcome)))
    }
}

impl RaftStateMachine<C> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        // Send responses only after the batch is published, so that a caller can read its write
        // from this node's state.
        let mut answers = Vec::new();
        // Time the batch from its first entry, to exclude the wait for writes.
        let mut began = None;
        let mut batch = ApplyBatch::default();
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
        // Segments that left the state must be written before the state is published, and therefore
        // before any snapshot lacks them. A failure stops the node.
        if !batch.closed.is_empty() {
            let (audit_store, closed) = (self.audit_store.clone(), batch.closed);
            self.env
                .blocking("close-audit-segment", move || {
                    closed.iter().try_for_each(|segment| audit_store.write_segment(segment))
                })
                .await
                .map_err(io::Error::other)??;
        }
        let brought: Vec<_> =
            batch.inline.iter().map(|(id, bytes)| (*id, bytes.len() as u64)).collect();
        let mut arriving = None;
        if !brought.is_empty() {
            // No sync is needed, because the log keeps them until a snapshot replaces it.
            arriving = Some(self.skipped_entry_saver.put(batch.inline, false).await?);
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

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder {
            env: self.env.clone(),
            snapshots: self.snapshots.clone(),
            state: self.state.clone(),
            inline: self.inline.clone(),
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
        // This node's own snapshot was written after its bundles were synced.
        let is_own = self.snapshots.newest().is_some_and(|own| own.meta() == meta);
        let mut kept = Vec::new();
        if let Some(last) = meta.last_log_id.filter(|_| !is_own) {
            let next = self.last_applied.map_or(0, |id| id.index() + 1);
            kept = self.skipped_entry_saver.save_bundles(next, last).await?;
        }
        let (expected, store) = (meta.clone(), self.snapshots.clone());
        let (data_dir, level_max) = (self.data_dir.clone(), self.level_max);
        self.guard.record_snapshot(meta.last_log_id.map_or(0, |id| id.index() + 1));
        let guard = self.guard.clone();
        let accept = move |state: &State| {
            require_level(state.level(), level_max)?;
            if !is_own {
                guard.save()?;
            }
            data_dir.raise_level(state.level()).map_err(io::Error::other)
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
        // One of the entries that the snapshot covers may have reset the log time.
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

/// A copy of the state that is written to a snapshot file while `apply` continues.
pub(crate) struct StateSnapshotBuilder {
    env: Env,
    snapshots: SnapshotStore,
    state: State,
    inline: InlineBundleWriter,
    guard: HistoryGuard,
    snapshot_time: Arc<AtomicU64>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<C> for StateSnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<C, SnapshotData>, io::Error> {
        let (snapshots, state) = (self.snapshots.clone(), self.state.clone());
        let (inline, guard) = (self.inline.clone(), self.guard.clone());
        let meta = self.meta.clone();
        let written = meta.clone();
        let snapshot = self
            .env
            .blocking("build-snapshot", move || {
                // Entries covered by a snapshot are purged and never replayed, so their inline
                // bundles must be on stable storage first.
                inline.sync().map_err(io::Error::other)?;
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
