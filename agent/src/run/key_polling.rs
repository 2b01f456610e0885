//! Polls between backups for key rotation requests and for a lost or changed cluster key, so that
//! they do not wait for the next backup.

use std::time::Duration;

use proto_types::Code;

use crate::backup_error::BackupError;
use crate::local_api::LocalAgentService;

/// Polls at the interval `every`, and runs a backup if a key change is pending. Zero disables
/// polling, which leaves the check to other backups. Returns only on a fatal error.
pub(crate) async fn poll_key_changes(service: &LocalAgentService, every: Duration) -> BackupError {
    if every.is_zero() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(every).await;
        let done = match service.poll_key_requests().await {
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
