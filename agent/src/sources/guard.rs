//! Guards: background monitors that a source runs in addition to its backups.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bundle::Manifest;
use proto::env::{BoxFuture, Env};
use proto::v1;
use proto_types::{FindingKind, LogTime, Sequence};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::{ChangeWatcher, SourceConfig};
use crate::backup::BackupError;
use crate::local::LocalAgentService;

/// A backup that was acknowledged by, or found on, the coordinators.
#[derive(Clone)]
pub(crate) struct ObservedPoint {
    pub(crate) sequence: Sequence,
    pub(crate) committed: LogTime,
    pub(crate) manifest: Arc<Manifest>,
    /// Whether the backup is known to have carried over an expensive source from the previous
    /// backup.
    pub(crate) is_partial: bool,
}

/// Receives each new backup immediately, even while its guard is busy.
pub(crate) trait PointListener: Send + Sync {
    /// Handles a new backup.
    fn on_point(&self, point: &ObservedPoint);
}

/// Monitors a condition, reports findings about it and may take corrective action.
pub(crate) trait SourceGuard: Send + Sync {
    /// Returns the name used in findings and saved state: the source's name, `/`, and the guard's
    /// own name.
    fn label(&self) -> String;

    /// Returns the listener that receives new backups for this guard.
    fn listener(&self) -> Arc<dyn PointListener>;

    /// Returns the current findings. `now` is a monotonic time in milliseconds.
    fn current_findings(&mut self, now: u64) -> Vec<v1::Finding>;

    /// Returns the finding kinds that are resolved when the guard stops reporting them.
    fn kinds(&self) -> &'static [&'static FindingKind];

    /// Returns whether it is currently unknown if findings of this kind are resolved.
    fn is_unsure(&self, now: u64, kind: &str) -> bool;

    /// Returns the backups that the guard may need to restore, each with a hold duration in
    /// milliseconds.
    fn points_to_hold(&self) -> Vec<(Sequence, u64)>;

    /// Returns the state to persist across agent restarts.
    fn persistent_state(&self) -> Value;

    /// Performs any action that is due, which can take minutes. Errors are fatal to the agent.
    fn act<'a>(
        &'a mut self,
        service: &'a LocalAgentService,
    ) -> BoxFuture<'a, Result<(), BackupError>>;
}

/// The context from which a source creates its guards.
pub(crate) struct GuardContext<'a> {
    /// The source's name.
    pub(crate) source: &'a str,
    /// All sources of the agent.
    pub(crate) sources: &'a [SourceConfig],
    /// The source's change watcher.
    pub(crate) follower: Option<&'a dyn ChangeWatcher>,
    /// The state persisted by previous guards, by label.
    pub(crate) notes: &'a BTreeMap<String, Value>,
    /// The agent's state directory.
    pub(crate) state_dir: &'a Path,
    pub(crate) env: &'a Env,
    /// Stops the tasks that the guards start.
    pub(crate) stop: &'a CancellationToken,
}
