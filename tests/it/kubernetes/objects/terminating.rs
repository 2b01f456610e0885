//! Tests for objects that were terminating at backup time, and for objects that an interrupted
//! restore deleted. They run against a real API server and etcd.

use std::sync::Arc;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::ui::UiSession;
use tests::wait::until;
use tests::{Cli, KubeProxy, KubeProxyFault, KubeServer, text};

use crate::advice::driver::Printed;
use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{arguments_by, note, outcome, restore};

const SHOP: &str = "/api/v1/namespaces/shop";
const WORKLOADS: &str = "/apis/apps/v1/namespaces/shop";

/// Removes an object's finalizers so that its deletion completes.
async fn remove_finalizers(server: &KubeServer, path: &str) {
    let mut object = server.get(path).await;
    object["metadata"]["finalizers"] = json!([]);
    server.request("PUT", path, Some(&object)).await.expect("nobody keeps it");
    assert!(!server.has(path).await, "{path}");
}

#[tests::second_tier]
async fn kubernetes_terminating_objects_are_skipped_unless_included() {
    let test = "kubernetes_terminating_objects_are_skipped_unless_included";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    for name in ["shop", "gone"] {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await;
    }
    let object = |name: &str, finalizers: Value| json!({"metadata": {"name": name, "finalizers": finalizers}, "data": {"k": "MQ=="}});
    let mut held = Vec::new();
    for plural in ["configmaps", "secrets"] {
        let all = format!("{SHOP}/{plural}");
        server.create(&all, &object("held", json!(["port.example/hold"]))).await;
        server.create(&all, &object("kept", json!([]))).await;
        server.delete(&format!("{all}/held")).await;
        held.push(format!("{all}/held"));
    }
    // A dependent that would be garbage collected with its owner.
    let owner = server.get(&held[0]).await["metadata"]["uid"].clone();
    let mut owned = object("owned", json!([]));
    owned["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "held", "uid": owner}]);
    server.create(&format!("{SHOP}/secrets"), &owned).await;
    // No controller empties the namespace here, so it stays as it was when its deletion began.
    let gone = "/api/v1/namespaces/gone";
    server.create(&format!("{gone}/configmaps"), &object("within", json!([]))).await;
    server.delete(gone).await;
    assert_eq!(agent.backup().await, 1);

    // While those deletions are still in progress, the restore writes nothing.
    let done = restore(&agent, &server, &[]).await;
    done.assert_refused("a whole cluster", Code::Partial, &["--include", "--exclude"]);
    let report = done.json();
    assert_eq!(outcome(&report, "core/Namespace/gone"), "skipped");
    assert_eq!((&report["totals"]["refused"], &report["totals"]["create"]), (&json!(0), &json!(0)));

    for path in &held {
        remove_finalizers(&server, path).await;
    }
    for path in [
        format!("{SHOP}/secrets/owned"),
        format!("{SHOP}/secrets/kept"),
        format!("{gone}/configmaps/within"),
    ] {
        server.delete(&path).await;
    }
    let mut namespace = server.get(gone).await;
    namespace["spec"]["finalizers"] = json!([]);
    server
        .request("PUT", &format!("{gone}/finalize"), Some(&namespace))
        .await
        .expect("it is empty");
    let done = restore(&agent, &server, &[]).await;
    done.assert_refused("other objects are restored", Code::Partial, &[]);
    let report = done.json();
    assert_eq!(outcome(&report, "core/Secret/shop/kept"), "created");
    assert_eq!(report["terminating"].as_array().map(Vec::len), Some(5), "{report}");
    for (path, reason) in [
        ("core/ConfigMap/shop/held", "it was being deleted"),
        ("core/Secret/shop/held", "it was being deleted"),
        ("core/Secret/shop/owned", "its owner"),
        ("core/Namespace/gone", "it was being deleted"),
        ("core/ConfigMap/gone/within", "its namespace"),
    ] {
        assert_eq!(outcome(&report, path), "skipped", "{path}");
        let text = note(&report, path);
        assert!(text.contains(reason) && text.contains("--include"), "{path}: {text}");
    }
    assert!(!server.has(&held[0]).await && !server.has(gone).await);
    // A selection with only terminating objects is an error.
    for chosen in [&["-n", "gone"][..], &["-n", "shop", "--kind", "secret/held"]] {
        let refused = restore(&agent, &server, chosen).await;
        let (code, message) = refused.error();
        assert_eq!((refused.exit, &*code), (5, "NOTHING_MATCHES"), "{chosen:?}: {message}");
        assert!(message.contains("being deleted"), "{message}");
    }

    // The flags in the error leave out exactly those objects.
    let (_, message) = restore(&agent, &server, &["-n", "gone,default,kube-system"]).await.error();
    let flags = "--exclude '/*/*/gone/*' --exclude core/Namespace/gone";
    assert!(message.contains(flags), "{message}");
    let flags = ["--exclude", "/*/*/gone/*", "--exclude", "core/Namespace/gone"];
    let without = [&["-n", "gone,default,kube-system"][..], &flags].concat();
    let _ = restore(&agent, &server, &without).await.success();

    // Explicitly included objects are restored.
    let chosen = ["--include", "core/*/shop/held", "--include", "core/ConfigMap/gone/within"];
    let report = restore(&agent, &server, &chosen).await.success().json();
    let text = note(&report, "core/ConfigMap/shop/held");
    assert!(text.contains("being deleted"), "{text}");
    for path in &held {
        let metadata = server.get(path).await["metadata"].clone();
        let expected = (&json!(["port.example/hold"]), &Value::Null);
        assert_eq!((&metadata["finalizers"], &metadata["deletionTimestamp"]), expected);
    }
    assert!(server.has(&format!("{gone}/configmaps/within")).await);
}

/// Returns the one command with which an error recommends another backup.
#[track_caller]
pub(crate) fn recommended(output: &CliOutput) -> String {
    let (_, message) = output.error();
    let commands =
        Vec::from_iter(message.lines().map(str::trim).filter(|it| it.contains(" --deleted ")));
    assert_eq!(commands.len(), 1, "{message}");
    commands[0].to_owned()
}

/// Runs a command line in a shell, as if the user had pasted it.
pub(crate) async fn paste(cli: &Cli, line: &str) -> CliOutput {
    let script = format!("strongroom() {{ '{}' \"$@\"; }}; {line}", cli.program().display());
    let mut shell = std::process::Command::new("bash");
    tests::cli::clear_inherited_env(&mut shell);
    shell.args(["-c", &script]);
    Cli::finish(shell).await
}

#[tests::second_tier]
async fn kubernetes_errors_recommend_a_backup_from_before_the_deletion() {
    let test = "kubernetes_errors_recommend_a_backup_from_before_the_deletion";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let (maps, names) =
        (format!("{SHOP}/configmaps"), ["api", "web", "job", "db", "cache", "mail"]);
    for name in names {
        server.create(&maps, &json!({"metadata": {"name": name, "labels": {"app": name}}})).await;
    }
    let good = format!("{}@{}", agent.cluster, agent.backup().await);
    // The steps of the namespace controller, with a backup after each.
    server.delete(SHOP).await;
    let terminating = format!("{}@{}", agent.cluster, agent.backup().await);
    for half in names.chunks(3) {
        for name in half {
            server.delete(&format!("{maps}/{name}")).await;
        }
        agent.backup().await;
    }
    let mut namespace = server.get(SHOP).await;
    namespace["spec"]["finalizers"] = json!([]);
    server
        .request("PUT", &format!("{SHOP}/finalize"), Some(&namespace))
        .await
        .expect("it is empty");
    agent.backup().await;

    for flags in [
        &["-n", "shop", "--dry-run", "--backup", &terminating][..],
        &["-n", "shop", "--diff", "--backup", &terminating],
        &["-n", "shop", "-l", "app=web"],
        &["-n", "shop", "cm/web", "cm/mail"],
    ] {
        let refused = restore(&agent, &server, flags).await;
        refused.assert_refused(&format!("{flags:?}"), Code::NothingMatches, &[]);
        let preview = if flags.contains(&"--backup") { "" } else { " --dry-run" };
        let offered = paste(&agent.cli, &(recommended(&refused) + preview)).await;
        assert_eq!(offered.success().json()["point"], good, "{flags:?}");
    }
    let (kek, kubeconfig) = (agent.kek(), server.kubeconfig("admin"));
    let flags = ["--kek", text(&kek), "--kubeconfig", text(&kubeconfig)];
    let ui = UiSession::start(&agent.cli, agent.directory(), &flags).await;
    let form =
        format!("cluster={}&at={terminating}&target=to-kubernetes&namespace=shop", agent.cluster);
    let (_, page) = ui.preview(&form).await;
    assert!(
        page.contains("name=\"choice\"") && page.contains("namespace shop, 7 objects"),
        "{page}"
    );
    assert!(page.contains("role=\"alert\"") && !page.contains("name=\"confirm\""), "{page}");
    let (_, page) = ui.preview(&form.replace(&terminating, "before-deletion")).await;
    assert!(page.contains(&good) && page.contains("name=\"confirm\""), "{page}");
    let out = agent.directory().join("manifests");
    let as_yaml = ["--backup", &terminating, "-n", "shop", "--format", "yaml"];
    agent.restore(&as_yaml, &out).await.assert_refused(
        "manifests",
        Code::Partial,
        &["--deleted --since"],
    );

    let refused = restore(&agent, &server, &["-n", "shop"]).await;
    let _ = paste(&agent.cli, &recommended(&refused)).await.success();
    for name in names {
        assert!(server.has(&format!("{maps}/{name}")).await, "{name}");
    }

    // Only some objects are terminating, and another one has changed since the last good backup.
    let held = json!({"metadata": {"name": "held", "finalizers": ["port.example/hold"]}});
    server.create(&maps, &held).await;
    agent.backup().await;
    server.delete(&format!("{maps}/held")).await;
    let mut web = server.get(&format!("{maps}/web")).await;
    web["data"] = json!({"k": "newer"});
    server.request("PUT", &format!("{maps}/web"), Some(&web)).await.expect("it is updated");
    agent.backup().await;
    remove_finalizers(&server, &format!("{maps}/held")).await;
    let refused = restore(&agent, &server, &["-n", "shop", "--on-conflict", "fail"]).await;
    refused.assert_refused("one object", Code::Partial, &["--exclude core/ConfigMap/shop/held"]);
    let events = agent.cli.json(&["audit", "list", "--cluster", &agent.cluster]).await.to_string();
    assert!(events.contains(Code::Partial.as_str()), "{events}");
    let advice = Printed::of(&refused).advice;
    let only_skipped = advice.lines().nth(1).expect("a command");
    let _ = paste(&agent.cli, only_skipped).await.success();
    assert!(server.has(&format!("{maps}/held")).await);
    assert_eq!(server.get(&format!("{maps}/web")).await["data"], web["data"]);
}

#[tests::second_tier]
async fn kubernetes_a_restore_completes_an_interrupted_recreate() {
    let test = "kubernetes_a_restore_completes_an_interrupted_recreate";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    server.start_controllers();
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let workload = |name: &str, app: &str| {
        let labels = json!({"app": app});
        json!({"metadata": {"name": name, "labels": labels}, "spec": {"selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a:1"}]}}}})
    };
    let (deployments, sets) =
        (format!("{WORKLOADS}/deployments"), format!("{WORKLOADS}/replicasets"));
    let web = format!("{deployments}/web");
    server.create(&deployments, &workload("web", "web")).await;
    assert_eq!(agent.backup().await, 1);
    // In each round, recreate the Deployment with a different selector, and give it a ReplicaSet
    // and a Secret.
    for (cut, parts) in [
        ("before its pods go", ["DELETE", "/replicasets/web-2"]),
        ("before it is made", ["POST", "/deployments?&fieldManager"]),
        ("before the Secret has its owner", ["PATCH", "/secrets/precious"]),
    ] {
        server.delete(&web).await;
        until("it is gone", async || (!server.has(&web).await).then_some(())).await;
        server.create(&deployments, &workload("web", "shop")).await;
        let uid = async || server.get(&web).await["metadata"]["uid"].clone();
        let owner = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid().await,
            "controller": true}]);
        let mut set = workload("web-2", "shop");
        set["metadata"]["ownerReferences"] = owner.clone();
        server.create(&sets, &set).await;
        let secret = json!({"metadata": {"name": "precious", "ownerReferences": owner}});
        server.create(&format!("{SHOP}/secrets"), &secret).await;

        let proxy = KubeProxy::start(&server).await;
        proxy.add(&parts, 1, KubeProxyFault::Held(Arc::default()));
        let more = ["-n", "shop", "--on-conflict", "recreate"];
        let arguments = arguments_by(&agent, &proxy.kubeconfig(), &more);
        let mut running = agent.cli.command(&arguments).spawn().expect("it starts");
        until(cut, async || (!proxy.seen(&parts).is_empty()).then_some(())).await;
        running.kill().expect("it runs");
        running.wait().expect("it ends");

        let _ = restore(&agent, &server, &more).await.success();
        let set = format!("{sets}/web-2");
        until("what it had made goes", async || (!server.has(&set).await).then_some(())).await;
        let there = server.get(&web).await;
        assert_eq!(there["spec"]["selector"]["matchLabels"], json!({"app": "web"}), "{cut}");
        let precious = format!("{SHOP}/secrets/precious");
        let owners = server.get(&precious).await["metadata"]["ownerReferences"].clone();
        assert_eq!((&owners[0]["uid"], &owners[1]), (&uid().await, &Value::Null), "{cut}");
        server.delete(&precious).await;
    }
    // The restore leaves no Leases behind.
    let notes = server.get("/apis/coordination.k8s.io/v1/namespaces/shop/leases").await;
    assert_eq!(notes["items"], json!([]));
}
