//! Reports which backed-up items changed in one or more clusters since a point in time. Each
//! cluster is read separately, and `report` groups related changes.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use bundle::{BundleOrigin, ItemKind};
use futures::{StreamExt, stream};
use point::diff::RenderedChange;
use point::history::{HistoryItemFilter, UnreadBackups};
use point::keys::pin_store::KnownHeads;
use point::point_store::PointInfo;
use point::progress::NoProgress;
use proto::v1;
use proto_types::{Code, LogTime, Sequence, count};
use sources::history::{BackupComparison, ComparedBackup, DiffDetail, Timeline};

use crate::backup::store::reader::ClusterBackups;
use crate::backup::{DiffOptions, ItemFilter, PointKey, Repository};
use crate::selector::{Selector, unknown_cluster};
use crate::{Client, Error, Result};

pub use super::changes_report::{
    BurstView, ChangeView, ChangesView, ClusterChangesView, GroupView,
};

/// Number of clusters read concurrently. With this many, each issues up to eight requests, and a
/// coordinator accepts 128 from one user.
const CLUSTERS_AT_ONCE: usize = 12;
/// Maximum number of clusters named in an error.
const NAMED_MAX: usize = 10;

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
    keys: &'a [PointKey],
    /// The pins. Saving them for each cluster would take quadratic time.
    heads: Mutex<KnownHeads>,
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
    /// The diff of each pair in each timeline step.
    pub(super) rendered: Vec<Vec<RenderedChange>>,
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
    /// Sources that are stateful servers. A change-triggered backup carries them over without
    /// reading them.
    pub(super) servers: Vec<String>,
}

impl Client {
    /// Returns the changes in a time range. The report names clusters that could not be read.
    pub async fn changes(
        &self,
        options: &ChangesRequest,
        keys: &[PointKey],
    ) -> Result<ChangesView> {
        self.changes_progressively(options, keys, |_| ControlFlow::Continue(())).await
    }

    /// Like [`Self::changes`], but calls `on_cluster` after each cluster with a function that builds
    /// the report so far. If `on_cluster` breaks, the remaining clusters are skipped and this fails.
    pub async fn changes_progressively(
        &self,
        options: &ChangesRequest,
        keys: &[PointKey],
        on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        self.repository().changes_progressively(options, keys, on_cluster).await
    }
}

impl Repository {
    /// Returns the changes in a time range. The report names clusters that could not be read.
    pub async fn changes(
        &self,
        options: &ChangesRequest,
        keys: &[PointKey],
    ) -> Result<ChangesView> {
        self.changes_progressively(options, keys, |_| ControlFlow::Continue(())).await
    }

    async fn changes_progressively(
        &self,
        options: &ChangesRequest,
        keys: &[PointKey],
        mut on_cluster: impl FnMut(&dyn Fn() -> ChangesView) -> ControlFlow<()>,
    ) -> Result<ChangesView> {
        let (session, since, until) = (self.session(), options.since, options.until);
        let clusters = select_clusters(options, self.clusters().await?)?;
        let (wanted, is_full) = (options.items.all(), options.lines.full);
        let items = &options.items;
        let heads = Mutex::new(self.heads()?);
        let question = ChangesQuery {
            repository: self,
            keys,
            heads,
            since,
            until,
            items,
            wanted,
            is_full,
            cluster_count: clusters.len(),
        };
        let (bar, mut advance) = session.cluster_progress(clusters.len());
        let save_pins =
            || self.save_heads(&mut question.heads.lock().unwrap_or_else(PoisonError::into_inner));
        let is_canceled = AtomicBool::new(false);
        // Clusters in progress are read to the end, so that their leases are released.
        let mut reads = stream::iter(clusters.iter().take_while(|_| !is_canceled.load(Relaxed)))
            .map(|cluster| async {
                (cluster.name.as_str(), question.run_for_cluster(cluster).await)
            })
            .buffer_unordered(CLUSTERS_AT_ONCE);
        let mut answers: Vec<(&str, Result<Option<ClusterChanges>>)> = Vec::new();
        while let Some(answer) = reads.next().await {
            answers.insert(answers.partition_point(|(name, _)| *name < answer.0), answer);
            advance();
            let so_far = || {
                // Record every backup before it is shown (invariant K3). The final save reports errors.
                let _ = save_pins();
                ChangesView::of(&answers, (since, until), options, session.time_zone())
            };
            is_canceled.fetch_or(on_cluster(&so_far).is_break(), Relaxed);
        }
        bar.finish();
        save_pins()?;
        if is_canceled.load(Relaxed) {
            return Err(Error::cancelled("the search for changes was canceled"));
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
        if require_fully_read(&answers).is_ok() {
            let read = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()?.as_ref());
            items.warn_unmatched(
                &read.flat_map(|answer| answer.namespaces.clone()).collect(),
                session,
            );
        }
        Ok(ChangesView::of(&answers, (since, until), options, session.time_zone()))
    }
}

/// Returns the selected clusters. Fails if there are none.
fn select_clusters(
    options: &ChangesRequest,
    mut all: Vec<v1::Cluster>,
) -> Result<Vec<v1::Cluster>> {
    let names = &options.clusters;
    if let Some(name) = names.iter().find(|name| all.iter().all(|of| of.name != **name)) {
        return Err(unknown_cluster(name));
    }
    if all.is_empty() {
        return Err(Error::new(Code::NothingMatches, "no clusters are enrolled")
            .with_remedy("enroll one with `strongroom cluster enroll NAME`"));
    }
    all.retain(|cluster| names.is_empty() || names.contains(&cluster.name));
    options.selector.select(all)
}

impl ChangesQuery<'_> {
    /// Returns `None` if the cluster has no backup yet.
    async fn run_for_cluster(&self, cluster: &v1::Cluster) -> Result<Option<ClusterChanges>> {
        if cluster.head_sequence == 0 {
            return Ok(None);
        }
        let backups = self
            .repository
            .open_history(&cluster.name, Some(self.since), self.keys, &self.heads)
            .await?;
        let mut answer = self.read(&backups).await?;
        answer.removed = self.repository.take_removed(&cluster.name, &mut answer.unread).await?;
        Ok(Some(answer))
    }

    async fn read(&self, backups: &ClusterBackups) -> Result<ClusterChanges> {
        let is_later =
            |info: &&PointInfo| self.until.is_some_and(|until| info.committed_ms > until);
        // Include the first backup after the range, which closes a gap if there is one.
        let points =
            &backups.points[backups.points.iter().take_while(is_later).count().saturating_sub(1)..];
        let reader = backups.reader(self.keys, self.cluster_count);
        let what = (&self.wanted, Some(self.since));
        let (mut timeline, mut unread) =
            sources::history::timeline(&reader, points, what, &NoProgress).await?;
        let has_any = !timeline.steps.is_empty()
            || backups.opened.manifest().items.iter().any(|item| (self.wanted)(item));
        let changed = timeline
            .steps
            .iter()
            .flat_map(|step| &step.pairs)
            .flat_map(|pair| pair.sides())
            .flatten();
        let namespaces =
            self.items.matched_namespaces(changed.chain(&backups.opened.manifest().items));
        timeline.keep_within(self.since, self.until);
        let comparisons = timeline.steps.iter().map(|step| {
            let infos = [step.newer + 1, step.newer].map(|place| &timeline.points[place].info);
            let side = |at: usize| ComparedBackup {
                reader: &reader,
                info: infos[at],
                beside: &step.beside[at],
            };
            BackupComparison { sides: [side(0), side(1)], pairs: &step.pairs }
        });
        let detail = DiffDetail { is_full: self.is_full, assigns_groups: true };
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
        let (newest, removed) = (backups.points[0].committed_ms, Vec::new());
        Ok(ClusterChanges {
            timeline,
            rendered,
            newest,
            unread,
            removed,
            is_origin_proven,
            has_any,
            namespaces,
            servers,
        })
    }
}

/// Fails unless every cluster was read fully. If all clusters failed with the same code, the error
/// uses it.
pub(crate) fn require_fully_read(answers: &[(&str, Result<Option<ClusterChanges>>)]) -> Result<()> {
    let is_whole =
        |answer: &Option<ClusterChanges>| answer.as_ref().is_none_or(|of| of.unread.is_empty());
    let lacking = answers.iter().filter(|(_, answer)| !answer.as_ref().is_ok_and(is_whole));
    let names: Vec<&str> = lacking.map(|(name, _)| *name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let code_of = |answer: &Result<_>| answer.as_ref().err().map(Error::code);
    let code = code_of(&answers[0].1)
        .filter(|code| answers.iter().all(|of| code_of(&of.1) == Some(*code)));
    let more = if names.len() > NAMED_MAX { ", ..." } else { "" };
    let message = format!(
        "changes may be missing: {} of {} could not be read fully: {}{more}",
        names.len(),
        count(answers.len() as u64, "cluster"),
        names[..names.len().min(NAMED_MAX)].join(", ")
    );
    let remedy = match answers.iter().any(|of| code_of(&of.1) == Some(Code::WrongKey)) {
        true => {
            "ask an admin for access with `strongroom access grant`, or pass --kek once for each \
             cluster, or the recovery key, which decrypts all of them"
        }
        false => "the output shows the cause for each cluster",
    };
    Err(Error::new(code.unwrap_or(Code::Partial), message).with_remedy(remedy))
}
