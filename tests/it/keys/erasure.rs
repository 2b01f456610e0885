//! Tests of cluster erasure. A deleted cluster's keys are removed from every coordinator's files
//! and Raft log, and each coordinator confirms it. A hold blocks the deletion.

use std::path::Path;

use proto::identity::{Principal as Who, Role};
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto_types::{BundleId, Code};
use tests::cli::Cli;
use tests::fleet::NODES;
use tests::protocol::raw_cluster::read_bundle;
use tests::wait::{until, until_with_timeout};
use tests::{Agent, Fleet, GrpcResultExt, RawCluster};

use crate::keys::validation::{contains, files_below};
use tests::fleet::has_active_finding;

const HOUR: i64 = 3600 * 1000;

/// Returns the paths of the files under `directory` that contain `needle`.
fn files_containing(directory: &Path, needle: &[u8]) -> Vec<String> {
    let files = files_below(directory).into_iter();
    files
        .filter(|(_, bytes)| contains(bytes, needle))
        .map(|(path, _)| path.display().to_string())
        .collect()
}

/// Returns 32 bytes from the middle of a file. The file is encrypted, so they are unique.
fn middle(bytes: &[u8]) -> Vec<u8> {
    let at = bytes.len() / 2;
    bytes[at..at + 32].to_vec()
}

#[tests::simulated(second_tier)]
async fn erasure_removes_keys_from_every_node_and_confirms() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "something to keep\n").expect("a file");
    let mut gone = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let mut stays = Agent::enroll(&fleet, "quay", &source, &[]).await;
    assert_eq!((gone.backup().await, stays.backup().await), (1, 1));
    // Create copies that erasure cannot reach: an export, and a snapshot with bundles.
    let out = fleet.scratch("out");
    let text = |name: &str| out.join(name).to_str().expect("UTF-8").to_owned();
    gone.cli.json(&["backup", "export", "--backup", "harbour@1", "--out", &text("1.srx")]).await;
    gone.cli.json(&["snapshot", "save", "--include-bundles", &text("all.srs")]).await;

    let viewer = fleet.user(Role::Viewer);
    let mut needles = Vec::new();
    let address = fleet.address(2);
    for agent in [&gone, &stays] {
        let request =
            v1::ListPointsRequest { cluster_name: agent.cluster.clone(), ..Default::default() };
        let listed = viewer.catalog(&address).list_points(request).await.answer().expect("listed");
        let backup = &listed.points[0];
        for (kind, id) in [("keys", &backup.key_bundle_id), ("wraps", &backup.wraps_id)] {
            let id = BundleId::from_slice(id).expect("an id");
            let read = read_bundle(&viewer, &address, id).await.expect("read");
            needles.push((agent.cluster.clone(), kind, middle(&read)));
        }
    }
    let directory = |fleet: &Fleet, node| fleet.node(node).data().to_owned();
    for node in NODES {
        for (cluster, kind, needle) in &needles {
            let places = files_containing(&directory(&fleet, node), needle);
            assert!(
                places.iter().any(|place| place.ends_with(".wal")),
                "the log of {node} carried {kind} of {cluster}: {places:?}"
            );
        }
    }
    gone.kill();
    stays.kill();

    // A hold blocks the deletion request. It expires long before the deletion is due.
    let held = gone.cli.json(&["backup", "hold", "harbour@1", "--until", "1m"]).await;
    assert_eq!(held["point"], "harbour@1");
    let asking = ["cluster", "delete", "harbour"];
    let refused = gone.cli.run(&asking).await;
    refused.assert_refused("a held point", Code::Conflict, &["backup holds"]);
    let asked =
        until_with_timeout(std::time::Duration::from_secs(120), "the hold is over", async || {
            let done = gone.cli.run(&asking).await;
            (done.exit == 0).then(|| done.json())
        })
        .await;
    let kinds: Vec<&str> = asked["copies"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|c| c["what"].as_str())
        .collect();
    assert_eq!(kinds, ["export", "snapshot"], "{asked}");
    let second = Who::User { name: "second".to_owned(), role: Role::Admin };
    let second = fleet.pki.issue("operator-second", second);
    let other = fleet.scratch("second");
    let second = Cli::for_fleet(&other, &fleet.addresses(), &second);
    let change_id = asked["act"].as_u64().expect("a number").to_string();
    second.json(&["pending", "approve", &change_id]).await;

    // Advance past the three-day delay in steps, because a stopped fleet accepts a jump of at most
    // one day.
    for days in 1..=3 {
        fleet.restart_with_clock_offset(days * 23 * HOUR).await;
        fleet.log_time(1).await;
    }
    // One node is down when the deletion runs. A finding is raised after an hour.
    for hours in [4 * 23, 4 * 23 + 2] {
        fleet.stop_all().await;
        for node in NODES {
            fleet.node_mut(node).set_clock_offset(hours * HOUR);
        }
        fleet.node_mut(1).start();
        fleet.node_mut(2).start();
        fleet.log_time(1).await;
        fleet.status_when("the cluster is gone", |status| status.clusters.len() == 1).await;
    }
    let is_reported =
        |status: &v1::GetStatusResponse| has_active_finding(status, "keys-not-erased", 0);
    fleet.status_when("people are told", is_reported).await;
    fleet.node_mut(3).start();
    let address = fleet.address(1);
    let erased =
        until_with_timeout(std::time::Duration::from_secs(90), "every node says so", async || {
            let request = v1::ListErasuresRequest { stale: false };
            let mut client = ActsClient::new(viewer.channel(&address));
            let listed = client.list_erasures(request).await.answer().ok()?;
            let row = listed.erasures.into_iter().next()?;
            row.nodes.iter().all(|node| node.acknowledged_ms > 0).then_some(row)
        })
        .await;
    fleet.status_when("nothing is left to do", |status| !is_reported(status)).await;
    assert_eq!((erased.cluster.as_str(), erased.nodes.len()), ("harbour", 3));
    assert_eq!((erased.requested_by.as_str(), erased.approved_by.as_str()), ("test", "second"));
    for node in NODES {
        for (cluster, kind, needle) in &needles {
            let places = files_containing(&directory(&fleet, node), needle);
            let exists = !places.is_empty();
            assert_eq!(exists, cluster == "quay", "{kind} of {cluster} on {node}: {places:?}");
        }
    }
    let shown = second.json(&["cluster", "erased", "harbour"]).await;
    assert_eq!(shown[0]["complete"], true, "{shown}");
    let copies = shown[0]["copies"].as_array().expect("a list");
    assert_eq!(copies.len(), 2, "{shown}");
    // The other cluster is unaffected, even after a restart from the purged log.
    fleet.stop_all().await;
    fleet.start_and_wait().await;
    stays.start().await;
    std::fs::write(source.join("conf"), "something new\n").expect("a file");
    assert_eq!(stays.backup().await, 2);
}

/// Checks with real process clocks that a deletion waits the full 72 hours.
#[tests::second_tier]
async fn erasure_waits_three_days_on_real_clocks() {
    if let Err(reason) = tests::skip::faketime() {
        return tests::skip::skip("erasure_waits_three_days_on_real_clocks", &reason);
    }
    let mut fleet = Fleet::start_single().await;
    let _harbour = RawCluster::register(&fleet, "harbour").await;
    let first = fleet.admin_cli();
    let asked = first.json(&["cluster", "delete", "harbour"]).await;
    let change_id = asked["act"].as_u64().expect("a number").to_string();
    let second = Who::User { name: "second".to_owned(), role: Role::Admin };
    let second = fleet.pki.issue("operator-second", second);
    let second = Cli::for_fleet(&fleet.scratch("second"), &fleet.addresses(), &second);
    second.json(&["pending", "approve", &change_id]).await;
    let begun = tests::env().clock.now().as_millis();
    let admin = fleet.user(Role::Admin);
    let clusters = async || {
        let status = second.json(&["status"]).await;
        status["clusters"].as_array().map(Vec::len)
    };
    // A stopped fleet accepts a clock jump of at most one day.
    for (hours, left) in [(23, 1), (46, 1), (69, 1), (71, 1), (73, 0)] {
        fleet.stop_all().await;
        fleet.node_mut(1).set_clock_ahead(hours);
        fleet.start_and_wait().await;
        // Log time advances with each entry, including no-op entries.
        until("log time follows the clocks", async || {
            let request = v1::ClearFindingRequest {
                write_id: Some(admin.write_id()),
                kind: "none".to_owned(),
                ..Default::default()
            };
            admin.fleet(&fleet.address(1)).clear_finding(request).await.answer().ok()?;
            let log_time = fleet.status(1).await.log_time_ms;
            (log_time > begun + hours * 3_600_000).then_some(())
        })
        .await;
        if left == 0 {
            until("the cluster is deleted", async || (clusters().await == Some(0)).then_some(()))
                .await;
        } else {
            assert_eq!(clusters().await, Some(left), "after {hours} hours");
        }
    }
    let table =
        async |width| tests::cli::terminal::output(&second, &["cluster", "erased"], width).await;
    tests::cli::terminal::same_rows(table).await.unwrap_or_else(|reason| panic!("{reason}"));
}
