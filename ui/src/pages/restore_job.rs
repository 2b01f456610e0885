//! The plan, the confirmation, the progress and the result of one restore.

use askama::Template;
use backup::progress::ReadinessState;
use backup::restore::{Operation, TargetReport};
use client::restore::{NEAREST_ITEM, RestoreSummary, TargetSummary};
use client::{Error, Result, shell};
use proto_types::Code;

use super::restore;
use crate::activity::{Activity, ActivitySnapshot};
use crate::advice::PageUser;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::restore_jobs::{RestoreChoices, RestoreJob};
use crate::restore_notices::{RestoreNotices, selects_only_secrets};
use crate::restore_rows::{ItemRow, plan_rows, readiness_row, result_rows};
use crate::{restore_form, text};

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
    /// The next steps for those items.
    advice: String,
    /// A sentence about the changes that a failed preview or restore made.
    changes_before_failure: String,
    /// The error, unless it is only that items are not ready or that Secrets are left out.
    failure: Option<&'a Error>,
    activity: &'a ActivitySnapshot,
    notices: RestoreNotices,
    /// The first of the items that the restore waits for, or waited for.
    readiness: Vec<ItemRow<'a>>,
    ready: usize,
    is_yaml: bool,
    has_diffs: bool,
    /// Whether the rows have checkboxes.
    has_choices: bool,
    rows: &'a [ItemRow<'a>],
    pager: Pager,
    command: String,
}

/// Describes the changes that a preview or a restore made before it failed.
fn changes_before_failure(error: &Error, is_confirmed: bool) -> String {
    match error.writes() {
        Some(writes) if !writes.is_empty() => format!("{}, as listed below.", writes.summary()),
        // A crash loses the log of the writes.
        None if is_confirmed && error.code() == Code::Internal => {
            "The state of the target is unknown. Preview the restore again to see it.".to_owned()
        }
        _ => "Nothing was changed.".to_owned(),
    }
}

/// Describes the result of a restore that succeeded.
fn outcome(target: &TargetSummary, report: &TargetReport) -> String {
    let (size, compared) = (text::size(report.bytes_written), text::count(report.compared, "item"));
    let mut text =
        format!("Wrote {size}, then compared {compared} with the backup and found no differences.");
    for (verb, number, rest) in [
        ("Skipped", target.totals.skip, ""),
        ("Kept", target.kept_extras(), " that the backup lacks"),
    ] {
        if number > 0 {
            text += &format!(" {verb} {}{rest}.", text::count(number, "item"));
        }
    }
    text
}

/// Describes the data that the restored items lack, or will lack.
fn missing_data(target: &TargetSummary, is_confirmed: &bool) -> Option<String> {
    match is_confirmed {
        true => target.report.as_ref()?.missing_data.clone(),
        false => Some(format!(
            "Expected result: {}",
            target.validation.report.as_ref()?.missing_data.as_ref()?
        )),
    }
}

/// Explains the error for a backup of files, if the target takes other items.
fn wrong_target(error: &Error, target: &str) -> Option<Error> {
    let has_only_files = error.detail(NEAREST_ITEM) == Some(".");
    (has_only_files && target != "to").then(|| {
        Error::new(error.code(), "this backup has files, but no matching items for this target")
            .with_remedy("choose Change options, and then the target Directory")
    })
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let job = &*request.state.restores.get(&request.id)?;
    let run = job.run.get();
    let stage = run.unwrap_or(&job.preview);
    let summary = stage.summary.get();
    let activity = &stage.activity.snapshot();
    let targets = job.preview.summary.get().into_iter().flat_map(|preview| &preview.targets);
    let predicted_failures: u64 = targets.map(TargetSummary::predicted_failures).sum();
    let error = summary.and_then(|summary| summary.error.as_ref());
    let target = job.choices.form.get("target");
    let button = if run.is_some() { "Restore again" } else { "Change options" };
    let reader = PageUser { operation: Operation::Restore, button };
    let explained = error.map(|it| {
        wrong_target(it, target).unwrap_or_else(|| it.clone().without_choices().for_reader(&reader))
    });
    let failure = explained.as_ref().filter(|error| {
        error.code() != Code::NotReady && (run.is_some() || !selects_only_secrets(error))
    });
    let writes = failure.and_then(Error::writes);
    let title = match (run, summary) {
        (None, None) => "Preparing the preview",
        (None, Some(preview)) if !preview.choices.is_empty() => "Choose what to restore",
        (None, Some(_)) if failure.is_some() => "The preview failed",
        (None, Some(_)) => "Review the restore",
        (Some(_), None) if activity.readiness.is_empty() => "Restoring",
        (Some(_), None) => "Waiting for readiness",
        (Some(_), Some(_)) if writes.is_some_and(|it| it.written.len() + it.deleted.len() > 0) => {
            "Partly restored"
        }
        (Some(_), Some(_)) if failure.is_some() => "The restore failed",
        (Some(_), Some(_)) if error.is_some() => "Restored, but not ready",
        (Some(_), Some(_)) => "Restore complete",
    };
    let all_rows = match (run, summary) {
        (_, None) => Vec::new(),
        (None, Some(preview)) => plan_rows(preview, &job.choices.left_out),
        (Some(_), Some(result)) => result_rows(result, job.preview.summary.get()),
    };
    let (rows, pager) = request.paginate(&all_rows, ITEMS_PER_PAGE);
    let mut notices = summary.map(|summary| RestoreNotices::new(summary, activity, job.cluster()));
    if let (Some(notices), Some(result), Some(_)) = (&mut notices, summary, run) {
        let shown =
            |preview| RestoreNotices::new(preview, &job.preview.activity.snapshot(), job.cluster());
        notices.add_result(result, &job.preview.summary.get().map(shown).unwrap_or_default());
    }
    let awaited = activity.readiness.iter().take(ITEMS_PER_PAGE);
    let page = RestoreJobPage {
        request,
        job,
        title,
        is_confirmed: run.is_some(),
        summary,
        previewed: job.preview.summary.get().and_then(|preview| preview.targets.first()),
        predicted_failures,
        advice: summary.map(|it| text::sentences(&it.advice.render(&reader))).unwrap_or_default(),
        changes_before_failure: failure
            .map(|it| changes_before_failure(it, run.is_some()))
            .unwrap_or_default(),
        failure,
        activity,
        notices: notices.unwrap_or_default(),
        readiness: awaited.map(|item| readiness_row(item, summary.is_none())).collect(),
        ready: activity.readiness.iter().filter(|it| it.state == ReadinessState::Ready).count(),
        is_yaml: target == "yaml",
        has_diffs: rows.iter().any(|row| !row.diff.lines.is_empty()),
        has_choices: all_rows.iter().filter(|row| row.choice.is_some()).count() > 1
            || run.is_none() && !job.choices.left_out.is_empty(),
        rows,
        pager,
        command: shell::restore_command(&job.args, &job.key_args(&request.state.options)),
    };
    Reply::page(title, &page, summary.is_none().then_some(IN_PROGRESS))
}

/// Starts the restore or, if the checkboxes differ from the plan, previews the checked items.
pub(crate) async fn confirm(request: &PageRequest) -> Result<Reply> {
    let (jobs, form) = (&request.state.restores, &request.form);
    let job = jobs.get(&request.id)?;
    let (shown, checked) = (form.all("shown"), form.all("item"));
    let (mut choices, mut is_changed) = (job.choices.clone(), false);
    let rows = job.preview.summary.get().map(|preview| plan_rows(preview, &job.choices.left_out));
    for row in rows.unwrap_or_default() {
        let Some(choice) = row.choice else { continue };
        let index = choice.index.to_string();
        let is_checked = checked.contains(&index.as_str());
        if shown.contains(&index.as_str()) && is_checked != choice.is_checked {
            is_changed = true;
            match is_checked {
                true => choices.left_out.remove(row.path),
                false => choices.left_out.insert(row.path.to_owned(), choice.pattern.to_owned()),
            };
        }
    }
    if is_changed {
        return preview_again(request, choices);
    }
    jobs.confirm(request.state.clone(), job.clone(), form.get("confirm"))?;
    Ok(Reply::Redirect { url: job.url(), notice: String::new() })
}

/// Previews the restore again, with the option or the choice that a button of its page sets.
pub(crate) async fn change_options(request: &PageRequest) -> Result<Reply> {
    let job = request.state.restores.get(&request.id)?;
    if let Ok(index) = request.form.get("choice").parse::<usize>() {
        let summary = job.run.get().unwrap_or(&job.preview).summary.get();
        let choice = summary.and_then(|summary| summary.choices.get(index));
        let choice =
            choice.ok_or_else(|| Error::usage("the restore does not offer this choice"))?;
        let mut form = restore_form::with_choice(&job.choices.form, &choice.args);
        // The suggested directory is named after its backup.
        if let Some(parent) = job.choices.form.get("to").strip_suffix(job.backup().as_str()) {
            form = form.with("to", format!("{parent}{}", choice.point));
        }
        return restore::start_preview(request, &form).await;
    }
    let mut choices = job.choices.clone();
    for name in ["on-conflict", "include-secrets", "allow-data-loss", "reattach-volumes"] {
        if let Some(value) = request.form.text(name) {
            choices.form = choices.form.with(name, value);
        }
    }
    preview_again(request, choices)
}

fn preview_again(request: &PageRequest, choices: RestoreChoices) -> Result<Reply> {
    let url = request.state.restores.add(request.state.clone(), choices, Activity::default())?;
    Ok(Reply::Redirect { url, notice: String::new() })
}

pub(crate) async fn stop_waiting(request: &PageRequest) -> Result<Reply> {
    let job = request.state.restores.get(&request.id)?;
    let run = job.run.get().ok_or_else(|| Error::usage("the restore has not started"))?;
    run.activity.stop_waiting();
    Ok(Reply::Redirect { url: job.url(), notice: String::new() })
}
