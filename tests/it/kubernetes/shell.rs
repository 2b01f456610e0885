//! A protected API server that tests use through kubectl and Helm.

use std::process::Command;

use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::{Agent, Cli, KubeServer, SharedFleet};

use crate::kubernetes::backup::start_cluster_with;
use crate::kubernetes::restore::arguments_by;

pub(crate) struct KubeShell {
    pub agent: Agent,
    pub server: KubeServer,
    /// The shell commands that define `kubectl`, `helm3` and `helm4`.
    prelude: String,
    _fleet: SharedFleet,
}

impl KubeShell {
    /// Starts a cluster with the namespace `shop`. `flags` are passed to the API server.
    pub(crate) async fn start(test: &str, flags: &[&str]) -> Option<Self> {
        let helm = tests::servers::peers::server("helm", "4")
            .inspect_err(|reason| tests::skip::skip(test, reason))
            .ok()?;
        let tools = helm.ancestors().nth(3).unwrap().display();
        let prelude = format!(
            "kubectl() {{ '{tools}/pods/bin/kubectl' -n shop \"$@\"; }}
             helm3() {{ '{tools}/helm-3/bin/helm' \"$@\"; }}; helm4() {{ '{tools}/helm-4/bin/helm' \"$@\"; }}\n"
        );
        let (_fleet, server, agent) = start_cluster_with(test, "", flags).await?;
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
        Some(Self { agent, server, prelude, _fleet })
    }

    /// Runs a Bash script that must succeed, and returns its output.
    pub(crate) async fn run(&self, script: &str) -> String {
        let mut command = Command::new("bash");
        command
            .args(["-euo", "pipefail", "-c", &format!("{}{script}", self.prelude)])
            .current_dir(self.agent.directory());
        command
            .env("HOME", self.agent.directory())
            .env("KUBECONFIG", self.server.kubeconfig("admin"));
        Cli::finish(command).await.success().stdout.trim().to_owned()
    }

    pub(crate) fn write(&self, name: &str, content: &str) {
        let path = self.agent.directory().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Creates the objects of a YAML list.
    pub(crate) async fn create(&self, items: &str) {
        self.write("objects.yaml", &format!("apiVersion: v1\nkind: List\nitems:\n{items}"));
        self.run("kubectl create --validate=false -f objects.yaml").await;
    }

    pub(crate) async fn get(&self, object: &str) -> Value {
        serde_json::from_str(&self.run(&format!("kubectl get {object} -o json")).await).unwrap()
    }

    /// Creates a CRD that accepts any content.
    pub(crate) async fn define(&self, group: &str, kind: &str, has_status: bool) {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema, "subresources": {"status": has_status.then(|| json!({}))}});
        let names = json!({"kind": kind, "plural": plural, "categories": Vec::from_iter((kind == "Bucket").then_some("managed"))});
        let spec = json!({"group": group, "scope": "Namespaced", "names": names, "versions": [version("v1"), version("v1beta1")]});
        let crd = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": spec});
        self.server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await;
        let is_served = async || {
            self.server
                .request("GET", &format!("/apis/{group}/v1"), None)
                .await
                .is_ok_and(|it| it.to_string().contains(&format!("\"{plural}\"")))
        };
        tests::wait::until_true("the kind is served", is_served).await;
        self.run(&format!(
            "until kubectl api-resources -o name | grep -x {plural}.{group}; do sleep 0.1; done"
        ))
        .await;
    }

    /// Restores into the cluster, with space-separated flags.
    pub(crate) async fn restore(&self, flags: &str) -> CliOutput {
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let mut command = self.agent.cli.command(&arguments_by(
            &self.agent,
            &self.server.kubeconfig("admin"),
            &flags,
        ));
        command.current_dir(self.agent.directory());
        Cli::finish(command).await
    }
}

#[track_caller]
pub(crate) fn assert_mentions(output: impl ToString, parts: &[&str]) {
    let text = output.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}
