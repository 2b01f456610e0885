//! Tests the plan of a full Vault restore, and selections that need a full restore.

use proto_types::Code;
use serde_json::{Value, json};
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::text;

use crate::advice::driver::recommended;
use crate::restore::choices::{choices, words};
use crate::vault::backup::{assert_findings, back_up, enroll_agent, restore, run_with_kek, table};

fn strings<'v>(values: impl IntoIterator<Item = &'v Value>) -> Vec<&'v str> {
    values.into_iter().filter_map(Value::as_str).collect()
}

#[tests::second_tier]
async fn vault_full_restore_plan_lists_every_change() {
    let test = "vault_full_restore_plan_lists_every_change";
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let post = async |path: &str, body: Value| vault.call("POST", path, body).await;
    // One source has a static token and no keys. The other logs in and has the unseal keys.
    let keyed = table(&vault).await;
    let (keyless, keys) = keyed.split_at(keyed.find("keys_file").expect("a key file"));
    post("sys/auth/approle", json!({"type": "approle"})).await;
    let role = json!({"role_id": "the-role", "token_policies": "backup", "secret_id_num_uses": 99});
    post("auth/approle/role/backup", role).await;
    let secret = post("auth/approle/role/backup/secret-id", json!({})).await;
    let secret_id = secret["data"]["secret_id"].as_str().expect("an ID");
    let login = json!({"role_id": "the-role", "secret_id": secret_id});
    post("auth/approle/login", login.clone()).await;
    post("sys/mounts/transit", json!({"type": "transit"})).await;
    post("transit/keys/pay", json!({})).await;
    post("sys/mounts/pg", json!({"type": "database"})).await;
    let connection = |password: &str| {
        json!({"plugin_name": "postgresql-database-plugin", "verify_connection": false,
            "connection_url": "postgres://{{username}}:{{password}}@127.0.0.1:1/shop",
            "username": "vault", "password": password})
    };
    post("pg/config/shop", connection("hunter-old")).await;
    post("sys/auth/userpass", json!({"type": "userpass"})).await;
    post("auth/userpass/users/mara", json!({"password": "hunter-old"})).await;
    let sources = format!(
        "{keyless}name = \"keyless\"\n[[sources]]\nkind = \"vault\"\nname = \"keyed\"\n\
         address = {:?}\n{keys}\
         auth = {{ method = \"approle\", role_id = \"the-role\", secret_id_file = {:?} }}\n",
        vault.address(0),
        vault.file("secret-id", secret_id)
    );
    let (_fleet, agent) = enroll_agent(&sources).await;
    let (backup, root) = (back_up(&agent).await.0, vault.file("root", &vault.root));
    let run = async |source: &str, more: &[&str]| {
        let target = ["--to-vault", "--vault-token-file", text(&root), "--source", source];
        restore(&agent, backup, &[&target[..], more].concat()).await
    };
    let plan = async |source: &str, more: &[&str]| run(source, more).await.success().json();

    post("auth/approle/login", login).await;
    for source in ["keyed", "keyless"] {
        let plan = plan(source, &["--diff"]).await;
        assert_eq!(plan["totals"]["unchanged"], 1, "{plan}");
    }

    for path in ["transit/keys/pay", "transit/keys/deleted", "auth/userpass/users/mara"] {
        let refused = run("keyed", &["--include", path]).await;
        refused.assert_refused(path, Code::Partial, &[path, "full restore"]);
    }
    let mixed = ["--include", "transit/keys/pay", "--include", "secret/first", "--dry-run"];
    let totals = plan("keyed", &mixed).await["totals"].take();
    assert_eq!([&totals["refused"], &totals["unchanged"]], [1, 1]);
    let partial = run("keyed", &mixed[..4]).await;
    partial.assert_refused("a key and a secret", Code::Partial, &["cannot be restored"]);
    assert!(!partial.stderr.contains("everything else"), "{}", partial.stderr);

    // An empty mount has no entries, but is still a difference.
    post("sys/mounts/ssh", json!({"type": "ssh"})).await;
    let blind = plan("keyless", &["--dry-run"]).await;
    assert_eq!(blind["totals"]["conflict"], 1, "{blind}");
    assert!(blind["warnings"].to_string().contains("--vault-keys"), "{blind}");

    post("sys/auth/cert", json!({"type": "cert"})).await;
    post("sys/audit/log", json!({"type": "file", "options": {"file_path": "discard"}})).await;
    post("sys/mounts/legacy/tune", json!({"max_lease_ttl": "900h"})).await;
    post("sys/policies/acl/admin", json!({"policy": r#"path "*" { capabilities = ["sudo"] }"#}))
        .await;
    post("sys/quotas/rate-limit/all", json!({"rate": 9999})).await;
    post("auth/approle/role/ci", json!({"token_policies": "admin"})).await;
    post("identity/entity/name/ada", json!({"disabled": false})).await;
    post("pg/config/shop", connection("hunter-new")).await;
    post("transit/keys/new", json!({})).await;
    post("transit/keys/pay/rotate", json!({})).await;
    vault.call("DELETE", "auth/userpass/users/mara", Value::Null).await;
    vault.put("secret/later", json!({"is": "hunter-new"})).await;
    let deleted = [
        "auth/cert/",
        "ssh/",
        "sys/audit/log/",
        "auth/approle/role/ci",
        "identity/entity/name/ada",
        "secret/later",
        "sys/policies/acl/admin",
        "sys/quotas/rate-limit/all",
        "transit/keys/new",
    ];
    let changed = [
        "legacy/: differs",
        "auth/userpass/users/mara: only in the backup",
        "pg/config/shop: differs",
        "transit/keys/pay: differs",
    ];
    let conflict = plan("keyed", &["--dry-run"]).await;
    let listed = conflict["plan"][0]["changes"].as_array().expect("changes");
    assert_eq!(listed.len(), 1 + deleted.len() + changed.len(), "{conflict}");
    for mode in [&["--dry-run"][..], &["--diff"], &[]] {
        let plan = plan("keyed", &[&["--on-conflict", "overwrite"], mode].concat()).await;
        let extras = plan["extras"].as_array().expect("deletions");
        assert_eq!(strings(extras.iter().map(|extra| &extra["path"])), deleted);
        if let Some(changes) = plan["plan"][0]["changes"].as_array() {
            assert_eq!(strings(&changes[1..]), changed);
        }
        assert!(plan.to_string().contains("These items differ: pg/config/shop"), "{plan}");
        assert!(!plan.to_string().contains("hunter"), "{plan}");
    }
    for source in ["keyed", "keyless"] {
        let plan = plan(source, &["--diff"]).await;
        assert_eq!(plan["totals"]["unchanged"], 1, "{plan}");
    }
}

#[tests::second_tier]
async fn vault_disabled_mount_is_reported_with_a_preview() {
    let test = "vault_disabled_mount_is_reported_with_a_preview";
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    for mount in ["transit", "old"] {
        vault.call("POST", &format!("sys/mounts/{mount}"), json!({"type": "transit"})).await;
        vault.call("POST", &format!("{mount}/keys/pay"), json!({})).await;
    }
    let (_fleet, agent) = enroll_agent(&table(&vault).await).await;
    back_up(&agent).await;
    vault.call("POST", "transit/keys/pay/rotate", json!({})).await;
    back_up(&agent).await;
    assert_findings(&agent, &[]).await;

    // A new key is listed, but its deletion is no loss.
    vault.call("POST", "transit/keys/pay/config", json!({"deletion_allowed": true})).await;
    vault.call("DELETE", "transit/keys/pay", Value::Null).await;
    back_up(&agent).await;
    assert_findings(&agent, &[]).await;
    let deleted = ["restore", &agent.cluster, "--to-vault", "--deleted", "--since", "1h"];
    let parts = ["transit/keys/pay", "only a full restore of", "#recover-one-transit-key"];
    for (words, code) in [(&deleted[..], Code::Partial), (&deleted[..4], Code::ChoiceNeeded)] {
        let refused = run_with_kek(&agent, words).await;
        refused.assert_refused("a key", code, &parts);
        assert!(!refused.stderr.contains("--until"), "{}", refused.stderr);
    }

    // The offer for a deletion of both kinds selects only the secrets.
    vault.call("POST", "transit/keys/new", json!({})).await;
    vault.call("POST", "transit/keys/new/config", json!({"deletion_allowed": true})).await;
    for name in ["one", "two"] {
        vault.put(&format!("secret/{name}"), json!({"is": name})).await;
    }
    back_up(&agent).await;
    for path in ["transit/keys/new", "secret/metadata/one", "secret/metadata/two"] {
        vault.call("DELETE", path, Value::Null).await;
    }
    back_up(&agent).await;
    let offers = choices(&run_with_kek(&agent, &deleted[..4]).await, "deletion");
    agent.cli.json(&words(&offers[0])).await;
    assert_eq!(vault.get("secret/two").await["is"], "two");

    vault.call("DELETE", "sys/mounts/old", Value::Null).await;
    vault.call("POST", "sys/mounts/old", json!({"type": "transit"})).await;
    back_up(&agent).await;
    assert_findings(&agent, &["mass-deletion"]).await;
    let findings = agent.findings().await;
    let mut all = findings.as_array().expect("a list").iter();
    let finding = all.find(|it| it["kind"] == "source-mass-deletion").expect("a loss");
    let command = recommended(finding["remedy"].as_str().expect("a remedy"), "restore");
    let words = Vec::from_iter(command.split(' ').skip_while(|word| *word != "restore"));
    let plan = run_with_kek(&agent, &words).await.success().stdout;
    assert!(plan.contains("old/keys/pay"), "{plan}");
}
