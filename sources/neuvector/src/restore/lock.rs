//! Keeps restores into one NeuVector installation from overlapping, whether users or the agent run
//! them. A restore holds a Kubernetes Lease from its safety file to its last write.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backup::history::HistoryItemFilter;
use backup::opened::OpenedBackup;
use backup::restore::{
    Fence, ItemDifference, ItemReport, JournalRecord, PlannedItemView, RestoreError, RestoreRun,
    RestoreStep, ReviewedState, SafetyCopy, TargetReport, TargetRestore, UndoItem,
};
use proto::env::{BoxFuture, Env};
use proto_types::Code;
use source_http::refusal;
use source_kubernetes::ApiFailure;
use source_kubernetes::auto_restore::workload_lease::{WorkloadLease, WorkloadLeaseError};

use super::RestoreInitiator;
use super::connection::NeuVectorConnection;

/// One fifth of the Lease's duration.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The Lease of one restore.
#[derive(Default)]
pub(super) struct RestoreLock {
    lease: Option<WorkloadLease>,
    /// The warning for a restore that lacks permission to use the Lease.
    warning: OnceLock<String>,
    /// Whether an earlier part of the same restore holds the Lease until it has written.
    is_second: bool,
}

impl RestoreLock {
    /// Waits for a running restore to end. The agent does not wait, because a user's restore makes
    /// its own unnecessary.
    pub(super) async fn observe(
        connection: &NeuVectorConnection<'_>,
        env: &Env,
    ) -> Result<Self, RestoreError> {
        let (api, namespace) = (&connection.cluster.api, &connection.cluster.route.namespace);
        let mut lock = Self::default();
        let wait = match connection.target.restorer {
            RestoreInitiator::Person => connection.target.wait,
            _ if WorkloadLease::is_agent_lease(api, namespace) => return Ok(lock),
            RestoreInitiator::Agent(_) => Duration::ZERO,
        };
        match WorkloadLease::observe(api, namespace, wait, env).await {
            Ok(lease) => {
                connection.may_be_importing.set(lease.was_abandoned());
                lock.lease = Some(lease);
            }
            Err(error) => lock.tolerate_forbidden(error).map_err(restore_error)?,
        }
        Ok(lock)
    }

    /// Turns a missing permission into a warning, so that older RBAC rules still allow a restore.
    fn tolerate_forbidden(&self, error: WorkloadLeaseError) -> Result<(), WorkloadLeaseError> {
        let WorkloadLeaseError::Api(failure @ ApiFailure::Forbidden { .. }) = error else {
            return Err(error);
        };
        let warning = format!(
            "cannot prevent another restore, such as the agent's auto_restore, from running at \
             the same time: {failure}"
        );
        tracing::warn!("{warning}");
        self.warning.get_or_init(|| warning);
        Ok(())
    }

    async fn hold(&self) -> Result<(), WorkloadLeaseError> {
        match self.lease.as_ref().filter(|_| self.warning.get().is_none()) {
            Some(lease) => lease.hold().await.or_else(|error| self.tolerate_forbidden(error)),
            None => Ok(()),
        }
    }

    /// Acquires the Lease and renews it while `work` runs. Stops the work if the Lease is lost.
    async fn during<T>(
        &self,
        work: impl Future<Output = Result<T, RestoreError>>,
    ) -> Result<T, RestoreError> {
        self.hold().await.map_err(restore_error)?;
        let lost = async {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                if let Err(error @ WorkloadLeaseError::Taken(_)) = self.hold().await {
                    return restore_error(error);
                }
            }
        };
        tokio::select! {
            done = work => done,
            error = lost => Err(error),
        }
    }

    /// Observes the Lease again if an earlier part has held it. The caller must check again that its
    /// keys are as planned.
    async fn take_over(&mut self) -> Result<(), RestoreError> {
        match self.lease.as_mut().filter(|_| self.is_second) {
            Some(lease) => lease.observe_again().await.map_err(restore_error),
            None => Ok(()),
        }
    }

    async fn release(&self) {
        if let Some(lease) = &self.lease {
            lease.release().await;
        }
    }
}

fn restore_error(error: WorkloadLeaseError) -> RestoreError {
    match error {
        WorkloadLeaseError::Api(failure) => failure.into(),
        WorkloadLeaseError::Taken(_) => refusal(
            Code::Busy,
            format!("cannot restore NeuVector: {error}"),
            "when the other restore has finished, run the command again with --diff to see \
             whether you still need it",
        ),
    }
}

/// A fence that checks the Lease in addition to the caller's fence.
struct LockFence<'a>(&'a RestoreLock, Option<&'a dyn Fence>);

impl Fence for LockFence<'_> {
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.0.hold().await.map_err(|error| error.to_string())?;
            match self.1 {
                Some(fence) => fence.check().await,
                None => Ok(()),
            }
        })
    }
}

/// A restore that writes only while it holds the Lease.
pub(super) struct ExclusiveRestore<'p> {
    pub(super) inner: Box<dyn TargetRestore + 'p>,
    pub(super) lock: RestoreLock,
}

impl TargetRestore for ExclusiveRestore<'_> {
    fn target(&self) -> &'static str {
        self.inner.target()
    }

    fn destination(&self) -> String {
        self.inner.destination()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        self.inner.planned()
    }

    fn access_grants(&self) -> Vec<Vec<u8>> {
        self.inner.access_grants()
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        self.inner.differences()
    }

    fn warnings(&self) -> Vec<String> {
        self.inner.warnings().into_iter().chain(self.lock.warning.get().cloned()).collect()
    }

    fn applied_rules(&self) -> Vec<String> {
        self.inner.applied_rules()
    }

    fn is_indivisible(&self) -> bool {
        self.inner.is_indivisible()
    }

    fn is_reversible(&self) -> bool {
        self.inner.is_reversible()
    }

    fn history_request(&self) -> Option<HistoryItemFilter> {
        self.inner.history_request()
    }

    fn add_from_later_backup(&mut self, later: Arc<OpenedBackup>) -> RestoreStep<'_, ()> {
        self.inner.add_from_later_backup(later)
    }

    fn follow_earlier_part(&mut self) {
        self.lock.is_second = true;
        self.inner.follow_earlier_part();
    }

    fn logs_writes(&self) -> bool {
        self.inner.logs_writes()
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        self.inner.reviewed_state()
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            if self.lock.is_second {
                return self.inner.save_existing(run).await;
            }
            let saved = self.lock.during(self.inner.save_existing(run)).await;
            if saved.is_err() {
                self.lock.release().await;
            }
            saved
        })
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        self.inner.journal_plan()
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            self.lock.take_over().await?;
            let fence = LockFence(&self.lock, run.fence);
            let run = RestoreRun { fence: Some(&fence), ..run.clone() };
            let applied = self.lock.during(self.inner.apply(&run)).await;
            self.lock.release().await;
            applied
        })
    }

    fn journal_result(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        self.inner.journal_result()
    }

    fn review_deletions(&self, created: Vec<&mut UndoItem>, reverted: &[String]) {
        self.inner.review_deletions(created, reverted);
    }

    fn delete<'a>(&'a mut self, paths: &'a [&'a str]) -> RestoreStep<'a, Vec<ItemReport>> {
        Box::pin(async move {
            self.lock.take_over().await?;
            let failed = self.lock.during(self.inner.delete(paths)).await;
            self.lock.release().await;
            failed
        })
    }

    fn compare<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            let mut report = self.inner.compare(run).await?;
            report.notes.extend(self.lock.warning.get().cloned());
            Ok(report)
        })
    }
}
