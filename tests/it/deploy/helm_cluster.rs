//! Tests the output of `helm template` against a real API server and scheduler, without a kubelet.

use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::host::binary::workspace;
use tests::servers::peers;
use tests::wait::until;
use tests::{Cli, KubeServer};

const ZONE: &str = "topology.kubernetes.io/zone";

/// An API server with the namespace `backup`, and a shell for it.
struct ChartCluster {
    server: KubeServer,
    search_path: String,
    home: TempDir,
}

impl ChartCluster {
    async fn start(test: &str) -> Option<Self> {
        let search_path = peers::pods_path().inspect_err(|it| tests::skip::skip(test, it)).ok()?;
        let home = tempfile::tempdir().expect("a directory can be created");
        std::os::unix::fs::symlink(workspace().join("deploy/helm"), home.path().join("charts"))
            .expect("a link");
        let server = KubeServer::start(test, &home.path().join("server")).await?;
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": "backup"}})).await;
        Some(Self { server, search_path, home })
    }

    /// Runs a Bash script that must succeed, and returns its output.
    async fn run(&self, script: &str) -> String {
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", script]).current_dir(&self.home);
        command.env("HOME", self.home.path()).env("PATH", &self.search_path);
        command.env("KUBECONFIG", self.server.kubeconfig("admin"));
        Cli::finish(command).await.success().stdout
    }

    /// Replaces the nodes with one for each entry of `zones`. The first three have the most room.
    async fn set_nodes(&self, zones: &[Option<&str>]) {
        self.run("kubectl delete pods -n backup --all --force; kubectl delete nodes --all").await;
        for (index, zone) in zones.iter().enumerate() {
            let name = format!("node-{index}");
            let mut labels = json!({"kubernetes.io/hostname": name});
            zone.inspect(|zone| labels[ZONE] = json!(zone));
            let room = json!({"cpu": if index < 3 { 64 } else { 1 }, "memory": "8Gi", "pods": 9});
            let node = json!({"metadata": {"name": name, "labels": labels},
                "status": {"capacity": room, "allocatable": room}});
            self.server.create("/api/v1/nodes", &node).await;
        }
        self.run("kubectl taint nodes --all node.kubernetes.io/not-ready-").await;
    }

    /// Creates three pods from the StatefulSet's template, and returns their zones in sorted order.
    /// A pod that cannot be scheduled has the zone `Pending`.
    async fn schedule(&self, flags: &str) -> Vec<String> {
        let rendered = self
            .run(&format!(
                "helm template strongroom charts/strongroom -s templates/statefulset.yaml \
                 -f charts/strongroom/ci/default-values.yaml -f values.yaml {flags}"
            ))
            .await;
        let set: Value = serde_saphyr::from_str(&rendered).expect("valid YAML");
        let mut pod = set["spec"]["template"].clone();
        pod["spec"]["volumes"] = json!([]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([]);
        // A scheduler that starts now has seen all nodes.
        let program = self.run("command -v kube-scheduler").await;
        let mut scheduler =
            tokio::process::Command::from(peers::tied_to_stdin(program.trim().as_ref()));
        scheduler.arg(format!("--kubeconfig={}", self.server.kubeconfig("admin").display()));
        scheduler.args(["--leader-elect=false", "--secure-port=0"]);
        scheduler.stdin(std::process::Stdio::piped()).stderr(std::process::Stdio::null());
        let mut scheduler = scheduler.kill_on_drop(true).spawn().expect("the scheduler starts");
        let mut zones = Vec::new();
        for ordinal in 0..3 {
            let pods = "/api/v1/namespaces/backup/pods";
            pod["metadata"]["name"] = json!(format!("strongroom-{ordinal}"));
            self.server.create(pods, &pod).await;
            let decided = until("the scheduler decides", async || {
                let pod = self.server.get(&format!("{pods}/strongroom-{ordinal}")).await;
                pod["status"]["conditions"].is_array().then_some(pod)
            });
            zones.push(match decided.await["spec"]["nodeName"].as_str() {
                Some(node) => {
                    let node = self.server.get(&format!("/api/v1/nodes/{node}")).await;
                    node["metadata"]["labels"][ZONE].as_str().unwrap_or("none").to_owned()
                }
                None => "Pending".to_owned(),
            });
        }
        scheduler.kill().await.expect("the scheduler stops");
        zones.sort();
        zones
    }
}

#[tests::second_tier]
async fn helm_template_output_applies_again_with_other_values() {
    let test = "helm_template_output_applies_again_with_other_values";
    let Some(cluster) = ChartCluster::start(test).await else { return };
    let changed = "image.tag=next,image.pullPolicy=Always,nodeSelector.disk=ssd,podLabels.tier=gold,\
        commonLabels.team=platform,podSecurityContext.runAsUser=1000,serviceAccount.name=other,\
        networkPolicy.enabled=true";
    for (chart, own) in [
        ("strongroom", "replicas=5,external.type=LoadBalancer"),
        ("strongroom-agent", "restoreRequests.enabled=true,volumeGuard.enabled=true"),
    ] {
        for (release, apply) in [("client", "apply"), ("server", "apply --server-side")] {
            for flags in [String::new(), format!("--set {changed},{own}"), String::new()] {
                let script = format!(
                    "helm template {release} charts/{chart} -n backup {flags} \
                     -f charts/{chart}/ci/default-values.yaml | tee rendered | kubectl {apply} -f - >&2
                     cat rendered"
                );
                assert!(!cluster.run(&script).await.contains("helm.sh/hook"), "{script}");
            }
            // Both releases would own the ServiceAccount and the cluster-scoped objects.
            let shared = "serviceaccounts -n backup --all";
            cluster.run(&format!("kubectl delete {shared}")).await;
            let labeled = format!("-l app.kubernetes.io/instance={release}");
            cluster.run(&format!("kubectl delete crd,clusterrole {labeled}")).await;
        }
    }
    // Helm itself gets both hooks.
    let tools = peers::server("helm", "3").expect("Helm 3 is installed with Helm 4");
    for (release, helm) in [("three", tools.to_str().expect("UTF-8")), ("four", "helm")] {
        let script = format!(
            "{helm} install {release} charts/strongroom -n backup \
                 -f charts/strongroom/ci/default-values.yaml >&2
             {helm} get hooks {release} -n backup"
        );
        let hooks = cluster.run(&script).await;
        assert!(hooks.contains("--check-upgrade]") && hooks.contains("--check]"), "{hooks}");
    }
}

#[tests::second_tier]
async fn helm_production_values_spread_pods_over_zones() {
    let test = "helm_production_values_spread_pods_over_zones";
    let Some(cluster) = ChartCluster::start(test).await else { return };
    let page = std::fs::read_to_string(workspace().join("docs/helm.md")).expect("a page");
    let values = page.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    std::fs::write(cluster.home.path().join("values.yaml"), values.expect("the values"))
        .expect("the file is writable");
    cluster.run("kubectl create serviceaccount -n backup strongroom").await;
    let [a, b, c] = ["a", "b", "c"].map(Some);
    for (nodes, flags, expected) in [
        (&[a, a, a, b, c][..], "", ["a", "b", "c"]),
        (&[a, a, a, b], "", ["a", "a", "b"]),
        (&[a; 3], "", ["a"; 3]),
        (&[None; 3], "", ["Pending"; 3]),
        (&[None; 3], "--set-json topologySpreadConstraints=[]", ["none"; 3]),
        // Anti-affinity alone does not spread them.
        (&[a, a, a, b, c], "--set-json topologySpreadConstraints=[]", ["a"; 3]),
    ] {
        cluster.set_nodes(nodes).await;
        assert_eq!(cluster.schedule(flags).await, expected, "{nodes:?} {flags}");
    }
}
