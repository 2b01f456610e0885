//! Records on disk the newest backup that the coordinators acknowledged, for rollback detection
//! (invariant K3).
//!
//! The coordinators store the backups, so a late write only delays the detection of a missing one.
//! The first write is therefore immediate, and a burst is throttled to one write every ten seconds.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::keys::pin_store::{KnownHeads, SeenHead};
use proto::env::Env;
use proto_types::{ClusterId, FleetId};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::BackupError;

/// Minimum interval between writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// The newest acknowledged backups, kept in memory and written to disk with a short delay.
pub(super) struct AckJournal {
    env: Env,
    pause: Duration,
    heads: Arc<Mutex<KnownHeads>>,
    /// Start time of the last write, in elapsed milliseconds.
    written_ms: Option<u64>,
    later: Option<DeferredWrite>,
}

/// A deferred write.
struct DeferredWrite {
    now: CancellationToken,
    done: oneshot::Receiver<()>,
}

fn lock(heads: &Mutex<KnownHeads>) -> MutexGuard<'_, KnownHeads> {
    heads.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AckJournal {
    pub(super) fn new(env: Env, heads: KnownHeads) -> Self {
        Self {
            env,
            pause: WRITE_INTERVAL,
            heads: Arc::new(Mutex::new(heads)),
            written_ms: None,
            later: None,
        }
    }

    /// Returns a cluster's newest acknowledged backup.
    pub(super) fn newest_acknowledged(&self, cluster: ClusterId) -> Option<SeenHead> {
        lock(&self.heads).cluster(cluster).and_then(|known| known.head)
    }

    /// Returns all recorded backups.
    pub(super) fn heads(&self) -> KnownHeads {
        lock(&self.heads).clone()
    }

    /// Records an acknowledged backup.
    pub(super) async fn record(
        &mut self,
        fleet: FleetId,
        cluster: ClusterId,
        name: &str,
        seen: SeenHead,
    ) {
        if !lock(&self.heads).observe(fleet, cluster, name, seen) || self.is_waiting() {
            return;
        }
        let now_ms = self.env.clock.elapsed_millis();
        let pause_ms = u64::try_from(self.pause.as_millis()).unwrap_or(u64::MAX);
        let since_ms = self.written_ms.map_or(pause_ms, |at| now_ms.saturating_sub(at));
        if since_ms >= pause_ms {
            self.written_ms = Some(now_ms);
            write(&self.env, &self.heads).await;
            return;
        }
        let wait = Duration::from_millis(pause_ms - since_ms);
        self.written_ms = Some(now_ms + (pause_ms - since_ms));
        let (ended, done) = oneshot::channel();
        let (env, heads, now) = (self.env.clone(), self.heads.clone(), CancellationToken::new());
        self.later = Some(DeferredWrite { now: now.clone(), done });
        self.env.spawn.task(
            "note-heads",
            Box::pin(async move {
                // Closing the journal ends the wait early.
                let _ = tokio::time::timeout(wait, now.cancelled()).await;
                write(&env, &heads).await;
                let _ = ended.send(());
            }),
        );
    }

    /// Returns whether a deferred write is pending. It will include everything recorded so far.
    fn is_waiting(&mut self) -> bool {
        let Some(later) = &mut self.later else { return false };
        if !matches!(later.done.try_recv(), Err(oneshot::error::TryRecvError::Empty)) {
            // Awaiting a receiver that has yielded its result would panic.
            self.later = None;
        }
        self.later.is_some()
    }

    /// Flushes the deferred write.
    pub(super) async fn close(&mut self) {
        if let Some(later) = self.later.take() {
            later.now.cancel();
            // An error means that the write had already finished.
            let _ = later.done.await;
        }
    }
}

async fn write(env: &Env, heads: &Arc<Mutex<KnownHeads>>) {
    // Write outside the lock, so that recording never waits for the disk.
    let mut snapshot = lock(heads).clone();
    let written = env
        .blocking("note-heads", move || snapshot.save())
        .await
        .map_err(BackupError::from)
        .and_then(|written| written.map_err(BackupError::from));
    // The backup is committed. Only the ability to detect its loss is affected.
    if let Err(error) = written {
        tracing::warn!(%error, "cannot record the acknowledged backup");
    }
}

#[cfg(test)]
mod tests {
    use proto_types::env::Clock;
    use proto_types::{BundleId, LogTime, Sequence};

    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([1; 16]);
    const CLUSTER: ClusterId = ClusterId::from_bytes([2; 16]);

    fn seen(sequence: u64) -> SeenHead {
        SeenHead {
            sequence: Sequence::new(sequence),
            manifest: BundleId::from_bytes([3; 32]),
            manifest_sequence: Sequence::new(1),
            committed_ms: None,
        }
    }

    /// A clock that never advances.
    struct FrozenClock;

    impl Clock for FrozenClock {
        fn now(&self) -> LogTime {
            LogTime::ZERO
        }
        fn elapsed_millis(&self) -> u64 {
            7
        }
    }

    fn journal_at(path: &std::path::Path, pause: Duration) -> AckJournal {
        let env = Env { clock: Arc::new(FrozenClock), ..Env::system() };
        AckJournal { pause, ..AckJournal::new(env, KnownHeads::load(path).unwrap()) }
    }

    #[tokio::test]
    async fn burst_writes_first_immediately_and_last_on_close() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("head.json");
        let on_disk = || {
            let heads = KnownHeads::load(&path).unwrap();
            heads.cluster(CLUSTER).and_then(|known| known.head).map(|head| head.sequence.get())
        };
        let mut journal = journal_at(&path, Duration::from_secs(3600));
        for sequence in 1..=50 {
            journal.record(FLEET, CLUSTER, "prod", seen(sequence)).await;
            assert_eq!(journal.newest_acknowledged(CLUSTER), Some(seen(sequence)));
            assert_eq!(on_disk(), Some(1));
        }
        journal.close().await;
        assert_eq!(on_disk(), Some(50));
    }

    #[tokio::test]
    async fn deferred_write_happens_automatically() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("head.json");
        let mut journal = journal_at(&path, Duration::from_millis(5));
        journal.record(FLEET, CLUSTER, "prod", seen(1)).await;
        journal.record(FLEET, CLUSTER, "prod", seen(2)).await;
        let later = journal.later.take().expect("the second waits");
        later.done.await.expect("it was written");
        let heads = KnownHeads::load(&path).unwrap();
        assert_eq!(heads.cluster(CLUSTER).and_then(|known| known.head), Some(seen(2)));
    }

    #[tokio::test]
    async fn journal_closes_after_a_deferred_write_has_finished() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = journal_at(&directory.path().join("head.json"), Duration::ZERO);
        let (ended, done) = oneshot::channel();
        journal.later = Some(DeferredWrite { now: CancellationToken::new(), done });
        ended.send(()).unwrap();
        assert!(!journal.is_waiting());
        journal.close().await;
    }
}
