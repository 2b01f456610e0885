//! Prevents replacing NeuVector's store Secret while its controllers are running.
//!
//! The controllers encrypt their certificates with that Secret and do not notice the change. After
//! their next restart, their admission webhooks admit everything.

use point::patterns::Patterns;
use point::restore::RestoreAction;

use super::plan::PlannedObject;
use crate::api::KubeApi;
use crate::vendor::{NEUVECTOR_LABELS, NEUVECTOR_STORE_SECRET};

const SKIPPED_REASON: &str = "replacing it while NeuVector's controllers run breaks their admission webhooks (--to-neuvector replaces \
 it safely)";

impl PlannedObject {
    /// Returns whether the plan would replace NeuVector's store Secret.
    pub(crate) fn replaces_store_secret(&self) -> bool {
        self.name.kind.is("", "Secret")
            && self.name.name == NEUVECTOR_STORE_SECRET
            && matches!(self.action, RestoreAction::Overwrite | RestoreAction::Conflict)
    }
}

/// Skips the store Secret if controller Pods may be running, unless it is selected by name.
pub(super) async fn skip_if_in_use(
    api: &KubeApi,
    objects: &mut [PlannedObject],
    include: &Patterns,
) {
    if include.expanded().any(|glob| glob.ends_with(NEUVECTOR_STORE_SECRET)) {
        return;
    }
    for object in objects.iter_mut().filter(|object| object.replaces_store_secret()) {
        let namespace = object.name.namespace.clone().unwrap_or_default();
        if !api.pods(&namespace, NEUVECTOR_LABELS).await.is_ok_and(|pods| pods.is_empty()) {
            object.skip(SKIPPED_REASON);
        }
    }
}
