//! Searches item names or contents in all kept backups of one or more clusters, including deleted items.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Mutex;

use backup::history::{HistoryItemFilter, ItemChangeKind};
use backup::inspect::item_kind_name;
use backup::items::content_query::ContentQuery;
use backup::items::document::SecretDisplay;
use backup::progress::NoProgress;
use backup::store::BackupSelector;
use backup::text::stored_text;
use backup::timeline::{self, ItemVersionRun, Lifetime, State, Timeline, run_at};
use bundle::{BundleOrigin, Completeness, Item};
use proto_types::{BackupId, ByteCount, Sequence, count, lock};
use serde::Serialize;
use source_kubernetes::KindCatalog;
use sources::content_search::{self, ContentMatches};
use sources::history::{NameSearch, RULES, TEXT_BYTES_MAX};

use super::scan::{ClusterAnswer, require_fully_read};
use super::versions::{
    Deletions, deletion_args, has_children, match_periods, restorable_index, tracked,
};
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{self, defined_namespace, object_name};
use crate::backup::readings;
use crate::backup::store::reader::ClusterBackups;
use crate::backup::{BackupKey, ErrorView, ItemFilter, ItemId, NameFilter, Repository, UnreadView};
use crate::name_list::first_names;
use crate::selector::Selector;
use crate::shell::restore_command;
use crate::{Client, Error, Result, datetime};

/// The items to find, and the clusters to search.
#[derive(Debug, Clone, Default)]
pub struct FindRequest {
    pub names: NameFilter,
    pub items: ItemFilter,
    /// The clusters to search. Empty selects all.
    pub clusters: Vec<String>,
    /// Only clusters with these labels.
    pub selector: Selector,
    /// The maximum number of items to return.
    pub limit: Option<usize>,
    /// For each key, the arguments that pass it in the suggested restore commands.
    pub key_args: Vec<Vec<String>>,
}

/// The result of a search.
#[derive(Serialize)]
pub struct FindView {
    /// The best matches first.
    pub items: Vec<FoundItem>,
    /// Number of matches, including those beyond the limit.
    pub total: usize,
    /// All selected clusters.
    pub clusters: Vec<ClusterSearchView>,
    /// The error that names the clusters that could not be read fully.
    #[serde(skip)]
    pub incomplete: Option<Error>,
    /// The `-n` and `--kind` values, each with its flag, that select no matching item.
    #[serde(skip)]
    pub unmatched: Vec<String>,
}

/// An item that matches a search.
#[derive(Clone, Serialize)]
pub struct FoundItem {
    pub cluster: String,
    pub source: String,
    pub path: String,
    pub kind: &'static str,
    /// `present`, `deleted`, or `unknown` if the item is absent from backups that did not read its
    /// source.
    pub state: &'static str,
    /// Newest first, and never empty.
    pub periods: Vec<PeriodView>,
    /// In a search of contents, where and when the text occurred. Newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub matches: Vec<ContentMatchView>,
    /// The last backup that has the item, preferably one from which it can be restored.
    pub last_point: String,
    /// The command that restores the item. For a Namespace, it includes the contents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The arguments of that command, without the key.
    #[serde(skip)]
    pub restore_args: Option<Vec<String>>,
    /// A warning about the item or the command, or the reason that there is no command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caveat: Option<String>,
    #[serde(skip)]
    pub id: ItemId,
    #[serde(skip)]
    pub is_namespace: bool,
    #[serde(skip)]
    rank: u8,
}

impl FoundItem {
    /// Returns the state of the search result. Unlike `state`, it is `text removed` if the item
    /// exists, but no longer has the text of a search of contents.
    pub fn match_state(&self) -> &'static str {
        let has_ended = self.matches.iter().all(|it| it.ended.is_some());
        match self.state {
            "present" | "unknown" if has_ended && !self.matches.is_empty() => "text removed",
            state => state,
        }
    }

    fn order(&self) -> (u8, bool, bool, &str, &str, &str) {
        let is_present = self.state == "present";
        (self.rank, is_present, !self.is_namespace, &self.path, &self.cluster, &self.source)
    }
}

/// A period in which an item existed without interruption.
#[derive(Clone, Serialize)]
pub struct PeriodView {
    pub first_point: String,
    pub last_point: String,
    /// Commit time of the first backup with the item, which can be older.
    pub first_seen: String,
    /// Commit time of the last backup with the item.
    pub last_seen: String,
    /// Commit time of the first backup that shows the deletion, which happened after `last_seen`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<String>,
    /// The local times for display. `by` precedes a time if the backups before it are missing.
    #[serde(skip)]
    pub first_seen_local: String,
    #[serde(skip)]
    pub deleted_local: Option<String>,
}

/// A period in which one field of an item contained the text of a search.
#[derive(Clone, Serialize)]
pub struct ContentMatchView {
    pub field: String,
    /// The start of its matching line. It is hidden in a search of secret values.
    pub value: String,
    pub first_point: String,
    pub last_point: String,
    /// Commit times of the first and the last backup in which the field matched.
    pub first_seen: String,
    pub last_seen: String,
    /// Commit time of the first backup in which it no longer matched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    #[serde(skip)]
    pub first_seen_local: String,
    /// That time for display, `still present` or `unknown`.
    #[serde(skip)]
    pub ended_local: String,
}

/// The completeness of the search in one cluster.
#[derive(Clone, Default, Serialize)]
pub struct ClusterSearchView {
    pub cluster: String,
    /// Number of backups searched.
    pub points: usize,
    /// Number of matching items.
    pub matches: usize,
    /// `proven` or `unproven`, if a backup was decrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<&'static str>,
    /// Notes about missing information.
    pub notes: Vec<String>,
    /// Backups that exist but could not be read.
    pub unread: Vec<UnreadView>,
    /// The error that prevented reading the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorView>,
}

impl Client {
    /// Searches item names in all kept backups. After each cluster, it calls `on_cluster` with a
    /// function that builds the result so far. If that breaks, the search fails.
    pub async fn find_progressively(
        &self,
        request: &FindRequest,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> FindView) -> ControlFlow<()>,
    ) -> Result<FindView> {
        self.repository().search(request, None, keys, on_cluster).await
    }
}

impl Repository {
    /// Searches item names in all kept backups. The result names clusters that could not be read.
    #[proto::boxed]
    pub async fn find(&self, request: &FindRequest, keys: &[BackupKey]) -> Result<FindView> {
        self.search(request, None, keys, |_| ControlFlow::Continue(())).await
    }

    /// Like [`Client::find_progressively`], but with `content` it returns only the items that have or
    /// had that text. With coordinators, a search of secret values fails unless it is audited.
    pub async fn search(
        &self,
        request: &FindRequest,
        content: Option<&ContentQuery>,
        keys: &[BackupKey],
        on_cluster: impl FnMut(&dyn Fn() -> FindView) -> ControlFlow<()>,
    ) -> Result<FindView> {
        let search = request.names.search()?;
        let clusters = self.clusters_to_scan(&request.clusters, &request.selector).await?;
        let namespaces = request.items.namespace.iter().map(|name| namespace_flag(name));
        let kinds = request.names.kinds.iter().map(|kind| kind_flag(kind));
        let query = FindQuery {
            repository: self,
            request,
            search,
            content,
            keys,
            cluster_count: clusters.len(),
            best: Mutex::default(),
            unmatched: Mutex::new(namespaces.chain(kinds).collect()),
        };
        let read =
            async |cluster: &str, backups: &ClusterBackups| query.read(cluster, backups).await;
        let answers =
            self.scan((&clusters[..], None), keys, read, |all| query.view(all), on_cluster).await?;
        Ok(query.view(&answers))
    }
}

/// The search that is run for each cluster.
struct FindQuery<'a> {
    repository: &'a Repository,
    request: &'a FindRequest,
    search: NameSearch,
    content: Option<&'a ContentQuery>,
    keys: &'a [BackupKey],
    cluster_count: usize,
    /// The best matches of all clusters so far, up to the limit.
    best: Mutex<Vec<FoundItem>>,
    /// The value of [`FindView::unmatched`] so far.
    unmatched: Mutex<Vec<String>>,
}

fn namespace_flag(name: &str) -> String {
    format!("-n {name}")
}

fn kind_flag(kind: &str) -> String {
    format!("--kind {kind}")
}

/// Returns the reasons why the backups may lack content that the cluster had.
fn content_gaps(timeline: &Timeline, items: &[&Item]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    if items.iter().any(|item| object_name(item).is_some()) {
        notes.insert(
            "backups normally omit generated Pods and Jobs, and with them any injected sidecars"
                .to_owned(),
        );
    }
    for (source, bytes) in timeline.metadata.iter().flat_map(|it| it.iter()) {
        notes.extend(KindCatalog::decode(bytes).describe_selection().map(|limits| {
            format!("source {source} has backups of only some objects ({limits}), so others were not searched")
        }));
    }
    let older = timeline.backups.iter().skip(1).flat_map(|it| &it.source_statuses);
    notes.extend(older.filter(|it| it.state != Completeness::Complete).map(|it| {
        format!("source {} has incomplete older backups, so a version may be missing", it.source)
    }));
    notes
}

impl FindQuery<'_> {
    fn view(&self, answers: &[ClusterAnswer<'_, ClusterSearchView>]) -> FindView {
        let cluster = |(name, answer): &ClusterAnswer<'_, ClusterSearchView>| {
            let bare = ClusterSearchView { cluster: (*name).to_owned(), ..Default::default() };
            match answer {
                Ok(Some(view)) => view.clone(),
                Ok(None) => ClusterSearchView { notes: vec!["no backups yet".to_owned()], ..bare },
                Err(error) => {
                    let (code, message) = (error.code().as_str(), error.cli_message().to_owned());
                    ClusterSearchView { error: Some(ErrorView { code, message }), ..bare }
                }
            }
        };
        let clusters: Vec<ClusterSearchView> = answers.iter().map(cluster).collect();
        FindView {
            items: lock(&self.best).clone(),
            total: clusters.iter().map(|cluster| cluster.matches).sum(),
            clusters,
            incomplete: require_fully_read(answers, "results", |it| it.unread.is_empty()).err(),
            unmatched: lock(&self.unmatched).clone(),
        }
    }

    async fn read(&self, cluster: &str, backups: &ClusterBackups) -> Result<ClusterSearchView> {
        let reader = backups.reader(self.keys, self.cluster_count);
        let kinds = backups.kinds(&reader, &self.search).await?;
        let wanted = self.request.items.searching(&self.search, kinds.clone());
        let (timeline, mut unread) =
            timeline::read(&reader, &backups.infos, (&tracked(&wanted), None), &RULES, &NoProgress)
                .await?;
        let deletions = Deletions::of(&timeline);
        let runs = &deletions.histories.runs;
        let mut contents = ContentMatches::default();
        if let Some(query) = self.content {
            let client = self.repository.client();
            if let Some(client) = client.filter(|_| query.secrets == SecretDisplay::Revealed) {
                client.record_reveal(backups.opened.info()).await?;
            }
            let items = runs.values().map(Vec::as_slice).filter(|runs| wanted(runs[0].item));
            let items: Vec<_> = items.collect();
            contents = content_search::search(&reader, &timeline, &items, query).await?;
            unread.append(&mut contents.unread);
            unread.sort_by_key(|(sequence, _)| std::cmp::Reverse(*sequence));
            unread.dedup_by_key(|(sequence, _)| *sequence);
        }
        let removed = self.repository.take_removed(cluster, &mut unread).await?;

        let matching: Vec<&Item> =
            runs.values().map(|runs| runs[0].item).filter(|item| wanted(item)).collect();
        self.record_matched_flags(&matching, &kinds);

        let mut found = self.items(cluster, &deletions, (&wanted, &contents));
        let matches = found.len();
        let limit = self.request.limit.unwrap_or(usize::MAX);
        found.sort_by(|(one, _), (other, _)| one.order().cmp(&other.order()));
        found.truncate(limit);
        self.add_commands(cluster, &timeline, &mut found).await?;
        let mut best = lock(&self.best);
        best.extend(found.into_iter().map(|(item, _)| item));
        best.sort_by(|one, other| one.order().cmp(&other.order()));
        best.truncate(limit);

        let pruned = removed
            .iter()
            .map(|it| format!("{} was pruned during the search", BackupId::new(cluster, *it)));
        let skipped = contents.skipped.iter().map(|key| ItemId::new(&key.source, &key.path).name());
        let skipped = Some(Vec::from_iter(skipped)).filter(|it| !it.is_empty()).map(|names| {
            let (number, limit) =
                (count(names.len() as u64, "item"), ByteCount::new(TEXT_BYTES_MAX));
            format!(
                "did not search {number} with binary content or over {limit}: {}",
                first_names(&names)
            )
        });
        let unread = unread.into_iter().map(|(sequence, reason)| UnreadView {
            point: BackupId::new(cluster, sequence).to_string(),
            reason,
        });
        let gaps = self.content.map(|_| content_gaps(&timeline, &matching)).unwrap_or_default();
        let is_verified =
            backups.opened.origin() == BundleOrigin::Proven && !reader.has_seen_replaced_signer();
        Ok(ClusterSearchView {
            cluster: cluster.to_owned(),
            points: timeline.backups.len(),
            matches,
            origin: Some(if is_verified { "proven" } else { "unproven" }),
            notes: pruned
                .chain(skipped)
                .chain(gaps)
                .chain(super::undecrypted::warnings(&timeline, |period| {
                    matches == 0 || matching.iter().any(|item| item.key.source == period.source)
                }))
                .chain(self.source_notes(cluster, &timeline))
                .collect(),
            unread: unread.collect(),
            error: None,
        })
    }

    /// Removes the values that select one of these items from `unmatched`.
    fn record_matched_flags(&self, items: &[&Item], catalog: &KindCatalog) {
        let namespaces = self.request.items.matched_namespaces(items.iter().copied());
        let mut matched: BTreeSet<String> =
            namespaces.iter().map(|name| namespace_flag(name)).collect();
        for kind in &self.request.names.kinds {
            let mut objects = items.iter().filter_map(|item| object_name(item));
            if objects.any(|object| catalog.matches_kind(&object.kind, kind)) {
                matched.insert(kind_flag(kind));
            }
        }
        lock(&self.unmatched).retain(|flag| !matched.contains(flag));
    }

    /// Returns a note for each source that is not complete in the newest backup.
    fn source_notes(&self, cluster: &str, timeline: &Timeline) -> Vec<String> {
        let Some(newest) = timeline.backups.first() else { return Vec::new() };
        let only = self.request.items.source.as_ref();
        let source_statuses =
            newest.source_statuses.iter().filter(|it| only.is_none_or(|name| *name == it.source));
        let notes = source_statuses.filter_map(|status| {
            let (Completeness::Failed(reason) | Completeness::Incomplete(reason)) = &status.state
            else {
                return readings::lag_note(
                    newest,
                    &status.source,
                    self.repository.session().time_zone(),
                );
            };
            Some(format!(
                "results for source {} may be out of date because it is not complete in {}: {}",
                status.source,
                BackupId::new(cluster, newest.info.sequence),
                stored_text::reason(reason)
            ))
        });
        notes.collect()
    }

    /// Returns the matching items without their commands, each with the index of its last backup.
    fn items<'t>(
        &self,
        cluster: &str,
        deletions: &Deletions<'t>,
        (wanted, contents): (&HistoryItemFilter, &ContentMatches<'t>),
    ) -> Vec<(FoundItem, usize)> {
        let (histories, timeline, all_runs) =
            (&deletions.histories, deletions.histories.timeline, &deletions.histories.runs);
        let (candidates, session) = (timeline.restore_candidates(), self.repository.session());

        let backup = |index: usize| {
            BackupId::new(cluster, timeline.backups[index].info.sequence).to_string()
        };
        let time = |index: usize| timeline.backups[index].info.committed_ms;
        let local = |index: usize, is_late: bool| {
            let prefix = if is_late || timeline.follows_gap(index) { "by " } else { "" };
            format!("{prefix}{}", datetime::local(time(index), session.time_zone()))
        };
        let period = |it: &Lifetime| PeriodView {
            first_point: backup(it.first),
            last_point: backup(it.last),
            first_seen: datetime::rfc3339(time(it.first)),
            last_seen: datetime::rfc3339(time(it.last)),
            deleted: it.deleted.map(|index| datetime::rfc3339(time(index))),
            first_seen_local: local(it.first, false),
            deleted_local: it.deleted.map(|index| local(index, index + 1 != it.last)),
        };

        let mut found = Vec::new();
        for (key, runs) in all_runs.iter().filter(|(_, runs)| wanted(runs[0].item)) {
            let matched = match self.content {
                Some(_) if runs.iter().all(|run| contents.fields(run).is_empty()) => continue,
                _ => match_periods(timeline, runs, |run| contents.fields(run)),
            };
            let live_runs = histories.live_runs(runs);
            let periods = histories.lifetimes(&live_runs);
            let state = match periods.last() {
                Some(Lifetime { deleted: Some(_), .. }) => "deleted",
                _ if matches!(timeline.state(runs, 0), State::Present(_)) => "present",
                _ => "unknown",
            };
            if self.request.names.only_deleted && state != "deleted" {
                continue;
            }
            let deletion =
                deletions.of_item(runs).into_iter().next().filter(|_| state == "deleted");
            let before = deletion.as_ref().and_then(|it| it.before(timeline));
            let last =
                before.or_else(|| Some(live_runs.iter().find(|it| timeline.is_live(it))?.last));
            let live = last.and_then(|last| {
                Some(ItemVersionRun {
                    last,
                    ..run_at(runs, last).filter(|run| timeline.is_live(run))?.clone()
                })
            });
            let listed = || runs.iter().find(|run| run.change != ItemChangeKind::Deleted);
            let Some(run) = live.as_ref().or_else(listed) else { continue };
            // The command that reverses a deletion finds the last value itself.
            let later = if before.is_some() { &[][..] } else { &runs[..] };
            let (restorable, caveat) = restorable_index(timeline, &candidates, run, later);
            let index = restorable.unwrap_or(run.last);
            let contents = defined_namespace(run.item).filter(|_| live.is_some());
            let restore_args = restorable.map(|_| {
                let args = deletion
                    .as_ref()
                    .and_then(|it| deletion_args(timeline, it))
                    .unwrap_or_else(|| {
                        let info = &timeline.backups[index].info;
                        let items = match &contents {
                            Some(name) => targets::namespace_args(name, run.item, info),
                            None => targets::item_args(
                                run.item,
                                info,
                                has_children(all_runs, run.item, index),
                                false,
                            ),
                        };
                        [vec!["--backup".to_owned(), backup(index)], items].concat()
                    });
                let bucket =
                    session.bucket().map(|it| crate::shell::bucket_args(it.url(), it.time()));
                [args, bucket.unwrap_or_default()].concat()
            });
            let warning = match state {
                "unknown" => Some("the newest backup did not read it"),
                _ if live.is_none() => Some("its deletion began before the oldest kept backup"),
                _ => None,
            };
            let matches = matched.iter().map(|(field, it)| ContentMatchView {
                field: field.field.clone(),
                value: field.value.clone(),
                first_point: backup(it.first),
                last_point: backup(it.last),
                first_seen: datetime::rfc3339(time(it.first)),
                last_seen: datetime::rfc3339(time(it.last)),
                ended: it.deleted.map(|index| datetime::rfc3339(time(index))),
                first_seen_local: local(it.first, false),
                ended_local: match it.deleted {
                    Some(index) => local(index, index + 1 != it.last),
                    None => if it.last == 0 { "still present" } else { "unknown" }.to_owned(),
                },
            });
            let item = FoundItem {
                matches: matches.collect(),
                cluster: cluster.to_owned(),
                source: key.source.clone(),
                path: path_of(run.item),
                kind: item_kind_name(run.item.kind),
                state,
                periods: periods.iter().rev().map(period).collect(),
                last_point: backup(index),
                command: None,
                restore_args,
                caveat: caveat.or_else(|| warning.map(str::to_owned)),
                id: ItemId::new(&key.source, &key.path),
                is_namespace: contents.is_some(),
                // The items that still have the text come first.
                rank: matched
                    .first()
                    .map_or_else(|| self.search.rank(run.item), |it| u8::from(it.1.last > 0)),
            };
            found.push((item, index));
        }
        found
    }

    /// Adds the restore commands, each with the one key that decrypts its backup.
    async fn add_commands(
        &self,
        cluster: &str,
        timeline: &Timeline,
        found: &mut [(FoundItem, usize)],
    ) -> Result<()> {
        let key_args = &self.request.key_args;
        // The index of the key, by the newest backup of each key lineage.
        let mut chosen = BTreeMap::<Sequence, usize>::new();
        for (item, index) in found {
            let mut key = 0;
            if key_args.len() > 1 {
                let own = &timeline.backups[*index].info;
                let mut infos = timeline.backups.iter().map(|backup| &backup.info);
                let newest = infos.find(|info| info.lineage == own.lineage).unwrap_or(own).sequence;
                let selector = BackupSelector::Sequence(newest);
                key = match chosen.get(&newest) {
                    Some(key) => *key,
                    None => self.repository.choose_key(cluster, selector, self.keys).await?,
                };
                chosen.insert(newest, key);
            }
            let key_args = key_args.get(key).map_or(&[][..], Vec::as_slice);
            item.command = item.restore_args.as_ref().map(|args| restore_command(args, key_args));
        }
        Ok(())
    }
}
