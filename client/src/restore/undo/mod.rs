//! Reverses a restore from its journal. As in a restore, the whole plan is built and shown before
//! anything is changed (invariant P1).

pub(crate) mod journal;
pub(crate) mod journal_writer;
pub(crate) mod reviewed;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use point::OpenedPoint;
use point::restore::{
    ConflictPolicy, ItemReport, RestoreRun, TargetUndo, UndoAction, UndoInputs, UndoItem,
};
use point::source::KubeConnection;
use point::text::escape::{self, plain};
use proto::fleet_client::FleetClient;
use proto::v1::RestoreCounts;
use proto_types::{Code, count};
use serde::Serialize;

use self::journal::{Journal, JournalState, JournalTarget, JournaledRestore, UndoCommand};
use super::RestoreAudit;
use crate::backup::items::targets::{plan_undo, safety_file_args};
use crate::backup::{PointKey, open_safety_file};
use crate::restore::agent_reinstall::RepeatedArgs;
use crate::{Client, Error, Result, Session, shell};

/// If the confirmation takes longer than this, the targets are inspected again.
const PLAN_FRESH_MILLIS: u64 = 1000;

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

/// The plan of an undo and, once it has run, its result.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct UndoReport {
    #[serde(flatten)]
    pub restore: JournaledRestore,
    /// Whether the undo started to change the targets.
    pub changed: bool,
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
    /// For a target that undo does not cover, the command that restores its safety file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The planned changes that failed.
    pub failed: Vec<ItemReport>,
    /// The files in which the undo saved the data that it replaced.
    pub safety_files: Vec<String>,
}

impl UndoReport {
    /// Returns the planned items with this action.
    pub fn items(&self, action: UndoAction) -> impl Iterator<Item = &UndoItem> {
        self.targets
            .iter()
            .flat_map(|target| &target.plan)
            .filter(move |item| item.action == action)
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
    pub async fn undo(&self, key: &PointKey, request: UndoRequest) -> Result<UndoReport> {
        undo(&self.session, key, request, &()).await
    }
}

/// Reverses a restore in the session's [journal](Session::with_undo_directory). `key` is a key that
/// decrypted the restored backup, or a later cluster key.
///
/// It fails with `CONFLICT` if items have changed since the restore, and with `PARTIAL` if a change
/// fails or a target is not covered. Items that are never deleted do not make it fail. The future is
/// not `Send`.
#[proto::boxed]
pub async fn undo(
    session: &Session,
    key: &PointKey,
    request: UndoRequest,
    observer: &dyn UndoObserver,
) -> Result<UndoReport> {
    let mut journal = Journal::open(session, request.id.as_deref())?;
    let (restore, args) = (journal.header.view(), observer.repeated_args());
    if restore.state == JournalState::Undone {
        let message = format!("restore {} was already undone; nothing was changed", restore.id);
        let remedy = "to undo an earlier restore, pass its ID from `strongroom undo --list`";
        return Err(Error::new(Code::NothingMatches, message).with_remedy(remedy));
    }
    let mut files = Vec::new();
    for target in journal.header.targets.iter().filter(|target| target.has_record) {
        files.push(TargetFiles::open(session, key, &journal, target, request.on_conflict).await?);
    }
    let connection = KubeConnection { kubeconfig: request.kubeconfig, context: request.context };
    let plan = || plan_targets(&files, request.on_conflict, &connection);
    let mut parts = plan().await?;
    let targets = views(&journal.header.targets, &parts, &args);
    let mut report = UndoReport { restore, changed: false, targets };
    warn_of_earlier_attempt(session, &report.restore, &args);
    observer.planned(&report)?;

    let audit = files.first().map(|file| {
        let kinds = files.iter().map(|file| &file.kind[..]);
        let connection = coordinators(session, journal.header.is_audited);
        RestoreAudit::of_kinds(session, connection, file.record.info(), kinds, request.is_dry_run)
    });
    let command = UndoCommand::new(&report.restore.id, &args).command;
    let steps = async {
        let Some(audit) = audit.as_ref().filter(|_| !request.is_dry_run) else { return Ok(()) };
        refuse_conflicts(&report, &command)?;
        let clock = &session.env().clock;
        let asked = clock.elapsed_millis();
        observer.confirm(&report)?;
        if clock.elapsed_millis().saturating_sub(asked) > PLAN_FRESH_MILLIS
            && plan().await?.iter().zip(&parts).any(|(now, shown)| now.items() != shown.items())
        {
            let message = "the target changed after the plan was shown; nothing was changed";
            return Err(
                Error::new(Code::Conflict, message).with_remedy(format!("run `{command}` again"))
            );
        }
        session.set_interrupt_message(
            "the undo was interrupted; run the same command again to resume",
        )?;
        journal.save(JournalState::PartlyUndone, clock.now())?;
        audit.record_started(report.counts()).await;
        report.changed = true;
        let again = format!("run `{command}` again to resume");
        apply(session, &mut parts, &journal.header.targets, &mut report)
            .await
            .map_err(|error| error.and_remedy(&again))?;
        journal.save(JournalState::Undone, clock.now())
    };
    let done: Result<()> = steps.await;
    report.restore = journal.header.view();
    if let Some(audit) = &audit {
        audit.set_result(report.counts(), done.is_ok());
        audit.record_result(done.as_ref().err().map(Error::code)).await;
    }
    let shown = observer.finished(&report);
    done.and(shown)?;
    if !request.is_dry_run {
        refuse_uncovered(&journal.header.targets, &report)?;
    }
    Ok(report)
}

/// The decrypted files of a target that has a record.
struct TargetFiles {
    kind: String,
    record: OpenedPoint,
    result: Option<OpenedPoint>,
    safety_file: Option<OpenedPoint>,
    safety_directory: PathBuf,
}

impl TargetFiles {
    async fn open(
        session: &Session,
        key: &PointKey,
        journal: &Journal,
        target: &JournalTarget,
        policy: ConflictPolicy,
    ) -> Result<Self> {
        let open = async |path: &Path| {
            let opened = open_safety_file(session, path, key).await;
            opened.map_err(|error| error.during("cannot read the undo journal"))
        };
        let record = open(&journal::record_path(&journal.directory, target.index)).await?;
        let (mut result, mut safety_file) = (None, None);
        let result_path = journal::result_path(&journal.directory, target.index);
        if result_path.exists() {
            result = Some(open(&result_path).await?);
        }
        let mut safety_directory = journal.directory.clone();
        match &target.safety_file {
            Some(path) if path.exists() => {
                safety_file = Some(open_safety_file(session, path, key).await?);
                // That directory had room for the same files.
                safety_directory = path.parent().map_or(safety_directory, Path::to_owned);
            }
            Some(path) if policy != ConflictPolicy::Skip => {
                let remedy = "move the file back, or pass --on-conflict skip to delete only the created files";
                return Err(
                    Error::new(Code::NothingMatches, missing_safety_file(path)).with_remedy(remedy)
                );
            }
            _ => {}
        }
        Ok(Self { kind: target.kind.clone(), record, result, safety_file, safety_directory })
    }
}

async fn plan_targets<'p>(
    files: &'p [TargetFiles],
    on_conflict: ConflictPolicy,
    connection: &'p KubeConnection,
) -> Result<Vec<Box<dyn TargetUndo + 'p>>> {
    let mut parts = Vec::new();
    for file in files {
        let inputs = UndoInputs {
            record: &file.record,
            result: file.result.as_ref(),
            safety_file: file.safety_file.as_ref(),
            on_conflict,
            connection,
            safety_directory: &file.safety_directory,
        };
        parts.push(plan_undo(&file.kind, inputs).await?);
    }
    Ok(parts)
}

fn missing_safety_file(path: &Path) -> String {
    format!("the safety file {}, which holds the overwritten data, is gone", escape::path(path))
}

/// Describes the targets. `parts` has one entry for each target with a record.
fn views(
    targets: &[JournalTarget],
    parts: &[Box<dyn TargetUndo + '_>],
    args: &RepeatedArgs,
) -> Vec<UndoTargetView> {
    let mut parts = parts.iter();
    let view = |target: &JournalTarget| {
        let part = if target.has_record { parts.next() } else { None };
        let mut warnings = part.map(|part| part.warnings()).unwrap_or_default();
        let (file, gone) = match &target.safety_file {
            Some(file) if !file.exists() => (None, Some(missing_safety_file(file))),
            file => (file.as_ref().filter(|_| !target.has_record), None),
        };
        warnings.extend(gone);
        if !target.has_record {
            warnings.push(format!(
                "undo does not cover {} targets, so the items that the restore created remain",
                target.kind
            ));
        }
        UndoTargetView {
            target: target.kind.clone(),
            to: target.to.clone(),
            plan: part.map(|part| part.items().to_vec()).unwrap_or_default(),
            warnings,
            command: file.map(|file| {
                shell::restore_command(&safety_file_args(&target.kind, file), &args.key)
            }),
            failed: Vec::new(),
            safety_files: Vec::new(),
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

fn refuse_conflicts(report: &UndoReport, command: &str) -> Result<()> {
    let Some(first) = report.items(UndoAction::Conflict).next() else { return Ok(()) };
    let items = count(report.items(UndoAction::Conflict).count() as u64, "item");
    let message = format!(
        "{items} changed after the restore, for example {}; nothing was changed",
        plain(&first.path)
    );
    Err(Error::new(Code::Conflict, message).with_remedy(format!(
        "to leave the changed items as they are, run `{command} --on-conflict skip`; to save them and undo \
         them too, pass --on-conflict overwrite instead"
    )))
}

/// Applies the parts in the reverse order of the restore, and records their results.
async fn apply(
    session: &Session,
    parts: &mut [Box<dyn TargetUndo + '_>],
    targets: &[JournalTarget],
    report: &mut UndoReport,
) -> Result<()> {
    let views = report.targets.iter_mut().zip(targets).filter(|(_, target)| target.has_record);
    for (part, (view, _)) in parts.iter_mut().rev().zip(views.rev()) {
        let (bar, progress) = session.byte_progress();
        let outcome = part.apply(&RestoreRun::with_progress(progress)).await;
        bar.finish();
        let outcome = outcome?;
        view.safety_files =
            outcome.safety_files.iter().map(|it| it.to_string_lossy().into_owned()).collect();
        view.failed = outcome.failed;
    }
    let failed = || report.targets.iter().flat_map(|target| &target.failed);
    let Some(first) = failed().min_by_key(|item| item.wave) else { return Ok(()) };
    let items = count(failed().count() as u64, "item");
    let message =
        format!("{items} could not be undone, for example {} ({})", first.path, first.note);
    Err(Error::new(Code::Partial, plain(&message))
        .with_remedy("fix the problems that the report lists"))
}

/// Fails if the restore changed a target that undo does not cover.
fn refuse_uncovered(targets: &[JournalTarget], report: &UndoReport) -> Result<()> {
    let views = report.targets.iter().zip(targets).filter(|(_, target)| !target.has_record);
    let (mut kinds, mut steps) = (Vec::new(), Vec::new());
    for (view, _) in views.rev() {
        kinds.push(plain(&view.target));
        steps.push(match &view.command {
            Some(command) => format!("to put back the overwritten data, run `{command}` with the restore's connection flags"),
            None => format!("there is no safety file for {}, so reverse those changes manually", plain(&view.to)),
        });
    }
    if kinds.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the changes to the {} target were not undone, because undo does not cover it",
        kinds.join(" and the ")
    );
    Err(Error::new(Code::Partial, message).with_remedy(steps.join("; ")))
}
