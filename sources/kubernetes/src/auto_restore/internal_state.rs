//! Support for controllers that keep their state internally instead of in Kubernetes objects. The
//! source that backs up that state detects whether it is present and provides the restore target.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use backup::restore::RestoreTarget;
use bundle::{Item, Manifest};
use proto::env::BoxFuture;

use super::workload_watch::SharedObservation;
use crate::ObjectPresence;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Query interval while the state is present and the workload is unchanged. Each query can cost the
/// controller 100 ms.
const PRESENT_QUERY_INTERVAL: Duration = Duration::from_secs(60);
const EMPTY_QUERY_INTERVAL: Duration = Duration::from_secs(3);

/// The stage of an automatic restore attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAttempt {
    /// No earlier attempt was made.
    First,
    /// An earlier attempt may have logged in, but wrote nothing.
    Again,
    /// An earlier attempt found the controller empty, and may have written part of the state.
    AfterWriting,
}

/// The part of a controller's state that a backup contains.
pub struct BackedUpState {
    /// Number of items, counting the state itself as one. Zero if the state is missing or the
    /// source is not complete.
    pub things: u64,
    /// Whether the backup contains the Secret that decrypts the state, or `None` if unknown.
    pub key_secret: Option<bool>,
    /// Whether the backup contains the initial configuration, or `None` if unknown.
    pub init_config: Option<bool>,
}

/// Access to a controller's internal state.
pub trait InternalState: Send + Sync {
    /// Queries the controller for whether its state is present.
    fn query(&self) -> BoxFuture<'_, ObjectPresence>;
    /// Returns the part of the state that a backup contains.
    fn coverage_in(&self, manifest: &Manifest) -> BackedUpState;
    /// Returns whether an item counts toward that result.
    fn is_relevant(&self, item: &Item) -> bool;
    /// Returns the `restore` flag that restores the state.
    fn restore_flag(&self) -> &'static str;
    /// Returns a restore target that fails with `CONFLICT` if the controller is not empty.
    fn target(&self, attempt: RestoreAttempt) -> Box<dyn RestoreTarget>;
}

/// The latest query result, with the workload's change count at the time of the query.
#[derive(Clone, Default)]
pub(super) struct StateProbe(Arc<Mutex<Option<(u64, ObjectPresence)>>>);

impl StateProbe {
    /// Returns the latest result, or `Unknown` if the workload has changed since.
    pub(super) fn get(&self, seen: &SharedObservation) -> ObjectPresence {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|(changes, _)| *changes == seen.changes())
            .map_or(ObjectPresence::Unknown, |(_, is)| is)
    }

    /// Queries the controller periodically, and whenever its running workload changes. Never
    /// returns.
    pub(super) async fn run(self, state: Arc<dyn InternalState>, seen: SharedObservation) {
        let (mut asked, mut pause) = (None::<(u64, Instant)>, POLL_INTERVAL);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let changes = seen.changes();
            let runs = seen
                .get()
                .and_then(|observation| observation.workload)
                .is_some_and(|of| of.ready > 0);
            let last = asked.filter(|(after, _)| *after == changes);
            if !runs || last.is_some_and(|(_, at)| at.elapsed() < pause) {
                continue;
            }
            let objects = state.query().await;
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((changes, objects));
            pause = match objects {
                ObjectPresence::Held => PRESENT_QUERY_INTERVAL,
                ObjectPresence::Empty => EMPTY_QUERY_INTERVAL,
                ObjectPresence::Unknown if last.is_none() => POLL_INTERVAL,
                ObjectPresence::Unknown => (pause * 2).min(PRESENT_QUERY_INTERVAL),
            };
            asked = Some((changes, Instant::now()));
        }
    }
}
