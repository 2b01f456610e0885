//! Tests of restoring Kubernetes objects from a backup, against a real API server and etcd.

mod bad_input;
mod choices;
mod conflicts;
mod fidelity;
mod files;
mod manifests;
mod operands;
mod own_permissions;
mod prometheus;
mod recreated;
mod requests;
mod strategic_patches;
mod subset;
mod transforms;

use std::path::Path;

use serde_json::Value;
use tests::cli::CliOutput;
use tests::{Agent, KubeServer, SharedFleet};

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

/// Returns the note for one object in a restore report.
pub(crate) fn note(report: &Value, path: &str) -> String {
    let objects = report["report"]["objects"].as_array().expect("a report");
    let object = objects.iter().find(|object| object["path"] == path);
    let object = object.unwrap_or_else(|| panic!("{path} is not in {report}"));
    object["note"].as_str().unwrap_or_default().to_owned()
}
