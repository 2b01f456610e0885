//! Reverses a restore from its journal. As in a restore, the whole plan is built and shown before
//! anything is changed (invariant P1).

pub(crate) mod journal;
pub(crate) mod journal_writer;
pub(crate) mod reviewed;
mod target_files;

use std::path::PathBuf;
use std::sync::Arc;

use backup::restore::{
    Advice, ConflictPolicy, FailureReason, ItemReport, Omission, Operation, RestoreRun, TargetUndo,
    UndoAction, UndoItem,
};
use backup::text::escape::plain;
use proto::fleet_client::FleetClient;
use proto::v1::RestoreCounts;
use proto_types::{Code, count};
use serde::Serialize;

use self::journal::{Journal, JournalState, JournalTarget, JournaledRestore, UndoCommand};
use self::target_files::{TargetFiles, missing_safety_file};
use super::{PLAN_FRESH_MILLIS, RestoreAudit};
use crate::backup::BackupKey;
use crate::backup::items::targets::ServerAccess;
use crate::restore::agent_reinstall::RepeatedArgs;
use crate::{Client, Error, Result, Session};

/// Describes an undo. By default, it reverses the last restore, and fails if an item has changed since.
#[derive(Debug, Clone, Default)]
pub struct UndoRequest {
    /// The ID of the restore.
    pub id: Option<String>,
    /// Whether to stop after the plan.
    pub is_dry_run: bool,
    /// The action for items that have changed since the restore.
    pub on_conflict: ConflictPolicy,
    /// Replaces the kubeconfig that the restore used.
    pub kubeconfig: Option<PathBuf>,
    /// Replaces the context that the restore used.
    pub context: Option<String>,
}

/// Further settings of an undo. See [`UndoObserver::options`].
#[derive(Default)]
#[non_exhaustive]
pub struct UndoOptions {
    /// Whether to make changes after which a cluster deletes volumes or fields.
    pub allows_data_loss: bool,
    pub servers: ServerAccess,
}

/// The plan of an undo and, once it has run, its result.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct UndoReport {
    #[serde(flatten)]
    pub restore: JournaledRestore,
    /// Whether the undo started to change the targets.
    pub changed: bool,
    /// Whether the undo made all planned changes.
    #[serde(skip)]
    pub is_complete: bool,
    pub targets: Vec<UndoTargetView>,
}

/// One target's part of an [`UndoReport`].
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct UndoTargetView {
    /// The target's kind.
    pub target: String,
    pub to: String,
    /// The items that the restore planned to change.
    pub plan: Vec<UndoItem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Always `None`. Earlier releases did not undo restores into servers, and returned a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The planned changes that failed.
    pub failed: Vec<ItemReport>,
    /// The files in which the undo saved the data that it replaced.
    pub safety_files: Vec<String>,
    /// Notes on the result that the user may have to act on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// Returns whether two plans have the same action for every item.
fn is_same_plan(one: &[UndoItem], other: &[UndoItem]) -> bool {
    one.iter().map(|it| (&it.path, it.action)).eq(other.iter().map(|it| (&it.path, it.action)))
}

impl UndoReport {
    /// Returns the planned items with this action.
    pub fn items(&self, action: UndoAction) -> impl Iterator<Item = &UndoItem> {
        self.targets
            .iter()
            .flat_map(|target| &target.plan)
            .filter(move |item| item.action == action)
    }

    /// Returns what to do about the parts of the restore that remain in place.
    pub fn advice(&self) -> Advice {
        let kept = self.items(UndoAction::Keep).map(|item| (&item.path, &item.failure));
        let failed =
            self.targets.iter().flat_map(|it| &it.failed).map(|item| (&item.path, &item.failure));
        let kept_and_failed: Vec<_> = kept.chain(failed).collect();
        let items = || {
            kept_and_failed
                .iter()
                .filter_map(|(path, failure)| Some((path.as_str(), failure.as_ref()?)))
        };
        // The other items have been undone, unless their deletion is waiting.
        let has_rest = items().any(|(_, it)| it.reason == FailureReason::DeletionPostponed);
        Advice::of_items(Operation::Undo, items(), has_rest.then(Omission::default))
    }

    /// Returns whether the plan puts back or deletes anything.
    fn has_changes(&self) -> bool {
        self.items(UndoAction::Revert).chain(self.items(UndoAction::Delete)).next().is_some()
    }

    /// Counts the items for the audit log, which has no count of deletions.
    fn counts(&self) -> RestoreCounts {
        let count = |action| self.items(action).count() as u64;
        let failed = self.targets.iter().map(|target| target.failed.len() as u64).sum::<u64>();
        let changes = count(UndoAction::Revert) + count(UndoAction::Delete);
        RestoreCounts {
            created: 0,
            overwritten: changes.saturating_sub(failed),
            unchanged: count(UndoAction::Unchanged),
            skipped: count(UndoAction::Keep),
            failed: failed + count(UndoAction::Conflict),
        }
    }
}

/// Follows the stages of an undo. Every method has a default, and `()` uses all of them.
pub trait UndoObserver {
    /// Returns further settings. `targets` has the kind and the destination of each changed target.
    fn options(&self, _targets: &[(&str, &str)]) -> Result<UndoOptions> {
        Ok(UndoOptions::default())
    }

    /// Shows the plan before anything is changed.
    fn planned(&self, _report: &UndoReport) -> Result<()> {
        Ok(())
    }

    /// Asks whether to apply a plan that has no conflicts. An error cancels the undo.
    fn confirm(&self, _report: &UndoReport) -> Result<()> {
        Ok(())
    }

    /// Shows the result of an undo that had a plan, even if it failed.
    fn finished(&self, _report: &UndoReport) -> Result<()> {
        Ok(())
    }

    /// Returns the arguments to repeat in recommended commands.
    fn repeated_args(&self) -> RepeatedArgs {
        RepeatedArgs::default()
    }
}

impl UndoObserver for () {}

impl Client {
    /// Undoes a restore without asking for confirmation. See [`undo`].
    #[proto::boxed]
    pub async fn undo(&self, key: &BackupKey, request: UndoRequest) -> Result<UndoReport> {
        undo(&self.session, key, request, &()).await
    }
}

/// Reverses a restore in the session's [journal](Session::with_undo_directory). `key` is a key that
/// decrypted the restored backup, or a later cluster key.
///
/// It fails with `CONFLICT` if items have changed since the restore, and with `PARTIAL` if a change
/// fails, nothing was saved for a target, or all items are kept. Otherwise, kept items do not make it
/// fail: see [`UndoReport::advice`]. The future is not `Send`.
#[proto::boxed]
pub async fn undo(
    session: &Session,
    key: &BackupKey,
    request: UndoRequest,
    observer: &dyn UndoObserver,
) -> Result<UndoReport> {
    let mut journal = Journal::open(session, request.id.as_deref())?;
    let (restore, args) = (journal.header.view(), observer.repeated_args());
    let already_undone = |except: &str| {
        let message =
            format!("restore {} was already undone{except}; nothing was changed", restore.id);
        let remedy = "to undo an earlier restore, pass its ID from `strongroom undo --list`";
        Error::new(Code::NothingMatches, message).with_remedy(remedy)
    };
    if restore.state == JournalState::Undone {
        return Err(already_undone(""));
    }
    let targets = &journal.header.targets;
    let options =
        observer.options(&Vec::from_iter(targets.iter().map(|it| (&*it.kind, &*it.to))))?;
    let mut files = Vec::new();
    for target in targets.iter().filter(|target| target.is_covered()) {
        files
            .push(TargetFiles::open((session, key), (&journal, target), &request, &options).await?);
    }
    let mut parts = plan_targets(&files).await?;
    let targets = views(targets, &parts);
    let mut report =
        UndoReport { restore: restore.clone(), changed: false, is_complete: false, targets };
    warn_of_earlier_attempt(session, &report.restore, &args);
    observer.planned(&report)?;

    let audit = files.first().map(|file| {
        let kinds = files.iter().map(|file| &file.kind[..]);
        let connection = coordinators(session, journal.header.is_audited);
        let mut audit = RestoreAudit::of_kinds(
            session,
            connection,
            file.main.info(),
            kinds,
            request.is_dry_run,
        );
        audit.is_undo = true;
        audit
    });
    let steps = async {
        let Some(audit) = audit.as_ref().filter(|_| !request.is_dry_run) else { return Ok(()) };
        refuse_conflicts(&report, &journal.header.targets)?;
        let has_kept = report.items(UndoAction::Keep).next().is_some();
        if has_kept && !report.has_changes() && journal.header.has_kept {
            let error = already_undone(", except for the items that the plan keeps");
            let advice = Some(report.advice()).filter(|it| !it.reasons().is_empty());
            return Err(advice.into_iter().fold(error, Error::with_advice));
        }
        let remains =
            report.items(UndoAction::Keep).filter(|item| item.failure.is_some()).count() as u64;
        if remains > 0 && !report.has_changes() {
            let message = format!(
                "nothing was undone: the restore's changes to {} remain in place",
                count(remains, "item")
            );
            return Err(Error::new(Code::Partial, message).with_advice(report.advice()));
        }
        let clock = &session.env().clock;
        let asked = clock.elapsed_millis();
        observer.confirm(&report)?;
        if clock.elapsed_millis().saturating_sub(asked) > PLAN_FRESH_MILLIS {
            let shown = std::mem::replace(&mut parts, plan_targets(&files).await?);
            if !parts.iter().zip(shown).all(|(now, shown)| is_same_plan(now.items(), shown.items()))
            {
                let message = "the target changed after the plan was shown; nothing was changed";
                return Err(Error::new(Code::Conflict, message).with_advice(FailureReason::Changed));
            }
        }
        session.set_interrupt_message(
            "the undo was interrupted; run the same command again to resume",
        )?;
        journal.header.has_kept = false;
        journal.save(JournalState::PartlyUndone, clock.now())?;
        audit.record_started(report.counts()).await;
        report.changed = true;
        apply(session, &mut parts, &journal.header.targets, &mut report)
            .await
            .map_err(Error::resumable)?;
        journal.header.has_kept = has_kept;
        let state = if has_kept { JournalState::PartlyUndone } else { JournalState::Undone };
        journal.save(state, clock.now())
    };
    let done: Result<()> = steps.await;
    report.restore = journal.header.view();
    report.is_complete = report.changed && done.is_ok();
    if let Some(audit) = &audit {
        let counts = report.counts();
        let counts = match done.as_ref().map_err(Error::code) {
            Err(_) if !report.changed => {
                Some(RestoreCounts { failed: counts.failed, ..Default::default() })
            }
            Ok(()) | Err(Code::Partial) => Some(counts),
            // It is not known which changes were made.
            Err(_) => None,
        };
        audit.set_result(counts, done.is_ok());
        audit.record_result(done.as_ref().err().map(Error::code)).await;
    }
    let shown = observer.finished(&report);
    done.and(shown)?;
    match journal.header.targets.iter().find(|it| !it.is_covered() && !request.is_dry_run) {
        Some(target) => Err(Error::new(Code::Partial, not_covered(target))
            .with_remedy("reverse those changes manually")),
        None => Ok(report),
    }
}

async fn plan_targets(files: &[TargetFiles]) -> Result<Vec<Box<dyn TargetUndo + '_>>> {
    let mut parts = Vec::new();
    for file in files {
        parts.push(file.plan().await?);
    }
    Ok(parts)
}

fn not_covered(target: &JournalTarget) -> String {
    let to = plain(&target.to);
    format!("the restore into {to} cannot be undone, because it had no earlier state to save")
}

/// Describes the targets. `parts` has one entry for each covered target.
fn views(targets: &[JournalTarget], parts: &[Box<dyn TargetUndo + '_>]) -> Vec<UndoTargetView> {
    let mut parts = parts.iter();
    let view = |target: &JournalTarget| {
        let part = if target.is_covered() { parts.next() } else { None };
        let mut warnings = part.map_or_else(|| vec![not_covered(target)], |part| part.warnings());
        let gone = target.safety_file.as_deref().filter(|file| !file.exists());
        warnings.extend(gone.map(missing_safety_file));
        UndoTargetView {
            target: target.kind.clone(),
            to: target.to.clone(),
            plan: part.map(|part| part.items().to_vec()).unwrap_or_default(),
            warnings,
            command: None,
            failed: Vec::new(),
            safety_files: Vec::new(),
            notes: Vec::new(),
        }
    };
    targets.iter().map(view).collect()
}

/// Warns if this restore may have resumed an earlier one, which has a journal of its own.
fn warn_of_earlier_attempt(session: &Session, restore: &JournaledRestore, args: &RepeatedArgs) {
    let all = journal::journaled_restores(session).unwrap_or_default();
    let earlier = all.iter().skip_while(|it| it.id != restore.id).nth(1);
    if let Some(earlier) =
        earlier.filter(|it| it.state == JournalState::Unfinished && it.point == restore.point)
    {
        let command = UndoCommand::new(&earlier.id, args).command;
        session.observer().warn(&format!(
            "an earlier restore of this backup did not finish; to undo its changes too, run `{command}` afterward"
        ));
    }
}

/// Connects for the audit log, if the restore used the coordinators.
fn coordinators(session: &Session, is_audited: bool) -> Option<Arc<FleetClient>> {
    match is_audited.then(|| session.connect())? {
        Ok(client) => Some(client.connection().clone()),
        Err(error) => {
            session.observer().warn(&format!(
                "this undo is not recorded in the audit log: {}",
                error.cli_message()
            ));
            None
        }
    }
}

fn refuse_conflicts(report: &UndoReport, targets: &[JournalTarget]) -> Result<()> {
    let conflicts = || report.items(UndoAction::Conflict);
    let Some(first) = conflicts().min_by_key(|item| !item.data_loss) else { return Ok(()) };
    let alike = || conflicts().filter(|it| it.data_loss == first.data_loss);
    let problem = match first.data_loss {
        true => "cannot be undone without losing data",
        false => "may have changed after the restore",
    };
    let mut full = report.targets.iter().zip(targets).filter(|(_, target)| !target.has_record);
    let message =
        match full.find(|(view, _)| view.plan.iter().any(|it| it.action == UndoAction::Conflict)) {
            Some((view, _)) => format!("this undo also discards all later writes to {}", view.to),
            None => format!(
                "{} {problem}, for example {} ({})",
                count(alike().count() as u64, "item"),
                first.path,
                first.reason
            ),
        };
    let postponed = FailureReason::DeletionPostponed.into();
    let deleted = report.items(UndoAction::Delete).map(|item| (item.path.as_str(), &postponed));
    let (loses_data, changed) = (FailureReason::DataLoss.into(), FailureReason::Conflict.into());
    let failure = |item: &UndoItem| if item.data_loss { &loses_data } else { &changed };
    let items = conflicts().map(|item| (item.path.as_str(), failure(item))).chain(deleted);
    let advice =
        Advice::of_items(Operation::Undo, items, report.has_changes().then(Omission::default));
    Err(Error::new(Code::Conflict, plain(&message) + "; nothing was changed").with_advice(advice))
}

/// Applies the parts in the reverse order of the restore, and records their results.
async fn apply(
    session: &Session,
    parts: &mut [Box<dyn TargetUndo + '_>],
    targets: &[JournalTarget],
    report: &mut UndoReport,
) -> Result<()> {
    let views = report.targets.iter_mut().zip(targets).filter(|(_, target)| target.is_covered());
    for (part, (view, _)) in parts.iter_mut().rev().zip(views.rev()) {
        let (bar, progress) = session.byte_progress();
        let outcome = part.apply(&RestoreRun::with_progress(progress)).await;
        bar.finish();
        let outcome = outcome?;
        view.safety_files =
            outcome.safety_files.iter().map(|it| it.to_string_lossy().into_owned()).collect();
        (view.failed, view.notes) = (outcome.failed, outcome.notes);
    }
    let failed = || report.targets.iter().flat_map(|target| &target.failed);
    let Some(first) = failed().min_by_key(|item| item.wave) else { return Ok(()) };
    let items = count(failed().count() as u64, "item");
    let message =
        format!("{items} could not be undone, for example {} ({})", first.path, first.note);
    Err(Error::new(Code::Partial, plain(&message)).with_advice(report.advice()))
}
