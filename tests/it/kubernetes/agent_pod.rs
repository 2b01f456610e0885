//! Tests `strongroom agent up` against a real API server, with the Helm chart's permissions. Each
//! start gets an empty directory, like a new pod.

use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tests::cli::Cli;
use tests::fleet::logs::ServerLog;
use tests::host::process::Process;
use tests::wait::{until, until_true};
use tests::{BootstrappedFleet, KubeServer, text};

use crate::access::enroll::loopback;
use crate::kubernetes::backup::{account, apply};

const KEY: &str = "/api/v1/namespaces/strongroom/secrets/agent-key";
const IDENTITY: &str = "/api/v1/namespaces/strongroom/secrets/agent-identity";

struct AgentPod {
    directory: PathBuf,
    process: Process,
}

impl AgentPod {
    fn start(fleet: &BootstrappedFleet, name: &str) -> Self {
        let (config, directory) =
            (fleet.directory().join("pod.json"), fleet.directory().join(name));
        let mut command = Cli::without_user().command(&["--log", "json", "agent", "up"]);
        command.args(["--config", text(&config), "--dir", text(&directory)]);
        let process = Process::start(name, &mut command, &directory.with_extension("log"));
        Self { directory, process }
    }

    async fn wait_for(&self, event: &str) {
        let log = ServerLog::at(self.process.log());
        until_true(event, async || log.events().iter().any(|logged| logged.is(event))).await;
    }

    /// Waits for a complete backup, and returns its ID.
    async fn backup(&self) -> String {
        self.wait_for("session_opened").await;
        let config = self.directory.join("agent.toml");
        until("the backup is complete", async || {
            let done = Cli::without_user().run(&["backup", "now", "--config", text(&config)]).await;
            (done.exit == 0).then(|| format!("harbour@{}", done.json()["sequence"]))
        })
        .await
    }
}

/// Creates the ServiceAccount with the chart's roles, and returns its kubeconfig.
async fn chart_account(server: &KubeServer) -> PathBuf {
    let kubeconfig = account(server, "agent").await;
    let all_kinds = [json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"]})];
    let secrets = [
        json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["create"]}),
        json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["get", "update"],
            "resourceNames": ["agent-identity", "agent-key"]}),
    ];
    let (group, metadata) =
        ("rbac.authorization.k8s.io", json!({"name": "agent", "namespace": "strongroom"}));
    let subjects = json!([{"kind": "ServiceAccount", "name": "agent", "namespace": "strongroom"}]);
    for (kind, rules) in [("ClusterRole", json!(all_kinds)), ("Role", json!(secrets))] {
        let version = format!("{group}/v1");
        apply(
            server,
            &json!({"apiVersion": version, "kind": kind, "metadata": metadata, "rules": rules}),
        )
        .await;
        let binding = json!({"apiVersion": version, "kind": format!("{kind}Binding"),
            "metadata": metadata, "subjects": subjects,
            "roleRef": {"apiGroup": group, "kind": kind, "name": "agent"}});
        apply(server, &binding).await;
    }
    kubeconfig
}

#[tests::second_tier]
async fn kubernetes_agent_pod_survives_losing_its_directory_and_secrets() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let at = |name: &str| fleet.directory().join(name);
    let test = "kubernetes_agent_pod_survives_losing_its_directory_and_secrets";
    let Some(server) = KubeServer::start(test, &at("kube")).await else { return };
    let kubeconfig = chart_account(&server).await;
    let source = json!({"kind": "kubernetes", "kubeconfig": kubeconfig, "on_change": false});
    let settings = json!({"sources": [source], "metrics_listen": "127.0.0.1:0",
        "key_check_seconds": 0, "backups": {"schedule": "never"}});
    let config = json!({"name": "agent", "namespace": "strongroom", "token_file": at("token"),
        "kubeconfig": kubeconfig, "settings": settings});
    std::fs::write(at("pod.json"), config.to_string()).expect("pod.json");
    let mount_token = async |flags: &[&str]| {
        let issued = fleet.json(0, &[&["cluster", "enroll", "harbour"], flags].concat()).await;
        std::fs::write(at("token.new"), issued["token"].as_str().expect("a token"))
            .expect("a file");
        std::fs::rename(at("token.new"), at("token")).expect("a rename");
    };

    let pod = AgentPod::start(&fleet, "first");
    pod.wait_for("waiting_for_token").await;
    mount_token(&[]).await;
    let first = pod.backup().await;
    fleet.json(0, &["cluster", "rotate-kek", "harbour"]).await;
    let original = server.get(KEY).await["data"].clone();
    assert!(pod.process.stop().await.success());

    // The next pod has the same identity, and uses a new token while it runs.
    let pod = AgentPod::start(&fleet, "second");
    pod.backup().await;
    let read = |pod: &str, file: &str| std::fs::read(at(pod).join("state").join(file)).expect(file);
    assert_eq!(read("first", "instance"), read("second", "instance"));
    fleet.json(0, &["cluster", "revoke", "harbour"]).await;
    mount_token(&["--again"]).await;
    pod.wait_for("certificate_taken_over").await;
    let newest = pod.backup().await;
    assert!(pod.process.stop().await.success());
    let saved = BASE64_STANDARD.encode(read("second", "head.json"));
    assert_eq!(server.get(IDENTITY).await["data"]["head.json"], saved);

    let keys = server.get(KEY).await["data"].clone();
    assert_ne!(keys["kek.key"], original["kek.key"]);
    let kek = at("kek.key");
    let decoded = BASE64_STANDARD.decode(keys["kek.key"].as_str().expect("a key"));
    std::fs::write(&kek, decoded.expect("base64")).expect("a file");
    let shown = fleet.json(0, &["backup", "show", &newest, "--kek", text(&kek)]).await.to_string();
    assert!(shown.contains("core/ServiceAccount/strongroom/agent"), "{shown}");
    assert!(!shown.contains("core/Secret/strongroom/"), "{shown}");

    // Both Secrets are lost. A restore puts the current key back, even from a backup that predates
    // the rotation.
    server.delete(KEY).await;
    server.delete(IDENTITY).await;
    let admin = server.kubeconfig("admin");
    let restore =
        ["restore", &first, "--to-kubernetes", "--kubeconfig", text(&admin), "--kek", text(&kek)];
    fleet.json(0, &[&restore[..], &["-n", "strongroom", "--kind", "Role"]].concat()).await;
    assert!(!server.has(KEY).await, "the selection does not include Secrets");
    fleet.json(0, &[&restore[..], &["-n", "strongroom"]].concat()).await;
    assert_eq!(server.get(KEY).await["data"], keys);

    // So does a new token with a key, but it never replaces an unknown cluster key.
    let again = ["--again", "--kek", text(&kek), "--kubeconfig", text(&admin)];
    server.delete(KEY).await;
    // Anyone can encrypt keys for the recovery key, and nothing verifies this cluster's signer.
    let recovery = at("keys/recovery.key");
    let enroll = ["cluster", "enroll", "harbour", "--again", "--recovery-key", text(&recovery)];
    let unverified = fleet.run_as_admin(0, &[&enroll[..], &again[3..]].concat()).await;
    assert_eq!(unverified.error().0, "BAD_SIGNATURE");
    let other = json!({"metadata": {"name": "agent-key"}, "data": {"kek.key": "b3RoZXI="}});
    server.create("/api/v1/namespaces/strongroom/secrets", &other).await;
    let enroll = [&["cluster", "enroll", "harbour"][..], &again[..]].concat();
    assert_eq!(fleet.run_as_admin(0, &enroll).await.error().0, "ALREADY_EXISTS");
    server.delete(KEY).await;
    // As under GitOps, the agent is back first, and its mounted token stays the used one.
    let pod = AgentPod::start(&fleet, "third");
    pod.wait_for("enrollment_failed").await;
    fleet.json(0, &enroll).await;
    assert_eq!(server.get(KEY).await["data"], keys);
    pod.backup().await;
    let findings = fleet.json(0, &["finding", "list"]).await;
    let is_unexpected = |finding: &&Value| {
        finding["cluster"] == "harbour" && !finding["kind"].to_string().contains("schedule")
    };
    assert_eq!(findings.as_array().expect("a list").iter().find(is_unexpected), None);

    // The cluster key also recovers the signing key.
    let (export, out) = (at("export"), at("keys"));
    fleet.json(0, &["backup", "export", &newest, "--out", text(&export)]).await;
    let recover =
        ["key", "recover", "--from", text(&export), "--out", text(&out), "--kek", text(&kek)];
    fleet.json(0, &recover).await;
    let recovered = std::fs::read(out.join(&newest).join("signing.key")).expect("a key");
    assert_eq!(recovered, read("first", "signing.key"));

    // A personal key cannot recover either key.
    fleet.json(0, &["access", "init", "--recovery-key", text(&at("keys/recovery.key"))]).await;
    fleet.json(0, &["access", "grant", "admin", "--cluster", "harbour"]).await;
    assert!(pod.process.stop().await.success());
    let saved = BASE64_STANDARD.encode(read("third", "access.json"));
    assert_eq!(server.get(IDENTITY).await["data"]["access.json"], saved);
    server.delete(KEY).await;
    let restored = fleet.json(0, &[&restore[..5], &["-n", "strongroom"]].concat()).await;
    assert!(restored.to_string().contains("cannot restore the cluster key"), "{restored}");
    assert!(!server.has(KEY).await);
}
