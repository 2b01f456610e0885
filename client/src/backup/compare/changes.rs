//! Reports which backed-up items changed in one or more clusters since a point in time. Each
//! cluster is read separately, and `report` groups related changes.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;

use backup::diff::RenderedChange;

use backup::history::{HistoryItemFilter, UnreadBackups};
use backup::progress::NoProgress;
use backup::store::BackupInfo;
use backup::timeline::{self, Event, Timeline};
use bundle::{BundleOrigin, Item, ItemKey, ItemKind};
use proto_types::{LogTime, Sequence, count};
use sources::history::{BackupComparison, ComparedBackup, DiffDetail, NameSearch, RULES};

use super::versions::{Deletions, deletion_args, tracked};
use crate::backup::store::reader::ClusterBackups;
use crate::backup::{BackupKey, DiffOptions, ItemFilter, NameFilter, Repository};
use crate::selector::Selector;
use crate::{Client, Result};

pub use super::changes_report::{
    BurstView, ChangeView, ChangesView, ClusterChangesView, GroupView, ItemRestoreView,
    NamespaceDeletionView,
};

/// The clusters, time range and items to report.
#[derive(Debug, Clone)]
pub struct ChangesRequest {
    /// The clusters to read. Empty selects all.
    pub clusters: Vec<String>,
    /// Only clusters with these labels.
    pub selector: Selector,
    pub since: LogTime,
    pub until: Option<LogTime>,
    pub items: ItemFilter,
    /// Includes routine changes, such as timestamps and counters.
    pub all: bool,
    pub lines: DiffOptions,
}

/// The query that is run for each cluster.
struct ChangesQuery<'a> {
    repository: &'a Repository,
    keys: &'a [BackupKey],
    search: NameSearch,
    kinds: &'a [String],
    since: LogTime,
    until: Option<LogTime>,
    items: &'a ItemFilter,
    wanted: HistoryItemFilter,
    is_full: bool,
    cluster_count: usize,
}

/// The changes found in one cluster.
pub(crate) struct ClusterChanges {
    /// Contains only the steps in the requested time range.
    pub(super) timeline: Timeline,
    /// Selects the requested items. The timeline may have other Namespaces too.
    pub(super) wanted: HistoryItemFilter,
    /// The diff of each pair in each timeline step.
    pub(super) rendered: Vec<Vec<RenderedChange>>,
    /// The deletion of each item, by the backup in which the item disappears.
    pub(super) deletions: HashMap<(ItemKey, Sequence), Deletion>,
    pub(super) deleted_namespaces: Vec<(Item, Deletion)>,
    /// Commit time of the cluster's latest backup.
    pub(super) newest: LogTime,
    pub(super) unread: UnreadBackups,
    /// Backups that were pruned while being read.
    pub(super) removed: Vec<Sequence>,
    pub(super) is_origin_proven: bool,
    /// Whether the cluster has or had any requested item.
    pub(super) has_any: bool,
    /// The `-n` values that match a current or former item.
    pub(super) namespaces: BTreeSet<String>,
    /// The `--kind` values that name a current or former kind.
    kinds: Vec<String>,
    /// Sources that are stateful servers. A change-triggered backup carries them over without
    /// reading them.
    pub(super) servers: Vec<String>,
}

impl Client {
    /// Returns the changes in a time range. The report names clusters that could not be read.
    #[proto::boxed]
    pub async fn changes(
        &self,
        options: &ChangesRequest,
        keys: &[BackupKey],
    ) -> Result<ChangesView> {
        self.changes_progressively(options, keys, |_| ControlFlow::Continue(())).await
    }

    /// Like [`Self::changes`], but calls `on_cluster` after each cluster with a function that builds
    /// the report so far. If `on_cluster` breaks, the remaining clusters are skipped and this fails.
    pub async fn changes_progressively(
        &self,
        options: &ChangesRequest,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        self.repository()
            .filtered_changes(options, &NameFilter::default(), false, keys, on_cluster)
            .await
    }

    /// Like [`Self::changes_progressively`], but only for the items that `names` selects, and
    /// summarized as [`Repository::filtered_changes`] describes.
    pub async fn change_feed(
        &self,
        options: &ChangesRequest,
        names: &NameFilter,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        self.repository().filtered_changes(options, names, true, keys, on_cluster).await
    }
}

/// The deletion of an item or a namespace.
pub(super) struct Deletion {
    /// The indexes of the first backup that shows it, and of the one in which it is complete.
    pub(super) shown: usize,
    pub(super) gone: usize,
    pub(super) items: usize,
    /// The last backup before it, and the arguments that reverse it.
    pub(super) restore: Option<(Sequence, Vec<String>)>,
}

impl Deletion {
    fn of(timeline: &Timeline, event: &Event<'_>) -> Self {
        let before = event.before(timeline).map(|place| timeline.backups[place].info.sequence);
        Self {
            shown: event.versions[0].shown,
            gone: event.versions.iter().map(|it| it.gone.unwrap_or(0)).min().unwrap_or(0),
            items: event.items().len(),
            restore: before.zip(deletion_args(timeline, event)),
        }
    }
}

impl Repository {
    /// Returns the changes in a time range. The report names clusters that could not be read.
    #[proto::boxed]
    pub async fn changes(
        &self,
        options: &ChangesRequest,
        keys: &[BackupKey],
    ) -> Result<ChangesView> {
        let names = NameFilter::default();
        self.filtered_changes(options, &names, false, keys, |_| ControlFlow::Continue(())).await
    }

    /// Returns the changes to the items that `names` selects. With `is_feed`, a Helm upgrade's records
    /// are one change, and so is a namespace's deletion, in [`ChangesView::deleted_namespaces`].
    pub async fn filtered_changes(
        &self,
        options: &ChangesRequest,
        names: &NameFilter,
        is_feed: bool,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        let (session, items) = (self.session(), &options.items);
        let search = names.search()?;
        let clusters = self.clusters_to_scan(&options.clusters, &options.selector).await?;
        let query = ChangesQuery {
            repository: self,
            keys,
            search,
            kinds: &names.kinds,
            since: options.since,
            until: options.until,
            items,
            wanted: items.all(),
            is_full: options.lines.full,
            cluster_count: clusters.len(),
        };
        let read =
            async |cluster: &str, backups: &ClusterBackups| query.read(cluster, backups).await;
        let (scope, zone) = ((&clusters[..], Some(options.since)), session.time_zone());
        let answers = self
            .scan(
                scope,
                keys,
                read,
                |all| ChangesView::of(all, options, (names, is_feed), zone),
                on_cluster,
            )
            .await?;
        let view = ChangesView::of(&answers, options, (names, is_feed), zone);
        let read = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()?.as_ref());
        for kind in &names.kinds {
            if view.incomplete.is_none() && !read.clone().any(|it| it.kinds.contains(kind)) {
                session.observer().warn(&format!("--kind {kind} matches nothing"));
            }
        }
        // A search hides the deleted items that may match the other filters.
        if !query.search.is_empty() {
            return Ok(view);
        }
        let lacks_it = |answer: &Option<ClusterChanges>| {
            answer.as_ref().is_none_or(|of| !of.has_any && of.unread.is_empty())
        };
        if let Some(error) = options.items.no_match_error(&count(answers.len() as u64, "cluster"))
            && answers.iter().all(|(_, answer)| answer.as_ref().is_ok_and(lacks_it))
        {
            return Err(error);
        }
        // A cluster that could not be read may have the namespace.
        if view.incomplete.is_none() {
            items.warn_unmatched(
                &read.flat_map(|answer| answer.namespaces.clone()).collect(),
                session,
            );
        }
        Ok(view)
    }
}

impl ChangesQuery<'_> {
    async fn read(&self, cluster: &str, backups: &ClusterBackups) -> Result<ClusterChanges> {
        let is_later =
            |info: &&BackupInfo| self.until.is_some_and(|until| info.committed_ms > until);
        // Include the first backup after the range, which closes a gap if there is one.
        let infos =
            &backups.infos[backups.infos.iter().take_while(is_later).count().saturating_sub(1)..];
        let reader = backups.reader(self.keys, self.cluster_count);
        let mut wanted = self.wanted.clone();
        let mut kinds = self.kinds.to_vec();
        if !self.search.is_empty() {
            let catalog = backups.kinds(&reader, &self.search).await?;
            kinds.retain(|kind| catalog.matches_any_kind(kind));
            wanted = self.items.searching(&self.search, catalog);
        }
        let what = (&tracked(&wanted), Some(self.since));
        let (mut timeline, mut unread) =
            timeline::read(&reader, infos, what, &RULES, &NoProgress).await?;
        let has_any = timeline.steps.iter().flat_map(|it| &it.pairs).any(|it| wanted(&it.item))
            || backups.opened.manifest().items.iter().any(|item| (self.wanted)(item));
        let changed = timeline
            .steps
            .iter()
            .flat_map(|step| &step.pairs)
            .flat_map(|pair| pair.sides())
            .flatten();
        let namespaces =
            self.items.matched_namespaces(changed.chain(&backups.opened.manifest().items));
        let all = Deletions::of(&timeline);
        let events = all.histories.runs.values().flat_map(|runs| all.of_item(runs));
        let (mut deletions, mut deleted_namespaces) = (HashMap::new(), Vec::new());
        for event in events {
            let (deletion, item) = (Deletion::of(&timeline, &event), event.versions[0].item);
            match event.namespace {
                Some(namespace) => deleted_namespaces.push((namespace.clone(), deletion)),
                None => {
                    _ = deletions.insert(
                        (item.key.clone(), timeline.backups[deletion.gone].info.sequence),
                        deletion,
                    )
                }
            }
        }
        deleted_namespaces.retain(|(_, it)| {
            (it.gone..=it.shown).any(|at| timeline.is_within(at, self.since, self.until))
        });
        drop(all);
        timeline.keep_within(self.since, self.until);
        let comparisons = timeline.steps.iter().map(|step| {
            let infos = [step.older, step.newer].map(|place| &timeline.backups[place].info);
            let side = |at: usize| ComparedBackup {
                reader: &reader,
                info: infos[at],
                beside: &step.beside[at],
            };
            BackupComparison { sides: [side(0), side(1)], pairs: &step.pairs }
        });
        let detail = DiffDetail {
            is_full: self.is_full,
            assigns_groups: true,
            shows_contents: self.is_full,
        };
        let rendered =
            sources::history::render_changes(&comparisons.collect::<Vec<_>>(), detail).await?;
        unread.extend(rendered.iter().flatten().filter_map(|rendered| rendered.unread.clone()));
        unread.sort_by_key(|(sequence, _)| std::cmp::Reverse(*sequence));
        unread.dedup_by_key(|(sequence, _)| *sequence);
        let roots = backups.opened.manifest().items.iter().filter(|item| item.key.path.is_empty());
        let roots = roots.filter(|root| root.kind == ItemKind::Record && (self.wanted)(root));
        let servers = roots.map(|root| root.key.source.clone()).collect();
        let is_origin_proven =
            backups.opened.origin() == BundleOrigin::Proven && !reader.has_seen_replaced_signer();
        let removed = self.repository.take_removed(cluster, &mut unread).await?;
        let newest = backups.infos[0].committed_ms;
        Ok(ClusterChanges {
            timeline,
            wanted,
            rendered,
            deletions,
            deleted_namespaces,
            newest,
            unread,
            removed,
            is_origin_proven,
            has_any,
            namespaces,
            kinds,
            servers,
        })
    }
}
