//! A fleet shared by all tests that only store data in it.
//!
//! It runs as long as any of those tests does, and each test gets its own cluster. Tests only get
//! shared access, so they cannot stop or damage its nodes.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::Mutex;

use crate::fleet::Fleet;

/// A test's handle to the shared fleet.
pub struct SharedFleet {
    fleet: Arc<Fleet>,
    cluster: String,
}

impl SharedFleet {
    /// Returns a handle, starting the fleet if it is not running.
    pub async fn fleet() -> Self {
        static RUNNING: Mutex<Weak<Fleet>> = Mutex::const_new(Weak::new());
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        let mut running = RUNNING.lock().await;
        let fleet = match running.upgrade() {
            Some(fleet) => fleet,
            None => {
                let fleet = Arc::new(Fleet::start().await);
                *running = Arc::downgrade(&fleet);
                fleet
            }
        };
        drop(running);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Self { fleet, cluster: format!("harbour-{number}") }
    }

    /// Returns the name of the test's cluster, which is not registered yet.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Creates and returns a subdirectory for the test's own files.
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.fleet.scratch(&format!("{}/{name}", self.cluster))
    }
}

impl Deref for SharedFleet {
    type Target = Fleet;

    fn deref(&self) -> &Fleet {
        &self.fleet
    }
}

impl Drop for SharedFleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fleet.keep();
        }
    }
}
