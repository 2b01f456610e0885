//! Finds out whether the bucket keeps versions, from the response to a write.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator_core::BundleLocation;

use super::catalog;
use super::probe::{PROBE_PREFIX, failed};
use crate::bundle_manager::BundleManager;

/// The minimum time between probes, each of which can leave a version behind.
const INTERVAL_MS: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(3);

impl BundleManager {
    /// Returns whether this node's last write to the bucket created a version, if that is known.
    pub(crate) fn is_bucket_versioned(&self) -> Option<bool> {
        self.inner.bucket.as_ref()?.bucket().is_versioned()
    }

    /// Updates that result with a small write. If the write fails, the earlier result remains.
    pub(crate) async fn probe_versioning(&self) {
        let now_ms = self.inner.env.clock.elapsed_millis();
        let claim = |due_ms| (now_ms >= due_ms).then_some(now_ms + INTERVAL_MS);
        let due = &self.inner.versioning_due_ms;
        if self.inner.raft.local().state.location().to == BundleLocation::Bucket
            && due.fetch_update(Ordering::SeqCst, Ordering::SeqCst, claim).is_ok()
        {
            let writing = self.blocking("probe-versioning", |inner| {
                inner.check_recent_marker()?;
                let name = format!("{PROBE_PREFIX}/versioning");
                catalog::bucket(inner)?.probe_versioning(&name).map_err(|error| failed(&error))
            });
            if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, writing).await {
                tracing::debug!(%error, "cannot check the bucket's versioning");
            }
        }
    }
}
