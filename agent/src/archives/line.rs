//! Plan entries, report entries and error conversions shared by all server-based restore targets.

use agent_archive::Flaw;
use proto_types::Code;

use super::{Miss, ServerError};
use crate::restore::{
    Action, Difference, ItemReport, LeftOut, Outcome, Planned, Policy, RestoreError,
};

/// The planned action for one item.
pub(crate) struct Line {
    pub(crate) path: String,
    pub(crate) kind: &'static str,
    pub(crate) action: Action,
    pub(crate) reason: String,
    /// Names of the changed fields, never their values.
    pub(crate) changes: Vec<String>,
    pub(crate) bytes: u64,
    pub(crate) is_companion: bool,
    pub(crate) left_out: Option<LeftOut>,
}

impl Line {
    pub(crate) fn new(path: &str, kind: &'static str, action: Action, reason: &str) -> Self {
        let (path, reason, changes) = (path.to_owned(), reason.to_owned(), Vec::new());
        Self { path, kind, action, reason, changes, bytes: 0, is_companion: false, left_out: None }
    }

    /// Returns the action that `policy` prescribes for a conflict.
    pub(crate) const fn by_policy(policy: Policy) -> Action {
        match policy {
            Policy::Skip => Action::Skip,
            Policy::Overwrite | Policy::Recreate => Action::Overwrite,
            Policy::Fail => Action::Conflict,
        }
    }

    pub(crate) fn planned(&self) -> Planned<'_> {
        Planned {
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
    pub(crate) fn difference(&self) -> Option<Difference> {
        (self.action != Action::Unchanged).then(|| Difference {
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
            Action::Create => self.ended(Outcome::Created, ""),
            Action::Overwrite | Action::Adjust => self.ended(Outcome::Overwritten, ""),
            Action::Unchanged => self.ended(Outcome::Unchanged, ""),
            Action::Skip | Action::Conflict => self.ended(Outcome::Skipped, &self.reason),
            Action::Refused => self.ended(Outcome::Failed, &self.reason),
        }
    }

    pub(crate) fn ended(&self, outcome: Outcome, note: impl ToString) -> ItemReport {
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
        Miss::Server(error).into()
    }
}

impl From<Miss> for RestoreError {
    fn from(miss: Miss) -> Self {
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

impl From<Flaw> for RestoreError {
    fn from(flaw: Flaw) -> Self {
        refusal(flaw.code(), format!("cannot use the snapshot: {flaw}"), flaw.remedy())
    }
}
