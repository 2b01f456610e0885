//! Records the clients' calls and responses in the checker's input format.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use serde_json::json;

/// The operation that a client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryCallKind {
    /// Not a real call: the register's state at the start of the history.
    Start,
    /// Reads the cluster's newest backup.
    Read,
    /// Becomes the active agent, with a new epoch.
    Open,
    /// Commits a backup that follows the last one known to the client.
    Commit,
}

/// Outcome of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryCallOutcome {
    /// The call succeeded.
    Done,
    /// Rejected because the backup does not follow the current head.
    StaleHead,
    /// Rejected because another agent is active.
    StaleEpoch,
    /// The call may have taken effect, or may still do so.
    Unknown,
}

/// One recorded call.
#[derive(Debug, Clone)]
pub struct HistoryCall {
    /// Name of the cluster, which identifies the register.
    pub cluster: String,
    /// Number of the calling client.
    pub client: usize,
    /// Time of the request, in nanoseconds since the history began.
    pub begun: u64,
    /// Time of the response, in nanoseconds since the history began, or 0 if there was none.
    pub ended: u64,
    pub kind: HistoryCallKind,
    pub answer: HistoryCallOutcome,
    /// Epoch of the committing agent, or the epoch that was opened.
    pub epoch: u64,
    /// Sequence number of the backup that was committed or read.
    pub sequence: u64,
    /// ID of the backup's manifest.
    pub manifest: String,
    /// The backup's timestamp, which is unique per backup.
    pub mark: u64,
    /// Manifest ID of the new backup's parent.
    pub parent: String,
}

impl HistoryCall {
    fn line(&self) -> String {
        let kind = match self.kind {
            HistoryCallKind::Start => "start",
            HistoryCallKind::Read => "read",
            HistoryCallKind::Open => "open",
            HistoryCallKind::Commit => "commit",
        };
        let answer = match self.answer {
            HistoryCallOutcome::Done => "done",
            HistoryCallOutcome::StaleHead => "stale-head",
            HistoryCallOutcome::StaleEpoch => "stale-epoch",
            HistoryCallOutcome::Unknown => "unknown",
        };
        let value = json!({
            "cluster": self.cluster, "client": self.client, "begun": self.begun,
            "ended": self.ended, "kind": kind, "answer": answer, "epoch": self.epoch,
            "sequence": self.sequence, "manifest": self.manifest, "mark": self.mark,
            "parent": self.parent,
        });
        value.to_string()
    }
}

/// Writes calls to a file in the checker's input format.
pub fn write(calls: &[HistoryCall], to: &Path) {
    let lines: Vec<String> = calls.iter().map(HistoryCall::line).collect();
    std::fs::write(to, lines.join("\n")).expect("a history can be written");
}

/// The calls recorded so far by all clients.
pub(super) struct CallHistory {
    began: Instant,
    calls: Mutex<Vec<HistoryCall>>,
}

impl CallHistory {
    pub(super) fn begin() -> Self {
        Self { began: Instant::now(), calls: Mutex::default() }
    }

    /// Returns the nanoseconds since the history began. Never returns 0.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).expect("less than centuries").max(1)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<HistoryCall>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, call: HistoryCall) {
        self.lock().push(call);
    }

    pub(super) fn answered(&self) -> usize {
        self.lock().iter().filter(|call| call.answer != HistoryCallOutcome::Unknown).count()
    }

    pub(super) fn calls(&self) -> Vec<HistoryCall> {
        self.lock().clone()
    }
}
