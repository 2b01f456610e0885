//! The coordinator's configuration, loaded from its config file and environment variables.
//!
//! Validation reports all problems, each with its location and a suggested fix. Relative paths are
//! resolved against the file's directory.

mod certificates;
pub mod environment;
mod locations;
pub mod notifications;
mod settings;
mod sso;
mod targets;
mod tuning;
mod validation;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use coordinator_core::{BundleLocation, State};
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{Code, FleetId, NodeId};
use serde::Deserialize;

pub use certificates::CertificatesConfig;
pub use locations::BackupLocations;
use notifications::NotificationsConfig;
use settings::SharedSections;
pub use settings::{SettingsFile, SharedFleetSettings};
pub use sso::{SsoConfig, SsoGroup, is_secure_url};
pub use targets::{BucketConfig, SnapshotsConfig};
pub use tuning::{
    FindingsConfig, Limits, MembershipConfig, RaftConfig, RetentionConfig, ScrubConfig,
    UpgradeConfig,
};
use validation::RawCoordinatorConfig;

/// An empty file next to the encrypted root key. With it, the coordinator serves only
/// [`RECOVERY_ADMIN`] until a state is restored.
pub const RECOVERING_FILE: &str = "recovering";
/// The user as whom `fleet recover` connects. The certificate has generation 0, which no enrollment
/// issues.
pub const RECOVERY_ADMIN: &str = "strongroom-recovery";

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
    /// The `host:port` that agents and users connect to, if they cannot reach the address that the
    /// other coordinators use.
    pub external_address: Option<String>,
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
    /// Settings for membership changes.
    pub membership: MembershipConfig,
    /// Raft timing.
    pub raft: RaftConfig,
    /// Size and concurrency limits.
    pub limits: Limits,
    /// Settings for periodic bundle verification.
    pub scrub: ScrubConfig,
    /// The bucket in which bundles may be stored.
    pub bucket: Option<BucketConfig>,
    /// The `[snapshots]` section. The default that a bucket implies is not included.
    pub snapshots: Option<SnapshotsConfig>,
    /// The snapshots of a fleet that has a bucket and no `[snapshots]` section.
    default_snapshots: Option<SnapshotsConfig>,
    /// Whether scheduled snapshots are explicitly disabled.
    pub never_snapshots: bool,
    /// Lifetimes of issued certificates.
    pub certificates: CertificatesConfig,
    /// The OIDC provider through which users may log in.
    pub sso: Option<SsoConfig>,
    /// Thresholds for the findings that the leader raises.
    pub findings: FindingsConfig,
    /// The receivers of notifications, and the heartbeat.
    pub notifications: NotificationsConfig,
    /// Settings for pruning, which the leader performs.
    pub retention: RetentionConfig,
    /// Feature level cap that allows a rollback to an older version.
    pub upgrade: UpgradeConfig,
    /// The Kubernetes cluster in which this coordinator runs. `coordinator up` sets it.
    pub host_cluster: Option<HostCluster>,
    /// The config file, if there is one.
    pub file: Option<PathBuf>,
    /// The sections shared by all coordinators, as written in the file.
    sections: SharedSections,
    /// Base directory for the relative paths in those sections.
    directory: PathBuf,
}

/// The Kubernetes cluster in which a coordinator's pod runs.
#[derive(Debug, Clone)]
pub struct HostCluster {
    /// The fingerprint of the API server's CA, as agents report it, if it is known.
    pub ca_fingerprint: Option<String>,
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
        let with_file = |config: Self| Self { file: path.map(Path::to_owned), ..config };
        let overrides = environment::overrides(variables);
        if overrides.is_empty() {
            return Self::parse(&text, directory).map(with_file).map_err(failed);
        }
        let names = environment::names(&overrides);
        let mut table: toml::Table = toml::from_str(&text)
            .map_err(|error| failed(vec![describe_toml_error(&text, &error, line_label)]))?;
        environment::apply(&mut table, overrides).map_err(failed)?;
        let sections = settings::sections_of(&table).map_err(|problem| failed(vec![problem]))?;
        RawCoordinatorConfig::deserialize(toml::Value::Table(table))
            .map_err(|error| vec![describe_toml_error("", &error, line_label)])
            .and_then(|file| Self::check(file, sections, directory))
            .map(with_file)
            .map_err(|mut problems| {
                problems.push(format!("(including the environment variables {names})"));
                failed(problems)
            })
    }

    /// Parses and validates config text, resolving relative paths against `directory`. On failure,
    /// returns a message for every problem.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, Vec<String>> {
        Self::parse_generated(text, directory, line_label)
    }

    /// Like [`Self::parse`], for text that the user never sees. `locate` names the place of a TOML
    /// error, given its line number.
    pub fn parse_generated(
        text: &str,
        directory: &Path,
        locate: impl Fn(usize) -> String,
    ) -> Result<Self, Vec<String>> {
        let refused = |error| vec![describe_toml_error(text, &error, &locate)];
        let table: toml::Table = toml::from_str(text).map_err(refused)?;
        let sections = settings::sections_of(&table).map_err(|problem| vec![problem])?;
        Self::check(toml::from_str(text).map_err(refused)?, sections, directory)
    }

    /// Returns the scheduled snapshots that are in effect. The default begins when the fleet stores
    /// its backups in the bucket, and continues if they leave it, as they do after a restore.
    pub fn scheduled_snapshots(&self, state: &State) -> Option<&SnapshotsConfig> {
        let is_in_effect = |default: &&SnapshotsConfig| {
            let has_begun = state.last_snapshot().is_some_and(|row| row.target == default.to.url);
            state.location().to == BundleLocation::Bucket || has_begun
        };
        self.snapshots.as_ref().or(self.default_snapshots.as_ref().filter(is_in_effect))
    }

    /// Returns whether `fleet recover` created this coordinator.
    pub fn is_for_recovery(&self) -> bool {
        let sealed = self.authority.as_ref().and_then(|files| files.sealed.as_ref());
        sealed.is_some_and(|path| path.with_file_name(RECOVERING_FILE).exists())
    }

    /// Returns the locations that this coordinator would write to.
    pub fn locations(&self) -> BackupLocations {
        let snapshots = self.snapshots.clone().or_else(|| self.default_snapshots.clone());
        BackupLocations { bucket: self.bucket.clone(), snapshots }
    }

    /// Returns the shared settings that a new coordinator inherits, with the current contents of
    /// the files that they name.
    pub fn settings(&self) -> SharedFleetSettings {
        SharedFleetSettings::read(self.sections.0.clone(), &self.directory)
    }
}

fn line_label(line: usize) -> String {
    format!("line {line}")
}

/// Formats a TOML error with its line, key and suggested fix.
fn describe_toml_error(
    text: &str,
    error: &toml::de::Error,
    locate: impl Fn(usize) -> String,
) -> String {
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
        Some(line) => format!("{}: {message}{remedy}", locate(line)),
        None => format!("{message}{remedy}"),
    }
}

#[cfg(test)]
mod tests;
