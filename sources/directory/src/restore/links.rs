//! Resolves symbolic links within a backup, and finds links that would be restored without their
//! targets. This happens, for example, when a key is selected by the name of a link to it.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bundle::{Item, ItemKind, Manifest};

use super::plan::TreePlan;
use crate::safe_open::split;

/// Maximum number of links to follow. A longer chain is treated as a loop.
const LINKS_MAX: usize = 40;

/// A link that is restored without its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnresolvedLink {
    /// The link's path, relative to the restore target.
    pub(crate) path: Vec<u8>,
    /// The missing paths that it resolves through, relative to the restore target.
    pub(crate) needs: Vec<Vec<u8>>,
}

/// Returns the planned links that point to backup items missing from the plan.
pub(super) fn dangling_links(manifest: &Manifest, plan: &TreePlan) -> Vec<UnresolvedLink> {
    if plan.items.len() == manifest.items.len() {
        return Vec::new();
    }
    let chosen: HashSet<usize> = plan.items.iter().map(|planned| planned.index).collect();
    let items = manifest.items.iter().enumerate();
    let places: BTreeMap<(&str, &[u8]), usize> =
        items.map(|(place, item)| ((&*item.key.source, &item.key.path[..]), place)).collect();
    let links = plan.items.iter().filter(|p| manifest.items[p.index].kind == ItemKind::Symlink);
    let left = links.filter_map(|planned| {
        let link = &manifest.items[planned.index];
        let passed = resolve_path(split(&link.key.path).0, &link.link_target, |path| {
            places.get(&(&link.key.source, path)).map(|place| (*place, &manifest.items[*place]))
        })?;
        // With several sources, the path is prefixed with the source's directory.
        let above = planned.path.strip_suffix(&link.key.path[..]).unwrap_or_default();
        let last = passed.last().copied();
        // Intermediate directories are restored together with their contents.
        let is_needed = |place: &usize| {
            Some(*place) == last || manifest.items[*place].kind != ItemKind::Directory
        };
        let missing = passed.into_iter().filter(|place| !chosen.contains(place)).filter(is_needed);
        let needs: Vec<Vec<u8>> =
            missing.map(|place| [above, &manifest.items[place].key.path].concat()).collect();
        (!needs.is_empty()).then(|| UnresolvedLink { path: planned.path.clone(), needs })
    });
    left.collect()
}

/// Resolves a path that contains symbolic links to a backup item. Item paths themselves never pass
/// through links. The path may start with a source name.
pub fn resolve_item<'m>(path: &str, items: &'m [Item]) -> Option<&'m Item> {
    let path = path.trim_matches('/');
    let sources: BTreeSet<&str> = items.iter().map(|item| &*item.key.source).collect();
    sources.into_iter().find_map(|source| {
        let of_source = || items.iter().enumerate().filter(|(_, item)| item.key.source == source);
        let find = |path: &[u8]| of_source().find(|(_, item)| item.key.path == path);
        let within = path.strip_prefix(source).and_then(|rest| rest.strip_prefix('/'));
        let ways = [Some(path), within].into_iter().flatten();
        let mut ends = ways.filter_map(|way| resolve_path(b"", way.as_bytes(), find)?.pop());
        ends.next().map(|place| &items[place])
    })
}

/// Resolves `way` from the directory `from`, and returns the manifest indexes of all items visited,
/// including links. Returns `None` if the backup does not contain the target.
fn resolve_path<'m>(
    from: &[u8],
    way: &'m [u8],
    find: impl Fn(&[u8]) -> Option<(usize, &'m Item)>,
) -> Option<Vec<usize>> {
    let parts = |way: &'m [u8]| way.split(|byte| *byte == b'/').rev();
    let (mut at, mut left) = (from.to_vec(), Vec::from_iter(parts(way)));
    let (mut passed, mut links) = (Vec::new(), 1);
    if way.starts_with(b"/") {
        return None;
    }
    while let Some(part) = left.pop() {
        match part {
            b"" | b"." => continue,
            b".." if at.is_empty() => return None,
            b".." => at = split(&at).0.to_vec(),
            name if at.is_empty() => at = name.to_vec(),
            name => at = [&at[..], b"/", name].concat(),
        }
        if part == b".." {
            continue;
        }
        let (place, item) = find(&at)?;
        if item.kind == ItemKind::Symlink {
            links += 1;
            if links > LINKS_MAX || item.link_target.starts_with(b"/") {
                return None;
            }
            left.extend(parts(&item.link_target));
            at = split(&at).0.to_vec();
        }
        passed.push(place);
    }
    Some(passed)
}
