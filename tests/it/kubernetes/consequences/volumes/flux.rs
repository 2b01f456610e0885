//! Checks that a restore retains the volumes that Flux could erase in response. No Flux runs here, so the
//! tests write its statuses.

use backup::restore::FailureReason::{DataLoss, Terminating};

use super::{User, simulate, start_cluster};
use crate::advice::driver::World;
use crate::kubernetes::shell::assert_mentions;

#[tests::second_tier]
async fn kubernetes_volumes_outlast_any_response_of_flux() {
    let Some(shell) = start_cluster("kubernetes_volumes_outlast_any_response_of_flux").await else {
        return;
    };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    // The release is in another namespace than its objects.
    user.terminal.prelude += r#"
        flux() { kubectl -n shop "$@"; }
        manage() { k label pvc $1 helm.toolkit.fluxcd.io/name=app helm.toolkit.fluxcd.io/namespace=shop; }
        expose() { kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'; }
        "#;
    let test = async {
        user.script(
            r#"deploy; make "$(disk uploads)" "$(disk kept)"; manage uploads; manage kept; flux create configmap values; flux create secret generic login; flux create secret generic other
            k create secret generic sh.helm.release.v1.blog.v1
            echo "{apiVersion: helm.toolkit.fluxcd.io/v1, kind: HelmRelease, metadata: {name: app, finalizers: [example.com/flux]},
                spec: {targetNamespace: $NS, decryption: {secretRef: {name: login}}, valuesFrom: [{kind: ConfigMap, name: values}]}}" | flux create -f - --validate=false"#,
        )
        .await;
        let volumes = user.volumes().await;
        user.script("backup; k annotate pvc kept helm.sh/resource-policy=keep").await;
        let kept = user.script("restore --backup 1 pvc/kept -n $NS").await;
        assert_mentions(kept, &["keeps its current helm.sh/resource-policy: keep"]);

        // A rolled-back release lacks that mark.
        let record = "secret/sh.helm.release.v1.blog.v1";
        user.script(&format!("k delete {record}; restore --backup 1 pvc/kept {record} -n $NS"))
            .await;
        assert_eq!(user.policies().await, "Delete Retain");
        user.script("expose").await;

        // Credentials can unblock a reconciler. A user who cannot retain its volumes changes nothing.
        user.script("flux delete secret login other; restore --backup 1 secret/other -n shop")
            .await;
        assert_eq!(user.policies().await, "Delete");
        user.script(
            r#"kubectl create clusterrolebinding $NS --clusterrole $NS --user $NS
            kubectl create clusterrole $NS --verb get --resource pods --dry-run=client -o json |
                jq '.rules = [{apiGroups: ["*"], resources: ["*"], verbs: ["get", "list"]}, {apiGroups: [""], resources: ["secrets"], verbs: ["*"]}]' | kubectl create -f -
            await flux auth can-i create secrets --as $NS; as_tenant"#,
        )
        .await;
        let limited =
            user.run("restore --backup 1 secret/login -n shop --kubeconfig $NS.kubeconfig").await;
        assert!(!limited.is_success, "{limited:#?}");
        user.script("! flux get secret login").await;
        user.script("restore --backup 1 secret/login -n shop").await;
        assert_eq!(user.policies().await, "Retain");
        user.script("expose").await;

        // A restored mark hands a PVC back to Flux, and a restored inventory names the release's values.
        user.script("k label pvc uploads helm.toolkit.fluxcd.io/name-; restore --backup 1 pvc/uploads -n $NS --on-conflict overwrite").await;
        assert_eq!(user.policies().await, "Retain");
        user.script(
            r#"expose; echo '{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: base}, spec: {}}' | flux create -f - --validate=false
            inventory='{"status": {"inventory": {"entries": [{"id": "shop_values__ConfigMap"}]}}}'
            flux patch kustomization base --type merge -p "$inventory" --subresource status || flux patch kustomization base --type merge -p "$inventory"
            flux create role deployer --verb get --resource pods; backup
            flux delete kustomization base; restore kustomization/base -n shop --backup 2"#,
        )
        .await;
        assert_eq!(user.policies().await, "Retain");
        user.script("expose").await;

        // Permissions can unblock it, but only while it fails.
        let rebind = "flux delete role deployer; restore role/deployer -n shop";
        user.script(rebind).await;
        assert_eq!(user.policies().await, "Delete");
        let fail = r#"flux patch helmrelease app --type merge -p '{"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "HealthCheckFailed"}]}}'"#;
        user.script(&format!("{fail} --subresource status || {fail}; {rebind}")).await;
        assert_eq!(user.policies().await, "Delete");
        let fail = fail.replace("HealthCheckFailed", "UpgradeFailed");
        user.script(&format!("{fail} --subresource status || {fail}; {rebind}")).await;
        assert_eq!(user.policies().await, "Retain");
        user.script("expose").await;

        // Any object can unblock a failing release. An unhealthy one matters only if another waits for it.
        user.script(
            r#"kubectl create namespace cache; kubectl -n cache create service clusterip cache --tcp 80; kubectl -n cache create secret generic hook
            echo '{apiVersion: helm.toolkit.fluxcd.io/v1, kind: HelmRelease, metadata: {name: cache}, spec: {targetNamespace: cache}}' | flux create -f - --validate=false
            unready='{"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "HealthCheckFailed"}]}}'
            flux patch helmrelease cache --type merge -p "$unready" --subresource status || flux patch helmrelease cache --type merge -p "$unready"
            backup"#,
        )
        .await;
        let heal =
            "kubectl -n cache delete service cache; restore --backup 3 service/cache -n cache";
        user.script(heal).await;
        assert_eq!(user.policies().await, "Retain");
        let ready = fail.replace("False", "True");
        user.script(&format!("expose; {ready} --subresource status || {ready}; {heal}")).await;
        assert_eq!(user.policies().await, "Delete");
        let check = r#"flux patch helmrelease app --type merge -p '{"spec": {"healthChecks": [{"name": "cache", "namespace": "cache"}]}}'"#;
        user.script(&format!("{check}; {heal}")).await;
        assert_eq!(user.policies().await, "Delete");
        let depend = r#"flux patch helmrelease app --type merge -p '{"spec": {"dependsOn": [{"name": "cache"}]}}'"#;
        user.script(&format!("{depend}; {heal}")).await;
        assert_eq!(user.policies().await, "Retain");
        let suspend =
            r#"flux patch helmrelease cache --type merge -p '{"spec": {"suspend": true}}'"#;
        user.script(&format!("expose; {suspend}; {heal}")).await;
        assert_eq!(user.policies().await, "Delete");
        user.script("flux delete helmrelease cache").await;

        // A user who cannot retain volumes is refused only if a revision is waiting for the written namespace.
        user.script(
            r#"set_status() { flux patch $1 --type merge -p "{\"status\": $2}" --subresource status || flux patch $1 --type merge -p "{\"status\": $2}"; }
            echo '{apiVersion: source.toolkit.fluxcd.io/v1, kind: GitRepository, metadata: {name: git}, spec: {}}' | flux create -f - --validate=false
            echo '{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: hooked}, spec: {prune: true, sourceRef: {kind: GitRepository, name: git}}}' | flux create -f - --validate=false
            echo '{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: hook},
                webhooks: [{name: hook.example.com, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {service: {namespace: cache, name: cache}}}]}' | kubectl create -f -
            k label pvc wal-db-1 kustomize.toolkit.fluxcd.io/name=hooked kustomize.toolkit.fluxcd.io/namespace=shop
            set_status gitrepository/git '{"artifact": {"revision": "a"}}'
            set_status kustomization/hooked '{"lastAppliedRevision": "a", "observedGeneration": 2, "conditions": [{"type": "Ready", "status": "False"}]}'
            kubectl -n cache delete secret hook; restore --backup 3 secret/hook -n cache --kubeconfig $NS.kubeconfig; kubectl -n cache delete secret hook
            set_status gitrepository/git '{"artifact": {"revision": "b"}}'"#,
        )
        .await;
        let limited =
            user.run("restore --backup 3 secret/hook -n cache --kubeconfig $NS.kubeconfig").await;
        assert!(!limited.is_success, "{limited:#?}");
        user.script("! kubectl -n cache get secret hook; kubectl delete validatingwebhookconfiguration hook").await;
        let own = r#"flux patch kustomization hooked --type merge -p '{"status": {"inventory": {"entries": [{"id": "cache_hook__Secret"}]}}}'"#;
        user.script(own).await;
        let limited =
            user.run("restore --backup 3 secret/hook -n cache --kubeconfig $NS.kubeconfig").await;
        assert!(!limited.is_success, "{limited:#?}");
        // A source that cannot fetch may have any revision waiting.
        let unreachable = r#"flux patch kustomization hooked --type merge -p '{"status": null}'
            flux patch gitrepository git --type merge -p '{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}'"#;
        user.script(&format!("{unreachable}; {heal}")).await;
        assert_eq!(user.policies().await, "Retain");
        user.script("expose; flux delete kustomization hooked; flux delete gitrepository git")
            .await;
        // A failure with no visible relation to the namespace does not stop that user.
        user.script(&format!(
            "{fail} --subresource status || {fail}; restore --backup 3 secret/hook -n cache --kubeconfig $NS.kubeconfig
            {ready} --subresource status || {ready}"
        ))
        .await;

        // Flux has added a PVC since the values were deleted.
        user.script(r#"flux delete configmap values; make "$(disk added)"; manage added"#).await;
        let command = "restore --backup 1 configmap/values -n shop";
        user.run(command).await.assert_reasons(&[DataLoss]);
        assert_eq!(user.policies().await, "Delete");
        let added = user.script("volume_of added").await;
        user.script("backup; k delete pvc added").await;

        // The next upgrade may drop `uploads`, and restarts the pod that holds a terminating PVC.

        user.script(&format!("k delete pvc data-db-0 --wait=false; {command}")).await;
        assert_eq!(user.policies().await, "Retain");
        user.script(&format!("flux patch configmap values -p '{{\"data\": {{\"tag\": \"2\"}}}}'; {command} --on-conflict overwrite")).await;
        user.script("expose; undo").await;
        assert_eq!(user.policies().await, "Retain");

        // The erased volume of a PVC that is not restored stays away.
        user.script(&format!("await lacks pv {added}; restore --backup 4 --kind pv")).await;
        user.script(&format!("lacks pv {added}")).await;

        // With its PVC, it returns as in a new cluster, where Git may no longer have that PVC.
        user.script("restore --backup 4 pvc/added -n $NS").await;
        let policy =
            format!("kubectl get pv {added} -o 'jsonpath={{..persistentVolumeReclaimPolicy}}'");
        assert_eq!(user.script(&policy).await, "Retain");

        user.script("expose; flux delete helmrelease app --wait=false").await;
        user.run("restore --backup 1 helmrelease/app -n shop").await.assert_reasons(&[Terminating]);
        user.script("k delete pvc uploads").await;
        let released = format!(
            "kubectl wait pv/{} --for 'jsonpath={{.status.phase}}=Released'",
            volumes["uploads"]
        );
        user.script(&released).await;
        let policy = format!(
            "kubectl get pv {} -o 'jsonpath={{..persistentVolumeReclaimPolicy}}'",
            volumes["uploads"]
        );
        assert_eq!(user.script(&policy).await, "Retain");
    };
    simulation.run(test).await;
}

/// `install` creates a release with a PVC, and `expose` lets the volumes be erased again.
const RELEASE: &str = r#"
install() {
    deploy; make "$(disk uploads)"; manage uploads; k create configmap values
    make '{apiVersion: helm.toolkit.fluxcd.io/v1, kind: HelmRelease, metadata: {name: app}, spec: {valuesFrom: [{kind: ConfigMap, name: values}]}}'
}
manage() { k label pvc $1 helm.toolkit.fluxcd.io/name=app helm.toolkit.fluxcd.io/namespace=$NS; }
expose() { kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'; }
"#;

#[tests::second_tier]
async fn kubernetes_volumes_are_retained_before_flux_is_installed() {
    let name = "kubernetes_volumes_are_retained_before_flux_is_installed";
    let Some(shell) = start_cluster(name).await else { return };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    user.terminal.prelude += RELEASE;
    let test = async {
        user.script("install").await;
        user.script(
            r#"backup; k delete configmap values; kubectl delete $(kubectl get crd -o name | grep fluxcd)
            is_uninstalled() { ! kubectl api-resources | grep fluxcd; }; await is_uninstalled"#,
        )
        .await;

        // A later step installs Flux.
        user.script("restore --backup 1 configmap/values -n $NS").await;
        assert_eq!(user.policies().await, "Retain");

        // The restore itself installs it.
        let command = "restore --backup 1 -n $NS --exclude pv --exclude pvc";
        user.script(r#"make "$(disk added)"; manage added"#).await;
        user.script("expose").await;
        user.run(command).await.assert_reasons(&[DataLoss]);
        user.script("k delete pvc added").await;
        user.script(&format!("{command}; k get helmrelease app")).await;
        assert_eq!(user.policies().await, "Retain");
    };
    simulation.run(test).await;
}

#[tests::second_tier]
async fn kubernetes_volumes_are_retained_while_flux_is_down() {
    let name = "kubernetes_volumes_are_retained_while_flux_is_down";
    let Some(shell) = start_cluster(name).await else { return };
    super::super::define_flux(&shell).await;
    let simulation = simulate(&shell);
    let mut user = User::new(&shell, &simulation, "blog", "delete");
    user.terminal.prelude += RELEASE;
    let test = async {
        user.script(
            "install; kubectl create namespace policy; kubectl -n policy create secret generic hook
            k create deployment helm-controller --image flux --replicas 0
            k label deployment helm-controller app.kubernetes.io/part-of=flux; backup",
        )
        .await;
        let heal = "kubectl -n policy delete secret hook; restore secret/hook -n policy --backup 1";
        user.script(heal).await;
        assert_eq!(user.policies().await, "Delete");

        // Its pod cannot start, and the restored object may be the cause.
        user.script(&format!("k scale deployment helm-controller --replicas 1; {heal}")).await;
        assert_eq!(user.policies().await, "Retain");

        user.script(&format!(
            r#"expose; k patch deployment helm-controller --subresource status -p '{{"status": {{"replicas": 1, "readyReplicas": 1}}}}'; {heal}"#
        ))
        .await;
        assert_eq!(user.policies().await, "Delete");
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
