//! Releases a command's read leases when it is interrupted, and prints its interrupt message. Key
//! changes and deletions wait while a backup is leased.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use agent::point_store::{PointStore, SharedStore};
use client::Result;
use futures::future::join_all;

use crate::output::Screen;
use crate::signals;

/// Maximum time to wait for the coordinators when releasing leases after an interrupt.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the backups that the command is currently reading.
#[derive(Default)]
pub(crate) struct ReadLeaseTracker(Mutex<Option<Arc<InterruptCleanup>>>);

#[derive(Default)]
struct InterruptCleanup {
    stores: Mutex<Vec<Weak<dyn PointStore>>>,
    last_words: OnceLock<(Screen, &'static str)>,
}

impl ReadLeaseTracker {
    /// Registers a backup whose lease is released on an interrupt. Fails if the signal handler
    /// cannot be installed.
    pub(crate) fn add(&self, store: &SharedStore) -> Result<()> {
        let reading = self.listen()?;
        let mut stores = reading.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
        Ok(())
    }

    /// Sets the message to print on an interrupt. Fails if the signal handler cannot be installed.
    pub(crate) fn set_interrupt_message(&self, screen: Screen, words: &'static str) -> Result<()> {
        self.listen()?.last_words.get_or_init(|| (screen, words));
        Ok(())
    }

    /// Installs the signal handler on first use. Until then, signals have their default effect.
    fn listen(&self) -> Result<Arc<InterruptCleanup>> {
        let mut listening = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reading) = &*listening {
            return Ok(reading.clone());
        }
        let reading = Arc::new(InterruptCleanup::default());
        let at_the_end = reading.clone();
        signals::on_interrupt(async move { release_leases(&at_the_end).await })?;
        Ok(listening.insert(reading).clone())
    }
}

async fn release_leases(reading: &InterruptCleanup) {
    if let Some((screen, words)) = reading.last_words.get() {
        // Start a new line after the progress bar and the terminal's `^C`.
        screen.note("");
        screen.note(words);
    }
    let stores: Vec<SharedStore> = {
        let stores = reading.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.iter().filter_map(Weak::upgrade).collect()
    };
    let ended = join_all(stores.iter().map(|store| store.end()));
    if tokio::time::timeout(RELEASE_TIMEOUT, ended).await.is_err() {
        tracing::warn!(
            "cannot release the read leases: the coordinators did not respond; the leases expire within minutes"
        );
    }
}
