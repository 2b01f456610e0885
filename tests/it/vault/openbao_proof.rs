//! Restores into three real OpenBao nodes, and verifies each result on every node.
//! `tests/prove openbao` runs these tests with the `bao` in `PATH`.

use proto_types::Code;
use serde_json::{Value, json};
use tests::host::ports::Port;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::{until, until_true};
use tests::{Agent, SharedFleet, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, kek_flag, outcome, restore, table,
    undo,
};
use crate::vault::credentials::{generate_root, regaining_access};
use crate::vault::lost_three_nodes::round_robin;

const OVERWRITE: [&str; 3] = ["--to-vault", "--on-conflict", "overwrite"];
const NARROW: &str = r#"path "legacy/public" { capabilities = ["read"] }"#;
const WIDE: &str = r#"path "*" { capabilities = ["read"] }"#;

fn three_nodes() -> VaultClusterOptions {
    VaultClusterOptions { is_openbao: true, nodes: 3, ..VaultClusterOptions::default() }
}

async fn start(test: &str, plan: VaultClusterOptions) -> Option<(Vault, SharedFleet, Agent)> {
    let bao = Vault::start(test, plan).await?;
    bao.wait_for_all_voters().await;
    bao.put("legacy/db", json!({"is": "private"})).await;
    let (fleet, agent) = enroll_agent(&table(&bao).await).await;
    Some((bao, fleet, agent))
}

/// Waits until each node answers a read with the expected status.
async fn until_statuses(bao: &Vault, path: &str, token: &str, expected: [u16; 3]) {
    for (node, expected) in expected.into_iter().enumerate() {
        until_true(&format!("node {node} answers {path} with {expected}"), async || {
            let answer = bao.request(node, "GET", path, token, &Value::Null).await;
            answer.is_some_and(|(status, _)| status == expected)
        })
        .await;
    }
}

/// Restarts the nodes that a result names, and checks that those are the standbys.
async fn restart_named(bao: &mut Vault, printed: &str) {
    let leader = bao.leader().await;
    for node in (0..3).filter(|node| *node != leader) {
        assert!(printed.contains(&bao.address(node)), "{printed}");
        bao.restart(node).await;
        until_statuses(bao, "sys/health?standbyok=true", "", [200; 3]).await;
    }
}

/// Creates and unseals a namespace with its own seal and one secret. Returns its key.
async fn sealable_namespace(bao: &Vault) -> Value {
    let seal = json!({"seal": "seal \"shamir\" {\nshares = 1\nthreshold = 1\n}"});
    let key = bao.call("POST", "sys/namespaces/tenant", seal).await["data"]["key_shares"][0].take();
    bao.call("POST", "sys/namespaces/tenant/unseal", json!({"key": key})).await;
    bao.call("POST", "tenant/sys/mounts/old", json!({"type": "kv"})).await;
    bao.call("POST", "tenant/old/db", json!({"is": "there"})).await;
    key
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_standbys_are_named_until_they_serve_the_restored_state() {
    let Some((mut bao, _fleet, agent)) = start("openbao standbys", three_nodes()).await else {
        return;
    };
    let reader = bao.token("reader", NARROW).await;
    let backup = back_up_complete(&agent).await;
    bao.call("POST", "sys/policies/acl/reader", json!({"policy": WIDE})).await;
    until_statuses(&bao, "legacy/db", &reader, [200; 3]).await;

    // The nodes behind the load balancer are discovered.
    let port = Port::reserve();
    let (address, _balancer) = round_robin(&port, &bao).await;
    let target = ["--to-vault", "--vault-address", &address];
    let done = restore(&agent, backup, &[&target[..], &OVERWRITE[1..]].concat()).await;
    done.assert_refused("a restore", Code::NotEqual, &["restart the standby"]);
    let report = done.json();
    let refused = async || {
        let plan =
            restore(&agent, backup, &[&target[..], &["--diff"]].concat()).await.success().json();
        (plan["totals"]["unchanged"].clone(), plan["totals"]["refused"].clone())
    };
    for _ in 0..3 {
        assert_eq!(refused().await, (json!(1), json!(2)));
    }
    restart_named(&mut bao, &report["report"]["needs_restart"].to_string()).await;
    until_statuses(&bao, "legacy/db", &reader, [403; 3]).await;
    assert_eq!(refused().await, (json!(1), json!(0)));

    let undone = undo(&agent, &report, &OVERWRITE[1..]).await;
    assert_eq!(undone.exit, 6, "{undone:?}");
    restart_named(&mut bao, &undone.stdout).await;
    until_statuses(&bao, "legacy/db", &reader, [200; 3]).await;
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_standbys_that_cannot_be_checked_need_a_restart() {
    let Some((bao, _fleet, agent)) = start("openbao with a weak token", three_nodes()).await else {
        return;
    };
    bao.file("init.json", &json!({"unseal_keys_hex": bao.keys}).to_string());
    let backup = back_up_complete(&agent).await;
    let done = restore(&agent, backup, &OVERWRITE).await;
    done.assert_refused("a restore", Code::NotEqual, &["was not checked", "restart the standby"]);
    let plan = restore(&agent, backup, &["--to-vault", "--diff"]).await.success().json();
    assert!(plan["warnings"].to_string().contains("the standby"), "{plan}");
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_without_standby_reads_needs_no_restart() {
    let plan =
        VaultClusterOptions { more: "disable_standby_reads = true".to_owned(), ..three_nodes() };
    let Some((bao, _fleet, agent)) = start("openbao without standby reads", plan).await else {
        return;
    };
    let reader = bao.token("reader", NARROW).await;
    let backup = back_up_complete(&agent).await;
    bao.call("POST", "sys/policies/acl/reader", json!({"policy": WIDE})).await;
    until_statuses(&bao, "legacy/db", &reader, [200; 3]).await;
    let token = ["--vault-token-file", text(&bao.path("token"))].map(str::to_owned);
    let report = restore(&agent, backup, &[&OVERWRITE[..], &[&token[0], &token[1]]].concat()).await;
    assert!(!report.success().stdout.contains("restart"));
    until_statuses(&bao, "legacy/db", &reader, [403; 3]).await;
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_policies_keep_every_field_through_restore_and_undo() {
    let Some((bao, _fleet, agent)) = start("openbao policies", three_nodes()).await else { return };
    let path = "sys/policies/acl/oncall";
    let settings = async || {
        let mut policy = bao.call("GET", path, Value::Null).await["data"].take();
        policy
            .as_object_mut()
            .expect("a policy")
            .retain(|name, _| name != "version" && name != "modified");
        policy
    };
    let strict = json!({"policy": NARROW, "cas_required": true, "cas": -1, "ttl": "30h",
        "allow_slashes_in_identity_templates": true, "allow_wildcards_in_identity_templates": true});
    bao.call("POST", path, strict).await;
    let (backed_up, backup) = (settings().await, back_up_complete(&agent).await);
    bao.call("POST", path, json!({"policy": WIDE, "ttl": "1h", "cas": 1})).await;
    let widened = settings().await;
    assert!(widened["expiration"].is_string(), "{widened}");

    let flags = [&OVERWRITE[..], &["--include", "sys/policies"]].concat();
    let report = restore(&agent, backup, &flags).await.success().json();
    assert_eq!(settings().await, backed_up);
    undo(&agent, &report, &[]).await.success();
    assert_eq!(settings().await, widened);
    bao.call("DELETE", path, Value::Null).await;
    restore(&agent, backup, &flags).await.success();
    assert_eq!(settings().await, backed_up);
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_survives_a_namespace_rekey_and_the_loss_of_all_nodes() {
    let Some((mut bao, _fleet, agent)) = start("openbao rekey", three_nodes()).await else {
        return;
    };
    let key = sealable_namespace(&bao).await;
    let keys =
        json!({"unseal_keys_hex": bao.keys, "root_token": bao.root, "namespace_keys_hex": [key]});
    bao.file("init.json", &keys.to_string());
    let before = back_up_complete(&agent).await;
    let counts = json!({"secret_shares": 1, "secret_threshold": 1});
    let begun = bao.call("POST", "tenant/sys/rotate/root/init", counts).await;
    let share = json!({"key": key, "nonce": begun["data"]["nonce"]});
    let key =
        bao.call("POST", "tenant/sys/rotate/root/update", share).await["data"]["keys"][0].take();
    let (damaged, _) = back_up(&agent).await;
    assert_findings(&agent, &["vault-cannot-restart", "vault-namespace-keys-wrong"]).await;
    let plan = restore(&agent, before, &[&OVERWRITE[..], &["--dry-run"]].concat()).await.success();
    assert!(plan.stdout.contains("reverts a key rotation"), "{plan:?}");
    restore(&agent, damaged, &OVERWRITE).await.assert_refused(
        "damaged",
        Code::Damaged,
        &["rotate-keys"],
    );

    let run = async |words: &[&str]| {
        let words = [&["operator", "rotate-keys", "-format=json"], words].concat();
        tests::Cli::finish(bao.command(&words).await).await.success().json()
    };
    let mut state = run(&["-init", "-key-shares=5", "-key-threshold=3"]).await;
    let nonce = state["nonce"].as_str().expect("a nonce").to_owned();
    for key in &bao.keys[..3] {
        state = run(&["-nonce", &nonce, key]).await;
    }
    bao.keys = serde_json::from_value(state["keys"].take()).expect("keys");
    bao.request(bao.leader().await, "POST", "auth/token/revoke-self", &bao.root, &json!({})).await;
    let keys = json!({"unseal_keys_hex": bao.keys, "namespace_keys_hex": [key]});
    bao.file("init.json", &keys.to_string());
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;

    bao.wipe().await;
    let (nodes, keys) = (bao.addresses().join(","), bao.path("keys.json"));
    let flags = ["--to-vault", "--vault-address", &nodes, "--keys-to", text(&keys)];
    let printed = restore(&agent, backup, &flags).await.success().stdout;
    assert!(printed.contains("tenant/") && printed.contains("Regaining access"), "{printed}");
    bao.listener_settings = regaining_access().remove(1);
    for node in 0..3 {
        bao.restart(node).await;
        until_statuses(&bao, "sys/health?standbyok=true", "", [200; 3]).await;
    }
    bao.root = generate_root(&bao, &bao.keys).await;
    let token = bao.file("root", &bao.root);
    let check = ["--to-vault", "--vault-token-file", text(&token)];
    let report = restore(&agent, backup, &check).await.success().json();
    assert_eq!(report["report"]["closed_namespaces"], json!(["tenant/"]), "{report}");
    bao.call("POST", "sys/namespaces/tenant/unseal", json!({"key": key})).await;
    until_statuses(&bao, "tenant/old/db", &bao.root, [200; 3]).await;

    // The advice for a deleted namespace recreates it with its seal.
    until("the namespace is deleted", async || {
        bao.call("DELETE", "sys/namespaces/tenant", Value::Null).await;
        bao.call("GET", "sys/namespaces/tenant", Value::Null).await["data"].is_null().then_some(())
    })
    .await;
    let one =
        restore(&agent, backup, &[&check[..], &["--include", "tenant/old/db"]].concat()).await;
    one.assert_refused("deleted", Code::Partial, &["create -key-shares=1 -key-threshold=1 tenant"]);
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_migration_fails_exactly_where_its_plan_says() {
    let test = "openbao migration";
    let Some((vault, _fleet, agent)) = start(test, VaultClusterOptions::default()).await else {
        return;
    };
    for (path, engine) in [
        ("mounts/cloud", "aws"),
        ("mounts/db", "database"),
        ("mounts/pki", "pki"),
        ("mounts/transit", "transit"),
        ("auth/github", "github"),
        ("auth/jwt", "jwt"),
        ("auth/ldap", "ldap"),
    ] {
        vault.call("POST", &format!("sys/{path}"), json!({"type": engine})).await;
    }
    let events = "path \"a\" {\ncapabilities = [\"subscribe\"]\nsubscribe_event_types = [\"*\"]\n}";
    for (path, body) in [
        ("sys/policies/acl/events", json!({"policy": events})),
        (
            "auth/jwt/role/ci",
            json!({"role_type": "jwt", "user_claim": "sub", "bound_audiences": "a"}),
        ),
        (
            "db/config/mongo",
            json!({"plugin_name": "mongodb-database-plugin", "verify_connection": false, "connection_url": "mongodb://127.0.0.1:1"}),
        ),
    ] {
        vault.call("POST", path, body).await;
    }
    let encrypted = vault.call("POST", "transit/encrypt/pay", json!({"plaintext": "YQ=="})).await;
    let backup = back_up_complete(&agent).await;

    let Some(mut bao) = Vault::empty(test, three_nodes()).await else { return };
    let page = tests::cli::runbook::read("vault.md#migrate-from-vault-to-openbao");
    let mut results = Vec::new();
    for line in page.lines().filter_map(|line| line.strip_prefix("strongroom ")) {
        let line = line.replace("$CLUSTER", &agent.cluster).replace("$DECRYPT", &kek_flag(&agent));
        let line = line.replace("$NODES", &bao.addresses().join(",")).replace('"', "");
        let line = line.replace("$KEYS", text(&bao.path("keys.json")));
        let mut command = agent.cli.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(agent.directory());
        results.push(tests::Cli::finish(command).await);
    }
    let (warnings, report) = (results[0].json()["warnings"].to_string(), results[1].json());
    assert_eq!((results[0].exit, results[1].exit), (0, 6), "{results:?}");
    (bao.root, bao.keys) = (vault.root.clone(), vault.keys.clone());
    for (path, probe) in [
        ("cloud/", "config/lease"),
        ("auth/github/", "config"),
        ("auth/ldap/", "config"),
        ("pki/", "config/urls"),
        ("auth/jwt/", "role/ci"),
    ] {
        let answer = bao.call("GET", &format!("{path}{probe}"), Value::Null).await;
        let is_dead = answer.to_string().contains("backend is nil");
        assert_eq!(warnings.contains(path), is_dead, "{path}: {warnings}");
        let working = report["report"]["working_mounts"].as_array().expect("a list");
        assert_eq!(working.contains(&json!(path)), !is_dead, "{path}: {report}");
    }
    for path in ["cloud/", "db/config/mongo", "sys/policies/acl/events"] {
        assert!(
            warnings.contains(path) && outcome(&report, path) == "not-equal",
            "{path}: {report}"
        );
    }
    let decrypted = bao.call("POST", "transit/decrypt/pay", encrypted["data"].clone()).await;
    assert_eq!(decrypted["data"]["plaintext"], "YQ==");
    until_statuses(&bao, "legacy/db", &bao.root, [200; 3]).await;

    bao.call("POST", "auth/jwt/role/ci", json!({"role_type": "jwt", "token_ttl": 60})).await;
    let role = ["--include", "auth/jwt/role/ci", "--vault-address", &bao.address(0)];
    restore(&agent, backup, &[&OVERWRITE[..], &role].concat()).await.success();
    assert_eq!(bao.call("GET", "auth/jwt/role/ci", Value::Null).await["data"]["token_ttl"], 0);
}

#[tests::second_tier]
#[ignore = "needs OpenBao; see docs/proof.md"]
async fn openbao_drill_through_one_address_restores_the_spare_and_only_the_spare() {
    let test = "openbao drill";
    let plan = VaultClusterOptions { nodes: 1, ..three_nodes() };
    let Some((production, _fleet, agent)) = start(test, plan).await else { return };
    let backup = back_up_complete(&agent).await;
    production.put("legacy/new", json!({"is": "newer"})).await;
    let spare = Vault::start(test, three_nodes()).await.expect("it started once");
    spare.wait_for_all_voters().await;
    until_true("the standbys are known", async || {
        spare.call("GET", "sys/ha-status", Value::Null).await["nodes"].as_array().map(Vec::len)
            == Some(3)
    })
    .await;
    let (address, token) = (spare.address(spare.leader().await), spare.file("root", &spare.root));
    let target = [&OVERWRITE[..], &["--into-other-vault", "--vault-address", &address]].concat();
    let done =
        restore(&agent, backup, &[&target[..], &["--vault-token-file", text(&token)]].concat())
            .await;
    assert_eq!(done.success().json()["report"]["nodes"], 3);
    until_statuses(&spare, "legacy/db", &production.root, [200; 3]).await;
    restore(&agent, backup, &target).await;
    assert_eq!(production.get("legacy/new").await["is"], "newer");
}
