//! Removes all current Raft log entries from this node's disk once a snapshot covers them.
//!
//! Automatic purging is not enough, because it keeps some entries and any file that also contains a
//! newer entry.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use proto::ApiError;
use proto_types::{Code, LogIndex};

use super::RaftNode;
use crate::raft::errors::{internal, stopped};

/// Timeout, long enough to write the snapshot of a large state to a slow disk.
const PURGE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The target of a purge in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogPurgeTarget {
    /// Index of the last entry to remove.
    last: u64,
    /// The first log file to keep.
    file: u64,
}

impl RaftNode {
    /// Waits until all entries that were in the log at the first call are removed from disk. Keep
    /// `begun` across retries.
    ///
    /// Fails if the entries are not committed yet or on timeout. Both cases can be retried.
    pub(crate) async fn purge_entire_log(
        &self,
        begun: &mut Option<LogPurgeTarget>,
    ) -> Result<(), ApiError> {
        let LogPurgeTarget { last, file } = match *begun {
            Some(begun) => begun,
            None => {
                // Require a quorum first, or a partitioned node would start a new file on every
                // attempt.
                self.read().await?;
                let file = self.log.begin_file().await.map_err(|e| internal(&e.to_string()))?;
                let last = self.log.bounds().last.map_or(0, |id| id.index);
                *begun.insert(LogPurgeTarget { last, file })
            }
        };
        self.applied(LogIndex::new(last)).await?;
        let stopped = |error: openraft::errors::Fatal<_>| stopped(&error.to_string());
        let work = async {
            while self.log.oldest_file() < file {
                let covered =
                    self.raft.metrics().borrow_watched().snapshot.map_or(0, |id| id.index());
                // Triggering repeatedly is safe, because an operation in progress is not started
                // twice.
                if covered < last {
                    self.raft.trigger().snapshot().await.map_err(stopped)?;
                } else {
                    self.raft.trigger().purge_log(last).await.map_err(stopped)?;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(PURGE_TIMEOUT, work).await.unwrap_or_else(|_| {
            Err(ApiError::new(
                Code::DeadlineExceeded,
                "timed out waiting for old Raft log entries to be deleted; the deletion is still \
                 running",
            ))
        })
    }
}
