//! Runs the disaster recovery runbook for a lost workload cluster, from three recovery key shares
//! to a fully restored new cluster.

use serde_json::json;
use tests::{KubeServer, Runbook};

use crate::kubernetes::backup::start_cluster;

#[tests::second_tier]
async fn operations_cluster_lost_runbook_works() {
    let test = "operations_cluster_lost_runbook_works";
    let Some((fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    let shop = "/api/v1/namespaces/shop";
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    server.create(definitions, &crate::kubernetes::backup::change::boat_crd()).await;
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat",
        "metadata": {"name": "one"}, "spec": {"length": 7}});
    let boats = "/apis/example.com/v1/namespaces/shop/boats";
    tests::until("boats are served", async || {
        server.request("POST", boats, Some(&boat)).await.ok()
    })
    .await;
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "aHVudGVyMg=="}});
    server.create(&format!("{shop}/secrets"), &secret).await;
    // Infrastructure configuration of the old cluster must not be restored into the new one.
    let system = "/api/v1/namespaces/kube-system/configmaps";
    let proxy = json!({"metadata": {"name": "kube-proxy"}, "data": {"server": "https://old:6443"}});
    server.create(system, &proxy).await;
    let deployment = json!({"metadata": {"name": "web"}, "spec": {"replicas": 3,
        "selector": {"matchLabels": {"app": "web"}}, "template":
            {"metadata": {"labels": {"app": "web"}}, "spec":
                {"containers": [{"name": "web", "image": "web:1"}]}}}});
    server.create("/apis/apps/v1/namespaces/shop/deployments", &deployment).await;
    assert_eq!(agent.backup().await, 1);
    // The cluster key is lost along with the cluster.
    server.kill_server();
    drop(server);
    std::fs::remove_file(agent.kek()).expect("the KEK was there");

    let directory = fleet.scratch("new-cluster");
    let new = KubeServer::start(test, &directory).await.expect("it started once already");
    let kubeconfig = new.kubeconfig("admin");
    let [one, two, three] = fleet.recovery_shares();
    let text = |path: &std::path::Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let (kubeconfig, safety) = (text(&kubeconfig), text(&directory));
    let shares = [text(&one), text(&two), text(&three)];
    let variables = [
        ("CLUSTER", fleet.cluster()),
        ("KUBECONFIG", kubeconfig.as_str()),
        ("NEW", "test"),
        ("SAFETY", safety.as_str()),
        ("SHARE_1", shares[0].as_str()),
        ("SHARE_2", shares[1].as_str()),
        ("SHARE_3", shares[2].as_str()),
    ];
    // `tests/pods` runs the remaining blocks, which need a running agent.
    let mut page = Runbook::open(&fleet, "cluster-lost.md", &fleet.addresses()).split(1);
    let restored = page.run(&variables).await;
    assert!(restored.contains("all equal"), "{restored}");
    assert!(!restored.contains("helm "), "the agent runs on a host: {restored}");
    page.finish();

    assert_eq!(new.get(&format!("{shop}/secrets/db")).await["data"], secret["data"]);
    assert_eq!(new.get(&format!("{boats}/one")).await["spec"], boat["spec"]);
    assert!(!new.has(&format!("{system}/kube-proxy")).await);
    let web = new.get("/apis/apps/v1/namespaces/shop/deployments/web").await;
    assert_eq!(web["spec"]["replicas"], 3);
}
