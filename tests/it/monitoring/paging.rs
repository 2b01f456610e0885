//! Tests which PagerDuty alerts an outage, a revocation and a deletion open, on three coordinators.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::identity::{Principal, Role};
use serde_json::json;
use tests::fleet::{NODES, TestFleetSettings, metrics};
use tests::servers::prometheus;
use tests::wait::until_with_timeout;
use tests::{Agent, Cli, Fleet};
use tokio::time::Instant;

use super::notifications::Receivers;

const HOUR_MS: i64 = 3_600_000;
/// Longer than an RPO, and than the time that agents have to catch up.
const DEADLINE: Duration = Duration::from_secs(900);

/// A fleet with the receivers `pager` (PagerDuty) and `ops` (JSON), which get only critical events.
struct PagedFleet {
    fleet: Fleet,
    receivers: Receivers,
}

impl PagedFleet {
    async fn start(sections: &str) -> Self {
        let (receivers, mut extra) = (Receivers::start().await, sections.to_owned());
        for (name, more) in [("pager", "format = 'pagerduty'\nrouting_key = 'k'\n"), ("ops", "")] {
            receivers.respond_with(name, 202);
            let url = receivers.url(name);
            extra += &format!("[[notify]]\nname = '{name}'\nurl = '{url}'\n{more}");
            extra += "min_severity = 'critical'\n";
        }
        let settings = TestFleetSettings { extra, ..TestFleetSettings::default() };
        let paged = Self { fleet: Fleet::start_with(settings).await, receivers };
        // Receivers get only the changes after this command.
        let recorded = "strongroom_raft_proposals_total{command=\"set_receivers\",result=\"ok\"}";
        paged.wait_for_metric(paged.fleet.leader().await, recorded).await;
        paged
    }

    async fn enroll(&self, name: &str) -> Agent {
        let source = self.fleet.scratch(name);
        std::fs::write(source.join("file"), name).unwrap();
        let agent = Agent::enroll(&self.fleet, name, &source, &[]).await;
        agent.backup().await;
        agent
    }

    /// Enrolls two clusters that back up every minute, with an RPO of three minutes.
    async fn enroll_scheduled(&self) -> [Agent; 2] {
        let agents = [self.enroll("dock").await, self.enroll("quay").await];
        let policy = self.fleet.scratch("policy").join("fleet.yaml");
        let text = "policies: [{name: all, clusters: {}, schedule: '* * * * *', rpo: 3min}]\n";
        std::fs::write(&policy, text).unwrap();
        self.fleet.admin_cli().json(&["policy", "apply", policy.to_str().unwrap()]).await;
        agents
    }

    /// Returns the latest summary of every alert, and whether the alert is open.
    fn alerts(&self) -> Vec<(String, bool)> {
        let mut alerts: BTreeMap<String, (String, bool)> = BTreeMap::new();
        for body in self.receivers.bodies("pager") {
            let key = body["dedup_key"].to_string();
            if let Some(summary) = body["payload"]["summary"].as_str() {
                alerts.insert(key, (summary.to_owned(), true));
            } else if let Some(alert) = alerts.get_mut(&key) {
                alert.1 = false;
            }
        }
        alerts.into_values().collect()
    }

    async fn wait_for(&self, text: &str, is_open: bool) {
        println!("waiting for {text:?}, open: {is_open}; so far: {:?}", self.alerts());
        let is_it = |it: &(String, bool)| it.0.contains(text) && it.1 == is_open;
        until_with_timeout(DEADLINE, text, async || self.alerts().into_iter().find(is_it)).await;
    }

    async fn wait_for_metric(&self, node: u64, series: &str) {
        let address = self.fleet.node(node).metrics_address();
        let is_set = async || metrics::value(&address, series).await.filter(|value| *value > 0.0);
        until_with_timeout(DEADLINE, series, is_set).await;
    }
}

#[tests::simulated(second_tier)]
async fn bucket_outage_pages_once_and_hides_no_lasting_problem() {
    let directory = tempfile::tempdir().unwrap();
    let [bucket, away] = ["bucket", "away"].map(|name| directory.path().join(name));
    std::fs::create_dir(&bucket).unwrap();
    let paged =
        PagedFleet::start(&format!("[bucket]\nurl = {:?}\n", tests::bucket_url(&bucket))).await;
    paged.fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    let mut agents = paged.enroll_scheduled().await;

    std::fs::rename(&bucket, &away).unwrap();
    std::fs::write(&bucket, "no directory").unwrap();
    for agent in &agents {
        std::fs::write(agent.source.join("file"), "changed").unwrap();
    }
    paged.wait_for("cannot reach the bucket", true).await;
    paged.wait_for_metric(1, "strongroom_outage{phase=\"active\"}").await;
    let all_failing = async || {
        let events = paged.receivers.messages("ops").concat();
        (events.iter().filter(|it| it["kind"] == "backup-failing").count() >= 2).then_some(())
    };
    until_with_timeout(DEADLINE, "all backups fail", all_failing).await;
    agents[1].kill();

    std::fs::remove_file(&bucket).unwrap();
    std::fs::rename(&away, &bucket).unwrap();
    paged.wait_for("cannot reach the bucket", false).await;
    paged.wait_for("quay is not protected", true).await;
    assert_eq!(paged.alerts().len(), 2, "{:?}", paged.alerts());
}

/// Stops coordinators for longer than the RPO, and one agent for good.
async fn assert_only_the_stopped_agent_pages(stopped: &[u64]) {
    let mut paged = PagedFleet::start("").await;
    let mut agents = paged.enroll_scheduled().await;
    stopped.iter().for_each(|node| paged.fleet.node_mut(*node).kill());
    agents[1].kill();
    // The outage lasts this long in virtual time.
    tokio::time::sleep(Duration::from_secs(240)).await;
    paged.fleet.start_and_wait().await;
    let returned = Instant::now();
    paged.wait_for_metric(1, "strongroom_outage{phase=\"catching-up\"}").await;
    paged.wait_for("quay is not protected", true).await;
    assert!(returned.elapsed() > Duration::from_secs(540), "the agent had no time to catch up");
    assert_eq!(paged.alerts().len(), 1, "{:?}", paged.alerts());
}

#[tests::simulated(second_tier)]
async fn returning_quorum_lets_agents_catch_up() {
    assert_only_the_stopped_agent_pages(&NODES[1..]).await;
}

#[tests::simulated(second_tier)]
async fn restarted_fleet_lets_agents_catch_up() {
    assert_only_the_stopped_agent_pages(&NODES).await;
}

/// Returns whether a coordinator's metrics fire a critical alert within an hour, with the rules that
/// release 0.5.0 installed.
fn fires_released_rule(metrics: &str) -> bool {
    let samples = metrics.lines().filter(|it| it.starts_with("strongroom_"));
    let series = samples.filter_map(|it| it.rsplit_once(' ')).map(|(series, value)| {
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let series = format!("{name}{{job=\"strongroom\",instance=\"a\",{labels}");
        json!({"series": series, "values": vec![value; 61].join(" ")})
    });
    let alerts = "group(max_over_time(ALERTS{severity='critical'}[1h]))";
    let case = json!({"expr": alerts, "eval_time": "1h", "exp_samples": []});
    let test = json!({"interval": "1m", "input_series": Vec::from_iter(series), "promql_expr_test": [case]});
    let rules = tests::host::binary::workspace().join("tests/fixtures/alert-rules-0.5.0.yml");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({"rule_files": [rules], "tests": [test]}).to_string()).unwrap();
    let mut promtool = std::process::Command::new("promtool");
    let done = promtool.args(["test", "rules"]).arg(file.path()).output().unwrap();
    let output = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    assert!(done.status.success() || output.contains("got: {} 1"), "{output}");
    !done.status.success()
}

#[tests::simulated(second_tier)]
async fn stopped_agent_pages_nobody_while_the_rpo_is_met() {
    let mut paged = PagedFleet::start("").await;
    let (_dock, mut quay) = (paged.enroll("dock").await, paged.enroll("quay").await);
    quay.kill();
    paged.fleet.restart_with_clock_offset(2 * HOUR_MS).await;
    // The finding opens after two minutes, and a notification would follow within seconds.
    tokio::time::sleep(Duration::from_secs(160)).await;
    let status = paged.fleet.admin_cli().json(&["status"]).await;
    assert_eq!(status["summary"], "1 of 2 clusters is not protected: quay (agent stopped)");
    assert_eq!((paged.alerts(), paged.receivers.bodies("ops")), (vec![], vec![]));

    if let Err(reason) = prometheus::available() {
        return tests::skip::skip("stopped_agent_pages_nobody_while_the_rpo_is_met", &reason);
    }
    let page =
        metrics::scrape(&paged.fleet.node(paged.fleet.leader().await).metrics_address()).await;
    assert!(page.contains("kind=\"agent-offline\"") && !fires_released_rule(&page), "{page}");
    let exported =
        r#"strongroom_cluster_unprotected_reasons{member_cluster="quay",reason="agent-stopped"} 1"#;
    assert!(fires_released_rule(&format!("{page}\n{exported}")), "any new reason would page");
}

#[tests::simulated(second_tier)]
async fn revocation_and_deletion_name_users_and_leave_no_alert() {
    let mut paged = PagedFleet::start("").await;
    let (_dock, quay) = (paged.enroll("dock").await, paged.enroll("quay").await);
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let (fleet, user) =
            (&paged.fleet, Principal::User { name: name.into(), role: Role::Admin });
        Cli::for_fleet(&fleet.scratch(name), &fleet.addresses(), &fleet.pki.issue(name, user))
    });
    alice.json(&["cluster", "revoke", "quay"]).await;
    bob.json(&["cluster", "revoke", "quay"]).await;
    drop(quay);
    paged.wait_for("quay: alice revoked the agent", false).await;
    paged.wait_for_metric(1, "strongroom_cluster_revoked{member_cluster=\"quay\"}").await;
    let seen = "strongroom_cluster_agent_seen_timestamp_seconds{member_cluster=\"quay\"}";
    let address = paged.fleet.node(1).metrics_address();
    let is_unset = async || metrics::value(&address, seen).await.filter(|value| value.is_nan());
    until_with_timeout(DEADLINE, "the agent is not expected", is_unset).await;

    // The state records `quay` as unprotected, and `dock` as protected.
    for cluster in ["dock", "quay"] {
        let change = alice.json(&["cluster", "delete", cluster]).await;
        bob.json(&["pending", "approve", &change["act"].to_string()]).await;
    }
    // A stopped fleet accepts a jump of at most one day.
    for days in 1..=4 {
        paged.fleet.restart_with_clock_offset(days * 23 * HOUR_MS).await;
        paged.fleet.log_time(1).await;
    }
    for cluster in ["dock", "quay"] {
        paged.wait_for(&format!("{cluster} was deleted with all its backups"), false).await;
    }
    let deletions = async || {
        let mut events = paged.receivers.messages("ops").concat();
        events.retain(|it| it["type"] == "cluster.deleted");
        let by_id: BTreeMap<_, _> =
            events.into_iter().map(|it| (it["id"].to_string(), it)).collect();
        (by_id.len() >= 2).then_some(by_id)
    };
    let deletions = until_with_timeout(DEADLINE, "both deletions arrive", deletions).await;
    let messages: Vec<_> = deletions.values().map(|it| &it["details"]["message"]).collect();
    assert_eq!(messages, ["alice requested the deletion, and bob approved it"; 2]);
    let alerts = paged.alerts();
    assert!(alerts.len() == 3 && alerts.iter().all(|it| !it.1), "{alerts:?}");
}
