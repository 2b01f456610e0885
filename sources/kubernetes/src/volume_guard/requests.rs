//! Reads and patches PVs, and asks the API server whether the volume guard's policy is in force.

use ::kube::api::{Patch, PatchParams};
use ::kube::core::Request;
use serde_json::{Value, json};

use super::marks::{DELAYED, ERASURE, PROBE};
use crate::api::kinds::ServedKind;
use crate::api::list::{ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::json_fields::text;
use crate::objects::name::KindName;

pub(crate) const VOLUME: &str = "PersistentVolume";
pub(crate) const CLAIM: &str = "PersistentVolumeClaim";
/// The message with which the policy refuses [`PROBE`].
const IN_FORCE: &str = "the volume guard is in force";

/// Describes [`VOLUME`], [`CLAIM`] or `Namespace`, which every server has.
pub(super) fn served(kind: &str) -> ServedKind {
    ServedKind {
        name: KindName::new("", kind),
        version: "v1".to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        namespaced: kind == CLAIM,
        has_status: true,
        is_mixed: false,
        verbs: Vec::new(),
    }
}

pub(crate) async fn list(api: &KubeApi, kind: &str) -> Result<Vec<Value>, ApiFailure> {
    Lister::new(api, &served(kind), ListSelector::default()).collect().await
}

/// Reads a PV, and then the PVC with the UID in its `claimRef`, if that exists.
pub(crate) async fn read(api: &KubeApi, name: &str) -> Result<(Value, Option<Value>), ApiFailure> {
    let (volumes, claims) = (served(VOLUME), served(CLAIM));
    let volume = volumes.read(api, &volumes.object(None, name)).await?;
    let reference = &volume["spec"]["claimRef"];
    let claim = claims.object(reference["namespace"].as_str(), text(&reference["name"]));
    // Unlike a 404, an empty list proves that the PVC is gone.
    let listed = Lister::new(api, &claims, ListSelector::named(&claim)).collect().await?;
    let claim = listed.into_iter().find(|it| it["metadata"]["uid"] == reference["uid"]);
    Ok((volume, claim))
}

/// Sends a merge patch that applies only to this version of the PV, and returns the result.
pub(crate) async fn patch(
    api: &KubeApi,
    volume: &Value,
    mut patch: Value,
    dry_run: bool,
) -> Result<Value, ApiFailure> {
    patch["metadata"]["resourceVersion"] = volume["metadata"]["resourceVersion"].clone();
    send(api, text(&volume["metadata"]["name"]), patch, dry_run).await
}

/// Returns whether the policy protects this PV while it is labeled `delayed`. Changes nothing.
pub(crate) async fn is_in_force(api: &KubeApi, name: &str) -> Result<bool, ApiFailure> {
    let probe = json!({"metadata": {"labels": {ERASURE: DELAYED}, "annotations": {PROBE: "true"}}});
    match send(api, name, probe, true).await {
        Err(ApiFailure::Invalid(message)) if message.contains(IN_FORCE) => Ok(true),
        result => result.map(|_| false),
    }
}

/// Returns whether the caller may patch PVs. The server checks that before it looks for one.
pub(crate) async fn may_patch(api: &KubeApi) -> bool {
    let result = send(api, "strongroom-asks", json!({}), true).await;
    !matches!(result, Err(ApiFailure::Forbidden { .. }))
}

async fn send(api: &KubeApi, name: &str, patch: Value, dry_run: bool) -> Result<Value, ApiFailure> {
    let (kind, patch) = (served(VOLUME), Patch::Merge(patch));
    let parameters = PatchParams { dry_run, ..PatchParams::default() };
    let request = || Request::new(kind.url(None)).patch(name, &parameters, &patch);
    api.request(&kind.describe_request("patch", None), request).await
}
