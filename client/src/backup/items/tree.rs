//! Arranges the items of a backup in folders: Kubernetes objects by namespace and kind, and all
//! other items by path. Performs no I/O.

use backup::history::item_comparison::is_key;
use backup::inspect::ItemListing;
use backup::store::BackupInfo;
use bundle::{Item, ItemKind};

use super::targets::{object_name, origin_flags, pattern, target_args};
use crate::backup::ItemId;

/// The folder of objects without a namespace. It is not a valid namespace name.
const CLUSTER_SCOPED: &str = "(cluster-scoped)";

/// An item and its position in the tree.
#[derive(Debug)]
pub struct TreeEntry {
    pub id: ItemId,
    /// The folders that contain the item, starting with its source.
    pub folders: Vec<String>,
    pub name: String,
    /// `file`, `object` or another kind that `backup show` lists.
    pub kind: &'static str,
    /// `None` for items without content of their own.
    pub size: Option<u64>,
    /// Whether the item is stored as a key.
    pub is_key: bool,
}

impl TreeEntry {
    pub(crate) fn of(item: &Item) -> Self {
        let mut folders = vec![item.key.source.clone()];
        if let Some(object) = object_name(item) {
            let namespace = object.namespace.unwrap_or_else(|| CLUSTER_SCOPED.to_owned());
            let (kind, group) = (object.kind.kind, object.kind.group);
            // Only built-in groups have no dot, and their kinds need no qualifier.
            let kind = if group.contains('.') { format!("{kind}.{group}") } else { kind };
            folders.extend([namespace, kind, object.name]);
        } else {
            let path = String::from_utf8_lossy(&item.key.path);
            folders.extend(path.trim_end_matches('/').split('/').map(str::to_owned));
        }
        Self {
            id: ItemId::new(&item.key.source, &item.key.path),
            name: folders.pop().unwrap_or_default(),
            folders,
            kind: ItemListing::of(item).kind,
            size: item.kind.is_bytes().then_some(item.size),
            is_key: is_key(item),
        }
    }
}

/// Returns the entries sorted by folder and name. A directory or mount is an entry only if it is empty.
pub(crate) fn entries(items: &[Item]) -> Vec<TreeEntry> {
    let is_folder = |item: &Item| {
        let can_be = item.kind == ItemKind::Directory || item.key.path.ends_with(b"/");
        item.key.path.is_empty() || can_be && has_children(items, item)
    };
    let mut entries: Vec<_> = items.iter().filter(|it| !is_folder(it)).map(TreeEntry::of).collect();
    entries.sort_by(|a, b| (&a.folders, &a.name).cmp(&(&b.folders, &b.name)));
    entries
}

/// Returns whether the sorted `items` include one below the path of `parent`.
pub(crate) fn has_children(items: &[Item], parent: &Item) -> bool {
    let mut folder = parent.key.clone();
    if !folder.path.ends_with(b"/") {
        folder.path.push(b'/');
    }
    let next = items.get(items.partition_point(|item| item.key <= folder));
    next.is_some_and(|it| it.key.source == folder.source && it.key.path.starts_with(&folder.path))
}

/// Returns the `restore` arguments for the folder at `depth` that contains `items`, or `None` if no
/// arguments select exactly that folder. A source has depth 1.
pub(crate) fn folder_args(items: &[&Item], depth: usize, info: &BackupInfo) -> Option<Vec<String>> {
    let native = items.iter().find(|item| origin_flags(item, false).is_some());
    let item = *native.or(items.first())?;
    let mut args = target_args(item, info, false);
    let (flag, value) = match (depth, object_name(item)) {
        (0, _) if info.proofs.len() > 1 => return Some(Vec::new()),
        (1, _) if native.is_none() => ("--source", item.key.source.clone()),
        (0 | 1, _) => return Some(args),
        (2, Some(object)) => ("--namespace", object.namespace?),
        // `--include` would count as naming each object, which overrides the restore's safeguards.
        (_, Some(object)) => {
            args.extend(
                object.namespace.into_iter().flat_map(|name| ["--namespace".to_owned(), name]),
            );
            let group = if object.kind.group.is_empty() { "core" } else { &object.kind.group };
            ("--kind", format!("{}.{group}", object.kind.kind))
        }
        _ => {
            // Remove the item's name and the deeper folders from its own pattern.
            let levels = TreeEntry::of(item).folders.len() - depth + 1;
            let own = pattern(item, info);
            (
                "--include",
                format!("{}/**", own.trim_end_matches('/').rsplitn(levels + 1, '/').last()?),
            )
        }
    };
    args.extend([flag.to_owned(), value]);
    Some(args)
}
