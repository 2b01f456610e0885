//! Tests of custom resources whose CRDs changed or have differing versions, against a real API
//! server and etcd.

use proto_types::Code;
use serde_json::{Value, json};
use tests::KubeServer;
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Builds a CRD for `kind` in the `port.example` group with these versions.
fn definition(kind: &str, versions: &Value) -> Value {
    let singular = kind.to_lowercase();
    let plural = format!("{singular}s");
    json!({"metadata": {"name": format!("{plural}.port.example")},
        "spec": {"group": "port.example", "scope": "Namespaced", "versions": versions,
            "names": {"kind": kind, "plural": plural, "singular": singular}}})
}

async fn create(server: &KubeServer, url: &str, object: &Value) {
    until("its kind is served", async || server.request("POST", url, Some(object)).await.ok())
        .await;
}

#[tests::second_tier]
async fn kubernetes_new_schema_defaults_are_not_conflicts() {
    let test = "kubernetes_new_schema_defaults_are_not_conflicts";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let text = || json!({"type": "string"});
    let versions = |rig: Value, sail: Value| {
        let mast =
            json!({"type": "object", "properties": {"height": {"type": "integer"}, "sail": sail}});
        let spec = json!({"type": "object", "properties": {"rig": rig,
            "masts": {"type": "array", "items": mast}}});
        json!([{"name": "v1", "served": true, "storage": true, "schema":
            {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}])
    };
    server.create(DEFINITIONS, &definition("Ship", &versions(text(), text()))).await;
    let ships = "/apis/port.example/v1/namespaces/shop/ships";
    for name in ["untouched", "changed", "lost"] {
        let ship = json!({"apiVersion": "port.example/v1", "kind": "Ship", "metadata": {"name": name},
            "spec": {"masts": [{"height": 20}]}});
        create(&server, ships, &ship).await;
    }
    assert_eq!(agent.backup().await, 1);

    // An operator upgrade adds defaults to the schema.
    let path = format!("{DEFINITIONS}/ships.port.example");
    let by_default = |value: &str| json!({"type": "string", "default": value});
    let mut newer = server.get(&path).await;
    newer["spec"]["versions"] = versions(by_default("sloop"), by_default("main"));
    server.request("PUT", &path, Some(&newer)).await.expect("it is changed");
    let ship = |name: &str| format!("{ships}/{name}");
    until("the defaults count", async || {
        (server.get(&ship("untouched")).await["spec"]["rig"] == "sloop").then_some(())
    })
    .await;
    let mut changed = server.get(&ship("changed")).await;
    changed["spec"]["rig"] = json!("ketch");
    server.request("PUT", &ship("changed"), Some(&changed)).await.expect("it is changed");
    server.delete(&ship("lost")).await;

    let refused = restore(&agent, &server, &["-n", "shop"]).await;
    refused.assert_refused("one was changed", Code::Conflict, &["of 1 item,", "Ship/shop/changed"]);
    let part = ["-n", "shop", "--on-conflict", "skip"];
    let report = restore(&agent, &server, &part).await.success().json();
    for (name, expected) in
        [("untouched", "unchanged"), ("changed", "skipped"), ("lost", "created")]
    {
        let path = format!("port.example/Ship/shop/{name}");
        assert_eq!(outcome(&report, &path), expected, "{path}: {}", note(&report, &path));
    }
    let message = note(&report, "port.example/Ship/shop/changed");
    assert!(message.ends_with(": spec.rig"), "{message}");
    let part = ["-n", "shop", "--on-conflict", "overwrite"];
    let report = restore(&agent, &server, &part).await.success().json();
    assert_eq!(outcome(&report, "port.example/Ship/shop/changed"), "overwritten");
    assert_eq!(server.get(&ship("changed")).await["spec"]["rig"], "sloop");

    // Once the original CRD is restored, no defaulted values remain.
    let all = ["--on-conflict", "overwrite"];
    let _ = restore(&agent, &server, &all).await.success();
    for name in ["untouched", "changed", "lost"] {
        let spec = server.get(&ship(name)).await["spec"].clone();
        assert_eq!(spec, json!({"masts": [{"height": 20}]}), "{name}");
    }
}

#[tests::second_tier]
async fn kubernetes_status_survives_differing_subresources() {
    let test = "kubernetes_status_survives_differing_subresources";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let any = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = |name: &str, is_stored: bool, has_door: bool| {
        let doors = if has_door { json!({"status": {}}) } else { json!({}) };
        json!({"name": name, "served": true, "storage": is_stored, "schema": any, "subresources": doors})
    };
    let kept = json!({"phase": "AtSea"});
    let mut paths = Vec::new();
    // In a version without the status subresource, status can be set on create, whichever version
    // is stored.
    for (kind, versions, written) in [
        ("Crane", json!([version("v1", true, true), version("v1beta1", false, false)]), "v1beta1"),
        ("Quay", json!([version("v1", false, true), version("v1beta1", true, false)]), "v1beta1"),
        ("Berth", json!([version("v1", true, false), version("v1beta1", false, true)]), "v1"),
    ] {
        server.create(DEFINITIONS, &definition(kind, &versions)).await;
        let plural = format!("{}s", kind.to_lowercase());
        let all = format!("/apis/port.example/{written}/namespaces/shop/{plural}");
        let object = json!({"apiVersion": format!("port.example/{written}"), "kind": kind,
            "metadata": {"name": "one"}, "spec": {"size": 7}, "status": kept});
        create(&server, &all, &object).await;
        paths.push((kind, format!("{all}/one")));
    }
    assert_eq!(agent.backup().await, 1);
    for (_, path) in &paths {
        assert_eq!(server.get(path).await["status"], kept, "{path}");
        server.delete(path).await;
    }
    let report = restore(&agent, &server, &[]).await.success().json();
    for (kind, path) in &paths {
        assert_eq!(outcome(&report, &format!("port.example/{kind}/shop/one")), "created");
        assert_eq!(server.get(path).await["status"], kept, "{path}");
    }
    // Status also survives in a copy that is restored together with its CRD.
    for definition in ["cranes", "quays", "berths"] {
        server.delete(&format!("{DEFINITIONS}/{definition}.port.example")).await;
    }
    let gone = async || {
        let left = server.get(DEFINITIONS).await["items"].as_array().map_or(0, Vec::len);
        (left == 0).then_some(())
    };
    until("the kinds are gone", gone).await;
    let copy = ["-n", "shop", "--map-namespace", "shop=yard"];
    let _ = restore(&agent, &server, &copy).await.success();
    for (_, path) in &paths {
        let copied = path.replace("/shop/", "/yard/");
        assert_eq!(server.get(&copied).await["status"], kept, "{copied}");
    }
}
