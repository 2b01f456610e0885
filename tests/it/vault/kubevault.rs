//! Tests Vault managed by KubeVault, with its objects in a real API server and real Vault servers
//! behind them. The KubeVault operator is not public, so the tests create its objects and emulate
//! its unsealer.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::future::{Either, select};
use proto_types::Code;
use serde_json::{Map, Value, json};
use tests::servers::consul::Consul;
use tests::servers::vault::stub::{VaultStub, fixed_snapshot};
use tests::servers::vault::{SAMPLE_POLICY, Vault, VaultClusterOptions};
use tests::wait::until_true;
use tests::{Agent, Cli, KubeServer, Runbook, text};

use crate::vault::backup::{
    assert_findings, back_up, back_up_complete, enroll_agent, failing_backup, item, kek_flag,
    outcome, restore, show,
};

pub(crate) const PREFIX: &str = "k8s.kubevault.com.demo.vault";
pub(crate) const KEYS: &str = "/api/v1/namespaces/demo/secrets/vault-keys";

/// Starts an API server with KubeVault's CRDs and the namespace `demo`.
pub(crate) async fn cluster(test: &str) -> Option<KubeServer> {
    let server =
        KubeServer::start(test, &tempfile::tempdir().expect("a directory can be made").keep())
            .await?;
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "demo"}})).await;
    for (group, version, kind) in [
        ("appcatalog.appscode.com", "v1alpha1", "AppBinding"),
        ("kubevault.com", "v1alpha2", "VaultServer"),
    ] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {
            "group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}]}});
        server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
        until_true("the kind is served", async || {
            server.has(&format!("/apis/{group}/{version}/{plural}")).await
        })
        .await;
    }
    Some(server)
}

pub(crate) async fn put(server: &KubeServer, object: &Value) {
    let [version, kind] =
        ["apiVersion", "kind"].map(|key| object[key].as_str().expect("an object"));
    let root = if version == "v1" { "api" } else { "apis" };
    let namespace =
        object["metadata"]["namespace"].as_str().map(|name| format!("namespaces/{name}/"));
    let (plural, name) =
        (kind.to_lowercase() + "s", object["metadata"]["name"].as_str().expect("a name"));
    server
        .apply(
            &format!("/{root}/{version}/{}{plural}/{name}", namespace.unwrap_or_default()),
            object,
        )
        .await;
}

fn object(version: &str, kind: &str, name: &str, rest: Value) -> Value {
    let mut object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "demo"}});
    object.as_object_mut().expect("an object").extend(rest.as_object().expect("an object").clone());
    object
}

pub(crate) fn secret(name: &str, entries: impl IntoIterator<Item = (String, String)>) -> Value {
    let data: Map<_, _> =
        entries.into_iter().map(|(key, text)| (key, BASE64_STANDARD.encode(text).into())).collect();
    object("v1", "Secret", name, json!({"data": data}))
}

fn unseal_secret(keys: &[String], root: &str) -> Value {
    let keys = keys
        .iter()
        .enumerate()
        .map(|(number, key)| (format!("{PREFIX}-unseal-key-{number}"), key.clone()));
    secret(
        "vault-keys",
        keys.chain([
            (format!("{PREFIX}-root-token"), root.to_owned()),
            ("other".to_owned(), "stays".to_owned()),
        ]),
    )
}

fn token_secret(token: &str) -> Value {
    secret("vault-backup-token", [("token".to_owned(), token.to_owned())])
}

pub(crate) fn binding(url: &str, prefix: &str, backend: &str) -> Value {
    let task = json!({"params": [{"name": "keyPrefix", "value": prefix}]});
    object(
        "appcatalog.appscode.com/v1alpha1",
        "AppBinding",
        "vault",
        json!({"spec": {
        "appRef": {"apiGroup": "kubevault.com", "kind": "VaultServer", "name": "vault"},
        "clientConfig": {"url": url},
        "parameters": {"kind": "VaultServerConfiguration", "backend": backend,
            "backupTokenSecretRef": {"name": "vault-backup-token"},
            "stash": {"addon": {"backupTask": task, "restoreTask": task}},
            "unsealer": {"mode": {"kubernetesSecret": {"secretName": "vault-keys"}}}}}}),
    )
}

fn vault_server(backend: &Value, phase: &str) -> Value {
    let rest = json!({"spec": {"backend": backend, "terminationPolicy": "WipeOut"}, "status": {"phase": phase}});
    object("kubevault.com/v1alpha2", "VaultServer", "vault", rest)
}

/// Creates all the objects that KubeVault would have for this Vault.
pub(crate) async fn put_all(server: &KubeServer, vault: &Vault, url: &str) {
    let token = vault.token("backup", SAMPLE_POLICY).await;
    let own = vault_server(&json!({"raft": {}}), "Ready");
    for object in [
        own,
        binding(url, PREFIX, "raft"),
        token_secret(&token),
        unseal_secret(&vault.keys, &vault.root),
    ] {
        put(server, &object).await;
    }
}

/// Returns the unseal keys stored under `prefix` in the unsealer's Secret.
pub(crate) async fn stored_unseal_keys(server: &KubeServer, prefix: &str) -> Vec<String> {
    let secret = server.request("GET", KEYS, None).await.unwrap_or_default();
    let key = |number| {
        BASE64_STANDARD
            .decode(secret["data"][format!("{prefix}-unseal-key-{number}")].as_str()?)
            .ok()
    };
    (0..).map_while(key).map(|bytes| String::from_utf8(bytes).expect("hex")).collect()
}

pub(crate) fn source(server: &KubeServer, more: &str) -> String {
    format!(
        "[[sources]]\nkind = \"vault\"\napp_binding = \"demo/vault\"\nkubeconfig = {:?}\n{more}",
        server.kubeconfig("admin")
    )
}

#[tests::second_tier]
async fn kubevault_needs_its_app_binding_alone_and_restores_keys() {
    let test = "kubevault_needs_its_app_binding_alone_and_restores_keys";
    let Some(server) = cluster(test).await else { return };
    let Some(mut vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    put_all(&server, &vault, &vault.address(0)).await;
    let admin = server.kubeconfig("admin");
    let found =
        Cli::without_user().json(&["source", "discover", "--kubeconfig", text(&admin)]).await;
    let pasted = found["applications"][0]["config"].as_str().expect("a table");
    assert_eq!(
        pasted,
        "[[sources]]\nkind = \"vault\"\nname = \"demo-vault\"\napp_binding = \"demo/vault\"\n"
    );

    // Run with only the permissions that `agent rbac` prints.
    let account = json!({"metadata": {"name": "agent"}});
    server.create("/api/v1/namespaces/default/serviceaccounts", &account).await;
    let token = server
        .create("/api/v1/namespaces/default/serviceaccounts/agent/token", &json!({"spec": {}}))
        .await;
    let own = server.kubeconfig_with("agent", token["status"]["token"].as_str().expect("a token"));
    let of_objects = format!(
        "[[sources]]\nkind = \"kubernetes\"\nname = \"a-cluster\"\nkubeconfig = {own:?}\non_change = false\ninclude = [\"core/Secret/demo/*\"]\n"
    );
    let (_fleet, agent) = enroll_agent(&(of_objects + pasted)).await;
    failing_backup(&agent).await.assert_refused(
        "without rights",
        Code::PermissionDenied,
        &["appbindings (demo/vault)"],
    );
    let config = agent.config();
    let rbac = [
        "agent",
        "rbac",
        "--config",
        text(&config),
        "--kubeconfig",
        text(&admin),
        "--name",
        "agent",
        "--namespace",
        "default",
    ];
    let printed = agent.cli.json(&rbac).await;
    let printed = printed["objects"].as_array().expect("objects");
    let rule = |group, plural, names: &[&str]| json!({"apiGroups": [group], "resources": [plural], "resourceNames": names, "verbs": ["get"]});
    let rules = [
        rule("appcatalog.appscode.com", "appbindings", &["vault"]),
        rule("kubevault.com", "vaultservers", &["vault"]),
        rule("", "secrets", &["vault-backup-token", "vault-keys"]),
    ];
    assert_eq!(
        printed.iter().find(|object| object["kind"] == "Role").expect("a role")["rules"],
        json!(rules)
    );
    for object in printed {
        put(&server, object).await;
    }
    until_true("the rights count", async || agent.try_backup().await.exit == 0).await;
    let backup = back_up_complete(&agent).await;
    assert_findings(&agent, &["vault-cannot-restore", "vault-wipe-out"]).await;
    let shown = show(&agent, backup).await;
    let is_key = |path| item(&shown, path)["secret"].clone();
    assert_eq!(
        ["core/Secret/demo/vault-keys", "core/Secret/demo/vault-backup-token", "keys.json"]
            .map(is_key),
        [true, false, true]
    );

    let older = vault.rekey().await;
    put(&server, &unseal_secret(&vault.keys, &vault.root)).await;
    vault.put("secret/first", json!({"is": "newer"})).await;
    back_up_complete(&agent).await;
    let back = ["--to-vault", "--kubeconfig", text(&admin), "--on-conflict", "overwrite"];
    vault.tap.refuse_restores(true);
    restore(&agent, backup, &back).await.assert_refused(
        "not taken",
        Code::Unavailable,
        &["previous keys"],
    );
    assert_eq!(stored_unseal_keys(&server, PREFIX).await, vault.keys);
    vault.tap.refuse_restores(false);
    let report = restore(&agent, backup, &back).await.success().json();
    assert_eq!(outcome(&report, "the Secret demo/vault-keys"), "overwritten");
    assert!(server.get(KEYS).await["data"]["other"].is_string());
    vault.keys = stored_unseal_keys(&server, PREFIX).await;
    assert_eq!(vault.keys, older);
    vault.kill(0);
    vault.start_node(0).await;
    vault.unseal(0).await;
    assert_eq!(vault.get("secret/first").await["is"], "there");
}

#[tests::second_tier]
async fn kubevault_objects_yield_complete_backup_or_finding() {
    let test = "kubevault_objects_yield_complete_backup_or_finding";
    let Some(server) = cluster(test).await else { return };
    let set = crate::vault::files::data_sets(test, "vault").pop().expect("one at least");
    let objects: Vec<Value> = match std::fs::read_to_string(set.join("kubevault-objects.yaml")) {
        Ok(yaml) => serde_saphyr::from_multiple(&yaml).expect("YAML"),
        Err(_) => {
            let init: Value =
                serde_json::from_slice(&std::fs::read(set.join("shares-1.json")).expect("keys"))
                    .expect("JSON");
            let keys: Vec<String> =
                serde_json::from_value(init["unseal_keys_hex"].clone()).expect("keys");
            let own = vault_server(&json!({"raft": {}}), "Ready");
            vec![
                own,
                binding("http://vault.demo.svc:8200", PREFIX, "raft"),
                token_secret("any"),
                unseal_secret(&keys, "any"),
            ]
        }
    };
    for object in &objects {
        put(&server, object).await;
    }
    // Override the address, because the Service's address is not reachable outside the cluster.
    let stub = VaultStub::start(fixed_snapshot(
        std::fs::read(set.join("one-term.snap")).expect("a snapshot"),
    ))
    .await;
    let (_fleet, agent) = enroll_agent(&source(
        &server,
        &format!("address = {:?}\nwait_seconds = 2\n", stub.address()),
    ))
    .await;
    server.delete(KEYS).await;
    let (_, status) = back_up(&agent).await;
    assert!(status.starts_with("unproved intact") && status.contains("unseal keys"), "{status}");
    assert_findings(&agent, &["vault-keys-at-risk", "vault-keys-out-of-reach"]).await;
    put(&server, &objects[3]).await;
    assert_eq!(
        item(&show(&agent, back_up_complete(&agent).await).await, "secret/app/db")["about"],
        "secret, versions 1-3"
    );
    assert_findings(&agent, &["vault-wipe-out"]).await;

    put(&server, &vault_server(&json!({"raft": {}}), "Critical")).await;
    back_up_complete(&agent).await;
    assert_findings(&agent, &["not-ready", "vault-wipe-out"]).await;
    let has_phase = |line: &str| line.contains("VaultServer vault") && line.contains("Critical");
    assert!(agent.log().text().lines().any(has_phase));
    put(&server, &objects[0]).await;
    let changed = |key: &str, value: Value| {
        let mut binding = objects[1].clone();
        binding["spec"]["parameters"][key] = value;
        binding
    };
    put(&server, &changed("unsealer", json!({"mode": {"googleKmsGcs": {"bucket": "keys"}}}))).await;
    assert!(back_up(&agent).await.1.starts_with("unproved"));
    assert_findings(&agent, &["vault-keys-out-of-reach"]).await;
    for (key, value, finding) in [
        ("backend", "postgresql", "vault-backend"),
        ("deploymentMode", "RemoteRelay", "vault-relay"),
    ] {
        put(&server, &changed(key, value.into())).await;
        failing_backup(&agent).await.assert_refused(value, Code::InvalidConfig, &[value]);
        assert_findings(&agent, &["out-of-reach", finding]).await;
        let found = Cli::without_user()
            .json(&["source", "discover", "--kubeconfig", text(&server.kubeconfig("admin"))])
            .await;
        assert!(
            found["applications"][0]["config"].is_null() && found.to_string().contains(value),
            "{found}"
        );
    }

    // A manually created AppBinding for a Vault that KubeVault does not manage.
    server.delete("/apis/kubevault.com/v1alpha2/namespaces/demo/vaultservers/vault").await;
    let unsealer = json!({"mode": {"kubernetesSecret": {"secretName": "vault-keys"}}});
    let spec = json!({"clientConfig": {"url": stub.address()}, "secret": {"name": "vault-backup-token"}, "parameters": {"unsealer": unsealer}});
    put(
        &server,
        &object("appcatalog.appscode.com/v1alpha1", "AppBinding", "vault", json!({"spec": spec})),
    )
    .await;
    back_up_complete(&agent).await;
    assert_findings(&agent, &[]).await;
}

#[tests::second_tier]
async fn kubevault_with_consul_as_backend_stores_snapshot_and_keys() {
    let test = "kubevault_with_consul_as_backend_stores_snapshot_and_keys";
    let Some(server) = cluster(test).await else { return };
    let Some(consul) = Consul::start(test, true).await else { return };
    let storage = format!(
        "storage \"consul\" {{\naddress = {:?}\npath = \"of/vault/\"\ntoken = {:?}\ndisable_registration = \"true\"\n}}",
        consul.host(),
        consul.root
    );
    let Some(mut vault) = Vault::start(
        test,
        VaultClusterOptions { storage: Some(storage), ..VaultClusterOptions::default() },
    )
    .await
    else {
        return;
    };
    let backend = json!({"consul": {"address": consul.host(), "path": "of/vault/", "aclTokenSecretRef": {"name": "acl"}}});
    let acl =
        secret("acl", [("aclToken".to_owned(), consul.token("backup", "acl = \"write\"").await)]);
    for object in [
        vault_server(&backend, "Ready"),
        binding(&vault.address(0), PREFIX, "consul"),
        acl,
        unseal_secret(&vault.keys, &vault.root),
    ] {
        put(&server, &object).await;
    }
    let (fleet, agent) = enroll_agent(&source(&server, "")).await;
    let backup = back_up_complete(&agent).await;
    let out = fleet.scratch("out");
    restore(&agent, backup, &["--to", text(&out)]).await.success();
    let [file, keys] = ["consul.snap", "keys.json"].map(|name| out.join(name));
    assert_eq!(
        Cli::without_user()
            .json(&["vault", "get", text(&file), "secret/first", "--keys", text(&keys)])
            .await["is"],
        "there"
    );

    let admin = server.kubeconfig("admin");
    let to_vault = ["--to-vault", "--kubeconfig", text(&admin), "--on-conflict", "overwrite"];
    restore(&agent, backup, &to_vault).await.assert_refused(
        "the whole state",
        Code::InvalidArgument,
        &["--to-consul"],
    );
    vault.put("secret/first", json!({"is": "newer"})).await;
    restore(&agent, backup, &[&to_vault[..], &["--include", "secret/first"]].concat())
        .await
        .success();
    assert_eq!(vault.get("secret/first").await["is"], "there");

    vault.kill(0);
    consul.call("DELETE", "kv/of?recurse", "").await;
    restore(&agent, backup, &["--to-consul", "--on-conflict", "overwrite"]).await.success();
    vault.start_node(0).await;
    assert_eq!(vault.seal_status(0).await.expect("it answers")["initialized"], true);
    vault.submit_unseal_keys(0, &vault.keys[..3]).await;
    assert_eq!(vault.seal_status(0).await.expect("it answers")["sealed"], false);
}

/// Emulates KubeVault's unsealer sidecar: submits the keys from the Secret to every sealed node.
async fn run_unsealer(server: &KubeServer, vault: &Vault, prefix: &str) {
    loop {
        for node in 0..3 {
            let standing = vault.seal_status(node).await.unwrap_or_default();
            if standing["initialized"] == true && standing["sealed"] == true {
                vault.submit_unseal_keys(node, &stored_unseal_keys(server, prefix).await).await;
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tests::second_tier]
async fn operations_vault_lost_with_all_its_nodes_and_its_secret() {
    let test = "operations_vault_lost_with_all_its_nodes_and_its_secret";
    let Some(server) = cluster(test).await else { return };
    let Some(lost) =
        Vault::start(test, VaultClusterOptions { nodes: 2, ..VaultClusterOptions::default() })
            .await
    else {
        return;
    };
    // A Service may route to a standby node.
    put_all(&server, &lost, &lost.address(1 - lost.leader().await)).await;
    let (fleet, agent): (_, Agent) = enroll_agent(&source(&server, "")).await;
    let (backup, root, keys) =
        (back_up_complete(&agent).await, lost.root.clone(), lost.keys.clone());
    drop(lost);
    server.delete(KEYS).await;

    // In a new cluster, the keys have a different prefix.
    let (prefix, plan) = (
        "k8s.new-uid.demo.vault",
        VaultClusterOptions { nodes: 3, retries_join: true, ..VaultClusterOptions::default() },
    );
    let mut fresh = Vault::empty(test, plan).await.expect("it started once");
    put(&server, &binding(&fresh.address(0), prefix, "raft")).await;
    let (kek, admin, safety) =
        (kek_flag(&agent), server.kubeconfig("admin"), fleet.scratch("safety"));
    let (backup, nodes) = (format!("{}@{backup}", agent.cluster), fresh.addresses().join(","));
    let variables = [
        ("CLUSTER", &*agent.cluster),
        ("POINT", &backup),
        ("DECRYPT", &kek),
        ("FROM", ""),
        ("KUBECONFIG", text(&admin)),
        ("BINDING", "demo/vault"),
        ("NODES", &nodes),
        ("SAFETY", text(&safety)),
    ];
    let mut page = Runbook::open(&fleet, "vault.md#restore-a-lost-vault", &fleet.addresses());
    assert!(page.run(&variables).await.contains(" complete"));
    assert!(page.run(&variables).await.contains("2 to create"));
    let printed = match select(
        Box::pin(page.run(&variables)),
        Box::pin(run_unsealer(&server, &fresh, prefix)),
    )
    .await
    {
        Either::Left((printed, _)) => printed,
        Either::Right(_) => unreachable!("it never ends"),
    };
    assert!(printed.contains("all equal") && printed.contains("3 nodes serving"), "{printed}");
    let printed = page.run(&variables).await;
    assert!(printed.contains("2 already equal"), "{printed}");
    let _without_kubevault = page.split(5);
    page.finish();
    assert_eq!(stored_unseal_keys(&server, prefix).await, keys);

    // The restored three-node Vault survives the loss of its leader, and the keys in the Secret
    // unseal that node again.
    (fresh.root, fresh.keys) = (root, keys);
    fresh.wait_for_all_voters().await;
    let leader = fresh.leader().await;
    fresh.kill(leader);
    assert_eq!(fresh.get("secret/first").await["is"], "there");
    fresh.start_node(leader).await;
    fresh.unseal(leader).await;
}
