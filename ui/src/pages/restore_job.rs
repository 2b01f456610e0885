//! The plan, the confirmation, the progress and the result of one restore.

use askama::Template;
use client::restore::{RestoreSummary, TargetSummary};
use client::{Result, shell};
use point::diff::RenderedChange;
use point::restore::{ItemOutcome, RestoreAction, SafetyCopy};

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

/// Returns the items of a plan or a result, those that need attention first.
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
        ItemRow {
            tone,
            status,
            path: &item.path,
            note: item.note.clone(),
            diff: RenderedChange::default(),
        }
    });
    let mut rows: Vec<_> = planned.chain(reported).collect();
    rows.sort_by_key(|row| {
        ["bad", "warn", "good", "neutral"].iter().position(|tone| *tone == row.tone)
    });
    rows
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let job = &*request.state.restores.get(&request.id)?;
    let run = job.run.get();
    let stage = run.unwrap_or(&job.preview);
    let summary = stage.summary.get();
    let title = match (run, summary.map(|summary| summary.error.is_none())) {
        (None, None) => "Preparing the preview",
        (None, Some(true)) => "Review the restore",
        (None, Some(false)) => "The preview failed",
        (Some(_), None) => "Restoring",
        (Some(_), Some(true)) => "Restore complete",
        (Some(_), Some(false)) => "The restore failed",
    };
    let rows: Vec<_> = summary.iter().flat_map(|summary| &summary.targets).flat_map(rows).collect();
    let (rows, pager) = request.paginate(&rows, ITEMS_PER_PAGE);
    let page = RestoreJobPage {
        request,
        job,
        title,
        is_confirmed: run.is_some(),
        summary,
        previewed: job.preview.summary.get().and_then(|preview| preview.targets.first()),
        activity: stage.activity.snapshot(),
        rows,
        pager,
        command: shell::restore_command(&job.args, &request.state.options.key_args[job.key_index]),
    };
    Reply::page(title, &page, summary.is_none().then_some(IN_PROGRESS))
}

pub(crate) async fn confirm(request: &PageRequest) -> Result<Reply> {
    let jobs = &request.state.restores;
    jobs.confirm(request.state.clone(), jobs.get(&request.id)?, request.form.get("confirm"))?;
    Ok(Reply::Redirect { url: request.path.clone(), notice: String::new() })
}
