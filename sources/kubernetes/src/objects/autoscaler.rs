//! Reads the settings of HorizontalPodAutoscalers and KEDA ScaledObjects.

use serde_json::{Value, json};

use super::json_fields::{condition, text};
use super::name::{KindName, ObjectName};

/// From Kubernetes 1.37, an autoscaler scales a workload up from zero only with this condition.
pub(crate) const SCALED_TO_ZERO: &str = "ScaledToZero";

pub(crate) fn is_horizontal(kind: &KindName) -> bool {
    kind.is("autoscaling", "HorizontalPodAutoscaler")
}

pub(crate) fn is_autoscaler(kind: &KindName) -> bool {
    is_horizontal(kind) || kind.is("keda.sh", "ScaledObject")
}

/// Returns whether a kind can have a `scale` subresource.
pub(crate) fn is_scalable(kind: &KindName) -> bool {
    kind.group == "apps" || kind.is("", "ReplicationController") || kind.is_extension()
}

/// Returns the number of replicas at which KEDA holds a paused workload.
fn paused_replicas(object: &Value) -> Option<u64> {
    text(&object["metadata"]["annotations"]["autoscaling.keda.sh/paused-replicas"]).parse().ok()
}

/// Returns the workload that an autoscaler scales, with its least replicas.
pub(crate) fn scaling(name: &ObjectName, object: &Value) -> Option<(ObjectName, u64)> {
    let spec = &object["spec"];
    let number = |field: &str| spec[field].as_u64();
    let least = match () {
        () if is_horizontal(&name.kind) => number("minReplicas").unwrap_or(1),
        () if let Some(held) = paused_replicas(object) => held,
        () if name.kind.is("keda.sh", "ScaledObject") => {
            number("idleReplicaCount").or(number("minReplicaCount")).unwrap_or(0)
        }
        () => return None,
    };
    let target = &spec["scaleTargetRef"];
    let group =
        target["apiVersion"].as_str().unwrap_or("apps/v1").split_once('/').map_or("", |it| it.0);
    let kind = KindName::new(group, target["kind"].as_str().unwrap_or("Deployment"));
    Some((ObjectName { kind, name: text(&target["name"]).to_owned(), ..name.clone() }, least))
}

/// Returns whether the autoscaler stopped its workload, rather than a user, if its status says so.
pub(crate) fn is_idle(object: &Value) -> Option<bool> {
    match condition(object, SCALED_TO_ZERO)["status"] == "True" {
        true => Some(true),
        false => {
            (condition(object, "ScalingActive")["reason"] == "ScalingDisabled").then_some(false)
        }
    }
}

pub(crate) fn idle_condition() -> Value {
    json!({"type": SCALED_TO_ZERO, "status": "True", "reason": SCALED_TO_ZERO})
}

/// Returns the status to store for an autoscaler that may scale to zero.
pub(crate) fn status_to_back_up(kind: &KindName, object: &Value) -> Option<Value> {
    (is_horizontal(kind) && object["spec"]["minReplicas"] == 0).then_some(())?;
    let disabled = json!({"type": "ScalingActive", "status": "False", "reason": "ScalingDisabled"});
    Some(json!({"conditions": [if is_idle(object)? { idle_condition() } else { disabled }]}))
}
