//! Tests that mass deletion or overwriting of a cluster's files is reported as a finding that
//! protects the last good backup from pruning, and that `restore` names that backup.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use proto_types::Code;
use serde_json::{Value, json};
use tests::faults::crash_points::noise;
use tests::fleet::NODES;
use tests::servers::consul::Consul;
use tests::wait::{until_true, until_with_timeout};
use tests::{Agent, Cli, Fleet, SharedFleet, TestFleetSettings, text};

use crate::kubernetes::backup::start_cluster;
use crate::vault::backup::{back_up_complete, enroll_agent, start_vault};

const DELETION: &str = "source-mass-deletion";
const OVERWRITE: &str = "source-mass-overwrite";

fn write(agent: &Agent, numbers: Range<u64>, content: impl Fn(u64) -> Vec<u8>) {
    for number in numbers {
        let path = agent.source.join(format!("plan-{number}.txt"));
        std::fs::write(path, content(number)).expect("written");
    }
}

fn delete(agent: &Agent, numbers: Range<u64>) {
    for number in numbers {
        std::fs::remove_file(agent.source.join(format!("plan-{number}.txt"))).expect("deleted");
    }
}

fn prose(number: u64) -> Vec<u8> {
    format!("setting number {number} is enabled for this service\n").into_bytes()
}

/// An agent whose first backup has 20 text files. Four of them are stored in the key bundle.
async fn agent_with_files(fleet: &Fleet, cluster: &str) -> Agent {
    let source = fleet.scratch(&format!("{cluster}-files"));
    let agent = Agent::enroll(fleet, cluster, &source, &["plan-[0-3].txt"]).await;
    write(&agent, 0..20, prose);
    assert_eq!(agent.backup().await, 1);
    agent
}

/// Restarts the agent with only its keys and configuration.
async fn reinstall(agent: &mut Agent) {
    agent.kill();
    for name in ["losses.json", "tables.json", "head.json"] {
        let _ = std::fs::remove_file(agent.directory().join(name));
    }
    std::fs::remove_dir_all(agent.directory().join("cache")).expect("deleted");
    agent.start().await;
}

/// Returns the open mass-loss findings, each with the backups that it holds.
async fn losses(agent: &Agent) -> Vec<(String, Vec<u64>)> {
    let findings = agent.findings().await;
    assert!(!findings.to_string().contains("plan-"), "invariant K1: {findings}");
    let loss = |finding: &Value| {
        let kind = finding["kind"].as_str().filter(|kind| kind.starts_with("source-mass-"))?;
        let held = finding["held_points"].as_array()?.iter().filter_map(Value::as_u64);
        Some((kind.to_owned(), held.collect::<Vec<_>>()))
    };
    findings.as_array().expect("a list").iter().filter_map(loss).collect()
}

async fn assert_loss(agent: &Agent, kind: &str, held: u64) {
    assert_eq!(losses(agent).await, [(kind.to_owned(), vec![held])], "{}", agent.log().tail());
}

async fn finding(agent: &Agent, kind: &str) -> Value {
    let findings = agent.findings().await;
    let found = findings.as_array().expect("a list").iter().find(|it| it["kind"] == kind);
    found.cloned().unwrap_or_default()
}

async fn severity(agent: &Agent, kind: &str) -> Value {
    finding(agent, kind).await["severity"].clone()
}

async fn clear(agent: &Agent, kind: &str, source: &str) {
    let clear = ["finding", "clear", "--kind", kind, "--subject", source, "--cluster"];
    agent.cli.json(&[&clear[..], &[agent.cluster.as_str()]].concat()).await;
}

fn count_files(directory: &Path) -> usize {
    std::fs::read_dir(directory).expect("listed").count()
}

#[tests::simulated]
async fn mass_overwrite_of_files_is_found_but_edits_are_not() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent_with_files(&fleet, fleet.cluster()).await;
    write(&agent, 0..20, |number| [prose(number), b"one more line\n".to_vec()].concat());
    let edited = agent.backup().await;
    assert_eq!(losses(&agent).await, []);
    write(&agent, 0..20, |number| noise(200, number));
    agent.backup().await;
    assert_loss(&agent, OVERWRITE, edited).await;
    assert!(agent.findings().await.to_string().contains("20 of 20 items"));

    // A cleared finding stays cleared, also for a new installation.
    clear(&agent, OVERWRITE, "directory").await;
    agent.backup().await;
    reinstall(&mut agent).await;
    let baseline = agent.backup().await;
    assert_eq!(losses(&agent).await, []);
    for number in 0..20 {
        let locked = agent.source.join(format!("plan-{number}.txt.locked"));
        std::fs::write(locked, noise(200, 100 + number)).expect("written");
    }
    delete(&agent, 0..20);
    agent.backup().await;
    assert_loss(&agent, OVERWRITE, baseline).await;
}

#[tests::simulated]
async fn slow_mass_overwrite_is_found_across_a_reinstallation() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent_with_files(&fleet, fleet.cluster()).await;
    write(&agent, 0..4, |number| noise(200, number));
    agent.backup().await;
    reinstall(&mut agent).await;
    write(&agent, 4..8, |number| noise(200, number));
    agent.backup().await;
    assert_loss(&agent, OVERWRITE, 1).await;
}

#[tests::simulated]
async fn unreported_mass_deletion_is_raised_when_the_agent_starts() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent_with_files(&fleet, fleet.cluster()).await;
    let ledger = agent.directory().join("losses.json");
    let before = std::fs::read(&ledger).expect("a ledger");
    delete(&agent, 0..20);
    agent.backup().await;

    // The state after a crash between the commit and the report: no finding, and the earlier ledger.
    clear(&agent, DELETION, "directory").await;
    agent.kill();
    std::fs::write(&ledger, before).expect("written");
    agent.start().await;
    until_true("the finding is raised", async || !losses(&agent).await.is_empty()).await;
    assert_loss(&agent, DELETION, 1).await;

    clear(&agent, DELETION, "directory").await;
    clear(&agent, "source-emptied", "directory").await;
    reinstall(&mut agent).await;
    let is_raised = async || agent.findings().await.to_string().contains("source-emptied");
    until_true("both findings are raised", is_raised).await;
    assert_loss(&agent, DELETION, 1).await;
}

#[tests::second_tier]
async fn mass_loss_in_command_output_is_found() {
    let fleet = SharedFleet::fleet().await;
    let (directory, dump) = (fleet.scratch("dump"), fleet.scratch("dump").join("rows"));
    let tables = format!("[[sources]]\nkind = \"command\"\ncommand = [\"/bin/cat\", {dump:?}]\n");
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    let back_up = async |content: Vec<u8>| {
        std::fs::write(&dump, content).expect("written");
        agent.backup().await
    };
    back_up((0..100).flat_map(prose).collect()).await;
    let good = back_up((500..600).flat_map(prose).collect()).await;
    assert_eq!(losses(&agent).await, []);
    let small = back_up((500..520).flat_map(prose).collect()).await;
    assert_loss(&agent, DELETION, good).await;
    clear(&agent, DELETION, "command").await;
    back_up(noise(1000, 1)).await;
    assert_loss(&agent, OVERWRITE, small).await;
}

#[tests::second_tier]
async fn loss_of_a_required_secret_is_confirmed_without_another_backup() {
    let test = "loss_of_a_required_secret_is_confirmed_without_another_backup";
    let Some((_fleet, server, mut agent)) = start_cluster(test, "").await else { return };
    let (secrets, deployments) =
        ("/api/v1/namespaces/shop/secrets", "/apis/apps/v1/namespaces/shop/deployments");
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let secret = |name: &str| json!({"metadata": {"name": name}, "data": {"key": "MQ=="}});
    for name in ["plan-used", "plan-unused"] {
        server.create(secrets, &secret(name)).await;
    }
    let container =
        json!({"name": "web", "image": "web", "envFrom": [{"secretRef": {"name": "plan-used"}}]});
    let labels = json!({"app": "web"});
    let claims = "/api/v1/namespaces/shop/persistentvolumeclaims";
    let claim = |volume: &str| json!({"metadata": {"name": "plan"}, "spec": {"volumeName": volume, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    server.create(claims, &claim("full")).await;
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "plan"}}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container], "volumes": volumes}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    server.create(deployments, &json!({"metadata": {"name": "web"}, "spec": spec})).await;
    agent.backup().await;

    server.delete(&format!("{secrets}/plan-unused")).await;
    agent.backup().await;
    assert_eq!(losses(&agent).await, []);
    server.delete(&format!("{secrets}/plan-used")).await;
    server.delete(&format!("{claims}/plan")).await;
    let mut terminating = server.get(&format!("{claims}/plan")).await;
    terminating["metadata"]["finalizers"] = json!([]);
    server.request("PUT", &format!("{claims}/plan"), Some(&terminating)).await.unwrap();
    server.create(claims, &claim("empty")).await;
    let newest = agent.backup().await;
    assert_eq!(severity(&agent, DELETION).await, "info");
    reinstall(&mut agent).await;
    agent.stop().await;
    agent.start().await;
    agent.backup().await;
    let confirmed =
        async || Some(finding(&agent, DELETION).await).filter(|it| it["severity"] == "warning");
    let found =
        until_with_timeout(Duration::from_secs(240), "the loss is confirmed", confirmed).await;
    assert!(
        found["message"]
            .as_str()
            .unwrap()
            .contains("(rule: a workload requires a lost object, kinds: Secret)"),
        "{found}"
    );
    assert_eq!((losses(&agent).await.len(), &found["loss"]["end_point"]), (2, &json!(newest)));
    until_true("the PVC's loss is confirmed", async || {
        severity(&agent, OVERWRITE).await == "warning"
    })
    .await;
}

#[tests::second_tier]
async fn mass_deletion_in_kubernetes_starts_with_the_deletion_timestamp() {
    let test = "mass_deletion_in_kubernetes_starts_with_the_deletion_timestamp";
    let Some((_fleet, server, mut agent)) = start_cluster(test, "").await else { return };
    let (shop, maps) = ("/api/v1/namespaces/shop", "/api/v1/namespaces/shop/configmaps");
    let registry = |token: &str| json!({"metadata": {"name": "registry"}, "data": {"t": token}});
    let secrets = |team: u32| format!("/api/v1/namespaces/team-{team}/secrets");
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    for number in 0..6 {
        let name = format!("plan-{number}");
        server.create(maps, &json!({"metadata": {"name": name}, "data": {"key": name}})).await;
        let team = json!({"metadata": {"name": format!("team-{number}")}});
        server.create("/api/v1/namespaces", &team).await;
        server.create(&secrets(number), &registry("MQ==")).await;
    }
    agent.backup().await;
    for team in 0..6 {
        let path = format!("{}/registry", secrets(team));
        server.request("PUT", &path, Some(&registry("Mg=="))).await.expect("rotated");
    }
    let good = agent.backup().await;
    assert_eq!(losses(&agent).await, [], "one token was rotated");

    // No controller empties the namespace here, so it stays as it was when its deletion began.
    server.delete(shop).await;
    agent.backup().await;
    assert_loss(&agent, DELETION, good).await;
    reinstall(&mut agent).await;
    server.delete(maps).await;
    agent.backup().await;
    let mut namespace = server.get(shop).await;
    namespace["spec"]["finalizers"] = json!([]);
    server.request("PUT", &format!("{shop}/finalize"), Some(&namespace)).await.expect("empty");
    agent.backup().await;
    assert_loss(&agent, DELETION, good).await;
    assert_eq!(severity(&agent, DELETION).await, "warning");

    let held = ["--backup", &good.to_string(), "-n", "shop"];
    drop(crate::kubernetes::restore::restore(&agent, &server, &held).await.success());
    assert!(server.has(&format!("{maps}/plan-5")).await);
    agent.backup().await;
    assert_loss(&agent, DELETION, good).await;
    assert_eq!(severity(&agent, DELETION).await, "info");
}

#[tests::simulated]
async fn mass_truncation_counts_as_missing_data_until_restored() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent_with_files(&fleet, fleet.cluster()).await;
    write(&agent, 0..20, |number| prose(number).repeat(100));
    let good = agent.backup().await;
    write(&agent, 0..20, |number| prose(number).repeat(10));
    agent.backup().await;
    assert_loss(&agent, OVERWRITE, good).await;
    let is_missing = async |agent: &Agent| {
        let status = agent.cli.run(&["status"]).await.json();
        status["clusters_with_loss"].as_array().expect("a list").contains(&json!(agent.cluster))
    };
    assert!(is_missing(&agent).await);
    reinstall(&mut agent).await;
    write(&agent, 0..20, |number| prose(number).repeat(100));
    agent.backup().await;
    assert_loss(&agent, OVERWRITE, good).await;
    assert_eq!(severity(&agent, OVERWRITE).await, "info");
    assert!(!is_missing(&agent).await);
}

#[tests::second_tier]
async fn mass_loss_in_vault_is_found() {
    let test = "mass_loss_in_vault_is_found";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    let put = async |numbers: Range<u32>, value: &str| {
        for number in numbers {
            vault.put(&format!("secret/plan-{number}"), json!({"password": value})).await;
        }
        back_up_complete(&agent).await
    };
    let good = put(0..10, "first").await;
    let overwritten = put(0..8, "second").await;
    assert_loss(&agent, OVERWRITE, good).await;
    clear(&agent, OVERWRITE, "vault").await;
    for number in 0..8 {
        vault.call("DELETE", &format!("secret/data/plan-{number}"), Value::Null).await;
    }
    back_up_complete(&agent).await;
    assert_loss(&agent, DELETION, overwritten).await;
}

#[tests::second_tier]
async fn mass_loss_in_consul_is_found() {
    let Some(consul) = Consul::start("mass_loss_in_consul_is_found", false).await else { return };
    let table = format!("[[sources]]\nkind = \"consul\"\naddress = {:?}\n", consul.address());
    let (_fleet, agent) = enroll_agent(&table).await;
    let put = async |folder: &str, value: &str| {
        for number in 0..10 {
            consul
                .call("PUT", &format!("kv/{folder}/plan-{number}"), format!("{value} {number}"))
                .await;
        }
        agent.backup().await
    };
    let good = put("app", "first").await;
    let overwritten = put("app", "second").await;
    assert_loss(&agent, OVERWRITE, good).await;
    clear(&agent, OVERWRITE, "consul").await;
    consul.call("DELETE", "kv/app?recurse", "").await;
    put("junk", "junk").await;
    assert_loss(&agent, DELETION, overwritten).await;
}

#[tests::simulated]
async fn cluster_key_deleted_while_stopped_is_reported_at_start() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = agent_with_files(&fleet, fleet.cluster()).await;
    agent.kill();
    std::fs::remove_file(agent.kek()).expect("deleted");
    agent.start().await;
    until_true("both findings are raised without a backup", async || {
        let findings = agent.findings().await.to_string();
        ["store-secret-created", "key-lineage-begun"].iter().all(|kind| findings.contains(kind))
    })
    .await;

    // Each loss of the key holds the last backup that was made with it.
    assert_eq!(agent.backup().await, 2);
    agent.kill();
    std::fs::write(agent.kek(), noise(3000, 1)).expect("written");
    agent.start().await;
    agent.backup().await;
    assert_eq!(finding(&agent, "key-lineage-begun").await["held_points"], json!([1, 2]));
}

#[tests::second_tier]
async fn slow_mass_deletion_survives_retention_and_restore_names_it() {
    let policy =
        "version: 1\npolicies:\n  - name: all\n    clusters: {}\n    keep: {last: 3, yearly: 1}\n";
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for id in NODES {
        std::fs::write(fleet.node(id).directory().join("policy.yaml"), policy).expect("written");
        fleet.node(id).edit_config("[raft]", "policy = \"policy.yaml\"\n[raft]");
        crate::retention::pruning::without_grace(&fleet, id);
    }
    fleet.start_and_wait().await;
    let mut agent = agent_with_files(&fleet, "harbour").await;
    for day in 0..5 {
        delete(&agent, day * 4..day * 4 + 4);
        agent.backup().await;
        if day == 0 || day == 2 {
            reinstall(&mut agent).await;
        }
    }
    agent.backup().await;
    crate::retention::pruning::until_left(&agent.cli, "harbour", &[1, 5, 6, 7]).await;
    assert_loss(&agent, DELETION, 1).await;

    let to = fleet.scratch("restored");
    let done = agent.restore(&[], &to).await;
    assert_eq!(done.error().0, Code::NothingMatches.as_str());
    let held = done.json()["held_backups"].clone();
    assert_eq!((&held[0]["point"], &held[1]), (&json!("harbour@1"), &Value::Null));
    let command = held[0]["command"].as_str().expect("a command");
    let kek = agent.kek();
    let arguments =
        ["restore", "--backup", "harbour@5", "--dry-run", "--to", text(&to), "--kek", text(&kek)];
    let partial = Cli::finish(agent.cli.table_command(&arguments)).await.success();
    assert!(partial.stderr.contains("--backup harbour@1"), "{}", partial.stderr);
    let arguments: Vec<&str> = command.split(' ').skip_while(|word| *word != "restore").collect();
    assert_eq!(agent.cli.json(&arguments).await["held_backups"], Value::Null);
    assert_eq!(count_files(&to), 20);

    // The largest recent backup is kept regardless of the findings.
    for kind in [DELETION, "source-emptied"] {
        clear(&agent, kind, "directory").await;
    }
    agent.backup().await;
    crate::retention::pruning::until_left(&agent.cli, "harbour", &[1, 6, 7, 8]).await;
}
