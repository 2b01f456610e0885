//! Tests restoring the Prometheus Operator's objects with only the recovery key.

use std::path::Path;

use serde_json::{Value, json};
use tests::KubeServer;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::restore;

/// Returns all objects in the YAML files under a directory, ordered by file name.
fn manifests(directory: &Path) -> Vec<Value> {
    let mut files: Vec<_> = walkdir::WalkDir::new(directory)
        .into_iter()
        .map(|entry| entry.expect("the data is readable").into_path())
        .filter(|path| path.extension().is_some_and(|e| e == "yaml"))
        .collect();
    files.sort();
    let mut objects = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("the data is readable");
        let found: Vec<Value> = serde_saphyr::from_multiple(&text)
            .unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        for object in found.into_iter().filter(Value::is_object) {
            match object["items"].as_array() {
                Some(items) => objects.extend(items.iter().cloned()),
                None => objects.push(object),
            }
        }
    }
    objects
}

/// Returns the API path of an object of a built-in kind or a kind defined by these files.
fn path_of(object: &Value, plurals: &[(String, String, bool)]) -> String {
    let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let (version, kind, name) = (text("/apiVersion"), text("/kind"), text("/metadata/name"));
    let (_, plural, namespaced) = plurals
        .iter()
        .find(|(known, _, _)| known == &format!("{version}/{kind}"))
        .unwrap_or_else(|| panic!("{version}/{kind} is not served"));
    let root = if version.contains('/') { "/apis" } else { "/api" };
    let namespace = match (*namespaced, text("/metadata/namespace")) {
        (false, _) => String::new(),
        (true, "") => "/namespaces/default".to_owned(),
        (true, namespace) => format!("/namespaces/{namespace}"),
    };
    format!("{root}/{version}{namespace}/{plural}/{name}")
}

async fn plurals(server: &KubeServer) -> Vec<(String, String, bool)> {
    let mut versions = vec![("/api/v1".to_owned(), "v1".to_owned())];
    let groups = server.get("/apis").await;
    for group in groups["groups"].as_array().expect("groups") {
        for version in group["versions"].as_array().expect("versions") {
            let version = version["groupVersion"].as_str().expect("a version").to_owned();
            versions.push((format!("/apis/{version}"), version));
        }
    }
    let mut plurals = Vec::new();
    for (path, version) in versions {
        // Skip aggregated APIs whose server is not running.
        let Ok(found) = server.request("GET", &path, None).await else { continue };
        for kind in found["resources"].as_array().expect("resources") {
            let text = |field: &str| kind[field].as_str().unwrap_or_default().to_owned();
            if !text("name").contains('/') {
                let known = format!("{version}/{}", text("kind"));
                plurals.push((known, text("name"), kind["namespaced"] == json!(true)));
            }
        }
    }
    plurals
}

async fn wait_until_served(
    server: &KubeServer,
    group: &str,
    kinds: usize,
) -> Vec<(String, String, bool)> {
    tests::wait::until("the defined kinds are served", async || {
        let plurals = plurals(server).await;
        let count = |group: &str| plurals.iter().filter(|(k, _, _)| k.starts_with(group)).count();
        let is_served = count(group) >= kinds && count("appcatalog.appscode.com/") > 0;
        is_served.then_some(plurals)
    })
    .await
}

#[tests::second_tier]
async fn kubernetes_prometheus_restores_with_only_recovery_key() {
    let test = "kubernetes_prometheus_restores_with_only_recovery_key";
    let Some(data) = tests::skip::kube_prometheus() else {
        tests::skip::skip(test, "../shared/data/kube-prometheus is missing");
        return;
    };
    let Some((fleet, server, agent)) = start_cluster(test, "").await else { return };
    let mut objects = manifests(&data.join("manifests/setup"));
    objects.extend(manifests(&data.with_file_name("crds")));
    let plural = plurals(&server).await;
    let definitions = objects.iter().filter(|o| o["kind"] == "CustomResourceDefinition").count();
    for object in &objects {
        server.apply(&path_of(object, &plural), object).await;
    }
    assert!(definitions > 10, "{definitions} definitions");
    let plural = wait_until_served(&server, "monitoring.coreos.com/", 10).await;
    let known = objects.clone();
    for object in manifests(&data.join("manifests")) {
        if known.contains(&object) {
            continue;
        }
        let path = path_of(&object, &plural);
        server.apply(&path, &object).await;
        objects.push(object);
    }
    assert!(objects.len() > 90, "{} objects", objects.len());
    // An AppBinding that advertises an application's address.
    let binding = json!({"apiVersion": "appcatalog.appscode.com/v1alpha1", "kind": "AppBinding",
        "metadata": {"name": "vault", "namespace": "default"},
        "spec": {"type": "kubevault.com/vault", "clientConfig":
            {"service": {"name": "vault", "scheme": "https", "port": 8200}}}});
    server.apply(&path_of(&binding, &plural), &binding).await;
    objects.push(binding);
    let admin = server.kubeconfig("admin");
    let admin = admin.to_str().expect("test paths are UTF-8");
    let found = agent.cli.json(&["source", "discover", "--kubeconfig", admin]).await;
    let application = &found["applications"][0];
    assert_eq!((&application["name"], &application["source"]), (&json!("vault"), &json!("vault")));
    assert_eq!(application["address"], "https://vault.default.svc:8200");
    assert_eq!(agent.backup().await, 1);

    // Start a second, empty cluster without controllers.
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let empty = KubeServer::start(test, &directory).await.expect("it started once already");
    let refused = restore(&agent, &empty, &[]).await;
    assert_eq!((refused.exit, refused.error().0.as_str()), (6, "WRONG_CLUSTER"));
    assert!(!empty.has("/api/v1/namespaces/monitoring").await);
    let recovery = fleet.recovery_files().with_file_name("recovery.key");
    let kubeconfig = empty.kubeconfig("admin");
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let (recovery, kubeconfig) = (text(&recovery), text(&kubeconfig));
    let arguments = [
        "restore",
        "--cluster",
        &agent.cluster,
        "--to-kubernetes",
        "--kubeconfig",
        &kubeconfig,
        "--recovery-key",
        &recovery,
        "--into-cluster",
        "test",
        "--on-conflict",
        "overwrite",
        "--safety-dir",
        &text(&directory),
    ];
    let mut other = arguments;
    other[9] = "another";
    let refused = agent.cli.run(&other).await;
    assert_eq!(refused.error().0, "WRONG_CLUSTER", "{}", refused.stderr);
    assert!(
        ["--into-cluster", "\"another\"", "\"test\""]
            .iter()
            .all(|part| refused.error().1.contains(part))
    );
    let done = agent.cli.run(&arguments).await;
    let report = done.success().json();
    let made = report["totals"]["create"].as_u64().expect("a number");
    assert!(made as usize >= objects.len() - 5, "{made} of {}", objects.len());

    // Compare the user-written fields of every object.
    let plural = wait_until_served(&empty, "monitoring.coreos.com/", 10).await;
    for object in &objects {
        let path = path_of(object, &plural);
        let (here, there) = (server.get(&path).await, empty.get(&path).await);
        for field in ["spec", "data", "rules", "subjects", "roleRef", "webhooks", "stringData"] {
            assert_eq!(there[field], here[field], "{path} {field}");
        }
        for field in ["labels", "annotations", "name", "namespace"] {
            assert_eq!(there["metadata"][field], here["metadata"][field], "{path} {field}");
        }
    }
    // A second restore has nothing to do.
    let again = agent.cli.run(&arguments).await;
    let totals = again.success().json()["totals"].clone();
    assert_eq!((&totals["create"], &totals["overwrite"]), (&json!(0), &json!(0)), "{totals}");
}
