//! What the sources of Vault and Consul share, and their targets: both are servers that give and take their whole
//! state as one archive. What is in such an archive, the package `agent-archive` knows. NeuVector's source uses
//! the HTTP, the patience and the lines of plans, too.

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

/// Does what takes long and waits for nobody, off the async threads.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The program ends.
        Err(Err(_)) => std::future::pending().await,
    }
}
