//! Plans a directory restore before anything is changed (invariant P1). Maps backup items and the
//! observed state of the target to actions and reasons, without I/O.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bundle::{ItemKind, Manifest};

use super::DirectoryError;
use crate::beneath::split;
use crate::patterns::{Patterns, Selection};
use crate::restore::{Action, Planned, Policy, RestoreError, Totals, path_among};

/// The reason for an item's planned action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Absent,
    Equal,
    /// The content or link target differs.
    ContentDiffers,
    /// The mode, owner, timestamp, hard links or extended attributes differ.
    AttributesDiffer,
    /// The existing entry has a different file type.
    OtherKind,
    /// A non-empty directory exists at the item's path. It is never removed.
    DirectoryInTheWay,
    /// The item's parent is not a directory and will not be replaced.
    ParentInTheWay,
    /// Permission to read the existing entry is denied, so it cannot be compared.
    Unreadable,
}

impl Reason {
    /// Returns the machine-readable name.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Equal => "equal",
            Self::ContentDiffers => "content-differs",
            Self::AttributesDiffer => "attributes-differ",
            Self::OtherKind => "other-kind",
            Self::DirectoryInTheWay => "directory-in-the-way",
            Self::ParentInTheWay => "parent-in-the-way",
            Self::Unreadable => "unreadable",
        }
    }

    /// Returns the human-readable description.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Absent => "does not exist",
            Self::Equal => "matches the backup",
            Self::ContentDiffers => "content differs",
            Self::AttributesDiffer => "attributes differ",
            Self::OtherKind => "file type differs",
            Self::DirectoryInTheWay => "a non-empty directory exists at this path",
            Self::ParentInTheWay => "its parent is not a directory",
            Self::Unreadable => "no read permission, so it cannot be compared or saved",
        }
    }
}

/// The state of the existing entry at an item's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observed {
    Absent,
    /// The entry matches, as far as this process's privileges allow it to compare.
    Same,
    /// The file type matches, but the content or link target differs.
    Content,
    /// The content matches, but the mode, owner, hard link or extended attributes differ.
    Attributes,
    /// A directory whose timestamps differ, as they do after any entry is created in it.
    Times,
    /// The entry matches, except that a coarse file system has rounded its modification time.
    RoundedTime,
    /// This user cannot read the entry, so it cannot be compared.
    Unreadable,
    /// The target root is empty, owned by this user and has different attributes. It was presumably
    /// created for the restore.
    EmptyTarget,
    /// The file type differs.
    Other,
    /// A non-empty directory exists where the item is not a directory.
    FullDirectory,
    /// A FIFO, socket or device, which cannot be saved in a safety file.
    Special,
}

/// A backup item with its planned action.
#[derive(Debug, Clone)]
pub(crate) struct PlannedItem {
    /// Path relative to the target directory, as arbitrary bytes.
    pub(crate) path: Vec<u8>,
    pub(crate) kind: &'static str,
    pub(crate) action: Action,
    pub(crate) reason: Reason,
    /// Descriptions of the attribute changes, if only attributes differ.
    pub(crate) changes: Vec<String>,
    /// Content size in bytes.
    pub(crate) bytes: u64,
    /// Whether the item is included only as an ancestor of a selected item.
    pub(crate) parent_only: bool,
    /// Whether the existing entry is protected from every conflict policy.
    pub(crate) is_fixed: bool,
    /// Index in the manifest.
    pub(crate) index: usize,
}

impl PlannedItem {
    /// Returns the target-independent view of this item.
    pub(crate) fn planned(&self) -> Planned<'_> {
        Planned {
            path: &self.path,
            kind: self.kind,
            action: self.action,
            reason: self.reason.as_str(),
            cause: Some(self.reason.word()),
            changes: &self.changes,
            bytes: self.bytes,
            is_written: writes_content(self),
            is_companion: self.parent_only,
            is_fixed: self.is_fixed,
            left_out: None,
            wave: 0,
        }
    }
}

/// The plan of a directory restore.
#[derive(Debug)]
pub(crate) struct TreePlan {
    /// Sorted by path.
    pub(crate) items: Vec<PlannedItem>,
    pub(crate) totals: Totals,
}

impl TreePlan {
    pub(crate) fn new(items: Vec<PlannedItem>) -> Self {
        let totals = Totals::of(items.iter().map(PlannedItem::planned));
        Self { items, totals }
    }
}

/// Returns whether the item's content is written, as opposed to its attributes only.
pub(crate) fn writes_content(item: &PlannedItem) -> bool {
    match item.action {
        Action::Create => true,
        Action::Overwrite => item.reason != Reason::AttributesDiffer,
        Action::Adjust | Action::Unchanged | Action::Skip | Action::Conflict | Action::Refused => {
            false
        }
    }
}

/// A selected item with its path relative to the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chosen {
    pub(crate) index: usize,
    pub(crate) path: Vec<u8>,
    pub(crate) parent_only: bool,
}

/// Selects items and their ancestor directories, limited to the manifest indexes in `places` if
/// given. Rejects a manifest that could write outside the target.
pub(crate) fn choose(
    manifest: &Manifest,
    selection: &Selection,
    places: Option<&HashSet<usize>>,
) -> Result<Vec<Chosen>, RestoreError> {
    let several = manifest.proofs.len() > 1;
    let mut kinds: BTreeMap<Vec<u8>, (usize, ItemKind)> = BTreeMap::new();
    // A record only describes data that is stored in another item.
    let items = manifest.items.iter().enumerate().filter(|(_, item)| item.kind != ItemKind::Record);
    for (index, item) in items {
        let path = path_among(item, several);
        if !is_safe(&path) || kinds.insert(path, (index, item.kind)).is_some() {
            return Err(DirectoryError::UnsafeItem { index }.into());
        }
        if matches!(item.kind, ItemKind::Other(_)) {
            return Err(DirectoryError::UnknownKind { index }.into());
        }
    }
    let own =
        if several { within_sources(manifest, selection, &kinds) } else { Selection::default() };
    let exclude = selection.exclude.understood(kinds.keys().map(Vec::as_slice));
    let is_chosen = |path: &[u8], index: usize| {
        let (within, kind) = (&manifest.items[index].key.path, manifest.items[index].kind);
        let include = &selection.include;
        let is_included =
            include.is_empty() || include.matches(path) || own.include.matches(within);
        is_included && !exclude.matches_item(path, kind) && !own.exclude.matches_item(within, kind)
    };
    let mut parents = BTreeSet::new();
    let mut chosen = BTreeMap::new();
    for (path, (index, _)) in &kinds {
        let mut above = &path[..];
        while !above.is_empty() {
            above = split(above).0;
            let Some((_, kind)) = kinds.get(above) else { continue };
            if *kind != ItemKind::Directory {
                // A link or file is used as a directory, which no real listing produces.
                return Err(DirectoryError::UnsafeItem { index: *index }.into());
            }
        }
        // The root has no name for a pattern to match.
        let is_taken = match path.is_empty() {
            true => selection.include.is_empty(),
            false => is_chosen(path, *index),
        };
        if is_taken && places.is_none_or(|places| places.contains(index)) {
            chosen.insert(path, *index);
            let mut above = &path[..];
            while !above.is_empty() {
                above = split(above).0;
                if !parents.insert(above) {
                    break;
                }
            }
        }
    }
    let is_less = !kinds.keys().all(|path| path.is_empty());
    if chosen.keys().all(|path| path.is_empty())
        && (is_less || chosen.is_empty() != kinds.is_empty())
    {
        return Err(RestoreError::NothingMatches);
    }
    Ok(kinds
        .iter()
        .filter_map(|(path, (index, _))| {
            let parent_only = !chosen.contains_key(path);
            (!parent_only || parents.contains(&path[..])).then(|| Chosen {
                index: *index,
                path: path.clone(),
                parent_only,
            })
        })
        .collect())
}

/// Strips the source's directory prefix, so that its items are restored directly into the target.
pub(crate) fn lift(chosen: &mut [Chosen], source: &str) {
    for chosen in chosen {
        let within = chosen.path.strip_prefix(source.as_bytes());
        let within = within.map(|path| path.strip_prefix(b"/").unwrap_or(path).to_vec());
        chosen.path = within.unwrap_or_else(|| std::mem::take(&mut chosen.path));
    }
}

/// Returns the patterns that match no target path. They are matched against paths as `backup show`
/// prints them, without the source's directory prefix.
fn within_sources(
    manifest: &Manifest,
    selection: &Selection,
    targets: &BTreeMap<Vec<u8>, (usize, ItemKind)>,
) -> Selection {
    let left =
        |patterns: &Patterns| patterns.only(&patterns.unmatched(targets.keys().map(Vec::as_slice)));
    let own = manifest.items.iter().map(|item| &item.key.path[..]);
    Selection {
        include: left(&selection.include),
        exclude: left(&selection.exclude).understood(own),
    }
}

/// Returns whether a path stays within its root: it is relative and has no `.`, `..`, empty
/// component or NUL byte.
fn is_safe(path: &[u8]) -> bool {
    path.is_empty()
        || (!path.contains(&0)
            && path
                .split(|byte| *byte == b'/')
                .all(|part| !part.is_empty() && part != b"." && part != b".."))
}

/// Decides the action for one item.
pub(crate) fn decide(observed: Observed, policy: Policy, parent_only: bool) -> (Action, Reason) {
    let differs = |reason| {
        let action = match policy {
            Policy::Skip => Action::Skip,
            Policy::Overwrite | Policy::Recreate => Action::Overwrite,
            Policy::Fail => Action::Conflict,
        };
        (action, reason)
    };
    match observed {
        Observed::Absent => (Action::Create, Reason::Absent),
        Observed::Same => (Action::Unchanged, Reason::Equal),
        // A directory that is only an ancestor is left unchanged.
        Observed::Times | Observed::Attributes | Observed::EmptyTarget if parent_only => {
            (Action::Unchanged, Reason::Equal)
        }
        Observed::Times | Observed::RoundedTime | Observed::EmptyTarget
            if policy == Policy::Skip =>
        {
            (Action::Skip, Reason::AttributesDiffer)
        }
        // Setting the time again either makes it exact or shows that the file system rounds it.
        Observed::RoundedTime => (Action::Adjust, Reason::AttributesDiffer),
        Observed::Unreadable => never(differs(Reason::Unreadable)),
        // An empty target holds no user data. If it kept the mode from `mkdir`, it could expose
        // files that were private in the backup.
        Observed::Times | Observed::EmptyTarget => (Action::Adjust, Reason::AttributesDiffer),
        // This includes a non-empty target root. Its permissions change only on request, after they
        // are saved in the safety file.
        Observed::Attributes => differs(Reason::AttributesDiffer),
        Observed::Content => differs(Reason::ContentDiffers),
        Observed::Other => differs(Reason::OtherKind),
        Observed::FullDirectory => never(differs(Reason::DirectoryInTheWay)),
        Observed::Special => never(differs(Reason::OtherKind)),
    }
}

/// Returns whether the existing entry is protected from every conflict policy.
pub(crate) fn is_fixed(observed: Observed) -> bool {
    decide(observed, Policy::Overwrite, false).0 == Action::Conflict
}

/// Turns an overwrite into a conflict, for entries that must never be overwritten.
const fn never((action, reason): (Action, Reason)) -> (Action, Reason) {
    match action {
        Action::Overwrite => (Action::Conflict, reason),
        other => (other, reason),
    }
}

/// Skips the items below an entry that is in the way and will not be replaced.
pub(crate) fn block_children(items: &mut [PlannedItem]) {
    let mut blocked: BTreeSet<Vec<u8>> = BTreeSet::new();
    for item in items {
        let parent = split(&item.path).0;
        if !item.path.is_empty() && blocked.contains(parent) {
            if item.action != Action::Conflict {
                item.action = Action::Skip;
            }
            item.reason = Reason::ParentInTheWay;
            item.changes.clear();
            blocked.insert(item.path.clone());
        } else if matches!(item.action, Action::Skip | Action::Conflict)
            && matches!(item.reason, Reason::OtherKind | Reason::DirectoryInTheWay)
        {
            blocked.insert(item.path.clone());
        }
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
