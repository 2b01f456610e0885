//! Tests the CLI and open streams of a user who is limited to some clusters.

use std::path::{Path, PathBuf};

use proto::tls::TlsFiles;
use proto::v1::update::What;
use proto::v1::updates_client::UpdatesClient;
use proto::{ApiError, v1};
use proto_types::Code;
use serde_json::{Value, json};
use tests::wait::WAIT_TIMEOUT;
use tests::{BootstrappedFleet, GrpcResultExt, TestPrincipal, text};
use tonic::Streaming;

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback, operate};

/// The cluster within the limit.
pub(crate) const OWN: &str = "harbour";
/// The cluster outside the limit.
pub(crate) const OTHER: &str = "secret-quay";
pub(crate) const LIMIT: &str = "env=prod";

const POLICIES: &str = "policies:
  - {name: prod, clusters: {env: prod}, keep: {daily: 7}}
  - {name: secret-quay, clusters: {env: lab}, keep: {daily: 7}}
";

/// A fleet with two clusters that each have one backup, and an admin who is limited to one of them.
pub(crate) struct LimitedFleet {
    pub(crate) agents: [EnrolledAgent; 2],
    pub(crate) fleet: BootstrappedFleet,
    /// The limited admin's directory.
    pub(crate) user: PathBuf,
}

impl LimitedFleet {
    pub(crate) async fn start() -> Self {
        let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
        let policies = fleet.directory().join("policies.yaml");
        std::fs::write(&policies, POLICIES).unwrap();
        fleet.json(0, &["policy", "apply", text(&policies)]).await;
        let enroll = async |name, label| {
            let token = cluster_token(&fleet, &[name, "--label", label]).await;
            let mut agent = EnrolledAgent::in_directory(&fleet, name);
            let _ = agent.enroll(&token, &[]).await.success();
            agent.start().await;
            let _ = agent.backup().await.success();
            agent
        };
        let agents = tokio::join!(enroll(OWN, LIMIT), enroll(OTHER, "env=lab")).into();
        let user = enroll_user(&fleet, "alice", "admin", &["-l", LIMIT]).await;
        Self { agents, fleet, user }
    }

    /// Returns a gRPC client with the limited admin's certificate.
    pub(crate) fn principal(&self) -> TestPrincipal {
        let [ca, certificate, key] =
            ["ca.pem", "operator.pem", "operator.key"].map(|name| self.user.join(name));
        TestPrincipal::from_files(&TlsFiles { ca, certificate, key })
    }

    pub(crate) fn address(&self) -> &str {
        self.fleet.hosts[0].address()
    }
}

/// Runs a command that must succeed without mentioning the other cluster.
async fn run(user: &Path, arguments: &[&str]) -> Value {
    let output = operate(user, arguments).await.success();
    let printed = format!("{}{}", output.stdout, output.stderr);
    assert!(!printed.contains(OTHER), "{arguments:?}: {printed}");
    output.json()
}

/// Returns the updates up to the first that `is_last` accepts.
async fn updates_until(
    watch: &mut Streaming<v1::WatchResponse>,
    is_last: impl Fn(&What) -> bool,
) -> Result<Vec<v1::Update>, ApiError> {
    let mut updates: Vec<v1::Update> = Vec::new();
    let read = async {
        while !updates.iter().filter_map(|update| update.what.as_ref()).any(&is_last) {
            updates.extend(watch.message().await?.expect("a watch does not end").updates);
        }
        Ok(updates)
    };
    tokio::time::timeout(WAIT_TIMEOUT, read).await.expect("the update arrives")
}

#[tests::simulated(second_tier)]
async fn limited_user_works_with_matching_clusters_only() {
    let limited = LimitedFleet::start().await;
    let (fleet, user) = (&limited.fleet, &*limited.user);
    let status = run(user, &["status"]).await;
    assert_eq!(status["cluster_limit"], LIMIT);
    assert!(status["summary"].as_str().unwrap().contains(LIMIT), "{status}");
    assert_eq!(status["clusters"].as_array().unwrap().len(), 1);
    let report = run(user, &["report"]).await;
    assert_eq!(report["cluster_limit"], LIMIT);
    assert!(report["summary"].as_str().unwrap().contains(LIMIT), "{report}");

    let (kek, out) =
        (limited.agents[0].directory.join("state/kek.key"), fleet.directory().join("out"));
    for command in [
        &["cluster", "list"][..],
        &["cluster", "show", OWN],
        &["backup", "now", "--cluster", OWN],
        &["backup", "list"],
        &["restore", "--cluster", OWN, "--kek", text(&kek), "--to", text(&out)],
        &["changes", "--kek", text(&kek)],
        &["drill", "--cluster", OWN],
        &["task", "list"],
        &["audit", "list"],
        &["policy", "show"],
        &["key", "status"],
        &["user", "list"],
    ] {
        let output = run(user, command).await.to_string();
        assert!(output.len() > "[]".len(), "{command:?}: {output}");
    }
    run(user, &["finding", "list"]).await;
    run(user, &["pending", "list"]).await;
    // A selector that matches both clusters starts a backup of only one.
    let task = run(user, &["backup", "now", "-l", "env"]).await;
    assert_eq!(task["runs"].as_array().unwrap().len(), 1, "{task}");

    // Both clusters have only files, which `open` reports after it has decrypted a backup.
    for (cluster, code) in [(OWN, "NOTHING_MATCHES"), (OTHER, "CLUSTER_NOT_FOUND")] {
        let opened = operate(user, &["open", cluster, "--kek", text(&kek)]).await;
        assert_eq!(opened.error().0, code);
    }

    // A name with a typo is not corrected to the other cluster.
    let typo = operate(user, &["cluster", "show", "secret-quai"]).await.error();
    let other = operate(user, &["cluster", "show", OTHER]).await.error();
    assert_eq!((&*other.0, other.1.replace(OTHER, "secret-quai")), ("CLUSTER_NOT_FOUND", typo.1));

    for command in [
        &["user", "add", "bob", "--role", "admin"][..],
        &["user", "limit", "alice", "-l", "env"],
        &["user", "revoke", "alice"],
        &["cluster", "label", OWN, "tier=gold"],
        &["cluster", "enroll", "pier"],
        &["audit", "verify"],
    ] {
        let refused = operate(user, command).await;
        refused.assert_refused(&command.join(" "), Code::PermissionDenied, &[LIMIT]);
    }
    personal_key_restores_within_limit(&limited).await;
    changes_apply_to_open_watch(&limited).await;
    admin_manages_limits(&limited).await;
}

/// Grants the user both clusters. The limit still hides one of them.
async fn personal_key_restores_within_limit(limited: &LimitedFleet) {
    let (fleet, user) = (&limited.fleet, &*limited.user);
    let recovery = fleet.directory().join("keys/recovery.key");
    fleet.json(0, &["access", "init", "--recovery-key", text(&recovery)]).await;
    let key = run(user, &["access", "fingerprint"]).await;
    let fingerprint = key["fingerprint"].as_str().unwrap();
    fleet
        .json(0, &["access", "grant", "alice", "--all", "-y", "--user-fingerprint", fingerprint])
        .await;
    assert_eq!(run(user, &["access", "list"]).await["grants"][0]["clusters"], json!([OWN]));

    let out = fleet.directory().join("personal");
    let refused = operate(user, &["restore", "--cluster", OTHER, "--to", text(&out)]).await;
    refused.assert_refused("the other cluster", Code::ClusterNotFound, &[]);
    run(user, &["restore", "--cluster", OWN, "--to", text(&out)]).await;
}

async fn admin_manages_limits(limited: &LimitedFleet) {
    let (fleet, user) = (&limited.fleet, &*limited.user);
    let invited = fleet.json(0, &["user", "add", "bob", "--role", "viewer", "-l", LIMIT]).await;
    assert_eq!(invited["cluster_limit"], LIMIT);
    let admin = fleet.json(0, &["login"]).await["name"].as_str().unwrap().to_owned();
    for (command, code) in [
        (&["user", "limit", "alicia", "-l", LIMIT][..], Code::NothingMatches),
        (&["user", "limit", &admin, "-l", LIMIT], Code::Conflict),
        (&["user", "add", &admin, "--role", "admin", "--again", "-l", LIMIT], Code::Conflict),
    ] {
        fleet.run_as_admin(0, command).await.assert_refused(&command.join(" "), code, &[]);
    }
    // The refused `user add` left no invitation behind.
    let users = fleet.json(0, &["user", "list"]).await;
    let limits =
        users.as_array().unwrap().iter().map(|it| json!([it["name"], it["cluster_limit"]]));
    let mut limits: Vec<Value> = limits.collect();
    limits.sort_by_key(|row| (row[0] != admin, row.to_string()));
    assert_eq!(json!(limits), json!([[admin, null], ["alice", "env=lab"], ["bob", LIMIT]]));
    assert_eq!(run(user, &["user", "list"]).await.as_array().unwrap().len(), 1);

    let removed = fleet.json(0, &["user", "limit", "alice", "--none"]).await;
    assert_eq!(removed, json!({"operator": "alice", "cluster_limit": null}));
    let status = operate(user, &["status"]).await.json();
    assert_eq!(status["clusters"].as_array().unwrap().len(), 2);
    assert!(status.get("cluster_limit").is_none(), "{status}");

    assert!(fleet.json(0, &["user", "revoke", "bob"]).await.get("warnings").is_none());
    let revoked = fleet.json(0, &["user", "revoke", "alice"]).await;
    assert!(revoked["access"]["revoked"]["alice"].is_array(), "{revoked}");
}

async fn changes_apply_to_open_watch(limited: &LimitedFleet) {
    let (fleet, user) = (&limited.fleet, &*limited.user);
    let mut client = UpdatesClient::new(limited.principal().channel(limited.address()));
    let mut watch = client.watch(v1::WatchRequest::default()).await.answer().unwrap();
    let is_backup = |what: &What| matches!(what, What::Point(_));
    let _ = limited.agents[1].backup().await.success();
    let _ = limited.agents[0].backup().await.success();
    let updates = updates_until(&mut watch, is_backup).await.unwrap();
    assert!(updates.iter().all(|update| update.cluster_name == OWN), "{updates:?}");

    // A cluster that stops matching is reported as deleted, and one that starts matching appears.
    fleet.json(0, &["cluster", "label", OWN, "env=lab"]).await;
    let _ = limited.agents[0].backup().await.success();
    fleet.json(0, &["cluster", "label", OTHER, LIMIT]).await;
    let is_other = |what: &What| matches!(what, What::Cluster(cluster) if cluster.name == OTHER);
    let updates = updates_until(&mut watch, is_other).await.unwrap();
    let mut own = updates.iter().filter(|update| update.cluster_name == OWN);
    let last = own.next_back().and_then(|update| update.what.as_ref());
    assert!(
        matches!(last, Some(What::ClusterDeleted(it)) if it.labels["env"] == "prod"),
        "{last:?}"
    );

    fleet.json(0, &["user", "limit", "alice", "-l", "env=lab"]).await;
    let ended = updates_until(&mut watch, |_| false).await.unwrap_err();
    assert_eq!(ended.code(), Code::UpdatesGone, "{ended}");
    assert_eq!(run(user, &["cluster", "list"]).await[0]["labels"], json!({"env": "lab"}));
}

#[tests::simulated]
async fn limited_user_gets_the_same_verdict_as_an_admin() {
    let limited = LimitedFleet::start().await;
    let (fleet, user) = (&limited.fleet, &*limited.user);
    let verdict = async || run(user, &["cluster", "show", OWN]).await["verdict"].take();
    assert_eq!(verdict().await["protected"], true);
    // The fleet's finding about lost bundles names the other cluster.
    let shown = fleet.json(0, &["cluster", "show", OTHER]).await;
    let manifest = shown["newest"]["manifest"].as_str().unwrap();
    // A small bundle counts as stored in the log until its holders are recorded.
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let is_deleted = async || {
        let files = walkdir::WalkDir::new(fleet.hosts[0].directory()).into_iter().flatten();
        let mut copies = files.filter(|file| file.file_name() == manifest);
        copies.next().is_some_and(|file| std::fs::remove_file(file.path()).is_ok())
    };
    tests::wait::until_true("the bundle is on the disk", is_deleted).await;
    let kinds = async || {
        let _ = fleet.run_as_admin(0, &["node", "scrub"]).await;
        fleet.json(0, &["finding", "list"]).await.to_string().contains("bundles-absent")
    };
    tests::wait::until_true("the loss is reported", kinds).await;
    let seen = verdict().await;
    assert_eq!(seen["reasons"][0]["kind"], "critical-finding", "{seen}");
    assert_eq!(seen, fleet.json(0, &["cluster", "show", OWN]).await["verdict"]);
    let status = run(user, &["status"]).await;
    assert_eq!(status["clusters"][0]["verdict"], seen);
    let kind = seen["reasons"][0]["finding"].as_str().unwrap();
    assert!(kind.starts_with("bundle") && status["needs"].to_string().contains(kind), "{status}");
    assert_eq!(run(user, &["report"]).await["needs_attention"], true);
}

#[tests::simulated]
async fn policy_diff_says_that_a_limit_hides_clusters() {
    let limited = LimitedFleet::start().await;
    // The file reduces the retention of only the hidden cluster.
    let file = limited.fleet.directory().join("less.yaml");
    let less = POLICIES.replace("lab}, keep: {daily: 7}", "lab}, keep: {daily: 1}");
    std::fs::write(&file, less).unwrap();
    let diff = ["policy", "diff", text(&file)];
    let whole = limited.fleet.json(0, &diff).await;
    assert_eq!((&whole["keeps_less"], &whole["cluster_limit"]), (&json!(true), &Value::Null));
    // The selector of the second policy must not be reported as matching no cluster.
    assert_eq!(run(&limited.user, &diff).await["cluster_limit"], LIMIT);
    assert_eq!(run(&limited.user, &["policy", "show"]).await["cluster_limit"], LIMIT);
    let command = tests::Cli::with_user_dir(&limited.user).table_command(&diff);
    let printed = tests::Cli::finish(command).await.success().stdout;
    assert!(printed.contains(LIMIT) && !printed.contains("immediately"), "{printed}");
}
