//! Decides from a cluster's history which items `--deleted` and `--loss` restore, and in which
//! versions. Whatever a user might expect and does not get is named.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex};

use backup::diff::ItemPlaintext;
use backup::history::{HistoryItemFilter, HistoryReader};
use backup::source::loss::{Comparison, Damage};
use backup::text::escape::plain;
use bundle::{Completeness, Item, ItemKey, ItemKind};
use proto_types::{BackupId, Code, LogTime, Sequence, count, lock};
use source_kubernetes::selection_history::SelectionPart;
use source_kubernetes::{CLUSTER_ITEM, KindCatalog, ObjectFilter};
use sources::history::Timeline;

use super::deletion_caveats::{DeletionCaveat, DeletionsView, titles};
use super::loss::RecordedLoss;
use super::lost_versions::{Aftermath, ItemHistories, LostVersion, cover};
use super::parts::{needs_decrypted, selection_parts};
use crate::backup::compare::undecrypted::UndecryptedBackups;
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{
    defined_namespace, has_cluster, is_deleted, is_replaced, is_spread, object_name, pattern,
    rule_key, target_of, usual_target_flag,
};
use crate::backup::{BackupLocation, UnreadView};
use crate::name_list::first_names;
use crate::restore::RestoreContext;
use crate::restore::deletion_window::DeletionWindow;
use crate::shell::quoted;
use crate::{Error, Result, datetime};

/// Deletions that are further apart are separate groups.
const GROUP_GAP_MILLIS: u64 = 600_000;
/// For how long before a loss other deletions in its namespaces or folders are named.
const LOSS_LEAD_MILLIS: u64 = 3_600_000;
/// Maximum number of groups, or of items, that a suggested command line covers.
const SUGGESTED_MAX: usize = 10;
/// Maximum number of changes before a deletion that are checked for having spoiled the object.
const SPOILING_STEPS_MAX: usize = 3;

/// Deletions that followed each other closely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionGroup {
    pub window: DeletionWindow,
    /// Its time and its items.
    pub description: String,
}

/// The items to restore, by the backup that has their versions. The newest backup comes first.
pub(crate) struct LostItems {
    pub(super) backups: Vec<(Sequence, Vec<Item>)>,
    pub(super) loss: Option<RecordedLoss>,
    pub(super) view: DeletionsView,
}

impl LostItems {
    pub(crate) fn newest_backup(&self) -> Option<Sequence> {
        self.backups.first().map(|it| it.0)
    }
}

/// The history that a selection is made from.
struct History<'a> {
    context: &'a RestoreContext<'a>,
    cluster: &'a str,
    reader: &'a HistoryReader<'a>,
    timeline: &'a Timeline,
}

/// Returns the items that the restore's window or loss selects, or `None` if it has neither.
pub(crate) async fn find(context: &RestoreContext<'_>) -> Result<Option<LostItems>> {
    let (session, request) = (context.session, &context.request);
    let (window, id) = (context.observer.selected_deletions(), context.observer.selected_loss());
    let cluster = match context.backup {
        _ if window.is_none() && id.is_none() => return Ok(None),
        BackupLocation::Fleet { cluster, .. } => cluster,
        BackupLocation::File { .. } => return Err(Error::usage("an export file has no history")),
    };
    let loss = match id {
        Some(id) => Some(RecordedLoss::find(context, cluster, id).await?),
        None => None,
    };
    let start = loss.as_ref().map(|it| it.start_time.minus_millis(LOSS_LEAD_MILLIS));
    let start = start.or(window.map(|it| it.since.minus_millis(GROUP_GAP_MILLIS)));
    let (repository, keys) = (session.repository()?, std::slice::from_ref(context.key));
    let heads = Mutex::new(repository.heads()?);
    let backups = repository.open_history(cluster, start, keys, &heads).await?;
    repository.save_heads(&mut lock(&heads))?;
    let (reader, mut catalog) = (backups.reader(keys, 1), KindCatalog::default());
    catalog.add_backup(&backups.opened).await?;
    if !catalog.is_empty() && !context.options.choice.selects_everything()
        || !request.objects.names.is_empty()
    {
        catalog.add_history(&reader, &backups.infos).await?;
    }
    let parts = Arc::new(selection_parts(request, &backups.opened, &catalog)?);
    let source = loss.as_ref().map(|it| it.finding.subject.clone());
    let is_named: HistoryItemFilter = {
        let parts = parts.clone();
        Arc::new(move |item| {
            source.as_ref().is_none_or(|it| *it == item.key.source)
                && parts.iter().any(|it| it.matches_name(item))
        })
    };
    // Other items matter if they terminate, or identify an owner or Vault's storage.
    let named = is_named.clone();
    let tracked: HistoryItemFilter = Arc::new(move |item| {
        named(item)
            || is_deleted(item)
            || item.kind == ItemKind::Record
            || item.key.path == CLUSTER_ITEM
            || item.key.path.starts_with(b"core/Namespace/")
    });
    let (bar, progress) = session.manifest_progress();
    let read =
        sources::history::timeline(&reader, &backups.infos, (&tracked, start), &progress).await;
    bar.finish();
    let (timeline, mut unread) = read?;
    repository.take_removed(cluster, &mut unread).await?;

    let history = History { context, cluster, reader: &reader, timeline: &timeline };
    let mut histories = ItemHistories::new(&timeline, loss.is_some());
    let mut versions = histories.lost_versions(&*is_named);
    if histories.has_terminating() {
        history.find_owners(&mut histories, &versions).await?;
        versions = histories.lost_versions(&*is_named);
    }
    history.skip_spoiled(&mut versions).await?;
    let mut unclear = Vec::new();
    if loss.is_none() {
        unclear = history.mark_replaced(&mut versions).await?;
        versions.retain(|it| it.successor.is_none());
        history.mark_restored(&mut versions).await?;
    }
    let (mut versions, mut unreadable) = history.filter_contents(versions, &parts).await?;
    let is_inside = |place: usize| match (&loss, window) {
        (Some(loss), _) => loss.has(timeline.backups[place].info.sequence),
        (_, window) => window.is_some_and(|it| timeline.is_within(place, it.since, it.until)),
    };
    let first = (0..timeline.backups.len()).rfind(|place| is_inside(*place)).map_or(0, |it| it + 1);
    unread.retain(|(sequence, _)| {
        timeline.backups.get(first).is_none_or(|it| *sequence > it.info.sequence)
    });
    let unread = unread.into_iter().map(|(sequence, reason)| UnreadView {
        point: BackupId::new(cluster, sequence).to_string(),
        reason,
    });
    let mut view = DeletionsView {
        items: 0,
        points: Vec::new(),
        caveats: Vec::new(),
        unread: unread.collect(),
    };
    for period in &timeline.undecrypted_periods() {
        // The deletions of the period show in the backup that follows it.
        let mut places = period.places.start().saturating_sub(1)..=*period.places.end();
        let mut statuses = timeline.backups[*period.places.start()].source_statuses.iter();
        if statuses.any(|it| it.source == period.source && needs_decrypted(request, it))
            && loss.as_ref().is_none_or(|it| it.finding.subject == period.source)
            && places.any(&is_inside)
        {
            let backups = UndecryptedBackups::of(&timeline, period);
            let before = timeline.backups.get(period.places.end() + 1).map(|it| {
                plain(&format!(
                    ". For the versions from before that time, use --backup {}",
                    it.info.id()
                ))
            });
            session.observer().warn(&(backups.warning() + &before.unwrap_or_default()));
            let point = backups.newest.id().to_string();
            view.unread.push(UnreadView { point, reason: backups.cause() });
        }
    }
    unreadable.retain(|it| is_inside(it.shown));
    view.add(context, DeletionCaveat::Unreadable, &items(&unreadable), "");
    unclear.retain(|it| is_inside(it.shown) && it.aftermath == Aftermath::Different);
    history.name_other_versions(&items(&unclear), &mut view);
    // Helm prunes a release's history in every upgrade.
    let mut revisions: Vec<_> = versions
        .extract_if(.., |it| !history.names_items() && histories.has_later_revision(it.item))
        .collect();
    revisions.retain(|it| is_inside(it.shown) && it.successor.is_none());
    view.add(context, DeletionCaveat::EarlierRevision, &items(&revisions), "");
    // Vault deletes a token's keys to revoke it, and part of its storage would be inconsistent.
    if loss.is_none() {
        let mut storage = histories.extract_vault_storage(&mut versions);
        storage.retain(|it| is_inside(it.shown) && target_of(&request.targets, it.item).is_some());
        let advice = ". If Vault has lost its data, restore its folder from one backup";
        view.add(context, DeletionCaveat::VaultStorage, &items(&storage), advice);
    }
    let (inside, outside): (Vec<_>, Vec<_>) =
        versions.into_iter().partition(|it| is_inside(it.shown));
    let chosen = match (&loss, window) {
        (Some(loss), _) => history.select_loss(loss, (inside, outside), &mut view).await?,
        (_, Some(window)) => history.select_window(window, (inside, outside), &mut view)?,
        _ => Vec::new(),
    };
    let backups = history.finish(chosen, loss.as_ref(), &mut view)?;
    Ok(Some(LostItems { backups, loss, view }))
}

fn items<'t>(versions: &[LostVersion<'t>]) -> Vec<&'t Item> {
    versions.iter().map(|it| it.item).collect()
}

type Versions<'t> = Vec<LostVersion<'t>>;

impl<'a> History<'a> {
    fn time(&self, place: usize) -> LogTime {
        self.timeline.backups[place].info.committed_ms
    }

    /// Reads each item from the backup with the given index. An unreadable one is `None`.
    async fn contents(
        &self,
        items: impl Iterator<Item = (usize, &Item)>,
    ) -> Result<Vec<Option<ItemPlaintext>>> {
        let items: Vec<_> =
            items.map(|(place, item)| (&self.timeline.backups[place].info, item)).collect();
        Ok(self.reader.contents(&items).await?.into_iter().map(std::result::Result::ok).collect())
    }

    async fn find_owners(
        &self,
        histories: &mut ItemHistories<'a>,
        versions: &[LostVersion<'a>],
    ) -> Result<()> {
        let objects = versions.iter().filter(|it| it.successor.is_none()).filter_map(|it| {
            Some((
                *it.places.as_ref()?.start(),
                it.item,
                sources::kind_of_object(it.item)?.loss.objects?,
            ))
        });
        let objects: Vec<_> = objects.collect();
        let contents = self.contents(objects.iter().map(|it| (it.0, it.1))).await?;
        for ((_, item, rules), content) in objects.into_iter().zip(contents) {
            histories
                .owners
                .extend(content.map(|it| (&item.key, (rules.owners)(&item.key.path, &it))));
        }
        Ok(())
    }

    /// Takes each deleted object back to before the changes that had already spoiled it.
    async fn skip_spoiled(&self, versions: &mut [LostVersion<'a>]) -> Result<()> {
        // The index of a deletion, and that of a change which leads up to it. Newer changes come first.
        let mut steps = Vec::new();
        for (deleted, version) in versions.iter().enumerate().filter(|it| it.1.successor.is_none())
        {
            let Some(rules) = sources::kind_of_object(version.item).and_then(|it| it.loss.objects)
            else {
                continue;
            };
            let earlier = versions[..deleted].iter().enumerate().rev();
            let earlier = earlier
                .take_while(|(_, it)| it.item.key == version.item.key && it.successor.is_some());
            steps.extend(
                earlier.take(SPOILING_STEPS_MAX).map(|(changed, _)| (deleted, changed, rules)),
            );
        }
        let contents = self.sides(steps.iter().map(|it| &versions[it.1])).await?;
        let mut finished = None;
        for ((deleted, changed, rules), sides) in steps.into_iter().zip(contents) {
            let LostVersion { item, places, aftermath, .. } = versions[changed].clone();
            match finished != Some(deleted)
                && sides.is_some_and(|[old, new]| (rules.is_spoiled)(&item.key.path, &old, &new))
            {
                true => {
                    versions[deleted] = LostVersion {
                        item,
                        places,
                        aftermath,
                        precedes_spoiling: true,
                        ..versions[deleted].clone()
                    }
                }
                false => finished = Some(deleted),
            }
        }
        Ok(())
    }

    /// Turns a change into a deletion if a new rule took the ID of a deleted one between two backups.
    /// Returns the changes that may be either.
    async fn mark_replaced(&self, versions: &mut [LostVersion<'a>]) -> Result<Versions<'a>> {
        let is_changed_rule =
            |it: &LostVersion<'_>| it.successor.is_some() && rule_key(it.item).is_some();
        let changes =
            Vec::from_iter((0..versions.len()).filter(|at| is_changed_rule(&versions[*at])));
        let contents = self.sides(changes.iter().map(|at| &versions[*at])).await?;
        let mut unclear = Vec::new();
        for (at, sides) in changes.into_iter().zip(contents) {
            let version = &mut versions[at];
            match sides.and_then(|[old, new]| is_replaced(version.item, &old, &new)) {
                Some(true) => version.successor = None,
                Some(false) => {}
                None => unclear.push(version.clone()),
            }
        }
        Ok(unclear)
    }

    /// Recognizes the objects that a restore has recreated with other bytes, or replaced on purpose.
    async fn mark_restored(&self, versions: &mut [LostVersion<'a>]) -> Result<()> {
        let recreated = versions.iter_mut().filter(|it| it.aftermath == Aftermath::Different);
        let recreated = Vec::from_iter(recreated.filter_map(|it| {
            let rules = sources::kind_of_object(it.item)?.loss.objects?;
            Some(([(*it.places.as_ref()?.start(), it.item), it.current?], rules, it))
        }));
        let sides = Vec::from_iter(recreated.iter().flat_map(|it| it.0));
        let contents = self.contents(sides.into_iter()).await?;
        for ((_, rules, version), sides) in recreated.into_iter().zip(contents.chunks(2)) {
            if let [Some(old), Some(new)] = sides
                && (rules.is_restored)(&version.item.key.path, old, new)
            {
                version.aftermath = Aftermath::Same;
            }
        }
        // Once a PVC has its earlier volume again, its later versions were only temporary substitutes.
        let mut reattached = None;
        for version in versions {
            let is_claim =
                object_name(version.item).is_some_and(|it| it.kind.is("", "PersistentVolumeClaim"));
            if reattached == Some(&version.item.key) {
                version.aftermath = Aftermath::Same;
            } else if is_claim && version.aftermath == Aftermath::Same {
                reattached = Some(&version.item.key);
            }
        }
        Ok(())
    }

    /// Reads the old and the new content of each change, if both are readable.
    async fn sides<'v>(
        &self,
        changes: impl Iterator<Item = &'v LostVersion<'v>>,
    ) -> Result<Vec<Option<[ItemPlaintext; 2]>>> {
        let sides = changes
            .flat_map(|it| [(it.shown + 1, it.item), (it.shown, it.successor.unwrap_or(it.item))]);
        let mut contents = self.contents(sides).await?.into_iter();
        Ok(std::iter::from_fn(|| Some(contents.next()?.zip(contents.next()?).map(Into::into)))
            .collect())
    }

    /// Returns the versions that pass the filters on contents, and those that cannot be read.
    async fn filter_contents(
        &self,
        versions: Versions<'a>,
        parts: &[SelectionPart],
    ) -> Result<(Versions<'a>, Versions<'a>)> {
        if !parts.iter().any(|part| part.choice.needs_content()) {
            return Ok((versions, Vec::new()));
        }
        let place =
            |it: &LostVersion<'_>| it.places.as_ref().map_or(it.shown, |places| *places.start());
        let contents = self.contents(versions.iter().map(|it| (place(it), it.item))).await?;
        let (mut passed, mut unreadable) = (Vec::new(), Vec::new());
        for (version, content) in versions.into_iter().zip(contents) {
            let passes = |content: &[u8]| {
                parts
                    .iter()
                    .any(|it| it.matches_name(version.item) && it.choice.matches_content(content))
            };
            match content {
                Some(content) if passes(&content) => passed.push(version),
                Some(_) => {}
                None => unreadable.push(version),
            }
        }
        Ok((passed, unreadable))
    }

    /// Returns whether an object comes and goes in normal operation, as a Job does, and the user has
    /// not asked for it.
    fn is_transient(&self, item: &Item) -> bool {
        sources::kind_of_object(item).is_some_and(|kind| (kind.loss.comparison)(item).is_none())
            && ObjectFilter::helm_release_of(item).is_none()
            && !self.names_items()
    }

    /// Returns whether the user has selected items by name, kind or pattern.
    fn names_items(&self) -> bool {
        let (request, query) = (&self.context.request, &self.context.request.objects);
        !query.names.is_empty() || !query.kinds.is_empty() || !request.include.is_empty()
    }

    /// Removes and reports the versions that no target can restore, or that must not run again.
    fn keep_restorable(&self, versions: &mut Versions<'a>, view: &mut DeletionsView) {
        // A Job leaves the backups when it finishes, so only one that went with its namespace was running.
        let namespaces: HashSet<(String, usize)> = versions
            .iter()
            .filter_map(|it| Some((defined_namespace(it.item)?, it.shown)))
            .collect();
        let is_interrupted = |it: &LostVersion<'_>| {
            object_name(it.item)
                .and_then(|name| name.namespace)
                .is_some_and(|name| namespaces.contains(&(name, it.shown)))
        };
        let runs: Vec<_> = versions
            .extract_if(.., |it| self.is_transient(it.item) && !is_interrupted(it))
            .collect();
        view.add(
            self.context,
            DeletionCaveat::MayHaveFinished,
            &items(&runs),
            ". To restore one, name it",
        );
        let unknown: Vec<_> = versions.extract_if(.., |it| it.places.is_none()).collect();
        view.add(self.context, DeletionCaveat::Unreadable, &items(&unknown), "");
        let others: Vec<_> = versions
            .extract_if(.., |it| target_of(&self.context.request.targets, it.item).is_none())
            .collect();
        let mut others = items(&others);
        others.retain(|it| it.kind != ItemKind::Directory);
        let flag = |item: &Item| usual_target_flag([item].into_iter());
        others.sort_by_key(|it| flag(it));
        for own in others.chunk_by(|a, b| flag(a) == flag(b)) {
            let advice = format!(". Restore them with {}", flag(own[0]));
            view.add(self.context, DeletionCaveat::OtherTarget, own, &advice);
        }
    }

    /// Splits deletions into those that followed each other closely. The oldest come first.
    fn groups<'v>(&self, versions: &'v mut Versions<'a>) -> Vec<&'v [LostVersion<'a>]> {
        versions.sort_by_key(|it| std::cmp::Reverse(it.shown));
        let is_close = |a: &LostVersion<'_>, b: &LostVersion<'_>| {
            self.time(b.shown).millis_since(self.time(a.shown)) <= GROUP_GAP_MILLIS
        };
        versions.chunk_by(is_close).collect()
    }

    fn name_other_versions(&self, items: &[&Item], view: &mut DeletionsView) {
        let Some(first) = items.first() else { return };
        let name = plain(&quoted(&path_of(first)));
        let advice = format!(
            ". To compare them, run a command such as `strongroom history {name} --cluster {}`",
            self.cluster
        );
        view.add(self.context, DeletionCaveat::OtherVersions, items, &advice);
    }

    fn window_of(&self, versions: &[LostVersion<'_>], takes_all_groups: bool) -> DeletionWindow {
        let times = || versions.iter().map(|it| self.time(it.shown));
        DeletionWindow {
            since: times().min().unwrap_or_default(),
            until: times().max(),
            takes_all_groups,
        }
    }

    fn select_window(
        &self,
        window: DeletionWindow,
        (mut inside, mut outside): (Versions<'a>, Versions<'a>),
        view: &mut DeletionsView,
    ) -> Result<Versions<'a>> {
        let (observer, zone) = (self.context.observer, self.context.session.time_zone());
        // Once an item's last version is back, an earlier deletion must not replace it.
        let is_back =
            |it: &LostVersion<'_>| matches!(it.aftermath, Aftermath::Same | Aftermath::Edited);
        let last: HashMap<&ItemKey, bool> =
            inside.iter().map(|it| (&it.item.key, is_back(it))).collect();
        inside.retain(|it| !is_back(it));
        let superseded: Vec<_> = inside.extract_if(.., |it| last[&it.item.key]).collect();
        self.name_other_versions(&items(&superseded), view);
        self.keep_restorable(&mut inside, view);
        let groups = self.groups(&mut inside);
        let mut chosen = &groups.concat()[..];
        if groups.len() > 1 && !window.takes_all_groups {
            let describe = |group: &&[LostVersion<'_>]| {
                let (time, number) = (
                    datetime::local(self.time(group[0].shown), zone),
                    count(group.len() as u64, "item"),
                );
                let description = format!(
                    "{number} deleted at {time} ({})",
                    titles(group.iter().map(|it| it.item))
                );
                DeletionGroup { window: self.window_of(group, false), description }
            };
            let described: Vec<DeletionGroup> = groups.iter().map(describe).collect();
            chosen =
                match observer.choose_deletions(&described)?.and_then(|index| groups.get(index)) {
                    Some(group) => group,
                    None => return Err(self.choice_error(&described, self.window_of(chosen, true))),
                };
        }
        // A deletion can straddle an end of the window, or be recorded only by a later backup.
        let is_near = |it: &LostVersion<'_>| match window
            .until
            .filter(|until| self.time(it.shown) > *until)
        {
            Some(until) => {
                self.time(it.shown).millis_since(until) <= GROUP_GAP_MILLIS
                    || self
                        .timeline
                        .backups
                        .get(it.shown + 1)
                        .is_some_and(|it| it.info.committed_ms < until)
            }
            None => {
                window.since.millis_since(self.time(it.shown)) <= GROUP_GAP_MILLIS
                    || it.gone.is_some_and(|gone| {
                        self.timeline.is_within(gone, window.since, window.until)
                    })
            }
        };
        outside.retain(is_near);
        self.name_omitted(outside, chosen, view);
        if !chosen.is_empty() {
            observer.restores_deletions(
                self.window_of(chosen, groups.len() > 1 && window.takes_all_groups),
            );
        }
        if let Some(oldest) = self
            .timeline
            .backups
            .last()
            .filter(|it| it.info.committed_ms > window.since && it.info.sequence.get() > 1)
        {
            let time = datetime::local(oldest.info.committed_ms, zone);
            self.context.session.observer().warn(&format!(
                "the oldest kept backup is from {time}, so earlier deletions are unknown"
            ));
        }
        Ok(chosen.to_vec())
    }

    fn choice_error(&self, groups: &[DeletionGroup], whole: DeletionWindow) -> Error {
        let command = |window| self.context.observer.deletions_command(self.cluster, window);
        let message = format!(
            "nothing was restored: the window has {} groups of deletions, and some may be intended",
            groups.len()
        );
        let mut error = Error::usage(message);
        for group in &groups[groups.len().saturating_sub(SUGGESTED_MAX)..] {
            error = error.and_command(&format!(
                "to restore the {}, run:\n    {}",
                group.description,
                command(group.window)
            ));
        }
        error.and_command(&format!(
            "to restore all {} groups, run:\n    {}",
            groups.len(),
            command(whole)
        ))
    }

    /// Names the `others` that are still missing, and the `chosen` items that have other lost versions.
    fn name_omitted(
        &self,
        mut others: Versions<'a>,
        chosen: &[LostVersion<'a>],
        view: &mut DeletionsView,
    ) {
        let chosen: HashMap<&ItemKey, &Item> =
            chosen.iter().map(|it| (&it.item.key, it.item)).collect();
        others.retain(|it| it.successor.is_none() && it.item.kind != ItemKind::Directory);
        let mut repeated: Vec<_> =
            others.extract_if(.., |it| chosen.contains_key(&it.item.key)).collect();
        repeated.retain(|it| !it.item.same_value(chosen[&it.item.key]));
        self.name_other_versions(&items(&repeated), view);
        others.retain(|it| {
            it.aftermath == Aftermath::Missing
                && !self.is_transient(it.item)
                && target_of(&self.context.request.targets, it.item).is_some()
        });
        for group in self.groups(&mut others) {
            let command =
                self.context.observer.deletions_command(self.cluster, self.window_of(group, true));
            let advice = if group.iter().any(|it| it.places.is_none()) {
                ". `strongroom find --deleted` shows their last backups".to_owned()
            } else if group.len() > SUGGESTED_MAX || !self.context.request.objects.names.is_empty()
            {
                format!(". To preview their restore, run `{}`", command.previewed())
            } else {
                let patterns =
                    group.iter().map(|it| pattern(it.item, &self.timeline.backups[it.shown].info));
                let patterns: BTreeSet<String> = patterns.collect();
                let command =
                    patterns.iter().fold(command, |line, it| line.with(&["--include", it]));
                format!(". For these items, run `{}`", plain(&command.to_string()))
            };
            view.add(self.context, DeletionCaveat::NotSelected, &items(group), &advice);
        }
    }

    async fn select_loss(
        &self,
        loss: &RecordedLoss,
        (inside, mut others): (Versions<'a>, Versions<'a>),
        view: &mut DeletionsView,
    ) -> Result<Versions<'a>> {
        let (mut changes, deletions): (Vec<_>, Vec<_>) =
            inside.into_iter().partition(|it| it.successor.is_some());
        let (mut chosen, unrelated): (Vec<_>, Vec<_>) =
            deletions.into_iter().partition(|it| loss.has_deletion(it.item));
        let is_overwrite = loss
            .overwrites(changes.iter().filter_map(|it| Some((it.item, it.successor?))).collect());
        changes.retain(|it| it.successor.is_some_and(|new| is_overwrite(it.item, new)));
        if loss.scope.has_only_blanks {
            let mut sides = self.sides(changes.iter()).await?.into_iter();
            changes.retain(|it| {
                match ((loss.rules().comparison)(it.item), sides.next().flatten()) {
                    (Some(Comparison::Document(compare)), Some([old, new])) => {
                        compare(&old, &new) == Some(Damage::Blanked)
                    }
                    _ => true,
                }
            });
        }
        let later = others.iter().filter(|it| {
            it.successor.is_some() && loss.precedes(self.timeline.backups[it.shown].info.sequence)
        });
        let later: HashSet<&ItemKey> = later.map(|it| &it.item.key).collect();
        let changed = changes
            .iter()
            .filter(|it| it.aftermath == Aftermath::Different && later.contains(&it.item.key));
        view.add(
            self.context,
            DeletionCaveat::ChangedSince,
            &Vec::from_iter(changed.map(|it| it.item)),
            ". To keep an item, pass --exclude",
        );
        chosen.append(&mut changes);
        // The other versions of such an item are the damaged ones that its restore replaced.
        let edited = chosen.iter().filter(|it| it.aftermath == Aftermath::Edited);
        let edited: HashSet<&ItemKey> = edited.map(|it| &it.item.key).collect();
        let edited: Vec<_> = chosen.extract_if(.., |it| edited.contains(&it.item.key)).collect();
        view.add(self.context, DeletionCaveat::RestoredBefore, &items(&edited), "");
        self.keep_restorable(&mut chosen, view);
        // An earlier deletion of a chosen item is not worth a warning.
        let keys: HashSet<&ItemKey> = chosen.iter().map(|it| &it.item.key).collect();
        others.retain(|it| {
            !keys.contains(&it.item.key)
                || loss.precedes(self.timeline.backups[it.shown].info.sequence)
        });
        others.retain(|it| {
            loss.is_near(it.item)
                && loss.start_time.millis_since(self.time(it.shown)) <= LOSS_LEAD_MILLIS
        });
        // An item that was regenerated meanwhile may be as much of a loss as a missing one.
        others.extend(unrelated.into_iter().map(|it| match it.aftermath {
            Aftermath::Different => LostVersion { aftermath: Aftermath::Missing, ..it },
            _ => it,
        }));
        self.name_omitted(others, &chosen, view);
        Ok(chosen)
    }

    /// Says what to do about deletions that the `newest` backup does not show. A restore of that
    /// backup would also revert every other change, so it is only previewed.
    fn advice_for_later_deletions(&self, newest: &str) -> String {
        let advice = "check the window and the selection. If the items were deleted after that backup, \
                      take another one, and repeat this command";
        if !has_cluster(&self.context.request.targets) {
            return advice.to_owned();
        }
        let command =
            self.context.observer.deletions_command(self.cluster, self.window_of(&[], false));
        let preview = DeletionWindow::remove_from(command).with(&["--backup", newest]).previewed();
        format!(
            "{advice}. If PVCs are being deleted, first preview that backup for the command that keeps \
             their volumes:\n    {}",
            plain(&preview.to_string())
        )
    }

    /// Chooses one version of each item, and the backups to take them from.
    fn finish(
        &self,
        mut lost: Versions<'a>,
        loss: Option<&RecordedLoss>,
        view: &mut DeletionsView,
    ) -> Result<Vec<(Sequence, Vec<Item>)>> {
        let (context, observer) = (self.context, self.context.session.observer());
        lost.sort_by_key(|it| (&it.item.key, std::cmp::Reverse(it.shown)));
        let (mut chosen, mut repeated) = (Vec::new(), Vec::new());
        for versions in lost.chunk_by(|a, b| a.item.key == b.item.key) {
            // After an overwrite, the last version may be blank or encrypted.
            let version = versions.iter().find(|it| it.successor.is_some());
            let is_after_evidence = |it: &&LostVersion<'_>| {
                loss.is_some_and(|loss| {
                    self.timeline.backups[it.shown].info.sequence.get() > loss.scope.before_evidence
                })
            };
            let version = version.or(versions.iter().find(is_after_evidence)).or(versions.last());
            // A version that a restore of the chosen one has replaced is not a loss.
            let has_rival = |item: &&Item| {
                let sides = |it: &LostVersion<'a>| it.successor.into_iter().chain([it.item]);
                versions.iter().any(|it| sides(it).all(|side| !side.same_value(item)))
            };
            repeated.extend(version.map(|it| it.item).filter(has_rival));
            chosen.extend(version.cloned());
        }
        self.name_other_versions(&repeated, view);
        let blanked = chosen
            .iter()
            .filter(|it| it.precedes_spoiling && ObjectFilter::helm_release_of(it.item).is_none());
        view.add(
            context,
            DeletionCaveat::BeforeBlanking,
            &Vec::from_iter(blanked.map(|it| it.item)),
            "",
        );
        let after_gaps = chosen.iter().filter(|it| {
            self.timeline.follows_gap(it.shown) && it.item.kind != ItemKind::Directory
        });
        view.add(
            context,
            DeletionCaveat::Gap,
            &Vec::from_iter(after_gaps.map(|it| it.item)),
            ". Items that were only in those backups are unknown",
        );
        let Some(newest) = self.timeline.backups.first() else {
            return view.require_complete().map(|()| Vec::new());
        };
        let is_selected = |source: &String| {
            context
                .request
                .source
                .as_ref()
                .or(loss.map(|it| &it.finding.subject))
                .is_none_or(|it| it == source)
        };
        for status in newest
            .source_statuses
            .iter()
            .filter(|it| it.state != Completeness::Complete && is_selected(&it.source))
        {
            observer.warn(&plain(&format!("source {} is not complete in the newest backup, so its latest deletions may be unknown", status.source)));
        }
        let (id, time) = (
            plain(&newest.info.id().to_string()),
            datetime::local(newest.info.committed_ms, context.session.time_zone()),
        );
        if chosen.is_empty() {
            view.require_complete()?;
            let (message, remedy) = match loss {
                Some(loss) => (
                    format!("no item of loss {} is selected", loss.id()),
                    "use the target that the finding names, and omit any other filters".to_owned(),
                ),
                None => (
                    format!(
                        "nothing to restore: no selected item that was deleted in this window is missing from the newest backup, {id} of {time}"
                    ),
                    self.advice_for_later_deletions(&id),
                ),
            };
            return Err(Error::new(Code::NothingMatches, message).with_remedy(remedy));
        }
        // Only the last backup before the deletion is known to have the other parts in their last version.
        for version in chosen.iter_mut().filter(|it| loss.is_none() && is_spread(it.item)) {
            version.places = version.places.take().map(|it| *it.start()..=*it.start());
        }
        let backups = cover(&chosen);
        view.items = chosen.iter().filter(|it| it.item.kind != ItemKind::Directory).count();
        view.points =
            backups.iter().map(|it| self.timeline.backups[it.0].info.id().to_string()).collect();
        let (number, points) =
            (count(view.items as u64, "selected item"), plain(&first_names(&view.points)));
        observer.note(&match loss {
            Some(loss) => format!("loss {} has {number} in {points}", loss.id()),
            None => format!("the window has {number} in {points}. Deletions after the newest backup, {id} of {time}, are unknown"),
        });
        let owned = |(place, items): (usize, Vec<&Item>)| {
            (self.timeline.backups[place].info.sequence, items.into_iter().cloned().collect())
        };
        Ok(backups.into_iter().map(owned).collect())
    }
}
