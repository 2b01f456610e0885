//! Tests backup and restore of custom resources that were written before their CRD's storage
//! version changed.

use serde_json::{Value, json};
use tests::wait::{until, until_true};
use tests::{Agent, KubeServer, SharedFleet};

use crate::kubernetes::backup::{newest_contains, source};
use crate::kubernetes::restore::{note, outcome, restore};

const TANKS: &str = "/apis/up.example";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Builds a CRD with the given versions, each with a field of its own. The last one is the storage
/// version.
fn definition(versions: &[(&str, &str)]) -> Value {
    let version = |place: usize, (name, field): &(&str, &str)| {
        let text = json!({"type": "string"});
        let added = json!({"type": "string", "default": format!("by {name}")});
        let fields = json!({"both": text, *field: text, format!("{name}-added"): added});
        json!({"name": name, "served": true, "storage": place + 1 == versions.len(),
            "schema": {"openAPIV3Schema": {"type": "object", "properties":
                {"spec": {"type": "object", "properties": fields}}}}})
    };
    let versions: Vec<Value> = versions.iter().enumerate().map(|(i, v)| version(i, v)).collect();
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "tanks.up.example"},
        "spec": {"group": "up.example", "scope": "Namespaced", "conversion": {"strategy": "None"},
            "names": {"kind": "Tank", "plural": "tanks", "singular": "tank"}, "versions": versions}})
}

async fn create_tank(server: &KubeServer, version: &str, name: &str, field: &str) {
    let tank = json!({"apiVersion": format!("up.example/{version}"), "kind": "Tank",
        "metadata": {"name": name}, "spec": {"both": "b", field: "precious"}});
    let all = format!("{TANKS}/{version}/namespaces/default/tanks");
    until("its version is served", async || server.request("POST", &all, Some(&tank)).await.ok())
        .await;
}

/// Returns the `spec` of a `Tank` in the latest backup.
async fn backed_up_spec(agent: &Agent, name: &str) -> Value {
    let files = tempfile::tempdir().expect("a directory can be made").keep().join("files");
    let _ = agent.restore(&["--include", "Tank"], &files).await.success();
    let text = std::fs::read_to_string(files.join("up.example/Tank/default").join(name));
    let object: Value = serde_json::from_str(&text.expect("a file")).expect("an object");
    object["spec"].clone()
}

#[tests::second_tier]
async fn kubernetes_fields_of_an_earlier_stored_version_survive() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_fields_of_an_earlier_stored_version_survive";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    server.create(DEFINITIONS, &definition(&[("v1", "old")])).await;
    create_tank(&server, "v1", "first", "old").await;
    let fleet = SharedFleet::fleet().await;
    let tables = source(&server, "admin", "");
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    // An agent that watches the cluster must notice the new version.
    let followed = tempfile::tempdir().expect("a directory can be made").keep();
    let tables = tables.replace("on_change = false", "on_change = true");
    let follower =
        Agent::enroll_with(&fleet, &format!("{}-too", fleet.cluster()), &followed, &tables).await;
    let follower_has = async |name: &str| {
        newest_contains(&follower, &format!("up.example/Tank/default/{name}")).await
    };
    until_true("the follower has a backup", async || follower_has("first").await).await;
    agent.backup().await;

    let both = definition(&[("v1", "old"), ("v2", "new")]);
    server.apply(&format!("{DEFINITIONS}/tanks.up.example"), &both).await;
    create_tank(&server, "v2", "second", "new").await;
    let expected = [
        ("first", json!({"both": "b", "old": "precious", "v1-added": "by v1"})),
        ("second", json!({"both": "b", "new": "precious", "v2-added": "by v2"})),
    ];
    agent.backup().await;
    for (name, spec) in &expected {
        assert_eq!(backed_up_spec(&agent, name).await, *spec);
    }
    for (name, spec) in &expected {
        until_true("the follower has it", async || {
            follower_has(name).await && backed_up_spec(&follower, name).await == *spec
        })
        .await;
    }

    // With v2 as the storage version, the API server drops fields that exist only in v1. The
    // restore reports this.
    server.delete(&format!("{TANKS}/v1/namespaces/default/tanks/first")).await;
    let report = restore(&agent, &server, &[]).await.json();
    let name = "up.example/Tank/default/first";
    assert_eq!(outcome(&report, name), "not-equal");
    assert!(note(&report, name).contains("spec.old"), "{}", note(&report, name));
    assert_eq!(outcome(&report, "up.example/Tank/default/second"), "unchanged");
}
