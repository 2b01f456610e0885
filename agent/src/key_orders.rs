//! What operators want of the keys, and a store secret that somebody lost or changed, between backups: it does
//! not wait for the next one.

use std::time::Duration;

use proto_types::Code;

use crate::backup::BackupError;
use crate::local::Local;

/// Looks every so often, and backs up where there is something to do; zero: only other backups look. Returns only
/// what the agent may not go on after.
pub(crate) async fn keep(service: &Local, every: Duration) -> BackupError {
    if every.is_zero() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(every).await;
        let done = match service.hear_of_keys().await {
            Ok(false) => Ok(()),
            Ok(true) => service.back_up_all().await.map(drop),
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => {}
            // A newer agent of the cluster is active.
            Err(error) if error.code() == Code::StaleEpoch => return error,
            Err(error) => tracing::debug!(%error, "cannot check for key change requests; retrying"),
        }
    }
}
