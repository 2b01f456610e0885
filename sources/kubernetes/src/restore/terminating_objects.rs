//! Skips and reports objects that were being deleted at the time of the backup, unless they are
//! selected by name.

use point::restore::RestoreAction;
use serde_json::Value;

use super::plan::PlannedObject;
use crate::terminating::{self, DeletionCandidate};

/// Skips objects that were being deleted, directly or by cascade. If `are_named` is set, they are
/// restored with a note instead.
pub(super) fn skip_terminating(objects: &mut [PlannedObject], are_named: bool) {
    let kept = |object: &PlannedObject| -> Option<Value> {
        object.was_ending.then(|| serde_json::from_slice(&object.bytes).unwrap_or_default())
    };
    let kept = objects.iter().map(|object| DeletionCandidate {
        name: &object.name,
        owners: &object.owners,
        ending: kept(object),
    });
    let reasons = terminating::reasons(&kept.collect::<Vec<_>>());
    for (object, reason) in objects.iter_mut().zip(reasons) {
        object.was_ending = reason.is_some();
        let Some(reason) = reason.filter(|_| object.action != RestoreAction::Unchanged) else {
            continue;
        };
        if !are_named {
            object.skip(reason);
        } else if object.remark.is_empty() {
            object.remark = reason;
        }
    }
}

impl PlannedObject {
    /// Returns whether the object was about to be deleted at the time of the backup.
    pub const fn was_terminating(&self) -> bool {
        self.was_ending
    }
}
