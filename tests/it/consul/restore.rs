//! Tests of Consul backup and restore against real servers.

use proto_types::Code;
use serde_json::{Value, json};
use tests::servers::consul::{Consul, GOSSIP_KEY};
use tests::{Agent, Cli, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, failing_backup, item, outcome,
    restore, restore_safety, reveals, run_with_kek, show, undo,
};

/// Changes one object of each type, checks the plan of a full restore, and runs it.
async fn assert_full_plan_lists_every_change(consul: &Consul, agent: &Agent, backup: u64) {
    let overwrite = ["--to-consul", "--on-conflict", "overwrite"];
    let preview = async || {
        restore(agent, backup, &[&overwrite[..], &["--dry-run"]].concat()).await.success().json()
    };
    let paths = |list: &Value, field: &str, wanted: Value| -> Vec<String> {
        let items = list.as_array().into_iter().flatten().filter(|item| item[field] == wanted);
        items.map(|item| item["path"].as_str().expect("a path").to_owned()).collect()
    };
    let untouched = preview().await;
    assert!(untouched["sources"][0]["read"].is_string(), "{untouched}");
    assert_eq!(
        paths(&untouched["plan"], "action", json!("unchanged")),
        ["consul.snap"],
        "{untouched}"
    );

    let token = consul.call("PUT", "acl/token", "{}").await;
    let service = r#"{"Node": "db", "Address": "127.0.0.1", "Service": {"Service": "sql"}}"#;
    for (method, path, body) in [
        ("PUT", "kv/newer", "1"),
        ("PUT", "kv/other", "changed"),
        ("PUT", "acl/policy", r#"{"Name": "newer"}"#),
        ("PUT", "acl/role", r#"{"Name": "newer"}"#),
        ("PUT", "acl/token/00000000-0000-0000-0000-000000000002", r#"{"Description": "changed"}"#),
        ("PUT", "config", r#"{"Kind": "service-defaults", "Name": "sql"}"#),
        ("PUT", "catalog/register", service),
        ("POST", "query", r#"{"Name": "near", "Service": {"Service": "sql"}}"#),
        (
            "POST",
            "connect/intentions",
            r#"{"SourceName": "a", "DestinationName": "b", "Action": "deny"}"#,
        ),
    ] {
        consul.call(method, path, body).await;
    }
    let accessor = format!("acl/token/{}", token["AccessorID"].as_str().expect("an accessor"));
    let deleted = [
        "acl/policy/newer",
        "acl/role/newer",
        accessor.as_str(),
        "config/service-defaults/sql",
        "intention/a/b",
        "kv/newer",
        "node/db",
        "prepared-query/near",
        "service/db/sql",
    ];
    let plan = preview().await;
    assert_eq!(paths(&plan["extras"], "delete", json!(true)), deleted, "{plan}");
    assert_eq!(
        paths(&plan["plan"], "action", json!("overwrite")),
        ["consul.snap", "acl/token/00000000-0000-0000-0000-000000000002", "kv/other"]
    );
    assert!(!plan.to_string().contains(token["SecretID"].as_str().expect("a secret")));

    let report = restore(agent, backup, &overwrite).await.success().json();
    undo(agent, &report, &[]).await.assert_refused("full", Code::Conflict, &["later writes"]);
    undo(agent, &report, &overwrite[1..]).await.success();
    assert_eq!(consul.get("newer").await.0, "MQ==");
    restore(agent, backup, &overwrite).await.success();
    let restored = preview().await;
    assert_eq!(
        paths(&restored["plan"], "action", json!("unchanged")),
        ["consul.snap"],
        "{restored}"
    );
}

#[tests::second_tier]
async fn consul_restores_partially_fully_and_with_consul_cli() {
    let test = "consul_restores_partially_fully_and_with_consul_cli";
    let Some(consul) = Consul::start(test, true).await else { return };
    for (key, value) in [
        ("app/binary?flags=42", &b"\0\xff"[..]),
        ("app/a%20b%3F", b"1"),
        ("app/dir/", b""),
        ("other", b"1"),
    ] {
        consul.call("PUT", &format!("kv/{key}"), value).await;
    }
    let token = consul
        .file("token", &consul.token("reader", "key_prefix \"\" { policy = \"read\" }").await);
    let table = format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\ntoken_file = {token:?}\n",
        consul.address()
    );
    let (fleet, agent) = enroll_agent(&table).await;
    failing_backup(&agent).await.assert_refused("a reader", Code::PermissionDenied, &["403"]);
    assert_findings(&agent, &["out-of-reach", "token-refused"]).await;
    consul.file("token", &consul.token("half", "acl = \"write\"").await);
    assert_eq!(back_up(&agent).await.1, "unproved cannot read the gossip encryption keys");
    assert_findings(&agent, &["consul-gossip-key"]).await;
    consul.file("token", &consul.token("backup", "acl = \"write\"\nkeyring = \"read\"").await);
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
    let shown = show(&agent, backup).await;
    assert_eq!(item(&shown, "kv/app/binary")["about"], "key of 2 bytes, flags 42");
    assert_eq!(item(&shown, "keys.json")["secret"], true);
    let out = fleet.scratch("out");
    restore(&agent, backup, &["--to", text(&out)]).await.success();
    let keys: Value =
        serde_json::from_slice(&std::fs::read(out.join("keys.json")).expect("keys")).expect("JSON");
    assert_eq!(keys, json!({"acl_bootstrap_token": consul.root, "gossip_keys": [GOSSIP_KEY]}));

    assert_full_plan_lists_every_change(&consul, &agent, backup).await;

    consul.call("DELETE", "kv/app?recurse", "").await;
    for key in ["app/binary", "other"] {
        consul.call("PUT", &format!("kv/{key}"), "2").await;
    }
    let app = ["--to-consul", "--include", "kv/app/**"];
    restore(&agent, backup, &app).await.assert_refused(
        "another value",
        Code::Conflict,
        &["kv/app/binary"],
    );
    let report = restore(&agent, backup, &[&app[..], &["--on-conflict", "overwrite"]].concat())
        .await
        .success()
        .json();
    assert_eq!(
        ["kv/app/binary", "kv/app/a b?", "kv/app/dir/"].map(|path| outcome(&report, path)),
        ["overwritten", "created", "created"]
    );
    assert_eq!(consul.get("app/binary").await, (json!("AP8="), json!(42)));
    assert_eq!(consul.get("other").await.0, "Mg==");
    let (safety, directory) =
        (report["report"]["safety_file"].as_str().expect("a safety file"), fleet.scratch("safety"));
    restore_safety(&agent, safety, "--to-consul", &directory).await;
    assert_eq!(consul.get("app/binary").await, (json!("Mg=="), json!(0)));
    let undone = undo(&agent, &report, &[]).await.success().json();
    let keys = consul.call("GET", "kv/app/?keys", "").await.to_string();
    assert!(keys.contains("app/binary") && !keys.contains("app/dir/"), "{keys} {undone}");

    Cli::finish(consul.command(&["snapshot", "restore", text(&out.join("consul.snap"))]))
        .await
        .success();
    assert_eq!(consul.get("other").await.0, "MQ==");

    let mut fresh = Consul::start(test, true).await.expect("it started once");
    let there = ["--to-consul", "--consul-address", &fresh.address(), "--on-conflict", "overwrite"];
    restore(&agent, backup, &there).await.assert_refused(
        "no token of its",
        Code::PermissionDenied,
        &["consul acl bootstrap"],
    );
    let own = fresh.file("token", &fresh.root);
    fresh.call("DELETE", "kv/first", "").await;
    let report =
        restore(&agent, backup, &[&there[..], &["--consul-token-file", text(&own)]].concat())
            .await
            .success()
            .json();
    assert_eq!(
        (outcome(&report, "consul.snap"), &report["report"]["compared"]),
        ("overwritten", &json!(5))
    );
    assert!(report["report"]["safety_file"].is_string());
    fresh.root.clone_from(&consul.root);
    assert_eq!(fresh.get("app/binary").await, (json!("AP8="), json!(42)));
}

#[tests::second_tier]
async fn consul_without_acls_needs_only_an_address() {
    let Some(consul) = Consul::start("consul_without_acls_needs_only_an_address", false).await
    else {
        return;
    };
    let (_fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"consul\"\naddress = {:?}\n",
        consul.address()
    ))
    .await;
    let backup = back_up_complete(&agent).await;
    consul.call("DELETE", "kv/first", "").await;
    let listed = run_with_kek(&agent, &["consul", "list", &agent.cluster]).await.success().json();
    assert!(listed["keys"][0]["key"] == "first" && listed["read"].is_string(), "{listed}");
    assert_eq!(reveals(&agent).await, 0);
    let id = format!("{}@{backup}", agent.cluster);
    let old = run_with_kek(&agent, &["consul", "get", &id, "first"]).await.success().json();
    assert_eq!((&old["value"], reveals(&agent).await), (&json!("there"), 1));
    let other = run_with_kek(&agent, &["vault", "list", &id]).await;
    other.assert_refused("another product", Code::NothingMatches, &["no Vault snapshot"]);
    restore(&agent, backup, &["--to-consul"]).await.assert_refused(
        "not told to overwrite",
        Code::Conflict,
        &[],
    );
    restore(&agent, backup, &["--to-consul", "--on-conflict", "overwrite"]).await.success();
    assert_eq!(consul.get("first").await.0, "dGhlcmU=");
}
