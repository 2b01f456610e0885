//! Bundles in entries of this node's log that it will never apply, because a snapshot of the leader
//! passes over them. This node may be one of the majority whose log alone has them (invariant B1), so
//! they become files before the entries go. What was never committed is removed like all that nobody
//! needs.

use std::io;

use coordinator_core::{Command, codec};
use openraft::entry::RaftEntry;
use openraft::errors::Fatal;
use openraft::raft::SnapshotResponse;
use openraft::{EntryPayload, Raft};
use proto::env::Env;
use proto_types::BundleId;
use storage::raft_log::RaftLogStore;
use storage::raft_types::{LogId, SnapshotMeta, TypeConfig as C, Vote};

use super::snapshot_data::SnapshotData;
use super::state_machine::{StateMachine, unreadable};
use crate::keeper::{Arriving, Carried};

/// The way from the log to the files. Cheap to clone; only reads the log.
#[derive(Clone)]
pub(super) struct PassedOver {
    pub(super) env: Env,
    pub(super) carried: Carried,
    pub(super) log: RaftLogStore,
}

impl PassedOver {
    /// Writes bundles that the log brought.
    pub(super) async fn put(
        &self,
        bundles: Vec<(BundleId, Vec<u8>)>,
        sync: bool,
    ) -> io::Result<Arriving> {
        let carried = self.carried.clone();
        self.env
            .blocking("put-carried", move || {
                let arriving = carried.put(&bundles)?;
                if sync {
                    carried.sync()?;
                }
                Ok::<_, crate::keeper::CarriedError>(arriving)
            })
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)
    }

    /// Takes the bundles out of the entries from `next` up to `last`. They count as arriving until the
    /// answer is dropped: after the state is published that needs them.
    pub(super) async fn keep(&self, mut next: u64, last: LogId) -> io::Result<Vec<Arriving>> {
        let mut kept = Vec::new();
        loop {
            let entries = self.log.entries_left(next, last.index() + 1)?;
            let Some(end) = entries.last() else { return Ok(kept) };
            next = end.log_id().index() + 1;
            let mut bundles = Vec::new();
            for entry in entries {
                if let EntryPayload::Normal(command) = entry.payload
                    && let Command::CommitPoint(commit) =
                        codec::decode_request(command.bytes()).map_err(unreadable)?.command
                {
                    bundles.extend(commit.into_carried());
                }
            }
            kept.push(self.put(bundles, true).await?);
        }
    }

    /// Has Raft install a snapshot of the leader. Where it contradicts the end of this log, openraft
    /// deletes all entries that were not applied here before the state machine hears of it, also those
    /// that the snapshot covers.
    ///
    /// # Errors
    /// When the bundles in them could not be kept. Then Raft has stopped, and the node must end (R3): the
    /// leader tries again, and the next sync may succeed on what the kernel has dropped.
    pub(super) async fn install(
        &self,
        raft: &Raft<C, StateMachine>,
        applied: u64,
        vote: Vote,
        meta: SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<Result<SnapshotResponse<C>, Fatal<C>>> {
        let kept = match meta.last_log_id {
            Some(last) => self.keep(applied, last).await,
            None => Ok(Vec::new()),
        };
        let _kept = match kept {
            Ok(kept) => kept,
            Err(error) => {
                tracing::error!(%error, "cannot write bundles that exist only in this node's log");
                // It only fails where Raft has ended already.
                let _ = raft.shutdown().await;
                return Err(error);
            }
        };
        let snapshot = openraft::Snapshot { meta, snapshot: data };
        Ok(raft.install_full_snapshot(vote, snapshot).await)
    }
}
