//! The optional config sections for Raft timing, limits, scrubbing, findings, pruning and upgrades,
//! and their defaults.

use std::time::Duration;

use proto_types::Level;
use serde::Deserialize;

/// Raft timing, in milliseconds.
///
/// Failover takes `election_timeout_max` plus the smallest random timeout among the surviving
/// nodes. The slowest fsync must complete within `heartbeat`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// Interval between the leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Minimum election timeout.
    pub election_timeout_min_ms: u64,
    /// Maximum election timeout, which is also the duration of the leader's lease.
    pub election_timeout_max_ms: u64,
    /// Number of log entries between Raft snapshots.
    pub snapshot_every_entries: u64,
    /// Number of log entries kept after taking a snapshot, for lagging followers.
    pub snapshot_keep_entries: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            heartbeat_ms: 200,
            election_timeout_min_ms: 600,
            election_timeout_max_ms: 1200,
            snapshot_every_entries: 10_000,
            snapshot_keep_entries: 1000,
        }
    }
}

impl RaftConfig {
    /// Returns how long a request waits for a leader before it fails with `UNAVAILABLE`.
    pub const fn leader_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms * 4)
    }
}

/// Size and concurrency limits of a coordinator.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum size of a gRPC message, in bytes.
    pub request_bytes_max: usize,
    /// Maximum size of a bundle, in bytes.
    pub bundle_bytes_max: u64,
    /// Bundles are rejected if they would leave less free disk space than this, in bytes. An
    /// additional quarter of this amount is reserved for the log and the state, where other
    /// programs cannot use it.
    pub disk_reserve_bytes: u64,
    /// Maximum number of concurrent bundle uploads across all clusters.
    pub uploads_max: usize,
    /// Maximum number of concurrent bundle uploads per cluster.
    pub uploads_per_cluster_max: usize,
    /// Maximum number of open connections.
    pub connections_max: usize,
    /// Maximum number of open connections per address. Agents behind one gateway share this limit.
    pub connections_per_address_max: usize,
    /// Storage quota per cluster in bytes, counting one copy of each bundle. `None` means no limit.
    /// Each coordinator enforces its own value, so it must be the same on all of them.
    pub cluster_bytes_max: Option<u64>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 2 << 20,
            bundle_bytes_max: 64 << 30,
            disk_reserve_bytes: 256 << 20,
            uploads_max: 64,
            // The active agent sends the four bundles of a backup. The other four slots are for a
            // successor while the streams of a crashed agent are still open.
            uploads_per_cluster_max: 8,
            connections_max: 8192,
            connections_per_address_max: 1024,
            cluster_bytes_max: None,
        }
    }
}

/// Settings for scrubbing, the periodic verification of stored bundles.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScrubConfig {
    /// Maximum interval between verifications of a bundle, in hours.
    pub interval_hours: u64,
    /// Read rate, in bytes per second.
    pub bytes_per_second: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { interval_hours: 7 * 24, bytes_per_second: 32 << 20 }
    }
}

/// Settings for pruning, which the leader performs.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RetentionConfig {
    /// Minimum time between a backup's successor being committed and the backup being pruned, in
    /// seconds. It lets an agent that detects data loss hold the previous backup.
    pub grace_seconds: u64,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self { grace_seconds: 60 }
    }
}

/// Thresholds for the findings that the leader raises.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FindingsConfig {
    /// Hours without a backup after which `agent-silent` is raised. 0 disables the finding.
    pub agent_silent_after_hours: u64,
    /// Seconds without a response after which `coordinator-silent` is raised. 0 disables the
    /// finding.
    pub coordinator_silent_after_seconds: u64,
    /// Seconds after initialization at which `few-voters` is raised if the fleet has fewer than
    /// three voters. 0 disables the finding.
    pub few_voters_after_seconds: u64,
}

impl Default for FindingsConfig {
    fn default() -> Self {
        Self {
            // Agents with a schedule commit at least once a day, even if nothing changed.
            agent_silent_after_hours: 48,
            // Longer than a host takes to reboot.
            coordinator_silent_after_seconds: 300,
            // Enough time for the other coordinators of a new fleet to join.
            few_voters_after_seconds: 3600,
        }
    }
}

/// Settings that keep a rollback possible during an upgrade.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UpgradeConfig {
    /// Highest feature level that this coordinator supports. Defaults to the newest level of this
    /// version.
    ///
    /// With a lower value, the fleet's level does not rise, so the older version can be started again
    /// on the same data directory. It must be at least [`Level::RUNNING`].
    pub level_max: Option<u16>,
}

impl UpgradeConfig {
    /// Returns the configured maximum as a feature level.
    pub fn level_max(self) -> Option<Level> {
        self.level_max.map(Level::new)
    }
}

/// The `[membership]` section.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MembershipConfig {
    /// Whether the leader promotes each coordinator that has joined and caught up to a voter.
    pub auto_promote: bool,
}
