//! What a restore into a directory will do, item by item, decided before anything is touched (invariant
//! P1). Pure: from the point's items and what is at the target now, to actions with their reasons.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bundle::{ItemKind, Manifest};

use super::DirectoryError;
use crate::beneath::split;
use crate::patterns::{Patterns, Selection};
use crate::restore::{Action, Planned, Policy, RestoreError, Totals, path_among};

/// Why something is done with an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Nothing is there.
    Absent,
    /// All is equal.
    Equal,
    /// The bytes, or a link's target, differ.
    ContentDiffers,
    /// Mode, owner, time, links or extended attributes differ.
    AttributesDiffer,
    /// Another kind of thing is there.
    OtherKind,
    /// A directory with something in it stands where no directory should be. Never removed.
    DirectoryInTheWay,
    /// What should be its directory is something else, and stays.
    ParentInTheWay,
    /// It may not be read, so it is not known what it is.
    Unreadable,
}

impl Reason {
    /// The word for programs.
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

    /// The words for people.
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

/// What is at an item's place now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observed {
    /// Nothing.
    Absent,
    /// The same, as far as the rights of this process allow to compare.
    Same,
    /// The same kind with other bytes or another link target.
    Content,
    /// The same content with another mode, owner, link or extended attribute.
    Attributes,
    /// A directory whose times differ, which they do as soon as anything in it is made.
    Times,
    /// The same but for a modification time that is the item's as a coarse file system rounds it.
    RoundedTime,
    /// A file that this user may not read, so that nobody knows whether it is the same.
    Unreadable,
    /// The target itself, empty and this user's, with other attributes: made to be restored into.
    EmptyTarget,
    /// Another kind.
    Other,
    /// A directory that is not empty, where none should be.
    FullDirectory,
    /// A fifo, socket or device, of which no safety file can be made.
    Special,
}

/// An item of the point, and what is done with it.
#[derive(Debug, Clone)]
pub(crate) struct PlannedItem {
    /// Path beneath the target directory, any bytes.
    pub(crate) path: Vec<u8>,
    pub(crate) kind: &'static str,
    pub(crate) action: Action,
    pub(crate) reason: Reason,
    /// Where only attributes differ: which, from what is there to what it was.
    pub(crate) changes: Vec<String>,
    /// Bytes of content.
    pub(crate) bytes: u64,
    /// Whether it is only there because something in it is restored.
    pub(crate) parent_only: bool,
    /// Whether no policy overwrites what is there.
    pub(crate) is_fixed: bool,
    /// Place in the manifest's list.
    pub(crate) index: usize,
}

impl PlannedItem {
    /// What everybody else knows of it.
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

/// Everything that a restore will do in a directory.
#[derive(Debug)]
pub(crate) struct TreePlan {
    /// Sorted by path.
    pub(crate) items: Vec<PlannedItem>,
    /// Sums of it.
    pub(crate) totals: Totals,
}

impl TreePlan {
    pub(crate) fn new(items: Vec<PlannedItem>) -> Self {
        let totals = Totals::of(items.iter().map(PlannedItem::planned));
        Self { items, totals }
    }
}

/// Whether an item's bytes are written, and not only its attributes.
pub(crate) fn writes_content(item: &PlannedItem) -> bool {
    match item.action {
        Action::Create => true,
        Action::Overwrite => item.reason != Reason::AttributesDiffer,
        Action::Adjust | Action::Unchanged | Action::Skip | Action::Conflict | Action::Refused => {
            false
        }
    }
}

/// An item that was chosen, with its path beneath the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chosen {
    pub(crate) index: usize,
    pub(crate) path: Vec<u8>,
    pub(crate) parent_only: bool,
}

/// Chooses items, of these places where some are given, and the directories above them, and refuses a
/// list that could write outside of the target.
pub(crate) fn choose(
    manifest: &Manifest,
    selection: &Selection,
    places: Option<&HashSet<usize>>,
) -> Result<Vec<Chosen>, RestoreError> {
    let several = manifest.proofs.len() > 1;
    let mut kinds: BTreeMap<Vec<u8>, (usize, ItemKind)> = BTreeMap::new();
    // What a record tells of is in another item.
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
                // A link or file as a directory: nobody lists such a tree.
                return Err(DirectoryError::UnsafeItem { index: *index }.into());
            }
        }
        // The root is no name that a pattern could match.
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

/// Takes the items of one source out of its directory: who chose it gives the place that it is to have.
pub(crate) fn lift(chosen: &mut [Chosen], source: &str) {
    for chosen in chosen {
        let within = chosen.path.strip_prefix(source.as_bytes());
        let within = within.map(|path| path.strip_prefix(b"/").unwrap_or(path).to_vec());
        chosen.path = within.unwrap_or_else(|| std::mem::take(&mut chosen.path));
    }
}

/// The patterns that match nothing in the target, for paths as `backup show` prints them: without the
/// directory that each of several sources gets.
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

/// Whether a path stays beneath its root: no absolute one, no `..`, no empty part, no NUL.
fn is_safe(path: &[u8]) -> bool {
    path.is_empty()
        || (!path.contains(&0)
            && path
                .split(|byte| *byte == b'/')
                .all(|part| !part.is_empty() && part != b"." && part != b".."))
}

/// What to do with one item.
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
        // A directory that is only passed through stays as it is.
        Observed::Times | Observed::Attributes | Observed::EmptyTarget if parent_only => {
            (Action::Unchanged, Reason::Equal)
        }
        Observed::Times | Observed::RoundedTime | Observed::EmptyTarget
            if policy == Policy::Skip =>
        {
            (Action::Skip, Reason::AttributesDiffer)
        }
        // Set again, it is exact, or shows that this file system cannot.
        Observed::RoundedTime => (Action::Adjust, Reason::AttributesDiffer),
        Observed::Unreadable => never(differs(Reason::Unreadable)),
        // An empty target has nothing of anybody's in it. Left with the mode that `mkdir` gave it,
        // it could show everybody what the point kept from them.
        Observed::Times | Observed::EmptyTarget => (Action::Adjust, Reason::AttributesDiffer),
        // Also of the target itself, with somebody's files in it: who may look into it is changed
        // only where that was asked for, and kept in the safety file before.
        Observed::Attributes => differs(Reason::AttributesDiffer),
        Observed::Content => differs(Reason::ContentDiffers),
        Observed::Other => differs(Reason::OtherKind),
        Observed::FullDirectory => never(differs(Reason::DirectoryInTheWay)),
        Observed::Special => never(differs(Reason::OtherKind)),
    }
}

/// Whether it stays whatever the policy is.
pub(crate) fn is_fixed(observed: Observed) -> bool {
    decide(observed, Policy::Overwrite, false).0 == Action::Conflict
}

/// What no policy overwrites.
const fn never((action, reason): (Action, Reason)) -> (Action, Reason) {
    match action {
        Action::Overwrite => (Action::Conflict, reason),
        other => (other, reason),
    }
}

/// Items beneath something that stays in the way cannot be made either.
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
