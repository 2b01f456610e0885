//! Checks that the last successful scheduled coordinator snapshot still exists with its full size.
//! If it was deleted or truncated, a new one is due immediately.

use std::sync::Arc;

use coordinator_core::SnapshotRow;

use super::target::ScheduledSnapshotTarget;
use crate::service::ServiceContext;
use coordinator_config::SnapshotsConfig;

/// Limits of the interval between checks, which grows with the snapshot's age to save requests.
const INTERVAL_MIN_MS: u64 = 10_000;
const INTERVAL_MAX_MS: u64 = 900_000;

/// The leader's state between checks.
#[derive(Debug, Default)]
pub(super) struct LastSnapshotMonitor {
    looked_ms: Option<u64>,
    /// Name of the snapshot that this node last saw at the destination.
    seen: Option<String>,
}

impl LastSnapshotMonitor {
    /// Returns whether the last good snapshot is missing, is truncated, or lacks the bundles that it
    /// needs. Returns `false` if the check itself fails.
    pub(super) async fn is_lost(
        &mut self,
        shared: &ServiceContext,
        config: &SnapshotsConfig,
        good: &SnapshotRow,
        needs_bundles: bool,
    ) -> bool {
        let now_ms = shared.env.clock.elapsed_millis();
        let age_ms = shared.env.clock.now().millis_since(good.ended);
        let interval_ms = (age_ms / 4).clamp(INTERVAL_MIN_MS, INTERVAL_MAX_MS);
        let is_due = self.looked_ms.is_none_or(|at| now_ms >= at.saturating_add(interval_ms));
        if !is_due || good.target != config.to.url {
            return false;
        }
        self.looked_ms = Some(now_ms);
        let Ok(target) = ScheduledSnapshotTarget::open(config).map(Arc::new) else { return false };
        let (name, is_shared) = (good.name.clone(), target.is_shared());
        let look = shared.env.blocking("look-for-snapshot", move || {
            let header = needs_bundles.then(|| target.header(&name)).flatten();
            target.size(&name).map(|bytes| (bytes, header.is_some_and(|it| !it.includes_bundles)))
        });
        let Ok(Ok((bytes, lacks_bundles))) = look.await else { return false };
        if bytes == Some(good.bytes) {
            self.seen = Some(good.name.clone());
            return lacks_bundles;
        }
        // A snapshot in a directory may be on the node that was the leader when it was saved.
        let is_lost = is_shared || self.seen.as_ref() == Some(&good.name);
        if is_lost {
            tracing::error!(
                event = "scheduled_snapshot_lost",
                name = good.name,
                target = good.target,
                "the last successful snapshot is missing or truncated; saving a new one"
            );
        }
        is_lost
    }
}
