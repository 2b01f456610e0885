//! The coordinator's log events and Prometheus metrics.
//!
//! Each event has one function that writes both the log entry and the metrics. All metric names are
//! defined here, and the dashboards are tested against [`METRICS`].

use std::collections::BTreeMap;
use std::net::IpAddr;

use coordinator_core::{AuditSender, BundleLocation, BundleLocationState, Outcome, SnapshotRow};
use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use proto::log_throttle::LogThrottle;
use proto::metric::{BUILD_INFO, CERTIFICATE_EXPIRY, COMMON, as_f64, seconds};
use proto_types::{
    BundleId, ClusterId, Code, LeaseId, Level, LogIndex, LogTime, NodeId, Sequence, Severity,
};

use crate::state::node_status::{LeaderStats, RaftStatus};
use coordinator_config::Member;

pub use proto::metric::{Metric, MetricKind};

/// Recorded in the storage layer, where it is measured.
const SYNC_SECONDS: Metric = Metric {
    name: storage::disk::METRIC_SYNC_SECONDS,
    kind: MetricKind::Histogram,
    help: "Duration of fsync and fdatasync, by kind.",
};

proto::metric_names! {
    /// All coordinator metrics, except those shared with agents.
    METRICS + SYNC_SECONDS;
    PROPOSALS Counter "strongroom_raft_proposals_total" "Commands handled by this coordinator as leader, by command and result.";
    LEADER Gauge "strongroom_raft_is_leader" "1 if this coordinator is the leader and has a quorum.";
    HAS_LEADER Gauge "strongroom_raft_has_leader" "1 if this coordinator is in contact with a leader, or is the leader and has a quorum.";
    VOTERS Gauge "strongroom_raft_voters" "Number of voting coordinators known to this coordinator.";
    VOTERS_READY Gauge "strongroom_raft_voters_ready" "Voters that are reachable and caught up, including the leader; 0 on followers.";
    TERM Gauge "strongroom_raft_term" "Current Raft term.";
    LAST_LOG Gauge "strongroom_raft_last_log_index" "Index of the last entry in this coordinator's log.";
    APPLIED Gauge "strongroom_raft_applied_index" "Index of the last entry this coordinator applied.";
    APPLY_SECONDS Histogram "strongroom_raft_apply_seconds" "Time to apply and publish one batch of log entries.";
    LEADER_CHANGES Counter "strongroom_raft_leader_changes_total" "Leader changes this coordinator has seen.";
    UPLOADS Counter "strongroom_uploads_total" "Bundles that this coordinator received from agents, by result.";
    UPLOAD_BYTES Counter "strongroom_upload_bytes_total" "Encrypted bytes that this coordinator received from agents.";
    UPLOAD_SECONDS Histogram "strongroom_upload_seconds" "Time from the first byte of a bundle until a quorum has stored it.";
    STORED Counter "strongroom_bundles_stored_total" "Bundles fsynced by this coordinator, by `way` (upload, log, repair, bucket).";
    BACKUPS Counter "strongroom_points_committed_total" "Backups committed through this coordinator.";
    BACKUPS_REMOVED Counter "strongroom_points_removed_total" "Backups that this coordinator pruned as leader.";
    RESTORES Counter "strongroom_restores_total" "Finished restores that users and agents reported to this coordinator, by `member_cluster` and result (succeeded, failed). Excludes previews and restores without coordinators.";
    NEWEST_BACKUP Gauge "strongroom_newest_point_timestamp_seconds" "Commit time of a cluster's newest complete backup, as applied on this coordinator, by cluster name (in `cluster` and `member_cluster`); the registration time if there is none; NaN after the cluster is deleted.";
    COMPLETE_BACKUP Gauge "strongroom_cluster_newest_proved_point_timestamp_seconds" "Commit time of a cluster's newest complete backup that has no lost bundles, by `member_cluster`; 0 if there is none.";
    CLUSTER_PROTECTED Gauge "strongroom_cluster_protected" "1 if a cluster is protected and 0 if not, by `member_cluster`; NaN if it is revoked or deleted, or while this coordinator has no leader.";
    UNPROTECTED_REASONS Gauge "strongroom_cluster_unprotected_reasons" "Reasons why a cluster is not protected, by `member_cluster` and `reason`; absent until the first, 0 after the last has ended, and unchanged while this coordinator has no leader.";
    CLUSTER_LABEL Gauge "strongroom_cluster_label" "1 for each label of a cluster, by `member_cluster` and `cluster_label` (such as `env=prod`); 0 after the label is removed.";
    CLUSTER_BACKUPS Gauge "strongroom_cluster_points" "Retained backups, by `member_cluster`.";
    CLUSTER_BYTES Gauge "strongroom_cluster_stored_bytes" "Encrypted size of a cluster's backups, excluding replicas, by `member_cluster`.";
    CLUSTER_FINDINGS Gauge "strongroom_cluster_findings" "Open findings of a cluster, by `member_cluster` and severity.";
    AGENT_SEEN Gauge "strongroom_cluster_agent_seen_timestamp_seconds" "Time at which a cluster's agent last contacted this coordinator or committed a backup, by `member_cluster`; 0 if never, and NaN if it is revoked. An agent contacts only one coordinator, so use the maximum.";
    CLUSTER_RPO Gauge "strongroom_cluster_rpo_seconds" "The RPO that a cluster's policies set, by `member_cluster`; 0 if there is none.";
    SOURCE_BACKUP Gauge "strongroom_cluster_source_backup_timestamp_seconds" "Commit time of the last backup that read a source completely and is neither damaged nor emptied, by `member_cluster` and `source`; the time the source was added if there is none; NaN after it is removed.";
    DRILL_PASSED Gauge "strongroom_cluster_drill_passed_timestamp_seconds" "Time at which a cluster last passed a drill, by `member_cluster`; 0 if never.";
    DRILL_OVERDUE Gauge "strongroom_cluster_drill_overdue" "1 if a cluster has not passed a drill within the interval that its policies set, by `member_cluster`.";
    CLUSTER_REVOKED Gauge "strongroom_cluster_revoked" "1 if a cluster's agent is revoked, by `member_cluster`.";
    CLUSTER_LOSS Gauge "strongroom_cluster_loss_timestamp_seconds" "Time at which a cluster's agent last reported a deletion or overwrite that is still open, by `member_cluster`; 0 if there is none.";
    OUTAGE Gauge "strongroom_outage" "1 during an outage that stops all backups (`phase` active), and for ten minutes after it or a restart (`phase` catching-up).";
    BUCKET_USED Gauge "strongroom_bucket_used" "1 if new backups are stored in the bucket.";
    BUCKET_LOCKED Gauge "strongroom_bucket_locked_until_timestamp_seconds" "Time until which Object Lock protects all backups; 0 if the coordinators extend no locks.";
    FINDINGS_STANDING Gauge "strongroom_findings_standing" "Open findings, by kind, severity and scope (`member_cluster`, `peer`, or neither for the fleet); absent until the first is raised, 0 after the last is cleared.";
    FINDINGS Gauge "strongroom_findings" "Open findings, by severity (info, warning, critical), as applied on this coordinator.";
    BUNDLES Gauge "strongroom_bundles" "Bundles stored on this coordinator.";
    BUNDLE_BYTES Gauge "strongroom_bundle_bytes" "Size of the bundles stored on this coordinator.";
    DISK_FREE Gauge "strongroom_disk_free_bytes" "Free bytes on the data directory's disk; 0 if it is almost out of inodes.";
    DISK_SIZE Gauge "strongroom_disk_size_bytes" "Size of the data directory's disk.";
    DISK_RESERVE Gauge "strongroom_disk_reserve_bytes" "Free bytes below which this coordinator rejects bundles.";
    DISK_FILES Gauge "strongroom_disk_free_files" "Free inodes on the data directory's disk; NaN if the file system does not report them.";
    SCRUBBED Counter "strongroom_scrub_bundles_total" "Bundles checked by scrubbing, by result (good, damaged, missing).";
    REPAIRED Counter "strongroom_repairs_total" "Bundles fetched from another coordinator, by result.";
    UNDER_REPLICATED Gauge "strongroom_bundles_missing" "Bundles that backups need and that are missing on this coordinator.";
    READ_BYTES Counter "strongroom_read_bytes_total" "Encrypted bytes that clients read from this coordinator.";
    SNAPSHOT_AGE Gauge "strongroom_snapshot_age_seconds" "Time since the last successful scheduled snapshot; absent before the first.";
    SNAPSHOT_TIME Gauge "strongroom_snapshot_timestamp_seconds" "Time of the last successful scheduled snapshot; 0 before the first.";
    SNAPSHOT_SCHEDULED Gauge "strongroom_snapshot_scheduled" "1 if this coordinator's config has a snapshot schedule.";
    SNAPSHOT_BYTES Gauge "strongroom_snapshot_bytes" "Size of the last scheduled snapshot that this coordinator saved.";
    SNAPSHOT_SECONDS Histogram "strongroom_snapshot_save_seconds" "Time to save a scheduled snapshot and read it back.";
    SNAPSHOTS Counter "strongroom_snapshots_total" "Scheduled snapshots that this coordinator tried to save, by result.";
    NOTIFICATIONS Counter "strongroom_notifications_total" "Requests that this coordinator sent as leader to a `receiver` or the heartbeat URL, by result (delivered, failed).";
    NOTIFICATION_BACKLOG Gauge "strongroom_notification_backlog_events" "Queued events that a `receiver` has yet to get; 0 on followers.";
    NOTIFICATIONS_DROPPED Counter "strongroom_notification_events_dropped_total" "Events that a `receiver` missed because the queue was full, counted when it is informed.";
    REQUESTS Counter "strongroom_requests_total" "gRPC requests, by method and code.";
    REQUEST_SECONDS Histogram "strongroom_request_seconds" "Duration of gRPC requests, by method.";
    REJECTED Counter "strongroom_raft_proposals_rejected_total" "Commands that this coordinator rejected or failed to commit as leader, by reason (the error code).";
    QUORUM_ACK_AGE Gauge "strongroom_raft_quorum_ack_age_seconds" "Time since a quorum last acknowledged this leader; 0 on followers.";
    LAG Gauge "strongroom_raft_lag_entries" "Replication lag in log entries, by peer; 0 on followers.";
    RAFT_SNAPSHOT_AGE Gauge "strongroom_raft_snapshot_age_seconds" "Age of this coordinator's newest Raft snapshot; 0 if there is none.";
    RAFT_SNAPSHOT_TIME Gauge "strongroom_raft_snapshot_timestamp_seconds" "Time of this coordinator's newest Raft snapshot; 0 if there is none.";
    QUORUM_ACK_TIME Gauge "strongroom_raft_quorum_ack_timestamp_seconds" "Time at which a quorum last acknowledged this coordinator as leader; 0 if never since it started.";
    ELECTIONS Counter "strongroom_raft_elections_total" "Elections of this coordinator, by event (started, won).";
    CLOCK_OFFSET Gauge "strongroom_clock_offset_seconds" "A coordinator's clock minus log time, by peer; 0 on followers.";
    LEVEL Gauge "strongroom_level" "The fleet's active feature level, as applied on this coordinator.";
    AUDIT_ENTRIES Counter "strongroom_audit_entries_total" "Audit events that this coordinator recorded as leader, by outcome (accepted, refused).";
    AUDIT_HEAD Gauge "strongroom_audit_head_number" "Number of the last audit event applied on this coordinator.";
    AUDIT_SEGMENTS Counter "strongroom_audit_segments_total" "Closed audit log segments that failed verification on this coordinator, by result (damaged, missing, repaired).";
    UNAUTHENTICATED Counter "strongroom_unauthenticated_refusals_total" "Requests that this coordinator rejected before authentication.";
    CONNECTIONS_REFUSED Counter "strongroom_connections_refused_total" "Connections that this coordinator rejected because too many were open.";
}

/// Registers the metrics' descriptions and units. Call it once, after installing the recorder.
pub fn describe() {
    for metric in METRICS.iter().chain(COMMON) {
        let unit = if metric.name.contains("_seconds") {
            Unit::Seconds
        } else if metric.name.contains("_bytes") {
            Unit::Bytes
        } else {
            Unit::Count
        };
        match metric.kind {
            MetricKind::Counter => describe_counter!(metric.name, unit, metric.help),
            MetricKind::Gauge => describe_gauge!(metric.name, unit, metric.help),
            MetricKind::Histogram => describe_histogram!(metric.name, unit, metric.help),
        }
    }
}

pub(crate) fn serving(node: NodeId, listen: &str, metrics: Option<&str>) {
    tracing::info!(event = "serving", node = node.get(), listen, metrics, "serving");
}

pub(crate) fn stopping(node: NodeId, reason: &str) {
    tracing::info!(event = "stopping", node = node.get(), reason, "stopping");
}

pub(crate) fn proposal(command: &'static str, outcome: &Outcome) {
    let result = outcome.refusal().map_or("ok", |refusal| refusal.code().as_str());
    counter!(PROPOSALS, "command" => command, "result" => result).increment(1);
    if let Some(refusal) = outcome.refusal() {
        counter!(REJECTED, "reason" => result).increment(1);
        tracing::info!(event = "refused", command, code = result, %refusal, "refused");
    }
}

/// Records a command that failed before reaching the log.
pub(crate) fn not_proposed(command: &'static str, error: &proto::ApiError) {
    counter!(REJECTED, "reason" => error.code().as_str()).increment(1);
    tracing::info!(event = "not_proposed", command, code = error.code().as_str(), %error);
}

/// Records the time taken to apply a batch of log entries.
pub(crate) fn applied(took: std::time::Duration) {
    histogram!(APPLY_SECONDS).record(took.as_secs_f64());
}

/// Records that this node started an election.
pub(crate) fn election_started(term: u64) {
    counter!(ELECTIONS, "event" => "started").increment(1);
    tracing::info!(event = "election_started", term, "election started");
}

/// Updates the leader-only metrics. `clock_offsets` are in milliseconds ahead of log time.
pub(crate) fn leader_metrics(figures: &LeaderStats, clock_offsets: &BTreeMap<NodeId, i64>) {
    gauge!(QUORUM_ACK_AGE).set(figures.quorum_ack_age.unwrap_or_default().as_secs_f64());
    for (node, entries) in &figures.lag {
        gauge!(LAG, "peer" => node.to_string()).set(as_f64(*entries));
    }
    for (node, offset) in clock_offsets {
        let seconds = as_f64(offset.unsigned_abs()) / 1000.0;
        let seconds = if *offset < 0 { -seconds } else { seconds };
        gauge!(CLOCK_OFFSET, "peer" => node.to_string()).set(seconds);
    }
}

/// Resets the leader-only metrics, which the next leader reports.
pub(crate) fn reset_leader_metrics(nodes: impl Iterator<Item = NodeId>) {
    gauge!(QUORUM_ACK_AGE).set(0.0);
    for node in nodes {
        gauge!(LAG, "peer" => node.to_string()).set(0.0);
        gauge!(CLOCK_OFFSET, "peer" => node.to_string()).set(0.0);
    }
}

/// Logs that the leader lost or regained its quorum.
pub(crate) fn quorum_changed(is_lost: bool) {
    if is_lost {
        tracing::warn!(
            event = "majority_lost",
            "the leader lost its quorum; writes cannot be committed"
        );
    } else {
        tracing::info!(event = "majority_back", "the leader regained its quorum");
    }
}

/// Updates the Raft status metrics. `leads` is `true` if a quorum acknowledges this node as the
/// leader.
pub(crate) fn raft_status(status: &RaftStatus, leads: bool, level: Level) {
    gauge!(LEVEL).set(f64::from(level.get()));
    gauge!(RAFT_SNAPSHOT_AGE).set(status.snapshot_age.unwrap_or_default().as_secs_f64());
    gauge!(LEADER).set(if leads { 1.0 } else { 0.0 });
    gauge!(TERM).set(as_f64(status.term));
    gauge!(LAST_LOG).set(as_f64(status.last_log_index));
    gauge!(APPLIED).set(as_f64(status.applied_index));
}

/// Updates the voter metrics. `ready` is the number of voters that the leader considers ready.
pub(crate) fn voters(has_leader: bool, voters: u64, ready: u64) {
    gauge!(HAS_LEADER).set(f64::from(has_leader));
    gauge!(VOTERS).set(as_f64(voters));
    gauge!(VOTERS_READY).set(as_f64(ready));
}

/// Exports the Raft ages as timestamps, which visibly go stale if they stop being updated.
pub(crate) fn raft_times(now: LogTime, status: &RaftStatus, figures: &LeaderStats) {
    let at = |age: std::time::Duration| seconds(now) - age.as_secs_f64();
    gauge!(RAFT_SNAPSHOT_TIME).set(status.snapshot_age.map_or(0.0, at));
    if let Some(age) = figures.quorum_ack_age.filter(|_| status.is_leader) {
        gauge!(QUORUM_ACK_TIME).set(at(age));
    }
}

pub(crate) fn leader_changed(leader: Option<NodeId>, term: u64, is_this: bool) {
    counter!(LEADER_CHANGES).increment(1);
    if is_this {
        counter!(ELECTIONS, "event" => "won").increment(1);
    }
    let leader = leader.map(NodeId::get);
    tracing::info!(event = "leader_changed", leader, term, "leader changed");
}

/// Logs that a coordinator stopped responding to the leader.
pub(crate) fn coordinator_unreachable(node: NodeId, member: &Member, reason: &str) {
    tracing::warn!(
        event = "coordinator_gone",
        peer = node.get(),
        name = member.name,
        address = member.address,
        reason,
        "coordinator is unreachable"
    );
}

pub(crate) fn coordinator_still_unreachable(
    node: NodeId,
    member: &Member,
    reason: &str,
    seconds: u64,
) {
    tracing::warn!(
        event = "coordinator_still_gone",
        peer = node.get(),
        name = member.name,
        address = member.address,
        reason,
        seconds,
        "coordinator is still unreachable"
    );
}

pub(crate) fn coordinator_reachable(node: NodeId, member: &Member, seconds: u64) {
    tracing::info!(
        event = "coordinator_back",
        peer = node.get(),
        name = member.name,
        seconds,
        "coordinator is reachable again"
    );
}

pub(crate) fn coordinator_restarted(node: NodeId, member: &Member) {
    tracing::info!(
        event = "coordinator_restarted",
        peer = node.get(),
        name = member.name,
        "coordinator has restarted; reconnecting"
    );
}

pub(crate) fn upload_started(lease: LeaseId, bundle: BundleId, bytes: u64, offset: u64) {
    tracing::info!(event = "upload_started", %lease, %bundle, bytes, offset, "upload started");
}

/// Logs that a bundle's first chunk has arrived. From here on, stopping this node interrupts the
/// upload.
pub(crate) fn upload_progress(lease: LeaseId, bundle: BundleId, bytes: u64) {
    tracing::info!(event = "upload_progress", %lease, %bundle, bytes, "upload in progress");
}

pub(crate) fn upload_stored(
    lease: LeaseId,
    bundle: BundleId,
    bytes: u64,
    holders: &[NodeId],
    seconds: f64,
) {
    counter!(UPLOADS, "result" => "stored").increment(1);
    counter!(UPLOAD_BYTES).increment(bytes);
    histogram!(UPLOAD_SECONDS).record(seconds);
    let holders: Vec<u64> = holders.iter().map(|node| node.get()).collect();
    tracing::info!(
        event = "upload_stored", %lease, %bundle, bytes, ?holders, seconds, "upload stored"
    );
}

pub(crate) fn upload_failed(lease: LeaseId, bundle: BundleId, error: &proto::ApiError) {
    counter!(UPLOADS, "result" => error.code().as_str()).increment(1);
    tracing::warn!(
        event = "upload_failed", %lease, %bundle, code = error.code().as_str(), %error,
        "upload failed"
    );
}

pub(crate) fn bundle_stored(bundle: BundleId, bytes: u64, way: &'static str) {
    counter!(STORED, "way" => way).increment(1);
    tracing::debug!(event = "bundle_stored", %bundle, bytes, way, "bundle stored");
}

pub(crate) fn peer_copy_failed(bundle: BundleId, peer: NodeId, error: &proto::ApiError) {
    static FAILED: LogThrottle<NodeId> = LogThrottle::new();
    // Throttled, because every copy to a peer that is down fails.
    let Some(times) = FAILED.due(peer) else { return };
    tracing::warn!(
        event = "peer_copy_failed", %bundle, peer = peer.get(), code = error.code().as_str(), times,
        %error, "failed to replicate a bundle to another coordinator; it will be repaired later"
    );
}

pub(crate) fn backup_committed(cluster: ClusterId, sequence: Sequence, added_bytes: u64) {
    counter!(BACKUPS).increment(1);
    tracing::info!(
        event = "point_committed", %cluster, sequence = sequence.get(), added_bytes,
        "backup committed"
    );
}

/// The severities, in the order of the per-severity counts.
pub(crate) const SEVERITIES: [Severity; 3] =
    [Severity::Info, Severity::Warning, Severity::Critical];

/// The metric values of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterGauges {
    pub(crate) is_revoked: bool,
    /// When an open deletion or overwrite was last reported.
    pub(crate) last_loss: Option<LogTime>,
    pub(crate) registered: LogTime,
    /// Commit time of the newest complete backup that has no lost bundles.
    pub(crate) last_complete: Option<LogTime>,
    pub(crate) backups: u64,
    pub(crate) stored_bytes: u64,
    /// Number of findings, in the order of [`SEVERITIES`].
    pub(crate) findings: [u64; 3],
    pub(crate) agent_seen: Option<LogTime>,
    /// Expiry of the agent's certificate, if the fleet issued it and has not revoked it.
    pub(crate) certificate_ends: Option<LogTime>,
    pub(crate) rpo_ms: Option<u64>,
    pub(crate) drill_passed: Option<LogTime>,
    pub(crate) is_drill_overdue: bool,
}

/// The scope label of a findings gauge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FindingScopeLabel {
    Fleet,
    Node(NodeId),
    Cluster(String),
}

/// The labels under which findings are counted together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FindingSeries {
    pub(crate) whose: FindingScopeLabel,
    pub(crate) kind: String,
    pub(crate) severity: Severity,
}

/// Updates a cluster's metrics. They become NaN after the cluster is deleted.
pub(crate) fn cluster(name: &str, figures: Option<&ClusterGauges>) {
    let number = |of: &dyn Fn(&ClusterGauges) -> f64| figures.map_or(f64::NAN, of);
    // Scrapers often add their own `cluster` label to targets, which overrides ours.
    let member = || ("member_cluster", name.to_owned());
    let newest = number(&|figures| seconds(figures.last_complete.unwrap_or(figures.registered)));
    gauge!(NEWEST_BACKUP, &[("cluster", name.to_owned()), member()]).set(newest);
    let expected = figures.filter(|figures| !figures.is_revoked);
    for (metric, value) in [
        (CLUSTER_REVOKED, number(&|figures| f64::from(figures.is_revoked))),
        (CLUSTER_LOSS, number(&|figures| figures.last_loss.map_or(0.0, seconds))),
        (COMPLETE_BACKUP, number(&|figures| figures.last_complete.map_or(0.0, seconds))),
        (CLUSTER_BACKUPS, number(&|figures| as_f64(figures.backups))),
        (CLUSTER_BYTES, number(&|figures| as_f64(figures.stored_bytes))),
        (AGENT_SEEN, expected.map_or(f64::NAN, |it| it.agent_seen.map_or(0.0, seconds))),
        (CLUSTER_RPO, number(&|figures| as_f64(figures.rpo_ms.unwrap_or(0)) / 1000.0)),
        (DRILL_PASSED, number(&|figures| figures.drill_passed.map_or(0.0, seconds))),
        (DRILL_OVERDUE, number(&|figures| f64::from(figures.is_drill_overdue))),
    ] {
        gauge!(metric, &[member()]).set(value);
    }
    for (at, severity) in SEVERITIES.into_iter().enumerate() {
        let labels = [member(), ("severity", severity.as_str().to_owned())];
        gauge!(CLUSTER_FINDINGS, &labels).set(number(&|figures| as_f64(figures.findings[at])));
    }
    let ends = figures.and_then(|figures| figures.certificate_ends).map_or(f64::NAN, seconds);
    gauge!(CERTIFICATE_EXPIRY.name, &[member(), ("party", "agent".to_owned())]).set(ends);
    // Initialize the series to zero, so that `increase()` includes the first restore.
    for has_succeeded in [true, false] {
        restores(name, has_succeeded).increment(0);
    }
}

/// The stage of an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutagePhase {
    Active,
    CatchingUp,
}

pub(crate) fn outage(current: Option<OutagePhase>) {
    for (name, phase) in [("active", OutagePhase::Active), ("catching-up", OutagePhase::CatchingUp)]
    {
        gauge!(OUTAGE, "phase" => name).set(f64::from(current == Some(phase)));
    }
}

pub(crate) fn bucket(location: &BundleLocationState) {
    gauge!(BUCKET_USED).set(f64::from(location.to == BundleLocation::Bucket));
    gauge!(BUCKET_LOCKED).set(seconds(location.locked_until));
}

/// Updates whether a cluster has a label, which is given as `KEY=VALUE`.
pub(crate) fn cluster_label(cluster: String, label: String, is_set: bool) {
    let labels = [("member_cluster", cluster), ("cluster_label", label)];
    gauge!(CLUSTER_LABEL, &labels).set(f64::from(is_set));
}

/// Initializes the counters of a notification receiver.
pub(crate) fn notification_receiver_configured(receiver: &str) {
    for result in ["delivered", "failed"] {
        counter!(NOTIFICATIONS, "receiver" => receiver.to_owned(), "result" => result).increment(0);
    }
    notification_events_dropped(receiver, 0);
}

/// Records a request to a notification receiver. `error` never contains the URL.
pub(crate) fn notification_sent(receiver: &str, error: Option<&str>) {
    let result = if error.is_some() { "failed" } else { "delivered" };
    counter!(NOTIFICATIONS, "receiver" => receiver.to_owned(), "result" => result).increment(1);
    if let Some(error) = error {
        tracing::warn!(event = "notification_failed", receiver, error, "cannot notify; will retry");
    }
}

pub(crate) fn notification_backlog(receiver: &str, events: u64) {
    gauge!(NOTIFICATION_BACKLOG, "receiver" => receiver.to_owned()).set(as_f64(events));
}

pub(crate) fn notification_events_dropped(receiver: &str, events: u64) {
    counter!(NOTIFICATIONS_DROPPED, "receiver" => receiver.to_owned()).increment(events);
    if events > 0 {
        tracing::warn!(event = "notifications_dropped", receiver, events, "the queue was full");
    }
}

/// Counts a restore whose result a user has reported.
pub(crate) fn restore_finished(cluster: &str, has_succeeded: bool) {
    restores(cluster, has_succeeded).increment(1);
}

fn restores(cluster: &str, has_succeeded: bool) -> metrics::Counter {
    let result = if has_succeeded { "succeeded" } else { "failed" };
    counter!(RESTORES, "member_cluster" => cluster.to_owned(), "result" => result)
}

/// The metric values of one cluster's verdict.
#[derive(Debug, Default)]
pub(crate) struct VerdictGauges {
    /// `None` if there is no verdict to report.
    pub(crate) is_protected: Option<bool>,
    /// Number of reasons, by kind.
    pub(crate) reasons: std::collections::BTreeMap<String, u64>,
}

/// Updates the metrics that show whether a cluster is protected.
pub(crate) fn verdict(name: &str, figures: &VerdictGauges) {
    let member = || ("member_cluster", name.to_owned());
    gauge!(CLUSTER_PROTECTED, &[member()]).set(figures.is_protected.map_or(f64::NAN, f64::from));
    for (reason, count) in &figures.reasons {
        gauge!(UNPROTECTED_REASONS, &[member(), ("reason", reason.clone())]).set(as_f64(*count));
    }
}

/// Updates the time of a source's last complete backup. It becomes NaN after the source is removed.
pub(crate) fn source_backup(cluster: String, source: String, time: Option<LogTime>) {
    let labels = [("member_cluster", cluster), ("source", source)];
    gauge!(SOURCE_BACKUP, &labels).set(time.map_or(f64::NAN, seconds));
}

pub(crate) fn findings(severity: Severity, count: u64) {
    gauge!(FINDINGS, "severity" => severity.as_str()).set(as_f64(count));
}

pub(crate) fn open_findings(which: &FindingSeries, count: u64) {
    let mut labels =
        vec![("kind", which.kind.clone()), ("severity", which.severity.as_str().to_owned())];
    labels.extend(match &which.whose {
        FindingScopeLabel::Fleet => None,
        FindingScopeLabel::Node(node) => Some(("peer", node.to_string())),
        FindingScopeLabel::Cluster(name) => Some(("member_cluster", name.clone())),
    });
    gauge!(FINDINGS_STANDING, &labels).set(as_f64(count));
}

/// Updates the expiry times of this coordinator's certificate and of its issuing CA.
pub(crate) fn certificates(own: LogTime, authority: Option<LogTime>) {
    gauge!(CERTIFICATE_EXPIRY.name, "party" => "coordinator").set(seconds(own));
    if let Some(ends) = authority {
        gauge!(CERTIFICATE_EXPIRY.name, "party" => "authority").set(seconds(ends));
    }
}

pub(crate) fn process(figures: &[(Metric, u64)]) {
    for (metric, value) in figures {
        match metric.kind {
            MetricKind::Counter => counter!(metric.name).absolute(*value),
            MetricKind::Gauge | MetricKind::Histogram => gauge!(metric.name).set(as_f64(*value)),
        }
    }
}

pub(crate) fn disk_free(bytes: u64) {
    gauge!(DISK_FREE).set(as_f64(bytes));
}

pub(crate) fn disk(size_bytes: Option<u64>, reserve_bytes: u64, free_files: Option<u64>) {
    gauge!(DISK_SIZE).set(size_bytes.map_or(f64::NAN, as_f64));
    gauge!(DISK_RESERVE).set(as_f64(reserve_bytes));
    gauge!(DISK_FILES).set(free_files.map_or(f64::NAN, as_f64));
}

pub(crate) fn bundle_usage(bundles: u64, bundle_bytes: u64, missing: u64) {
    gauge!(BUNDLES).set(as_f64(bundles));
    gauge!(BUNDLE_BYTES).set(as_f64(bundle_bytes));
    gauge!(UNDER_REPLICATED).set(as_f64(missing));
}

pub(crate) fn scrubbed(bundle: BundleId, result: &'static str) {
    counter!(SCRUBBED, "result" => result).increment(1);
    if result != "good" {
        tracing::error!(event = "scrub_found", %bundle, result, "scrub found a damaged or missing bundle");
    }
}

pub(crate) fn damage_on_read(bundle: BundleId, error: &str) {
    tracing::error!(event = "damage_on_read", %bundle, error, "a stored bundle is damaged");
}

pub(crate) fn repaired(bundle: BundleId, from: NodeId) {
    counter!(REPAIRED, "result" => "ok").increment(1);
    tracing::info!(event = "repaired", %bundle, from = from.get(), "bundle repaired");
}

pub(crate) fn repaired_from_bucket(bundle: BundleId) {
    counter!(REPAIRED, "result" => "ok").increment(1);
    tracing::info!(event = "repaired_from_bucket", %bundle, "bundle repaired from the bucket");
}

pub(crate) fn object_lost(bundle: BundleId) {
    tracing::error!(event = "object_lost", %bundle, "bundle is missing or damaged in the bucket");
}

pub(crate) fn object_deleted(bundle: BundleId, generation: LogIndex) {
    let generation = generation.get();
    tracing::info!(event = "object_deleted", %bundle, generation, "deleted an unneeded object from the bucket");
}

pub(crate) fn repair_failed(bundle: BundleId, error: &proto::ApiError) {
    counter!(REPAIRED, "result" => error.code().as_str()).increment(1);
    tracing::warn!(event = "repair_failed", %bundle, %error, "bundle repair failed: no intact copy is reachable yet");
}

pub(crate) fn abandoned_removed(bundle: BundleId) {
    tracing::info!(event = "abandoned_removed", %bundle, "removed a bundle left by an abandoned upload");
}

pub(crate) fn unneeded_removed(bundles: u64) {
    tracing::info!(event = "unneeded_removed", bundles, "removed bundles that no backup needs");
}

pub(crate) fn backups_removed(cluster: ClusterId, backups: u64) {
    counter!(BACKUPS_REMOVED).increment(backups);
    tracing::info!(event = "points_removed", %cluster, points = backups, "pruned backups");
}

pub(crate) fn snapshot_age(age_ms: Option<u64>) {
    if let Some(age_ms) = age_ms {
        gauge!(SNAPSHOT_AGE).set(as_f64(age_ms) / 1000.0);
    }
}

pub(crate) fn snapshot_time(is_scheduled: bool, last_good: Option<LogTime>) {
    gauge!(SNAPSHOT_SCHEDULED).set(f64::from(is_scheduled));
    gauge!(SNAPSHOT_TIME).set(last_good.map_or(0.0, seconds));
}

pub(crate) fn scheduled_snapshot(row: &SnapshotRow) {
    let result = if row.is_good() { "good" } else { "failed" };
    counter!(SNAPSHOTS, "result" => result).increment(1);
    if row.is_good() {
        gauge!(SNAPSHOT_BYTES).set(as_f64(row.bytes));
        histogram!(SNAPSHOT_SECONDS).record(as_f64(row.took_ms) / 1000.0);
        tracing::info!(
            event = "scheduled_snapshot_saved",
            target = row.target,
            name = row.name,
            index = row.index.get(),
            bytes = row.bytes,
            took_ms = row.took_ms,
            "snapshot saved"
        );
    } else {
        tracing::warn!(
            event = "scheduled_snapshot_failed",
            target = row.target,
            problem = row.problem,
            "scheduled snapshot failed; it will be retried"
        );
    }
}

pub(crate) fn read_bytes(bytes: u64) {
    counter!(READ_BYTES).increment(bytes);
}

pub(crate) fn request(method: &'static str, code: &'static str, seconds: f64) {
    counter!(REQUESTS, "method" => method, "code" => code).increment(1);
    histogram!(REQUEST_SECONDS, "method" => method).record(seconds);
}

/// Counts an audit event on the leader.
pub(crate) fn audited(is_refused: bool) {
    let outcome = if is_refused { "refused" } else { "accepted" };
    counter!(AUDIT_ENTRIES, "outcome" => outcome).increment(1);
}

pub(crate) fn audit_head(number: u64) {
    gauge!(AUDIT_HEAD).set(as_f64(number));
}

pub(crate) fn audit_segment(result: &'static str) {
    counter!(AUDIT_SEGMENTS, "result" => result).increment(1);
}

/// Counts a request that was rejected before authentication.
pub(crate) fn unauthenticated() {
    counter!(UNAUTHENTICATED).increment(1);
}

/// Records a connection that was rejected because too many were open.
pub(crate) fn connection_refused(address: Option<IpAddr>) {
    static REFUSED: LogThrottle = LogThrottle::new();
    counter!(CONNECTIONS_REFUSED).increment(1);
    if let Some(times) = REFUSED.due(()) {
        tracing::warn!(
            event = "connections_refused",
            ?address,
            times,
            "rejecting connections: reached limits.connections_max, \
             limits.connections_per_address_max or the open file limit"
        );
    }
}

/// Logs a denied request that was not audited because too many distinct denials were pending.
pub(crate) fn audit_refusal_not_counted(sender: &AuditSender, action: &str, code: Code) {
    tracing::warn!(
        event = "audit_refusal_not_counted",
        actor = sender.actor.kind(),
        name = sender.actor.name(),
        act = action,
        code = code.as_str(),
        "a refused request was not recorded in the audit log: too many distinct refusals at once"
    );
}

/// Registers the metrics and their initial values. Call it once, after starting the status server.
pub(crate) fn register_metrics() {
    describe();
    let version = env!("CARGO_PKG_VERSION");
    gauge!(BUILD_INFO.name, "program" => "coordinator", "version" => version).set(1.0);
    // Initialize the series to zero, so that `rate()` includes their first increment.
    counter!(REJECTED, "reason" => proto_types::Code::Unavailable.as_str()).increment(0);
    counter!(CONNECTIONS_REFUSED).increment(0);
    for name in [BACKUPS, BACKUPS_REMOVED, UPLOAD_BYTES, READ_BYTES, LEADER_CHANGES] {
        counter!(name).increment(0);
    }
    for name in [UPLOAD_SECONDS, SNAPSHOT_SECONDS] {
        let _ = histogram!(name);
    }
    counter!(UPLOADS, "result" => "stored").increment(0);
    counter!(REPAIRED, "result" => "ok").increment(0);
    for result in ["good", "damaged", "missing"] {
        counter!(SCRUBBED, "result" => result).increment(0);
    }
    for result in ["good", "failed"] {
        counter!(SNAPSHOTS, "result" => result).increment(0);
    }
    gauge!(QUORUM_ACK_TIME).set(0.0);
    gauge!(AUDIT_HEAD).set(0.0);
    counter!(UNAUTHENTICATED).increment(0);
    for outcome in ["accepted", "refused"] {
        counter!(AUDIT_ENTRIES, "outcome" => outcome).increment(0);
    }
    for result in ["damaged", "missing", "repaired"] {
        counter!(AUDIT_SEGMENTS, "result" => result).increment(0);
    }
    for event in ["started", "won"] {
        counter!(ELECTIONS, "event" => event).increment(0);
    }
}
