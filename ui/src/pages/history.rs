//! The versions of one item, and a diff of any two.

use askama::Template;
use backup::diff::RenderedChange;
use client::backup::{BackupBrowser, ItemDiff, ItemId, ItemVersionView, TrustView, gaps_note};
use client::{Error, Observer, Result};

use crate::layout::Reply;
use crate::params::{Pager, Params};
use crate::request::PageRequest;
use crate::{restore_form, text};

const VERSIONS_PER_PAGE: usize = 25;

#[derive(Template)]
#[template(path = "history.html")]
struct HistoryPage<'a> {
    request: &'a PageRequest,
    id: &'a ItemId,
    title: &'a str,
    /// Newest first.
    versions: &'a [ItemVersionView],
    shown: &'a [ItemVersionView],
    pager: Pager,
    /// Number of backups that were searched.
    backups: usize,
    /// `None` if there is only one version.
    comparison: Option<Comparison<'a>>,
}

struct Comparison<'a> {
    old: &'a str,
    new: &'a str,
    diff: RenderedChange,
    trust: TrustView,
    has_secrets: bool,
    is_collapsed: bool,
}

/// Returns the URL of an item's history.
pub(super) fn url(cluster: &str, id: &ItemId) -> String {
    Params::default().with("item", id).url(&format!("/clusters/{cluster}/history"))
}

/// Returns the URL that shows an item in a backup.
pub(super) fn item_url(backup: &str, id: &ItemId) -> String {
    Params::default().with("item", id).url(&format!("/backups/{backup}"))
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let id = request.query.text("item").ok_or_else(|| {
        Error::usage("no item is selected").with_remedy("browse a backup, and open an item")
    })?;
    let id = &ItemId::parse(id);
    let history = request.client.item_history(&request.id, id, request.keys()?).await?;
    for unread in &history.unread {
        request.activity.warn(&format!("cannot read {}: {}", unread.point, unread.reason));
    }
    if history.gaps > 0 {
        request.activity.note(&gaps_note(history.gaps));
    }
    let versions = &history.items[0].states[..];
    let title = &if id.name() == history.items[0].path {
        history.items[0].title.clone()
    } else {
        id.name()
    };
    // By default, compare a version with the one before it. The oldest has none.
    let index = versions.iter().position(|it| it.first_point == request.query.get("new"));
    let index = index.unwrap_or(0).min(versions.len().saturating_sub(2));
    let new = request.query.text("new").filter(|_| request.query.has("old"));
    let (new, previous) = (new.unwrap_or(&versions[index].first_point), versions.get(index + 1));
    let comparison = match request.query.text("old").or(previous.map(|it| &*it.first_point)) {
        Some(old) => {
            let backups = futures::join!(request.browse(old), request.browse(new));
            let backups = [backups.0?, backups.1?];
            let ItemDiff { rendered, has_secrets } =
                BackupBrowser::diff_pair([&*backups[0], &*backups[1]], id, request.is_post).await?;
            let diff = rendered.clone().finished(request.query.has("full"));
            let is_collapsed = diff.lines != rendered.lines;
            Some(Comparison {
                old,
                new,
                diff,
                trust: backups[1].trust(),
                has_secrets,
                is_collapsed,
            })
        }
        None => None,
    };
    let (shown, pager) = request.paginate(versions, VERSIONS_PER_PAGE);
    let page = HistoryPage {
        request,
        id,
        title,
        versions,
        shown,
        pager,
        backups: history.points,
        comparison,
    };
    Reply::page(&format!("History in {}", request.id), &page, None)
}
