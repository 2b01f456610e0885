//! Records whether all pods of a workload run its current template.
//!
//! Backups store the state as one status condition, without replica counts, so that a pod restart does
//! not change the backup.

use serde_json::{Value, json};

use crate::objects::json_fields::{condition, elements, text};
use crate::objects::name::KindName;

const CONDITION: &str = "Rollout";
pub(crate) const COMPLETE: &str = "Complete";
/// Some pods run an older template.
pub(crate) const INCOMPLETE: &str = "Incomplete";
pub(crate) const NO_PODS: &str = "NoPods";

pub(crate) fn has_rollouts(kind: &KindName) -> bool {
    ["Deployment", "StatefulSet", "DaemonSet"].iter().any(|name| kind.is("apps", name))
}

pub(crate) fn partition(workload: &Value) -> i64 {
    workload["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_i64().unwrap_or(0)
}

/// Returns whether the workload's settings can keep pods on an older template indefinitely.
pub(crate) fn is_held(workload: &Value) -> bool {
    let spec = &workload["spec"];
    spec["paused"] == true
        || spec["updateStrategy"]["type"] == "OnDelete"
        || partition(workload) > 0
}

/// Returns the state of a live or backed-up workload, or `None` if it has no status.
pub(crate) fn state(workload: &Value) -> Option<&str> {
    if let Some(recorded) = condition(workload, CONDITION)["reason"].as_str() {
        return Some(recorded);
    }
    let status = workload.get("status")?;
    let count = |fields: [&str; 2]| fields.iter().find_map(|it| status[it].as_i64()).unwrap_or(0);
    let pods = count(["replicas", "currentNumberScheduled"]);
    let has_old_pods = count(["updatedReplicas", "updatedNumberScheduled"]) < pods;
    // A StatefulSet does not count a terminating pod as updated.
    let has_one_revision =
        status.get("currentRevision").is_some_and(|it| *it == status["updateRevision"]);
    Some(match pods {
        0 => NO_PODS,
        _ if has_old_pods && !has_one_revision => INCOMPLETE,
        _ => COMPLETE,
    })
}

/// Returns the status to store for a workload whose rollout is incomplete or can be held.
pub(crate) fn status_to_back_up(kind: &KindName, workload: &Value) -> Option<Value> {
    let state = has_rollouts(kind).then(|| state(workload))??;
    let mut status =
        json!({"conditions": [{"type": CONDITION, "status": "True", "reason": state}]});
    let live = &workload["status"];
    let above_partition =
        (workload["spec"]["replicas"].as_i64().unwrap_or(1) - partition(workload)).max(0);
    if state == INCOMPLETE && partition(workload) > 0 {
        status["currentRevision"] = live["currentRevision"].clone();
        let updated = live["updatedReplicas"].as_i64().unwrap_or(0);
        if updated != above_partition {
            status["conditions"][0]["message"] = format!(
                "{updated} of its pods ran the current template, and {above_partition} will"
            )
            .into();
        }
    }
    (state == INCOMPLETE || is_held(workload)).then_some(status)
}

/// Returns whether the object's status comes from [`status_to_back_up`].
pub(crate) fn is_recorded(workload: &Value) -> bool {
    workload["apiVersion"] == "apps/v1" && !condition(workload, CONDITION).is_null()
}

/// Removes the recorded state, which no field manager wrote.
pub(crate) fn remove_recorded(workload: &mut Value) {
    if is_recorded(workload) {
        crate::objects::json_fields::remove(workload, "/status");
    }
}

/// Describes how the pods of a backed-up StatefulSet deviated from its partition, if they did.
pub(crate) fn partition_deviation(workload: &Value) -> Option<&str> {
    condition(workload, CONDITION)["message"].as_str()
}

/// Returns whether the object is a StatefulSet's revision. Backups keep these for their templates.
pub(crate) fn is_stateful_set_revision(kind: &KindName, object: &Value) -> bool {
    let is_stateful_set = |owner: &Value| {
        owner["kind"] == "StatefulSet" && text(&owner["apiVersion"]).starts_with("apps/")
    };
    kind.is("apps", "ControllerRevision")
        && elements(&object["metadata"]["ownerReferences"]).iter().any(is_stateful_set)
}
