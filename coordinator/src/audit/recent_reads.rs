//! Deduplicates audit events for reads that span many RPCs.
//!
//! The first call is recorded before it is answered. Calls that follow shortly after belong to the
//! same event.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use coordinator_core::Actor;
use proto_types::{ClusterId, lock};
use tokio::sync::OnceCell;

/// Interval after which another read of a cluster by the same actor is recorded.
const DEDUPLICATION_WINDOW_MS: u64 = 10 * 60 * 1000;
/// Maximum number of tracked readers. Exceeding it clears the map, which costs one extra audit
/// entry per reader.
const READERS_MAX: usize = 4096;

/// The start of a series of reads, and a cell that is set once its event is recorded.
type ReadSeries = (u64, Arc<OnceCell<()>>);

/// Each actor's latest series of reads of a cluster through this node.
#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    readers: Mutex<BTreeMap<(Actor, ClusterId), ReadSeries>>,
}

impl RecentReads {
    /// Returns the cell of the series that this read belongs to. Initialize it by recording the
    /// event, so that concurrent reads wait for the same event.
    pub(crate) fn event(&self, actor: Actor, cluster: ClusterId, now_ms: u64) -> Arc<OnceCell<()>> {
        let (mut readers, key) = (lock(&self.readers), (actor, cluster));
        if let Some((started_ms, event)) = readers.get(&key)
            && now_ms.saturating_sub(*started_ms) < DEDUPLICATION_WINDOW_MS
        {
            return event.clone();
        }
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        let event = Arc::new(OnceCell::new());
        readers.insert(key, (now_ms, event.clone()));
        event
    }
}
