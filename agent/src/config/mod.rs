//! Parses and validates `agent.toml`, which defines the sources, the coordinators and the agent's
//! files. Errors name the file, line, key and fix. No environment variables are read.

mod backups;
mod loss_detection;
pub(crate) mod reload;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::closest_match;
use backup::source::SourceTable;
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{Code, INLINE_BYTES_MAX, check_address, check_cluster_name};
use serde::Deserialize;
use serde::de::IgnoredAny;
use source_kubernetes::{KubeConnection, SecretLocation};
use toml::Spanned;
use toml::de::{DeTable, DeValue, Error};

use crate::interval::ReadInterval;

pub use backup::source::SourceConfig;
pub use backups::BackupsConfig;
pub use loss_detection::LossDetectionConfig;

/// A validated agent configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the cluster in the fleet.
    pub cluster: String,
    /// Coordinator addresses as `host:port`. Any one of them is sufficient.
    pub coordinators: Vec<String>,
    /// Directory of the KEK, the signing key, the cache and the spool.
    pub state_dir: PathBuf,
    /// The local socket, `agent.sock` in the state directory by default.
    pub socket: PathBuf,
    /// Path of `recovery.pub`, the recovery key for which this cluster's key bundles must be
    /// encrypted.
    pub recovery_key: PathBuf,
    /// Certificate, key and CA.
    pub tls: TlsFiles,
    /// Address that serves `/metrics` over plain HTTP. `None` disables it.
    pub metrics_listen: Option<SocketAddr>,
    /// The Secret that holds the KEK. If `None`, the KEK is a file in the state directory.
    pub store_secret: Option<SecretLocation>,
    /// Upload settings.
    pub upload: UploadConfig,
    /// Schedule for backups of all sources, in addition to change-triggered ones. If `None`, there
    /// is one initial backup, and others only on request.
    pub backups: Option<BackupsConfig>,
    /// Whether the config explicitly leaves scheduling to an external system, so that no schedule
    /// is expected.
    pub is_schedule_disabled: bool,
    /// Interval between backups for polling key change requests and checking the KEK. Zero disables
    /// polling.
    pub key_check: Duration,
    /// Hours without a complete backup after which a finding is raised.
    pub stale_after_hours: u64,
    /// Thresholds for mass deletion and mass overwrite.
    pub loss_detection: LossDetectionConfig,
    /// The sources to back up.
    pub sources: Vec<SourceConfig>,
    /// The sources that are also read between scheduled backups, by name.
    pub intervals: BTreeMap<String, ReadInterval>,
}

/// Upload settings.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UploadConfig {
    /// Combined limit for all uploads in bytes per second. 0 means unlimited.
    pub limit_bytes_per_second: u64,
    /// Maximum total size of the encrypted bundles that are sent inline in the commit, and so pass
    /// through the coordinators' Raft log. 0 always uploads before the commit. At most 11264.
    /// Ignored if a rate limit is set.
    pub carry_bytes_max: u64,
    /// Minimum size at which a config bundle is uploaded while the next is written. It is not a
    /// config key: only tests lower it.
    #[serde(skip)]
    pub split_bytes_min: u64,
}

impl Default for UploadConfig {
    fn default() -> Self {
        Self {
            limit_bytes_per_second: 0,
            carry_bytes_max: INLINE_BYTES_MAX,
            split_bytes_min: 64 << 20,
        }
    }
}

/// An error from loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the config file {}: {source}", backup::text::escape::path(path))]
    Read { path: PathBuf, source: std::io::Error },
    /// The file has invalid syntax or structure.
    #[error("{}:{line}: {problem}", backup::text::escape::path(path))]
    Syntax {
        path: PathBuf,
        /// Line number, starting at 1.
        line: usize,
        /// The problem and its fix.
        problem: String,
    },
    /// One or more values are invalid.
    #[error("{}: {}", backup::text::escape::path(path), problems.join("; "))]
    Values {
        path: PathBuf,
        /// All problems, each with its key and a fix.
        problems: Vec<String>,
    },
}

impl ConfigError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        Code::InvalidConfig
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    cluster: String,
    coordinators: Vec<String>,
    state_dir: PathBuf,
    socket: Option<PathBuf>,
    recovery_key: PathBuf,
    tls: TlsFiles,
    metrics_listen: Option<SocketAddr>,
    #[serde(default = "key_check_seconds")]
    key_check_seconds: u64,
    store_secret: Option<RawStoreSecret>,
    #[serde(default)]
    upload: UploadConfig,
    #[serde(default)]
    backups: backups::RawBackups,
    #[serde(default)]
    loss_detection: LossDetectionConfig,
    /// Parsed separately by each source kind.
    sources: Vec<IgnoredAny>,
}

const fn key_check_seconds() -> u64 {
    30
}

/// The `[store_secret]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStoreSecret {
    namespace: String,
    #[serde(default = "store_secret_name")]
    name: String,
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
}

fn store_secret_name() -> String {
    "strongroom-store-secret".to_owned()
}

impl Config {
    /// Reads and validates a config file. Relative paths in it are resolved against its directory.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = InputLimit::CONFIG
            .read_text(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        Self::parse(path, &text)
    }

    /// Parses and validates the text of the config file at `path`.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let syntax = |error: &Error, also: &[&str]| ConfigError::Syntax {
            path: path.to_owned(),
            line: line_of(text, error.span()),
            problem: explain(error.message(), also),
        };
        let table = DeTable::parse(text).map_err(|error| syntax(&error, &[]))?;
        let tables = table.get_ref().iter().find(|(key, _)| key.get_ref() == "sources");
        let tables: Vec<Spanned<DeValue<'_>>> = match tables.map(|(_, found)| found.get_ref()) {
            Some(DeValue::Array(tables)) => tables.iter().cloned().collect(),
            // Deserializing the rest of the config reports this error.
            Some(_) | None => Vec::new(),
        };
        let raw = RawConfig::deserialize(toml::Deserializer::from(table));
        let raw = raw.map_err(|error| syntax(&error, &[]))?;
        let base = path.parent().unwrap_or(Path::new(""));
        let mut problems = Vec::new();
        if let Err(error) = check_cluster_name(&raw.cluster) {
            problems.push(format!("cluster: {error}"));
        }
        if raw.coordinators.is_empty() {
            problems.push("coordinators: set at least one address, as \"host:port\"".to_owned());
        }
        for error in raw.coordinators.iter().filter_map(|address| check_address(address).err()) {
            problems.push(format!("coordinators: {error}"));
        }
        if raw.upload.carry_bytes_max > INLINE_BYTES_MAX {
            problems.push(format!(
                "upload.carry_bytes_max: {}: use 0 to {INLINE_BYTES_MAX}",
                raw.upload.carry_bytes_max
            ));
        }
        let state_dir = base.join(raw.state_dir);
        let store_secret = raw.store_secret.map(|secret| check_secret(base, secret, &mut problems));
        if raw.sources.is_empty() {
            problems.push("sources: no sources are configured: add a [[sources]] table".to_owned());
        }
        let mut sources: Vec<SourceConfig> = Vec::new();
        let mut intervals = BTreeMap::new();
        for value in tables {
            let mut table = SourceTable {
                value,
                base,
                state_dir: &state_dir,
                store_secret: store_secret.as_ref(),
                problems: &mut problems,
            };
            let source = read_source(&mut table, &sources);
            let source = source.map_err(|error| {
                let is_own = has_key_at(&table.value, error.span());
                syntax(&error, if is_own { &COMMON_SOURCE_KEYS } else { &[] })
            });
            let Some((source, interval)) = source? else { continue };
            let interval = raw.backups.interval(interval.as_deref(), &source, &mut table);
            intervals.extend(interval.map(|interval| (source.name.clone(), interval)));
            sources.push(source);
        }
        let backups = raw.backups.check(&mut problems);
        raw.loss_detection.check(&sources, &mut problems);
        if !problems.is_empty() {
            return Err(ConfigError::Values { path: path.to_owned(), problems });
        }
        Ok(Self {
            socket: match raw.socket {
                Some(socket) => base.join(socket),
                None => state_dir.join("agent.sock"),
            },
            cluster: raw.cluster,
            coordinators: raw.coordinators,
            state_dir,
            recovery_key: base.join(raw.recovery_key),
            tls: raw.tls.relative_to(base),
            metrics_listen: raw.metrics_listen,
            store_secret,
            upload: raw.upload,
            backups,
            is_schedule_disabled: raw.backups.is_disabled(),
            key_check: Duration::from_secs(raw.key_check_seconds),
            stale_after_hours: raw.backups.stale_after_hours,
            loss_detection: raw.loss_detection,
            sources,
            intervals,
        })
    }
}

fn check_secret(base: &Path, raw: RawStoreSecret, problems: &mut Vec<String>) -> SecretLocation {
    for (key, name) in [("namespace", &raw.namespace), ("name", &raw.name)] {
        if check_cluster_name(name).is_err() {
            problems.push(format!(
                "store_secret.{key}: {name:?}: use 1 to 63 lowercase letters, digits and hyphens"
            ));
        }
    }
    if raw.context.is_some() && raw.kubeconfig.is_none() {
        problems.push(
            "store_secret.context: requires `kubeconfig`: set it, or remove `context`".to_owned(),
        );
    }
    let kubeconfig = raw.kubeconfig.map(|path| base.join(path));
    let connection = KubeConnection { kubeconfig, context: raw.context };
    SecretLocation { connection, namespace: raw.namespace, name: raw.name }
}

/// Keys of a source that the agent reads itself.
const COMMON_SOURCE_KEYS: [&str; 3] = ["kind", "name", "interval"];

#[derive(Deserialize)]
struct CommonSourceFields {
    kind: String,
    name: Option<String>,
    interval: Option<String>,
}

/// Parses one `[[sources]]` table, reporting invalid values to `table`. Also returns its `interval`.
fn read_source(
    table: &mut SourceTable<'_>,
    others: &[SourceConfig],
) -> Result<Option<(SourceConfig, Option<String>)>, Error> {
    let CommonSourceFields { kind, name, interval } = table.deserialize()?;
    if let DeValue::Table(keys) = table.value.get_mut() {
        COMMON_SOURCE_KEYS.iter().for_each(|key| drop(keys.remove(*key)));
    }
    let name = name.unwrap_or_else(|| kind.clone());
    if check_cluster_name(&name).is_err() {
        let message = "use 1 to 63 lowercase letters, digits and hyphens";
        table.problem("name", format!("{name:?}: {message}"));
    }
    if others.iter().any(|other| other.name == name) {
        table.problem(
            "name",
            format!("duplicate source name {name:?}: give each source a unique name"),
        );
    }
    let Some(known) = sources::kind_named(&kind) else {
        let known = sources::kind_names();
        table.problem("kind", format!("unknown kind {kind:?}: supported kinds are {known}"));
        return Ok(None);
    };
    Ok(Some((SourceConfig { name, kind: Some(known), settings: (known.read)(table)? }, interval)))
}

/// Returns whether `span` is a key of the table itself, rather than of a nested table.
fn has_key_at(table: &Spanned<DeValue<'_>>, span: Option<std::ops::Range<usize>>) -> bool {
    let DeValue::Table(keys) = table.get_ref() else { return false };
    keys.iter().any(|(key, _)| Some(key.span()) == span)
}

fn line_of(text: &str, span: Option<std::ops::Range<usize>>) -> usize {
    let start = span.map_or(0, |span| span.start.min(text.len()));
    text.as_bytes()[..start].iter().filter(|byte| **byte == b'\n').count() + 1
}

/// Rewrites serde's message about an unknown or missing key, suggesting the likely intended key.
/// `also` lists valid keys in addition to those that serde names.
fn explain(message: &str, also: &[&str]) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    if message.starts_with("unknown field") {
        let Some(key) = quoted.next() else { return message.to_owned() };
        let known: Vec<&str> = also.iter().copied().chain(quoted).collect();
        return match closest_match(key, known.iter().copied()) {
            Some(meant) => format!("unknown key `{key}`: did you mean `{meant}`?"),
            None => format!("unknown key `{key}`: valid keys are {}", known.join(", ")),
        };
    }
    if message.starts_with("missing field") {
        let Some(key) = quoted.next() else { return message.to_owned() };
        return format!("missing required key `{key}`: add it");
    }
    message.trim_end().replace('\n', ", ")
}

#[cfg(test)]
mod tests;
