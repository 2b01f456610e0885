//! Has this node's log forget: everything that is in it now goes from the disk, once a snapshot covers
//! it. The log is purged by itself, but keeps some entries, and files whose last entry is younger.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use proto::ApiError;
use proto_types::{Code, LogIndex};

use super::node::{RaftNode, internal, stopped};

/// A snapshot of a large state is written in this time, on a slow disk too.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(200);

/// What a log is to forget.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Forgetting {
    /// The last entry.
    last: u64,
    /// The file of the log that comes after it.
    file: u64,
}

impl RaftNode {
    /// Returns when no entry that was in this node's log at the first call is on its disk any more.
    /// `begun` is kept from one try to the next.
    ///
    /// # Errors
    /// When entries are not committed yet, or it takes too long: try again.
    pub(crate) async fn forget_log(&self, begun: &mut Option<Forgetting>) -> Result<(), ApiError> {
        let Forgetting { last, file } = match *begun {
            Some(begun) => begun,
            None => {
                // Whoever does not reach the others would begin file after file.
                self.read().await?;
                let file = self.log.begin_file().await.map_err(|e| internal(&e.to_string()))?;
                let last = self.log.bounds().last.map_or(0, |id| id.index);
                *begun.insert(Forgetting { last, file })
            }
        };
        self.applied(LogIndex::new(last)).await?;
        let stopped = |error: openraft::errors::Fatal<_>| stopped(&error.to_string());
        let work = async {
            while self.log.oldest_file() < file {
                let covered =
                    self.raft.metrics().borrow_watched().snapshot.map_or(0, |id| id.index());
                // Asked for again each time: what is under way already is not begun twice.
                if covered < last {
                    self.raft.trigger().snapshot().await.map_err(stopped)?;
                } else {
                    self.raft.trigger().purge_log(last).await.map_err(stopped)?;
                }
                tokio::time::sleep(LOOK).await;
            }
            Ok(())
        };
        tokio::time::timeout(PATIENCE, work).await.unwrap_or_else(|_| {
            Err(ApiError::new(
                Code::DeadlineExceeded,
                "timed out waiting for the log purge, which is still running",
            ))
        })
    }
}
