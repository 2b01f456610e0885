//! Restores the status of custom resources.
//!
//! Most kinds have a status subresource. If the policy backed up the status, it is written after
//! the object exists, and controllers resume from it. For other kinds, the status is an ordinary
//! field.

use std::collections::HashSet;
use std::sync::Arc;

use ::kube::api::Request;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::writer::{CONFLICTS_MAX, KubeObjectWriter};
use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, RequestDescription};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::objects::operator_rules::status_fields;
use crate::restore::plan::PlannedObject;

/// Returns whether an object has no status, or is paused by a restore and so has at most a default one.
pub(crate) fn is_missing(object: &Value) -> bool {
    object["status"].as_object().is_none_or(Map::is_empty) || super::pause::is_patched(object)
}

/// Returns the planned object, including its status if that is an ordinary field.
pub(crate) fn with_inline_status(
    kind: &ServedKind,
    object: &PlannedObject,
) -> Arc<Zeroizing<Vec<u8>>> {
    let status = object.backup.status.as_ref().filter(|_| kind.has_status_as_content());
    let Some(status) = status else { return object.bytes.clone() };
    let read = |bytes: &[u8]| backup::json::parse(bytes).unwrap_or_default();
    let mut value = read(&object.bytes);
    value["status"] = read(status);
    Arc::new(normalize::encode(&value))
}

/// Returns the kinds of the planned CRDs that have a version without a status subresource. Only
/// copies and finished runs need this before the kind is served.
pub(crate) fn kinds_with_inline_status(objects: &[PlannedObject]) -> HashSet<KindName> {
    let asks = |object: &PlannedObject| {
        object.backup.status.is_some() && (object.is_copy() || object.is_finished_run())
    };
    if !objects.iter().any(asks) {
        return HashSet::new();
    }
    let definitions = objects.iter().filter(|object| object.name.kind.is_crd());
    let read = |object: &PlannedObject| backup::json::parse(&object.bytes).ok();
    definitions
        .filter_map(read)
        .filter_map(|definition| kind_without_subresource(&definition))
        .collect()
}

/// Returns a CRD's kind if any served version lacks the status subresource.
fn kind_without_subresource(definition: &Value) -> Option<KindName> {
    let spec = &definition["spec"];
    let mut versions = spec["versions"].as_array()?.iter().filter(|v| v["served"] != false);
    let has_subresource = versions.all(|version| !version["subresources"]["status"].is_null());
    let kind = KindName::new(spec["group"].as_str()?, spec["names"]["kind"].as_str()?);
    (!has_subresource).then_some(kind)
}

/// Returns the status to write over a live object's, or `None` if nothing is missing. A controller's
/// values are newer, so once it has written a status, only the `kept` fields that it lacks are added.
fn merged_status(backed_up: &Value, live: &Value, kept: &[String]) -> Option<Value> {
    let mut status = match is_missing(live) {
        true => backed_up.clone(),
        false => {
            let missing =
                kept.iter().filter(|it| status_fields::get(&live["status"], it).is_none());
            status_fields::select(backed_up, missing)?
        }
    };
    if live["status"].is_object() {
        json_patch::merge(&mut status, &live["status"]);
    }
    Some(status)
}

impl KubeObjectWriter<'_> {
    /// Writes a status through the subresource, without replacing values that a controller has set.
    /// `metadata` is that of a newly created object. If it is `None`, the object is fetched first.
    pub(crate) async fn write_status(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        status: &[u8],
        mut metadata: Option<Value>,
    ) -> Result<(), ApiFailure> {
        let backed_up: Value = backup::json::parse(status).unwrap_or_default();
        let mut tries = 0;
        loop {
            let live = match metadata.take() {
                Some(metadata) => json!({ "metadata": metadata }),
                None => kind.read(self.api, &object.name).await?,
            };
            let mut wanted = backed_up.clone();
            if let Some(field) = &object.adapted.status_generation
                && let Some(generation) = live["metadata"]["generation"].as_u64()
            {
                status_fields::set_generation(&mut wanted, field, generation);
            }
            let Some(status) = merged_status(&wanted, &live, &object.adapted.kept_status) else {
                return Ok(());
            };
            tries += 1;
            match self.put_status(&object.name, kind, &live["metadata"], &status).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => return written.map(drop),
            }
        }
    }

    /// Replaces a status if the object still has the resource version in `metadata`. Returns the object.
    pub(crate) async fn put_status(
        &self,
        name: &ObjectName,
        kind: &ServedKind,
        metadata: &Value,
        status: &Value,
    ) -> Result<Value, ApiFailure> {
        let url = kind.url(name.namespace.as_deref());
        let operation =
            RequestDescription { verb: "update", resource: format!("{}/status", kind.resource()) };
        // Send the full metadata, because some servers would also apply its omissions.
        let body = normalize::encode(&json!({ "apiVersion": kind.api_version(),
            "kind": kind.name.kind, "metadata": metadata, "status": status }));
        let request = || {
            let (request, parameters) = (Request::new(url.clone()), self.parameters());
            request.replace_subresource("status", &name.in_url(), &parameters, body.to_vec())
        };
        self.api.write(name, &operation, request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_fields_are_added_to_a_controllers_status() {
        let backed_up = json!({"revision": 3, "phase": "old"});
        let merged = |live: Value, kept: &[String]| {
            merged_status(&backed_up, &json!({"status": live}), kept)
        };
        let kept = ["revision".to_owned()];
        assert_eq!(merged(Value::Null, &kept).as_ref(), Some(&backed_up));
        assert_eq!(merged(json!({"ready": 1}), &kept), Some(json!({"ready": 1, "revision": 3})));
        assert_eq!(merged(json!({"revision": 1}), &kept), None);
        assert_eq!(merged(json!({"ready": 1}), &[]), None);
    }

    #[test]
    fn kubernetes_definitions_without_status_subresource_are_detected() {
        let subresource = json!({"status": {}});
        let kind_of = |subresources: &Value, is_served: bool| {
            kind_without_subresource(
                &json!({"spec": {"group": "port.example", "names": {"kind": "Crane"},
                "versions": [{"name": "v1", "subresources": subresource},
                    {"name": "v2", "served": is_served, "subresources": subresources}]}}),
            )
        };
        let crane = Some(KindName::new("port.example", "Crane"));
        for (subresources, is_served, expected) in [
            (&subresource, true, &None),
            (&json!({"scale": {}}), true, &crane),
            (&Value::Null, true, &crane),
            (&Value::Null, false, &None),
        ] {
            assert_eq!(kind_of(subresources, is_served), *expected, "{subresources}");
        }
    }
}
