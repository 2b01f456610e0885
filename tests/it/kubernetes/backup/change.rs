//! Tests that cluster changes trigger backups automatically, against a real API server and etcd.

use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use serde_json::{Value, json};
use tests::wait::until;
use tests::{Agent, KubeProxy, KubeProxyFault, KubeServer, SharedFleet};

use crate::kubernetes::backup::{items, items_of, newest, newest_contains};

fn tables(server: &KubeServer) -> String {
    let kubeconfig = server.kubeconfig("admin");
    format!("[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n", kubeconfig.display())
}

#[tests::second_tier]
async fn kubernetes_a_change_triggers_backup_without_polling() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_a_change_triggers_backup_without_polling";
    let Some(mut server) = KubeServer::start(test, &directory).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let fleet = SharedFleet::fleet().await;
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables(&server)).await;
    until("the first point is made by itself", async || {
        newest_contains(&agent, "core/Namespace/shop").await.then_some(())
    })
    .await;

    let map = |name: &str, value: &str| json!({"metadata": {"name": name}, "data": {"k": value}});
    let maps = "/api/v1/namespaces/shop/configmaps";
    server.create(maps, &map("late", "1")).await;
    until("the change is in a point", async || {
        newest_contains(&agent, "core/ConfigMap/shop/late").await.then_some(())
    })
    .await;

    // Without writes, the agent lists nothing and takes no backup.
    let (lists, before) = (server.lists().await, newest(&agent).await);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(server.lists().await, lists, "an unchanged cluster was listed");
    assert_eq!(newest(&agent).await, before);

    // A burst of changes produces only a few backups.
    let begun = Instant::now();
    let storm = stream::iter(0..1000).map(|round| {
        let (server, name) = (&server, format!("storm-{}", round % 16));
        async move {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": name}, "data": {"k": format!("round {round}")}});
            server.apply(&format!("{maps}/{name}"), &object).await;
        }
    });
    storm.buffer_unordered(16).collect::<()>().await;
    let stormed = begun.elapsed().as_secs();
    server.create(maps, &map("last", "1")).await;
    until("the end of the storm is in a point", async || {
        newest_contains(&agent, "core/ConfigMap/shop/last").await.then_some(())
    })
    .await;
    let made = newest(&agent).await - before;
    assert!(made <= 4 + stormed / 2, "{made} points of 1000 changes in {stormed} s");

    // After the server restarts, objects of a newly defined kind are backed up.
    server.kill_server();
    server.start_server().await;
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &boat_crd()).await;
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat",
        "metadata": {"name": "one"}, "spec": {"length": 7}});
    until("boats are served", async || {
        server.request("POST", "/apis/example.com/v1/namespaces/shop/boats", Some(&boat)).await.ok()
    })
    .await;
    until("the boat is in a point", async || {
        newest_contains(&agent, "example.com/Boat/shop/one").await.then_some(())
    })
    .await;
}

/// A server that has just started or accepted a CRD may omit kinds from discovery. They must not be
/// treated as empty.
#[tests::second_tier]
async fn kubernetes_a_kind_missing_from_discovery_is_awaited() {
    const BOAT: &str = "example.com/Boat/shop/one";
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_a_kind_missing_from_discovery_is_awaited";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &boat_crd()).await;
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "one"}});
    until("boats are served", async || {
        server.request("POST", "/apis/example.com/v1/namespaces/shop/boats", Some(&boat)).await.ok()
    })
    .await;
    let proxy = KubeProxy::start(&server).await;
    let hide = |times| {
        let hidden =
            KubeProxyFault::Replace("\"kind\":\"Boat\"".to_owned(), "\"is\":\"hidden\"".to_owned());
        proxy.add(&["GET /apis$"], times, hidden);
    };
    let kubeconfig = proxy.kubeconfig();
    let tables = |more| {
        format!(
            "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n{more}",
            kubeconfig.display()
        )
    };
    let fleet = SharedFleet::fleet().await;

    // A watching agent takes no backup until the kind appears.
    hide(3);
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables("")).await;
    until("a point", async || (newest(&agent).await > 0).then_some(())).await;
    assert!(items_of(&agent, 1).await.iter().any(|(path, _)| path == BOAT));
    assert!(proxy.seen(&["GET /apis"]).len() > 3);
    drop(agent);

    // A listing agent also waits, and marks the backup incomplete if the kind never appears.
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let agent =
        Agent::enroll_with(&fleet, "island", &directory, &tables("on_change = false\n")).await;
    let listed = async || {
        agent.cli.json(&["backup", "list", "--cluster", "island", "--limit", "1"]).await.to_string()
    };
    hide(2);
    assert_eq!(agent.backup().await, 1);
    assert!(items_of(&agent, 1).await.iter().any(|(path, _)| path == BOAT));
    assert!(!listed().await.contains("unproved"));
    hide(1000);
    assert_eq!(agent.backup().await, 2);
    assert!(listed().await.contains("unproved"));
    assert!(agent.log().text().contains("not serve"));
}

/// Some kinds can be listed but not watched. They are backed up without repeated listing, and do
/// not prevent watching the others.
#[tests::second_tier]
async fn kubernetes_a_kind_without_watch_is_listed_once() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_a_kind_without_watch_is_listed_once";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let proxy = KubeProxy::start(&server).await;
    let fleet = SharedFleet::fleet().await;
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\neverything = true\n\
         include = [\"core/ComponentStatus\", \"core/ConfigMap/shop/**\"]\n",
        proxy.kubeconfig().display()
    );
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    until("the first point is made by itself", async || {
        newest_contains(&agent, "core/ComponentStatus/etcd-0").await.then_some(())
    })
    .await;
    let map = json!({"metadata": {"name": "late"}, "data": {"k": "1"}});
    server.create("/api/v1/namespaces/shop/configmaps", &map).await;
    until("the change is in a point", async || {
        newest_contains(&agent, "core/ConfigMap/shop/late").await.then_some(())
    })
    .await;
    assert!(items(&agent).await.iter().any(|(path, _)| path == "core/ComponentStatus/etcd-0"));
    let asked = proxy.seen(&["/componentstatuses"]);
    assert!(!asked.iter().any(|request| request.contains("watch=")), "{asked:?}");
    assert_eq!(asked.len(), 1, "{asked:?}");
}

/// Returns the capture time of each backup in Unix milliseconds.
async fn capture_times(agent: &Agent) -> Vec<u64> {
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    let backups = listed.as_array().or_else(|| listed["points"].as_array()).cloned();
    let taken = |backup: &Value| backup["taken_ms"].as_u64().expect("a time");
    let mut taken: Vec<u64> = backups.unwrap_or_default().iter().map(taken).collect();
    taken.sort_unstable();
    taken
}

#[tests::second_tier]
async fn schedule_of_an_agent_catches_up_once() {
    const PERIOD_MS: u64 = 5000;
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let Some(server) = KubeServer::start("schedule_of_an_agent_catches_up_once", &directory).await
    else {
        return;
    };
    let fleet = SharedFleet::fleet().await;
    let schedule = "[backups]\nschedule = \"*/5 * * * * *\"\njitter_seconds = 0\n";
    // Watching is disabled, so changes alone trigger no backup.
    let tables = schedule.to_owned() + &crate::kubernetes::backup::source(&server, "admin", "");
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    until("the first points", async || (capture_times(&agent).await.len() >= 2).then_some(()))
        .await;
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "late"}})).await;
    until("the next one holds it", async || {
        newest_contains(&agent, "core/Namespace/late").await.then_some(())
    })
    .await;

    agent.kill();
    let before = capture_times(&agent).await;
    let last = *before.last().expect("points");
    until("some times are missed", async || {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).ok()?;
        (now.as_millis() > u128::from(last + 4 * PERIOD_MS)).then_some(())
    })
    .await;
    agent.start().await;
    let after = until("it goes on", async || {
        let taken = capture_times(&agent).await;
        (taken.len() >= before.len() + 3).then_some(taken)
    })
    .await;
    // Expect one backup per scheduled time while the agent ran, plus one catch-up backup at each of
    // its two starts. A catch-up may fall in the same period as the next scheduled backup.
    let times: Vec<u64> = after.iter().map(|taken| taken / PERIOD_MS).collect();
    let beside = times.windows(2).filter(|pair| pair[0] == pair[1]).count();
    assert!(times.is_sorted() && beside <= 2, "{after:?}");
}

/// Returns a CRD for the `Boat` kind.
pub(crate) fn boat_crd() -> Value {
    json!({
        "metadata": {"name": "boats.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"kind": "Boat", "plural": "boats", "singular": "boat", "listKind": "BoatList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema":
                {"openAPIV3Schema": {"type": "object",
                    "x-kubernetes-preserve-unknown-fields": true}}}],
        },
    })
}
