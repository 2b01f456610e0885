//! Tests the warnings about Vault credentials: those that a restore makes valid again,
//! and a root token that no longer gives access.

use rustix::process::Signal;
use serde_json::{Value, json};
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::{Cli, text, until};

use crate::vault::backup::{
    assert_findings, back_up_complete, enroll_agent, policy, restore, start_vault, table, undo,
};
use crate::vault::lost::transit_seal;

const OVERWRITE: [&str; 3] = ["--to-vault", "--on-conflict", "overwrite"];

fn string(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}

#[tests::second_tier]
async fn vault_full_restore_names_the_credentials_that_become_valid_again() {
    let test = "vault_full_restore_names_the_credentials_that_become_valid_again";
    let Some(mut vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let post = async |path: &str, body: Value| vault.call("POST", path, body).await;
    post("sys/mounts/pki", json!({"type": "pki"})).await;
    post("pki/root/generate/internal", json!({"common_name": "ca", "key_type": "ec"})).await;
    post("pki/roles/web", json!({"allow_any_name": true, "key_type": "ec", "ttl": "1h"})).await;
    post("sys/auth/approle", json!({"type": "approle"})).await;
    post("sys/policies/acl/backup", json!({"policy": policy()})).await;
    post("auth/approle/role/ci", json!({"role_id": "ci", "token_policies": "backup"})).await;
    let issue = async || {
        [
            post("pki/issue/web", json!({"common_name": "web"})).await["data"].take(),
            post("auth/approle/role/ci/secret-id", json!({})).await["data"].take(),
            post("auth/token/create", json!({"policies": ["default"]})).await["auth"].take(),
        ]
    };
    let ([certificate, secret_id, token], kept) = (issue().await, issue().await);
    let (_fleet, agent) = enroll_agent(&format!(
        "[[sources]]\nkind = \"vault\"\naddress = {:?}\nkeys_file = {:?}\n\
         auth = {{ method = \"approle\", role_id = \"ci\", secret_id_file = {:?} }}\n",
        vault.address(0),
        vault.keys_file(),
        vault.file("secret-id", &string(&kept[1]["secret_id"]))
    ))
    .await;
    let short = json!({"policies": ["default"], "ttl": "5s"});
    let short = string(&post("auth/token/create", short).await["auth"]["client_token"]);
    let backup = back_up_complete(&agent).await;
    let preview = async |flag: &str| {
        restore(&agent, backup, &[&OVERWRITE[..], &[flag]].concat()).await.success().json()
    };

    // An expired token and the agent's own login are no reason for a warning.
    until("the token expires", async || {
        let answer = vault.request(0, "GET", "auth/token/lookup-self", &short, &Value::Null).await;
        answer.filter(|(status, _)| *status == 403)
    })
    .await;
    vault.put("secret/later", json!({"is": "there"})).await;
    let plan = preview("--dry-run").await;
    assert!(!plan.to_string().contains("valid again"), "{plan}");

    let names =
        [&certificate["serial_number"], &secret_id["secret_id_accessor"], &token["accessor"]];
    post("pki/revoke", json!({"serial_number": names[0]})).await;
    post(
        "auth/approle/role/ci/secret-id-accessor/destroy",
        json!({"secret_id_accessor": names[1]}),
    )
    .await;
    post("auth/token/revoke-accessor", json!({"accessor": names[2]})).await;
    let warnings = preview("--dry-run").await["warnings"].to_string();
    assert!(warnings.contains("valid again: 1 certificate, 1 secret ID, 1 token"), "{warnings}");
    let diff = preview("--diff").await.to_string();
    let report = restore(&agent, backup, &OVERWRITE).await.success().stdout;
    for name in names.map(string) {
        assert!(diff.contains(&name) && report.contains(&name), "{name}: {diff} {report}");
    }
    let (token, null) = (string(&token["client_token"]), Value::Null);
    let answer = vault.request(0, "GET", "auth/token/lookup-self", &token, &null).await;
    assert_eq!(answer.expect("it answers").0, 200);

    // Without the old Vault, the revocations are unknown.
    vault.wipe().await;
    let warnings = preview("--dry-run").await["warnings"].to_string();
    assert!(warnings.contains("cannot be listed here"), "{warnings}");
}

/// Returns the code blocks of "Regaining access" in the runbook: Vault's setting, OpenBao's setting,
/// and the commands.
pub(crate) fn regaining_access() -> Vec<String> {
    let page = tests::host::binary::workspace().join("docs/vault.md");
    let page = std::fs::read_to_string(page).expect("a page");
    let section = page.split("## Regaining access").nth(1).expect("a section");
    let blocks = section.split("```").skip(1).step_by(2).take(3);
    blocks.map(|block| block.trim_start_matches("hcl").trim().to_owned()).collect()
}

/// Runs the commands of "Regaining access", and returns the new root token.
pub(crate) async fn generate_root(vault: &Vault, keys: &[String]) -> String {
    let commands = regaining_access().remove(2);
    let run = async |step: usize, values: &[(&str, &Value)]| {
        let line = commands.lines().nth(step).expect("a command").to_owned();
        let line =
            values.iter().fold(line, |line, (name, value)| line.replace(name, &string(value)));
        let mut command = std::process::Command::new("sh");
        tests::cli::clear_inherited_env(&mut command);
        command.args(["-c", &line]).env("ACTIVE", vault.address(vault.leader().await));
        Cli::finish(command).await.success().json()
    };
    let begin = async || Some(run(0, &[]).await).filter(|begun| begun["otp"].is_string());
    let (begun, mut state) = (until("the setting is active", begin).await, Value::Null);
    for key in &keys[..3] {
        state = run(1, &[("KEY", &json!(key)), ("NONCE", &begun["nonce"])]).await;
    }
    let decoded = run(2, &[("OTP", &begun["otp"]), ("ENCODED", &state["encoded_token"])]).await;
    string(&decoded["data"]["token"])
}

#[tests::second_tier]
async fn vault_revoked_root_token_is_reported_and_the_runbook_regains_access() {
    let test = "vault_revoked_root_token_is_reported_and_the_runbook_regains_access";
    let Some((mut vault, _fleet, agent)) = start_vault(test).await else { return };
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
    vault.file("init.json", &json!({"unseal_keys_hex": vault.keys}).to_string());
    back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-root-token-lost"]).await;
    vault.keys_file();
    let writer = vault.token("writer", r#"path "secret/*" { capabilities = ["create"] }"#).await;
    vault.request(0, "POST", "auth/token/revoke-self", &vault.root, &json!({})).await;
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-root-token-revoked"]).await;
    // An undo logs in with the agent's token instead.
    vault.request(0, "POST", "secret/data/later", &writer, &json!({"data": {"is": "new"}})).await;
    let report = restore(&agent, backup, &OVERWRITE).await.success().json();
    undo(&agent, &report, &OVERWRITE[1..]).await.success();

    vault.wipe().await;
    let file = vault.path("keys.json");
    let flags = ["--to-vault", "--keys-to", text(&file)];
    for more in [&["--dry-run"][..], &[]] {
        let printed = restore(&agent, backup, &[&flags[..], more].concat()).await.success().stdout;
        assert!(printed.contains("Regaining access"), "{printed}");
    }
    let written: Value = serde_json::from_slice(&std::fs::read(file).expect("keys")).expect("JSON");
    let keys: Vec<String> =
        serde_json::from_value(written["unseal_keys_hex"].clone()).expect("keys");
    let config = std::fs::read_to_string(vault.path("node-0.hcl")).expect("a config");
    vault.file("node-0.hcl", &(config + &regaining_access()[0]));
    vault.signal(0, Signal::HUP);
    vault.root = generate_root(&vault, &keys).await;
    assert_eq!(vault.get("secret/first").await["is"], "there");
    vault.keys_file();
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
}

#[tests::second_tier]
async fn vault_with_auto_unseal_is_asked_about_its_root_token_only_after_a_change() {
    let test = "vault_with_auto_unseal_is_asked_about_its_root_token_only_after_a_change";
    let Some(service) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    service.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    let vault = Vault::start(test, transit_seal(&service, "seal").await).await.expect("a Vault");
    let (tables, log) = (table(&vault).await, vault.path("audit.log"));
    let keys = json!({"recovery_keys_hex": vault.recovery_keys, "root_token": vault.root});
    vault.file("init.json", &keys.to_string());
    let login = vault.token("other", r#"path "auth/token/*" { capabilities = ["update"] }"#).await;
    vault
        .call("POST", "sys/audit/file", json!({"type": "file", "options": {"file_path": log}}))
        .await;
    let (_fleet, agent) = enroll_agent(&tables).await;
    let root_uses = || {
        let log = std::fs::read_to_string(&log).expect("an audit log");
        log.matches(r#""display_name":"root""#).count()
    };
    back_up_complete(&agent).await;
    let uses = root_uses();
    vault.request(0, "POST", "auth/token/create", &login, &json!({})).await;
    back_up_complete(&agent).await;
    assert_eq!(root_uses(), uses);
    assert_findings(&agent, &["vault-seal-unreadable"]).await;

    vault.request(0, "POST", "auth/token/revoke-self", &vault.root, &json!({})).await;
    back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-root-token-revoked", "vault-seal-unreadable"]).await;
}
