//! Backs up a Vault behind a Service with the chart's values, and restores it from outside the cluster.

use std::path::Path;

use serde_json::json;
use tests::servers::peers;

use crate::fleet::CLUSTER;
use crate::scenario::{BackgroundScript, Scenario, or_skip};

/// Sets up Kubernetes auth, and the policy, role and Secret of docs/vault.md.
const SET_UP: &str = r#"
vault operator init -key-shares 1 -key-threshold 1 -format json > init.json
vault operator unseal "$(jq -r '.unseal_keys_b64[0]' init.json)"
jq -r .root_token init.json > .vault-token
until vault secrets enable -path secret kv-v2; do sleep 1; done
until vault kv put secret/db password=old; do sleep 1; done
vault auth enable kubernetes
kubectl create clusterrolebinding vault --clusterrole system:auth-delegator --serviceaccount vault:default
kubectl -n vault get configmap kube-root-ca.crt -o 'jsonpath={.data.ca\.crt}' > ca.crt
vault write auth/kubernetes/config kubernetes_ca_cert=@ca.crt token_reviewer_jwt="$(kubectl -n vault create token default)" \
    kubernetes_host="$(kubectl config view --minify -o 'jsonpath={..server}')"
echo 'path "sys/storage/raft/snapshot" { capabilities = ["read"] }' | vault policy write strongroom -
vault write auth/kubernetes/role/strongroom token_policies=strongroom token_ttl=1h \
    bound_service_account_names=strongroom-agent bound_service_account_namespaces=strongroom-agent
kubectl -n strongroom-agent create secret generic vault-keys --from-file init.json"#;

/// Starts an empty Vault on the node, behind a pod on the node's network. Vault has no image here.
fn start_vault(scenario: &Scenario, program: &Path) -> BackgroundScript {
    let listener =
        |host: &str| json!({"tcp": {"address": format!("{host}:8200"), "tls_disable": true}});
    let config = json!({"disable_mlock": true, "storage": {"raft": {"path": "raft"}},
        "api_addr": "http://vault-0.vault-internal:8200", "cluster_addr": "https://127.0.0.1:8201",
        "listener": [listener("127.0.0.1"), listener(&scenario.node_address())]});
    scenario.write("vault.json", config);
    scenario.run("rm -rf raft; mkdir raft; kubectl create namespace vault");
    let server = format!("exec '{}' server -config vault.json &> vault.log", program.display());
    let server = scenario.spawn(&server);
    scenario.until_output("kubectl -n vault get serviceaccount -o name", "default");
    scenario.run(&format!(
        r#"kubectl -n vault run vault-0 --image {} --overrides '{{"spec": {{"hostNetwork": true}}}}'
           kubectl -n vault expose pod vault-0 --name vault-active --port 8200
           kubectl -n vault wait pod vault-0 --for condition=Ready --timeout 2m"#,
        scenario.cluster().pause_image()
    ));
    scenario.until_output("curl -sS --noproxy '*' http://127.0.0.1:8200/v1/sys/init", "false");
    server
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn vault_behind_a_service_is_restored_by_port_forwarding() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(()) = or_skip(scenario.cluster().require_own()) else { return };
    let Some(program) = or_skip(peers::server("vault", "1.21.4")) else { return };
    let vault = |script: &str| {
        let program = program.display();
        format!("vault() {{ VAULT_ADDR=http://127.0.0.1:8200 '{program}' \"$@\"; }}\n{script}")
    };
    let password = || scenario.attempt(&vault("vault kv get -field password secret/db")).stdout;
    scenario.defer("kubectl delete --ignore-not-found namespace/vault clusterrolebinding/vault");
    let server = start_vault(&scenario, &program);
    scenario.run(&vault(SET_UP));
    scenario.start_fleet(1, "");
    scenario.protect_cluster(
        "--set vault.enabled=true,vault.tlsDisable=true,vault.keysSecret.name=vault-keys",
    );
    scenario.save_cluster_key();
    scenario.run(&format!("strongroom backup export {CLUSTER} --out backup.srx"));
    assert_ne!(scenario.attempt("getent hosts vault-active.vault.svc").exit, 0);

    let restore = "strongroom restore --from backup.srx --to-vault --kek kek.key";
    for flags in ["--include secret/db", "--on-conflict overwrite --yes"] {
        scenario.run(&vault("vault kv metadata delete secret/db"));
        scenario.run(&format!("{restore} {flags}"));
        assert_eq!(password(), "old", "{flags}");
    }

    // Another cluster has a Service of the same name.
    drop(server);
    scenario.cluster().replace();
    let _server = start_vault(&scenario, &program);
    let restore = format!("{restore} --keys-to keys.json --yes");
    let refused = scenario.attempt(&restore);
    let command = "`kubectl port-forward -n vault service/vault-active 8200:8200`";
    assert!(refused.stderr.contains(command) && password().is_empty(), "{refused:?}");
    scenario.run(&format!("{restore} --into-cluster \"$(kubectl config get-clusters | tail -1)\""));
    assert_eq!(password(), "old");
}
