//! The directory restore target, which writes backup items from any source as files.
//!
//! It inspects the existing files, saves those it will overwrite, writes without following symbolic
//! links, and compares the result with the backup.

mod apply;
mod attributes;
mod diff;
mod error;
mod links;
mod observe;
mod plan;
mod report;
mod safety;
mod tree;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use bundle::{Item, ItemKind, Manifest};

pub use error::DirectoryError;
pub(crate) use links::led_to;
use observe::{Observed, Observer, Rights};
use plan::{PlannedItem, Reason, TreePlan};
use tree::{Excuses, ReadBack, Tree, place};

use crate::opened::OpenedPoint;
use crate::progress::{Phase, ProgressEvent};
use crate::restore::{
    Action, Choice, Dangling, Difference, Fit, Kept, Part, Planned, Policy, Report, Request,
    RestoreError, Run, Step, Target,
};
use crate::shown;

/// A directory to restore into. It is created if it does not exist. If the backup has several
/// sources, each gets its own subdirectory, unless only one of them is restored here.
#[derive(Debug, Clone)]
pub struct Directory {
    /// Path of the directory.
    pub to: PathBuf,
}

impl Target for Directory {
    fn kind(&self) -> &'static str {
        "directory"
    }

    fn knows(&self, policy: Policy) -> bool {
        policy != Policy::Recreate
    }

    fn fit(&self, _item: &Item) -> Fit {
        Fit::Copy
    }

    fn plan<'a>(
        &'a self,
        point: &'a OpenedPoint,
        request: Request,
    ) -> Step<'a, Box<dyn Part + 'a>> {
        Box::pin(async move {
            let files = self.files(point, &request).await?;
            Ok(Box::new(files) as Box<dyn Part>)
        })
    }
}

impl Directory {
    /// Inspects the directory and plans an action for every selected item. Changes nothing.
    ///
    /// # Errors
    /// Fails if nothing matches, an item is unsafe, or the directory cannot be read. Conflicts are
    /// recorded in the plan and are not errors.
    pub async fn files<'p>(
        &self,
        point: &'p OpenedPoint,
        request: &Request,
    ) -> Result<Files<'p>, RestoreError> {
        let places = request.choice.places(point).await?;
        let (manifest, keyring) = (point.manifest().clone(), point.keyring().clone());
        let (to, choice, on_conflict) =
            (self.to.clone(), request.choice.clone(), request.on_conflict);
        let planned = point.env().blocking("plan a restore", move || {
            let mut chosen = plan::choose(&manifest, &choice.selection(), places.as_ref())?;
            if let Some(source) = only_source(&choice, &manifest) {
                plan::lift(&mut chosen, source);
            }
            let failed =
                |path: &[u8], source| DirectoryError::Observe { path: place(&to, path), source };
            let mut observer = Observer::new(&to, &keyring, Rights::of_this_process())
                .map_err(|error| failed(b"", error.source))?;
            let mut items = Vec::with_capacity(chosen.len());
            for chosen in chosen {
                let item = &manifest.items[chosen.index];
                let failed = |error: observe::ObserveError| failed(&chosen.path, error.source);
                let observed = observer.observe(&chosen.path, item).map_err(failed)?;
                let (action, reason) = plan::decide(observed, on_conflict, chosen.parent_only);
                let changes = match reason {
                    Reason::AttributesDiffer => {
                        observer.changes(&chosen.path, item).map_err(failed)?
                    }
                    _ => Vec::new(),
                };
                items.push(PlannedItem {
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
        Ok(Files {
            point,
            to: self.to.clone(),
            safety_directory: request.safety_directory.clone(),
            plan: Arc::new(planned.await??),
            locked: None,
            written: None,
            bytes_written: 0,
        })
    }
}

/// Returns the selected source if exactly one of several is selected. It is restored directly into
/// the target, without a subdirectory.
fn only_source<'c>(choice: &'c Choice, manifest: &Manifest) -> Option<&'c str> {
    let mut sources = choice.sources.as_ref().filter(|_| manifest.proofs.len() > 1)?.iter();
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
pub struct Files<'p> {
    point: &'p OpenedPoint,
    to: PathBuf,
    safety_directory: Option<PathBuf>,
    plan: Arc<TreePlan>,
    /// The target tree, once it is locked against other restores.
    locked: Option<Tree>,
    /// The target tree, once everything has been written.
    written: Option<Arc<Tree>>,
    bytes_written: u64,
}

impl Files<'_> {
    async fn open(&self) -> Result<Tree, RestoreError> {
        let (to, random) = (self.to.clone(), self.point.env().random.clone());
        let open = move || Tree::open(&to, Rights::of_this_process(), &*random);
        Ok(self.point.env().blocking("open the target", open).await??)
    }

    async fn keep_overwritten(&mut self, run: &Run<'_>) -> Result<Option<Kept>, RestoreError> {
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
                safety::make(self.point, &self.plan, &self.to, directory, &run.progress).await?;
            tree.keep(safety.kept);
            kept = Some(Kept::File(safety.path));
        }
        self.locked = Some(tree);
        Ok(kept)
    }

    /// Applies the plan. Fails if a write fails or the target changed after planning.
    pub async fn write(&mut self, run: &Run<'_>) -> Result<(), RestoreError> {
        if self.plan.totals.changes_nothing() {
            return Ok(());
        }
        let tree = match self.locked.take() {
            Some(tree) => tree,
            None => self.open().await?,
        };
        // On failure, dropping the tree removes partially written files.
        let tree = Arc::new(tree);
        self.bytes_written = apply::apply(self.point, &self.plan, &tree, &run.progress).await?;
        self.written = Some(tree);
        Ok(())
    }

    /// Reads back every item that the plan did not skip and compares it with the manifest.
    /// Mismatches are recorded in the report and are not errors.
    pub async fn read_again(&mut self, run: &Run<'_>) -> Result<Report, RestoreError> {
        let tree = self.written.take();
        let noted = tree.as_ref().map(|tree| (tree.excuses(), tree.read_back()));
        let compared = self.compare_with(noted.unwrap_or_default(), run).await;
        if let Some(tree) = tree {
            self.point
                .env()
                .blocking("restore directory permissions", move || tree.shut())
                .await??;
        }
        compared
    }

    async fn compare_with(
        &self,
        (excuses, read_back): (Excuses, ReadBack),
        run: &Run<'_>,
    ) -> Result<Report, RestoreError> {
        let (manifest, keyring) = (self.point.manifest().clone(), self.point.keyring().clone());
        let (plan, to, shown) = (self.plan.clone(), self.to.clone(), run.progress.clone());
        let rights = Rights::of_this_process();
        let mut report = report::begin(&excuses, rights.owners);
        let compared = self.point.env().blocking("compare", move || {
            let failed =
                |path: &[u8], source| DirectoryError::Observe { path: place(&to, path), source };
            let mut observer =
                Observer::new(&to, &keyring, rights).map_err(|e| failed(b"", e.source))?;
            observer = observer.excusing(excuses).believing(read_back);
            let mut event = ProgressEvent {
                bytes_total: plan.items.iter().map(|item| item.bytes).sum(),
                ..ProgressEvent::begin(Phase::Comparing)
            };
            let mut unequal = Vec::new();
            for planned in plan.items.iter().filter(|item| item.action != Action::Skip) {
                let observed = observer
                    .observe(&planned.path, &manifest.items[planned.index])
                    .map_err(|error| failed(&planned.path, error.source))?;
                event.items += 1;
                event.bytes_done += planned.bytes;
                if let Some(what) = difference(observed, planned.parent_only) {
                    unequal.push(report::unequal(&planned.path, what));
                }
                shown.on(event);
            }
            Ok::<_, DirectoryError>((event.items, unequal))
        });
        (report.compared, report.items) = compared.await??;
        report.bytes_written = self.bytes_written;
        Ok(report)
    }
}

const fn difference(observed: Observed, parent_only: bool) -> Option<&'static str> {
    match observed {
        Observed::Same => None,
        // The directory is only an ancestor of selected items, so its attributes are not restored.
        Observed::Attributes | Observed::Times | Observed::EmptyTarget if parent_only => None,
        Observed::Absent => Some("missing"),
        Observed::Content => Some("content differs"),
        Observed::Attributes | Observed::EmptyTarget => Some("attributes differ"),
        Observed::Times | Observed::RoundedTime => Some("timestamps differ"),
        Observed::Unreadable => Some("cannot be compared: no read permission"),
        Observed::Other | Observed::FullDirectory | Observed::Special => Some("file type differs"),
    }
}

impl Part for Files<'_> {
    fn target(&self) -> &'static str {
        "directory"
    }

    fn to(&self) -> String {
        self.to.to_string_lossy().into_owned()
    }

    fn place(&self, path: &[u8]) -> String {
        shown::path(place(&self.to, path))
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.plan.items.iter().map(PlannedItem::planned))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(diff::diff(self.point, &self.plan, &self.to))
    }

    fn dangling(&self) -> Vec<Dangling> {
        let is_there =
            |path: &Vec<u8>| self.to.join(OsStr::from_bytes(path)).symlink_metadata().is_ok();
        let left = links::left_links(self.point.manifest(), &self.plan).into_iter();
        let left = left.filter_map(|mut link| {
            link.needs.retain(|path| !is_there(path));
            let shown = |path: &Vec<u8>| shown::path(OsStr::from_bytes(path));
            let needs: Vec<String> = link.needs.iter().map(shown).collect();
            (!needs.is_empty()).then(|| Dangling { link: shown(&link.path), needs })
        });
        left.collect()
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(self.keep_overwritten(run))
    }

    fn apply<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(self.write(run))
    }

    fn compare<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(self.read_again(run))
    }
}
