//! Tests how a restore treats the volume of a deleted PVC. The guard's policy is in force, and the
//! test takes the agent's steps.

use backup::restore::FailureReason::{Blocked, VolumeDetached};

use super::guard_policy::install_guard;
use super::{User, simulate, start_cluster};
use crate::advice::driver::World;
use crate::advice::kubernetes::terminal;
use crate::kubernetes::shell::assert_mentions;

/// `bin` moves a held volume into the bin, as the agent would.
const FUNCTIONS: &str = r#"
claims() { kubectl create namespace $NS; for name; do make "$(disk $name)"; done; }
guard() { for name; do kubectl label pv $(volume_of $name) strongroom.internal/erasure=delayed; done; }
bin() {
    uid=$(kubectl get pv $1 -o 'jsonpath={.spec.claimRef.uid}')
    merge "{metadata: {annotations: {strongroom.internal/reclaim-policy: Delete/$uid, strongroom.internal/erase-after: '$uid/2099-01-01T00:00:00Z'}},
        spec: {persistentVolumeReclaimPolicy: Retain}}" pv $1
    kubectl wait pv/$1 --for 'jsonpath={.status.phase}=Released'
}
"#;
const DELETED: &str = "restore --deleted --since 1h -n $NS";

#[tests::second_tier]
async fn kubernetes_deleted_claims_get_their_volumes_back_in_one_run() {
    let test = "kubernetes_deleted_claims_get_their_volumes_back_in_one_run";
    let Some(shell) = start_cluster(test).await else { return };
    install_guard(&shell.server).await;
    let simulation = simulate(&shell);
    let user = |namespace: &str| {
        let mut user = User::new(&shell, &simulation, namespace, "delete");
        user.terminal.prelude += FUNCTIONS;
        user
    };
    let test = async {
        held_binned_and_terminating_volumes_return(user("wiki")).await;
        recreated_claim_is_offered_its_volume(user("mail")).await;
        erased_volume_is_replaced(user("logs")).await;
    };
    simulation.run(test).await;

    // Without the simulation, this volume stays released, as if its provisioner were still at work.
    let mut user = terminal(&shell.agent, &shell.server, "late");
    user.script(
        r#"kubectl create namespace $NS
        make "{apiVersion: v1, kind: PersistentVolume, metadata: {name: late, annotations: {pv.kubernetes.io/provisioned-by: example.com}},
            spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, persistentVolumeReclaimPolicy: Delete,
            csi: {driver: example.com, volumeHandle: late}, claimRef: {namespace: late, name: data}}}" "$(claim data)"
        k wait pvc/data --for 'jsonpath={.status.phase}=Bound'; backup
        k delete pvc data; kubectl wait pv/late --for 'jsonpath={.status.phase}=Released'; backup"#,
    )
    .await;
    user.run(DELETED).await.assert_reasons(&[Blocked]);
    let state =
        "kubectl get pv late -o 'jsonpath={.status.phase} {.spec.persistentVolumeReclaimPolicy}'";
    assert_eq!(user.script(state).await, "Released Retain");
}

async fn held_binned_and_terminating_volumes_return(user: User<'_>) {
    user.script("claims held binned ending").await;
    user.script("guard held binned ending; backup").await;
    let (volumes, intact) = (user.volumes().await, user.simulation.intact_volumes());
    // A held volume never settles.
    let accident = format!(
        "kubectl delete pv {} --wait=false; kubectl delete namespace $NS; bin {}; backup",
        volumes["ending"], volumes["binned"]
    );
    user.terminal.script(&accident).await;
    let preview = user.terminal.script(&format!("{DELETED} --dry-run")).await;
    assert_mentions(&preview, &["out of the bin", "created again for the same disk"]);
    assert!(!preview.contains("reattached to") && !preview.contains("about to erase"), "{preview}");

    let count = format!("{DELETED} | jq '.report.claims.reattached | length'");
    assert_eq!(user.terminal.script(&count).await.trim(), "3");
    assert_eq!((user.volumes().await, user.simulation.intact_volumes()), (volumes, intact));
    let all =
        user.script("kubectl get pv -o json | jq 'del(.items[].metadata.managedFields)'").await;
    assert!(!all.contains("erase-after") && !all.contains("deletionTimestamp"), "{all}");
}

async fn recreated_claim_is_offered_its_volume(mut user: User<'_>) {
    user.script(
        r#"claims; await k get serviceaccount default; make "$(database db 1 "$(disk data)")""#,
    )
    .await;
    user.script("guard data-db-0; backup").await;
    let volumes = user.volumes().await;
    // No backup shows the deletion.
    let accident = format!(
        "k scale sts db --replicas 0; k delete pvc data-db-0; bin {}; k scale sts db --replicas 1",
        volumes["data-db-0"]
    );
    user.script(&accident).await;
    let replaced = user.script("guard data-db-0 >&2; backup; volume_of data-db-0").await;
    let offer = user.run(DELETED).await;
    offer.assert_reasons(&[VolumeDetached]);
    assert_mentions(&offer.advice, &["--reattach-volumes"]);

    // Nothing but the restore makes the StatefulSet retry.
    user.terminal
        .script(&format!("{DELETED} --reattach-volumes; await k get pod db-0; backup"))
        .await;
    assert_eq!(user.volumes().await, volumes);
    let kept = user.script(&format!("k get pv/{replaced} sts/db -o json")).await;
    assert_mentions(&kept, &[r#""persistentVolumeReclaimPolicy": "Retain""#]);
    assert!(!kept.contains("erase-after") && !kept.contains("internal/retry"), "{kept}");
    assert_mentions(user.run(DELETED).await.message, &["nothing to restore"]);

    let undone = user.terminal.script("undo; await k get pod db-0").await;
    assert!(!undone.contains("this backup is the right one"), "{undone}");
    let policy = "jsonpath={.status.phase} {.spec.persistentVolumeReclaimPolicy}";
    assert_eq!(user.script(&format!("k get pv/{replaced} -o '{policy}'")).await, "Bound Delete");
}

async fn erased_volume_is_replaced(user: User<'_>) {
    user.script("claims data").await;
    let erased = user.script("volume_of data").await;
    // Only Kubernetes erases a `hostPath` volume, so no provisioner is named by then.
    let key = "pv.kubernetes.io/provisioned-by";
    user.script(&format!(
        "kubectl annotate pv {erased} {key}=example.com/disks; backup; kubectl annotate pv {erased} {key}-
        k delete pvc data; await lacks pv {erased}; backup"
    ))
    .await;
    let report = user.script(DELETED).await;
    assert_mentions(report, &["new, empty volume", &format!("pv/{erased}")]);
    assert_ne!(user.volumes().await["data"], erased);
    assert_eq!(user.script(&format!("lacks pv {erased}; {DELETED} | jq .changed")).await, "false");
}
