//! Plans a directory restore before anything is changed (invariant P1). Maps backup items and the
//! observed state of the target to actions and reasons, without I/O.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use backup::patterns::{Patterns, Selection};
use backup::restore::{
    ConflictPolicy, PlanTotals, PlannedItemView, RestoreAction, RestoreError, qualified_path,
};
use bundle::{ItemKind, Manifest};

use super::DirectoryError;
use crate::safe_open::split;

/// The reason for an item's planned action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ActionReason {
    Absent,
    Equal,
    /// The content or link target differs.
    ContentDiffers,
    /// The mode, owner, timestamp, hard links or extended attributes differ.
    AttributesDiffer,
    /// The attributes differ, and setting them would also change another name of the file.
    HardLinked,
    /// The existing entry has a different file type.
    OtherKind,
    /// A non-empty directory exists at the item's path. It is never removed.
    DirectoryInTheWay,
    /// The item's parent is not a directory and will not be replaced.
    ParentInTheWay,
    /// Permission to read the existing entry is denied, so it cannot be compared.
    Unreadable,
}

impl ActionReason {
    /// Returns the machine-readable name.
    pub(crate) const fn machine_name(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Equal => "equal",
            Self::ContentDiffers => "content-differs",
            Self::AttributesDiffer => "attributes-differ",
            Self::HardLinked => "hard-linked",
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
            Self::HardLinked => "attributes differ, and it is now a hard link",
            Self::OtherKind => "file type differs",
            Self::DirectoryInTheWay => "a non-empty directory exists at this path",
            Self::ParentInTheWay => "its parent is not a directory",
            Self::Unreadable => "no read permission, so it cannot be compared or saved",
        }
    }
}

/// The state of the existing entry at an item's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObservedState {
    Absent,
    /// The entry matches, as far as this process's privileges allow it to compare.
    Same,
    /// The file type matches, but the content or link target differs.
    Content,
    /// The content matches, but the mode, owner, hard link or extended attributes differ.
    Attributes,
    /// Like `Attributes`, for a file that has other names although the item has none.
    HardLinked,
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
pub(crate) struct TreePlanItem {
    /// Path relative to the target directory, as arbitrary bytes.
    pub(crate) path: Vec<u8>,
    pub(crate) kind: &'static str,
    pub(crate) action: RestoreAction,
    pub(crate) reason: ActionReason,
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

impl TreePlanItem {
    /// Returns the target-independent view of this item.
    pub(crate) fn planned(&self) -> PlannedItemView<'_> {
        PlannedItemView {
            path: &self.path,
            kind: self.kind,
            action: self.action,
            reason: self.reason.as_str(),
            cause: Some(self.reason.machine_name()),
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
    pub(crate) items: Vec<TreePlanItem>,
    pub(crate) totals: PlanTotals,
}

impl TreePlan {
    pub(crate) fn new(items: Vec<TreePlanItem>) -> Self {
        let totals = PlanTotals::of(items.iter().map(TreePlanItem::planned));
        Self { items, totals }
    }
}

/// Returns whether the item's content is written, as opposed to its attributes only.
pub(crate) fn writes_content(item: &TreePlanItem) -> bool {
    match item.action {
        RestoreAction::Create => true,
        RestoreAction::Overwrite => item.reason != ActionReason::AttributesDiffer,
        RestoreAction::Adjust
        | RestoreAction::Unchanged
        | RestoreAction::Skip
        | RestoreAction::Conflict
        | RestoreAction::Refused => false,
    }
}

/// A selected item with its path relative to the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SelectedItem {
    pub(crate) index: usize,
    pub(crate) path: Vec<u8>,
    pub(crate) parent_only: bool,
}

/// Selects items and their ancestor directories, limited to the manifest indexes in `places` if
/// given. Rejects a manifest that could write outside the target.
pub(crate) fn select_items(
    manifest: &Manifest,
    selection: &Selection,
    places: Option<&HashSet<usize>>,
) -> Result<Vec<SelectedItem>, RestoreError> {
    let several = manifest.source_statuses.len() > 1;
    let mut kinds: BTreeMap<Vec<u8>, (usize, ItemKind)> = BTreeMap::new();
    // A record only describes data that is stored in another item.
    let items = manifest.items.iter().enumerate().filter(|(_, item)| item.kind != ItemKind::Record);
    for (index, item) in items {
        let path = qualified_path(item, several);
        if !is_safe(&path) || kinds.insert(path, (index, item.kind)).is_some() {
            return Err(DirectoryError::UnsafeItem { index }.into());
        }
        if matches!(item.kind, ItemKind::Other(_)) {
            return Err(DirectoryError::UnknownKind { index }.into());
        }
    }
    let own =
        if several { within_sources(manifest, selection, &kinds) } else { Selection::default() };
    let exclude = selection.exclude.disambiguated(kinds.keys().map(Vec::as_slice));
    let is_chosen = |path: &[u8], index: usize| {
        let (within, kind) = (&manifest.items[index].key.path, manifest.items[index].kind);
        let include = &selection.include;
        let is_included =
            include.is_empty() || include.matches(path) || own.include.matches(within);
        is_included && !exclude.matches_item(path, kind) && !own.exclude.matches_item(within, kind)
    };
    let mut parents = BTreeSet::new();
    let (mut chosen, mut has_named) = (vec![false; manifest.items.len()], false);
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
            chosen[*index] = true;
            has_named |= !path.is_empty();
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
    if !has_named && (is_less || chosen.contains(&true) == kinds.is_empty()) {
        return Err(RestoreError::NothingMatches);
    }
    let parents =
        HashSet::<usize>::from_iter(parents.iter().filter_map(|it| Some(kinds.get(*it)?.0)));
    let mut selected = Vec::with_capacity(kinds.len());
    selected.extend(kinds.into_iter().filter_map(|(path, (index, _))| {
        let parent_only = !chosen[index];
        (!parent_only || parents.contains(&index)).then_some(SelectedItem {
            index,
            path,
            parent_only,
        })
    }));
    Ok(selected)
}

/// Strips the source's directory prefix, so that its items are restored directly into the target.
pub(crate) fn strip_source_prefix(chosen: &mut [SelectedItem], source: &str) {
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
        exclude: left(&selection.exclude).disambiguated(own),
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
pub(crate) fn decide(
    observed: ObservedState,
    policy: ConflictPolicy,
    parent_only: bool,
) -> (RestoreAction, ActionReason) {
    let differs = |reason| {
        let action = match policy {
            ConflictPolicy::Skip => RestoreAction::Skip,
            ConflictPolicy::Overwrite | ConflictPolicy::Recreate => RestoreAction::Overwrite,
            ConflictPolicy::Fail => RestoreAction::Conflict,
        };
        (action, reason)
    };
    match observed {
        ObservedState::Absent => (RestoreAction::Create, ActionReason::Absent),
        ObservedState::Same => (RestoreAction::Unchanged, ActionReason::Equal),
        // A directory that is only an ancestor is left unchanged.
        ObservedState::Times | ObservedState::Attributes | ObservedState::EmptyTarget
            if parent_only =>
        {
            (RestoreAction::Unchanged, ActionReason::Equal)
        }
        ObservedState::Times | ObservedState::RoundedTime | ObservedState::EmptyTarget
            if policy == ConflictPolicy::Skip =>
        {
            (RestoreAction::Skip, ActionReason::AttributesDiffer)
        }
        // Setting the time again either makes it exact or shows that the file system rounds it.
        ObservedState::RoundedTime => (RestoreAction::Adjust, ActionReason::AttributesDiffer),
        ObservedState::Unreadable => forbid_overwrite(differs(ActionReason::Unreadable)),
        // An empty target holds no user data. If it kept the mode from `mkdir`, it could expose
        // files that were private in the backup.
        ObservedState::Times | ObservedState::EmptyTarget => {
            (RestoreAction::Adjust, ActionReason::AttributesDiffer)
        }
        // This includes a non-empty target root. Its permissions change only on request, after they
        // are saved in the safety file.
        ObservedState::Attributes => differs(ActionReason::AttributesDiffer),
        ObservedState::HardLinked => differs(ActionReason::HardLinked),
        ObservedState::Content => differs(ActionReason::ContentDiffers),
        ObservedState::Other => differs(ActionReason::OtherKind),
        ObservedState::FullDirectory => forbid_overwrite(differs(ActionReason::DirectoryInTheWay)),
        ObservedState::Special => forbid_overwrite(differs(ActionReason::OtherKind)),
    }
}

/// Returns whether the existing entry is protected from every conflict policy.
pub(crate) fn is_fixed(observed: ObservedState) -> bool {
    decide(observed, ConflictPolicy::Overwrite, false).0 == RestoreAction::Conflict
}

/// Turns an overwrite into a conflict, for entries that must never be overwritten.
const fn forbid_overwrite(
    (action, reason): (RestoreAction, ActionReason),
) -> (RestoreAction, ActionReason) {
    match action {
        RestoreAction::Overwrite => (RestoreAction::Conflict, reason),
        other => (other, reason),
    }
}

/// Skips the items below an entry that is in the way and will not be replaced.
pub(crate) fn block_children(items: &mut [TreePlanItem]) {
    let mut blocked: BTreeSet<Vec<u8>> = BTreeSet::new();
    for item in items {
        let parent = split(&item.path).0;
        if !item.path.is_empty() && blocked.contains(parent) {
            if item.action != RestoreAction::Conflict {
                item.action = RestoreAction::Skip;
            }
            item.reason = ActionReason::ParentInTheWay;
            item.changes.clear();
            blocked.insert(item.path.clone());
        } else if matches!(item.action, RestoreAction::Skip | RestoreAction::Conflict)
            && matches!(item.reason, ActionReason::OtherKind | ActionReason::DirectoryInTheWay)
        {
            blocked.insert(item.path.clone());
        }
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
