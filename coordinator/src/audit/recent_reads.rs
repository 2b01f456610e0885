//! Deduplicates audit events for reads that span many RPCs.
//!
//! The first call is recorded before it is answered. Calls that follow shortly after belong to the
//! same event.

use std::collections::BTreeMap;
use std::sync::Mutex;

use coordinator_core::Actor;
use proto_types::{ClusterId, lock};

/// Interval after which another read of a cluster by the same actor is recorded.
const DEDUPLICATION_WINDOW_MS: u64 = 10 * 60 * 1000;
/// Maximum number of tracked readers. Exceeding it clears the map, which costs one extra audit
/// entry per reader.
const READERS_MAX: usize = 4096;

/// The time of each actor's last recorded read of a cluster through this node.
#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    readers: Mutex<BTreeMap<(Actor, ClusterId), u64>>,
}

impl RecentReads {
    /// Returns whether this read still has to be recorded.
    pub(crate) fn is_new(&self, actor: &Actor, cluster: ClusterId, now_ms: u64) -> bool {
        let readers = lock(&self.readers);
        readers
            .get(&(actor.clone(), cluster))
            .is_none_or(|at| now_ms.saturating_sub(*at) >= DEDUPLICATION_WINDOW_MS)
    }

    /// Marks the read as recorded.
    pub(crate) fn mark_recorded(&self, actor: Actor, cluster: ClusterId, now_ms: u64) {
        let mut readers = lock(&self.readers);
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        readers.insert((actor, cluster), now_ms);
    }
}
