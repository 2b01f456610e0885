//! Patches PVs, and asks the API server whether the volume guard's policy is in force.

use ::kube::api::{Patch, PatchParams};
use ::kube::core::Request;
use serde_json::{Value, json};

use super::marks::{DELAYED, ERASURE, PROBE};
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::json_fields::text;

/// The message with which the policy refuses [`PROBE`].
pub(crate) const IN_FORCE: &str = "the volume guard is in force";

/// Sends a merge patch that applies only to this version of the PV, and returns the result.
pub(crate) async fn patch(
    api: &KubeApi,
    volume: &Value,
    mut patch: Value,
) -> Result<Value, ApiFailure> {
    patch["metadata"]["resourceVersion"] = volume["metadata"]["resourceVersion"].clone();
    send(api, volume, &patch, &PatchParams::default()).await
}

/// Returns whether the policy protects this PV while it is labeled `delayed`. Changes nothing.
pub(crate) async fn is_in_force(api: &KubeApi, volume: &Value) -> Result<bool, ApiFailure> {
    let probe = json!({"metadata": {"labels": {ERASURE: DELAYED}, "annotations": {PROBE: "true"}}});
    match send(api, volume, &probe, &PatchParams::default().dry_run()).await {
        Ok(_) => Ok(false),
        Err(ApiFailure::Invalid(message)) if message.contains(IN_FORCE) => Ok(true),
        Err(failure) => Err(failure),
    }
}

async fn send(
    api: &KubeApi,
    volume: &Value,
    patch: &Value,
    parameters: &PatchParams,
) -> Result<Value, ApiFailure> {
    let operation = RequestDescription { verb: "patch", resource: "persistentvolumes".to_owned() };
    let (name, patch) = (text(&volume["metadata"]["name"]), Patch::Merge(patch));
    let request = || Request::new("/api/v1/persistentvolumes").patch(name, parameters, &patch);
    api.request(&operation, request).await
}
