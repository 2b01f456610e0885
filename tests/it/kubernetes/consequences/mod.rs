//! Tests the response of the cluster's controllers to a restore, a prune or an undo.

mod dump;
mod random;
pub(crate) mod volumes;

use std::process::Command;

use serde_json::{Value, json};
use tests::Cli;
use tests::cli::CliOutput;

use self::dump::{elements, settled, text};
use crate::kubernetes::restore::arguments_by;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

/// Starts a cluster with the kind Widget in each group, and with the StatefulSet controller.
async fn start(test: &str, groups: &[String]) -> Option<KubeShell> {
    let mut shell = KubeShell::start(test, &[]).await?;
    // The garbage collector looks for new kinds only every 30 seconds.
    for group in groups {
        apply(&shell, &[definition(group, true)]).await;
        shell.run(&format!("kubectl wait --for=condition=Established crd/widgets.{group}")).await;
    }
    shell.server.start_controllers_with(&["statefulset-controller", "serviceaccount-controller"]);
    Some(shell)
}

async fn apply(shell: &KubeShell, objects: &[Value]) {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    shell.run(&format!("kubectl apply -f - <<< '{list}'")).await;
}

/// Returns the CRD of the kind Widget, whose `spec` has a color and may have a size.
fn definition(group: &str, has_size: bool) -> Value {
    let mut spec = json!({"type": "object", "properties": {"color": {"type": "string"}}});
    if has_size {
        spec["properties"]["size"] = json!({"type": "integer"});
    }
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("widgets.{group}")},
        "spec": {"group": group, "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}})
}

/// Installs kinds with the names of Flux's, without controllers.
async fn define_flux(shell: &KubeShell) {
    let [helm, kustomize, source] =
        ["helm", "kustomize", "source"].map(|it| format!("{it}.toolkit.fluxcd.io"));
    for (group, kind) in
        [(helm, "HelmRelease"), (kustomize, "Kustomization"), (source, "GitRepository")]
    {
        let (mut crd, plural) = (definition(&group, true), kind.to_lowercase() + "s");
        crd["metadata"]["name"] = format!("{plural}.{group}").into();
        crd["spec"]["names"] = json!({"kind": kind, "plural": plural});
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] =
            json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        apply(shell, &[crd]).await;
        shell.run(&format!("kubectl wait --for=condition=Established crd/{plural}.{group}")).await;
    }
}

fn claim(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

/// Returns a StatefulSet with this retention policy, whose pods use the Secret `s0`.
fn stateful_set(name: &str, replicas: u8, [scaled, deleted]: [&str; 2]) -> Value {
    let container =
        json!({"name": "db", "image": "db", "envFrom": [{"secretRef": {"name": "s0"}}]});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": name}},
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": scaled, "whenDeleted": deleted},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [claim("data")]}})
}

fn undo_command(shell: &KubeShell, flags: &str) -> Command {
    let mut command = shell.agent.cli.command(&["undo", "--yes", "--kek"]);
    command.arg(shell.agent.kek()).args(flags.split_whitespace());
    command
}

/// Runs a command with an undo journal, and waits for the controllers.
async fn run(shell: &KubeShell, mut command: Command) -> CliOutput {
    command.env("XDG_STATE_HOME", shell.agent.directory());
    let done = Cli::finish(command).await;
    settled(&shell.server).await;
    done
}

async fn restore(shell: &KubeShell, flags: &str) -> CliOutput {
    let flags = Vec::from_iter(flags.split_whitespace());
    let args = arguments_by(&shell.agent, &shell.server.kubeconfig("admin"), &flags);
    run(shell, shell.agent.cli.command(&args)).await
}

async fn undo(shell: &KubeShell, flags: &str) -> CliOutput {
    run(shell, undo_command(shell, flags)).await
}

/// Returns the names of the objects of these kinds in the namespace `shop`.
async fn names(shell: &KubeShell, kinds: &str) -> String {
    shell.run(&format!("kubectl get {kinds} -o jsonpath='{{.items[*].metadata.name}}'")).await
}

#[tests::second_tier]
async fn kubernetes_data_loss_needs_its_own_flag() {
    let groups = ["example.com".to_owned()];
    let Some(shell) = start("kubernetes_data_loss_needs_its_own_flag", &groups).await else {
        return;
    };
    let policy = ["Delete", "Retain"];
    apply(&shell, &[definition("example.com", false), stateful_set("db", 1, policy)]).await;
    settled(&shell.server).await;
    let backup = shell.agent.backup().await;
    apply(&shell, &[definition("example.com", true), stateful_set("db", 3, policy)]).await;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 3}});
    shell.run(&format!("until kubectl apply -f - <<< '{widget}'; do sleep 0.1; done")).await;
    settled(&shell.server).await;
    let state =
        async || format!("{}; {}", names(&shell, "pvc").await, shell.get("widget/w").await["spec"]);
    let intact = r#"data-db-0 data-db-1 data-db-2; {"size":3}"#;

    let flags = format!("--backup {backup} --on-conflict");
    let preview = restore(&shell, &format!("{flags} overwrite --dry-run")).await.success().json();
    let losses =
        Vec::from_iter(elements(&preview["plan"]).iter().filter(|it| it["data_loss"] == true));
    assert_mentions(
        json!(losses),
        &["shop/data-db-1", "shop/data-db-2", "spec.size", "Widget/shop/w"],
    );
    for policy in ["overwrite", "recreate"] {
        let refused = restore(&shell, &format!("{flags} {policy}")).await;
        assert_eq!((refused.exit, state().await.as_str()), (8, intact));
        assert_mentions(refused.stderr, &["--allow-data-loss"]);
    }
    let skipped = restore(&shell, &format!("{flags} skip")).await;
    assert_eq!((skipped.exit, state().await.as_str()), (0, intact));

    let done =
        restore(&shell, &format!("{flags} overwrite --allow-data-loss")).await.success().json();
    let deleted = elements(&done["extras"]).iter().filter(|it| it["delete"] == true);
    let deleted = Vec::from_iter(deleted.filter_map(|it| text(&it["path"]).rsplit('/').next()));
    assert_eq!(
        (deleted.join(" "), state().await),
        ("data-db-1 data-db-2".into(), "data-db-0; {}".into())
    );

    // The undo restores the field and the PVCs, and says that their data is gone.
    let undone = undo(&shell, "").await.success().json();
    assert_eq!(state().await, intact);
    assert_mentions(&undone["targets"][0]["notes"], &["2 PVCs", "NO DATA"]);
}

#[tests::second_tier]
async fn kubernetes_undo_deletes_only_what_the_restore_created() {
    let Some(shell) = start("kubernetes_undo_deletes_only_what_the_restore_created", &[]).await
    else {
        return;
    };
    shell.run("for name in a b c; do kubectl create configmap $name; done; kubectl create secret generic s0").await;
    apply(&shell, &[stateful_set("db", 1, ["Retain", "Retain"])]).await;
    settled(&shell.server).await;
    let backup = shell.agent.backup().await;
    shell.run("kubectl delete sts/db cm/a cm/b cm/c secret/s0 pvc/data-db-0").await;
    settled(&shell.server).await;
    let done = restore(&shell, &format!("--backup {backup} -n shop")).await.success().json();
    assert_eq!(done["report"]["claims"]["without_data"], 1, "{done}");

    // `a` is replaced with an equal object, `b` gets a dependent and its dependent, and `db` is in use.
    shell
        .run(
            r#"kubectl delete cm/a; kubectl create configmap a; kubectl label sts/db used=yes
            own() { kubectl create configmap $2; kubectl patch cm/$2 -p "$(kubectl get cm/$1 -o json |
                jq -c '{metadata: {ownerReferences: [{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}]}}')"; }
            own b child; own child grandchild"#,
        )
        .await;
    let done = undo(&shell, "--on-conflict skip").await.success().json();
    let plan = elements(&done["targets"][0]["plan"]).iter().filter(|it| it["action"] == "delete");
    let deleted = Vec::from_iter(plan.filter_map(|it| text(&it["path"]).rsplit('/').next()));
    assert_eq!(deleted, ["b", "c", "child", "grandchild"]);
    assert_eq!(names(&shell, "cm,secrets,sts,pvc").await, "a s0 db data-db-0");
    assert_eq!(done["state"], "partly-undone");

    undo(&shell, "--on-conflict overwrite").await.success();
    assert_eq!(names(&shell, "cm,secrets,sts,pvc").await, "a data-db-0");
    assert_eq!(undo(&shell, "--on-conflict overwrite").await.exit, 5);
}

#[tests::second_tier]
async fn kubernetes_mirror_kinds_are_not_backed_up() {
    let Some(shell) = KubeShell::start("kubernetes_mirror_kinds_are_not_backed_up", &[]).await
    else {
        return;
    };
    shell.define("authorization.openshift.io", "RoleBinding", false).await;
    shell
        .create(
            "- {apiVersion: authorization.openshift.io/v1, kind: RoleBinding, metadata: {name: b}}",
        )
        .await;
    shell.agent.backup().await;
    let plan = shell.restore("--dry-run").await.success().json()["plan"].to_string();
    assert!(
        plan.contains("rolebindings.authorization") && !plan.contains("RoleBinding/shop/b"),
        "{plan}"
    );
}

#[tests::second_tier]
async fn kubernetes_release_stays_suspended_and_names_rendered_secrets() {
    let name = "kubernetes_release_stays_suspended_and_names_rendered_secrets";
    let Some(shell) = start(name, &[]).await else { return };
    define_flux(&shell).await;
    let deployed = |tag: u8| {
        let labels = json!({"helm.toolkit.fluxcd.io/name": "app", "helm.toolkit.fluxcd.io/namespace": "shop"});
        [
            json!({"apiVersion": "helm.toolkit.fluxcd.io/v1", "kind": "HelmRelease", "metadata": {"name": "app"}, "spec": {"values": {"tag": tag}}}),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db", "labels": labels}, "stringData": {"tag": tag.to_string()}}),
        ]
    };
    apply(&shell, &deployed(1)).await;
    let backup = shell.agent.backup().await;
    apply(&shell, &deployed(2)).await;
    shell
        .run(r#"kubectl patch helmrelease app --type merge -p '{"spec": {"suspend": true}}'"#)
        .await;
    let flags =
        format!("helmrelease/app secret/db -n shop --on-conflict overwrite --backup {backup}");
    assert_mentions(
        restore(&shell, &flags).await.success().stdout,
        &["stays suspended", "generates passwords", "shop/db"],
    );
    let spec = shell.get("helmrelease app").await["spec"].take();
    assert_eq!((&spec["suspend"], &spec["values"]["tag"]), (&json!(true), &json!(1)));
}
