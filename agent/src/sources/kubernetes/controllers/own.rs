//! A controller that keeps its state in itself and not in objects of the cluster. The source that backs that state up
//! says whether it is there, and how it comes back.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bundle::{Item, Manifest};
use proto::env::BoxFuture;

use super::follow::Seen;
use super::standing::Objects;
use crate::restore::Target;

const LOOK: Duration = Duration::from_millis(500);
/// Between two questions while its workload stays as it is. Each may cost it a tenth of a second.
const WHILE_HELD: Duration = Duration::from_secs(60);
const WHILE_EMPTY: Duration = Duration::from_secs(3);

/// Which try of a restore by the agent it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Try {
    /// Nothing was touched yet.
    First,
    /// An earlier one may have logged in, and wrote nothing.
    Again,
    /// An earlier one saw that it was empty, and may have written a part.
    AfterWriting,
}

/// What a point holds of such a controller.
pub(crate) struct Held {
    /// How many things, of which its state is one; 0 where that is not there or was not proved.
    pub(crate) things: u64,
    /// Whether the Secret that opens its state is among them; `None`: the point knows nothing of it.
    pub(crate) key_secret: Option<bool>,
    /// The same of what it is set up from.
    pub(crate) init_config: Option<bool>,
}

/// The state of such a controller.
pub(crate) trait OwnState: Send + Sync {
    /// Asks the controller whether it has it.
    fn look(&self) -> BoxFuture<'_, Objects>;
    /// What a point has of it.
    fn held(&self, manifest: &Manifest) -> Held;
    /// Whether an item counts for how many things a point has of it.
    fn is_about(&self, item: &Item) -> bool;
    /// The option of `restore` that brings it back.
    fn option(&self) -> &'static str;
    /// What brings it back, and ends with `CONFLICT` where the controller is not empty.
    fn target(&self, attempt: Try) -> Box<dyn Target>;
}

/// The last answer, and after how many changes of the workload it was asked for.
#[derive(Clone, Default)]
pub(super) struct Answer(Arc<Mutex<Option<(u64, Objects)>>>);

impl Answer {
    /// What was said before the workload changed says nothing now.
    pub(super) fn get(&self, seen: &Seen) -> Objects {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|(changes, _)| *changes == seen.changes())
            .map_or(Objects::Unknown, |(_, is)| is)
    }

    /// Asks whenever a workload that runs has changed, and now and then. Never ends.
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
