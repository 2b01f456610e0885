//! Converts the plan, the readiness and the result of a restore or an undo to the rows of a list.

use std::collections::{BTreeMap, HashSet};

use backup::diff::RenderedChange;
use backup::progress::{ReadinessState, ReadinessUpdate};
use backup::restore::{ItemOutcome, RestoreAction, collapse_skipped};
use client::Error;
use client::backup::item_title;
use client::restore::{RestoreSummary, RestoreWrites, TargetSummary, UndoAction, UndoSummary};

use crate::text;

/// The kind of the items that have a readiness.
const OBJECT: &str = "object";

/// An item in the plan or the result.
pub(crate) struct ItemRow<'a> {
    pub(crate) tone: &'static str,
    pub(crate) status: &'static str,
    pub(crate) path: &'a str,
    /// The kind of the item's target, if it is known.
    target: &'a str,
    pub(crate) note: String,
    pub(crate) diff: RenderedChange,
    /// Set if the user can choose whether the item is restored.
    pub(crate) choice: Option<ItemChoice<'a>>,
}

/// The checkbox of an item in a plan.
pub(crate) struct ItemChoice<'a> {
    /// The row's position in the whole plan.
    pub(crate) index: usize,
    /// The pattern that excludes the item.
    pub(crate) pattern: &'a str,
    pub(crate) is_checked: bool,
}

/// Returns the items of a plan or a result.
fn rows(target: &TargetSummary) -> Vec<ItemRow<'_>> {
    let planned = target.differences.iter().map(|item| {
        let status = match item.action {
            RestoreAction::Create => "create",
            RestoreAction::Overwrite => "overwrite",
            RestoreAction::Adjust => "adjust",
            RestoreAction::Unchanged => "equal",
            RestoreAction::Skip => "skip",
            RestoreAction::Conflict => "conflict",
            RestoreAction::Refused => "refused",
        };
        let mut notes = [std::slice::from_ref(&item.reason), &item.changes].concat();
        notes.dedup();
        notes.extend(item.rendered.note.clone());
        let (note, diff) = (notes.join("; "), item.rendered.clone().finished(false));
        ItemRow {
            tone: text::tone(status),
            status,
            path: &item.path,
            target: target.kind,
            note,
            diff,
            choice: None,
        }
    });
    let reported = target.report.iter().flat_map(|report| &report.items).map(|item| {
        let (tone, status) = match item.outcome {
            ItemOutcome::Created => ("good", "created"),
            ItemOutcome::Overwritten => ("good", "overwritten"),
            ItemOutcome::Recreated => ("good", "recreated"),
            ItemOutcome::Unchanged => ("neutral", "equal"),
            ItemOutcome::Skipped => ("warn", "skipped"),
            ItemOutcome::Failed => ("bad", "failed"),
            ItemOutcome::NotEqual => ("bad", "not equal"),
            ItemOutcome::NotCompared => ("bad", "unchecked"),
        };
        ItemRow::without_diff(tone, status, &item.path, &item.note)
    });
    planned.chain(reported).collect()
}

impl<'a> ItemRow<'a> {
    pub(crate) fn title(&self) -> String {
        item_title(self.target, self.path)
    }

    fn at(self, target: &'a str) -> Self {
        Self { target, ..self }
    }

    fn without_diff(tone: &'static str, status: &'static str, path: &'a str, note: &str) -> Self {
        Self {
            tone,
            status,
            path,
            target: "",
            note: note.to_owned(),
            diff: RenderedChange::default(),
            choice: None,
        }
    }
}

/// Returns a target's rows, including its extra items and, in a preview, the results of validation.
fn target_rows(target: &TargetSummary, is_confirmed: bool) -> Vec<ItemRow<'_>> {
    let mut rows = rows(target);
    for extra in &target.extras {
        if !extra.is_deleted {
            let reason = match extra.is_prunable {
                true => {
                    "to delete it, choose Change options, name its namespace, and allow deletions"
                }
                false => &extra.reason,
            };
            let note = format!("not in the backup, and kept: {reason}");
            rows.push(ItemRow::without_diff("warn", "extra", &extra.path, &note));
        } else if !is_confirmed {
            rows.push(ItemRow::without_diff("bad", "delete", &extra.path, &extra.reason));
        }
    }
    let deleted = target.report.iter().flat_map(|report| report.deleted());
    rows.extend(deleted.map(|path| ItemRow::without_diff("good", "deleted", path, "")));
    for row in rows.iter_mut().filter(|_| !is_confirmed) {
        if !matches!(row.status, "equal" | "skip" | "extra") {
            let pattern = target.exclude_patterns.get(row.path).map(String::as_str);
            row.choice = pattern.map(|pattern| ItemChoice { index: 0, pattern, is_checked: true });
        }
        if let Some(failure) = target.validation.failures.get(row.path) {
            row.note = format!("cannot {}: {failure}", row.status);
            (row.tone, row.status) = ("bad", "will fail");
        } else if target.validation.recreated.contains(row.path) {
            row.note = format!("deleted and created again; {}", row.note);
            row.status = "recreate";
        }
    }
    let skip_reason = |row: &ItemRow<'_>| {
        (row.status.starts_with("skip") && row.diff.lines.is_empty()).then(|| row.note.clone())
    };
    let mut collapsed = Vec::new();
    for (mut row, others) in collapse_skipped(rows, skip_reason) {
        if others > 0 {
            row.note = format!("and {}: {}", text::count(others, "more item"), row.note);
        }
        collapsed.push(row.at(target.kind));
    }
    collapsed
}

/// Returns the rows of a preview, followed by the items that the user has left out.
pub(crate) fn plan_rows<'a>(
    preview: &'a RestoreSummary,
    left_out: &'a BTreeMap<String, String>,
) -> Vec<ItemRow<'a>> {
    let mut rows = summary_rows(preview, false);
    let target = only_target(preview);
    for (path, pattern) in left_out {
        match rows.iter().position(|row| row.choice.is_some() && row.path == path.as_str()) {
            Some(at) => rows[at].note.insert_str(0, "This item cannot be left out; "),
            None => rows.push(ItemRow {
                choice: Some(ItemChoice { index: 0, pattern, is_checked: false }),
                ..ItemRow::without_diff("neutral", "left out", path, "").at(target)
            }),
        }
    }
    for (index, row) in rows.iter_mut().enumerate() {
        row.choice.iter_mut().for_each(|choice| choice.index = index);
    }
    rows
}

/// Returns the rows of a restore. Some targets report only problems, so a successful restore that
/// made all the writes of its preview lists those.
pub(crate) fn result_rows<'a>(
    result: &'a RestoreSummary,
    preview: Option<&'a RestoreSummary>,
) -> Vec<ItemRow<'a>> {
    let mut rows = summary_rows(result, true);
    if result.error.is_some() || !rows.is_empty() {
        return rows;
    }
    let planned = preview.into_iter().flat_map(|preview| &preview.targets);
    let made = planned.zip(&result.targets).filter(|(planned, done)| planned.totals == done.totals);
    for (target, item) in made.flat_map(|(it, _)| it.differences.iter().map(|item| (it.kind, item)))
    {
        let status = match item.action {
            RestoreAction::Create => "created",
            RestoreAction::Overwrite => "overwritten",
            RestoreAction::Adjust => "adjusted",
            _ => continue,
        };
        rows.push(ItemRow::without_diff("good", status, &item.path, "").at(target));
    }
    rows
}

/// Returns all rows of a stage, those that need attention first.
fn summary_rows(summary: &RestoreSummary, is_confirmed: bool) -> Vec<ItemRow<'_>> {
    let mut rows: Vec<_> =
        summary.targets.iter().flat_map(|target| target_rows(target, is_confirmed)).collect();
    // A report may list only problems, and a restore that stopped has none.
    let listed: HashSet<&str> = rows.iter().map(|row| row.path).collect();
    let writes = summary.error.iter().filter_map(Error::writes).flat_map(RestoreWrites::items);
    for (state, item) in writes.filter(|(_, item)| !listed.contains(item.path.as_str())) {
        let tone = if state == "unknown" { "bad" } else { "good" };
        rows.push(ItemRow::without_diff(tone, state, &item.path, "").at(only_target(summary)));
    }
    sorted(rows)
}

fn only_target(summary: &RestoreSummary) -> &'static str {
    if let [only] = &summary.targets[..] { only.kind } else { "" }
}

fn sorted(mut rows: Vec<ItemRow<'_>>) -> Vec<ItemRow<'_>> {
    rows.sort_by_key(|row| {
        ["bad", "warn", "good", "neutral"].iter().position(|tone| *tone == row.tone)
    });
    rows
}

pub(crate) fn readiness_row(item: &ReadinessUpdate, is_waiting: bool) -> ItemRow<'_> {
    let (tone, status) = match item.state {
        ReadinessState::Ready => ("good", "ready"),
        ReadinessState::InProgress if is_waiting => ("busy", "waiting"),
        ReadinessState::InProgress => ("warn", "not ready"),
        ReadinessState::Failed => ("bad", "failed"),
        ReadinessState::Unknown => ("neutral", "unknown"),
    };
    ItemRow::without_diff(tone, status, &item.path, &item.reason).at(OBJECT)
}

/// Returns the rows of an undo. They report a change as made only if the whole undo succeeded.
pub(crate) fn undo_rows(summary: &UndoSummary) -> Vec<ItemRow<'_>> {
    let is_done = summary.changed && summary.error.is_none();
    let failed =
        summary.targets.iter().flat_map(|it| it.failed.iter().map(|item| (&it.target, item)));
    let failed = failed
        .map(|(target, it)| ItemRow::without_diff("bad", "failed", &it.path, &it.note).at(target));
    let mut rows: Vec<_> = failed.collect();
    if summary.changed && !is_done {
        return rows;
    }
    for (target, item) in
        summary.targets.iter().flat_map(|it| it.plan.iter().map(|item| (&it.target, item)))
    {
        let (tone, status) = match (item.action, is_done) {
            (UndoAction::Conflict, _) => ("bad", "conflict"),
            (UndoAction::Keep, false) => ("neutral", "keep"),
            (UndoAction::Keep, true) => ("warn", "kept"),
            (UndoAction::Revert, false) => ("warn", "revert"),
            (UndoAction::Revert, true) => ("good", "reverted"),
            (UndoAction::Delete, false) => ("warn", "delete"),
            (UndoAction::Delete, true) => ("good", "deleted"),
            (UndoAction::Unchanged, _) => ("neutral", "unchanged"),
        };
        let mut row = ItemRow::without_diff(tone, status, &item.path, &item.reason).at(target);
        // The page has no command that shows the rest of a truncated diff.
        row.diff = RenderedChange::of(item.lines.clone());
        rows.push(row);
    }
    sorted(rows)
}
