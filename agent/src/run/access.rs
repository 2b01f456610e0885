//! Applies the access log whenever a heartbeat reports that it has changed.

use std::time::Duration;

use backup::retry_log::RetryLog;
use proto::backoff::retry_delays;
use proto::env::Env;
use proto_types::{AccessHash, Code};

use crate::backup::{AccessWork, BackupOrigin};
use crate::backup_error::BackupError;
use crate::local_api::LocalAgentService;

/// Interval of the local check for keys that a backup has rotated but could not publish.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// Runs until the agent must stop, and returns the reason.
pub(crate) async fn run(service: &LocalAgentService, env: &Env) -> BackupError {
    service.wait_for_cluster().await;
    let mut assignment = service.assignment().subscribe();
    let failures = RetryLog::new("access log", env.clock.clone());
    let mut delays = retry_delays(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    loop {
        let head = assignment.borrow().access_log_head;
        let result = match head {
            Some(head) => apply(service, head).await,
            None => Ok(()),
        };
        let delay = match result {
            Ok(()) => {
                failures.succeeded();
                delays = retry_delays(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
                CHECK_INTERVAL
            }
            Err(error) if error.code() == Code::StaleEpoch => return error,
            Err(error) => {
                failures.failed(error.code(), &error);
                if error.code() == Code::SessionExpired {
                    let _ = service.reopen_session().await;
                }
                delays.next().unwrap_or(RETRY_DELAY_MAX)
            }
        };
        let changed = assignment.wait_for(|state| state.access_log_head != head);
        let _ = tokio::time::timeout(delay, changed).await.map(drop);
    }
}

async fn apply(service: &LocalAgentService, head: AccessHash) -> Result<(), BackupError> {
    loop {
        match service.apply_access_log(head).await? {
            AccessWork::None => return Ok(()),
            AccessWork::Backfill => {}
            // As a requested backup, it displaces no other from `keep.last` (invariant M1).
            AccessWork::Backup => {
                service.back_up_all_for(BackupOrigin::Requested { tasks: Vec::new() }).await?;
            }
        }
    }
}
