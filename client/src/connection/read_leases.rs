//! Tracks the read leases of a session, so that a process can release them before it exits. A lease
//! makes the coordinators postpone key changes and deletion of that backup.

use std::sync::{Arc, Mutex, PoisonError};

use backup::store::LeaseHandle;
use futures::future::join_all;

/// The read leases that a session has not released yet. Clones share their state.
///
/// A workflow's leases are released in the background when it returns or is cancelled. Call
/// [`Self::release_all`] before the process exits.
#[derive(Clone, Default)]
pub struct ReadLeases(Arc<Mutex<Vec<LeaseHandle>>>);

impl ReadLeases {
    pub(crate) fn add(&self, lease: &LeaseHandle) {
        let mut leases = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        leases.retain(|lease| !lease.is_released());
        leases.push(lease.clone());
    }

    /// Releases all leases, and waits for the coordinators. A lease that is not released expires
    /// within minutes.
    #[proto::boxed]
    pub async fn release_all(&self) {
        let leases = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        join_all(leases.iter().map(LeaseHandle::release_and_wait)).await;
    }
}
