//! Checks that a restore retains the volumes that Flux could erase in response. No Flux runs here.

use super::{User, simulate, start_cluster};
use crate::advice::driver::World;
use crate::kubernetes::shell::assert_mentions;

/// `install` creates a release with a PVC.
const RELEASE: &str = r#"
install() {
    deploy; make "$(disk uploads)"; manage uploads; k create configmap values
    make '{apiVersion: helm.toolkit.fluxcd.io/v1, kind: HelmRelease, metadata: {name: app}, spec: {valuesFrom: [{kind: ConfigMap, name: values}]}}'
}
manage() { k label pvc $1 helm.toolkit.fluxcd.io/name=app helm.toolkit.fluxcd.io/namespace=$NS; }
"#;

#[tests::second_tier]
async fn kubernetes_volumes_outlast_any_response_of_flux() {
    let Some(shell) = start_cluster("kubernetes_volumes_outlast_any_response_of_flux").await else {
        return;
    };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    user.terminal.prelude += RELEASE;
    let test = async {
        user.script("install; kubectl -n shop create secret generic login").await;
        user.script("backup; k annotate pvc uploads helm.sh/resource-policy=keep").await;
        let kept = user.script("restore --backup 1 pvc/uploads -n $NS").await;
        assert_mentions(kept, &["keeps its current helm.sh/resource-policy: keep"]);
        assert_eq!(user.policies().await, "Delete");

        // Any change reaches every namespace, but no volume whose user has opted out.
        let change = "kubectl -n shop delete secret login; restore --backup 1 secret/login -n shop";
        user.script(change).await;
        assert_eq!(user.policies().await, "Retain");
        let opt_out = "kubectl label pv $(volume_of uploads) strongroom.internal/erasure";
        user.script(&format!("put_back; {opt_out}=immediate; {change}")).await;
        assert_eq!(user.policies().await, "Delete Retain");

        // The volumes that the restore itself selects still match afterward.
        user.script(&format!("put_back; {opt_out}-; k delete configmap values")).await;
        user.script("restore --backup 1 --kind pv,configmap").await;
        assert_eq!(user.policies().await, "Retain");

        // Only the backup has Flux, which a later step may install.
        user.script(
            r#"put_back; kubectl delete $(kubectl get crd -o name | grep fluxcd)
            is_uninstalled() { ! kubectl api-resources | grep fluxcd; }; await is_uninstalled"#,
        )
        .await;
        user.script(change).await;
        assert_eq!(user.policies().await, "Retain");
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_marker_of_an_unfinished_restore_endangers_no_volume_or_backup() {
    let name = "kubernetes_marker_of_an_unfinished_restore_endangers_no_volume_or_backup";
    let Some(shell) = start_cluster(name).await else { return };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    user.terminal.prelude += RELEASE;
    let test = async {
        user.script("install").await;
        let mark = "k annotate helmrelease app strongroom.internal/restoring=true";
        let state = "k get helmrelease app -o 'jsonpath={.spec.suspend}{.metadata.annotations}'";

        // Git has resumed the release, and left the marker.
        user.script(&format!("backup; {mark}; backup; k delete helmrelease app")).await;
        user.script("restore --backup 2 helmrelease/app -n $NS").await;
        assert_eq!(user.script(state).await, "");

        // Resuming it is enough for Flux to prune.
        let suspend = r#"k patch helmrelease app --type merge -p '{"spec": {"suspend": true}}'"#;
        user.script(&format!("expose; {mark}; {suspend}")).await;
        user.script("restore --backup 1 helmrelease/app -n $NS").await;
        assert_eq!(user.script(state).await, "");
        assert_eq!(user.policies().await, "Retain");
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_undo_gives_no_command_to_delete_the_values_of_a_release() {
    let name = "kubernetes_undo_gives_no_command_to_delete_the_values_of_a_release";
    let Some(shell) = start_cluster(name).await else { return };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    user.terminal.prelude += RELEASE;
    let test = async {
        user.script("install").await;
        user.script(
            "backup; k delete configmap values; restore --backup 1 configmap/values -n $NS",
        )
        .await;
        let undone = user.run("undo").await;
        let text = format!("{}{}", undone.message, undone.advice);
        assert!(text.contains("erase a volume") && !text.contains("delete configmap/"), "{text}");
        user.script("k get configmap values").await;
    };
    simulation.run(test).await;
}
