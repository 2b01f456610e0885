//! Compares a directory with the journal of a restore, and decides how to undo each entry.

use std::collections::BTreeMap;

use backup::restore::{
    ConflictPolicy, FailureReason, RestoreAction, UndoAction, UndoItem, UndoItemState,
};

use super::DirectoryError;
use super::journal::{EntryChange, EntryKind, EntryState, FileDigests, TreeChanges, TreeReader};
use super::plan::{ActionReason, TreePlan};

/// An entry with its planned action.
pub(super) struct PlannedEntry {
    pub(super) item: UndoItem,
    /// The entry at the time of planning.
    pub(super) found: Option<EntryState>,
    /// Whether it has changed since the restore, so that no backup may have it.
    pub(super) is_changed: bool,
}

/// The planned entries by path.
pub(super) type TreeUndoPlan = BTreeMap<Vec<u8>, PlannedEntry>;

/// Plans the undo. `previous` is the plan that restores the safety file. Blocking.
pub(super) fn plan(
    changes: &TreeChanges,
    digests: &FileDigests,
    previous: Option<&TreePlan>,
    policy: ConflictPolicy,
) -> Result<TreeUndoPlan, DirectoryError> {
    let reader = TreeReader::open(&changes.to)?;
    let mut plan = TreeUndoPlan::new();
    for (path, found) in reader.partial_files(changes.entries.iter().map(|it| &it.path[..]))? {
        let reason = "it is a partial file from an interrupted run".to_owned();
        let item = UndoItem::new(shown(&path), UndoAction::Delete, reason);
        plan.insert(path, PlannedEntry { item, found: Some(found), is_changed: false });
    }
    // In reverse order, the entries of a directory are decided before the directory.
    for (index, entry) in changes.entries.iter().enumerate().rev() {
        let path = &entry.path;
        let found = reader.state(path)?;
        let saved = previous.and_then(|previous| {
            let at = previous.items.binary_search_by(|item| item.path.cmp(path)).ok()?;
            Some((previous.items[at].action, previous.items[at].reason))
        });
        let state = match (&found, saved) {
            (_, Some((RestoreAction::Unchanged, _))) => UndoItemState::Previous,
            // Only a timestamp differs from the previous state.
            (_, Some((RestoreAction::Adjust, _))) => UndoItemState::Restored,
            (None, _) if entry.existed => changed("it was deleted after the restore"),
            (None, _) => UndoItemState::Previous,
            (Some(found), _) => {
                let is_same = |digest: &String| Some(reader.digest(path)? == *digest);
                compare(entry, found, || digests.get(&index).and_then(is_same))
            }
        };
        let is_changed = matches!(state, UndoItemState::Changed(_));
        let mut item = UndoItem::decide(shown(path), entry.existed, state, policy);
        let is_deleted = |child: &Vec<u8>| {
            plan.get(child).is_some_and(|child| child.item.action == UndoAction::Delete)
        };
        let is_emptied = || reader.children(path).is_some_and(|all| all.iter().all(is_deleted));
        let kind = found.as_ref().map(|found| found.kind);
        match (item.action, saved) {
            (UndoAction::Unchanged, _) => {}
            (_, None) if entry.existed => {
                item.remain(FailureReason::Unrestorable, "its previous content is not available")
            }
            (UndoAction::Conflict | UndoAction::Keep, _) => {}
            _ if kind == Some(EntryKind::Special) => item.remain(
                FailureReason::Blocked.with_step("move it away"),
                "it is now a special file",
            ),
            (_, Some((_, ActionReason::Unreadable))) => item
                .remain(FailureReason::Blocked.with_step("make it readable"), "it cannot be read"),
            (UndoAction::Delete, _) | (_, Some((_, ActionReason::DirectoryInTheWay)))
                if kind == Some(EntryKind::Directory) && !is_emptied() =>
            {
                let step =
                    FailureReason::Blocked.with_step("move the remaining contents elsewhere");
                item.remain(step, "the directory is not empty");
            }
            _ => {}
        }
        plan.insert(path.clone(), PlannedEntry { item, found, is_changed });
    }
    for directory in &changes.directories {
        let found = reader.state(&directory.path)?;
        let mode = found.as_ref().filter(|it| it.kind == EntryKind::Directory).map(|it| it.mode);
        if mode.is_some()
            && mode == directory.adjusted_mode
            && mode != Some(directory.previous.mode)
        {
            let reason = "the restore changed its permissions".to_owned();
            let item = UndoItem::new(shown(&directory.path), UndoAction::Revert, reason);
            plan.insert(directory.path.clone(), PlannedEntry { item, found, is_changed: false });
        }
    }
    Ok(plan)
}

/// Compares an entry with the one that the restore wrote. `has_same_content` returns `None` if that
/// is unknown, in which case the modification time decides.
fn compare(
    entry: &EntryChange,
    found: &EntryState,
    has_same_content: impl FnOnce() -> Option<bool>,
) -> UndoItemState {
    let written = &entry.written;
    let (has_content, has_mode) = match found.kind {
        kind if kind != written.kind => return changed("its file type changed after the restore"),
        EntryKind::File => (
            found.size == written.size
                && has_same_content().unwrap_or(found.modified == written.modified),
            found.mode & 0o777 == written.mode & 0o777,
        ),
        // An interrupted restore leaves directories writable by their owner.
        EntryKind::Directory => {
            (true, !entry.existed || found.mode | 0o700 == written.mode | 0o700)
        }
        EntryKind::Symlink | EntryKind::Special => (found.link_target == written.link_target, true),
    };
    match (has_content, has_mode) {
        (true, true) => UndoItemState::Restored,
        (true, false) => changed("its permissions changed after the restore"),
        (false, _) => changed("its content changed after the restore"),
    }
}

fn changed(how: &str) -> UndoItemState {
    UndoItemState::Changed(how.to_owned())
}

fn shown(path: &[u8]) -> String {
    if path.is_empty() { ".".to_owned() } else { String::from_utf8_lossy(path).into_owned() }
}

#[cfg(test)]
mod tests {
    use super::super::tree::{TEMPORARY_PREFIX, temporary_suffix};
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn undo_deletes_only_unchanged_entries_and_partial_files() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        for directory in ["emptied", "shared"] {
            std::fs::create_dir(at(directory)).unwrap();
        }
        for file in ["edited", "emptied/a", "removed", "same-stat", "shared/a"] {
            std::fs::write(at(file), "restored").unwrap();
        }
        symlink("edited", at("link")).unwrap();
        let reader = TreeReader::open(temp.path()).unwrap();
        let paths = [
            "edited",
            "emptied",
            "emptied/a",
            "link",
            "removed",
            "same-stat",
            "shared",
            "shared/a",
        ];
        let entry = |path: &&str| {
            let written = reader.state(path.as_bytes()).unwrap().unwrap();
            EntryChange { path: path.as_bytes().to_vec(), existed: false, written }
        };
        let changes = TreeChanges {
            to: temp.path().to_owned(),
            created_ancestors: 0,
            entries: paths.iter().map(entry).collect(),
            directories: Vec::new(),
        };
        let digests = FileDigests::from([(5, reader.digest(b"same-stat").unwrap())]);

        let partial = format!("emptied/{TEMPORARY_PREFIX}01-{}", temporary_suffix(b"emptied/a"));
        for file in ["edited", "shared/added", ".strongroom-notes", &partial] {
            std::fs::write(at(file), "other").unwrap();
        }
        std::fs::remove_file(at("removed")).unwrap();
        let time = at("same-stat").metadata().unwrap().modified().unwrap();
        std::fs::write(at("same-stat"), "RESTORED").unwrap();
        std::fs::File::open(at("same-stat")).unwrap().set_modified(time).unwrap();

        let planned = plan(&changes, &digests, None, ConflictPolicy::Fail).unwrap();
        let actions: Vec<_> =
            planned.values().map(|it| (&it.item.path[..], it.item.action)).collect();
        let expected = [
            ("edited", UndoAction::Conflict),
            ("emptied", UndoAction::Delete),
            (&partial[..], UndoAction::Delete),
            ("emptied/a", UndoAction::Delete),
            ("link", UndoAction::Delete),
            ("removed", UndoAction::Unchanged),
            ("same-stat", UndoAction::Conflict),
            ("shared", UndoAction::Keep),
            ("shared/a", UndoAction::Delete),
        ];
        assert_eq!(actions, expected);
    }
}
