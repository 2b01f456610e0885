//! Skips the restore of finished run-once objects, such as pipeline runs, unless they are selected
//! by kind or name.
//!
//! Between creating such an object and writing its status, its controller may start it again. That
//! could redeploy an old release or restore an old database over the current one.

use std::collections::HashSet;

use crate::objects::name::{KindName, ObjectName};
pub(super) use crate::objects::run_detection::is_finished;
use crate::restore::apply::status;
use crate::restore::plan::{ActionGround, KubePlan, PlannedObject};
use backup::patterns::Patterns;
use backup::restore::RestoreAction;

use crate::config::select::names_object;

const SKIPPED_REASON: &str = "it has already finished, and its controller would run it again";
const RERUN_WARNING: &str = "it had already finished, but its status was set only after it was created; check whether its controller \
 started it again";

impl PlannedObject {
    /// Returns whether the backup shows that this is a finished run.
    pub(crate) fn is_finished_run(&self) -> bool {
        let Some(status) = &self.backup.status else { return false };
        let read = |bytes: &[u8]| backup::json::parse(bytes).unwrap_or_default();
        let mut whole = read(&self.bytes);
        whole["status"] = read(status);
        is_finished(&self.name.kind, &whole)
    }

    /// Returns whether an include pattern selects the object by its kind or name, rather than as
    /// part of a broader match.
    pub(crate) fn is_explicitly_selected(&self, include: &Patterns) -> bool {
        ObjectName::parse(self.backup_path().as_bytes())
            .is_some_and(|name| names_object(include, &name))
    }
}

impl KubePlan {
    /// Skips all finished runs, for automatic restores.
    pub(crate) fn skip_finished_runs(&mut self) {
        let as_content = status::kinds_with_inline_status(&self.objects);
        skip_finished(&mut self.objects, &as_content, &Patterns::default());
    }
}

/// Skips finished runs unless `include` selects them explicitly. `as_content` holds the kinds from
/// restored CRDs whose objects are created together with their status, which is safe.
pub(crate) fn skip_finished(
    objects: &mut [PlannedObject],
    as_content: &HashSet<KindName>,
    include: &Patterns,
) {
    for object in objects {
        let is_content = match &object.kind {
            Some(kind) => !kind.has_status,
            None => as_content.contains(&object.name.kind),
        };
        if is_content || !object.is_finished_run() {
            continue;
        }
        match (object.action, object.is_explicitly_selected(include)) {
            // A live object without a status may be a new run, so do not write the old status.
            (RestoreAction::Unchanged, false) => object.backup.status = None,
            (_, false) => object.skip(ActionGround::Omission, SKIPPED_REASON),
            (RestoreAction::Create, true) if object.remark.is_empty() => {
                object.remark = RERUN_WARNING
            }
            (_, true) => {}
        }
    }
}
