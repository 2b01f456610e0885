//! Shared code for `backup history`, `backup diff` and `changes`: listing a cluster's backups and
//! decrypting them through the latest one that a key opens, the item selection flags, and diff
//! formatting.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent::OpenedPoint;
use agent::escape::plain;
use agent::history::{
    self, HistoryItemFilter, HistoryReader, ItemNameMatcher, RenderedChange, UnreadBackups,
};
use agent::kubernetes::KindCatalog;
use agent::pin_store::KnownHeads;
use agent::point_store::{PointInfo, PointSelector};
use bundle::{Item, ItemKey};
use clap::Args;
use client::backup::{PointKey, find_for_inspection};
use client::selector::Selector;
use client::{Client, Error, Result};
use proto::v1;
use proto::v1::catalog_client::CatalogClient;
use proto_types::{Code, LogTime, Sequence, check_cluster_name};

use super::key_args::point_name;
use crate::context::Context;
use crate::output::count;

/// Page size when only recent backups are needed.
const PAGE: u64 = 200;

pub(crate) const LIST_ITEMS: &str =
    "to list a backup's items, run `strongroom backup show` with the same key";

/// A backup ID, or a cluster name that refers to the cluster's latest backup.
#[derive(Debug, Clone)]
pub struct BackupRef {
    pub(crate) cluster: String,
    pub(crate) sequence: Option<Sequence>,
}

impl BackupRef {
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, String> {
        if text.contains('@') {
            let name = point_name(text)?;
            return Ok(Self { cluster: name.cluster, sequence: Some(name.sequence) });
        }
        check_cluster_name(text).map_err(|error| error.to_string())?;
        Ok(Self { cluster: text.to_owned(), sequence: None })
    }

    pub(crate) fn selector(&self) -> PointSelector {
        self.sequence.map_or(PointSelector::Newest, PointSelector::Sequence)
    }
}

/// Returns the ID of a backup, such as `harbour@12`.
pub(crate) fn backup_id(info: &PointInfo) -> String {
    format!("{}@{}", info.cluster_name, info.sequence)
}

// `-l` where it selects Kubernetes objects.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ObjectSelectorArgs {
    /// Only Kubernetes objects that match this label selector, such as app=web or 'tier in (a,b)'
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Vec<String>,
}

impl ObjectSelectorArgs {
    pub(crate) fn parse(&self) -> Result<ObjectSelection> {
        let selector = Selector::parse("--selector", &self.selector)?;
        Ok(ObjectSelection { selector, keys: BTreeSet::new() })
    }
}

/// The objects that match a label selector in at least one of the versions that were read.
#[derive(Clone)]
pub(crate) struct ObjectSelection {
    selector: Selector,
    keys: BTreeSet<ItemKey>,
}

impl ObjectSelection {
    pub(crate) fn selects_all(&self) -> bool {
        self.selector.is_empty()
    }

    pub(crate) fn contains(&self, key: &ItemKey) -> bool {
        self.selects_all() || self.keys.contains(key)
    }

    /// Reads the labels of these versions. An unreadable object may match, so it is included with a warning.
    pub(crate) async fn read(
        &mut self,
        reader: &HistoryReader<'_>,
        versions: impl Iterator<Item = (&PointInfo, &Item)>,
        context: &Context,
    ) -> Result<()> {
        if self.selects_all() {
            return Ok(());
        }
        for (item, unread) in
            history::matching_labels(reader, versions.collect(), &self.selector).await?
        {
            if let (true, Some(reason)) = (self.keys.insert(item.key.clone()), unread) {
                let path = path_of(item);
                context
                    .screen
                    .warn(&format!("including {path}, whose labels cannot be read: {reason}"));
            }
        }
        Ok(())
    }

    /// Reads the labels of the wanted objects in one backup.
    pub(crate) async fn read_backup(
        &mut self,
        backup: &OpenedPoint,
        wanted: &HistoryItemFilter,
        context: &Context,
    ) -> Result<()> {
        let items = backup.manifest().items.iter().filter(|item| wanted(item));
        self.read(&HistoryReader::of(backup), items.map(|item| (backup.info(), item)), context)
            .await
    }

    /// Fails if a selector matched no object in `place`.
    pub(crate) fn require_match(&self, place: &str) -> Result<()> {
        if self.selects_all() || !self.keys.is_empty() {
            return Ok(());
        }
        let message =
            format!("no Kubernetes object in {place} matches the selector {}", self.selector);
        Err(Error::new(Code::NothingMatches, message).with_remedy(
            "check the labels; in this command, -l selects objects by their Kubernetes labels, not clusters",
        ))
    }
}

/// Selects items.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ItemArgs {
    /// Only objects in this namespace; separate several with commas, or repeat the flag
    #[arg(long, short = 'n', value_name = "NAME", value_delimiter = ',')]
    pub namespace: Vec<String>,
    /// Only items from this source, as it is named in agent.toml
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
}

impl ItemArgs {
    /// Returns a filter for the items with this name, which may be a list of Kubernetes kinds.
    pub(crate) fn name_filter(&self, text: &str, kinds: &Arc<KindCatalog>) -> HistoryItemFilter {
        let named = |term: String| {
            ItemNameMatcher::new(&term, self.source.as_deref(), &self.namespace)
                .with_kinds(kinds.clone())
        };
        let terms = kinds.split_list(text).into_iter().chain([text.to_owned()]);
        let names: Vec<ItemNameMatcher> = terms.map(named).collect();
        Arc::new(move |item: &Item| names.iter().any(|name| name.matches(item)))
    }

    /// Returns the `-n` values that match one of these items.
    pub(crate) fn matched_namespaces<'i>(
        &self,
        items: impl Iterator<Item = &'i Item> + Clone,
    ) -> BTreeSet<String> {
        let is_matched = |namespace: &&String| {
            let named =
                ItemNameMatcher::new("*", self.source.as_deref(), std::slice::from_ref(*namespace));
            items.clone().any(|item| named.matches(item))
        };
        self.namespace.iter().filter(is_matched).cloned().collect()
    }

    /// Warns about each `-n` value that is not among `matched`.
    pub(crate) fn warn_unmatched(&self, matched: &BTreeSet<String>, context: &Context) {
        for namespace in self.namespace.iter().filter(|namespace| !matched.contains(*namespace)) {
            context.screen.warn(&format!("-n {namespace} matches nothing"));
        }
    }

    /// Returns a filter for all items that the flags select, regardless of name.
    pub(crate) fn all(&self) -> HistoryItemFilter {
        if !self.namespace.is_empty() {
            return self.name_filter("*", &Arc::default());
        }
        let source = self.source.clone();
        Arc::new(move |item: &Item| source.as_ref().is_none_or(|name| *name == item.key.source))
    }

    /// Returns a filter for the items of these backups that the flags and the label selector match.
    /// Fails if they match none.
    pub(crate) async fn choose(
        &self,
        mut labels: ObjectSelection,
        backups: &[&OpenedPoint],
        context: &Context,
    ) -> Result<HistoryItemFilter> {
        let ids: Vec<String> = backups.iter().map(|backup| backup_id(backup.info())).collect();
        let (place, wanted) = (ids.join(" and "), self.all());
        let items = backups.iter().flat_map(|backup| &backup.manifest().items);
        if let Some(error) = self.no_match_error(&place)
            && !items.clone().any(|item| wanted(item))
        {
            return Err(error);
        }
        self.warn_unmatched(&self.matched_namespaces(items), context);
        for backup in backups {
            labels.read_backup(backup, &wanted, context).await?;
        }
        labels.require_match(&place)?;
        Ok(Arc::new(move |item: &Item| wanted(item) && labels.contains(&item.key)))
    }

    /// Returns `true` if no flag was given.
    pub(crate) const fn is_empty(&self) -> bool {
        self.namespace.is_empty() && self.source.is_none()
    }

    /// Returns the error for flags that match nothing in `place`, or `None` if no flag was given.
    pub(crate) fn no_match_error(&self, place: &str) -> Option<Error> {
        let source = self.source.iter().map(|source| format!("--source {source}"));
        let options: Vec<_> =
            self.namespace.iter().map(|of| format!("-n {of}")).chain(source).collect();
        let words = format!("nothing in {place} matches {}", options.join(" "));
        let error = Error::new(Code::NothingMatches, words);
        (!options.is_empty()).then(|| error.with_remedy(LIST_ITEMS))
    }
}

/// Sets the level of detail for each change.
#[derive(Debug, Args)]
#[group(skip)]
pub struct DiffOutputArgs {
    /// List the changed items without their diffs
    #[arg(long, conflicts_with = "full")]
    pub brief: bool,
    /// Do not truncate long diffs; secret values stay hidden
    #[arg(long)]
    pub full: bool,
}

/// Returns the note for a history with missing backups.
pub(crate) fn gaps_note(gaps: usize) -> String {
    let gaps = count(gaps as u64, "gap");
    format!(
        "the history has {gaps} where backups are missing; a change reverted within a gap is not shown"
    )
}

/// Formats a diff's lines, indented for printing below the item's name.
pub(crate) fn indented_diff(told: &RenderedChange, indent: usize) -> String {
    let more = format!("({} more; use --full to show all)", count(told.more_lines as u64, "line"));
    let more = (told.more_lines > 0).then_some(more);
    let note = told.note.as_ref().map(|note| format!("({note})"));
    let lines = told.lines.iter().chain(&more).chain(&note);
    lines.map(|line| format!("{:indent$}{}\n", "", plain(line))).collect()
}

/// A user's connection to the fleet, for reading the backups of any number of clusters.
pub(crate) struct FleetBackupReader {
    pub(crate) client: Client,
}

impl FleetBackupReader {
    pub(crate) fn connect(context: &Context) -> Result<Self> {
        let client = context.connect()?;
        Ok(Self { client })
    }

    pub(crate) async fn clusters(&self) -> Result<Vec<v1::Cluster>> {
        self.client.clusters(false).await
    }

    /// Returns a cluster's backups, newest first. With `since`, stops after the first older one.
    pub(crate) async fn points(
        &self,
        cluster: &str,
        since: Option<LogTime>,
    ) -> Result<Vec<PointInfo>> {
        let (cluster_name, page_size) = (cluster.to_owned(), since.map_or(0, |_| PAGE));
        let mut request = v1::ListPointsRequest { cluster_name, page_size, ..Default::default() };
        let mut points = Vec::new();
        loop {
            let listing = self.client.call("listing backups", |channel| {
                let request = request.clone();
                async move { CatalogClient::new(channel).list_points(request).await }
            });
            let page = listing.await?;
            for point in page.points {
                let info = PointInfo::from_wire(self.client.fleet(), point)?;
                let is_older = since.is_some_and(|since| info.committed_ms < since);
                points.push(info);
                if is_older {
                    return Ok(points);
                }
            }
            if page.next_page_token.is_empty() {
                return Ok(points);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Loads this machine's pins.
    pub(crate) fn heads(&self) -> Result<KnownHeads> {
        Ok(KnownHeads::load(&self.client.config().pins)?)
    }

    /// Decrypts a backup with whichever key belongs to its cluster. The caller must release the
    /// read lease.
    pub(crate) async fn open(
        &self,
        (cluster, selector): (&str, PointSelector),
        keys: &[PointKey],
        context: &Context,
    ) -> Result<OpenedPoint> {
        let found = find_for_inspection(
            &context.session,
            self.client.clone(),
            self.heads()?,
            cluster,
            selector,
        );
        found.await?.open_with_any(keys, &context.session).await
    }

    /// Lists a cluster's backups and decrypts one, through which the others are read.
    pub(crate) async fn open_history(
        &self,
        cluster: &str,
        since: Option<LogTime>,
        keys: &[PointKey],
        context: &Context,
    ) -> Result<ClusterBackups> {
        let mut points = self.points(cluster, since).await?;
        // A cluster that lost its keys has several lineages, and the key may belong to an older
        // one.
        let older = points.windows(2).filter(|two| two[0].lineage != two[1].lineage);
        let older = older.map(|two| PointSelector::Sequence(two[1].sequence));
        let selectors: Vec<_> =
            points.first().map(|_| PointSelector::Newest).into_iter().chain(older).collect();
        let (heads, mut refused) = (self.heads()?, None);
        for selector in selectors {
            match self.open((cluster, selector), keys, context).await {
                Ok(opened) => {
                    // Only the opened backup is checked for rollback (invariant K3).
                    if opened.info().sequence > points[0].sequence {
                        points.insert(0, opened.info().clone());
                    }
                    return Ok(ClusterBackups { opened, heads, points });
                }
                Err(error) if error.code() == Code::WrongKey => refused = refused.or(Some(error)),
                // The backup was pruned after it was listed.
                Err(error) if error.code() == Code::PointNotFound && refused.is_some() => {}
                Err(error) => return Err(error),
            }
        }
        Err(refused.unwrap_or_else(|| {
            Error::new(Code::PointNotFound, format!("cluster {cluster} has no backups"))
        }))
    }

    /// Removes the backups that were pruned since the listing from `unread`, and returns them.
    pub(crate) async fn take_removed(
        &self,
        cluster: &str,
        unread: &mut UnreadBackups,
    ) -> Result<Vec<Sequence>> {
        match unread.is_empty() {
            true => Ok(Vec::new()),
            false => Ok(history::take_removed(unread, &self.points(cluster, None).await?)),
        }
    }
}

/// The backups of one cluster, with one of them decrypted.
pub(crate) struct ClusterBackups {
    /// The owner must release its read lease.
    pub(crate) opened: OpenedPoint,
    heads: KnownHeads,
    /// Newest first.
    pub(crate) points: Vec<PointInfo>,
}

impl ClusterBackups {
    pub(crate) fn reader<'a>(&'a self, keys: &'a [PointKey]) -> HistoryReader<'a> {
        HistoryReader::with(&self.opened, keys.iter().map(PointKey::opener).collect(), &self.heads)
    }
}

/// Returns an item's path for display.
pub(crate) fn path_of(item: &Item) -> String {
    match item.key.path.as_slice() {
        b"" => ".".to_owned(),
        path => String::from_utf8_lossy(path).into_owned(),
    }
}
