//! Tests restoring individual secrets into a running Vault.

use proto_types::Code;
use serde_json::{Value, json};
use tests::text;

use crate::vault::backup::{
    back_up_complete, outcome, restore, restore_safety, run_with_kek, start_vault, undo,
};

#[tests::second_tier]
async fn vault_secrets_restore_individually_without_touching_others() {
    let test = "vault_secrets_restore_individually_without_touching_others";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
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
    let backup = back_up_complete(&agent).await;
    let into = async |arguments: &[&str]| {
        restore(&agent, backup, &[&["--to-vault"], arguments].concat()).await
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
    // Each version keeps its number and its deleted or destroyed state.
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
    let looked = run_with_kek(
        &agent,
        &["restore", "--from", safety, "--to", text(&directory.join("out")), "--diff"],
    )
    .await
    .success();
    assert!(
        looked.stdout.contains("secrets.json")
            && !looked.stdout.contains("hunter")
            && !looked.stdout.contains(&vault.root)
    );
    restore_safety(&agent, safety, "--to-vault", &directory).await;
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
    destroyed.assert_refused("destroyed", Code::Partial, &["version 1 "]);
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

    // A secret whose newest version is deleted is still listed in the newest backup.
    let before = back_up_complete(&agent).await;
    vault.call("DELETE", "secret/data/other", Value::Null).await;
    back_up_complete(&agent).await;
    let other = ["restore", &agent.cluster, "--to-vault", "--include", "secret/other"];
    let refused = run_with_kek(&agent, &other).await;
    refused.assert_refused("a deleted version", Code::NothingMatches, &["--deleted --since"]);
    let preview = [&other[..], &["--at", "before-deletion", "--diff"]].concat();
    let report = run_with_kek(&agent, &preview).await.success().json();
    assert_eq!(report["point"], format!("{}@{before}", agent.cluster));

    // A token that is limited to one folder can restore only that folder.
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
    done.assert_refused(
        "outside of its folder",
        Code::Partial,
        &["secret/other", "read permission"],
    );
    assert_eq!(outcome(&done.json(), "secret/shop/api"), "overwritten");

    vault.call("DELETE", "sys/mounts/secret", Value::Null).await;
    let report = into(&["--include", "secret/**"]).await.success().json();
    assert_eq!(outcome(&report, "secret/"), "created");
    assert_eq!(vault.call("GET", "secret/config", Value::Null).await["data"]["max_versions"], 30);
    assert_eq!(vault.get("secret/other").await["key"], "hunter-old");
}

#[tests::second_tier]
async fn vault_secrets_written_after_planning_are_not_overwritten() {
    let test = "vault_secrets_written_after_planning_are_not_overwritten";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    let paths = ["secret/first", "legacy/first"];
    vault.put(paths[1], json!({"is": "there"})).await;
    let backup = back_up_complete(&agent).await;
    for (path, in_api) in paths.into_iter().zip(["secret/data/first", "legacy/first"]) {
        vault.put(path, json!({"is": "newer"})).await;
        let read = vault.tap.intercept_read(in_api);
        let writing = async {
            let flowing = read.await.expect("the plan reads it");
            vault.put(path, json!({"is": "newest"})).await;
            flowing.forward_all().await;
        };
        let arguments = ["--to-vault", "--include", path, "--on-conflict", "overwrite"];
        let (done, ()) = futures::future::join(restore(&agent, backup, &arguments), writing).await;
        done.assert_refused(path, Code::Partial, &["modified"]);
        assert_eq!(vault.get(path).await["is"], "newest");
    }
}

#[tests::second_tier]
async fn vault_secrets_keep_versions_and_settings_or_report_loss() {
    let test = "vault_secrets_keep_versions_and_settings_or_report_loss";
    let Some((vault, fleet, agent)) = start_vault(test).await else { return };
    let metadata = async |path: &str| {
        vault.call("GET", &format!("secret/metadata/{path}"), Value::Null).await["data"].take()
    };
    let set = async |path: &str, what: Value| {
        vault.call("POST", &format!("secret/metadata/{path}"), what).await
    };
    for number in 1..=4 {
        vault
            .put("secret/app", json!({"price": 1.0, "account": 9_007_199_254_740_993_u64 + number}))
            .await;
    }
    set("app", json!({"delete_version_after": "500h"})).await;
    vault.put("secret/app", json!({"price": 1.0, "account": 12_345_678_901_234_567_891_u64})).await;
    set("app", json!({"max_versions": 2})).await;
    set("bare", json!({"custom_metadata": {"owner": "till"}})).await;
    for number in 1..=3 {
        vault.put("secret/app/db", json!({"is": number})).await;
    }
    let backup = back_up_complete(&agent).await;
    let into = async |arguments: &[&str]| {
        restore(&agent, backup, &[&["--to-vault"], arguments].concat()).await
    };
    let all = ["--include", "secret/**"];
    assert_eq!(into(&all).await.success().json()["changed"], false);
    set("app", json!({"max_versions": 3})).await;
    into(&all).await.assert_refused("other settings", Code::Conflict, &["secret/app"]);

    vault.call("POST", "secret/config", json!({"max_versions": 1})).await;
    for path in ["app", "bare"] {
        vault.call("DELETE", &format!("secret/metadata/{path}"), Value::Null).await;
    }
    vault.put("secret/app/db", json!({"is": "newer"})).await;
    let history = run_with_kek(&agent, &["history", "secret/app", "--cluster", &agent.cluster])
        .await
        .success();
    assert!(
        history.stdout.contains("--include secret/app --exclude 'secret/app/*' --to-vault"),
        "{}",
        history.stdout
    );
    // Without the leading slash, the pattern would also select the mounts of other namespaces.
    let mount = run_with_kek(&agent, &["history", "secret/", "--cluster", &agent.cluster]).await;
    assert!(mount.stdout.contains("--include /secret/ "), "{}", mount.stdout);
    into(&["--include", "secret/app", "--exclude", "secret/app/*", "--include", "secret/bare"])
        .await
        .success();
    let app = metadata("app").await;
    let has_end = ["1", "4", "5"]
        .map(|number| app["versions"][number]["deletion_time"].as_str().map(|end| !end.is_empty()));
    assert_eq!(
        (has_end, &app["max_versions"]),
        ([Some(false), Some(false), Some(true)], &json!(2))
    );
    assert_eq!(metadata("bare").await["custom_metadata"]["owner"], "till");
    assert_eq!(vault.get("secret/app/db").await["is"], "newer");

    // A token that cannot raise the version limit loses the older versions, and the restore reports
    // this.
    vault.call("DELETE", "secret/metadata/app/db", Value::Null).await;
    let policy = "path \"secret/data/*\" { capabilities = [\"create\", \"read\", \"update\"] }";
    let token = vault.file("narrow", &vault.token("data", policy).await);
    let by_token = ["--include", "secret/app/db", "--vault-token-file", text(&token)];
    into(&by_token).await.assert_refused("fewer versions", Code::NotEqual, &["version 1 "]);
    vault.file("narrow", "hvs.ended");
    into(&by_token).await.assert_refused(
        "no token",
        Code::PermissionDenied,
        &["VAULT_TOKEN", "recognize"],
    );

    let files =
        restore(&agent, backup, &["--to", text(&fleet.scratch("out")), "--include", "secret/app"])
            .await;
    files.assert_refused("a secret into a directory", Code::NothingMatches, &["--to-vault"]);
    into(&["--include", "vault.snap"]).await.assert_refused(
        "a file into Vault",
        Code::NothingMatches,
        &["--to DIR"],
    );
}

#[tests::second_tier]
async fn vault_restores_are_undone_at_the_address_in_the_journal() {
    let test = "vault_restores_are_undone_at_the_address_in_the_journal";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    let paths = ["secret/a", "secret/a/b", "secret/created", "legacy/created", "legacy/edited"];
    for path in paths {
        vault.put(path, json!({"is": "old"})).await;
    }
    let backup = back_up_complete(&agent).await;
    for path in ["secret/metadata/created", "legacy/created", "legacy/edited"] {
        vault.call("DELETE", path, Value::Null).await;
    }
    for path in &paths[..2] {
        vault.put(path, json!({"is": "new"})).await;
    }
    let state = async || {
        let values = futures::future::join_all(paths.map(|path| vault.get(path))).await;
        Vec::from_iter(values.iter().map(|it| it["is"].as_str().unwrap_or("-"))).join(" ")
    };
    let (full, overwrite) =
        (["--to-vault", "--on-conflict", "overwrite"], ["--on-conflict", "overwrite"]);
    let some = [&full[..], &["--include", "secret/**", "--include", "legacy/**"]].concat();
    let report = restore(&agent, backup, &some).await.success().json();
    for path in ["secret/a/b", "legacy/edited"] {
        vault.put(path, json!({"is": "edited"})).await;
    }
    undo(&agent, &report, &[]).await.assert_refused("edits", Code::Conflict, &["2 items"]);
    let flag = "--keep-sessions";
    undo(&agent, &report, &[flag]).await.assert_refused(flag, Code::InvalidArgument, &[flag]);
    undo(&agent, &report, &["--on-conflict", "skip"]).await.success();
    assert_eq!(state().await, "new edited - - edited");
    assert_eq!(undo(&agent, &report, &overwrite).await.success().json()["state"], "undone");
    assert_eq!(state().await, "new new - - -");

    let report = restore(&agent, backup, &full).await.success().json();
    vault.put("secret/a", json!({"is": "later"})).await;
    undo(&agent, &report, &[]).await.assert_refused("full", Code::Conflict, &["later writes"]);
    assert_eq!(state().await, "later old old old old");
    undo(&agent, &report, &overwrite).await.success();
    assert_eq!(state().await, "new new - - -");
}

#[tests::second_tier]
async fn vault_secret_with_reserved_key_is_named_and_never_changed() {
    let test = "vault_secret_with_reserved_key_is_named_and_never_changed";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    // `serde_json` would read this as `{"key": 1}`.
    vault.put("secret/odd", json!({"key": {"$serde_json::private::RawValue": "1"}})).await;
    vault.put("secret/plain", json!({"key": "old"})).await;
    let backup = back_up_complete(&agent).await;
    for path in ["secret/odd", "secret/plain"] {
        vault.put(path, json!({"key": "new"})).await;
    }
    let all = ["--to-vault", "--include", "secret/**", "--on-conflict", "overwrite"];
    let refused = restore(&agent, backup, &all).await;
    refused.assert_refused("a reserved key", Code::UnsupportedVersion, &["secret/odd"]);
    restore(&agent, backup, &[&all[..], &["--exclude", "secret/odd"]].concat()).await.success();
    assert_eq!(vault.get("secret/plain").await["key"], "old");
    assert_eq!(vault.get("secret/odd").await["key"], "new");
}
