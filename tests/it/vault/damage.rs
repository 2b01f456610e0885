//! Tests that one storage entry, whether unencrypted or damaged, never costs the rest of a Vault backup.

use proto_types::Code;
use serde_json::{Value, json};
use tests::servers::vault::{Vault, VaultClusterOptions, synthetic};
use tests::{Cli, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, item, outcome, restore, show,
    start_vault, table,
};

const DAMAGED: &str = "failed part of the snapshot cannot be decrypted";
/// An address at which nothing listens.
const NOWHERE: &str = "https://127.0.0.1:1";

/// Enables every built-in auth method and secrets engine, and writes each setting that Vault accepts
/// without contacting another server.
async fn configure_everything(vault: &Vault) {
    let plugins = vault.call("GET", "sys/plugins/catalog", Value::Null).await["data"].take();
    for (kind, table) in [("auth", "auth"), ("secret", "mounts")] {
        for name in plugins[kind].as_array().expect("plugins").iter().filter_map(Value::as_str) {
            vault.call("POST", &format!("sys/{table}/{name}"), json!({"type": name})).await;
        }
    }
    let certificate = rcgen::generate_simple_self_signed([]).expect("a certificate");
    let (pem, public_key) = (certificate.cert.pem(), certificate.signing_key.public_key_pem());
    let ldap = json!({"url": "ldap://127.0.0.1:1", "binddn": "a", "bindpass": "b", "userdn": "c"});
    let oidc_role = json!({"user_claim": "sub", "role_type": "jwt", "bound_subject": "a"});
    let system = json!({
        "sys/config/auditing/request-headers/X-Trace": {"hmac": true},
        "sys/config/cors": {"allowed_origins": ["https://console.example"]},
        "sys/config/reload/license": {},
        "sys/config/ui/headers/X-Frame-Options": {"values": ["DENY"]},
        "sys/audit/file": {"type": "file", "options": {"file_path": "discard"}},
        "sys/internal/counters/config": {"enabled": "enable"},
        "sys/policies/password/long": {"policy": "length = 20\nrule \"charset\" { charset = \"abc\" }"},
        "sys/quotas/config": {"enable_rate_limit_audit_logging": true},
        "sys/quotas/rate-limit/all": {"rate": 9999},
        "sys/rotate": {},
        "sys/rotate/config": {"interval": "48h"},
    });
    let auth = json!({
        "auth/alicloud/role/a": {"arn": "acs:ram::1234567890123456:role/a"},
        "auth/approle/role/a": {},
        "auth/approle/role/a/secret-id": {},
        "auth/aws/config/client": {"access_key": "a", "secret_key": "b", "endpoint": NOWHERE},
        "auth/azure/role/a": {"bound_resource_groups": ["a"], "bound_group_ids": ["b"]},
        "auth/cert/certs/a": {"certificate": pem},
        "auth/cf/roles/a": {},
        "auth/gcp/role/a": {"type": "iam", "bound_service_accounts": ["*"]},
        "auth/github/map/teams/a": {"value": "default"},
        "auth/jwt/config": {"jwt_validation_pubkeys": [public_key]},
        "auth/jwt/role/a": oidc_role,
        "auth/kerberos/groups/a": {"policies": "default"},
        "auth/kubernetes/config":
            {"kubernetes_host": NOWHERE, "kubernetes_ca_cert": pem, "disable_local_ca_jwt": true},
        "auth/ldap/groups/a": {"policies": "default"},
        "auth/oci/config": {"home_tenancy_id": "a"},
        "auth/oidc/role/a": oidc_role,
        "auth/okta/groups/a": {"policies": "default"},
        "auth/radius/config": {"host": "127.0.0.1", "port": 1, "secret": "a"},
        "auth/token/roles/a": {},
        "auth/userpass/users/a": {"password": "hunter"},
    });
    let engines = json!({
        "ad/config": ldap,
        "alicloud/config": {"access_key": "a", "secret_key": "b"},
        "aws/config/lease": {"lease": "1h", "lease_max": "2h"},
        "consul/config/access": {"address": "127.0.0.1:1", "token": "a"},
        "cubbyhole/a": {"is": "there"},
        "gcp/config": {"ttl": "1h"},
        "gcpkms/config": {"scopes": ["a"]},
        "identity/entity/name/a": {"disabled": false},
        "identity/group/name/a": {"type": "internal"},
        "identity/mfa/method/totp": {"issuer": "a"},
        "identity/oidc/client/a": {},
        "identity/oidc/key/a": {},
        "kubernetes/config": {"kubernetes_host": NOWHERE, "disable_local_ca_jwt": true},
        "kv/a": {"is": "there"},
        "ldap/config": ldap,
        "mongodbatlas/config": {"public_key": "a", "private_key": "b"},
        "nomad/config/access": {"address": NOWHERE, "token": "a"},
        "openldap/config": ldap,
        "pki/root/generate/internal": {"common_name": "a", "key_type": "ec"},
        "rabbitmq/config/connection":
            {"connection_uri": NOWHERE, "username": "a", "password": "b", "verify_connection": false},
        "ssh/config/ca": {"key_type": "ed25519"},
        "terraform/config": {"address": NOWHERE, "token": "a"},
        "totp/keys/a": {"generate": true, "issuer": "a", "account_name": "b"},
        "transit/keys/a": {},
    });
    vault.call("POST", "sys/mounts/database", json!({"type": "database"})).await;
    let database = json!({"plugin_name": "postgresql-database-plugin", "verify_connection": false,
        "connection_url": "postgresql://a:b@127.0.0.1:1/c"});
    vault.call("POST", "database/config/a", database).await;
    let mut refused = Vec::new();
    for (path, body) in
        [&system, &auth, &engines].into_iter().filter_map(Value::as_object).flatten()
    {
        let answer = vault.request(0, "POST", path, &vault.root, body).await;
        refused.extend(answer.as_ref().is_none_or(|it| it.0 >= 300).then_some((path, answer)));
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

#[tests::second_tier]
async fn vault_with_every_feature_configured_is_complete_and_restorable() {
    let test = "vault_with_every_feature_configured_is_complete_and_restorable";
    let plan = VaultClusterOptions { more: "ui = true".into(), ..VaultClusterOptions::default() };
    let Some(mut vault) = Vault::start(test, plan).await else { return };
    configure_everything(&vault).await;
    let (_fleet, agent) = enroll_agent(&table(&vault).await).await;
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;

    vault.wipe().await;
    restore(&agent, backup, &["--to-vault"]).await.success();
    let header = vault.call("GET", "sys/config/ui/headers/X-Frame-Options", Value::Null).await;
    assert_eq!(header["data"]["value"], "DENY");
    back_up_complete(&agent).await;
}

/// Flips a bit on disk in the entries whose names contain one of `names`.
async fn damage(vault: &mut Vault, names: &[&str]) {
    let find = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).position(|it| it == part);
    vault.kill(0);
    let file = vault.path("node-0/vault.db");
    let mut bytes = std::fs::read(&file).expect("a database");
    for name in names {
        let mut from = 0;
        while let Some(at) = find(&bytes[from..], name.as_bytes()) {
            from += at + name.len();
            // The value follows the name, and starts with the key's term and the format version.
            if let Some(header) = find(&bytes[from..from + 80], &[0, 0, 0, 1, 2]) {
                bytes[from + header + 20] ^= 1;
            }
        }
    }
    std::fs::write(file, bytes).expect("it is writable");
    vault.start_node(0).await;
    vault.unseal(0).await;
    vault.leader().await;
}

#[tests::second_tier]
async fn vault_damaged_entries_are_named_and_the_rest_is_restorable() {
    let test = "vault_damaged_entries_are_named_and_the_rest_is_restorable";
    let Some((mut vault, _fleet, agent)) = start_vault(test).await else { return };
    vault.call("POST", "sys/mounts/team", json!({"type": "kv-v2"})).await;
    for path in ["legacy/rotten", "legacy/sound", "team/rotten"] {
        vault.put(path, json!({"is": path})).await;
    }
    let policy = json!({"policy": r#"path "x" { capabilities = ["read"] }"#});
    vault.call("POST", "sys/policies/acl/rotten", policy).await;
    let earlier = back_up_complete(&agent).await;
    let team = vault.call("GET", "sys/mounts/team", Value::Null).await["data"]["uuid"].take();
    let bytes = std::fs::read(vault.path("node-0/vault.db")).expect("a database");
    let (text, team) =
        (String::from_utf8_lossy(&bytes), format!("{}/", team.as_str().expect("an ID")));
    let inner =
        text.split(&team).filter_map(|rest| rest.get(..46)).find(|it| it.ends_with("/versions/"));
    damage(&mut vault, &["/rotten", &format!("{team}{}", inner.expect("a version"))]).await;
    vault.put("secret/newer", json!({"is": "there"})).await;

    let (backup, status) = back_up(&agent).await;
    assert_eq!(status, DAMAGED);
    assert_findings(&agent, &["vault-damaged"]).await;
    let shown = show(&agent, backup).await;
    let about = item(&shown, "")["about"].to_string();
    assert!(
        about.contains("legacy/rotten") && about.contains("team/rotten (version 1)"),
        "{about}"
    );
    assert_eq!(item(&shown, "keys.json")["secret"], true);
    assert!(!agent.log().text().contains("rotten"));

    vault.call("DELETE", "legacy/sound", Value::Null).await;
    let done = restore(&agent, backup, &["--to-vault", "--include", "legacy/**"]).await;
    assert_eq!((done.exit, outcome(&done.json(), "legacy/sound")), (6, "created"), "{done:?}");
    restore(&agent, backup, &["--to-vault", "--include", "secret/newer"]).await.success();

    // The second accident: the Vault is lost before anyone has repaired it.
    vault.wipe().await;
    let done = restore(&agent, backup, &["--to-vault"]).await;
    assert_eq!((done.exit, outcome(&done.json(), "legacy/rotten")), (6, "failed"), "{done:?}");
    assert_eq!(vault.get("secret/newer").await["is"], "there");
    let damaged = ["--include", "legacy/rotten", "--include", "team/rotten"];
    restore(&agent, earlier, &[&["--to-vault"][..], &damaged].concat()).await.success();
    let policy = ["--to-vault", "--include", "sys/policies/acl/rotten"];
    let done = restore(&agent, earlier, &policy).await;
    assert!(done.exit != 0 && format!("{done:?}").contains("delete it there"), "{done:?}");
    vault.call("DELETE", policy[2], Value::Null).await;
    restore(&agent, earlier, &policy).await.success();
    for path in ["legacy/rotten", "team/rotten"] {
        assert_eq!(vault.get(path).await["is"], path);
    }
    // KV version 2 keeps the damaged version until it is destroyed.
    assert_eq!(back_up(&agent).await.1, DAMAGED);
    vault.call("POST", "team/destroy/rotten", json!({"versions": [1]})).await;
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
}

#[tests::second_tier]
async fn vault_snapshot_that_cannot_start_is_not_uploaded() {
    let test = "vault_snapshot_that_cannot_start_is_not_uploaded";
    let Some(vault) = Vault::empty(test, VaultClusterOptions::default()).await else { return };
    let mounts = json!({"entries": [synthetic::mount("secret/", "m", "root")]}).to_string();
    let records = vec![
        synthetic::plaintext_record("core/auth", [&[0, 0, 0, 1, 2][..], &[7; 40]].concat()),
        synthetic::barrier_record("core/mounts", mounts),
        synthetic::barrier_record("logical/m/db", r#"{"is":"there"}"#),
    ];
    let (file, keys) =
        (vault.path("a.snap"), vault.file("keys", &hex::encode(synthetic::UNSEAL_KEY)));
    std::fs::write(&file, synthetic::archive(records)).expect("a file can be made");
    let (cli, file, keys) = (Cli::without_user(), text(&file), text(&keys));
    let target = ["--to-vault", "--vault-address", &vault.address(0), "--vault-keys", keys];
    let done = cli.run(&[&["restore", "--from", file][..], &target].concat()).await;
    done.assert_refused("no auth table", Code::Damaged, &["would not start", "core/auth"]);
    assert_eq!(vault.seal_status(0).await.expect("it answers")["initialized"], false);
    let verified = cli.run(&["vault", "verify", file, "--keys", keys]).await;
    verified.assert_refused("verify", Code::Damaged, &["core/auth"]);
    assert_eq!(cli.json(&["vault", "get", file, "secret/db", "--keys", keys]).await["is"], "there");
}
