//! Saves the inline bundles of log entries that this node will never apply because a leader's
//! snapshot skips them.
//!
//! This node may be part of the quorum that has those bundles only in the log (invariant B1), so
//! they are written to files before the entries are deleted. Bundles that were never committed are
//! garbage collected later.

use std::io;

use coordinator_core::{Command, codec};
use openraft::entry::RaftEntry;
use openraft::errors::Fatal;
use openraft::raft::SnapshotResponse;
use openraft::{EntryPayload, Raft};
use proto::env::Env;
use proto_types::BundleId;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{LogId, SnapshotMeta, TypeConfig as C, Vote};

use super::snapshot_data::SnapshotData;
use super::state_machine::{StateMachine, unreadable};
use crate::state::inline_bundles::{InlineBundleGuard, InlineBundleWriter};

/// Copies inline bundles from the log to files. Cheap to clone, and never writes to the log.
#[derive(Clone)]
pub(super) struct SkippedEntrySaver {
    pub(super) env: Env,
    pub(super) inline: InlineBundleWriter,
    pub(super) log: RaftLogStore,
}

impl SkippedEntrySaver {
    /// Writes inline bundles to files, and syncs them if `sync` is set.
    pub(super) async fn put(
        &self,
        bundles: Vec<(BundleId, Vec<u8>)>,
        sync: bool,
    ) -> io::Result<InlineBundleGuard> {
        let inline = self.inline.clone();
        self.env
            .blocking("put-carried", move || {
                let arriving = inline.put(&bundles)?;
                if sync {
                    inline.sync()?;
                }
                Ok::<_, crate::state::inline_bundles::InlineBundleError>(arriving)
            })
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)
    }

    /// Saves the bundles of the entries from `next` through `last`. Drop the returned guards only
    /// after the state that references them is published.
    pub(super) async fn save_bundles(
        &self,
        mut next: u64,
        last: LogId,
    ) -> io::Result<Vec<InlineBundleGuard>> {
        let mut kept = Vec::new();
        loop {
            let entries = self.log.unpurged_entries(next, last.index() + 1)?;
            let Some(end) = entries.last() else { return Ok(kept) };
            next = end.log_id().index() + 1;
            let mut bundles = Vec::new();
            for entry in entries {
                if let EntryPayload::Normal(command) = entry.payload
                    && let Command::CommitBackup(commit) =
                        codec::decode_request(command.bytes()).map_err(unreadable)?.command
                {
                    bundles.extend(commit.into_inline_bundles());
                }
            }
            kept.push(self.put(bundles, true).await?);
        }
    }

    /// Saves the affected bundles, then has Raft install the leader's snapshot. If the snapshot
    /// conflicts with the end of this log, openraft deletes all unapplied entries before calling
    /// the state machine, including those that the snapshot covers.
    ///
    /// If the bundles cannot be saved, Raft is shut down and the node must exit (R3). Otherwise the
    /// leader would retry, and the next sync could succeed even though the kernel dropped the data.
    pub(super) async fn install(
        &self,
        raft: &Raft<C, StateMachine>,
        applied: u64,
        vote: Vote,
        meta: SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<Result<SnapshotResponse<C>, Fatal<C>>> {
        let kept = match meta.last_log_id {
            Some(last) => self.save_bundles(applied, last).await,
            None => Ok(Vec::new()),
        };
        let _kept = match kept {
            Ok(kept) => kept,
            Err(error) => {
                tracing::error!(%error, "cannot write bundles that exist only in this \
                    coordinator's log");
                // This fails only if Raft has already stopped.
                let _ = raft.shutdown().await;
                return Err(error);
            }
        };
        let snapshot = openraft::Snapshot { meta, snapshot: data };
        Ok(raft.install_full_snapshot(vote, snapshot).await)
    }
}
