//! The hook with which a drill validates the items of a source in a backup.

use std::path::Path;

use bundle::Item;
use proto::env::BoxFuture;
use proto_types::{Code, DrillDepth};

use super::SourceConfig;
use crate::opened::{BackupReadError, OpenedBackup};

/// Validates one source of a backup, and returns the depth that it reached.
///
/// A backup does not record the kinds of its sources, so every validator sees every source. It
/// returns [`DrillDepth::Validate`] for a source of another kind.
pub type SourceValidator = for<'a> fn(&'a ValidationInput<'a>) -> BoxFuture<'a, ValidationResult>;

/// The result of a [`SourceValidator`].
pub type ValidationResult = Result<DrillDepth, ValidationError>;

/// One source of a backup that a drill validates.
pub struct ValidationInput<'a> {
    pub backup: &'a OpenedBackup,
    /// The source's name.
    pub source: &'a str,
    /// The source's current configuration, unless it has been removed from the agent.
    pub config: Option<&'a SourceConfig>,
    /// A directory for encrypted temporary files.
    pub spool: &'a Path,
}

impl<'a> ValidationInput<'a> {
    /// Returns the source's items with their indexes in the manifest.
    pub fn items(&self) -> Vec<(usize, &'a Item)> {
        let all = self.backup.manifest().items.iter().enumerate();
        all.filter(|(_, item)| item.key.source == self.source).collect()
    }
}

/// The reason why a drill could not validate a backup.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ValidationError {
    pub code: Code,
    /// Goes to the agent's log, so it must not name items (invariant K1).
    pub message: String,
}

impl ValidationError {
    pub fn new(code: Code, message: impl std::fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }
}

impl From<BackupReadError> for ValidationError {
    fn from(error: BackupReadError) -> Self {
        Self::new(error.code(), error)
    }
}
