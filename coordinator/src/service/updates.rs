//! The `Updates` gRPC service, which streams changes to watching clients, starting at each client's
//! Raft log position.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator_core::{Cluster, ClusterLimit, State, StateUpdate, StateUpdateKind};
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message;
use proto::identity::Role;
use proto::v1::update::What;
use proto::v1::updates_server::Updates;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogIndex, LogTime};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::fleet::lists;
use super::policies::protection;
use super::request::adapter::grpc_service;
use super::request::selection::{self, ClusterFilter};
use super::request::{cluster_limit, convert};
use super::{ServiceContext, tasks};
use crate::auth::Caller;
use crate::state::applied::AppliedStateView;
use crate::state::update_feed::{FeedEntry, UpdatesExpired};

/// Interval between quorum reads that confirm that this node is up to date. The API promises a
/// response every five seconds.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// A response ends with the entry that takes its size over this limit.
const BYTES_MAX: usize = 256 << 10;
/// Maximum number of entries scanned before yielding.
const ENTRIES_MAX: usize = 512;

pub(crate) struct UpdatesService(pub(crate) ServiceContext);

struct UpdateWatch {
    shared: ServiceContext,
    caller: Caller,
    /// The caller's name, by which its current cluster limit is looked up.
    user: String,
    choice: ClusterFilter,
    published: watch::Receiver<AppliedStateView>,
    log_id: u64,
    /// All updates up to this index have been sent or filtered out.
    after: LogIndex,
    /// Time of the next quorum read. `None` means that one just succeeded and a response to the
    /// client is due.
    confirm_at: Option<Instant>,
    /// The kinds of the reasons in each cluster's last verdict, if the client asked for verdicts.
    verdicts: Option<BTreeMap<ClusterId, Vec<String>>>,
}

fn updates_gone_error(reason: &str, oldest: LogIndex) -> ApiError {
    let message = format!("{reason}; list again, then watch from the `read` position of that list");
    ApiError::new(Code::UpdatesGone, message).with_metadata("oldest_log_index", oldest)
}

impl From<UpdatesExpired> for ApiError {
    fn from(UpdatesExpired(oldest): UpdatesExpired) -> Self {
        updates_gone_error(
            &format!("this coordinator only has the updates after log index {oldest}"),
            oldest,
        )
    }
}

fn matches_filter(choice: &ClusterFilter, update: &StateUpdate) -> bool {
    let was_chosen = match &update.what {
        StateUpdateKind::Cluster { before: Some(before), .. } => choice.matches(before),
        _ => false,
    };
    was_chosen || update.cluster.as_ref().map_or(choice.is_all(), |cluster| choice.matches(cluster))
}

/// Returns the update as a user with this cluster limit sees it. A cluster that stops matching the
/// limit is reported as deleted, and its earlier updates are no longer sent.
fn within_limit(state: &State, limit: &ClusterLimit, update: &StateUpdate) -> Option<StateUpdate> {
    let is_visible = |cluster: &Cluster| limit.matches(&cluster.labels);
    let cluster = update.cluster.as_ref()?;
    match &update.what {
        StateUpdateKind::Cluster { before: Some(before), .. }
            if is_visible(before) && !is_visible(cluster) =>
        {
            Some(StateUpdate {
                cluster: Some(before.clone()),
                what: StateUpdateKind::ClusterDeleted,
            })
        }
        _ => (is_visible(cluster) && state.cluster(&cluster.id).is_none_or(is_visible))
            .then(|| update.clone()),
    }
}

fn message(state: &State, entry: &FeedEntry, update: &StateUpdate) -> v1::Update {
    let cluster = update.cluster.as_deref();
    let what = match &update.what {
        StateUpdateKind::Cluster { is_revoked, .. } => {
            cluster.map(|row| What::Cluster(convert::cluster_as(row, *is_revoked)))
        }
        StateUpdateKind::ClusterDeleted => {
            cluster.map(|row| What::ClusterDeleted(convert::cluster_as(row, true)))
        }
        StateUpdateKind::Backup(backup, at_commit) => {
            // The state no longer knows the bundles of a backup that was pruned or deleted.
            let current = state.backup(&backup.cluster, backup.sequence);
            let counts = current.map_or(*at_commit, |row| state.bundle_counts(row));
            cluster.map(|row| What::Point(convert::backup_with_counts(backup, row, counts)))
        }
        StateUpdateKind::BackupsRemoved(sequences) => {
            let sequences = sequences.iter().map(|sequence| sequence.get()).collect();
            Some(What::PointsRemoved(v1::RemovedPoints { sequences }))
        }
        StateUpdateKind::Finding(key, row) => {
            Some(What::Finding(convert::finding(key, row, cluster)))
        }
        StateUpdateKind::FindingCleared(key, row) => {
            Some(What::FindingCleared(convert::finding(key, row, cluster)))
        }
        StateUpdateKind::Hold(sequence, hold) => {
            cluster.map(|row| What::Hold(convert::hold(row, *sequence, hold)))
        }
        StateUpdateKind::HoldReleased(sequence, hold) => {
            cluster.map(|row| What::HoldReleased(convert::hold(row, *sequence, hold)))
        }
        StateUpdateKind::TaskRun(task, kind, run) => cluster.map(|row| {
            let (task, kind) = (task.get(), protection::task_kind(*kind).into());
            What::TaskRun(v1::TaskRunUpdate { task, kind, run: Some(tasks::run_message(row, run)) })
        }),
    };
    envelope((entry.index, entry.time), cluster, what)
}

fn envelope(
    (index, time): (LogIndex, LogTime),
    cluster: Option<&Cluster>,
    what: Option<What>,
) -> v1::Update {
    v1::Update {
        log_index: index.get(),
        time_ms: time.as_millis(),
        cluster_id: cluster.map(|row| convert::bytes_of(row.id.as_bytes())).unwrap_or_default(),
        cluster_name: cluster.map(|row| row.name.clone()).unwrap_or_default(),
        what,
    }
}

impl UpdateWatch {
    async fn begin(
        shared: &ServiceContext,
        caller: Caller,
        request: v1::WatchRequest,
    ) -> Result<Self, ApiError> {
        let view = shared.view(false).await?;
        let (feed, log_id) = (&shared.feed, view.state.log_id().get());
        let after = request.after.map_or(view.applied, |read| LogIndex::new(read.log_index));
        if request.after.is_some_and(|read| ![0, log_id].contains(&read.log_id)) {
            return Err(updates_gone_error(
                "the fleet has since been restored from a snapshot or recovered by force",
                feed.floor(),
            ));
        }
        if after > view.applied {
            let reason = format!("the log ends at index {}, before {after}", view.applied);
            return Err(updates_gone_error(&reason, feed.floor()));
        }
        feed.between(after, after, 0)?;
        let one = match &*request.cluster {
            "" => None,
            named => Some(match selection::cluster(&view.state, named) {
                Ok(cluster) => cluster.id,
                Err(error) if error.code() == Code::ClusterNotFound => {
                    let since = feed.between(after, view.applied, usize::MAX)?;
                    let limit = cluster_limit::current(&view.state);
                    find_deleted_cluster(since.iter().map(AsRef::as_ref), named, limit)
                        .ok_or(error)?
                }
                Err(error) => return Err(error),
            }),
        };
        Ok(Self {
            choice: ClusterFilter::new(one, &request.selector)?,
            published: shared.raft.watch(),
            shared: shared.clone(),
            caller,
            user: cluster_limit::current_user().unwrap_or_default(),
            log_id,
            after,
            confirm_at: None,
            verdicts: request.verdicts.then(BTreeMap::new),
        })
    }

    /// Returns the next batch of matching updates, up to the published state, and advances the
    /// position past them.
    fn next_batch(&mut self, view: &AppliedStateView) -> Result<Vec<v1::Update>, ApiError> {
        let entries = self.shared.feed.between(self.after, view.applied, ENTRIES_MAX)?;
        let (mut updates, mut bytes) = (Vec::new(), 0);
        let limit = view.state.cluster_limit(&self.user);
        for entry in &entries {
            for update in &entry.updates {
                let limited = limit.map(|limit| within_limit(&view.state, limit, update));
                let visible = limited.as_ref().map_or(Some(update), Option::as_ref);
                let Some(update) = visible.filter(|it| matches_filter(&self.choice, it)) else {
                    continue;
                };
                let update = message(&view.state, entry, update);
                bytes += update.encoded_len();
                updates.push(update);
            }
            self.after = entry.index;
            if bytes > BYTES_MAX {
                return Ok(updates);
            }
        }
        if entries.len() < ENTRIES_MAX {
            self.after = view.applied;
        }
        Ok(updates)
    }

    /// Adds the verdicts that differ from those already sent. Returns `false` if some did not fit.
    async fn add_verdicts(
        &mut self,
        view: &AppliedStateView,
        updates: &mut Vec<v1::Update>,
    ) -> bool {
        let Some(sent) = &mut self.verdicts else { return true };
        let (state, inputs) = (&view.state, self.shared.status_inputs(&view.state).await);
        let limit = state.cluster_limit(&self.user);
        let is_selected = |cluster: &Cluster| {
            self.choice.matches(cluster) && limit.is_none_or(|it| it.matches(&cluster.labels))
        };
        sent.retain(|id, _| state.cluster(id).is_some_and(is_selected));
        let mut bytes = 0;
        for cluster in self.choice.clusters(state).filter(|it| is_selected(it)) {
            let status = lists::status(state, cluster, &BTreeMap::new(), &inputs);
            let Some(verdict) = status.verdict else { continue };
            let kinds: Vec<String> = verdict.reasons.iter().map(|it| it.kind.clone()).collect();
            if sent.insert(cluster.id, kinds.clone()) != Some(kinds) {
                bytes += verdict.encoded_len();
                let what = Some(What::Verdict(verdict));
                updates.push(envelope((view.applied, inputs.now), Some(cluster), what));
            }
            if bytes > BYTES_MAX {
                return false;
            }
        }
        true
    }

    async fn next(&mut self) -> Result<v1::WatchResponse, ApiError> {
        loop {
            if self.confirm_at.is_some_and(|at| at <= Instant::now()) {
                // Without this check, a partitioned node would look the same as an idle fleet.
                let view = self.shared.view(false).await?;
                self.caller.require_valid(&view.state, self.shared.env.clock.now())?;
                self.confirm_at = None;
            }
            let view = self.published.borrow_and_update().clone();
            let mut updates = self.next_batch(&view)?;
            let is_behind = self.after < view.applied;
            let is_due = self.confirm_at.is_none() && !is_behind;
            if is_due || !updates.is_empty() {
                if !is_due || self.add_verdicts(&view, &mut updates).await {
                    self.confirm_at.get_or_insert_with(|| Instant::now() + QUORUM_CHECK_INTERVAL);
                }
                let (log_index, log_id) = (self.after.get(), self.log_id);
                let read =
                    v1::ReadInfo { log_index, log_id, ..self.shared.read_info(&view, false) };
                return Ok(v1::WatchResponse { read: Some(read), updates });
            }
            match self.confirm_at.filter(|_| !is_behind) {
                Some(at) => {
                    let changed = tokio::time::timeout_at(at, self.published.changed()).await;
                    if matches!(changed, Ok(Err(_))) {
                        return Err(shutting_down_error());
                    }
                }
                None => tokio::task::yield_now().await,
            }
        }
    }
}

/// Finds a cluster with this name or ID that one of the entries deleted. A watch on it must still
/// report the deletion.
fn find_deleted_cluster<'a>(
    entries: impl Iterator<Item = &'a FeedEntry>,
    named: &str,
    limit: Option<&ClusterLimit>,
) -> Option<ClusterId> {
    let updates = entries.flat_map(|entry| &entry.updates);
    let gone = updates.filter(|update| update.what == StateUpdateKind::ClusterDeleted);
    let rows = gone.filter_map(|update| update.cluster.as_deref());
    let mut rows = rows.filter(|row| limit.is_none_or(|limit| limit.matches(&row.labels)));
    rows.find(|row| row.name == named || named.parse().ok() == Some(row.id)).map(|row| row.id)
}

fn shutting_down_error() -> ApiError {
    ApiError::new(
        Code::Unavailable,
        "this coordinator is shutting down; resume on another coordinator",
    )
}

grpc_service!(Updates for UpdatesService {
    type WatchStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    fn watch(v1::WatchRequest)
        -> BoxStream<'static, Result<v1::WatchResponse, Status>> as "Watch", Filtered;
});

impl UpdatesService {
    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<BoxStream<'static, Result<v1::WatchResponse, Status>>, ApiError> {
        let caller = self.0.caller(&request)?;
        caller.require_user("watch the fleet", Role::Viewer)?;
        let watch = UpdateWatch::begin(&self.0, caller, request.into_inner()).await?;
        // Responses are produced on demand, so a client that does not read uses no resources.
        let answers = futures::stream::try_unfold(watch, |mut watch| async move {
            let stopping = watch.shared.stopping.clone();
            let answer = stopping.run_until_cancelled(watch.next()).await;
            Ok(Some((answer.unwrap_or_else(|| Err(shutting_down_error()))?, watch)))
        });
        Ok(answers.boxed())
    }
}
