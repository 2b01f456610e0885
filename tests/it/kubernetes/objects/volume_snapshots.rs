//! Tests restoring CSI `VolumeSnapshot` objects, whose data stays in the storage backend. The test
//! acts as the snapshot controller.

use serde_json::{Value, json};
use tests::KubeServer;
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

const API: &str = "/apis/snapshot.storage.k8s.io/v1";

fn definition(kind: &str, plural: &str, scope: &str) -> Value {
    json!({"metadata": {"name": format!("{plural}.snapshot.storage.k8s.io"),
            "annotations": {"api-approved.kubernetes.io": "https://github.com/kubernetes-csi/external-snapshotter/pull/814"}},
        "spec": {"group": "snapshot.storage.k8s.io", "scope": scope,
            "names": {"kind": kind, "plural": plural, "singular": kind.to_lowercase()},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}})
}

/// Creates a `VolumeSnapshot`, and the `VolumeSnapshotContent` that the controller and CSI driver
/// would create for it. Returns the API paths of both.
async fn create_snapshot(server: &KubeServer, name: &str) -> (String, String) {
    let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
        "metadata": {"name": name}, "spec": {"source": {"persistentVolumeClaimName": "data"}}});
    let all = format!("{API}/namespaces/shop/volumesnapshots");
    let made = until("its kind is served", async || {
        server.request("POST", &all, Some(&snapshot)).await.ok()
    })
    .await;
    let uid = made["metadata"]["uid"].as_str().expect("a uid");
    let content = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent",
        "metadata": {"name": format!("snapcontent-{uid}")},
        "spec": {"deletionPolicy": "Delete", "driver": "disk.example", "source": {"volumeHandle": "vol-1"},
            "volumeSnapshotRef": {"namespace": "shop", "name": name, "uid": uid}}});
    let contents = format!("{API}/volumesnapshotcontents");
    let mut content = until("its kind is served", async || {
        server.request("POST", &contents, Some(&content)).await.ok()
    })
    .await;
    let path = format!("{contents}/snapcontent-{uid}");
    content["status"] = json!({"readyToUse": true, "snapshotHandle": format!("snap-of-{name}")});
    server.request("PUT", &format!("{path}/status"), Some(&content)).await.expect("a status");
    (format!("{all}/{name}"), path)
}

#[tests::second_tier]
async fn kubernetes_snapshots_of_volumes_are_restored_as_preprovisioned() {
    let test = "kubernetes_snapshots_of_volumes_are_restored_as_preprovisioned";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    for (kind, plural, scope) in [
        ("VolumeSnapshot", "volumesnapshots", "Namespaced"),
        ("VolumeSnapshotContent", "volumesnapshotcontents", "Cluster"),
    ] {
        server.create(definitions, &definition(kind, plural, scope)).await;
    }
    let (lost, lost_content) = create_snapshot(&server, "lost").await;
    let (bound, bound_content) = create_snapshot(&server, "bound").await;
    let (kept, _) = create_snapshot(&server, "kept").await;
    assert_eq!(agent.backup().await, 1);

    for path in [&lost, &lost_content, &bound] {
        server.delete(path).await;
    }
    let of = |path: &str| {
        let name = path.rsplit('/').next().expect("a name");
        let (kind, namespace) = match name.starts_with("snapcontent-") {
            true => ("VolumeSnapshotContent", ""),
            false => ("VolumeSnapshot", "shop/"),
        };
        format!("snapshot.storage.k8s.io/{kind}/{namespace}{name}")
    };
    // The content object is cluster-scoped, and is restored with the snapshot that refers to it.
    let report = restore(&agent, &server, &["-n", "shop"]).await.success().json();
    for path in [&lost, &lost_content] {
        assert_eq!(outcome(&report, &of(path)), "created", "{}", note(&report, &of(path)));
    }
    let name = lost_content.rsplit('/').next().expect("a name");
    let there = server.get(&lost).await;
    assert_eq!(there["spec"]["source"], json!({"volumeSnapshotContentName": name}));
    let mut content = server.get(&lost_content).await;
    assert_eq!(content["spec"]["source"], json!({"snapshotHandle": "snap-of-lost"}));
    assert_eq!(content["spec"]["volumeSnapshotRef"], json!({"namespace": "shop", "name": "lost"}));
    // This snapshot's content object still exists and is bound to the deleted snapshot.
    assert_eq!(outcome(&report, &of(&bound)), "skipped");
    let message = note(&report, &of(&bound));
    assert!(message.contains("deletionPolicy") && message.contains("Retain"), "{message}");
    assert!(!server.has(&bound).await);

    // Once the controller has bound the restored objects, they are unchanged, as is the snapshot
    // that was never deleted.
    content["spec"]["volumeSnapshotRef"]["uid"] = there["metadata"]["uid"].clone();
    server.request("PUT", &lost_content, Some(&content)).await.expect("it is bound");
    server.delete(&bound_content).await;
    let report = restore(&agent, &server, &[]).await.success().json();
    for path in [&lost, &lost_content, &kept] {
        assert_eq!(outcome(&report, &of(path)), "unchanged", "{}", note(&report, &of(path)));
    }
    assert_eq!(outcome(&report, &of(&bound)), "created");
    let source = server.get(&kept).await["spec"]["source"].clone();
    assert_eq!(source, json!({"persistentVolumeClaimName": "data"}));
}
