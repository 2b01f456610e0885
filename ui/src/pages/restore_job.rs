//! The plan, the confirmation, the progress and the result of one restore.

use std::collections::HashSet;

use askama::Template;
use client::restore::{RestoreSummary, RestoreWrites, TargetSummary};
use client::{Error, Result, shell};
use point::diff::RenderedChange;
use point::restore::{ItemOutcome, RestoreAction, SafetyCopy, collapse_skipped};
use proto_types::Code;

use crate::activity::ActivitySnapshot;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::restore_jobs::RestoreJob;
use crate::text;

const ITEMS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "restore_job.html")]
struct RestoreJobPage<'a> {
    request: &'a PageRequest,
    job: &'a RestoreJob,
    title: &'a str,
    is_confirmed: bool,
    /// The result of the current stage, or `None` while it runs.
    summary: Option<&'a RestoreSummary>,
    /// The target according to the preview.
    previewed: Option<&'a TargetSummary>,
    /// The number of items that the preview expects to fail.
    predicted_failures: u64,
    /// A sentence about the changes that a failed preview or restore made.
    changes_before_failure: String,
    activity: ActivitySnapshot,
    rows: &'a [ItemRow<'a>],
    pager: Pager,
    command: String,
}

/// An item in the plan or the result.
struct ItemRow<'a> {
    tone: &'static str,
    status: &'static str,
    path: &'a str,
    note: String,
    diff: RenderedChange,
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
        ItemRow { tone: text::tone(status), status, path: &item.path, note, diff }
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
    fn without_diff(tone: &'static str, status: &'static str, path: &'a str, note: &str) -> Self {
        Self { tone, status, path, note: note.to_owned(), diff: RenderedChange::default() }
    }
}

/// Returns a target's rows, including its extra items and, in a preview, the results of validation.
fn target_rows(target: &TargetSummary, is_confirmed: bool) -> Vec<ItemRow<'_>> {
    let mut rows = rows(target);
    for extra in &target.extras {
        if !extra.is_deleted {
            let note = format!("not in the backup, and kept: {}", extra.reason);
            rows.push(ItemRow::without_diff("warn", "extra", &extra.path, &note));
        } else if !is_confirmed {
            rows.push(ItemRow::without_diff("bad", "delete", &extra.path, &extra.reason));
        }
    }
    let deleted = target.report.iter().flat_map(|report| report.deleted());
    rows.extend(deleted.map(|path| ItemRow::without_diff("good", "deleted", path, "")));
    for row in rows.iter_mut().filter(|_| !is_confirmed) {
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
        collapsed.push(row);
    }
    collapsed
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
        rows.push(ItemRow::without_diff(tone, state, &item.path, ""));
    }
    rows.sort_by_key(|row| {
        ["bad", "warn", "good", "neutral"].iter().position(|tone| *tone == row.tone)
    });
    rows
}

/// Describes the changes that a preview or a restore made before it failed.
fn changes_before_failure(error: &Error, is_confirmed: bool) -> String {
    match error.writes() {
        Some(writes) if !writes.is_empty() => format!(
            "{}, as listed below. Fix the cause and restore again: items that are already equal \
             are left as they are.",
            writes.summary()
        ),
        // A crash loses the log of the writes.
        None if is_confirmed && error.code() == Code::Internal => {
            "The state of the target is unknown. Preview the restore again to see it.".to_owned()
        }
        _ => "Nothing was changed. If you need a flag that the form does not offer, add it to the \
              command below."
            .to_owned(),
    }
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let job = &*request.state.restores.get(&request.id)?;
    let run = job.run.get();
    let stage = run.unwrap_or(&job.preview);
    let summary = stage.summary.get();
    let targets = job.preview.summary.get().into_iter().flat_map(|preview| &preview.targets);
    let predicted_failures: u64 = targets.map(TargetSummary::predicted_failures).sum();
    let title = match (run, summary.map(|summary| summary.error.is_none())) {
        (None, None) => "Preparing the preview",
        (None, Some(true)) => "Review the restore",
        (None, Some(false)) => "The preview failed",
        (Some(_), None) => "Restoring",
        (Some(_), Some(true)) => "Restore complete",
        (Some(_), Some(false)) => "The restore failed",
    };
    let rows = summary.map(|summary| summary_rows(summary, run.is_some())).unwrap_or_default();
    let error = summary.and_then(|summary| summary.error.as_ref());
    let (rows, pager) = request.paginate(&rows, ITEMS_PER_PAGE);
    let page = RestoreJobPage {
        request,
        job,
        title,
        is_confirmed: run.is_some(),
        summary,
        previewed: job.preview.summary.get().and_then(|preview| preview.targets.first()),
        predicted_failures,
        changes_before_failure: error
            .map(|it| changes_before_failure(it, run.is_some()))
            .unwrap_or_default(),
        activity: stage.activity.snapshot(),
        rows,
        pager,
        command: shell::restore_command(&job.args, &job.key_args(&request.state.options)),
    };
    Reply::page(title, &page, summary.is_none().then_some(IN_PROGRESS))
}

pub(crate) async fn confirm(request: &PageRequest) -> Result<Reply> {
    let jobs = &request.state.restores;
    jobs.confirm(request.state.clone(), jobs.get(&request.id)?, request.form.get("confirm"))?;
    Ok(Reply::Redirect { url: request.path.clone(), notice: String::new() })
}
