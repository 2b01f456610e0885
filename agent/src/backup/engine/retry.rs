//! Runs one requested backup, and repeats it after a recoverable error, a file renamed during the
//! run or a key change request, or if a second coordinator denies that the backup was committed.

use std::sync::Arc;

use backup::progress::Progress;
use proto::v1;
use proto_types::Code;

use super::{BackupRequest, Engine};
use crate::backup::BackupError;

/// Maximum number of immediate follow-up backups when items are renamed during a backup.
const FOLLOW_UP_BACKUPS_MAX: usize = 3;

impl Engine {
    /// Runs one backup and returns it once it is acknowledged.
    ///
    /// `STALE_EPOCH` is permanent: a newer agent of the cluster is active.
    #[proto::boxed]
    pub async fn run(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut backup = self.run_confirmed(request.clone(), progress.clone()).await?;
        // An item was renamed during the backup. The next backup finds it under its new name.
        for _ in 0..FOLLOW_UP_BACKUPS_MAX {
            if !std::mem::take(&mut self.has_missed) {
                break;
            }
            match self
                .run_confirmed(
                    BackupRequest { full: false, is_follow_up: true, ..request.clone() },
                    progress.clone(),
                )
                .await
            {
                Ok(whole) => backup = whole,
                Err(error) => {
                    tracing::warn!(%error, "cannot back up renamed items; retrying with the next backup")
                }
            }
        }
        // An acknowledgement can carry key change requests. Apply them immediately.
        if self.is_key_change_pending() {
            self.refresh_recovery_key();
            match self
                .run_confirmed(
                    BackupRequest { full: false, is_follow_up: true, ..request.clone() },
                    progress,
                )
                .await
            {
                Ok(with_keys) => backup = with_keys,
                Err(error) => {
                    tracing::warn!(%error, "cannot apply the requested key change; retrying later")
                }
            }
        }
        if self.has_pending_rewraps {
            self.rewrap_keys().await;
        }
        Ok(backup)
    }

    /// Runs one backup. If a second coordinator denies the result, retries once at that
    /// coordinator.
    async fn run_confirmed(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        let mut first_at: Option<String> = None;
        loop {
            let result = self.run_with_retry(request.clone(), progress.clone()).await;
            let is_denied = matches!(result, Err(BackupError::Denied { .. }));
            if is_denied {
                self.drop_unconfirmed_session();
            }
            if self.session.is_some() && (is_denied || result.is_ok()) {
                self.report_dispute().await;
            }
            match (&result, &first_at) {
                (Err(BackupError::Denied { by, .. }), None) => first_at = Some(by.clone()),
                // Switch back. Otherwise a coordinator that denies a backup and then rejects every
                // request would capture the agent permanently.
                (Err(_), Some(first)) if !is_denied => {
                    self.client.prefer(first);
                    return result;
                }
                _ => return result,
            }
        }
    }

    /// Runs one backup, and retries once after a recoverable error.
    async fn run_with_retry(
        &mut self,
        request: BackupRequest,
        progress: Arc<dyn Progress>,
    ) -> Result<v1::Point, BackupError> {
        match self.run_once(request.clone(), progress.clone()).await {
            // The coordinators were restored from a snapshot and do not know this session. No newer
            // agent has replaced this one, so it opens a new session.
            Err(error) if error.code() == Code::SessionExpired => {
                tracing::warn!(%error, "the agent's session expired; opening a new session");
                self.forget_session();
                self.run_once(request, progress).await
            }
            // The lease expired because renewals did not get through, or a clock was changed.
            Err(error) if error.code() == Code::LeaseGone => {
                tracing::warn!(%error, "restarting the upload");
                self.run_once(request, progress).await
            }
            // The retry rereads the cluster key and uses the current one.
            Err(error @ BackupError::KekChanged) => {
                tracing::warn!(%error, "retrying the backup");
                self.run_once(request, progress).await
            }
            // The agent's view of the newest backup is stale, because coordinators were lost or an
            // acknowledgement did not arrive. The retry resynchronizes. Coordinators that were
            // rolled back may not have the previous backup at all.
            Err(error) if matches!(error.code(), Code::StaleHead | Code::PointNotFound) => {
                tracing::warn!(%error, "resynchronizing with the coordinators and retrying the backup");
                self.run_once(request, progress).await
            }
            Err(error @ BackupError::Denied { .. }) => Err(error),
            // A user who finishes a recovery key rotation replaces the newest backup's wrapped keys.
            Err(error) if error.code() == Code::InvalidArgument => {
                let known = self.ensure_session().await;
                let wraps = self.previous.as_ref().map(|previous| previous.head.wraps);
                if known.is_ok() && wraps != self.parent_wraps {
                    self.run_once(request, progress).await
                } else {
                    Err(error)
                }
            }
            Err(error) if error.code().is_retryable() && !request.full => {
                // The commit may have waited for bundles that are permanently lost. Ask the
                // coordinators.
                let known = self.ensure_session().await;
                let is_absent = self.previous.as_ref().is_some_and(|previous| previous.is_absent);
                if known.is_ok() && is_absent {
                    self.run_once(request, progress).await
                } else {
                    Err(error)
                }
            }
            result => result,
        }
    }
}
