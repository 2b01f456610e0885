//! Deletes the namespace of a database whose volumes come from the real CSI host-path driver, and gets
//! the rows back from the volume guard.
//!
//! Run it with `tests/peers/install csi` and `tests/prove csi`.

use crate::fleet::CLUSTER;
use crate::scenario::{Scenario, or_skip};
use crate::volumes::{INSERT, MANIFESTS, ROWS, SYNC};

/// The driver and its sidecars. The programs are static, so they run from the node in any image.
const DRIVER: &str = r#"
{apiVersion: v1, kind: Namespace, metadata: {name: csi}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: csi, namespace: csi}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: csi}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: csi, namespace: csi}]
---
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: hostpath.csi.k8s.io}, spec: {attachRequired: false}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: csi}, provisioner: hostpath.csi.k8s.io}
---
apiVersion: v1
kind: Pod
metadata: {name: csi, namespace: csi}
spec:
  serviceAccountName: csi
  terminationGracePeriodSeconds: 1
  containers:
  - name: driver
    image: IMAGE
    command: [/programs/hostpathplugin, --endpoint=unix:///csi/csi.sock, --nodeid=node, --statedir=/disks, --enable-topology=false]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: programs, mountPath: /programs, readOnly: true}
    - {name: socket, mountPath: /csi}
    - {name: disks, mountPath: /disks}
    - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
  - name: provisioner
    image: IMAGE
    command: [/programs/csi-provisioner, --csi-address=/csi/csi.sock]
    volumeMounts:
    - {name: programs, mountPath: /programs, readOnly: true}
    - {name: socket, mountPath: /csi}
  - name: registrar
    image: IMAGE
    command: [/programs/csi-node-driver-registrar, --csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/hostpath/csi.sock]
    volumeMounts:
    - {name: programs, mountPath: /programs, readOnly: true}
    - {name: socket, mountPath: /csi}
    - {name: registry, mountPath: /registration}
  volumes:
  - {name: programs, hostPath: {path: PROGRAMS, type: Directory}}
  - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/hostpath, type: DirectoryOrCreate}}
  - {name: disks, hostPath: {path: /var/lib/csi-disks, type: DirectoryOrCreate}}
  - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: Directory}}
  - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
"#;

const COUNT_DISKS: &str = "kubectl -n csi exec csi -c driver -- find /disks -name rows | wc -l";
const VOLUMES: &str = "kubectl -n shop get pvc -o 'jsonpath={..volumeName}'";

#[test]
#[ignore = "needs the CSI driver; see docs/proof.md"]
fn one_command_returns_a_deleted_database_with_its_rows() {
    let Some(programs) = or_skip(tests::servers::peers::csi()) else { return };
    let Some(scenario) = Scenario::start() else { return };
    let Some(()) = or_skip(scenario.cluster().require_own()) else { return };
    let image = scenario.cluster().pause_image();
    let driver = DRIVER.replace("IMAGE", image).replace("PROGRAMS", tests::text(&programs));
    scenario.write("csi.yaml", format!("---{driver}"));
    // The database's pods can stop only while the driver runs.
    scenario.defer(
        "kubectl -n csi logs csi --all-containers --prefix --tail 15 || true
         kubectl delete namespace shop --ignore-not-found
         strongroom volumes erase --all --yes || true
         kubectl delete -f csi.yaml",
    );
    scenario.run("kubectl create -f csi.yaml; kubectl -n csi wait pod/csi --for condition=Ready --timeout 2m");
    scenario.start_fleet(1, "");
    scenario.create_namespace("shop");
    let manifests = MANIFESTS.replace("accessModes:", "storageClassName: csi, accessModes:");
    scenario.write("git.yaml", manifests.replace("IMAGE", image));
    scenario.run(SYNC);
    scenario.run(INSERT);
    scenario.protect_cluster("--set volumeGuard.enabled=true");
    scenario.save_cluster_key();
    let volumes = scenario.run(VOLUMES);
    let (terminating, _) = volumes.split_once(' ').expect("two volumes");
    let label = r"jsonpath={.metadata.labels.strongroom\.internal/erasure}=delayed";
    scenario.run(&format!("kubectl wait pv {volumes} --for '{label}' --timeout 2m"));

    // One volume enters the bin, and the other is held.
    scenario.run(&format!(
        "kubectl delete pv {terminating} --wait=false; kubectl delete namespace shop"
    ));
    scenario.until_output("strongroom finding list -o json", "keeps the data of 2 deleted volumes");
    scenario.back_up_a_change();
    assert_eq!(scenario.run(COUNT_DISKS), "2");

    let report = scenario.run(&format!(
        "strongroom restore {CLUSTER} --deleted --since 1h -n shop --to-kubernetes --kek kek.key 2>&1"
    ));
    assert!(report.contains("2 PVCs reattached"), "{report}");
    scenario.run("kubectl -n shop rollout status sts/db");
    assert_eq!(scenario.run(ROWS), "order-db-0 order-db-1");
    assert_eq!(scenario.run(VOLUMES), volumes);

    // The driver erases both disks when they leave the bin, also that of a terminating PV.
    let finalizer = "external-provisioner.volume.kubernetes.io/finalizer";
    scenario.until_output(
        &format!("kubectl get pv {terminating} -o json | jq .metadata.finalizers"),
        finalizer,
    );
    scenario.run(&format!(
        "kubectl delete pv {terminating} --wait=false; kubectl delete namespace shop"
    ));
    assert_eq!(scenario.run(COUNT_DISKS), "2");
    scenario.run("strongroom volumes erase --all --yes");
    assert_eq!(scenario.run(COUNT_DISKS), "0");
}
