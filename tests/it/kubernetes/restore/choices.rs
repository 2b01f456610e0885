//! Tests of the choices that a restore of deleted Kubernetes objects offers.

use serde_json::{Value, json};
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, KubeServer, text};

use super::SHOP;
use crate::kubernetes::backup::source;
use crate::kubernetes::shell::assert_mentions;
use crate::restore::choices::{choices, words};

const PAYMENTS: &str = "/api/v1/namespaces/payments";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

#[tests::second_tier]
async fn deletions_are_listed_and_access_returns_only_with_consent() {
    let test = "deletions_are_listed_and_access_returns_only_with_consent";
    let directory = tempfile::tempdir().unwrap();
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    // A shared fleet would have other clusters.
    let (fleet, table) = (Fleet::start_single().await, source(&server, "admin", ""));
    let agent = Agent::enroll_with(&fleet, "harbour", directory.path(), &table).await;
    let run = async |words: Vec<String>| {
        let mut command = agent.cli.command(&words);
        command.env("KUBECONFIG", server.kubeconfig("admin")).current_dir(agent.directory());
        Cli::finish(command).await
    };
    let kek = agent.kek();
    let with_key = async |line: &str| {
        run(line.split(' ').chain(["--kek", text(&kek)]).map(str::to_owned).collect()).await
    };
    let create = async |collection: &str, mut object: Value, name: &str| {
        object["metadata"] = json!({"name": name});
        server.create(collection, &object).await;
        format!("{collection}/{name}")
    };
    let binding = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": "ann"}],
    });
    let data = json!({"data": {"value": "c2VjcmV0"}});
    for name in ["payments", "shop"] {
        create("/api/v1/namespaces", json!({}), name).await;
    }
    let contents = [
        create(&format!("{PAYMENTS}/secrets"), data.clone(), "ledger").await,
        create(&format!("{RBAC}/namespaces/payments/rolebindings"), binding.clone(), "team").await,
    ];
    let secret = create(&format!("{SHOP}/secrets"), data.clone(), "db").await;
    let map = create(&format!("{SHOP}/configmaps"), data, "app").await;
    let former = create(&format!("{RBAC}/clusterrolebindings"), binding.clone(), "former").await;
    let contractor = create(&format!("{RBAC}/clusterrolebindings"), binding, "contractor").await;
    agent.backup().await;

    // No controller runs that would empty and finalize the namespace.
    for path in [&*contents[0], &*contents[1], PAYMENTS] {
        server.delete(path).await;
    }
    let mut namespace = server.get(PAYMENTS).await;
    namespace["spec"]["finalizers"] = json!([]);
    server.request("PUT", &format!("{PAYMENTS}/finalize"), Some(&namespace)).await.unwrap();
    agent.backup().await;
    until_true("the loss is found", async || agent.has_finding("source-mass-deletion").await).await;
    let offered = choices(&with_key("restore --to-kubernetes").await, "loss");
    // The backup before the loss also has a binding that is revoked now.
    server.delete(&former).await;
    let earlier = &offered[offered.len() - 2];
    assert_eq!(earlier["point"], "harbour@1", "{offered:?}");
    choices(&run(words(earlier)).await, "grants-access");
    assert!(!server.has(&former).await);
    // A named item needs no consent.
    with_key("restore --backup harbour@2 clusterrolebinding/former --to-kubernetes")
        .await
        .success();
    agent.backup().await;

    // Without the finding, only a restore of a lost cluster stops.
    let clear = "finding clear --kind source-mass-deletion --subject kubernetes --cluster harbour";
    agent.cli.json(&Vec::from_iter(clear.split(' '))).await;
    with_key("restore --to-kubernetes").await.success();
    let offered = choices(&with_key("restore --to-kubernetes --into-cluster test").await, "loss");
    assert_eq!(offered[0]["point"], "harbour@1", "{offered:?}");

    let listed = choices(&with_key("restore --deleted").await, "deletion");
    assert_mentions(&listed[0]["description"], &["namespace payments, 3 objects"]);
    assert!(listed.len() == 1 && !server.has(PAYMENTS).await, "{listed:?}");
    let found = with_key("find payments --deleted").await.success().json();
    let mut items = found["items"].as_array().unwrap().iter();
    let item = items.find(|it| it["path"] == "core/Namespace/payments").expect("it is found");
    assert_eq!(words(item), words(&listed[0]));
    // The RoleBinding needs no consent, because its namespace is new.
    run(words(&listed[0])).await.success();
    assert!(server.has(&contents[0]).await && server.has(&contents[1]).await);

    server.delete(&secret).await;
    agent.backup().await;
    with_key("restore secret/db -n shop --deleted").await.success();
    assert_eq!(server.get(&secret).await["data"]["value"], "c2VjcmV0");

    server.delete(&contractor).await;
    server.delete(&map).await;
    agent.backup().await;
    let present = async || [server.has(&map).await, server.has(&contractor).await];
    let offered = choices(&with_key("restore --deleted --since 1h").await, "grants-access");
    assert_eq!(present().await, [false, false]);
    run(words(&offered[0])).await.success();
    assert_eq!(present().await, [true, false]);
    server.delete(&map).await;
    with_key("restore --deleted --since 1h --yes").await.success();
    assert_eq!(present().await, [true, true]);
}
