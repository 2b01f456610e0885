//! A coordinator shared by all tests that only store data in it.
//!
//! It runs until the test process exits, and each test gets its own cluster. Tests only get shared
//! access, so they cannot stop or damage it. A simulated test gets a coordinator of its own.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::OnceCell;

use crate::fleet::Fleet;
use crate::sim::scenario;

/// A test's handle to the shared fleet.
pub struct SharedFleet {
    fleet: Arc<Fleet>,
    cluster: String,
}

impl SharedFleet {
    /// Returns a handle, starting the fleet if it is not running.
    pub async fn fleet() -> Self {
        static RUNNING: OnceCell<Arc<Fleet>> = OnceCell::const_new();
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        if scenario::current().is_some() {
            let fleet = Arc::new(Fleet::start_single().await);
            return Self { fleet, cluster: "harbour-1".to_owned() };
        }
        let start = async || Arc::new(Fleet::start_single().await.until_exit());
        let fleet = RUNNING.get_or_init(start).await.clone();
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
        } else {
            // Free the space early. Anything that remains is removed with the fleet.
            let _ = std::fs::remove_dir_all(self.fleet.scratch(&self.cluster));
        }
    }
}
