//! Tests that bad input fails only the objects that it affects.

use std::path::Path;

use serde_json::json;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

#[tests::second_tier]
async fn kubernetes_bad_input_fails_only_affected_objects() {
    let test = "kubernetes_bad_input_fails_only_affected_objects";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    let map = |name: &str| json!({"metadata": {"name": name}, "data": {"k": "1"}});
    for namespace in ["shop", "stuck"] {
        let object = json!({"metadata": {"name": namespace}});
        server.create("/api/v1/namespaces", &object).await;
    }
    let maps = "/api/v1/namespaces/shop/configmaps";
    for name in ["fine", "denied", "parent"] {
        server.create(maps, &map(name)).await;
    }
    let fixed = json!({"metadata": {"name": "fixed"}, "immutable": true, "data": {"k": "1"}});
    server.create(maps, &fixed).await;
    let mut picky = fixed.clone();
    picky["metadata"]["name"] = json!("picky");
    server.create(maps, &picky).await;
    let parent = server.get(&format!("{maps}/parent")).await;
    let old_uid = parent["metadata"]["uid"].clone();
    let mut child = map("child");
    child["metadata"]["ownerReferences"] = json!([
        {"apiVersion": "v1", "kind": "ConfigMap", "name": "parent", "uid": old_uid}]);
    server.create(maps, &child).await;
    server.create("/api/v1/namespaces/stuck/configmaps", &map("inside")).await;
    assert_eq!(agent.backup().await, 1);

    for name in ["fine", "denied", "parent", "child", "fixed"] {
        server.delete(&format!("{maps}/{name}")).await;
    }
    let mut other = fixed.clone();
    other["data"]["k"] = json!("2");
    server.create(maps, &other).await;
    server.delete(&format!("{maps}/picky")).await;
    other["metadata"]["name"] = json!("picky");
    server.create(maps, &other).await;
    // No controller is running, so the namespace stays terminating.
    server.delete("/api/v1/namespaces/stuck/configmaps/inside").await;
    server.delete("/api/v1/namespaces/stuck").await;
    let mut stuck = server.get("/api/v1/namespaces/stuck").await;
    stuck["status"]["conditions"] = json!([
        {"type": "NamespaceDeletionDiscoveryFailure", "status": "True", "message": "metrics is stale"},
        {"type": "NamespaceContentRemaining", "status": "False", "message": "all is removed"}]);
    server
        .request("PUT", "/api/v1/namespaces/stuck/status", Some(&stuck))
        .await
        .expect("its status");
    let policies = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({"metadata": {"name": "no-denied"}, "spec": {"failurePolicy": "Fail",
        "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
            "operations": ["CREATE", "UPDATE"], "resources": ["configmaps"]}]},
        "validations": [{"expression": "object.metadata.name != 'denied' && \
            (object.metadata.name != 'picky' || object.data.k != '1')",
            "message": "not for this cluster"}]}});
    server.create(&format!("{policies}/validatingadmissionpolicies"), &policy).await;
    let binding = json!({"metadata": {"name": "no-denied"},
        "spec": {"policyName": "no-denied", "validationActions": ["Deny"]}});
    server.create(&format!("{policies}/validatingadmissionpolicybindings"), &binding).await;
    tests::wait::until("the policy is enforced", async || {
        let tried = format!("{maps}?dryRun=All");
        server.request("POST", &tried, Some(&map("denied"))).await.err()
    })
    .await;

    let only = ["-n", "shop", "-n", "stuck", "--on-conflict"];
    let done = restore(&agent, &server, &[&only[..], &["overwrite"]].concat()).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    let report = done.json();
    for (path, expected, message) in [
        ("core/ConfigMap/shop/fine", "created", ""),
        ("core/ConfigMap/shop/parent", "created", ""),
        ("core/ConfigMap/shop/child", "created", ""),
        ("core/ConfigMap/shop/denied", "failed", "not for this cluster"),
        ("core/ConfigMap/shop/fixed", "failed", "immutable"),
        ("core/Namespace/stuck", "failed", "(metrics is stale)"),
        ("core/ConfigMap/stuck/inside", "failed", "being terminated"),
    ] {
        assert_eq!(outcome(&report, path), expected, "{path}: {}", note(&report, path));
        assert!(note(&report, path).contains(message), "{path}: {}", note(&report, path));
    }
    // The owner reference points to the restored owner's new UID.
    let (parent, child) =
        (server.get(&format!("{maps}/parent")).await, server.get(&format!("{maps}/child")).await);
    assert_ne!(parent["metadata"]["uid"], old_uid);
    assert_eq!(child["metadata"]["ownerReferences"][0]["uid"], parent["metadata"]["uid"]);

    // Recreating an object waits for the garbage collector to handle its dependents.
    server.start_controllers();
    let recreate = ["--include", "core/ConfigMap/shop/fixed", "--on-conflict", "recreate"];
    let done = restore(&agent, &server, &recreate).await;
    assert_eq!(outcome(&done.success().json(), "core/ConfigMap/shop/fixed"), "recreated");
    assert_eq!(server.get(&format!("{maps}/fixed")).await["data"]["k"], "1");

    // An object is not deleted if the server would reject its recreation.
    let uid = async || server.get(&format!("{maps}/picky")).await["metadata"]["uid"].clone();
    let before = uid().await;
    let recreate = ["--include", "core/ConfigMap/shop/picky", "--on-conflict", "recreate"];
    let done = restore(&agent, &server, &recreate).await;
    assert_eq!(done.exit, 6, "{}", done.stderr);
    let message = note(&done.json(), "core/ConfigMap/shop/picky");
    assert!(
        message.contains("not for this cluster") && message.contains("not changed"),
        "{message}"
    );
    assert_eq!(uid().await, before);
    assert_eq!(server.get(&format!("{maps}/picky")).await["data"]["k"], "2");

    // Use an invalid or expired token.
    let stranger = server.kubeconfig_with("nobody", "expired");
    let kek = agent.kek();
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let arguments = [
        "restore",
        "--cluster",
        &agent.cluster,
        "--to-kubernetes",
        "--kubeconfig",
        &text(&stranger),
        "--kek",
        &text(&kek),
    ];
    let done = agent.cli.run(&arguments).await;
    assert_eq!((done.exit, done.error().0.as_str()), (4, "UNAUTHENTICATED"), "{}", done.stderr);
}
