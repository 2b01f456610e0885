//! Restores all or part of a backup, from the coordinators, a bucket or an export file, to any
//! number of targets. The plan is built and passed to the observer before anything is modified
//! (invariant P1). `RestoreContext::run` has all the steps, in order.
//!
//! ```no_run
#![doc = include_str!("../../examples/restore_file.rs")]
//! ```

mod advice;
pub mod agent_reinstall;
mod ages;
mod audit;
mod choice;
mod cluster_keys;
pub mod drill;
mod drill_target;
mod locate;
mod manifest_target;
mod origin;
mod report;
mod reviewed;
mod safety_backup;
mod selection;
mod stops;
mod undo;
mod unseal_keys;

use std::sync::Arc;

use backup::OpenedBackup;
use backup::progress::ProgressEvent;
pub use backup::restore::{
    ConflictPolicy, FailureReason, RestoreMode, RestoreWrites, UndoAction, UndoItem, WriteLog,
    WrittenItem,
};
use backup::restore::{
    PlanReview, RestoreError, RestoreItemSelection, RestoreOptions, RestoreOutcome, RestorePlan,
    RestoreRun,
};
use backup::store::BackupSelector;
use futures::future::join;
use proto_types::KeyFingerprint;
pub use source_kubernetes::{KubeContext, list_contexts};

use self::advice::caveats::PlanCaveats;
pub use self::advice::last_complete::CompleteBackup;
use self::agent_reinstall::RepeatedArgs;
pub(crate) use self::audit::RestoreAudit;
pub use self::manifest_target::ManifestTarget;
pub use self::report::{
    DifferenceView, DirectoryPlanView, DirectoryReportView, DirectoryView, ExtraView, ItemView,
    ReportView, RestoreOutputOptions, RestoreReport, TargetView, TargetsView, UnequalView,
    cli_remarks, cli_warnings,
};
use self::reviewed::SummaryRecorder;
pub use self::reviewed::{RestoreSummary, TargetSummary, preview, restore_as_previewed, summarize};
pub use self::selection::before_deletion::{BackupBeforeDeletion, before_deletion};
pub use crate::backup::deletions::DeletionWindow;
pub use crate::backup::readings::{GapView, SourceAge};
pub use crate::command_line::{Choice, ChoiceReason};

pub use self::selection::deletion_caveats::{DeletionCaveat, DeletionCaveatView, DeletionsView};

pub use self::selection::objects::ObjectQuery;
pub use self::selection::request::{RestoreRequest, When};
use self::selection::version_backups::VersionBackups;
use self::stops::ClusterFacts;
pub use self::stops::HeldBackup;
pub use self::undo::journal::{
    JournalState, JournaledRestore, UndoCommand, journaled_restores, remove_expired_journals,
};
use self::undo::journal_writer::JournalWriter;
pub use self::undo::reviewed::{UndoSummary, summarize_undo};
pub use self::undo::{UndoObserver, UndoOptions, UndoReport, UndoRequest, UndoTargetView, undo};
pub use crate::backup::items::targets::ServerAccess;
use crate::backup::items::targets::has_server;
use crate::backup::{BackupKey, BackupLocation, TrustView, require_none_lost};
pub use crate::command_line::CommandLine;
use crate::{Client, Error, ProgressUnit, Result, Session};

/// The key of an error's detail with the path of the item that is closest to an unmatched selection.
pub const NEAREST_ITEM: &str = "nearest_item";

/// If a confirmation takes longer than this, the targets are inspected again.
const PLAN_FRESH_MILLIS: u64 = 1000;

/// Follows the stages of a restore. Every method has a default, and `()` uses all of them.
pub trait RestoreObserver {
    /// Shows the validated plan before anything is changed. `notes` qualify the backup. An error cancels the
    /// restore.
    fn planned(
        &self,
        _backup: &OpenedBackup,
        _plan: &RestorePlan<'_>,
        _notes: &[String],
    ) -> Result<()> {
        Ok(())
    }

    /// Asks whether to apply a plan that has no conflicts. An error cancels the restore.
    fn confirm(&self, _plan: &RestorePlan<'_>) -> Result<()> {
        Ok(())
    }

    /// Receives the log of the restore's writes before the first one, to report them after an
    /// interruption.
    fn writing(&self, _log: &WriteLog) {}

    /// Shows the writes of a restore that failed before its end. [`Error::writes`] has them too.
    fn stopped(&self, _writes: &RestoreWrites) {}

    /// Reports that the restore can be undone from now on, even if it is interrupted.
    fn journaled(&self, _undo: &UndoCommand) {}

    /// Shows the result of a restore that ran to its end, even if it then fails because of
    /// individual items.
    fn finished(&self, _report: &RestoreReport, _outcome: &RestoreOutcome<'_>) -> Result<()> {
        Ok(())
    }

    /// Returns the fingerprint that the user knows for the key that signs `backup`. The restore fails
    /// if it is another one. With `is_required`, it also fails without one, because it would write a
    /// backup of unverified origin from a bucket to a cluster or server.
    fn confirmed_fingerprint(
        &self,
        _backup: &OpenedBackup,
        _is_required: bool,
    ) -> Result<Option<KeyFingerprint>> {
        Ok(None)
    }

    /// Receives the exact period of the deletions that are about to be planned.
    fn restores_deletions(&self, _window: DeletionWindow) {}

    /// Returns the command line of this restore without its cluster or backup ID. The commands that messages
    /// recommend are derived from it.
    fn command(&self) -> CommandLine {
        CommandLine::new(["restore".to_owned()])
    }

    /// Returns the instruction for selecting the backup `id` instead, for use in remedies.
    fn how_to_select(&self, id: &str) -> String {
        format!("select backup {id}")
    }

    /// Returns the arguments to repeat in the commands that install the agent.
    fn repeated_args(&self) -> RepeatedArgs {
        RepeatedArgs::default()
    }

    /// Returns the flags with the servers' credentials, to repeat in the undo command.
    fn credential_args(&self) -> Vec<String> {
        Vec::new()
    }
}

impl RestoreObserver for () {}

impl Client {
    /// Restores a backup without an observer. See [`restore`].
    #[proto::boxed]
    pub async fn restore(
        &self,
        backup: &BackupLocation,
        key: &BackupKey,
        request: RestoreRequest,
    ) -> Result<RestoreReport> {
        restore(&self.session, backup, key, request, &()).await
    }
}

/// Restores a backup, compares the targets with it, and returns the report.
///
/// It fails unless every selected item was restored or skipped as requested. A restore of whole
/// sources also fails if one of them is incomplete in the backup, and even a preview fails if it skips
/// terminating objects. A restore from the coordinators is recorded in their audit log. The future is
/// not `Send`.
#[proto::boxed]
pub async fn restore(
    session: &Session,
    backup: &BackupLocation,
    key: &BackupKey,
    request: RestoreRequest,
    observer: &dyn RestoreObserver,
) -> Result<RestoreReport> {
    let session = &session.with_shared_connection();
    RestoreContext::new(session, backup, key, request, observer)?.run(None).await
}

/// The inputs that all steps of a restore share.
struct RestoreContext<'a> {
    session: &'a Session,
    backup: &'a BackupLocation,
    key: &'a BackupKey,
    request: RestoreRequest,
    options: RestoreOptions,
    observer: &'a dyn RestoreObserver,
    facts: ClusterFacts,
    /// Set if the history has chosen the items and their versions.
    versions: Option<VersionBackups>,
}

impl<'a> RestoreContext<'a> {
    fn new(
        session: &'a Session,
        backup: &'a BackupLocation,
        key: &'a BackupKey,
        request: RestoreRequest,
        observer: &'a dyn RestoreObserver,
    ) -> Result<Self> {
        let options = request.options()?;
        Ok(Self {
            session,
            backup,
            key,
            request,
            options,
            observer,
            facts: ClusterFacts::default(),
            versions: None,
        })
    }

    /// Runs the whole restore. `recorder` holds the user's review, if there is one.
    async fn run(mut self, recorder: Option<&SummaryRecorder<'_>>) -> Result<RestoreReport> {
        let (session, mode) = (self.session, self.request.mode);
        let (observer, mut chosen) = (session.observer(), None);
        if let (
            When::BeforeDeletion,
            BackupLocation::Fleet { cluster, selector: BackupSelector::Newest, .. },
        ) = (self.request.when, self.backup)
        {
            let found = before_deletion(session, cluster, self.key, &self.request).await?;
            if let Some(window) = found.window {
                observer.note("the backup before the deletion lacks the last values, so this restore works like --deleted");
                self.request.when = When::Deleted(window);
            } else {
                observer.note(&format!("--at {}", found.reason));
                found.warnings.iter().for_each(|warning| observer.warn(warning));
                chosen = Some(found.sequence);
            }
        }
        let lost = Box::pin(selection::deleted::find(&self)).await?;
        let chosen = chosen.or(lost.as_ref().and_then(|it| it.newest_backup()));
        let found;
        (found, self.facts) =
            ClusterFacts::during(&self, Box::pin(locate::find(&self, chosen))).await?;

        // `steps` owns the store, so its lease is released while the result is recorded.
        let info = found.store.backup().clone();
        let connection = session.last_connection().filter(|_| self.has_coordinators());
        let audit = RestoreAudit::new(session, connection, &info, &self.request.targets, mode);
        // Set once the plan has been shown, so that every later error reports the writes.
        let mut log: Option<WriteLog> = None;
        let mut undo: Option<UndoCommand> = None;
        let mut is_open = false;
        let steps = async {
            // Open the backup, and resolve the selection against it.
            let mut opened = Box::pin(found.open(self.key, session)).await?;
            is_open = true;
            origin::confirm(&self, &mut opened)?;
            if let Some(lost) = lost {
                let combined = selection::version_backups::combine(&mut self, lost, &mut opened);
                let versions = Box::pin(combined).await?;
                versions.window.into_iter().for_each(|it| self.observer.restores_deletions(it));
                self.versions = Some(versions);
            }
            self.request.objects.resolve_kinds(&mut self.options.choice, &opened).await?;
            selection::objects::select(&mut self, &opened).await?;
            self.versions.iter().for_each(|versions| versions.narrow(&mut self.options, &opened));
            let opened = unseal_keys::attach(&self, opened).await;

            // Build, validate and show the plan. These steps are the same in every mode.
            let plan = self.plan(&opened).await?;
            let caveats = PlanCaveats::find(&self, &opened, &plan).await?;
            if let Some(stop) = caveats.stop.as_ref().filter(|_| mode == RestoreMode::Apply) {
                plan.precautions().iter().for_each(|it| session.observer().warn(it));
                return Err(Error::choice_needed(&stop.problem, stop.choices.clone()));
            }
            if let Some(recorder) = recorder {
                recorder.check_review(PlanReview::of(&plan).await?)?;
            }
            self.observer.planned(&opened, &plan, &caveats.notes(&self))?;

            // Write the targets, unless this is a preview.
            let outcome = match mode {
                RestoreMode::DryRun | RestoreMode::Diff => {
                    plan.preview(mode == RestoreMode::Diff).await?
                }
                RestoreMode::Apply => {
                    let plan = self.confirm(&opened, plan).await?;
                    let log = &*log.insert(WriteLog::default());
                    let journal = JournalWriter::new(&self, &opened, log);
                    let outcome = self.write_targets(&opened, plan, &audit, log, &journal).await;
                    undo = journal.finish(outcome.as_ref().ok()).await;
                    outcome?
                }
            };
            audit.set_outcome(&outcome);

            // Report the result, and fail if the restore is incomplete.
            selection::missing::note_if_unchanged(&opened, outcome.plan.matches_targets(), session);
            let has_written = log.as_ref().is_some_and(WriteLog::has_changes);
            let (carried, advice) =
                (caveats.carried.clone(), caveats.complete_backup_advice(&self));
            let mut report = RestoreReport::of(&self, &opened, &outcome, caveats, has_written);
            report.undo.clone_from(&undo);
            self.observer.finished(&report, &outcome)?;
            if let Err(error) =
                advice::verdict::check(&self, &opened, &outcome, (&carried, advice)).await
            {
                return Err(selection::missing::explain_remains(error, &self, &opened).await);
            }
            self.versions.iter().try_for_each(|versions| versions.view.require_complete())?;
            require_none_lost(&self.options.choice.lost_in(&opened))?;
            // A server's item can have parts and dependencies that the selection does not name.
            if has_server(&self.request.targets) {
                let sources = Some(outcome.plan.sources().clone());
                let whole = RestoreItemSelection { sources, ..RestoreItemSelection::default() };
                require_none_lost(&whole.lost_in(&opened))?;
            }
            if let Err(damage) = require_none_lost(opened.lost()) {
                session
                    .observer()
                    .warn(&format!("outside the selection, {}", damage.cli_message()));
            }
            Ok(report)
        };
        let done: Result<RestoreReport> = steps.await;
        let recording = audit.record_result(done.as_ref().err().map(Error::code));
        if done.is_ok() && self.has_coordinators() {
            join(recording, Box::pin(session.prefetch_authority())).await;
        } else {
            recording.await;
        }
        if let Some(recorder) = recorder {
            // A summary has a field for it, instead of a sentence in the error.
            undo.take().into_iter().for_each(|undo| recorder.set_undo(undo));
        }
        let mut error = match done {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        if !self.backup.is_file() && self.versions.is_none() {
            error = advice::absent::explain(error, &info, &self).await;
            if is_open {
                error = advice::absent::offer_intact_items(error, &info, &self);
            }
        }
        if let Some(undo) = undo {
            error = error.and_command(&undo.instruction());
        }
        Err(match log {
            Some(log) => error.with_writes(log.snapshot()),
            None => error,
        })
    }

    /// Returns whether the backup comes from the coordinators.
    fn has_coordinators(&self) -> bool {
        !self.backup.is_file() && self.session.bucket().is_none()
    }

    /// Returns how far a backup is verified. The user has not asked for an older one if the history chose it.
    fn trust(&self, opened: &OpenedBackup) -> TrustView {
        let trust = TrustView::of(opened);
        let is_requested = self.request.when == When::Location;
        TrustView { newer_seen: trust.newer_seen.filter(|_| is_requested), ..trust }
    }

    /// Builds the plan, and asks the targets to validate it. Changes nothing.
    async fn plan<'p>(&'p self, opened: &'p OpenedBackup) -> Result<RestorePlan<'p>> {
        self.trust(opened).warn_of_problems(self.session.observer());
        if let Err(error) = selection::missing::check_source(opened, self.request.source.as_deref())
        {
            return Err(selection::missing::explain_no_match(error, self, opened).await);
        }
        let made = match &self.versions {
            Some(versions) => Box::pin(versions.plan(self, opened)).await,
            None => RestorePlan::make(opened, &self.options, &self.request.targets).await,
        };
        let mut plan = match made {
            Ok(plan) => plan,
            Err(error @ RestoreError::NothingFor { .. }) => return Err(error.into()),
            Err(error) => {
                return Err(selection::missing::explain_no_match(error.into(), self, opened).await);
            }
        };
        advice::later_backups::attach_later_backups(self, opened, &mut plan).await?;
        cluster_keys::attach_current_keys(self, opened, &mut plan).await;
        let bar = self.session.observer().start_progress(ProgressUnit::Items);
        let progress = {
            let bar = bar.clone();
            move |event: ProgressEvent| bar.update("validating", event.items, event.items_changed)
        };
        let validated = plan.validate(&RestoreRun::with_progress(Arc::new(progress))).await;
        bar.finish();
        validated?;
        Ok(plan)
    }

    /// Returns the plan once it is confirmed. After a wait, it plans again, and fails unless the
    /// shown plan covers the new one.
    async fn confirm<'p>(
        &'p self,
        opened: &'p OpenedBackup,
        plan: RestorePlan<'p>,
    ) -> Result<RestorePlan<'p>> {
        let clock = &self.session.env().clock;
        let asked = clock.elapsed_millis();
        if plan.conflicts() == 0 {
            self.observer.confirm(&plan)?;
        }
        if clock.elapsed_millis().saturating_sub(asked) <= PLAN_FRESH_MILLIS {
            return Ok(plan);
        }
        let fresh = Box::pin(self.plan(opened)).await?;
        PlanReview::of(&plan).await?.check(&PlanReview::of(&fresh).await?)?;
        Ok(fresh)
    }

    /// Saves the data that the plan replaces, writes the targets, and compares them with the backup.
    async fn write_targets<'p>(
        &self,
        opened: &OpenedBackup,
        mut plan: RestorePlan<'p>,
        audit: &RestoreAudit<'_>,
        log: &WriteLog,
        journal: &JournalWriter<'_>,
    ) -> Result<RestoreOutcome<'p>> {
        self.observer.writing(log);
        self.session.set_interrupt_message("the restore was interrupted")?;
        audit.record_start(&plan).await;
        plan.take_precautions(log).await?;
        let newest = safety_backup::find_or_take(self, opened, &plan).await;
        let (bar, progress) = self.session.byte_progress();
        let run =
            RestoreRun { progress, newest: newest.as_ref(), fence: None, writes: log.clone() };
        let conflicts = (plan.conflicts() > 0).then(|| plan.conflict_advice());
        let outcome = plan.apply(opened, Some(&self.options.choice), &run, Some(journal)).await;
        bar.finish();
        outcome.map_err(|error| {
            self.observer.stopped(&log.snapshot());
            conflicts.into_iter().fold(error.into(), Error::with_advice)
        })
    }
}
