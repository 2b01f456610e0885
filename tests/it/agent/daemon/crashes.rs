//! Tests that an agent which keeps dying raises `backup-failing`, and that other restarts do not.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tests::wait::until_true;
use tests::{Agent, Fleet, KubeProxy, KubeProxyFault, KubeServer, SharedFleet};

const FINDING: &str = "backup-failing";

async fn enroll(fleet: &Fleet, tables: &str) -> Agent {
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "content").unwrap();
    let tables = format!("{tables}[[sources]]\nkind = \"directory\"\npath = {source:?}\n");
    let agent = Agent::enroll_with(fleet, "harbour", &source, &tables).await;
    agent.backup().await;
    agent
}

/// Starts the agent, and gives it virtual time to report.
async fn start(agent: &mut Agent) {
    agent.start().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
}

/// Ends the agent while its backup waits for the coordinator, and starts it again.
async fn restart_during_backup(fleet: &mut Fleet, agent: &mut Agent, is_killed: bool) {
    let (cli, config) = (agent.cli.clone(), agent.config());
    let arguments = ["backup", "now", "--config", config.to_str().unwrap()];
    fleet.node_mut(1).pause();
    let end = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if is_killed { agent.kill() } else { agent.stop().await }
    };
    let (backup, ()) = tokio::join!(cli.run(&arguments), end);
    assert_ne!(backup.exit, 0, "{backup:?}");
    fleet.node_mut(1).resume();
    start(agent).await;
}

#[tests::simulated]
async fn crash_loop_is_reported_until_a_backup_succeeds() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = enroll(&fleet, "").await;
    for crashes in 1..=4 {
        restart_during_backup(&mut fleet, &mut agent, true).await;
        assert_eq!(agent.has_finding(FINDING).await, crashes >= 3, "after {crashes} crashes");
    }
    let findings = agent.findings().await.to_string();
    assert!(findings.contains("likely cause is its memory limit"), "{findings}");
    let status = agent.cli.run(&["status", "--check"]).await;
    assert_eq!((status.exit, &status.json()["clusters_unprotected"]), (6, &json!(["harbour"])));

    // A new pod has lost the count, which proves nothing.
    agent.stop().await;
    std::fs::remove_file(agent.directory().join("crashes")).unwrap();
    start(&mut agent).await;
    assert!(agent.has_finding(FINDING).await);
    agent.cli.json(&["backup", "now", "--cluster", "harbour"]).await;
    until_true("the finding clears", async || !agent.has_finding(FINDING).await).await;
    agent.cli.json(&["status", "--check"]).await;
}

#[tests::simulated]
async fn shutdowns_and_separate_kills_are_no_crash_loop() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = enroll(&fleet, "").await;
    for _ in 0..2 {
        for _ in 0..2 {
            restart_during_backup(&mut fleet, &mut agent, true).await;
        }
        // Either of these would be the third crash.
        restart_during_backup(&mut fleet, &mut agent, false).await;
        agent.kill();
        start(&mut agent).await;
        assert!(!agent.has_finding(FINDING).await);
        agent.backup().await;
    }
}

#[tests::simulated]
async fn agent_backs_up_by_itself_after_a_crash_loop() {
    let mut fleet = Fleet::start_single().await;
    let mut agent = enroll(&fleet, "[backups]\nschedule = \"0 0 1 1 *\"\n").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let newest = async |fleet: &Fleet| {
        fleet.admin_cli().json(&["backup", "list", "harbour"]).await[0]["sequence"].as_u64()
    };
    let before = newest(&fleet).await;
    std::fs::write(agent.source.join("file"), "changed").unwrap();
    for _ in 0..3 {
        restart_during_backup(&mut fleet, &mut agent, true).await;
    }
    assert!(newest(&fleet).await > before);
    assert!(!agent.has_finding(FINDING).await);
}

#[tests::second_tier]
async fn crash_loop_in_the_initial_listing_is_reported() {
    let directory = tempfile::tempdir().unwrap().keep();
    let test = "crash_loop_in_the_initial_listing_is_reported";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let (proxy, fleet) = (KubeProxy::start(&server).await, SharedFleet::fleet().await);
    let listing = ["GET", "/configmaps"];
    proxy.add(&listing, 4, KubeProxyFault::Held(Arc::default()));
    let tables =
        format!("[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {:?}\n", proxy.kubeconfig());
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    for crashes in 0..4 {
        until_true("the listing starts", async || proxy.seen(&listing).len() > crashes).await;
        // The report precedes the listing, which may kill the process at once.
        assert_eq!(agent.has_finding(FINDING).await, crashes == 3, "after {crashes} crashes");
        agent.kill();
        agent.start().await;
    }
    until_true("a backup ends the finding", async || !agent.has_finding(FINDING).await).await;
    agent.stop().await;
}
