//! The one Secret that must not become another under pods that run: NeuVector's controllers have sealed their
//! certificates under it, notice nothing, and after their next start admit whatever comes.

use super::plan::PlannedObject;
use crate::kubernetes::api::Api;
use crate::kubernetes::controllers::vendor::{NEUVECTOR_LABELS, NEUVECTOR_STORE_SECRET};
use crate::patterns::Patterns;
use crate::restore::Action;

const WHY: &str = "replacing it while NeuVector's controllers run breaks their admission webhooks (--to-neuvector replaces \
 it safely)";

impl PlannedObject {
    /// Whether that Secret would become another.
    pub(crate) fn is_swapped(&self) -> bool {
        self.name.kind.is("", "Secret")
            && self.name.name == NEUVECTOR_STORE_SECRET
            && matches!(self.action, Action::Overwrite | Action::Conflict)
    }
}

/// Leaves it as it is where there may be such pods, unless it is asked for by its name.
pub(super) async fn leave_out(api: &Api, objects: &mut [PlannedObject], include: &Patterns) {
    if include.expanded().any(|glob| glob.ends_with(NEUVECTOR_STORE_SECRET)) {
        return;
    }
    for object in objects.iter_mut().filter(|object| object.is_swapped()) {
        let namespace = object.name.namespace.clone().unwrap_or_default();
        if !api.pods(&namespace, NEUVECTOR_LABELS).await.is_ok_and(|pods| pods.is_empty()) {
            object.leave(WHY);
        }
    }
}
