//! Tests that modified built-in objects, and user-created objects of kinds that the cluster
//! normally manages, are backed up and restored. They run against a real API server and etcd.

use std::path::Path;

use serde_json::{Value, json};
use tests::{KubeServer, until};

use crate::kubernetes::backup::{items, start_cluster};
use crate::kubernetes::restore::{outcome, restore, restore_by};

const RBAC_API: &str = "/apis/rbac.authorization.k8s.io/v1";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices";
const SHOP: &str = "/api/v1/namespaces/shop";
const PORT: &str = "/apis/port.example/v1/namespaces/shop";

/// Creates CRDs without a status subresource. One requires a status, and one is stored in an older
/// version that has more fields than the preferred one.
async fn create_crds(server: &KubeServer) {
    let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let strict = json!({"type": "object", "required": ["status"],
        "properties": {"status": {"type": "object", "properties": {"ship": {"type": "string"}}}}});
    let fewer = json!({"type": "object", "properties":
        {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}}});
    let version = |name: &str, storage: bool, schema: &Value| {
        json!({"name": name, "served": true,
        "storage": storage, "schema": {"openAPIV3Schema": schema}})
    };
    for (kind, versions) in [
        ("Crane", vec![version("v1", true, &any)]),
        ("Berth", vec![version("v1", true, &strict)]),
        ("Quay", vec![version("v1alpha1", true, &any), version("v1", false, &fewer)]),
    ] {
        let singular = kind.to_lowercase();
        let plural = format!("{singular}s");
        let definition = json!({"metadata": {"name": format!("{plural}.port.example")},
            "spec": {"group": "port.example", "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural, "singular": singular},
                "versions": versions}});
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        server.create(definitions, &definition).await;
    }
}

fn crane() -> Value {
    json!({"apiVersion": "port.example/v1", "kind": "Crane", "metadata": {"name": "one"},
        "spec": {"lift": 40}, "status": {"phase": "Succeeded", "certificate": "A-7"}})
}

#[tests::second_tier]
async fn kubernetes_modified_builtin_objects_are_restored() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_modified_builtin_objects_are_restored", "").await
    else {
        return;
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    // Add RBAC objects as add-on manifests define them, and add a group to a built-in binding.
    let marked = json!({"rbac.authorization.kubernetes.io/autoupdate": "true"});
    let role = json!({"metadata": {"name": "harbour-lights", "annotations": marked},
        "rules": [{"apiGroups": [""], "resources": ["services"], "verbs": ["list"]}]});
    server.create(&format!("{RBAC_API}/clusterroles"), &role).await;
    let bound = json!({"metadata": {"name": "lights"}, "subjects": [],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "harbour-lights"}});
    server.create(&format!("{RBAC_API}/namespaces/shop/rolebindings"), &bound).await;
    let binding = format!("{RBAC_API}/clusterrolebindings/cluster-admin");
    let admins = |groups: &[&str]| {
        let api = "rbac.authorization.k8s.io";
        let subject = |name: &&str| json!({"apiGroup": api, "kind": "Group", "name": name});
        json!({"apiVersion": format!("{api}/v1"), "kind": "ClusterRoleBinding",
            "metadata": {"name": "cluster-admin"},
            "roleRef": {"apiGroup": api, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": groups.iter().map(subject).collect::<Vec<_>>()})
    };
    let both = ["system:masters", "harbour-admins"];
    server.apply(&binding, &admins(&both)).await;
    let servers = "/api/v1/namespaces/default/services/kubernetes";
    let label = |value: &str| {
        json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": "kubernetes", "labels": {"scrape": value}}})
    };
    server.apply(servers, &label("yes")).await;
    // Add endpoints for two Services without a selector, one of which used to have one, and for a
    // Service with a selector.
    let services = format!("{SHOP}/services");
    for (name, selector) in
        [("old", json!(null)), ("older", json!(null)), ("web", json!({"a": "b"}))]
    {
        let spec = json!({"ports": [{"name": "sql", "port": 5432}], "selector": selector});
        server.create(&services, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let ports = json!([{"name": "sql", "port": 5432}]);
    let slice = |name: &str, keeper: &str| {
        json!({"metadata": {"name": name, "labels": {"kubernetes.io/service-name": "old",
                "endpointslice.kubernetes.io/managed-by": keeper}},
            "addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": ["192.0.2.10"]}]})
    };
    server.create(SLICES, &slice("old-1", "staff")).await;
    server.create(SLICES, &slice("made-1", "endpointslice-controller.k8s.io")).await;
    for name in ["older", "web"] {
        let subsets = json!([{"addresses": [{"ip": "192.0.2.11"}], "ports": ports}]);
        let labels = json!({"endpoints.kubernetes.io/managed-by": "endpoint-controller"});
        let endpoints = json!({"metadata": {"name": name, "labels": labels}, "subsets": subsets});
        server.create(&format!("{SHOP}/endpoints"), &endpoints).await;
    }
    create_crds(&server).await;
    let berth = json!({"apiVersion": "port.example/v1", "kind": "Berth",
        "metadata": {"name": "north"}, "status": {"ship": "Aurora"}});
    let quay = json!({"apiVersion": "port.example/v1alpha1", "kind": "Quay",
        "metadata": {"name": "old"}, "spec": {"size": 3, "legacy": "precious"}});
    let quays = "/apis/port.example/v1alpha1/namespaces/shop/quays";
    for (url, object) in [
        (format!("{PORT}/cranes"), crane()),
        (format!("{PORT}/berths"), berth),
        (quays.to_owned(), quay.clone()),
    ] {
        until("they are served", async || server.request("POST", &url, Some(&object)).await.ok())
            .await;
    }

    assert_eq!(agent.backup().await, 1);
    let kept: Vec<String> = items(&agent).await.into_iter().map(|(path, _)| path).collect();
    let of = |part: &str| {
        let found = kept.iter().filter(|path| path.contains(part)).map(String::as_str);
        found.collect::<Vec<_>>()
    };
    assert_eq!(of("ClusterRole/"), ["rbac.authorization.k8s.io/ClusterRole/harbour-lights"]);
    let api = "rbac.authorization.k8s.io/ClusterRoleBinding";
    assert_eq!(of("ClusterRoleBinding/"), [format!("{api}/cluster-admin")]);
    assert_eq!(of("Service/default"), ["core/Service/default/kubernetes"]);
    assert_eq!(of("Endpoints/"), ["core/Endpoints/shop/older"]);
    assert_eq!(of("EndpointSlice/"), ["discovery.k8s.io/EndpointSlice/shop/old-1"]);
    for made in ["FlowSchema", "PriorityLevel", "PriorityClass", "ServiceCIDR", "APIService/v1."] {
        assert!(of(made).is_empty(), "{kept:?}");
    }

    // Delete or modify the objects.
    let role = format!("{RBAC_API}/clusterroles/harbour-lights");
    let gone = [
        role.clone(),
        format!("{SLICES}/old-1"),
        format!("{SHOP}/endpoints/older"),
        format!("{PORT}/berths/north"),
        format!("{quays}/old"),
    ];
    for path in &gone {
        server.delete(path).await;
    }
    server.apply(&binding, &admins(&both[..1])).await;
    server.apply(servers, &label("no")).await;
    let mut ran_again = crane();
    ran_again["status"] = json!({"phase": "Failed", "message": "the wind"});
    server.apply(&format!("{PORT}/cranes/one"), &ran_again).await;
    let restored = restore(&agent, &server, &["--on-conflict", "overwrite"]).await.success().json();
    for (path, expected) in [
        ("rbac.authorization.k8s.io/ClusterRoleBinding/cluster-admin", "overwritten"),
        ("core/Service/default/kubernetes", "overwritten"),
        ("port.example/Crane/shop/one", "overwritten"),
        ("port.example/Berth/shop/north", "created"),
        ("discovery.k8s.io/EndpointSlice/shop/old-1", "created"),
    ] {
        assert_eq!(outcome(&restored, path), expected, "{path}");
    }
    for path in &gone {
        assert!(server.has(path).await, "{path}");
    }
    assert_eq!(server.get(&format!("{quays}/old")).await["spec"], quay["spec"]);
    assert_eq!(server.get(&binding).await["subjects"], admins(&both)["subjects"]);
    assert_eq!(server.get(servers).await["metadata"]["labels"]["scrape"], "yes");
    let status = async |path: &str| server.get(&format!("{PORT}/{path}")).await["status"].clone();
    assert_eq!(status("cranes/one").await, crane()["status"]);
    assert_eq!(status("berths/north").await, json!({"ship": "Aurora"}));

    // A missing cluster-scoped object is restored along with a selected object that refers to it.
    server.delete(&role).await;
    let lights = ["-n", "shop", "--kind", "RoleBinding"];
    let restored = restore(&agent, &server, &lights).await.success().json();
    let path = "rbac.authorization.k8s.io/ClusterRole/harbour-lights";
    assert_eq!(outcome(&restored, path), "created");

    // Without its status, a copy would look new and run again. The kubeconfig is split into two
    // files, as is common.
    let whole = std::fs::read(server.kubeconfig("admin")).expect("a kubeconfig");
    let whole: Value = serde_json::from_slice(&whole).expect("JSON");
    let part = |name: &str, fields: &[&str]| {
        let path = server.directory().join(name);
        let part = fields.iter().map(|field| ((*field).to_owned(), whole[*field].clone()));
        std::fs::write(&path, Value::Object(part.collect()).to_string())
            .expect("a file can be made");
        path.display().to_string()
    };
    let people = part("people", &["contexts", "current-context", "users"]);
    let kubeconfigs = format!("{}:{people}", part("clusters", &["clusters"]));
    let copy = ["--map-namespace", "shop=yard", "-n", "shop", "--kind", "Crane"];
    let _ = restore_by(&agent, Path::new(&kubeconfigs), &copy).await.success();
    let copied = server.get("/apis/port.example/v1/namespaces/yard/cranes/one").await;
    assert_eq!(copied["status"], crane()["status"]);
}
