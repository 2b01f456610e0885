//! Reloads a running process's TLS certificate from disk on request, for certificates that are
//! replaced externally.

use std::sync::LazyLock;

use proto_types::Code;
use tokio::sync::watch;

use crate::env::Env;
use crate::error::ApiError;
use crate::tls::{TlsFiles, TlsMaterial};

/// Process-wide, because reloads are triggered by a signal.
static ASKED: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// Requests a reload.
pub fn ask() {
    ASKED.send_replace(());
}

/// Reloads the certificate files on each request. Runs until dropped.
pub async fn follow(env: &Env, files: &TlsFiles, tls: &TlsMaterial) {
    let mut asked = ASKED.subscribe();
    // The sender is never dropped.
    while asked.changed().await.is_ok() {
        let at = files.clone();
        let read = env.blocking("read-certificate", move || at.load()).await;
        let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()));
        match read.flatten().and_then(|read| tls.take_over(&read)) {
            Ok(true) => tracing::info!(
                event = "certificate_reread",
                ends_ms = tls.facts().ends.as_millis(),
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
