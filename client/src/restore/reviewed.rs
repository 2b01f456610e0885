//! A restore in two steps: a preview, and later a run that writes only the previewed items.

use std::cell::RefCell;
use std::collections::BTreeMap;

use backup::OpenedBackup;
use backup::patterns::escaped;
use backup::restore::{
    Advice, ExtraItem, ItemDifference, PlanReview, PlanTotals, PlanValidation, RestoreMode,
    RestoreOutcome, RestorePlan, TargetReport, TargetRestore, TargetReview, excludable_paths,
    incomplete_sources,
};
use backup::store::BackupSelector;
use proto_types::{LogTime, Sequence};
use source_kubernetes::restore::readiness_summary;

use super::{
    Choice, CommandLine, DeletionWindow, RestoreContext, RestoreObserver, RestoreReport,
    RestoreRequest, UndoCommand, When,
};

use crate::backup::{BackupKey, BackupLocation, TrustView, status_word};
use crate::restore::agent_reinstall::{RepeatedArgs, is_key_flag};
use crate::{Error, Result, Session, shell};

/// The plan and the result of a preview or a restore, as far as it got.
#[derive(Default)]
pub struct RestoreSummary {
    /// Caveats about the backup and the plan.
    pub warnings: Vec<String>,
    /// Empty if planning failed, in which case nothing was changed.
    pub targets: Vec<TargetSummary>,
    pub error: Option<Error>,
    /// Set if the restore changed something and has an undo journal, even if it failed.
    pub undo: Option<UndoCommand>,
    /// The next steps for the items that a preview expects to fail.
    pub advice: Advice,
    /// The checks of the backup's origin and freshness, once it has been opened.
    pub trust: Option<TrustView>,
    /// The backup of the plan.
    pub backup: Option<Sequence>,
    /// Why the restore that a preview describes would stop.
    pub problem: Option<String>,
    /// The commands that the error or the `problem` offers.
    pub choices: Vec<Choice>,
}

/// One target's part of a [`RestoreSummary`].
pub struct TargetSummary {
    pub kind: &'static str,
    /// A path, an address, or the name of a cluster in the kubeconfig.
    pub destination: String,
    /// The kubeconfig context, if the target has one.
    pub context: Option<String>,
    pub totals: PlanTotals,
    /// The number of conflicts that only `--allow-data-loss` resolves.
    pub data_loss_conflicts: u64,
    /// The number of PVCs that get their backed-up volume only with `--reattach-volumes`.
    pub detached_claims: u64,
    /// The items that differ from the backup, with secret values hidden. Only a preview has them.
    pub differences: Vec<ItemDifference>,
    /// Set if a restore ran to its end.
    pub report: Option<TargetReport>,
    /// The target's prediction of the result.
    pub validation: PlanValidation,
    /// The items that exist at the target, but are not in the backup.
    pub extras: Vec<ExtraItem>,
    /// For each item that can be left out separately, the exclude pattern that does so. Only a
    /// preview has them.
    pub exclude_patterns: BTreeMap<String, String>,
    /// See [`TargetRestore::omitted_secrets`].
    pub omitted_secrets: u64,
    review: TargetReview,
}

impl RestoreSummary {
    /// Returns whether this preview describes a restore that can start and would change something.
    pub fn is_actionable(&self) -> bool {
        self.error.is_none()
            && self.problem.is_none()
            && self.targets.iter().all(|target| target.totals.conflict == 0)
            && self.targets.iter().any(|target| target.has_changes())
    }
}

impl TargetSummary {
    /// Returns whether the plan writes or deletes anything.
    pub fn has_changes(&self) -> bool {
        !self.totals.changes_nothing() || self.deletions() > 0
    }

    /// Returns the number of items that the plan deletes.
    pub fn deletions(&self) -> u64 {
        self.extras.iter().filter(|extra| extra.is_deleted).count() as u64
    }

    /// Returns the number of items that the backup lacks and the plan keeps.
    pub fn kept_extras(&self) -> u64 {
        self.extras.len() as u64 - self.deletions()
    }

    /// Returns the number of items that are known to fail, apart from conflicts.
    pub fn predicted_failures(&self) -> u64 {
        self.totals.refused + self.validation.failures.len() as u64
    }
}

/// Plans and validates a restore, and changes nothing.
#[proto::boxed]
pub async fn preview(
    session: &Session,
    backup: &BackupLocation,
    key: &BackupKey,
    request: RestoreRequest,
) -> RestoreSummary {
    summarize(session, backup, key, request, None, &[]).await
}

/// Restores a backup, unless that would make a write that `preview` did not list, or would overwrite
/// or delete an item that has changed since.
#[proto::boxed]
pub async fn restore_as_previewed(
    session: &Session,
    backup: &BackupLocation,
    key: &BackupKey,
    request: RestoreRequest,
    preview: &RestoreSummary,
) -> RestoreSummary {
    summarize(session, backup, key, request, Some(preview), &[]).await
}

/// Runs [`preview`] or, given its result, [`restore_as_previewed`]. `args` are the arguments of the
/// equivalent `strongroom restore` without the backup, for the commands that messages recommend. A
/// `--loss ID` among them narrows the restore to that loss, and those of a [`DeletionWindow`] to its
/// deletions. A leading `--at before-deletion` means that the backup was chosen that way.
#[proto::boxed]
pub async fn summarize(
    session: &Session,
    backup: &BackupLocation,
    key: &BackupKey,
    request: RestoreRequest,
    preview: Option<&RestoreSummary>,
    args: &[String],
) -> RestoreSummary {
    let recorder =
        SummaryRecorder { preview, args, review: RefCell::default(), summary: RefCell::default() };
    let mode = if preview.is_some() { RestoreMode::Apply } else { RestoreMode::Diff };
    let request = RestoreRequest { mode, when: recorder.when().unwrap_or(request.when), ..request };
    // A backup may have been committed since the preview.
    let mut backup = backup.clone();
    let previewed = preview.filter(|it| it.problem.is_none() && request.when == When::Location);
    if let (BackupLocation::Fleet { selector, .. }, Some(sequence)) =
        (&mut backup, previewed.and_then(|it| it.backup))
    {
        *selector = BackupSelector::Sequence(sequence);
    }
    let session = &session.with_shared_connection();
    let error = match RestoreContext::new(session, &backup, key, request, &recorder) {
        Ok(context) => context.run(Some(&recorder)).await.err(),
        Err(error) => Some(error),
    };
    let mut summary = recorder.summary.take();
    summary.choices.extend(error.iter().flat_map(Error::choices).cloned());
    RestoreSummary { error, ..summary }
}

/// Builds a [`RestoreSummary`].
pub(super) struct SummaryRecorder<'a> {
    preview: Option<&'a RestoreSummary>,
    args: &'a [String],

    review: RefCell<PlanReview>,
    summary: RefCell<RestoreSummary>,
}

impl SummaryRecorder<'_> {
    /// Fails if the preview does not cover `review`. Otherwise, keeps it for the summary.
    pub(super) fn check_review(&self, review: PlanReview) -> Result<()> {
        if let Some(preview) = self.preview {
            let targets = preview.targets.iter().map(|target| target.review.clone()).collect();
            PlanReview { targets }.check(&review)?;
        }
        self.review.replace(review);
        Ok(())
    }

    fn value_of(&self, flag: &str) -> Option<&String> {
        self.args.iter().skip_while(|word| *word != flag).nth(1)
    }

    /// Returns the versions that the arguments select, unless they leave that to the location.
    fn when(&self) -> Option<When> {
        let has = |flag: &str| self.args.iter().any(|word| word == flag);
        let time = |flag| {
            let time: jiff::Timestamp = self.value_of(flag)?.parse().ok()?;
            Some(LogTime::from_millis(time.as_millisecond().try_into().ok()?))
        };
        let window = DeletionWindow {
            since: time("--since"),
            until: time("--until"),
            takes_all_groups: has("--all-groups"),
        };
        let is_before_deletion =
            self.value_of("--at").is_some_and(|it| it == crate::datetime::BEFORE_DELETION);
        let loss = self.value_of("--loss").and_then(|it| it.parse().ok()).map(When::Loss);
        loss.or(has("--deleted").then_some(When::Deleted(window)))
            .or(is_before_deletion.then_some(When::BeforeDeletion))
    }

    pub(super) fn set_undo(&self, undo: UndoCommand) {
        self.summary.borrow_mut().undo = Some(undo);
    }
}

fn exclude_patterns(part: &dyn TargetRestore) -> BTreeMap<String, String> {
    excludable_paths(part)
        .into_iter()
        .map(|(name, path)| (name, format!("/{}", escaped(&path))))
        .collect()
}

impl RestoreObserver for SummaryRecorder<'_> {
    fn planned(
        &self,
        backup: &OpenedBackup,
        plan: &RestorePlan<'_>,
        notes: &[String],
    ) -> Result<()> {
        let mut targets = Vec::new();
        for ((part, validation), review) in plan.validated_parts().zip(self.review.take().targets) {
            targets.push(TargetSummary {
                kind: part.target(),
                destination: part.destination(),
                context: part.context().map(str::to_owned),
                totals: PlanTotals::of(part.planned()),
                data_loss_conflicts: part.planned().filter(|it| it.is_data_loss_conflict()).count()
                    as u64,
                detached_claims: part.planned().filter(|it| it.is_detached()).count() as u64,
                differences: Vec::new(),
                report: None,
                validation: validation.clone(),
                extras: part.extras(),
                omitted_secrets: part.omitted_secrets(),
                exclude_patterns: match self.preview {
                    None => exclude_patterns(part),
                    Some(_) => BTreeMap::new(),
                },
                review,
            });
        }
        let incomplete = incomplete_sources(backup).into_iter().map(|it| {
            format!("source {} has the status {}: {}", it.source, status_word(&it.state), it.reason)
        });
        let precautions = plan.precautions().into_iter().filter(|_| self.preview.is_none());
        let warnings = precautions.chain(incomplete).chain(notes.iter().cloned());
        let warnings = warnings.chain(plan.parts().flat_map(|part| part.warnings())).collect();
        let mut summary = self.summary.borrow_mut();
        summary.backup = Some(backup.info().sequence);
        (summary.warnings, summary.targets, summary.trust) =
            (warnings, targets, Some(TrustView::of(backup)));
        Ok(())
    }

    fn finished(&self, report: &RestoreReport, outcome: &RestoreOutcome<'_>) -> Result<()> {
        let mut summary = self.summary.borrow_mut();
        if self.preview.is_none() {
            summary.advice = outcome.advice();
            (summary.problem, summary.choices) = (report.problem.clone(), report.choices.clone());
        }
        for (target, output) in summary.targets.iter_mut().zip(&outcome.outputs) {
            target.differences = output.differences.clone().unwrap_or_default();
            target.report.clone_from(&output.report);
            if let Some(TargetReport { readiness: Some(readiness), notes, .. }) = &mut target.report
            {
                // These lines repeat `readiness` as a table for the terminal.
                let lines = readiness_summary(readiness);
                notes.retain(|note| !lines.contains(note));
            }
        }
        Ok(())
    }

    fn command(&self) -> CommandLine {
        CommandLine::new(
            ["restore".to_owned()].into_iter().chain(shell::without_default_policy(self.args)),
        )
    }

    fn repeated_args(&self) -> RepeatedArgs {
        let passes_key = |word: &str| is_key_flag(word) || word == "--identity";
        // The key's flags come last.
        let key = self.args.iter().skip_while(|word| !passes_key(word)).cloned().collect();
        RepeatedArgs { key, ..RepeatedArgs::default() }
    }
}
