//! Tests that a restore leaves a replica count to the live autoscaler. No controller runs, so the
//! tests scale the workloads themselves.

use std::sync::Arc;

use backup::restore::FailureReason;
use serde_json::json;
use tests::servers::kube::proxy::{KubeProxy, KubeProxyFault};
use tests::text;
use tests::wait::until_true;
use tokio::sync::Notify;

use crate::advice::driver::{Terminal, World};
use crate::advice::kubernetes::terminal;
use crate::kubernetes::shell::KubeShell;

const FUNCTIONS: &str = r#"
hpa() { echo "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: $1}, spec: {maxReplicas: 30, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: $1}}}"; }
scale() { k scale deploy $1 --replicas $2; }
rollback() { restore --backup 1 -n $NS --on-conflict overwrite "$@"; }
"#;

fn user_of(shell: &KubeShell) -> Terminal {
    let mut user = terminal(&shell.agent, &shell.server, "shop");
    user.prelude += FUNCTIONS;
    user
}

/// Runs a script, and returns the name, replicas and image of each Deployment.
async fn state_after(user: &Terminal, script: &str) -> String {
    let state = "{range .items[*]}{.metadata.name}={.spec.replicas}:{..image} {end}";
    let script = format!("{{ {script}; }} >&2; k get deploy -o 'jsonpath={state}'");
    user.script(&script).await.trim().to_owned()
}

#[tests::second_tier]
async fn kubernetes_autoscaled_count_is_neither_conflict_nor_overwritten() {
    let test = "kubernetes_autoscaled_count_is_neither_conflict_nor_overwritten";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    let mut user = user_of(&shell);
    user.script(
        r#"make "$(workload Deployment web ', replicas: 2')" "$(hpa web)" "$(workload Deployment plain ', replicas: 2')" "$(map app)"
        backup; scale web 14; k delete configmap app"#,
    )
    .await;
    let report = user.script("restore --backup 1 -n $NS").await;
    assert!(!report.contains("replica"), "an autoscaler's count needs no warning: {report}");
    assert_eq!(state_after(&user, "k get configmap app").await, "plain=2:c web=14:c");

    // Only a count without an autoscaler is a difference.
    user.script("scale plain 3").await;
    user.run("restore --backup 1 -n $NS").await.assert_reasons(&[FailureReason::Conflict]);
    let diff = user.script("k set image deploy/web c=new >&2; rollback deploy/web --diff | jq -r '.diff[] | tojson'").await;
    assert!(diff.contains("spec.template") && !diff.contains("spec.replicas"), "{diff}");
    assert_eq!(state_after(&user, "rollback").await, "plain=2:c web=14:c");
    assert_eq!(state_after(&user, "scale web 20; undo").await, "plain=3:c web=20:new");

    // The autoscaler acts between the plan and the write.
    let (proxy, release) = (KubeProxy::start(&shell.server).await, Arc::new(Notify::new()));
    let write = ["PATCH", "/deployments/web"];
    proxy.add(&write, 1, KubeProxyFault::Held(release.clone()));
    let scale = async {
        until_true("the write is held", async || !proxy.seen(&write).is_empty()).await;
        user.script("scale web 25").await;
        release.notify_one();
    };
    let rollback = format!("rollback --kubeconfig {}", text(&proxy.kubeconfig()));
    assert_eq!(tokio::join!(state_after(&user, &rollback), scale).0, "plain=2:c web=25:c");

    // Zero replicas disable an autoscaler.
    assert_eq!(state_after(&user, "scale web 0; rollback").await, "plain=2:c web=2:c");
    // An autoscaler that the restore prunes, or that the undo deletes, manages nothing.
    let added = r#"make "$(hpa plain)"; scale plain 9; rollback"#;
    assert_eq!(state_after(&user, added).await, "plain=9:c web=2:c");
    assert_eq!(
        state_after(&user, "rollback --prune --yes; lacks hpa plain").await,
        "plain=2:c web=2:c"
    );
    let removed = "k delete hpa web; scale web 7; rollback";
    assert_eq!(state_after(&user, removed).await, "plain=2:c web=2:c");
    assert_eq!(state_after(&user, "undo; lacks hpa web").await, "plain=2:c web=7:c");
}

#[tests::second_tier]
async fn kubernetes_keda_keeps_the_scale_field_of_a_custom_resource() {
    let test = "kubernetes_keda_keeps_the_scale_field_of_a_custom_resource";
    let Some(shell) = KubeShell::start(test, &[]).await else { return };
    shell.define("keda.sh", "ScaledObject", true).await;
    shell.define("example.com", "Pool", true).await;
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let patch =
        json!([{"op": "add", "path": "/spec/versions/0/subresources/scale", "value": scale}]);
    let script = format!(
        r#"{{ k patch crd pools.example.com --type json -p '{patch}'
        make '{{apiVersion: example.com/v1, kind: Pool, metadata: {{name: a}}, spec: {{size: 2, replicas: 2}}}}' \
            '{{apiVersion: keda.sh/v1, kind: ScaledObject, metadata: {{name: a}}, spec: {{scaleTargetRef: {{apiVersion: example.com/v1, kind: Pool, name: a}}}}}}'
        backup; merge '{{spec: {{size: 0, replicas: 5}}}}' pool a; rollback; }} >&2; k get pool a -o json | jq -c .spec"#
    );
    assert_eq!(user_of(&shell).script(&script).await, "{\"replicas\":2,\"size\":0}\n");
}
