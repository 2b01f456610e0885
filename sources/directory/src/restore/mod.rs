//! The directory restore target, which writes backup items from any source as files.
//!
//! It inspects the existing files, saves those it will overwrite, writes without following symbolic
//! links, and compares the result with the backup.

mod apply;
mod compare;
mod diff;
mod error;
mod file_names;
mod journal;
mod links;
mod plan;
mod privileges;
mod report;
mod reviewed_state;
mod safety;
mod tree;
mod undo;
mod undo_plan;
mod write_records;
mod written_digests;
mod xattrs;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use bundle::{Item, ItemKind, Manifest};

use backup::history::item_comparison::is_key;
use backup::opened::OpenedBackup;
use backup::progress::{Phase, ProgressEvent};
use backup::restore::{
    ConflictPolicy, DanglingLink, ItemDifference, JournalRecord, PlannedItemView, RestoreAction,
    RestoreError, RestoreItemSelection, RestoreOptions, RestoreRun, RestoreStep, RestoreTarget,
    ReviewedState, SafetyCopy, TargetFit, TargetReport, TargetRestore,
};
use backup::text::escape;
pub use error::DirectoryError;
pub use links::resolve_item;
use proto_types::{count, lock};
pub use undo::plan_undo;

use compare::{ObservedState, TargetObserver};
use file_names::NameRules;
use plan::{ActionReason, TreePlan, TreePlanItem};
use privileges::ProcessPrivileges;
use tree::{TargetTree, full_path};
use write_records::{UnappliedByPath, VerifiedFiles};
use written_digests::WrittenDigests;

/// With more items, a second thread compares half of them.
const ITEMS_PER_THREAD_MIN: usize = 1000;
/// Maximum number of key files that a warning names.
const KEYS_NAMED_MAX: usize = 8;

/// A directory to restore into. It is created if it does not exist. If the backup has several
/// sources, each gets its own subdirectory, unless only one of them is restored here.
#[derive(Debug, Clone)]
pub struct DirectoryTarget {
    /// Path of the directory.
    pub to: PathBuf,
}

impl RestoreTarget for DirectoryTarget {
    fn kind(&self) -> &'static str {
        "directory"
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        policy != ConflictPolicy::Recreate
    }

    fn fit(&self, _item: &Item) -> TargetFit {
        TargetFit::Copy
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let mut files = self.plan_files(backup, &request).await?;
            files.warnings.extend(files.plaintext_warnings());
            Ok(Box::new(files) as Box<dyn TargetRestore>)
        })
    }
}

impl DirectoryTarget {
    /// Inspects the directory and plans an action for every selected item. Changes nothing.
    ///
    /// # Errors
    /// Fails if nothing matches, an item is unsafe, or the directory cannot be read. Conflicts are
    /// recorded in the plan and are not errors.
    #[proto::boxed]
    pub async fn plan_files<'p>(
        &self,
        backup: &'p OpenedBackup,
        request: &RestoreOptions,
    ) -> Result<DirectoryRestore<'p>, RestoreError> {
        let places = request.choice.selected_indexes(backup).await?;
        let (manifest, keyring) = (backup.manifest().clone(), backup.keyring().clone());
        let (to, choice, on_conflict) =
            (self.to.clone(), request.choice.clone(), request.on_conflict);
        let planned = backup.env().blocking("plan a restore", move || {
            let mut chosen = plan::select_items(&manifest, &choice.selection(), places.as_ref())?;
            if let Some(source) = only_source(&choice, &manifest) {
                plan::strip_source_prefix(&mut chosen, source);
            }
            NameRules::detect(&to).check(&to, chosen.iter().map(|it| &it.path[..]))?;
            let failed = |path: &[u8], source| DirectoryError::Observe {
                path: full_path(&to, path),
                source,
            };
            let mut observer =
                TargetObserver::new(&to, &keyring, ProcessPrivileges::of_this_process())
                    .map_err(|error| failed(b"", error.source))?;
            let mut items = Vec::with_capacity(chosen.len());
            for chosen in chosen {
                let item = &manifest.items[chosen.index];
                let failed = |error: error::ObserveError| failed(&chosen.path, error.source);
                let observed = observer.observe(&chosen.path, item).map_err(failed)?;
                let (action, reason) = plan::decide(observed, on_conflict, chosen.parent_only);
                let changes = match reason {
                    ActionReason::AttributesDiffer => {
                        observer.changes(&chosen.path, item).map_err(failed)?
                    }
                    _ => Vec::new(),
                };
                items.push(TreePlanItem {
                    kind: kind(item),
                    changes,
                    action,
                    reason,
                    bytes: item.size,
                    parent_only: chosen.parent_only,
                    is_fixed: plan::is_fixed(observed),
                    index: chosen.index,
                    path: chosen.path,
                });
            }
            plan::block_children(&mut items);
            Ok::<_, RestoreError>(TreePlan::new(items))
        });
        Ok(DirectoryRestore {
            backup,
            to: self.to.clone(),
            safety_directory: request.safety_directory.clone(),
            plan: Arc::new(planned.await??),
            locked: None,
            written: None,
            digests: Arc::default(),
            bytes_written: 0,
            recorded: OnceLock::new(),
            warnings: Vec::new(),
            omitted_secrets: 0,
            skipped_terminating: Vec::new(),
            next_commands: Vec::new(),
            converted_from: BTreeMap::new(),
        })
    }
}

impl DirectoryRestore<'_> {
    /// Returns warnings if the plan writes Kubernetes Secrets or keys, which users do not expect in
    /// files.
    fn plaintext_warnings(&self) -> Vec<String> {
        let (mut secrets, mut keys, mut warnings) = (0, Vec::new(), Vec::new());
        for planned in &self.plan.items {
            let item = &self.backup.manifest().items[planned.index];
            if !matches!(planned.action, RestoreAction::Create | RestoreAction::Overwrite) {
                continue;
            } else if item.kind == ItemKind::Object {
                secrets += u64::from(diff::is_secret(item));
            } else if is_key(item) {
                keys.push(String::from_utf8_lossy(&planned.path));
            }
        }
        if secrets > 0 {
            let secrets = count(secrets, "Secret");
            warnings.push(format!(
                "the files include {secrets} without encryption; delete them after use"
            ));
        }
        if !keys.is_empty() {
            let more = if keys.len() > KEYS_NAMED_MAX { ", ..." } else { "" };
            warnings.push(format!(
                "the files include {} without encryption ({}{more}). Such files have credentials, \
                 for example Vault's root token and unseal keys; delete any that you do not need",
                count(keys.len() as u64, "key file"),
                escape::plain(&keys[..keys.len().min(KEYS_NAMED_MAX)].join(", "))
            ));
        }
        warnings
    }
}

/// Returns the selected source if exactly one of several is selected. It is restored directly into
/// the target, without a subdirectory.
fn only_source<'c>(choice: &'c RestoreItemSelection, manifest: &Manifest) -> Option<&'c str> {
    let mut sources =
        choice.sources.as_ref().filter(|_| manifest.source_statuses.len() > 1)?.iter();
    sources.next().filter(|_| sources.next().is_none()).map(String::as_str)
}

const fn kind(item: &Item) -> &'static str {
    match item.kind {
        ItemKind::File => "file",
        ItemKind::Directory => "directory",
        ItemKind::Symlink => "symlink",
        ItemKind::Object => "object",
        ItemKind::Record | ItemKind::Other(_) => "other",
    }
}

/// A planned restore into a directory.
pub struct DirectoryRestore<'p> {
    backup: &'p OpenedBackup,
    to: PathBuf,
    safety_directory: Option<PathBuf>,
    plan: Arc<TreePlan>,
    /// The target tree, once it is locked against other restores.
    locked: Option<TargetTree>,
    /// The target tree, once everything has been written.
    written: Option<Arc<TargetTree>>,
    digests: Arc<WrittenDigests>,
    bytes_written: u64,
    /// The changes in the journal, once they are recorded.
    recorded: OnceLock<Arc<Vec<journal::JournaledEntry>>>,
    /// Warnings to show with the plan.
    pub warnings: Vec<String>,
    /// See [`TargetRestore::omitted_secrets`].
    pub omitted_secrets: u64,
    /// The selected items that the caller omitted because they were being deleted.
    pub skipped_terminating: Vec<String>,
    /// The shell commands that put the restored files to use.
    pub next_commands: Vec<String>,
    /// If the caller converted items to these files, the original path of each file.
    pub converted_from: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl DirectoryRestore<'_> {
    async fn open(&self) -> Result<TargetTree, RestoreError> {
        let (to, random) = (self.to.clone(), self.backup.env().random.clone());
        let open = move || TargetTree::open(&to, ProcessPrivileges::of_this_process(), &*random);
        Ok(self.backup.env().blocking("open the target", open).await??)
    }

    async fn save_overwritten(
        &mut self,
        run: &RestoreRun<'_>,
    ) -> Result<Option<SafetyCopy>, RestoreError> {
        let totals = self.plan.totals;
        // A missing target is created only after all targets have saved their existing data.
        if totals.changes_nothing() || !self.to.exists() {
            return Ok(None);
        }
        let mut tree = self.open().await?;
        let mut kept = None;
        if totals.overwrite > 0 {
            let directory = self.safety_directory.as_deref();
            let safety =
                safety::create(self.backup, &self.plan, &self.to, directory, &run.progress).await?;
            tree.set_saved_files(safety.kept);
            kept = Some(SafetyCopy::File(safety.path));
        }
        self.locked = Some(tree);
        Ok(kept)
    }

    /// Applies the plan. Fails if a write fails or the target changed after planning.
    #[proto::boxed]
    pub async fn write(&mut self, run: &RestoreRun<'_>) -> Result<(), RestoreError> {
        if self.plan.totals.changes_nothing() {
            return Ok(());
        }
        let tree = match self.locked.take() {
            Some(tree) => tree,
            None => self.open().await?,
        };
        // On failure, dropping the tree removes partially written files.
        let tree = Arc::new(tree);
        self.digests = Arc::new(WrittenDigests::new(&self.plan, self.backup.manifest()));
        self.bytes_written =
            apply::apply(self.backup, &self.plan, (&tree, &self.digests), run).await?;
        self.written = Some(tree);
        Ok(())
    }

    /// Reads back every item that the plan did not skip and compares it with the manifest.
    /// Mismatches are recorded in the report and are not errors.
    #[proto::boxed]
    pub async fn verify(&mut self, run: &RestoreRun<'_>) -> Result<TargetReport, RestoreError> {
        let tree = self.written.take();
        let noted = tree.as_ref().map(|tree| (tree.unapplied(), tree.read_back()));
        let compared = self.compare_with(noted.unwrap_or_default(), run).await;
        if let Some(tree) = tree {
            self.backup
                .env()
                .blocking("restore directory permissions", move || tree.apply_deferred_modes())
                .await??;
        }
        compared
    }

    async fn compare_with(
        &self,
        (unapplied_by_path, read_back): (UnappliedByPath, VerifiedFiles),
        run: &RestoreRun<'_>,
    ) -> Result<TargetReport, RestoreError> {
        let (manifest, keyring) = (self.backup.manifest().clone(), self.backup.keyring().clone());
        let (plan, to, shown) = (self.plan.clone(), self.to.clone(), run.progress.clone());
        let (privileges, digests) = (ProcessPrivileges::of_this_process(), self.digests.clone());
        let mut report = report::initial_report(&unapplied_by_path, privileges.owners);
        let compared = self.backup.env().blocking("compare", move || {
            let failed = |path: &[u8], source| DirectoryError::Observe {
                path: full_path(&to, path),
                source,
            };
            let event = Mutex::new(ProgressEvent {
                bytes_total: plan.items.iter().map(|item| item.bytes).sum(),
                ..ProgressEvent::begin(Phase::Comparing)
            });
            let compare = |(first, items): (usize, &[TreePlanItem])| {
                let mut observer = TargetObserver::new(&to, &keyring, privileges)
                    .map_err(|e| failed(b"", e.source))?
                    .ignoring_unapplied(unapplied_by_path.clone())
                    .trusting_read_back(read_back.clone());
                let mut unequal = Vec::new();
                let items = items.iter().zip(first..);
                for (planned, at) in items.filter(|(it, _)| it.action != RestoreAction::Skip) {
                    observer.written = digests.of(at);
                    let observed = observer
                        .observe(&planned.path, &manifest.items[planned.index])
                        .map_err(|error| failed(&planned.path, error.source))?;
                    let what = difference(observed, planned.parent_only);
                    unequal.extend(what.map(|what| report::unequal(&planned.path, what)));
                    let mut event = lock(&event);
                    event.items += 1;
                    event.bytes_done += planned.bytes;
                    shown.on(*event);
                }
                Ok::<_, DirectoryError>(unequal)
            };
            // One observer must see all names of a hard-linked file.
            let has_links = manifest.items.iter().any(|item| item.hard_link.is_some());
            let half = (plan.items.len() / 2).max(ITEMS_PER_THREAD_MIN);
            let split = if has_links { plan.items.len() } else { half.min(plan.items.len()) };
            let (first, second) = plan.items.split_at(split);
            let unequal = std::thread::scope(|scope| {
                let other = (!second.is_empty()).then(|| scope.spawn(|| compare((split, second))));
                let mut unequal = compare((0, first))?;
                if let Some(other) = other {
                    unequal.extend(other.join().unwrap_or_else(|it| resume_unwind(it))?);
                }
                Ok::<_, DirectoryError>(unequal)
            })?;
            let compared = lock(&event).items;
            Ok::<_, DirectoryError>((compared, unequal))
        });
        (report.compared, report.items) = compared.await??;
        report.bytes_written = self.bytes_written;
        report::add_next_commands(&mut report, &self.next_commands);
        Ok(report)
    }
}

const fn difference(observed: ObservedState, parent_only: bool) -> Option<&'static str> {
    match observed {
        ObservedState::Same => None,
        // The directory is only an ancestor of selected items, so its attributes are not restored.
        ObservedState::Attributes | ObservedState::Times | ObservedState::EmptyTarget
            if parent_only =>
        {
            None
        }
        ObservedState::Absent => Some("missing"),
        ObservedState::Content => Some("content differs"),
        ObservedState::Attributes | ObservedState::HardLinked | ObservedState::EmptyTarget => {
            Some("attributes differ")
        }
        ObservedState::Times | ObservedState::RoundedTime => Some("timestamps differ"),
        ObservedState::Unreadable => Some("cannot be compared: no read permission"),
        ObservedState::Other | ObservedState::FullDirectory | ObservedState::Special => {
            Some("file type differs")
        }
    }
}

impl TargetRestore for DirectoryRestore<'_> {
    fn target(&self) -> &'static str {
        "directory"
    }

    fn destination(&self) -> String {
        self.to.to_string_lossy().into_owned()
    }

    fn display_location(&self, path: &[u8]) -> String {
        escape::path(full_path(&self.to, path))
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.plan.items.iter().map(TreePlanItem::planned))
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(diff::diff(self.backup, &self.plan, &self.to))
    }

    fn excludable(&self) -> Vec<(String, Vec<u8>)> {
        let manifest = self.backup.manifest();
        let items = self.plan.items.iter().map(|planned| (planned, &manifest.items[planned.index]));
        let files =
            items.filter(|(it, item)| !it.path.is_empty() && item.kind != ItemKind::Directory);
        files
            .map(|(planned, item)| {
                let original = self.converted_from.get(&item.key.path).cloned();
                let own =
                    || backup::restore::qualified_path(item, manifest.source_statuses.len() > 1);
                (String::from_utf8_lossy(&planned.path).into_owned(), original.unwrap_or_else(own))
            })
            .collect()
    }

    fn skipped_terminating(&self) -> Vec<String> {
        self.skipped_terminating.clone()
    }

    fn omitted_secrets(&self) -> u64 {
        self.omitted_secrets
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }

    fn dangling(&self) -> Vec<DanglingLink> {
        let exists =
            |path: &Vec<u8>| self.to.join(OsStr::from_bytes(path)).symlink_metadata().is_ok();
        let left = links::dangling_links(self.backup.manifest(), &self.plan).into_iter();
        let left = left.filter_map(|mut link| {
            link.needs.retain(|path| !exists(path));
            let shown = |path: &Vec<u8>| escape::path(OsStr::from_bytes(path));
            let needs: Vec<String> = link.needs.iter().map(shown).collect();
            (!needs.is_empty()).then(|| DanglingLink { link: shown(&link.path), needs })
        });
        left.collect()
    }

    fn logs_writes(&self) -> bool {
        true
    }

    fn unvalidated_reason(&self) -> Option<String> {
        None
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let (plan, to) = (self.plan.clone(), self.to.clone());
        let read = move || reviewed_state::read(&plan, &to);
        Box::pin(async move { Ok(self.backup.env().blocking("read the target", read).await?) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(self.save_overwritten(run))
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(async { self.record_plan().await.map(Some) })
    }

    fn journal_result(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        Box::pin(self.record_result())
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(self.write(run))
    }

    fn compare<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(self.verify(run))
    }
}
