//! The items, targets and options of a restore.

use std::path::PathBuf;

use backup::patterns::Patterns;
use backup::restore::{
    ConflictPolicy, RestoreItemSelection, RestoreMode, RestoreOptions, RestoreTarget, check_policy,
};
use source_directory::restore::DirectoryTarget;

use crate::backup::items::targets::has_directory;
use crate::restore::ObjectQuery;
use crate::{Error, Result};

/// Describes a restore. By default, it restores all items and fails on conflicts.
#[derive(Default)]
pub struct RestoreRequest {
    /// The destinations, in restore order.
    pub targets: Vec<Box<dyn RestoreTarget>>,
    pub mode: RestoreMode,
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
