//! Counts the requests of a restore, which decide how long it takes.

use futures::{StreamExt, stream};
use serde_json::json;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{outcome, restore};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const OBJECTS: u64 = 450;

#[tests::second_tier]
async fn kubernetes_restore_repeats_no_request_and_validates_what_a_policy_sees() {
    let test = "kubernetes_restore_repeats_no_request_and_validates_what_a_policy_sees";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let create = async |number| {
        server.create(MAPS, &json!({"metadata": {"name": format!("map-{number:03}")}})).await;
    };
    stream::iter(0..OBJECTS).for_each_concurrent(16, create).await;
    agent.backup().await;
    server.delete(MAPS).await;
    let count = async |label: &str| {
        server.requests(|it| it.contains("resource=\"configmaps\"") && it.contains(label)).await
    };
    let counts = async || {
        let reads = count("verb=\"LIST\"").await + count("verb=\"GET\"").await;
        [count("dry_run=\"All\"").await, reads, count("").await]
    };
    let before = counts().await;
    restore(&agent, &server, &[]).await.success();
    let after = counts().await;
    let [dry_runs, reads, all] = [0, 1, 2].map(|at| after[at] - before[at]);
    // The sample, and the requests that were in flight when it was complete.
    assert!((100..=228).contains(&dry_runs), "{dry_runs} dry runs");
    restore(&agent, &server, &["--dry-run"]).await.success();
    let pages = counts().await[1] - after[1];
    assert!(reads < 2 * pages, "{reads} reads, although one list has only {pages} pages");
    assert!(all - dry_runs - reads <= 2 * OBJECTS, "{all} requests");

    server.delete(MAPS).await;
    let controls = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({"metadata": {"name": "last"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.metadata.name != 'map-449'"}]}});
    server.create(&format!("{controls}/validatingadmissionpolicies"), &policy).await;
    let binding = json!({"metadata": {"name": "last"}, "spec": {"policyName": "last", "validationActions": ["Deny"]}});
    server.create(&format!("{controls}/validatingadmissionpolicybindings"), &binding).await;
    let (path, last) = (format!("{MAPS}?dryRun=All"), json!({"metadata": {"name": "map-449"}}));
    let is_enforced = async || server.request("POST", &path, Some(&last)).await.is_err();
    tests::wait::until_true("the policy is enforced", is_enforced).await;
    let predicted = restore(&agent, &server, &["--dry-run"]).await.json();
    assert_eq!(outcome(&predicted, "core/ConfigMap/default/map-449"), "failed");
}
