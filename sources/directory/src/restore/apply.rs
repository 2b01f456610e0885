//! Applies a directory restore plan.
//!
//! The order is:
//! - directories, so that every item has a parent
//! - files
//! - hard links and symbolic links
//! - directory attributes, deepest first, because creating an entry changes its directory's
//!   timestamps
//! - on Linux, one sync of the whole file system, which is much cheaper than one per file

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use backup::opened::{BackupReadError, OpenedBackup};
use backup::progress::{Phase, Progress, ProgressEvent};
use backup::restore::{RestoreAction, RestoreError, RestoreRun, WriteLog, WriteResult};
use backup::store::coalesce;
use bundle::{BlobLocation, BlobRef, Item, ItemKind, KeyBundleSecrets, Keyring, Manifest, Piece};
use proto_types::BundleId;

use super::DirectoryError;
use super::journal::TreeReader;
use super::plan::{ActionReason, TreePlan, TreePlanItem, writes_content};
use super::tree::TargetTree;
use super::written_digests::WrittenDigests;

/// Number of items whose downloads are planned together. Each takes about 300 bytes of memory.
const ITEMS_PER_FETCH: usize = 1 << 15;

/// Applies the plan and returns the number of content bytes written.
pub(super) async fn apply(
    backup: &OpenedBackup,
    plan: &Arc<TreePlan>,
    (target, digests): (&Arc<TargetTree>, &Arc<WrittenDigests>),
    run: &RestoreRun<'_>,
) -> Result<u64, RestoreError> {
    let env = backup.env();
    let work = Arc::new(TreeRestoreJob {
        manifest: backup.manifest().clone(),
        keyring: backup.keyring().clone(),
        secrets: backup.secrets().clone(),
        plan: plan.clone(),
        digests: digests.clone(),
        leaders: hard_link_leaders(plan, backup.manifest()),
        progress: run.progress.clone(),
        writes: run.writes.clone(),
        bytes_done: AtomicU64::new(0),
        items_done: AtomicU64::new(0),
    });
    check_secrets(backup, &work)?;
    let (begun, shared) = (work.clone(), target.clone());
    env.blocking("create directories", move || {
        begun.make_directories(&shared)?;
        let written = begun.plan.items.iter().filter(|it| writes_content(it));
        let left = TreeReader::open(&shared.to)?.partial_files(written.map(|it| &it.path[..]))?;
        left.keys().try_for_each(|path| shared.remove_partial_file(path))?;
        begun.write_small(&shared)
    })
    .await??;
    for first in (0..plan.items.len()).step_by(ITEMS_PER_FETCH) {
        let ranges = coalesce(work.blobs_to_fetch(first..first + ITEMS_PER_FETCH));
        let (writing, shared) = (work.clone(), target.clone());
        let write = move |part: PieceDestination, bytes: zeroize::Zeroizing<Vec<u8>>| {
            writing.write_part(&shared, &part, &bytes).map_err(RestoreError::from)
        };
        backup.for_each_blob(ranges, write).await?;
    }
    let (rest, shared) = (work.clone(), target.clone());
    env.blocking("finish a restore", move || {
        rest.create_links(&shared)?;
        rest.finish_directories(&shared)?;
        shared.sync()
    })
    .await??;
    Ok(work.bytes_done.load(Ordering::Relaxed))
}

/// Verifies that the key bundle has every required secret before anything is written.
fn check_secrets(backup: &OpenedBackup, work: &TreeRestoreJob) -> Result<(), BackupReadError> {
    for (_, item) in work.files_to_write() {
        for piece in &item.content {
            if let Piece::Blob { id, location: BlobLocation::Key, .. } = piece {
                backup.secret(id)?;
            }
        }
    }
    Ok(())
}

/// Chooses the plan entry for each group of hard links that the others become links to: the first
/// that has the right content already, or else the first.
fn hard_link_leaders(plan: &TreePlan, manifest: &Manifest) -> HashMap<(String, u64), usize> {
    let mut leaders = HashMap::new();
    for (at, planned) in plan.items.iter().enumerate() {
        let item = &manifest.items[planned.index];
        if let Some(group) = item.hard_link
            && !matches!(planned.action, RestoreAction::Skip | RestoreAction::Conflict)
        {
            let leader = leaders.entry((item.key.source.clone(), group)).or_insert(at);
            if writes_content(&plan.items[*leader]) && !writes_content(planned) {
                *leader = at;
            }
        }
    }
    leaders
}

struct TreeRestoreJob {
    manifest: Arc<Manifest>,
    keyring: Arc<Keyring>,
    secrets: Arc<KeyBundleSecrets>,
    plan: Arc<TreePlan>,
    digests: Arc<WrittenDigests>,
    leaders: HashMap<(String, u64), usize>,
    progress: Arc<dyn Progress>,
    writes: WriteLog,
    bytes_done: AtomicU64,
    items_done: AtomicU64,
}

/// A file whose pieces are being written. They arrive in any order, on two threads.
struct PartialFile {
    at: usize,
    pending: AtomicUsize,
    begun: Mutex<bool>,
}

/// The destination of one piece.
struct PieceDestination {
    file: Arc<PartialFile>,
    /// The index of the piece in its item.
    number: usize,
    offset: u64,
}

impl TreeRestoreJob {
    fn planned(&self, at: usize) -> (&TreePlanItem, &Item) {
        let planned = &self.plan.items[at];
        (planned, &self.manifest.items[planned.index])
    }

    /// Returns the plan index of the entry that is written for the item's group of hard links.
    fn leader(&self, item: &Item) -> Option<usize> {
        let group = item.hard_link?;
        self.leaders.get(&(item.key.source.clone(), group)).copied()
    }

    /// Returns the files whose content must be written, with their plan indexes.
    fn files_to_write(&self) -> impl Iterator<Item = (usize, &Item)> {
        self.files_among(0..usize::MAX)
    }

    /// Like [`Self::files_to_write`], for a range of plan indexes.
    fn files_among(&self, indexes: Range<usize>) -> impl Iterator<Item = (usize, &Item)> {
        (indexes.start..indexes.end.min(self.plan.items.len())).filter_map(|at| {
            let (planned, item) = self.planned(at);
            let leads = self.leader(item).is_none_or(|leader| leader == at);
            (item.kind.is_bytes() && writes_content(planned) && leads).then_some((at, item))
        })
    }

    /// Runs the step that changes an item, and records it in the restore's log.
    fn logged(
        &self,
        path: &[u8],
        change: impl FnOnce() -> Result<(), DirectoryError>,
    ) -> Result<(), DirectoryError> {
        self.writes.begin(path);
        let result = change();
        match result {
            Ok(()) => self.writes.finish(path, WriteResult::Written),
            Err(DirectoryError::TargetChanged { .. }) => {
                self.writes.finish(path, WriteResult::Unchanged);
            }
            Err(_) => {}
        }
        result
    }

    fn make_directories(&self, target: &TargetTree) -> Result<(), DirectoryError> {
        for planned in &self.plan.items {
            let item = &self.manifest.items[planned.index];
            if item.kind != ItemKind::Directory {
                continue;
            }
            let make = |replace| {
                self.logged(&planned.path, || {
                    target.make_directory(&planned.path, Some(item), replace)
                })
            };
            match planned.action {
                RestoreAction::Create => make(false)?,
                RestoreAction::Overwrite if planned.reason != ActionReason::AttributesDiffer => {
                    make(true)?;
                }
                // Set the root's attributes immediately, so that restored files are never more
                // exposed than in the backup, and a restarted restore recognizes the directory.
                RestoreAction::Adjust if planned.path.is_empty() => make(false)?,
                RestoreAction::Overwrite | RestoreAction::Adjust => {
                    target.make_accessible(&planned.path)?
                }
                RestoreAction::Unchanged if !planned.parent_only => {
                    target.make_accessible(&planned.path)?
                }
                RestoreAction::Unchanged
                | RestoreAction::Skip
                | RestoreAction::Conflict
                | RestoreAction::Refused => {}
            }
        }
        Ok(())
    }

    /// Writes the files that have no blob in a config bundle: empty files, holes and secrets.
    fn write_small(&self, target: &TargetTree) -> Result<(), DirectoryError> {
        for (at, item) in self.files_to_write() {
            if item.content.iter().any(|piece| piece.config_blob().is_some()) {
                continue;
            }
            let path = &self.plan.items[at].path;
            let file = target.begin_file(path, item.size)?;
            self.write_secrets(target, &file, at)?;
            self.finish_file(target, &file, at, item.size)?;
        }
        Ok(())
    }

    /// Writes the pieces of a file that are in the key bundle. The file may also have other pieces.
    fn write_secrets(
        &self,
        target: &TargetTree,
        file: &std::fs::File,
        at: usize,
    ) -> Result<(), DirectoryError> {
        let (planned, item) = self.planned(at);
        let mut offset = 0;
        for piece in &item.content {
            if let Piece::Blob { id, location: BlobLocation::Key, .. } = piece
                && let Some(secret) = self.secrets.get(id)
            {
                target.write(file, &planned.path, offset, secret)?;
            }
            offset += piece.plain_len();
        }
        Ok(())
    }

    /// Returns the blobs to fetch for a range of plan indexes, each with its destination.
    fn blobs_to_fetch(&self, indexes: Range<usize>) -> Vec<(BundleId, BlobRef, PieceDestination)> {
        let pieces = self.files_among(indexes.clone()).map(|(_, item)| item.content.len());
        let mut wanted = Vec::with_capacity(pieces.sum());
        for (at, item) in self.files_among(indexes) {
            let blobs = item.content.iter().filter(|p| p.config_blob().is_some()).count();
            let growing = Arc::new(PartialFile {
                at,
                pending: AtomicUsize::new(blobs),
                begun: Mutex::new(false),
            });
            let mut offset = 0;
            for (number, piece) in item.content.iter().enumerate() {
                if let Some((bundle, blob)) = piece.config_blob() {
                    let file = growing.clone();
                    wanted.push((bundle, blob, PieceDestination { file, number, offset }));
                }
                offset += piece.plain_len();
            }
        }
        wanted
    }

    fn write_part(
        &self,
        target: &TargetTree,
        part: &PieceDestination,
        bytes: &[u8],
    ) -> Result<(), DirectoryError> {
        let (planned, item) = self.planned(part.file.at);
        let path = &planned.path;
        let file = {
            let mut begun = part.file.begun.lock().unwrap_or_else(PoisonError::into_inner);
            let file = if *begun {
                // Reopen the file for each piece, because one descriptor per unfinished file could
                // exceed the limit.
                target.reopen_file(path)?
            } else {
                // A file with a single piece does not need its length set first.
                let alone = item.content.len() == 1;
                let file = target.begin_file(path, if alone { 0 } else { item.size })?;
                self.write_secrets(target, &file, part.file.at)?;
                file
            };
            *begun = true;
            file
        };
        target.write(&file, path, part.offset, bytes)?;
        self.digests.of(part.file.at)[part.number].get_or_init(|| blake3::hash(bytes));
        // The last piece to be written finishes the file.
        if part.file.pending.fetch_sub(1, Ordering::AcqRel) == 1 {
            return self.finish_file(target, &file, part.file.at, item.size);
        }
        Ok(())
    }

    fn finish_file(
        &self,
        target: &TargetTree,
        file: &std::fs::File,
        at: usize,
        bytes: u64,
    ) -> Result<(), DirectoryError> {
        let (planned, item) = self.planned(at);
        let replace = planned.action == RestoreAction::Overwrite;
        self.logged(&planned.path, || {
            target.finish_file(file, &planned.path, item, &self.keyring, replace)
        })?;
        self.report_progress(bytes);
        Ok(())
    }

    fn report_progress(&self, bytes: u64) {
        let done = self.bytes_done.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let items = self.items_done.fetch_add(1, Ordering::Relaxed) + 1;
        self.progress.on(ProgressEvent {
            phase: Phase::Restoring,
            items,
            items_changed: self.plan.totals.create + self.plan.totals.overwrite,
            bytes_done: done,
            bytes_total: self.plan.totals.bytes,
        });
    }

    /// Creates hard links and symbolic links, and updates files that only need their attributes
    /// set.
    fn create_links(&self, target: &TargetTree) -> Result<(), DirectoryError> {
        // Leaders come first, because a new link changes the file that the safety file describes.
        let follows = |at: &usize| self.leader(self.planned(*at).1).is_some_and(|it| it != *at);
        let all = 0..self.plan.items.len();
        for at in all.clone().filter(|at| !follows(at)).chain(all.filter(follows)) {
            let (planned, item) = self.planned(at);
            if planned.action == RestoreAction::Adjust && item.kind != ItemKind::Directory {
                self.logged(&planned.path, || target.set_times(&planned.path, item))?;
            }
            if !matches!(planned.action, RestoreAction::Create | RestoreAction::Overwrite) {
                continue;
            }
            let replace = planned.action == RestoreAction::Overwrite;
            match (item.kind, self.leader(item)) {
                (ItemKind::File | ItemKind::Object, Some(leader)) if leader != at => {
                    let leader = &self.plan.items[leader].path;
                    self.logged(&planned.path, || {
                        target.hard_link(leader, &planned.path, item, &self.keyring, replace)
                    })?;
                    self.report_progress(0);
                }
                (ItemKind::File | ItemKind::Object, _) if !writes_content(planned) => {
                    self.logged(&planned.path, || {
                        target.adjust(&planned.path, item, &self.keyring)
                    })?;
                    self.report_progress(0);
                }
                (ItemKind::Symlink, _) if writes_content(planned) => {
                    self.logged(&planned.path, || target.symlink(&planned.path, item, replace))?;
                    self.report_progress(0);
                }
                (ItemKind::Symlink, _) => {
                    self.logged(&planned.path, || {
                        target.adjust(&planned.path, item, &self.keyring)
                    })?;
                    self.report_progress(0);
                }
                (
                    ItemKind::File
                    | ItemKind::Object
                    | ItemKind::Directory
                    | ItemKind::Record
                    | ItemKind::Other(_),
                    _,
                ) => {}
            }
        }
        Ok(())
    }

    /// Sets directory attributes, deepest first.
    fn finish_directories(&self, target: &TargetTree) -> Result<(), DirectoryError> {
        for planned in self.plan.items.iter().rev() {
            let item = &self.manifest.items[planned.index];
            let ours = match planned.action {
                RestoreAction::Create | RestoreAction::Overwrite | RestoreAction::Adjust => true,
                RestoreAction::Unchanged => !planned.parent_only,
                RestoreAction::Skip | RestoreAction::Conflict | RestoreAction::Refused => false,
            };
            if item.kind == ItemKind::Directory && ours {
                let adjust = || target.adjust(&planned.path, item, &self.keyring);
                match planned.action {
                    RestoreAction::Unchanged => adjust()?,
                    _ => self.logged(&planned.path, adjust)?,
                }
            }
        }
        Ok(())
    }
}
