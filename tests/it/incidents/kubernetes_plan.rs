//! A Kubernetes restore does what its preview showed, also for users with few permissions.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;

use proto_types::Code;
use serde_json::{Value, json};
use tests::wait::until_true;
use tests::{KubeProxy, KubeProxyFault};
use tokio::sync::Notify;

use crate::advice::driver::Printed;
use crate::kubernetes::objects::terminating::paste;
use crate::kubernetes::restore::{arguments_by, note, outcome, restore_by};
use crate::kubernetes::shell::{KubeShell, assert_mentions};

const VOLUME: &str = "
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, hostPath: {path: /disk}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data-db-0}
  spec: {volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

const OBJECTS: &str = "
- {apiVersion: v1, kind: ConfigMap, metadata: {name: parent}, immutable: true, data: {a: old}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {a: old}}
- {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {host: 'db.shop:5432'}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 7}
";

const POD: &str = "
- {apiVersion: v1, kind: Pod, metadata: {name: job}, spec: {priorityClassName: high, containers: [{name: a, image: a}]}}
";

const CHART: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: db, image: db}]}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
---
apiVersion: v1
kind: Secret
metadata: {name: password, annotations: {helm.sh/hook: pre-install}}
stringData: {password: a}
";

fn planned<'a>(preview: &'a Value, path: &str) -> &'a Value {
    let item = preview["plan"].as_array().expect("a plan").iter().find(|it| it["path"] == path);
    item.unwrap_or_else(|| panic!("{path} is not in {preview}"))
}

/// Returns the paths of the items whose `field` has one of these values.
fn paths(items: &Value, field: &str, values: &[&str]) -> BTreeSet<String> {
    let items = items.as_array().expect("a list").iter();
    let items = items.filter(|item| values.iter().any(|value| item[field] == *value));
    items.map(|item| item["path"].as_str().unwrap().to_owned()).collect()
}

async fn wait_for_volume(shell: &KubeShell, phase: &str) {
    let is_reached = async || {
        shell.server.get("/api/v1/persistentvolumes/disk").await["status"]["phase"] == phase
    };
    until_true(&format!("the volume is {phase}"), is_reached).await;
}

/// Returns the kubeconfig of a user with these ClusterRoles in `shop` only. The test cluster does
/// not aggregate roles, so the parts of `admin`, `edit` and `view` are bound separately.
async fn namespace_user(shell: &KubeShell, name: &str, roles: &str) -> PathBuf {
    let script = format!(
        "kubectl create serviceaccount {name} >/dev/null
         for role in {roles}; do
           kubectl create rolebinding {name}-$role --clusterrole system:aggregate-to-$role --serviceaccount shop:{name} >/dev/null
         done
         until kubectl auth can-i get configmaps --as system:serviceaccount:shop:{name} >/dev/null; do sleep 0.1; done
         kubectl create token {name}"
    );
    shell.server.kubeconfig_with(name, &shell.run(&script).await)
}

#[tests::second_tier]
async fn kubernetes_restore_writes_only_what_the_preview_listed() {
    let test = "kubernetes_restore_writes_only_what_the_preview_listed";
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    shell.server.start_controllers();
    shell.create(&format!("{VOLUME}{OBJECTS}")).await;
    // Admission reads the classes from a cache.
    let probe = r#"kubectl run probe --image a --dry-run=server -o name \
        --overrides '{"spec": {"priorityClassName": "high"}}' || true"#;
    until_true("admission knows the class", async || !shell.run(probe).await.is_empty()).await;
    shell.create(POD).await;
    let owned = async |name: &str| {
        let uid = shell.get("cm/parent").await["metadata"]["uid"].clone();
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "parent", "uid": uid});
        let secret = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
        shell.server.create("/api/v1/namespaces/shop/secrets", &secret).await;
    };
    owned("child").await;
    wait_for_volume(&shell, "Bound").await;
    let backup = shell.agent.backup().await.to_string();
    let proxy = KubeProxy::start(&shell.server).await;
    let kubeconfig = proxy.kubeconfig();
    let restore = async |flags: &str| {
        let flags: Vec<&str> = ["--backup", &backup].into_iter().chain(flags.split(' ')).collect();
        restore_by(&shell.agent, &kubeconfig, &flags).await
    };
    let writes = || ["POST ", "PUT ", "PATCH ", "DELETE "].map(|it| proxy.seen(&[it])).concat();

    let copy = restore("-n shop --map-namespace shop=copy --diff").await.success().json();
    assert_mentions(&copy["warnings"], &["core/Secret/copy/db", "data.host"]);
    assert_mentions(&copy["not_validated"], &["namespace"]);
    assert_eq!(copy["would_fail"], false, "{copy}");

    shell.run("kubectl delete pod/job priorityclass/high pvc/data-db-0
               kubectl delete cm/parent --cascade=orphan
               kubectl create cm parent --from-literal a=new; kubectl patch cm parent -p 'immutable: true'
               kubectl patch cm web -p 'data: {a: new}'").await;
    owned("later").await;
    wait_for_volume(&shell, "Released").await;
    let (parent, pod) = ("core/ConfigMap/shop/parent", "core/Pod/shop/job");
    let preview = restore("-n shop --on-conflict overwrite --diff").await.success().json();
    assert_mentions(&planned(&preview, parent)["failure"], &["immutable"]);
    assert_eq!(planned(&preview, pod)["failure"], Value::Null, "its PriorityClass comes first");
    assert_mentions(&preview["not_validated"], &["1 object", pod]);
    let alone = restore("pod/job -n shop --exclude scheduling.k8s.io/** --dry-run").await;
    assert_mentions(&planned(&alone.success().json(), pod)["failure"], &["PriorityClass"]);

    let preview = restore("-n shop --on-conflict recreate --dry-run").await.success().json();
    assert_eq!(preview["would_fail"], false, "{preview}");
    assert_eq!(planned(&preview, parent)["recreate"], true, "{preview}");
    assert_mentions(&preview["warnings"], &["core/Secret/shop/later"]);
    for path in ["core/PersistentVolume/disk", "core/Secret/shop/child"] {
        assert_eq!(planned(&preview, path)["action"], "overwrite", "{preview}");
    }
    assert_eq!(writes(), [""; 0], "previews only send dry runs");
    let report = restore("-n shop --on-conflict recreate").await.success().json();
    assert_eq!(
        (&report["totals"], &report["warnings"]),
        (&preview["totals"], &preview["warnings"])
    );
    let (plan, results) = (&preview["plan"], &report["report"]["objects"]);
    assert_eq!(paths(plan, "action", &["create"]), paths(results, "outcome", &["created"]));
    assert_eq!(
        paths(plan, "action", &["overwrite"]),
        paths(results, "outcome", &["overwritten", "recreated"])
    );
    let mut listed = paths(plan, "action", &["create", "overwrite"]);
    listed.extend(["core/Secret/shop/later", "coordination.k8s.io/Lease/shop/"].map(str::to_owned));
    for request in writes() {
        // A creation has no name in its URL, so it is matched by its kind.
        let url = request.split('?').next().unwrap();
        let is_listed = |path: &String| {
            let (kind, name) = (path.split('/').nth(1).unwrap(), path.rsplit('/').next().unwrap());
            url.contains(&format!("/{}", kind.to_lowercase()))
                && (url.starts_with("POST") || url.ends_with(name))
        };
        assert!(listed.iter().any(is_listed), "{request} is not in {listed:?}");
    }
    wait_for_volume(&shell, "Bound").await;

    // Another client writes between planning and writing.
    let web = "core/ConfigMap/shop/web";
    for (loss, request, edit) in [
        (
            "patch cm web -p 'data: {a: new}'",
            ["PATCH", "/configmaps/web"],
            "patch cm web -p 'data: {hotfix: a}'",
        ),
        ("delete cm web", ["POST", "/configmaps?"], "create cm web --from-literal hotfix=a"),
        (
            "patch cm web -p 'immutable: true'",
            ["DELETE", "/configmaps/web"],
            "label cm web hotfix=a",
        ),
    ] {
        shell.run(&format!("kubectl {loss}")).await;
        let (resume, before) = (Arc::new(Notify::new()), proxy.seen(&request).len());
        proxy.add(&request, 1, KubeProxyFault::Held(resume.clone()));
        let concurrent = async {
            until_true("the restore writes", async || proxy.seen(&request).len() > before).await;
            shell.run(&format!("kubectl {edit}")).await;
            let edited = shell.get("cm/web").await;
            resume.notify_one();
            edited
        };
        let (output, edited) =
            tokio::join!(restore("cm/web -n shop --on-conflict recreate"), concurrent);
        output.assert_refused(edit, Code::Partial, &[]);
        assert_mentions(note(&output.json(), web), &["after the restore was planned"]);
        assert_eq!(shell.get("cm/web").await, edited, "{edit}");
    }

    // The restore is interrupted after the first wave, while the Pod is being created. SIGINT would
    // be ignored if a shell had started the tests in the background.
    shell.run("kubectl delete cm/web pod/job").await;
    let request = ["POST", "/pods?"];
    let before = proxy.seen(&request).len();
    proxy.add(&request, 1, KubeProxyFault::Held(Arc::default()));
    let arguments = arguments_by(&shell.agent, &kubeconfig, &["--backup", &backup, "-n", "shop"]);
    let mut command = shell.agent.cli.command(&arguments);
    let running = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    until_true("the Pod is sent", async || proxy.seen(&request).len() > before).await;
    let signal = Command::new("bash").args(["-c", &format!("kill {}", running.id())]).status();
    assert!(signal.unwrap().success());
    let output = tokio::task::spawn_blocking(|| running.wait_with_output()).await.unwrap().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error: Value = serde_json::from_str(stderr.lines().last().unwrap()).expect(&stderr);
    let item = |path: &str| json!([{"to": "test", "path": path}]);
    let expected = json!({"written": item(web), "deleted": [], "unknown": item(pod)});
    assert_eq!(error["writes"], expected, "{stderr}");

    // The apply resets the label, and only the replace finds the immutable difference.
    shell.run("kubectl label cm parent tier=old").await;
    let labeled = shell.agent.backup().await.to_string();
    shell
        .run(
            "kubectl delete cm/parent --cascade=orphan
               kubectl create cm parent --from-literal a=old --from-literal b=new
               kubectl label cm parent tier=new; kubectl patch cm parent -p 'immutable: true'",
        )
        .await;
    let flags = ["--backup", &labeled, "cm/parent", "-n", "shop", "--on-conflict", "recreate"];
    restore_by(&shell.agent, &kubeconfig, &flags).await.success();
    assert_eq!(shell.get("cm/parent").await["data"], json!({"a": "old"}));
}

#[tests::second_tier]
async fn kubernetes_namespace_users_and_helm_releases_recover() {
    let test = "kubernetes_namespace_users_and_helm_releases_recover";
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    shell.server.start_controllers();
    let admin = namespace_user(&shell, "ann", "admin edit view").await;
    let editor = namespace_user(&shell, "ed", "edit view").await;
    let reader = namespace_user(&shell, "rae", "view").await;
    shell.write("chart/Chart.yaml", "{apiVersion: v2, name: web, version: 1.0.0}");
    shell.write("chart/templates/all.yaml", CHART);
    shell.create(VOLUME).await;
    shell
        .run(
            "helm4 install web chart -n shop
               kubectl create cm app --from-literal a=old; kubectl create cm gone
               kubectl create role peek --verb get --resource configmaps
               kubectl create rolebinding peek --role peek --user pat",
        )
        .await;
    wait_for_volume(&shell, "Bound").await;
    let backup = shell.agent.backup().await.to_string();
    let restore = async |user: &PathBuf, flags: &str| {
        let flags = ["--backup", &backup, "-n", "shop"].into_iter().chain(flags.split(' '));
        restore_by(&shell.agent, user, &flags.collect::<Vec<_>>()).await
    };
    let lose = "kubectl patch cm app -p 'data: {a: new}'; kubectl delete cm/gone";
    shell.run(&format!("{lose} role/peek rolebinding/peek")).await;

    let refused = restore(&admin, "cm/gone").await;
    refused.assert_refused("an unidentified cluster", Code::WrongCluster, &["--into-cluster test"]);
    let overwrite = "--into-cluster test --on-conflict overwrite";
    let preview = restore(&reader, &format!("{overwrite} --kind cm --diff")).await.success().json();
    assert_mentions(&preview["not_validated"], &["may not write"]);
    assert_eq!((&preview["would_fail"], &preview["totals"]["create"]), (&json!(false), &json!(1)));

    // The role `edit` does not cover RBAC objects, and the error says how to omit them.
    let partial = restore(&editor, overwrite).await;
    partial.assert_refused("RBAC objects", Code::Partial, &[]);
    assert!(!partial.stderr.contains("agent rbac"), "{}", partial.stderr);
    shell.run(lose).await;
    let advice = Printed::of(&partial).advice;
    let rest =
        advice.lines().skip_while(|it| !it.contains("everything else")).nth(1).expect(&advice);
    assert_mentions(rest, &["--exclude /rbac.authorization.k8s.io"]);
    paste(&shell.agent.cli, rest).await.success();
    assert_eq!(shell.get("cm/app").await["data"]["a"], "old");

    // No controller makes the StatefulSet ready.
    shell.run("kubectl patch cm app -p 'data: {a: unsaved}'").await;
    let flags = format!("{overwrite} --exclude apps/**");
    let preview = restore(&admin, &format!("{flags} --dry-run")).await.success().json();
    assert_eq!(preview["would_fail"], false, "{preview}");
    let report = restore(&admin, &format!("{flags} --wait")).await.success().json();
    assert_mentions(&report["warnings"], &["core/PersistentVolume/disk"]);
    assert_eq!(outcome(&report, "rbac.authorization.k8s.io/RoleBinding/shop/peek"), "created");
    assert_eq!(shell.get("cm/app").await["data"]["a"], "old");

    // The namespace is lost, and its retained volume is released.
    shell.run("kubectl delete namespace shop").await;
    wait_for_volume(&shell, "Released").await;
    let root = shell.server.kubeconfig("admin");
    let mistyped = restore(&root, "--helm-release wbe").await;
    mistyped.assert_refused("a mistyped release", Code::NothingMatches, &["shop/web"]);
    let preview = restore(&root, "--helm-release web --dry-run").await.success().json();
    assert_mentions(&preview["warnings"], &["core/Secret/shop/password"]);
    assert_eq!(preview["would_fail"], false, "{preview}");
    let report = restore(&root, "--helm-release web").await.success().json();
    assert_eq!(report["totals"], preview["totals"]);
    for path in ["core/Namespace/shop", "core/PersistentVolumeClaim/shop/data-db-0"] {
        assert_eq!(outcome(&report, path), "created", "{report}");
    }
    wait_for_volume(&shell, "Bound").await;
}
