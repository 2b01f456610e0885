//! Change notification for sources, so that each change is backed up within seconds.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use proto::env::{BoxFuture, Env};
use proto_types::{BundleId, LogTime};
use tokio_util::sync::CancellationToken;

/// Watches a source and tracks the changes that are not backed up yet.
pub trait ChangeWatcher: Any + Send + Sync {
    /// Watches the named source until the agent stops.
    fn follow(
        self: Arc<Self>,
        source: String,
        env: Env,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()>;

    /// Returns the milliseconds until pending changes should be backed up, or `None` if there are
    /// none.
    fn due_in_millis(&self) -> Option<u64>;

    /// Completes when the result of [`Self::due_in_millis`] may have changed.
    fn changed(&self) -> BoxFuture<'_, ()>;

    /// Records that a backup begins to read the source, through the watch or not. Returns until when
    /// the source is known to have been as in the manifest `previous`, or zero.
    fn begin_reading(&self, previous: BundleId) -> LogTime;

    /// Records that this manifest has the items that were read since [`Self::begin_reading`].
    fn end_reading(&self, manifest: BundleId);

    /// Records that the last listing was committed in a backup.
    fn committed(&self);

    /// Records that the last listing was not committed, so its changes are still pending.
    fn requeue(&self);

    /// Returns whether the watch has been silent for so long that the source must be queried
    /// directly. The watcher notifies on its own when it recovers.
    fn is_stale(&self) -> bool;
}

/// The change watchers, by source name.
pub type ChangeWatchers = BTreeMap<String, Arc<dyn ChangeWatcher>>;
