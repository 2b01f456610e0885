//! `agent.toml`: what an agent backs up, where to, and with which files. Parsed and checked once;
//! every problem names file, line, key and remedy. Reads no environment variable.

mod backups;
mod loss_detection;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{CARRIED_BYTES_MAX, Code, check_address, check_cluster_name};
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Error};

use crate::kubernetes::{Connection, SecretPlace};
use crate::meant::meant;
use crate::sources::{Kind, Table};

pub use crate::sources::SourceConfig;
pub use backups::BackupsConfig;
pub use loss_detection::LossDetectionConfig;

/// An agent's configuration, checked.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the cluster in the fleet.
    pub cluster: String,
    /// Coordinators, `host:port`; any of them will do.
    pub coordinators: Vec<String>,
    /// Directory of the KEK, the signing key, the cache and the spool.
    pub state_dir: PathBuf,
    /// The local socket, `agent.sock` in the state directory by default.
    pub socket: PathBuf,
    /// `recovery.pub`: the recovery key that this cluster's key bundles must be sealed to.
    pub recovery_key: PathBuf,
    /// Certificate, key and CA.
    pub tls: TlsFiles,
    /// Where it serves `/metrics`, plain HTTP; none: nowhere.
    pub metrics_listen: Option<SocketAddr>,
    /// The Secret that holds the KEK; none: a file of the state directory does.
    pub store_secret: Option<SecretPlace>,
    /// How fast to upload.
    pub upload: UploadConfig,
    /// When everything is backed up, beside changes that are followed; none: once at first, and when asked to.
    pub backups: Option<BackupsConfig>,
    /// Whether somebody else says when, as the config has it: no schedule is missed then.
    pub asks_for_no_schedule: bool,
    /// How often the agent asks between backups what operators want of the keys, and looks at the KEK; zero:
    /// never.
    pub key_check: Duration,
    /// Without a proved point for so many hours there is a finding.
    pub stale_after_hours: u64,
    /// Thresholds for mass deletion and mass overwrite.
    pub loss_detection: LossDetectionConfig,
    /// What is backed up.
    pub sources: Vec<SourceConfig>,
}

/// How fast to upload.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UploadConfig {
    /// Bytes per second of all uploads together; 0: as fast as the network.
    pub limit_bytes_per_second: u64,
    /// A point whose sealed bundles have at most so many bytes together is sent in one call, and its
    /// bytes pass through the coordinators' log; 0: every point is uploaded before its commit. At most
    /// 11264. Not used together with a limit on the rate.
    pub carry_bytes_max: u64,
}

impl Default for UploadConfig {
    fn default() -> Self {
        Self { limit_bytes_per_second: 0, carry_bytes_max: CARRIED_BYTES_MAX }
    }
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the config file {}: {source}", crate::shown::path(path))]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The file is not what a config file looks like.
    #[error("{}:{line}: {problem}", crate::shown::path(path))]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// What is wrong there and what to do.
        problem: String,
    },
    /// The values do not make sense; all problems together.
    #[error("{}: {}", crate::shown::path(path), problems.join("; "))]
    Values {
        /// The file.
        path: PathBuf,
        /// Each names its key and a remedy.
        problems: Vec<String>,
    },
}

impl ConfigError {
    /// The stable code of this error.
    #[must_use]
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
    /// Read by their kinds.
    sources: Vec<IgnoredAny>,
}

const fn key_check_seconds() -> u64 {
    30
}

/// `[store_secret]`.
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
    /// Reads and checks a config file. Relative paths in it are relative to its directory.
    ///
    /// # Errors
    /// When it cannot be read, has an unknown or missing key, or a value that makes no sense.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = InputLimit::CONFIG
            .read_text(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        Self::parse(path, &text)
    }

    /// Checks the text of a config file that stands at `path`.
    ///
    /// # Errors
    /// As [`Config::load`].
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
            // Said by whoever reads all the others.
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
        if raw.upload.carry_bytes_max > CARRIED_BYTES_MAX {
            problems.push(format!(
                "upload.carry_bytes_max: {}: use 0 to {CARRIED_BYTES_MAX}",
                raw.upload.carry_bytes_max
            ));
        }
        let state_dir = base.join(raw.state_dir);
        let store_secret = raw.store_secret.map(|secret| check_secret(base, secret, &mut problems));
        if raw.sources.is_empty() {
            problems.push("sources: no sources are configured: add a [[sources]] table".to_owned());
        }
        let mut sources: Vec<SourceConfig> = Vec::new();
        for value in tables {
            let mut table = Table {
                value,
                base,
                state_dir: &state_dir,
                store_secret: store_secret.as_ref(),
                problems: &mut problems,
            };
            let source = read_source(&mut table, &sources);
            let source = source.map_err(|error| {
                let is_own = has_key_at(&table.value, error.span());
                syntax(&error, if is_own { &COMMON } else { &[] })
            });
            sources.extend(source?);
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
            asks_for_no_schedule: raw.backups.is_declined(),
            key_check: Duration::from_secs(raw.key_check_seconds),
            stale_after_hours: raw.backups.stale_after_hours,
            loss_detection: raw.loss_detection,
            sources,
        })
    }
}

fn check_secret(base: &Path, raw: RawStoreSecret, problems: &mut Vec<String>) -> SecretPlace {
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
    let connection = Connection { kubeconfig, context: raw.context };
    SecretPlace { connection, namespace: raw.namespace, name: raw.name }
}

/// Keys of every source.
const COMMON: [&str; 2] = ["kind", "name"];

#[derive(Deserialize)]
struct Common {
    kind: String,
    name: Option<String>,
}

/// Reads one table of `[[sources]]`; what makes no sense is a problem.
fn read_source(
    table: &mut Table<'_>,
    others: &[SourceConfig],
) -> Result<Option<SourceConfig>, Error> {
    let Common { kind, name } = table.keys()?;
    if let DeValue::Table(keys) = table.value.get_mut() {
        COMMON.iter().for_each(|key| drop(keys.remove(*key)));
    }
    let name = name.unwrap_or_else(|| kind.clone());
    if check_cluster_name(&name).is_err() {
        let words = "use 1 to 63 lowercase letters, digits and hyphens";
        table.problem("name", format!("{name:?}: {words}"));
    }
    if others.iter().any(|other| other.name == name) {
        table.problem(
            "name",
            format!("duplicate source name {name:?}: give each source a unique name"),
        );
    }
    let Some(known) = Kind::named(&kind) else {
        let known = Kind::names();
        table.problem("kind", format!("unknown kind {kind:?}: supported kinds are {known}"));
        return Ok(None);
    };
    Ok(Some(SourceConfig { name, kind: Some(known), settings: (known.read)(table)? }))
}

/// Whether a key of the table itself, and not of one within it, stands there.
fn has_key_at(table: &Spanned<DeValue<'_>>, span: Option<std::ops::Range<usize>>) -> bool {
    let DeValue::Table(keys) = table.get_ref() else { return false };
    keys.iter().any(|(key, _)| Some(key.span()) == span)
}

fn line_of(text: &str, span: Option<std::ops::Range<usize>>) -> usize {
    let start = span.map_or(0, |span| span.start.min(text.len()));
    text.as_bytes()[..start].iter().filter(|byte| **byte == b'\n').count() + 1
}

/// Serde's sentence about an unknown key, with the key that was probably meant. `also`: keys that are known beside
/// those that it names.
fn explain(message: &str, also: &[&str]) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    if message.starts_with("unknown field") {
        let Some(key) = quoted.next() else { return message.to_owned() };
        let known: Vec<&str> = also.iter().copied().chain(quoted).collect();
        return match meant(key, known.iter().copied()) {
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
#[path = "config_tests.rs"]
mod tests;
