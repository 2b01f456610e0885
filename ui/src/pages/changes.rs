//! The feed of changes across the fleet.

use askama::Template;
use client::backup::{
    ChangeView, ChangesRequest, ChangesView, ClusterChangesView, DiffOptions, GroupView,
    ItemFilter, ItemId, NameFilter, NamespaceDeletionView, item_title,
};
use client::datetime::TimeArgumentUsage;
use client::{Error, Result};
use proto_types::BackupId;

use super::history;
use crate::activity::ActivitySnapshot;
use crate::fleet_search::SearchSnapshot;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::Pager;
use crate::request::PageRequest;
use crate::{restore_form, text};

const CHANGES_PER_PAGE: usize = 50;
pub(super) const CLUSTERS_NAMED_MAX: usize = 20;
/// Maximum number of deleted namespaces above the other changes.
const DELETIONS_MAX: usize = 20;

#[derive(Template)]
#[template(path = "changes.html")]
struct ChangesPage<'a> {
    request: &'a PageRequest,
    since: &'a str,
    view: Option<&'a ChangesView>,
    is_complete: bool,
    activity: ActivitySnapshot,
    /// Empty except on the first page.
    deletions: &'a [NamespaceDeletionView],
    groups: Vec<&'a [(&'a GroupView, &'a ChangeView)]>,
    /// The clusters with an error or a note, errors first.
    caveats: Vec<&'a ClusterChangesView>,
    pager: Pager,
}

fn history_url(group: &GroupView, change: &ChangeView) -> String {
    let path = if change.path == "." { "" } else { &change.path };
    let cluster = BackupId::cluster_of(&change.point);
    let id = ItemId::new(&group.source, path.as_bytes());
    format!("{}&new={}", history::url(cluster, &id), change.point)
}

fn title(change: &ChangeView) -> String {
    change.helm_summary.clone().unwrap_or_else(|| item_title(change.kind, &change.path))
}

pub(super) fn name_filter(request: &PageRequest) -> NameFilter {
    let query = &request.query;
    let (pattern, kinds) = (query.get("q").to_owned(), query.list("kind"));
    NameFilter { pattern, kinds, only_deleted: query.has("deleted") }
}

pub(super) fn item_filter(request: &PageRequest) -> ItemFilter {
    ItemFilter { namespace: request.query.list("namespace"), source: None }
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    request.keys()?;
    let since = request.query.text("since").unwrap_or("24h");
    let start = request.parse_time("Since", since, TimeArgumentUsage::Since)?;
    let parse_end =
        |text| request.parse_time("Until", text, TimeArgumentUsage::Until(Some(&start)));
    let until = request.query.text("until").map(parse_end).transpose()?.map(|end| end.time);
    if until.is_some_and(|until| until < start.time) {
        return Err(Error::usage("Until is before Since").with_remedy("enter an earlier Since"));
    }
    let search = ChangesRequest {
        clusters: request.query.list("cluster"),
        selector: request.selector()?,
        since: start.time,
        until,
        items: item_filter(request),
        all: false,
        lines: DiffOptions::default(),
    };
    let SearchSnapshot { view, is_complete, activity } =
        request.state.feeds.snapshot(request, (search, name_filter(request))).await?;
    let view = view.as_deref();
    let groups = view.iter().flat_map(|view| &view.groups);
    let changes: Vec<_> =
        groups.flat_map(|group| group.changes.iter().map(move |it| (group, it))).collect();
    let (changes, pager) = request.paginate(&changes, CHANGES_PER_PAGE);
    let groups = changes.chunk_by(|a, b| std::ptr::eq(a.0, b.0)).collect();
    let mut caveats: Vec<_> = view.iter().flat_map(|view| &view.clusters).collect();
    caveats.retain(|it| {
        it.error.is_some()
            || !it.notes.is_empty()
            || !it.unread.is_empty()
            || !it.late_sources.is_empty()
            || it.origin == Some("unproven")
    });
    caveats.sort_by_key(|it| it.error.is_none());
    let first_page = view.filter(|_| pager.previous.is_none());
    let deletions = first_page.map_or(&[][..], |view| &view.deleted_namespaces[..]);
    let page = ChangesPage {
        request,
        since,
        view,
        is_complete,
        activity,
        deletions,
        groups,
        caveats,
        pager,
    };
    Reply::page("Changes", &page, (!is_complete).then_some(IN_PROGRESS))
}
