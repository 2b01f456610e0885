//! Looks after the last good snapshot where it was put: others may have removed it, or cut it short. Then the next one is
//! due at once.

use std::sync::Arc;

use coordinator_core::SnapshotRow;

use super::target::Target;
use crate::config::SnapshotsConfig;
use crate::service::Shared;

/// Between two looks.
const EVERY_MS: u64 = 10_000;

/// What the leader remembers from one look to the next.
#[derive(Debug, Default)]
pub(super) struct Watch {
    looked_ms: Option<u64>,
    /// The one that this node has seen there.
    seen: Option<String>,
}

impl Watch {
    /// Whether the last good snapshot is not where it was. Not being able to look says nothing.
    pub(super) async fn finds_lost(
        &mut self,
        shared: &Shared,
        config: &SnapshotsConfig,
        good: &SnapshotRow,
    ) -> bool {
        let now_ms = shared.env.clock.elapsed_millis();
        let is_due = self.looked_ms.is_none_or(|at| now_ms >= at.saturating_add(EVERY_MS));
        if !is_due || good.target != config.to.url {
            return false;
        }
        self.looked_ms = Some(now_ms);
        let Ok(target) = Target::open(config).map(Arc::new) else { return false };
        let (name, is_shared) = (good.name.clone(), target.is_shared());
        let look = shared.env.blocking("look-for-snapshot", move || target.size(&name));
        let Ok(Ok(bytes)) = look.await else { return false };
        if bytes == Some(good.bytes) {
            self.seen = Some(good.name.clone());
            return false;
        }
        // A directory may be another node's, which led when this one was saved.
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
