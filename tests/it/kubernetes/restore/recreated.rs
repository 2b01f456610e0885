//! Tests that recreated objects regain their volume bindings, status and owners.

use serde_json::{Value, json};
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{SHOP, note, outcome, restore};

#[tests::second_tier]
async fn kubernetes_a_restored_volume_binds_to_its_pvc() {
    let test = "kubernetes_a_restored_volume_binds_to_its_pvc";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else {
        return;
    };
    server.start_controllers();
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let (volumes, claims) = ("/api/v1/persistentvolumes", format!("{SHOP}/persistentvolumeclaims"));
    let volume = json!({"metadata": {"name": "disk"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/nowhere"}}});
    server.create(volumes, &volume).await;
    let claim = json!({"metadata": {"name": "data"}, "spec": {"storageClassName": "",
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    server.create(&claims, &claim).await;
    // This PVC's volume exists neither in the cluster nor in any backup.
    let mut other = claim.clone();
    (other["metadata"]["name"], other["spec"]["volumeName"]) = (json!("other"), json!("nowhere"));
    server.create(&claims, &other).await;
    let (volume, claim) = (format!("{volumes}/disk"), format!("{claims}/data"));
    let bound = async || {
        let phase = async |path: &str| server.get(path).await["status"]["phase"].clone();
        (phase(&volume).await == "Bound" && phase(&claim).await == "Bound").then_some(())
    };
    until("they are bound", bound).await;
    assert_eq!(agent.backup().await, 1);
    for path in [&claim, &volume] {
        server.delete(path).await;
        until("it is gone", async || (!server.has(path).await).then_some(())).await;
    }
    let done = restore(&agent, &server, &[]).await;
    assert_eq!(outcome(&done.success().json(), "core/PersistentVolume/disk"), "created");
    until("they are bound again", bound).await;
    // Fields that the controller adds do not count as differences.
    let again = restore(&agent, &server, &[]).await;
    assert_eq!(again.success().json()["totals"]["create"], json!(0));

    // An overwritten volume keeps its PVC's UID, without which the PVC would be lost.
    let labelled = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "disk", "labels": {"new": "1"}}});
    server.apply(&volume, &labelled).await;
    let done = restore(&agent, &server, &["--on-conflict", "overwrite"]).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/PersistentVolume/disk"), "overwritten");
    let (disk, data) = (server.get(&volume).await, server.get(&claim).await);
    assert_eq!(disk["metadata"]["labels"], Value::Null);
    assert_eq!(disk["spec"]["claimRef"]["uid"], data["metadata"]["uid"]);
    until("they are bound", bound).await;

    // If only the PVC is deleted, its volume is released and would not bind to a new PVC with the
    // same name.
    server.delete(&claim).await;
    let released =
        async || (server.get(&volume).await["status"]["phase"] == "Released").then_some(());
    until("the volume is released", released).await;
    let report = restore(&agent, &server, &["-n", "shop"]).await.success().json();
    assert_eq!(outcome(&report, "core/PersistentVolumeClaim/shop/data"), "created");
    until("they are bound again", bound).await;

    // A volume is cluster-scoped, but is restored with the namespace of its PVC.
    let other = format!("{claims}/other");
    for path in [&claim, &other, &volume] {
        server.delete(path).await;
        until("it is gone", async || (!server.has(path).await).then_some(())).await;
    }
    let report = restore(&agent, &server, &["-n", "shop"]).await.success().json();
    assert_eq!(outcome(&report, "core/PersistentVolume/disk"), "created");
    let message = note(&report, "core/PersistentVolumeClaim/shop/other");
    assert!(message.contains("new volume"), "{message}");
    assert_eq!(server.get(&other).await["spec"]["volumeName"], Value::Null);
    until("they are bound again", bound).await;
}

#[tests::second_tier]
async fn kubernetes_status_is_restored_on_created_objects() {
    let test = "kubernetes_status_is_restored_on_created_objects";
    let policy = "status = [\"example.com/Boat\", \"example.com/Raft\"]\n";
    let Some((_fleet, server, agent)) = start_cluster(test, policy).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    // One kind has a status subresource. In the other, status is an ordinary field.
    let mut boats = crate::kubernetes::backup::change::boat_crd();
    let mut rafts = boats.clone();
    boats["spec"]["versions"][0]["subresources"] = json!({"status": {}});
    rafts["metadata"]["name"] = json!("rafts.example.com");
    rafts["spec"]["names"] =
        json!({"kind": "Raft", "plural": "rafts", "singular": "raft", "listKind": "RaftList"});
    let kept = json!({"phase": "AtSea", "crew": ["ann", "bo"]});
    let mut paths = Vec::new();
    for (definition, kind, plural) in [(&boats, "Boat", "boats"), (&rafts, "Raft", "rafts")] {
        server.create(definitions, definition).await;
        let all = format!("/apis/example.com/v1/namespaces/shop/{plural}");
        let object = json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": "one"},
            "spec": {"length": 7}, "status": kept});
        until("its kind is served", async || {
            server.request("POST", &all, Some(&object)).await.ok()
        })
        .await;
        paths.push(format!("{all}/one"));
    }
    let status = async |path: &str| server.get(path).await["status"].clone();
    assert_eq!((status(&paths[0]).await, status(&paths[1]).await), (Value::Null, kept.clone()));
    let mut boat = server.get(&paths[0]).await;
    boat["status"] = kept.clone();
    server.request("PUT", &format!("{}/status", paths[0]), Some(&boat)).await.expect("a status");
    assert_eq!(agent.backup().await, 1);

    for path in &paths {
        server.delete(path).await;
    }
    let report = restore(&agent, &server, &[]).await.success().json();
    assert_eq!(outcome(&report, "example.com/Boat/shop/one"), "created");
    assert_eq!((status(&paths[0]).await, status(&paths[1]).await), (kept.clone(), kept.clone()));

    // An existing status is newer and is kept. An empty one indicates an interrupted restore and is
    // filled in.
    let newer = json!({"phase": "Ashore"});
    for (current, expected) in [(&newer, &newer), (&json!({}), &kept)] {
        let mut boat = server.get(&paths[0]).await;
        boat["status"] = current.clone();
        server
            .request("PUT", &format!("{}/status", paths[0]), Some(&boat))
            .await
            .expect("a status");
        let report = restore(&agent, &server, &[]).await.success().json();
        assert_eq!(outcome(&report, "example.com/Boat/shop/one"), "unchanged");
        assert_eq!(status(&paths[0]).await, *expected);
    }
    // A copy starts without a status.
    let copy = ["--kind", "Boat", "--map-namespace", "shop=lab"];
    let _ = restore(&agent, &server, &copy).await.success();
    let copied = "/apis/example.com/v1/namespaces/lab/boats/one";
    assert_eq!(status(copied).await, Value::Null);
}

/// A namespace can have an owner, such as a tenant, and the cluster deletes a token Secret whose
/// ServiceAccount is missing.
#[tests::second_tier]
async fn kubernetes_owned_namespace_and_token_are_restored() {
    let test = "kubernetes_owned_namespace_and_token_are_restored";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    server.start_controllers();
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    server.create(roles, &json!({"metadata": {"name": "tenant"}})).await;
    let uid = async |path: &str| server.get(path).await["metadata"]["uid"].clone();
    let tenant = format!("{roles}/tenant");
    let owner = json!([{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "name": "tenant", "uid": uid(&tenant).await}]);
    let namespace = json!({"metadata": {"name": "shop", "ownerReferences": owner}});
    server.create("/api/v1/namespaces", &namespace).await;
    let account = json!({"metadata": {"name": "robot"}});
    server.create(&format!("{SHOP}/serviceaccounts"), &account).await;
    let secret = json!({"type": "kubernetes.io/service-account-token", "metadata": {"name": "robot",
        "annotations": {"kubernetes.io/service-account.name": "robot"}}});
    server.create(&format!("{SHOP}/secrets"), &secret).await;
    let path = format!("{SHOP}/secrets/robot");
    let token = async || {
        let found = server.request("GET", &path, None).await.ok()?;
        found["data"]["token"].as_str().map(str::to_owned)
    };
    let first = until("the account has a token", token).await;
    assert_eq!(agent.backup().await, 1);

    // While the ServiceAccount exists, its token is still valid and is restored.
    server.delete(&path).await;
    let _ = restore(&agent, &server, &["-n", "shop"]).await.success();
    assert_eq!(token().await, Some(first.clone()));

    // After everything is deleted, the restored ServiceAccount is a new one and gets a new token.
    server.delete(&tenant).await;
    until("the namespace is gone", async || (!server.has(SHOP).await).then_some(())).await;
    let chosen = [
        "--include",
        "core/**/shop/**",
        "--include",
        "core/Namespace/shop",
        "--include",
        "rbac.authorization.k8s.io/ClusterRole/tenant",
    ];
    let done = restore(&agent, &server, &chosen).await;
    let report = done.success().json();
    for path in ["core/Namespace/shop", "core/ServiceAccount/shop/robot", "core/Secret/shop/robot"]
    {
        assert_eq!(outcome(&report, path), "created", "{}", note(&report, path));
    }
    assert_eq!(note(&report, "core/Namespace/shop"), "");
    let owner = server.get(SHOP).await["metadata"]["ownerReferences"][0]["uid"].clone();
    assert_eq!(owner, uid(&tenant).await);
    let second = until("the account has a token", token).await;
    assert_ne!(second, first);
    let again = restore(&agent, &server, &chosen).await.success().json();
    assert_eq!((&again["totals"]["create"], &again["totals"]["overwrite"]), (&json!(0), &json!(0)));
}
