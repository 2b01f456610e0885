//! Code shared by the Vault and Consul sources and restore targets. Both servers export and import
//! their whole state as one snapshot archive, whose format is handled by the `agent-archive` crate.
//!
//! The NeuVector source also uses the HTTP client, the retry policy and the plan entries.

mod file;
mod http_client;
mod origin;
mod plan_entry;
mod point;
mod retry;
mod snapshot_source;
mod spool;
mod tls;
mod tls_pinning;

pub use file::open_file;
pub(crate) use http_client::{ServerClient, ServerRequest, ServerResponse, Token};
pub use http_client::{ServerEndpoint, ServerError};
pub(crate) use origin::SnapshotOrigin;
pub(crate) use plan_entry::{ServerPlanEntry, refusal};
pub(crate) use point::{BackedUpSource, fit, write_safety_file};
pub(crate) use retry::{SnapshotAttemptError, SnapshotRetryPolicy};
pub(crate) use snapshot_source::{
    ABOUT, ITEMS, KEYS, SnapshotEntryRecord, SnapshotSource, TOKEN, attribute, file_of, is_snapshot,
};
pub use snapshot_source::{is_record_of, record_summary};
pub(crate) use spool::Spool;
pub(crate) use tls::{Addresses, token_of};
pub use tls::{TlsFiles, read_token};

/// Runs long synchronous work on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}
