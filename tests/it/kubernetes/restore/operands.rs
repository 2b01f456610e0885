//! Tests of `restore` with positional arguments and label selectors, against a real API server.

use std::path::{Path, PathBuf};

use proto::identity::Role;
use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::{Agent, Cli, KubeServer, SharedFleet, text};

use crate::kubernetes::backup::start_cluster;

const SHOP_DB: &str = "/api/v1/namespaces/shop/secrets/db";
const LAB_DB: &str = "/api/v1/namespaces/lab/secrets/db";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

/// Creates a Secret `db` in `shop` and `lab`, three ConfigMaps in `shop`, and two ClusterRoles.
async fn populate(server: &KubeServer) {
    for namespace in ["shop", "lab"] {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await;
        let secret = json!({"metadata": {"name": "db"}, "data": {"password": "aHVudGVyMg=="}});
        server.create(&format!("/api/v1/namespaces/{namespace}/secrets"), &secret).await;
    }
    for (name, labels) in
        [("web", json!({"tier": "web"})), ("db", json!({"tier": "db"})), ("plain", json!({}))]
    {
        let map = json!({"metadata": {"name": name, "labels": labels}});
        server.create("/api/v1/namespaces/shop/configmaps", &map).await;
    }
    for name in ["ops", "op*"] {
        server.create(ROLES, &json!({"metadata": {"name": name}})).await;
    }
}

/// Writes a kubeconfig whose current context, `on-call`, has the namespace `shop`.
fn kubeconfig(server: &KubeServer) -> PathBuf {
    let admin = std::fs::read(server.kubeconfig("admin")).expect("the kubeconfig exists");
    let mut config: Value = serde_json::from_slice(&admin).expect("it is JSON");
    config["current-context"] = json!("on-call");
    config["contexts"][0]["name"] = json!("on-call");
    config["contexts"][0]["context"]["namespace"] = json!("shop");
    let path = server.directory().join("on-call.kubeconfig");
    std::fs::write(&path, config.to_string()).expect("the directory is writable");
    path
}

/// Runs `restore` with `KUBECONFIG` set, and with no target flag unless `arguments` has one.
async fn restore(agent: &Agent, kubeconfig: &Path, arguments: &[&str]) -> CliOutput {
    let kek = agent.kek();
    let mut command = agent.cli.command(&[&["restore", "--kek", text(&kek)], arguments].concat());
    command.env("KUBECONFIG", kubeconfig);
    Cli::finish(command).await
}

fn paths(objects: &Value) -> Vec<&str> {
    let objects = objects.as_array().expect("a list of objects").iter();
    let mut paths: Vec<&str> = objects.filter_map(|object| object["path"].as_str()).collect();
    paths.sort_unstable();
    paths
}

#[tests::second_tier]
async fn kubernetes_named_objects_restore_into_the_current_context() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_named_objects_restore_into_the_current_context", "").await
    else {
        return;
    };
    populate(&server).await;
    let (config, cluster) = (kubeconfig(&server), agent.cluster.as_str());
    let first = format!("{cluster}@{}", agent.backup().await);
    server.delete(SHOP_DB).await;
    server.delete(LAB_DB).await;

    // Without a target or an object, or with one missing object, nothing is written.
    for flags in [&[][..], &["-n", "shop"], &["--kind", "secret/db"], &["-l", "!tier"]] {
        let done = restore(&agent, &config, &[&[cluster], flags].concat()).await;
        done.assert_refused(
            "no target",
            Code::InvalidArgument,
            &["--to DIR", "--to-kubernetes", "--to-neuvector"],
        );
    }
    let done = restore(&agent, &config, &[cluster, "secret/db", "secret/d*"]).await;
    done.assert_refused("a missing object", Code::NothingMatches, &["secret/d*"]);
    let done = restore(&agent, &server.kubeconfig("admin"), &[cluster, "secret/db"]).await;
    done.assert_refused("another namespace", Code::NothingMatches, &["default", "-n shop"]);
    assert!(!server.has(SHOP_DB).await && !server.has(LAB_DB).await);

    let done = restore(&agent, &config, &["secret/db", "--cluster", cluster]).await;
    let report = done.success().json();
    assert_eq!((&report["context"], &report["to"]), (&json!("on-call"), &json!("test")));
    assert_eq!(paths(&report["report"]["objects"]), ["core/Secret/shop/db"]);
    assert!(server.has(SHOP_DB).await && !server.has(LAB_DB).await);

    // The error offers to restore a deleted object.
    agent.backup().await;
    let done = restore(&agent, &config, &[cluster, "secret/db", "-n", "lab"]).await;
    done.assert_refused("a deleted object", Code::NothingMatches, &["--deleted --since"]);
    let arguments = [first.as_str(), "secrets/db", "clusterrole/op*", "-n", "lab"];
    let report = restore(&agent, &config, &arguments).await.success().json();
    assert_eq!(
        paths(&report["report"]["objects"]),
        ["core/Secret/lab/db", "rbac.authorization.k8s.io/ClusterRole/op*"]
    );
    assert!(server.has(LAB_DB).await);

    // --safety-dir is created when an object is overwritten.
    let changed = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"},
        "data": {"password": "Y2hhbmdlZA=="}});
    server.apply(SHOP_DB, &changed).await;
    let safety = agent.directory().join("new/safety");
    let flags = [cluster, "secret/db", "--on-conflict", "overwrite", "--safety-dir", text(&safety)];
    let report = restore(&agent, &config, &flags).await.success().json();
    let file = Path::new(report["report"]["safety_file"].as_str().expect("a safety file"));
    assert!(file.starts_with(&safety) && file.is_file(), "{report}");

    // With --to, the cluster is not written to, and the context's namespace does not apply.
    server.delete(SHOP_DB).await;
    let out = agent.directory().join("out");
    let to_directory = [first.as_str(), "secret/db", "--to", text(&out)];
    let done = restore(&agent, &config, &to_directory).await;
    done.assert_refused("two namespaces", Code::InvalidArgument, &["ambiguous"]);
    let _ =
        restore(&agent, &config, &[&to_directory[..], &["-n", "shop"]].concat()).await.success();
    assert!(out.join("core/Secret/shop/db").is_file() && !out.join("core/Secret/lab").exists());
    assert!(!server.has(SHOP_DB).await);

    let directory = agent.directory().join("other-cluster");
    let other = KubeServer::start("another cluster", &directory).await.expect("one has started");
    let done = restore(&agent, &kubeconfig(&other), &[cluster, "secret/db"]).await;
    done.assert_refused("another cluster", Code::WrongCluster, &[]);
    assert!(!other.has("/api/v1/namespaces/shop").await);
}

#[tests::second_tier]
async fn kubernetes_selectors_support_every_operator() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_selectors_support_every_operator", "").await
    else {
        return;
    };
    populate(&server).await;
    agent.backup().await;
    let config = kubeconfig(&server);
    let preview =
        [agent.cluster.as_str(), "--to-kubernetes", "--dry-run", "-n", "shop", "--kind=cm"];
    for (flags, names) in [
        (&["-l", "tier=web"][..], &["web"][..]),
        (&["--selector", "tier==db"], &["db"]),
        (&["-l", "tier!=web"], &["db", "plain"]),
        (&["-l", "tier in (web,db)"], &["db", "web"]),
        (&["-l", "tier notin (web,db)"], &["plain"]),
        (&["-l", "!tier"], &["plain"]),
        (&["-l", "tier,tier!=db"], &["web"]),
        (&["--selector", "tier", "--selector", "tier!=web"], &["db"]),
    ] {
        let done = restore(&agent, &config, &[&preview[..], flags].concat()).await;
        let report = done.success().json();
        let expected: Vec<String> =
            names.iter().map(|name| format!("core/ConfigMap/shop/{name}")).collect();
        assert_eq!(paths(&report["plan"]), expected, "{flags:?}");
    }
}

#[tests::second_tier]
async fn first_restore_reports_verification_in_one_line() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    std::fs::write(source.join("menu"), "soup").expect("the source is writable");
    agent.backup().await;
    let viewer = fleet.user(Role::Viewer);
    let cli = Cli::for_fleet(&fleet.scratch("laptop"), &fleet.addresses(), viewer.files());
    let (key, out) = (fleet.recovery_files(), fleet.scratch("out").join("restored"));
    let arguments =
        ["restore", agent.cluster.as_str(), "--to", text(&out), "--recovery-key", text(&key)];
    let done = Cli::finish(cli.table_command(&arguments)).await.success();
    assert!(!done.stderr.contains("warning") && !done.stderr.contains("unverified"), "{done:?}");
    let lines: Vec<&str> = done.stdout.lines().filter(|line| line.contains("unverified")).collect();
    let [line] = lines[..] else { panic!("expected one line: {done:?}") };
    assert!(line.contains("origin") && line.contains("freshness"), "{line}");
    let report = cli.json(&arguments).await;
    assert_eq!(report["trust"]["origin"], "unproven");
    assert_eq!(report["trust"]["freshness"], "unproven");
}

#[tests::second_tier]
async fn kubernetes_contexts_are_honored_in_a_pod() {
    let test = "kubernetes_contexts_are_honored_in_a_pod";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    populate(&server).await;
    agent.backup().await;
    server.delete(SHOP_DB).await;
    let (home, kek) = (agent.directory().join("home"), agent.kek());
    std::fs::create_dir_all(home.join(".kube")).expect("a directory can be made");
    let in_pod = async |flags: &[&str]| {
        let restore = ["restore", &agent.cluster, "secret/db", "-n", "shop", "--kek", text(&kek)];
        let mut command = agent.cli.command(&[&restore, flags].concat());
        command.env_remove("KUBECONFIG").env("HOME", &home);
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env_remove("KUBERNETES_SERVICE_PORT");
        Cli::finish(command).await
    };
    let done = in_pod(&["--context", "on-call"]).await;
    done.assert_refused("no kubeconfig", Code::InvalidConfig, &["on-call"]);
    std::fs::copy(kubeconfig(&server), home.join(".kube/config")).expect("it is copied");
    let done = in_pod(&["--context", "standby"]).await;
    done.assert_refused("an unknown context", Code::InvalidConfig, &["standby"]);
    assert!(!server.has(SHOP_DB).await);
    for flags in [&[][..], &["--context", "on-call"]] {
        assert_eq!(in_pod(flags).await.success().json()["context"], "on-call", "{flags:?}");
    }
    assert!(server.has(SHOP_DB).await);
}
