//! Tests that one command restores a backup with both files and Kubernetes objects, each to its own
//! target.

use std::path::Path;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::{Agent, KubeServer};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::restore;

const MAP: &str = "/api/v1/namespaces/shop/configmaps/app";

async fn restore_both(agent: &Agent, server: &KubeServer, to: &Path, more: &[&str]) -> CliOutput {
    let to = ["--to", to.to_str().expect("test paths are UTF-8")];
    restore(agent, server, &[&to[..], more].concat()).await
}

#[tests::second_tier]
async fn kubernetes_objects_and_files_restore_together() {
    let machine = tempfile::tempdir().expect("a directory can be made");
    std::fs::create_dir(machine.path().join("pki")).expect("made");
    std::fs::write(machine.path().join("pki/ca.key"), "a key").expect("written");
    let files = format!(
        "[[sources]]\nkind = \"directory\"\nname = \"machine\"\npath = \"{}\"\n",
        machine.path().display()
    );
    let test = "kubernetes_objects_and_files_restore_together";
    let Some((_fleet, server, agent)) = start_cluster(test, &files).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let map = json!({"metadata": {"name": "app"}, "data": {"greeting": "hello"}});
    server.create("/api/v1/namespaces/shop/configmaps", &map).await;
    assert_eq!(agent.backup().await, 1);

    // A conflict in the cluster also prevents any write to the directory.
    let changed = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "app"},
        "data": {"greeting": "changed"}});
    server.apply(MAP, &changed).await;
    let out = agent.directory().join("out");
    let refused = restore_both(&agent, &server, &out, &[]).await;
    refused.assert_refused("a conflict", Code::Conflict, &["core/ConfigMap/shop/app"]);
    for (more, code, expected) in [
        (&["--on-conflict", "recreate"][..], Code::InvalidArgument, "recreate"),
        (&["--kind", "ConfigMap"], Code::NothingMatches, "directory"),
        (&["--source", "machine"], Code::NothingMatches, "kubernetes"),
    ] {
        let refused = restore_both(&agent, &server, &out, more).await;
        refused.assert_refused(&format!("{more:?}"), code, &[expected]);
    }
    assert!(!out.exists());

    let looked = restore_both(&agent, &server, &out, &["--dry-run"]).await.success().json();
    let targets = looked["targets"].as_array().expect("targets");
    let kinds: Vec<&Value> = targets.iter().map(|target| &target["target"]).collect();
    assert_eq!(kinds, ["directory", "kubernetes"], "files come first");
    assert_eq!(targets[1]["totals"]["conflict"], 1);
    assert!(!out.exists());

    let done = restore_both(&agent, &server, &out, &["--on-conflict", "overwrite"]).await;
    let report = done.success().json();
    assert_eq!(report["changed"], true);
    // A single file source is restored without a subdirectory for its name.
    assert_eq!(std::fs::read(out.join("pki/ca.key")).expect("restored"), b"a key");
    assert_eq!(std::fs::read_dir(&out).expect("listed").count(), 1, "objects are in the cluster");
    assert_eq!(server.get(MAP).await["data"]["greeting"], "hello");
    let [files, cluster] = [0, 1].map(|place| report["targets"][place]["report"].clone());
    assert_eq!(files["safety_file"], Value::Null);
    assert!(cluster["safety_file"].is_string(), "{cluster}");
    assert!(files["compared"].as_u64() > Some(0) && cluster["compared"].as_u64() > Some(0));

    let again = restore_both(&agent, &server, &out, &[]).await.success().json();
    assert_eq!(again["changed"], false, "{again}");
}
