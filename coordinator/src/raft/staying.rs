//! Bundles stay while a snapshot with them is read (invariant B2). That needs no lease in the log: a
//! snapshot counts only where one leader led from its first byte to its last (S1), and as long as it
//! leads nobody else can append an entry that takes a bundle away.

use std::sync::Arc;

use coordinator_core::{Command, KeysCommand};
use proto::ApiError;
use proto_types::{Code, LogIndex};
use tokio::sync::watch;

use super::node::RaftNode;

/// Who reads all bundles, and who takes some away; never both at one time.
#[derive(Debug, Clone, Default)]
pub(super) struct Staying(Arc<watch::Sender<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    reading: usize,
    taking: usize,
}

/// While it lives, no bundle that the state needs goes.
#[derive(Debug)]
pub(crate) struct AllStay(Staying);

/// An entry that takes bundles away is on its way.
#[derive(Debug)]
pub(super) struct SomeGo(Staying);

impl Staying {
    /// Keeps everything; waits for the entries on their way.
    async fn keep(&self) -> AllStay {
        self.0.send_modify(|counts| counts.reading += 1);
        let all_stay = AllStay(self.clone());
        // It fails only when the sender is gone, which is held here.
        let _ = self.0.subscribe().wait_for(|counts| counts.taking == 0).await;
        all_stay
    }

    /// `None` while everything is kept.
    fn take(&self) -> Option<SomeGo> {
        let may = self.0.send_if_modified(|counts| {
            let may = counts.reading == 0;
            counts.taking += usize::from(may);
            may
        });
        may.then(|| SomeGo(self.clone()))
    }

    fn is_kept(&self) -> bool {
        self.0.borrow().reading > 0
    }
}

impl Drop for AllStay {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| counts.reading -= 1);
    }
}

impl Drop for SomeGo {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| counts.taking -= 1);
    }
}

fn takes_bundles(command: &Command) -> bool {
    match command {
        Command::PerformAct(_) | Command::RemovePoints(_) => true,
        Command::Keys(command) => matches!(**command, KeysCommand::ReplaceWraps(_)),
        _ => false,
    }
}

impl RaftNode {
    /// On the leader: has every bundle stay that the state needs from now on, as long as it leads and
    /// what is given back lives. What takes some away and was in the log before is applied.
    ///
    /// # Errors
    /// `UNAVAILABLE` when that is not applied in time.
    pub(crate) async fn keep_bundles(&self) -> Result<AllStay, ApiError> {
        let answered = tokio::time::timeout(self.timing.leader_patience(), self.staying.keep());
        let all_stay = answered.await.map_err(|_| {
            let text = "a log entry that deletes bundles is still pending; try again later";
            ApiError::new(Code::Unavailable, text)
        })?;
        self.applied(LogIndex::new(self.status().last_log_index)).await?;
        Ok(all_stay)
    }

    /// Whether entries that take bundles away are refused for now.
    pub(crate) fn keeps_bundles(&self) -> bool {
        self.staying.is_kept()
    }

    /// Before such an entry is appended; held until it is answered.
    ///
    /// # Errors
    /// `BUSY` while every bundle stays.
    pub(super) fn may_take_bundles(&self, command: &Command) -> Result<Option<SomeGo>, ApiError> {
        if !takes_bundles(command) {
            return Ok(None);
        }
        let busy = || {
            ApiError::new(
                Code::Busy,
                "cannot delete bundles while a snapshot that includes them is being saved; try \
                 again later",
            )
        };
        self.staying.take().map(Some).ok_or_else(busy)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn invariant_b2_bundles_go_or_stay_and_never_both() {
        let staying = Staying::default();
        let (one, other) = (staying.take().unwrap(), staying.take().unwrap());
        let mut reading = std::pin::pin!(staying.keep());
        let waits = async |reading: &mut std::pin::Pin<&mut _>| {
            tokio::time::timeout(Duration::from_secs(1), reading).await
        };
        assert!(waits(&mut reading).await.is_err(), "two entries are on their way");
        assert!(staying.take().is_none(), "who waits is not overtaken for ever");
        drop(one);
        assert!(waits(&mut reading).await.is_err(), "one is");
        drop(other);
        let first = waits(&mut reading).await.unwrap();
        let second = staying.keep().await;
        drop(first);
        assert!(staying.take().is_none() && staying.is_kept());
        drop(second);
        assert!(staying.take().is_some() && !staying.is_kept());
    }
}
