//! Tests the drill that restores Kubernetes objects into a scratch cluster, with two API servers.

use proto::identity::{Principal, Role};
use proto::v1::DrillDepth;
use proto_types::Code;
use serde_json::{Value, json};
use tests::{Agent, Cli, Fleet, KubeServer, text};

use crate::kubernetes::backup::source;
use crate::management::drill::recorded_drills;
use crate::neuvector::backup::find_finding;

/// Creates one object of each kind that a drill holds back, and returns their paths.
async fn create_workloads(server: &KubeServer) -> Vec<String> {
    let (labels, containers) = (json!({"app": "web"}), json!([{"name": "web", "image": "web"}]));
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let set = json!({"selector": {"matchLabels": labels}, "template": template});
    let job = json!({"template": {"spec": {"containers": containers, "restartPolicy": "Never"}}});
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let mut paths = Vec::new();
    for (group, plural, spec) in [
        ("apis/apps/v1", "deployments", set.clone()),
        ("apis/apps/v1", "statefulsets", set.clone()),
        ("apis/apps/v1", "replicasets", set.clone()),
        ("apis/apps/v1", "daemonsets", set),
        ("apis/batch/v1", "jobs", job.clone()),
        (
            "apis/batch/v1",
            "cronjobs",
            json!({"schedule": "* * * * *", "jobTemplate": {"spec": job}}),
        ),
        ("api/v1", "replicationcontrollers", json!({"template": template})),
        ("api/v1", "pods", json!({"containers": containers})),
        ("api/v1", "persistentvolumeclaims", claim),
        ("api/v1", "services", json!({"type": "LoadBalancer", "ports": [{"port": 80}]})),
    ] {
        let collection = format!("/{group}/namespaces/shop/{plural}");
        server.create(&collection, &json!({"metadata": {"name": "web"}, "spec": spec})).await;
        paths.push(format!("{collection}/web"));
    }
    let webhooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    server.create(webhooks, &json!({"metadata": {"name": "web"}})).await;
    paths.push(format!("{webhooks}/web"));
    paths
}

/// Creates a CRD, a custom resource and a Secret that it owns. Returns the custom resource's path.
async fn create_custom_resource(server: &KubeServer) -> String {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let crd = json!({"metadata": {"name": "databases.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": "databases", "kind": "Database"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await;
    let collection = "/apis/example.com/v1/namespaces/shop/databases";
    let mut object = json!({"apiVersion": "example.com/v1", "kind": "Database"});
    let mut owner = object.clone();
    object["metadata"] = json!({"name": "db"});
    let create = async || server.request("POST", collection, Some(&object)).await.ok();
    let created = tests::until("the CRD is served", create).await;
    (owner["name"], owner["uid"]) = ("db".into(), created["metadata"]["uid"].clone());
    let secret =
        json!({"metadata": {"name": "db", "ownerReferences": [owner]}, "stringData": {"k": "1"}});
    server.create("/api/v1/namespaces/shop/secrets", &secret).await;
    format!("{collection}/db")
}

#[tests::second_tier]
async fn drill_restores_without_workloads_and_refuses_protected_clusters() {
    let test = "drill_restores_without_workloads_and_refuses_protected_clusters";
    let fleet = Fleet::start_single().await;
    let directories = ["production", "scratch"].map(|name| fleet.scratch(name));
    let (Some(production), Some(mut scratch)) = tokio::join!(
        KubeServer::start(test, &directories[0]),
        KubeServer::start(test, &directories[1])
    ) else {
        return;
    };
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let namespace = json!({"metadata": {"name": "shop", "labels": labels}});
    production.create("/api/v1/namespaces", &namespace).await;
    for name in ["default", "web"] {
        let account = json!({"metadata": {"name": name}});
        production.create("/api/v1/namespaces/shop/serviceaccounts", &account).await;
    }
    let maps = "/api/v1/namespaces/shop/configmaps";
    production.create(maps, &json!({"metadata": {"name": "app"}, "data": {"k": "1"}})).await;
    let mut workloads = create_workloads(&production).await;
    workloads.push(create_custom_resource(&production).await);
    let tables = source(&production, "admin", "");
    let agent = Agent::enroll_with(&fleet, "harbour", &directories[0], &tables).await;
    agent.backup().await;
    let cli = &agent.cli;
    assert_eq!(cli.json(&["drill", "--cluster", "harbour"]).await["drill"]["depth"], "validate");

    let (kek, target) = (agent.kek(), scratch.kubeconfig("admin"));
    let command = |kubeconfig: &std::path::Path, more: &[&str]| -> Vec<String> {
        let fixed = ["drill", "--cluster", "harbour", "--to-kubernetes", "--kek", text(&kek)];
        let words = [&fixed[..], &["--kubeconfig", text(kubeconfig)], more].concat();
        words.into_iter().map(str::to_owned).collect()
    };
    // The agent enrolled without a UID, but has reported one with its backup.
    let own = cli.run(&command(&production.kubeconfig("admin"), &["--into-cluster", "test"])).await;
    own.assert_refused("the origin", Code::WrongCluster, &["protects it as cluster harbour"]);
    let viewer = fleet.user(Role::Viewer);
    let viewer = Cli::for_fleet(&fleet.scratch("viewer"), &fleet.addresses(), viewer.files());
    viewer.run(&command(&target, &[])).await.assert_refused("viewer", Code::PermissionDenied, &[]);
    let unknown = cli.run(&command(&target, &["--source", "none"])).await;
    unknown.assert_refused("an unknown source", Code::NothingMatches, &[]);
    assert!(!scratch.has("/api/v1/namespaces/shop").await);

    // A personal key needs no key flag.
    let user = crate::keys::personal::User::first_signer(&fleet).await;
    user.json(&user.grant("--all")).await;
    let secret = "/api/v1/namespaces/shop/secrets/db";
    let drill = "drill --cluster harbour --to-kubernetes --kubeconfig";
    let report = user.json(&format!("{drill} {}", text(&target))).await;
    assert_eq!(report["held_back"]["apps/Deployment"], 1, "{report}");
    for path in &workloads {
        assert!(!scratch.has(path).await, "{path}");
    }
    assert_eq!(scratch.get(&format!("{maps}/app")).await["data"]["k"], "1");
    assert!(scratch.has(secret).await);
    let audited = crate::access::audit_restores::restore_texts(&agent).await;
    assert!(
        audited.len() == 2 && audited[1].starts_with("succeeded: to kubernetes"),
        "{audited:?}"
    );
    production.delete(secret).await;
    let restore = "restore secret/db -n shop --cluster harbour --kubeconfig";
    user.json(&format!("{restore} {}", text(&production.kubeconfig("admin")))).await;
    assert_eq!(production.get(secret).await["data"], scratch.get(secret).await["data"]);
    let drills = recorded_drills(&fleet, &agent).await;
    let result = drills[1].result.clone().unwrap();
    assert_eq!((result.depth(), &*result.error), (DrillDepth::Restore, ""));
    assert!(report["drill"]["items"] == result.items && !drills[1].user.is_empty());
    let again = cli.run(&command(&target, &[])).await;
    again.assert_refused("nothing left to restore", Code::Conflict, &["new scratch cluster"]);

    // Pod Security in the scratch cluster rejects the Pod, which is a recorded failure.
    let enforce = async |level: &str| {
        let labels = json!({"pod-security.kubernetes.io/enforce": level});
        let metadata = json!({"name": "shop", "labels": labels});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        scratch.apply("/api/v1/namespaces/shop", &namespace).await;
    };
    enforce("restricted").await;
    let failed = cli.run(&command(&target, &["--allow-workloads"])).await;
    assert_eq!(failed.error().0, "PARTIAL");
    let report: Value = failed.json();
    assert_eq!(report["drill"]["error"], "PARTIAL: kubernetes");
    assert_eq!(report["failed"][0]["path"], "core/Pod/shop/web", "{report}");
    assert!(find_finding(&agent, "drill-failed").await.is_some());
    assert!(report["skipped"].to_string().contains("core/Namespace/shop"), "{report}");
    enforce("baseline").await;

    // A cluster without a UID could be the target, so the user has to name the target.
    let register = async |name: &str, more: &[&str]| {
        let made = cli.json(&["agent", "init", "--dir", text(&fleet.scratch(name))]).await;
        let key = made["signing_public_key"].as_str().unwrap();
        cli.json(&[&["cluster", "register", name, "--signing-key", key], more].concat()).await
    };
    register("quay", &[]).await;
    let unsure = cli.run(&command(&target, &["--allow-workloads"])).await;
    unsure.assert_refused("no UID", Code::WrongCluster, &["quay", "--into-cluster test"]);
    let confirmed = command(&target, &["--allow-workloads", "--into-cluster", "test"]);
    let output = Cli::finish(cli.table_command(&confirmed)).await.success();
    assert!(output.stdout.contains("harbour@2 passed: depth restore"), "{output:?}");
    for path in &workloads {
        assert!(scratch.has(path).await, "{path}");
    }
    assert_eq!(find_finding(&agent, "drill-failed").await, None);

    register("lab", &["--kube-system-uid", &scratch.uid().await]).await;
    cli.run(&confirmed).await.assert_refused("lab", Code::WrongCluster, &["as cluster lab"]);
    scratch.kill_server();
    cli.run(&confirmed).await.assert_refused("unreachable", Code::Unavailable, &[]);
    assert_eq!(recorded_drills(&fleet, &agent).await.len(), 4);
}

#[tests::second_tier]
async fn drill_refuses_hidden_and_rebuilt_clusters() {
    let test = "drill_refuses_hidden_and_rebuilt_clusters";
    let fleet = Fleet::start_single().await;
    let directories = ["first", "second"].map(|name| fleet.scratch(name));
    let (Some(first), Some(second)) = tokio::join!(
        KubeServer::start(test, &directories[0]),
        KubeServer::start(test, &directories[1])
    ) else {
        return;
    };
    let [first_table, second_table] = [&first, &second].map(|it| source(it, "admin", ""));
    let mut harbour = Agent::enroll_with(&fleet, "harbour", &directories[0], &first_table).await;
    harbour.backup().await;
    let files = fleet.scratch("files");
    std::fs::write(files.join("file"), "text").unwrap();
    let lab = Agent::enroll_labeled(&fleet, "lab", &files, &["env=lab"]).await;
    lab.backup().await;
    lab.cli.json(&["user", "limit", "ann", "--unlisted", "-l", "env=lab"]).await;
    let ann = Principal::User { name: "ann".to_owned(), role: Role::Operator };
    let ann =
        Cli::for_fleet(&fleet.scratch("ann"), &fleet.addresses(), &fleet.pki.issue("ann", ann));
    let drill = async |target: &KubeServer| {
        let drill = ["drill", "--cluster", "lab", "--to-kubernetes", "--into-cluster", "test"];
        let mut command = ann.command(&drill);
        command.arg("--kek").arg(lab.kek());
        command.arg("--kubeconfig").arg(target.kubeconfig("admin"));
        let output = Cli::finish(command).await;
        assert!(!format!("{}{}", output.stdout, output.stderr).contains("harbour"), "{output:?}");
        output
    };
    drill(&first).await.assert_refused("hidden", Code::WrongCluster, &[]);
    // An accepted target gets as far as the backup, which has no Kubernetes objects.
    drill(&second).await.assert_refused("not enrolled", Code::NothingMatches, &[]);

    // An agent's Secret is evidence only with a certificate.
    let secret = "/api/v1/namespaces/default/secrets/agent";
    for (key, code) in [("agent.pem", Code::WrongCluster), ("ca.pem", Code::NothingMatches)] {
        let labels = json!({"strongroom.internal/agent-secret": "true"});
        let object =
            json!({"metadata": {"name": "agent", "labels": labels}, "data": {key: "eA=="}});
        second.create("/api/v1/namespaces/default/secrets", &object).await;
        drill(&second).await.assert_refused(key, code, &[]);
        second.delete(secret).await;
    }

    // The agent continues in a rebuilt cluster, without enrolling again.
    harbour.stop().await;
    let config = std::fs::read_to_string(harbour.config()).unwrap();
    assert!(config.contains(&first_table), "{config}");
    std::fs::write(harbour.config(), config.replace(&first_table, &second_table)).unwrap();
    harbour.start().await;
    harbour.backup().await;
    for (which, target) in [("old", &first), ("new", &second)] {
        drill(target).await.assert_refused(which, Code::WrongCluster, &[]);
    }
}

#[tests::second_tier]
async fn drill_with_nodes_waits_for_readiness() {
    let test = "drill_with_nodes_waits_for_readiness";
    let Some((_fleet, server, agent)) = crate::kubernetes::backup::start_cluster(test, "").await
    else {
        return;
    };
    let scratch = KubeServer::start(test, &agent.directory().join("scratch")).await.unwrap();
    scratch.create("/api/v1/nodes", &json!({"metadata": {"name": "one"}})).await;
    let drill = async || {
        agent.backup().await;
        let mut command = agent.cli.command(&[
            "drill",
            "--cluster",
            &agent.cluster,
            "--to-kubernetes",
            "--allow-workloads",
        ]);
        command.args(["--wait-timeout", "1s", "--into-cluster", "test", "--kek"]).arg(agent.kek());
        command.arg("--kubeconfig").arg(scratch.kubeconfig("admin"));
        Cli::finish(command).await.json()
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    create_custom_resource(&server).await;
    let passed = drill().await;
    let time_to_ready = passed["readiness"]["time_to_ready_ms"].as_u64();
    assert!(
        time_to_ready.is_some() && time_to_ready <= passed["drill"]["duration_ms"].as_u64(),
        "{passed}"
    );
    create_workloads(&server).await;
    assert_eq!(drill().await["drill"]["error"], "NOT_READY: kubernetes");
}
