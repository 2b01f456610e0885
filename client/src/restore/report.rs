//! The serializable report of a restore.

use std::path::{Path, PathBuf};

use backup::OpenedBackup;
use backup::restore::{
    ConflictPolicy, DanglingLink, ExtraItem, ItemDifference, ItemReport, PlanTotals,
    PlanValidation, PlannedItemView, ReadinessReport, RestoreAction, RestoreMode, RestoreOutcome,
    RestorePlan, RestoreTargetOutput, SafetyCopy, TargetReport, TargetRestore, incomplete_sources,
};
use backup::store::SourceStatusInfo;
use serde::Serialize;
use serde_json::{Map, Value};

use super::advice::caveats::PlanCaveats;
use super::advice::last_complete::EarlierCompleteBackup;

use super::selection::terminating;
use super::{
    Choice, CompleteBackup, DeletionsView, HeldBackup, RestoreContext, SourceAge, UndoCommand,
    locate,
};
use crate::backup::TrustView;
use crate::backup::items::targets::has_directory;
use crate::datetime;
use crate::restore::agent_reinstall::AgentInstallView;

/// The result of a restore or of its preview.
#[derive(Debug, Serialize)]
pub struct RestoreReport {
    pub point: String,
    /// The point in time by which the backup was selected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    pub committed: String,
    /// The signed time from the agent's clock.
    pub taken: String,
    /// When each selected source was read, which can be much earlier than `taken`.
    pub sources: Vec<SourceAge>,
    /// In a preview, why the restore would stop, and the commands that it would offer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<Choice>,
    /// Whether the restore changed anything. Always `false` for a dry run or diff.
    pub changed: bool,
    /// Whether the restore would stop, or has conflicts or items that are known to fail. Only a preview has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub would_fail: Option<bool>,
    pub trust: TrustView,
    /// Sources that are not complete according to the signed manifest.
    pub not_proved: Vec<SourceStatusInfo>,
    /// If such a source is restored, the latest earlier backup in which all restored sources are
    /// complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_proved: Option<CompleteBackup>,
    /// Earlier backups to restore instead, if this one is empty or follows a loss.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held_backups: Vec<HeldBackup>,
    /// The selected objects that are skipped because they were being deleted at the time of the
    /// backup. The restore then fails.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub terminating: Vec<String>,
    /// The details of a selection from the history. `point` is then the newest of their backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<DeletionsView>,
    /// Flags that match nothing in the backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmet: Vec<String>,
    /// Restored symlinks whose targets are in the backup but were not selected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dangling: Vec<DanglingLink>,
    /// The commands that install the cluster's agent, if the restored cluster lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentInstallView>,
    /// The ID of the restore and the command that reverses it, if it has a journal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoCommand>,
    #[serde(flatten)]
    pub targets: TargetsView,
}

impl RestoreReport {
    pub(super) fn of(
        context: &RestoreContext<'_>,
        opened: &OpenedBackup,
        outcome: &RestoreOutcome<'_>,
        caveats: PlanCaveats,
        has_written: bool,
    ) -> Self {
        let (info, request, plan) = (opened.info(), &context.request, &outcome.plan);
        let is_dry_run = request.mode != RestoreMode::Apply;
        let output = RestoreOutputOptions { is_dry_run, on_conflict: request.on_conflict };
        let agent = plan.parts().find_map(|part| part.missing_agent()).filter(|_| !is_dry_run);
        let agent = agent.and_then(|agent| {
            AgentInstallView::new(&info.cluster_name, agent, &context.observer.repeated_args())
                .inspect_err(|error| context.session.observer().warn(error.cli_message()))
                .ok()
        });
        Self {
            point: info.id().to_string(),
            at: locate::asked_at(opened),
            committed: datetime::rfc3339(info.committed_ms),
            taken: datetime::rfc3339(info.taken_ms),
            sources: caveats.sources,
            problem: caveats.stop.as_ref().map(|it| it.problem.clone()),
            changed: has_written,
            would_fail: is_dry_run.then(|| {
                plan.conflicts() + plan.predicted_failures() > 0
                    || caveats.stop.is_some()
                    || !caveats.carried.is_empty()
            }),
            choices: caveats.stop.map(|it| it.choices).unwrap_or_default(),
            trust: caveats.trust,
            not_proved: incomplete_sources(opened),
            newest_proved: caveats.complete.as_ref().and_then(EarlierCompleteBackup::backup),
            held_backups: caveats.held,
            terminating: terminating::skipped(plan),
            deleted: context.versions.as_ref().map(|versions| versions.view.clone()),
            unmet: caveats.unmet,
            dangling: caveats.dangling,
            agent,
            undo: None,
            targets: TargetsView::of(
                plan,
                &outcome.outputs,
                output,
                has_directory(&request.targets),
            ),
        }
    }
}

/// The restore options that affect the output.
#[derive(Clone, Copy)]
pub struct RestoreOutputOptions {
    /// Whether this is a preview that changes nothing.
    pub is_dry_run: bool,
    pub on_conflict: ConflictPolicy,
}

/// The report for the targets of a restore.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum TargetsView {
    /// A single directory target, which has its own format.
    Directory(DirectoryView),
    /// A single target of any other kind.
    One(TargetView),
    Several {
        /// The targets in restore order.
        targets: Vec<TargetView>,
    },
}

/// The report for one target.
#[derive(Debug, Serialize)]
pub struct TargetView {
    /// The target's kind.
    pub target: &'static str,
    /// A path, or the name of a cluster in the kubeconfig.
    pub to: String,
    /// The kubeconfig context that is written to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    pub totals: PlanTotals,
    /// Warnings to review before the restore starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The operator rules and transforms that apply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
    /// The reason why a preview could not validate some or all writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_validated: Option<String>,
    /// The items that exist at the target, but are not in the backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extras: Vec<ExtraView>,
    /// All planned items, for previews only. A real restore may have thousands of items, so it
    /// reports only totals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Vec<ItemView>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<Vec<DifferenceView>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<ReportView>,
}

/// A planned item.
#[derive(Debug, Serialize)]
pub struct ItemView {
    pub path: String,
    pub kind: &'static str,
    pub action: RestoreAction,
    pub reason: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    pub bytes: u64,
    /// Whether the item is included only because another item needs it, such as a parent directory.
    pub parent_only: bool,
    /// Whether the item is deleted and created again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recreate: bool,
    /// Whether this is a conflict that only `--allow-data-loss` resolves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub data_loss: bool,
    /// The reason why the target would reject the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// An item that exists at the target, but is not in the backup.
#[derive(Debug, Serialize)]
pub struct ExtraView {
    #[serde(flatten)]
    pub item: ExtraItem,
    /// The reason why the target would reject the deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl ExtraView {
    fn of(item: ExtraItem, validation: &PlanValidation) -> Self {
        Self { failure: validation.failures.get(&item.path).cloned(), item }
    }
}

/// The difference between an item in the backup and at the target.
#[derive(Debug, Serialize)]
pub struct DifferenceView {
    pub path: String,
    pub action: RestoreAction,
    pub reason: String,
    pub changes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// The result at one target.
#[derive(Debug, Serialize)]
pub struct ReportView {
    pub objects: Vec<ItemReport>,
    pub safety_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safety_point: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<ReadinessReport>,
    pub compared: u64,
    pub bytes_written: u64,
    /// The notes that the user may have to act on, and then the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// The report when a directory is the only target.
#[derive(Debug, Serialize)]
pub struct DirectoryView {
    pub to: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    pub plan: DirectoryPlanView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<Vec<DifferenceView>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<DirectoryReportView>,
}

/// The plan for a directory.
#[derive(Debug, Serialize)]
pub struct DirectoryPlanView {
    pub totals: PlanTotals,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<ItemView>>,
}

/// The result for a directory.
#[derive(Debug, Serialize)]
pub struct DirectoryReportView {
    pub totals: PlanTotals,
    pub bytes_written: u64,
    pub safety_file: Option<PathBuf>,
    pub compared: u64,
    pub unequal: Vec<UnequalView>,
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// A file that does not match the backup after the restore.
#[derive(Debug, Serialize)]
pub struct UnequalView {
    pub path: String,
    pub what: String,
}

/// Returns a target's warnings, including those that name a flag of the CLI.
pub fn cli_warnings(part: &dyn TargetRestore) -> Vec<String> {
    let secrets = (part.omitted_secrets() > 0).then(|| {
        let objects = proto_types::count(part.omitted_secrets(), "object");
        format!("{objects} omitted: Secrets and keys are written only with --include-secrets")
    });
    secrets.into_iter().chain(part.warnings()).collect()
}

/// Returns a report's remarks, including those that name a flag of the CLI.
pub fn cli_remarks(report: &TargetReport) -> Vec<String> {
    let readiness = report
        .is_readiness_unchecked
        .then(|| "Readiness was not checked. To check it, pass --wait.".to_owned());
    readiness.into_iter().chain(report.remarks.clone()).collect()
}

impl TargetsView {
    /// Builds the view. `has_directory` indicates whether one of the targets is a directory.
    pub fn of(
        plan: &RestorePlan<'_>,
        output: &[RestoreTargetOutput],
        options: RestoreOutputOptions,
        has_directory: bool,
    ) -> Self {
        let is_directory = has_directory && plan.parts().len() == 1;
        let mut targets = Vec::new();
        for ((part, validation), output) in plan.validated_parts().zip(output) {
            targets.push(TargetView::of(part, validation, output, options, is_directory));
        }
        match (targets.pop(), targets.is_empty(), output.first()) {
            (Some(one), true, Some(output)) if is_directory => {
                Self::Directory(one.into_directory_view(output))
            }
            (Some(one), true, _) => Self::One(one),
            (last, ..) => {
                targets.extend(last);
                Self::Several { targets }
            }
        }
    }
}

impl TargetView {
    /// Builds the view. If `by_word` is set, reasons use the target's machine-readable identifiers.
    fn of(
        part: &dyn TargetRestore,
        validation: &PlanValidation,
        output: &RestoreTargetOutput,
        options: RestoreOutputOptions,
        by_word: bool,
    ) -> Self {
        let reason = |text: &str, cause: Option<&'static str>| match cause {
            Some(cause) if by_word => cause.to_owned(),
            _ => text.to_owned(),
        };
        let item = |planned: PlannedItemView<'_>| {
            let path = String::from_utf8_lossy(planned.path).into_owned();
            ItemView {
                kind: planned.kind,
                action: planned.action,
                reason: reason(planned.reason, planned.cause),
                changes: planned.changes.to_vec(),
                bytes: planned.bytes,
                parent_only: planned.is_companion,
                recreate: validation.recreated.contains(&path),
                data_loss: planned.is_data_loss_conflict(),
                failure: validation.failures.get(&path).cloned(),
                path,
            }
        };
        let difference = |difference: &ItemDifference| DifferenceView {
            path: difference.path.clone(),
            action: difference.action,
            reason: reason(&difference.reason, difference.cause),
            changes: difference.changes.clone(),
            text: difference.text.clone(),
        };
        Self {
            target: part.target(),
            to: part.destination(),
            context: part.context().map(str::to_owned),
            totals: PlanTotals::of(part.planned()),
            warnings: cli_warnings(part),
            rules: part.applied_rules(),
            not_validated: validation.unvalidated_reason.clone().filter(|_| options.is_dry_run),
            extras: part
                .extras()
                .into_iter()
                .map(|extra| ExtraView::of(extra, validation))
                .collect(),
            plan: options.is_dry_run.then(|| part.planned().map(item).collect()),
            diff: output.differences.as_ref().map(|all| all.iter().map(difference).collect()),
            report: output.report.as_ref().map(ReportView::of),
        }
    }

    fn into_directory_view(self, output: &RestoreTargetOutput) -> DirectoryView {
        let totals = self.totals;
        let unequal =
            |item: &ItemReport| UnequalView { path: item.path.clone(), what: item.note.clone() };
        let report = output.report.as_ref().map(|report| DirectoryReportView {
            totals,
            bytes_written: report.bytes_written,
            safety_file: report.safety_file().map(Path::to_owned),
            compared: report.compared,
            unequal: report.items.iter().map(unequal).collect(),
            details: report.details.clone(),
        });
        let plan = DirectoryPlanView { totals, items: self.plan };
        DirectoryView { to: self.to, warnings: self.warnings, plan, diff: self.diff, report }
    }
}

impl ReportView {
    fn of(report: &TargetReport) -> Self {
        Self {
            objects: report.items.clone(),
            readiness: report.readiness.clone(),
            safety_file: report.safety_file().map(Path::to_owned),
            safety_point: match &report.kept {
                Some(SafetyCopy::Backup(backup)) => Some(backup.clone()),
                Some(SafetyCopy::File(_)) | None => None,
            },
            compared: report.compared,
            bytes_written: report.bytes_written,
            notes: [report.notes.clone(), cli_remarks(report)].concat(),
            details: report.details.clone(),
        }
    }
}
