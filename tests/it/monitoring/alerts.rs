//! Tests the alert rules in `deploy/prometheus` and the queries in `deploy/grafana` against a live
//! fleet.
//!
//! Two real Prometheus servers scrape the fleet, one with extra target labels, and both must return
//! the same results. Every rule must fire during its fault and then clear.
//! `tests::servers::prometheus` shortens each rule's wait to one second.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::json;
use tests::faults::crash_points::noise;
use tests::faults::tmpfs::Tmpfs;
use tests::fleet::NODES;
use tests::fleet::metrics::scrape;
use tests::host::ports::Port;
use tests::protocol::test_bundles::TestFileContent;
use tests::servers::grafana::{self, DashboardQuery};
use tests::servers::prometheus::{self, Prometheus, RuleRanges, Series};
use tests::skip::{faketime, skip};
use tests::wait::{WAIT_TIMEOUT, until, until_true};
use tests::{Agent, Fleet, RawCluster, TestFleetSettings};

use super::notifications::Receivers;

/// Panels that are empty on a healthy fleet.
const EMPTY_WHEN_HEALTHY: [&str; 3] =
    ["fleet/Findings", "fleet/Bucket and notification findings", "cluster/Findings"];
/// Tiles that count problems, and have one series with the value 0 on a healthy fleet.
const ZERO_WHEN_HEALTHY: [&str; 3] = [
    "fleet/Reasons for not being protected",
    "fleet/Critical findings by kind",
    "cluster/Reasons for not being protected",
];
const TILES_BY_VERDICT: [&str; 3] =
    ["fleet/Worst backup age", "fleet/Age of last complete backup", "cluster/Last complete backup"];
/// Values for Grafana's user-selected and built-in variables.
const VARIABLES: [(&str, &str); 7] = [
    ("$cluster_label", ".*"),
    ("$job", "strongroom"),
    ("$member_cluster", "mill"),
    ("$agents", "strongroom-agents"),
    ("$instance", ".+"),
    ("$__rate_interval", "5m"),
    ("$__interval", "10m"),
];
const FIRING: &str = "ALERTS{alertstate=\"firing\"}";
const MIB: u64 = 1 << 20;

/// The two Prometheus servers that scrape the fleet.
struct PrometheusPair {
    both: [Prometheus; 2],
    queries: Vec<DashboardQuery>,
    fired: BTreeSet<String>,
}

/// Retries `ask` until it succeeds. Panics with its last error on timeout.
async fn eventually(mut ask: impl AsyncFnMut() -> Result<(), String>) {
    let began = Instant::now();
    tests::wait::until_with_timeout(WAIT_TIMEOUT * 2, "Prometheus agrees", async || {
        match ask().await {
            Err(reason) if began.elapsed() > WAIT_TIMEOUT => panic!("{reason}"),
            answer => answer.ok(),
        }
    })
    .await;
}

impl PrometheusPair {
    fn start(fleet: &Fleet, agent: &Port) -> Self {
        let targets = |job: &str| match job {
            "strongroom" => NODES.map(|node| fleet.node(node).metrics_address()).to_vec(),
            "strongroom-agents" => vec![agent.address()],
            other => panic!("nothing runs for the job {other}"),
        };
        let labels =
            json!({"cluster": "mgmt", "namespace": "backup", "pod": "p-0", "node": "host-1"});
        let both = [("plain", json!({})), ("labelled", labels)]
            .map(|(name, labels)| Prometheus::start(&fleet.scratch(name), &labels, targets));
        let mut queries = grafana::queries();
        for query in &mut queries {
            for (name, value) in VARIABLES {
                query.expression = query.expression.replace(name, value);
            }
        }
        Self { both, queries, fired: BTreeSet::new() }
    }

    fn look_back(&mut self, ranges: RuleRanges) {
        self.both.iter_mut().for_each(|prometheus| prometheus.reload_rules(ranges));
    }

    async fn query_both(&self, expression: &str) -> Result<[Vec<Series>; 2], String> {
        let (plain, labelled) =
            tokio::join!(self.both[0].query(expression), self.both[1].query(expression));
        plain.zip(labelled).map(Into::into).ok_or_else(|| "Prometheus does not answer".to_owned())
    }

    async fn check(
        &self,
        expression: &str,
        predicate: impl Fn(&[Series]) -> bool,
    ) -> Result<(), String> {
        let answers = self.query_both(expression).await?;
        let agree = answers.iter().all(|answer| predicate(answer));
        agree.then_some(()).ok_or_else(|| format!("{expression} gives {answers:?}"))
    }

    /// Repeats `fault` until the rule fires, and only for series with these labels.
    async fn fires_by(
        &mut self,
        rule: &str,
        labels: &[(&str, &str)],
        mut fault: impl AsyncFnMut(),
    ) {
        let name = format!("Strongroom{rule}");
        let expression = format!("ALERTS{{alertstate=\"firing\", alertname=\"{name}\"}}");
        let is_it = |alert: &Series| labels.iter().all(|(name, value)| alert.label(name) == *value);
        eventually(async || {
            fault().await;
            self.check(&expression, |found| !found.is_empty() && found.iter().all(is_it)).await
        })
        .await;
        self.fired.insert(name);
    }

    async fn fires(&mut self, rule: &str, labels: &[(&str, &str)]) {
        self.fires_by(rule, labels, async || {}).await;
    }

    async fn wait_until_no_alerts(&self) {
        eventually(async || self.check(FIRING, <[Series]>::is_empty).await).await;
    }

    /// Waits until the panel's query at this index returns `value` for a series with these labels.
    async fn shows(&self, (place, number): (&str, usize), labels: &[(&str, &str)], value: f64) {
        let query = self.queries.iter().filter(|query| query.place == place).nth(number);
        let is_it = |series: &Series| {
            labels.iter().all(|(name, value)| series.label(name) == *value)
                && (series.value - value).abs() < 0.5
        };
        let expression = &query.expect(place).expression;
        eventually(async || self.check(expression, |found| found.iter().any(is_it)).await).await;
    }

    /// Waits until every query returns numbers with the labels that its panel displays, and both
    /// servers agree.
    async fn all_panels_are_filled(&self) {
        assert!(self.queries.len() > 80, "{}", self.queries.len());
        for query in &self.queries {
            eventually(async || {
                let answers = self.query_both(&query.expression).await?;
                let reason = query_problem(query, &answers);
                reason
                    .map_or(Ok(()), |reason| Err(format!("{reason}: {query:?} gives {answers:?}")))
            })
            .await;
        }
    }
}

/// Returns the problem, if any, with a query's results on a healthy fleet.
fn query_problem(
    query: &DashboardQuery,
    [plain, labelled]: &[Vec<Series>; 2],
) -> Option<&'static str> {
    let all = || plain.iter().chain(labelled);
    // These tiles have separate queries for the clusters that are not protected, or have no verdict.
    let is_red = TILES_BY_VERDICT.contains(&&*query.place) && query.expression.contains(" == 0");
    if is_red || EMPTY_WHEN_HEALTHY.contains(&query.place.as_str()) {
        return all().next().map(|_| "not empty");
    }
    if plain.is_empty() || labelled.is_empty() || all().any(|series| !series.value.is_finite()) {
        return Some("no number");
    }
    if ZERO_WHEN_HEALTHY.contains(&&*query.place) && all().any(|series| series.value > 0.0) {
        return Some("not zero");
    }
    if all().any(|series| query.labels.iter().any(|label| series.label(label).is_empty())) {
        return Some("a label is missing");
    }
    // The servers scrape at different times, so the values of range queries differ.
    let is_same = if query.expression.contains('[') {
        all().all(|series| series.labels.keys().eq(plain[0].labels.keys()))
    } else {
        let slack = if query.expression.contains("time()") { 2.0 } else { 0.0 };
        let is_near = |a: f64, b: f64| (a - b).abs() <= slack + a.abs() / 100.0;
        plain.len() == labelled.len()
            && plain
                .iter()
                .zip(labelled)
                .all(|(a, b)| a.labels == b.labels && is_near(a.value, b.value))
    };
    (!is_same).then_some("labels on the targets change the answer")
}

/// Checks a metrics page with `promtool check metrics`.
async fn assert_well_formed(address: &str) {
    let page = scrape(address).await;
    let mut command = Command::new("promtool");
    let command = command.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = command.spawn().expect("promtool runs");
    promtool.stdin.take().expect("a pipe").write_all(page.as_bytes()).expect("written");
    let done = promtool.wait_with_output().expect("it ends");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

/// Enrolls the `mill` agent on an empty directory, takes one backup, and restarts it with metrics
/// enabled.
async fn start_mill_agent(fleet: &Fleet, metrics: &Port) -> Agent {
    let source = fleet.scratch("source");
    std::fs::create_dir_all(&source).expect("made");
    let mut agent = Agent::enroll(fleet, "mill", &source, &[]).await;
    agent.backup().await;
    agent.kill();
    let config = std::fs::read_to_string(agent.config()).expect("a config");
    let listen = format!("metrics_listen = \"{}\"\n{config}", metrics.address());
    std::fs::write(agent.config(), listen).expect("written");
    agent.start().await;
    agent
}

#[tests::second_tier]
async fn alerts_and_panels_reflect_live_fleet() {
    if let Err(reason) = prometheus::available().and_then(|()| faketime().map(drop)) {
        return skip("alerts_and_panels_reflect_live_fleet", &reason);
    }
    let receivers = Receivers::start().await;
    receivers.respond_with("ops", 200);
    let extra = format!("[[notify]]\nurl = '{}'\n", receivers.url("ops"));
    let settings =
        TestFleetSettings { extra, disk_reserve_bytes: 32 * MIB, ..TestFleetSettings::default() };
    let mut fleet = Fleet::prepare(settings);
    let snapshots = fleet.scratch("shelf").join("snapshots");
    let section = format!(
        "[snapshots]\nschedule = \"*/3 * * * * *\"\nto = \"file://{}\"\n[limits]\ncluster_bytes_max = 200000\n",
        snapshots.display()
    );
    // Use dedicated disks, so that writes by other tests cannot trigger alerts.
    let mut disks = Vec::new();
    for node in NODES {
        let Some(disk) = Tmpfs::mount(&fleet.directory().join(format!("disk-{node}")), 300) else {
            return skip("alerts_and_panels_reflect_live_fleet", "mounting is not permitted");
        };
        fleet.node_mut(node).move_data(&disk.path().join("data"));
        fleet.node(node).edit_config("[limits]\n", &section);
        // Data created now appears four days old once the clock is reset.
        fleet.node_mut(node).set_clock_behind(96);
        disks.push(disk);
    }
    let agent_metrics = Port::reserve();
    let mut watchers = PrometheusPair::start(&fleet, &agent_metrics);
    fleet.start_and_wait().await;
    let address = fleet.address(1);
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&address, &[TestFileContent::file("a", b"old")]).await;
    fleet.stop_all().await;
    watchers.fires("MetricsAbsent", &[]).await;
    watchers.fires("NoLeader", &[("job", "strongroom")]).await;

    // Four days later, no snapshot has ever been saved, and a second cluster is backed up.
    NODES.into_iter().for_each(|node| fleet.node_mut(node).set_clock_behind(0));
    fleet.start_and_wait().await;
    until("an admin says that the clocks are right", async || {
        let confirmed = fleet.admin_cli().run(&["fleet", "confirm-time", "--yes"]).await;
        (confirmed.exit == 0 && confirmed.json()["was_frozen"] == true).then_some(())
    })
    .await;
    let agent = start_mill_agent(&fleet, &agent_metrics).await;
    let (of_harbour, of_mill) = ([("member_cluster", "harbour")], [("member_cluster", "mill")]);
    watchers.fires("ClusterNotBackedUp", &[]).await;
    let late = r#"strongroom_cluster_unprotected_reasons{member_cluster="harbour", reason="rpo-missed"} > 0"#;
    eventually(async || watchers.check(late, |found| !found.is_empty()).await).await;
    watchers.fires("AgentSilent", &of_harbour).await;
    watchers.fires("SnapshotTooOld", &[]).await;
    // The only backup of the second cluster is empty, which does not count.
    watchers.shows(("fleet/Not protected", 0), &[], 2.0).await;
    let reasons = ("cluster/Reasons for not being protected", 0);
    watchers.shows(reasons, &[("reason", "backup-empty")], 1.0).await;
    std::fs::create_dir_all(&snapshots).expect("made");
    let is_empty = [("member_cluster", "mill"), ("kind", "source-empty")];
    // The silent agent of the other cluster raises a warning too, at an unspecified time.
    let warning = r#"ALERTS{alertstate="firing", alertname="StrongroomFindingWarning",
        member_cluster="mill", kind="source-empty"}"#;
    eventually(async || watchers.check(warning, |found| found.len() == 1).await).await;
    watchers.fired.insert("StrongroomFindingWarning".to_owned());
    watchers.shows(("fleet/Findings", 0), &is_empty, 1.0).await;
    watchers.shows(("cluster/Findings", 0), &is_empty[1..], 1.0).await;
    // The agent remembers its last good backup across the restart.
    let known = "time() - strongroom_agent_last_good_backup_timestamp_seconds < 600";
    eventually(async || watchers.check(known, |found| found.len() == 1).await).await;

    // Make the fleet healthy.
    let file = agent.source.join("a");
    std::fs::write(&file, noise(20_000, 1)).expect("written");
    agent.backup().await;
    harbour.open_session(&address).await.expect("a session");
    harbour.backup(&address, &[TestFileContent::file("a", &noise(50_000, 2))]).await;
    let labeled = fleet.admin_cli().run(&["cluster", "label", "mill", "env=prod"]).await;
    assert_eq!(labeled.exit, 0, "{}", labeled.stderr);
    watchers.wait_until_no_alerts().await;
    watchers.all_panels_are_filled().await;
    let has_label = [("cluster_label", "env=prod")];
    watchers.shows(("fleet/$cluster_label", 0), &has_label, 1.0).await;
    // A preview is not a restore.
    for flags in [&["--dry-run"][..], &[]] {
        let restored = agent.restore(flags, &fleet.scratch("restored").join("mill")).await;
        assert_eq!(restored.exit, 0, "{}", restored.stderr);
    }
    watchers.shows(("fleet/Restores", 0), &[("result", "succeeded")], 1.0).await;
    let status = fleet.status(1).await;
    for cluster in &status.clusters {
        let name = [("member_cluster", &*cluster.cluster.as_ref().expect("a cluster").name)];
        let [backups, bytes] = [cluster.points, cluster.stored_bytes].map(proto::metric::as_f64);
        watchers.shows(("fleet/Backups by cluster", 0), &name, backups).await;
        watchers.shows(("fleet/Stored bytes by cluster", 0), &name, bytes).await;
    }
    watchers.shows(("fleet/Not protected", 0), &[], 0.0).await;
    watchers.shows(("cluster/Last backup size", 0), &[], 20_000.0).await;
    let may_fail = ("fleet/Failure tolerance", 0);
    watchers.shows(may_fail, &[], 1.0).await;
    assert_well_formed(&fleet.node(1).metrics_address()).await;
    assert_well_formed(&agent_metrics.address()).await;
    let page = scrape(&agent_metrics.address()).await;
    for metric in agent::METRICS.iter().chain(proto::metric::COMMON) {
        assert!(page.contains(&format!("# HELP {} ", metric.name)), "{}", metric.name);
    }

    watchers.look_back(RuleRanges::Real);
    // Exceed the cluster's quota.
    std::fs::write(&file, noise(300_000, 3)).expect("written");
    let fail = async || assert_ne!(agent.try_backup().await.exit, 0);
    watchers.fires_by("AgentBackupsFail", &of_mill, fail).await;
    watchers.shows(("cluster/Last backup size", 0), &[], 20_000.0).await;
    std::fs::write(&file, noise(20_000, 5)).expect("written");
    agent.backup().await;

    let mut next = NODES.into_iter().cycle();
    let elect = async || fleet.make_leader(next.next().expect("for ever")).await;
    watchers.fires_by("LeaderChangesOften", &[], elect).await;

    // Fill one disk until only half of its reserve is free.
    let third = fleet.node(3).metrics_address();
    let of_third = [("instance", third.as_str())];
    let other = disks[2].path().join("other");
    let free = rustix::fs::statvfs(disks[2].path()).expect("a disk");
    let bytes = free.f_bavail * free.f_frsize - 16 * MIB;
    let taken = std::fs::File::create(&other).expect("made");
    rustix::fs::fallocate(taken, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("room");
    watchers.fires("DiskFullSoon", &of_third).await;
    watchers.fires("DiskNearlyFull", &of_third).await;
    harbour.backup(&address, &[TestFileContent::file("a", &noise(50_000, 4))]).await;
    watchers.fires("FindingCritical", &[("kind", "disk-full"), ("peer", "3")]).await;
    watchers.fires("BundlesMissing", &of_third).await;
    watchers.shows(("fleet/Time until disk full", 0), &[], 0.0).await;
    std::fs::remove_file(other).expect("removed");

    // Kill one follower and pause the other, so that the leader runs without a quorum.
    let leader = fleet.leader().await;
    let [gone, last] = Fleet::others(leader);
    fleet.node_mut(gone).kill();
    watchers.fires("CoordinatorDown", &[("instance", &fleet.node(gone).metrics_address())]).await;
    watchers.fires("NoCoordinatorMayFail", &[]).await;
    watchers.shows(may_fail, &[], 0.0).await;
    let empty = Agent::enroll(&fleet, "dock", &fleet.scratch("dock"), &[]).await;
    empty.backup().await;
    let of_dock = r#"ALERTS{alertstate="firing", alertname="StrongroomClusterNotBackedUp",
        member_cluster="dock"}"#;
    eventually(async || watchers.check(of_dock, |found| found.len() == 1).await).await;
    fleet.node_mut(last).pause();
    watchers.fires("NoLeader", &[]).await;
    let no_verdict = "strongroom_cluster_protected >= 0";
    eventually(async || watchers.check(no_verdict, <[Series]>::is_empty).await).await;
    watchers
        .shows(("fleet/Reasons for not being protected", 0), &[("reason", "backup-empty")], 1.0)
        .await;
    watchers.shows(may_fail, &[], -1.0).await;
    // The remaining node remembers a leader but no longer has one.
    fleet.node_mut(leader).kill();
    fleet.node_mut(last).resume();
    let state = ("coordinators/Coordinators", 0);
    watchers.shows(state, &[("instance", &fleet.node(last).metrics_address())], 1.0).await;
    watchers.shows(state, &[("instance", &fleet.node(leader).metrics_address())], 0.0).await;
    watchers.check(of_dock, |found| found.len() == 1).await.expect("the alert has not resolved");

    watchers.look_back(RuleRanges::Short);
    fleet.start_and_wait().await;
    // A revocation ends the alerts for the verdict and for the finding `source-empty`.
    fleet.admin_cli().json(&["cluster", "revoke", "dock"]).await;
    // Missing metrics would also silence the alerts, so check that they are present.
    watchers.shows(may_fail, &[], 1.0).await;
    watchers.wait_until_no_alerts().await;
    until_true("each has a leader", async || {
        watchers.check("strongroom_raft_has_leader == 1", |found| found.len() == 3).await.is_ok()
    })
    .await;

    // A deletion has its own alert, and leaves the cluster protected.
    let source = fleet.scratch("quay");
    let files = (0..20).map(|number| source.join(format!("plan-{number}")));
    files.clone().for_each(|path| std::fs::write(&path, tests::text(&path)).expect("written"));
    let quay = Agent::enroll(&fleet, "quay", &source, &[]).await;
    quay.backup().await;
    files.take(8).for_each(|path| std::fs::remove_file(path).expect("removed"));
    quay.backup().await;
    watchers.fires("DataLoss", &[("member_cluster", "quay")]).await;
    watchers.shows(("fleet/Not protected", 0), &[], 0.0).await;
    quay.cli.json(&["finding", "clear", "quay", "--loss", "2"]).await;
    watchers.wait_until_no_alerts().await;

    let rules = prometheus::rules().into_iter();
    let rules = rules.map(|rule| rule["alert"].as_str().expect("a name").to_owned());
    assert_eq!(watchers.fired, rules.collect(), "each rule needs its fault here");
}
