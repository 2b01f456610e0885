//! Installs the volume guard's admission policies as the agent chart renders them.

use std::process::Command;

use serde_json::{Value, json};
use tests::host::binary::workspace;
use tests::servers::peers;
use tests::wait::until_true;
use tests::{Cli, KubeServer};

const VOLUMES: &str = "/api/v1/persistentvolumes";

/// Returns `None`, and reports the test as skipped, unless Helm is installed.
pub(crate) fn require_helm(test: &str) -> Option<()> {
    peers::server("helm", "4").map(drop).map_err(|reason| tests::skip::skip(test, &reason)).ok()
}

/// Applies templates of the release `strongroom-agent`, in the namespace of that name.
pub(super) async fn apply_chart(server: &KubeServer, templates: &[&str]) {
    let (helm, kubectl) = (peers::server("helm", "4").unwrap(), peers::program("kubectl").unwrap());
    let chart = workspace().join("deploy/helm/strongroom-agent");
    let only = Vec::from_iter(templates.iter().map(|it| format!("-s templates/{it}.yaml")));
    let script = format!(
        "{helm:?} template strongroom-agent {chart:?} -n strongroom-agent --set volumeGuard.enabled=true {} |
            {kubectl:?} apply --server-side --validate=false -f -",
        only.join(" ")
    );
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", &script]);
    command.env("HOME", server.directory()).env("KUBECONFIG", server.kubeconfig("admin"));
    Cli::finish(command).await.success();
}

/// Applies both policies, and waits until the guard is in force.
pub(crate) async fn install_guard(server: &KubeServer) {
    apply_chart(server, &["volume-guard"]).await;
    let listed = server.get(&format!("{VOLUMES}?limit=1")).await;
    let existing = listed["items"][0]["metadata"]["name"].as_str();
    let name = existing.unwrap_or("probe");
    let path = format!("{VOLUMES}/{name}");
    if existing.is_none() {
        let spec = json!({"storageClassName": name, "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1"}, "hostPath": {"path": "/nowhere"}});
        server.create(VOLUMES, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let probe = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name,
        "labels": {"strongroom.internal/erasure": "delayed"},
        "annotations": {"strongroom.internal/probe": "true"}}});
    let dry_run = format!("{path}?fieldManager=probe&force=true&dryRun=All");
    let is_refused = async || {
        let result = server.request("PATCH", &dry_run, Some(&probe)).await;
        result.is_err_and(|(_, message)| message.contains("the volume guard is in force"))
    };
    until_true("the guard is in force", is_refused).await;
    if existing.is_none() {
        server.delete(&path).await;
        // The controller that removes the finalizer may not be running.
        let is_gone = async || {
            let Ok(mut volume) = server.request("GET", &path, None).await else { return true };
            volume["metadata"]["finalizers"] = Value::Null;
            server.request("PUT", &path, Some(&volume)).await.is_ok()
        };
        until_true("the probed volume is gone", is_gone).await;
    }
}
