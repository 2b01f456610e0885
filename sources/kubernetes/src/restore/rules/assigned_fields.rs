//! Handles fields that a cluster assigns to an object, such as a Service's cluster IP, a PVC's
//! volume and controller annotations. If a backup lacks such a field, or its value cannot be
//! reassigned, the live value is kept.

use serde_json::{Map, Value};

use crate::objects::name::KindName;
use crate::objects::{json_fields, normalize, volume_snapshot};

/// Returns whether two normalized objects are equal, ignoring cluster-assigned fields.
pub(crate) fn is_same(kind: &KindName, live: &[u8], wanted: &[u8]) -> bool {
    if live == wanted {
        return true;
    }
    let [Ok(mut live), Ok(mut wanted)] = [live, wanted].map(backup::json::parse) else {
        return false;
    };
    fill(kind, &live, &mut wanted);
    remove_absent_owners(&live, &mut wanted);
    // Older servers write `null` for some fields that newer ones omit. For custom kinds, `null` and
    // absent may differ.
    if !kind.is_extension() {
        drop_nulls(&mut live);
        drop_nulls(&mut wanted);
    }
    live == wanted
}

/// Removes the owner references that the live object lacks. The owner may no longer exist, and if
/// it does, a restore adds the reference again.
fn remove_absent_owners(live: &Value, wanted: &mut Value) {
    let named = live["metadata"]["ownerReferences"].as_array();
    let Some(metadata) = wanted.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let Some(Value::Array(owners)) = metadata.get_mut("ownerReferences") else { return };
    owners.retain(|owner| named.is_some_and(|named| named.contains(owner)));
    if owners.is_empty() {
        metadata.remove("ownerReferences");
    }
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(values) => values.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

fn has_assigned_fields(kind: &KindName) -> bool {
    kind.is("", "Service")
        || kind.is("", "PersistentVolumeClaim")
        || kind.is("", "Pod")
        || kind.is("networking.k8s.io", "ServiceCIDR")
}

/// Returns whether the object is an aggregated ClusterRole, whose rules the cluster computes.
fn is_aggregated_role(kind: &KindName, role: &Value) -> bool {
    kind.is("rbac.authorization.k8s.io", "ClusterRole") && role["aggregationRule"].is_object()
}

/// Returns the fields that the API servers manage in the Service and ServiceCIDR named
/// `kubernetes`.
fn api_server_fields(kind: &KindName, live: &Value) -> &'static [&'static str] {
    let metadata = &live["metadata"];
    match kind.kind.as_str() {
        _ if metadata["name"] != "kubernetes" => &[],
        "ServiceCIDR" => &["cidrs"],
        "Service" if metadata["namespace"] == "default" => {
            &["ports", "type", "ipFamilies", "ipFamilyPolicy"]
        }
        _ => &[],
    }
}

/// Copies the cluster-assigned fields of the live object into `wanted`.
pub(crate) fn fill(kind: &KindName, live: &Value, wanted: &mut Value) {
    if let (Some(status), Some(wanted)) = (live.get("status"), wanted.as_object_mut()) {
        wanted.entry("status").or_insert_with(|| status.clone());
    }
    keep_finalizers(live, wanted);
    if kind.is("apps", "DaemonSet") {
        // The API server counts the template's changes here, and ignores any value that it is sent.
        let counter = "/metadata/annotations/deprecated.daemonset.template.generation";
        json_fields::copy(live, wanted, counter);
    }
    if is_aggregated_role(kind, live) && is_aggregated_role(kind, wanted) {
        let (Some(live), Some(wanted)) = (live.as_object(), wanted.as_object_mut()) else {
            return;
        };
        wanted.remove("rules");
        return fill_in("rules", live, wanted);
    }
    if !has_assigned_fields(kind) {
        return;
    }
    if let Some(volume) = replaced_volume(live).filter(|_| wanted["metadata"].is_object()) {
        wanted["metadata"]["annotations"][normalize::REPLACED_ANNOTATION] = volume.into();
    }
    let of_servers = api_server_fields(kind, live);
    let (Some(live), Some(wanted)) = (live["spec"].as_object(), wanted.get_mut("spec")) else {
        return;
    };
    let Some(wanted) = wanted.as_object_mut() else { return };
    for field in of_servers {
        wanted.remove(*field);
        fill_in(field, live, wanted);
    }
    if kind.is("", "PersistentVolumeClaim") {
        return fill_in("volumeName", live, wanted);
    }
    if kind.is("", "Pod") {
        let class = live.get("priorityClassName");
        if class.is_some() && class == wanted.get("priorityClassName") {
            for field in PRIORITY_CLASS_FIELDS {
                wanted.remove(field);
                fill_in(field, live, wanted);
            }
        }
        return;
    }
    let is_headless = |spec: &Map<String, Value>| spec.get("clusterIP") == Some(&"None".into());
    if !is_headless(live) && !is_headless(wanted) && live.contains_key("clusterIP") {
        for field in ADDRESSES {
            wanted.remove(field);
            fill_in(field, live, wanted);
        }
    }
    fill_in("healthCheckNodePort", live, wanted);
    let ports = |spec: Option<&Value>| spec.and_then(Value::as_array).cloned().unwrap_or_default();
    let live = ports(live.get("ports"));
    let wanted = wanted.get_mut("ports").and_then(Value::as_array_mut);
    for (port, live) in wanted.into_iter().flatten().zip(&live) {
        if let (Some(port), Some(live)) = (port.as_object_mut(), live.as_object()) {
            fill_in("nodePort", live, port);
        }
    }
}

/// Returns the volume that a restore took from this PVC, to return it to an earlier one.
pub(crate) fn replaced_volume(claim: &Value) -> Option<&str> {
    claim["metadata"]["annotations"][normalize::REPLACED_ANNOTATION].as_str()
}

/// Keeps the live object's finalizers. A controller that added one since the backup has cleanup to
/// do, and one that removed its finalizer may never handle it again.
fn keep_finalizers(live: &Value, wanted: &mut Value) {
    let Some(metadata) = wanted.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    metadata.remove("finalizers");
    if let Some(finalizers) = live["metadata"].get("finalizers") {
        metadata.insert("finalizers".to_owned(), finalizers.clone());
    }
}

const ADDRESSES: [&str; 2] = ["clusterIP", "clusterIPs"];

fn fill_in(field: &str, live: &Map<String, Value>, wanted: &mut Map<String, Value>) {
    if let (Some(value), false) = (live.get(field), wanted.contains_key(field)) {
        wanted.insert(field.to_owned(), value.clone());
    }
}

/// Removes from a copy the values that were assigned to the original object.
pub(crate) fn clear_assigned(kind: &KindName, copy: &mut Value) {
    clear_cluster_ips(kind, copy);
    let Some(spec) = copy.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if kind.is("", "PersistentVolumeClaim") {
        spec.remove("volumeName");
    } else if kind.is("", "Service") {
        spec.remove("healthCheckNodePort");
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
        for port in ports.into_iter().flatten().filter_map(Value::as_object_mut) {
            port.remove("nodePort");
        }
    }
}

/// Sets the reclaim or deletion policy to `Retain`, so that a cluster does not delete the data of a
/// volume or snapshot that it does not own. Returns whether the policy changed.
pub(crate) fn retain_data(kind: &KindName, volume: &mut Value) -> bool {
    let field = match kind.kind.as_str() {
        "PersistentVolume" if kind.group.is_empty() => "/spec/persistentVolumeReclaimPolicy",
        _ if volume_snapshot::is_content(kind) => "/spec/deletionPolicy",
        _ => return false,
    };
    match volume.pointer_mut(field).filter(|policy| **policy != "Retain") {
        Some(policy) => {
            *policy = "Retain".into();
            true
        }
        None => false,
    }
}

/// Removes a Service's cluster IPs, unless it is headless. Returns whether any were removed.
pub(crate) fn clear_cluster_ips(kind: &KindName, object: &mut Value) -> bool {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return false };
    if !kind.is("", "Service") || spec.get("clusterIP") == Some(&"None".into()) {
        return false;
    }
    let removed = ADDRESSES.map(|field| spec.remove(field).is_some());
    removed.contains(&true)
}

/// Pod fields that the server computes from the PriorityClass at creation.
const PRIORITY_CLASS_FIELDS: [&str; 2] = ["priority", "preemptionPolicy"];

/// Removes the fields computed from a Pod's PriorityClass, if it names one. Returns whether any
/// were removed.
pub(crate) fn clear_priority(kind: &KindName, object: &mut Value) -> bool {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return false };
    if !kind.is("", "Pod") || !spec.contains_key("priorityClassName") {
        return false;
    }
    let removed = PRIORITY_CLASS_FIELDS.map(|field| spec.remove(field).is_some());
    removed.contains(&true)
}

/// Returns whether a PersistentVolume is still reserved for a deleted PVC. No PVC, even one with
/// the same name, can bind it until the UID is removed from `claimRef`.
pub(crate) fn is_released(kind: &KindName, live: &Value) -> bool {
    // `Failed` means that the driver could not reclaim the volume.
    let is_for_nobody =
        ["Released", "Failed"].iter().any(|phase| live["status"]["phase"] == *phase);
    kind.is("", "PersistentVolume") && is_for_nobody
}

/// Builds the body for replacing an object, keeping everything that the server and controllers
/// added to the live one. A replace removes omitted fields, such as the UID that binds a volume to
/// its PVC.
pub(crate) fn replacement(kind: &KindName, live: &Value, wanted: &Value) -> Value {
    let mut whole = wanted.clone();
    let mut normal = live.clone();
    // If the backup has a status, it is an ordinary field and is replaced entirely.
    normalize::normalize(kind, &mut normal, wanted.get("status").is_some());
    let claim = &live["spec"]["claimRef"];
    if kind.is("", "PersistentVolume")
        && claim["uid"].is_string()
        && (is_released(kind, live) || !is_same_claim(claim, wanted))
    {
        // Do not keep the UID: one PVC's UID with another's name would make the volume `Released`.
        normal["spec"]["claimRef"] = claim.clone();
    }
    add_missing(live, &normal, &mut whole);
    fill(kind, live, &mut whole);
    // The server maintains `managedFields` itself.
    if let Some(metadata) = whole.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    whole
}

/// Adds the fields of the live object that normalization removes.
fn add_missing(live: &Value, normal: &Value, whole: &mut Value) {
    let (Some(live), Some(whole)) = (live.as_object(), whole.as_object_mut()) else { return };
    for (field, value) in live {
        match (normal.get(field), whole.get_mut(field)) {
            (Some(normal), Some(whole)) => add_missing(value, normal, whole),
            // The backup lacks this map, but the server-added entries in it must be kept.
            (Some(normal), None) if value.is_object() => {
                let mut noted = Value::Object(Map::new());
                add_missing(value, normal, &mut noted);
                if noted.as_object().is_some_and(|noted| !noted.is_empty()) {
                    whole.insert(field.clone(), noted);
                }
            }
            (Some(_), None) => {}
            (None, Some(whole)) => add_missing(value, &Value::Null, whole),
            (None, None) => drop(whole.insert(field.clone(), value.clone())),
        }
    }
}

/// Returns the PVC that would lose its volume, if the live volume is bound to a different PVC than
/// in the backup.
pub(crate) fn displaced_claim(kind: &KindName, live: &Value, wanted: &Value) -> Option<String> {
    let claim = &live["spec"]["claimRef"];
    if !kind.is("", "PersistentVolume") || claim.is_null() || is_same_claim(claim, wanted) {
        return None;
    }
    let text = |field: &str| claim[field].as_str().unwrap_or_default().to_owned();
    Some(format!("{}/{}", text("namespace"), text("name")))
}

fn is_same_claim(claim: &Value, volume: &Value) -> bool {
    let other = &volume["spec"]["claimRef"];
    ["namespace", "name"].iter().all(|field| claim[*field] == other[*field])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn core(kind: &str) -> KindName {
        KindName::new("", kind)
    }

    #[test]
    fn kubernetes_what_the_cluster_assigns_is_ignored_in_comparison() {
        let service = |spec: Value| json!({"spec": spec});
        let ports = |node: Value| json!([{"port": 80, "nodePort": node}]);
        for (kind, live, wanted, expected) in [
            ("Service", json!({"clusterIP": "10.0.0.1"}), json!({"clusterIP": "10.9.0.1"}), true),
            ("Service", json!({"clusterIP": "10.0.0.1"}), json!({}), true),
            ("Service", json!({"clusterIP": "None"}), json!({"clusterIP": "10.9.0.1"}), false),
            ("Service", json!({"clusterIP": "10.0.0.1"}), json!({"clusterIP": "None"}), false),
            (
                "Service",
                json!({"ports": ports(json!(30000))}),
                json!({"ports": [{"port": 80}]}),
                true,
            ),
            // A node port that a user chose is compared.
            (
                "Service",
                json!({"ports": ports(json!(30000))}),
                json!({"ports": ports(json!(30001))}),
                false,
            ),
            ("PersistentVolumeClaim", json!({"volumeName": "a"}), json!({}), true),
            // The PriorityClass was recreated.
            (
                "Pod",
                json!({"priorityClassName": "a", "priority": 2}),
                json!({"priorityClassName": "a", "priority": 1, "preemptionPolicy": "Never"}),
                true,
            ),
            ("Pod", json!({"priority": 2}), json!({"priority": 1}), false),
            (
                "PersistentVolumeClaim",
                json!({"volumeName": "a"}),
                json!({"volumeName": "b"}),
                false,
            ),
            ("ConfigMap", json!({"volumeName": "a"}), json!({}), false),
            // Servers up to 1.33 write this `null`.
            (
                "Pod",
                json!({"template": {"metadata": {}}}),
                json!({"template": {"metadata": {"creationTimestamp": null}}}),
                true,
            ),
        ] {
            let (live, wanted) = (service(live).to_string(), service(wanted).to_string());
            let found = is_same(&core(kind), live.as_bytes(), wanted.as_bytes());
            assert_eq!(found, expected, "{kind} {live} {wanted}");
        }
    }

    #[test]
    fn kubernetes_roles_with_aggregation_keep_live_rules() {
        let role = |aggregation: Value, verb: &str| {
            json!({"aggregationRule": aggregation, "rules": [{"verbs": [verb]}]}).to_string()
        };
        let kind = KindName::new("rbac.authorization.k8s.io", "ClusterRole");
        for (live, wanted, expected) in [
            (json!({"a": 1}), json!({"a": 1}), true),
            (json!({"a": 1}), json!({"a": 2}), false),
            (Value::Null, Value::Null, false),
            (json!({"a": 1}), Value::Null, false),
        ] {
            let (live, wanted) = (role(live, "get"), role(wanted, "list"));
            let found = is_same(&kind, live.as_bytes(), wanted.as_bytes());
            assert_eq!(found, expected, "{live} {wanted}");
        }
    }

    #[test]
    fn kubernetes_finalizers_come_from_live_object() {
        let object = |finalizers: &[&str], value: u8| match finalizers {
            [] => json!({"metadata": {"name": "n"}, "data": value}),
            _ => json!({"metadata": {"name": "n", "finalizers": finalizers}, "data": value}),
        };
        for (live, wanted) in [(&["a", "b"][..], &["a"][..]), (&["a"], &[]), (&[], &["a"])] {
            let live = object(live, 1).to_string();
            let is_same = |value| {
                let wanted = object(wanted, value).to_string();
                is_same(&core("ConfigMap"), live.as_bytes(), wanted.as_bytes())
            };
            assert_eq!((is_same(1), is_same(2)), (true, false), "{live}");
        }
        let made = replacement(&core("ConfigMap"), &object(&["a", "b"], 1), &object(&["c"], 2));
        assert_eq!(made, object(&["a", "b"], 2));
    }

    #[test]
    fn kubernetes_a_plain_status_is_replaced_if_backed_up() {
        let kind = KindName::new("port.example", "Crane");
        let live = json!({"spec": {"lift": 40}, "status": {"phase": "Failed", "message": "m"}});
        let wanted = json!({"spec": {"lift": 40}, "status": {"phase": "Succeeded"}});
        let is_same = |wanted: &Value| {
            super::is_same(&kind, live.to_string().as_bytes(), wanted.to_string().as_bytes())
        };
        assert!(!is_same(&wanted));
        assert_eq!(replacement(&kind, &live, &wanted), wanted);
        // If the backup has no status, the live status is kept.
        let silent = json!({"spec": {"lift": 40}});
        assert!(is_same(&silent));
        assert_eq!(replacement(&kind, &live, &silent), live);
    }

    #[test]
    fn kubernetes_where_api_servers_listen_is_not_compared() {
        let object = |kind: &str, namespace: Value, label: &str, spec: Value| {
            let metadata =
                json!({"name": "kubernetes", "namespace": namespace, "labels": {"a": label}});
            (core(kind), json!({"metadata": metadata, "spec": spec}).to_string())
        };
        let service = |namespace: &str, label: &str, port: u16| {
            object("Service", namespace.into(), label, json!({"ports": [{"targetPort": port}]}))
        };
        let range = |label: &str, cidr: &str| {
            let (_, range) = object("ServiceCIDR", Value::Null, label, json!({"cidrs": [cidr]}));
            (KindName::new("networking.k8s.io", "ServiceCIDR"), range)
        };
        for ((kind, live), (_, wanted), expected) in [
            (service("default", "1", 6443), service("default", "1", 8443), true),
            (service("default", "1", 6443), service("default", "2", 6443), false),
            (service("shop", "1", 6443), service("shop", "1", 8443), false),
            (range("1", "10.0.0.0/16"), range("1", "10.9.0.0/16"), true),
            (range("1", "10.0.0.0/16"), range("2", "10.0.0.0/16"), false),
        ] {
            let found = is_same(&kind, live.as_bytes(), wanted.as_bytes());
            assert_eq!(found, expected, "{live} {wanted}");
        }
    }

    #[test]
    fn kubernetes_a_copy_drops_values_assigned_to_original() {
        let mut service = json!({"spec": {"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"],
            "ports": [{"port": 80, "nodePort": 30000}], "type": "NodePort"}});
        clear_assigned(&core("Service"), &mut service);
        assert_eq!(service, json!({"spec": {"ports": [{"port": 80}], "type": "NodePort"}}));
        let mut headless = json!({"spec": {"clusterIP": "None"}});
        assert!(!clear_cluster_ips(&core("Service"), &mut headless));
        assert_eq!(headless, json!({"spec": {"clusterIP": "None"}}));
        let mut claim = json!({"spec": {"volumeName": "disk", "storageClassName": "fast"}});
        clear_assigned(&core("PersistentVolumeClaim"), &mut claim);
        assert_eq!(claim, json!({"spec": {"storageClassName": "fast"}}));
    }

    #[test]
    fn kubernetes_another_cluster_retains_volume_data() {
        let volume = |policy: &str| json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
        for (policy, expected) in [("Delete", true), ("Recycle", true), ("Retain", false)] {
            let mut copy = volume(policy);
            assert_eq!(retain_data(&core("PersistentVolume"), &mut copy), expected, "{policy}");
            assert_eq!(copy, volume("Retain"));
        }
        assert!(!retain_data(&core("Pod"), &mut volume("Delete")));
    }

    #[test]
    fn kubernetes_replacing_keeps_server_and_controller_fields() {
        let live = json!({"metadata": {"name": "disk", "uid": "u", "labels": {"new": "1"}, "managedFields": [],
                "annotations": {"pv.kubernetes.io/bound-by-controller": "yes", "new": "1"}},
            "spec": {"claimRef": {"namespace": "shop", "name": "data", "uid": "c"}, "more": 1},
            "status": {"phase": "Bound"}});
        let wanted = json!({"metadata": {"name": "disk", "annotations": {"mine": "1"}},
            "spec": {"claimRef": {"namespace": "shop", "name": "data"}}});
        assert_eq!(
            replacement(&core("PersistentVolume"), &live, &wanted),
            json!({"metadata": {"name": "disk", "uid": "u", "annotations":
                    {"pv.kubernetes.io/bound-by-controller": "yes", "mine": "1"}},
                "spec": {"claimRef": {"namespace": "shop", "name": "data", "uid": "c"}},
                "status": {"phase": "Bound"}})
        );
        let mut other = wanted.clone();
        other["spec"]["claimRef"]["name"] = json!("other");
        let replaced = replacement(&core("PersistentVolume"), &live, &other);
        assert_eq!(replaced["spec"]["claimRef"], other["spec"]["claimRef"]);
        let mut released = live.clone();
        released["status"]["phase"] = json!("Released");
        let replaced = replacement(&core("PersistentVolume"), &released, &wanted);
        assert_eq!(replaced["spec"]["claimRef"], wanted["spec"]["claimRef"]);
        let bare = json!({"metadata": {"name": "disk"}, "spec": wanted["spec"]});
        let replaced = replacement(&core("PersistentVolume"), &live, &bare);
        let noted = json!({"pv.kubernetes.io/bound-by-controller": "yes"});
        assert_eq!(replaced["metadata"], json!({"name": "disk", "uid": "u", "annotations": noted}));
        let pod = json!({"spec": {"nodeName": "n", "x": 1}});
        let replaced = replacement(&core("Pod"), &pod, &json!({"spec": {"x": 2}}));
        assert_eq!(replaced, json!({"spec": {"nodeName": "n", "x": 2}}));
    }

    #[test]
    fn kubernetes_a_bound_volume_is_not_taken_from_its_claim() {
        let volume = |claim: Value| json!({"spec": {"claimRef": claim}});
        let of = |name: &str| json!({"namespace": "shop", "name": name});
        for (live, wanted, expected) in [
            (of("data"), of("data"), None),
            (Value::Null, of("data"), None),
            (of("data"), of("other"), Some("shop/data")),
            (of("data"), Value::Null, Some("shop/data")),
        ] {
            let found =
                displaced_claim(&core("PersistentVolume"), &volume(live), &volume(wanted.clone()));
            assert_eq!(found.as_deref(), expected, "{wanted}");
        }
        assert_eq!(displaced_claim(&core("Pod"), &volume(of("a")), &volume(of("b"))), None);
    }
}
