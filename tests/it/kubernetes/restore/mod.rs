//! Tests of restoring Kubernetes objects from a backup, against a real API server and etcd.

mod fidelity;
mod files;
mod manifests;
mod operands;
mod own_permissions;
mod strategic_patches;
mod subset;
mod transforms;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::host::tree::Tree;
use tests::wait::until;
use tests::{Agent, KubeProxy, KubeProxyFault, KubeServer, SharedFleet};

use crate::kubernetes::backup::start_cluster;

/// Starts a fleet, an API server, and an agent that watches it.
async fn start_watched_cluster(test: &str) -> Option<(SharedFleet, KubeServer, Agent)> {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let server = KubeServer::start(test, &directory).await?;
    let fleet = SharedFleet::fleet().await;
    let kubeconfig = server.kubeconfig("admin");
    let table =
        format!("[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n", kubeconfig.display());
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &table).await;
    Some((fleet, server, agent))
}

/// Restores the newest backup into `server` with the agent's cluster key.
pub(crate) async fn restore(agent: &Agent, server: &KubeServer, more: &[&str]) -> CliOutput {
    agent.cli.run(&arguments(agent, server, more)).await
}

/// Restores the newest backup through `kubeconfig`, for example via a proxy or as another user.
pub(crate) async fn restore_by(agent: &Agent, kubeconfig: &Path, more: &[&str]) -> CliOutput {
    agent.cli.run(&arguments_by(agent, kubeconfig, more)).await
}

fn arguments(agent: &Agent, server: &KubeServer, more: &[&str]) -> Vec<String> {
    arguments_by(agent, &server.kubeconfig("admin"), more)
}

pub(crate) fn arguments_by(agent: &Agent, kubeconfig: &Path, more: &[&str]) -> Vec<String> {
    let kek = agent.kek();
    let safety = agent.directory().join("safety");
    std::fs::create_dir_all(&safety).expect("a directory can be made");
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let (kek, kubeconfig, safety) = (text(&kek), text(kubeconfig), text(&safety));
    let mut arguments = vec![
        "restore",
        "--cluster",
        &agent.cluster,
        "--to-kubernetes",
        "--kubeconfig",
        &kubeconfig,
        "--kek",
        &kek,
        "--safety-dir",
        &safety,
    ];
    arguments.extend(more);
    arguments.into_iter().map(str::to_owned).collect()
}

/// Returns the outcome of one object in a restore report.
pub(crate) fn outcome(report: &Value, path: &str) -> String {
    let objects = report["report"]["objects"].as_array().expect("a report");
    let object = objects.iter().find(|object| object["path"] == path);
    let object = object.unwrap_or_else(|| panic!("{path} is not in {report}"));
    object["outcome"].as_str().expect("an outcome").to_owned()
}

const SHOP: &str = "/api/v1/namespaces/shop";

#[tokio::test]
async fn kubernetes_objects_restore_and_conflicts_are_saved_first() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_objects_restore_and_conflicts_are_saved_first", "").await
    else {
        return;
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let map = json!({"metadata": {"name": "app", "labels": {"tier": "web"}},
        "data": {"greeting": "hello"}});
    server.create(&format!("{SHOP}/configmaps"), &map).await;
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "aHVudGVyMg=="}});
    server.create(&format!("{SHOP}/secrets"), &secret).await;
    // Role names may contain almost any character.
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    server.create(roles, &json!({"metadata": {"name": "ann x#EXT#@corp?"}})).await;
    let guest = format!("{roles}/ann%20x%23EXT%23@corp%3F");
    assert_eq!(agent.backup().await, 1);

    // A restore to a directory writes only the selected objects, and no other Secret.
    for (more, written) in [
        (&["--kind", "secrets,deploy", "-n", "lab,shop"][..], "core/Secret/shop/db"),
        (&["--label", "tier=web"], "core/ConfigMap/shop/app"),
        (&["--kind=secret/db,deploy"], "core/Secret/shop/db"),
        (&["-n", "shop", "--source", "kubernetes", "--include", "app"], "core/ConfigMap/shop/app"),
    ] {
        let out = agent.directory().join(format!("chosen-{}", more.len()));
        let done = agent.restore(more, &out).await.success().json();
        let tree = Tree::read(&out);
        let files = tree.paths().filter(|path| out.join(OsStr::from_bytes(path)).is_file());
        assert_eq!(files.collect::<Vec<_>>(), [written.as_bytes()], "{more:?}: {done}");
    }
    let out = agent.directory().join("nothing");
    for (more, expected) in [
        (&["--kind", "Secret", "--label", "foo=bar"][..], &["matches"][..]),
        (&["--source", "nosuch"], &["nosuch", "kubernetes"]),
    ] {
        let done = agent.restore(more, &out).await;
        done.assert_refused(&format!("{more:?}"), Code::NothingMatches, expected);
        assert!(!out.exists(), "{more:?}");
    }
    // `--kind all` is rejected: the user may mean everything, but in `kubectl` it covers only a few
    // kinds.
    let all = ["--kind", "all"];
    for done in [agent.restore(&all, &out).await, restore(&agent, &server, &all).await] {
        done.assert_refused("all", Code::InvalidArgument, &["Secrets", "--kind all"]);
    }

    // Only the requested objects are restored after a deletion.
    server.delete(&format!("{SHOP}/secrets/db")).await;
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    server.delete(&guest).await;
    let done = restore(&agent, &server, &["--kind", "Secret", "-n", "shop"]).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "created");
    let back = server.get(&format!("{SHOP}/secrets/db")).await;
    assert_eq!(back["data"], json!({"password": "aHVudGVyMg=="}));
    let fields = &back["metadata"]["managedFields"][0]["fieldsV1"];
    assert_eq!(*fields, json!({"f:metadata": {"f:name": {}}}), "nobody else may change them");
    let _ = restore(&agent, &server, &["--exclude", "core/ConfigMap/**"]).await.success();
    assert!(!server.has(&format!("{SHOP}/configmaps/app")).await);
    assert!(server.has(&guest).await);
    let _ = restore(&agent, &server, &["--label", "tier=web"]).await.success();
    assert!(server.has(&format!("{SHOP}/configmaps/app")).await);

    // A second restore has nothing to do.
    let again = restore(&agent, &server, &[]).await;
    assert_eq!(again.success().json()["totals"]["create"], json!(0));

    // A modified Secret is a conflict. The diff hides its value, and it is overwritten only on
    // request.
    let changed = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"},
        "data": {"password": "Y2hhbmdlZA==", "more": "eA=="}});
    server.apply(&format!("{SHOP}/secrets/db"), &changed).await;
    let refused = restore(&agent, &server, &[]).await;
    assert_eq!((refused.exit, refused.error().0.as_str()), (8, "CONFLICT"));
    let diff = restore(&agent, &server, &["--diff"]).await;
    let text = diff.success().stdout.clone();
    assert!(text.contains("data.password") && text.contains("hidden"), "{text}");
    for value in ["aHVudGVyMg", "Y2hhbmdlZA", "hunter2"] {
        assert!(!text.contains(value), "{text}");
    }
    let tried = restore(&agent, &server, &["--dry-run", "--on-conflict", "overwrite"]).await;
    assert_eq!(outcome(&tried.success().json(), "core/Secret/shop/db"), "overwritten");
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);
    let done = restore(&agent, &server, &["--on-conflict", "overwrite"]).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    let back = server.get(&format!("{SHOP}/secrets/db")).await;
    assert_eq!(back["data"], json!({"password": "aHVudGVyMg=="}));

    // The overwritten data can be restored from the safety file.
    let safety = report["report"]["safety_file"].as_str().expect("a safety file").to_owned();
    let (kek, kubeconfig) = (agent.kek(), server.kubeconfig("admin"));
    let arguments = [
        "restore",
        "--from",
        &safety,
        "--to-kubernetes",
        "--on-conflict",
        "overwrite",
        "--kek",
        kek.to_str().expect("UTF-8"),
        "--kubeconfig",
        kubeconfig.to_str().expect("UTF-8"),
        "--safety-dir",
        agent.directory().to_str().expect("UTF-8"),
    ];
    let _ = agent.cli.run(&arguments).await.success();
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);

    // Restore a copy into another namespace.
    let _ =
        restore(&agent, &server, &["-n", "shop", "--map-namespace", "shop=lab"]).await.success();
    let lab = server.get("/api/v1/namespaces/lab/secrets/db").await;
    assert_eq!(lab["data"], json!({"password": "aHVudGVyMg=="}));

    // With a local agent, the overwritten data is saved in a backup instead of a safety file.
    let socket = agent.directory().join("agent.sock");
    let with_agent = ["--on-conflict", "overwrite", "--socket", socket.to_str().expect("UTF-8")];
    let report = restore(&agent, &server, &with_agent).await.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    assert_eq!(report["report"]["safety_point"], format!("{}@2", agent.cluster));
    assert_eq!(report["report"]["safety_file"], Value::Null);
    let _ = restore(&agent, &server, &["--on-conflict", "overwrite"]).await.success();
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);

    // If the newest backup lacks the object, the error names a backup that has it, however it was
    // selected.
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    let gone = agent.backup().await;
    let last = format!("core/ConfigMap/shop/app is in {}@{}", agent.cluster, gone - 1);
    for asked in [
        &["--include", "core/ConfigMap/shop/app"][..],
        &["--include", "ConfigMap/shop/app"],
        &["--include", "cm/app", "-n", "shop"],
        &["--include", "app", "--kind", "configmaps", "-n", "shop"],
    ] {
        let lost = restore(&agent, &server, asked).await;
        lost.assert_refused(&format!("{asked:?}"), Code::NothingMatches, &[&last]);
    }
    let other = restore(&agent, &server, &["--include", "secret/db", "-n", "shop"]).await;
    assert_eq!(outcome(&other.success().json(), "core/Secret/shop/db"), "unchanged");
    let kek = kek.to_str().expect("UTF-8");
    let ask = ["backup", "history", "cm", "app", "-n", "shop", "--cluster", &agent.cluster];
    let history = agent.cli.json(&[&ask[..], &["--kek", kek]].concat()).await;
    let states = &history["items"][0]["states"];
    assert_eq!((&states[0]["change"], &states[1]["change"]), (&json!("deleted"), &json!("added")));
    assert!(
        states[1]["command"].as_str().is_some_and(|command| command.contains("--to-kubernetes"))
    );
}

#[tokio::test]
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

#[tokio::test]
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
#[tokio::test]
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

#[tokio::test]
async fn kubernetes_restore_at_time_handles_conflicts_and_resumes() {
    const MAPS: usize = 400;
    let test = "kubernetes_restore_at_time_handles_conflicts_and_resumes";
    // The agent watches the cluster, so overwritten data is already in a backup.
    let Some((_fleet, server, agent)) = start_watched_cluster(test).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let secret = |password: &str| {
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"},
            "data": {"password": password}})
    };
    server.apply(&format!("{SHOP}/secrets/db"), &secret("b2xk")).await;
    for number in 0..MAPS {
        let map = json!({"metadata": {"name": format!("map-{number}")}, "data": {"k": "1"}});
        server.create(&format!("{SHOP}/configmaps"), &map).await;
    }
    agent.backup().await;
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    let listed = listed.as_array().or_else(|| listed["points"].as_array()).expect("points").clone();
    let moment = listed[0]["committed"].as_str().expect("a time").to_owned();
    server.apply(&format!("{SHOP}/secrets/db"), &secret("bmV3")).await;
    agent.backup().await;

    let at = ["--at", moment.as_str(), "-n", "shop"];
    let done = restore(&agent, &server, &[&at[..], &["--on-conflict", "skip"]].concat()).await;
    assert_eq!(outcome(&done.success().json(), "core/Secret/shop/db"), "skipped");
    let db = format!("{SHOP}/secrets/db");
    assert_eq!(server.get(&db).await["data"]["password"], "bmV3");
    let done = restore(&agent, &server, &[&at[..], &["--on-conflict", "overwrite"]].concat()).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    assert_eq!(server.get(&db).await["data"]["password"], "b2xk");
    // The newest backup has the overwritten data, so no safety file was needed.
    let report = &report["report"];
    assert!(
        report["safety_point"]
            .as_str()
            .is_some_and(|p| p.starts_with(&format!("{}@", agent.cluster))),
        "{report}"
    );
    assert_eq!(report["safety_file"], Value::Null);
    let held = agent.cli.json(&["backup", "holds"]).await;
    let mut held = held.as_array().expect("a list").iter();
    assert!(held.any(|held| held["point"] == report["safety_point"]), "{report}");

    // Kill the restore halfway and run it again.
    let maps = format!("{SHOP}/configmaps");
    server.delete(&maps).await;
    let count = async || {
        let found = server.get(&maps).await;
        found["items"].as_array().map_or(0, Vec::len)
    };
    assert_eq!(count().await, 0);
    let proxy = KubeProxy::start(&server).await;
    let never = KubeProxyFault::Held(Arc::default());
    proxy.add_after(20, &["POST", "/configmaps?"], 1, never);
    let arguments = arguments_by(&agent, &proxy.kubeconfig(), &at);
    let mut running = agent.cli.command(&arguments).spawn().expect("it starts");
    tests::until("some are back", async || (count().await > 10).then_some(())).await;
    running.kill().expect("it runs");
    running.wait().expect("it ends");
    let left = MAPS - count().await;
    assert!(left > 0, "it was done before it was killed");
    let done = agent.cli.run(&arguments).await;
    let totals = done.success().json()["totals"].clone();
    // Some requests may have been in flight when it was killed.
    assert!(totals["create"].as_u64().expect("a number") as usize <= left, "{totals}");
    assert_eq!(count().await, MAPS);
}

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

#[tokio::test]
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

/// Returns the note for one object in a restore report.
pub(crate) fn note(report: &Value, path: &str) -> String {
    let objects = report["report"]["objects"].as_array().expect("a report");
    let object = objects.iter().find(|object| object["path"] == path);
    let object = object.unwrap_or_else(|| panic!("{path} is not in {report}"));
    object["note"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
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
        ("core/ConfigMap/shop/fixed", "failed", "--on-conflict recreate"),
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
