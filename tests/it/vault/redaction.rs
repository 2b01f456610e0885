//! Tests Vault listeners that redact their version or the addresses of the cluster.

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::servers::vault::{VERSIONS, Vault, VaultClusterOptions};
use tests::text;

use crate::vault::backup::{
    back_up_complete, enroll_agent, restore, run_with_kek, start_vault, table,
};
use crate::vault::state::overwrite;

const POLICY: &str = "sys/policies/acl/lead";
const DENIES: &str = r#"path "a" { denied_parameters = { "token_policies" = ["admin"] } }"#;

async fn empty_cluster(test: &str, nodes: usize, settings: &str) -> Option<Vault> {
    let mut vault = Vault::empty(test, VaultClusterOptions { nodes, ..Default::default() }).await?;
    vault.listener_settings = settings.to_owned();
    vault.wipe().await;
    Some(vault)
}

#[tests::second_tier]
async fn vault_redacted_version_needs_a_token_or_a_flag() {
    let test = "vault_redacted_version_needs_a_token_or_a_flag";
    let Some((vault, _fleet, agent)) = start_vault(test).await else {
        return;
    };
    vault.call("POST", POLICY, json!({"policy": DENIES})).await;
    let backup = back_up_complete(&agent).await;
    for (version, is_older) in [(None, false), (Some("1.19.0"), true)] {
        let plan = VaultClusterOptions { version, ..VaultClusterOptions::default() };
        let Some(mut other) = Vault::empty(test, plan).await else { return };
        other.listener_settings = "redact_version = true".to_owned();
        let check = |output: CliOutput, code, part| match is_older {
            true => output.assert_refused(test, code, &[part]),
            false => drop(output.success()),
        };
        other.wipe().await;
        other.initialize(5, 3).await;
        let (address, token) = (other.address(0), other.file("root", &other.root));
        let target =
            ["--into-other-vault", "--vault-address", &address, "--vault-token-file", text(&token)];
        let item = [&["--to-vault", "--include", POLICY], &target[..]].concat();
        check(restore(&agent, backup, &item).await, Code::Partial, "denied_parameters");
        let plan = overwrite(&agent, backup, &[&target[..], &["--dry-run"]].concat()).await;
        check(plan, Code::InvalidArgument, "older version 1.19.0");

        other.wipe().await;
        let keys = other.path("restored-keys");
        let target = ["--vault-address", &address, "--keys-to", text(&keys)];
        let unknown = overwrite(&agent, backup, &target).await;
        unknown.assert_refused(test, Code::InvalidArgument, &["--vault-version"]);
        assert_eq!(other.seal_status(0).await.expect("it answers")["initialized"], false);
        let stated = [&target[..], &["--vault-version", version.unwrap_or(VERSIONS[0])]].concat();
        let output = overwrite(&agent, backup, &stated).await;
        check(output, Code::InvalidArgument, "older version 1.19.0");
        if !is_older {
            continue;
        }
        let target = [&target[..], &["--vault-version", VERSIONS[0]]].concat();
        other.tap.refuse_restores(true);
        overwrite(&agent, backup, &target).await.assert_refused(test, Code::Unavailable, &[]);
        other.tap.refuse_restores(false);

        // Someone uses the temporary Vault until its upgrade.
        let files =
            std::fs::read_dir(agent.directory().join("safety")).expect("it exists").flatten();
        let file = files.map(|it| it.path()).find(|it| text(it).contains("first-keys"));
        let first = std::fs::read(file.expect("the keys are kept")).expect("they are readable");
        let first: Value = serde_json::from_slice(&first).expect("they are JSON");
        first["root_token"].as_str().expect("a token").clone_into(&mut other.root);
        other.call("POST", "sys/mounts/legacy", json!({"type": "kv"})).await;
        other.put("legacy/urgent", json!({"is": "new"})).await;
        other.kill(0);
        other.use_version(VERSIONS[0]);
        other.start_node(0).await;
        for (code, part) in
            [(Code::Conflict, "gained data"), (Code::WrongCluster, "--into-other-vault")]
        {
            overwrite(&agent, backup, &target).await.assert_refused(test, code, &[part]);
        }
        let report =
            overwrite(&agent, backup, &[&target[..], &["--into-other-vault"]].concat()).await;
        let report = report.success().json();
        let saved = report["report"]["safety_file"].as_str().expect("a safety file");
        let shown = run_with_kek(&agent, &["backup", "show", "--from", saved]).await.success();
        assert!(shown.stdout.contains("legacy/urgent"), "{shown:#?}");
    }
}

#[tests::second_tier]
async fn vault_older_standby_is_found_although_versions_are_redacted() {
    let test = "vault_older_standby_is_found_although_versions_are_redacted";
    let Some((vault, _fleet, agent)) = start_vault(test).await else { return };
    vault.call("POST", POLICY, json!({"policy": DENIES})).await;
    let backup = back_up_complete(&agent).await;
    let Some(mut other) = empty_cluster(test, 2, "redact_version = true").await else { return };
    other.use_version(VERSIONS[2]);
    other.wipe_node(1).await;

    // The stated version is wrong for the standby.
    let target = ["--vault-version", VERSIONS[0], "--vault-address", &other.addresses().join(",")];
    let output = overwrite(&agent, backup, &target).await;
    assert_eq!(output.exit, 6, "{output:#?}");
    assert!(output.stdout.contains("runs the older version 1.19.0"), "{output:#?}");

    let repeated = ["--to-vault", "--diff", "--vault-address", &other.addresses().join(",")];
    let repeated = restore(&agent, backup, &repeated).await;
    assert!(
        repeated.stdout.contains("runs the older version 1.19.0, and ignores newer"),
        "{repeated:#?}"
    );

    other.root.clone_from(&vault.root);
    other.call("DELETE", POLICY, Value::Null).await;
    let item = ["--to-vault", "--include", POLICY, "--vault-address", &other.address(0)];
    restore(&agent, backup, &item).await.assert_refused(
        test,
        Code::Partial,
        &["upgrade every node"],
    );
}

#[tests::second_tier]
async fn vault_that_redacts_its_addresses_is_backed_up_and_restored() {
    let test = "vault_that_redacts_its_addresses_is_backed_up_and_restored";
    let Some(mut vault) = empty_cluster(test, 3, "redact_addresses = true").await else { return };
    vault.initialize(5, 3).await;
    vault.call("POST", "sys/mounts/legacy", json!({"type": "kv"})).await;
    vault.put("legacy/db", json!({"is": "there"})).await;
    let standby = vault.address((vault.leader().await + 1) % 3);
    let table =
        table(&vault).await.replace(&format!("{:?}", vault.addresses()), &format!("{standby:?}"));
    let (_fleet, agent) = enroll_agent(&table).await;
    let backup = back_up_complete(&agent).await;

    vault.wipe().await;
    overwrite(&agent, backup, &["--vault-address", &vault.addresses().join(",")]).await.success();
    assert_eq!(vault.get("legacy/db").await["is"], "there");
}
