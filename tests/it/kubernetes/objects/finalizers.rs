//! Tests of restoring objects whose finalizers changed since the backup.

use serde_json::{Value, json};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

#[tests::second_tier]
async fn kubernetes_overwritten_objects_keep_current_finalizers() {
    let test = "kubernetes_overwritten_objects_keep_current_finalizers";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let maps = "/api/v1/namespaces/default/configmaps";
    let [gone, since] = ["example.com/detach", "example.com/delete-the-bucket"];
    let cases = [
        // A finalizer was added after the backup.
        ("put-on", json!([]), json!([since])),
        ("another", json!([gone]), json!([gone, since])),
        // A finalizer was removed, and its controller no longer exists.
        ("taken-off", json!([gone]), json!([])),
    ];
    for (name, before, _) in &cases {
        let map = json!({"metadata": {"name": name, "finalizers": before}, "data": {"k": "1"}});
        server.create(maps, &map).await;
    }
    assert_eq!(agent.backup().await, 1);
    for (name, _, now) in &cases {
        let path = format!("{maps}/{name}");
        let mut map = server.get(&path).await;
        map["metadata"]["finalizers"] = now.clone();
        map["data"] = json!({"k": "2", "more": "1"});
        server.request("PUT", &path, Some(&map)).await.expect("it is changed");
    }
    let report = restore(&agent, &server, &["--on-conflict", "overwrite"]).await.success().json();
    for (name, _, now) in &cases {
        let of = format!("core/ConfigMap/default/{name}");
        assert_eq!(outcome(&report, &of), "overwritten", "{}", note(&report, &of));
        let there = server.get(&format!("{maps}/{name}")).await;
        assert_eq!(there["data"], json!({"k": "1"}));
        let finalizers = there["metadata"]["finalizers"].clone();
        let finalizers = if finalizers == Value::Null { json!([]) } else { finalizers };
        assert_eq!(finalizers, *now, "{name}");
    }
}
