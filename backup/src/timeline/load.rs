//! Reads a timeline, and supplies the facts that only the contents of items show: their labels and owners,
//! and whether they were blanked or restored.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bundle::{Item, ItemKind};
use proto_types::LogTime;

use super::events::SPOILED_MILLIS;
use super::{
    Aftermath, BeforeDeletion, Gap, ItemHistories, ItemRules, LostVersion, OtherVersion, Timeline,
    namespace_name, run_at,
};
use crate::diff::ItemPlaintext;
use crate::history::item_comparison::have_same_keys;
use crate::history::{
    BackupItems, HistoryItemFilter, HistoryReader, ItemChangeKind, UnreadBackups, walk,
};
use crate::items::secret_objects::helm_revision;
use crate::opened::BackupReadError;
use crate::progress::Progress;
use crate::restore::RestoreItemSelection;
use crate::source::loss::{Comparison, ObjectRules};
use crate::store::BackupInfo;

type Result<T> = std::result::Result<T, BackupReadError>;

/// Maximum number of changes before a deletion that are checked for having spoiled the object.
const SPOILING_STEPS_MAX: usize = 3;
const CLAIMS: &[u8] = b"core/PersistentVolumeClaim/";

/// Computes the changes between consecutive backups, given newest first, back to the first one
/// older than `since`. Fails in the same cases as [`crate::history::search`].
#[proto::boxed]
pub async fn read(
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
    (wanted, since): (&HistoryItemFilter, Option<LogTime>),
    rules: &'static ItemRules,
    progress: &dyn Progress,
) -> Result<(Timeline, UnreadBackups)> {
    let mut timeline = Timeline::new(wanted.clone(), rules);
    let see = |seen: BackupItems| {
        let is_done = since.is_some_and(|since| seen.info.committed_ms < since);
        timeline.add_older(seen);
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    // Apply the filter only to changed items, rather than to every item of every full manifest.
    let unread = walk(reader, backups, None, progress, see).await?;
    timeline.unreadable = unread.iter().map(|it| it.0).collect();
    Ok((timeline, unread))
}

/// A part of a selection that can be deleted separately: a named object, a Helm release, a
/// namespace or a pattern.
#[derive(Clone)]
pub struct SelectionPart {
    pub label: String,
    /// The source and the filter. Its patterns apply only through `names`.
    pub choice: RestoreItemSelection,
    pub names: HistoryItemFilter,
}

impl SelectionPart {
    /// Applies all criteria except those that need the item's content.
    pub fn matches_name(&self, item: &Item) -> bool {
        !item.key.path.is_empty() && self.choice.matches_name(item) && (self.names)(item)
    }
}

/// The items that a restore selects, in any backup.
#[derive(Clone)]
pub struct Selection {
    pub parts: Vec<SelectionPart>,
    /// Whether it names items or kinds, and so includes Jobs and the history of Helm releases.
    pub is_explicit: bool,
}

impl Selection {
    pub fn matches_name(&self, item: &Item) -> bool {
        self.parts.iter().any(|it| it.matches_name(item))
    }

    /// Returns the filter for the items that a timeline needs. Other items matter if they terminate, or
    /// identify a cluster, an owner or the storage of a Vault.
    pub fn tracked(&self, rules: &'static ItemRules) -> HistoryItemFilter {
        let selection = self.clone();
        Arc::new(move |item| {
            selection.matches_name(item)
                || (rules.is_deleted)(item)
                || item.kind == ItemKind::Record
                || item.key.path.is_empty()
                || item.key.path == rules.identity
                || namespace_name(item).is_some()
        })
    }
}

/// The deletions and changes of a selection.
pub struct LostItems<'t> {
    pub histories: ItemHistories<'t>,
    /// Each item's are oldest first.
    pub versions: Vec<LostVersion<'t>>,
    /// The versions that may be selected, but whose labels cannot be read.
    pub unreadable: Vec<LostVersion<'t>>,
    reader: &'t HistoryReader<'t>,
    selection: &'t Selection,
    /// The parts whose filters a content passes, by the address of its item. Empty without such filters.
    passes: HashMap<usize, Option<Vec<bool>>>,
}

fn address(item: &Item) -> usize {
    std::ptr::from_ref(item).addr()
}

impl<'t> LostItems<'t> {
    /// Finds the lost versions of a selection, in a timeline of its [tracked](Selection::tracked) items.
    #[proto::boxed]
    pub async fn find(
        reader: &'t HistoryReader<'t>,
        histories: ItemHistories<'t>,
        selection: &'t Selection,
    ) -> Result<Self> {
        let versions = histories.lost_versions(&|item| selection.matches_name(item));
        let (unreadable, passes) = Default::default();
        let mut lost = Self { histories, versions, unreadable, reader, selection, passes };
        if lost.histories.has_terminating() {
            lost.find_owners().await?;
        }
        lost.skip_spoiled().await?;
        lost.mark_restored().await?;
        lost.filter_contents().await?;
        Ok(lost)
    }

    /// Returns whether a version of the timeline belongs to a part of the selection.
    fn is_in(&self, item: &Item, part: usize) -> bool {
        let passes = self.passes.get(&address(item));
        self.selection.parts[part].matches_name(item)
            && passes.is_none_or(|it| it.as_ref().is_some_and(|it| it[part]))
    }

    /// Returns whether a version of the timeline is selected.
    pub fn is_selected(&self, item: &Item) -> bool {
        (0..self.selection.parts.len()).any(|part| self.is_in(item, part))
    }

    /// Returns whether the deletion of an item is part of normal operation, and it is not selected explicitly.
    pub fn is_routine(&self, item: &Item) -> bool {
        !self.selection.is_explicit
            && (self.histories.is_transient(item) || self.histories.has_later_revision(item))
    }

    /// Returns the deletions that are not routine.
    pub fn deletions(&self) -> impl Iterator<Item = &LostVersion<'t>> {
        self.versions.iter().filter(|it| it.successor.is_none() && !self.is_routine(it.item))
    }

    /// Finds the state before the deletion of the selection. See [`ItemHistories::before_deletion`].
    #[proto::boxed]
    pub async fn before_deletion(&self) -> Result<Option<BeforeDeletion<'t>>> {
        let (deletions, parts) =
            (Vec::from_iter(self.deletions().cloned()), self.selection.parts.len());
        let found =
            self.histories.before_deletion(&deletions, parts, &|item, part| self.is_in(item, part));
        let Some(mut found) = found else { return Ok(None) };
        // `helm uninstall` marks the release's record before it runs the hooks.
        let period = found.event.since.minus_millis(SPOILED_MILLIS)..=found.event.until;
        let changes = Vec::from_iter(self.versions.iter().filter(|it| {
            it.successor.is_some()
                && helm_revision(&it.item.key.path).is_some()
                && period.contains(&self.histories.timeline.time(it.shown))
        }));
        for (change, sides) in changes.iter().zip(self.sides(&changes).await?) {
            let runs = &self.histories.runs[&change.item.key];
            let is_current = found
                .place
                .and_then(|it| run_at(runs, it))
                .is_some_and(|it| it.first == change.shown);
            if is_current
                && sides
                    .is_some_and(|[_, new]| (self.histories.timeline.rules.is_uninstalling)(&new))
            {
                found.place = found.place.map(|it| it.max(change.shown + 1));
            }
        }
        Ok(Some(found))
    }

    /// Returns the selected versions across a gap that a user could prefer: not those that are blank, or
    /// that only have other keys.
    #[proto::boxed]
    pub async fn other_versions(
        &self,
        gap: &Gap,
        wanted: &(dyn Fn(&Item) -> bool + Sync),
    ) -> Result<Vec<&'t Item>> {
        let timeline = self.histories.timeline;
        let mut versions = timeline.other_versions(gap, &|it| wanted(it) && self.is_selected(it));
        versions.retain(|it| {
            !self.is_routine(it.new) && (it.new.size > 0 || it.new.kind != ItemKind::File)
        });
        let needs_content = |it: &mut OtherVersion<'_>| {
            let [old, new] = [gap.before, it.place].map(|at| &timeline.backups[at].info);
            it.old.is_some_and(|item| {
                self.rules_of(item).is_some()
                    || !have_same_keys(old, new) && item.size == it.new.size
            })
        };
        let compared = Vec::from_iter(versions.extract_if(.., needs_content));
        let pairs =
            compared.iter().map(|it| [(gap.before, it.old.unwrap_or(it.new)), (it.place, it.new)]);
        for (version, sides) in compared.iter().zip(self.pairs(pairs.collect()).await?) {
            let is_equal = sides.as_ref().is_some_and(|[old, new]| !old.is_empty() && old == new);
            versions.extend((!is_equal && !self.is_spoiled(version.new, sides)).then_some(version));
        }
        Ok(versions.into_iter().map(|it| it.new).collect())
    }

    /// Reads the old and the new content of each change, if both are readable.
    #[proto::boxed]
    pub async fn sides(
        &self,
        changes: &[&LostVersion<'t>],
    ) -> Result<Vec<Option<[ItemPlaintext; 2]>>> {
        let pair = |it: &&LostVersion<'t>| {
            [(it.shown + 1, it.item), (it.shown, it.successor.unwrap_or(it.item))]
        };
        self.pairs(changes.iter().map(pair).collect()).await
    }

    async fn pairs(
        &self,
        pairs: Vec<[(usize, &Item); 2]>,
    ) -> Result<Vec<Option<[ItemPlaintext; 2]>>> {
        let items = Vec::from_iter(pairs.into_iter().flatten().map(|it| self.located(it)));
        let mut contents = self.reader.contents(&items).await?.into_iter().map(|it| it.ok());
        Ok(std::iter::from_fn(|| Some(contents.next()?.zip(contents.next()?).map(Into::into)))
            .collect())
    }

    fn located<'i>(&self, (place, item): (usize, &'i Item)) -> (&'t BackupInfo, &'i Item) {
        (&self.histories.timeline.backups[place].info, item)
    }

    fn rules_of(&self, item: &Item) -> Option<ObjectRules> {
        (self.histories.timeline.rules.of_object)(item)?.objects
    }

    fn is_spoiled(&self, item: &Item, sides: Option<[ItemPlaintext; 2]>) -> bool {
        let both = self.rules_of(item).zip(sides);
        both.is_some_and(|(rules, [old, new])| (rules.is_spoiled)(&item.key.path, &old, &new))
    }

    /// Lets the deletion of each object begin with that of its owners.
    async fn find_owners(&mut self) -> Result<()> {
        let deleted = self.versions.iter().filter(|it| it.successor.is_none());
        let objects = deleted.filter_map(|it| Some((*it.places.as_ref()?.start(), it.item)));
        let objects = objects.filter(|it| self.rules_of(it.1).is_some());
        let objects = Vec::from_iter(objects.map(|it| self.located(it)));
        for ((_, item), content) in objects.iter().zip(self.reader.contents(&objects).await?) {
            if let Some((rules, content)) = self.rules_of(item).zip(content.ok()) {
                self.histories.owners.insert(&item.key, (rules.owners)(&item.key.path, &content));
            }
        }
        self.versions = self.histories.lost_versions(&|item| self.selection.matches_name(item));
        Ok(())
    }

    /// Takes each deleted object back to before the changes that had already spoiled it.
    async fn skip_spoiled(&mut self) -> Result<()> {
        // The index of a deletion, and that of a change which leads up to it. Newer changes come first.
        let mut steps = Vec::new();
        for (deleted, version) in self.versions.iter().enumerate() {
            if version.successor.is_none() && self.rules_of(version.item).is_some() {
                let earlier = self.versions[..deleted].iter().enumerate().rev();
                let earlier = earlier.take_while(|(_, it)| {
                    it.item.key == version.item.key && it.successor.is_some()
                });
                steps.extend(
                    earlier.take(SPOILING_STEPS_MAX).map(|(changed, _)| (deleted, changed)),
                );
            }
        }
        let contents =
            self.sides(&Vec::from_iter(steps.iter().map(|it| &self.versions[it.1]))).await?;
        let mut finished = None;
        for ((deleted, changed), sides) in steps.into_iter().zip(contents) {
            let LostVersion { item, places, aftermath, .. } = self.versions[changed].clone();
            if finished != Some(deleted) && self.is_spoiled(item, sides) {
                let version = &mut self.versions[deleted];
                *version = LostVersion {
                    item,
                    places,
                    aftermath,
                    precedes_spoiling: true,
                    ..version.clone()
                };
            } else {
                finished = Some(deleted);
            }
        }
        Ok(())
    }

    /// Counts a PVC that has lost its volume as deleted. Git can recreate it before a backup misses it.
    #[proto::boxed]
    pub async fn mark_recreated_claims(&mut self) -> Result<()> {
        let changes = self.versions.iter().enumerate();
        let changes = changes
            .filter(|(_, it)| it.successor.is_some() && it.item.key.path.starts_with(CLAIMS));
        let (indexes, changes): (Vec<_>, Vec<_>) = changes.unzip();
        let contents = self.sides(&changes).await?;
        for (index, sides) in indexes.into_iter().zip(contents) {
            let item = self.versions[index].item;
            let rules = (self.histories.timeline.rules.of_object)(item);
            if let Some(Comparison::Document(compare)) = rules.and_then(|it| (it.comparison)(item))
                && sides.is_some_and(|[old, new]| compare(&old, &new).is_some())
            {
                self.versions[index].successor = None;
            }
        }
        self.mark_restored().await
    }

    /// Recognizes the deleted objects that a restore has recreated with other bytes, or replaced on purpose.
    async fn mark_restored(&mut self) -> Result<()> {
        let recreated = self.versions.iter().enumerate().filter_map(|(index, it)| {
            let is_recreated = it.successor.is_none() && it.aftermath == Aftermath::Different;
            let rules = self.rules_of(it.item).filter(|_| is_recreated)?;
            Some(((index, rules), [(*it.places.as_ref()?.start(), it.item), it.current?]))
        });
        let (recreated, pairs): (Vec<_>, Vec<_>) = recreated.unzip();
        for ((index, rules), sides) in recreated.into_iter().zip(self.pairs(pairs).await?) {
            let version = &mut self.versions[index];
            if sides
                .is_some_and(|[old, new]| (rules.is_restored)(&version.item.key.path, &old, &new))
            {
                version.aftermath = Aftermath::Same;
            }
        }
        // Once a PVC has its earlier volume again, its later versions were only temporary substitutes.
        let mut reattached = None;
        for version in self.versions.iter_mut().filter(|it| it.successor.is_none()) {
            let key = &version.item.key;
            if reattached == Some(key) {
                version.aftermath = Aftermath::Same;
            } else if key.path.starts_with(CLAIMS) && version.aftermath == Aftermath::Same {
                reattached = Some(key);
            }
        }
        Ok(())
    }

    /// Applies the filters that need the contents, such as label selectors.
    async fn filter_contents(&mut self) -> Result<()> {
        let parts = &self.selection.parts;
        if !parts.iter().any(|part| part.choice.needs_content()) {
            return Ok(());
        }
        let runs = self.histories.runs.values().flatten();
        let runs = runs.filter(|it| {
            it.change != ItemChangeKind::Deleted && self.selection.matches_name(it.item)
        });
        let items = Vec::from_iter(runs.map(|it| self.located((it.first, it.item))));
        let passes =
            |content: &[u8]| parts.iter().map(|it| it.choice.matches_content(content)).collect();
        let results = self.reader.map_contents(&items, passes).await?;
        self.passes =
            items.iter().zip(results).map(|(it, passes)| (address(it.1), passes.ok())).collect();
        for version in std::mem::take(&mut self.versions) {
            if self.is_selected(version.item) {
                self.versions.push(version);
            } else if self.passes.get(&address(version.item)) == Some(&None) {
                self.unreadable.push(version);
            }
        }
        Ok(())
    }
}
