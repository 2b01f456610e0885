//! The lost-Vault runbook as an incident: three nodes behind a load balancer are lost and replaced.
//!
//! Only the first case runs by default. Set `STRONGROOM_VAULT_RUNBOOKS` to `all`, or to the names
//! of cases, separated by commas.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto_types::Code;
use serde_json::{Value, json};
use tests::host::ports::Port;
use tests::servers::http_helpers;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::until;
use tests::{Runbook, text};
use tokio_util::task::AbortOnDropHandle;

use crate::vault::backup::{back_up_complete, enroll_agent, kek_flag, policy, restore};
use crate::vault::kubevault::{PREFIX, binding, cluster, put, put_all, source};
use crate::vault::lost::transit_seal;

const TEST: &str = "operations_vault_lost_ends_with_three_serving_nodes";
const CASES: [&str; 7] = [
    "transit-empty",
    "transit-initialized",
    "shamir-empty",
    "shamir-initialized",
    "transit-empty-retry-join",
    "transit-empty-no-recovery-keys",
    "transit-kubevault-pod",
];

/// Starts a load balancer that sends each request to the next node, and returns its address.
pub(crate) async fn round_robin(port: &Port, vault: &Vault) -> (String, AbortOnDropHandle<()>) {
    let (nodes, client, turn) =
        (vault.addresses(), http_helpers::client(None), AtomicUsize::new(0));
    let server = http_helpers::serve(port, move |request| {
        let (head, body) = request.into_parts();
        let node = &nodes[turn.fetch_add(1, Ordering::Relaxed) % nodes.len()];
        let mut request = client.request(head.method, format!("{node}{}", head.uri)).body(body);
        if let Some(token) = head.headers.get("x-vault-token") {
            request = request.header("x-vault-token", token);
        }
        async move {
            let answer = request.send().await.ok()?;
            let status = answer.status().as_u16();
            Some(http_helpers::complete_response(status, answer.bytes().await.ok()?))
        }
    });
    (format!("http://{}", port.address()), server.await)
}

/// Acts as the user: restarts each node that the running restore names, once.
async fn restart_named_nodes(vault: &mut Vault, messages: &Path, restarted: &mut Vec<usize>) {
    loop {
        let printed = std::fs::read_to_string(messages).unwrap_or_default();
        for node in 0..3 {
            let is_named = printed.contains(&format!("you to restart {}:", vault.address(node)));
            if is_named && !restarted.contains(&node) {
                restarted.push(node);
                vault.kill(node);
                vault.start_node(node).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

async fn lose_and_restore(case: &str, seal: &VaultClusterOptions) -> Option<()> {
    let (is_initialized, has_recovery_keys) =
        (case.contains("initialized"), !case.contains("no-recovery-keys"));
    let plan = VaultClusterOptions { nodes: 3, ..seal.clone() };
    let lost = Vault::start(TEST, plan.clone()).await?;
    let ports = [(); 2].map(|()| Port::reserve());
    let (address, balancer) = round_robin(&ports[0], &lost).await;
    let token = lost.file("token", &lost.token("backup", &policy()).await);
    let recovery_keys = if has_recovery_keys { &lost.recovery_keys[..] } else { &[] };
    let keys = json!({
        "unseal_keys_hex": lost.keys, "recovery_keys_hex": recovery_keys, "root_token": lost.root});
    let keys = lost.file("init.json", &keys.to_string());
    let (fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"vault\"\naddress = {address:?}\ntoken_file = {token:?}\nkeys_file = {keys:?}\n"
    ))
    .await;
    let sequence = back_up_complete(&agent).await;
    drop((lost, balancer));

    let plan = VaultClusterOptions { retries_join: case.contains("retry-join"), ..plan };
    let mut fresh = Vault::empty(TEST, plan).await?;
    if is_initialized {
        fresh.initialize(5, 3).await;
    }
    let (kek, safety, keys) = (kek_flag(&agent), fresh.path("safety"), fresh.path("keys.json"));
    let (backup, nodes) = (format!("{}@{sequence}", agent.cluster), fresh.addresses().join(","));
    let (token, messages) = (fresh.file("root", &fresh.root), fresh.path("messages"));
    let profile = fresh.file("profile", &format!("exec 2> >(tee {messages:?} >&2)\n"));
    let variables = [
        ("CLUSTER", &*agent.cluster),
        ("POINT", &backup),
        ("DECRYPT", &kek),
        ("FROM", ""),
        ("NODES", &nodes),
        ("SAFETY", text(&safety)),
        ("KEYS", text(&keys)),
        ("TOKEN_FILE", text(&token)),
        ("BASH_ENV", text(&profile)),
    ];
    let mut page = Runbook::open(&fleet, "vault.md#restore-a-lost-vault", &fleet.addresses());
    page.run(&variables).await;
    let _with_kubevault = page.split(3);
    let (empty, mut verification) = (page.split(2), page.split(1));
    let mut steps = if is_initialized { page } else { empty };
    steps.run(&variables).await;
    let mut restarted = Vec::new();
    let printed = tokio::select! {
        printed = steps.run(&variables) => printed,
        () = restart_named_nodes(&mut fresh, &messages, &mut restarted) => unreachable!(),
    };
    steps.finish();
    assert!(printed.contains("all equal") && printed.contains("3 nodes serving"), "{printed}");
    assert_eq!(restarted.contains(&0), !has_recovery_keys, "{printed}");
    let keeps_raft_key = ["transit-initialized", "transit-empty-retry-join"].contains(&case);
    let advice = format!("restart {} now", fresh.addresses().join(", "));
    assert_eq!(printed.contains(&advice), keeps_raft_key, "{printed}");
    let printed = verification.run(&variables).await;
    assert!(printed.contains("1 already equal"), "{printed}");

    if case == "shamir-initialized" {
        let stale = Vault::start(TEST, VaultClusterOptions::default()).await?;
        let (all, advice) =
            (format!("{},{nodes}", stale.address(0)), format!("restart {}:", stale.address(0)));
        let done =
            restore(&agent, sequence, &["--to-vault", "--vault-address", &all, "--diff"]).await;
        done.assert_refused("a node with other data", Code::InvalidArgument, &[&advice]);
    }

    let written: Value =
        serde_json::from_slice(&std::fs::read(&keys).expect("keys")).expect("JSON");
    fresh.keys = serde_json::from_value(written["unseal_keys_hex"].clone()).unwrap_or_default();
    (0..3).for_each(|node| fresh.kill(node));
    for node in 0..3 {
        fresh.start_node(node).await;
        fresh.unseal(node).await;
    }
    // Three reads in a row reach every node.
    let (address, _balancer) = round_robin(&ports[1], &fresh).await;
    let (client, root) =
        (http_helpers::client(None), written["root_token"].as_str().expect("a token"));
    until("every node returns the secret", async || {
        for _ in 0..3 {
            let request = client.get(format!("{address}/v1/secret/data/first"));
            let (_, secret) =
                http_helpers::request_json(request.header("x-vault-token", root), 15).await?;
            (secret["data"]["data"]["is"] == "there").then_some(())?;
        }
        Some(())
    })
    .await;
    Some(())
}

/// Forwards a port to a node, which then reports that it is the pod `vault-0` while it is active.
async fn forward_to_pod(port: &Port, node: String) -> AbortOnDropHandle<()> {
    let client = http_helpers::client(None);
    http_helpers::serve(port, move |request| {
        let (head, body) = request.into_parts();
        let mut request = client.request(head.method, format!("{node}{}", head.uri)).body(body);
        if let Some(token) = head.headers.get("x-vault-token") {
            request = request.header("x-vault-token", token);
        }
        async move {
            let answer = request.send().await.ok()?;
            let (status, mut body) = (answer.status().as_u16(), answer.bytes().await.ok()?);
            if head.uri.path() == "/v1/sys/leader" {
                let mut leader: Value = serde_json::from_slice(&body).ok()?;
                leader["leader_cluster_address"] = "https://vault-0.vault-internal:8201".into();
                body = leader.to_string().into();
            }
            Some(http_helpers::complete_response(status, body))
        }
    })
    .await
}

/// Without recovery keys, the first node needs a restart, so the restore deletes its pod.
async fn restore_with_stuck_pod(seal: &VaultClusterOptions) -> Option<()> {
    const PODS: &str = "/api/v1/namespaces/demo/pods";
    let (server, lost) = (cluster(TEST).await?, Vault::start(TEST, seal.clone()).await?);
    put_all(&server, &lost, &lost.address(0)).await;
    let (_fleet, agent) = enroll_agent(&source(&server, "")).await;
    let (sequence, root) = (agent.backup().await, lost.root.clone());
    drop(lost);

    let mut fresh = Vault::empty(TEST, VaultClusterOptions { nodes: 3, ..seal.clone() }).await?;
    put(&server, &binding(&fresh.address(0), PREFIX, "raft")).await;
    for name in ["vault-0", "vault-1", "vault-2"] {
        let spec = json!({"containers": [{"name": "vault", "image": "vault"}]});
        server.create(PODS, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let port = Port::reserve();
    let _forward = forward_to_pod(&port, fresh.address(0)).await;
    let nodes = format!("http://{},{},{}", port.address(), fresh.address(1), fresh.address(2));
    let admin = server.kubeconfig("admin");
    let flags = "--to-vault --app-binding demo/vault --into-other-vault --on-conflict overwrite";
    let mut flags: Vec<&str> = flags.split(' ').collect();
    flags.extend(["--vault-address", &nodes, "--kubeconfig", text(&admin)]);
    for is_allowed in [false, true] {
        flags.extend(is_allowed.then_some("--allow-pod-restart"));
        let plan = restore(&agent, sequence, &[&flags[..], &["--dry-run"]].concat()).await;
        let warnings = plan.success().json()["warnings"].to_string();
        assert_eq!(warnings.contains("deletes a Vault pod"), is_allowed, "{warnings}");
    }
    let kubelet = async {
        while server.has(&format!("{PODS}/vault-0")).await {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        fresh.kill(0);
        fresh.start_node(0).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        done = restore(&agent, sequence, &flags) => drop(done.success()),
        () = kubelet => unreachable!(),
    }
    for (name, exists) in [("vault-0", false), ("vault-1", true), ("vault-2", true)] {
        assert_eq!(server.has(&format!("{PODS}/{name}")).await, exists, "{name}");
    }
    fresh.root = root;
    assert_eq!(fresh.get("secret/first").await["is"], "there");
    Some(())
}

#[tests::second_tier]
async fn operations_vault_lost_ends_with_three_serving_nodes() {
    let wanted = std::env::var("STRONGROOM_VAULT_RUNBOOKS").unwrap_or(CASES[0].to_owned());
    let cases = if wanted == "all" { CASES.to_vec() } else { wanted.split(',').collect() };
    let Some(service) = Vault::start(TEST, VaultClusterOptions::default()).await else { return };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    let (transit, shamir) =
        (transit_seal(&service, "unseal").await, VaultClusterOptions::default());
    for case in cases {
        assert!(CASES.contains(&case), "{case} is not one of {CASES:?}");
        let seal = if case.starts_with("transit") { &transit } else { &shamir };
        let done = match case {
            "transit-kubevault-pod" => Box::pin(restore_with_stuck_pod(seal)).await,
            _ => Box::pin(lose_and_restore(case, seal)).await,
        };
        done.expect("the servers started");
        println!("runbook case {case} passed");
    }
}
