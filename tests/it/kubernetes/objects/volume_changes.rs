//! Tests for PersistentVolumes that changed since the backup, and for ephemeral volumes that a pod
//! owns.

use serde_json::{Value, json};
use tests::KubeServer;
use tests::wait::until;

use crate::advice::kubernetes::terminal;
use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";

fn volume(name: &str, claim: &str, policy: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"storageClassName": "disks",
        "capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
        "claimRef": {"namespace": "shop", "name": claim},
        "persistentVolumeReclaimPolicy": policy, "hostPath": {"path": "/nowhere"}}})
}

fn claim(name: &str, volume: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"storageClassName": "disks", "volumeName": volume,
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}})
}

async fn wait_until_bound(server: &KubeServer, volume: &str, claim: &str) {
    until("they are bound", async || {
        let phase = async |path: String| server.get(&path).await["status"]["phase"] == "Bound";
        let is_bound = phase(format!("{VOLUMES}/{volume}")).await;
        (is_bound && phase(format!("{CLAIMS}/{claim}")).await).then_some(())
    })
    .await;
}

async fn prepare(server: &mut KubeServer) {
    server.start_controllers();
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let class = json!({"metadata": {"name": "disks"}, "provisioner": "disk.example",
        "allowVolumeExpansion": true});
    server.create("/apis/storage.k8s.io/v1/storageclasses", &class).await;
}

#[tests::second_tier]
async fn kubernetes_a_bound_volume_keeps_its_size_and_its_data() {
    let test = "kubernetes_a_bound_volume_keeps_its_size_and_its_data";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    prepare(&mut server).await;
    server.create(VOLUMES, &volume("disk", "data", "Delete")).await;
    server.create(CLAIMS, &claim("data", "disk")).await;
    wait_until_bound(&server, "disk", "data").await;
    assert_eq!(agent.backup().await, 1);

    // Expand the volume, set it to `Retain`, and add labels.
    let (disk, data) = (format!("{VOLUMES}/disk"), format!("{CLAIMS}/data"));
    let labels = json!({"new": "1"});
    let grown = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "labels": labels}, "spec": {"resources": {"requests": {"storage": "4Gi"}}}});
    server.apply(&data, &grown).await;
    let grown = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "disk", "labels": labels},
        "spec": {"capacity": {"storage": "4Gi"}, "persistentVolumeReclaimPolicy": "Retain"}});
    server.apply(&disk, &grown).await;
    let report = restore(&agent, &server, &["--on-conflict", "overwrite"]).await.success().json();
    for (path, of, expected) in [
        (&disk, "core/PersistentVolume/disk", "Retain"),
        (&data, "core/PersistentVolumeClaim/shop/data", "4Gi"),
    ] {
        assert_eq!(outcome(&report, of), "overwritten", "{}", note(&report, of));
        assert!(note(&report, of).contains(expected), "{}", note(&report, of));
        assert_eq!(server.get(path).await["metadata"]["labels"], Value::Null);
    }
    let spec = server.get(&disk).await["spec"].clone();
    assert_eq!(spec["capacity"]["storage"], "4Gi");
    assert_eq!(spec["persistentVolumeReclaimPolicy"], "Retain");
    let requested = server.get(&data).await["spec"]["resources"]["requests"]["storage"].clone();
    assert_eq!(requested, "4Gi");
    // A second restore has nothing to do.
    let report = restore(&agent, &server, &[]).await.success().json();
    assert_eq!(outcome(&report, "core/PersistentVolume/disk"), "unchanged");
}

#[tests::second_tier]
async fn kubernetes_the_volume_of_skipped_pvc_is_skipped() {
    let test = "kubernetes_the_volume_of_skipped_pvc_is_skipped";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    prepare(&mut server).await;
    // A pod owned by a workload, which is never backed up.
    let labels = json!({"app": "e"});
    let containers = json!([{"name": "c", "image": "i"}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let workload = json!({"metadata": {"name": "e"}, "spec": {"serviceName": "e",
        "selector": {"matchLabels": labels}, "template": template}});
    let workload = server.create("/apis/apps/v1/namespaces/shop/statefulsets", &workload).await;
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "e",
        "uid": workload["metadata"]["uid"], "controller": true});
    let pod = json!({"metadata": {"name": "e-0", "ownerReferences": [owner]}, "spec": {
        "terminationGracePeriodSeconds": 0, "containers": containers}});
    let pods = "/api/v1/namespaces/shop/pods";
    let pod = server.create(pods, &pod).await;
    let mut scratch = claim("e-0-scratch", "scratch");
    scratch["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Pod", "name": "e-0",
        "uid": pod["metadata"]["uid"], "controller": true}]);
    server.create(VOLUMES, &volume("scratch", "e-0-scratch", "Retain")).await;
    server.create(CLAIMS, &scratch).await;
    wait_until_bound(&server, "scratch", "e-0-scratch").await;
    assert_eq!(agent.backup().await, 1);
    let gone =
        [format!("{pods}/e-0"), format!("{CLAIMS}/e-0-scratch"), format!("{VOLUMES}/scratch")];
    for path in &gone {
        let _ = server.request("DELETE", path, None).await;
        until("it is gone", async || (!server.has(path).await).then_some(())).await;
    }

    // It is an error if every selected object is skipped.
    let refused = restore(&agent, &server, &["--kind", "PersistentVolume"]).await;
    let (code, message) = refused.error();
    assert_eq!((refused.exit, &*code), (5, "NOTHING_MATCHES"), "{message}");
    assert!(message.contains("PVC"), "{message}");
    for chosen in [&["-n", "shop"][..], &[]] {
        let report = restore(&agent, &server, chosen).await.success().json();
        assert!(!server.has(&gone[2]).await, "{chosen:?}");
        if chosen.is_empty() {
            let text = note(&report, "core/PersistentVolume/scratch");
            assert!(text.contains("PVC"), "{text}");
        }
    }
    // An explicitly included volume is restored.
    let name = "core/PersistentVolume/scratch";
    let report = restore(&agent, &server, &["--include", name]).await.success().json();
    assert_eq!(outcome(&report, name), "created");
}

#[tests::second_tier]
async fn kubernetes_held_volume_is_not_restored_as_reserved() {
    let test = "kubernetes_held_volume_is_not_restored_as_reserved";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    for name in ["held", "reserved"] {
        server.create(VOLUMES, &volume(name, name, "Retain")).await;
    }
    let script = r#"merge '{status: {phase: Bound}}' pv held --subresource status; backup
        for name in held reserved; do merge '{metadata: {finalizers: null}}' pv $name; done
        kubectl delete pv --all; restore --kind pv"#;
    let report = terminal(&agent, &server, "shop").script(script).await;
    assert!(report.contains("no PVC in the backup uses them: held"), "{report}");
    assert!(!server.has(&format!("{VOLUMES}/held")).await);
    assert!(server.has(&format!("{VOLUMES}/reserved")).await);
}
