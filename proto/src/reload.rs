//! Has a running program look at the files of its certificate anew: somebody else may have put another one there.

use std::sync::LazyLock;

use proto_types::Code;
use tokio::sync::watch;

use crate::env::Env;
use crate::error::ApiError;
use crate::tls::{TlsFiles, TlsMaterial};

/// Signals are the process's, and so is this.
static ASKED: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// Asks for it.
pub fn ask() {
    ASKED.send_replace(());
}

/// Takes over what the files hold whenever it is asked for, until dropped.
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
