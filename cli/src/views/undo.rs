//! Text output for the plan and the result of an undo, and for the restores in the journal.

use backup::text::escape::plain;
use client::restore::{JournaledRestore, UndoAction, UndoReport, UndoTargetView};
use jiff::tz::TimeZone;

use super::local;
use super::restore::conflict_lines;
use crate::output::TextTable;

/// Maximum number of reverted items in a plan. `--dry-run` prints all of them.
const LINES_MAX: usize = 20;

pub(crate) fn journal_rows(restores: &[JournaledRestore], zone: &TimeZone) -> String {
    let mut table = TextTable::new(&["ID", "STARTED", "BACKUP", "STATE", "TARGET"]);
    for it in restores {
        let (started, state) = (local(&it.started, zone), it.state.as_str().to_owned());
        table.push([it.id.clone(), started, it.point.clone(), state, it.to.join(", ")]);
    }
    if table.is_empty() {
        "no restores in the last seven days\n".to_owned()
    } else {
        table.render()
    }
}

pub(crate) fn plan_lines(report: &UndoReport, all: bool, zone: &TimeZone) -> String {
    let JournaledRestore { id, point: backup, started, .. } = &report.restore;
    let mut text =
        format!("restore {id} of backup {}, started {}\n", plain(backup), local(started, zone));
    text.extend(report.targets.iter().map(|target| target_lines(target, all)));
    text
}

fn target_lines(target: &UndoTargetView, all: bool) -> String {
    let mut text = format!("undo plan for {} ({})\n", plain(&target.to), plain(&target.target));
    let items = |action| target.plan.iter().filter(move |item| item.action == action);
    let limit = if all { usize::MAX } else { LINES_MAX };
    for (action, label, limit) in [
        (UndoAction::Conflict, "CONFLICT", usize::MAX),
        (UndoAction::Keep, "keep", usize::MAX),
        (UndoAction::Revert, "revert", limit),
        (UndoAction::Delete, "delete", usize::MAX),
    ] {
        for item in items(action).take(limit) {
            text += &format!("  {label:<9} {} ({})\n", plain(&item.path), plain(&item.reason));
        }
        if let more @ 1.. = items(action).count().saturating_sub(limit) {
            text += &format!("  ... and {more} more to {label}; use --dry-run to list all\n");
        }
    }
    if !target.plan.is_empty() {
        let [revert, delete, keep, unchanged, conflict] = [
            UndoAction::Revert,
            UndoAction::Delete,
            UndoAction::Keep,
            UndoAction::Unchanged,
            UndoAction::Conflict,
        ]
        .map(|action| items(action).count());
        text += &format!(
            "  {revert} to revert, {delete} to delete, {keep} kept, {unchanged} already as before, {conflict} in conflict\n"
        );
    }
    text.extend(target.warnings.iter().map(|warning| format!("  warning: {}\n", plain(warning))));
    text
}

pub(crate) fn result_lines(report: &UndoReport, is_dry_run: bool) -> String {
    let items = |action| report.items(action).count() as u64;
    let mut text = String::new();
    for item in report.targets.iter().flat_map(|target| &target.failed) {
        text += &format!("  FAILED    {} ({})\n", plain(&item.path), plain(&item.note));
    }
    if is_dry_run {
        let losses = report.items(UndoAction::Conflict).filter(|it| it.data_loss).count() as u64;
        text += "preview only: nothing was changed\n";
        text += &conflict_lines("undo", items(UndoAction::Conflict), losses);
    } else if report.is_complete {
        text += &format!(
            "{}undid restore {}: {} reverted, {} deleted, {} kept\n",
            if items(UndoAction::Keep) > 0 { "partly " } else { "" },
            report.restore.id,
            items(UndoAction::Revert),
            items(UndoAction::Delete),
            items(UndoAction::Keep)
        );
    }
    for target in &report.targets {
        text.extend(target.notes.iter().map(|note| format!("{note}\n")));
        for file in &target.safety_files {
            text += &format!(
                "the data that the undo replaced is saved, encrypted, in {}\n",
                plain(file)
            );
        }
    }
    text
}
