//! Traits for guards: background monitors that a source runs in the agent to report problems, such
//! as a controller that lost its data, and optionally to repair them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bundle::Manifest;
use proto::env::{BlockingPanicked, BoxFuture, Env};
use proto::fleet_client::FleetClient;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, Epoch, FindingKind, LogTime, Sequence, SessionId};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::findings::send_batch;
use super::{ChangeWatcher, SourceConfig};
use crate::files::HomeError;
use crate::keys::pin_store::KnownHeads;
use crate::opened::{BackupReadError, DecryptionKey, OpenedBackup};
use crate::store::{BackupSelector, FleetBackupStore};

/// The file in the state directory that records the restores that users have requested from the agent.
/// The agent empties it if that directory is outdated.
pub const REQUEST_LEDGER_FILE: &str = "requests.json";

/// A backup that was acknowledged by, or found on, the coordinators.
#[derive(Clone)]
pub struct ObservedBackup {
    pub sequence: Sequence,
    pub committed: LogTime,
    pub manifest: Arc<Manifest>,
    /// Whether the backup is known to have carried over an expensive source from the previous
    /// backup.
    pub is_partial: bool,
}

/// Receives each new backup immediately, even while its guard is busy.
pub trait BackupListener: Send + Sync {
    /// Handles a new backup.
    fn on_backup(&self, backup: &ObservedBackup);
}

/// Monitors a condition, reports findings about it and may take corrective action.
pub trait SourceGuard: Send + Sync {
    /// Returns the name used in findings and saved state: the source's name, followed by `/` and the
    /// guard's own name if it has one.
    fn label(&self) -> String;

    /// Returns the listener that receives new backups for this guard.
    fn listener(&self) -> Arc<dyn BackupListener>;

    /// Returns the current findings. `now` is a monotonic time in milliseconds.
    fn current_findings(&mut self, now: u64) -> Vec<v1::Finding>;

    /// Returns the finding kinds that are resolved when the guard stops reporting them.
    fn kinds(&self) -> &'static [&'static FindingKind];

    /// Returns whether it is currently unknown if findings of this kind are resolved.
    fn is_unsure(&self, now: u64, kind: &str) -> bool;

    /// Returns the backups that the guard may need to restore, each with a hold duration in
    /// milliseconds.
    fn backups_to_hold(&self) -> Vec<(Sequence, u64)>;

    /// Returns the state to persist across agent restarts.
    fn persistent_state(&self) -> Value;

    /// Performs any action that is due, which can take minutes. Errors are fatal to the agent.
    fn act<'a>(
        &'a mut self,
        service: &'a Arc<dyn GuardHost>,
    ) -> BoxFuture<'a, Result<(), GuardError>>;
}

/// The context from which a source creates its guards.
pub struct GuardContext<'a> {
    /// The source's name.
    pub source: &'a str,
    /// All sources of the agent.
    pub sources: &'a [SourceConfig],
    /// Name patterns of the namespaces whose losses are routine.
    pub temporary_namespaces: &'a [String],
    /// The source's change watcher.
    pub follower: Option<&'a dyn ChangeWatcher>,
    /// The state persisted by previous guards, by label.
    pub notes: &'a BTreeMap<String, Value>,
    /// The agent's state directory.
    pub state_dir: &'a Path,
    pub env: &'a Env,
    pub host: &'a Arc<dyn GuardHost>,
    /// Stops the tasks that the guards start.
    pub stop: &'a CancellationToken,
}

/// The operations that the agent provides to its guards.
pub trait GuardHost: Send + Sync {
    /// Backs up all sources.
    fn back_up_all(&self) -> BoxFuture<'_, Result<v1::Point, GuardError>>;

    /// Returns the credentials for an automatic restore, or `None` before the first backup or while
    /// another instance is active.
    fn access(&self) -> BoxFuture<'_, Option<AgentBackupAccess>>;

    /// Makes the state directory durable, for an agent in a pod that has no persistent volume.
    fn persist_state(&self) -> BoxFuture<'_, Result<(), HomeError>>;

    /// Delays a reload of the configuration until the result is dropped. [`SourceGuard::act`] must
    /// not call it.
    fn delay_reload(&self) -> BoxFuture<'_, Box<dyn Send + '_>>;

    /// Raises a finding.
    fn raise(&self, finding: v1::Finding) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the cluster's open findings, without their messages.
    fn list_open_findings(&self) -> BoxFuture<'_, Result<Vec<v1::Finding>, ApiError>>;

    /// Records the result of an automatic restore in the log and the metrics. On success, `result`
    /// holds the number of objects, the number that differ from the backup, and the backup that
    /// holds the previous state.
    fn record_restore(
        &self,
        controller: &str,
        backup: Sequence,
        result: Result<(usize, usize, Sequence), Code>,
    );
}

/// The credentials that the agent needs to decrypt its own backups and to prove that it is the
/// active instance.
pub struct AgentBackupAccess {
    pub client: Arc<FleetClient>,
    pub cluster: ClusterId,
    pub cluster_name: String,
    pub epoch: Epoch,
    pub instance: SessionId,
    pub keyring: Arc<bundle::Keyring>,
    pub heads: KnownHeads,
}

impl AgentBackupAccess {
    /// Opens a backup of the agent's cluster.
    #[proto::boxed]
    pub async fn open(
        &self,
        selector: BackupSelector,
        env: &Env,
    ) -> Result<OpenedBackup, BackupReadError> {
        let (client, purpose) = (self.client.clone(), v1::ReadPurpose::Restore);
        let store = FleetBackupStore::open(client, &self.cluster_name, selector, purpose).await?;
        let key = DecryptionKey::Keyring(self.keyring.clone());
        OpenedBackup::open(Arc::new(store), &key, &mut self.heads.clone(), env).await
    }

    /// Fails unless this is the active agent (invariant E1), from which alone the coordinators accept
    /// even an empty report.
    #[proto::boxed]
    pub async fn require_active(&self) -> Result<(), ApiError> {
        send_batch(&self.client, self.epoch, Vec::new(), Vec::new()).await
    }
}

/// An error from an operation that a guard requested of the agent.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// The coordinators were unreachable or rejected the request.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// A backup failed for another reason.
    #[error("{message}")]
    Backup { code: Code, message: String },
    /// A blocking task panicked. This is a bug.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
}

impl GuardError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Api(error) => error.code(),
            Self::Backup { code, .. } => *code,
            Self::Panicked(_) => Code::Internal,
        }
    }
}
