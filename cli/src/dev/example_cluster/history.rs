//! Applies the changes in `history.yaml` to a cluster's objects, and maintains the metadata that an
//! API server would: UIDs, resource versions and field ownership. Does no I/O.

use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use client::{Error, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use proto_types::Code;
use proto_types::env::Random;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// One entry of `history.yaml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterChange {
    manager: String,
    /// New objects, and patches for existing ones.
    #[serde(default)]
    apply: Vec<Value>,
    /// The name and namespace of the Helm release that installs the objects.
    helm_release: Option<String>,
    delete_namespace: Option<String>,
    /// Whether this change completes a version of the cluster.
    #[serde(default)]
    back_up: bool,
}

/// The stored state of an example cluster.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ClusterObjects {
    /// Number of versions reached. It is also the current resource version.
    pub(super) versions: usize,
    pub(super) objects: Vec<Value>,
}

impl ClusterObjects {
    /// Makes the changes of the next version at the time `now`, which is in RFC 3339 format.
    pub(super) fn advance(&mut self, now: &str, random: &dyn Random) -> Result<()> {
        let history: Vec<ClusterChange> =
            serde_saphyr::from_str(include_str!("history.yaml")).map_err(internal)?;
        let changes = history.split_inclusive(|change| change.back_up).nth(self.versions);
        self.versions += 1;
        for change in changes.ok_or_else(|| internal("its history has ended"))? {
            let mut patches = change.apply.clone();
            if let Some(release) = &change.helm_release {
                add_helm_release(release, &mut patches, now)?;
            }
            for patch in patches {
                self.apply(patch, &change.manager, now, random);
            }
            if let Some(name) = &change.delete_namespace {
                self.objects.retain(|object| {
                    let field = if object["kind"] == "Namespace" { "name" } else { "namespace" };
                    object["metadata"][field] != name.as_str()
                });
            }
        }
        Ok(())
    }

    /// Creates or patches an object, and makes `manager` the owner of the fields in `patch`.
    fn apply(&mut self, mut patch: Value, manager: &str, now: &str, random: &dyn Random) {
        let plain = patch.as_object_mut().and_then(|fields| fields.remove("stringData"));
        for (key, value) in plain.iter().filter_map(Value::as_object).flatten() {
            patch["data"][key] = json!(BASE64_STANDARD.encode(value.as_str().unwrap_or_default()));
        }
        let identity = ["/kind", "/metadata/namespace", "/metadata/name"];
        let existing = self.objects.iter().position(|object| {
            identity.iter().all(|field| object.pointer(field) == patch.pointer(field))
        });
        let at = existing.unwrap_or_else(|| {
            let metadata =
                json!({"uid": new_uid(random), "creationTimestamp": now, "managedFields": []});
            self.objects.push(json!({"metadata": metadata}));
            self.objects.len() - 1
        });
        let object = &mut self.objects[at];
        merge(object, &patch);
        object["metadata"]["resourceVersion"] = json!(self.versions.to_string());

        let mut fields = field_set(&patch);
        let unowned = json!({"apiVersion": 0, "kind": 0, "metadata": {"name": 0, "namespace": 0}});
        subtract(&mut fields, &field_set(&unowned));
        let Some(entries) = object["metadata"]["managedFields"].as_array_mut() else { return };
        for entry in entries.iter_mut() {
            subtract(&mut entry["fieldsV1"], &fields);
        }
        let entry = json!({
            "manager": manager,
            "operation": "Update",
            "apiVersion": patch["apiVersion"],
            "time": now,
            "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        });
        match entries.iter_mut().find(|entry| entry["manager"] == manager) {
            Some(own) => merge(own, &entry),
            None => entries.push(entry),
        }
    }
}

/// Merges maps by key, and lists of named elements by name. Replaces all other values.
fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Object(fields), Value::Object(changes)) => {
            for (key, change) in changes {
                merge(fields.entry(key.clone()).or_insert(Value::Null), change);
            }
        }
        (Value::Array(elements), Value::Array(changes)) if are_named(changes) => {
            for change in changes {
                match elements.iter_mut().find(|element| element["name"] == change["name"]) {
                    Some(element) => merge(element, change),
                    None => elements.push(change.clone()),
                }
            }
        }
        (target, patch) => *target = patch.clone(),
    }
}

fn are_named(elements: &[Value]) -> bool {
    elements.iter().all(|element| element["name"].is_string())
}

/// Returns the fields of a value in the `FieldsV1` format.
fn field_set(value: &Value) -> Value {
    Value::Object(match value {
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| (format!("f:{key}"), field_set(value))).collect()
        }
        Value::Array(elements) if are_named(elements) => {
            let key = |element: &Value| format!("k:{}", json!({"name": element["name"]}));
            elements.iter().map(|element| (key(element), field_set(element))).collect()
        }
        _ => Map::new(),
    })
}

/// Removes the fields of `taken` from a field set, and the parents that this leaves empty.
fn subtract(set: &mut Value, taken: &Value) {
    let Some(set) = set.as_object_mut() else { return };
    set.retain(|key, children| {
        let Some(taken) = taken.get(key) else { return true };
        subtract(children, taken);
        children.as_object().is_some_and(|rest| !rest.is_empty())
    });
}

/// Marks the objects as Helm does, and adds the Secret that records their release.
fn add_helm_release(name: &str, objects: &mut Vec<Value>, now: &str) -> Result<()> {
    let mut manifest = String::new();
    for object in objects.iter_mut() {
        manifest.push_str("---\n");
        manifest.push_str(&serde_saphyr::to_string(&*object).map_err(internal)?);
        let metadata = json!({
            "labels": {"app.kubernetes.io/managed-by": "Helm"},
            "annotations": {"meta.helm.sh/release-name": name, "meta.helm.sh/release-namespace": name},
        });
        merge(&mut object["metadata"], &metadata);
    }
    let chart =
        json!({"apiVersion": "v2", "name": name, "version": "0.4.1", "appVersion": "1.8.0"});
    let release = json!({
        "name": name,
        "namespace": name,
        "version": 1,
        "info": {
            "first_deployed": now,
            "last_deployed": now,
            "description": "Install complete",
            "status": "deployed",
        },
        "chart": {"metadata": chart},
        "manifest": manifest,
    });
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(release.to_string().as_bytes()).map_err(internal)?;
    let record = BASE64_STANDARD.encode(encoder.finish().map_err(internal)?);
    objects.push(json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "helm.sh/release.v1",
        "metadata": {
            "name": format!("sh.helm.release.v1.{name}.v1"),
            "namespace": name,
            "labels": {"name": name, "owner": "helm", "status": "deployed", "version": "1"},
        },
        "stringData": {"release": record},
    }));
    Ok(())
}

fn new_uid(random: &dyn Random) -> String {
    let mut bytes = [0; 16];
    random.fill(&mut bytes);
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn internal(cause: impl std::fmt::Display) -> Error {
    Error::new(Code::Internal, format!("cannot change the example cluster: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_history_moves_ownership_and_deletes_payments() {
        let (mut cluster, env) = (ClusterObjects::default(), proto::env::Env::system());
        let mut have_payments = Vec::new();
        while cluster.advance("2026-11-21T14:00:00Z", &*env.random).is_ok() {
            have_payments.push(json!(cluster.objects).to_string().contains("payments"));
        }
        assert_eq!(have_payments, [true, true, true, true, true, false]);
        let is_api = |it: &&Value| it["kind"] == "Deployment" && it["metadata"]["name"] == "api";
        let api = cluster.objects.iter().find(is_api).unwrap();
        let container = &api["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(container["image"], "images.harbour.example/berths/api:3.3.1");
        assert!(container["envFrom"].is_array());
        let owners = &api["metadata"]["managedFields"];
        assert!(owners[0]["fieldsV1"]["f:spec"]["f:replicas"].is_null());
        assert_eq!(owners[1]["manager"], "kubectl-patch");
        assert_eq!(owners[1]["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
    }
}
