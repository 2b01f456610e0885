//! Tests, against a real API server, that `changes` and `history` name the field manager
//! that made a change, and never one that may not have made it.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tests::servers::kube::proxy::{KubeProxy, KubeProxyFault};
use tests::wait::until_true;
use tests::{Agent, Cli, KubeServer, text};

use crate::history::changes::{run_human_output, run_json_output};
use crate::kubernetes::backup::{newest, start_cluster};
use crate::kubernetes::restore::arguments_by;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

async fn apply(server: &KubeServer, manager: &str, path: &str, object: &Value) {
    let path = format!("{path}?fieldManager={manager}&force=true");
    server.request("PATCH", &path, Some(object)).await.expect("it is applied");
}

async fn update(server: &KubeServer, manager: &str, path: &str, change: impl FnOnce(&mut Value)) {
    let mut object = server.get(path).await;
    change(&mut object);
    let path = format!("{path}?fieldManager={manager}");
    server.request("PUT", &path, Some(&object)).await.expect("it is updated");
}

async fn create_map(server: &KubeServer, name: &str) -> String {
    let map = json!({"metadata": {"name": name}, "data": {"a": "1", "b": "1"}});
    let path = format!("{MAPS}?fieldManager=creator");
    server.create(&path, &map).await;
    format!("{MAPS}/{name}")
}

fn deployment(image: &str) -> Value {
    let labels = json!({"app": "web"});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 1, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels},
                "spec": {"containers": [{"name": "web", "image": image}]}}}})
}

/// Waits until a write gets a later `managedFields` timestamp than the writes so far.
async fn next_second() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs();
    let start = now();
    until_true("the next second starts", async || now() > start).await;
}

/// Returns the newest backup's changes, each as its object name, kind of change and managers.
async fn newest_changes(agent: &Agent) -> Vec<String> {
    let backup = format!("{}@{}", agent.cluster, newest(agent).await);
    let view = run_json_output(&[agent], &["changes", &agent.cluster, "--brief"]).await;
    let groups = view["groups"].as_array().expect("groups").iter();
    let changes = groups.flat_map(|group| group["changes"].as_array().expect("changes"));
    let describe = |change: &Value| {
        let field = |name| tests::agent::text(change, name);
        let managers = change["field_managers"].as_array().into_iter().flatten();
        let partly = (change["partly_attributed"] == true).then_some("?");
        let managers: Vec<&str> = managers.filter_map(Value::as_str).chain(partly).collect();
        let path = field("path");
        let name = path.rsplit('/').next().expect("a name");
        format!("{name} {} [{}]", field("change"), managers.join(","))
    };
    let mut changes: Vec<String> =
        changes.filter(|it| it["point"] == *backup).map(describe).collect();
    changes.sort();
    changes
}

#[tests::second_tier]
async fn kubernetes_changes_name_only_managers_that_made_them() {
    let test = "kubernetes_changes_name_only_managers_that_made_them";
    let Some((fleet, server, agent)) = start_cluster(test, "").await else { return };
    let mut paths = Vec::new();
    for name in ["edited", "twice", "trimmed", "mixed", "deleted", "reverted"] {
        paths.push(create_map(&server, name).await);
    }
    let [edited, twice, trimmed, mixed, deleted, reverted] = &paths[..] else { unreachable!() };
    apply(&server, "flux", WEB, &deployment("web:1")).await;
    agent.backup().await;

    next_second().await;
    let set = |key: &'static str, value: &'static str| {
        move |map: &mut Value| map["data"][key] = value.into()
    };
    let remove_b = |map: &mut Value| _ = map["data"].as_object_mut().expect("data").remove("b");
    update(&server, "alice", edited, set("a", "2")).await;
    update(&server, "alice", twice, set("a", "2")).await;
    update(&server, "bob", twice, set("b", "2")).await;
    update(&server, "bob", trimmed, remove_b).await;
    update(&server, "alice", mixed, set("a", "2")).await;
    update(&server, "bob", mixed, remove_b).await;
    update(&server, "alice", reverted, set("a", "2")).await;
    update(&server, "bob", reverted, set("a", "1")).await;
    server.delete(deleted).await;
    create_map(&server, "added").await;
    apply(&server, "flux", WEB, &deployment("web:2")).await;
    let status = format!("{WEB}/status");
    update(&server, "controller", &status, |web| web["status"]["replicas"] = 1.into()).await;
    let second = agent.backup().await;
    assert_eq!(
        newest_changes(&agent).await,
        [
            "added added [creator]",
            "deleted deleted []",
            "edited changed [alice]",
            "mixed changed [alice,?]",
            "trimmed changed []",
            "twice changed [alice,bob]",
            "web changed [flux]",
        ]
    );
    let changes = run_human_output(&[&agent], &["changes", &agent.cluster]).await.success().stdout;
    assert!(changes.contains("~ core/ConfigMap/default/mixed  by alice, <unknown>\n"), "{changes}");
    let history = ["history", "cm/edited", "--cluster", &agent.cluster];
    let table = run_human_output(&[&agent], &history).await.success().stdout;
    assert!(table.contains("changed by alice"), "{table}");
    let states = &run_json_output(&[&agent], &history).await["items"][0]["states"];
    assert_eq!(states[0]["field_managers"], json!(["alice"]));

    // The `scale` subresource has its own manager, provided that `replicas` had one before.
    next_second().await;
    let scale = format!("{WEB}/scale");
    update(&server, "autoscaler", &scale, |scale| scale["spec"]["replicas"] = 5.into()).await;
    update(&server, "alice", WEB, |web| web["spec"]["minReadySeconds"] = 3.into()).await;
    agent.backup().await;
    let live = server.get(WEB).await;
    assert_eq!(newest_changes(&agent).await, ["web changed [alice,autoscaler]"], "{live}");

    // A restore hands the fields back to their managers, which did not make that change.
    let (kubeconfig, kek, safety) =
        (server.kubeconfig("admin"), agent.kek(), fleet.scratch("safety"));
    let first = format!("{}@{}", agent.cluster, second - 1);
    let mut restore = vec!["restore", &first, "deploy/web", "-n", "default", "--kek", text(&kek)];
    restore.extend(["--kubeconfig", text(&kubeconfig), "--on-conflict", "overwrite"]);
    restore.extend(["--safety-dir", text(&safety)]);
    agent.cli.json(&restore).await;
    agent.backup().await;
    let live = server.get(WEB).await;
    assert_eq!(newest_changes(&agent).await, ["web changed []"], "{live}");
    let audited = crate::access::audit_restores::restore_texts(&agent).await;
    assert!(
        audited[1].starts_with("succeeded: to kubernetes; 0 created, 1 overwritten"),
        "{audited:?}"
    );
}

#[tests::second_tier]
async fn kubernetes_applied_objects_are_restored_with_one_request() {
    let test = "kubernetes_applied_objects_are_restored_with_one_request";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let object = |kind: &str, field: &str, value: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "app"}, field: {"a": value}});
    let (map, secret) = (format!("{MAPS}/app"), "/api/v1/namespaces/default/secrets/app");
    let objects = [
        (&*map, object("ConfigMap", "data", "1"), 1),
        (secret, object("Secret", "stringData", "1"), 1),
        // Its defaults have no owner, so it needs a second request.
        (WEB, deployment("web:1"), 2),
    ];
    let state = async |path: &str| {
        let mut live = server.get(path).await;
        live["metadata"]["managedFields"][0]["time"] = Value::Null;
        (live["metadata"]["managedFields"].take(), live["data"].take())
    };
    let mut before = Vec::new();
    for (path, object, _) in &objects {
        apply(&server, "flux", path, object).await;
        before.push(state(path).await);
    }
    agent.backup().await;
    for (path, ..) in &objects {
        server.delete(path).await;
    }
    let proxy = KubeProxy::start(&server).await;
    let restore = arguments_by(&agent, &proxy.kubeconfig(), &["-n", "default"]);
    Cli::finish(agent.cli.command(&restore)).await.success();
    for ((path, _, requests), before) in objects.iter().zip(before) {
        assert_eq!(state(path).await, before);
        let collection = path.rsplit_once('/').unwrap().0;
        let writes =
            ["POST", "PATCH", "PUT"].map(|method| proxy.seen(&[method, collection])).concat();
        assert_eq!(writes.len(), *requests, "{writes:?}");
    }

    // An object that its manager creates during the restore is not overwritten.
    server.delete(&map).await;
    let resume = std::sync::Arc::new(tokio::sync::Notify::new());
    proxy.add(&["PATCH", &map], 1, KubeProxyFault::Held(resume.clone()));
    let race = async {
        until_true("the restore writes", async || proxy.seen(&["PATCH", &map]).len() == 2).await;
        apply(&server, "flux", &map, &object("ConfigMap", "data", "2")).await;
        resume.notify_one();
    };
    let (output, ()) = tokio::join!(Cli::finish(agent.cli.command(&restore)), race);
    assert_ne!(output.exit, 0);
    assert_eq!(server.get(&map).await["data"]["a"], "2");
}
