//! Undoes a directory restore: deletes the entries that it created, and restores its safety file.

use std::path::Path;
use std::sync::Arc;

use backup::restore::{
    ConflictPolicy, JournalRecord, RestoreAction, RestoreError, RestoreOptions, RestoreRun,
    RestoreStep, SafetyCopy, TargetUndo, UndoAction, UndoInputs, UndoItem, UndoOutcome,
};
use backup::source::StorageClass;
use rustix::fs::{AtFlags, Gid, Timespec, Timestamps, UTIME_OMIT, Uid};
use rustix::io::Errno;

use super::journal::{EntryKind, EntryState, FileDigests, TreeChanges, TreeReader};
use super::plan::TreePlan;
use super::privileges::ProcessPrivileges;
use super::tree::{TargetTree, full_path};
use super::undo_plan::{self, TreeUndoPlan};
use super::{DirectoryError, DirectoryRestore, DirectoryTarget, safety};
use crate::safe_open::split;

/// Inspects the directory and plans the undo of a restore. Changes nothing.
#[proto::boxed]
pub async fn plan_undo<'p>(
    inputs: UndoInputs<'p>,
) -> Result<Box<dyn TargetUndo + 'p>, RestoreError> {
    let changes: Arc<TreeChanges> = Arc::new(JournalRecord::read_index(inputs.record).await?);
    let digests: FileDigests = match inputs.result {
        Some(result) => JournalRecord::read_index(result).await?,
        None => FileDigests::new(),
    };
    let previous = plan_previous(inputs, &changes.to).await?.map(|restore| restore.plan);
    let (shared, policy) = (changes.clone(), inputs.on_conflict);
    let work = move || undo_plan::plan(&shared, &digests, previous.as_deref(), policy);
    let plan = inputs.record.env().blocking("plan an undo", work).await??;
    let items = plan.values().map(|entry| entry.item.clone()).collect();
    Ok(Box::new(DirectoryUndo { inputs, changes, plan: Arc::new(plan), items }))
}

/// Plans the restore of the whole safety file, if there is one.
async fn plan_previous<'p>(
    inputs: UndoInputs<'p>,
    to: &Path,
) -> Result<Option<DirectoryRestore<'p>>, RestoreError> {
    let Some(file) = inputs.safety_file else { return Ok(None) };
    let options = RestoreOptions {
        on_conflict: ConflictPolicy::Overwrite,
        safety_directory: Some(inputs.safety_directory.to_owned()),
        ..RestoreOptions::default()
    };
    DirectoryTarget { to: to.to_owned() }.plan_files(file, &options).await.map(Some)
}

struct DirectoryUndo<'p> {
    inputs: UndoInputs<'p>,
    changes: Arc<TreeChanges>,
    plan: Arc<TreeUndoPlan>,
    items: Vec<UndoItem>,
}

impl TargetUndo for DirectoryUndo<'_> {
    fn items(&self) -> &[UndoItem] {
        &self.items
    }

    fn warnings(&self) -> Vec<String> {
        let mut entries = self.plan.values();
        let has_unsaved = entries.any(|it| it.item.action == UndoAction::Delete && !it.is_changed);
        let warning = "the unchanged files that the restore created are deleted without a copy; you \
                       can restore them again only while their backup exists";
        Vec::from_iter(has_unsaved.then(|| warning.to_owned()))
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, UndoOutcome> {
        Box::pin(async move {
            let mut outcome = UndoOutcome::default();
            self.save_changed(run, &mut outcome).await?;
            let mut done = self.blocking(delete_created).await;
            if done.is_ok() {
                done = self.restore_previous(run, &mut outcome).await;
            }
            let finished = self.blocking(finish_directories).await;
            done.and(finished).map(|()| outcome)
        })
    }
}

/// A blocking step of the undo, which runs while the target is locked.
type TreeStep = fn(&TargetTree, &TreeChanges, &TreeUndoPlan) -> Result<(), DirectoryError>;

impl DirectoryUndo<'_> {
    /// Runs a step, unless the target does not exist.
    async fn blocking(&self, step: TreeStep) -> Result<(), RestoreError> {
        let (changes, plan, env) =
            (self.changes.clone(), self.plan.clone(), self.inputs.record.env());
        let random = env.random.clone();
        let work = move || {
            if !changes.to.exists() {
                return Ok(());
            }
            let tree =
                TargetTree::open(&changes.to, ProcessPrivileges::of_this_process(), &*random)?;
            step(&tree, &changes, &plan)?;
            tree.sync()
        };
        Ok(env.blocking("undo a restore", work).await??)
    }

    /// Saves the files to delete that have changed since the restore. The others are in the backup.
    async fn save_changed(
        &self,
        run: &RestoreRun<'_>,
        outcome: &mut UndoOutcome,
    ) -> Result<(), RestoreError> {
        let changed: Vec<_> = (self.plan.iter())
            .filter(|(_, entry)| entry.is_changed && entry.item.action == UndoAction::Delete)
            .map(|(path, _)| (path.clone(), StorageClass::Secret))
            .collect();
        if !changed.is_empty() {
            let (record, directory) = (self.inputs.record, self.inputs.safety_directory);
            let name = "deleted".as_ref();
            let file =
                safety::save(record, changed, &self.changes.to, directory, name, &run.progress);
            outcome.safety_files.push(file.await?.path);
        }
        Ok(())
    }

    /// Restores the reverted entries. They are planned again, because deletions have made room for
    /// them.
    async fn restore_previous(
        &self,
        run: &RestoreRun<'_>,
        outcome: &mut UndoOutcome,
    ) -> Result<(), RestoreError> {
        let Some(mut restore) = plan_previous(self.inputs, &self.changes.to).await? else {
            return Ok(());
        };
        let reader = TreeReader::open(&self.changes.to)?;
        let mut items = restore.plan.items.clone();
        for item in &mut items {
            match self.plan.get(&item.path).filter(|it| it.item.action == UndoAction::Revert) {
                None => item.action = RestoreAction::Skip,
                Some(entry)
                    if item.action != RestoreAction::Conflict
                        && is_unchanged(
                            entry.found.as_ref(),
                            reader.state(&item.path)?.as_ref(),
                        ) => {}
                Some(_) => return Err(target_changed(&self.changes, &item.path).into()),
            }
        }
        restore.plan = Arc::new(TreePlan::new(items));
        if let Some(SafetyCopy::File(file)) = restore.save_overwritten(run).await? {
            outcome.safety_files.push(file);
        }
        restore.write(run).await?;
        let report = restore.verify(run).await?;
        outcome.failed.extend(report.items.into_iter().filter(|item| item.outcome.is_bad()));
        Ok(())
    }
}

/// Returns whether an entry is as it was planned. The undo itself changes a directory's metadata.
fn is_unchanged(planned: Option<&EntryState>, now: Option<&EntryState>) -> bool {
    let is_directory =
        |state: Option<&EntryState>| state.is_some_and(|it| it.kind == EntryKind::Directory);
    planned == now || is_directory(planned) && is_directory(now)
}

fn target_changed(changes: &TreeChanges, path: &[u8]) -> DirectoryError {
    DirectoryError::ChangedDuringUndo { path: full_path(&changes.to, path) }
}

fn write_error(
    what: &'static str,
    changes: &TreeChanges,
    path: &[u8],
    error: Errno,
) -> DirectoryError {
    DirectoryError::Undo { what, path: full_path(&changes.to, path), source: error.into() }
}

/// Returns the directories in which the undo works, and that their owner cannot write to.
fn read_only_directories<'a>(
    changes: &'a TreeChanges,
    plan: &'a TreeUndoPlan,
) -> impl Iterator<Item = (&'a [u8], u32)> {
    let planned = plan.iter().filter_map(|(path, entry)| Some((&path[..], entry.found.as_ref()?)));
    let existing = changes.directories.iter().filter(move |it| !plan.contains_key(&it.path));
    planned
        .chain(existing.map(|it| (&it.path[..], &it.previous)))
        .filter(|(_, state)| state.kind == EntryKind::Directory && state.mode & 0o700 != 0o700)
        .map(|(path, state)| (path, state.mode))
}

/// Deletes the planned entries, deepest first. The target itself is deleted in the last step.
fn delete_created(
    tree: &TargetTree,
    changes: &TreeChanges,
    plan: &TreeUndoPlan,
) -> Result<(), DirectoryError> {
    let reader = TreeReader::open(&changes.to)?;
    let Some(root) = &reader.root else { return Ok(()) };
    for (path, _) in read_only_directories(changes, plan) {
        // If this fails, the write that needs the permission reports the error.
        let _ = tree.make_accessible(path);
    }
    let deleted = plan.iter().rev().filter(|(_, entry)| entry.item.action == UndoAction::Delete);
    for (path, entry) in deleted.filter(|(path, _)| !path.is_empty()) {
        let Some(now) = reader.state(path)? else { continue };
        if !is_unchanged(entry.found.as_ref(), Some(&now)) {
            return Err(target_changed(changes, path));
        }
        let flags =
            if now.kind == EntryKind::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let (parent, name) = split(path);
        root.open_for_traversal(parent)
            .and_then(|parent| rustix::fs::unlinkat(parent, name, flags))
            .map_err(|error| write_error("delete", changes, path, error))?;
    }
    Ok(())
}

/// Resets the attributes of the directories that remain, and deletes the target if the restore
/// created it.
fn finish_directories(
    _: &TargetTree,
    changes: &TreeChanges,
    plan: &TreeUndoPlan,
) -> Result<(), DirectoryError> {
    let reader = TreeReader::open(&changes.to)?;
    let Some(root) = &reader.root else { return Ok(()) };
    let action = |path: &[u8]| plan.get(path).map(|entry| entry.item.action);
    for (path, mode) in read_only_directories(changes, plan) {
        let is_opened = reader.state(path)?.is_some_and(|now| now.mode == mode | 0o700);
        if is_opened && action(path) != Some(UndoAction::Revert) {
            root.directory(path)
                .and_then(|fd| rustix::fs::fchmod(fd, crate::platform::mode(mode)))
                .map_err(|error| write_error("set the attributes of", changes, path, error))?;
        }
    }
    for directory in changes.directories.iter().rev() {
        let (path, previous) = (&directory.path[..], &directory.previous);
        let Ok(fd) = root.directory(path) else { continue };
        if directory.adjusted_mode.is_some() && action(path) == Some(UndoAction::Revert) {
            // Only root can have changed the owner.
            let (uid, gid) = (Uid::from_raw(previous.owner.0), Gid::from_raw(previous.owner.1));
            let _ = rustix::fs::fchown(&fd, Some(uid), Some(gid));
            rustix::fs::fchmod(&fd, crate::platform::mode(previous.mode))
                .map_err(|error| write_error("set the attributes of", changes, path, error))?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec {
                tv_sec: previous.modified.0,
                tv_nsec: previous.modified.1.into(),
            },
        };
        // Only the owner may set a directory's time, and the plan does not promise it.
        let _ = rustix::fs::futimens(&fd, &times);
    }
    if action(b"") == Some(UndoAction::Delete) {
        rustix::fs::rmdir(&changes.to)
            .map_err(|error| write_error("delete", changes, b"", error))?;
        // This stops at the first ancestor that is not empty.
        let mut ancestors = changes.to.ancestors().skip(1).take(changes.created_ancestors);
        let _ = ancestors.try_for_each(std::fs::remove_dir);
    }
    Ok(())
}
