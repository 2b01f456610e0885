//! Tests that restores refuse harmful changes to volumes, and protect them from controllers.

use backup::restore::FailureReason::{Blocked, Denied, Terminating, Unrestorable};
use tests::servers::kube::proxy::{KubeProxy, KubeProxyFault};

use super::{DELETE_PODS, User, simulate, start_cluster};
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

        user.script(r#"k delete pod debug; k label pvc data-db-0 app.kubernetes.io/name=strongroom
    k patch pod db-0 --subresource status -p '{"status": {"conditions": [{"type": "Ready", "status": "True"}]}}'"#).await;
        let refused = user.run(command).await;
        refused.assert_reasons(&[Unrestorable]);
        assert_mentions(&refused.message, &["a running strongroom coordinator"]);

        let taken = format!(
            r#"k label pvc data-db-0 app.kubernetes.io/name-; kubectl patch pv {} -p '{{"spec": {{"claimRef": {{"name": "other"}}}}}}'"#,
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

        user.script(r#"k create quota small --hard requests.storage=5Gi; await k get quota small -o 'jsonpath={.status.used}' --allow-missing-template-keys=false
    echo '{version: v1, resourceModifierRules: [{conditions: {groupResource: persistentvolumeclaims}, mergePatches: [{patchData: "{spec: {resources: {requests: {storage: 2Gi}}}}"}]}]}' > grow.yaml"#).await;
        user.run(&format!(
            "{command} --exclude core/PersistentVolumeClaim/wiki/wal-db-1 --transform grow.yaml"
        ))
        .await
        .assert_reasons(&[Denied]);
        assert_eq!(user.volumes().await, recreated);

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
            ("Retain".into(), "1".into())
        );
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_volumes_outlast_any_response_of_an_operator() {
    let test = "kubernetes_volumes_outlast_any_response_of_an_operator";
    let Some(shell) = start_cluster(test).await else { return };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "logs", "delete");
    let test = async {
        let grow = "merge '{spec: {size: 2}}' widget search; await k get pvc data-search-1";
        user.script("kubectl create namespace $NS; await k get serviceaccount default; operate")
            .await;
        user.script(&format!("k create secret generic db; backup; {grow}")).await;
        let intact = user.inventory().await;

        // A preview changes nothing, and a Secret has no reach.
        let shrink = "restore --backup 1 widget/search -n $NS --on-conflict overwrite";
        let plan = user.script(&format!("{shrink} --dry-run | jq .warnings")).await;
        assert_mentions(plan, &["2 volumes will be set to Retain"]);
        let quiet = user.script("k delete secret db; restore --backup 1 secret/db -n $NS").await;
        assert!(!quiet.contains("Retain"), "{quiet}");
        assert_eq!(user.policies().await, "Delete");

        // Nothing is written unless every volume is safe.
        let proxy = KubeProxy::start(&shell.server).await;
        let refusal = KubeProxyFault::Refuse(403, "not now".into());
        proxy.add(&["PATCH", "/persistentvolumes/"], usize::MAX, refusal);
        let failing = format!("{shrink} --kubeconfig {}", tests::text(&proxy.kubeconfig()));
        assert_mentions(user.run(&failing).await.message, &["cannot protect the volume"]);
        assert_eq!(user.script("k get widget search -o 'jsonpath={.spec.size}'").await, "2");

        let report = user.script(&format!("{shrink}; await lacks pvc data-search-1")).await;
        assert_eq!(report.matches("strongroom volumes put-back").count(), 1, "{report}");
        user.script("put_back").await;
        assert_eq!((user.inventory().await, user.policies().await), (intact, "Delete".into()));

        // An undo follows the same rule.
        user.script(&format!("{grow}; backup; {shrink}; await lacks pvc data-search-1")).await;
        user.script("restore --backup 2 widget/search -n $NS --on-conflict overwrite --exclude pvc; await k get pvc data-search-1").await;
        let intact = user.inventory().await;
        user.script("undo; await lacks pvc data-search-1").await;
        assert_eq!(user.inventory().await, intact);

        user.script(grow).await;
        user.script(&format!("{failing} --allow-data-loss; await lacks pvc data-search-1")).await;
        assert_eq!(user.inventory().await, intact, "only the newest volume is erased");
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
    assert_eq!(run("restore deploy/idle -n $NS --on-conflict overwrite").await, "older\n");
    assert_eq!(run("k delete deploy idle; restore deploy/idle -n $NS").await, "idle older\n");
    assert_eq!(user.script("restore -n $NS | jq .changed").await, "false\n");
}

#[tests::second_tier]
async fn kubernetes_volumes_survive_finalizers_missing_permissions_and_new_tenants() {
    let test = "kubernetes_volumes_survive_finalizers_missing_permissions_and_new_tenants";
    let Some(shell) = start_cluster(test).await else { return };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "team", "delete");
    let test = async {
        let own = |team: &str| {
            format!(
                "kubectl annotate --overwrite namespace $NS strongroom.internal/restore-owner={team}"
            )
        };
        user.script(&format!(
            "deploy; operate; {}; k create role reader --verb get --resource pods",
            own("a")
        ))
        .await;
        user.script(
            "merge '{metadata: {finalizers: [example.com/delete-claims]}}' widget search; backup",
        )
        .await;
        let (intact, volumes) = (user.inventory().await, user.volumes().await);

        // The restore's only other write is forbidden, and the user may not retain the volume.
        user.script(
            "as_tenant; k create rolebinding view --clusterrole system:aggregate-to-view --user $NS; grant pods; grant persistentvolumeclaims
             k create role list --verb get --resource roles; k create rolebinding list --role list --user $NS
             k delete role/reader pvc/data-db-0 --wait=false",
        )
        .await;
        let refused = user.run("restore --backup 1 role/reader pvc/data-db-0 -n $NS --reattach-volumes --kubeconfig $NS.kubeconfig --into-cluster test").await;
        assert_mentions(
            refused.advice.lines().next().unwrap(),
            &["kubectl patch pv", &volumes["data-db-0"]],
        );
        assert_eq!(user.inventory().await, intact);

        user.script(&own("b")).await;
        user.run(
            "restore --backup 1 pvc/data-db-0 -n $NS --reattach-volumes --on-conflict overwrite",
        )
        .await
        .assert_reasons(&[Blocked]);
        user.script(&format!(
            "{}; restore --backup 1 pvc/data-db-0 -n $NS --reattach-volumes; put_back",
            own("a")
        ))
        .await;
        assert_eq!(user.policies().await, "Delete");

        // The finalizer deletes PVCs that have no owner, and does so again after a restore.
        user.script("k delete widget search --wait=false").await;
        user.run("restore --backup 1 widget/search -n $NS").await.assert_reasons(&[Terminating]);
        user.script("k delete sts/search pvc/data-search-0").await;
        user.script("restore --backup 1 pvc/data-search-0 -n $NS").await;
        user.script(
            "k delete pvc/data-search-0; merge '{metadata: {finalizers: null}}' widget search",
        )
        .await;
        user.script("restore --backup 1 -n $NS").await;
        user.script("put_back").await;
        assert_eq!((user.inventory().await, user.volumes().await), (intact, volumes));
        assert_eq!(user.policies().await, "Delete");
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_volumes_of_removed_replicas_are_rescued_for_good() {
    let Some(shell) =
        start_cluster("kubernetes_volumes_of_removed_replicas_are_rescued_for_good").await
    else {
        return;
    };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "logs", "delete");
    let test = async {
        user.script("RETENTION=', persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}'; deploy; operate; backup").await;
        user.script("merge '{spec: {size: 2}}' widget search").await;
        user.script("backup").await;
        let (intact, volumes) = (user.inventory().await, user.volumes().await);

        // An undo does not hand the PVCs back to the pod of the removed replica.
        simulation.holds_pods.set(true);
        user.script("k scale sts db --replicas 1; await eval 'k get pvc wal-db-1 -o yaml | grep \"kind: Pod\"'").await;
        user.script("restore --backup 2 -n $NS --on-conflict overwrite").await;
        user.stop_pods("").await;
        user.run("undo --on-conflict skip").await;
        assert_eq!(user.script("k get pvc -o 'jsonpath={..ownerReferences}'").await, "");
        user.script("kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{\"spec\": {\"persistentVolumeReclaimPolicy\": \"Delete\"}}'").await;

        simulation.holds_pods.set(true);
        user.script("k scale sts db --replicas 1; merge '{spec: {size: 1}}' widget search; await eval 'k get pvc data-db-1 -o yaml | grep \"kind: Pod\"'").await;
        let conflict = user.run("restore --backup 2 -n $NS").await;
        assert_mentions(
            conflict.advice.lines().next().unwrap(),
            &[&volumes["data-db-1"], &volumes["data-search-1"]],
        );
        user.run("restore --backup 2 -n $NS --on-conflict skip").await;
        user.stop_pods("await lacks pvc data-db-1 wal-db-1 data-search-1").await;

        // The operator deletes the restored PVC again, whether or not its StatefulSet is restored.
        for selection in ["--on-conflict skip", "--kind sts,pvc --on-conflict overwrite"] {
            user.run(&format!("restore --backup 2 -n $NS {selection}")).await;
            assert_eq!(user.inventory().await, intact, "{selection}");
        }
        // It may do so once more before it sees its Widget's size.
        user.run("restore --backup 2 widget/search -n $NS --on-conflict overwrite").await;
        user.script("merge '{spec: {size: 1}}' widget search; await eval 'k get sts search -o jsonpath={.spec.replicas} | grep -x 1'").await;
        user.script("await lacks pvc data-search-1; merge '{spec: {size: 2}}' widget search").await;
        assert!(intact.is_subset(&user.inventory().await));
        user.script("restore --backup 2 -n $NS --on-conflict overwrite --reattach-volumes").await;
        assert_eq!((user.volumes().await, user.policies().await), (volumes, "Retain".into()));
        user.script("put_back").await;
        assert_eq!(user.policies().await, "Delete");

        // A restore gives no object back to an owner that is being deleted.
        user.script("merge '{metadata: {finalizers: [example.com/hold]}}' widget search; k delete widget search --cascade=orphan --wait=false
    await eval '! k get widget search -o yaml | grep orphan'").await;
        user.run("restore --backup 2 -n $NS").await.assert_reasons(&[Terminating]);
        assert_eq!(
            user.script("k get sts search -o 'jsonpath={.metadata.ownerReferences}'").await,
            ""
        );
        user.script("merge '{metadata: {finalizers: null}}' widget search; put_back").await;

        // Neither a single object nor a copy hides that a namespace is about to lose its volumes.
        simulation.holds_pods.set(true);
        user.script("kubectl delete namespace $NS --wait=false").await;
        for selection in ["secret/db -n $NS", "-n $NS --kind secret --map-namespace $NS=copy"] {
            let preview = user.run(&format!("restore --backup 2 {selection} --dry-run")).await;
            assert_mentions(preview.advice, &["about to erase"]);
        }
        assert!(
            user.run("restore --backup 2 secret/db -n $NS")
                .await
                .reasons
                .contains(&"terminating".into())
        );
        user.stop_pods("await lacks namespace $NS").await;
        assert!(intact.is_subset(&user.inventory().await));
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_volumes_that_are_not_selected_survive_a_restart_of_their_pods() {
    let Some(shell) =
        start_cluster("kubernetes_volumes_that_are_not_selected_survive_a_restart_of_their_pods")
            .await
    else {
        return;
    };
    let simulation = simulate(&shell);
    let user = User::new(&shell, &simulation, "chat", "delete");
    let test = async {
        user.script(
            "RETENTION=', persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}' deploy",
        )
        .await;
        user.script("backup").await;
        let intact = simulation.intact_volumes();
        user.script("k label sts db edited=yes; k delete pvc --all --wait=false").await;
        user.script("restore --backup 1 sts/db -n $NS --on-conflict overwrite --exclude pvc").await;
        user.stop_pods(DELETE_PODS).await;
        assert_eq!(&intact - &simulation.intact_volumes(), [].into());
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_workload_returns_with_its_volumes_and_keeps_them() {
    let test = "kubernetes_workload_returns_with_its_volumes_and_keeps_them";
    let Some(shell) = start_cluster(test).await else { return };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "mail", "retain");
    let test = async {
        user.script("deploy; operate").await;
        user.script("backup").await;
        let volumes = user.volumes().await;
        user.script("kubectl delete namespace $NS").await;
        let id =
            user.script("restore --backup 1 sts/db widget/search -n $NS | jq -r .undo.id").await;
        assert_eq!(user.volumes().await, volumes);
        user.script("k delete pvc data-search-0").await;

        // A restore that leaves a released volume behind says so.
        let plan = user
            .script("k delete widget search; restore --backup 1 -n $NS widget/search --exclude pvc")
            .await;
        assert_mentions(plan, &["released volumes", &volumes["data-search-0"]]);

        // Only the pods keep these volumes, so an undo leaves them.
        let intact = simulation.intact_volumes();
        user.script(r#"kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'"#).await;
        user.script("k create deployment web --image web; backup; k delete deployment web; restore --backup 2 deploy/web -n $NS").await;
        user.script("k delete pvc --all --wait=false").await;
        let kept = user.run("undo").await;
        assert!(
            kept.advice.contains("web") && !kept.advice.contains("kubectl delete"),
            "{}",
            kept.advice
        );
        user.run(&format!("undo {id}")).await;
        assert_eq!(user.inventory().await, intact);

        // A user who may not retain them is warned.
        user.script("as_tenant; grant pods; grant persistentvolumeclaims; grant statefulsets.apps; k label sts db edited=yes").await;
        let command = "restore --backup 1 sts/db -n $NS --on-conflict overwrite --kubeconfig $NS.kubeconfig --into-cluster test";
        let preview = user.terminal.attempt(&format!("{command} --dry-run")).await;
        assert_mentions(preview.stdout, &["may not change PersistentVolumes"]);

        // That user cannot reserve a released volume either, but an admin finishes the restore.
        let tenant = "restore --backup 1 pvc/data-search-0 -n $NS --exclude pv --kubeconfig $NS.kubeconfig --into-cluster test";
        let report = user.terminal.script(tenant).await;
        assert!(
            report.contains("a cluster admin repeats") && !report.contains("reattached"),
            "{report}"
        );
        user.script("restore --backup 1 widget/search -n $NS").await;
        user.script("k wait pvc/data-search-0 --for 'jsonpath={.status.phase}=Bound'").await;
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_every_endangered_or_lost_volume_is_named() {
    let Some(shell) = start_cluster("kubernetes_every_endangered_or_lost_volume_is_named").await
    else {
        return;
    };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "news", "delete");
    let test = async {
        user.script("deploy").await;
        user.script("backup").await;
        let volumes = user.volumes().await;

        // An ordered scale-down hands a PVC to its pod before it stops that pod.
        let hand_over = r#"merge "{metadata: {ownerReferences: [$(k get pod db-1 -o json | jq -c '{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}')]}}" pvc data-db-1"#;
        user.script(hand_over).await;
        let preview = user.run("restore --backup 1 sts/db -n $NS --dry-run").await;
        assert_mentions(preview.advice, &["about to erase", &volumes["data-db-1"]]);
        let nothing = user.run("restore --deleted --since 1h -n $NS --on-conflict overwrite").await;
        let preview = user.run(nothing.advice.lines().last().unwrap()).await;
        assert!(nothing.advice.ends_with("--dry-run"), "{}", nothing.advice);
        assert_mentions(preview.advice, &["about to erase", &volumes["data-db-1"]]);
        user.script("restore --backup 1 sts/db -n $NS --on-conflict overwrite").await;
        assert_eq!(user.script("k get pvc -o 'jsonpath={..ownerReferences}'").await, "");

        // Only the PV is gone, and the StatefulSet has recreated the PVC.
        let volume = &volumes["data-db-0"];
        user.script(&format!(r#"kubectl patch pv {volume} -p '{{"spec": {{"persistentVolumeReclaimPolicy": "Retain"}}}}'; k delete pvc data-db-0 --wait=false"#)).await;
        user.script("backup; k delete pod db-0 --wait=false").await;
        user.script(&format!("kubectl delete pv {volume}; backup")).await;
        let plan = user.script("restore --backup 1 sts/db -n $NS --dry-run").await;
        assert_mentions(plan, &["will not have the earlier data", "data-db-0"]);
        let newest = user.script("restore --at before-deletion -n $NS --dry-run 2>&1").await;
        assert_mentions(newest, &["never undone"]);
        let command = "restore --backup 1 -n $NS --on-conflict overwrite";
        assert_mentions(
            user.run(command).await.message,
            &[&format!("restore pv/{volume} by name")],
        );
        user.script(&format!("restore --backup 1 pv/{volume}; {command} --reattach-volumes")).await;
        assert_eq!(user.volumes().await, volumes);

        // The volume that the restore has replaced is neither left behind nor lost.
        let again = user.script("backup; restore -n $NS").await;
        assert!(
            again.contains(r#""changed":false"#) && !again.contains("released volumes"),
            "{again}"
        );
        let findings = shell.agent.findings().await.to_string();
        assert!(!findings.contains("this becomes a warning"), "{findings}");
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_reattached_volumes_survive_a_repeated_restore_of_deletions() {
    let name = "kubernetes_reattached_volumes_survive_a_repeated_restore_of_deletions";
    let Some(shell) = start_cluster(name).await else { return };
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "mail", "retain");
    let test = async {
        user.script("deploy").await;
        user.script("backup").await;
        let volumes = user.volumes().await;
        user.script(
            "k scale sts db --replicas 1; await lacks pod db-1; k delete pvc data-db-1; backup",
        )
        .await;
        user.script("k scale sts db --replicas 2").await;
        user.script("backup").await;
        user.script("restore --deleted --since 1h -n $NS --reattach-volumes; backup").await;
        assert_eq!(user.volumes().await, volumes);
        let repeated = user.run("restore --deleted --since 1h -n $NS --reattach-volumes").await;
        assert_mentions(repeated.message, &["nothing to restore"]);
        let refused = user.run("restore --backup 3 -n $NS --reattach-volumes").await;
        assert_mentions(refused.message, &["an earlier restore has replaced"]);
        assert_eq!(user.volumes().await, volumes);

        // A StatefulSet without replicas still brings its PVCs back.
        let scaled_down = "k scale sts db --replicas 0; await lacks pod db-0 db-1; backup";
        user.script(scaled_down).await;
        user.script("k delete sts db; k delete pvc --all").await;
        user.script("restore sts/db -n $NS").await;
        assert_eq!(user.volumes().await, volumes);
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_released_volumes_are_not_offered_to_later_claims() {
    let name = "kubernetes_released_volumes_are_not_offered_to_later_claims";
    let Some(shell) = start_cluster(name).await else { return };
    let simulation = simulate(&shell);
    let user = User::new(&shell, &simulation, "ledger", "retain");
    let test = async {
        user.script(r#"deploy; make "$(disk gone)" "$(disk reused)" "$(disk static)""#).await;
        let volumes = user.volumes().await;
        let released =
            ["gone", "reused", "static"].map(|it| format!("pv/{}", volumes[it])).join(" ");
        user.script(r#"k delete pvc gone reused static; make "$(disk reused)""#).await;
        // An admin can reserve a volume for a PVC that does not exist yet.
        user.script(&format!(
            "make '{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: spare}}, spec: {{accessModes: [ReadWriteOnce],
                capacity: {{storage: 1Gi}}, hostPath: {{path: /nowhere}}, claimRef: {{namespace: ledger, name: later}}}}}}'
            kubectl wait {released} --for 'jsonpath={{.status.phase}}=Released'; backup"
        ))
        .await;

        let command = "restore --kind pv,pvc";
        let uids = format!("kubectl get {released} -o 'jsonpath={{..claimRef.uid}}'");
        let before = user.script(&uids).await;
        assert_eq!(user.script(&format!("{command} >&2; {uids}")).await, before);
        let report =
            user.script(&format!("kubectl delete {released} pv/spare; {command} --backup 1")).await;
        assert_mentions(report, &["no PVC in the backup uses them", &volumes["static"]]);
        user.script(&format!("lacks {released}; kubectl get pv spare")).await;
        user.script(&format!("restore --backup 1 {released}; kubectl get {released}")).await;
    };
    simulation.run(test).await;
}
