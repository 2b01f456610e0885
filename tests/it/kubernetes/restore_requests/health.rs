//! Runs the Argo CD health checks on the statuses that an agent writes for restore requests.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use tests::Cli;
use tests::cli::runbook::{self, blocks};
use tests::servers::peers;

use super::{Site, condition, overwrite, with};

#[tests::second_tier]
async fn argocd_health_follows_the_phase_of_requests() {
    let test = "argocd_health_follows_the_phase_of_requests";
    let Ok(interpreter) = peers::argocd_health().map_err(|reason| tests::skip::skip(test, &reason))
    else {
        return;
    };
    let Some(site) = Site::start(test).await else { return };
    let page = runbook::read("helm.md#gitops");
    let backup = site.change(&format!(
        "install_chart; opt_in shop shop; kubectl -n shop create configmap web; kubectl -n shop create configmap other
         ln -s $DEPLOY deploy; kubectl create namespace argocd
         kubectl -n argocd create configmap argocd-cm --from-literal url=kept
         mkdir argocd; cp deploy/argocd/health-checks.yaml argocd
         kubectl create configmap argocd-cm --from-literal url=kept --dry-run=client -o yaml > argocd/install.yaml
         echo '{{resources: [install.yaml], patches: [{{path: health-checks.yaml}}]}}' > argocd/kustomization.yaml
         {}",
        blocks(&page)[0].text
    ))
    .await;
    let settings =
        site.server.get("/api/v1/namespaces/argocd/configmaps/argocd-cm").await["data"].take();
    assert_eq!(settings["url"], "kept");
    let kustomized =
        site.run("kubectl create -k argocd --dry-run=client -o jsonpath={.data}").await;
    assert_eq!(serde_json::from_str::<Value>(&kustomized).unwrap(), settings);

    let kind = "NamespaceRestore";
    let script = &settings[format!("resource.customizations.health.strongroom.internal_{kind}")];
    let health = async |object: &Value| {
        let mut command = Command::new(&interpreter);
        command.arg(script.as_str().expect("a script")).arg(object.to_string());
        let output = Cli::finish(command).await.success().stdout;
        let (health, message) = output.trim_end().split_once('\n').unwrap();
        let (status, default) = (&object["status"], "Waiting for the strongroom agent");
        assert_eq!(message, status["message"].as_str().unwrap_or(default));
        format!(
            "{}={health},{}",
            status["phase"].as_str().unwrap_or("none"),
            condition(status, "Ready")
        )
    };
    assert_eq!(health(&json!({"kind": kind})).await, "none=Progressing,");

    site.run("kubectl -n shop delete configmap web").await;
    let restore = |entry| with(overwrite(&backup, 1), "include", json!([entry]));
    let collection =
        format!("/apis/strongroom.internal/v1/namespaces/shop/{}s", kind.to_lowercase());
    let mut seen = BTreeSet::new();
    for spec in [json!({"dryRun": true}), restore("configmap/web"), restore("secret/unknown")] {
        let request = json!({"apiVersion": "strongroom.internal/v1", "kind": kind,
                "metadata": {"generateName": "request-"}, "spec": spec});
        let created = site.server.create(&collection, &request).await;
        seen.insert(health(&created).await);
        let [name, version] =
            ["name", "resourceVersion"].map(|it| created["metadata"][it].as_str().unwrap());
        // The watch replays every status since the creation.
        let events = site.run(&format!(
                "kubectl -n shop wait {kind}/{name} --for condition=Finished --timeout 2m >&2
                 kubectl get --raw '{collection}?watch=1&resourceVersion={version}&timeoutSeconds=1'"
            ))
            .await;
        for event in events.lines() {
            seen.insert(health(&serde_json::from_str::<Value>(event).unwrap()["object"]).await);
        }
    }
    let expected = "Failed=Degraded,False Pending=Progressing,Unknown Planned=Healthy,True \
            Running=Progressing,Unknown Succeeded=Healthy,True";
    assert_eq!(Vec::from_iter(seen).join(" "), expected);
}
