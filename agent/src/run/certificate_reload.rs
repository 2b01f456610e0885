//! Hot-reloads the agent's certificate when another process replaces its files, as
//! `strongroom agent enroll` does after a revocation or a long outage.

use std::path::Path;
use std::time::Duration;

use proto::authority::certificates_of;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::input_file::InputLimit;
use proto::tls::{TlsFiles, TlsMaterial};
use tokio::sync::Notify;

const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Reads the first certificate in a file, or returns `None` if it is unreadable.
fn certificate_in(path: &Path) -> Option<Vec<u8>> {
    let pem = InputLimit::PEM.read(path).ok()?;
    certificates_of(&pem).ok()?.first().map(|der| der.to_vec())
}

/// Watches the certificate files. Returns when they hold another cluster's certificate, which
/// requires the agent to start over. Each reload notifies `waiting`, to wake the tasks that are
/// waiting for access.
pub(crate) async fn watch_certificate(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    client: &FleetClient,
    waiting: &[&Notify],
) {
    let mut new = None;
    loop {
        tokio::time::sleep(CERTIFICATE_POLL_INTERVAL).await;
        let path = files.certificate.clone();
        let found = env.blocking("check the certificate", move || certificate_in(&path)).await;
        let found = found.ok().flatten().filter(|found| *found != tls.certificate());
        // Wait until the certificate is stable, because renewal and other writers write it shortly
        // before its key.
        let is_settled = found.is_some() && found == new;
        new = found;
        if !is_settled {
            continue;
        }
        let found = files.load();
        if found.as_ref().is_ok_and(|found| found.identity() != tls.identity()) {
            return;
        }
        match found.and_then(|found| tls.replace_from(&found)) {
            Ok(true) => {
                client.reconnect();
                for task in waiting {
                    task.notify_one();
                }
                let ends_ms = tls.certificate_metadata().ends.as_millis();
                tracing::info!(
                    event = "certificate_taken_over",
                    ends_ms,
                    "loaded a new certificate"
                );
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(code = %error.code(), %error, "cannot use the new certificate yet");
            }
        }
    }
}
