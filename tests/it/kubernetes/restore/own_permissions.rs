//! Tests that a restore does not revoke its own permissions when the backup holds an older,
//! backup-only version of its ServiceAccount's RBAC objects.

use std::path::Path;

use serde_json::json;
use tests::wait::until;

use crate::kubernetes::backup::{account_with_permissions, apply, start_cluster};
use crate::kubernetes::restore::{note, outcome, restore_by};

#[tests::second_tier]
async fn kubernetes_a_restore_keeps_its_own_permissions() {
    let test = "kubernetes_a_restore_keeps_its_own_permissions";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let maps = "/api/v1/namespaces/default/configmaps";
    server.create(maps, &json!({"metadata": {"name": "lost"}, "data": {"k": "1"}})).await;
    // Creating a policy binding requires permissions on its parameters.
    let admission = "/apis/admissionregistration.k8s.io/v1";
    let policies = format!("{admission}/validatingadmissionpolicies");
    let bindings = format!("{admission}/validatingadmissionpolicybindings");
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE"],
        "resources": ["deployments"]});
    let policy = json!({"metadata": {"name": "few"}, "spec": {
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.spec.replicas <= int(params.data.k)"}]}});
    server.create(&policies, &policy).await;
    let binding = json!({"metadata": {"name": "few"}, "spec": {"policyName": "few", "validationActions": ["Deny"],
        "paramRef": {"name": "lost", "namespace": "default", "parameterNotFoundAction": "Allow"}}});
    server.create(&bindings, &binding).await;
    let (kubeconfig, _) = account_with_permissions(&server, &agent.cli, "restorer", "", &[]).await;
    assert_eq!(agent.backup().await, 1);

    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let config = text(&server.directory().join("restorer.toml"));
    let admin = text(&server.kubeconfig("admin"));
    let arguments = ["--config", &config, "--kubeconfig", &admin, "--name", "restorer"];
    let arguments = [&["agent", "rbac", "--restore"], &arguments[..]].concat();
    let printed = agent.cli.json(&arguments).await;
    for object in printed["objects"].as_array().expect("objects") {
        apply(&server, object).await;
    }
    let client = server.client_with(&kubeconfig).await;
    until("the rights count", async || {
        let probe = json!({"metadata": {"name": "probe"}}).to_string().into_bytes();
        let request = http::Request::post(format!("{maps}?dryRun=All"));
        let request = request.header("content-type", "application/json").body(probe);
        client.request_text(request.expect("a request")).await.ok()
    })
    .await;
    for (all, name) in [(maps, "lost"), (&*policies, "few"), (&*bindings, "few")] {
        server.delete(&format!("{all}/{name}")).await;
    }

    let role = "rbac.authorization.k8s.io/ClusterRole/restorer";
    for conflict in ["fail", "overwrite"] {
        let arguments = ["--on-conflict", conflict];
        let report = restore_by(&agent, &kubeconfig, &arguments).await.success().json();
        assert_eq!(outcome(&report, role), "skipped", "{}", note(&report, role));
        let message = note(&report, role);
        assert!(message.contains("RBAC"), "{message}");
    }
    assert!(server.has(&format!("{maps}/lost")).await);
    // A user with independent permissions can restore the old role.
    let arguments = ["--include", role, "--on-conflict", "overwrite"];
    let admin = server.kubeconfig("admin");
    let report = restore_by(&agent, &admin, &arguments).await.success().json();
    assert_eq!(outcome(&report, role), "overwritten");
}
