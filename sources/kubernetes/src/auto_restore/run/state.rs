//! Restores the internal state of a controller that restarted empty, such as NeuVector's
//! configuration. It uses the same target as the CLI, while the agent holds the Kubernetes Lease
//! that keeps a second agent from restoring too.

use std::sync::Arc;
use std::time::Duration;

use backup::opened::OpenedBackup;
use backup::progress::NoProgress;
use backup::restore::{Fence, RestoreError, RestoreItemSelection, RestoreOptions, RestoreRun};
use proto_types::Code;

use super::{AutoRestoreError, AutoRestoreJob, AutoRestoreSummary, LeaseFence};
use crate::auto_restore::internal_state::{InternalState, RestoreAttempt};
use crate::auto_restore::unfinished::{RestoreJournal, UnfinishedRestore};

/// Lease renewal interval, one fifth of its duration. A single step can take minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

impl AutoRestoreJob {
    pub(super) async fn restore_state(
        &mut self,
        guarded: &LeaseFence,
        own: &dyn InternalState,
    ) -> Result<AutoRestoreSummary, AutoRestoreError> {
        let backup = super::open(&guarded.access, self.backup, &self.env).await?;
        let fenced = async {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                if let Err(reason) = guarded.check().await {
                    return RestoreError::Fenced(reason);
                }
            }
        };
        let done = tokio::select! {
            done = self.write_state(guarded, own, &backup) => done,
            error = fenced => Err(error.into()),
        };
        // Do not retry after success, or after a conflict with existing state.
        if done.as_ref().map_or_else(|error| error.code() == Code::Conflict, |_| true) {
            self.unfinished = None;
            RestoreJournal::at(&self.state_dir).record(&self.label, None)?;
        }
        if done.is_ok()
            && let Err(error) = self.service.back_up_all().await
        {
            tracing::warn!(%error, "cannot back up the restored state yet");
        }
        done
    }

    async fn write_state(
        &mut self,
        guarded: &LeaseFence,
        own: &dyn InternalState,
        backup: &OpenedBackup,
    ) -> Result<AutoRestoreSummary, AutoRestoreError> {
        let target = own.target(match &self.unfinished {
            None => RestoreAttempt::First,
            Some(UnfinishedRestore { written: 0, .. }) => RestoreAttempt::Again,
            Some(_) => RestoreAttempt::AfterWriting,
        });
        let request = RestoreOptions {
            choice: RestoreItemSelection {
                sources: Some([self.source.clone()].into()),
                ..RestoreItemSelection::default()
            },
            on_conflict: backup::restore::ConflictPolicy::Overwrite,
            safety_directory: Some(self.state_dir.clone()),
        };
        let mut part = target.plan(backup, request).await?;
        let (begun, begun_ms) =
            (RestoreJournal::at(&self.state_dir), self.env.clock.now().as_millis());
        let first = UnfinishedRestore {
            backup: self.backup,
            safety: self.backup,
            left: None,
            written: 0,
            tries: 1,
            begun_ms,
        };
        let unfinished = self.unfinished.get_or_insert(first);
        let run =
            RestoreRun { fence: Some(guarded), ..RestoreRun::with_progress(Arc::new(NoProgress)) };
        begun.record(&self.label, Some(unfinished))?;
        run.check_fence().await?;
        part.save_existing(&run).await?;
        unfinished.written =
            part.planned().filter(|planned| planned.action.writes()).count().max(1);
        begun.record(&self.label, Some(unfinished))?;
        self.service.persist_state().await?;
        part.apply(&run).await?;
        let report = part.compare(&run).await?;
        // The CLI fails on these items. The agent imports the state only once, because a retry would
        // overwrite a running controller, so it reports their number in a critical finding.
        let mismatches = report.items.iter().filter(|item| item.outcome.is_bad()).count();
        Ok(AutoRestoreSummary { objects: unfinished.written, mismatches, safety: self.backup })
    }
}
