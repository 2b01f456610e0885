//! Tests storing the cluster key in a Secret on a real API server. The key outlives the agent's
//! volume, and loss and rotation are handled as they are for a key file.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::Cli;
use tests::wait::until;
use tests::{Agent, Fleet, KubeServer, SharedFleet, text};

use crate::kubernetes::backup::{account, apply, newest, source};
use crate::kubernetes::objects::terminating::{paste, recommended};
use crate::kubernetes::restore::restore;

const SECRET: &str = "/api/v1/namespaces/strongroom/secrets/strongroom-store-secret";

/// Returns the decoded value of `key` in the Secret.
async fn secret_value(server: &KubeServer, key: &str) -> Option<String> {
    let secret = server.get(SECRET).await;
    let value = secret["data"][key].as_str()?;
    let bytes = BASE64_STANDARD.decode(value).expect("base64");
    Some(String::from_utf8(bytes).expect("a key file is text"))
}

/// Returns the item paths of a backup, decrypted with the cluster key that is currently in the
/// Secret.
async fn items(agent: &Agent, fleet: &Fleet, server: &KubeServer, backup: u64) -> Vec<String> {
    let file = fleet.scratch("kek").join("kek.key");
    std::fs::write(&file, secret_value(server, "kek.key").await.expect("a KEK")).expect("a file");
    let backup = format!("{}@{backup}", agent.cluster);
    let shown = agent.cli.json(&["backup", "show", &backup, "--kek", text(&file)]).await;
    let items = shown["contents"].as_array().expect("contents").clone();
    items.iter().map(|item| item["path"].as_str().expect("a path").to_owned()).collect()
}

/// Applies the RBAC objects that `agent rbac` prints for this config.
async fn grant(server: &KubeServer, config: &str, kubeconfig: &Path, directory: &Path) {
    let file: PathBuf = directory.join("rights.toml");
    std::fs::write(&file, config).expect("a file");
    let admin = server.kubeconfig("admin");
    let asking = ["agent", "rbac", "--config", text(&file), "--kubeconfig", text(&admin)];
    let printed = Cli::without_user().json(&asking).await;
    for object in printed["objects"].as_array().expect("objects") {
        apply(server, object).await;
    }
    // The API server's authorizer picks up new permissions asynchronously, through a watch.
    let client = server.client_with(kubeconfig).await;
    until("the rights count", async || {
        let request = http::Request::get(SECRET).body(Vec::new()).expect("a request");
        match client.request::<Value>(request).await {
            Err(kube::Error::Api(status)) => (status.code == 404).then_some(()),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tests::second_tier]
async fn kubernetes_store_secret_survives_volume_loss_and_is_recreated() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_store_secret_survives_volume_loss_and_is_recreated";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let kubeconfig = account(&server, "strongroom-agent").await;
    let path = kubeconfig.display();
    let tables = format!(
        "[store_secret]\nnamespace = \"strongroom\"\nkubeconfig = \"{path}\"\n[[sources]]\n\
         kind = \"kubernetes\"\non_change = false\nkubeconfig = \"{path}\"\n"
    );
    let config = format!(
        "cluster = \"harbour\"\ncoordinators = [\"localhost:1\"]\nstate_dir = \".\"\n\
         recovery_key = \"r\"\n[tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n{tables}"
    );
    grant(&server, &config, &kubeconfig, &directory).await;

    let fleet = SharedFleet::fleet().await;
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    assert_eq!(agent.backup().await, 1);
    assert!(!agent.kek().exists(), "it moved into the Secret");
    let first = secret_value(&server, "kek.key").await.expect("a KEK");
    let taken = items(&agent, &fleet, &server, 1).await;
    assert!(taken.iter().any(|path| path == "core/Namespace/strongroom"), "{taken:?}");
    assert!(!taken.iter().any(|path| path.contains("store-secret")), "no object: {taken:?}");

    // A deleted Secret is recreated with a new key, which also decrypts the earlier backups.
    server.delete(SECRET).await;
    assert_eq!(agent.backup().await, 2);
    let second = secret_value(&server, "kek.key").await.expect("made by the agent");
    assert_ne!(first, second);
    let found = agent.findings().await;
    assert!(found.to_string().contains("store-secret-created"), "{found}");
    assert_eq!(items(&agent, &fleet, &server, 1).await, taken);

    // A user rotates the key.
    agent.cli.json(&["cluster", "rotate-kek", &agent.cluster]).await;
    until("it is rotated", async || {
        agent.backup().await;
        let now = secret_value(&server, "kek.key").await.expect("a KEK");
        (now != second && secret_value(&server, "kek.next").await.is_none()).then_some(())
    })
    .await;

    // Simulate a pod that moves to another node and loses its volume. Only the config remains.
    agent.kill();
    let config = std::fs::read(agent.config()).expect("its config");
    std::fs::remove_dir_all(agent.directory()).expect("removed");
    std::fs::create_dir(agent.directory()).expect("made");
    std::fs::write(agent.config(), config).expect("written");
    let before = newest(&agent).await;
    agent.start().await;
    assert_eq!(agent.backup().await, before + 1);
    let found = agent.findings().await.to_string();
    assert!(found.contains("signing-key-found"), "{found}");
    assert!(!found.contains("key-lineage-begun"), "it opens what was there before: {found}");
    assert_eq!(items(&agent, &fleet, &server, 1).await, taken);
}

#[tests::second_tier]
async fn kubernetes_cluster_key_of_a_terminating_namespace_is_reported() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_cluster_key_of_a_terminating_namespace_is_reported";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let path = "/api/v1/namespaces/strongroom";
    let install = async || {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": "strongroom"}})).await;
        server.create(&format!("{path}/configmaps"), &json!({"metadata": {"name": "agent"}})).await;
    };
    install().await;
    let tables = format!(
        "[store_secret]\nnamespace = \"strongroom\"\nkubeconfig = \"{}\"\n{}",
        server.kubeconfig("admin").display(),
        source(&server, "admin", "")
    );
    let fleet = SharedFleet::fleet().await;
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    agent.backup().await;
    server.delete(path).await;
    agent.backup().await;
    agent.kill();
    let key = secret_value(&server, "kek.key").await.expect("a KEK");
    std::fs::write(agent.kek(), &key).expect("written");
    server.delete(SECRET).await;
    server.delete(&format!("{path}/configmaps/agent")).await;
    let mut namespace = server.get(path).await;
    namespace["spec"]["finalizers"] = json!([]);
    server
        .request("PUT", &format!("{path}/finalize"), Some(&namespace))
        .await
        .expect("it is empty");

    // After a new installation, only the key is missing.
    install().await;
    let done = restore(&agent, &server, &["-n", "strongroom", "--backup", "2"]).await;
    done.assert_refused("the key is skipped", Code::Partial, &["strongroom-store-secret"]);
    let _ = paste(&agent.cli, &recommended(&done)).await.success();
    assert_eq!(secret_value(&server, "kek.key").await, Some(key));
}
