//! Tracks backups that follow each other closely. The agent backs up every few seconds while a
//! command such as `kubectl apply` runs, and that command's first changes may look harmless.
//! Performs no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::transition::{ItemChange, SourceTransition};

/// A longer pause between changes ends a burst.
pub(super) const GAP_MILLIS: u64 = 30_000;
/// Limits a burst in a cluster that never stops changing.
const LENGTH_MILLIS: u64 = 300_000;

/// A backup that changed or deleted existing items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct BurstStep {
    previous_backup: u64,
    at_ms: u64,
}

/// The steps of the current burst in each namespace or folder, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bursts(BTreeMap<String, Vec<BurstStep>>);

impl Bursts {
    pub(super) fn record(&mut self, step: &SourceTransition<'_>, changes: &[ItemChange<'_>]) {
        let age = |it: &BurstStep| step.at_ms.saturating_sub(it.at_ms);
        self.0.retain(|_, steps| {
            steps.retain(|it| age(it) <= LENGTH_MILLIS);
            steps.last().is_some_and(|last| age(last) <= GAP_MILLIS)
        });
        let latest = BurstStep { previous_backup: step.from, at_ms: step.at_ms };
        for item in
            changes.iter().filter(|_| step.watched.contains(&step.source)).filter_map(|it| it.old)
        {
            let steps = self.0.entry(step.place(item).area).or_default();
            steps.extend((steps.last() != Some(&latest)).then_some(latest));
        }
    }

    /// Returns the last backup before the command that may have caused an overwrite in this area.
    pub(super) fn backup_before(&self, area: &str) -> Option<u64> {
        Some(self.0.get(area)?.first()?.previous_backup)
    }

    /// Returns whether the step changed existing items in this area.
    pub(super) fn has_changed(&self, step: &SourceTransition<'_>, area: &str) -> bool {
        self.0
            .get(area)
            .and_then(|steps| steps.last())
            .is_some_and(|it| it.previous_backup == step.from)
    }
}
