//! Automatic restore of a controller's objects.
//!
//! The agent takes a safety backup, acquires the Lease and restores the objects phase by phase. It
//! checks the Lease and its own epoch again before each phase (invariant E1).

mod state;

use std::path::PathBuf;
use std::sync::Arc;

use backup::encrypt::EncryptError;
use backup::files::HomeError;
use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::NoProgress;
use backup::restore::{
    ConflictPolicy, Fence, ItemOutcome, ItemReport, RestoreAction, RestoreError,
    RestoreItemSelection, RestoreOptions, RestoreOutcome, RestorePlan, RestoreRun, RestoreVerdict,
    TargetReport,
};
use backup::source::{AgentBackupAccess, GuardError, GuardHost};
use backup::store::{BackupSelector, StoreError};
use proto::env::{BoxFuture, Env};
use proto_types::{Code, Sequence, SessionId, count};
use tokio::runtime::Handle;

use super::internal_state::InternalState;
use super::lease::{LeaseError, RestoreLease};
use super::unfinished::{RestoreJournal, UnfinishedRestore};
use crate::restore::{BackupObjects, KubernetesTarget, PlannedObject};
use crate::{ApiFailure, KubeApi, KubeConnection, MonitoredController};

/// The result of a completed automatic restore.
#[derive(Debug)]
pub(crate) struct AutoRestoreSummary {
    /// Number of objects written.
    pub(crate) objects: usize,
    /// Number of objects that do not match the backup: changed immediately, left unchanged on
    /// purpose, or unreadable.
    pub(crate) mismatches: usize,
    /// The backup that contains the state before the restore.
    pub(crate) safety: Sequence,
}

/// An error that prevented or interrupted an automatic restore.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AutoRestoreError {
    #[error("cannot create a safety backup, so nothing was changed: {0}")]
    Backup(#[from] GuardError),
    /// The backup could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The backup could not be opened.
    #[error(transparent)]
    Open(#[from] BackupReadError),
    /// A Kubernetes API request failed.
    #[error(transparent)]
    Api(#[from] ApiFailure),
    /// The Lease could not be acquired.
    #[error(transparent)]
    Lease(#[from] LeaseError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot record the restore, so it was not started: {0}")]
    Note(#[from] HomeError),
    /// An object exists that a fresh installation does not create. Nothing was changed.
    #[error(
        "cannot restore the monitored workload's objects automatically, because {example} \
         already exists. An automatic restore runs only into a fresh installation"
    )]
    NotEmpty {
        /// The path of one such object.
        example: String,
    },
    /// The backup has only objects that an automatic restore skips, such as terminating ones.
    #[error("nothing was restored: every selected item was skipped, for example {path} ({reason})")]
    AllSkipped { path: String, reason: String },
    #[error("cannot restore {}:\n{}", count(.0.len() as u64, "object"), .0.join("\n"))]
    Partial(
        /// Each object's path with the reason.
        Vec<String>,
    ),
}

impl AutoRestoreError {
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Backup(error) => error.code(),
            Self::Note(error) => error.code(),
            Self::Store(error) => error.code(),
            Self::Open(error) => error.code(),
            Self::Api(error) | Self::Lease(LeaseError::Api(error)) => error.code(),
            Self::Lease(LeaseError::Held) => Code::Busy,
            Self::Lease(LeaseError::Newer { .. }) => Code::StaleEpoch,
            Self::Restore(error) => error.code(),
            Self::NotEmpty { .. } => Code::Conflict,
            Self::AllSkipped { .. } => Code::NothingMatches,
            Self::Partial(_) => Code::Partial,
        }
    }
}

/// One automatic restore attempt.
pub(super) struct AutoRestoreJob {
    pub(super) service: Arc<dyn GuardHost>,
    pub(super) env: Env,
    pub(super) source: String,
    pub(super) connection: KubeConnection,
    /// `None` if the controller's state consists only of Kubernetes objects.
    pub(super) own: Option<Arc<dyn InternalState>>,
    pub(super) controller: MonitoredController,
    /// The controller's name in findings and persisted state.
    pub(super) label: String,
    /// The backup to restore from.
    pub(super) backup: Sequence,
    /// The progress of an earlier attempt.
    pub(super) unfinished: Option<UnfinishedRestore>,
    pub(super) state_dir: PathBuf,
}

/// The result of an attempt, and the work that remains.
pub(super) type AttemptResult =
    (Result<AutoRestoreSummary, AutoRestoreError>, Option<UnfinishedRestore>);

impl AutoRestoreJob {
    /// Runs the restore on a separate thread, because it compares thousands of objects while
    /// backups continue.
    pub(super) async fn restore(mut self) -> AttemptResult {
        let (env, runtime) = (self.env.clone(), Handle::current());
        let (begun, label) = (RestoreJournal::at(&self.state_dir), self.label.clone());
        let work = move || {
            let result = runtime.block_on(self.restore_with_lease());
            (result, self.unfinished)
        };
        match env.blocking("restore a controller", work).await {
            Ok(tried) => tried,
            Err(panicked) => {
                let recorded =
                    env.blocking("read unfinished restores", move || begun.all().remove(&label));
                (Err(RestoreError::from(panicked).into()), recorded.await.ok().flatten())
            }
        }
    }

    async fn restore_with_lease(&mut self) -> Result<AutoRestoreSummary, AutoRestoreError> {
        let safety = match self.own {
            // An empty controller cannot be backed up, so a safety file is written instead.
            Some(_) => self.backup,
            None => Sequence::new(self.service.back_up_all().await?.sequence),
        };
        let access = self.service.access().await.ok_or_else(missing_backup)?;
        let api = KubeApi::connect_agent(&self.connection).await?;
        // A cloned machine has the same instance ID, so add a random suffix to keep holders
        // distinct.
        let holder = format!("{}/{}", access.instance, SessionId::random(&*self.env.random));
        let lease = RestoreLease::acquire(&api, holder, access.epoch, &self.env).await?;
        let guarded = LeaseFence { lease: tokio::sync::Mutex::new(lease), access };
        let done = match self.own.clone() {
            Some(own) => self.restore_state(&guarded, &*own).await,
            None => self.restore_objects(&guarded, safety).await,
        };
        guarded.lease.into_inner().release().await;
        done
    }

    async fn restore_objects(
        &mut self,
        guarded: &LeaseFence,
        safety: Sequence,
    ) -> Result<AutoRestoreSummary, AutoRestoreError> {
        let first = self.unfinished.as_ref().map_or(safety, |unfinished| unfinished.safety);
        let backup = open(&guarded.access, self.backup, &self.env).await?;
        let newest = open(&guarded.access, safety, &self.env).await?;
        if first == safety {
            return self.write(guarded, &backup, &newest, &newest).await;
        }
        let first = open(&guarded.access, first, &self.env).await?;
        self.write(guarded, &backup, &newest, &first).await
    }

    /// Restores the objects. `newest` contains the current state, and `first` the state before the
    /// first attempt.
    async fn write(
        &mut self,
        guarded: &LeaseFence,
        opened: &OpenedBackup,
        newest: &OpenedBackup,
        first: &OpenedBackup,
    ) -> Result<AutoRestoreSummary, AutoRestoreError> {
        let cluster = KubernetesTarget {
            connection: self.connection.clone(),
            is_automatic: true,
            ..KubernetesTarget::default()
        };
        let request = RestoreOptions {
            choice: RestoreItemSelection {
                sources: Some([self.source.clone()].into()),
                include: self.controller.objects.clone(),
                ..RestoreItemSelection::default()
            },
            // Overwrite the defaults that the fresh installation created.
            on_conflict: ConflictPolicy::Overwrite,
            safety_directory: Some(self.state_dir.clone()),
        };
        if self.unfinished.is_none() {
            // Users may have created new objects while this restore was waiting.
            let mut existing =
                newest.manifest().items.iter().filter(|i| i.key.source == self.source);
            if let Some(item) = existing.find(|item| self.controller.owns(&item.key.path)) {
                let example = String::from_utf8_lossy(&item.key.path).into_owned();
                return Err(AutoRestoreError::NotEmpty { example });
            }
        }
        let mut objects = cluster.plan_objects(opened, request).await?;
        let plan = &mut objects.plan;
        plan.skip_finished_runs();
        // Also check the live objects, because the watches may miss objects that the policy
        // excludes.
        let is_kept = |object: &&PlannedObject| {
            let exists =
                matches!(object.action(), RestoreAction::Unchanged | RestoreAction::Overwrite)
                    || object.would_lose_data();
            // Ignore PersistentVolumes, which are included with their PVCs and wait for them.
            let is_its_own = self.controller.objects.matches(object.path.as_bytes());
            exists && is_its_own && !self.controller.defaults.matches(object.path.as_bytes())
        };
        if self.unfinished.is_none()
            && let Some(object) = plan.objects.iter().find(is_kept)
        {
            return Err(AutoRestoreError::NotEmpty { example: object.path.clone() });
        }
        let unfinished = self.unfinished.take().unwrap_or_else(|| UnfinishedRestore {
            backup: self.backup,
            safety: first.info().sequence,
            left: None,
            written: 0,
            tries: 1,
            begun_ms: self.env.clock.now().as_millis(),
        });
        // Objects that were being deleted are restored only on a user's request. They do not block
        // the others, and the finding counts them.
        let mut left_alone = plan.skip_named_terminating();
        {
            // Overwrite a fresh installation's defaults, unless they were modified after the first
            // attempt.
            let before = BackupObjects::of(first, Some(&self.source));
            let is_again = unfinished.tries > 1;
            for object in &mut plan.objects {
                let is_default = self.controller.defaults.matches(object.path.as_bytes());
                let may_overwrite = is_default
                    && !object.replaces_store_secret()
                    && !(is_again && before.has_other(object));
                let planned = object.action();
                let action = match object.was_terminating() {
                    true => RestoreAction::Skip,
                    false => unfinished.restrict(&object.path, planned, may_overwrite),
                };
                left_alone += usize::from(
                    planned == RestoreAction::Overwrite && action != planned
                        || object.would_lose_data(),
                );
                if action != planned {
                    object.exclude(None);
                }
            }
        }
        let begun = RestoreJournal::at(&self.state_dir);
        begun.record(&self.label, Some(&unfinished))?;
        self.service.persist_state().await?;
        let unfinished = self.unfinished.insert(unfinished);
        let run = RestoreRun {
            newest: Some(newest),
            fence: Some(guarded),
            ..RestoreRun::with_progress(Arc::new(NoProgress))
        };
        let RestoreOutcome { outputs, verdict, .. } =
            RestorePlan::of(vec![Box::new(objects)]).apply(opened, None, &run, None).await?;
        let report = outputs.into_iter().find_map(|output| output.report).unwrap_or_default();
        let count = |outcomes: &[ItemOutcome]| {
            outcomes.iter().map(|outcome| report.count(*outcome)).sum::<usize>()
        };
        let mismatches = count(&[ItemOutcome::NotEqual, ItemOutcome::NotCompared]);
        unfinished.written += mismatches + count(&[ItemOutcome::Created, ItemOutcome::Overwritten]);
        let result = check_verdict(verdict, &report);
        unfinished.left = Some(failed(&report).map(|object| object.path.clone()).collect());
        let (objects, safety) = (unfinished.written, unfinished.safety);
        if matches!(result, Err(AutoRestoreError::Partial(_))) {
            begun.record(&self.label, Some(unfinished))?;
        } else {
            // If removing the record fails, it lists no remaining work.
            begun.record(&self.label, None)?;
            self.unfinished = None;
        }
        result.map(|()| AutoRestoreSummary { objects, mismatches: mismatches + left_alone, safety })
    }
}

/// Converts the verdict that the CLI also uses into the result of an attempt.
fn check_verdict(verdict: RestoreVerdict, report: &TargetReport) -> Result<(), AutoRestoreError> {
    match verdict {
        RestoreVerdict::AllSkipped { path, reason, .. } => {
            Err(AutoRestoreError::AllSkipped { path, reason })
        }
        RestoreVerdict::ItemsFailed { .. } if failed(report).next().is_some() => {
            let lines = failed(report).map(|object| format!("{}: {}", object.path, object.note));
            Err(AutoRestoreError::Partial(lines.collect()))
        }
        // Every object was written, but some differ or could not be read back. The CLI fails here.
        // The agent retries after an error, which would compete with the running controller for
        // objects that it changed, so the finding reports their number instead.
        RestoreVerdict::ItemsFailed { .. } | RestoreVerdict::Restored => Ok(()),
        // These do not occur when a prepared plan is applied. The guard selects only complete
        // backups that contain the controller's objects.
        RestoreVerdict::Previewed
        | RestoreVerdict::SkippedTerminating { .. }
        | RestoreVerdict::EmptyBackup
        | RestoreVerdict::IncompleteSource(_) => Ok(()),
    }
}

fn failed(report: &TargetReport) -> impl Iterator<Item = &ItemReport> {
    report.items.iter().filter(|object| object.outcome == ItemOutcome::Failed)
}

/// Returns the internal error for a backup that was just made or opened, but is not available.
fn missing_backup() -> GuardError {
    let error = EncryptError::Lost;
    GuardError::Backup { code: error.code(), message: error.to_string() }
}

/// Opens a backup of the agent's own cluster. The caller must end its store.
pub(super) async fn open(
    access: &AgentBackupAccess,
    backup: Sequence,
    env: &Env,
) -> Result<OpenedBackup, AutoRestoreError> {
    Ok(access.open(BackupSelector::Sequence(backup), env).await?)
}

/// A fence that checks the Lease and the agent's epoch before each phase.
struct LeaseFence {
    lease: tokio::sync::Mutex<RestoreLease>,
    access: AgentBackupAccess,
}

impl Fence for LeaseFence {
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let renewed = self.lease.lock().await.renew().await;
            renewed.map_err(|error| error.to_string())?;
            self.access.require_active().await.map_err(|error| error.to_string())
        })
    }
}

#[cfg(test)]
mod tests {
    use backup::restore::OmissionReason;

    use super::*;

    fn check_items(outcomes: &[ItemOutcome]) -> Result<(), AutoRestoreError> {
        let item = |&outcome: &ItemOutcome| ItemReport::new("core/ConfigMap/nv/rules", outcome, "");
        let items = outcomes.iter().map(item).collect();
        let report = TargetReport { items, ..TargetReport::default() };
        let failure = report.problem().map(|code| RestoreVerdict::ItemsFailed { target: 0, code });
        check_verdict(failure.unwrap_or(RestoreVerdict::Restored), &report)
    }

    #[test]
    fn auto_restore_fails_if_every_object_is_skipped() {
        let verdict = RestoreVerdict::AllSkipped {
            path: "core/ConfigMap/nv/rules".to_owned(),
            reason: "it was being deleted".to_owned(),
            omission: OmissionReason::Ending,
        };
        let error = check_verdict(verdict, &TargetReport::default()).unwrap_err();
        assert_eq!(error.code(), Code::NothingMatches);
    }

    #[test]
    fn auto_restore_retries_failed_objects_but_not_changed_ones() {
        use ItemOutcome::{Created, Failed, NotCompared, NotEqual};
        check_items(&[Created]).unwrap();
        check_items(&[Created, NotEqual, NotCompared]).unwrap();
        let error = check_items(&[NotEqual, Failed]).unwrap_err();
        assert!(matches!(error, AutoRestoreError::Partial(lines) if lines.len() == 1));
    }
}
