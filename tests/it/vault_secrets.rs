//! Single secrets back into a Vault that runs.

use proto_types::Code;
use serde_json::{Value, json};
use tests::vault::{Plan, Vault};

use crate::vault::{enrol, open, outcome, proved, restore, table, text};

#[tokio::test]
async fn vault_secrets_come_back_one_by_one_and_nothing_else_is_touched() {
    let Some(vault) = Vault::start("vault_secrets_come_back_*", Plan::default()).await else {
        return;
    };
    let (_fleet, agent) = enrol(&table(&vault).await).await;
    for number in 1..=4 {
        vault.put("secret/shop/db", json!({"password": format!("hunter-{number}")})).await;
    }
    vault.call("POST", "secret/destroy/shop/db", json!({"versions": [1]})).await;
    vault.call("POST", "secret/delete/shop/db", json!({"versions": [2]})).await;
    vault
        .call(
            "POST",
            "secret/metadata/shop/db",
            json!({"custom_metadata": {"owner": "till"}, "max_versions": 7}),
        )
        .await;
    for path in [
        "secret/shop/api",
        "secret/shop/gone",
        "secret/shop/a b%3F%23%25ü",
        "secret/other",
        "legacy/mail",
    ] {
        vault.put(path, json!({"key": "hunter-old", "port": 25})).await;
    }
    vault.call("DELETE", "secret/data/shop/gone", Value::Null).await;
    vault.call("POST", "secret/config", json!({"max_versions": 30})).await;
    let point = proved(&agent).await;
    let into = async |arguments: &[&str]| {
        restore(&agent, point, &[&["--to-vault"], arguments].concat()).await
    };

    for path in ["shop/db", "shop/a b%3F%23%25ü"] {
        vault.call("DELETE", &format!("secret/metadata/{path}"), Value::Null).await;
    }
    for path in ["secret/shop/api", "secret/other", "legacy/mail"] {
        vault.put(path, json!({"key": "hunter-new", "port": 25})).await;
    }
    let shop = ["--include", "secret/shop/**"];
    let looked = into(&[&shop[..], &["--diff"]].concat()).await.success();
    assert!(!looked.stdout.contains("hunter"), "{}", looked.stdout);
    let totals = &looked.json()["totals"];
    assert_eq!([&totals["create"], &totals["conflict"], &totals["skip"]], [2, 1, 1]);
    assert_eq!(looked.json()["diff"][1]["changes"], json!(["key changed"]));
    into(&shop).await.assert_refused("another value", Code::Conflict, &["secret/shop/api"]);
    into(&[&shop[..], &["--on-conflict", "overwrite", "--dry-run"]].concat()).await.success();
    assert!(vault.get("secret/shop/db").await.is_null());

    let both = [&shop[..], &["--include", "legacy/mail", "--on-conflict", "overwrite"]].concat();
    let report = into(&both).await.success().json();
    let outcomes = [
        "secret/shop/db",
        "secret/shop/a b?#%ü",
        "secret/shop/api",
        "secret/shop/gone",
        "legacy/mail",
    ];
    assert_eq!(
        outcomes.map(|path| outcome(&report, path)),
        ["created", "created", "overwritten", "skipped", "overwritten"]
    );
    for (path, key) in [
        ("secret/shop/api", "hunter-old"),
        ("legacy/mail", "hunter-old"),
        ("secret/other", "hunter-new"),
    ] {
        assert_eq!(vault.get(path).await, json!({"key": key, "port": 25}), "{path}");
    }
    // Each version under its number, and in its state.
    let metadata = vault.call("GET", "secret/metadata/shop/db", Value::Null).await["data"].take();
    assert_eq!([&metadata["current_version"], &metadata["max_versions"]], [4, 7]);
    assert_eq!(
        (&metadata["custom_metadata"]["owner"], &metadata["versions"]["1"]["destroyed"]),
        (&json!("till"), &json!(true))
    );
    assert!(vault.get("secret/shop/db?version=2").await.is_null());
    assert_eq!(vault.get("secret/shop/db?version=3").await["password"], "hunter-3");
    assert_eq!(into(&both).await.success().json()["changed"], false);

    let safety = report["report"]["safety_file"].as_str().expect("a safety file");
    let directory = agent.directory().join("safety");
    open(
        &agent,
        &[
            "restore",
            "--from",
            safety,
            "--to-vault",
            "--on-conflict",
            "overwrite",
            "--safety-dir",
            text(&directory),
        ],
    )
    .await
    .success();
    assert_eq!(vault.get("legacy/mail").await["key"], "hunter-new");
    assert_eq!(vault.get("secret/shop/api").await["key"], "hunter-new");

    let gone = ["--include", "secret/shop/gone"];
    into(&gone).await.assert_refused(
        "deleted by then",
        Code::NothingMatches,
        &["--secret-version 1"],
    );
    into(&[&gone[..], &["--secret-version", "1"]].concat()).await.success();
    assert_eq!(vault.get("secret/shop/gone").await["key"], "hunter-old");
    let destroyed = into(&["--include", "secret/shop/db", "--secret-version", "1"]).await;
    destroyed.assert_refused("destroyed", Code::Partial, &["no value of version 1"]);
    into(&["--secret-version", "1"]).await.assert_refused(
        "of nothing",
        Code::InvalidArgument,
        &["--include"],
    );
    into(&["--include", "secret/nothing"]).await.assert_refused(
        "no such secret",
        Code::NothingMatches,
        &[],
    );

    // A token for one folder is enough for that, and for nothing else.
    let narrow = vault
        .token(
            "shop",
            "path \"secret/data/shop/*\" { capabilities = [\"create\", \"read\", \"update\"] }",
        )
        .await;
    let narrow = vault.file("narrow", &narrow);
    let done = into(&[
        "--include",
        "secret/shop/api",
        "--include",
        "secret/other",
        "--on-conflict",
        "overwrite",
        "--vault-token-file",
        text(&narrow),
    ])
    .await;
    done.assert_refused("outside of its folder", Code::Partial, &["secret/other", "may not read"]);
    assert_eq!(outcome(&done.json(), "secret/shop/api"), "overwritten");

    vault.call("DELETE", "sys/mounts/secret", Value::Null).await;
    let report = into(&["--include", "secret/**"]).await.success().json();
    assert_eq!(outcome(&report, "secret/"), "created");
    assert_eq!(vault.call("GET", "secret/config", Value::Null).await["data"]["max_versions"], 30);
    assert_eq!(vault.get("secret/other").await["key"], "hunter-old");
}

#[tokio::test]
async fn vault_secrets_that_somebody_writes_after_the_plan_stay_theirs() {
    let Some(vault) = Vault::start("vault_secrets_that_somebody_writes_*", Plan::default()).await
    else {
        return;
    };
    let (_fleet, agent) = enrol(&table(&vault).await).await;
    let paths = ["secret/first", "legacy/first"];
    vault.put(paths[1], json!({"is": "there"})).await;
    let point = proved(&agent).await;
    for (path, in_api) in paths.into_iter().zip(["secret/data/first", "legacy/first"]) {
        vault.put(path, json!({"is": "newer"})).await;
        let read = vault.tap.next_read(in_api);
        let writing = async {
            let flowing = read.await.expect("the plan reads it");
            vault.put(path, json!({"is": "newest"})).await;
            flowing.pass().await;
        };
        let arguments = ["--to-vault", "--include", path, "--on-conflict", "overwrite"];
        let (done, ()) = futures::future::join(restore(&agent, point, &arguments), writing).await;
        done.assert_refused(path, Code::Partial, &["somebody wrote it"]);
        assert_eq!(vault.get(path).await["is"], "newest");
    }
}
