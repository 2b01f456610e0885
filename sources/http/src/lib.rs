//! Code shared by the Vault and Consul sources and restore targets. Both servers export and import
//! their whole state as one snapshot archive, whose format is handled by the `vault-format` crate.
//!
//! The NeuVector source also uses the HTTP client, the retry policy and the plan entries.

mod active_node;
mod backup;
mod file;
mod http_client;
mod origin;
mod plan_entry;
mod retry;
mod snapshot_source;
mod spool;
mod tls;
mod tls_pinning;
mod tls_trust;
mod tunnel;

pub use active_node::TimeoutBudget;
pub use backup::{BackedUpSource, fit, write_safety_file};
pub use file::open_file;
pub use http_client::{
    ServerClient, ServerEndpoint, ServerError, ServerRequest, ServerResponse, Token,
};
pub use origin::SnapshotOrigin;
pub use plan_entry::{ServerPlanEntry, WriteFailure, refusal, resumable, unusable_snapshot};
pub use retry::{SnapshotAttemptError, SnapshotRetryPolicy};
pub use snapshot_source::{
    ITEMS, KEYS, SnapshotEntryRecord, SnapshotSource, TOKEN, file_of, is_record_of, is_snapshot,
};
pub(crate) use spool::Spool;
pub use tls::{Addresses, TlsFiles, read_token, token_of};

/// Runs long synchronous work on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Tokio's task code is compiled for each type of closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}
