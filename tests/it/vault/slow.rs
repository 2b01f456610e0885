//! Tests that a Vault that is sealed or does not answer delays no other source.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::wait::until_with_timeout;
use tests::{Agent, KubeServer};

use crate::kubernetes::backup::{items, newest};
use crate::vault::backup::{enroll_agent, item, show, table};

async fn wait_for_item(agent: &Agent, path: &str) {
    until_with_timeout(Duration::from_secs(90), path, async || {
        let has_backup = newest(agent).await > 0;
        (has_backup && items(agent).await.iter().any(|(item, _)| item == path)).then_some(())
    })
    .await;
}

#[tests::second_tier]
async fn vault_that_is_not_ready_delays_no_other_source() {
    let test = "vault_that_is_not_ready_delays_no_other_source";
    let Some(mut vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    let (directory, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    let sources = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {:?}\n\
         [[sources]]\nkind = \"directory\"\npath = {:?}\n{}wait_seconds = 3600\n",
        server.kubeconfig("admin"),
        files.path(),
        table(&vault).await
    );
    std::fs::write(files.path().join("first"), "1").unwrap();
    let (_fleet, agent) = enroll_agent(&sources).await;
    wait_for_item(&agent, "first").await;
    let create_namespace = async |name: &str| {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await;
        wait_for_item(&agent, &format!("core/Namespace/{name}")).await;
    };

    vault.put("secret/late", json!({"k": "v"})).await;
    vault.call("PUT", "sys/seal", json!({})).await;
    std::fs::write(files.path().join("second"), "2").unwrap();
    let (sequence, ()) = tokio::join!(agent.backup(), async {
        wait_for_item(&agent, "second").await;
        create_namespace("while-sealed").await;
        vault.signal(0, Signal::STOP);
        create_namespace("while-frozen").await;
        vault.signal(0, Signal::CONT);
        vault.unseal(0).await;
    });

    let shown = show(&agent, sequence).await;
    let states = shown["proofs"].as_array().unwrap().iter().map(|status| &status["state"]);
    assert_eq!(states.collect::<Vec<_>>(), ["proved"; 3], "{}", agent.log().tail());
    assert!(!item(&shown, "secret/late").is_null(), "{shown}");
}
