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

use super::plan::PlannedObject;
use super::send::{CONFLICTS_MAX, Sender};
use crate::kubernetes::api::{ApiFailure, Asked};
use crate::kubernetes::definitions::Definitions;
use crate::kubernetes::kinds::Kind;
use crate::kubernetes::name::{KindName, ObjectName};
use crate::kubernetes::normal;

/// Returns whether an object has no status.
pub(super) fn is_missing(object: &Value) -> bool {
    object["status"].as_object().is_none_or(Map::is_empty)
}

/// Returns the planned object, including its status if that is an ordinary field.
pub(super) fn whole(kind: &Kind, object: &PlannedObject) -> Arc<Zeroizing<Vec<u8>>> {
    let status = object.status.as_ref().filter(|_| kind.has_status_as_content());
    let Some(status) = status else { return object.bytes.clone() };
    let read = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
    let mut value = read(&object.bytes);
    value["status"] = read(status);
    Arc::new(normal::encode(&value))
}

/// Returns the kinds of the planned CRDs that have a version without a status subresource. Only
/// copies and finished runs need this before the kind is served.
pub(super) fn as_content(objects: &[PlannedObject]) -> HashSet<KindName> {
    let asks = |object: &PlannedObject| {
        object.status.is_some() && (object.is_copy() || object.ran_to_its_end())
    };
    if !objects.iter().any(asks) {
        return HashSet::new();
    }
    let definitions = objects.iter().filter(|object| Definitions::are(&object.name.kind));
    let read = |object: &PlannedObject| serde_json::from_slice(&object.bytes).ok();
    definitions.filter_map(read).filter_map(|definition| without_door(&definition)).collect()
}

/// Returns a CRD's kind if any served version lacks the status subresource.
fn without_door(definition: &Value) -> Option<KindName> {
    let spec = &definition["spec"];
    let mut versions = spec["versions"].as_array()?.iter().filter(|v| v["served"] != false);
    let has_door = versions.all(|version| !version["subresources"]["status"].is_null());
    let kind = KindName::new(spec["group"].as_str()?, spec["names"]["kind"].as_str()?);
    (!has_door).then_some(kind)
}

impl Sender<'_> {
    /// Writes a status through the subresource, unless a controller has already set a newer one.
    /// `metadata` is that of a newly created object. If it is `None`, the object is fetched first.
    pub(super) async fn write_status(
        &self,
        name: &ObjectName,
        kind: &Kind,
        status: &[u8],
        mut metadata: Option<Value>,
    ) -> Result<(), ApiFailure> {
        let namespace = name.namespace.as_deref();
        let url = kind.url(namespace);
        let asked = Asked { verb: "update", resource: format!("{}/status", kind.resource()) };
        let status: Value = serde_json::from_slice(status).unwrap_or_default();
        let mut tries = 0;
        loop {
            // Send the full metadata, because some servers would also apply its omissions.
            let metadata = match metadata.take() {
                Some(metadata) => metadata,
                None => {
                    let mut there = kind.read(self.api, name).await?;
                    if !is_missing(&there) {
                        return Ok(());
                    }
                    there["metadata"].take()
                }
            };
            let body = normal::encode(&json!({ "apiVersion": kind.api_version(),
                "kind": kind.name.kind, "metadata": metadata, "status": status }));
            let request = || {
                let (request, parameters) = (Request::new(url.clone()), self.parameters());
                request.replace_subresource("status", &name.in_url(), &parameters, body.to_vec())
            };
            tries += 1;
            match self.api.ask::<Value>(&asked, request).await {
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {}
                written => return written.map(drop),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_definitions_say_whose_status_is_a_field() {
        let door = json!({"status": {}});
        let of = |subresources: &Value, is_served: bool| {
            without_door(&json!({"spec": {"group": "port.example", "names": {"kind": "Crane"},
                "versions": [{"name": "v1", "subresources": door},
                    {"name": "v2", "served": is_served, "subresources": subresources}]}}))
        };
        let crane = Some(KindName::new("port.example", "Crane"));
        for (subresources, is_served, expected) in [
            (&door, true, &None),
            (&json!({"scale": {}}), true, &crane),
            (&Value::Null, true, &crane),
            (&Value::Null, false, &None),
        ] {
            assert_eq!(of(subresources, is_served), *expected, "{subresources}");
        }
    }
}
