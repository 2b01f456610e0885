//! A cluster is lost with its agent, and the coordinators survive. Helm installs the real chart, and
//! the test plays the kubelet.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tests::cli::{Cli, CliOutput, clear_inherited_env};
use tests::host::binary::{strongroom, workspace};
use tests::host::process::Process;
use tests::wait::until;
use tests::{BootstrappedFleet, KubeServer, text};

use super::installation::recommended;
use crate::access::enroll::loopback;

/// The agent's release is `backup`, in the namespace `ops`.
const AGENT: &str = "backup-strongroom-agent";
const OPS: &str = "/api/v1/namespaces/ops";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/ops/deployments/backup-strongroom-agent";
const KEYS: &str = "/api/v1/namespaces/ops/secrets/backup-strongroom-agent-key";
const PASSWORD: &str = "/api/v1/namespaces/ops/secrets/db";
const RESTORE: &str = "strongroom restore harbour --to-kubernetes --into-cluster test \
    --on-conflict overwrite --safety-dir \"$HOME\"";

/// A fleet, a workstation and the cluster `harbour`. The fields are dropped in this order.
struct Site {
    test: &'static str,
    pod: Option<Process>,
    server: Option<KubeServer>,
    fleet: BootstrappedFleet,
}

impl Site {
    /// Installs the agent, grants the admin access, and waits until the cluster is protected.
    async fn install(test: &'static str) -> Option<Self> {
        let helm = tests::servers::peers::server("helm", "4")
            .map_err(|reason| tests::skip::skip(test, &reason));
        let helm = helm.ok()?;
        let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
        let server = KubeServer::start(test, &fleet.directory().join("old")).await?;
        let mut site = Self { test, pod: None, server: Some(server), fleet };
        std::fs::create_dir(site.path("bin")).expect("a directory");
        symlink(helm, site.path("bin/helm")).expect("a link");
        symlink(strongroom(), site.path("bin/strongroom")).expect("a link");
        site.run(
            "helm install backup deploy/helm/strongroom-agent -n ops --create-namespace \
             --set image.repository=registry.example/strongroom --set backups.schedule='5 4 * * *' \
             --set token=\"$(strongroom cluster enroll harbour --quiet)\"",
        )
        .await;
        let secret = json!({"metadata": {"name": "db"}, "data": {"password": "aHVudGVyMg=="}});
        site.server().create(&format!("{OPS}/secrets"), &secret).await;
        site.start_pod().await;
        site.protected_after(0).await;
        site.run(&format!("strongroom access init {}", site.shares())).await;
        site.run("strongroom access grant admin --cluster harbour").await;
        Some(site)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fleet.directory().join(name)
    }

    fn server(&self) -> &KubeServer {
        self.server.as_ref().expect("a cluster")
    }

    fn shares(&self) -> String {
        let share =
            |n| format!("--share {}", text(&self.path(&format!("keys/share-{n}-of-5.txt"))));
        [1, 2, 3].map(share).join(" ")
    }

    /// Runs a command line on the workstation, in a clone of the repository.
    async fn try_run(&self, line: &str) -> CliOutput {
        let mut command = Command::new("bash");
        clear_inherited_env(&mut command);
        let path = std::env::var("PATH").unwrap_or_default();
        command.args(["-c", line]).current_dir(workspace());
        command.env("PATH", format!("{}:{path}", text(&self.path("bin"))));
        command.env("HOME", self.fleet.directory());
        command.env("KUBECONFIG", self.server().kubeconfig("admin"));
        command.env("STRONGROOM_USER_DIR", self.fleet.user_dir());
        Cli::finish(command).await
    }

    async fn run(&self, line: &str) -> String {
        let done = self.try_run(line).await;
        eprintln!("$ {line}\n{}{}", done.stdout, done.stderr);
        // A command substitution can fail without changing the exit code.
        assert!(done.exit == 0 && !done.stderr.contains("error["), "exit {}: {line}", done.exit);
        done.stdout
    }

    /// Starts the agent with the release's ConfigMap, token and ServiceAccount.
    async fn start_pod(&mut self) {
        let server = self.server();
        let at = |name: &str| server.directory().join(name);
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"expirationSeconds": 3600}});
        let account =
            server.create(&format!("{OPS}/serviceaccounts/{AGENT}/token"), &request).await;
        let kubeconfig = server.kubeconfig_with("agent", string(&account["status"]["token"]));
        let token = server.get(&format!("{OPS}/secrets/{AGENT}-token")).await;
        let token = BASE64_STANDARD.decode(string(&token["data"]["token"])).expect("base64");
        std::fs::write(at("token"), token).expect("a file");
        let config = server.get(&format!("{OPS}/configmaps/{AGENT}")).await;
        let mut config: Value =
            serde_json::from_str(string(&config["data"]["pod.json"])).expect("JSON");
        config["token_file"] = json!(at("token"));
        config["kubeconfig"] = json!(kubeconfig);
        config["settings"]["sources"][0]["kubeconfig"] = json!(kubeconfig);
        config["settings"]["metrics_listen"] = json!("127.0.0.1:0");
        std::fs::write(at("pod.json"), config.to_string()).expect("a file");
        let mut command = Cli::without_user().command(&["--log", "json", "agent", "up"]);
        command.args(["--config", text(&at("pod.json")), "--dir", text(&at("pod"))]);
        let pod = Process::start("agent", &mut command, &at("pod.log"));
        self.pod = Some(pod);
    }

    async fn newest_backup(&self) -> u64 {
        let list = self.fleet.json(0, &["backup", "list", "harbour"]).await;
        list[0]["sequence"].as_u64().unwrap_or(0)
    }

    /// Waits until the cluster is protected by a backup after `sequence`.
    async fn protected_after(&self, sequence: u64) {
        let mut last = String::new();
        until("the cluster is protected", async || {
            let status = self.fleet.json(0, &["status"]).await;
            let cluster = &status["clusters"][0];
            let shown = format!("{} {}", cluster["verdict"], status["findings"]);
            if shown != last {
                eprintln!("{shown}");
                last = shown;
            }
            let is_new = cluster["newest_proved"]["sequence"].as_u64() > Some(sequence);
            (is_new && cluster["verdict"]["protected"] == true).then_some(())
        })
        .await;
    }

    /// Backs up a change, and returns the findings of the cluster's sources and keys.
    async fn findings_after_a_change(&self) -> Vec<(String, String)> {
        let before = self.newest_backup().await;
        let change = json!({"metadata": {"generateName": "change-"}});
        self.server().create(&format!("{OPS}/configmaps"), &change).await;
        self.protected_after(before).await;
        let findings = self.fleet.json(0, &["finding", "list"]).await;
        let own =
            findings.as_array().expect("a list").iter().filter(|it| it["cluster"] == "harbour");
        let own = own
            .filter(|it| ["source-", "key-"].iter().any(|of| string(&it["kind"]).starts_with(of)));
        own.map(|it| (string(&it["kind"]).to_owned(), string(&it["severity"]).to_owned())).collect()
    }

    /// Replaces the cluster with an empty one, and returns the number of its last backup.
    async fn lose_cluster(&mut self) -> u64 {
        self.pod.take().expect("the agent runs").kill();
        self.server = None;
        self.server = KubeServer::start(self.test, &self.path("new")).await;
        self.newest_backup().await
    }

    /// Installs the coordinator chart. Without a kubelet, it has only objects.
    async fn install_coordinator_objects(&self, storage: &str) {
        self.run(
            "helm install hub deploy/helm/strongroom -n ops --create-namespace \
             -f deploy/helm/strongroom/ci/default-values.yaml",
        )
        .await;
        let claim = json!({"metadata": {"name": "data-hub-strongroom-0"}, "spec":
            {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": storage}}}});
        self.server().create(&format!("{OPS}/persistentvolumeclaims"), &claim).await;
    }

    /// Restores the password from a backup with the personal key.
    async fn assert_readable(&self, sequence: u64) {
        let to = self.path(&format!("restored-{sequence}"));
        self.run(&format!("strongroom restore harbour@{sequence} secret/db --to {}", text(&to)))
            .await;
        assert!(to.exists());
    }
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}"))
}

fn last_line(output: &str) -> &str {
    output.lines().last().unwrap_or_default()
}

#[tests::second_tier]
async fn incident_lost_cluster_gets_its_old_keys() {
    let Some(mut site) = Site::install("incident_lost_cluster_gets_its_old_keys").await else {
        return;
    };
    site.install_coordinator_objects("1Gi").await;
    site.run("strongroom backup now harbour").await;
    assert_eq!(site.findings_after_a_change().await, []);
    let keys = site.server().get(KEYS).await["data"].clone();
    let deployment = site.server().get(DEPLOYMENT).await;
    let last = site.lose_cluster().await;

    // The restore must not touch a release that was installed before it.
    site.install_coordinator_objects("2Gi").await;
    let record = format!("{OPS}/secrets/sh.helm.release.v1.hub.v1");
    let history = site.server().get(&record).await;
    let restored = site.run(&format!("{RESTORE} {}", site.shares())).await;
    assert!(restored.contains("ops/hub") && restored.contains("ops/backup"));
    assert_eq!(site.server().get(&record).await, history);
    assert!(site.server().has(PASSWORD).await);
    assert!(!site.server().has(DEPLOYMENT).await && !site.server().has(KEYS).await);

    // The keys go only to a cluster that the user names.
    let enroll = format!("strongroom cluster enroll harbour --again {} -o json", site.shares());
    assert_eq!(site.try_run(&enroll).await.error().0, "WRONG_CLUSTER");
    site.run(last_line(&restored)).await;
    site.start_pod().await;
    site.protected_after(last).await;
    assert_eq!(site.findings_after_a_change().await, []);
    assert_eq!(site.server().get(KEYS).await["data"], keys);
    let containers = "/spec/template/spec/containers";
    let now = site.server().get(DEPLOYMENT).await;
    assert_eq!(now.pointer(containers), deployment.pointer(containers));
    site.assert_readable(site.newest_backup().await).await;

    // An explicit selection still includes a release.
    let select = format!("strongroom restore harbour@{last} --to-kubernetes --into-cluster test");
    let plan = site.run(&format!("{select} --helm-release hub --dry-run -o json")).await;
    let plan: Value = serde_json::from_str(&plan).expect("JSON");
    assert_eq!(plan["totals"]["skip"], 0, "{plan}");
}

#[tests::second_tier]
async fn incident_lost_cluster_starts_a_new_lineage() {
    let Some(mut site) = Site::install("incident_lost_cluster_starts_a_new_lineage").await else {
        return;
    };
    let keys = site.server().get(KEYS).await["data"].clone();
    let last = site.lose_cluster().await;

    let restored = site.run(RESTORE).await;
    assert!(site.server().has(PASSWORD).await);
    // A user who is not logged in installs nothing.
    let line = format!("STRONGROOM_USER_DIR=$HOME/none; {}", last_line(&restored));
    assert_ne!(site.try_run(&line).await.exit, 0);
    assert!(!site.server().has(DEPLOYMENT).await);
    site.run(last_line(&restored)).await;
    site.start_pod().await;
    let approved = site.run(&recommended(&restored, "cluster approve-lineage")).await;
    assert!(approved.contains("admin"), "the grant is renewed");
    site.protected_after(last).await;
    let held = ("key-lineage-begun".to_owned(), "info".to_owned());
    assert_eq!(site.findings_after_a_change().await, [held]);
    assert_ne!(site.server().get(KEYS).await["data"]["kek.key"], keys["kek.key"]);
    site.assert_readable(last).await;
    site.assert_readable(site.newest_backup().await).await;
}
