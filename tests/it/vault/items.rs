//! Tests reading and restoring single Vault policies, roles and identities, and restoring secrets
//! through a node that behaves like OpenBao.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use proto_types::{Code, Sha256};
use serde_json::{Value, json};
use tests::host::ports::Port;
use tests::servers::http_helpers;
use tests::servers::vault::stub::fixed_snapshot;
use tests::servers::vault::{Vault, VaultClusterOptions, synthetic};
use tests::text;

use crate::vault::backup::{back_up_complete, enroll_agent, outcome, restore, run_with_kek, table};
use crate::vault::snapshot_verification::start_stub_with_agent;

const POLICY: &str = "path \"secret/*\" {\n  capabilities = [\"read\"]\n}\n";

#[tests::second_tier]
async fn vault_policies_roles_and_identities_restore_individually() {
    let name = "vault_policies_roles_and_identities_restore_individually";
    let Some(vault) = Vault::start(name, VaultClusterOptions::default()).await else { return };
    let (fleet, agent) = enroll_agent(&table(&vault).await).await;
    let post = async |path: &str, body| vault.call("POST", path, body).await["data"].take();
    let get = async |path: &str| vault.call("GET", path, Value::Null).await["data"].take();
    for method in ["approle", "kubernetes", "jwt"] {
        post(&format!("sys/auth/{method}"), json!({"type": method})).await;
    }
    let roles = [
        (
            "auth/approle/role/ci",
            json!({"policies": "shop", "secret_id_ttl": "1h", "token_type": "batch",
            "secret_id_bound_cidrs": "127.0.0.0/8"}),
        ),
        (
            "auth/kubernetes/role/shop",
            json!({"bound_service_account_names": "till",
            "bound_service_account_namespaces": "shop", "audience": "vault", "token_ttl": "20m"}),
        ),
        (
            "auth/jwt/role/deploy",
            json!({"role_type": "jwt", "user_claim": "sub", "clock_skew_leeway": 30,
            "bound_audiences": "vault", "bound_claims": {"ref": "main"}}),
        ),
        (
            "auth/token/roles/batch",
            json!({"allowed_policies": "shop", "orphan": true, "token_period": "2h"}),
        ),
    ];
    let mut before = Vec::new();
    for (path, body) in &roles {
        post(path, body.clone()).await;
        before.push(get(path).await);
    }
    let role_id = get("auth/approle/role/ci/role-id").await;
    let (policy, ada) = ("sys/policies/acl/shop", "identity/entity/name/ada");
    let [admins, staff, sso] =
        ["admins", "staff", "sso"].map(|of| format!("identity/group/name/{of}"));
    post(policy, json!({"policy": POLICY})).await;
    let accessor = get("sys/auth").await["jwt/"]["accessor"].take();
    let alias = |id: &Value| json!({"name": "ada", "mount_accessor": accessor, "canonical_id": id});
    let entity = post(ada, json!({"policies": ["shop"], "metadata": {"team": "till"}})).await;
    post("identity/entity-alias", alias(&entity["id"])).await;
    let group =
        post(&admins, json!({"policies": ["shop"], "member_entity_ids": [entity["id"]]})).await;
    post(&staff, json!({"member_entity_ids": [entity["id"]], "member_group_ids": [group["id"]]}))
        .await;
    post("identity/group-alias", alias(&post(&sso, json!({"type": "external"})).await["id"])).await;
    let backup = back_up_complete(&agent).await;
    let into = async |patterns: &[&str], flags: &[&str]| {
        let patterns: Vec<&str> = patterns.iter().flat_map(|of| ["--include", *of]).collect();
        restore(&agent, backup, &[&["--to-vault"], &patterns[..], flags].concat()).await
    };

    post(policy, json!({"policy": POLICY.replace("read", "sudo")})).await;
    for path in roles.iter().map(|(path, _)| *path).chain([ada, admins.as_str(), sso.as_str()]) {
        vault.call("DELETE", path, Value::Null).await;
    }
    let later = back_up_complete(&agent).await;
    let [old, new] = [backup, later].map(|number| format!("{}@{number}", agent.cluster));
    let shown = run_with_kek(&agent, &["backup", "diff", &old, &new, "--no-truncate"])
        .await
        .success()
        .stdout;
    assert!(shown.contains("sudo") && shown.contains(&admins), "{shown}");

    let [old, new] = [fleet.scratch("old"), fleet.scratch("new")];
    for (number, directory) in [(backup, &old), (later, &new)] {
        restore(&agent, number, &["--to", text(directory)]).await.success();
    }
    let (old, new, keys) = (old.join("vault.snap"), new.join("vault.snap"), vault.keys_file());
    let offline = async |arguments: &[&str]| {
        agent.cli.json(&[&["vault"], arguments, &["--keys", text(&keys)]].concat()).await
    };
    let diff = offline(&["diff", text(&old), text(&new)]).await;
    let change = |path: &str| {
        diff["config_items"].as_array().unwrap().iter().find(|of| of["path"] == path).unwrap()
    };
    assert_eq!(change(policy)["lines"][2], "+   capabilities = [\"sudo\"]");
    assert_eq!(change(&admins)["change"], "removed");
    assert!(!diff.to_string().contains(role_id["role_id"].as_str().unwrap()));
    assert_eq!(offline(&["get", text(&old), policy]).await["policy"], POLICY);
    assert_eq!(offline(&["get", text(&old), ada]).await["member_of"], json!(["admins", "staff"]));
    let listed = offline(&["list", text(&old), "identity/group"]).await;
    assert_eq!(listed["config_items"].as_array().map(Vec::len), Some(3));

    // Patterns that do not name the folder never change access.
    let overwrite = ["--on-conflict", "overwrite"];
    assert_eq!(into(&["**"], &overwrite).await.success().json()["changed"], false);
    into(&["shop"], &overwrite).await.assert_refused("a bare name", Code::NothingMatches, &[]);
    into(&[policy], &[]).await.assert_refused("a changed policy", Code::Conflict, &[policy]);

    // An alias is not taken from the entity that a later login created.
    let other = post("identity/entity/name/other", json!({"disabled": false})).await;
    post("identity/entity-alias", alias(&other["id"])).await;
    assert_eq!(outcome(&into(&[ada], &[]).await.json(), ada), "failed");
    vault.call("DELETE", "identity/entity/name/other", Value::Null).await;

    let all = [policy, "auth/*/role*/*", ada, &admins, &sso];
    let report = into(&all, &overwrite).await.success().json();
    assert_eq!(get(policy).await["policy"], POLICY);
    assert_eq!(get("auth/approle/role/ci/role-id").await, role_id);
    for ((path, _), mut before) in roles.iter().zip(before) {
        // The deprecated `policies` is restored as `token_policies`.
        before.as_object_mut().unwrap().remove("policies");
        let now = get(path).await;
        for (field, value) in before.as_object().unwrap().iter().filter(|(_, of)| !of.is_null()) {
            assert_eq!(&now[field], value, "{path} {field}");
        }
    }
    let (entity, parent) = (get(ada).await, get(&staff).await);
    assert_eq!([&entity["aliases"][0]["name"], &get(&sso).await["alias"]["name"]], ["ada"; 2]);
    assert_eq!(get(&admins).await["member_entity_ids"], json!([entity["id"]]));
    assert_eq!(parent["member_entity_ids"], json!([entity["id"]]));
    assert_eq!(parent["member_group_ids"], json!([get(&admins).await["id"]]));
    assert_eq!(into(&all, &[]).await.success().json()["changed"], false);

    // Overwriting also clears settings that were added later.
    for (path, _) in &roles {
        post(path, json!({"token_bound_cidrs": "127.0.0.2", "role_type": "jwt"})).await;
    }
    let again = into(&all, &overwrite).await.success().json();
    assert_eq!(outcome(&again, roles[0].0), "overwritten");

    let (safety, directory) =
        (report["report"]["safety_file"].as_str().unwrap(), agent.directory().join("safety"));
    let undo = ["restore", "--from", safety, "--to-vault", "--safety-dir", text(&directory)];
    run_with_kek(&agent, &[&undo[..], &overwrite].concat()).await.success();
    assert_eq!(get(policy).await["policy"], POLICY.replace("read", "sudo"));
}

/// The behavior of a proxy that imitates an OpenBao node with `metadata_cas_required`.
#[derive(Default)]
struct OpenBaoNode {
    is_standby: bool,
    /// Whether the next check-and-set is refused, because it directly follows a write.
    is_lagging: bool,
    /// Whether writes on top of version 1 fail.
    is_failing: bool,
    writes: usize,
}

impl OpenBaoNode {
    /// Returns the error with which the node refuses a write, if it does.
    fn refusal(&mut self, path: &str, body: &Value) -> Option<(u16, &'static str)> {
        let (is_data, is_metadata) = (path.contains("/data/"), path.contains("/metadata/"));
        self.writes += usize::from(is_data || is_metadata);
        if is_metadata && body["metadata_cas"].is_null() {
            return Some((400, "metadata check-and-set parameter required for this call"));
        }
        if self.is_failing && body["options"]["cas"] == 1 {
            return Some((500, "internal error"));
        }
        self.is_lagging ^= is_data;
        (is_data && !self.is_lagging)
            .then_some((400, "check-and-set parameter did not match the current version"))
    }
}

#[tests::second_tier]
async fn vault_secret_replay_survives_standbys_and_interruptions() {
    let name = "vault_secret_replay_survives_standbys_and_interruptions";
    let Some(vault) = Vault::start(name, VaultClusterOptions::default()).await else { return };
    let (_fleet, agent) = enroll_agent(&table(&vault).await).await;
    let tuning = json!({"max_lease_ttl": "3h", "listing_visibility": "unauth",
        "audit_non_hmac_request_keys": ["owner"]});
    let mount =
        json!({"type": "kv", "options": {"version": "2"}, "seal_wrap": true, "config": tuning});
    vault.call("POST", "sys/mounts/pay", mount).await;
    for password in ["pw1", "pw2", "pw3"] {
        vault.put("pay/db", json!({"password": password})).await;
    }
    vault.call("POST", "pay/metadata/db", json!({"custom_metadata": {"owner": "till"}})).await;
    let get = async |path: &str| vault.call("GET", path, Value::Null).await["data"].take();
    let tuned = get("sys/mounts/pay/tune").await;
    let backup = back_up_complete(&agent).await;

    let (port, active) = (Port::reserve(), vault.address(0));
    let node = Arc::new(Mutex::new(OpenBaoNode { is_standby: true, ..OpenBaoNode::default() }));
    let shared = node.clone();
    let _proxy = http_helpers::serve(&port, move |request| {
        let (node, active) = (shared.clone(), active.clone());
        async move {
            let (head, body) = request.into_parts();
            if head.uri.path() == "/v1/sys/leader" && node.lock().unwrap().is_standby {
                let status = json!({"is_self": false, "leader_address": active});
                return Some(http_helpers::complete_response(200, status.to_string()));
            }
            let sent = serde_json::from_slice(&body).ok();
            let refusal =
                sent.and_then(|sent| node.lock().unwrap().refusal(head.uri.path(), &sent));
            if let Some((status, error)) = refusal {
                return Some(http_helpers::complete_response(
                    status,
                    json!({"errors": [error]}).to_string(),
                ));
            }
            let request =
                http_helpers::client(None).request(head.method, format!("{active}{}", head.uri));
            let answer = request.headers(head.headers).body(body).send().await.ok()?;
            Some(http_helpers::complete_response(
                answer.status().as_u16(),
                answer.bytes().await.ok()?,
            ))
        }
    })
    .await;
    let address = format!("http://{}", port.address());
    let arguments = ["--to-vault", "--include", "pay/db", "--vault-address", &address];
    let assert_restored = async || {
        let metadata = get("pay/metadata/db").await;
        assert_eq!(vault.get("pay/db").await["password"], "pw3");
        assert_eq!(metadata["current_version"], 3);
        assert_eq!(metadata["custom_metadata"], json!({"owner": "till"}));
    };

    vault.call("DELETE", "sys/mounts/pay", Value::Null).await;
    restore(&agent, backup, &arguments).await.success();
    assert_restored().await;
    assert_eq!(node.lock().unwrap().writes, 0, "all writes go to the active node");
    assert_eq!(get("sys/mounts/pay/tune").await, tuned);
    assert_eq!(get("sys/mounts").await["pay/"]["seal_wrap"], true);

    // Behind a load balancer, a lagging node can answer although the active node was found.
    vault.call("DELETE", "pay/metadata/db", Value::Null).await;
    *node.lock().unwrap() = OpenBaoNode { is_failing: true, ..OpenBaoNode::default() };
    restore(&agent, backup, &arguments).await.assert_refused(
        "interrupted",
        Code::Partial,
        &["outdated"],
    );
    assert!(
        get("pay/metadata/db").await["custom_metadata"]["strongroom-restore-incomplete"]
            .is_string()
    );
    node.lock().unwrap().is_failing = false;
    restore(&agent, backup, &arguments).await.success();
    assert_restored().await;
}

/// Returns the records of an OpenBao server with the secrets `pay/db` and `blue/kv/db`. The first
/// and its mount have `metadata_cas_required`.
fn openbao_records() -> Vec<Vec<u8>> {
    // Protobuf field 400, set to true.
    const CAS_REQUIRED: &[u8] = b"\x80\x19\x01";
    // The path, one version without timestamps, and the current version.
    const METADATA: &[u8] = b"\x0a\x02db\x12\x04\x08\x01\x12\x00\x18\x01";
    let pay = json!({"path": "pay/", "type": "kv", "uuid": "m", "backend_aware_uuid": "b",
        "options": {"version": "2"}});
    let blue = json!({"id": "n", "uuid": "n", "path": "blue/"});
    let hash = hex::encode(Sha256::digest("saltdb|1"));
    let version = format!("logical/m/b/versions/{}/{}", &hash[..3], &hash[3..]);
    let record = synthetic::barrier_record;
    vec![
        record("core/mounts/m", pay.to_string().into_bytes()),
        record(
            "core/mounts/s",
            json!({"path": "sys/", "type": "system", "uuid": "s"}).to_string().into(),
        ),
        record("core/namespaces/n", blue.to_string().into()),
        record("logical/m/b/config", CAS_REQUIRED.into()),
        record("logical/m/b/metadata/db", [METADATA, CAS_REQUIRED].concat()),
        record("logical/m/b/salt", "salt".into()),
        record(&version, "\x0a\x09{\"k\":\"v\"}".into()),
        record("namespaces/n/core/mounts/k", synthetic::mount("kv/", "k", "n").to_string().into()),
        record("namespaces/n/logical/k/db", r#"{"k":"v"}"#.into()),
        record("sys/policy/future", json!({"Raw": POLICY, "MaxUses": 1}).to_string().into()),
        record(
            "sys/policy/oncall",
            json!({"Raw": POLICY, "Expiration": "2999-01-01T01:00:00+01:00"}).to_string().into(),
        ),
    ]
}

#[tests::second_tier]
async fn vault_openbao_restore_keeps_settings_and_explains_namespaces() {
    let name = "vault_openbao_restore_keeps_settings_and_explains_namespaces";
    let Some(vault) = Vault::start(name, VaultClusterOptions::default()).await else { return };
    let mut records = openbao_records();
    let snapshot = fixed_snapshot(synthetic::archive(records.clone()));
    let (stub, _fleet, agent) = start_stub_with_agent(snapshot, &[]).await;
    let backup = back_up_complete(&agent).await;

    // The proxy stores the setting that Vault ignores, by path, and has no namespaces.
    let (port, active) = (Port::reserve(), vault.address(0));
    let settings = Arc::new(Mutex::new(BTreeMap::<String, bool>::new()));
    let shared = settings.clone();
    let _proxy = http_helpers::serve(&port, move |request| {
        let (settings, active) = (shared.clone(), active.clone());
        async move {
            let (head, body) = request.into_parts();
            let path = head.uri.path().to_owned();
            if path.starts_with("/v1/blue/") || path.starts_with("/v1/sys/namespaces/") {
                return Some(http_helpers::complete_response(404, r#"{"errors":[]}"#));
            }
            let sent: Value = serde_json::from_slice(&body).unwrap_or_default();
            if let Some(is_required) = sent["metadata_cas_required"].as_bool() {
                settings.lock().unwrap().insert(path.clone(), is_required);
            }
            let request =
                http_helpers::client(None).request(head.method, format!("{active}{}", head.uri));
            let answer = request.headers(head.headers).body(body).send().await.ok()?;
            let (status, body) = (answer.status().as_u16(), answer.bytes().await.ok()?);
            let stored = settings.lock().unwrap().get(&path).copied();
            Some(match (serde_json::from_slice::<Value>(&body), stored) {
                (Ok(mut body), Some(is_required)) => {
                    body["data"]["metadata_cas_required"] = is_required.into();
                    http_helpers::complete_response(status, body.to_string())
                }
                _ => http_helpers::complete_response(status, body),
            })
        }
    })
    .await;
    let (address, token) = (format!("http://{}", port.address()), vault.file("root", &vault.root));
    let into = async |backup, path| {
        let target = ["--vault-address", &address, "--vault-token-file", text(&token)];
        let selection = ["--to-vault", "--into-other-vault", "--include", path];
        restore(&agent, backup, &[selection, target].concat()).await
    };

    into(backup, "pay/db").await.success();
    assert_eq!(vault.get("pay/db").await["k"], "v");
    let expected = json!({"/v1/pay/config": true, "/v1/pay/metadata/db": true});
    assert_eq!(json!(*settings.lock().unwrap()), expected);

    // Vault would ignore the expiration, and no server is known to accept the other field.
    for (policy, cause) in [
        ("sys/policies/acl/oncall", "only OpenBao supports its field expiration"),
        ("sys/policies/acl/future", "unknown field MaxUses"),
    ] {
        into(backup, policy).await.assert_refused(policy, Code::Partial, &[cause]);
        assert_eq!(vault.call("GET", policy, Value::Null).await["data"], Value::Null);
    }

    let missing = into(backup, "blue/kv/db").await;
    let advice = "the namespace blue/ does not exist; run `bao namespace create blue`";
    assert!(missing.exit != 0 && format!("{missing:?}").contains(advice), "{missing:?}");

    let locked = json!({"id": "p", "uuid": "p", "path": "locked/"});
    records.push(synthetic::barrier_record("core/namespaces/p", locked.to_string()));
    records.extend(synthetic::namespace_seal("namespaces/p/"));
    stub.behavior().snapshot = fixed_snapshot(synthetic::archive(records));
    let backup = agent.backup().await;
    let partly = into(backup, "*/db").await.success().json();
    assert!(partly["warnings"].to_string().contains("unseal keys: locked/"), "{partly}");
    assert_eq!(into(backup, "pay/*").await.success().json()["warnings"], Value::Null);
    let sealed = into(backup, "locked/kv/db").await;
    sealed.assert_refused("sealed", Code::KeyMissing, &["locked/, because it is sealed"]);
}

#[tests::second_tier]
async fn vault_identities_are_restored_only_with_all_their_references() {
    let name = "vault_identities_are_restored_only_with_all_their_references";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let post = async |path: &str, body| vault.call("POST", path, body).await["data"].take();
    let get = async |path: &str| vault.call("GET", path, Value::Null).await["data"].take();
    let delete = async |path: &str| drop(vault.call("DELETE", path, Value::Null).await);
    let by_id = |id: &Value| format!("identity/group/id/{}", id.as_str().expect("an ID"));
    let (ana, devs) = ("identity/entity/name/ana", "identity/group/name//devs");
    post("sys/auth/corp", json!({"type": "userpass"})).await;
    let accessor = get("sys/auth").await["corp/"]["accessor"].take();
    let alias = |name: &str, id: &Value| json!({"name": name, "mount_accessor": accessor, "canonical_id": id});
    let entity = post(ana, json!({"policies": ["own"]})).await["id"].take();
    post("identity/entity-alias", alias("ana", &entity)).await;
    let create = async |body| post("identity/group", body).await["id"].take();
    let group = create(json!({"name": "/devs", "member_entity_ids": [entity]})).await;
    let parent = by_id(&create(json!({"name": "eng", "member_group_ids": [group]})).await);
    let enforced = create(json!({"name": "enforced"})).await;
    let assigned = create(json!({"name": "assigned"})).await;
    let method = post("identity/mfa/method/totp", json!({"issuer": "a"})).await["method_id"].take();
    let enforcement = "identity/mfa/login-enforcement/staff";
    post(enforcement, json!({"mfa_method_ids": [method], "identity_group_ids": [enforced]})).await;
    post("identity/oidc/assignment/wiki", json!({"group_ids": [assigned]})).await;
    let backup = back_up_complete(&agent).await;
    let into = async |paths: &[&str], more: &[&str]| {
        let paths: Vec<&str> = paths.iter().flat_map(|of| ["--include", *of]).collect();
        let flags = [&["--to-vault", "--on-conflict", "overwrite"], &paths[..], more].concat();
        restore(&agent, backup, &flags).await
    };
    let refuses = async |paths: &[&str], words: &[&str]| {
        into(paths, &[]).await.assert_refused(words[0], Code::Partial, words);
    };

    // An entity that still has its ID is overwritten, and the undo reverses that.
    post(ana, json!({"policies": ["other"]})).await;
    post(&by_id(&group), json!({"member_entity_ids": []})).await;
    delete(&format!(
        "identity/entity-alias/id/{}",
        get(ana).await["aliases"][0]["id"].as_str().unwrap()
    ))
    .await;
    post("identity/entity-alias", alias("later", &entity)).await;
    let state = async || {
        let now = get(ana).await;
        json!([now["policies"], now["aliases"][0]["name"], now["direct_group_ids"]])
    };
    let report = into(&[ana], &[]).await.success().json();
    assert_eq!(state().await, json!([["own"], "ana", [group]]));
    crate::vault::backup::undo(&agent, &report, &[]).await.success();
    assert_eq!(state().await, json!([["other"], "later", []]));

    for path in [ana, &by_id(&group), &by_id(&enforced), &by_id(&assigned), enforcement] {
        delete(path).await;
    }
    refuses(&["identity/group/name/enforced"], &["the login MFA enforcement"]).await;
    refuses(&["identity/group/name/assigned"], &["the OIDC assignment wiki"]).await;
    refuses(&[ana], &["the group /devs", "The backup has", "auth/corp/"]).await;
    let namesake = create(json!({"name": "/devs", "policies": ["admin"]})).await;
    refuses(&[devs], &["another ID"]).await;
    delete(&by_id(&namesake)).await;
    post(&parent, json!({"name": "renamed", "policies": ["admin"]})).await;
    refuses(&[ana, devs], &["the policy admin"]).await;
    post(&parent, json!({"policies": []})).await;

    // Without `list`, a token cannot tell whether a new ID escapes login MFA.
    let policy = "path \"identity/*\" { capabilities = [\"create\", \"read\", \"update\"] }\n\
                  path \"sys/auth\" { capabilities = [\"read\"] }";
    let token = vault.file("narrow", &vault.token("narrow", policy).await);
    let refused = into(&[ana, devs], &["--vault-token-file", text(&token)]).await;
    refused.assert_refused("unknown enforcements", Code::Partial, &["mfa/login-enforcement"]);
    assert_eq!(get(ana).await, Value::Null);

    let report = into(&[ana, devs], &[]).await.success().json();
    let subgroups = get(&parent).await["member_group_ids"].take();
    assert_eq!(state().await, json!([["own"], "ana", subgroups]));
    assert_eq!(get(&by_id(&subgroups[0])).await["name"], "/devs");
    assert_eq!(into(&[ana, devs], &[]).await.success().json()["changed"], false);
    crate::vault::backup::undo(&agent, &report, &[]).await.success();
    assert_eq!([get(ana).await, get(&by_id(&subgroups[0])).await], [Value::Null, Value::Null]);
}

#[tests::second_tier]
async fn vault_policy_is_refused_where_its_denied_values_would_be_accepted() {
    let name = "vault_policy_is_refused_where_its_denied_values_would_be_accepted";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let plan = VaultClusterOptions { version: Some("1.19.0"), ..VaultClusterOptions::default() };
    let Some(older) = Vault::start(name, plan).await else { return };
    let [lead, reader] = ["sys/policies/acl/lead", "sys/policies/acl/reader"];
    let denies = r#"path "a" { denied_parameters = { "token_policies" = ["admin"] } }"#;
    vault.call("POST", lead, json!({"policy": denies})).await;
    vault.call("POST", reader, json!({"policy": POLICY})).await;
    let backup = back_up_complete(&agent).await;

    let (address, token) = (older.address(0), older.file("root", &older.root));
    let target = ["--vault-address", &address, "--vault-token-file", text(&token)];
    let into = |path| [["--to-vault", "--into-other-vault", "--include", path], target].concat();
    restore(&agent, backup, &into(reader)).await.success();
    let refused = restore(&agent, backup, &into(lead)).await;
    refused.assert_refused(lead, Code::Partial, &["denied_parameters"]);
    assert_eq!(older.call("GET", lead, Value::Null).await["data"], Value::Null);

    vault.call("DELETE", lead, Value::Null).await;
    restore(&agent, backup, &["--to-vault", "--include", lead]).await.success();
}

#[tests::second_tier]
async fn vault_memberships_come_from_the_last_backup() {
    let name = "vault_memberships_come_from_the_last_backup";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let (ana, admins) = ("identity/entity/name/ana", "identity/group/name/admins");
    let id = vault.call("POST", ana, json!({"disabled": false})).await["data"]["id"].take();
    vault.call("POST", admins, json!({"member_entity_ids": [id]})).await;
    vault.put("secret/db", json!({"password": "old"})).await;
    back_up_complete(&agent).await;
    let groups = async || vault.call("GET", ana, Value::Null).await["data"]["group_ids"].take();

    vault.call("POST", admins, json!({"member_entity_ids": []})).await;

    // The first backup has both deleted items, but an outdated membership.
    vault.call("DELETE", "secret/metadata/db", Value::Null).await;
    back_up_complete(&agent).await;
    vault.call("DELETE", ana, Value::Null).await;
    back_up_complete(&agent).await;
    let (cluster, safety) = (agent.cluster.as_str(), agent.directory().join("safety"));
    let flags =
        ["--deleted", "--since", "1h", "--yes", "--to-vault", "--safety-dir", text(&safety)];
    run_with_kek(&agent, &[&["restore", cluster][..], &flags].concat()).await.success();
    assert_eq!(groups().await, json!([]));
}

#[tests::second_tier]
async fn vault_items_deleted_in_different_backups_are_restored_together() {
    let name = "vault_items_deleted_in_different_backups_are_restored_together";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let post = async |path: &str, body| vault.call("POST", path, body).await["data"].take();
    let get = async |path: &str| vault.call("GET", path, Value::Null).await["data"].take();
    let [ana, bob] = ["identity/entity/name/ana", "identity/entity/name/bob"];
    let [devs, ops] = ["identity/group/name/devs", "identity/group/name/ops"];
    for (entity, group) in [(ana, devs), (bob, ops)] {
        let id = post(entity, json!({"disabled": false})).await["id"].take();
        post(group, json!({"member_entity_ids": [id]})).await;
    }
    back_up_complete(&agent).await;
    // One group is deleted before its member, and the other after it.
    for paths in [[devs, bob], [ana, ops]] {
        for path in paths {
            vault.call("DELETE", path, Value::Null).await;
        }
        back_up_complete(&agent).await;
    }

    let words =
        ["restore", agent.cluster.as_str(), "--deleted", "--since", "1h", "--yes", "--to-vault"];
    let report = run_with_kek(&agent, &words).await.success().json();
    for (entity, group) in [(ana, devs), (bob, ops)] {
        let id = get(entity).await["id"].take();
        assert_eq!(get(group).await["member_entity_ids"], json!([id]), "{report}");
    }
    assert_eq!(run_with_kek(&agent, &words).await.success().json()["changed"], false);
    crate::vault::backup::undo(&agent, &report, &[]).await.success();
    for path in [ana, bob, devs, ops] {
        assert_eq!(get(path).await, Value::Null);
    }
}

#[tests::second_tier]
async fn vault_renamed_group_is_not_restored_under_its_old_name() {
    let name = "vault_renamed_group_is_not_restored_under_its_old_name";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let get = async |path: &str| vault.call("GET", path, Value::Null).await["data"].take();
    let [admins, devs] = ["identity/group/name/admins", "identity/group/name/devs"];
    let mut ids = Vec::new();
    for group in [admins, devs] {
        ids.push(
            vault.call("POST", group, json!({"policies": ["admin"]})).await["data"]["id"].take(),
        );
    }
    let first = back_up_complete(&agent).await;
    for (id, name) in ids.iter().zip(["readers", "staff"]) {
        let path = format!("identity/group/id/{}", id.as_str().expect("an ID"));
        vault.call("POST", &path, json!({"name": name, "policies": ["read"]})).await;
    }
    back_up_complete(&agent).await;
    let words =
        ["restore", agent.cluster.as_str(), "--deleted", "--since", "1h", "--yes", "--to-vault"];
    assert_eq!(run_with_kek(&agent, &words).await.success().json()["changed"], false);

    vault.call("POST", devs, json!({"policies": ["other"]})).await;
    let reused = ["--to-vault", "--include", devs, "--on-conflict", "overwrite"];
    restore(&agent, first, &reused).await.assert_refused(name, Code::Partial, &["renamed to"]);
    vault.call("DELETE", devs, Value::Null).await;

    vault.call("DELETE", "identity/group/name/readers", Value::Null).await;
    back_up_complete(&agent).await;
    // The second restore no longer finds the backed-up ID in Vault.
    for _ in 0..2 {
        let report = run_with_kek(&agent, &words).await.success().json();
        assert_eq!(get("identity/group/name/readers").await["policies"], json!(["read"]));
        assert_eq!([get(admins).await, get(devs).await], [Value::Null, Value::Null], "{report}");
    }
}

#[tests::second_tier]
async fn vault_live_settings_neither_expire_nor_displace_restored_versions() {
    let name = "vault_live_settings_neither_expire_nor_displace_restored_versions";
    let Some((vault, _fleet, agent)) = crate::vault::backup::start_vault(name).await else {
        return;
    };
    let post = async |path: &str, body| vault.call("POST", path, body).await;
    post("sys/mounts/team", json!({"type": "kv", "options": {"version": "2"}})).await;
    let put = async |value: &str| post("team/data/db", json!({"data": {"password": value}})).await;
    tests::wait::until_true("the mount is ready", async || {
        put("good").await["data"]["version"] == 1
    })
    .await;
    let backup = back_up_complete(&agent).await;
    let flags = ["--to-vault", "--include", "team/db", "--on-conflict", "overwrite"];
    let metadata = async || vault.call("GET", "team/metadata/db", Value::Null).await["data"].take();
    let mistake = json!({"max_versions": 1, "delete_version_after": "1h", "custom_metadata": {"owner": "new"}});

    put("bad").await;
    post("team/metadata/db", mistake.clone()).await;
    let _ = restore(&agent, backup, &flags).await.success();
    let now = metadata().await;
    assert_eq!(
        (now["versions"].as_object().unwrap().len(), &now["versions"]["3"]["deletion_time"]),
        (3, &json!("")),
        "{now}"
    );

    // Nothing could undo a change to the metadata of a deleted value, so its expiry would apply.
    post("team/metadata/db", mistake).await;
    vault.call("DELETE", "team/data/db", Value::Null).await;
    let before = metadata().await;
    let expiring = restore(&agent, backup, &flags).await;
    expiring.assert_refused("an expiry", Code::Partial, &["delete_version_after"]);
    assert_eq!(metadata().await, before);

    post("team/metadata/db", json!({"delete_version_after": "0s"})).await;
    let unsaved = restore(&agent, backup, &flags).await;
    unsaved.assert_refused("an unreadable version", Code::Partial, &["deleted version 3"]);
    post("team/destroy/db", json!({"versions": [3]})).await;
    let report = restore(&agent, backup, &flags).await.success();
    assert!(report.stdout.contains("keep their newer metadata"), "{report:?}");
    assert!(report.stdout.contains("lose their oldest versions"), "{report:?}");
    assert_eq!(metadata().await["max_versions"], 1);
    assert_eq!(vault.get("team/db").await["password"], "good");

    let report = report.json();
    let safety = report["report"]["safety_file"].as_str().expect("a safety file");
    let directory = agent.directory().join("safety");
    let from =
        ["restore", "--from", safety, "--safety-dir", text(&directory), "--secret-version", "2"];
    let _ = run_with_kek(&agent, &[&from[..], &flags].concat()).await.success();
    assert_eq!(vault.get("team/db").await["password"], "bad");
}
