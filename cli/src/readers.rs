//! The points of the fleet that a verb reads. As long as it has them the fleet waits for it, with new keys and with
//! deletions: so a verb that is interrupted gives them back before it ends, and says what its interruption means.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use agent::point_store::{PointStore, SharedStore};
use futures::future::join_all;

use crate::error::Result;
use crate::output::Screen;
use crate::signals;

/// Whoever ends a verb is not kept longer than this by a fleet that does not answer.
const GIVING_BACK: Duration = Duration::from_secs(5);

/// What is being read now.
#[derive(Default)]
pub(crate) struct Readers(Mutex<Option<Arc<Reading>>>);

#[derive(Default)]
struct Reading {
    stores: Mutex<Vec<Weak<dyn PointStore>>>,
    last_words: OnceLock<(Screen, &'static str)>,
}

impl Readers {
    /// From now on the point is given back when the verb is interrupted.
    ///
    /// # Errors
    /// When the process cannot listen for signals.
    pub(crate) fn add(&self, store: &SharedStore) -> Result<()> {
        let reading = self.listen()?;
        let mut stores = reading.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
        Ok(())
    }

    /// From now on this is said when the verb is interrupted.
    ///
    /// # Errors
    /// When the process cannot listen for signals.
    pub(crate) fn say(&self, screen: Screen, words: &'static str) -> Result<()> {
        self.listen()?.last_words.get_or_init(|| (screen, words));
        Ok(())
    }

    /// Whoever has nothing to give back or to say ends at once, as any program does.
    fn listen(&self) -> Result<Arc<Reading>> {
        let mut listening = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reading) = &*listening {
            return Ok(reading.clone());
        }
        let reading = Arc::new(Reading::default());
        let at_the_end = reading.clone();
        signals::before_interrupted(async move { give_back(&at_the_end).await })?;
        Ok(listening.insert(reading).clone())
    }
}

async fn give_back(reading: &Reading) {
    if let Some((screen, words)) = reading.last_words.get() {
        // Below a bar, and the terminal's `^C`.
        screen.note("");
        screen.note(words);
    }
    let stores: Vec<SharedStore> = {
        let stores = reading.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.iter().filter_map(Weak::upgrade).collect()
    };
    let ended = join_all(stores.iter().map(|store| store.end()));
    if tokio::time::timeout(GIVING_BACK, ended).await.is_err() {
        tracing::warn!(
            "cannot release the read leases: the coordinators did not respond; the leases expire within minutes"
        );
    }
}
