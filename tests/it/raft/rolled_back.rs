//! Tests two of three coordinators being restored from old disk images (invariant R5). The
//! simulation in `tests/src/sim/faults/rollback.rs` covers more interleavings.

use std::path::PathBuf;

use proto_types::Code;
use tests::faults::crash_points::{copy_tree, noise};
use tests::host::tree::{Tree, assert_same};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, RawCluster, Runbook, TestFleetSettings};

const RESTORED: [u64; 2] = [2, 3];

fn image(fleet: &Fleet, node: u64) -> PathBuf {
    fleet.scratch("images").join(node.to_string())
}

async fn take_images(fleet: &mut Fleet) {
    fleet.stop_all().await;
    RESTORED.into_iter().for_each(|id| copy_tree(fleet.node(id).data(), &image(fleet, id)));
    fleet.start_and_wait().await;
}

/// Stops all coordinators, and runs nodes 2 and 3 from their images until their term is the highest.
async fn restore_images(fleet: &mut Fleet) {
    fleet.caught_up(1).await;
    until_true("node 1 has all bundles", async || {
        fleet.status(1).await.nodes.iter().any(|it| it.node_id == 1 && it.missing_bundles == 0)
    })
    .await;
    let term = fleet.status(1).await.term;
    fleet.stop_all().await;
    for id in RESTORED {
        std::fs::remove_dir_all(fleet.node(id).data()).expect("removed");
        copy_tree(&image(fleet, id), fleet.node(id).data());
        fleet.node_mut(id).start();
    }
    fleet.ready().await;
    while fleet.status(2).await.term <= term {
        fleet.make_leader(if fleet.leader().await == 2 { 3 } else { 2 }).await;
    }
}

/// Starts node 1 and checks that it stops, keeps its bundles, and stays stopped without changes.
async fn assert_node_1_stops(fleet: &mut Fleet) {
    let bundles = fleet.node(1).bundle_files();
    fleet.node_mut(1).start();
    assert_eq!(fleet.node_mut(1).wait_for_exit().await.code(), Some(6));
    let log = fleet.node(1).log().tail();
    assert!(log.contains("#diverged-histories") && !log.contains("node scrub"), "{log}");
    assert!(bundles.iter().all(|file| file.exists()));

    let before = Tree::read(fleet.node(1).data());
    fleet.node_mut(1).start();
    assert_eq!(fleet.node_mut(1).wait_for_exit().await.code(), Some(6));
    assert_same(&before, &Tree::read(fleet.node(1).data()));
}

#[tests::second_tier]
async fn invariant_r5_runbook_recovers_the_newer_backups() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    let write = |seed| std::fs::write(source.join("data"), noise(50_000, seed)).expect("written");
    write(1);
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    take_images(&mut fleet).await;
    for seed in 2..=4 {
        write(seed);
        agent.backup().await;
    }
    let newest = Tree::read(&source);
    restore_images(&mut fleet).await;
    write(5);
    let diverged = agent.backup().await;
    assert_node_1_stops(&mut fleet).await;

    let config = fleet.node(1).config();
    let config = config.to_str().expect("test paths are UTF-8");
    let recover = ["coordinator", "recover", "--force-single", "--config", config];
    let refused = Cli::without_user().run(&recover).await;
    refused.assert_refused("the others run", Code::Conflict, &["diverged"]);

    // The runbook can only stop coordinators that its `systemctl` has started.
    let mut page =
        Runbook::open(&fleet, "lost-coordinators.md#diverged-histories", &fleet.addresses());
    for id in RESTORED {
        fleet.node_mut(id).stop().await;
        page.start(fleet.node(id)).await;
    }
    fleet.status(2).await;
    page.run_each(&[1, 2, 3].map(|id| (fleet.node(id), Vec::new()))).await;
    let out = fleet.scratch("exported");
    page.run_on(fleet.node(2), &[("OUT", out.to_str().expect("test paths are UTF-8"))]).await;
    assert!(out.join(format!("harbour-{diverged}.srx")).is_file());
    page.run_on(fleet.node(1), &[]).await;
    assert!(page.run(&[]).await.contains("harbour@4"));
    page.finish();

    let restored = fleet.scratch("restored");
    agent.restore(&[], &restored.join("newest")).await.success();
    assert_same(&newest, &Tree::read(&restored.join("newest")));
    agent.backup().await;
    agent.restore(&[], &restored.join("next")).await.success();
    assert_same(&Tree::read(&source), &Tree::read(&restored.join("next")));
}

#[tests::simulated(second_tier)]
async fn invariant_r5_leader_snapshot_does_not_replace_newer_state() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 8,
        snapshot_keep_entries: 2,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let back_up = async |fleet: &Fleet, name: &str, count: u8| {
        let mut cluster = RawCluster::register_at(fleet, name, 2).await;
        for round in 0..count {
            cluster.backup(&fleet.address(2), &[TestFileContent::file("a", &[round; 100])]).await;
        }
    };
    take_images(&mut fleet).await;
    // Both histories purge the entries at which they diverge.
    back_up(&fleet, "harbour", 6).await;
    restore_images(&mut fleet).await;
    back_up(&fleet, "quay", 20).await;
    assert_node_1_stops(&mut fleet).await;

    let (data, out) = (fleet.node(1).data(), fleet.scratch("exported"));
    let [data, to] = [data, &out].map(|path| path.to_str().expect("test paths are UTF-8"));
    Cli::without_user().json(&["backup", "export", "--data-dir", data, "--out", to]).await;
    assert!(out.join("harbour-6.srx").is_file());
}
