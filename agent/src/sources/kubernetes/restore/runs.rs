//! Runs that came to their end. Between their making and their status their controllers may begin, which deploys what
//! was deployed then, or restores a database over today's: a restore leaves them out, unless they are asked for by name.

use std::collections::HashSet;

use serde_json::Value;

use super::plan::{KubePlan, PlannedObject};
use super::status;
use crate::kubernetes::name::{KindName, ObjectName};
pub(super) use crate::kubernetes::runs::is_over;
use crate::kubernetes::select::names;
use crate::patterns::Patterns;
use crate::restore::Action;

const LEFT: &str = "it has already finished, and its controller would run it again";
const ASKED_FOR: &str = "it had already finished, but its status was set only after it was created; check whether its controller \
 started it again";

impl PlannedObject {
    /// Whether it is a run that came to its end, where the point says that.
    pub(super) fn ran_to_its_end(&self) -> bool {
        let Some(status) = &self.status else { return false };
        let read = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
        let mut whole = read(&self.bytes);
        whole["status"] = read(status);
        is_over(&self.name.kind, &whole)
    }

    /// Whether somebody chose it by its kind or its name, and not with all that is beside it.
    pub(super) fn is_asked_for(&self, include: &Patterns) -> bool {
        let path = self.kept_as();
        let Some(name) = ObjectName::parse(path.as_bytes()) else { return false };
        include.expanded().any(|glob| {
            let is_its_name = glob.rsplit('/').next() == Some(name.name.as_str());
            (is_its_name || names(glob, &name.kind))
                && Patterns::new(&[glob]).is_ok_and(|one| one.matches(path.as_bytes()))
        })
    }
}

impl KubePlan {
    /// Leaves out all of them, where nobody is there to ask for one.
    pub(crate) fn leave_runs(&mut self) {
        let as_content = status::as_content(&self.objects);
        leave_out(&mut self.objects, &as_content, &Patterns::default());
    }
}

/// Leaves them out, but for those that `include` asks for. `as_content`: kinds that come with a definition and are made
/// with their status, which is safe.
pub(super) fn leave_out(
    objects: &mut [PlannedObject],
    as_content: &HashSet<KindName>,
    include: &Patterns,
) {
    for object in objects {
        let is_content = match &object.kind {
            Some(kind) => !kind.has_status,
            None => as_content.contains(&object.name.kind),
        };
        if is_content || !object.ran_to_its_end() {
            continue;
        }
        match (object.action, object.is_asked_for(include)) {
            // One that says nothing of itself may have been ordered anew.
            (Action::Unchanged, false) => object.status = None,
            (_, false) => object.leave(LEFT),
            (Action::Create, true) if object.remark.is_empty() => object.remark = ASKED_FOR,
            (_, true) => {}
        }
    }
}
