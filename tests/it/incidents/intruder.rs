//! An intruder adds objects to a namespace, which is then rolled back with `--prune`.

use std::sync::Arc;

use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::{KubeProxy, KubeProxyFault};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::restore_by;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

/// Returns the sorted names of the objects that a restore deletes, and of those that it keeps.
fn extras(report: &Value) -> [String; 2] {
    [true, false].map(|is_deleted| {
        let extras = report["extras"].as_array().into_iter().flatten();
        let paths = extras.filter(|it| it["delete"] == is_deleted).map(|it| &it["path"]);
        let mut names: Vec<&str> =
            paths.filter_map(|path| path.as_str()?.rsplit('/').next()).collect();
        names.sort_unstable();
        names.join(" ")
    })
}

fn report(output: CliOutput) -> Value {
    output.success().json()
}

const INTRUSION: &str = r#"
kubectl create rolebinding backdoor --clusterrole=admin --user=mallory
kubectl create deployment miner --image=miner
kubectl create service clusterip tunnel --tcp=22
kubectl create secret generic loot --from-literal=k=stolen
kubectl create configmap holder
kubectl patch configmap app -p '{"data": {"mode": "evil"}}'
uid() { kubectl get "$1" -o jsonpath='{.metadata.uid}'; }
kubectl create -f - <<END
---
{apiVersion: v1, kind: List, items: [
  {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: stash, ownerReferences:
    [{apiVersion: v1, kind: ConfigMap, name: holder, uid: $(uid cm/holder)}]},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}},
  {apiVersion: v1, kind: ConfigMap, metadata: {name: sticky, finalizers: [example.com/hold]}},
  {apiVersion: v1, kind: Endpoints, metadata: {name: tunnel}},
  {apiVersion: v1, kind: Secret, metadata: {name: disguised,
    labels: {strongroom.internal/agent-secret: 'true'}}},
  {apiVersion: batch/v1, kind: Job, metadata: {name: hidden, ownerReferences:
    [{apiVersion: nowhere.io/v1, kind: Ghost, name: g, uid: g, controller: true}]},
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: c}]}}}},
  {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: miner-1, ownerReferences:
    [{apiVersion: apps/v1, kind: Deployment, name: miner, uid: $(uid deploy/miner), controller: true}]},
    spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}},
      spec: {containers: [{name: c, image: c}]}}}}]}
END
kubectl -n other create configmap elsewhere
"#;
const ADDED: &str = "backdoor loot miner tunnel";
const PROTECTED: &str = "disguised hidden holder stash sticky";

#[tests::second_tier]
async fn incident_intruder_objects_are_named_and_pruned() {
    let test = "incident_intruder_objects_are_named_and_pruned";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    shell
        .run(
            "kubectl create namespace other
             kubectl create configmap app --from-literal=mode=good
             kubectl create role reader --verb=get,list --resource=configmaps,namespaces
             kubectl create serviceaccount reader
             kubectl create rolebinding reader --role=reader --serviceaccount=shop:reader",
        )
        .await;
    assert_eq!(shell.agent.backup().await, 1);
    // Recording the selection is not a change.
    assert_eq!(shell.agent.backup().await, 2);
    let listed = shell.agent.cli.json(&["backup", "list", "--cluster", &shell.agent.cluster]).await;
    let mut backups = listed.as_array().or_else(|| listed["points"].as_array()).unwrap().iter();
    assert!(backups.any(|it| it["sequence"] == 2 && it["added_bytes"] == 0), "{listed}");
    shell.run(INTRUSION).await;
    let exists = async |object: &str| {
        !shell.run(&format!("kubectl get {object} --ignore-not-found -o name")).await.is_empty()
    };

    // Every mode names the objects, and the built-in objects of other namespaces are not among them.
    let all = "backdoor disguised hidden holder loot miner stash sticky tunnel";
    let preview = report(shell.restore("-n shop --diff").await);
    assert_eq!(extras(&preview), ["", all], "{preview}");
    let whole = report(shell.restore("--dry-run").await);
    let everywhere = all.replace("hidden", "elsewhere hidden");
    assert_eq!(extras(&whole), ["", everywhere.as_str()], "{whole}");
    for flags in ["--prune", "-n shop cm/app --prune"] {
        assert_eq!(shell.restore(flags).await.exit, 2, "{flags}");
    }
    for (filter, expected) in [
        ("", ADDED),
        ("--kind rolebinding,service", "backdoor tunnel"),
        ("--exclude secrets --exclude deploy/miner", "backdoor tunnel"),
    ] {
        let plan = report(shell.restore(&format!("-n shop --prune --dry-run {filter}")).await);
        assert_eq!(extras(&plan)[0], expected, "{filter}: {plan}");
        assert!(
            plan["extras"].as_array().unwrap().iter().all(|it| it["failure"].is_null()),
            "{plan}"
        );
    }

    // A user who may list only some kinds learns that the list is incomplete.
    let token = shell.run("kubectl create token reader").await;
    let reader = shell.server.kubeconfig_with("reader", &token);
    let cluster = preview["to"].as_str().unwrap_or_else(|| panic!("no target in {preview}"));
    let flags =
        ["-n", "shop", "--kind", "cm,secret", "--prune", "--diff", "--into-cluster", cluster];
    let limited = report(restore_by(&shell.agent, &reader, &flags).await);
    assert_eq!(extras(&limited), ["", "holder sticky"], "{limited}");
    assert_mentions(&limited["warnings"], &["secrets"]);

    // Nothing is pruned while a conflict is unresolved, or if an object cannot be restored.
    assert_eq!(shell.restore("-n shop --prune").await.error().0, "CONFLICT");
    shell.run(r#"kubectl patch configmap app -p '{"immutable": true}'"#).await;
    let failed = shell.restore("-n shop --prune --yes --on-conflict overwrite").await;
    assert_eq!(failed.error().0, "PARTIAL", "{}", failed.stdout);
    assert!(exists("rolebinding/backdoor").await, "{}", failed.stdout);
    shell.run("kubectl delete configmap app").await;

    // The user follows the advice for the RoleBinding.
    let restored = report(shell.restore("-n shop").await);
    let listed = restored["extras"].as_array().unwrap();
    let binding = listed.iter().find(|it| it["path"].to_string().contains("backdoor")).unwrap();
    let advice = binding["reason"].as_str().unwrap().split_once("restore with ").unwrap().1;
    let parts = ["deleting 4 objects", "--yes"];
    let refused = shell.restore(advice).await;
    refused.assert_refused("no terminal", proto_types::Code::InvalidArgument, &parts);
    assert!(exists("rolebinding/backdoor deploy/miner service/tunnel secret/loot").await);
    let pruned = report(shell.restore(&format!("{advice} --yes")).await);
    assert_eq!(extras(&pruned), [ADDED, PROTECTED], "{pruned}");
    assert_eq!(pruned["changed"], true, "{pruned}");
    assert_eq!(pruned["report"]["deleted"].as_array().map(Vec::len), Some(4), "{pruned}");
    assert!(!exists("rolebinding/backdoor deploy/miner service/tunnel secret/loot").await);
    shell.run("kubectl get cm/app cm/holder cm/sticky pvc/stash job/hidden secret/disguised").await;
    shell.get("-n other cm/elsewhere").await;

    // The safety file restores the pruned objects, and never prunes the others.
    let file = pruned["report"]["safety_file"].as_str().unwrap_or_else(|| panic!("{pruned}"));
    let (kek, admin) = (shell.agent.kek(), shell.server.kubeconfig("admin"));
    let (kek, admin) = (kek.to_str().unwrap(), admin.to_str().unwrap());
    let undo = ["restore", "--from", file, "--to-kubernetes", "--kek", kek, "--kubeconfig", admin];
    let undone = shell.agent.cli.json(&[&undo[..], &["-n", "shop", "--prune"]].concat()).await;
    assert_eq!(extras(&undone)[0], "", "{undone}");
    assert_mentions(&undone["warnings"], &["--prune"]);
    assert_eq!(shell.get("secret/loot").await["data"]["k"], "c3RvbGVu");
    assert!(exists("cm/app").await);

    // In a copy, the original's objects are neither named nor deleted.
    let copy = "-n shop --map-namespace shop=other --prune";
    let copied = report(shell.restore(&format!("{copy} --yes")).await);
    assert_eq!(extras(&copied), ["elsewhere", ""], "{copied}");
    // With nothing to delete, there is nothing to confirm.
    assert_eq!(report(shell.restore(copy).await)["changed"], false);
    assert!(exists("secret/loot").await);
}

#[tests::second_tier]
async fn incident_prune_respects_the_agent_and_later_changes() {
    let test = "incident_prune_respects_the_agent_and_later_changes";
    let selection = "exclude = [\"secrets\"]\n";
    let Some((_fleet, server, agent)) = start_cluster(test, selection).await else { return };
    let create = async |kind: &str, name: &str| {
        let collection = format!("/api/v1/namespaces/default/{kind}");
        server.create(&collection, &json!({"metadata": {"name": name}})).await;
        format!("{collection}/{name}")
    };
    create("configmaps", "app").await;
    let secret = create("secrets", "never-backed-up").await;
    assert_eq!(agent.backup().await, 1);
    let (added, edited) =
        (create("configmaps", "added").await, create("configmaps", "edited").await);

    // Another user edits an object after the plan has been validated.
    let (proxy, resume) = (KubeProxy::start(&server).await, Arc::new(tokio::sync::Notify::new()));
    proxy.add(&["DELETE", "/configmaps/edited"], 1, KubeProxyFault::Held(resume.clone()));
    let kubeconfig = proxy.kubeconfig();
    let edit = async {
        tests::wait::until_true("pruning has begun", async || !server.has(&added).await).await;
        let mut map = server.get(&edited).await;
        map["data"] = json!({"needed": "yes"});
        server.request("PUT", &edited, Some(&map)).await.expect("it is changed");
        resume.notify_one();
    };
    let (done, ()) =
        tokio::join!(restore_by(&agent, &kubeconfig, &["-n", "default", "--prune", "--yes"]), edit);
    assert_eq!(done.error().0, "PARTIAL", "{}", done.stdout);
    assert_eq!(extras(&done.json()), ["added edited", ""]);
    assert_eq!(done.json()["report"]["deleted"], json!(["core/ConfigMap/default/added"]));
    assert!(server.has(&edited).await && server.has(&secret).await);
}
