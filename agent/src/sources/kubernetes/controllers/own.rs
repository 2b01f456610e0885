//! Support for controllers that keep their state internally instead of in Kubernetes objects. The
//! source that backs up that state detects whether it is present and provides the restore target.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bundle::{Item, Manifest};
use proto::env::BoxFuture;

use super::follow::Seen;
use super::standing::Objects;
use crate::restore::Target;

const LOOK: Duration = Duration::from_millis(500);
/// Query interval while the state is present and the workload is unchanged. Each query can cost the
/// controller 100 ms.
const WHILE_HELD: Duration = Duration::from_secs(60);
const WHILE_EMPTY: Duration = Duration::from_secs(3);

/// The stage of an automatic restore attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Try {
    /// No earlier attempt was made.
    First,
    /// An earlier attempt may have logged in, but wrote nothing.
    Again,
    /// An earlier attempt found the controller empty, and may have written part of the state.
    AfterWriting,
}

/// The part of a controller's state that a backup contains.
pub(crate) struct Held {
    /// Number of items, counting the state itself as one. Zero if the state is missing or the
    /// source is not complete.
    pub(crate) things: u64,
    /// Whether the backup contains the Secret that decrypts the state, or `None` if unknown.
    pub(crate) key_secret: Option<bool>,
    /// Whether the backup contains the initial configuration, or `None` if unknown.
    pub(crate) init_config: Option<bool>,
}

/// Access to a controller's internal state.
pub(crate) trait OwnState: Send + Sync {
    /// Queries the controller for whether its state is present.
    fn look(&self) -> BoxFuture<'_, Objects>;
    /// Returns the part of the state that a backup contains.
    fn held(&self, manifest: &Manifest) -> Held;
    /// Returns whether an item counts toward that result.
    fn is_about(&self, item: &Item) -> bool;
    /// Returns the `restore` flag that restores the state.
    fn option(&self) -> &'static str;
    /// Returns a restore target that fails with `CONFLICT` if the controller is not empty.
    fn target(&self, attempt: Try) -> Box<dyn Target>;
}

/// The latest query result, with the workload's change count at the time of the query.
#[derive(Clone, Default)]
pub(super) struct Answer(Arc<Mutex<Option<(u64, Objects)>>>);

impl Answer {
    /// Returns the latest result, or `Unknown` if the workload has changed since.
    pub(super) fn get(&self, seen: &Seen) -> Objects {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|(changes, _)| *changes == seen.changes())
            .map_or(Objects::Unknown, |(_, is)| is)
    }

    /// Queries the controller periodically, and whenever its running workload changes. Never
    /// returns.
    pub(super) async fn keep(self, state: Arc<dyn OwnState>, seen: Seen) {
        let (mut asked, mut pause) = (None::<(u64, Instant)>, LOOK);
        loop {
            tokio::time::sleep(LOOK).await;
            let changes = seen.changes();
            let runs = seen.get().and_then(|sight| sight.workload).is_some_and(|of| of.ready > 0);
            let last = asked.filter(|(after, _)| *after == changes);
            if !runs || last.is_some_and(|(_, at)| at.elapsed() < pause) {
                continue;
            }
            let objects = state.look().await;
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((changes, objects));
            pause = match objects {
                Objects::Held => WHILE_HELD,
                Objects::Empty => WHILE_EMPTY,
                Objects::Unknown if last.is_none() => LOOK,
                Objects::Unknown => (pause * 2).min(WHILE_HELD),
            };
            asked = Some((changes, Instant::now()));
        }
    }
}
