//! Tests log time, the coordinators' shared clock for expiry and retention (invariant T1). It is
//! the median of the voters' clocks and freezes when they jump.

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use tests::fleet::has_active_finding;
use tests::protocol::client::assert_refused;
use tests::protocol::raw_cluster::RawUploadLease;
use tests::wait::until;
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings};

const SECOND: i64 = 1000;
const HOUR: i64 = 3600 * SECOND;

/// Returns the correct time.
fn now_ms() -> u64 {
    tests::env().clock.now().as_millis()
}

/// Returns how far log time is ahead of the real time, in milliseconds.
async fn log_time_offset_ms(fleet: &Fleet, node: u64) -> i64 {
    let log_time = fleet.log_time(node).await;
    let right = now_ms();
    i64::try_from(log_time).expect("small") - i64::try_from(right).expect("small")
}

fn assert_near(off_ms: i64, expected_ms: i64) {
    // Allow for the one-second interval between rounds and for write latency.
    assert!((off_ms - expected_ms).abs() < 60 * SECOND, "log time is {off_ms} ms off");
}

#[tests::simulated(second_tier)]
async fn invariant_t1_skewed_leader_clock_has_no_effect() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    fleet.node_mut(1).set_clock_offset(HOUR);
    fleet.start_and_wait().await;
    fleet.make_leader(1).await;
    assert_near(log_time_offset_ms(&fleet, 1).await, 0);
    // Once the skew is reported, make the clock slow instead of fast. Check with this node and with
    // another as the leader.
    let status =
        fleet.status_when("it is found", |s| has_active_finding(s, "clock-skewed", 1)).await;
    let skewed = status.findings.iter().filter(|finding| finding.kind == "clock-skewed").count();
    assert_eq!(skewed, 1, "{:?}", status.findings);
    fleet.node_mut(1).set_clock_offset(-HOUR);
    assert_near(log_time_offset_ms(&fleet, 1).await, 0);
    fleet.make_leader(2).await;
    assert_near(log_time_offset_ms(&fleet, 2).await, 0);
    let status = fleet.status_when("everybody is heard", |s| {
        s.nodes.iter().all(|node| node.clock_offset_ms.is_some())
    });
    let status = status.await;
    assert_near(status.nodes[0].clock_offset_ms.expect("told"), -HOUR);
    assert_eq!(status.time_frozen_since_ms, 0);
    // The finding clears automatically once the clock is fixed.
    fleet.node_mut(1).set_clock_offset(0);
    fleet.status_when("it is mended", |s| s.findings.is_empty()).await;
}

#[tests::simulated(second_tier)]
async fn invariant_t1_jump_freezes_lease_expiry_until_confirmed() {
    let mut fleet = Fleet::start().await;
    let cluster = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(1);
    let open = async |ttl_ms: u64| {
        let request = v1::OpenUploadRequest {
            write_id: Some(cluster.party.write_id()),
            epoch: cluster.epoch,
            parent_sequence: 0,
            ttl_ms,
        };
        let opened = cluster.party.backup(&address).open_upload(request).await.answer();
        let opened = opened.expect("a lease");
        RawUploadLease { id: opened.lease_id, index: opened.log_index }
    };
    let bundle = BundleId::of(b"none of it is there");
    let lives = async |lease: &RawUploadLease| match cluster.offset(&address, lease, bundle).await {
        Ok(_) => Some(true),
        Err(error) if error.code() == Code::LeaseGone => Some(false),
        Err(_) => None,
    };
    fleet.make_leader(1).await;
    let lease = open(60_000).await;

    // Two of three clocks jump, so it is unknown which are correct.
    for node in [2, 3] {
        fleet.node_mut(node).set_clock_offset(HOUR);
    }
    let status =
        fleet.status_when("time is frozen", |s| has_active_finding(s, "clock-jumped", 0)).await;
    assert!(status.time_frozen_since_ms > 0);
    let finding = status.findings.iter().find(|f| f.kind == "clock-jumped").expect("it stands");
    assert!(finding.message.contains("(nodes 2, 3)"), "{}", finding.message);
    assert_eq!(finding.severity(), v1::Severity::Critical);
    assert_near(log_time_offset_ms(&fleet, 1).await, 0);
    // A new leader keeps time frozen, even if its own clock jumped.
    fleet.make_leader(2).await;
    assert_near(log_time_offset_ms(&fleet, 2).await, 0);

    // The lease stays valid although its TTL has passed on every clock.
    tokio::time::sleep(std::time::Duration::from_secs(70)).await;
    fleet.log_time(1).await;
    assert!(until("an answer", async || lives(&lease).await).await);

    // Only an admin can confirm the time. Log time then resumes from the median, and the lease's
    // TTL restarts.
    let operator = fleet.user(Role::Operator);
    let request = v1::ConfirmTimeRequest { write_id: Some(operator.write_id()) };
    let refused = operator.fleet(&address).confirm_time(request).await.answer();
    assert_refused("an operator", refused, Code::PermissionDenied, &["admin"]);
    let admin = fleet.user(Role::Admin);
    let request = v1::ConfirmTimeRequest { write_id: Some(admin.write_id()) };
    let confirmed = admin.fleet(&address).confirm_time(request).await.answer().expect("confirmed");
    assert!(confirmed.was_frozen);
    assert_near(log_time_offset_ms(&fleet, 1).await, HOUR);
    let status =
        fleet.status_when("it is over", |s| !has_active_finding(s, "clock-jumped", 0)).await;
    assert_eq!(status.time_frozen_since_ms, 0);
    // Leases expire again. The one that was open during the jump does not, because it had no chance
    // to be renewed in the skipped time.
    let short = open(1000).await;
    until("it ends", async || lives(&short).await.filter(|lives| !lives)).await;
    assert!(until("an answer", async || lives(&lease).await).await);
}

#[tests::simulated]
async fn confirming_the_time_clears_a_finding_raised_concurrently() {
    let settings = TestFleetSettings { has_slow_elections: true, ..Default::default() };
    let mut fleet = Fleet::start_with(settings).await;
    fleet.make_leader(1).await;
    let admin = fleet.user(Role::Admin);
    let mut client = admin.fleet(&fleet.address(1));
    for node in tests::fleet::NODES {
        fleet.node_mut(node).set_clock_offset(HOUR);
    }
    let status = fleet.status_when("time is frozen", |s| s.time_frozen_since_ms > 0).await;
    assert!(!has_active_finding(&status, "clock-jumped", 0), "the next round raises it");
    // The confirmation stays uncommitted until the leader has appended the finding behind it.
    [2, 3].into_iter().for_each(|node| fleet.node_mut(node).pause());
    let request = v1::ConfirmTimeRequest { write_id: Some(admin.write_id()) };
    let (confirmed, ()) = tokio::join!(client.confirm_time(request), async {
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        [2, 3].into_iter().for_each(|node| fleet.node_mut(node).resume());
    });
    assert!(confirmed.answer().expect("confirmed").was_frozen);
    fleet.log_time(1).await;
    fleet
        .status_when("the finding is cleared", |s| !has_active_finding(s, "clock-jumped", 0))
        .await;
}

#[tests::simulated(second_tier)]
async fn invariant_t1_downtime_over_one_day_freezes_time() {
    let mut fleet = Fleet::start().await;
    fleet.log_time(1).await;
    fleet.restart_with_clock_offset(23 * HOUR).await;
    assert_near(log_time_offset_ms(&fleet, 1).await, 23 * HOUR);
    let status = fleet.status_when("somebody leads", |status| status.leader_id > 0).await;
    assert_eq!(status.time_frozen_since_ms, 0, "nearly a day is believed");

    fleet.restart_with_clock_offset(23 * HOUR + 25 * HOUR).await;
    let status =
        fleet.status_when("time is frozen", |s| has_active_finding(s, "clock-jumped", 0)).await;
    let finding = status.findings.iter().find(|f| f.kind == "clock-jumped").expect("it stands");
    // If the first leader failed before it raised the finding, the second one measures the jump
    // from the time that the first one set.
    let is_reported = ["every coordinator was stopped", "relative to elapsed time"]
        .iter()
        .any(|since| finding.message.contains(since));
    assert!(is_reported && finding.message.contains(" ahead "), "{}", finding.message);
    assert_near(log_time_offset_ms(&fleet, 2).await, 23 * HOUR);

    // Clocks that move backward do not count as a jump. Log time stops advancing and a finding
    // reports it.
    let admin = fleet.user(Role::Admin);
    let request = v1::ConfirmTimeRequest { write_id: Some(admin.write_id()) };
    let mut client = admin.fleet(&fleet.address(3));
    assert!(client.confirm_time(request).await.answer().expect("confirmed").was_frozen);
    fleet.restart_with_clock_offset(0).await;
    let status =
        fleet.status_when("it is told", |s| has_active_finding(s, "clock-behind", 0)).await;
    assert_eq!(status.time_frozen_since_ms, 0);
    let (one, two) = (fleet.log_time(1).await, fleet.log_time(2).await);
    assert_eq!(one, two, "it stands still");
}

#[tests::simulated]
async fn invariant_t1_enrollment_while_frozen_issues_valid_certificate() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for node in tests::fleet::NODES {
        fleet.node_mut(node).set_clock_offset(-200 * 24 * HOUR);
    }
    fleet.start_and_wait().await;
    fleet.log_time(1).await;
    fleet.stop_all().await;
    // Restart after 200 days, which is twice the lifetime of an agent certificate.
    for node in tests::fleet::NODES {
        fleet.node_mut(node).set_clock_offset(0);
    }
    fleet.start_and_wait().await;
    fleet.status_when("time is frozen", |s| has_active_finding(s, "clock-jumped", 0)).await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "something to keep\n").expect("a file");
    let agent = tests::Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
}

#[tests::simulated]
async fn invariant_t1_snapshot_schedule_and_pruning_follow_log_time() {
    let place = tempfile::tempdir().expect("a directory");
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    let section = format!(
        "[snapshots]\nschedule = \"*/2 * * * * *\"\nto = \"file://{}\"\nkeep_last = 1\n\
         keep_days = 0\n[limits]",
        place.path().display()
    );
    for node in tests::fleet::NODES {
        fleet.node(node).edit_config("[limits]", &section);
    }
    // If the leader used its own clock, it would save one snapshot and then none for a year.
    fleet.node_mut(1).set_clock_offset(365 * 24 * HOUR);
    fleet.start_and_wait().await;
    fleet.make_leader(1).await;
    let since = now_ms();
    let is_saved = |s: &v1::GetStatusResponse| {
        s.leader_id == 1 && s.last_good_snapshot.as_ref().is_some_and(|row| row.due_ms > since)
    };
    let status = fleet.status_when("one is saved", is_saved).await;
    let due = status.last_good_snapshot.expect("it is there").due_ms;
    let off = due.abs_diff(now_ms());
    assert!(off < 60_000, "due {off} ms from the right time");
    let saved = || std::fs::read_dir(place.path()).expect("listed").count();
    until("old ones go", async || (saved() <= 2).then_some(())).await;

    fleet.node_mut(1).set_clock_offset(0);
    for node in [2, 3] {
        fleet.node_mut(node).set_clock_offset(HOUR);
    }
    fleet.status_when("time is frozen", |s| has_active_finding(s, "clock-jumped", 0)).await;
    until("none goes any more", async || (saved() > 4).then_some(())).await;
    let admin = fleet.user(Role::Admin);
    let request = v1::ConfirmTimeRequest { write_id: Some(admin.write_id()) };
    let mut client = admin.fleet(&fleet.address(1));
    assert!(client.confirm_time(request).await.answer().expect("confirmed").was_frozen);
    until("old ones go again", async || (saved() <= 2).then_some(())).await;
}
