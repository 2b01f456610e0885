//! Tests the fields with which a request selects its objects and its backup.

use serde_json::{Value, json};

use super::{Site, before_deletion, overwrite, with};
use crate::kubernetes::shell::assert_mentions;

/// Installs a release whose Secret has a generated password. Each object is less than half of the
/// release, which is more than half of its namespace.
const CHART: &str = "mkdir -p chart/templates; echo '{apiVersion: v2, name: web, version: 1.0.0}' > chart/Chart.yaml
cat > chart/templates/objects.yaml <<'END'
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  value: {{ .Values.value }}
---
apiVersion: v1
kind: Secret
metadata: {name: web}
stringData:
  password: {{ randAlpha 16 }}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: first}, data: {value: one}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: second}, data: {value: one}}
END
helm -n shop install web ./chart --set value=one";

#[tests::second_tier]
async fn request_restores_only_what_its_fields_select() {
    let Some(site) = Site::start("request_restores_only_what_its_fields_select").await else {
        return;
    };
    let set_all =
        |value: &str| format!("for name in a b c; do set_value shop configmap $name {value}; done");
    let values = async || site.run("for name in a b c; do value shop $name; done").await;
    let good = site
        .change(&format!(
            "opt_in shop shop; {}; kubectl -n shop label configmap a b app=web",
            set_all("1")
        ))
        .await;
    for (fields, reason, expected) in [
        (json!({"selector": "app=web"}), "Restored", "112"),
        (json!({"selector": "app notin (web)"}), "Restored", "221"),
        (json!({"exclude": ["cm/b"]}), "Restored", "121"),
        (json!({"selector": "app", "exclude": ["ConfigMap/a", "secrets"]}), "Restored", "212"),
        (json!({"selector": "app=web", "include": ["configmaps"]}), "Restored", "112"),
        (json!({"selector": "app=web", "include": ["cm/a", "cm/c"]}), "NotInBackup", "222"),
        (json!({"selector": "app=wbe"}), "NotInBackup", "222"),
        (json!({"selector": "app in web"}), "InvalidSpec", "222"),
        (json!({"exclude": ["cm/misspelled"]}), "NotInBackup", "222"),
        (json!({"exclude": ["confgmap"]}), "NotInBackup", "222"),
        (json!({"helmRelease": "web"}), "NotInBackup", "222"),
    ] {
        site.change(&set_all("2")).await;
        let add = |spec, (field, value): (&String, &Value)| with(spec, field, value.clone());
        let spec = fields.as_object().unwrap().iter().fold(overwrite(&good, 1), add);
        site.request("shop", &spec, reason).await;
        assert_eq!(values().await, expected, "{fields}");
    }
}

#[tests::second_tier]
async fn request_rolls_back_and_reinstalls_only_its_release() {
    let Some(site) = Site::start("request_rolls_back_and_reinstalls_only_its_release").await else {
        return;
    };
    let good = site
        .change(&format!("opt_in shop shop; set_value shop configmap unrelated old; {CHART}"))
        .await;
    let state = async || {
        site.run(
        "value shop web; value shop unrelated; kubectl -n shop get secret web -o jsonpath={.data.password}
         helm -n shop get values web -o json; helm -n shop list --deployed --short").await
    };
    let expected = state().await.replacen("old", "new", 1);
    let of_release = |spec| with(spec, "helmRelease", json!("web"));

    site.change(
        "helm -n shop upgrade web ./chart --set value=two; set_value shop configmap unrelated new",
    )
    .await;
    site.request("shop", &of_release(before_deletion()), "NoDeletion").await;
    let dry_run = site.request("shop", &of_release(json!({"dryRun": true})), "DryRun").await;
    let history = dry_run["history"].to_string();
    assert!(
        history.contains("changed configmap/web") && !history.contains("unrelated"),
        "{history}"
    );
    site.request("shop", &of_release(overwrite(&good, 1)), "Restored").await;
    assert_eq!(state().await, expected);

    // The second accident is followed by a reinstallation, as with GitOps.
    site.change("true").await;
    // Helm marks the record before it runs a pre-delete hook.
    let uninstalling = site.change(
        "kubectl -n shop label secret -l owner=helm,status=deployed status=uninstalling --overwrite
         kubectl -n shop create job hook --image hook; kubectl -n shop annotate job hook helm.sh/hook=pre-delete",
    ).await;
    site.change("helm -n shop uninstall web; kubectl -n shop delete job hook").await;
    let whole =
        site.request("shop", &with(before_deletion(), "dryRun", json!(true)), "DryRun").await;
    let during =
        site.request("shop", &json!({"backup": uninstalling, "dryRun": true}), "DryRun").await;
    assert!(!whole.to_string().contains("uninstall"), "{whole:#}");
    assert_mentions(&during, &["was uninstalling in the backup", "a hook of `helm uninstall`"]);
    site.request("shop", &of_release(before_deletion()), "Restored").await;
    assert_eq!(state().await, expected);
    site.change("true").await;
    site.change("helm -n shop uninstall web").await;
    site.change("helm -n shop install web ./chart --set value=three").await;
    let spec = with(of_release(before_deletion()), "onConflict", json!("overwrite"));
    let deleted = site.request("shop", &with(spec.clone(), "dryRun", json!(true)), "DryRun").await;

    // The reinstallation may have been deliberate, so a later accident makes the request ambiguous.
    for accident in [
        "kubectl -n shop delete secret web",
        "kubectl -n shop patch cm web -p '{\"data\": {\"value\": \"four\"}}'",
    ] {
        site.change("helm -n shop upgrade web ./chart --set value=three --force-conflicts").await;
        let upgraded = state().await;
        site.change(accident).await;
        let status = site.request("shop", &spec, "Ambiguous").await;
        let named = status["message"]
            .as_str()
            .unwrap()
            .split('`')
            .filter_map(|it| it.strip_prefix("backup: "));
        let [latest, earlier] = Vec::from_iter(named).try_into().unwrap();
        assert_eq!(earlier, deleted["backup"]);
        site.request("shop", &of_release(overwrite(latest, 1)), "Restored").await;
        assert_eq!(state().await, upgraded);
    }
    site.request(
        "shop",
        &of_release(overwrite(deleted["backup"].as_str().unwrap(), 1)),
        "Restored",
    )
    .await;
    assert_eq!(state().await, expected);
    site.change("true").await;
    site.change("helm -n shop uninstall web").await;
    site.change("helm -n shop install web ./chart --set value=three").await;
    site.request("shop", &spec, "Restored").await;
    assert_eq!(state().await, expected);

    // The advice for a backup of a running uninstallation makes the release usable again.
    site.change("helm -n shop uninstall web").await;
    let restored = site
        .request("shop", &of_release(overwrite(&uninstalling, 1)), "Restored")
        .await
        .to_string();
    assert_mentions(&restored, &["run `helm rollback` with that revision"]);
    let (before, _) = restored.split_once(" was uninstalling").unwrap();
    site.run(&format!("helm -n shop rollback web {}", before.rsplit(' ').next().unwrap())).await;
    assert_eq!(state().await, expected);
    site.run("helm -n shop upgrade web ./chart").await;
}

#[tests::second_tier]
async fn one_request_restores_a_deleted_object_or_namespace() {
    let Some(site) = Site::start("one_request_restores_a_deleted_object_or_namespace").await else {
        return;
    };
    let of_web = |spec| with(spec, "include", json!(["configmap/web"]));
    site.change(
        "opt_in shop shop; set_value shop configmap web one; set_value shop configmap other one",
    )
    .await;
    site.request("shop", &of_web(before_deletion()), "NoDeletion").await;
    site.change("set_value shop configmap web two").await;
    site.change("kubectl -n shop delete configmap web").await;
    site.change("set_value shop configmap other two").await;
    let dry_run = site.request("shop", &of_web(json!({"dryRun": true})), "DryRun").await;
    assert_mentions(&dry_run["history"], &["deleted configmap/web"]);
    let restored = site.request("shop", &of_web(before_deletion()), "Restored").await;
    assert_eq!(dry_run["backup"], restored["backup"]);
    let values = async || site.run("value shop web; value shop other").await;
    assert_eq!(values().await, "twotwo");

    // A request that follows a second deletion at once does not restore the version before the first.
    site.change("set_value shop configmap web three").await;
    site.run("kubectl -n shop delete configmap web").await;
    site.request("shop", &of_web(before_deletion()), "Restored").await;
    assert_eq!(values().await, "threetwo");

    site.change("true").await;
    site.change("kubectl delete namespace shop").await;
    site.change("opt_in shop shop").await;
    site.request("shop", &before_deletion(), "Restored").await;
    assert_eq!(values().await, "threetwo");
}

#[tests::second_tier]
async fn request_names_another_version_across_a_gap() {
    let Some(mut site) = Site::start("request_names_another_version_across_a_gap").await else {
        return;
    };
    site.change("opt_in shop shop; set_value shop configmap web one").await;
    site.agent.stop().await;
    let at =
        site.run("sleep 2; date -u +%FT%TZ; set_value shop configmap web two >&2; sleep 1").await;
    site.agent.start().await;
    site.change("true").await;
    let status = site.request("shop", &json!({"at": at.trim(), "dryRun": true}), "DryRun").await;
    assert_mentions(&status, &["web changed at an unknown time"]);
}

#[tests::second_tier]
async fn request_deletes_no_excluded_object() {
    let crd = "---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: certificaterequests.cert-manager.io},
  spec: {group: cert-manager.io, scope: Namespaced, names: {kind: CertificateRequest, plural: certificaterequests},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";
    let Some(site) = Site::start_with("request_deletes_no_excluded_object", crd).await else {
        return;
    };
    let good = site.change(
        "kubectl create clusterrolebinding all --clusterrole cluster-admin --serviceaccount shop:strongroom-restore
         opt_in shop shop; kubectl -n shop create secret generic tls
         kubectl -n shop annotate secret tls cert-manager.io/certificate-name=web",
    ).await;
    site.change(
        "kubectl -n shop delete secret tls
         echo '{apiVersion: cert-manager.io/v1, kind: CertificateRequest, metadata: {name: web,
           annotations: {cert-manager.io/certificate-name: web}}}' | kubectl -n shop create -f -",
    )
    .await;
    let spec = with(overwrite(&good, 1), "exclude", json!(["certificaterequests"]));
    let status = site.request("shop", &spec, "Conflict").await;
    assert_mentions(&status["message"], &["must delete certificaterequest.cert-manager.io/web"]);
    site.run("kubectl -n shop get certificaterequest web").await;
    site.request("shop", &overwrite(&good, 1), "Restored").await;
}
