//! Rebuilds a stopped coordinator's state from its snapshot and log, without running Raft. It
//! cannot determine whether the last entries were committed.

use std::collections::BTreeMap;
use std::io::BufReader;

use coordinator_core::{Command, LogContext, Outcome, State, Voters, apply, codec};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex, NodeId};
use storage::raft::log_store::LogContents;
use storage::raft::types::{EntryPayload, LogId, StoredMembership};
use storage::snapshots::StoredSnapshot;

use super::state_machine::{members, voters};
use coordinator_config::Member;

/// The result of [`replay`].
pub(crate) struct ReplayedState {
    /// The state after all available entries.
    pub(crate) state: State,
    /// The last applied entry, if any.
    pub(crate) last: Option<LogId>,
    /// Highest index known to be committed.
    pub(crate) committed: LogIndex,
    /// The voters after the last entry.
    pub(crate) voters: Voters,
    /// All Raft members after the last entry.
    pub(crate) members: BTreeMap<NodeId, Member>,
    /// Inline bundles from the log entries. Their files may not have reached the disk.
    pub(crate) inline: BTreeMap<BundleId, Vec<u8>>,
    /// Whether there is a gap between the snapshot and the log, so that no entry could be applied.
    pub(crate) has_gap: bool,
}

/// Reads the snapshot and applies the log entries that follow it. Fails on a read error or on data
/// from a newer version.
pub(crate) fn replay(
    snapshot: Option<&StoredSnapshot>,
    log: &LogContents,
) -> Result<ReplayedState, ApiError> {
    let mut state = State::new();
    let mut last = None;
    let mut membership = StoredMembership::default();
    let mut inline = BTreeMap::new();
    if let Some(snapshot) = snapshot {
        let mut reader = BufReader::with_capacity(1 << 20, snapshot.reader());
        state = codec::read_known_state(&mut reader)
            .map_err(|error| unreadable("the newest snapshot", &error))?;
        last = snapshot.meta().last_log_id;
        membership = snapshot.meta().last_membership.clone();
    }
    let covered = last.map_or(0, |id: LogId| id.index);
    let from = last.map_or(0, |id| id.index + 1);
    // A snapshot contains only committed entries.
    let committed = covered.max(log.committed.map_or(0, |id| id.index));
    let has_gap = log.bounds.purged.is_some_and(|purged| purged.index > covered);
    let entries = if has_gap { &[][..] } else { &log.entries[..] };
    for entry in entries.iter().filter(|entry| entry.log_id.index >= from) {
        let index = entry.log_id.index;
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => {
                let unreadable =
                    |error: codec::DecodeError| unreadable(&format!("log entry {index}"), &error);
                let request = codec::decode_request(command.bytes()).map_err(unreadable)?;
                codec::require_known("log entry", request.command.level()).map_err(unreadable)?;
                let voters = voters(&membership);
                let context = LogContext { index: LogIndex::new(index), voters: &voters };
                let applied = apply(&mut state, &request, &context);
                if let (Command::CommitBackup(commit), Outcome::Committed { .. }) =
                    (request.command, applied.outcome)
                {
                    inline.extend(commit.into_inline_bundles());
                }
            }
            EntryPayload::Membership(changed) => {
                membership = StoredMembership::new(Some(entry.log_id), changed.clone());
            }
        }
        last = Some(entry.log_id);
    }
    let end = last.map_or(0, |id| id.index);
    Ok(ReplayedState {
        state,
        last,
        committed: LogIndex::new(committed.min(end)),
        voters: voters(&membership),
        members: members(&membership),
        inline,
        has_gap,
    })
}

fn unreadable(what: &str, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(
        Code::UnsupportedVersion,
        format!("cannot decode {what} ({error}); use the strongroom version that wrote it"),
    )
}
