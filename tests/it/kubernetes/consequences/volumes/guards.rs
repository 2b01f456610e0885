//! Tests what a restore refuses to do to volumes, and what it does about operators and autoscalers.

use backup::restore::FailureReason::{Blocked, DataLoss, Unrestorable};

use super::{User, simulate, start_cluster};
use crate::advice::driver::World;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

#[tests::second_tier]
async fn kubernetes_claims_are_replaced_together_or_not_at_all() {
    let Some(shell) = start_cluster("kubernetes_claims_are_replaced_together_or_not_at_all").await
    else {
        return;
    };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "wiki", "retain");
    let test = async {
        user.script(r#"deploy; make "$(disk uploads)""#).await;
        let earlier = user.volumes().await;
        user.script("backup; kubectl delete namespace $NS").await;

        // A copy gets volumes of its own, even in a restore that includes the original ones.
        let copy = User::new(&shell, &simulation, "copy", "retain");
        user.script("restore --backup 1 --map-namespace $NS=copy --on-conflict overwrite").await;
        assert!(copy.volumes().await.iter().all(|(claim, volume)| earlier[claim] != *volume));
        // That restore has reserved them again, so Git's PVCs would otherwise bind them.
        user.script(r#"kubectl patch pv $(kubectl get pv | awk '/wiki/ {print $1}') -p '{"spec": {"claimRef": {"uid": "1"}}}'"#).await;

        user.script(r#"CLASS=delete; deploy; make "$(disk uploads)" "$(pod debug ', volumes: [{name: d, persistentVolumeClaim: {claimName: wal-db-1}}]')""#).await;
        let recreated = user.volumes().await;
        let command = "restore --backup 1 pvc/data-db-0 -n $NS --reattach-volumes";
        let refused = user.run(command).await;
        refused.assert_reasons(&[Blocked]);
        assert_mentions(
            &refused.message,
            &["debug", &earlier["data-db-0"], &recreated["data-db-0"]],
        );

        let taken = format!(
            r#"k delete pod debug; kubectl patch pv {} -p '{{"spec": {{"claimRef": {{"name": "other"}}}}}}'"#,
            earlier["wal-db-1"]
        );
        user.script(&taken).await;
        let refused = user.run(command).await;
        refused.assert_reasons(&[Unrestorable]);
        assert_mentions(&refused.advice, &["wiki/wal-db-1, exclude that PVC"]);
        assert_eq!(
            (user.volumes().await, user.policies().await),
            (recreated.clone(), "Delete".into())
        );

        // The other PVCs of the workload follow the named one, and nothing else does.
        let (intact, generation) =
            (user.inventory().await, "k get sts db -o 'jsonpath={.metadata.generation}'");
        user.script(&format!("{command} --exclude core/PersistentVolumeClaim/wiki/wal-db-1")).await;
        for (claim, volume) in user.volumes().await {
            let expected = if ["uploads", "wal-db-1"].contains(&claim.as_str()) {
                &recreated
            } else {
                &earlier
            };
            assert_eq!(volume, expected[&claim], "{claim}");
        }
        user.script("undo").await;
        assert_eq!((user.volumes().await, user.inventory().await), (recreated, intact));
        assert_eq!(
            (user.policies().await, user.script(generation).await),
            ("Delete Retain".into(), "1".into())
        );
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_owners_and_autoscalers_remove_no_volume_unasked() {
    let Some(shell) =
        start_cluster("kubernetes_owners_and_autoscalers_remove_no_volume_unasked").await
    else {
        return;
    };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "logs", "delete");
    let test = async {
        user.script(
            r#"kubectl create namespace $NS; await k get serviceaccount default; operate
            make "$(database cache 2 "$(disk data)" ', persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}')"
            k autoscale sts cache --min 1 --max 5"#,
        )
        .await;
        user.script("backup; merge '{spec: {minReplicas: 2}}' hpa cache; merge '{spec: {size: 2}}' widget search").await;
        let intact = user.inventory().await;
        for (object, claim) in [
            ("hpa/cache", "data-cache-1"),
            ("widget/search", "data-search-1"),
            ("sts/search", "data-search-1"),
        ] {
            let refused = user
                .run(&format!("restore --backup 1 {object} -n $NS --on-conflict overwrite"))
                .await;
            refused.assert_reasons(&[DataLoss]);
            assert_mentions(&refused.message, &["could delete", claim]);
        }
        assert_eq!(user.inventory().await, intact);

        // The undo has no copy of the StatefulSet, and still sees that the owner would scale it down.
        user.script("backup").await;
        let plan = user.script("restore --backup 1 widget/search -n $NS --on-conflict overwrite --allow-data-loss | jq -c .extras").await;
        assert_mentions(plan, &["data-search-1", "may delete it"]);
        assert_eq!((&intact - &user.inventory().await).len(), 1, "the operator deletes a volume");
        user.script("restore --backup 2 widget/search -n $NS --on-conflict overwrite").await;
        user.run("undo").await.assert_reasons(&[DataLoss]);

        // Only the operator knows what another field means.
        user.script("merge '{spec: {color: red}}' widget search; restore --backup 2 widget/search -n $NS --on-conflict overwrite").await;
        assert_mentions(user.script("undo --dry-run").await, &["may delete volumes in response"]);
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_idle_workload_wakes_and_stopped_one_does_not() {
    let test = "kubernetes_idle_workload_wakes_and_stopped_one_does_not";
    let Some(shell) = KubeShell::start(test, &["--feature-gates=HPAScaleToZero=true"]).await else {
        return;
    };
    let user = crate::advice::kubernetes::terminal(&shell.agent, &shell.server, "shop");
    // This version's controller does not write the conditions.
    let functions = r#"
        report() { merge "{status: {conditions: [{type: $2, status: '$3', reason: $4}]}}" hpa $1 --subresource status >/dev/null; }
        waking() { k get hpa -o json | jq -r '.items[] | select(any(.status.conditions[]?; .type == "ScaledToZero" and .status == "True")) | .metadata.name' | xargs; }
    "#;
    let run = async |script: &str| {
        user.script(&format!("{functions} {{ {script}; }} >/dev/null; waking")).await
    };
    let created = run(r#"for name in idle older stopped; do
            make "$(workload Deployment $name ', replicas: 0')" "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: $name},
                spec: {minReplicas: 0, maxReplicas: 5, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: $name},
                metrics: [{type: External, external: {metric: {name: queue}, target: {type: Value, value: '1'}}}]}}"
        done
        report idle ScaledToZero True ScaledToZero; report stopped ScalingActive False ScalingDisabled; backup"#);
    assert_eq!(created.await, "idle\n");
    assert_eq!(run("k delete deploy,hpa --all; restore -n $NS").await, "idle older\n");
    // The autoscaler is not selected, and has scaled the workload up since.
    let busy = "k scale deploy idle --replicas 3; report idle ScaledToZero False NotScaledToZero";
    assert_eq!(run(busy).await, "older\n");
    assert_eq!(run("restore deploy/idle -n $NS --on-conflict overwrite").await, "idle older\n");
    assert_eq!(user.script("restore -n $NS | jq .changed").await, "false\n");
}
