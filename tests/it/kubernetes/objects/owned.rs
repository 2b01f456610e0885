//! Tests that a restore preserves objects with owner references and the volumes of other PVCs, and
//! handles values that the cluster assigns, such as IPs. They run against a real API server and
//! garbage collector.

use serde_json::{Value, json};
use tests::KubeServer;
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

const SHOP: &str = "/api/v1/namespaces/shop";

async fn uid(server: &KubeServer, path: &str) -> Value {
    server.get(path).await["metadata"]["uid"].clone()
}

/// Builds an object that is owned by a ConfigMap.
fn owned(name: &str, owner: &str, uid: &Value) -> Value {
    json!({"metadata": {"name": name, "ownerReferences": [
        {"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid,
            "controller": true}]},
        "data": {"k": "MQ=="}})
}

#[tests::second_tier]
async fn kubernetes_dependents_survive_owner_recreation() {
    let test = "kubernetes_dependents_survive_owner_recreation";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let (maps, secrets) = (format!("{SHOP}/configmaps"), format!("{SHOP}/secrets"));
    let fixed = |name: &str, value: &str| json!({"metadata": {"name": name}, "immutable": true, "data": {"k": value}});
    let path = |name: &str| format!("{maps}/{name}");
    for name in ["parent", "owner"] {
        server.create(&maps, &fixed(name, "1")).await;
    }
    let old = uid(&server, &path("parent")).await;
    server.create(&secrets, &owned("child", "parent", &old)).await;
    let (roles, rented) =
        ("/apis/rbac.authorization.k8s.io/v1/clusterroles", "/api/v1/namespaces/rented");
    let tenant = format!("{roles}/tenant");
    server.create(roles, &json!({"metadata": {"name": "tenant"}})).await;
    let belongs = json!([{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "name": "tenant", "uid": uid(&server, &tenant).await}]);
    let namespace = json!({"metadata": {"name": "rented", "ownerReferences": belongs}});
    server.create("/api/v1/namespaces", &namespace).await;
    assert_eq!(agent.backup().await, 1);

    // Delete the owner while no garbage collector runs, and restore it with a new UID. Its
    // dependent still has the old UID and would be collected later.
    server.delete(&path("parent")).await;
    let report = restore(&agent, &server, &["-n", "shop"]).await.success().json();
    assert_eq!(outcome(&report, "core/ConfigMap/shop/parent"), "created");
    let message = note(&report, "core/Secret/shop/child");
    assert!(message.contains("UID"), "{message}");
    let child = format!("{secrets}/child");
    let (parent, owner) =
        (uid(&server, &path("parent")).await, server.get(&child).await["metadata"].clone());
    assert_eq!(
        (&owner["ownerReferences"][0]["uid"], &owner["ownerReferences"][1]),
        (&parent, &Value::Null)
    );

    // The same applies to a namespace, although it is restored before its owner.
    server.delete(&tenant).await;
    let report = restore(&agent, &server, &[]).await.success().json();
    assert_eq!(outcome(&report, "rbac.authorization.k8s.io/ClusterRole/tenant"), "created");
    let owners = server.get(rented).await["metadata"]["ownerReferences"].clone();
    assert_eq!((&owners[0]["uid"], &owners[1]), (&uid(&server, &tenant).await, &Value::Null));

    // When an owner is recreated because of an immutable field, dependents that are in no backup
    // survive.
    server.start_controllers();
    server.delete(&path("owner")).await;
    server.create(&maps, &fixed("owner", "2")).await;
    let new = uid(&server, &path("owner")).await;
    server.create(&secrets, &owned("precious", "owner", &new)).await;
    let arguments = ["--include", "core/ConfigMap/shop/owner", "--on-conflict", "recreate"];
    let report = restore(&agent, &server, &arguments).await.success().json();
    assert_eq!(outcome(&report, "core/ConfigMap/shop/owner"), "recreated");
    let (precious, recreated_uid) =
        (format!("{secrets}/precious"), uid(&server, &path("owner")).await);
    let owners = server.get(&precious).await["metadata"]["ownerReferences"].clone();
    assert_eq!(
        (&owners[0]["uid"], &owners[1], recreated_uid == new),
        (&recreated_uid, &Value::Null, false)
    );
    // Dependents that are in the backup are linked to the recreated owner.
    let both = ["-n", "shop", "--on-conflict", "recreate"];
    server.delete(&path("parent?propagationPolicy=Orphan")).await;
    until("the parent is gone", async || (!server.has(&path("parent")).await).then_some(())).await;
    server.create(&maps, &fixed("parent", "2")).await;
    let second = uid(&server, &path("parent")).await;
    let body = server.get(&child).await;
    let mut body = body.clone();
    body["metadata"]["ownerReferences"] =
        owned("child", "parent", &second)["metadata"]["ownerReferences"].clone();
    server.request("PUT", &child, Some(&body)).await.expect("it is changed");
    let report = restore(&agent, &server, &both).await.success().json();
    assert_eq!(outcome(&report, "core/ConfigMap/shop/parent"), "recreated");
    let third = uid(&server, &path("parent")).await;
    let owner = server.get(&child).await["metadata"]["ownerReferences"][0]["uid"].clone();
    assert_eq!((owner == third, third == second), (true, false));
    // Once the garbage collector has removed a later orphan, it has also processed the earlier
    // changes.
    server.create(&maps, &fixed("other", "1")).await;
    let other = uid(&server, &path("other")).await;
    server.create(&secrets, &owned("rubbish", "other", &other)).await;
    server.delete(&path("other")).await;
    let rubbish = format!("{secrets}/rubbish");
    until("the rubbish is collected", async || (!server.has(&rubbish).await).then_some(())).await;
    assert!(server.has(&precious).await);
    assert!(server.has(&child).await);
}

#[tests::second_tier]
async fn kubernetes_workloads_and_services_restore_alongside_originals() {
    let test = "kubernetes_workloads_and_services_restore_alongside_originals";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    // The server accepts a duplicate environment variable, but cannot merge it.
    let variables = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]);
    let labels = json!({"app": "web"});
    let web = json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [
            {"name": "web", "image": "web:1", "env": variables}]}}}});
    let workloads = "/apis/apps/v1/namespaces/shop/deployments";
    server.create(workloads, &web).await;
    let service = json!({"metadata": {"name": "web"}, "spec": {"type": "NodePort", "selector": labels,
        "ports": [{"port": 80}]}});
    server.create(&format!("{SHOP}/services"), &service).await;
    let plain = json!({"metadata": {"name": "inner"}, "spec": {"ports": [{"port": 80}]}});
    server.create(&format!("{SHOP}/services"), &plain).await;
    let claim = json!({"metadata": {"name": "data"}, "spec": {"volumeName": "disk",
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    server.create(&format!("{SHOP}/persistentvolumeclaims"), &claim).await;
    let finished = json!({"metadata": {"name": "migrate"}, "spec": {"template": {"spec": {
        "restartPolicy": "Never", "containers": [{"name": "m", "image": "m:1"}]}}}});
    let jobs = "/apis/batch/v1/namespaces/shop/jobs";
    let mut done = server.create(jobs, &finished).await;
    done["status"] = json!({"startTime": "2026-12-01T00:00:00Z", "completionTime": "2026-12-01T00:00:01Z",
        "succeeded": 1, "conditions": [
            {"type": "SuccessCriteriaMet", "status": "True", "lastTransitionTime": "2026-12-01T00:00:01Z"},
            {"type": "Complete", "status": "True", "lastTransitionTime": "2026-12-01T00:00:01Z"}]});
    server.request("PUT", &format!("{jobs}/migrate/status"), Some(&done)).await.expect("a status");
    assert_eq!(agent.backup().await, 1);

    let path = format!("{workloads}/web");
    server.delete(&path).await;
    server.delete(&format!("{jobs}/migrate?propagationPolicy=Background")).await;
    let report = restore(&agent, &server, &["-n", "shop"]).await.success().json();
    assert_eq!(outcome(&report, "apps/Deployment/shop/web"), "created");
    // The completed Job is not restored.
    assert!(!server.has(&format!("{jobs}/migrate")).await);
    let variables_of = async |path: &str| {
        server.get(path).await["spec"]["template"]["spec"]["containers"][0]["env"].clone()
    };
    assert_eq!(variables_of(&path).await, variables);
    let scaled = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 5}});
    server.apply(&path, &scaled).await;
    let overwrite = ["-n", "shop", "--on-conflict", "overwrite"];
    let tried = restore(&agent, &server, &[&overwrite[..], &["--dry-run"]].concat()).await;
    assert_eq!(outcome(&tried.success().json(), "apps/Deployment/shop/web"), "overwritten");
    assert_eq!(server.get(&path).await["spec"]["replicas"], 5);
    let report = restore(&agent, &server, &overwrite).await.success().json();
    assert_eq!(outcome(&report, "apps/Deployment/shop/web"), "overwritten");
    assert_eq!(server.get(&path).await["spec"]["replicas"], 1);

    // A copy gets its own IP, node port and volume, and its namespace is created.
    let copy = ["--include", "**/shop/*", "--exclude", "apps/**", "--map-namespace", "shop=lab"];
    let report = restore(&agent, &server, &copy).await.success().json();
    for path in
        ["core/Namespace/lab", "core/Service/lab/web", "core/PersistentVolumeClaim/lab/data"]
    {
        assert_eq!(outcome(&report, path), "created", "{}", note(&report, path));
    }
    let lab = server.get("/api/v1/namespaces/lab/persistentvolumeclaims/data").await;
    assert_eq!(lab["spec"]["volumeName"], Value::Null);
    let again = restore(&agent, &server, &copy).await.success().json();
    assert_eq!((&again["totals"]["create"], &again["totals"]["conflict"]), (&json!(0), &json!(0)));
    // A recreated Service has a different IP, which does not count as a difference.
    let services = format!("{SHOP}/services");
    let inner = format!("{services}/inner");
    let address = server.get(&inner).await["spec"]["clusterIP"].clone();
    server.delete(&inner).await;
    let mut taker = plain.clone();
    (taker["metadata"]["name"], taker["spec"]["clusterIP"]) = (json!("taker"), address.clone());
    server.create(&services, &taker).await;
    server.create(&services, &plain).await;
    assert_ne!(server.get(&inner).await["spec"]["clusterIP"], address);
    let _ = restore(&agent, &server, &["--kind", "Service", "-n", "shop"]).await.success();
    // A deleted Service whose IP is taken is restored with a new one.
    server.delete(&inner).await;
    let report =
        restore(&agent, &server, &["--kind", "Service", "-n", "shop"]).await.success().json();
    let message = note(&report, "core/Service/shop/inner");
    assert!(message.contains("cluster IP"), "{message}");

    // The Service has since become a NodePort, and its original type does not allow the node port.
    let opened = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "inner"},
        "spec": {"type": "NodePort"}});
    server.apply(&inner, &opened).await;
    assert!(server.get(&inner).await["spec"]["ports"][0]["nodePort"].is_u64());
    let arguments = ["--include", "core/Service/shop/inner", "--on-conflict", "overwrite"];
    let report = restore(&agent, &server, &arguments).await.success().json();
    assert_eq!(outcome(&report, "core/Service/shop/inner"), "overwritten");
    assert_eq!(server.get(&inner).await["spec"]["type"], "ClusterIP");
}

#[tests::second_tier]
async fn kubernetes_objects_restore_where_plain_apply_fails() {
    let test = "kubernetes_objects_restore_where_plain_apply_fails";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let labels = json!({"app": "web"});
    let web = |strategy: Value| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"selector": {"matchLabels": labels}, "strategy": strategy, "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "web", "image": "web:1"}]}}}})
    };
    let workloads = "/apis/apps/v1/namespaces/shop/deployments";
    server.create(workloads, &web(json!({"type": "Recreate"}))).await;
    // This schema later loses a field.
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let mut boats = crate::kubernetes::backup::change::boat_crd();
    let spec = |fields: Value| {
        json!({"openAPIV3Schema": {"type": "object", "properties": {
        "spec": {"type": "object", "properties": fields}}}})
    };
    let number = json!({"type": "integer"});
    boats["spec"]["versions"][0]["schema"] = spec(json!({"length": number, "masts": number}));
    server.create(definitions, &boats).await;
    let all = "/apis/example.com/v1/namespaces/shop/boats";
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "one"},
        "spec": {"length": 7, "masts": 2}});
    until("its kind is served", async || server.request("POST", all, Some(&boat)).await.ok()).await;
    // An operator would regenerate this Secret with a new password if it found the Boat without it.
    let one = format!("{all}/one");
    let belongs = json!([{"apiVersion": "example.com/v1", "kind": "Boat", "name": "one",
        "uid": uid(&server, &one).await}]);
    let secrets = format!("{SHOP}/secrets");
    let secret =
        json!({"metadata": {"name": "key", "ownerReferences": belongs}, "data": {"k": "MQ=="}});
    server.create(&secrets, &secret).await;
    // A leader lock owned by a pod that no longer exists.
    let pod = json!({"metadata": {"name": "operator-0"},
        "spec": {"containers": [{"name": "o", "image": "o:1"}]}});
    server.create(&format!("{SHOP}/pods"), &pod).await;
    let first = format!("{SHOP}/pods/operator-0");
    let lock = json!({"metadata": {"name": "operator-lock", "ownerReferences": [
        {"apiVersion": "v1", "kind": "Pod", "name": "operator-0", "uid": uid(&server, &first).await}]}});
    server.create(&format!("{SHOP}/configmaps"), &lock).await;
    server.delete(&format!("{first}?gracePeriodSeconds=0")).await;
    assert_eq!(agent.backup().await, 1);

    // The server's defaults for `RollingUpdate` are invalid with `Recreate`.
    let rolling = web(json!({"type": "RollingUpdate"}));
    let path = format!("{workloads}/web");
    server.request("PUT", &path, Some(&rolling)).await.expect("it is changed");
    boats["spec"]["versions"][0]["schema"] = spec(json!({"length": number}));
    let definition = format!("{definitions}/boats.example.com");
    boats["metadata"] = server.get(&definition).await["metadata"].clone();
    server.request("PUT", &definition, Some(&boats)).await.expect("it is changed");
    server.delete(&one).await;
    server.delete(&format!("{secrets}/key")).await;
    server.delete(&format!("{SHOP}/configmaps/operator-lock")).await;
    until("the field is not known any more", async || {
        let mut probe = boat.clone();
        probe["metadata"]["name"] = json!("probe");
        let made = server.request("POST", &format!("{all}?dryRun=All"), Some(&probe)).await.ok()?;
        made["spec"]["masts"].is_null().then_some(())
    })
    .await;
    let arguments = ["-n", "shop", "--on-conflict", "overwrite"];
    let done = restore(&agent, &server, &arguments).await;
    let report = done.json();
    assert_eq!(outcome(&report, "apps/Deployment/shop/web"), "overwritten");
    assert_eq!(server.get(&path).await["spec"]["strategy"], json!({"type": "Recreate"}));
    // The object is restored, and the field that the schema dropped is reported.
    assert_eq!(outcome(&report, "example.com/Boat/shop/one"), "not-equal");
    assert_eq!(
        note(&report, "example.com/Boat/shop/one"),
        "it differs in spec.masts, because the API server dropped or changed fields"
    );
    assert_eq!(outcome(&report, "core/Secret/shop/key"), "created");
    assert_eq!(note(&report, "core/Secret/shop/key"), "");
    let owner = server.get(&format!("{secrets}/key")).await["metadata"]["ownerReferences"].clone();
    assert_eq!((&owner[0]["uid"], &owner[1]), (&uid(&server, &one).await, &Value::Null));
    assert_eq!(outcome(&report, "core/ConfigMap/shop/operator-lock"), "skipped");
    assert!(!server.has(&format!("{SHOP}/configmaps/operator-lock")).await);
}
