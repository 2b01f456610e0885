//! Tracks the backups that a session is reading, so that an interrupted process can release their
//! read leases. A lease makes the coordinators postpone key changes and deletion of that backup.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use futures::future::join_all;
use point::point_store::{PointStore, SharedStore};

/// The backups that a session is currently reading. Clones share their state.
#[derive(Clone, Default)]
pub struct ReadLeases(Arc<Mutex<Vec<Weak<dyn PointStore>>>>);

impl ReadLeases {
    pub(crate) fn add(&self, store: &SharedStore) {
        let mut stores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
    }

    /// Releases all leases. A lease that is not released expires within minutes.
    pub async fn release_all(&self) {
        let stores: Vec<SharedStore> = {
            let stores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            stores.iter().filter_map(Weak::upgrade).collect()
        };
        join_all(stores.iter().map(|store| store.end())).await;
    }
}
