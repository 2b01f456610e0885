//! Prevents the deletion of bundles while they are read into a coordinator snapshot, a backup of
//! the coordinators' state and bundles (invariant B2).
//!
//! No lease in the log is needed. A snapshot is valid only if one leader held leadership throughout
//! (S1), and during that time no other node can append an entry that deletes a bundle.

use std::sync::Arc;

use coordinator_core::{Command, KeysCommand};
use proto::ApiError;
use proto_types::{Code, LogIndex};
use tokio::sync::watch;

use super::RaftNode;

/// Mutual exclusion between readers of all bundles and log entries that delete bundles.
#[derive(Debug, Clone, Default)]
pub(crate) struct GcLock(Arc<watch::Sender<GcLockCounts>>);

#[derive(Debug, Default)]
struct GcLockCounts {
    reading: usize,
    taking: usize,
}

/// While this guard exists, no bundle that the state needs is deleted.
#[derive(Debug)]
pub(crate) struct GcPauseGuard(GcLock);

/// Held while an entry that deletes bundles is pending.
#[derive(Debug)]
pub(crate) struct BundleDeletionPermit(GcLock);

impl GcLock {
    /// Blocks new deletions and waits for the pending ones.
    async fn pause(&self) -> GcPauseGuard {
        self.0.send_modify(|counts| counts.reading += 1);
        let all_stay = GcPauseGuard(self.clone());
        // This fails only if the sender is dropped, and `self` owns it.
        let _ = self.0.subscribe().wait_for(|counts| counts.taking == 0).await;
        all_stay
    }

    /// Returns a permit to delete bundles, or `None` while deletions are blocked.
    fn try_begin_deletion(&self) -> Option<BundleDeletionPermit> {
        let may = self.0.send_if_modified(|counts| {
            let may = counts.reading == 0;
            counts.taking += usize::from(may);
            may
        });
        may.then(|| BundleDeletionPermit(self.clone()))
    }

    fn is_paused(&self) -> bool {
        self.0.borrow().reading > 0
    }
}

impl Drop for GcPauseGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| counts.reading -= 1);
    }
}

impl Drop for BundleDeletionPermit {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| counts.taking -= 1);
    }
}

fn deletes_bundles(command: &Command) -> bool {
    match command {
        Command::PerformChange(_) | Command::RemoveBackups(_) => true,
        Command::Keys(command) => matches!(**command, KeysCommand::ReplaceWraps(_)),
        _ => false,
    }
}

impl RaftNode {
    /// Blocks the deletion of bundles for as long as this node leads and the returned guard exists.
    /// Leader only.
    ///
    /// Deletions that are already in the log are applied first. Fails with `UNAVAILABLE` if that
    /// times out.
    pub(crate) async fn pause_gc(&self) -> Result<GcPauseGuard, ApiError> {
        let answered = tokio::time::timeout(self.timing.leader_timeout(), self.gc_lock.pause());
        let all_stay = answered.await.map_err(|_| {
            let text = "a log entry that deletes bundles is still pending; try again later";
            ApiError::new(Code::Unavailable, text)
        })?;
        self.applied(LogIndex::new(self.status().last_log_index)).await?;
        Ok(all_stay)
    }

    /// Returns whether entries that delete bundles are currently rejected.
    pub(crate) fn is_gc_paused(&self) -> bool {
        self.gc_lock.is_paused()
    }

    /// Returns a permit if the command deletes bundles, which must be held until the entry is
    /// answered. Fails with `BUSY` while deletions are blocked.
    pub(crate) fn deletion_permit(
        &self,
        command: &Command,
    ) -> Result<Option<BundleDeletionPermit>, ApiError> {
        if !deletes_bundles(command) {
            return Ok(None);
        }
        let busy = || {
            ApiError::new(
                Code::Busy,
                "cannot delete bundles while a snapshot that includes them is being saved; try \
                 again later",
            )
        };
        self.gc_lock.try_begin_deletion().map(Some).ok_or_else(busy)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn invariant_b2_gc_pause_and_deletion_are_exclusive() {
        let gc_lock = GcLock::default();
        let (one, other) =
            (gc_lock.try_begin_deletion().unwrap(), gc_lock.try_begin_deletion().unwrap());
        let mut reading = std::pin::pin!(gc_lock.pause());
        let waits = async |reading: &mut std::pin::Pin<&mut _>| {
            tokio::time::timeout(Duration::from_secs(1), reading).await
        };
        assert!(waits(&mut reading).await.is_err(), "two entries are in flight");
        assert!(gc_lock.try_begin_deletion().is_none(), "a waiter is not starved");
        drop(one);
        assert!(waits(&mut reading).await.is_err(), "one is");
        drop(other);
        let first = waits(&mut reading).await.unwrap();
        let second = gc_lock.pause().await;
        drop(first);
        assert!(gc_lock.try_begin_deletion().is_none() && gc_lock.is_paused());
        drop(second);
        assert!(gc_lock.try_begin_deletion().is_some() && !gc_lock.is_paused());
    }
}
