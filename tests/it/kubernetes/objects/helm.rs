//! Tests restores of Helm releases with Helm 3 and 4.

use crate::kubernetes::shell::{KubeShell, assert_mentions};

const TEMPLATES: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: menu, namespace: {{ .Release.Namespace }}, labels: {app: menu}}
data: {color: {{ .Values.color }}, open: 'yes'}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ .Values.color }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ .Release.Namespace }}-reader}
";

#[tests::second_tier]
async fn kubernetes_helm_releases_are_restored_as_units() {
    let Some(shell) = KubeShell::start("kubernetes_helm_releases_are_restored_as_units", &[]).await
    else {
        return;
    };
    shell.write("chart/Chart.yaml", "{apiVersion: v2, name: cafe, version: 1.0.0}");
    shell.write("chart/templates/all.yaml", TEMPLATES);
    for (program, namespace) in
        [("helm3", "three"), ("helm4", "four"), ("HELM_DRIVER=configmap helm4", "maps")]
    {
        let helm = async |arguments: &str| {
            shell.run(&format!("{program} -n {namespace} {arguments}")).await
        };
        let restore = async |flags: &str| {
            shell.restore(&format!("-n {namespace} {flags}")).await.success().json()
        };
        let color = async |namespace: &str| {
            shell.get(&format!("-n {namespace} cm/menu")).await["data"]["color"].clone()
        };
        let history = async || helm("history cafe -o json | jq -r '.[].status' | xargs").await;
        helm("install cafe chart --create-namespace --set color=red").await;
        shell.agent.backup().await;

        let copy = format!("{namespace}-copy");
        for command in ["uninstall cafe", "upgrade cafe chart --set color=green"] {
            assert_mentions(
                &restore(&format!("--map-namespace {namespace}={copy}")).await["warnings"],
                &["omits", "-reader"],
            );
            helm(&format!("-n {copy} {command}")).await;
            assert_eq!(color(namespace).await, "red");
            shell.get(&format!("clusterrole/{namespace}-reader")).await;
        }
        assert_eq!(color(&copy).await, "green");
        shell.run(&format!("kubectl label clusterrole/{namespace}-reader changed=true")).await;
        let totals =
            &restore(&format!("--helm-release cafe --map-namespace {namespace}=lab --dry-run"))
                .await["totals"];
        assert_eq!((&totals["skip"], &totals["conflict"]), (&1.into(), &0.into()));
        shell.run(&format!("kubectl label clusterrole/{namespace}-reader changed-")).await;

        helm("upgrade cafe chart --set color=blue").await;
        assert_mentions(&restore("--on-conflict skip").await["warnings"], &["has revision 2"]);
        assert_eq!(history().await, "superseded deployed");
        let report = restore("--on-conflict overwrite").await;
        assert_mentions(&report["warnings"], &["recorded as revision 3", "/blue", "-reader"]);
        assert_eq!(restore("--helm-release cafe").await["changed"], false);
        assert_eq!(history().await, "superseded superseded deployed");
        assert_mentions(helm("get values cafe").await, &["color: red"]);
        helm("upgrade cafe chart --set color=pink").await;
        assert_eq!(color(namespace).await, "pink");

        helm("uninstall cafe").await;
        assert_mentions(&restore("-l app=menu").await["warnings"], &["--helm-release cafe"]);
        assert_eq!(restore("--helm-release cafe").await["totals"]["create"], 3);
        assert_eq!(history().await, "deployed");
    }
    let before = format!("{}@{}", shell.agent.cluster, shell.agent.backup().await);
    shell.run("helm4 -n four uninstall cafe").await;
    shell.agent.backup().await;
    // The ServiceAccount of a revision that was rolled back outlives the release.
    let command = "-n four --helm-release cafe --at before-deletion";
    assert_eq!(shell.restore(command).await.error().0, "CHOICE_NEEDED", "it has a ClusterRole");
    let found = shell.restore(&format!("{command} --yes")).await;
    assert_eq!(found.success().json()["point"], before);
    assert_eq!(shell.restore("--helm-release absent").await.error().0, "NOTHING_MATCHES");

    // A release is renamed, and restored under its old name.
    let helm = "helm4 -n renamed";
    shell.run(&format!("{helm} install old chart --create-namespace --set color=red")).await;
    shell.agent.backup().await;
    shell.run(&format!("{helm} install new chart --set color=red --take-ownership")).await;
    shell.run("kubectl -n renamed delete secret -l name=old").await;
    let restored = shell.restore("-n renamed --helm-release old --on-conflict overwrite").await;
    let warnings = restored.success().json()["warnings"].to_string();
    shell.run(warnings.split('`').nth(1).expect(&warnings)).await;
    assert_eq!(shell.run(&format!("{helm} list -q")).await.trim(), "old");
    shell.get("-n renamed cm/menu").await;
}
