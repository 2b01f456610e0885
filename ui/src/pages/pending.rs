//! The changes that wait for a second admin or for their delay.

use askama::Template;
use client::fleet::pending::{PendingChangeView, PendingChangesView, reduces_retention};
use client::fleet::policies::RetentionScope;
use client::fleet::policies::views::VerdictsView;
use client::{Error, Result};

use crate::layout::Reply;
use crate::params::Pager;
use crate::request::PageRequest;
use crate::text;

/// Small, because each change that reduces retention is evaluated against all backups.
const CHANGES_PER_PAGE: usize = 10;

#[derive(Template)]
#[template(path = "pending.html")]
struct PendingPage<'a> {
    request: &'a PageRequest,
    view: &'a PendingChangesView,
    /// Each change, with its effect if it reduces retention.
    changes: Vec<(&'a PendingChangeView, Option<Result<VerdictsView>>)>,
    pager: Pager,
}

fn describe(change: &PendingChangeView) -> String {
    let cluster = change.cluster.as_deref().unwrap_or_default();
    match (change.what.as_str(), change.delay_ms) {
        ("delete-cluster", _) => format!("Delete cluster {cluster} and all its backups"),
        ("apply-policy", _) => "Apply policies that keep fewer backups".to_owned(),
        ("label-cluster", _) => {
            format!("Relabel cluster {cluster}, which then keeps fewer backups")
        }
        (_, Some(delay)) => format!("Shorten the delay to {}", text::duration(delay)),
        (other, None) => format!("{other} {cluster}"),
    }
}

pub(crate) async fn list(request: &PageRequest) -> Result<Reply> {
    let view = &request.client.pending_changes(false).await?;
    let (shown, pager) = request.paginate(&view.acts, CHANGES_PER_PAGE);
    let scope = RetentionScope { cluster: None, points: false };
    let changes = shown.iter().map(async |change| match reduces_retention(&change.what) {
        true => (change, Some(request.client.preview_change(change.act, &scope).await)),
        false => (change, None),
    });
    let changes = futures::future::join_all(changes).await;
    Reply::page("Pending changes", &PendingPage { request, view, changes, pager }, None)
}

pub(crate) async fn decide(request: &PageRequest) -> Result<Reply> {
    let approve = match request.form.get("decision") {
        "approve" => true,
        "cancel" => false,
        _ => return Err(Error::usage("decision: expected approve or cancel")),
    };
    let decision = request.client.decide_change(request.number()?, approve).await?;
    let notice = match &decision.due {
        Some(due) => {
            format!("Approved change {}. It takes effect at {}.", decision.act, request.local(due))
        }
        None => format!("Canceled change {}.", decision.act),
    };
    Ok(Reply::Redirect { url: "/pending".to_owned(), notice })
}
