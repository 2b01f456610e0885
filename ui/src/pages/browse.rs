//! The contents of one backup: a tree, with a folder, an item or search results beside it.

use askama::Template;
use backup::diff::long_lines::collapse;
use backup::store::BackupSelector;
use client::backup::{
    BackupBrowser, BackupRef, BackupView, ItemId, ItemText, TreeEntry, TrustView,
};
use client::{Error, Observer, Result};
use proto_types::Code;

use super::history;
use crate::code_view::{CodeLine, highlight};
use crate::layout::Reply;
use crate::params::{Pager, Params};
use crate::request::PageRequest;
use crate::{restore_form, text};

const ROWS_PER_PAGE: usize = 100;
const LINES_PER_PAGE: usize = 1000;
/// Longer lines, such as base64 data, are collapsed.
const LINE_BYTES_MAX: usize = 1000;
/// Maximum number of a folder's children in the tree. The folder's own page lists all of them.
const TREE_CHILDREN_MAX: usize = 40;
/// Limits recursion. Deeper folders are reached through their parent's page.
const TREE_DEPTH_MAX: usize = 32;

#[derive(Template)]
#[template(path = "browse.html")]
struct BrowsePage<'a> {
    request: &'a PageRequest,
    backup: &'a BackupView,
    /// An error if the user has no key for the backup.
    contents: Result<Contents>,
}

#[derive(Default)]
struct Contents {
    trust: Option<TrustView>,
    tree: Vec<TreeRow>,
    /// The name and URL of each folder above the current position.
    parents: Vec<(String, String)>,
    heading: String,
    /// The children of the folder, or the search results.
    rows: Vec<EntryLink>,
    item: Option<ItemPane>,
    pager: Pager,
    restore_url: Option<String>,
    restore_all_url: String,
}

struct ItemPane {
    content: ItemText,
    lines: Vec<CodeLine>,
    /// The URL that shows the long lines in full, if any is collapsed.
    full_url: Option<String>,
    history_url: String,
}

/// The tree as a flat sequence, because templates are not recursive.
enum TreeRow {
    /// Opens a list element, and tells whether it is the current position.
    Start(EntryLink, bool),
    End,
    StartChildren,
    EndChildren,
}

struct EntryLink {
    name: String,
    url: String,
    icon: &'static str,
    /// The size of an item, or the number of items in a folder.
    detail: String,
}

/// A direct child of a folder.
enum Child<'a> {
    /// A folder's path, and all entries below it.
    Folder(&'a [String], &'a [TreeEntry]),
    Item(&'a TreeEntry),
}

impl Child<'_> {
    fn link(&self, page: &str) -> EntryLink {
        match self {
            Self::Folder(path, entries) => EntryLink {
                name: path
                    .last()
                    .filter(|name| !name.is_empty())
                    .map_or("/", |name| name)
                    .to_owned(),
                url: folder_url(page, path),
                icon: "folder",
                detail: text::count(entries.len(), "item"),
            },
            Self::Item(entry) => EntryLink {
                name: entry.name.clone(),
                url: Params::default().with("item", &entry.id).url(page),
                icon: if entry.is_key { "lock" } else { "file" },
                detail: entry
                    .size
                    .map_or(entry.kind.to_owned(), |size| text::size(size).to_string()),
            },
        }
    }
}

fn folder_url(page: &str, folder: &[String]) -> String {
    Params::default().with("folder", folder.join("/")).url(page)
}

/// Returns the subfolders and then the items of a folder.
fn children<'a>(all: &'a [TreeEntry], folder: &[String]) -> Vec<Child<'a>> {
    let rest = &all[all.partition_point(|entry| entry.folders[..] < *folder)..];
    let below = &rest[..rest.partition_point(|entry| entry.folders.starts_with(folder))];
    let depth = folder.len();
    let (items, nested) =
        below.split_at(below.partition_point(|entry| entry.folders.len() == depth));
    let folders = nested.chunk_by(|a, b| a.folders[depth] == b.folders[depth]);
    let folders = folders.map(|entries| Child::Folder(&entries[0].folders[..=depth], entries));
    folders.chain(items.iter().map(Child::Item)).collect()
}

/// The current position in a backup.
struct Position<'a> {
    page: &'a str,
    entries: &'a [TreeEntry],
    folder: &'a [String],
    item: Option<&'a ItemId>,
}

impl Position<'_> {
    /// Adds the children of the current folder's ancestor at `depth`, and expands the next ancestor.
    fn add_tree(&self, depth: usize, rows: &mut Vec<TreeRow>) {
        let mut omitted = 0;
        rows.push(TreeRow::StartChildren);
        for (index, child) in children(self.entries, &self.folder[..depth]).iter().enumerate() {
            let (is_open, is_current) = match child {
                Child::Folder(path, _) => {
                    (self.folder.starts_with(path), self.item.is_none() && self.folder == *path)
                }
                Child::Item(entry) => (false, self.item == Some(&entry.id)),
            };
            if index >= TREE_CHILDREN_MAX && !is_open && !is_current {
                omitted += 1;
                continue;
            }
            rows.push(TreeRow::Start(child.link(self.page), is_current));
            if is_open && depth < TREE_DEPTH_MAX {
                self.add_tree(depth + 1, rows);
            }
            rows.push(TreeRow::End);
        }
        if omitted > 0 {
            let (name, url) =
                (format!("{omitted} more"), folder_url(self.page, &self.folder[..depth]));
            let link = EntryLink { name, url, icon: "more", detail: String::new() };
            rows.extend([TreeRow::Start(link, false), TreeRow::End]);
        }
        rows.push(TreeRow::EndChildren);
    }
}

pub(crate) async fn show(request: &PageRequest) -> Result<Reply> {
    let BackupRef { cluster, sequence } = BackupRef::parse(&request.id).map_err(Error::usage)?;
    // Ask the coordinators even if the backup is already decrypted: the user may have been revoked.
    let selector = sequence.map_or(BackupSelector::Newest, BackupSelector::Sequence);
    let backup = &request.client.get_backup(&cluster, selector).await?;
    let contents = match request.browse(&request.id).await {
        Ok(browser) if sequence.is_none() => {
            let url = request.query.url(&format!("/backups/{}", browser.id()));
            return Ok(Reply::Redirect { url, notice: String::new() });
        }
        Ok(browser) => Ok(contents(request, &browser, &cluster).await?),
        Err(error) if error.code() == Code::WrongKey => Err(error),
        Err(error) => return Err(error),
    };
    Reply::page(&backup.point, &BrowsePage { request, backup, contents }, None)
}

async fn contents(
    request: &PageRequest,
    browser: &BackupBrowser,
    cluster: &str,
) -> Result<Contents> {
    let (query, page, entries) = (&request.query, &request.path, browser.entries());
    let entry = query.text("item").map(|id| browser.entry(&ItemId::parse(id))).transpose()?;
    let folder: Vec<String> = match (&entry, query.get("folder")) {
        (Some(entry), _) => entry.folders.clone(),
        (None, "") if let [Child::Folder(only_source, _)] = &children(entries, &[])[..] => {
            only_source.to_vec()
        }
        (None, "") => Vec::new(),
        (None, path) => path.split('/').map(str::to_owned).collect(),
    };
    let restore_url = |args: Vec<String>| restore_form::url(&request.id, &args);
    let mut contents = Contents {
        parents: folder
            .iter()
            .enumerate()
            .map(|(at, name)| (name.clone(), folder_url(page, &folder[..=at])))
            .collect(),
        restore_all_url: restore_url(browser.folder_restore_args(&[]).unwrap_or_default()),
        trust: Some(browser.trust()),
        ..Contents::default()
    };
    Position { page, entries, folder: &folder, item: entry.as_ref().map(|it| &it.id) }
        .add_tree(0, &mut contents.tree);

    if let Some(TreeEntry { id, name, .. }) = entry {
        let content = browser.read(&id, request.is_post).await?;
        let lines: Vec<&str> = content.text.lines().collect();
        let (lines, pager) = request.paginate(&lines, LINES_PER_PAGE);
        let is_long = |line: &str| line.len() > LINE_BYTES_MAX && !query.has("full");
        let full_url = lines.iter().any(|line| is_long(line));
        let full_url = full_url.then(|| query.clone().with("full", 1).url(page));
        let shown = |line: &&str| if is_long(line) { collapse(line) } else { (*line).to_owned() };
        let lines: Vec<String> = lines.iter().map(shown).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let lines = highlight(&lines, pager.first, &content.extension);
        let history_url = history::url(cluster, &id);
        let item = Some(ItemPane { content, lines, full_url, history_url });
        let restore_url = Some(restore_url(browser.item_restore_args(&id)?));
        return Ok(Contents { heading: name, item, pager, restore_url, ..contents });
    }
    if let Some(search_text) = query.text("q") {
        let found = browser.search(search_text, query.has("contents")).await?;
        if found.unsearched > 0 {
            let items = text::count(found.unsearched, "large or unreadable item");
            request.activity.warn(&format!("the search skipped the contents of {items}"));
        }
        let (shown, pager) = request.paginate(&found.entries, ROWS_PER_PAGE);
        let rows = shown.iter().map(|entry| EntryLink {
            name: format!("{}/{}", entry.folders.join("/"), entry.name),
            ..Child::Item(entry).link(page)
        });
        let heading = format!("{} for “{search_text}”", text::count(found.entries.len(), "result"));
        return Ok(Contents {
            heading,
            rows: rows.collect(),
            pager,
            parents: Vec::new(),
            ..contents
        });
    }
    let children = children(entries, &folder);
    let (shown, pager) = request.paginate(&children, ROWS_PER_PAGE);
    Ok(Contents {
        heading: contents.parents.pop().map_or("Sources".to_owned(), |(name, _)| name),
        rows: shown.iter().map(|child| child.link(page)).collect(),
        pager,
        restore_url: browser
            .folder_restore_args(&folder)
            .filter(|_| !folder.is_empty())
            .map(restore_url),
        ..contents
    })
}
