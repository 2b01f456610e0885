//! Types that describe the outcome of a restore for each item and target.

use std::path::{Path, PathBuf};

use proto_types::Code;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{Failure, FailureReason};

/// The result of restoring one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ItemOutcome {
    Created,
    Overwritten,
    /// The item was deleted and created again.
    Recreated,
    /// The item already matched the backup.
    Unchanged,
    /// The item differs and was left unchanged, as requested.
    Skipped,
    /// The item was not restored.
    Failed,
    /// The item was restored but does not match the backup.
    NotEqual,
    /// The item was restored but could not be read back.
    NotCompared,
}

impl ItemOutcome {
    /// Returns whether the item should match the backup but is not confirmed to.
    pub const fn is_bad(self) -> bool {
        matches!(self, Self::Failed | Self::NotEqual | Self::NotCompared)
    }
}

/// The report for one item.
#[derive(Debug, Clone, Serialize)]
pub struct ItemReport {
    /// The item's name at the target, with invalid UTF-8 replaced.
    pub path: String,
    pub outcome: ItemOutcome,
    /// The reason for the outcome, or a necessary deviation from the backup.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The reason for a bad outcome. A conflict in a preview has none.
    #[serde(rename = "reason", skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// See [`super::PlannedItemView::wave`].
    #[serde(skip)]
    pub wave: usize,
}

impl ItemReport {
    /// Creates a report. A bad outcome gets the reason that assumes the least about its cause.
    pub fn new(path: impl Into<String>, outcome: ItemOutcome, note: impl Into<String>) -> Self {
        let reason = match outcome {
            ItemOutcome::Failed => Some(FailureReason::Blocked),
            ItemOutcome::NotEqual => Some(FailureReason::Overridden),
            ItemOutcome::NotCompared => Some(FailureReason::Unverified),
            _ => None,
        };
        Self {
            path: path.into(),
            outcome,
            note: note.into(),
            failure: reason.map(Into::into),
            wave: 0,
        }
    }

    /// Sets the reason for a bad outcome.
    #[must_use]
    pub fn because(self, failure: impl Into<Failure>) -> Self {
        Self { failure: Some(failure.into()), ..self }
    }
}

/// The location of the saved copy of overwritten data (invariant P1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SafetyCopy {
    /// An encrypted safety file, which can be restored like a backup.
    File(PathBuf),
    /// A backup on the coordinators, as `cluster@number`.
    Backup(String),
}

/// The result of a restore at one target.
#[derive(Debug, Clone, Default)]
pub struct TargetReport {
    /// Items sorted by name. A target with few items lists all of them; other targets list at least
    /// the items with problems.
    pub items: Vec<ItemReport>,
    /// The location of the saved copy, if anything was overwritten.
    pub kept: Option<SafetyCopy>,
    /// Number of items compared with the backup after the restore.
    pub compared: u64,
    /// Bytes of content written.
    pub bytes_written: u64,
    /// Target-specific fields of the machine-readable report.
    pub details: Map<String, Value>,
    /// Notes that qualify the outcome, or that the user must act on, one sentence each.
    pub notes: Vec<String>,
    /// Other notes, which are shown on request.
    pub remarks: Vec<String>,
    /// Whether the items could have been checked for readiness, but that was not requested.
    pub is_readiness_unchecked: bool,
    /// A sentence about the restored items whose data is not in the backup, such as volumes.
    pub missing_data: Option<String>,
    /// Further troubleshooting hints, in addition to the remedies for the items' failures.
    pub advice: Vec<String>,
    /// The result of waiting for the restored items, if that was requested.
    pub readiness: Option<ReadinessReport>,
}

/// The result of waiting for restored items to become ready.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ReadinessReport {
    /// Number of items that are ready.
    pub ready: u64,
    /// Time from the first write until all items were ready. `None` if some are not.
    pub time_to_ready_ms: Option<u64>,
    pub not_ready: Vec<ItemReadiness>,
    /// Items whose readiness cannot be determined.
    pub unknown: Vec<ItemReadiness>,
}

/// The reason why an item is not known to be ready.
#[derive(Debug, Clone, Serialize)]
pub struct ItemReadiness {
    pub path: String,
    pub reason: String,
}

impl TargetReport {
    /// Returns the number of items with this outcome.
    pub fn count(&self, outcome: ItemOutcome) -> usize {
        self.items.iter().filter(|item| item.outcome == outcome).count()
    }

    /// Returns `PARTIAL`, `NOT_EQUAL` or `NOT_READY` if any item has a problem.
    pub fn problem(&self) -> Option<Code> {
        if self.count(ItemOutcome::Failed) > 0 {
            Some(Code::Partial)
        } else if self.count(ItemOutcome::NotEqual) > 0 {
            Some(Code::NotEqual)
        } else if self.count(ItemOutcome::NotCompared) > 0 {
            Some(Code::Partial)
        } else {
            self.readiness.as_ref().and_then(|it| it.not_ready.first()).map(|_| Code::NotReady)
        }
    }

    /// Returns the problem item from the earliest wave, which is the likely cause of later
    /// problems.
    pub fn first_bad(&self) -> Option<&ItemReport> {
        self.items.iter().filter(|item| item.outcome.is_bad()).min_by_key(|item| item.wave)
    }

    /// Returns the paths of the items that were deleted and not created again.
    pub fn deleted(&self) -> impl Iterator<Item = &str> {
        let paths = self.details.get("deleted").and_then(Value::as_array);
        paths.into_iter().flatten().filter_map(Value::as_str)
    }

    /// Returns the path of the safety file, if one was written.
    pub fn safety_file(&self) -> Option<&Path> {
        match &self.kept {
            Some(SafetyCopy::File(file)) => Some(file),
            Some(SafetyCopy::Backup(_)) | None => None,
        }
    }
}
