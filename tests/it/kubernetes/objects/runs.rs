//! Tests of run-once objects, such as pipeline runs and database restores. The tests play the role
//! of their controllers.

use serde_json::{Value, json};
use tests::KubeServer;
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

/// Defines a kind with a status subresource, creates one object and sets its status. Returns the
/// object's path.
async fn create_with_status(
    server: &KubeServer,
    group: &str,
    kind: &str,
    spec: &Value,
    status: &Value,
) -> String {
    let singular = kind.to_lowercase();
    let plural = format!("{singular}s");
    let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let definition = json!({"metadata": {"name": format!("{plural}.{group}")},
        "spec": {"group": group, "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural, "singular": singular},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": any}}]}});
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
    let all = format!("/apis/{group}/v1/namespaces/shop/{plural}");
    let object = json!({"apiVersion": format!("{group}/v1"), "kind": kind,
        "metadata": {"name": "one"}, "spec": spec});
    let mut made = until("its kind is served", async || {
        server.request("POST", &all, Some(&object)).await.ok()
    })
    .await;
    made["status"] = status.clone();
    let path = format!("{all}/one");
    server.request("PUT", &format!("{path}/status"), Some(&made)).await.expect("a status");
    path
}

#[tests::second_tier]
async fn kubernetes_finished_runs_are_not_restored() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_finished_runs_are_not_restored", "").await
    else {
        return;
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let condition = |of: &str, is: &str| json!({"conditions": [{"type": of, "status": is}]});
    let succeeded = json!({"phase": "Succeeded"});
    let mut paths = Vec::new();
    for (group, kind, status) in [
        ("tekton.dev", "PipelineRun", condition("Succeeded", "True")),
        ("core.kubestash.com", "RestoreSession", succeeded.clone()),
        // An unfinished run, and long-lived objects.
        ("tekton.dev", "TaskRun", condition("Succeeded", "Unknown")),
        ("cert-manager.io", "Certificate", condition("Ready", "True")),
        ("ceph.rook.io", "CephCluster", json!({"phase": "Running"})),
        ("operators.coreos.com", "ClusterServiceVersion", succeeded),
    ] {
        let path = create_with_status(&server, group, kind, &json!({"of": kind}), &status).await;
        paths.push((path, format!("{group}/{kind}/shop/one"), status));
    }
    assert_eq!(agent.backup().await, 1);
    for (path, ..) in &paths {
        server.delete(path).await;
    }

    let report = restore(&agent, &server, &[]).await.success().json();
    for (place, (path, name, _)) in paths.iter().enumerate() {
        let is_over = place < 2;
        let expected = if is_over { "skipped" } else { "created" };
        assert_eq!(outcome(&report, name), expected, "{name}: {}", note(&report, name));
        assert_eq!(server.has(path).await, !is_over, "{name}");
        assert_eq!(note(&report, name).contains("already finished"), is_over, "{name}");
    }
    // A copy would also run again, so it is skipped.
    let copy = ["-n", "shop", "--map-namespace", "shop=yard"];
    let report = restore(&agent, &server, &copy).await.success().json();
    assert_eq!(outcome(&report, "tekton.dev/PipelineRun/yard/one"), "skipped");

    // Including an entire namespace does not select finished runs.
    let report = restore(&agent, &server, &["--include", "*/*/shop/**"]).await.success().json();
    assert_eq!(outcome(&report, &paths[0].1), "skipped");

    // An explicitly included run is restored with its status.
    for (path, name, status) in &paths[..2] {
        let report = restore(&agent, &server, &["--include", name]).await.success().json();
        assert_eq!(outcome(&report, name), "created", "{}", note(&report, name));
        assert_eq!(server.get(path).await["status"], *status);
        let report = restore(&agent, &server, &[]).await.success().json();
        assert_eq!(outcome(&report, name), "unchanged", "{}", note(&report, name));
    }
}

#[tests::second_tier]
async fn kubernetes_jobs_finished_are_skipped_despite_everything_setting() {
    let test = "kubernetes_jobs_finished_are_skipped_despite_everything_setting";
    let policy = "everything = true\ninclude = [\"Job\"]\n";
    let Some((_fleet, server, agent)) = start_cluster(test, policy).await else { return };
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    for name in ["ended", "waiting"] {
        let spec = json!({"suspend": name == "waiting", "template": {"spec": pod}});
        server.create(jobs, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let ended = format!("{jobs}/ended");
    let mut job = server.get(&ended).await;
    let time = "2026-12-24T08:00:00Z";
    let condition = |of: &str| json!({"type": of, "status": "True", "lastProbeTime": time, "lastTransitionTime": time});
    job["status"] = json!({"startTime": time, "completionTime": time, "succeeded": 1,
        "conditions": [condition("SuccessCriteriaMet"), condition("Complete")]});
    server.request("PUT", &format!("{ended}/status"), Some(&job)).await.expect("a status");
    assert_eq!(agent.backup().await, 1);
    for name in ["ended", "waiting"] {
        let path = format!("{jobs}/{name}?propagationPolicy=Background");
        server.delete(&path).await;
    }
    let report = restore(&agent, &server, &[]).await.success().json();
    assert_eq!(outcome(&report, "batch/Job/default/ended"), "skipped");
    assert_eq!(outcome(&report, "batch/Job/default/waiting"), "created");
    let refused = restore(&agent, &server, &["--kind", "job/ended"]).await;
    let (code, message) = refused.error();
    assert_eq!((refused.exit, &*code), (5, "NOTHING_MATCHES"), "nothing came back: {message}");
    let name = "batch/Job/default/ended";
    let report = restore(&agent, &server, &["--include", name]).await.success().json();
    assert_eq!(outcome(&report, name), "created", "{}", note(&report, name));
    assert_eq!(server.get(&ended).await["status"]["completionTime"], time);
}
