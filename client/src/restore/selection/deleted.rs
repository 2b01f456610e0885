//! Decides from a cluster's history which items `--deleted` and `--loss` restore, and in which
//! versions. Whatever a user might expect and does not get is named.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use backup::history::UnreadBackups;
use backup::text::escape::plain;
use backup::timeline::{
    Aftermath, Event, ItemHistories, LostItems, LostVersion, PAUSE_MILLIS, Timeline, cover,
};
use bundle::{Completeness, Item, ItemKey, ItemKind};
use proto_types::{BackupId, Code, LogTime, Sequence, count};
use source_kubernetes::ObjectFilter;

use super::deletion_caveats::{DeletionCaveat, DeletionsView};
use super::history::{self, needs_decrypted};
use super::loss::RecordedLoss;
use crate::backup::compare::undecrypted::UndecryptedBackups;
use crate::backup::deletions::titles;
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{
    defined_namespace, has_cluster, is_replaced, is_spread, object_name, rule_key, target_of,
    usual_target_flag, vault_storage_folder,
};
use crate::backup::readings::{self, SourceAge};
use crate::backup::{BackupLocation, UnreadView};
use crate::command_line::{Choice, ChoiceReason};
use crate::name_list::first_names;

use crate::restore::{DeletionWindow, RestoreContext, When};
use crate::shell::quoted;
use crate::{Error, Result, datetime};

/// Deletions that are further apart are separate groups.
const GROUP_GAP_MILLIS: u64 = 2 * PAUSE_MILLIS;
/// For how long before a loss other deletions in its namespaces or folders are named.
const LOSS_LEAD_MILLIS: u64 = 3_600_000;
/// The period before the newest backup whose deletions count as recent.
const RECENT_MILLIS: u64 = 24 * 3_600_000;
/// Maximum number of events that are offered.
const OFFERED_MAX: usize = 10;

/// The versions to restore, by the backup that has them. The newest backup comes first.
pub(crate) struct ChosenVersions {
    pub(super) backups: Vec<(Sequence, Vec<Item>)>,
    pub(super) loss: Option<RecordedLoss>,
    pub(super) view: DeletionsView,
    pub(super) ages: Vec<SourceAge>,
    /// The items that no backup with their version has read.
    pub(super) carried: Vec<Item>,
    /// The exact period of the deletions.
    pub(super) window: Option<DeletionWindow>,
}

impl ChosenVersions {
    pub(crate) fn newest_backup(&self) -> Option<Sequence> {
        self.backups.first().map(|it| it.0)
    }
}

/// The history that a selection is made from.
struct History<'a> {
    context: &'a RestoreContext<'a>,
    cluster: &'a str,
    lost: &'a LostItems<'a>,
    timeline: &'a Timeline,
    window: DeletionWindow,
    loss: Option<&'a RecordedLoss>,
}

/// Returns the items that the restore's window or loss selects, or `None` if it has neither.
pub(crate) async fn find(context: &RestoreContext<'_>) -> Result<Option<ChosenVersions>> {
    let (session, request) = (context.session, &context.request);
    let (mut window, id) = match request.when {
        When::Deleted(window) => (window, None),
        When::Loss(id) => (DeletionWindow::default(), Some(id)),
        When::Location | When::BeforeDeletion => return Ok(None),
    };
    let BackupLocation::Fleet { cluster, .. } = context.backup else {
        return Err(Error::usage("an export file has no history"));
    };
    let start = window.since.map(|it| it.minus_millis(GROUP_GAP_MILLIS));
    let backups = history::open(session, context.key, cluster, start).await?;
    let (infos, reader) = (&backups.infos, backups.reader(std::slice::from_ref(context.key), 1));
    let loss = match id {
        Some(id) => Some(RecordedLoss::find(context, &backups.opened, id).await?),
        None => None,
    };
    // An item that is named, or one old deletion, can be anywhere in the history.
    let mut start = match &loss {
        Some(loss) => {
            let before = infos.iter().find(|it| it.sequence.get() <= loss.start);
            before.map(|it| it.committed_ms.minus_millis(LOSS_LEAD_MILLIS))
        }
        None if start.is_some()
            || !request.objects.names.is_empty()
            || !request.include.is_empty() =>
        {
            start
        }
        None => Some(window.until.unwrap_or(infos[0].committed_ms).minus_millis(RECENT_MILLIS)),
    };
    loop {
        let end = infos.partition_point(|it| start.is_none_or(|start| it.committed_ms >= start));
        let read = &infos[..infos.len().min(end + 1)];
        let selection = history::selection(request, &reader, read).await?;
        let (timeline, mut unread) = history::read(session, &reader, read, &selection).await?;
        session.repository()?.take_removed(cluster, &mut unread).await?;
        let mut histories = ItemHistories::new(&timeline);
        histories.counts_dropped_sources = loss.is_some();
        let mut lost = LostItems::find(&reader, histories, &selection).await?;
        let unclear = if loss.is_none() { mark_replaced(&mut lost).await? } else { Vec::new() };
        let history = History {
            context,
            cluster,
            lost: &lost,
            timeline: &timeline,
            window,
            loss: loss.as_ref(),
        };
        if loss.is_none() && window.since.is_none() {
            match history.recent_window()? {
                None if read.len() < infos.len() => {
                    start = None;
                    continue;
                }
                None => return Err(history.nothing_to_restore(&unread)),
                Some(named) => window = named,
            }
        }
        let chosen = History { window, ..history }.choose(&unread, unclear).await?;
        return Ok(Some(ChosenVersions { loss, ..chosen }));
    }
}

/// Turns a change into a deletion if a new rule or PVC replaced a deleted one between two backups.
/// Returns the changes that may be either.
async fn mark_replaced<'t>(lost: &mut LostItems<'t>) -> Result<Versions<'t>> {
    lost.mark_recreated_claims().await?;
    let is_changed_rule =
        |it: &LostVersion<'_>| it.successor.is_some() && rule_key(it.item).is_some();
    let contents =
        lost.sides(&Vec::from_iter(lost.versions.iter().filter(|it| is_changed_rule(it)))).await?;
    let mut unclear = Vec::new();
    for (version, sides) in lost.versions.iter_mut().filter(|it| is_changed_rule(it)).zip(contents)
    {
        match sides.and_then(|[old, new]| is_replaced(version.item, &old, &new)) {
            Some(true) => version.successor = None,
            Some(false) => {}
            None => unclear.push(version.clone()),
        }
    }
    Ok(unclear)
}

fn items<'t>(versions: &[LostVersion<'t>]) -> Vec<&'t Item> {
    versions.iter().map(|it| it.item).collect()
}

type Versions<'t> = Vec<LostVersion<'t>>;

impl<'a> History<'a> {
    fn time(&self, place: usize) -> LogTime {
        self.timeline.time(place)
    }

    /// Returns whether a backup may show deletions of the window.
    fn is_inside(&self, place: usize) -> bool {
        match self.loss {
            Some(loss) => loss.has(self.timeline.backups[place].info.sequence),
            None => self.timeline.is_within(
                place,
                self.window.since.unwrap_or_default(),
                self.window.until,
            ),
        }
    }

    /// Returns whether a target takes an item. Without a named target, each event has its own.
    fn has_target(&self, item: &Item) -> bool {
        let request = &self.context.request;
        request.is_target_implied || target_of(&request.targets, item).is_some()
    }

    /// Returns a test for the Consul keys in which a Vault stores its data. Vault deletes a token's keys to
    /// revoke it, and part of its storage would be inconsistent.
    fn vault_storage(&self) -> impl Fn(&Item) -> bool {
        let runs = self.lost.histories.runs.iter();
        let folders =
            Vec::from_iter(runs.filter_map(|(key, runs)| {
                Some((&key.source, vault_storage_folder(runs[0].item)?))
            }));
        move |item| {
            folders.iter().any(|it| *it.0 == item.key.source && item.key.path.starts_with(it.1))
        }
    }

    /// Handles a request without a start. Returns the window of the last deletions of named items, or `None` if
    /// nothing was deleted. Otherwise, fails with the events to choose from.
    fn recent_window(&self) -> Result<Option<DeletionWindow>> {
        let is_stored = self.vault_storage();
        let open = self.lost.deletions().filter(|it| {
            self.is_inside(it.shown)
                && !it.is_back()
                && self.has_target(it.item)
                && !is_stored(it.item)
        });
        let open = Vec::from_iter(open);
        let last = HashMap::<_, _>::from_iter(open.iter().map(|it| (&it.item.key, (*it).clone())));
        if !last.is_empty() && last.keys().all(|key| self.context.request.names(&key.path)) {
            return Ok(Some(self.window_of(&Vec::from_iter(last.into_values()), true)));
        }
        let mut events = self.lost.histories.events(open);
        let end = self.window.until.unwrap_or_else(|| self.time(0));
        let recent = events.iter().filter(|it| end.millis_since(it.until) <= RECENT_MILLIS).count();
        events.truncate(recent.max(1));
        match &events[..] {
            [] => Ok(None),
            _ => Err(self.choice_error("choose one of the recent deletions", &events)),
        }
    }

    fn choice_error(&self, problem: &str, events: &[Event<'a>]) -> Error {
        let mut choices = self.context.event_choices(self.timeline, events, true);
        let omitted = choices.drain(choices.len().min(OFFERED_MAX)..).count();
        let all = Vec::from_iter(events.iter().flat_map(|it| it.versions.iter().cloned()));
        let mut full_only = BTreeMap::<_, Vec<&Item>>::new();
        for it in &all {
            if let Some(key) = it.places.as_ref().zip(source_vault::full_restore_guide(it.item)) {
                full_only.entry((*key.0.start(), key.1)).or_default().push(it.item);
            }
        }
        if events.len() > 1
            && full_only.is_empty()
            && all.iter().all(|it| target_of(&self.context.request.targets, it.item).is_some())
        {
            let command =
                self.context.window_command(self.window_of(&all, true).to_args(self.cluster));
            let backup = &self.timeline.backups[events[0].before(self.timeline).unwrap_or(0)].info;
            let description =
                format!("all {} deletions, {}", events.len(), count(all.len() as u64, "item"));
            choices.push(Choice::new(ChoiceReason::Deletion, backup, &description, command));
        }
        let problem = match omitted {
            _ if choices.is_empty() && !full_only.is_empty() => "no command can be offered".into(),
            0 => problem.to_owned(),
            _ => format!("{problem}. To list {omitted} earlier ones, pass --until TIME"),
        };
        let error = Error::choice_needed(&format!("{problem}. {}", self.horizon()), choices);
        full_only.into_iter().take(OFFERED_MAX).fold(error, |error, ((place, guide), items)| {
            let (id, items) = (self.timeline.backups[place].info.id(), titles(items));
            error.and_command(&format!("only a full restore of {id} returns {items}; see {guide}"))
        })
    }

    /// Says until when deletions are known.
    fn horizon(&self) -> String {
        let sources = self.timeline.backups.iter().take(1).flat_map(|it| &it.source_statuses);
        let sources = sources.map(|it| &it.source).filter(|it| self.is_selected(it));
        let times = sources.map(|it| {
            readings::describe(it, self.timeline.backups[0].reading(it), self.context.session)
        });
        format!("Later deletions are unknown: {}", Vec::from_iter(times).join(", "))
    }

    fn is_selected(&self, source: &String) -> bool {
        let only = self.context.request.source.as_ref().or(self.loss.map(|it| &it.finding.subject));
        only.is_none_or(|it| it == source)
    }

    /// Returns a view with the parts of the window that are unknown, and warns about them.
    fn view(&self, unread: &UnreadBackups) -> DeletionsView {
        let (timeline, observer) = (self.timeline, self.context.session.observer());
        let first = (0..timeline.backups.len())
            .rfind(|place| self.is_inside(*place))
            .map_or(0, |it| it + 1);
        let unread = unread.iter().filter(|it| {
            timeline.backups.get(first).is_none_or(|older| it.0 > older.info.sequence)
        });
        let unread = unread.map(|(sequence, reason)| UnreadView {
            point: BackupId::new(self.cluster, *sequence).to_string(),
            reason: reason.clone(),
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
            let matters = |it: &bundle::SourceStatus| {
                it.source == period.source
                    && self.is_selected(&it.source)
                    && needs_decrypted(&self.context.request, it)
            };
            if statuses.any(matters) && places.any(|it| self.is_inside(it)) {
                let backups = UndecryptedBackups::of(timeline, period);
                let before = timeline.backups.get(period.places.end() + 1).map(|it| {
                    plain(&format!(
                        ". For the versions from before that time, use --backup {}",
                        it.info.id()
                    ))
                });
                observer.warn(&(backups.warning() + &before.unwrap_or_default()));
                view.unread.push(UnreadView {
                    point: backups.newest.id().to_string(),
                    reason: backups.cause(),
                });
            }
        }
        let newest = timeline.backups.iter().take(1).flat_map(|it| &it.source_statuses);
        for status in
            newest.filter(|it| it.state != Completeness::Complete && self.is_selected(&it.source))
        {
            observer.warn(&plain(&format!(
                "source {} is not complete in the newest backup, so its latest deletions may be unknown",
                status.source
            )));
        }
        view
    }

    /// Chooses the versions of the window or the loss.
    async fn choose(
        &self,
        unread: &UnreadBackups,
        mut unclear: Versions<'a>,
    ) -> Result<ChosenVersions> {
        let (context, lost, mut view) = (self.context, self.lost, self.view(unread));
        let unreadable = lost.unreadable.iter().filter(|it| self.is_inside(it.shown));
        view.add(
            context,
            DeletionCaveat::Unreadable,
            &Vec::from_iter(unreadable.map(|it| it.item)),
            "",
        );
        unclear.retain(|it| self.is_inside(it.shown) && it.aftermath == Aftermath::Different);
        self.name_other_versions(&items(&unclear), &mut view);

        let is_candidate = |it: &&LostVersion<'_>| match self.loss {
            Some(loss) => it.item.key.source == loss.finding.subject,
            None => it.successor.is_none(),
        };
        let versions = lost.versions.iter().filter(is_candidate).cloned();
        let (inside, outside): (Vec<_>, Vec<_>) = versions.partition(|it| {
            // A named item is in the window at any stage of its deletion.
            let is_named = self.loss.is_none() && context.request.names(&it.item.key.path);
            let end = it.gone.filter(|_| is_named).unwrap_or(it.shown);
            (end..=it.shown).any(|place| self.is_inside(place))
        });
        let chosen = match self.loss {
            Some(loss) => self.select_loss(loss, (inside, outside), &mut view).await?,
            None => self.select_window((inside, outside), &mut view)?,
        };
        if chosen.is_empty() {
            view.require_complete()?;
            return Err(self.nothing_matches());
        }
        Ok(self.finish(chosen, view))
    }

    /// Removes and reports the versions that no target can restore, or that must not run again.
    fn keep_restorable(&self, versions: &mut Versions<'a>, view: &mut DeletionsView) {
        // Helm prunes a release's history in every upgrade.
        let is_revision =
            |it: &Item| self.lost.is_routine(it) && !self.lost.histories.is_transient(it);
        let mut revisions: Vec<_> = versions.extract_if(.., |it| is_revision(it.item)).collect();
        revisions.retain(|it| it.successor.is_none());
        view.add(self.context, DeletionCaveat::EarlierRevision, &items(&revisions), "");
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
        let mut runs: Vec<_> = versions
            .extract_if(.., |it| self.lost.is_routine(it.item) && !is_interrupted(it))
            .collect();
        // An erased volume cannot return.
        runs.retain(|it| !it.item.key.path.starts_with(b"core/PersistentVolume/"));
        view.add(
            self.context,
            DeletionCaveat::MayHaveFinished,
            &items(&runs),
            ". To restore one, name it",
        );
        let unknown: Vec<_> = versions.extract_if(.., |it| it.places.is_none()).collect();
        view.add(self.context, DeletionCaveat::Unreadable, &items(&unknown), "");
        let others: Vec<_> = versions.extract_if(.., |it| !self.has_target(it.item)).collect();
        let mut others = items(&others);
        others.retain(|it| it.kind != ItemKind::Directory);
        let flag = |item: &Item| usual_target_flag([item].into_iter());
        others.sort_by_key(|it| flag(it));
        for own in others.chunk_by(|a, b| flag(a) == flag(b)) {
            let advice = format!(". Restore them with {}", flag(own[0]));
            view.add(self.context, DeletionCaveat::OtherTarget, own, &advice);
        }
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
        DeletionWindow { since: times().min(), until: times().max(), takes_all_groups }
    }

    fn select_window(
        &self,
        (mut inside, mut outside): (Versions<'a>, Versions<'a>),
        view: &mut DeletionsView,
    ) -> Result<Versions<'a>> {
        let (window, is_stored) = (self.window, self.vault_storage());
        let since = window.since.unwrap_or_default();
        outside.retain(|it| !is_stored(it.item));
        let mut storage: Vec<_> = inside.extract_if(.., |it| is_stored(it.item)).collect();
        storage.retain(|it| self.has_target(it.item));
        let advice = ". If Vault has lost its data, restore its folder from one backup";
        view.add(self.context, DeletionCaveat::VaultStorage, &items(&storage), advice);
        // Once an item's last version is back, an earlier deletion must not replace it.
        let last: HashMap<&ItemKey, bool> =
            inside.iter().map(|it| (&it.item.key, it.is_back())).collect();
        inside.retain(|it| !it.is_back());
        let superseded: Vec<_> = inside.extract_if(.., |it| last[&it.item.key]).collect();
        self.name_other_versions(&items(&superseded), view);
        self.keep_restorable(&mut inside, view);

        let times = BTreeSet::from_iter(inside.iter().map(|it| self.time(it.shown)));
        let pauses = times
            .iter()
            .zip(times.iter().skip(1))
            .filter(|it| it.1.millis_since(*it.0) > GROUP_GAP_MILLIS);
        let groups = pauses.count() + 1;
        let problem = if groups > 1 && !window.takes_all_groups {
            Some(format!("the window has {groups} groups of deletions, and some may be intended"))
        } else {
            let is_foreign = |it: &LostVersion<'_>| {
                it.item.kind != ItemKind::Directory
                    && target_of(&self.context.request.targets, it.item).is_none()
            };
            inside.iter().any(is_foreign).then(|| "the deleted items need a target".to_owned())
        };
        if let Some(problem) = problem {
            return Err(self.choice_error(&problem, &self.lost.histories.events(&inside)));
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
                since.millis_since(self.time(it.shown)) <= GROUP_GAP_MILLIS
                    || it
                        .gone
                        .is_some_and(|gone| self.timeline.is_within(gone, since, window.until))
            }
        };
        outside.retain(is_near);
        self.name_omitted(outside, &inside, view);
        if let Some(oldest) = self
            .timeline
            .backups
            .last()
            .filter(|it| it.info.committed_ms > since && it.info.sequence.get() > 1)
        {
            let time = datetime::local(oldest.info.committed_ms, self.context.session.time_zone());
            self.context.session.observer().warn(&format!(
                "the oldest kept backup is from {time}, so earlier deletions are unknown"
            ));
        }
        Ok(inside)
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
                && !self.lost.is_routine(it.item)
                && self.has_target(it.item)
        });
        for event in self.lost.histories.events(&others) {
            let advice = match self
                .context
                .event_choices(self.timeline, std::slice::from_ref(&event), true)
                .first()
            {
                Some(choice) => format!(". For these items, run `{}`", choice.command),
                None => ". `strongroom find --deleted` shows their last backups".to_owned(),
            };
            view.add(self.context, DeletionCaveat::NotSelected, &event.items(), &advice);
        }
    }

    async fn select_loss(
        &self,
        loss: &RecordedLoss,
        (inside, mut others): (Versions<'a>, Versions<'a>),
        view: &mut DeletionsView,
    ) -> Result<Versions<'a>> {
        let mut chosen = loss.versions(self.lost).await?;
        let own = HashSet::<_>::from_iter(chosen.iter().map(|it| (&it.item.key, it.shown)));
        let is_unrelated = |it: &LostVersion<'_>| {
            it.successor.is_none() && !own.contains(&(&it.item.key, it.shown))
        };
        let unrelated = Vec::from_iter(inside.into_iter().filter(is_unrelated));
        let is_later =
            |it: &LostVersion<'_>| self.timeline.backups[it.shown].info.sequence.get() > loss.end;
        let later = others.iter().filter(|it| it.successor.is_some() && is_later(it));
        let later: HashSet<&ItemKey> = later.map(|it| &it.item.key).collect();
        let changed = chosen.iter().filter(|it| {
            it.successor.is_some()
                && it.aftermath == Aftermath::Different
                && later.contains(&it.item.key)
        });
        view.add(
            self.context,
            DeletionCaveat::ChangedSince,
            &Vec::from_iter(changed.map(|it| it.item)),
            ". To keep an item, pass --exclude",
        );

        // The other versions of such an item are the damaged ones that its restore replaced.
        let edited = chosen.iter().filter(|it| it.aftermath == Aftermath::Edited);
        let edited: HashSet<&ItemKey> = edited.map(|it| &it.item.key).collect();
        let edited: Vec<_> = chosen.extract_if(.., |it| edited.contains(&it.item.key)).collect();
        view.add(self.context, DeletionCaveat::RestoredBefore, &items(&edited), "");
        self.keep_restorable(&mut chosen, view);
        // An earlier deletion of a chosen item is not worth a warning.
        let keys: HashSet<&ItemKey> = chosen.iter().map(|it| &it.item.key).collect();
        let start = self.timeline.backups.iter().find(|it| it.info.sequence.get() <= loss.start);
        let start = start.map(|it| it.info.committed_ms).unwrap_or_default();
        others.retain(|it| {
            (!keys.contains(&it.item.key) || is_later(it))
                && loss.is_near(it.item)
                && start.millis_since(self.time(it.shown)) <= LOSS_LEAD_MILLIS
        });
        // An item that was regenerated meanwhile may be as much of a loss as a missing one.
        others.extend(unrelated.into_iter().map(|it| match it.aftermath {
            Aftermath::Different => LostVersion { aftermath: Aftermath::Missing, ..it },
            _ => it,
        }));
        self.name_omitted(others, &chosen, view);
        Ok(chosen)
    }

    fn nothing_to_restore(&self, unread: &UnreadBackups) -> Error {
        self.view(unread).require_complete().err().unwrap_or_else(|| self.nothing_matches())
    }

    fn nothing_matches(&self) -> Error {
        if let Some(loss) = self.loss {
            return Error::new(
                Code::NothingMatches,
                format!("no item of loss {} is selected", loss.id()),
            )
            .with_remedy("use the target that the finding names, and omit any other filters");
        }
        let place = if self.window.since.is_some() { " in this window" } else { "" };
        let message = format!(
            "nothing to restore: no selected item that was deleted{place} is still missing. {}",
            self.horizon()
        );
        let mut remedy =
            "check the window and the selection. If the items were deleted after that time, \
                          take another backup, and repeat this command"
                .to_owned();
        // A restore of the newest backup would also revert every other change, so it is only previewed.
        let request = &self.context.request;
        let newest = self.timeline.backups.first().filter(|_| has_cluster(&request.targets));
        if let Some(newest) = newest {
            let mut preview = self.context.backup_command(&newest.info.id().to_string());
            if request.is_target_implied {
                preview = preview.with(&["--to-kubernetes"]);
            }
            remedy += &format!(
                ". If the agent is down, or PVCs are still being deleted, preview the newest backup's \
                 Kubernetes objects instead:\n    {}",
                plain(&preview.previewed().to_string())
            );
        }
        let is_unread = |backup: &backup::timeline::BackupMetadata| {
            backup
                .source_statuses
                .iter()
                .any(|it| self.is_selected(&it.source) && !backup.was_read(&it.source))
        };
        let is_unknown =
            self.timeline.backups.first().is_some_and(is_unread) && self.window.until.is_none();
        Error::new(if is_unknown { Code::Partial } else { Code::NothingMatches }, plain(&message))
            .with_remedy(remedy)
    }

    /// Chooses one version of each item, and the backups to take them from.
    fn finish(&self, mut lost: Versions<'a>, mut view: DeletionsView) -> ChosenVersions {
        let (context, loss, timeline) = (self.context, self.loss, self.timeline);
        // Once some items are back, the others may be further apart.
        let window = loss.is_none().then(|| self.window_of(&lost, true));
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
        self.name_other_versions(&repeated, &mut view);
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
        let last = chosen.iter().filter(|it| it.item.kind != ItemKind::Directory);
        let last =
            Vec::from_iter(last.filter_map(|it| Some((*it.places.as_ref()?.start(), it.item))));
        let ages = SourceAge::before_deletions(timeline, &last);
        let carried = last.iter().filter(|it| timeline.backups[it.0].is_unread(it.1));
        let carried = carried.map(|it| it.1.clone()).collect();
        // Only the last backup before the deletion is known to have the other parts in their last version.
        for version in chosen.iter_mut().filter(|it| loss.is_none() && is_spread(it.item)) {
            version.places = version.places.take().map(|it| *it.start()..=*it.start());
        }
        for version in &mut chosen {
            version.places = version.later_value.map(|it| it..=it).or(version.places.take());
        }
        let backups = cover(&chosen);
        view.items = chosen.iter().filter(|it| it.item.kind != ItemKind::Directory).count();
        view.points =
            backups.iter().map(|it| self.timeline.backups[it.0].info.id().to_string()).collect();
        let (number, points) =
            (count(view.items as u64, "selected item"), plain(&first_names(&view.points)));
        context.session.observer().note(&match loss {
            Some(loss) => format!("loss {} has {number} in {points}", loss.id()),
            None if self.window.until.is_some() => format!("the window has {number} in {points}"),
            None => format!("the window has {number} in {points}. {}", self.horizon()),
        });
        let owned = |(place, items): (usize, Vec<&Item>)| {
            (self.timeline.backups[place].info.sequence, items.into_iter().cloned().collect())
        };
        let backups = backups.into_iter().map(owned).collect();
        ChosenVersions { backups, loss: None, view, ages, carried, window }
    }
}
