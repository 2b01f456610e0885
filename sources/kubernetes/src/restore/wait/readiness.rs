//! Decides whether an object is ready, by the kstatus conventions that Flux and Helm use.
//!
//! Unlike kstatus, it requires ready pods of every workload, accepts rollouts that are held on purpose,
//! and does not assume that a custom resource without a status is ready. A stalled object is not considered
//! failed, because the restore may have just supplied what it needs.

use serde_json::Value;

use crate::objects::json_fields::{condition, elements, text};
use crate::objects::name::KindName;
use crate::objects::rollout;
use crate::restore::wait::custom_readiness;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    InProgress(String),
    /// The object's controller has stopped trying.
    Failed(String),
    Unknown(String),
}

/// Returns whether an object of this kind can exist without being ready.
pub(crate) fn is_awaited(kind: &KindName) -> bool {
    const BUILT_IN: [&str; 7] = [
        "APIService",
        "CustomResourceDefinition",
        "Job",
        "PersistentVolumeClaim",
        "Pod",
        "ReplicaSet",
        "ReplicationController",
    ];
    kind.is_extension() || rollout::has_rollouts(kind) || BUILT_IN.contains(&&*kind.kind)
}

/// Evaluates a live object. `required` lists conditions that must be true.
pub(crate) fn evaluate(kind: &KindName, object: &Value, required: &[String]) -> Readiness {
    check(kind, object, required).err().unwrap_or(Readiness::Ready)
}

fn check(kind: &KindName, object: &Value, required: &[String]) -> Result<(), Readiness> {
    let (metadata, spec, status) = (&object["metadata"], &object["spec"], &object["status"]);
    let is_true = |name: &str| condition(object, name)["status"] == "True";
    let require = |name: &str| wait_unless(is_true(name), describe_condition(object, name));
    let fail_if = |is_failed: bool, name: &str| match is_failed {
        true => Err(Readiness::Failed(describe_condition(object, name))),
        false => Ok(()),
    };
    wait_unless(metadata["deletionTimestamp"].is_null(), "it is being deleted")?;
    if kind.is_extension() {
        return custom_readiness::check(object, required);
    }
    let observed = status["observedGeneration"].as_i64();
    let is_observed = observed.map_or(kind.group != "apps", |it| metadata["generation"] == it);
    wait_unless(is_observed, "its controller has not processed it yet")?;
    for name in ["Stalled", "Reconciling", "ReplicaFailure"] {
        wait_unless(!is_true(name), describe_condition(object, name))?;
    }
    required.iter().try_for_each(|name| require(name))?;
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let pods = |field: &str, wanted: i64, state: &str| {
        wait_unless(
            count(field) >= wanted,
            format!("{} of {wanted} pods are {state}", count(field)),
        )
    };
    let replicas = spec["replicas"].as_i64().unwrap_or(1);
    let to_update = |wanted: i64| match rollout::partition(object) {
        0 if rollout::is_held(object) => 0,
        partition => wanted - partition,
    };
    match kind.kind.as_str() {
        "Deployment" | "StatefulSet" => {
            pods("availableReplicas", replicas, "available")?;
            pods("updatedReplicas", to_update(replicas), "updated")?;
            wait_unless(
                count("replicas") <= replicas || spec["paused"] == true,
                "old pods are still running",
            )
        }
        "ReplicaSet" | "ReplicationController" => pods("availableReplicas", replicas, "available"),
        "DaemonSet" => {
            pods("numberAvailable", count("desiredNumberScheduled"), "available")?;
            pods("updatedNumberScheduled", to_update(count("desiredNumberScheduled")), "updated")
        }
        "Job" => {
            fail_if(is_true("Failed"), "Failed")?;
            wait_unless(
                is_true("Complete") || is_true("Suspended") || count("ready") > 0,
                "none of its pods is ready",
            )
        }
        "Pod" if status["phase"] == "Succeeded" => Ok(()),
        "Pod" => fail_if(status["phase"] == "Failed", "Ready").and_then(|()| require("Ready")),
        "PersistentVolumeClaim" => {
            wait_unless(status["phase"] == "Bound", "it is not bound to a volume")
        }
        "CustomResourceDefinition" => {
            fail_if(condition(object, "NamesAccepted")["status"] == "False", "NamesAccepted")?;
            require("Established")
        }
        "APIService" => require("Available"),
        _ => Ok(()),
    }
}

pub(crate) fn wait_unless(is_met: bool, reason: impl Into<String>) -> Result<(), Readiness> {
    if is_met { Ok(()) } else { Err(Readiness::InProgress(reason.into())) }
}

fn describe_condition(object: &Value, name: &str) -> String {
    match condition(object, name) {
        Value::Null => format!("it has no {name} condition"),
        found => with_cause(&format!("{name} is {}", text(&found["status"])), found),
    }
}

/// Appends the `reason` and `message` of a condition, container state or event.
pub(crate) fn with_cause(subject: &str, state: &Value) -> String {
    let parts = [subject, text(&state["reason"]), text(&state["message"])];
    parts.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join(": ")
}

/// Returns why a pod is not ready, if its status has the cause.
pub(crate) fn pod_problem(pod: &Value) -> Option<String> {
    if condition(pod, "PodScheduled")["status"] == "False" {
        return Some(with_cause("", condition(pod, "PodScheduled")));
    }
    let mut containers = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .flat_map(|field| elements(&pod["status"][field]));
    containers.find_map(|container| {
        let state = &container["state"];
        let state = state.get("waiting").or(state.get("terminated"))?;
        let is_normal =
            ["ContainerCreating", "PodInitializing", "Completed"].contains(&text(&state["reason"]));
        (!is_normal).then(|| with_cause(&format!("container {}", text(&container["name"])), state))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_follows_each_kinds_status() {
        let cases = "
            Ready apps/Deployment status: {observedGeneration: 2, availableReplicas: 1, updatedReplicas: 1}
            InProgress apps/Deployment status: {observedGeneration: 1, availableReplicas: 1, updatedReplicas: 1}
            InProgress apps/Deployment status: {observedGeneration: 2, availableReplicas: 1, updatedReplicas: 1, replicas: 2}
            InProgress apps/Deployment status: {observedGeneration: 2, conditions: [{type: Progressing, reason: ProgressDeadlineExceeded}]}
            InProgress apps/StatefulSet status: {observedGeneration: 2, availableReplicas: 1}
            Ready apps/StatefulSet spec: {updateStrategy: {type: OnDelete}}, status: {observedGeneration: 2, availableReplicas: 1}
            InProgress apps/StatefulSet spec: {updateStrategy: {type: OnDelete}}, status: {observedGeneration: 2}
            InProgress apps/DaemonSet status: {desiredNumberScheduled: 0}
            InProgress batch/Job status: {startTime: now}
            Failed core/Pod status: {phase: Failed}
            Unknown a.io/Deployment status: {}
            Ready a.io/App status: {observedGeneration: 2}
            InProgress a.io/App status: {observedGeneration: 2, conditions: [{type: Ready, status: 'False'}]}
            InProgress a.io/App status: {conditions: [{type: Stalled, status: 'True'}]}";
        for case in cases.trim().lines() {
            let words: Vec<&str> = case.trim().splitn(4, [' ', '/']).collect();
            let object = crate::objects::yaml_file::parse(&format!(
                "{{metadata: {{generation: 2}}, {}}}",
                words[3]
            ))
            .unwrap();
            let found = evaluate(&KindName::new(words[1], words[2]), &object, &[]);
            assert!(format!("{found:?}").starts_with(words[0]), "{case}: {found:?}");
        }
    }
}
