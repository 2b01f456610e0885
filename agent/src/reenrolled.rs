//! A certificate that somebody else puts into the agent's files, as `strongroom agent enroll` does after a
//! revocation or a long outage: the running agent shows it from then on.

use std::path::Path;
use std::time::Duration;

use proto::authority::certificates_of;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::input_file::InputLimit;
use proto::tls::{TlsFiles, TlsMaterial};
use tokio::sync::Notify;

const LOOK: Duration = Duration::from_secs(3);

/// The certificate in a file; none where it cannot be read.
fn certificate_in(path: &Path) -> Option<Vec<u8>> {
    let pem = InputLimit::PEM.read(path).ok()?;
    certificates_of(&pem).ok()?.first().map(|der| der.to_vec())
}

/// Follows the files. Returns when they hold the certificate of another cluster, with which the agent has to
/// begin anew. `taken_over` wakes whoever waits to be let in.
pub(crate) async fn follow(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    client: &FleetClient,
    taken_over: &Notify,
) {
    let mut new = None;
    loop {
        tokio::time::sleep(LOOK).await;
        let path = files.certificate.clone();
        let found = env.blocking("check the certificate", move || certificate_in(&path)).await;
        let found = found.ok().flatten().filter(|found| *found != tls.certificate());
        // The agent's own renewal, and others, write it a moment before its key.
        let is_settled = found.is_some() && found == new;
        new = found;
        if !is_settled {
            continue;
        }
        let found = files.load();
        if found.as_ref().is_ok_and(|found| found.identity() != tls.identity()) {
            return;
        }
        match found.and_then(|found| tls.take_over(&found)) {
            Ok(true) => {
                client.connect_anew();
                taken_over.notify_one();
                let ends_ms = tls.facts().ends.as_millis();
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
