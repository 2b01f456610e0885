//! The search of item names or contents in all clusters and kept backups.

use std::collections::BTreeSet;

use askama::Template;
use client::Result;
use client::backup::{
    ClusterSearchView, ContentQuery, FindRequest, FindView, FoundItem, item_title,
};

use super::changes::{CLUSTERS_NAMED_MAX, item_filter, name_filter};
use super::history;
use crate::activity::{Activity, ActivitySnapshot};
use crate::fleet_search::SearchSnapshot;
use crate::layout::{IN_PROGRESS, Reply};
use crate::params::{Pager, Params};
use crate::request::PageRequest;
use crate::{restore_form, text};

const ITEMS_PER_PAGE: usize = 50;
const ITEMS_MAX: usize = 1000;
const RESTORE_BUTTONS_MAX: usize = 3;
/// Maximum number of periods shown for one item. Its history has the others.
const PERIODS_MAX: usize = 3;

#[derive(Template)]
#[template(path = "search.html")]
struct SearchPage<'a> {
    request: &'a PageRequest,
    in_contents: bool,
    view: Option<&'a FindView>,
    is_complete: bool,
    activity: ActivitySnapshot,
    items: &'a [FoundItem],
    /// For the clusters in a list of deleted items, the form that lists their recent deletions.
    bulk_restores: Vec<(&'a str, String)>,
    /// Number of backups searched so far.
    backups: usize,
    /// The clusters with an error or a note, errors first.
    caveats: Vec<&'a ClusterSearchView>,
    pager: Pager,
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    request.keys()?;
    let in_contents = request.query.get("in") == "contents";
    let mut search = FindRequest {
        names: name_filter(request),
        items: item_filter(request),
        clusters: request.query.list("cluster"),
        selector: request.selector()?,
        limit: Some(ITEMS_MAX),
        key_args: Vec::new(),
    };
    let text = in_contents.then(|| std::mem::take(&mut search.names.pattern));
    let has_query = match &text {
        Some(text) => !text.trim().is_empty(),
        None => ["q", "kind", "namespace", "deleted"].iter().any(|it| request.query.has(it)),
    };
    let search = (search, text.map(|text| ContentQuery::public(text.trim())));
    let SearchSnapshot { view, is_complete, activity } = if has_query {
        request.state.searches.snapshot(request, search).await?
    } else {
        SearchSnapshot { view: None, is_complete: true, activity: Activity::default().snapshot() }
    };
    let view = view.as_deref();
    let (items, pager) = request.paginate(view.map_or(&[][..], |it| &it.items[..]), ITEMS_PER_PAGE);
    let mut caveats: Vec<_> = view.iter().flat_map(|view| &view.clusters).collect();
    let backups = caveats.iter().map(|it| it.points).sum();
    caveats.retain(|it| {
        it.error.is_some()
            || !it.notes.is_empty()
            || !it.unread.is_empty()
            || it.origin == Some("unproven")
    });
    caveats.sort_by_key(|it| (it.error.is_none(), it.unread.is_empty(), it.notes.is_empty()));
    let listed =
        items.iter().filter(|_| request.query.has("deleted")).map(|it| it.cluster.as_str());
    let form = |cluster: &str| {
        let filters = ["namespace", "kind"].into_iter();
        let form =
            filters.fold(Params::default(), |form, name| form.with(name, request.query.get(name)));
        form.with("cluster", cluster).with("deleted", "on").url("/restores")
    };
    let clusters = BTreeSet::from_iter(listed).into_iter().take(RESTORE_BUTTONS_MAX);
    let page = SearchPage {
        bulk_restores: clusters.map(|it| (it, form(it))).collect(),
        request,
        in_contents,
        view,
        is_complete,
        activity,
        items,
        backups,
        caveats,
        pager,
    };
    Reply::page("Search", &page, (!is_complete).then_some(IN_PROGRESS))
}
