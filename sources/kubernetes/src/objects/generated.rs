//! Identifies objects that the cluster generates and would recreate identically, which backups
//! omit. An object that a user has modified is backed up.

use serde_json::{Map, Value};

use super::name::{KindName, ObjectName};

/// Kinds that their controlling owner recreates.
const RECREATED_BY_OWNER: [(&str, &str); 3] =
    [("", "Pod"), ("apps", "ReplicaSet"), ("batch", "Job")];
/// The annotation on a Job that a user created from a CronJob. The CronJob does not recreate such a
/// Job.
const MANUAL_JOB_ANNOTATION: &str = "cronjob.kubernetes.io/instantiate";
/// Status objects of cluster components, which overwrite any user changes. `*` matches every
/// namespace.
const COMPONENT_STATUS_OBJECTS: [(&str, &str, &str, &str); 3] = [
    // Updated with a timestamp and status every ten seconds.
    ("", "ConfigMap", "*", "cluster-autoscaler-status"),
    ("", "ConfigMap", "kube-system", "extension-apiserver-authentication"),
    ("", "ConfigMap", "kube-system", "kube-apiserver-legacy-service-account-token-tracking"),
];
/// The name prefix of the ClusterTrustBundle with the API server's CA. The controller manager deletes
/// every other bundle of that signer.
const SERVING_BUNDLE: &str = "kubernetes.io:kube-apiserver-serving:";

/// Objects that the Kubernetes control plane creates in every cluster, with the labels and
/// annotations that it sets.
const DEFAULT_OBJECTS: [(&str, &str, &str, &str, &[&str]); 5] = [
    ("", "Service", "default", "kubernetes", &["component", "provider"]),
    ("", "ConfigMap", "*", "kube-root-ca.crt", &["kubernetes.io/description"]),
    ("networking.k8s.io", "ServiceCIDR", "", "kubernetes", &[]),
    ("scheduling.k8s.io", "PriorityClass", "", "system-cluster-critical", &[]),
    ("scheduling.k8s.io", "PriorityClass", "", "system-node-critical", &[]),
];
/// Annotations and labels that mark objects which the API server reconciles. Third-party manifests
/// may also carry them, but the server does not manage those objects.
const AUTO_UPDATE_MARKERS: [(&str, &str, &str); 3] = [
    ("annotations", "rbac.authorization.kubernetes.io/autoupdate", "true"),
    ("annotations", "apf.kubernetes.io/autoupdate-spec", "true"),
    ("labels", "kube-aggregator.kubernetes.io/automanaged", ""),
];
/// Substrings that indicate an object whose `managedFields` are needed.
const MANAGED_FIELDS_HINTS: [&str; 5] = [
    "/autoupdate",
    "/automanaged",
    r#""name":"kubernetes""#,
    r#""name":"system-"#,
    r#""name":"recycler-for-"#,
];
/// Field manager names of control plane components, including single-binary distributions. An
/// unlisted name only causes extra objects to be backed up.
const CONTROL_PLANE_MANAGERS: [&str; 7] = [
    "kube-apiserver",
    "kube-controller-manager",
    "clusterrole-aggregation-controller",
    "hyperkube",
    "k3s",
    "kubelite",
    "microshift",
];
/// Built-in roles without the `system:` prefix.
const BUILT_IN_ROLES: [&str; 4] = ["admin", "cluster-admin", "edit", "view"];
/// Field manager prefix of API Priority and Fairness, which is followed by its API version.
const APF_MANAGER_PREFIX: &str = "api-priority-and-fairness-config-producer-";

/// Name prefix of the Pods that wipe a released volume (`persistentVolumeReclaimPolicy: Recycle`).
/// Such a Pod has no owner, and restoring it would wipe the volume again.
const RECYCLER: &str = "recycler-for-";

/// The labels that name the manager of Endpoints and EndpointSlices.
const ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const ENDPOINTS_MANAGERS: [&str; 1] = ["endpoint-controller"];
/// The controllers that create EndpointSlices for Services with a selector, and for Endpoints.
const SLICE_MANAGERS: [&str; 2] =
    ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];

/// Returns whether the cluster generated the object and would recreate it.
pub(crate) fn is_generated(name: &ObjectName, object: &Value) -> bool {
    let kind = &name.kind;
    let metadata = &object["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    if let Some(owner) = owners.find(|owner| owner["controller"] == true) {
        let is_of_apps = owner["apiVersion"].as_str().is_some_and(|api| api.starts_with("apps/"));
        // A StatefulSet creates pods from older revisions, and other owners may store data in them.
        let is_revised = is_of_apps && owner["kind"] == "DaemonSet";
        let is_by_person = metadata["annotations"][MANUAL_JOB_ANNOTATION] == "manual";
        if kind.is("apps", "ControllerRevision") && is_revised
            || RECREATED_BY_OWNER.iter().any(|(group, name)| kind.is(group, name)) && !is_by_person
        {
            return true;
        }
    }
    if is_recycler_pod(name) {
        return writers(object).is_none_or(|mut writers| writers.all(is_control_plane));
    }
    let namespace = name.namespace.as_deref().unwrap_or_default();
    let is_it = |group: &str, of: &str, at: &str, called: &str| {
        kind.is(group, of) && name.name == called && (at == "*" || at == namespace)
    };
    if is_finished(kind, object) || is_published(name) {
        return true;
    }
    match DEFAULT_OBJECTS.iter().find(|(group, of, at, name, _)| is_it(group, of, at, name)) {
        Some((.., known)) => is_unmodified_default(kind, object, known),
        None => is_auto_updated(kind, object),
    }
}

/// Returns whether a cluster component publishes the object, and replaces any other content.
pub(crate) fn is_published(name: &ObjectName) -> bool {
    let is_it = |(group, kind, namespace, called): &(&str, &str, &str, &str)| {
        name.kind.is(group, kind)
            && name.name == *called
            && (*namespace == "*" || name.namespace.as_deref() == Some(namespace))
    };
    COMPONENT_STATUS_OBJECTS.iter().any(is_it)
        || name.kind.is("certificates.k8s.io", "ClusterTrustBundle")
            && name.name.starts_with(SERVING_BUNDLE)
}

/// Returns whether backups may omit the named object, or a part of a list that users would miss.
pub(crate) fn may_omit(kind: &KindName, namespace: Option<&str>, name: Option<&str>) -> bool {
    let defaults = DEFAULT_OBJECTS.map(|(group, of, at, name, _)| (group, of, at, name));
    let is_it = |(group, of, at, called): &(&str, &str, &str, &str)| {
        kind.is(group, of) && name == Some(called) && ["*", namespace.unwrap_or("")].contains(at)
    };
    let is_reconciled = match kind.group.as_str() {
        "rbac.authorization.k8s.io" => {
            namespace.is_none_or(|it| it.starts_with("kube-"))
                && name.is_none_or(|it| it.starts_with("system:") || BUILT_IN_ROLES.contains(&it))
        }
        "scheduling.k8s.io" => name.is_none(),
        group => ["apiregistration.k8s.io", "flowcontrol.apiserver.k8s.io"].contains(&group),
    };
    is_reconciled
        || RECREATED_BY_OWNER.iter().any(|(group, of)| kind.is(group, of))
        || kind.is("apps", "ControllerRevision")
        || kind.is("certificates.k8s.io", "ClusterTrustBundle")
            && name.is_none_or(|it| it.starts_with(SERVING_BUNDLE))
        || EndpointKind::of(kind).is_some()
        || defaults.iter().chain(&COMPONENT_STATUS_OBJECTS).any(is_it)
}

/// Returns whether an object's metadata is too little to tell which objects the cluster generated.
pub(crate) fn needs_content(kind: &KindName) -> bool {
    kind.is("", "Pod")
        || kind.is("", "Service")
        || kind.is("batch", "Job")
        || kind.group == "rbac.authorization.k8s.io"
}

/// Returns whether the name is that of a volume recycler Pod.
pub(crate) fn is_recycler_pod(name: &ObjectName) -> bool {
    name.kind.is("", "Pod") && name.name.starts_with(RECYCLER)
}

/// Returns whether a Job or Pod has finished, so that restoring it would run it again. An evicted
/// Pod with `restartPolicy: Always` has not finished.
pub(crate) fn is_finished(kind: &KindName, object: &Value) -> bool {
    let status = &object["status"];
    if kind.is("", "Pod") {
        let has_ended = ["Succeeded", "Failed"].iter().any(|phase| status["phase"] == *phase);
        return has_ended && object["spec"]["restartPolicy"] != "Always";
    }
    let ended = |condition: &Value| {
        let is_end = ["Complete", "Failed"].iter().any(|end| condition["type"] == *end);
        is_end && condition["status"] == "True"
    };
    kind.is("batch", "Job") && status["conditions"].as_array().into_iter().flatten().any(ended)
}

/// Returns whether users have added nothing to a default cluster object.
fn is_unmodified_default(kind: &KindName, object: &Value, known: &[&str]) -> bool {
    let metadata = &object["metadata"];
    let mut notes = fields(&metadata["labels"]).chain(fields(&metadata["annotations"]));
    if notes.any(|key| !known.contains(&key)) {
        return false;
    }
    if kind.is("", "ConfigMap") {
        // ConfigMaps are listed without `managedFields`.
        return fields(&object["data"]).all(|key| key == "ca.crt");
    }
    writers(object).is_none_or(|mut writers| writers.all(is_control_plane))
}

fn fields(of: &Value) -> impl Iterator<Item = &str> {
    of.as_object().map(Map::keys).into_iter().flatten().map(String::as_str)
}

/// Returns whether the API server reconciles the object and is its only writer.
fn is_auto_updated(kind: &KindName, object: &Value) -> bool {
    let is_marked = |(place, key, value): &(&str, &str, &str)| {
        let is = object["metadata"][*place][*key].as_str();
        is.is_some_and(|is| value.is_empty() || is == *value)
    };
    let is_right = kind.group == "rbac.authorization.k8s.io";
    AUTO_UPDATE_MARKERS.iter().any(is_marked)
        && match writers(object) {
            Some(mut writers) => {
                writers.all(is_control_plane) && !(is_right && may_have_user_grants(kind, object))
            }
            None => !is_right || looks_like_default_rbac(object),
        }
}

/// Returns whether an auto-updated RBAC object may contain user-granted permissions. Reconciliation
/// adds missing entries, keeps the rest, and leaves the server as the list's only manager.
fn may_have_user_grants(kind: &KindName, object: &Value) -> bool {
    if kind.kind.ends_with("Binding") {
        // Default bindings are the same in all versions, so a later update implies that a user
        // changed the binding.
        let has_subjects = object["subjects"].as_array().is_some_and(|all| !all.is_empty());
        return was_updated(object) || !has_subjects && object["metadata"]["name"] != "system:node";
    }
    // Default roles gain rules with each Kubernetes version.
    was_updated(object) && grants_third_party_access(object)
}

/// Returns whether a role grants access to third-party API groups. Aggregated roles are exempt,
/// because their rules come from other roles.
fn grants_third_party_access(object: &Value) -> bool {
    let rules = object["rules"].as_array().into_iter().flatten();
    let mut groups = rules.flat_map(|rule| rule["apiGroups"].as_array().into_iter().flatten());
    let is_foreign = |group: &Value| {
        group.as_str().is_some_and(|group| group.contains('.') && !group.ends_with(".k8s.io"))
    };
    object["aggregationRule"].is_null() && groups.any(is_foreign)
}

/// Recognizes default RBAC objects that predate `managedFields` (Kubernetes 1.17) by their names
/// and subjects.
fn looks_like_default_rbac(object: &Value) -> bool {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let name = text(&object["metadata"]["name"]);
    let is_systems = |subject: &Value| {
        text(&subject["name"]).starts_with("system:") || subject["namespace"] == "kube-system"
    };
    (name.starts_with("system:") || BUILT_IN_ROLES.contains(&&*name))
        && object["subjects"].as_array().into_iter().flatten().all(is_systems)
        && !grants_third_party_access(object)
}

fn was_updated(object: &Value) -> bool {
    let made = object["metadata"]["creationTimestamp"].as_str();
    entries(object).any(|entry| entry["time"].as_str() > made)
}

/// Returns the object's field managers, excluding subresources, or `None` if they are unknown.
fn writers(object: &Value) -> Option<impl Iterator<Item = &str>> {
    entries(object).next()?;
    Some(entries(object).map(|entry| entry["manager"].as_str().unwrap_or_default()))
}

fn entries(object: &Value) -> impl Iterator<Item = &Value> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    entries.filter(|entry| entry["manager"].is_string() && entry["subresource"].is_null())
}

pub(crate) fn is_control_plane(writer: &str) -> bool {
    CONTROL_PLANE_MANAGERS.contains(&writer) || writer.starts_with(APF_MANAGER_PREFIX)
}

/// Returns whether a list page may contain objects whose `managedFields` are needed.
pub(crate) fn needs_managed_fields(page: &str) -> bool {
    MANAGED_FIELDS_HINTS.iter().any(|sign| page.contains(sign))
}

/// Returns whether the cluster, rather than a user, manages these Endpoints or this EndpointSlice.
pub(crate) fn is_cluster_managed_endpoints(name: &ObjectName, object: &Value) -> bool {
    let metadata = &object["metadata"];
    let is_kept = |label: &str, managers: &[&str]| {
        metadata["labels"][label].as_str().is_some_and(|manager| managers.contains(&manager))
    };
    let is_kept = match EndpointKind::of(&name.kind) {
        None => return false,
        // Ignore the managed-by label, which remains after a Service loses its selector. The
        // Service decides that case. Only leader election locks are matched here.
        Some(EndpointKind::Endpoints) => {
            metadata["annotations"]["control-plane.alpha.kubernetes.io/leader"].is_string()
        }
        Some(EndpointKind::Slice) => is_kept(SLICE_MANAGED_BY, &SLICE_MANAGERS),
    };
    // The API servers publish their addresses in `default/kubernetes`.
    is_kept || name.name == "kubernetes" && name.namespace.as_deref() == Some("default")
}

/// The kinds that hold a Service's endpoints.
enum EndpointKind {
    Endpoints,
    Slice,
}

impl EndpointKind {
    fn of(kind: &KindName) -> Option<Self> {
        match (kind.group.as_str(), kind.kind.as_str()) {
            ("", "Endpoints") => Some(Self::Endpoints),
            ("discovery.k8s.io", "EndpointSlice") => Some(Self::Slice),
            _ => None,
        }
    }
}

/// Returns a label selector that excludes controller-managed endpoints, which exist for every
/// Service and change with every Pod.
pub(crate) fn unmanaged_selector(kind: &KindName) -> Option<String> {
    let without =
        |label: &str, managers: &[&str]| format!("{label} notin ({})", managers.join(","));
    Some(match EndpointKind::of(kind)? {
        EndpointKind::Endpoints => without(ENDPOINTS_MANAGED_BY, &ENDPOINTS_MANAGERS),
        EndpointKind::Slice => without(SLICE_MANAGED_BY, &SLICE_MANAGERS),
    })
}

/// Returns the name of a Service's Endpoints, and whether the cluster generates them because the
/// Service has a selector. Nothing else distinguishes them from user-written Endpoints.
pub(crate) fn endpoints_of(name: &ObjectName, object: &Value) -> Option<(ObjectName, bool)> {
    if !name.kind.is("", "Service") {
        return None;
    }
    let spec = &object["spec"];
    let selects = spec["selector"].as_object().is_some_and(|selector| !selector.is_empty());
    let endpoints = ObjectName { kind: KindName::new("", "Endpoints"), ..name.clone() };
    Some((endpoints, selects && spec["type"] != "ExternalName"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn is_generated_at(path: &str, object: &Value) -> bool {
        is_generated(&ObjectName::parse(path.as_bytes()).unwrap(), object)
    }

    fn rbac_object(writers: Value, more: Value) -> Value {
        let mut object = json!({"metadata": {"name": "cluster-admin", "creationTimestamp": "2026-12-24T08:16:34Z", "managedFields": writers,
            "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}},
            "subjects": [{"kind": "Group", "name": "system:masters"}]});
        object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        object
    }

    fn manager_entry(manager: &str, at: &str) -> Value {
        json!({"manager": manager, "operation": "Update", "time": format!("2026-12-24T{at}Z")})
    }

    #[test]
    fn kubernetes_rights_modified_by_users_are_backed_up() {
        let server = || manager_entry("kube-apiserver", "08:16:34");
        let later = || manager_entry("kube-apiserver", "09:00:00");
        let people = || manager_entry("kubectl-patch", "08:18:27");
        let binding = "rbac.authorization.k8s.io/ClusterRoleBinding/cluster-admin";
        let role = "rbac.authorization.k8s.io/ClusterRole/system:kube-scheduler";
        let of = |group: &str| json!({"rules": [{"apiGroups": ["", group]}]});
        let aggregated = json!({"rules": [{"apiGroups": ["example.com"]}], "aggregationRule": {}});
        let admins = json!({"subjects": [{"kind": "Group", "name": "harbour-admins"}]});
        let aggregator = || manager_entry("clusterrole-aggregation-controller", "09:00:00");
        for (what, path, object, expected) in [
            ("untouched", binding, rbac_object(json!([server()]), json!({})), true),
            (
                "a second before",
                binding,
                rbac_object(json!([manager_entry("k3s", "08:16:33")]), json!({})),
                true,
            ),
            (
                "a group was added",
                binding,
                rbac_object(json!([server(), people()]), json!({})),
                false,
            ),
            ("written by others", binding, rbac_object(json!([people()]), json!({})), false),
            ("no field managers", binding, rbac_object(json!([]), json!({})), true),
            ("no field managers", binding, rbac_object(json!([]), admins), false),
            ("no field managers", role, rbac_object(json!([]), of("scheduling.x-k8s.io")), false),
            // The server restored removed entries and took ownership of the user's additions.
            ("the server added", binding, rbac_object(json!([later()]), json!({})), false),
            (
                "no subjects",
                binding,
                rbac_object(json!([server()]), json!({"subjects": null})),
                false,
            ),
            ("untouched", role, rbac_object(json!([server()]), of("apps")), true),
            ("a newer version", role, rbac_object(json!([later()]), of("resource.k8s.io")), true),
            ("and people's", role, rbac_object(json!([later()]), of("scheduling.x-k8s.io")), false),
            ("of others", role, rbac_object(json!([server(), aggregator()]), aggregated), true),
        ] {
            assert_eq!(is_generated_at(path, &object), expected, "{path}: {what}");
        }
    }

    #[test]
    fn kubernetes_what_users_add_to_defaults_is_backed_up() {
        let with = |labels: Value, annotations: Value| json!({"metadata": {"labels": labels, "annotations": annotations}, "data": {"ca.crt": "x"}});
        let status = json!({"manager": "kubectl", "subresource": "status"});
        let writers = |who: &str| json!({"metadata": {"managedFields": [{"manager": "kube-apiserver"}, status, {"manager": who}]}});
        let flow = |who: &str| {
            let mut object = writers(who);
            object["metadata"]["annotations"] =
                json!({"apf.kubernetes.io/autoupdate-spec": "true"});
            object
        };
        let root = "core/ConfigMap/shop/kube-root-ca.crt";
        let service = "core/Service/default/kubernetes";
        let class = "scheduling.k8s.io/PriorityClass/system-node-critical";
        let schema = "flowcontrol.apiserver.k8s.io/FlowSchema/exempt";
        let description = json!({"kubernetes.io/description": "d"});
        for (path, object, expected) in [
            (root, with(json!({}), description), true),
            (root, with(json!({"mirror": "yes"}), json!({})), false),
            (root, json!({"data": {"ca.crt": "x", "company.crt": "y"}}), false),
            (
                service,
                with(json!({"component": "apiserver", "provider": "kubernetes"}), json!({})),
                true,
            ),
            (service, with(json!({}), json!({"scrape": "true"})), false),
            (service, writers("kubectl-edit"), false),
            (class, writers("kube-apiserver"), true),
            (class, writers("kubectl-edit"), false),
            ("core/Pod/default/recycler-for-disk", writers("kube-controller-manager"), true),
            ("core/Pod/default/recycler-for-disk", writers("kubectl-create"), false),
            ("core/Pod/default/recycler", writers("kube-controller-manager"), false),
            (schema, flow("api-priority-and-fairness-config-producer-v1"), true),
            (schema, flow("kubectl-label"), false),
            // User changes to this object are overwritten immediately.
            (
                "core/ConfigMap/kube-system/cluster-autoscaler-status",
                with(json!({"a": "b"}), json!({})),
                true,
            ),
        ] {
            assert_eq!(is_generated_at(path, &object), expected, "{path} {object}");
        }
    }

    #[test]
    fn kubernetes_endpoints_from_users_and_cluster_are_distinguished() {
        let slice = |manager: &str| json!({"metadata": {"labels": {SLICE_MANAGED_BY: manager}}});
        let endpoints =
            |manager: &str| json!({"metadata": {"labels": {ENDPOINTS_MANAGED_BY: manager}}});
        let lock = json!({"metadata": {"annotations": {"control-plane.alpha.kubernetes.io/leader": "{}"}}});
        let plain = json!({"metadata": {}});
        for (path, object, expected) in [
            ("discovery.k8s.io/EndpointSlice/shop/db-1", &plain, false),
            ("discovery.k8s.io/EndpointSlice/shop/db-1", &slice("staff"), false),
            ("discovery.k8s.io/EndpointSlice/shop/web-1", &slice(SLICE_MANAGERS[0]), true),
            ("discovery.k8s.io/EndpointSlice/shop/db-2", &slice(SLICE_MANAGERS[1]), true),
            ("discovery.k8s.io/EndpointSlice/default/kubernetes", &plain, true),
            ("core/Endpoints/shop/db", &plain, false),
            // The Service may have had a selector in the past.
            ("core/Endpoints/shop/web", &endpoints("endpoint-controller"), false),
            ("core/Endpoints/shop/leader", &lock, true),
            ("core/Endpoints/default/kubernetes", &plain, true),
            ("core/ConfigMap/shop/leader", &lock, false),
        ] {
            let name = ObjectName::parse(path.as_bytes()).unwrap();
            assert_eq!(is_cluster_managed_endpoints(&name, object), expected, "{path} {object}");
        }
        let service = ObjectName::parse(b"core/Service/shop/web").unwrap();
        for (spec, expected) in [
            (json!({"selector": {"app": "web"}}), true),
            (json!({"selector": {}}), false),
            (json!({"ports": []}), false),
            (json!({"selector": {"app": "web"}, "type": "ExternalName"}), false),
        ] {
            let (endpoints, is_made) = endpoints_of(&service, &json!({"spec": spec})).unwrap();
            assert_eq!(
                (endpoints.to_string().as_str(), is_made),
                ("core/Endpoints/shop/web", expected)
            );
        }
    }

    #[test]
    fn kubernetes_pages_with_markers_need_managed_fields() {
        for (page, expected) in [
            (r#"{"annotations":{"rbac.authorization.kubernetes.io/autoupdate":"true"}}"#, true),
            (r#"{"annotations":{"apf.kubernetes.io/autoupdate-spec":"true"}}"#, true),
            (r#"{"labels":{"kube-aggregator.kubernetes.io/automanaged":"onstart"}}"#, true),
            (r#"{"metadata":{"name":"kubernetes","namespace":"default"}}"#, true),
            (r#"{"metadata":{"name":"system-node-critical"}}"#, true),
            (r#"{"metadata":{"name":"recycler-for-disk"}}"#, true),
            (r#"{"metadata":{"name":"web"}}"#, false),
        ] {
            assert_eq!(needs_managed_fields(page), expected, "{page}");
        }
    }
}
