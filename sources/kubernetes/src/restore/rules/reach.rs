//! Decides which volumes a restore or an undo makes safe first, and how (invariant P2). Performs no I/O.
//!
//! Any controller may respond to a change by deleting PVCs, so nothing here predicts that response.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{assigned_fields, reclaim};
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::volume_guard::marks::{self, DELAY, DELAYED, ERASURE, FULL_DELAY, IMMEDIATE};

/// The part of a cluster in which a plan could lead to the deletion of PVCs.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    is_cluster: bool,
    namespaces: BTreeSet<String>,
}

pub(crate) fn is_plain_data(name: &ObjectName) -> bool {
    name.kind.is("", "Secret") || name.kind.is("", "ConfigMap")
}

impl Reach {
    /// Returns the reach of a plan that writes and deletes these objects, and selects the terminating ones.
    pub(crate) fn of(
        [written, deleted, terminating]: [&[&ObjectName]; 3],
        has_gitops: bool,
    ) -> Self {
        let is_quiet =
            !has_gitops && deleted.is_empty() && written.iter().all(|it| is_plain_data(it));
        let mut reach = Self::default();
        for name in written.iter().filter(|_| !is_quiet).chain(deleted).chain(terminating) {
            let is_global = name.namespace.is_none() && name.kind.is_extension();
            reach.is_cluster |= has_gitops || is_global || name.kind.is_crd();
            let own = name.kind.is("", "Namespace").then(|| name.name.clone());
            reach.namespaces.extend(own.or_else(|| name.namespace.clone()));
        }
        reach
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_cluster && self.namespaces.is_empty()
    }

    /// Returns whether a volume is bound to a PVC in reach, or reserved for one.
    pub(crate) fn covers(&self, volume: &Value) -> bool {
        let namespace = volume["spec"]["claimRef"]["namespace"].as_str();
        namespace.is_some_and(|it| self.is_cluster || self.namespaces.contains(it))
            && !assigned_fields::is_released(&KindName::new("", "PersistentVolume"), volume)
    }
}

/// Returns the patch after which a volume outlives its PVC, unless it needs none. `is_guarded` says
/// whether the volume guard's policy is in force.
pub(crate) fn precaution(volume: &Value, is_guarded: bool, now: Timestamp) -> Option<Value> {
    match text(&volume["spec"][reclaim::POLICY]) {
        _ if marks::erasure(volume) == Some(IMMEDIATE) => None,
        "Delete" if is_guarded => guard_marks(volume, now),
        "Delete" | "Recycle" => reclaim::retention(volume).map(|it| it.0),
        _ => None,
    }
}

/// Returns the patch after which the guard keeps a volume for the whole delay, unless it needs none.
pub(crate) fn guard_marks(volume: &Value, now: Timestamp) -> Option<Value> {
    let metadata = &volume["metadata"];
    let created = text(&metadata["creationTimestamp"]).parse::<Timestamp>();
    let has_delay = metadata["annotations"][FULL_DELAY] == "true"
        || created.is_ok_and(|it| now.duration_since(it) >= DELAY);
    let mut patch = json!({"metadata": {"labels": {ERASURE: DELAYED}}});
    match (marks::erasure(volume), has_delay) {
        (Some(IMMEDIATE), _) | (Some(DELAYED), true) => return None,
        (_, false) => patch["metadata"]["annotations"] = json!({FULL_DELAY: "true"}),
        _ => {}
    }
    Some(patch)
}

#[cfg(test)]
#[path = "reach_tests.rs"]
mod tests;
