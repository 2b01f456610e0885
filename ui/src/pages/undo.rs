//! The plan, the confirmation, the progress and the result of the undo of a restore.

use askama::Template;
use backup::restore::{FailureReason, Operation};
use client::restore::{ConflictPolicy, UndoAction, UndoSummary};
use client::{Error, Result};
use proto_types::Code;

use crate::activity::ActivitySnapshot;
use crate::advice::PageUser;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::restore_jobs::RestoreJob;
use crate::restore_rows::{ItemRow, undo_rows};
use crate::text;

const ITEMS_PER_PAGE: usize = 50;

#[derive(Template)]
#[template(path = "undo.html")]
struct UndoPage<'a> {
    request: &'a PageRequest,
    job: &'a RestoreJob,
    preview_id: &'a str,
    title: &'a str,
    is_confirmed: bool,
    /// The result of the current stage, or `None` while it runs.
    summary: Option<&'a UndoSummary>,
    /// The label and the number of items of each planned action.
    totals: Vec<(&'static str, usize)>,
    conflicts: usize,
    error: Option<Error>,
    /// What to do about the items that are kept.
    advice: String,
    /// Whether overwriting does not resolve every conflict.
    has_data_loss: bool,
    activity: ActivitySnapshot,
    rows: &'a [ItemRow<'a>],
    pager: Pager,
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let job = &*request.state.restores.get(&request.id)?;
    let undo = job.last_undo().ok_or_else(|| {
        Error::new(Code::NothingMatches, "the undo of this restore has not been previewed")
            .with_remedy("open the restore, and choose Undo")
    })?;
    let (stage, is_confirmed) = (undo.stage(), undo.run.get().is_some());
    let summary = stage.summary.get();
    let title = match (is_confirmed, summary.map(|summary| summary.error.is_none())) {
        (false, None) => "Preparing the preview",
        (false, Some(true)) => "Review the undo",
        (false, Some(false)) => "The preview failed",
        (true, None) => "Undoing the restore",
        (true, Some(true)) => "Undo complete",
        (true, Some(false)) => "The undo failed",
    };
    let count = |action| summary.filter(|_| !is_confirmed).map_or(0, |it| it.count(action));
    let mut totals = vec![
        ("Revert", count(UndoAction::Revert)),
        ("Delete", count(UndoAction::Delete)),
        ("Keep", count(UndoAction::Keep)),
        ("Already as before", count(UndoAction::Unchanged)),
        ("Conflicts", count(UndoAction::Conflict)),
    ];
    totals.retain(|(_, number)| *number > 0);
    let rows = summary.map(undo_rows).unwrap_or_default();
    let (rows, pager) = request.paginate(&rows, ITEMS_PER_PAGE);
    let reader = PageUser { operation: Operation::Undo, button: "Preview again" };
    let page = UndoPage {
        error: summary.and_then(|it| it.error.clone()).map(|it| it.for_reader(&reader)),
        advice: summary
            .map(|it| crate::text::sentences(&it.advice.render(&reader)))
            .unwrap_or_default(),
        request,
        job,
        preview_id: &undo.id,
        title,
        is_confirmed,
        summary,
        totals,
        conflicts: count(UndoAction::Conflict),
        has_data_loss: summary
            .iter()
            .flat_map(|it| &it.targets)
            .flat_map(|it| &it.plan)
            .any(|it| it.data_loss),
        activity: stage.activity.snapshot(),
        rows,
        pager,
    };
    Reply::page(title, &page, summary.is_none().then_some(IN_PROGRESS))
}

pub(crate) async fn preview(request: &PageRequest) -> Result<Reply> {
    let on_conflict = match request.form.get("on-conflict") {
        "" => ConflictPolicy::Fail,
        "skip" => ConflictPolicy::Skip,
        "overwrite" => ConflictPolicy::Overwrite,
        other => return Err(Error::usage(format!("{other:?} is not a conflict policy"))),
    };
    request.state.restores.get(&request.id)?.preview_undo(request.state.clone(), on_conflict)?;
    Ok(Reply::Redirect { url: request.path.clone(), notice: String::new() })
}

pub(crate) async fn confirm(request: &PageRequest) -> Result<Reply> {
    let (jobs, form) = (&request.state.restores, &request.form);
    let job = jobs.get(&request.id)?;
    jobs.confirm_undo(request.state.clone(), &job, form.get("preview"), form.get("confirm"))?;
    Ok(Reply::Redirect { url: format!("{}/undo", job.url()), notice: String::new() })
}
