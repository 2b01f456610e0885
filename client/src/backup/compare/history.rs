//! Lists the versions of an item, with the backups that contain each, the changed lines and a
//! restore command.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use backup::OpenedBackup;
use backup::diff::field_managers::ChangeAttribution;
use backup::diff::{ContentComparison, RenderedChange};
use backup::history::{self, BackupItems, HistoryItemFilter, HistoryReader, ItemChangeKind};
use backup::inspect::item_kind_name;
use backup::text::escape::{self, plain};
use backup::timeline::{self, ItemVersionRun, RestoreCandidateIndex, Timeline, TimelineStep};
use bundle::{Item, ItemKey, ItemKind};
use jiff::tz::TimeZone;
use proto_types::{BackupId, Code, count};
use serde::Serialize;
use source_kubernetes::KindCatalog;
use sources::history::{BackupComparison, ComparedBackup, DiffDetail, RULES};

use super::undecrypted;
use super::versions::{Deletions, deletion_args, has_children, restorable_index, tracked};
use crate::backup::items::filter::{LIST_ITEMS, ObjectSelection, path_of};
use crate::backup::items::targets;
use crate::backup::{BackupKey, DiffOptions, ItemFilter, ItemId, Repository, open_export_file};
use crate::selector::Selector;
use crate::shell::restore_command;
use crate::{Client, Error, Result, Session, datetime};

/// The item to search for, and where to search.
#[derive(Debug, Clone, Default)]
pub struct HistoryRequest {
    /// A Kubernetes object such as `secret/db`, a kind, or the path of a file or directory.
    pub object: String,
    /// The cluster whose backups to search. It is required if there is more than one.
    pub cluster: Option<String>,
    /// Export files to search instead of the session's repository.
    pub from: Vec<PathBuf>,
    pub items: ItemFilter,
    /// Only Kubernetes objects with these labels.
    pub labels: Selector,
    pub lines: DiffOptions,
    /// The arguments that pass the key in the suggested restore commands.
    pub key_args: Vec<String>,
}

/// The versions of the matching items.
#[derive(Serialize)]
pub struct HistoryView {
    pub cluster: String,
    /// Number of backups searched.
    pub points: usize,
    /// Number of gaps in the sequence of backups.
    pub gaps: usize,
    pub items: Vec<ItemHistory>,
    /// Backups that could not be read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<UnreadView>,
}

/// The versions of one item.
#[derive(Serialize)]
pub struct ItemHistory {
    pub source: String,
    pub path: String,
    /// The name for display.
    #[serde(skip)]
    pub title: String,
    /// Newest first.
    pub states: Vec<ItemVersionView>,
}

/// One version of an item.
#[derive(Serialize)]
pub struct ItemVersionView {
    pub change: ItemChangeKind,
    pub first_point: String,
    pub last_point: String,
    /// Commit time of the first backup with this version.
    pub since: String,
    /// Whether backups before the first are missing, so that the version may be older than `since`.
    pub or_earlier: bool,
    /// If `or_earlier` is set, the commit time of the last backup without this version, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    #[serde(skip)]
    pub since_local: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The command that restores this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The arguments of that command, without the key.
    #[serde(skip)]
    pub restore_args: Option<Vec<String>>,
    /// For a Namespace, the arguments that restore it with its contents from `last_point`.
    #[serde(skip)]
    pub contents_args: Option<Vec<String>>,
    /// A warning about the command, or the reason that there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caveat: Option<String>,
    /// The Kubernetes field managers that made the change.
    #[serde(flatten)]
    pub attribution: ChangeAttribution,
    /// The diff from the previous version.
    #[serde(flatten)]
    pub told: RenderedChange,
}

/// A backup that could not be read.
#[derive(Debug, Clone, Serialize)]
pub struct UnreadView {
    pub point: String,
    pub reason: String,
}

/// Returns every version of the matching items. Fails if no backup has one.
#[proto::boxed]
pub async fn history(
    session: &Session,
    options: &HistoryRequest,
    key: BackupKey,
) -> Result<HistoryView> {
    let mut labels = ObjectSelection::new(&options.labels);
    let text = options.object.clone();
    let searched = match options.from.is_empty() {
        true => {
            let filter = |kinds: &Arc<KindCatalog>| options.items.name_filter(&text, kinds);
            search_repository(&session.repository()?, options, &filter, &[key], &mut labels).await?
        }
        false => search_files(options, &text, &key, &mut labels, session).await?,
    };
    let HistorySearchResult { cluster, timeline, .. } = &searched;
    let mut found = runs_of(timeline, &searched.wanted);
    let warnings = undecrypted::warnings(timeline, |period| {
        found.is_empty() || found.keys().any(|key| key.source == period.source)
    });
    let newest = timeline.backups.first().filter(|_| searched.files.is_empty());
    let lags = newest.into_iter().flat_map(|newest| {
        let sources = newest.source_statuses.iter().map(|it| &it.source);
        let sources =
            sources.filter(|it| found.is_empty() || found.keys().any(|key| key.source == **it));
        sources.filter_map(|it| crate::backup::readings::lag_note(newest, it, session.time_zone()))
    });
    warnings.into_iter().chain(lags).for_each(|warning| session.observer().warn(&plain(&warning)));
    if found.is_empty() {
        let read = count(timeline.backups.len() as u64, "backup");
        let unread = match searched.unread.len() {
            0 => String::new(),
            more => format!(" ({more} more could not be read)"),
        };
        let alike = searched.alike.as_ref().map(|path| format!("; did you mean {}?", plain(path)));
        let alike = alike.unwrap_or_default();
        let message = format!("{text} not found in {read} of {cluster}{unread}{alike}");
        return Err(Error::new(Code::NothingMatches, message).with_remedy(LIST_ITEMS));
    }
    labels.require_match(&format!("the history of {text}"))?;
    found.retain(|key, _| labels.contains(key));
    let items = || found.values().map(|stretches| stretches[0].item);
    for term in searched.kinds.split_list(&text) {
        let wanted = options.items.name_filter(&term, &searched.kinds);
        if !items().any(|item| wanted(item)) {
            session.observer().warn(&format!("{term} matches nothing in any backup of {cluster}"));
        }
    }
    options.items.warn_unmatched(&options.items.matched_namespaces(items()), session);
    Ok(searched.view(options, &found, session))
}

impl Client {
    /// Returns every version of exactly one item. Fails if no backup of the cluster has it.
    #[proto::boxed]
    pub async fn item_history(
        &self,
        cluster: &str,
        id: &ItemId,
        keys: &[BackupKey],
    ) -> Result<HistoryView> {
        let options = HistoryRequest { cluster: Some(cluster.to_owned()), ..Default::default() };
        let (key, folder) = (id.key().clone(), [&id.key().path[..], b"/"].concat());
        // The restore arguments of a record must exclude the records below it.
        let wanted: HistoryItemFilter = Arc::new(move |item: &Item| {
            item.key == key
                || item.kind == ItemKind::Record
                    && item.key.source == key.source
                    && item.key.path.starts_with(&folder)
        });
        let mut labels = ObjectSelection::new(&options.labels);
        let searched =
            search_repository(&self.repository(), &options, &|_| wanted.clone(), keys, &mut labels)
                .await?;
        let found = runs_of(&searched.timeline, &wanted);
        if !found.contains_key(id.key()) {
            return Err(id.not_found(&format!("any readable backup of {cluster}")));
        }
        let mut view = searched.view(&options, &found, self.session());
        view.items.truncate(1);
        Ok(view)
    }
}

fn runs_of<'t>(
    timeline: &'t Timeline,
    wanted: &HistoryItemFilter,
) -> BTreeMap<&'t ItemKey, Vec<ItemVersionRun<'t>>> {
    let mut runs = timeline.version_runs();
    runs.retain(|_, runs| runs.iter().any(|it| wanted(it.item)));
    runs
}

/// The diff of each version, by its item and the index of its first backup. Empty with `--brief`.
type VersionDiffs = BTreeMap<(ItemKey, usize), RenderedChange>;

/// The scope and results of a history search.
struct HistorySearchResult {
    cluster: String,
    /// The export file of each backup. Empty when searching a repository.
    files: Vec<PathBuf>,
    /// The arguments that select the bucket that was searched, if any.
    bucket: Option<Vec<String>>,
    timeline: Timeline,
    /// Selects the requested items among those of the timeline.
    wanted: HistoryItemFilter,
    rendered: VersionDiffs,
    /// Backups and files that could not be read.
    unread: Vec<UnreadView>,
    /// The path of an item with a similar name, to suggest.
    alike: Option<String>,
    /// The Kubernetes kinds used to resolve the name.
    kinds: Arc<KindCatalog>,
}

impl HistorySearchResult {
    fn view(
        &self,
        options: &HistoryRequest,
        found: &BTreeMap<&ItemKey, Vec<ItemVersionRun<'_>>>,
        session: &Session,
    ) -> HistoryView {
        let timeline = &self.timeline;
        let (ways, zone) = (timeline.restore_candidates(), session.time_zone());
        let states = VersionViewBuilder { options, searched: self, found, ways, zone };
        let deletions = Deletions::of(timeline);
        let views = |runs: &[ItemVersionRun<'_>]| {
            let mut views = Vec::from_iter(runs.iter().map(|run| states.of(run, runs)));
            // The last version of a missing item has the command that `find` and `changes` print too.
            let deleted = deletions.of_item(&deletions.histories.runs[&runs[0].item.key]);
            let deleted =
                deleted.first().filter(|_| self.files.is_empty() && !timeline.is_live(&runs[0]));
            if let Some((event, place)) = deleted.and_then(|it| Some((it, it.before(timeline)?)))
                && let Some(view) = views.get_mut(runs.partition_point(|run| run.first < place))
                && let Some(args) =
                    deletion_args(timeline, event).filter(|_| view.command.is_some())
            {
                let args = [args, self.bucket.clone().unwrap_or_default()].concat();
                view.command = Some(restore_command(&args, &options.key_args));
                *(if event.namespace.is_some() {
                    &mut view.contents_args
                } else {
                    &mut view.restore_args
                }) = Some(args);
            }
            views
        };
        let items = found.values().map(|stretches| ItemHistory {
            source: stretches[0].item.key.source.clone(),
            path: path_of(stretches[0].item),
            title: targets::item_title(
                item_kind_name(stretches[0].item.kind),
                &path_of(stretches[0].item),
            ),
            states: views(stretches),
        });
        let (items, backups) = (items.collect(), timeline.backups.len());
        let gaps = (0..backups - 1).filter(|index| timeline.follows_gap(*index)).count();
        HistoryView {
            cluster: self.cluster.clone(),
            points: backups,
            gaps,
            items,
            unread: self.unread.clone(),
        }
    }
}

/// Computes the diffs of all versions. `reader` returns the reader for the backup at an index.
async fn compute_diffs<'r>(
    timeline: &'r Timeline,
    reader: impl Fn(usize) -> &'r HistoryReader<'r>,
    lines: &DiffOptions,
) -> Result<VersionDiffs> {
    let Some(oldest) = timeline.backups.len().checked_sub(1).filter(|_| !lines.brief) else {
        return Ok(VersionDiffs::new());
    };
    let first = TimelineStep {
        newer: oldest,
        older: oldest,
        pairs: timeline.first_versions(),
        beside: Default::default(),
    };
    let steps = || timeline.steps.iter().chain([&first]);
    let comparisons = steps().map(|step| {
        let side = |index: usize, beside| ComparedBackup {
            reader: reader(index),
            info: &timeline.backups[index].info,
            beside,
        };
        let older = side(step.older, &step.beside[0]);
        BackupComparison { sides: [older, side(step.newer, &step.beside[1])], pairs: &step.pairs }
    });
    let detail = DiffDetail { is_full: lines.full, assigns_groups: false, shows_contents: true };
    let rendered =
        sources::history::render_changes(&comparisons.collect::<Vec<_>>(), detail).await?;
    let keys =
        steps().flat_map(|step| step.pairs.iter().map(|it| (it.item.key.clone(), step.newer)));
    let mut diffs: VersionDiffs = keys.zip(rendered.into_iter().flatten()).collect();
    // The owners of the oldest version's fields need not have created the object.
    for (_, diff) in diffs.iter_mut().filter(|((_, index), _)| *index == oldest) {
        diff.attribution = ChangeAttribution::default();
    }
    Ok(diffs)
}

async fn search_repository(
    repository: &Repository,
    options: &HistoryRequest,
    filter: &dyn Fn(&Arc<KindCatalog>) -> HistoryItemFilter,
    keys: &[BackupKey],
    labels: &mut ObjectSelection,
) -> Result<HistorySearchResult> {
    let (session, text) = (repository.session(), options.object.as_str());
    let cluster = match &options.cluster {
        Some(cluster) => cluster.clone(),
        None => only_cluster(repository, text).await?,
    };
    let mut heads = Mutex::new(repository.heads()?);
    let backups = repository.open_history(&cluster, None, keys, &heads).await?;
    repository.save_heads(heads.get_mut().unwrap_or_else(PoisonError::into_inner))?;
    let (reader, (bar, listener)) = (backups.reader(keys, 1), session.manifest_progress());
    let read = async {
        let search = async |kinds: &Arc<KindCatalog>| {
            timeline::read(
                &reader,
                &backups.infos,
                (&tracked(&filter(kinds)), None),
                &RULES,
                &listener,
            )
            .await
        };
        let mut kinds = Arc::new(KindCatalog::default());
        Arc::make_mut(&mut kinds).add_backup(&backups.opened).await?;
        let (mut timeline, mut unread) = search(&kinds).await?;
        // The name may belong to a kind that only older backups have.
        if !kinds.is_empty()
            && (runs_of(&timeline, &filter(&kinds)).is_empty() || text.contains(','))
        {
            let newest = kinds.clone();
            Arc::make_mut(&mut kinds).add_history(&reader, &backups.infos).await?;
            if kinds != newest {
                (timeline, unread) = search(&kinds).await?;
            }
        }
        let versions = runs_of(&timeline, &filter(&kinds)).into_values().flatten();
        let versions = versions.filter(|version| version.change != ItemChangeKind::Deleted);
        let versions =
            versions.map(|version| (&timeline.backups[version.first].info, version.item));
        labels.read(&reader, versions, session).await?;
        let rendered = compute_diffs(&timeline, |_| &reader, &options.lines).await?;
        Ok::<_, Error>((timeline, rendered, unread, kinds))
    };
    let read = read.await;
    bar.finish();
    let (timeline, rendered, mut unread, kinds) = read?;
    let removed = repository.take_removed(&cluster, &mut unread).await?.into_iter();
    let removed = removed.map(|sequence| (sequence, "it was pruned during the search".to_owned()));
    let view = |(sequence, reason)| UnreadView {
        point: BackupId::new(&cluster, sequence).to_string(),
        reason,
    };
    let unread = unread.into_iter().chain(removed).map(view).collect();
    let wanted = filter(&kinds);
    let is_unknown = !timeline.steps.iter().flat_map(|it| &it.pairs).any(|it| wanted(&it.item));
    let items = &backups.opened.manifest().items;
    let alike = is_unknown.then(|| sources::history::nearest(text, items)).flatten().map(path_of);
    let (files, bucket) =
        (Vec::new(), session.bucket().map(|it| crate::shell::bucket_args(it.url(), it.time())));
    Ok(HistorySearchResult {
        cluster,
        files,
        bucket,
        timeline,
        wanted,
        rendered,
        unread,
        alike,
        kinds,
    })
}

async fn only_cluster(repository: &Repository, object: &str) -> Result<String> {
    match &repository.clusters().await?[..] {
        [only] => Ok(only.name.clone()),
        all if all.iter().any(|it| it.name == object) => Err(Error::usage("no object specified").with_remedy(format!(
            "name one after the cluster, such as secret/db, or run `strongroom changes {object}`"
        ))),
        _ => Err(Error::usage("no cluster specified").with_remedy("pass --cluster NAME")),
    }
}

async fn search_files(
    options: &HistoryRequest,
    text: &str,
    key: &BackupKey,
    labels: &mut ObjectSelection,
    session: &Session,
) -> Result<HistorySearchResult> {
    let mut all: Vec<(PathBuf, OpenedBackup)> = Vec::new();
    let (mut unread, mut refused, mut alike) = (Vec::new(), None, None);
    for file in &options.from {
        let opened =
            async { open_export_file(session, file, false).await?.open(key, session).await };
        match opened.await {
            Ok(opened) => {
                let items = &opened.manifest().items;
                alike = alike.or_else(|| sources::history::nearest(text, items).map(path_of));
                all.push((file.clone(), opened));
            }
            Err(error) => {
                let reason = error.cli_message().to_owned();
                unread.push(UnreadView { point: escape::path(file), reason });
                refused = refused.or(Some(error));
            }
        }
    }
    if let Some(error) = refused.filter(|_| all.is_empty()) {
        return Err(error);
    }
    let first = all[0].1.info().clone();
    if let Some((_, other)) = all.iter().find(|(_, other)| other.info().cluster != first.cluster) {
        let (one, other) = (&first.cluster_name, &other.info().cluster_name);
        let message = format!("the files belong to different clusters, {one} and {other}");
        return Err(Error::usage(message).with_remedy("pass files from one cluster only"));
    }
    all.sort_by_key(|(_, opened)| std::cmp::Reverse(opened.info().sequence));
    all.dedup_by_key(|(_, opened)| opened.info().sequence);
    let (files, backups): (Vec<PathBuf>, Vec<OpenedBackup>) = all.into_iter().unzip();
    let mut kinds = KindCatalog::default();
    for backup in &backups {
        kinds.add_backup(backup).await?;
    }
    let kinds = Arc::new(kinds);
    let wanted = options.items.name_filter(text, &kinds);
    for backup in &backups {
        labels.read_backup(backup, &wanted, session).await?;
    }
    let mut timeline = Timeline::new(wanted.clone(), &RULES);
    backups
        .iter()
        .for_each(|backup| timeline.add_older(BackupItems::of(backup, &history::everything())));
    let readers: Vec<HistoryReader<'_>> = backups.iter().map(HistoryReader::of).collect();
    let rendered = compute_diffs(&timeline, |index| &readers[index], &options.lines).await?;
    Ok(HistorySearchResult {
        cluster: first.cluster_name,
        files,
        bucket: None,
        timeline,
        wanted,
        rendered,
        unread,
        alike,
        kinds,
    })
}

/// Builds the views of an item's versions.
struct VersionViewBuilder<'a> {
    options: &'a HistoryRequest,
    searched: &'a HistorySearchResult,
    found: &'a BTreeMap<&'a ItemKey, Vec<ItemVersionRun<'a>>>,
    ways: RestoreCandidateIndex<'a>,
    zone: &'a TimeZone,
}

impl VersionViewBuilder<'_> {
    /// Builds the view of `version_run`. `runs` are all versions of the same item.
    fn of(&self, version_run: &ItemVersionRun<'_>, runs: &[ItemVersionRun<'_>]) -> ItemVersionView {
        let HistorySearchResult { cluster, timeline, rendered, .. } = self.searched;
        let backup = |index: usize| {
            BackupId::new(cluster, timeline.backups[index].info.sequence).to_string()
        };
        let rendered = rendered.get(&(version_run.item.key.clone(), version_run.first));
        let change = match (version_run.change, rendered.map(|rendered| rendered.likeness)) {
            (ItemChangeKind::Sealed, Some(ContentComparison::Differs)) => ItemChangeKind::Changed,
            (change, _) => change,
        };
        let (after, at) = timeline.time_of(version_run.first);
        let (or_earlier, local) =
            (timeline.follows_gap(version_run.first), datetime::local(at, self.zone));
        let exists = change != ItemChangeKind::Deleted;
        let is_other = *version_run != runs[0] && runs[0].change != ItemChangeKind::Deleted;
        let (index, caveat) = match exists {
            true => restorable_index(timeline, &self.ways, version_run, runs),
            false => (None, None),
        };
        let restore_args = index.map(|index| self.command(version_run.item, index, is_other));
        let item = version_run.item;
        let namespace = targets::defined_namespace(item)
            .filter(|_| restore_args.is_some() && !targets::is_deleted(item));
        let info = &timeline.backups[version_run.last].info;
        ItemVersionView {
            change,
            contents_args: namespace.map(|name| targets::namespace_args(&name, item, info)),
            first_point: backup(version_run.first),
            last_point: backup(version_run.last),
            since: datetime::rfc3339(at),
            or_earlier,
            after: after.map(datetime::rfc3339),
            since_local: match after {
                Some(after) => format!("between {} and {local}", datetime::local(after, self.zone)),
                None if or_earlier => format!("{local} or earlier"),
                None => local,
            },
            size: exists.then_some(version_run.item.size),
            command: restore_args
                .as_ref()
                .map(|args| restore_command(args, &self.options.key_args)),
            restore_args,
            caveat,
            attribution: rendered.map(|it| it.attribution.clone()).unwrap_or_default(),
            told: rendered.cloned().unwrap_or_default(),
        }
    }

    /// Returns the `restore` arguments for an item of a backup. `is_other` means that the latest
    /// backup has a different version.
    fn command(&self, item: &Item, index: usize, is_other: bool) -> Vec<String> {
        let HistorySearchResult { cluster, files, timeline, .. } = self.searched;
        let info = &timeline.backups[index].info;
        let mut args = Vec::new();
        let mut add = |option: &str, value: String| args.extend([option.to_owned(), value]);
        match files.get(index) {
            Some(file) => add("--from", file.to_string_lossy().into_owned()),
            None => add("--backup", BackupId::new(cluster, info.sequence).to_string()),
        }
        args.extend(self.searched.bucket.iter().flatten().cloned());
        args.extend(targets::item_args(
            item,
            info,
            has_children(self.found, item, index),
            is_other,
        ));
        args
    }
}
