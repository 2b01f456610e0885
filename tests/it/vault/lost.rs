//! Tests full Vault restores in production setups: auto-unseal, KubeVault in a new cluster, and a
//! load balancer that picks a node for each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto_types::Code;
use serde_json::{Value, json};
use tests::host::ports::Port;
use tests::servers::http_helpers;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::until_true;
use tests::{Agent, Fleet, KubeServer, Runbook, text};
use tokio_util::task::AbortOnDropHandle;

use crate::bucket::reader::lose_coordinators;
use crate::vault::access::balance_connections;
use crate::vault::backup::{
    back_up_complete, enroll_agent, kek_flag, outcome, restore, run_with_kek, table,
};
use crate::vault::kubevault::{
    KEYS, PREFIX, binding, cluster, put, put_all, secret, source, stored_unseal_keys,
};

const OVERWRITE: [&str; 3] = ["--to-vault", "--on-conflict", "overwrite"];

/// Creates a transit key, and returns the options of a Vault that it unseals.
pub(crate) async fn transit_seal(service: &Vault, key: &str) -> VaultClusterOptions {
    service.call("POST", &format!("transit/keys/{key}"), json!({})).await;
    let token = service.token("seal", r#"path "transit/*" { capabilities = ["update"] }"#).await;
    let more = format!(
        "seal \"transit\" {{\naddress = {:?}\ntoken = {token:?}\nkey_name = {key:?}\nmount_path = \"transit/\"\n}}",
        service.address(0)
    );
    VaultClusterOptions { more, ..VaultClusterOptions::default() }
}

#[tests::second_tier]
async fn operations_vault_lost_with_auto_unseal_needs_same_key() {
    let test = "operations_vault_lost_with_auto_unseal_needs_same_key";
    let Some(service) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    let (north, south) =
        (transit_seal(&service, "north").await, transit_seal(&service, "south").await);
    let (lost, other, empty, fresh) = tokio::join!(
        Vault::start(test, north.clone()),
        Vault::start(test, south.clone()),
        Vault::empty(test, south),
        Vault::empty(test, north),
    );
    let [lost, other, empty, mut fresh] =
        [lost, other, empty, fresh].map(|it| it.expect("it started once"));
    let table = table(&lost).await;
    let keys = json!({"recovery_keys_hex": ["07".repeat(32)], "root_token": lost.root});
    lost.file("init.json", &keys.to_string());
    let (fleet, agent) = enroll_agent(&table).await;
    let backup = back_up_complete(&agent).await;

    // The Vault is recognized, and a change outside KV version 2 is noticed without decryption.
    lost.put("legacy/later", json!({"is": "there"})).await;
    restore(&agent, backup, &["--to-vault"]).await.assert_refused("a change", Code::Conflict, &[]);
    fresh.root.clone_from(&lost.root);
    drop(lost);

    other.put("secret/first", json!({"is": "south"})).await;
    let token = other.file("root", &other.root);
    let more = ["--into-other-vault", "--vault-token-file", text(&token)];
    for (vault, more) in [(&other, &more[..]), (&empty, &[])] {
        let address = vault.address(0);
        let done = restore(
            &agent,
            backup,
            &[&OVERWRITE[..], &["--vault-address", &address], more].concat(),
        )
        .await;
        done.assert_refused("another seal key", Code::WrongKey, &["transit"]);
        assert!(vault.tap.calls().iter().all(|call| !call.contains("force")));
        assert!(vault.is_active(0).await);
    }
    assert_eq!(other.get("secret/first").await["is"], "south");
    let left = std::fs::read_dir(agent.directory().join("safety")).expect("listed").flatten();
    assert!(left.into_iter().all(|file| file.path().extension().is_some_and(|end| end == "json")));
    drop((other, empty));

    service.call("POST", "transit/keys/north/rotate", json!({})).await;
    let (kek, safety, file) =
        (kek_flag(&agent), fleet.scratch("safety").join("new"), fresh.path("keys.json"));
    let (backup, nodes) = (format!("{}@{backup}", agent.cluster), fresh.address(0));
    let variables = [
        ("CLUSTER", &*agent.cluster),
        ("POINT", &backup),
        ("DECRYPT", &kek),
        ("FROM", ""),
        ("NODES", &nodes),
        ("SAFETY", text(&safety)),
        ("KEYS", text(&file)),
    ];
    let mut page = Runbook::open(&fleet, "vault.md#restore-a-lost-vault", &fleet.addresses());
    assert!(page.run(&variables).await.contains(" complete"));
    let _with_kubevault = page.split(3);
    for expected in ["1 to create", "all equal", "1 already equal"] {
        let printed = page.run(&variables).await;
        assert!(printed.contains(expected), "{printed}");
    }
    let _already_initialized = page.split(2);
    page.finish();
    assert_eq!(fresh.get("secret/first").await["is"], "there");
    let written: Value = serde_json::from_slice(&std::fs::read(file).expect("keys")).expect("JSON");
    for field in ["recovery_keys_hex", "root_token"] {
        assert_eq!(written[field], keys[field]);
    }
}

/// Enables Kubernetes auth for a cluster. Vault does not contact the host until a client logs in.
async fn configure_auth(vault: &Vault, host: &str) {
    if vault.call("GET", "sys/auth", Value::Null).await["data"]["kubernetes/"].is_null() {
        vault.call("POST", "sys/auth/kubernetes", json!({"type": "kubernetes"})).await;
    }
    let ca = rcgen::generate_simple_self_signed([]).expect("a certificate").cert.pem();
    let config =
        json!({"kubernetes_host": host, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
    vault.call("POST", "auth/kubernetes/config", config).await;
}

async fn trusted_host(vault: &Vault) -> Value {
    vault.call("GET", "auth/kubernetes/config", Value::Null).await["data"]["kubernetes_host"].take()
}

/// Emulates one pass of KubeVault's unsealer. It initializes Vault unless the Secret has keys under
/// its own prefix, and configures Kubernetes auth only after it has unsealed a node itself.
async fn run_unsealer_once(server: &KubeServer, vault: &mut Vault, prefix: &str, host: &str) {
    let stored = stored_unseal_keys(server, prefix).await;
    let mut has_unsealed = false;
    if stored.is_empty() {
        vault.initialize(5, 3).await;
        let mut object = server.get(KEYS).await;
        let keys = (0..)
            .zip(&vault.keys)
            .map(|(n, key)| (format!("{prefix}-unseal-key-{n}"), key.clone()));
        let added = secret(
            "vault-keys",
            keys.chain([(format!("{prefix}-root-token"), vault.root.clone())]),
        );
        for (name, value) in added["data"].as_object().expect("data") {
            object["data"][name] = value.clone();
        }
        object["metadata"] = added["metadata"].clone();
        put(server, &object).await;
        has_unsealed = true;
    } else {
        vault.keys = stored;
    }
    for node in 0..vault.addresses().len() {
        if vault.seal_status(node).await.expect("it answers")["sealed"] == true {
            vault.unseal(node).await;
            has_unsealed = true;
        }
    }
    if has_unsealed {
        configure_auth(vault, host).await;
    }
}

#[tests::second_tier]
async fn operations_vault_lost_after_new_unsealer_initialized() {
    let test = "operations_vault_lost_after_new_unsealer_initialized";
    let Some(server) = cluster(test).await else { return };
    let Some(lost) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let (old_host, new_host) = ("https://127.0.0.1:1/old", "https://127.0.0.1:1/new");
    configure_auth(&lost, old_host).await;
    let logs = tempfile::tempdir().expect("a directory can be made");
    let log = logs.path().join("audit.log");
    lost.call("POST", "sys/audit/file", json!({"type": "file", "options": {"file_path": log}}))
        .await;
    put_all(&server, &lost, &lost.address(0)).await;
    let (fleet, agent) = enroll_agent(&source(&server, "")).await;
    let (backup, root) = (back_up_complete(&agent).await, lost.root.clone());
    drop(lost);

    // The Secret has been restored, but its keys have the old cluster's prefix.
    let prefix = "k8s.new-uid.demo.vault";
    let plan = VaultClusterOptions { nodes: 3, ..VaultClusterOptions::default() };
    let mut fresh = Vault::empty(test, plan).await.expect("it started once");
    put(&server, &binding(&fresh.address(0), prefix, "raft")).await;
    run_unsealer_once(&server, &mut fresh, prefix, new_host).await;
    fresh.wait_for_all_voters().await;

    let (kek, admin) = (kek_flag(&agent), server.kubeconfig("admin"));
    let safety = fleet.scratch("safety").join("does/not/exist");
    let (backup, nodes) = (format!("{}@{backup}", agent.cluster), fresh.addresses().join(","));
    let variables = [
        ("CLUSTER", &*agent.cluster),
        ("POINT", &backup),
        ("DECRYPT", &kek),
        ("FROM", ""),
        ("KUBECONFIG", text(&admin)),
        ("BINDING", "demo/vault"),
        ("NODES", &nodes),
        ("SAFETY", text(&safety)),
    ];
    let mut page = Runbook::open(&fleet, "vault.md#restore-a-lost-vault", &fleet.addresses());
    for expected in [
        &[" complete"][..],
        &["2 to overwrite", text(&log)],
        &["all equal", "3 nodes serving", "Delete one Vault pod"],
        &["2 already equal"],
    ] {
        let printed = page.run(&variables).await;
        assert!(expected.iter().all(|part| printed.contains(part)), "{printed}");
    }
    let _without_kubevault = page.split(5);
    page.finish();
    assert_eq!(std::fs::read_dir(&safety).expect("it was created").count(), 1);
    assert_eq!(
        stored_unseal_keys(&server, prefix).await,
        stored_unseal_keys(&server, PREFIX).await
    );

    fresh.root = root;
    run_unsealer_once(&server, &mut fresh, prefix, new_host).await;
    assert_eq!(trusted_host(&fresh).await, old_host);
    let standby = (fresh.leader().await + 1) % 3;
    fresh.kill(standby);
    fresh.start_node(standby).await;
    run_unsealer_once(&server, &mut fresh, prefix, new_host).await;
    assert_eq!(trusted_host(&fresh).await, new_host);
    assert_eq!(fresh.get("secret/first").await["is"], "there");
}

/// Starts a load balancer that hides the nodes' addresses. It sends every third request to the
/// standby, and counts uploads separately so that the first one reaches the standby.
async fn balance(port: &Port, standby: String, leader: String) -> AbortOnDropHandle<()> {
    let (own, client) = (format!("http://{}", port.address()), http_helpers::client(None));
    let turns = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    http_helpers::serve(port, move |request| {
        let (head, body) = request.into_parts();
        let turn = turns
            [usize::from(head.method == "POST" && head.uri.path().contains("snapshot"))]
        .fetch_add(1, Ordering::Relaxed);
        // A period of three keeps pairs of requests from always reaching the same nodes.
        let node = if turn.is_multiple_of(3) { &standby } else { &leader };
        let mut request = client.request(head.method, format!("{node}{}", head.uri)).body(body);
        if let Some(token) = head.headers.get("x-vault-token") {
            request = request.header("x-vault-token", token);
        }
        let (own, leader) = (own.clone(), leader.clone());
        async move {
            let answer = request.send().await.ok()?;
            let (status, mut body) = (answer.status().as_u16(), answer.bytes().await.ok()?);
            if head.uri.path() == "/v1/sys/leader" {
                body = String::from_utf8_lossy(&body).replace(&leader, &own).into();
            }
            Some(http_helpers::complete_response(status, body))
        }
    })
    .await
}

#[tests::second_tier]
async fn vault_state_restore_works_behind_per_request_balancer() {
    let test = "vault_state_restore_works_behind_per_request_balancer";
    let plan = VaultClusterOptions { nodes: 2, ..VaultClusterOptions::default() };
    let Some(vault) = Vault::start(test, plan).await else { return };
    let (fleet, agent) = enroll_agent(&table(&vault).await).await;
    let backup = format!("{}@{}", agent.cluster, back_up_complete(&agent).await);
    vault.put("secret/first", json!({"is": "newer"})).await;
    let (port, leader) = (Port::reserve(), vault.leader().await);
    until_true("the standby knows the leader", async || {
        let status = vault.request(1 - leader, "GET", "sys/leader", "", &Value::Null).await;
        status.is_some_and(|(_, status)| status["leader_address"] == vault.address(leader))
    })
    .await;
    let _balancer = balance(&port, vault.address(1 - leader), vault.address(leader)).await;
    let (address, safety) = (format!("http://{}", port.address()), fleet.scratch("safety"));
    let arguments = [
        "restore",
        "--backup",
        &backup,
        "--vault-address",
        &address,
        "--safety-dir",
        text(&safety),
    ];
    vault.tap.calls();
    let report =
        run_with_kek(&agent, &[&arguments[..], &OVERWRITE].concat()).await.success().json();
    assert_eq!(outcome(&report, "vault.snap"), "overwritten");
    assert_eq!(vault.tap.calls().iter().filter(|call| *call == "POST snapshot").count(), 2);
    assert_eq!(vault.get("secret/first").await["is"], "there");
}

#[tests::second_tier]
async fn operations_vault_lost_with_the_coordinators_and_a_private_ca() {
    let test = "operations_vault_lost_with_the_coordinators_and_a_private_ca";
    let plan = VaultClusterOptions { nodes: 3, has_tls: true, ..VaultClusterOptions::default() };
    let Some(mut vault) = Vault::start(test, plan).await else { return };
    let (port, mut fleet) = (Port::reserve(), Fleet::start_single().await);
    let balancer = balance_connections(vault.addresses(), &port).await;
    let (nodes, balanced) =
        (format!("{:?}", vault.addresses()), format!("\"https://{}\"", port.address()));
    let tls = format!("ca = {:?}\nserver_name = \"vault.test\"\n", vault.path("ca.pem"));
    let tables = table(&vault).await.replace(&nodes, &balanced) + &tls;
    let mut agent = Agent::enroll_with(&fleet, "harbour", &fleet.scratch("source"), &tables).await;
    let backup = format!("harbour@{}", back_up_complete(&agent).await);

    // A Vault with another CA is refused, and the error names the flag.
    let plan = VaultClusterOptions { has_tls: true, ..VaultClusterOptions::default() };
    let other = Vault::empty(test, plan).await.expect("it started once");
    let done = restore(&agent, 1, &["--to-vault", "--vault-address", &other.address(0)]).await;
    assert!(done.error().1.contains("--vault-ca"), "{done:?}");
    drop((other, balancer));

    let access = lose_coordinators(&mut fleet, &mut agent).await;
    vault.wipe().await;
    // The certificates do not have the name of a forwarded port.
    let nodes = vault.addresses().join(",").replace("127.0.0.1", "localhost");
    let (safety, keys) = (vault.path("safety"), vault.path("keys.json"));
    let mut variables = vec![
        ("POINT", &*backup),
        ("NODES", &nodes),
        ("SAFETY", text(&safety)),
        ("KEYS", text(&keys)),
    ];
    variables.extend(access.iter().map(|(name, value)| (*name, value.as_str())));
    let mut page = Runbook::open(&fleet, "vault.md#restore-a-lost-vault", &[]);
    assert!(page.run(&variables).await.contains(" complete"));
    let _with_kubevault = page.split(3);
    for expected in ["1 to create", "3 nodes serving", "1 already equal"] {
        let printed = page.run(&variables).await;
        assert!(printed.contains(expected), "{printed}");
    }
    assert_eq!(vault.get("secret/first").await["is"], "there");
}
