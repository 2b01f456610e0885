//! Reloads a running process's TLS certificate from disk on request, for certificates that are
//! replaced externally.

use std::sync::LazyLock;

use proto_types::Code;
use tokio::sync::watch;

use crate::env::Env;
use crate::error::ApiError;
use crate::tls::{TlsFiles, TlsMaterial};

/// Process-wide, because reloads are triggered by a signal.
static RELOAD_REQUESTS: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// Requests a reload.
pub fn request() {
    RELOAD_REQUESTS.send_replace(());
}

/// Reloads the certificate files on each request. Runs until dropped.
#[proto::boxed]
pub async fn run(env: &Env, files: &TlsFiles, tls: &TlsMaterial) {
    let mut asked = RELOAD_REQUESTS.subscribe();
    // The sender is never dropped.
    while asked.changed().await.is_ok() {
        let at = files.clone();
        let read = env.blocking("read-certificate", move || at.load()).await;
        let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()));
        match read.flatten().and_then(|read| tls.replace_from(&read)) {
            Ok(true) => tracing::info!(
                event = "certificate_reread",
                ends_ms = tls.certificate_metadata().ends.as_millis(),
                "certificate reloaded"
            ),
            Ok(false) => {
                tracing::info!(event = "certificate_unchanged", "certificate unchanged");
            }
            Err(error) => tracing::warn!(
                code = %error.code(), %error,
                "cannot load the certificate files; keeping the previous certificate"
            ),
        }
    }
}
