//! Tests how `backup diff`, `history` and `changes` show differences between backups of
//! Kubernetes, Vault, Consul and NeuVector, without revealing secret values.

use serde_json::{Value, json};
use tests::servers::consul::Consul;
use tests::{Agent, KubeServer, SharedFleet, text};

use crate::history::changes::{backup, entry, run_human_output, run_json_output};
use crate::history::contents::find_secret;
use crate::neuvector::backup::{change, start_neuvector};
use crate::vault::backup::{back_up_complete, enroll_agent, start_vault};

/// Returns the versions of one item, newest first.
async fn states(agent: &Agent, name: &str) -> Value {
    let history = ["history", name, "--cluster", &agent.cluster];
    run_json_output(&[agent], &history).await["items"][0]["states"].take()
}

/// Returns the combined text and JSON output of `backup diff`, `history` and `changes` for
/// two backups.
async fn combined_output(agent: &Agent, backups: [u64; 2]) -> String {
    let ([old, new], mut output) = (backups.map(|number| backup(agent, number)), String::new());
    let history = ["history", "**", "--cluster", &agent.cluster];
    let changes = ["changes", "--include-routine", "--cluster", &agent.cluster];
    for verb in [&["backup", "diff", &old, &new][..], &history, &changes] {
        let arguments = [verb, &["--no-truncate"]].concat();
        output += &run_human_output(&[agent], &arguments).await.success().stdout;
        output += &run_json_output(&[agent], &arguments).await.to_string();
    }
    output
}

#[tests::second_tier]
async fn kubernetes_changes_are_grouped_and_hide_secret_values() {
    const SHOP: &str = "/api/v1/namespaces/shop";
    let fleet = SharedFleet::fleet().await;
    let directory = fleet.scratch("server");
    let Some(server) =
        KubeServer::start("kubernetes_changes_are_grouped_and_hide_secret_values", &directory)
            .await
    else {
        return;
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let put = async |round: u8| {
        let (word, labels) = (format!("hunter-{round}"), json!({"app": "web"}));
        let copy = json!({"kubectl.kubernetes.io/last-applied-configuration": word});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "stringData": {"password": word, "user": "hunter"},
            "metadata": {"name": "db", "labels": labels, "annotations": copy}});
        server.apply(&format!("{SHOP}/secrets/db"), &secret).await;
        for (name, labels, data) in [
            ("web", &labels, json!({"app.conf": format!("host = a\nport = {round}\n")})),
            ("unseal", &json!({}), json!({"share": word})),
        ] {
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data,
                "metadata": {"name": name, "labels": labels}});
            server.apply(&format!("{SHOP}/configmaps/{name}"), &map).await;
        }
    };
    put(1).await;
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {:?}\non_change = false\n\
         include = [\"core/*/shop/*\"]\nkeys = [\"core/ConfigMap/shop/unseal\"]\n",
        server.kubeconfig("admin")
    );
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    let first = agent.backup().await;
    put(2).await;
    let second = agent.backup().await;

    let secret = states(&agent, "core/Secret/shop/db").await;
    let copy = "~ metadata.annotations[\"kubectl.kubernetes.io/last-applied-configuration\"]: differs (hidden)";
    assert_eq!(secret[0]["lines"], json!(["~ data.password: differs (hidden)", copy]));
    assert!(
        secret[1]["command"].as_str().is_some_and(|command| command.contains("--to-kubernetes"))
    );
    assert_eq!(
        states(&agent, "cm/unseal").await[0]["lines"],
        json!(["~ data.share: differs (hidden)"])
    );
    let changes =
        run_json_output(&[&agent], &["changes", "--cluster", &agent.cluster, "-n", "shop"]).await;
    let web = entry(&changes["groups"], "/app", "web");
    assert_eq!(
        (&web["within"], &web["changes"][1]["path"]),
        (&json!("shop"), &json!("core/Secret/shop/db"))
    );
    let lines =
        json!(["@ data[\"app.conf\"]", "@@ line 1", "  host = a", "- port = 1", "+ port = 2"]);
    assert_eq!(
        (&web["changes"][0]["lines"], changes["groups"].as_array().map(Vec::len)),
        (&lines, Some(2))
    );
    let output = combined_output(&agent, [first, second]).await;
    assert!(!output.contains("hunter") && !output.contains("aHVudGVy"));
    let found =
        run_json_output(&[&agent], &["find", "--content=port", "--cluster", &agent.cluster]).await;
    assert!(found["clusters"][0]["notes"].to_string().contains("only some objects"), "{found}");

    // Another cluster with the same objects differs only in its encryption keys.
    let name = format!("{}-twin", fleet.cluster());
    let twin = Agent::enroll_with(&fleet, &name, &directory, &tables).await;
    let theirs = backup(&twin, twin.backup().await);
    for (ours, changed) in [(second, 0), (first, 3)] {
        let diff =
            run_json_output(&[&agent, &twin], &["backup", "diff", &backup(&agent, ours), &theirs])
                .await;
        assert_eq!(diff["changed"].as_array().map(Vec::len), Some(changed));
        assert!(!diff.to_string().contains("hunter"));
    }
}

#[tests::second_tier]
async fn vault_changes_name_fields_and_suggest_working_restore() {
    let test = "vault_changes_name_fields_and_suggest_working_restore";
    let Some((vault, fleet, agent)) = start_vault(test).await else { return };
    vault.put("secret/shop/db", json!({"password": "hunter-1", "user": "hunter", "port": 1})).await;
    let first = back_up_complete(&agent).await;
    vault.put("secret/shop/db", json!({"password": "hunter-2", "user": "hunter", "host": 1})).await;
    let _ = back_up_complete(&agent).await;
    vault.call("DELETE", "secret/data/shop/db", Value::Null).await;
    let last = back_up_complete(&agent).await;

    let leak = find_secret(&agent, "hunter-1").await.pop_first().expect("a match");
    assert_eq!((&*leak.0, leak.2 as u64, leak.4), ("secret/shop/db", first, true));
    let states = states(&agent, "secret/shop/db").await;
    let versions = "~ description: secret, versions 1 -> secret, versions 1-2";
    let fields = [
        versions,
        "+ data.host: (hidden)",
        "~ data.password: differs (hidden)",
        "- data.port: (hidden)",
    ];
    assert_eq!(states[1]["lines"], json!(fields));
    let changes = run_json_output(&[&agent], &["changes", "--cluster", &agent.cluster]).await;
    assert_eq!(
        entry(&changes["groups"], "/within", "secret/shop")["changes"][1]["lines"],
        json!(fields)
    );
    assert!(!changes["groups"].to_string().contains("vault.snap"));
    assert_eq!(changes["clusters"][0]["late_sources"], json!(["vault"]));
    let output = combined_output(&agent, [first, last]).await;
    assert!(!output.contains("hunter") && !output.contains(&vault.keys[0]));
    assert!(output.contains("once the agent next reads them: vault"), "{output}");

    let safety = fleet.scratch("safety");
    let command = states[0]["command"].as_str().expect("a command").split(' ').skip(1);
    let words: Vec<&str> = command.chain(["--safety-dir", text(&safety)]).collect();
    let _ = agent.cli.run(&words).await.success();
    assert_eq!(vault.get("secret/shop/db").await["password"], "hunter-2");
}

#[tests::second_tier]
async fn consul_changes_name_the_key_and_never_its_value() {
    let Some(consul) =
        Consul::start("consul_changes_name_the_key_and_never_its_value", false).await
    else {
        return;
    };
    let table = format!("[[sources]]\nkind = \"consul\"\naddress = {:?}\n", consul.address());
    let (fleet, agent) = enroll_agent(&table).await;
    consul.call("PUT", "kv/app/password", "hunter-1").await;
    let first = back_up_complete(&agent).await;
    consul.call("PUT", "kv/app/password", "hunter-2").await;
    let last = back_up_complete(&agent).await;

    let leak = find_secret(&agent, "hunter-1").await.pop_first().expect("a match");
    assert_eq!((&*leak.0, leak.2 as u64, leak.4), ("kv/app/password", first, true));
    let states = states(&agent, "kv/app/password").await;
    assert_eq!(states[0]["note"], "value differs (hidden)");
    let output = combined_output(&agent, [first, last]).await;
    assert!(!output.contains("hunter") && !output.contains("aHVudGVy"), "{output}");

    let safety = fleet.scratch("safety");
    let command = states[1]["command"].as_str().expect("a command").split(' ').skip(1);
    let words: Vec<&str> = command.chain(["--safety-dir", text(&safety)]).collect();
    let _ = agent.cli.run(&words).await.success();
    assert_eq!(consul.get("app/password").await.0, "aHVudGVyLTE=");
}

#[tests::second_tier]
async fn neuvector_changes_show_only_policy_values() {
    let test = "neuvector_changes_show_only_policy_values";
    let Some((neuvector, _fleet, agent)) = start_neuvector(test).await else { return };
    let first = back_up_complete(&agent).await;
    let encrypted = neuvector.controller().await.encrypt("hunter-2");
    change(&neuvector, "policy/default/rule/3", |rule| rule["comment"] = "for the till".into())
        .await;
    change(&neuvector, "user/admin", |user| user["login_count"] = 77.into()).await;
    change(&neuvector, "registry/quay-hub", |registry| {
        (registry["password"], registry["username"]) = (encrypted.into(), "hunter".into());
    })
    .await;
    let second = back_up_complete(&agent).await;

    let registry = states(&agent, "object/config/registry/quay-hub").await;
    assert_eq!(
        registry[0]["lines"],
        json!(["~ password: differs (hidden)", "~ username: differs (hidden)"])
    );
    let changes = run_json_output(&[&agent], &["changes", "--cluster", &agent.cluster]).await;
    let policy = &entry(&changes["groups"], "/within", "policy")["changes"];
    let rule = entry(policy, "/path", "object/config/policy/default/rule/3");
    assert_eq!(
        rule["lines"].as_array().and_then(|all| all.last()),
        Some(&json!("+ comment: \"for the till\""))
    );
    assert!(!changes["groups"].to_string().contains("user/admin"), "a login is no change");
    assert!(!combined_output(&agent, [first, second]).await.contains("hunter"));

    // A backup in which the source failed is never suggested for a restore.
    let twice =
        neuvector.controller().await.encrypt(&neuvector.controller().await.encrypt("hunter-3"));
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = twice.into()).await;
    let failed = agent.backup().await;
    let rule = states(&agent, "object/config/policy/default/rule/3").await;
    let command = rule[0]["command"].as_str().expect("a restore command");
    let names = |number| command.contains(&format!("--backup {} ", backup(&agent, number)));
    // The watcher may have added backups in between.
    assert!((second..failed).any(names), "{command}");
    let registry = states(&agent, "object/config/registry/quay-hub").await;
    assert!(registry[0]["command"].is_null() && registry[0]["caveat"].is_string());
    let output =
        run_human_output(&[&agent], &["changes", "--cluster", &agent.cluster]).await.success();
    assert!(output.stdout.contains("changes in source neuvector may be missing"));
}
