//! Tests that the agent monitors controller workloads (Deployments and StatefulSets) and restores
//! automatically after an outage. The tests use a real API server, and write the status that a
//! kubelet and the controller manager would.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tests::wait::until_with_timeout;
use tests::{Agent, KubeProxy, KubeProxyFault, KubeServer, SharedFleet, until};
use tokio::sync::Notify;

use crate::advice::driver::{Ending, Terminal, follow};
use crate::kubernetes::backup::{account_with_permissions, items, newest};

const MAPS: &str = "/api/v1/namespaces/nv/configmaps";
const SECRETS: &str = "/api/v1/namespaces/nv/secrets";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/nv/deployments/controller";
/// Allows 15 s to detect a stopped controller and 15 s for a dead agent's Lease to expire, plus
/// slack for two busy cores.
const DEADLINE: Duration = Duration::from_secs(90);

async fn set_ready(server: &KubeServer, ready: u64) {
    let status = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "controller"},
        "status": {"replicas": 3, "readyReplicas": ready, "availableReplicas": ready}});
    server.apply(&format!("{DEPLOYMENT}/status"), &status).await;
}

/// Returns the kind and message of each of the cluster's findings.
async fn findings(agent: &Agent) -> Vec<(String, String)> {
    let listed = agent.findings().await;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let finding = |found: &Value| (text(&found["kind"]), text(&found["message"]));
    listed.as_array().expect("a list").iter().map(finding).collect()
}

async fn finding_message(agent: &Agent, kind: &str) -> Option<String> {
    findings(agent).await.into_iter().find(|(known, _)| known == kind).map(|(_, message)| message)
}

fn secret(key: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "store"},
        "data": {"key": key}})
}

#[tests::second_tier]
async fn invariant_e1_a_controller_is_restored_once() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "invariant_e1_a_controller_is_restored_once";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "nv"}})).await;
    server.create(SECRETS, &secret("b2xk")).await;
    for number in 1..=3 {
        let rule = json!({"metadata": {"name": format!("rule-{number}")}, "data": {"deny": "all"}});
        server.create(MAPS, &rule).await;
    }
    let deployment = json!({"metadata": {"name": "controller"}, "spec": {"replicas": 3,
        "selector": {"matchLabels": {"app": "nv"}}, "template":
            {"metadata": {"labels": {"app": "nv"}}, "spec":
                {"containers": [{"name": "nv", "image": "nv:1"}]}}}});
    server.create("/apis/apps/v1/namespaces/nv/deployments", &deployment).await;
    set_ready(&server, 3).await;

    let fleet = SharedFleet::fleet().await;
    let controllers = "[[sources.controllers]]\nname = \"guard\"\n\
         workload = \"apps/Deployment/nv/controller\"\n\
         objects = [\"core/ConfigMap/nv/rule-*\", \"core/Secret/nv/store\"]\n\
         defaults = [\"core/Secret/nv/store\"]\ninit_config = \"core/ConfigMap/nv/init\"\n\
         key_secret = \"core/Secret/nv/store\"\nauto_restore = \"on_empty\"\n";
    // Use exactly the permissions that `agent rbac` prints.
    let cli = fleet.admin_cli();
    let (_, tables) = account_with_permissions(&server, &cli, "guardian", controllers, &[]).await;
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    until_with_timeout(DEADLINE, "the advice that is not followed is told", async || {
        let kinds: Vec<String> = findings(&agent).await.into_iter().map(|found| found.0).collect();
        let weak = ["not-spread", "no-volume", "no-init-config"];
        weak.iter().all(|weak| kinds.contains(&format!("controller-{weak}"))).then_some(kinds)
    })
    .await
    .iter()
    .for_each(|kind| {
        let well = ["controller-few-replicas", "controller-key-secret-not-kept"];
        assert!(!well.contains(&kind.as_str()), "{kind}");
    });

    // These findings do not need a backup, so wait for one before deleting anything.
    until_with_timeout(DEADLINE, "a point holds what the controller has", async || {
        let is_kept = newest(&agent).await > 0;
        (is_kept && items(&agent).await.iter().any(|(path, _)| path.ends_with("rule-3")))
            .then_some(())
    })
    .await;

    // All replicas fail and their data is lost. A fresh installation creates its own Secret.
    set_ready(&server, 0).await;
    for number in 1..=3 {
        server.delete(&format!("{MAPS}/rule-{number}")).await;
    }
    server.apply(&format!("{SECRETS}/store"), &secret("bmV3")).await;
    until_with_timeout(DEADLINE, "that it stopped is told", async || {
        finding_message(&agent, "controller-stopped").await
    })
    .await;
    assert!(finding_message(&agent, "controller-restored").await.is_none());

    // The controller returns while another agent holds the Lease and renews it every second.
    let lease = |turn: u32| {
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": "strongroom-restore"},
            "spec": {"holderIdentity": "another", "leaseTransitions": turn}})
    };
    let path = format!("{LEASES}/strongroom-restore");
    server.apply(&path, &lease(0)).await;
    set_ready(&server, 2).await;
    for turn in 1..=15 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        server.apply(&path, &lease(turn)).await;
        assert!(!server.has(&format!("{MAPS}/rule-1")).await, "restored beside another agent");
    }
    assert!(finding_message(&agent, "controller-stopped").await.is_none());
    // The other agent now stops renewing.
    let message =
        until_with_timeout(DEADLINE, "the objects are back, and that is told", async || {
            finding_message(&agent, "controller-restored").await
        })
        .await;
    for number in 1..=3 {
        let rule = server.get(&format!("{MAPS}/rule-{number}")).await;
        assert_eq!(rule["data"]["deny"], "all");
    }
    assert_eq!(server.get(&format!("{SECRETS}/store")).await["data"]["key"], "b2xk");
    assert!(message.contains("restored 4 "), "{message}");
    let lease = server.get(&path).await;
    assert!(lease["spec"]["holderIdentity"].as_str().unwrap_or_default().is_empty(), "{lease}");

    // The backup named in the finding has the state from before the restore, and the restore ran
    // only once.
    let (_, safety) = message.split_once("before the restore is in backup ").expect(&message);
    let safety: String = safety.chars().take_while(char::is_ascii_digit).collect();
    let held = agent.cli.json(&["backup", "holds"]).await;
    let backup = format!("{}@{safety}", agent.cluster);
    let mut held = held.as_array().expect("a list").iter();
    assert!(held.any(|held| held["point"] == *backup), "{backup} is not held");
    let kek = agent.kek();
    let to = fleet.scratch("before");
    let backup = ["--backup", safety.as_str()];
    let _ = agent.restore(&backup, &to).await.success();
    let before = std::fs::read_to_string(to.join("core/Secret/nv/store")).expect("it was there");
    assert!(before.contains("bmV3") && kek.exists(), "{before}");
    assert!(!to.join("core/ConfigMap/nv/rule-1").exists());
    let events = agent.log().events();
    let restored = events.iter().filter(|event| event.is("controller_restored")).count();
    assert_eq!(restored, 1);
    until_with_timeout(DEADLINE, "the newest point holds them again", async || {
        let has = |items: &[(String, bool)]| items.iter().any(|(path, _)| path.ends_with("rule-1"));
        (newest(&agent).await > 0 && has(&items(&agent).await)).then_some(())
    })
    .await;
    until_with_timeout(DEADLINE, "it is empty no more", async || {
        finding_message(&agent, "controller-empty").await.is_none().then_some(())
    })
    .await;
}

/// Builds the fields common to a Deployment and a StatefulSet, with extra pod spec fields from
/// `pod`.
fn workload(name: &str, replicas: u64, pod: &Value) -> Value {
    let mut spec = json!({"containers": [{"name": "nv", "image": "nv:1"}]});
    let more = pod.as_object().cloned().unwrap_or_default();
    spec.as_object_mut().expect("a spec").extend(more);
    json!({"metadata": {"name": name}, "spec": {"replicas": replicas,
        "selector": {"matchLabels": {"app": name}}, "template":
            {"metadata": {"labels": {"app": name}}, "spec": spec}}})
}

/// Starts an API server with the namespace `nv` and a ready Deployment named `controller`.
async fn start_controller_cluster(
    test: &str,
) -> Option<(SharedFleet, KubeServer, KubeProxy, std::path::PathBuf)> {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let server = KubeServer::start(test, &directory).await?;
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "nv"}})).await;
    let deployment = workload("controller", 3, &json!({}));
    server.create("/apis/apps/v1/namespaces/nv/deployments", &deployment).await;
    set_ready(&server, 3).await;
    let proxy = KubeProxy::start(&server).await;
    Some((SharedFleet::fleet().await, server, proxy, directory))
}

fn source(proxy: &KubeProxy, controllers: &str) -> String {
    let kubeconfig = proxy.kubeconfig();
    format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n{controllers}",
        kubeconfig.display()
    )
}

/// Enrolls an agent that guards the Deployment `controller`.
async fn enroll_guard(fleet: &SharedFleet, proxy: &KubeProxy, directory: &Path) -> Agent {
    let tables = source(proxy, GUARD_CONTROLLER_CONFIG);
    Agent::enroll_with(fleet, fleet.cluster(), directory, &tables).await
}

/// Returns whether the controller has a finding of this kind.
async fn has_finding(agent: &Agent, kind: &str, controller: &str) -> bool {
    let listed = agent.findings().await;
    let subject = format!("kubernetes/{controller}");
    let is_it = |found: &Value| found["kind"] == kind && found["subject"] == *subject;
    listed.as_array().expect("a list").iter().any(is_it)
}

#[tests::second_tier]
async fn kubernetes_controllers_at_risk_are_reported_unlike_maintenance() {
    let test = "kubernetes_controllers_at_risk_are_reported_unlike_maintenance";
    let Some((fleet, server, proxy, directory)) = start_controller_cluster(test).await else {
        return;
    };
    // This workload has a spread constraint and a volume, but only two replicas, both on one node.
    let apart = json!({"topologySpreadConstraints": [{"maxSkew": 1, "whenUnsatisfiable":
        "ScheduleAnyway", "topologyKey": "kubernetes.io/hostname"}]});
    let mut store = workload("store", 2, &apart);
    store["spec"]["serviceName"] = json!("store");
    store["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec":
        {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
    server
        .create("/api/v1/namespaces/nv/serviceaccounts", &json!({"metadata": {"name": "default"}}))
        .await;
    for number in 0..2 {
        let pod = json!({"metadata": {"name": format!("store-{number}"), "labels": {"app": "store"}},
            "spec": {"nodeName": "one", "containers": [{"name": "nv", "image": "nv:1"}]}});
        server.create("/api/v1/namespaces/nv/pods", &pod).await;
    }
    let sets = "/apis/apps/v1/namespaces/nv/statefulsets";
    server.create(sets, &store).await;
    let set_store = async |replicas: u64, ready: u64| {
        let path = format!("{sets}/store");
        let kind =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "store"}});
        let with = |key: &str, value: Value| {
            let mut object = kind.clone();
            object[key] = value;
            object
        };
        server.apply(&path, &with("spec", json!({"replicas": replicas}))).await;
        let status = json!({"replicas": ready, "readyReplicas": ready});
        server.apply(&format!("{path}/status"), &with("status", status)).await;
    };
    set_store(2, 2).await;
    let controllers = "[[sources.controllers]]\nname = \"store\"\n\
         workload = \"apps/StatefulSet/nv/store\"\nkey_secret = \"core/Secret/nv/never\"\n\
         [[sources.controllers]]\nname = \"away\"\nworkload = \"apps/Deployment/nv/away\"\n\
         [[sources.controllers]]\nname = \"guard\"\nworkload = \"apps/Deployment/nv/controller\"\n";
    let agent =
        Agent::enroll_with(&fleet, fleet.cluster(), &directory, &source(&proxy, controllers)).await;
    for (kind, controller) in [
        ("controller-few-replicas", "store"),
        ("controller-on-one-node", "store"),
        ("controller-key-secret-not-kept", "store"),
        ("controller-missing", "away"),
    ] {
        until_with_timeout(DEADLINE, kind, async || {
            has_finding(&agent, kind, controller).await.then_some(())
        })
        .await;
    }
    for kind in ["controller-not-spread", "controller-no-volume", "controller-stopped"] {
        assert!(!has_finding(&agent, kind, "store").await, "{kind}");
    }

    // One workload is scaled to zero on purpose, and the other fails just afterward.
    set_store(0, 0).await;
    set_ready(&server, 0).await;
    until_with_timeout(DEADLINE, "that it fell is told", async || {
        has_finding(&agent, "controller-stopped", "guard").await.then_some(())
    })
    .await;
    assert!(!has_finding(&agent, "controller-stopped", "store").await);
    assert!(!has_finding(&agent, "controller-few-replicas", "store").await);
}

const GUARD_CONTROLLER_CONFIG: &str = "[[sources.controllers]]\nname = \"guard\"\n\
     workload = \"apps/Deployment/nv/controller\"\nauto_restore = \"on_empty\"\n\
     objects = [\"core/ConfigMap/nv/rule-*\", \"core/ServiceAccount/nv/robot\"]\n";
const ACCOUNTS: &str = "/api/v1/namespaces/nv/serviceaccounts";

/// Backs up the objects that [`GUARD_CONTROLLER_CONFIG`] monitors, then deletes them while the controller is down.
async fn lose_everything(server: &KubeServer, agent: &Agent) {
    server.create(MAPS, &json!({"metadata": {"name": "rule-1"}, "data": {"deny": "all"}})).await;
    server.create(ACCOUNTS, &json!({"metadata": {"name": "robot"}})).await;
    until("a point holds what the controller has", async || {
        let is_kept = newest(agent).await > 0;
        let has =
            |items: &[(String, bool)], name: &str| items.iter().any(|(p, _)| p.ends_with(name));
        let kept = if is_kept { items(agent).await } else { Vec::new() };
        (has(&kept, "rule-1") && has(&kept, "robot")).then_some(())
    })
    .await;
    set_ready(server, 0).await;
    until_with_timeout(DEADLINE, "that it stopped is told", async || {
        finding_message(agent, "controller-stopped").await
    })
    .await;
    server.delete(&format!("{MAPS}/rule-1")).await;
    server.delete(&format!("{ACCOUNTS}/robot")).await;
    // Objects that the agent sees disappear after the controller is ready count as deleted on
    // purpose.
    until("the agent has seen both deletions", async || {
        let is_lost = |path: &str| path.ends_with("rule-1") || path.ends_with("robot");
        (!items(agent).await.iter().any(|(path, _)| is_lost(path))).then_some(())
    })
    .await;
}

#[tests::second_tier]
async fn kubernetes_a_failed_auto_restore_is_retried() {
    let test = "kubernetes_a_failed_auto_restore_is_retried";
    let Some((fleet, server, proxy, directory)) = start_controller_cluster(test).await else {
        return;
    };
    let agent = enroll_guard(&fleet, &proxy, &directory).await;
    lose_everything(&server, &agent).await;
    // Without the hold, retention could prune this backup in favor of later ones.
    until_with_timeout(DEADLINE, "the point that has it all is held", async || {
        let holds = agent.cli.json(&["backup", "holds"]).await.to_string();
        holds.contains(&format!("\"{}@", agent.cluster)).then_some(())
    })
    .await;
    let refused = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": "admission webhook \"w\" denied the request: not now", "reason": "Forbidden",
        "code": 403});
    proxy.add(&["POST", "/configmaps?"], 1, KubeProxyFault::Refuse(403, refused));
    set_ready(&server, 3).await;
    let text = until_with_timeout(DEADLINE, "that it failed is told", async || {
        finding_message(&agent, "controller-restore-failed").await
    })
    .await;
    assert!(text.contains("PARTIAL") && !text.contains("rule-1"), "{text}");
    // Everything except the rejected object has been restored.
    assert!(server.has(&format!("{ACCOUNTS}/robot")).await);
    let message = until_with_timeout(DEADLINE, "the rest is back", async || {
        finding_message(&agent, "controller-restored").await
    })
    .await;
    // The finding names the backups that were taken after the loss.
    let number_after = |text: &str| -> u64 {
        let (_, rest) = message.split_once(text).expect(&message);
        rest.split(|c: char| !c.is_ascii_digit()).find_map(|it| it.parse().ok()).expect(&message)
    };
    assert_eq!(number_after(". Skipped backup"), number_after("from backup") + 1, "{message}");
    assert_eq!(server.get(&format!("{MAPS}/rule-1")).await["data"]["deny"], "all");
    until_with_timeout(DEADLINE, "the failure is over", async || {
        finding_message(&agent, "controller-restore-failed").await.is_none().then_some(())
    })
    .await;
}

#[tests::second_tier]
async fn invariant_e1_superseded_agent_stops_restore_between_phases() {
    let test = "invariant_e1_superseded_agent_stops_restore_between_phases";
    let Some((fleet, server, proxy, directory)) = start_controller_cluster(test).await else {
        return;
    };
    let mut agent = enroll_guard(&fleet, &proxy, &directory).await;
    lose_everything(&server, &agent).await;
    let resume = Arc::new(Notify::new());
    proxy.add(&["POST", "/configmaps?"], 1, KubeProxyFault::Held(resume.clone()));
    set_ready(&server, 3).await;
    until_with_timeout(DEADLINE, "the first phase begins", async || {
        (!proxy.seen(&["POST", "/configmaps?"]).is_empty()).then_some(())
    })
    .await;
    // A new installation elsewhere takes over as the cluster's agent. It has automatic restore
    // disabled.
    let mut newer = agent.second_installation(|config| config.replace("\"on_empty\"", "\"never\""));
    newer.start().await;
    newer.backup().await;
    resume.notify_one();
    until_with_timeout(DEADLINE, "the older one ends", async || agent.exit_status()).await;
    // The phase in progress finished, but the later phase for ServiceAccounts never started.
    assert!(server.has(&format!("{MAPS}/rule-1")).await);
    assert!(!server.has(&format!("{ACCOUNTS}/robot")).await, "{}", agent.log().tail());
    assert!(proxy.seen(&["POST", "/serviceaccounts?"]).is_empty());
}

/// Any agent raises a finding when its last backup is older than the configured limit.
#[tests::second_tier]
async fn kubernetes_backups_too_old_finding_raises_and_clears() {
    if let Err(reason) = tests::skip::faketime() {
        return tests::skip::skip("kubernetes_points_too_old_finding_raises_and_clears", &reason);
    }
    let fleet = SharedFleet::fleet().await;
    let files = fleet.scratch("files");
    std::fs::write(files.join("conf"), "a = 1\n").expect("a file");
    let tables = format!(
        "[backups]\nschedule = \"never\"\nstale_after_hours = 30\n[[sources]]\nkind = \"directory\"\npath = \"{}\"\n",
        files.display()
    );
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &files, &tables).await;
    assert_eq!(agent.backup().await, 1);
    let too_old_finding = async |agent: &Agent| finding_message(agent, "points-too-old").await;
    for (hours_ahead, expected) in [(31, true), (29, false)] {
        agent.kill();
        agent.set_clock_ahead(hours_ahead);
        agent.start().await;
        until_with_timeout(DEADLINE, "what is told fits the clock", async || {
            (too_old_finding(&agent).await.is_some() == expected).then_some(())
        })
        .await;
    }
}

/// Kills the agent once its newest backup lacks the objects, and deletes all of its state except
/// the config and keys, which a pod gets from elsewhere.
async fn lose_the_volume(agent: &mut Agent) {
    until("the newest point lacks them", async || {
        let is_one =
            |(path, _): &(String, bool)| path.ends_with("rule-1") || path.ends_with("robot");
        (!items(agent).await.iter().any(is_one)).then_some(())
    })
    .await;
    agent.kill();
    for file in std::fs::read_dir(agent.directory()).expect("its directory").flatten() {
        if !["agent.toml", "kek.key", "signing.key"].iter().any(|kept| file.file_name() == *kept) {
            let path = file.path();
            std::fs::remove_file(&path)
                .or_else(|_| std::fs::remove_dir_all(&path))
                .expect("removed");
        }
    }
}

#[tests::second_tier]
async fn kubernetes_an_agent_without_state_restores_only_outages() {
    let test = "kubernetes_an_agent_without_state_restores_only_outages";
    let Some((fleet, server, proxy, directory)) = start_controller_cluster(test).await else {
        return;
    };
    let mut agent = enroll_guard(&fleet, &proxy, &directory).await;
    lose_everything(&server, &agent).await;
    lose_the_volume(&mut agent).await;
    set_ready(&server, 3).await;
    agent.start().await;
    until_with_timeout(DEADLINE, "they are back", async || {
        finding_message(&agent, "controller-restored").await
    })
    .await;
    assert_eq!(server.get(&format!("{MAPS}/rule-1")).await["data"]["deny"], "all");
    assert!(server.has(&format!("{ACCOUNTS}/robot")).await);

    // Delete the objects deliberately while the controller is running.
    until_with_timeout(DEADLINE, "all is well", async || {
        let is_kept = items(&agent).await.iter().any(|(path, _)| path.ends_with("robot"));
        let kinds = findings(&agent).await;
        let is_trouble = |kind: &str| ["controller-empty", "controller-stopped"].contains(&kind);
        (is_kept && !kinds.iter().any(|(kind, _)| is_trouble(kind))).then_some(())
    })
    .await;
    server.delete(&format!("{MAPS}/rule-1")).await;
    server.delete(&format!("{ACCOUNTS}/robot")).await;
    lose_the_volume(&mut agent).await;
    agent.start().await;
    let message = until_with_timeout(DEADLINE, "a person is asked", async || {
        finding_message(&agent, "controller-in-doubt").await
    })
    .await;
    assert!(message.contains("newer backups"), "{message}");
    // The agent has no backup selected for an automatic restore.
    let notes = agent.directory().join("controllers.json");
    let noted = until("it takes notes", async || {
        let notes: Value = serde_json::from_slice(&std::fs::read(&notes).ok()?).ok()?;
        notes["controllers"]["kubernetes/guard"].as_object().cloned()
    })
    .await;
    assert_eq!(noted["point"], Value::Null);
    follow_finding(&agent, &server, FOLLOWED[0]).await;
}

/// The findings whose advice these tests follow.
pub(crate) const FOLLOWED: [&str; 2] = ["controller-in-doubt", "controller-empty"];

/// Runs the restore that a finding recommends, and checks that the controller has its objects.
async fn follow_finding(agent: &Agent, server: &KubeServer, kind: &str) {
    let prelude = format!("export KUBECONFIG={:?}", server.kubeconfig("admin"));
    let mut terminal =
        Terminal { directory: agent.directory().to_owned(), prelude, ..Terminal::default() };
    let printed = crate::advice::findings::finding(agent, kind).await;
    assert_eq!(follow(&mut terminal, printed, 0).await, Ending::Success);
    assert_eq!(server.get(&format!("{MAPS}/rule-1")).await["data"]["deny"], "all");
}

#[tests::second_tier]
async fn kubernetes_advice_restores_an_empty_controller() {
    let test = "kubernetes_advice_restores_an_empty_controller";
    let Some((fleet, server, proxy, directory)) = start_controller_cluster(test).await else {
        return;
    };
    let manual = GUARD_CONTROLLER_CONFIG.replace("auto_restore = \"on_empty\"", "");
    let agent =
        Agent::enroll_with(&fleet, fleet.cluster(), &directory, &source(&proxy, &manual)).await;
    lose_everything(&server, &agent).await;
    set_ready(&server, 3).await;
    follow_finding(&agent, &server, FOLLOWED[1]).await;
}
