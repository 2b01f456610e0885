//! Plan entries, report entries and error conversions shared by all server-based restore targets.

use agent_archive::ArchiveError;
use proto_types::Code;

use super::{ServerError, SnapshotAttemptError};
use crate::restore::{
    ConflictPolicy, ItemDifference, ItemOutcome, ItemReport, OmissionReason, PlannedItemView,
    RestoreAction, RestoreError,
};

/// The planned action for one item.
pub(crate) struct ServerPlanEntry {
    pub(crate) path: String,
    pub(crate) kind: &'static str,
    pub(crate) action: RestoreAction,
    pub(crate) reason: String,
    /// Names of the changed fields, never their values.
    pub(crate) changes: Vec<String>,
    pub(crate) bytes: u64,
    pub(crate) is_companion: bool,
    pub(crate) left_out: Option<OmissionReason>,
}

impl ServerPlanEntry {
    pub(crate) fn new(path: &str, kind: &'static str, action: RestoreAction, reason: &str) -> Self {
        let (path, reason, changes) = (path.to_owned(), reason.to_owned(), Vec::new());
        Self { path, kind, action, reason, changes, bytes: 0, is_companion: false, left_out: None }
    }

    /// Returns the action that `policy` prescribes for a conflict.
    pub(crate) const fn by_policy(policy: ConflictPolicy) -> RestoreAction {
        match policy {
            ConflictPolicy::Skip => RestoreAction::Skip,
            ConflictPolicy::Overwrite | ConflictPolicy::Recreate => RestoreAction::Overwrite,
            ConflictPolicy::Fail => RestoreAction::Conflict,
        }
    }

    pub(crate) fn planned(&self) -> PlannedItemView<'_> {
        PlannedItemView {
            path: self.path.as_bytes(),
            kind: self.kind,
            action: self.action,
            reason: &self.reason,
            cause: None,
            changes: &self.changes,
            bytes: self.bytes,
            is_written: self.action.writes(),
            is_companion: self.is_companion,
            is_fixed: false,
            left_out: self.left_out,
            wave: usize::from(!self.is_companion),
        }
    }

    /// Returns the difference, or `None` if the item is unchanged.
    pub(crate) fn difference(&self) -> Option<ItemDifference> {
        (self.action != RestoreAction::Unchanged).then(|| ItemDifference {
            path: self.path.clone(),
            action: self.action,
            reason: self.reason.clone(),
            cause: None,
            changes: self.changes.clone(),
            text: None,
        })
    }

    /// Returns the report for an item whose action went as planned.
    pub(crate) fn as_planned(&self) -> ItemReport {
        match self.action {
            RestoreAction::Create => self.report_with(ItemOutcome::Created, ""),
            RestoreAction::Overwrite | RestoreAction::Adjust => {
                self.report_with(ItemOutcome::Overwritten, "")
            }
            RestoreAction::Unchanged => self.report_with(ItemOutcome::Unchanged, ""),
            RestoreAction::Skip | RestoreAction::Conflict => {
                self.report_with(ItemOutcome::Skipped, &self.reason)
            }
            RestoreAction::Refused => self.report_with(ItemOutcome::Failed, &self.reason),
        }
    }

    pub(crate) fn report_with(&self, outcome: ItemOutcome, note: impl ToString) -> ItemReport {
        let wave = usize::from(!self.is_companion);
        ItemReport { path: self.path.clone(), outcome, note: note.to_string(), wave }
    }
}

/// Builds an error that aborts the restore.
pub(crate) fn refusal(code: Code, words: impl ToString, remedy: &'static str) -> RestoreError {
    RestoreError::Target { code, remedy: Some(remedy), source: words.to_string().into() }
}

impl From<ServerError> for RestoreError {
    fn from(error: ServerError) -> Self {
        SnapshotAttemptError::Server(error).into()
    }
}

impl From<SnapshotAttemptError> for RestoreError {
    fn from(miss: SnapshotAttemptError) -> Self {
        let remedy = match miss.code() {
            Code::PermissionDenied => {
                "use a token with the required permissions; see docs/vault.md or docs/consul.md \
                 for the policies"
            }
            Code::Unavailable => {
                "check that the server is running at that address and has a leader, then retry"
            }
            Code::NoSpace | Code::LocalIo => {
                "set TMPDIR to a writable directory with enough space for an encrypted copy of \
                 the snapshot"
            }
            _ => {
                "fix the reported problem and retry; `strongroom restore --help` lists the flags \
             for each target"
            }
        };
        refusal(miss.code(), miss, remedy)
    }
}

impl From<ArchiveError> for RestoreError {
    fn from(flaw: ArchiveError) -> Self {
        refusal(flaw.code(), format!("cannot use the snapshot: {flaw}"), flaw.remedy())
    }
}
