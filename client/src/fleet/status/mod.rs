//! Reads the status of the fleet, and detects a loss of quorum.

pub mod cluster_health;
pub mod health_summary;
pub mod problem_ranking;
mod quorum_probe;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::tz::TimeZone;
use proto::v1;
use proto_types::{Code, LogTime};
use quorum_probe::QuorumVerdict;
use serde::Serialize;

use self::health_summary::HealthSummary;
use crate::backup::BackupView;
use crate::datetime::{self, format_millis};
use crate::fleet::checklist;
use crate::fleet::clusters::ClusterView;
use crate::fleet::findings::FindingView;
use crate::fleet::protection::SourceFreshnessView;
use crate::fleet::verdict::Verdict;
use crate::selector::Selector;
use crate::{Client, Error, Result};

/// The status of a coordinator.
#[derive(Debug, Clone, Serialize)]
pub struct NodeView {
    pub node_id: u64,
    pub name: String,
    /// The address that other coordinators connect to.
    pub address: String,
    /// The address that agents and users connect to instead, if it has one and it is known.
    pub external_address: Option<String>,
    /// Whether the responding coordinator can reach this node.
    pub reachable: bool,
    /// Whether this node is the Raft leader.
    pub leader: bool,
    /// Whether this node is a voter.
    pub voter: bool,
    /// The node's Raft term.
    pub term: u64,
    /// Index of the node's last log entry.
    pub last_log_index: u64,
    /// Index of the last applied log entry.
    pub applied_index: u64,
    /// Number of entries in the leader's log that this node has not applied.
    pub lag: u64,
    pub disk_free_bytes: u64,
    /// Total size of the stored bundles.
    pub bundle_bytes: u64,
    /// Number of stored bundles.
    pub bundle_count: u64,
    /// Number of bundles that backups need and that this node is not known to store.
    pub missing_bundles: u64,
    /// Version of the coordinator binary.
    pub version: String,
    /// Highest supported feature level, or 0 if the node is unreachable.
    pub level_max: u32,
    /// Whether `upgrade.level_max` lowers that level.
    pub level_pinned: bool,
    /// Milliseconds by which the clock is ahead of the median clock, if reported.
    pub clock_offset_ms: Option<i64>,
    /// Median log sync latency over the last ten seconds, or 0 if there were no syncs.
    pub log_sync_median_micros: u64,
    /// 99th percentile of the log sync latency over the last minute.
    pub log_sync_p99_micros: u64,
    /// Number of free inodes, if the file system reports it.
    pub disk_free_inodes: Option<u64>,
    /// Milliseconds until the disk is full, if that is forecast.
    pub disk_bytes_end_in_ms: Option<u64>,
    /// Milliseconds until the disk runs out of inodes, if that is forecast.
    pub disk_inodes_end_in_ms: Option<u64>,
}

/// A Raft membership change in progress.
#[derive(Debug, Clone, Serialize)]
pub struct VoterChangeView {
    /// The voters after the change.
    pub voters: Vec<u64>,
    /// The node that the change removes from the fleet.
    pub remove: Option<u64>,
    /// Whether all bundles are replicated as required, so that the change is about to commit.
    pub sealed: bool,
    /// Number of bundles that are not yet stored on a quorum of the new voters.
    pub bundles_waited_for: u64,
}

impl From<&v1::VoterChange> for VoterChangeView {
    fn from(change: &v1::VoterChange) -> Self {
        Self {
            voters: change.voters.clone(),
            remove: Some(change.remove).filter(|node| *node != 0),
            sealed: change.sealed,
            bundles_waited_for: change.bundles_waited_for,
        }
    }
}

/// The backup status of one cluster.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterStatusView {
    pub cluster: ClusterView,
    /// Whether the cluster is protected.
    pub verdict: Verdict,
    /// The latest backup.
    pub newest: Option<BackupView>,
    /// The latest complete backup.
    pub newest_proved: Option<BackupView>,
    /// The source whose last complete reading is the oldest.
    pub oldest_source: Option<SourceFreshnessView>,
    /// Number of retained backups.
    pub points: u64,
    /// Encrypted size of one replica of the backups.
    pub stored_bytes: u64,
}

/// The status of the whole fleet.
#[derive(Debug, Clone, Serialize)]
pub struct StatusView {
    pub fleet_id: String,
    /// The fleet name.
    pub fleet: String,
    /// Number of times that the fleet was restored from a coordinator snapshot.
    pub generation: u32,
    /// Whether a coordinator snapshot is being restored.
    pub restoring: bool,
    /// Number of bundles that backups need and that no coordinator stores.
    pub absent_bundles: u64,
    pub recovery_key_fingerprint: String,
    /// The leader's ID, or `None` if there is currently no leader.
    pub leader_id: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// Log time, RFC 3339.
    pub log_time: String,
    /// Log time in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// Log index at which the status was read.
    pub log_index: u64,
    /// ID of the responding node.
    pub answered_by: u64,
    /// Whether the response was not confirmed by a quorum.
    pub stale: bool,
    /// The active feature level.
    pub level: u32,
    /// Log time at which a clock jump froze time, RFC 3339. `None` if time is not frozen.
    pub time_frozen_since: Option<String>,
    /// All coordinators.
    pub nodes: Vec<NodeView>,
    /// The membership change in progress.
    pub change: Option<VoterChangeView>,
    /// The user's cluster limit. Other clusters and fleet-wide findings are then omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_limit: Option<String>,
    /// All workload clusters.
    pub clusters: Vec<ClusterStatusView>,
    /// Open findings.
    pub findings: Vec<FindingView>,
    /// The items of the production checklist that are missing, and not accepted.
    pub precautions_missing: Vec<String>,
    /// Those that could not be checked, and are not accepted.
    pub precautions_unknown: Vec<String>,
}

impl From<&v1::GetStatusResponse> for StatusView {
    fn from(status: &v1::GetStatusResponse) -> Self {
        let read = status.read.unwrap_or_default();
        // Use the leader's last log index, or the highest of any node if there is no leader.
        let end = status
            .nodes
            .iter()
            .filter(|node| node.leader || status.leader_id == 0)
            .map(|node| node.last_log_index)
            .max()
            .unwrap_or(0);
        Self {
            fleet_id: hex::encode(&status.fleet_id),
            fleet: status.fleet_name.clone(),
            generation: status.generation,
            restoring: status.restoring,
            absent_bundles: status.absent_bundles,
            recovery_key_fingerprint: hex::encode(&status.recovery_key_fingerprint),
            leader_id: Some(status.leader_id).filter(|id| *id != 0),
            term: status.term,
            log_time: format_millis(status.log_time_ms),
            log_time_ms: status.log_time_ms,
            log_index: read.log_index,
            answered_by: read.node_id,
            stale: read.stale,
            level: status.level,
            time_frozen_since: Some(status.time_frozen_since_ms)
                .filter(|since| *since != 0)
                .map(format_millis),
            nodes: status.nodes.iter().map(|node| node_view(node, end)).collect(),
            change: status.change.as_ref().map(VoterChangeView::from),
            cluster_limit: Some(status.cluster_limit.clone()).filter(|limit| !limit.is_empty()),
            clusters: status.clusters.iter().map(cluster_status).collect(),
            findings: status.findings.iter().map(FindingView::from).collect(),
            precautions_missing: checklist::names_in("missing", &status.checklist),
            precautions_unknown: checklist::names_in("unknown", &status.checklist),
        }
    }
}

impl StatusView {
    /// Returns the names of the clusters that have an open finding about missing data.
    pub fn clusters_missing_data(&self) -> BTreeSet<&str> {
        let losses = self.findings.iter().filter(|finding| finding.is_data_loss());
        losses.filter_map(|finding| finding.cluster.as_deref()).collect()
    }
}

fn node_view(node: &v1::NodeStatus, end: u64) -> NodeView {
    NodeView {
        node_id: node.node_id,
        name: node.name.clone(),
        address: node.address.clone(),
        external_address: Some(node.external_address.clone()).filter(|text| !text.is_empty()),
        reachable: node.reachable,
        leader: node.leader,
        voter: node.voter,
        term: node.term,
        last_log_index: node.last_log_index,
        applied_index: node.applied_index,
        lag: end.saturating_sub(node.applied_index),
        disk_free_bytes: node.disk_free_bytes,
        bundle_bytes: node.bundle_bytes,
        bundle_count: node.bundle_count,
        missing_bundles: node.missing_bundles,
        version: node.version.clone(),
        level_max: node.level_max,
        level_pinned: node.level_pinned,
        clock_offset_ms: node.clock_offset_ms,
        log_sync_median_micros: node.log_sync_median_micros,
        log_sync_p99_micros: node.log_sync_p99_micros,
        disk_free_inodes: node.disk.and_then(|disk| disk.free_inodes),
        disk_bytes_end_in_ms: node.disk.and_then(|disk| disk.bytes_end_in_ms),
        disk_inodes_end_in_ms: node.disk.and_then(|disk| disk.inodes_end_in_ms),
    }
}

fn cluster_status(status: &v1::ClusterStatus) -> ClusterStatusView {
    let cluster = ClusterView::from(&status.cluster.clone().unwrap_or_default());
    let sources = cluster.protection.iter().flat_map(|it| &it.sources);
    let oldest_source = sources.min_by_key(|it| it.last_complete_ms).cloned();
    ClusterStatusView {
        cluster,
        oldest_source,
        verdict: status.verdict.clone().unwrap_or_default().into(),
        newest: status.newest.as_ref().map(BackupView::from),
        newest_proved: status.newest_proved.as_ref().map(BackupView::from),
        points: status.points,
        stored_bytes: status.stored_bytes,
    }
}

/// Timeout for listing clusters and findings from a coordinator without a quorum. It is the
/// remainder of a two-second budget.
const PARTIAL_LIST_TIMEOUT: Duration = Duration::from_millis(300);

/// Clock skew between this machine and the coordinators above which a warning is shown.
const CLOCK_SKEW_MAX_MS: u64 = 5 * 60_000;

/// The fleet's status with a summary of its health.
#[derive(Debug, Serialize)]
pub struct StatusReportView {
    #[serde(flatten)]
    pub standing: HealthSummary,
    #[serde(flatten)]
    pub status: StatusView,
    #[serde(skip)]
    pub now: LogTime,
    #[serde(skip)]
    pub warnings: Vec<String>,
}

impl StatusReportView {
    /// Evaluates the clusters that match `selector`. Problems are described with times in `zone`.
    pub fn new(
        mut status: v1::GetStatusResponse,
        selector: &Selector,
        local: LogTime,
        zone: &TimeZone,
    ) -> Result<Self> {
        if !selector.is_empty() {
            let all = status.clusters.iter().filter_map(|row| row.cluster.clone()).collect();
            let names = selector.select(all)?.into_iter().map(|cluster| cluster.name).collect();
            retain_clusters(&mut status, &names);
        }
        let (now, skew) = reference_time(&status, local);
        let status = StatusView::from(&status);
        let mut standing = HealthSummary::of(&status, zone, now);
        if !selector.is_empty() {
            standing.summary += &format!(" (selector: {selector})");
        }
        if let Some(limit) = &status.cluster_limit {
            standing.summary += &format!(" (cluster limit: {limit})");
        }
        Ok(Self { standing, status, now, warnings: Vec::from_iter(skew) })
    }
}

/// A failed status request.
pub struct StatusFailure {
    pub error: Error,
    /// The status as one coordinator knows it, if there is no quorum.
    pub partial: Option<Box<v1::GetStatusResponse>>,
}

impl From<Error> for StatusFailure {
    fn from(error: Error) -> Self {
        Self { error, partial: None }
    }
}

/// Limits the status to one cluster and the coordinators. Fails if there is no such cluster.
pub fn retain_cluster(status: &mut v1::GetStatusResponse, name: &str) -> Result<()> {
    retain_clusters(status, &BTreeSet::from([name.to_owned()]));
    if status.clusters.is_empty() { Err(crate::selector::unknown_cluster(name)) } else { Ok(()) }
}

/// Removes all other clusters and their findings. Keeps findings about the coordinators, which
/// affect every cluster.
pub(crate) fn retain_clusters(status: &mut v1::GetStatusResponse, names: &BTreeSet<String>) {
    let is_kept = |cluster: &v1::Cluster| names.contains(&cluster.name);
    status.clusters.retain(|row| row.cluster.as_ref().is_some_and(is_kept));
    status.findings.retain(|row| row.cluster_name.is_empty() || names.contains(&row.cluster_name));
}

/// Returns the time that ages are measured from: the coordinators' clock, which also dates the
/// backups. Also returns a warning if this machine's clock differs from it.
pub(crate) fn reference_time(
    status: &v1::GetStatusResponse,
    local: LogTime,
) -> (LogTime, Option<String>) {
    let fleet = LogTime::from_millis(status.clock_ms);
    if status.clock_ms == 0 {
        return (local, None);
    }
    let (earlier, later) = (local.min(fleet), local.max(fleet));
    let warning = (later.millis_since(earlier) > CLOCK_SKEW_MAX_MS).then(|| {
        format!(
            "this machine's clock is {} {} the coordinators' clocks; ages are measured by theirs. \
             Correct the clock that is wrong",
            datetime::age(earlier, later),
            if local > fleet { "ahead of" } else { "behind" }
        )
    });
    (fleet, warning)
}

/// Requests the status while probing the coordinators. Returns the outer error early if there is no
/// quorum, because waiting would be useless.
async fn status_or_fail_fast(
    client: &Client,
    options: StatusOptions,
) -> std::result::Result<Result<v1::GetStatusResponse>, StatusFailure> {
    let mut asked = std::pin::pin!(client.brief_status(options.stale));
    let verdict = tokio::select! {
        biased;
        answer = &mut asked => return Ok(answer),
        verdict = quorum_probe::probe_all(client) => verdict,
    };
    let (who, alone) = match verdict {
        QuorumVerdict::Ask { address } => {
            // The pending request may be stuck on an unresponsive coordinator.
            client.prefer(&address);
            return Ok(tokio::select! {
                answer = asked => answer,
                answer = client.brief_status(options.stale) => answer,
            });
        }
        QuorumVerdict::Slow { who } => {
            if !options.quiet {
                client.observer().note(&format!("{who}; still waiting"));
            }
            return Ok(asked.await);
        }
        QuorumVerdict::Denied { reason } => {
            let remedy = "check your Kubernetes credentials with `kubectl auth whoami`";
            let error = Error::new(Code::Unavailable, reason).with_remedy(remedy);
            return Err(StatusFailure { error, partial: None });
        }
        QuorumVerdict::NoMajority { who, alone } => (who, alone),
    };
    // An address of another form can be that of a host, or of a load balancer in front of a pod.
    let config = client.config();
    let are_pods = config.port_forward.is_some()
        || config.coordinators.iter().any(|it| crate::connection::port_forward::is_pod_address(it));
    let first_step = match are_pods {
        true => "check that the coordinator pods are running (`kubectl get pods`) and",
        false => "start the coordinators, check",
    };
    let mut remedy = format!(
        "{first_step} that they are reachable, then run `strongroom status --wait`. If they are lost, follow \
         {}",
        if alone.is_some() {
            "docs/lost-coordinators.md#quorum-loss"
        } else {
            "docs/lost-coordinators.md"
        }
    );
    let mut partial = None;
    if let Some(alone) = alone {
        if options.stale {
            client.prefer(&alone.address);
            return Ok(Ok(alone.status));
        }
        let lists =
            tokio::time::timeout(PARTIAL_LIST_TIMEOUT, alone.client.complete_status(alone.status));
        match options.partial {
            true if let Ok(Ok(status)) = lists.await => partial = Some(Box::new(status)),
            _ => remedy.push_str(". To query one coordinator, run `strongroom status --stale`"),
        }
    }
    Err(StatusFailure { error: Error::new(Code::Unavailable, who).with_remedy(remedy), partial })
}

/// Options of [`Client::fleet_status`].
#[derive(Debug, Clone, Copy, Default)]
pub struct StatusOptions {
    /// Read from any one coordinator, without a quorum.
    pub stale: bool,
    /// Retry until the timeout instead of failing as soon as there is no quorum.
    pub wait: bool,
    /// Do not report that the coordinators are slow to respond.
    pub quiet: bool,
    /// Without a quorum, include one coordinator's status in the failure.
    pub partial: bool,
}

impl Client {
    /// Fails within seconds if the coordinators have no quorum. Other requests wait for one until
    /// their timeout.
    #[proto::boxed]
    pub async fn require_quorum(&self) -> Result<()> {
        let options = StatusOptions { quiet: true, ..Default::default() };
        status_or_fail_fast(self, options).await.map_err(|failure| failure.error)?.map(drop)
    }

    /// Returns the fleet's status with all clusters and findings.
    #[proto::boxed]
    pub async fn fleet_status(
        &self,
        options: StatusOptions,
    ) -> std::result::Result<v1::GetStatusResponse, StatusFailure> {
        let brief = match options.wait {
            true => self.brief_status(options.stale).await,
            false => status_or_fail_fast(self, options).await?,
        };
        let brief = brief.map_err(|error| {
            match error.code() {
        Code::Unavailable | Code::DeadlineExceeded if !options.stale => error.with_remedy(
            "run `strongroom status --stale` to query a single coordinator. If that fails too, no \
             coordinator in operator.toml is running or reachable",
        ),
        _ => error,
    }
        })?;
        self.remember_coordinators(&brief).await;
        Ok(self.complete_status(brief).await?)
    }
}
