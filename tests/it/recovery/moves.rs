//! Runs the runbooks that move coordinators to other addresses or disks, verbatim.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use tests::faults::crash_points::noise;
use tests::host::ports::Port;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Cli, Fleet, GrpcResultExt, RawCluster, Runbook, text, until};

use crate::raft::restart::bundles_of;

/// Reserves the port that a node will use after the runbook has moved it.
fn new_port() -> (Port, String) {
    let port = Port::reserve();
    let address = port.address();
    (port, address)
}

#[tests::second_tier]
async fn operations_node_moves_without_failed_writes() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let leader = fleet.leader().await;
    let [other, _] = Fleet::others(leader);
    // Take backups continuously through a node that stays up. None may fail.
    let address = fleet.address(other);
    let enough = Arc::new(AtomicBool::new(false));
    let stop = enough.clone();
    let writer = tokio::spawn(async move {
        let mut written = 0_u64;
        while written <= 3 || !stop.load(Ordering::Relaxed) {
            let content = noise(20_000, 100 + written);
            let done = harbour.try_backup(&address, &[TestFileContent::file("a", &content)]).await;
            done.unwrap_or_else(|e| panic!("backup {written} failed: {}: {e}", e.code()));
            written += 1;
        }
        harbour
    });
    let stays: Vec<String> = Fleet::others(leader).iter().map(|id| fleet.address(*id)).collect();
    let mut page = Runbook::open(&fleet, "coordinators.md#move-one-coordinator", &stays);
    // The leader is the node that moves. It transfers leadership first.
    fleet.node_mut(leader).stop().await;
    page.start(fleet.node(leader)).await;
    let (port, address) = new_port();
    page.run_on(fleet.node(leader), &[("ADDRESS", &address)]).await;
    fleet.node_mut(leader).set_port(port);
    let admin = fleet.user(Role::Admin);
    fleet.wait_until_serving(&admin, leader).await;
    page.run(&[]).await;
    page.finish();
    until_true("it is reached where it is now, and has caught up", async || {
        let status = fleet.status(other).await;
        let moved = status.nodes.iter().find(|node| node.node_id == leader);
        moved.is_some_and(|node| {
            node.reachable && node.voter && node.address == address && node.missing_bundles == 0
        })
    })
    .await;
    enough.store(true, Ordering::Relaxed);
    let mut harbour = writer.await.expect("no backup failed");
    // The moved node is a normal voter: with another node down, it completes the quorum.
    fleet.node_mut(other).kill();
    let all = [TestFileContent::file("z", b"on")];
    until("a backup through the one that moved", async || {
        harbour.try_backup(&address, &all).await.ok()
    })
    .await;
    // Invalid input changes nothing.
    let request = v1::MoveNodeRequest {
        write_id: Some(admin.write_id()),
        node_id: leader,
        address: "nowhere".to_owned(),
        ..Default::default()
    };
    let refused = admin.fleet(&address).move_node(request).await.answer();
    tests::protocol::client::assert_refused(
        "no address",
        refused,
        Code::InvalidArgument,
        &["HOST:PORT"],
    );
}

/// Writes free-space samples for a disk that has been filling for three days and will be full in
/// about four.
fn write_filling_disk_samples(data: &Path) {
    let space = rustix::fs::statvfs(data).expect("a file system says how full it is");
    let free = space.f_bavail * space.f_frsize;
    let now = tests::env().clock.now().as_millis();
    let lines = (1..=72)
        .rev()
        .map(|hour| format!("{} {} -\n", now - hour * 3_600_000, free + free / 100 * hour));
    std::fs::write(data.join("SPACE"), lines.collect::<String>()).expect("written");
}

#[tests::second_tier]
async fn operations_filling_disk_is_forecast_and_replaced() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(2), &[TestFileContent::file("a", &noise(100_000, 7))]).await;
    assert!(fleet.node_mut(1).stop().await.success());
    let data = fleet.node(1).data().to_owned();
    write_filling_disk_samples(&data);
    let mut page = Runbook::open(&fleet, "troubleshooting.md#a-disk-is-full", &fleet.addresses());
    page.start(fleet.node(1)).await;
    let output = async |fleet: &Fleet| {
        let found = fleet.status(2).await.findings.into_iter();
        found.map(|finding| (finding.kind, finding.message)).collect::<Vec<_>>()
    };
    until_true("the finding comes before the disk is full", async || {
        !output(&fleet).await.is_empty()
    })
    .await;
    let [(kind, message)] = &output(&fleet).await[..] else { panic!("one finding") };
    assert_eq!(kind, "disk-filling");
    assert!(
        ["coordinator 1 ", "full", " 3 days"].iter().all(|part| message.contains(part)),
        "{message}"
    );
    let status = Cli::finish(fleet.admin_cli().table_command(&["status"])).await.success().stdout;
    assert!(status.contains("the disk of coordinator 1 will be full in about "), "{status}");
    // The policy that the finding suggests can be used as printed.
    let remedy = fleet.status(2).await.findings.remove(0).remedy;
    let policy = remedy.split('`').find(|part| part.starts_with("{version")).expect("a policy");
    let file = fleet.scratch("files").join("fleet.yaml");
    std::fs::write(&file, policy).expect("written");
    assert_eq!(fleet.admin_cli().json(&["policy", "diff", text(&file)]).await["keeps_less"], true);

    page.run_on(fleet.node(1), &[]).await;
    let larger = fleet.scratch("larger");
    page.run_on(fleet.node(1), &[("LARGER", text(&larger))]).await;
    // Simulate mounting a larger disk in place of the old one.
    std::fs::rename(&data, fleet.scratch("old").join("data")).expect("moved away");
    std::os::unix::fs::symlink(&larger, &data).expect("a link");
    std::fs::remove_file(larger.join("SPACE")).expect("it was copied with the rest");
    page.run_on(fleet.node(1), &[]).await;
    fleet.wait_until_serving(&fleet.user(Role::Admin), 1).await;
    until_true("it is over", async || output(&fleet).await.is_empty()).await;
    let output = page.run(&[]).await;
    assert!(output.contains("coordinator-1"), "{output}");
    page.finish();
}

#[tests::second_tier]
async fn operations_all_coordinators_move_to_new_addresses() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let backup =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(100_000, 7))]).await;
    let old = fleet.addresses();
    fleet.stop_all().await;
    let mut page = Runbook::open(&fleet, "coordinators.md#move-all-coordinators", &old);
    for id in tests::fleet::NODES {
        page.start(fleet.node(id)).await;
    }
    let ports: Vec<(Port, String)> = (0..3).map(|_| new_port()).collect();
    let moves = fleet.scratch("moves").join("moves.sed");
    let lines = old.iter().zip(&ports).map(|(old, (_, new))| format!("s/{old}/{new}/\n"));
    std::fs::write(&moves, lines.collect::<String>()).expect("made");
    let user_file: PathBuf = page.user_file();
    let common = vec![("MOVES", text(&moves)), ("OPERATOR", text(&user_file))];
    for _ in 0..3 {
        let rows = tests::fleet::NODES.map(|id| (fleet.node(id), common.clone()));
        page.run_each(&rows).await;
    }
    page.run(&common).await;
    let rows: Vec<_> = tests::fleet::NODES
        .into_iter()
        .zip(&ports)
        .map(|(id, (_, address))| (fleet.node(id), vec![("ADDRESS", address.as_str())]))
        .collect();
    page.run_each(&rows).await;
    page.run(&[]).await;
    page.finish();
    let expected: Vec<String> = ports.iter().map(|(_, address)| address.clone()).collect();
    for (id, (port, _)) in tests::fleet::NODES.into_iter().zip(ports) {
        fleet.node_mut(id).set_port(port);
    }
    let status = fleet.status(1).await;
    let known: Vec<String> = status.nodes.iter().map(|node| node.address.clone()).collect();
    assert_eq!(known, expected);
    until_true("all nodes answer", async || {
        fleet.status(1).await.nodes.iter().all(|node| node.reachable)
    })
    .await;
    harbour.backup(&fleet.address(3), &[TestFileContent::file("b", b"and on")]).await;
    let viewer = fleet.user(Role::Viewer);
    for id in bundles_of(&backup) {
        let bytes = tests::protocol::raw_cluster::read_bundle(&viewer, &fleet.address(2), id).await;
        assert_eq!(BundleId::of(&bytes.expect("it is served")), id);
    }
}
