//! The items, targets and options of a restore.

use std::path::PathBuf;

use backup::patterns::{Patterns, escaped};
use backup::restore::{
    ConflictPolicy, RestoreItemSelection, RestoreMode, RestoreOptions, RestoreTarget, check_policy,
};
use source_directory::restore::DirectoryTarget;

use crate::backup::deletions::DeletionWindow;
use crate::backup::items::targets::has_directory;
use crate::restore::ObjectQuery;
use crate::{Error, Result};

/// Which versions of the selected items a restore writes. Except for the default, the backup's location
/// only names the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum When {
    /// Those of the backup at the location.
    #[default]
    Location,
    /// Those of the last backup before the selection was deleted.
    BeforeDeletion,
    /// The last versions of the items that were deleted in a period.
    Deleted(DeletionWindow),
    /// The versions that the loss with this ID has deleted or overwritten.
    Loss(u64),
}

/// Describes a restore. By default, it restores all items and fails on conflicts.
#[derive(Default)]
pub struct RestoreRequest {
    /// The destinations, in restore order.
    pub targets: Vec<Box<dyn RestoreTarget>>,
    /// Whether the user named no target, so that it must suit every selected item.
    pub is_target_implied: bool,
    pub mode: RestoreMode,
    pub when: When,
    /// How much older than the requested time the data may be, in milliseconds, if an item had another
    /// version at the next reading. The default is 15 minutes.
    pub allowed_gap_millis: Option<u64>,
    /// Lets a selection by time write role bindings, policies and users that it does not name.
    pub allows_access: bool,
    /// Restores the intact items of a backup whose data is partly lost. The restore then fails with
    /// `PARTIAL`, and names the other items.
    pub accepts_damage: bool,
    /// Restores only this source of the agent.
    pub source: Option<String>,
    /// Restores only the paths that match these globs.
    pub include: Vec<String>,
    /// Skips the paths that match these globs.
    pub exclude: Vec<String>,
    pub objects: ObjectQuery,
    /// The action for an existing item with different content.
    pub on_conflict: ConflictPolicy,
    /// Directory for the encrypted copy of overwritten data. If `None`, the target chooses it.
    pub safety_dir: Option<PathBuf>,
    /// Whether the target is a different cluster from the one that was backed up.
    pub is_other_cluster: bool,
    /// The socket of an agent that can back up the targets before they are overwritten.
    pub agent_socket: Option<PathBuf>,
}

impl RestoreRequest {
    /// Creates a request that restores into a directory, creating it if needed.
    pub fn to_directory(to: impl Into<PathBuf>) -> Self {
        Self { targets: vec![Box::new(DirectoryTarget { to: to.into() })], ..Self::default() }
    }

    /// Checks the patterns, filters and conflict policy without contacting any server.
    pub fn validate(&self) -> Result<()> {
        self.options().map(drop)
    }

    /// Returns whether the request selects particular items.
    pub(crate) fn has_selection(&self) -> bool {
        let query = &self.objects;
        let lists =
            [&self.include, &query.kinds, &query.namespaces, &query.selector, &query.helm_releases];
        !query.names.is_empty() || lists.iter().any(|it| !it.is_empty())
    }

    /// Returns whether the request names the item at this path, and does not just match it.
    pub(crate) fn names(&self, path: &[u8]) -> bool {
        let (exact, is_source) =
            (escaped(path), |it: &str| it.starts_with('/') && !it[1..].contains('/'));
        let is_exact = |glob: &String| {
            let start = glob.trim_end_matches('/').strip_suffix(exact.trim_end_matches('/'));
            start.is_some_and(|it| {
                it.is_empty() || it == "/" || it.strip_suffix('/').is_some_and(is_source)
            })
        };
        !self.objects.names.is_empty() || self.include.iter().any(is_exact)
    }

    /// Builds the options that apply to all targets.
    pub(crate) fn options(&self) -> Result<RestoreOptions> {
        let choice = RestoreItemSelection {
            sources: self.source.clone().map(|source| [source].into()),
            include: patterns("--include", Patterns::new(&self.include))?,
            // Match the semantics of `exclude` in `agent.toml`: only a directory tree has
            // directories.
            exclude: patterns(
                "--exclude",
                match has_directory(&self.targets) {
                    true => Patterns::for_exclusion(&self.exclude),
                    false => Patterns::new(&self.exclude),
                },
            )?,
            filter: self.objects.filter()?,
            revives_deleted: false,
        };
        check_policy(self.on_conflict, &self.targets)?;
        Ok(RestoreOptions {
            choice,
            on_conflict: self.on_conflict,
            safety_directory: self.safety_dir.clone(),
        })
    }
}

pub(crate) fn patterns(
    flag: &str,
    read: std::result::Result<Patterns, backup::patterns::PatternError>,
) -> Result<Patterns> {
    read.map_err(|error| Error::usage(format!("{flag}: {error}")).with_flags_in(flag))
}
