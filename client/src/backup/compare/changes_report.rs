//! Builds the report of items that changed between backups in a time range: groups of related
//! changes, and notes about missing information per cluster. Performs no I/O.

use std::collections::HashMap;

use backup::diff::field_managers::ChangeAttribution;
use backup::diff::{ContentComparison, ItemGrouping, RenderedChange};
use backup::history::{self, ChangeBurst, ChangeEvent, ItemChangeKind};
use backup::inspect::item_kind_name;
use backup::items::secret_objects::helm_revision;
use backup::text::stored_text;
use backup::timeline::{Timeline, namespace_name};
use bundle::{Completeness, Item};
use jiff::tz::TimeZone;
use proto_types::{BackupId, LogTime, Sequence};
use serde::Serialize;

use super::changes::{ChangesRequest, ClusterChanges, Deletion};

use super::scan::{ClusterAnswer, require_fully_read};
use crate::backup::items::filter::path_of;
use crate::backup::items::targets;
use crate::backup::{ErrorView, ItemId, NameFilter, UnreadView, gaps_note};
use crate::{Error, Result, datetime};

/// The changes in a time range.
#[derive(Serialize)]
pub struct ChangesView {
    pub since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Newest first.
    pub groups: Vec<GroupView>,
    /// Number of routine changes, such as timestamps and counters, that are hidden.
    pub left_out: usize,
    /// All selected clusters.
    pub clusters: Vec<ClusterChangesView>,
    /// The error that names the clusters that could not be read fully.
    #[serde(skip)]
    pub incomplete: Option<Error>,
    /// Newest first. Only [`Client::change_feed`](crate::Client::change_feed) reports them, and
    /// omits their changes from `groups`.
    #[serde(skip)]
    pub deleted_namespaces: Vec<NamespaceDeletionView>,
}

/// The deletion of a namespace with its contents.
pub struct NamespaceDeletionView {
    pub cluster: String,
    pub name: String,
    /// The Namespace object.
    pub id: ItemId,
    /// Commit time of the first backup that shows the deletion.
    pub at: LogTime,
    /// That time, or the range in which the deletion lies, for display.
    pub at_local: String,
    /// Number of objects that were removed with the namespace.
    pub objects: usize,
    /// The last backup from before the deletion, unless that began before the time range.
    pub last_point: Option<String>,
    /// The `restore` arguments that reverse the deletion.
    pub restore_args: Vec<String>,
}

impl NamespaceDeletionView {
    fn of(timeline: &Timeline, item: &Item, deletion: &Deletion, zone: &TimeZone) -> Self {
        let (info, (after, at)) =
            (&timeline.backups[deletion.shown].info, timeline.time_of(deletion.shown));
        let (cluster, name) =
            (info.cluster_name.clone(), namespace_name(item).unwrap_or_default().to_owned());
        let ItemRestoreView { last_point, restore_args, .. } =
            ItemRestoreView::of(info, Some(deletion), targets::namespace_args(&name, item, info));
        let (id, at_local) =
            (ItemId::new(&item.key.source, &item.key.path), format_time_range(after, at, zone));
        Self {
            cluster,
            name,
            id,
            at,
            at_local,
            objects: deletion.items - 1,
            last_point,
            restore_args,
        }
    }
}

/// Related changes, which may have happened in several clusters.
#[derive(Serialize)]
pub struct GroupView {
    pub source: String,
    #[serde(flatten)]
    pub home: ItemGrouping,
    /// Newest first.
    pub clusters: Vec<BurstView>,
    /// The changes in the first of the clusters, newest first.
    pub changes: Vec<ChangeView>,
}

/// The backups of one cluster in which a group of changes appeared.
#[derive(Serialize)]
pub struct BurstView {
    pub cluster: String,
    /// The last backup without any of the changes.
    pub old_point: String,
    /// The first backup with all of the changes.
    pub new_point: String,
    /// Commit time of the earliest retained backup with one of the changes. `last_at` is that of
    /// the last change.
    pub first_at: String,
    pub last_at: String,
    /// Set if backups are missing: the first change happened between this time and `first_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    #[serde(skip)]
    pub said: String,
}

/// One changed item.
#[derive(Serialize)]
pub struct ChangeView {
    pub path: String,
    pub kind: &'static str,
    pub change: ItemChangeKind,
    pub point: String,
    pub at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    #[serde(skip)]
    pub said: String,
    #[serde(flatten)]
    pub attribution: ChangeAttribution,
    #[serde(flatten)]
    pub told: RenderedChange,
    /// In a feed, set if the change represents all changes to the records of a Helm release.
    #[serde(skip)]
    pub helm_summary: Option<String>,
    /// In a feed, how to restore a deleted item in each cluster of its group.
    #[serde(skip)]
    pub restores: Vec<ItemRestoreView>,
}

/// The restore of one deleted item.
pub struct ItemRestoreView {
    pub cluster: String,
    /// The last backup with the item, unless its deletion had already begun in that.
    pub last_point: Option<String>,
    /// The `restore` arguments that reverse the deletion.
    pub restore_args: Vec<String>,
}

impl ItemRestoreView {
    /// `selection` selects the items and their target, in case the deletion began before the time range.
    fn of(
        backup: &backup::store::BackupInfo,
        deletion: Option<&Deletion>,
        selection: Vec<String>,
    ) -> Self {
        let cluster = backup.cluster_name.clone();
        let (before, args) = deletion.and_then(|it| it.restore.clone()).unzip();
        let search = || {
            [crate::backup::deletions::DeletionWindow::default().to_args(&cluster), selection]
                .concat()
        };
        Self {
            last_point: before.map(|it| BackupId::new(&cluster, it).to_string()),
            restore_args: args.unwrap_or_else(search),
            cluster,
        }
    }

    fn find(
        event: &ChangeEvent<'_>,
        answers: &[ClusterAnswer<'_, ClusterChanges>],
    ) -> Option<Self> {
        let answer =
            answers.iter().find(|(name, _)| *name == event.cluster)?.1.as_ref().ok()?.as_ref()?;
        let (info, item) = (
            &answer.timeline.backups[answer.timeline.place_of(event.backups[1])?].info,
            &event.pair.item,
        );
        let deletion = answer.deletions.get(&(item.key.clone(), info.sequence));
        Some(Self::of(info, deletion, targets::item_args(item, info, false, false)))
    }
}

/// The completeness of one cluster's changes.
#[derive(Default, Serialize)]
pub struct ClusterChangesView {
    pub cluster: String,
    /// Commit time of the cluster's latest backup. Later changes are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_at: Option<String>,
    /// `proven` or `unproven`, if the backup was decrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<&'static str>,
    /// Sources that are not watched, so that their changes appear late.
    pub late_sources: Vec<String>,
    /// Notes about missing information.
    pub notes: Vec<String>,
    /// Backups that exist but could not be read.
    pub unread: Vec<UnreadView>,
    /// The error that prevented reading the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorView>,
    #[serde(skip)]
    pub is_quiet: bool,
}

impl ChangesView {
    pub(super) fn of(
        answers: &[ClusterAnswer<'_, ClusterChanges>],
        options: &ChangesRequest,
        (names, is_feed): (&NameFilter, bool),
        zone: &TimeZone,
    ) -> Self {
        let (since, until) = (options.since, options.until);
        let (mut all, mut deleted_namespaces) = (Vec::new(), Vec::new());
        for (cluster, answer) in answers {
            let Ok(Some(answer)) = answer else { continue };
            let timeline = &answer.timeline;
            let is_merged = |namespace: &Item| is_feed && (answer.wanted)(namespace);
            let shown = answer.deleted_namespaces.iter().filter(|it| is_merged(&it.0));
            deleted_namespaces.extend(
                shown.map(|(item, it)| NamespaceDeletionView::of(timeline, item, it, zone)),
            );
            for mut event in events(cluster, answer).filter(|it| (answer.wanted)(&it.pair.item)) {
                let item = &event.pair.item;
                let is_ending =
                    event.change == ItemChangeKind::Deleted || targets::is_deleted(item);
                let within = answer.deleted_namespaces.iter().find(|(namespace, it)| {
                    is_ending
                        && timeline
                            .place_of(event.backups[1])
                            .is_some_and(|at| (it.gone..=it.shown).contains(&at))
                        && timeline.is_in_namespace(item, namespace)
                });
                // To undo any part of a namespace's deletion, restore the backup from before all of it.
                event.backups[0] =
                    within.and_then(|it| it.1.restore.as_ref()).map_or(event.backups[0], |it| it.0);
                all.extend(within.is_none_or(|it| !is_merged(&it.0)).then_some(event));
            }
        }
        deleted_namespaces.sort_by_key(|deletion| std::cmp::Reverse(deletion.at));
        if names.only_deleted {
            all.retain(|event| event.change == ItemChangeKind::Deleted);
        }
        let found = all.len();
        all.retain(|event| options.all || event.rendered.is_significant());
        let left_out = found - all.len();
        let group = |bursts: Vec<ChangeBurst<'_>>| {
            let mut group = GroupView::of(&bursts, options.lines.brief, zone);
            if is_feed {
                group.add_restores(&bursts, answers);
                group.summarize_helm_records(&bursts);
            }
            group
        };
        let cluster =
            |(name, answer): &(&str, _)| ClusterChangesView::of(name, answer, (since, until), zone);
        Self {
            since: datetime::rfc3339(since),
            until: until.map(datetime::rfc3339),
            groups: history::groups(all).into_iter().map(group).collect(),
            left_out,
            clusters: answers.iter().map(cluster).collect(),
            incomplete: require_fully_read(answers, "changes", |it| it.unread.is_empty()).err(),
            deleted_namespaces,
        }
    }
}

fn events<'e>(
    cluster: &'e str,
    answer: &'e ClusterChanges,
) -> impl Iterator<Item = ChangeEvent<'e>> {
    let timeline = &answer.timeline;
    timeline.steps.iter().zip(&answer.rendered).flat_map(move |(step, rendered)| {
        let backups = [step.older, step.newer].map(|index| timeline.backups[index].info.sequence);
        let (after, at) = timeline.time_of(step.newer);
        step.pairs.iter().zip(rendered).filter_map(move |(pair, rendered)| {
            let is_as_before =
                pair.before.as_ref().is_some_and(|old| old.same_metadata(&pair.item));
            let change = match (pair.change, rendered.likeness) {
                (ItemChangeKind::Sealed, ContentComparison::Same) if is_as_before => return None,
                (ItemChangeKind::Sealed, ContentComparison::Same) => ItemChangeKind::Attributes,
                (
                    ItemChangeKind::Sealed,
                    ContentComparison::Differs | ContentComparison::Restless,
                ) => ItemChangeKind::Changed,
                (change, _) => change,
            };
            Some(ChangeEvent { cluster, backups, at, after, change, pair, rendered })
        })
    })
}

/// Formats a time, or the range in which it lies.
fn format_time_range(after: Option<LogTime>, at: LogTime, zone: &TimeZone) -> String {
    match after {
        Some(after) => {
            format!("between {} and {}", datetime::local(after, zone), datetime::local(at, zone))
        }
        None => datetime::local(at, zone),
    }
}

impl GroupView {
    fn of(bursts: &[ChangeBurst<'_>], is_brief: bool, zone: &TimeZone) -> Self {
        let burst = |events: &ChangeBurst<'_>| {
            let (newest, oldest) = (&events[0], &events[events.len() - 1]);
            let (cluster, [first, last]) =
                (newest.cluster, [oldest, newest].map(|event| datetime::local(event.at, zone)));
            BurstView {
                cluster: cluster.to_owned(),
                old_point: BackupId::new(
                    cluster,
                    events.iter().map(|it| it.backups[0]).fold(oldest.backups[0], Sequence::min),
                )
                .to_string(),
                new_point: BackupId::new(cluster, newest.backups[1]).to_string(),
                first_at: datetime::rfc3339(oldest.at),
                last_at: datetime::rfc3339(newest.at),
                after: oldest.after.map(datetime::rfc3339),
                said: match oldest.after.or(newest.after) {
                    Some(after) => format_time_range(Some(after.min(oldest.at)), newest.at, zone),
                    None if first == last => last,
                    None => format!("{first} to {last}"),
                },
            }
        };
        let change = |event: &ChangeEvent<'_>| ChangeView {
            path: path_of(&event.pair.item),
            kind: item_kind_name(event.pair.item.kind),
            change: event.change,
            point: BackupId::new(event.cluster, event.backups[1]).to_string(),
            at: datetime::rfc3339(event.at),
            after: event.after.map(datetime::rfc3339),
            said: format_time_range(event.after, event.at, zone),
            attribution: event.rendered.attribution.clone(),
            told: if is_brief { RenderedChange::default() } else { event.rendered.clone() },
            helm_summary: None,
            restores: Vec::new(),
        };
        let newest = &bursts[0][0];
        Self {
            source: newest.pair.item.key.source.clone(),
            home: newest.rendered.home.clone(),
            clusters: bursts.iter().map(burst).collect(),
            changes: bursts[0].iter().map(change).collect(),
        }
    }

    fn add_restores(
        &mut self,
        bursts: &[ChangeBurst<'_>],
        answers: &[ClusterAnswer<'_, ClusterChanges>],
    ) {
        let mut restores: HashMap<String, Vec<ItemRestoreView>> = HashMap::new();
        for event in bursts.iter().flatten().filter(|it| it.change == ItemChangeKind::Deleted) {
            let of_item = restores.entry(path_of(&event.pair.item)).or_default();
            if of_item.last().is_none_or(|newer| newer.cluster != event.cluster) {
                of_item.extend(ItemRestoreView::find(event, answers));
            }
        }
        for change in self.changes.iter_mut().filter(|it| it.change == ItemChangeKind::Deleted) {
            change.restores = restores.remove(&change.path).unwrap_or_default();
        }
    }

    /// Replaces the changes to a release's records with one, if they include a new revision.
    fn summarize_helm_records(&mut self, bursts: &[ChangeBurst<'_>]) {
        let added = bursts[0]
            .iter()
            .zip(0..)
            .filter_map(|(it, at)| Some((history::added_revision(it)?, at)));
        let (Some(((_, first), _)), Some(((release, last), at))) =
            (added.clone().min(), added.max())
        else {
            return;
        };
        let revisions = match first == last {
            _ if bursts.len() > 1 => "a new revision".to_owned(),
            true => format!("revision {last}"),
            false => format!("revisions {first} to {last}"),
        };
        let mut summary = self.changes.remove(at);
        summary.helm_summary = Some(format!("Helm release {release}: {revisions}"));
        summary.told = RenderedChange::default();
        self.changes.retain(|it| helm_revision(it.path.as_bytes()).is_none());
        self.changes.insert(0, summary);
    }
}

impl ClusterChangesView {
    fn of(
        cluster: &str,
        answer: &Result<Option<ClusterChanges>>,
        (since, until): (LogTime, Option<LogTime>),
        zone: &TimeZone,
    ) -> Self {
        let bare = Self { cluster: cluster.to_owned(), ..Self::default() };
        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => return Self { notes: vec!["no backups yet".to_owned()], ..bare },
            Err(error) => {
                let (code, message) = (error.code().as_str(), error.cli_message().to_owned());
                return Self { error: Some(ErrorView { code, message }), ..bare };
            }
        };
        let unread = answer.unread.iter().map(|(sequence, reason)| UnreadView {
            point: BackupId::new(cluster, *sequence).to_string(),
            reason: reason.clone(),
        });
        Self {
            newest_at: Some(datetime::rfc3339(answer.newest)),
            origin: Some(if answer.is_origin_proven { "proven" } else { "unproven" }),
            late_sources: answer.servers.clone(),
            notes: notes(cluster, answer, (since, until), zone),
            unread: unread.collect(),
            is_quiet: answer.newest < since,
            ..bare
        }
    }
}

/// Returns notes about changes that may be missing for a cluster.
fn notes(
    cluster: &str,
    ClusterChanges { timeline, removed, .. }: &ClusterChanges,
    (since, until): (LogTime, Option<LogTime>),
    zone: &TimeZone,
) -> Vec<String> {
    let backups = &timeline.backups;
    let name = |index: usize| {
        let info = &backups[index].info;
        format!(
            "{} ({})",
            BackupId::new(cluster, info.sequence),
            datetime::local(info.committed_ms, zone)
        )
    };
    let mut notes: Vec<String> = removed
        .iter()
        .map(|gone| format!("{} was pruned during the search", BackupId::new(cluster, *gone)))
        .collect();
    let Some(oldest) = backups.len().checked_sub(1) else { return notes };
    let gaps =
        (0..oldest).filter(|at| timeline.follows_gap(*at) && timeline.is_within(*at, since, until));
    notes.extend(Some(gaps.count()).filter(|gaps| *gaps > 0).map(gaps_note));
    notes.extend(super::undecrypted::warnings(timeline, |period| {
        // The changes of the period show in the backup that follows it.
        let mut places = period.places.start().saturating_sub(1)..=*period.places.end();
        places.any(|at| timeline.is_within(at, since, until))
    }));
    if backups[oldest].info.committed_ms >= since {
        notes.push(match timeline.follows_gap(oldest) {
            true => format!(
                "backups before {} are missing, so earlier changes are unknown",
                name(oldest)
            ),
            false => format!(
                "the first backup is {}; its contents are not listed as changes",
                name(oldest)
            ),
        });
    }
    let is_asked = |at: &usize| until.is_none_or(|until| backups[*at].info.committed_ms <= until);
    let newest = (0..=oldest).find(is_asked).unwrap_or(oldest);
    notes.extend(backups[newest].source_statuses.iter().filter_map(|status| {
        let (Completeness::Failed(reason) | Completeness::Incomplete(reason)) = &status.state
        else {
            return crate::backup::readings::lag_note(&backups[newest], &status.source, zone);
        };
        let reason = stored_text::reason(reason);
        Some(format!(
            "changes in source {} may be missing because it is not complete in {}: {reason}",
            status.source,
            name(newest)
        ))
    }));
    notes
}
