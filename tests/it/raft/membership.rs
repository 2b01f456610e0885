//! Tests Raft membership changes: adding and removing coordinators in a running fleet loses no
//! acknowledged data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::protocol::raw_cluster::read_bundle;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings, until};

use tests::faults::crash_points::noise;

use crate::raft::restart::bundles_of;

/// Asserts that `node` serves every bundle of these backups from its own disk.
pub(crate) async fn assert_served(fleet: &Fleet, node: u64, backups: &[v1::Point]) {
    let viewer = fleet.user(Role::Viewer);
    for backup in backups {
        for id in bundles_of(backup) {
            let bytes = read_bundle(&viewer, &fleet.address(node), id).await;
            let bytes = bytes.unwrap_or_else(|e| panic!("node {node}: {}: {e}", e.code()));
            assert_eq!(proto_types::BundleId::of(&bytes), id);
        }
    }
}

fn ids(nodes: &[v1::NodeStatus], of: impl Fn(&v1::NodeStatus) -> bool) -> Vec<u64> {
    nodes.iter().filter(|node| of(node)).map(|node| node.node_id).collect()
}

#[tests::simulated(second_tier)]
async fn membership_three_to_five_to_three_under_load_loses_nothing() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let first =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(200_000, 1))]).await;

    // Take backups continuously through a node that remains a member.
    let address = fleet.address(3);
    let enough = Arc::new(AtomicBool::new(false));
    let stop = enough.clone();
    let writer = tokio::spawn(async move {
        let mut backups = vec![];
        while !stop.load(Ordering::Relaxed) {
            let content = noise(50_000, 100 + backups.len() as u64);
            let content = [TestFileContent::file("a", &content)];
            backups.extend(harbour.backup_unless_busy(&address, &content).await);
        }
        backups
    });

    for expected in [4, 5] {
        assert_eq!(fleet.add_node().await, expected);
        let done = fleet.admin_cli().json(&["node", "promote", &expected.to_string()]).await;
        assert_eq!(done["done"], true, "{done}");
    }
    let status = fleet.status(3).await;
    assert_eq!(ids(&status.nodes, |node| node.voter), [1, 2, 3, 4, 5]);
    assert!(status.change.is_none());

    // The leader is one of the removed nodes.
    fleet.make_leader(1).await;
    for node in [1, 2] {
        let done = fleet.admin_cli().json(&["node", "remove", &node.to_string()]).await;
        assert_eq!(done["done"], true, "{done}");
        let last = fleet.wait_for_exit(node).await;
        assert!(last.contains("error[PERMISSION_DENIED]"), "{last}");
    }
    enough.store(true, Ordering::Relaxed);
    let mut backups = writer.await.expect("no backup failed");
    assert!(backups.len() > 3, "{} backups under way", backups.len());
    backups.push(first);

    let status = fleet.status(4).await;
    assert_eq!(ids(&status.nodes, |node| node.voter), [3, 4, 5]);
    for node in [3, 4, 5] {
        until_true(&format!("node {node} holds all"), async || {
            let status = fleet.status(3).await;
            status.nodes.iter().any(|n| n.node_id == node && n.missing_bundles == 0)
        })
        .await;
        assert_served(&fleet, node, &backups).await;
    }
    // After the removals, the fleet still tolerates the failure of one node.
    fleet.node_mut(4).kill();
    assert!([3, 5].contains(&fleet.leader().await));
    assert_served(&fleet, 5, &backups).await;

    // A removed node cannot rejoin by restarting.
    fleet.node_mut(1).start();
    let last = fleet.wait_for_exit(1).await;
    assert!(last.contains("`strongroom node add`"), "{last}");
}

#[tests::simulated]
async fn membership_below_three_voters_raises_finding_with_remedy() {
    let extra = "[findings]\nfew_voters_after_seconds = 1\n".to_owned();
    let mut fleet =
        Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::default() }).await;
    let remedy = async |fleet: &Fleet| {
        let findings = fleet.status(1).await.findings.into_iter();
        findings.filter(|finding| finding.kind == "few-voters").map(|found| found.remedy).next()
    };
    assert_eq!(fleet.admin_cli().json(&["node", "remove", "3"]).await["done"], true);
    let advice = until("people hear of it", async || remedy(&fleet).await).await;
    assert!(advice.contains("strongroom node token"), "{advice}");
    fleet.wait_for_exit(3).await;
    assert_eq!(fleet.add_node().await, 4);
    until_true("they hear who waits to vote", async || {
        remedy(&fleet).await.is_some_and(|advice| advice.contains("node promote coordinator-4`"))
    })
    .await;
    assert_eq!(fleet.admin_cli().json(&["node", "promote", "4"]).await["done"], true);
    until_true("it ends by itself", async || remedy(&fleet).await.is_none()).await;
}

#[tests::simulated(second_tier)]
async fn membership_wiped_node_rejoins_with_new_id() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let contents = [TestFileContent::file("a", &noise(300_000, 7))];
    let backup = harbour.backup(&fleet.address(1), &contents).await;
    fleet.node_mut(3).kill();
    std::fs::remove_dir_all(fleet.node(3).data()).expect("the disk is lost");
    // A wiped node must not vote again under its old ID.
    fleet.node_mut(3).start();
    let last = fleet.wait_for_exit(3).await;
    assert!(last.contains("error[DAMAGED]") && last.contains("rejoin"), "{last}");

    let cli = fleet.admin_cli();
    // Until the replacement joins, there are two voters and both must store every bundle.
    let done = cli.json(&["node", "remove", "coordinator-3"]).await;
    assert_eq!(done["done"], true, "{done}");
    assert_eq!(fleet.add_node().await, 4);
    let done = fleet.admin_cli().json(&["node", "promote", "4"]).await;
    assert_eq!(done["done"], true, "{done}");
    until_true("node 4 holds all", async || {
        let status = fleet.status(1).await;
        status.nodes.iter().any(|n| n.node_id == 4 && n.voter && n.missing_bundles == 0)
    })
    .await;
    fleet.node_mut(1).kill();
    fleet.leader().await;
    assert_served(&fleet, 4, std::slice::from_ref(&backup)).await;
    harbour.backup(&fleet.address(4), &[TestFileContent::file("a", b"and on")]).await;
}

#[tests::simulated(second_tier)]
async fn invariant_b1_promotion_waits_for_bundles_on_new_quorum() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(300_000, 7))]).await;
    // The stopped node's copies still count, because they are on its disk. The bundles of the
    // second backup, however, would be on only two of four voters.
    fleet.leader().await;
    fleet.node_mut(3).kill();
    fleet.leader().await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(300_000, 8))]).await;
    let id = fleet.add_node().await;
    // Kill the new node before it can fetch any bundles.
    fleet.node_mut(id).kill();
    let cli = fleet.admin_cli();
    let refused = cli.run(&["node", "promote", "4", "--timeout", "3"]).await;
    refused.assert_refused("a promotion that waits", Code::DeadlineExceeded, &["node list"]);
    let status = fleet.status(1).await;
    let change = status.change.expect("it goes on");
    assert_eq!((change.voters, change.sealed), (vec![1, 2, 3, 4], false));
    assert!(change.bundles_waited_for > 0);
    assert_eq!(ids(&status.nodes, |node| node.voter), [1, 2, 3]);
    // Only one change can run at a time. This one can be abandoned, or completes when its node
    // returns.
    let refused = cli.run(&["node", "remove", "3", "--timeout", "0"]).await;
    refused.assert_refused("a second change", Code::Conflict, &["strongroom node list"]);
    fleet.node_mut(id).start();
    until_true("node 4 votes", async || {
        let status = fleet.status(1).await;
        status.change.is_none() && ids(&status.nodes, |node| node.voter) == [1, 2, 3, 4]
    })
    .await;
    // With one node down, the fourth voter completes the quorum of three.
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(1000, 9))]).await;
}

/// The promotion waits only for log replication, because there are no bundles.
#[tests::simulated]
async fn membership_new_node_votes_only_after_catching_up() {
    let mut fleet = Fleet::start().await;
    let id = fleet.admit_node().await;
    let cli = fleet.admin_cli();
    let waiting = cli.clone();
    let promotion =
        tokio::spawn(async move { waiting.run(&["node", "promote", "4", "--timeout", "3"]).await });
    until_true("it has begun", async || fleet.status(1).await.change.is_some()).await;
    // The CLI keeps waiting for the promotion when quorum is lost.
    for gone in [2, 3] {
        fleet.node_mut(gone).kill();
    }
    let refused = promotion.await.expect("it does not panic");
    refused.assert_refused("a promotion that waits", Code::DeadlineExceeded, &["node list"]);
    for gone in [2, 3] {
        fleet.node_mut(gone).start();
    }
    fleet.leader().await;
    let status = fleet.status(1).await;
    let change = status.change.expect("it goes on");
    assert_eq!((change.sealed, change.bundles_waited_for), (false, 0));
    assert_eq!(ids(&status.nodes, |node| node.voter), [1, 2, 3]);
    fleet.node_mut(id).start();
    until_true("node 4 votes", async || {
        let status = fleet.status(1).await;
        status.change.is_none() && ids(&status.nodes, |node| node.voter) == [1, 2, 3, 4]
    })
    .await;
}

#[tests::simulated]
async fn membership_change_without_quorum_waits_until_abandoned() {
    // A node that has just failed still appears to be up.
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(100_000, 7))]).await;
    let leader = fleet.leader().await;
    let [lost, mistaken] = Fleet::others(leader);
    fleet.node_mut(lost).kill();
    let cli = fleet.admin_cli();
    // Remove the wrong node: only one of the two remaining voters would be up, which is not a
    // quorum.
    let refused = cli.run(&["node", "remove", &mistaken.to_string(), "--timeout", "4"]).await;
    refused.assert_refused("the wrong node", Code::DeadlineExceeded, &["abandon-change"]);
    let done = cli.json(&["node", "abandon-change"]).await;
    assert_eq!(done["abandoned"], true);
    harbour.backup(&fleet.address(leader), &[TestFileContent::file("a", b"and on")]).await;
    // Remove the failed node.
    let done = cli.json(&["node", "remove", &lost.to_string()]).await;
    assert_eq!(done["done"], true, "{done}");
    // The node was down during its removal, and learns of it when it restarts.
    fleet.node_mut(lost).start();
    let last = fleet.wait_for_exit(lost).await;
    assert!(last.contains("error[PERMISSION_DENIED]"), "{last}");
    harbour.backup(&fleet.address(mistaken), &[TestFileContent::file("a", b"and on still")]).await;
}

#[tests::simulated]
async fn membership_bad_input_is_rejected_with_advice() {
    let fleet = Fleet::start().await;
    let cli = fleet.admin_cli();
    for (arguments, code, parts) in [
        (&["node", "promote", "nobody"][..], Code::InvalidArgument, &["coordinator-1"][..]),
        (&["node", "add", "four", "--address", "nowhere"], Code::InvalidArgument, &["HOST:PORT"]),
        (&["node", "add", "Four!", "--address", "a:1"], Code::InvalidArgument, &["lower-case"]),
        (
            &["node", "add", "coordinator-1", "--address", "a:1"],
            Code::AlreadyExists,
            &["coordinator 1"],
        ),
        (&["node", "abandon-change"], Code::Conflict, &["no such membership change"]),
        (&["node", "transfer-leader", "9"], Code::InvalidArgument, &["\"9\""]),
    ] {
        let done = cli.run(arguments).await;
        done.assert_refused(&arguments.join(" "), code, parts);
    }
    // Only admins can change the membership.
    let operator = fleet.user(Role::Operator);
    let request = v1::RemoveNodeRequest {
        write_id: Some(operator.write_id()),
        node_id: 3,
        ..Default::default()
    };
    let refused = operator.fleet(&fleet.address(1)).remove_node(request).await.answer();
    tests::protocol::client::assert_refused(
        "an operator",
        refused,
        Code::PermissionDenied,
        &["role admin"],
    );
    fleet.assert_no_logged_errors(&[]);
}
