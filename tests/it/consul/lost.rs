//! Tests the lost-Consul runbook, and the restores that follow a recovery.

use std::path::Path;

use serde_json::json;
use tests::host::ports::Port;
use tests::servers::consul::{Consul, GOSSIP_KEY};
use tests::servers::vault::certify;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, Runbook, text};

use super::safety_checks::enroll;
use crate::bucket::reader::lose_coordinators;
use crate::vault::access::balance_connections;
use crate::vault::backup::{back_up_complete, restore};

/// A primary gossip key that sorts after the original one.
const ROTATED_KEY: &str = "zUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=";

/// Starts a server that also serves HTTPS on `port`, with the certificate in `directory`.
async fn start_with_tls(test: &str, port: &Port, directory: &Path) -> Option<Consul> {
    Consul::start_with(test, true, |config| {
        config["ports"]["https"] = port.number().into();
        config["cert_file"] = json!(directory.join("cert.pem"));
        config["key_file"] = json!(directory.join("key.pem"));
    })
    .await
}

#[tests::second_tier]
async fn operations_consul_lost_with_the_coordinators_and_a_private_ca() {
    let test = "operations_consul_lost_with_the_coordinators_and_a_private_ca";
    let (mut fleet, [front, old, new]) =
        (Fleet::start_single().await, [(); 3].map(|()| Port::reserve()));
    let (tls, work) = (fleet.scratch("tls"), fleet.scratch("work"));
    certify(&tls);
    let Some(lost) = start_with_tls(test, &old, &tls).await else { return };
    for verb in ["-install", "-use"] {
        Cli::finish(lost.command(&["keyring", verb, ROTATED_KEY])).await.success();
    }
    let balancer = balance_connections(vec![old.address()], &front).await;
    let tables = format!(
        "[[sources]]\nkind = \"consul\"\naddress = \"https://{}\"\nca = {:?}\ntoken_file = {:?}\n",
        front.address(),
        tls.join("ca.pem"),
        lost.file("token", &lost.token("backup", "acl = \"write\"\nkeyring = \"read\"").await)
    );
    let mut agent = Agent::enroll_with(&fleet, "harbour", &tls, &tables).await;
    let (backup, root) = (format!("harbour@{}", back_up_complete(&agent).await), lost.root.clone());
    let access = lose_coordinators(&mut fleet, &mut agent).await;
    drop((lost, balancer));

    let mut fresh = start_with_tls(test, &new, &tls).await.expect("it started once");
    fresh.call("DELETE", "kv/first", "").await;
    let (address, token) = (format!("https://{}", new.address()), fresh.file("token", &fresh.root));
    let mut variables = vec![
        ("POINT", &*backup),
        ("WORK", text(&work)),
        ("ADDRESS", &address),
        ("TOKEN_FILE", text(&token)),
    ];
    variables.extend(access.iter().map(|(name, value)| (*name, value.as_str())));
    let mut page = Runbook::open(&fleet, "consul.md#restore-a-lost-consul", &[]);
    assert!(page.run(&variables).await.contains(" complete"));
    page.run(&variables).await;
    let keys = std::fs::read_to_string(work.join("keys/keys.json")).expect("keys");
    assert!(keys.contains(GOSSIP_KEY) && keys.contains(ROTATED_KEY));
    let (list, ca) = (fresh.command(&["keyring", "-list"]), tls.join("ca.pem"));
    let programs = Path::new(list.get_program()).parent().expect("a directory");
    let path = format!("{}:{}", text(programs), std::env::var("PATH").expect("a search path"));
    let install = [("PATH", &*path), ("CONSUL_CACERT", text(&ca)), ("KEY", ROTATED_KEY)];
    page.run(&[&variables[..], &install].concat()).await;
    let printed = page.run(&variables).await;
    assert!(printed.contains("all equal") && printed.contains("valid again"), "{printed}");
    fresh.root = root;
    remove_old_nodes(&fresh).await;
    let printed = page.run(&variables).await;
    assert!(!printed.contains("kv/") && !printed.contains("acl/"), "{printed}");
    page.finish();
    let keyring = fresh.call("GET", "operator/keyring", "").await.to_string();
    assert!(keyring.contains(ROTATED_KEY), "{keyring}");
    assert_eq!(fresh.get("first").await.0, "dGhlcmU=");
}

/// Replaces the old servers in the catalog. A new leader would take up to a minute to do so.
async fn remove_old_nodes(consul: &Consul) {
    let own = consul.call("GET", "agent/self", "").await["Config"].take();
    for node in consul.call("GET", "catalog/nodes", "").await.as_array().expect("nodes") {
        consul.call("PUT", "catalog/deregister", json!({"Node": node["Node"]}).to_string()).await;
    }
    let node = json!({"Node": own["NodeName"], "ID": own["NodeID"], "Address": "127.0.0.1"});
    consul.call("PUT", "catalog/register", node.to_string()).await;
    until_true("only the new server is left", async || {
        consul.call("GET", "catalog/nodes", "").await.as_array().map(Vec::len) == Some(1)
    })
    .await;
}

#[tests::second_tier]
async fn consul_without_acls_is_recognized_after_a_recovery() {
    let test = "consul_without_acls_is_recognized_after_a_recovery";
    let Some(lost) = Consul::start(test, false).await else { return };
    let names = ["a//b", "../c", "d\0e", "f\ng", "h/", "%41", &"i".repeat(5000), "\u{202e}j"];
    for name in names {
        let write = json!([{"KV": {"Verb": "set", "Key": name, "Value": "MQ=="}}]);
        lost.call("PUT", "txn", write.to_string()).await;
    }
    for number in 0..12 {
        lost.call("PUT", &format!("kv/app/{number}"), "1").await;
    }
    let deep = (0..60).fold(json!(1), |inner, _| json!({"level": inner}));
    let proxy = json!({"DestinationServiceName": "web", "Config": deep});
    let service =
        json!({"Service": "web-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy});
    let node = json!({"Node": "web", "Address": "127.0.0.1", "Service": service});
    lost.call("PUT", "catalog/register", node.to_string()).await;
    let (_fleet, agent) = enroll(&lost).await;
    // No unusual name or value makes the backup incomplete.
    let backup = back_up_complete(&agent).await;
    drop(lost);

    let fresh = Consul::start(test, false).await.expect("it started once");
    fresh.call("DELETE", "kv/first", "").await;
    let target =
        ["--to-consul", "--consul-address", &fresh.address(), "--on-conflict", "overwrite"];
    let report = restore(&agent, backup, &target).await.success().json();
    assert_eq!(report["report"]["compared"], names.len() + 13);
    remove_old_nodes(&fresh).await;
    fresh.call("DELETE", "kv/first", "").await;
    restore(&agent, backup, &[&target[..], &["--include", "kv/first"]].concat()).await.success();
    assert_eq!(fresh.get("first").await.0, "dGhlcmU=");
}
