//! Tests `coordinator recover --force-single`, which recovers a fleet that has lost its quorum.

use std::path::PathBuf;

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::faults::crash_points::noise;
use tests::host::tree::{Tree, assert_same};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, RawCluster, Runbook, text};

use super::offline_export::make_source;
use crate::raft::restart::bundles_of;

/// Returns the path of the largest bundle that a node stores.
fn largest_bundle(node: &tests::fleet::Node) -> PathBuf {
    let size = |path: &PathBuf| std::fs::metadata(path).map_or(0, |found| found.len());
    node.bundle_files().into_iter().max_by_key(size).expect("it holds some")
}

#[tests::second_tier]
async fn recover_from_one_node_excludes_the_lost_nodes() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    make_source(&source);
    let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
    agent.backup().await;
    fleet.caught_up(1).await;
    until_true("node 1 holds all", async || {
        let status = fleet.status(2).await;
        status.nodes.iter().any(|n| n.node_id == 1 && n.missing_bundles == 0)
    })
    .await;
    // Forced recovery is rejected while the node is running or a quorum is available.
    let config = fleet.node(1).config();
    let force = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let sure = [&force[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    let refused = Cli::without_user().run(&sure).await;
    refused.assert_refused("a running node", Code::Busy, &[]);
    fleet.node_mut(1).stop().await;
    let refused = Cli::without_user().run(&sure).await;
    refused.assert_refused("an unneeded recovery", Code::Conflict, &["strongroom status"]);

    for id in [2, 3] {
        fleet.node_mut(id).kill();
    }
    // Their disks are kept, because they are restarted later.
    let refused = Cli::without_user().run(&force).await;
    refused.assert_refused("no terminal", Code::InvalidArgument, &["--yes-i-lost-the-others"]);
    let mut page = Runbook::open(&fleet, "lost-coordinators.md#quorum-loss", &[fleet.address(1)]);
    page.start(fleet.node(1)).await;
    page.run_on(fleet.node(1), &[]).await;
    let output = page.run(&[]).await;
    assert!(output.contains("recovered-by-force"), "{output}");
    assert!(output.contains("harbour@1"), "{output}");
    let status = fleet.status(1).await;
    let finding = &status.findings[0];
    assert_eq!(finding.severity(), v1::Severity::Critical);
    assert!(finding.message.contains("removed: 2, 3"), "{}", finding.message);
    assert!(finding.message.contains("0 of 1 backups"), "{}", finding.message);
    std::fs::write(source.join("conf/app.yaml"), "replicas: 6\n").expect("changed");
    assert_eq!(agent.backup().await, 1_000_001, "a number that the lost ones never gave out");

    // Nodes 2 and 3 form a quorum of their old membership. They check with their peers first and
    // exit before they elect a leader.
    let elections = |fleet: &Fleet, id: u64| {
        let events = fleet.node(id).log().events();
        events.into_iter().filter(|event| event.line().contains("becomes leader")).count()
    };
    let before = [2, 3].map(|id| elections(&fleet, id));
    for id in [2, 3] {
        fleet.node_mut(id).start();
    }
    for (id, before) in [2, 3].into_iter().zip(before) {
        let last = fleet.wait_for_exit(id).await;
        assert!(last.contains("error[PERMISSION_DENIED]"), "node {id}: {last}");
        assert_eq!(elections(&fleet, id), before, "node {id} led: {last}");
    }

    // This fleet uses certificates from an external CA.
    let seeds = [fleet.address(1)];
    let admin = fleet.user(Role::Admin);
    let admin = Cli::for_fleet(&fleet.scratch("admin"), &seeds, admin.files());
    for id in [101, 102] {
        fleet.prepare_node(id, &seeds);
        let (name, address) = (format!("coordinator-{id}"), fleet.address(id));
        let added = admin.json(&["node", "add", &name, "--address", &address]).await;
        assert_eq!(added["node_id"], id, "a new hundred");
        fleet.node_mut(id).start();
        let done = admin.json(&["node", "promote", &name]).await;
        assert_eq!(done["done"], true, "{done}");
    }
    let clear = ["finding", "clear", "--kind", "recovered-by-force", "--subject", "1"];
    admin.json(&clear).await;
    until_true("the new ones hold all", async || {
        let status = fleet.status(1).await;
        status.nodes.len() == 3 && status.nodes.iter().all(|n| n.voter && n.missing_bundles == 0)
    })
    .await;
    assert!(fleet.status(1).await.findings.iter().all(|f| f.kind != "recovered-by-force"));
    assert_eq!(agent.backup().await, 1_000_002);
    let out = fleet.scratch("out").join("tree");
    agent.restore(&[], &out).await.success().json();
    assert_same(&Tree::read(&source), &Tree::read(&out));
}

#[tests::simulated]
async fn recover_makes_paused_nodes_exit_soon_after_resuming() {
    let mut fleet = Fleet::start().await;
    fleet.caught_up(1).await;
    fleet.node_mut(1).stop().await;
    // Paused nodes keep their connections but do not respond, so they appear to be lost.
    for id in [2, 3] {
        fleet.node_mut(id).pause();
    }
    let config = fleet.node(1).config();
    let sure = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let sure = [&sure[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    assert_eq!(Cli::without_user().json(&sure).await["recovered"], true);
    fleet.start_node(1).await;
    for id in [2, 3] {
        fleet.node_mut(id).resume();
    }
    // Node 1 rejects their messages, so they check their membership well before the periodic check.
    let soon = std::time::Duration::from_secs(25);
    for id in [2, 3] {
        let ended = async || fleet.node_mut(id).exit_status();
        tests::wait::until_with_timeout(soon, &format!("node {id} ends"), ended).await;
        let last = fleet.node(id).log().tail();
        assert!(last.contains("error[PERMISSION_DENIED]"), "node {id}: {last}");
        fleet.node_mut(id).forget();
    }
    let mut harbour = RawCluster::register_at(&fleet, "harbour", 1).await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"alone")]).await;
}

#[tests::simulated(second_tier)]
async fn recover_reports_lost_bundles_and_backups() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(2);
    let first = harbour.backup(&address, &[TestFileContent::file("a", &noise(50_000, 1))]).await;
    let second = harbour.backup(&address, &[TestFileContent::file("b", &noise(50_000, 2))]).await;
    let source = fleet.scratch("source");
    make_source(&source);
    let mut agent = Agent::enroll(&fleet, "quay", &source, &["keys/**"]).await;
    agent.backup().await;
    fleet.caught_up(1).await;
    until_true("node 1 holds all", async || {
        let status = fleet.status(2).await;
        status.nodes.iter().any(|n| n.node_id == 1 && n.missing_bundles == 0)
    })
    .await;
    for id in tests::fleet::NODES {
        fleet.node_mut(id).kill();
    }
    let before = bundles_of(&first);
    let lost: Vec<_> = bundles_of(&second).into_iter().filter(|id| !before.contains(id)).collect();
    std::fs::remove_file(fleet.node(1).bundle_path(lost[0])).expect("a bundle is gone");
    let quay = largest_bundle(fleet.node(1));
    std::fs::remove_file(quay).expect("the agent's config bundle is gone");
    let config = fleet.node(1).config();
    let sure = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let sure = [&sure[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    let answer = Cli::without_user().json(&sure).await;
    assert_eq!(answer["removed"], serde_json::json!([2, 3]), "{answer}");
    assert_eq!((&answer["lost_bundles"], &answer["lost_points"]), (&2.into(), &2.into()));
    // A second recovery does nothing.
    let again = Cli::without_user().json(&sure).await;
    assert_eq!(again["recovered"], false, "{again}");

    fleet.start_node(1).await;
    let status = fleet.status(1).await;
    let finding = status.findings.iter().find(|f| f.kind == "recovered-by-force");
    let finding = finding.expect("the finding stands");
    assert!(finding.message.contains("2 of 3 backups"), "{}", finding.message);
    let cluster = status.clusters.iter().find(|c| c.points == 2).expect("harbour");
    let sequence = |backup: &Option<v1::Point>| backup.as_ref().map(|backup| backup.sequence);
    assert_eq!((sequence(&cluster.newest), sequence(&cluster.newest_proved)), (Some(2), Some(1)));
    let listed = fleet.admin_cli().json(&["backup", "list", "--cluster", "harbour"]).await;
    assert_eq!(
        (&listed[0]["absent_bundles"], &listed[1]["absent_bundles"]),
        (&1.into(), &0.into())
    );
    // A backup with missing bundles cannot be the base of an incremental backup, so the agent
    // encrypts everything again.
    agent.kill();
    agent.start().await;
    assert_eq!(agent.backup().await, 1_000_001);
    let out = fleet.scratch("out").join("tree");
    agent.restore(&[], &out).await.success().json();
    assert_same(&Tree::read(&source), &Tree::read(&out));
}

#[tests::second_tier]
async fn recover_with_two_survivors_names_the_better_one() {
    let mut fleet = Fleet::start().await;
    for expected in [4, 5] {
        assert_eq!(fleet.add_node().await, expected);
        let done = fleet.admin_cli().json(&["node", "promote", &expected.to_string()]).await;
        assert_eq!(done["done"], true, "{done}");
    }
    fleet.caught_up(1).await;
    fleet.node_mut(1).stop().await;
    let mut harbour = RawCluster::register_at(&fleet, "harbour", 2).await;
    harbour.backup(&fleet.address(2), &[TestFileContent::file("a", b"later")]).await;
    for id in [3, 4, 5] {
        fleet.node_mut(id).kill();
    }
    // Node 2 is still running and has a longer log. The command reports this, and stops because
    // nobody confirms the recovery.
    let config = fleet.node(1).config();
    let mut command = std::process::Command::new(tests::host::binary::strongroom());
    command.args(["coordinator", "recover", "--force-single", "--config", text(&config)]);
    let done = Cli::finish(command).await;
    assert_ne!(done.exit, 0);
    assert!(done.stderr.contains("newer"), "{}", done.stderr);
    assert!(done.stderr.contains("add --yes-i-lost-the-others coordinator-1"), "{}", done.stderr);
}
