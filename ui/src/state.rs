//! The settings and the state that all requests share.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use client::backup::{BackupKey, ChangesView, DeletedNamespace, FindView};
use client::fleet::timeline::ClusterTimeline;
use client::restore::RestoreRequest;
use client::{Error, Result, Session};
use futures::FutureExt;
use proto_types::Code;
use tokio::runtime::Handle;

use crate::background_cache::BackgroundCache;
use crate::connection::FleetConnection;
use crate::fleet_search::RecentSearches;
use crate::restore_jobs::RestoreJobs;

/// The user's credentials and local settings. The browser can change none of them.
pub struct UiOptions {
    /// Its observer receives the messages for the terminal.
    pub session: Session,
    /// The keys that decrypt backups. Without any, contents are unavailable.
    pub keys: Vec<BackupKey>,
    /// For each key, the flags that pass it to the CLI.
    pub key_args: Vec<Vec<String>>,
    /// The flags that pass the session's Vault seal key to the CLI.
    pub seal_args: Vec<String>,
    /// The kubeconfig for restores, if it is not the default one.
    pub kubeconfig: Option<PathBuf>,
    /// The absolute path against which a relative restore directory is resolved.
    pub working_dir: PathBuf,
    /// Parses the arguments of `strongroom restore`, so that the UI runs the command that it shows.
    pub parse_restore: fn(&[String]) -> Result<RestoreRequest>,
}

pub(crate) struct UiState {
    pub(crate) options: UiOptions,
    /// By cluster name.
    pub(crate) deletions: BackgroundCache<Vec<DeletedNamespace>>,
    /// By cluster ID. Tiles have their own cache, so that a cluster's page never waits for them.
    pub(crate) timelines: BackgroundCache<ClusterTimeline>,
    pub(crate) tile_timelines: BackgroundCache<ClusterTimeline>,
    pub(crate) connection: FleetConnection,
    pub(crate) restores: RestoreJobs,
    pub(crate) feeds: RecentSearches<ChangesView>,
    pub(crate) searches: RecentSearches<FindView>,
}

impl UiState {
    pub(crate) fn new(options: UiOptions) -> Self {
        let connection = FleetConnection::new(options.session.clone());
        Self {
            options,
            deletions: BackgroundCache::default(),
            timelines: BackgroundCache::default(),
            tile_timelines: BackgroundCache::default(),
            connection,
            restores: RestoreJobs::default(),
            feeds: RecentSearches::new(),
            searches: RecentSearches::new(),
        }
    }
}

/// Locks a mutex whose value stays valid if a holder panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a workflow on its own thread, because workflows are not `Send`. It runs to its end even if
/// the browser disconnects, so it always releases its leases.
pub(crate) async fn run_detached<T: Send + 'static>(
    workflow: impl AsyncFnOnce() -> T + Send + 'static,
) -> Result<T> {
    // Tokio's task code is compiled for each type of closure and future.
    let work: Box<dyn FnOnce() -> T + Send> =
        Box::new(|| Handle::current().block_on(workflow().boxed_local()));
    let thread = tokio::task::spawn_blocking(work);
    thread.await.map_err(|_| {
        Error::new(Code::Internal, "the operation crashed because of a bug; see the terminal")
    })
}
