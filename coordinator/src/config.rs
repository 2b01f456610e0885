//! Parsing and validation of the coordinator's config file.
//!
//! Validation reports all problems, each with its location and a suggested fix. Relative paths are
//! resolved against the file's directory.

mod certificates;
pub mod environment;
mod settings;
mod targets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{ByteCount, Code, FleetId, Level, NodeId};
use serde::Deserialize;

pub use certificates::CertificatesConfig;
pub use settings::{SettingsFile, SharedFleetSettings};
use targets::SnapshotsFile;

use crate::feature_levels::FeatureLevelRange;
pub use targets::{BucketConfig, SnapshotsConfig};

/// A coordinator's validated configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Node ID. It is never reused, even after the node is removed.
    pub node_id: NodeId,
    /// Display name.
    pub name: String,
    /// Directory for all persistent data.
    pub data_dir: PathBuf,
    /// gRPC listen address, as `host:port`.
    pub listen: String,
    /// Listen address for `/metrics` over plain HTTP, as `host:port`. `None` disables metrics.
    pub metrics_listen: Option<String>,
    /// This node's TLS files.
    pub tls: TlsFiles,
    /// The CA that issues certificates to joining coordinators, or `None` if they are issued
    /// externally.
    pub authority: Option<AuthorityFiles>,
    /// The fleet that this node belongs to.
    pub fleet: FleetConfig,
    /// The initial voters, which must be identical in all initial configs. For a joining node, the
    /// coordinators to contact. After that, membership comes from the replicated state.
    pub members: BTreeMap<NodeId, Member>,
    /// Whether this node joins a running fleet and waits to be admitted.
    pub join: bool,
    /// Raft timing.
    pub raft: RaftConfig,
    /// Size and concurrency limits.
    pub limits: Limits,
    /// Settings for periodic bundle verification.
    pub scrub: ScrubConfig,
    /// The bucket in which bundles may be stored.
    pub bucket: Option<BucketConfig>,
    /// Scheduled coordinator snapshots.
    pub snapshots: Option<SnapshotsConfig>,
    /// Whether scheduled snapshots are explicitly disabled.
    pub never_snapshots: bool,
    /// Lifetimes of issued certificates.
    pub certificates: CertificatesConfig,
    /// Thresholds for the findings that the leader raises.
    pub findings: FindingsConfig,
    /// Settings for pruning, which the leader performs.
    pub retention: RetentionConfig,
    /// Whether this fleet is a trial restore of a running fleet, whose bucket and snapshots it must
    /// not modify.
    pub is_trial: bool,
    /// Feature level cap that allows a rollback to an older version.
    pub upgrade: UpgradeConfig,
    /// The sections shared by all coordinators, as written in the file.
    sections: toml::Table,
    /// Base directory for the relative paths in those sections.
    directory: PathBuf,
}

/// Paths to the fleet's CA files.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthorityFiles {
    /// The intermediate certificate followed by the root certificate, in PEM format.
    pub certificate: PathBuf,
    /// The intermediate's private key, in PEM format.
    pub key: PathBuf,
    /// The root's private key, encrypted to the recovery key. It is needed only until the first
    /// coordinator's first start stores it in the replicated state.
    pub sealed: Option<PathBuf>,
}

/// The fleet's identity and settings, as recorded at initialization.
#[derive(Debug, Clone)]
pub struct FleetConfig {
    /// Fleet ID.
    pub id: FleetId,
    /// Fleet name.
    pub name: String,
    /// The recovery key's public HPKE key.
    pub recovery_hpke: [u8; 32],
    /// The recovery key's public signing key.
    pub recovery_signing: [u8; 32],
    /// The initial retention policy file. It is read only before the first backup.
    pub policy: Option<PathBuf>,
}

/// A coordinator in the member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Display name.
    pub name: String,
    /// gRPC address, as `host:port`.
    pub address: String,
}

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
    /// With a lower value, the coordinator behaves exactly like a version of that level. The
    /// fleet's level does not rise, and the older version can be started again on the same data
    /// directory.
    pub level_max: Option<u16>,
}

impl UpgradeConfig {
    /// Returns the feature levels that this coordinator supports.
    pub(crate) fn levels(self) -> FeatureLevelRange {
        FeatureLevelRange::up_to(self.level_max.map(Level::new))
    }
}

/// An invalid config, with all problems and their suggested fixes.
#[derive(Debug, thiserror::Error)]
#[error("{} is not valid: {}", place, problems.join("; "))]
pub struct ConfigError {
    place: String,
    problems: Vec<String>,
}

impl ConfigError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        Code::InvalidConfig
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCoordinatorConfig {
    node_id: u64,
    name: String,
    data_dir: PathBuf,
    listen: String,
    metrics_listen: Option<String>,
    tls: TlsFiles,
    authority: Option<AuthorityFiles>,
    fleet: FleetFile,
    members: Vec<MemberFile>,
    #[serde(default)]
    join: bool,
    #[serde(default)]
    raft: RaftConfig,
    #[serde(default)]
    limits: Limits,
    #[serde(default)]
    scrub: ScrubConfig,
    bucket: Option<BucketConfig>,
    snapshots: Option<SnapshotsFile>,
    #[serde(default)]
    certificates: CertificatesConfig,
    #[serde(default)]
    findings: FindingsConfig,
    #[serde(default)]
    retention: RetentionConfig,
    #[serde(default)]
    trial: TrialFile,
    #[serde(default)]
    upgrade: UpgradeConfig,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct TrialFile {
    beside_running_fleet: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FleetFile {
    id: String,
    name: String,
    recovery_hpke: String,
    recovery_signing: String,
    policy: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberFile {
    id: u64,
    name: String,
    address: String,
}

impl Config {
    /// Reads and validates a config file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_with(Some(path), [])
    }

    /// Reads the optional config file, applies the overrides from [`environment`], and validates
    /// the result. Errors name the variables that may have caused them.
    pub fn load_with(
        path: Option<&Path>,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let place = match path {
            Some(path) => format!("the config file {}", path.display()),
            None => "the config from environment variables".to_owned(),
        };
        let failed = |problems| ConfigError { place: place.clone(), problems };
        let text = match path {
            Some(path) => InputLimit::CONFIG.read_text(path).map_err(|error| {
                failed(vec![format!("cannot read the file: {error}; check the path")])
            })?,
            None => String::new().into(),
        };
        let directory = path.and_then(Path::parent).unwrap_or(Path::new("."));
        let overrides = environment::overrides(variables);
        if overrides.is_empty() {
            return Self::parse(&text, directory).map_err(failed);
        }
        let names = environment::names(&overrides);
        let mut table: toml::Table = toml::from_str(&text)
            .map_err(|error| failed(vec![describe_toml_error(&text, &error)]))?;
        environment::apply(&mut table, overrides).map_err(failed)?;
        let sections = settings::sections_of(&table);
        RawCoordinatorConfig::deserialize(toml::Value::Table(table))
            .map_err(|error| vec![describe_toml_error("", &error)])
            .and_then(|file| Self::check(file, sections, directory))
            .map_err(|mut problems| {
                problems.push(format!("(including the environment variables {names})"));
                failed(problems)
            })
    }

    /// Parses and validates config text, resolving relative paths against `directory`. On failure,
    /// returns a message for every problem.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, Vec<String>> {
        let refused = |error| vec![describe_toml_error(text, &error)];
        let file: RawCoordinatorConfig = toml::from_str(text).map_err(refused)?;
        let table: toml::Table = toml::from_str(text).map_err(refused)?;
        Self::check(file, settings::sections_of(&table), directory)
    }

    /// Returns the shared settings that a new coordinator inherits, with the current contents of
    /// the files that they name.
    pub(crate) fn settings(&self) -> SharedFleetSettings {
        SharedFleetSettings::read(self.sections.clone(), &self.directory)
    }

    fn check(
        file: RawCoordinatorConfig,
        sections: toml::Table,
        directory: &Path,
    ) -> Result<Self, Vec<String>> {
        let mut problems = Vec::new();
        let mut hex32 = |key: &str, text: &str| {
            let mut bytes = [0; 32];
            if hex::decode_to_slice(text, &mut bytes).is_err() {
                problems.push(format!(
                    "fleet.{key}: expected 64 hexadecimal digits, as in recovery.pub"
                ));
            }
            bytes
        };
        let recovery_hpke = hex32("recovery_hpke", &file.fleet.recovery_hpke);
        let recovery_signing = hex32("recovery_signing", &file.fleet.recovery_signing);
        let fleet_id = file.fleet.id.parse().unwrap_or_else(|error| {
            problems.push(format!("fleet.id: {error}"));
            FleetId::ZERO
        });
        check_members(&file, &mut problems);
        check_addresses(&file, &mut problems);
        check_raft(&file.raft, &mut problems);
        check_limits(&file, &mut problems);
        check_upgrade(file.upgrade, &mut problems);
        file.certificates.check(&mut problems);
        if file.limits.request_bytes_max < (2 << 20) {
            problems.push(
                "limits.request_bytes_max: must be at least 2 MiB to fit a 1 MiB bundle chunk"
                    .to_owned(),
            );
        }
        if file.scrub.bytes_per_second == 0 || file.scrub.interval_hours == 0 {
            problems.push(
                "scrub: interval_hours and bytes_per_second must be larger than 0".to_owned(),
            );
        }
        let bucket = file.bucket.map(|bucket| bucket.relative_to(directory));
        if let Some(bucket) = &bucket {
            bucket.check("bucket", &mut problems);
        }
        let is_trial = file.trial.beside_running_fleet;
        let never_snapshots =
            is_trial || file.snapshots.as_ref().is_some_and(SnapshotsFile::is_never);
        let snapshots = file.snapshots.filter(|_| !never_snapshots);
        let snapshots = snapshots.and_then(|file| file.check(directory, &mut problems));
        if !problems.is_empty() {
            return Err(problems);
        }
        Ok(Self {
            node_id: NodeId::new(file.node_id),
            name: file.name,
            data_dir: directory.join(file.data_dir),
            listen: file.listen,
            metrics_listen: file.metrics_listen,
            tls: file.tls.relative_to(directory),
            authority: file.authority.map(|files| AuthorityFiles {
                certificate: directory.join(files.certificate),
                key: directory.join(files.key),
                sealed: files.sealed.map(|sealed| directory.join(sealed)),
            }),
            fleet: FleetConfig {
                id: fleet_id,
                name: file.fleet.name,
                recovery_hpke,
                recovery_signing,
                policy: file.fleet.policy.map(|policy| directory.join(policy)),
            },
            members: file
                .members
                .into_iter()
                .map(|m| (NodeId::new(m.id), Member { name: m.name, address: m.address }))
                .collect(),
            join: file.join,
            raft: file.raft,
            limits: file.limits,
            scrub: file.scrub,
            bucket,
            snapshots,
            never_snapshots,
            is_trial,
            certificates: file.certificates,
            findings: file.findings,
            retention: file.retention,
            upgrade: file.upgrade,
            sections,
            directory: directory.to_owned(),
        })
    }
}

fn check_addresses(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if let Err(error) = proto_types::split_address(&file.listen) {
        problems.push(format!("listen: {error}"));
    }
    let members = file.members.iter().map(|member| &member.address);
    for error in members.filter_map(|address| proto_types::check_address(address).err()) {
        problems.push(format!("members.address: {error}"));
    }
}

fn check_members(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if file.node_id == 0 {
        problems.push("node_id: must be larger than 0".to_owned());
    }
    let ids: std::collections::BTreeSet<u64> = file.members.iter().map(|m| m.id).collect();
    if ids.len() != file.members.len() {
        problems.push("members: duplicate ID; each coordinator needs a unique ID".to_owned());
    }
    if file.join {
        return;
    }
    if !ids.contains(&file.node_id) {
        problems.push(format!(
            "members: node_id {} is not listed; list every coordinator, including this one, or \
             set `join = true` if this node was added later",
            file.node_id
        ));
    }
    if file.members.len().is_multiple_of(2) {
        problems.push(format!(
            "members: {} coordinators tolerate no more failures than {}; use an odd number",
            file.members.len(),
            file.members.len().saturating_sub(1)
        ));
    }
}

fn check_upgrade(upgrade: UpgradeConfig, problems: &mut Vec<String>) {
    let (oldest, newest) = (Level::OLDEST, Level::NEWEST);
    if upgrade.level_max.is_some_and(|max| !(oldest.get()..=newest.get()).contains(&max)) {
        problems.push(format!(
            "upgrade.level_max: this version supports feature levels {oldest} to {newest}; set \
             one of them, or remove the key"
        ));
    }
}

fn check_limits(file: &RawCoordinatorConfig, problems: &mut Vec<String>) {
    if !(1..=UPLOADS_MAX).contains(&file.limits.uploads_max) {
        problems.push(format!(
            "limits.uploads_max: {} is not between 1 and {UPLOADS_MAX}",
            file.limits.uploads_max
        ));
    }
    if file.limits.uploads_per_cluster_max == 0 {
        problems.push(
            "limits.uploads_per_cluster_max: 0 would reject every backup; set it to at least 1"
                .to_owned(),
        );
    }
    if file.limits.connections_max == 0 || file.limits.connections_per_address_max == 0 {
        problems.push(
            "limits.connections_max, limits.connections_per_address_max: 0 would reject every \
             connection; set both to at least 1"
                .to_owned(),
        );
    }
    if file.limits.cluster_bytes_max == Some(0) {
        problems.push(
            "limits.cluster_bytes_max: 0 would reject every backup; remove the key for no limit"
                .to_owned(),
        );
    }
    if file.scrub.interval_hours > SCRUB_HOURS_MAX {
        problems.push(format!(
            "scrub.interval_hours: {} exceeds the maximum of {SCRUB_HOURS_MAX} (one year)",
            file.scrub.interval_hours
        ));
    }
    // With an invalid name, the leader could never create the fleet and every request would wait
    // for it.
    if let Err(error) = proto_types::check_cluster_name(&file.fleet.name) {
        problems.push(format!("fleet.name: {error}"));
    }
}

/// Upper bound for concurrent uploads. Each occupies one of the 512 blocking threads.
const UPLOADS_MAX: usize = 128;
/// One year.
const SCRUB_HOURS_MAX: u64 = 366 * 24;
/// Upper bound for the election timeout: one minute.
const ELECTION_MS_MAX: u64 = 60_000;
/// Upper bound for the number of log entries between snapshots, which amounts to a few hundred
/// megabytes.
const SNAPSHOT_ENTRIES_MAX: u64 = 10_000_000;

fn check_raft(raft: &RaftConfig, problems: &mut Vec<String>) {
    if raft.heartbeat_ms == 0
        || raft.heartbeat_ms * 2 > raft.election_timeout_min_ms
        || raft.election_timeout_min_ms >= raft.election_timeout_max_ms
    {
        problems.push(format!(
            "raft: heartbeat_ms ({}) must be at most half of election_timeout_min_ms ({}), which \
             must be less than election_timeout_max_ms ({})",
            raft.heartbeat_ms, raft.election_timeout_min_ms, raft.election_timeout_max_ms
        ));
    }
    if raft.election_timeout_max_ms > ELECTION_MS_MAX {
        problems.push(format!(
            "raft.election_timeout_max_ms: {} exceeds the maximum of {ELECTION_MS_MAX}",
            raft.election_timeout_max_ms
        ));
    }
    if !(1..=SNAPSHOT_ENTRIES_MAX).contains(&raft.snapshot_every_entries) {
        problems.push(format!(
            "raft.snapshot_every_entries: {} is not between 1 and {SNAPSHOT_ENTRIES_MAX}",
            raft.snapshot_every_entries
        ));
    }
}

/// Formats a TOML error with its line, key and suggested fix.
fn describe_toml_error(text: &str, error: &toml::de::Error) -> String {
    let line = error.span().map(|span| {
        let end = span.start.min(text.len());
        text.as_bytes()[..end].iter().filter(|byte| **byte == b'\n').count() + 1
    });
    let message = error.message();
    let remedy = if message.contains("unknown field") {
        "; remove the key or correct its name"
    } else if message.contains("missing field") {
        "; add it"
    } else {
        ""
    };
    match line {
        Some(line) => format!("line {line}: {message}{remedy}"),
        None => format!("{message}{remedy}"),
    }
}

impl RaftConfig {
    /// Returns how long a request waits for a leader before it fails with `UNAVAILABLE`.
    pub const fn leader_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms * 4)
    }
}

impl Limits {
    /// Returns the disk space that bundles must leave free.
    pub const fn disk_reserve(&self) -> ByteCount {
        ByteCount::new(self.disk_reserve_bytes)
    }
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
