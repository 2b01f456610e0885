//! Builds openraft's settings from the `[raft]` section of the config.

use openraft::{Config as OpenraftConfig, SnapshotPolicy};
use proto::ApiError;
use proto_types::{Code, FleetId};

use coordinator_config::RaftConfig;

pub(super) fn settings(timing: &RaftConfig, fleet: FleetId) -> Result<OpenraftConfig, ApiError> {
    let config = OpenraftConfig {
        cluster_name: fleet.to_string(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_timeout_min_ms,
        election_timeout_max: timing.election_timeout_max_ms,
        enable_pre_vote: Some(true),
        // Enabled after the membership check; see `allow_elections`.
        enable_elect: false,
        enable_leader_restore: Some(false),
        // `failover` overrides the leader lease, so no read may rely on it (invariant R6).
        enable_local_lease_read: Some(false),
        // A leader without a quorum would keep renewing its lease on the nodes that it still
        // reaches, which prevents an election. It therefore stays silent long enough for one, and
        // then probes again.
        quorum_loss_probe_interval: Some(timing.election_timeout_max_ms * 2),
        // A node whose disk was rolled back is rejected at startup. If no peer could detect that,
        // it catches up like any other node instead of lagging forever.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.snapshot_every_entries),
        max_in_snapshot_log_to_keep: timing.snapshot_keep_entries,
        // This must exceed the snapshot policy, or a slightly lagging follower would receive
        // snapshots forever.
        replication_lag_threshold: timing.snapshot_every_entries * 2,
        // Covers the whole transfer. openraft passes it to the transport, which extends it for
        // large snapshots.
        install_snapshot_timeout: 60_000,
        // The log store also limits the size of a batch, so that it fits in a message.
        max_payload_entries: 512,
        ..OpenraftConfig::default()
    };
    config.validate().map_err(|error| {
        ApiError::new(Code::InvalidConfig, format!("raft: {error}; correct the [raft] section"))
    })
}
