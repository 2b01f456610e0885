//! Normalizes objects by removing server-set fields, so that an unchanged object always has the
//! same bytes, regardless of when or from which server it is read.

use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::name::KindName;
use super::volume_snapshot;

/// Metadata fields that the server sets.
const SERVER_METADATA_FIELDS: [&str; 8] = [
    "managedFields",
    "resourceVersion",
    "uid",
    "generation",
    "creationTimestamp",
    "selfLink",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];
/// Labels that the Job controller sets on a Job and its Pods: the Job's UID and its name.
const JOB_UIDS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
const JOB_NAMES: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];

/// Annotations that the volume controller sets while binding a PVC to a volume.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// The annotation that records the reclaim policy of a volume that a restore has set to `Retain`.
pub(crate) const RECLAIM_ANNOTATION: &str = "strongroom.internal/reclaim-policy";

/// The label that says whether a PV's erasure is `delayed` or `immediate`.
pub(crate) const ERASURE: &str = "strongroom.internal/erasure";
/// The annotation `UID/TIME`: the deleted PVC, and when its volume may be erased.
pub(crate) const ERASE_AFTER: &str = "strongroom.internal/erase-after";
/// The annotation that gives a young volume the whole delay. Its value is `true`.
pub(crate) const FULL_DELAY: &str = "strongroom.internal/full-delay";
/// The labels and annotations of the volume guard. They describe one volume's life in one cluster:
/// a restored `immediate` from a teardown, or an old date, would erase data early.
pub(super) const GUARD_MARKS: [(&str, &[&str]); 2] =
    [("labels", &[ERASURE]), ("annotations", &[RECLAIM_ANNOTATION, ERASE_AFTER, FULL_DELAY])];

/// The annotation with the volume that a PVC had before a restore replaced it. Backups keep it, to
/// distinguish that from a loss.
pub(crate) const REPLACED_ANNOTATION: &str = "strongroom.internal/replaced-volume";

/// Removes server-set fields from an object. `status` is kept if `keep_status` is set.
pub(crate) fn normalize(kind: &KindName, object: &mut Value, keep_status: bool) {
    let Some(object) = object.as_object_mut() else { return };
    if !keep_status {
        object.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in SERVER_METADATA_FIELDS {
            metadata.remove(field);
        }
        // The leader updates this annotation every few seconds.
        remove_from(metadata, "annotations", &["control-plane.alpha.kubernetes.io/leader"]);
        // An owner's UID changes when it is recreated, but its kind and name still identify it.
        let owners = metadata.get_mut("ownerReferences").and_then(Value::as_array_mut);
        for owner in owners.into_iter().flatten().filter_map(Value::as_object_mut) {
            owner.remove("uid");
        }
        if kind.is("apps", "Deployment") {
            remove_from(metadata, "annotations", &["deployment.kubernetes.io/revision"]);
        }
        if kind.is("", "PersistentVolume") || kind.is("", "PersistentVolumeClaim") {
            remove_from(metadata, "annotations", &BINDING_ANNOTATIONS);
            for (map, marks) in GUARD_MARKS {
                remove_from(metadata, map, marks);
            }
        }
        if kind.is("", "Secret") {
            remove_from(metadata, "annotations", &["kubernetes.io/service-account.uid"]);
        }
    }
    if kind.is("", "Namespace") {
        remove_from(object, "spec", &["finalizers"]);
    }
    if kind.is("", "ConfigMap") && name_is(object, "kube-root-ca.crt") {
        // The CA certificate is specific to this cluster.
        remove_from(object, "data", &["ca.crt"]);
    }
    if kind.is("", "PersistentVolume") {
        // A volume whose `claimRef` has a different UID is considered released, and may be deleted
        // with its data. Without a UID, it waits for the PVC of that name.
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            remove_from(spec, "claimRef", &["uid", "resourceVersion"]);
        }
    }
    volume_snapshot::normalise(kind, object);
    if kind.is("rbac.authorization.k8s.io", "ClusterRole")
        && object.get("aggregationRule").is_some_and(Value::is_object)
    {
        // The cluster aggregates these rules from other roles.
        object.remove("rules");
    }
    if kind.is("", "Pod") {
        remove_from(object, "spec", &["nodeName"]);
    }
    if kind.is("batch", "Job") {
        normalize_job(object);
    }
}

fn name_is(object: &Map<String, Value>, name: &str) -> bool {
    object.get("metadata").is_some_and(|metadata| metadata["name"] == name)
}

/// Removes a Job's selector and labels, which the server generates from its UID unless
/// `manualSelector` is set.
fn normalize_job(object: &mut Map<String, Value>) {
    let chosen = object.get("spec").and_then(|spec| spec.get("manualSelector"));
    if chosen.and_then(Value::as_bool) == Some(true) {
        return;
    }
    let name = object.get("metadata").map(|metadata| metadata["name"].clone());
    let remove_labels = |metadata: &mut Map<String, Value>| {
        remove_from(metadata, "labels", &JOB_UIDS);
        for label in JOB_NAMES {
            // A label with a different value was set by a user.
            if metadata.get("labels").map(|labels| &labels[label]) == name.as_ref() {
                remove_from(metadata, "labels", &[label]);
            }
        }
    };
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        remove_labels(metadata);
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    spec.remove("selector");
    let template = spec.get_mut("template").and_then(|template| template.get_mut("metadata"));
    if let Some(metadata) = template.and_then(Value::as_object_mut) {
        remove_labels(metadata);
    }
}

/// Removes keys from a nested map, and removes that map if it becomes empty.
fn remove_from(outer: &mut Map<String, Value>, inner: &str, keys: &[&str]) {
    let Some(map) = outer.get_mut(inner).and_then(Value::as_object_mut) else { return };
    let mut removed = false;
    for key in keys {
        removed |= map.remove(*key).is_some();
    }
    if removed && map.is_empty() {
        outer.remove(inner);
    }
}

/// Encodes an object as compact JSON with sorted keys.
pub(crate) fn encode(object: &Value) -> Zeroizing<Vec<u8>> {
    // Allocate the exact size up front, so that reallocation leaves no copy of a secret in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(encoded_bytes(object)));
    write(object, &mut bytes);
    bytes
}

/// Writes JSON. Strings that need no escaping, which are most of a cluster's bytes, are copied
/// directly. The byte-by-byte loop in `serde_json` took 5% of a full listing.
fn write(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::String(text) => write_text(text, out),
        Value::Array(values) => {
            out.push(b'[');
            for (index, value) in values.iter().enumerate() {
                out.extend_from_slice(if index == 0 { b"" } else { b"," });
                write(value, out);
            }
            out.push(b']');
        }
        Value::Object(fields) => {
            out.push(b'{');
            for (index, (name, value)) in fields.iter().enumerate() {
                out.extend_from_slice(if index == 0 { b"" } else { b"," });
                write_text(name, out);
                out.push(b':');
                write(value, out);
            }
            out.push(b'}');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => write_with_serde(value, out),
    }
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    if is_plain(text) {
        out.push(b'"');
        out.extend_from_slice(text.as_bytes());
        out.push(b'"');
    } else {
        write_with_serde(text, out);
    }
}

fn write_with_serde(value: &(impl serde::Serialize + ?Sized), out: &mut Vec<u8>) {
    // Writing a scalar to memory cannot fail.
    let _ = serde_json::to_writer(out, value);
}

/// Returns whether a string needs no JSON escaping.
fn is_plain(text: &str) -> bool {
    let is_escaped = |byte: &u8| *byte < 32 || *byte == b'"' || *byte == b'\\';
    // Avoid an early exit within a chunk, so that the compiler can vectorize the loop.
    let is_plain = |piece: &[u8]| !piece.iter().fold(false, |any, byte| any | is_escaped(byte));
    text.as_bytes().chunks(256).all(is_plain)
}

/// Computes the length of a value's JSON encoding without writing it.
fn encoded_bytes(value: &Value) -> usize {
    // Two brackets, and commas between the elements.
    let around = |count: usize| 2 + count.saturating_sub(1);
    match value {
        Value::Null | Value::Bool(true) => 4,
        Value::Bool(false) => 5,
        Value::Number(number) => number.to_string().len(),
        Value::String(text) => text_bytes(text),
        Value::Array(values) => {
            around(values.len()) + values.iter().map(encoded_bytes).sum::<usize>()
        }
        Value::Object(fields) => {
            let field =
                |(name, value): (&String, &Value)| text_bytes(name) + 1 + encoded_bytes(value);
            around(fields.len()) + fields.iter().map(field).sum::<usize>()
        }
    }
}

/// Computes the encoded length of a string, including its quotes. RFC 8259 has short escapes for
/// some control characters, and `\u00XX` (five extra bytes) for the rest.
fn text_bytes(text: &str) -> usize {
    if is_plain(text) {
        return 2 + text.len();
    }
    let escaped = |byte: u8| byte < 32 || byte == b'"' || byte == b'\\';
    let long = |byte: u8| byte < 32 && !(8..=13).contains(&byte) || byte == 11;
    // Sum in a `u8` so that the compiler can vectorize this hot loop.
    let count = |bytes: &[u8], is: fn(u8) -> bool| {
        usize::from(bytes.iter().map(|byte| u8::from(is(*byte))).sum::<u8>())
    };
    let more = |bytes| count(bytes, escaped) + 4 * count(bytes, long);
    2 + text.len() + text.as_bytes().chunks(u8::MAX.into()).map(more).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn normal(group: &str, kind: &str, mut object: Value, keep_status: bool) -> Value {
        normalize(&KindName::new(group, kind), &mut object, keep_status);
        object
    }

    #[test]
    fn kubernetes_normal_form_omits_server_set_fields() {
        let read = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {
                "name": "web", "namespace": "shop", "uid": "u", "resourceVersion": "7",
                "generation": 3, "creationTimestamp": "2026-11-21T00:00:00Z", "selfLink": "/x",
                "deletionTimestamp": "2026-11-21T00:00:00Z", "deletionGracePeriodSeconds": 30,
                "managedFields": [{}], "labels": {"app": "web"},
                "annotations": {"deployment.kubernetes.io/revision": "4"},
                "finalizers": ["kept.example/x"],
                "ownerReferences": [{"kind": "App", "name": "a", "apiVersion": "e/v1", "uid": "x"}],
            },
            "spec": {"replicas": 3}, "status": {"replicas": 3},
        });
        let expected = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {
                "name": "web", "namespace": "shop", "labels": {"app": "web"},
                "finalizers": ["kept.example/x"],
                "ownerReferences": [{"kind": "App", "name": "a", "apiVersion": "e/v1"}],
            },
            "spec": {"replicas": 3},
        });
        assert_eq!(normal("apps", "Deployment", read.clone(), false), expected);
        assert_eq!(normal("apps", "Deployment", read, true)["status"], json!({"replicas": 3}));
    }

    #[test]
    fn kubernetes_normal_form_of_single_kinds() {
        for (group, kind, read, expected) in [
            (
                "",
                "Namespace",
                json!({"spec": {"finalizers": ["kubernetes"]}, "status": {}}),
                json!({}),
            ),
            ("", "Pod", json!({"spec": {"nodeName": "n", "x": 1}}), json!({"spec": {"x": 1}})),
            (
                "",
                "PersistentVolume",
                json!({"metadata": {"annotations": {"pv.kubernetes.io/bound-by-controller": "yes"}},
                    "spec": {"claimRef": {"name": "data", "namespace": "shop", "uid": "u",
                    "resourceVersion": "7"}}}),
                json!({"metadata": {}, "spec": {"claimRef": {"name": "data", "namespace": "shop"}}}),
            ),
            (
                "",
                "PersistentVolumeClaim",
                json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes",
                    "volume.kubernetes.io/selected-node": "n", "mine": "1"}}, "spec": {"volumeName": "disk"}}),
                json!({"metadata": {"annotations": {"mine": "1"}}, "spec": {"volumeName": "disk"}}),
            ),
            (
                "",
                "ConfigMap",
                json!({"metadata": {"annotations": {"control-plane.alpha.kubernetes.io/leader": "{}"}}}),
                json!({"metadata": {}}),
            ),
            (
                "rbac.authorization.k8s.io",
                "ClusterRole",
                json!({"aggregationRule": {"clusterRoleSelectors": []}, "rules": [{"verbs": ["get"]}]}),
                json!({"aggregationRule": {"clusterRoleSelectors": []}}),
            ),
            (
                "rbac.authorization.k8s.io",
                "ClusterRole",
                json!({"aggregationRule": null, "rules": [{"verbs": ["get"]}]}),
                json!({"aggregationRule": null, "rules": [{"verbs": ["get"]}]}),
            ),
            (
                "",
                "ConfigMap",
                json!({"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": "x"}}),
                json!({"metadata": {"name": "kube-root-ca.crt"}}),
            ),
            (
                "",
                "Secret",
                json!({"metadata": {"annotations": {"kubernetes.io/service-account.uid": "u",
                    "kubernetes.io/service-account.name": "n"}}}),
                json!({"metadata": {"annotations": {"kubernetes.io/service-account.name": "n"}}}),
            ),
            (
                "batch",
                "Job",
                json!({"metadata": {"name": "j", "labels": {"controller-uid": "u", "job-name": "nightly"}},
                    "spec": {"selector": {"matchLabels": {"controller-uid": "u"}},
                    "template": {"metadata": {"labels": {"job-name": "j"}}}}}),
                json!({"metadata": {"name": "j", "labels": {"job-name": "nightly"}},
                    "spec": {"template": {"metadata": {}}}}),
            ),
            (
                "batch",
                "Job",
                json!({"spec": {"manualSelector": true, "selector": {"a": 1}}}),
                json!({"spec": {"manualSelector": true, "selector": {"a": 1}}}),
            ),
        ] {
            assert_eq!(normal(group, kind, read, false), expected, "{kind}");
        }
    }

    #[test]
    fn kubernetes_guard_marks_change_no_backup_and_survive_restores() {
        use crate::objects::managed_fields::to_back_up;
        use crate::restore::rules::assigned_fields::replacement;
        let flux = json!({"manager": "flux", "operation": "Apply", "fieldsV1": {"f:spec": {}}});
        let agent = json!({"manager": "unknown", "operation": "Update", "fieldsV1": {"f:metadata": {
            "f:labels": {".": {}, "f:strongroom.internal/erasure": {}},
            "f:annotations": {"f:strongroom.internal/full-delay": {}}}}});
        let plain = json!({"metadata": {"name": "disk", "managedFields": [flux]}});
        let marked = json!({"metadata": {"name": "disk", "managedFields": [flux, agent],
            "labels": {ERASURE: "immediate"},
            "annotations": {ERASE_AFTER: "u/x", FULL_DELAY: "true", RECLAIM_ANNOTATION: "Delete/u"}}});
        assert_eq!(to_back_up(&marked, false), to_back_up(&plain, false));
        let stored = normal("", "PersistentVolume", marked.clone(), false);
        assert_eq!(stored, normal("", "PersistentVolume", plain, false));
        let restored = replacement(&KindName::new("", "PersistentVolume"), &marked, &stored);
        for map in ["labels", "annotations"] {
            assert_eq!(restored["metadata"][map], marked["metadata"][map]);
        }
    }

    #[test]
    fn kubernetes_bytes_are_independent_of_field_order() {
        let one: Value = serde_json::from_str(r#"{"b": 1, "a": {"d": "x", "c": null}}"#).unwrap();
        let two: Value = serde_json::from_str(r#"{"a": {"c": null, "d": "x"}, "b": 1}"#).unwrap();
        assert_eq!(&encode(&one)[..], br#"{"a":{"c":null,"d":"x"},"b":1}"#);
        assert_eq!(encode(&one), encode(&two));
    }

    #[test]
    fn kubernetes_numbers_round_trip_exactly() {
        let text = r#"{"share":31.245270191439438}"#;
        let object: Value = serde_json::from_str(text).unwrap();
        assert_eq!(*encode(&object), text.as_bytes());
    }

    #[test]
    fn kubernetes_bytes_match_precomputed_length() {
        let ascii: String = (0..=127_u8).map(char::from).collect();
        let object =
            json!({"a": [1, -2.5e30, true, false, null, "é\u{2028}", [], {}], "b\n": ascii});
        let bytes = encode(&object);
        assert_eq!(encoded_bytes(&object), bytes.len());
        assert_eq!(*bytes, serde_json::to_vec(&object).unwrap());
    }
}
