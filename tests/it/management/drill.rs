//! Tests the drills that agents run: their records, their findings and the validation of each source.

use neuvector_mock::InitialState;
use proto::identity::Role;
use proto::v1;
use proto::v1::tasks_client::TasksClient;
use proto_types::{BundleId, Code};
use serde_json::{Value, json};
use tests::servers::consul::Consul;
use tests::servers::neuvector::NeuVector;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::until;
use tests::{Agent, Cli, Fleet};

use crate::neuvector::backup::find_finding;
use crate::vault::backup::{back_up_complete, enroll_agent, start_vault, table};

/// Has the agent drill a backup, and returns the recorded depth and error.
async fn drill(agent: &Agent, backup: u64) -> (String, Value) {
    let output =
        agent.cli.run(&["drill", "--backup", &format!("{}@{backup}", agent.cluster)]).await;
    let record = output.json()["drill"].clone();
    assert_eq!(record["passed"], output.exit == 0, "{output:?}\n{}", agent.log().tail());
    (record["depth"].as_str().unwrap().to_owned(), record["error"].clone())
}

fn passed(depth: &str) -> (String, Value) {
    (depth.to_owned(), Value::Null)
}

/// Returns the recorded drills of the agent's cluster, and checks their signatures.
pub(crate) async fn recorded_drills(fleet: &Fleet, agent: &Agent) -> Vec<v1::Drill> {
    let client = fleet.user(Role::Viewer).retrying_client(fleet.addresses());
    let listed = client.call("listing drills", |channel| async move {
        let cluster = agent.cluster.clone();
        let request = v1::ListClusterHistoriesRequest { cluster, ..Default::default() };
        TasksClient::new(channel).list_cluster_histories(request).await
    });
    let drills = listed.await.unwrap().clusters.remove(0).drills;
    assert!(drills.iter().all(|drill| drill.has_valid_signature(fleet.id, agent.id)));
    drills
}

#[tests::simulated(second_tier)]
async fn drill_is_recorded_and_detects_damage_despite_cache() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    // The content does not compress, so its bundle is a file and not part of a log entry.
    let content: Vec<u8> =
        (0..4096_u32).flat_map(|it| proto_types::Sha256::digest(it.to_le_bytes())).collect();
    std::fs::write(source.join("private-name"), content).unwrap();
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let cli = &agent.cli;
    let empty = cli.run(&["drill", "--cluster", "harbour"]).await;
    assert_eq!(empty.json()["runs"][0]["error"], "POINT_NOT_FOUND");
    assert_eq!(agent.backup().await, 1);

    // A policy starts a drill without a user.
    let file = fleet.scratch("policy").join("fleet.yaml");
    let other = Agent::enroll(&fleet, "quay", &source, &[]).await;
    other.backup().await;
    std::fs::write(&file, "policies: [{name: all, clusters: {}, drill: daily}]\n").unwrap();
    cli.json(&["policy", "apply", file.to_str().unwrap()]).await;
    let first = until("a drill", async || recorded_drills(&fleet, &other).await.pop()).await;
    let result = first.result.clone().unwrap();
    assert_eq!((result.depth(), result.items, &*result.error), (v1::DrillDepth::Validate, 2, ""));
    assert_eq!(first.user, "");

    let text = Cli::finish(cli.table_command(&["drill", "--cluster", "harbour"])).await.success();
    assert!(text.stdout.contains("harbour@1 passed: depth validate, 2 items, "), "{text:?}");
    let events = cli.json(&["audit", "list", "--action", "record-drill"]).await;
    assert_eq!(events.as_array().unwrap().len(), 2, "{events}");

    // Every copy of the data is damaged. The agent's source and cache are intact.
    let shown = cli.json(&["backup", "show", "harbour@1"]).await;
    let bundles = shown["bundles"].as_array().unwrap();
    let data = bundles.iter().find(|bundle| bundle["kind"] == "config").unwrap();
    let data: BundleId = data["id"].as_str().unwrap().parse().unwrap();
    for id in fleet.running() {
        until("a copy", async || fleet.node(id).bundle_path(data).exists().then_some(())).await;
    }
    fleet.running().into_iter().for_each(|id| fleet.node(id).flip_bit(data));
    let all = cli.run(&["drill", "--all"]).await;
    let (code, message) = all.error();
    assert!(code == "PARTIAL" && message.contains("for harbour "), "{all:?}");
    let failed = recorded_drills(&fleet, &agent).await.pop().unwrap().result.unwrap();
    assert!(["DAMAGED", "BUNDLE_NOT_FOUND"].contains(&&*failed.error), "{failed:?}");
    assert_eq!(failed.items, 0);
    assert!(find_finding(&agent, "drill-failed").await.is_some());
    assert!(!agent.log().tail().contains("private-name"));

    // A drill that passes resolves the finding.
    std::fs::remove_dir_all(&source).unwrap();
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("other"), "text").unwrap();
    cli.json(&["backup", "now", "--full", "--config", agent.config().to_str().unwrap()]).await;
    cli.json(&["drill", "--cluster", "harbour"]).await;
    assert_eq!(find_finding(&agent, "drill-failed").await, None);

    for command in [
        "drill",
        "drill --backup 1",
        "drill --cluster harbour --backup 0",
        "drill --cluster quay --backup harbour@1",
        "drill --all --backup harbour@1",
        "drill --all --kek key",
        "drill --cluster harbour --allow-workloads",
        "drill --cluster harbour --to-kubernetes --kek key",
        "drill --all --to-kubernetes --kubeconfig scratch --kek key",
    ] {
        let output = cli.run(&command.split(' ').collect::<Vec<_>>()).await;
        output.assert_refused(command, Code::InvalidArgument, &[]);
    }
}

#[tests::simulated]
async fn drill_of_old_backup_is_shown_beside_the_policys() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "text").unwrap();
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let (old, newest) = (agent.backup().await, agent.backup().await);
    assert_eq!(drill(&agent, old).await, passed("validate"));
    let reported = async || {
        let row = agent.cli.run(&["report"]).await.json()["clusters"][0].clone();
        ["last_drill", "last_supplementary_drill"].map(|field| row[field]["point"].clone())
    };
    let name = |backup: u64| json!(format!("harbour@{backup}"));
    assert_eq!(reported().await, [Value::Null, name(old)]);

    let file = fleet.scratch("policy").join("fleet.yaml");
    std::fs::write(&file, "policies: [{name: all, clusters: {}, drill: daily}]\n").unwrap();
    agent.cli.json(&["policy", "apply", file.to_str().unwrap()]).await;
    let second = async || recorded_drills(&fleet, &agent).await.get(1).cloned();
    assert!(until("the policy's drill", second).await.counts_for_policy());
    assert_eq!(reported().await, [name(newest), name(old)]);
}

#[tests::simulated]
async fn drill_of_incomplete_backup_fails_and_names_source() {
    let directory = tempfile::tempdir().unwrap();
    let table = |name: &str| {
        let path = directory.path().join(name);
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("file"), name).unwrap();
        format!("[[sources]]\nkind = \"directory\"\nname = {name:?}\npath = {path:?}\n")
    };
    let (_fleet, agent) = enroll_agent(&(table("conf") + &table("data"))).await;
    let complete = agent.backup().await;
    std::fs::remove_dir_all(directory.path().join("data")).unwrap();
    assert_eq!(drill(&agent, agent.backup().await).await.1, "PARTIAL: data");
    assert_eq!(drill(&agent, complete).await, passed("validate"));
}

#[tests::second_tier]
async fn drill_opens_vault_snapshot_with_keys_from_backup() {
    let test = "drill_opens_vault_snapshot_with_keys_from_backup";
    let Some((mut vault, _fleet, agent)) = start_vault(test).await else { return };
    let good = back_up_complete(&agent).await;
    // The agent's key file is now wrong, so the next backup has no keys that decrypt its snapshot.
    vault.rekey().await;
    let without_keys = agent.backup().await;
    vault.keys_file();
    assert_eq!(drill(&agent, without_keys).await.1, "KEY_MISSING: vault");
    assert!(find_finding(&agent, "drill-failed").await.is_some());
    assert_eq!(drill(&agent, good).await, passed("validate"));
}

#[tests::second_tier]
async fn drill_depth_of_auto_unseal_depends_on_seal_access() {
    let test = "drill_depth_of_auto_unseal_depends_on_seal_access";
    let Some(service) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    for key in ["unseal", "other"] {
        service.call("POST", &format!("transit/keys/{key}"), json!({})).await;
    }
    let stanza = |key: &str| {
        let (address, token) = (service.address(0), &service.root);
        format!(
            "seal \"transit\" {{\naddress = {address:?}\nkey_name = {key:?}\n\
             mount_path = \"transit/\"\ntoken = {token:?}\n}}\n"
        )
    };
    let options = VaultClusterOptions { more: stanza("unseal"), ..VaultClusterOptions::default() };
    let vault = Vault::start(test, options).await.expect("it started once");
    let (_fleet, mut agent) = enroll_agent(&table(&vault).await).await;
    let backup = back_up_complete(&agent).await;
    assert_eq!(drill(&agent, backup).await, passed("decrypt"));

    agent.stop().await;
    let seal = vault.file("seal.conf", &stanza("unseal"));
    let config = std::fs::read_to_string(agent.config()).unwrap();
    std::fs::write(agent.config(), format!("{config}seal_config = {seal:?}\n")).unwrap();
    agent.start().await;
    assert_eq!(drill(&agent, backup).await, passed("validate"));
    vault.file("seal.conf", &stanza("other"));
    assert_eq!(drill(&agent, backup).await.1, "WRONG_KEY: vault");
}

#[tests::second_tier]
async fn drill_validates_consul_snapshot() {
    let Some(consul) = Consul::start("drill_validates_consul_snapshot", false).await else {
        return;
    };
    consul.call("PUT", "kv/app", "1").await;
    let table = format!("[[sources]]\nkind = \"consul\"\naddress = {:?}\n", consul.address());
    let (_fleet, agent) = enroll_agent(&table).await;
    assert_eq!(drill(&agent, back_up_complete(&agent).await).await, passed("validate"));
}

#[tests::second_tier]
async fn drill_decrypts_neuvector_export_with_secret_from_backup() {
    let test = "drill_decrypts_neuvector_export_with_secret_from_backup";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let keys = neuvector.keys().await;
    neuvector.put_keys(&[(1, vec![9; 32])].into()).await;
    let table = crate::neuvector::backup::table(&neuvector).await;
    let (_fleet, agent) =
        enroll_agent(&format!("{table}kubeconfig = {:?}\n", neuvector.admin())).await;
    let wrong = agent.backup().await;
    neuvector.put_keys(&keys).await;
    assert_eq!(drill(&agent, wrong).await.1, "WRONG_KEY: neuvector");
    assert_eq!(drill(&agent, back_up_complete(&agent).await).await, passed("validate"));
}
