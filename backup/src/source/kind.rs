//! The description that each kind of source registers: how its `agent.toml` table is parsed, and
//! which features it supports.

use std::any::Any;

use std::ffi::OsStr;
use std::fmt::Debug;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bundle::{Item, ItemKind};
use proto::env::Env;
use proto_types::{FindingKind, LogTime, Sha256};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use toml::Spanned;
use toml::de::{DeValue, Error, ValueDeserializer};

use super::loss::LossRules;
use super::{
    ChangeWatcher, GuardContext, SecretLocation, Source, SourceError, SourceGuard, SourceIssue,
    SourceValidator,
};
use crate::diff::DiffRenderer;
use crate::items::document::DocumentRenderer;
use crate::patterns::{PatternError, Patterns};
use crate::progress::Progress;

/// The registry entry for a kind of source.
#[derive(Debug)]
pub struct SourceKind {
    /// The value of `kind` in `agent.toml`.
    pub name: &'static str,
    /// Parses the source's table. Invalid values are recorded as problems; an error means that the
    /// table does not deserialize.
    pub read: fn(&mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error>,
    /// Issues specific to this kind.
    pub source_issues: &'static [SourceIssue],
    /// Describes its items, if they are not files.
    pub items: Option<SourceItemType>,
    /// Renders diffs of its items, if they differ from file diffs.
    pub diff_renderer: Option<&'static DiffRenderer>,
    /// Displays its items and hides their secret values, if they are not plain files.
    pub document_renderer: Option<&'static DocumentRenderer>,

    /// The path of the item that identifies which instance the source reads.
    pub identity: Option<&'static [u8]>,
    /// How its items count toward mass deletion and mass overwrite.
    pub loss: LossRules,
    /// Finding kinds specific to this kind.
    pub findings: &'static [FindingKind],
    /// Validates its items in a drill, if decrypting them is not enough.
    pub validator: Option<SourceValidator>,
}

/// Describes items that only one kind of source produces.
#[derive(Debug)]
pub struct SourceItemType {
    /// Their item kind in a manifest, which does not record the kind of a source.
    pub kind: ItemKind,
    /// Returns whether the user-supplied name refers to the item at this path.
    pub is_called: fn(&[u8], ItemNameQuery<'_>) -> bool,
}

/// An item name as supplied by a user.
#[derive(Clone, Copy)]
pub struct ItemNameQuery<'n> {
    pub text: &'n str,
    /// The text compiled as a pattern.
    pub pattern: &'n Patterns,
    /// Namespaces to search. If empty, all are searched.
    pub namespaces: &'n [String],
    /// The names of Kubernetes kinds, in a type that only the Kubernetes source knows.
    pub kinds: &'n dyn Any,
}

/// A `[[sources]]` table being parsed, without `kind` and `name`.
pub struct SourceTable<'c> {
    pub value: Spanned<DeValue<'c>>,
    /// The base directory for relative paths.
    pub base: &'c Path,
    /// The agent's state directory, which is never backed up.
    pub state_dir: &'c Path,
    /// The Secret that holds the cluster key. It is stored in key bundles automatically.
    pub store_secret: Option<&'c SecretLocation>,
    /// Validation problems, each with its key and a suggested fix.
    pub problems: &'c mut Vec<String>,
}

impl SourceTable<'_> {
    /// Deserializes the table.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, Error> {
        T::deserialize(ValueDeserializer::from(self.value.clone()))
    }

    /// Records a validation problem.
    pub fn problem(&mut self, key: &str, message: impl std::fmt::Display) {
        self.problems.push(format!("sources.{key}: {message}"));
    }

    /// Compiles the patterns of a key, recording a problem if they are invalid.
    pub fn patterns(&mut self, key: &str, globs: &[String]) -> Patterns {
        self.checked(key, Patterns::new(globs))
    }

    pub fn checked(&mut self, key: &str, patterns: Result<Patterns, PatternError>) -> Patterns {
        patterns.unwrap_or_else(|error| {
            self.problem(key, error);
            Patterns::default()
        })
    }
}

/// The validated settings of one source.
pub trait SourceSettings: Any + Debug + Send + Sync {
    /// Adds every setting that affects a backup's content to the fingerprint. Unset values are
    /// omitted, so a key added in a later version does not change the fingerprint unless it is
    /// used.
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint);

    /// Opens the source for one backup. Call it within a Tokio runtime, but not on an async thread.
    /// Fails if the source is unreachable.
    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError>;

    /// Returns whether the source is watched, so that each change is backed up within seconds.
    fn is_watched(&self) -> bool {
        false
    }

    /// Returns the change watcher, if the source is watched.
    fn change_watcher(&self, _env: &Env) -> Option<Arc<dyn ChangeWatcher>> {
        None
    }

    /// Returns whether the source is expensive to read. Such a source is skipped in backups
    /// triggered by a change to another source.
    fn is_costly(&self) -> bool {
        false
    }

    /// Returns whether `open` takes a whole snapshot from a server that may be slow or not ready.
    /// The agent opens such a source before the backup starts, so that it delays no other source.
    /// `open` then sees only the source's own previous items.
    fn is_prefetched(&self) -> bool {
        self.auto_interval().is_some()
    }

    /// Returns the time between reads for `interval = "auto"`, if the source has an interval.
    fn auto_interval(&self) -> Option<Duration> {
        None
    }

    /// Returns whether a costly source must be read after all, because its keys or other data
    /// that it depends on have changed since the previous backup. Blocking.
    fn has_changed_keys(&self, _name: &str, _opening: &SourceOpenContext<'_>) -> bool {
        false
    }

    /// Returns the Kubernetes Secret that holds keys needed for this source's data. The source that
    /// backs up that Secret treats it as a key. Blocking.
    fn key_secret(&self, _opening: &SourceOpenContext<'_>) -> Option<SecretLocation> {
        None
    }

    /// Creates the source's guards. Blocking.
    fn guards(&self, _watch: &GuardContext<'_>) -> Vec<Box<dyn SourceGuard>> {
        Vec::new()
    }
}

/// The context in which a backup opens a source.
pub struct SourceOpenContext<'a> {
    /// The agent's state directory, which is never backed up.
    pub state_dir: &'a Path,
    /// All sources of the agent.
    pub sources: &'a [SourceConfig],
    /// The items of all sources in the previous backup, sorted by source.
    pub items: &'a [Item],
    /// This source's metadata in the previous backup; empty if it has none.
    pub metadata: &'a [u8],
    /// The source's change watcher, if changes triggered this backup.
    pub follower: Option<Arc<dyn ChangeWatcher>>,
    /// Whether a change triggered the backup, as opposed to a backup of all sources.
    pub is_partial: bool,
    pub progress: &'a dyn Progress,
    /// Cancelled when the backup is abandoned, for example when the agent stops.
    pub over: &'a CancellationToken,
    /// The backup's start time.
    pub started: LogTime,
    /// A directory for temporary files while the source is being read.
    pub spool: &'a Path,
}

impl SourceOpenContext<'_> {
    /// Blocks on a slow open operation until it completes or the backup is cancelled.
    pub fn run<S: Source + 'static>(
        &self,
        name: &str,
        open: impl Future<Output = Result<S, SourceError>>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        let opened = Handle::current().block_on(self.over.run_until_cancelled(open));
        Ok(Arc::new(opened.ok_or_else(|| SourceError::stopped_responding(name))??))
    }
}

/// The configuration of one source.
#[derive(Debug, Clone)]
pub struct SourceConfig {
    /// The name used in manifests, findings and restores. Defaults to the kind.
    pub name: String,
    /// `None` for a source that cannot be configured in `agent.toml`.
    pub kind: Option<&'static SourceKind>,
    pub settings: Arc<dyn SourceSettings>,
}

impl SourceConfig {
    /// Wraps an already open source, for programs that embed the agent as a library. `agent.toml`
    /// cannot configure such a source.
    pub fn from_open_source(source: Arc<dyn Source>) -> Self {
        Self {
            name: source.name().to_owned(),
            kind: None,
            settings: Arc::new(PreopenedSource(source)),
        }
    }

    /// Returns the settings if they are of type `T`.
    pub fn settings<T: 'static>(&self) -> Option<&T> {
        (&*self.settings as &dyn Any).downcast_ref()
    }
}

/// Settings that return the same open source for every backup.
struct PreopenedSource(Arc<dyn Source>);

impl Debug for PreopenedSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Open").field(&self.0.name()).finish()
    }
}

impl SourceSettings for PreopenedSource {
    fn fingerprint(&self, _fingerprint: &mut SettingsFingerprint) {}

    fn open(
        &self,
        _name: &str,
        _opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        Ok(self.0.clone())
    }
}

/// Returns the names and settings of all sources with settings of type `T`.
pub fn configs_of<T: 'static>(sources: &[SourceConfig]) -> impl Iterator<Item = (&str, &T)> {
    sources.iter().filter_map(|source| Some((source.name.as_str(), source.settings()?)))
}

/// Accumulates length-prefixed keys and values to fingerprint a source's settings.
#[derive(Default)]
pub struct SettingsFingerprint(Vec<u8>);

impl SettingsFingerprint {
    pub fn add(&mut self, key: &str, value: impl AsRef<OsStr>) {
        let value = value.as_ref().as_bytes();
        if value.is_empty() {
            return;
        }
        for part in [key.as_bytes(), value] {
            self.0.extend((part.len() as u64).to_be_bytes());
            self.0.extend(part);
        }
    }

    pub fn add_patterns(&mut self, key: &str, patterns: &Patterns) {
        patterns.globs().iter().for_each(|glob| self.add(key, glob));
    }

    /// Returns the fingerprint as a hex-encoded SHA-256 digest.
    pub fn digest(&self) -> String {
        hex::encode(Sha256::digest(&self.0))
    }
}
