//! Tests the operational interfaces of a running fleet: health checks, gRPC reflection, metrics,
//! JSON output, pagination and graceful shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordinator::telemetry::{METRICS, MetricKind};
use proto::identity::Role;
use proto::metric::COMMON;
use proto::v1;
use tests::fleet::NODES;
use tests::fleet::metrics::scrape;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster};
use tokio::time::Instant;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1 as reflection;

use tests::faults::crash_points::noise;

#[tests::simulated(second_tier)]
async fn operable_health_reflection_metrics_and_json() {
    let fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(50_000, 31))]).await;
    health_and_reflection(&fleet).await;
    every_metric(&fleet).await;
    json_everywhere(&fleet).await;
    fleet.assert_no_logged_errors(&["scrub_found"]);
}

async fn health_and_reflection(fleet: &Fleet) {
    let viewer = fleet.user(Role::Viewer);
    let channel = viewer.channel(&fleet.address(2));
    for service in ["", "strongroom.v1.Fleet", "strongroom.v1.Backup", "strongroom.v1.Catalog"] {
        let request = tonic_health::pb::HealthCheckRequest { service: service.to_owned() };
        let answer = HealthClient::new(channel.clone()).check(request).await;
        let status = answer.unwrap_or_else(|e| panic!("{service:?}: {e}")).into_inner().status;
        assert_eq!(status, 1, "{service:?} is not SERVING");
    }
    let mut client = reflection::server_reflection_client::ServerReflectionClient::new(channel);
    let ask = reflection::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(reflection::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let mut answers = client
        .server_reflection_info(tokio_stream::iter([ask]))
        .await
        .expect("reflection")
        .into_inner();
    let answer = answers.message().await.expect("an answer").expect("one");
    let Some(reflection::server_reflection_response::MessageResponse::ListServicesResponse(list)) =
        answer.message_response
    else {
        panic!("no list of services: {answer:?}");
    };
    let names: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    for name in ["strongroom.v1.Fleet", "strongroom.v1.Backup", "strongroom.v1.Catalog"] {
        assert!(names.contains(&name), "{name} is not among {names:?}");
    }
    assert!(names.contains(&"grpc.health.v1.Health"), "{names:?}");
}

/// Returns all metrics except those for scheduled snapshots, open findings, labels and notifications,
/// which this fleet does not have. `recovery/schedule.rs`, `alerts.rs` and `notifications.rs` test those.
fn expected_metrics() -> impl Iterator<Item = &'static coordinator::telemetry::Metric> {
    let elsewhere = [
        "strongroom_snapshot",
        "strongroom_findings_standing",
        "strongroom_cluster_label",
        "strongroom_notification",
    ];
    let all = METRICS.iter().chain(COMMON);
    all.filter(move |metric| !elsewhere.iter().any(|name| metric.name.starts_with(name)))
}

const fn metric_type_name(kind: MetricKind) -> &'static str {
    match kind {
        MetricKind::Counter => "counter",
        MetricKind::Gauge => "gauge",
        MetricKind::Histogram => "histogram",
    }
}

async fn every_metric(fleet: &Fleet) {
    // Trigger a read and the repair of a damaged copy, so that every counter has been incremented.
    let operator = fleet.user(Role::Operator);
    let list = v1::GetPointRequest {
        cluster_name: "harbour".to_owned(),
        which: Some(v1::get_point_request::Which::Newest(true)),
        stale: false,
    };
    let address = fleet.address(1);
    let backup = operator.catalog(&address).get_point(list).await.answer().expect("a read");
    let bundle = crate::raft::restart::bundles_of(&backup.point.expect("a point"))[0];
    let path = fleet.node(1).bundle_path(bundle);
    until_true("node 1 has the bundle", async || path.is_file()).await;
    std::fs::remove_file(path).expect("removed");
    tests::protocol::raw_cluster::scrub(&operator, &address).await.expect("a report");
    tests::protocol::raw_cluster::read_bundle(&operator, &address, bundle).await.expect("read");

    let mut pages = String::new();
    until_true("every metric is there", async || {
        pages.clear();
        for node in NODES {
            pages.push_str(&scrape(&fleet.node(node).metrics_address()).await);
        }
        // Cluster and finding metrics are refreshed only periodically.
        let harbour = "strongroom_newest_point_timestamp_seconds{cluster=\"harbour\",member_cluster=\"harbour\"} 1";
        expected_metrics().all(|metric| pages.contains(&format!("# TYPE {} ", metric.name)))
            && pages.contains(harbour)
            && pages.contains("strongroom_cluster_points{member_cluster=\"harbour\"} 1")
            && pages.contains("strongroom_findings{severity=\"critical\"} 0")
    })
    .await;
    for metric in expected_metrics() {
        let line = format!("# TYPE {} {}", metric.name, metric_type_name(metric.kind));
        assert!(pages.contains(&line), "{line:?} is not on the pages");
        assert!(pages.contains(&format!("# HELP {} ", metric.name)), "{} has no help", metric.name);
    }
    // The values are correct.
    assert!(pages.contains("strongroom_upload_seconds_bucket{le=\"3600\"} "), "uploads take long");
    let leaders = pages.lines().filter(|line| *line == "strongroom_raft_is_leader 1").count();
    assert_eq!(leaders, 1);
    let count = |text: &str| pages.lines().filter(|line| line.starts_with(text)).count();
    assert_eq!(count("strongroom_points_committed_total 1"), 1);
    // Every exported strongroom metric is declared in the metric lists.
    for line in pages.lines().filter(|line| line.starts_with("# TYPE strongroom_")) {
        let name = line.split(' ').nth(2).expect("a name");
        let is_listed = METRICS.iter().chain(COMMON).any(|metric| metric.name == name);
        assert!(is_listed, "{name} is not in METRICS");
    }
}

async fn json_everywhere(fleet: &Fleet) {
    let source = fleet.scratch("source");
    std::fs::write(source.join("a"), "1").expect("made");
    let agent = Agent::enroll(fleet, "quay", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    std::fs::write(source.join("a"), "2").expect("made");
    assert_eq!(agent.backup().await, 2);
    let kek = agent.kek();
    let kek = kek.to_str().expect("test paths are UTF-8");
    let status = agent.cli.json(&["status"]).await;
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(3), "{status}");
    for arguments in [
        &["cluster", "list"][..],
        &["backup", "list"],
        &["backup", "list", "--cluster", "quay", "--limit", "1"],
        &["backup", "show", "quay@1"],
        &["backup", "show", "quay@2", "--kek", kek],
        &["backup", "diff", "quay@1", "quay@2", "--kek", kek],
        &["backup", "verify", "quay@2"],
        &["backup", "verify", "quay@2", "--kek", kek],
        &["node", "scrub", "--node", "2"],
        &["status", "--stale"],
    ] {
        let done = agent.cli.run(arguments).await.success();
        done.json();
        assert!(done.stderr.is_empty(), "{arguments:?} in a pipe says {:?}", done.stderr);
    }
    let list = agent.cli.json(&["backup", "list", "--cluster", "quay"]).await;
    let backups: Vec<_> =
        list.as_array().expect("a list").iter().map(|backup| backup["point"].clone()).collect();
    assert_eq!(backups, ["quay@2", "quay@1"], "newest first");
    // Errors are JSON too, and have the right exit codes.
    let done = agent.cli.run(&["backup", "show", "quay@9"]).await;
    done.assert_refused("no such point", proto_types::Code::PointNotFound, &["quay"]);
    let done = agent.cli.run(&["backup", "paint"]).await;
    done.assert_refused("no such verb", proto_types::Code::InvalidArgument, &["paint"]);
}

#[tests::simulated(second_tier)]
async fn operable_sigterm_transfers_leadership_without_failed_writes() {
    let mut fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"1")]).await;
    for _ in 0..2 {
        let leader = fleet.leader().await;
        let follower = Fleet::others(leader)[1];
        // Write continuously, without retries, through a node that stays up.
        let admin = fleet.user(Role::Admin);
        let mut client = admin.fleet(&fleet.address(follower));
        let enough = Arc::new(AtomicBool::new(false));
        let stop = enough.clone();
        let writer = tokio::spawn(async move {
            let (mut writes, mut slowest) = (0_u32, Duration::ZERO);
            while !stop.load(Ordering::Relaxed) {
                let started = Instant::now();
                let request = v1::ClearFindingRequest {
                    write_id: Some(admin.write_id()),
                    kind: "not-there".to_owned(),
                    node_id: 1,
                    ..Default::default()
                };
                let done = client.clear_finding(request).await.answer();
                done.unwrap_or_else(|e| panic!("write {writes}: {}: {e}", e.code()));
                writes += 1;
                slowest = slowest.max(started.elapsed());
            }
            (writes, slowest)
        });
        let started = Instant::now();
        let status = fleet.node_mut(leader).stop().await;
        assert!(status.success(), "the leader ended with {status}");
        let took = started.elapsed();
        assert!(took < Duration::from_secs(20), "the leader took {took:?} to stop");
        let next = fleet.leader().await;
        assert_ne!(next, leader);
        enough.store(true, Ordering::Relaxed);
        let (writes, slowest) = writer.await.expect("no write failed");
        assert!(writes > 0);
        // A leadership transfer is much faster than an election timeout.
        assert!(slowest < Duration::from_millis(1200), "a write took {slowest:?}");
        let log = fleet.node(leader).log();
        assert_eq!(log.named("stopping").len(), log.named("serving").len());
        fleet.start_node(leader).await;
        fleet.caught_up(leader).await;
    }
    // Under load, no follower may be caught up enough to take over in time, so one transfer is
    // enough.
    let events = tests::fleet::NODES.map(|node| fleet.node(node).log().events());
    let mut handed = events.iter().flatten().filter(|event| event.is("leadership_handed_over"));
    assert!(handed.any(|event| event.field("moved") == "true"));
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated]
async fn operable_stopping_node_finishes_active_upload() {
    let mut fleet = Fleet::start().await;
    let harbour = RawCluster::register(&fleet, "harbour").await;
    let follower = Fleet::others(fleet.leader().await)[0];
    let address = fleet.address(follower);
    let lease = harbour.open_upload(&address).await.expect("a lease");
    let encrypted = harbour
        .encrypt(&[TestFileContent::file("a", &tests::faults::crash_points::noise(3 << 20, 5))])
        .config;
    let sending = harbour.begin(&address, RawCluster::begin_message(&lease, &encrypted, 0));
    let (first, rest) = encrypted.file.split_at(1 << 20);
    sending.send(first).await;
    let log = fleet.node(follower).log();
    log.wait_for("upload_progress", |_| true).await;
    let finished = async {
        log.wait_for("stopping", |_| true).await;
        sending.send(rest).await;
        sending.finish().await
    };
    let (ended, taken) = tokio::join!(fleet.node_mut(follower).stop(), finished);
    assert!(ended.success(), "{ended}");
    assert!(taken.expect("it is taken").holders.len() >= 2);
}

#[tests::simulated]
async fn operable_backups_are_listed_in_pages_newest_first() {
    let fleet = Fleet::start().await;
    let address = fleet.address(1);
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let mut quay = RawCluster::register(&fleet, "quay").await;
    for n in 0..2_u8 {
        harbour.backup(&address, &[TestFileContent::file("a", &[n])]).await;
        quay.backup(&address, &[TestFileContent::file("a", &[n])]).await;
    }
    let viewer = fleet.user(Role::Viewer);
    let mut catalog = viewer.catalog(&fleet.address(2));
    let mut request = v1::ListPointsRequest { page_size: 3, ..Default::default() };
    let name = |backup: &v1::Point| format!("{}@{}", backup.cluster_name, backup.sequence);
    let first = catalog.list_points(request.clone()).await.answer().expect("a page");
    let names: Vec<String> = first.points.iter().map(name).collect();
    assert_eq!(names, ["quay@2", "harbour@2", "quay@1"]);
    // A backup committed between two requests does not shift the pages.
    harbour.backup(&address, &[TestFileContent::file("a", b"new")]).await;
    request.page_token = first.next_page_token;
    let last = catalog.list_points(request.clone()).await.answer().expect("a page");
    assert_eq!(last.points.iter().map(name).collect::<Vec<_>>(), ["harbour@1"]);
    assert_eq!(last.next_page_token, "");
    request.page_token = "yesterday".to_owned();
    let refused = catalog.list_points(request).await.answer();
    let code = proto_types::Code::InvalidArgument;
    tests::protocol::client::assert_refused(
        "a token of one's own",
        refused,
        code,
        &["next_page_token"],
    );
    // The CLI reads all pages.
    let cli = Cli::for_fleet(&fleet.scratch("viewer"), &fleet.addresses(), viewer.files());
    let listed = cli.json(&["backup", "list", "--limit", "4"]).await;
    assert_eq!(listed.as_array().map(Vec::len), Some(4));
    let all = cli.json(&["backup", "list"]).await;
    assert!(all.as_array().is_some_and(|all| all.len() > 4), "{all}");
    assert_eq!(cli.json(&["backup", "list", "--limit", "0"]).await, all);
    fleet.assert_no_logged_errors(&[]);
}

#[test]
fn metrics_page_matches_exported_metrics() {
    let page = std::fs::read_to_string(tests::host::binary::workspace().join("docs/metrics.md"));
    let page = page.expect("docs/metrics.md");
    let all = || METRICS.iter().chain(agent::METRICS).chain(COMMON);
    for metric in all() {
        let row =
            format!("| `{}` | {} | {} |", metric.name, metric_type_name(metric.kind), metric.help);
        assert!(page.lines().any(|line| line == row), "docs/metrics.md lacks\n{row}");
    }
    // Every metric that the page mentions exists.
    let names = page.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    for name in names.filter(|name| name.starts_with("strongroom_")) {
        assert!(all().any(|metric| metric.name == name), "{name} is no metric");
    }
}
