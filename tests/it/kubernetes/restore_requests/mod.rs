//! Tests `NamespaceRestore` resources, with an agent that has only the permissions that `agent rbac` prints.

mod advice;
mod guards;
mod health;
mod kinds;
mod selection;

use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};
use tests::host::binary::workspace;
use tests::servers::peers;
use tests::wait::until;
use tests::{Agent, Cli, KubeServer, SharedFleet};

use crate::kubernetes::backup::account_with_permissions;

const FUNCTIONS: &str = r#"
opt_in() {
    kubectl create namespace $1 --dry-run=client -o yaml | kubectl apply -f -
    kubectl annotate namespace $1 strongroom.internal/restore-owner=$2
    kubectl -n $1 create rolebinding strongroom-restore --clusterrole edit --serviceaccount $1:strongroom-restore
    kubectl -n $1 create rolebinding team --clusterrole admin --user team-$1
    until kubectl -n $1 --as team-$1 auth can-i create namespacerestores.strongroom.internal; do sleep 0.2; done
}
set_value() {
    kubectl -n $1 create $2 $3 --from-literal value=$4 --dry-run=client -o yaml | kubectl apply --server-side -f -
}
install_chart() {
    helm upgrade --install agent $DEPLOY/helm/strongroom-agent --take-ownership --force-conflicts \
        -f $DEPLOY/helm/strongroom-agent/ci/default-values.yaml \
        --set restoreRequests.enabled=true,restoreRequests.withoutVolumeGuard=true "$@"
    kubectl wait crd --all --for condition=Established >&2
}
value() { kubectl -n $1 get configmap $2 -o jsonpath={.data.value}; }
"#;

struct Site {
    agent: Agent,
    server: KubeServer,
    kubectl: std::path::PathBuf,
    _fleet: SharedFleet,
}

/// Returns the time that is this many hours ahead.
fn in_hours(hours: i64) -> String {
    (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours)).to_string()
}

impl Site {
    async fn start(test: &str) -> Option<Self> {
        Self::start_with(test, "").await
    }

    /// `objects` are created before the agent starts.
    async fn start_with(test: &str, objects: &str) -> Option<Self> {
        let kubectl = peers::server("helm", "4").and_then(|_| peers::program("kubectl"));
        let kubectl = kubectl.map_err(|reason| tests::skip::skip(test, &reason)).ok()?;
        let directory = tempfile::tempdir().unwrap().keep();
        let mut server = KubeServer::start(test, &directory).await?;
        server.start_controllers_with(&[
            "clusterrole-aggregation-controller",
            "deployment-controller",
            "replicaset-controller",
        ]);
        let mut apply = Command::new(&kubectl);
        apply.env("KUBECONFIG", server.kubeconfig("admin")).env("HOME", &directory);
        apply.args(["apply", "-f"]).arg(workspace().join("deploy/kubernetes/restore-crd.yaml"));
        if !objects.is_empty() {
            std::fs::write(directory.join("objects.yaml"), objects).unwrap();
            apply.arg("-f").arg(directory.join("objects.yaml"));
        }
        Cli::finish(apply).await.success();
        let fleet = SharedFleet::fleet().await;
        let (cli, setting) = (fleet.admin_cli(), "restore_requests = true\n");
        let (_, tables) = account_with_permissions(&server, &cli, "agent", setting, &[]).await;
        let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
        Some(Self { agent, server, kubectl, _fleet: fleet })
    }

    async fn attempt(&self, script: &str) -> tests::cli::CliOutput {
        let helm = peers::server("helm", "4").expect("Helm is installed");
        let script = format!(
            "DEPLOY={:?}; helm() {{ {helm:?} \"$@\"; }}; kubectl() {{ {:?} \"$@\"; }}{FUNCTIONS}{script}",
            workspace().join("deploy"),
            self.kubectl
        );
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", &script]).env("HOME", self.server.directory());
        command
            .env("KUBECONFIG", self.server.kubeconfig("admin"))
            .current_dir(self.server.directory());
        Cli::finish(command).await
    }

    async fn run(&self, script: &str) -> String {
        self.attempt(script).await.success().stdout
    }

    /// Runs a script, and returns the ID of a backup with its result.
    async fn change(&self, script: &str) -> String {
        self.run(script).await;
        format!("{}@{}", self.agent.cluster, self.agent.backup().await)
    }

    /// Applies a request as the namespace's team.
    async fn submit(&self, namespace: &str, name: &str, spec: &Value) -> tests::cli::CliOutput {
        let request = json!({"apiVersion": "strongroom.internal/v1", "kind": "NamespaceRestore", "metadata": {"name": name}, "spec": spec});
        self.attempt(&format!(
            "kubectl -n {namespace} --as team-{namespace} apply -f - <<'END'\n{request}\nEND"
        ))
        .await
    }

    async fn status(&self, namespace: &str, name: &str) -> Value {
        let path =
            format!("/apis/strongroom.internal/v1/namespaces/{namespace}/namespacerestores/{name}");
        self.server.get(&path).await["status"].take()
    }

    /// Waits until a request has finished for this reason, and returns its status.
    async fn result(&self, namespace: &str, name: &str, reason: &str) -> Value {
        let status = until("the request has finished", async || {
            let status = self.status(namespace, name).await;
            (condition(&status, "Finished") == "True").then_some(status)
        })
        .await;
        assert_eq!(status["reason"], reason, "{status:#}");
        let expected = if status["phase"] == "Failed" {
            ["False", "False", "True"]
        } else {
            ["True", "True", "False"]
        };
        assert_eq!(["Succeeded", "Ready", "Stalled"].map(|it| condition(&status, it)), expected);

        status
    }

    async fn request(&self, namespace: &str, spec: &Value, reason: &str) -> Value {
        let name = format!("r{}", fastrand::u32(..));
        self.submit(namespace, &name, spec).await.success();
        self.result(namespace, &name, reason).await
    }

    /// Makes the writes of restores in `shop` hang until the listener is dropped, and then fail.
    async fn stall_writes(&self) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let webhook = json!({"name": "stall.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "timeoutSeconds": 30, "clientConfig": {"url": format!("https://{}", listener.local_addr().unwrap())},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["*"]}],
            "matchConditions": [{"name": "restore",
                "expression": "!request.dryRun && request.userInfo.username.endsWith('shop:strongroom-restore')"}]});
        let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        self.server
            .create(path, &json!({"metadata": {"name": "stall"}, "webhooks": [webhook]}))
            .await;
        listener
    }
}

fn overwrite(backup: &str, hours: i64) -> Value {
    json!({"backup": backup, "onConflict": "overwrite", "expires": in_hours(hours)})
}

fn before_deletion() -> Value {
    json!({"at": "before-deletion", "expires": in_hours(1)})
}

fn condition<'a>(status: &'a Value, name: &str) -> &'a str {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions
        .find(|it| it["type"] == name)
        .and_then(|it| it["status"].as_str())
        .unwrap_or_default()
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}
