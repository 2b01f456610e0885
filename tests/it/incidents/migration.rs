//! A migration to a cluster that has another registry and another storage driver.

use serde_json::{Value, json};
use tests::{Cli, KubeServer};

use crate::kubernetes::restore::arguments_by;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
const MAPPINGS: &str = "--map-image docker.io=mirror.example.com --map-storage-class nfs=shared \
    --map-storage-class gp2=standard";

const OBJECTS: &str = "
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: gp2, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}
  provisioner: old.example.com
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec: {storageClassName: gp2, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi},
    claimRef: {namespace: shop, name: data}, csi: {driver: old.example.com, volumeHandle: a}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: share}
  spec: {storageClassName: nfs, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi},
    claimRef: {namespace: shop, name: files},
    csi: {driver: nfs.example.com, volumeHandle: b, volumeAttributes: {imageName: vol-1}}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {storageClassName: gp2, volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: files}
  spec: {storageClassName: nfs, volumeName: share, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: disks}, spec: {hard: {gp2.storageclass.storage.k8s.io/requests.storage: 5Gi}}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    selector: {matchLabels: {image: web}}
    template:
      metadata: {labels: {image: web}}
      spec: {containers: [{name: web, image: 'nginx:1'}, {name: log, image: index.docker.io/team/log}]}
- {apiVersion: example.com/v1, kind: Machine, metadata: {name: vm}, spec: {imageName: ubuntu-24.04, agentImage: docker.io/team/agent, helper: busybox}}
- {apiVersion: kafka.strimzi.io/v1, kind: KafkaNodePool, metadata: {name: a}, spec: {storage: {class: gp2}}}
";

#[tests::second_tier]
async fn incident_migration_to_another_registry_and_driver() {
    let test = "incident_migration_to_another_registry_and_driver";
    let Some(old) = KubeShell::start(test, &[]).await else { return };
    old.define("example.com", "Machine", false).await;
    old.define("kafka.strimzi.io", "KafkaNodePool", false).await;
    old.create(OBJECTS).await;
    old.agent.backup().await;
    let new = KubeServer::start(test, &old.agent.directory().join("new")).await.expect("a server");
    for (name, driver, is_default) in [("standard", "new", "true"), ("shared", "nfs", "false")] {
        let metadata = json!({"name": name, "annotations": {DEFAULT: is_default}});
        let class = json!({"metadata": metadata, "provisioner": format!("{driver}.example.com")});
        new.create(CLASSES, &class).await;
    }
    let restore = async |flags: &str| -> Value {
        let flags = format!("--into-cluster test --on-conflict overwrite {flags}");
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let arguments = arguments_by(&old.agent, &new.kubeconfig("admin"), &flags);
        let mut command = old.agent.cli.command(&arguments);
        command.current_dir(old.agent.directory());
        Cli::finish(command).await.success().json()
    };
    let warnings =
        async |flags: &str| restore(&format!("{flags} --dry-run")).await["warnings"].clone();

    // The first attempts have no mapping, and then a mistyped one.
    assert_mentions(warnings("-n shop").await, &["(gp2, standard)"]);
    let mistyped = "-n shop --map-storage-class gp2=standrad";
    assert_mentions(
        warnings(mistyped).await,
        &["standrad does not exist", "old.example.com", "--exclude pv"],
    );
    let excluded = warnings(&format!("{mistyped} --exclude pv")).await.to_string();
    assert!(!excluded.contains("old.example.com"), "{excluded}");
    assert_mentions(
        warnings(MAPPINGS).await,
        &[
            "PersistentVolumeClaim/shop/data",
            "old.example.com",
            "StorageClass/gp2",
            "shop/disks",
            "/spec/imageName",
        ],
    );

    old.write(
        "rules.yaml",
        "rules: [{name: vm, kinds: [example.com/Machine], images: [/spec/helper]}]",
    );
    old.write("patch.yaml", "{version: v1, resourceModifierRules: [{conditions: {groupResource: 'machines.**'}, mergePatches: [{patchData: 'spec: {zone: b}'}]}]}");
    let flags = format!("{MAPPINGS} --rules rules.yaml --transform patch.yaml");
    restore(&flags).await;
    let spec = async |api: &str, object: &str| {
        new.get(&format!("/{api}/namespaces/shop/{object}")).await["spec"].clone()
    };
    let web = spec("apis/apps/v1", "deployments/web").await;
    let containers = &web["template"]["spec"]["containers"];
    assert_eq!(containers[0]["image"], "mirror.example.com/library/nginx:1");
    assert_eq!(containers[1]["image"], "mirror.example.com/team/log");
    assert_eq!(web["selector"]["matchLabels"]["image"], "web");
    assert_eq!(
        spec("apis/example.com/v1", "machines/vm").await,
        json!({"imageName": "ubuntu-24.04", "agentImage": "mirror.example.com/team/agent",
            "helper": "mirror.example.com/library/busybox", "zone": "b"})
    );
    assert_eq!(
        spec("apis/kafka.strimzi.io/v1", "kafkanodepools/a").await["storage"]["class"],
        "standard"
    );
    assert_eq!(
        spec("api/v1", "resourcequotas/disks").await["hard"],
        json!({"standard.storageclass.storage.k8s.io/requests.storage": "5Gi"})
    );

    // Only the volume whose driver the new class uses is kept.
    let data = spec("api/v1", "persistentvolumeclaims/data").await;
    assert_eq!(
        (&data["storageClassName"], &data["volumeName"]),
        (&json!("standard"), &Value::Null)
    );
    assert!(!new.has("/api/v1/persistentvolumes/disk").await);
    assert_eq!(spec("api/v1", "persistentvolumeclaims/files").await["volumeName"], "share");
    let share = new.get("/api/v1/persistentvolumes/share").await;
    assert_eq!(share["spec"]["storageClassName"], "shared");
    assert_eq!(share["spec"]["csi"]["volumeAttributes"]["imageName"], "vol-1");
    assert_eq!(
        new.get(&format!("{CLASSES}/gp2")).await["metadata"]["annotations"][DEFAULT],
        "false"
    );
    assert_eq!(restore(&flags).await["changed"], false);
}
