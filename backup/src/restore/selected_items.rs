//! Determines which items of a backup a restore would select, and which of them were being deleted.
//! Contacts no target.

use proto_types::LogTime;

use super::source_assignment::assign_sources;
use super::{RestoreError, RestoreItemSelection, RestoreTarget};
use crate::opened::OpenedBackup;

/// An item that was being deleted at the time of the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminatingItem {
    /// The item's index in the manifest.
    pub index: usize,
    /// When its deletion started, according to the source's clock.
    pub since: LogTime,
    /// A pattern that matches it together with the other items of the same deletion.
    pub group_pattern: Option<String>,
}

/// The part of a backup that a restore selects.
#[derive(Debug, Clone, Default)]
pub struct SelectionSurvey {
    /// The manifest indexes of the selected items. Empty if nothing matches for one of the targets.
    pub selected: Vec<usize>,
    /// The selected items that their target restores only on request.
    pub terminating: Vec<TerminatingItem>,
}

impl SelectionSurvey {
    /// Applies a selection to a backup.
    #[proto::boxed]
    pub async fn of(
        backup: &OpenedBackup,
        choice: &RestoreItemSelection,
        targets: &[Box<dyn RestoreTarget>],
    ) -> Result<Self, RestoreError> {
        let assignments = assign_sources(backup.manifest(), choice.sources.as_ref(), targets);
        let mut survey = Self::default();
        for (target, sources) in targets.iter().zip(assignments) {
            let choice = RestoreItemSelection { sources: Some(sources), ..choice.clone() };
            let selected = choice.matching_indexes(backup).await?;
            if selected.is_empty() {
                return Ok(Self::default());
            }
            survey.terminating.extend(target.terminating_items(backup, &selected).await?);
            survey.selected.extend(selected);
        }
        Ok(survey)
    }
}
