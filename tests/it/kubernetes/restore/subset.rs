//! Tests of backups and restores of a subset of objects that depend on objects outside it.

use serde_json::json;
use tests::wait::until;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

#[tests::second_tier]
async fn kubernetes_objects_restore_without_namespace_in_backup() {
    let test = "kubernetes_objects_restore_without_namespace_in_backup";
    let more = "include = [\"core/*/shop/**\"]\n";
    let Some((_fleet, mut server, agent)) = start_cluster(test, more).await else { return };
    server.start_controllers();
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let maps = "/api/v1/namespaces/shop/configmaps";
    server.create(maps, &json!({"metadata": {"name": "app"}, "data": {"k": "1"}})).await;
    assert_eq!(agent.backup().await, 1);

    server.delete("/api/v1/namespaces/shop").await;
    let is_gone = async || (!server.has("/api/v1/namespaces/shop").await).then_some(());
    until("the namespace is gone", is_gone).await;
    let tried = restore(&agent, &server, &["--dry-run"]).await.success().json();
    assert_eq!(outcome(&tried, "core/Namespace/shop"), "created");
    let report = restore(&agent, &server, &[]).await.success().json();
    for path in ["core/Namespace/shop", "core/ConfigMap/shop/app"] {
        assert_eq!(outcome(&report, path), "created", "{}", note(&report, path));
    }
    let message = note(&report, "core/Namespace/shop");
    assert!(message.contains("labels"), "{message}");
}

#[tests::second_tier]
async fn kubernetes_service_accounts_restored_without_bindings_get_warning() {
    let test = "kubernetes_service_accounts_restored_without_bindings_get_warning";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let rights = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    for name in ["ingress", "metrics"] {
        let account = json!({"metadata": {"name": name}});
        server.create("/api/v1/namespaces/default/serviceaccounts", &account).await;
        let binding = json!({"metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": "default"}]});
        server.create(rights, &binding).await;
    }
    assert_eq!(agent.backup().await, 1);

    server.delete("/api/v1/namespaces/default/serviceaccounts/ingress").await;
    server.delete(&format!("{rights}/ingress")).await;
    let report = restore(&agent, &server, &["-n", "default"]).await.success().json();
    let message = note(&report, "core/ServiceAccount/default/ingress");
    assert!(message.contains("ClusterRoleBinding/ingress"), "{message}");
    assert_eq!(note(&report, "core/ServiceAccount/default/metrics"), "");
    let path = "rbac.authorization.k8s.io/ClusterRoleBinding/ingress";
    let report = restore(&agent, &server, &["--include", path]).await.success().json();
    assert_eq!(outcome(&report, path), "created");
}
