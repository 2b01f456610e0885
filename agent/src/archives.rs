//! Code shared by the Vault and Consul sources and restore targets. Both servers export and import
//! their whole state as one snapshot archive, whose format is handled by the `agent-archive` crate.
//!
//! The NeuVector source also uses the HTTP client, the retry policy and the plan entries.

mod file;
mod line;
mod origin;
mod patience;
mod pin;
mod point;
mod server;
mod spool;
mod taken;
mod tls;

pub use file::open_file;
pub(crate) use line::{Line, refusal};
pub(crate) use origin::Origin;
pub(crate) use patience::{Miss, Patience};
pub(crate) use point::{Share, fit, keep};
pub(crate) use server::{Answer, Request, Server, Token};
pub use server::{Endpoint, ServerError};
pub(crate) use spool::Spool;
pub(crate) use taken::{ABOUT, ITEMS, KEYS, Record, TOKEN, Taken, attribute, file_of, is_snapshot};
pub use taken::{about, is_record_of};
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
