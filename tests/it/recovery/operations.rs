//! Tests offline export, forced recovery and moving coordinators, including verbatim runs of the
//! runbooks in `docs/operations/`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use serde_json::Value;
use tests::host::ports::Port;
use tests::host::tree::{Tree, assert_same};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster, Runbook, text, until};

use tests::faults::crash_points::noise;

use crate::raft::restart::bundles_of;

fn make_source(source: &Path) {
    std::fs::create_dir_all(source.join("conf")).expect("made");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("conf/app.yaml"), "replicas: 3\n").expect("made");
    std::fs::write(source.join("conf/big"), noise(1_500_000, 31)).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
}

/// Returns the path of the largest bundle that a node stores.
fn largest_bundle(node: &tests::fleet::Node) -> PathBuf {
    let size = |path: &PathBuf| std::fs::metadata(path).map_or(0, |found| found.len());
    node.bundle_files().into_iter().max_by_key(size).expect("it holds some")
}

/// Runs `backup export --offline` on a data directory and returns the result, which may be an
/// error.
async fn export(data: &Path, more: &[&str]) -> tests::cli::CliOutput {
    let mut arguments = vec!["backup", "export", "--offline", text(data)];
    arguments.extend(more);
    Cli::without_operator().run(&arguments).await
}

fn names(list: &Value) -> Vec<String> {
    let rows = list.as_array().expect("a list").iter();
    rows.map(|row| row["point"].as_str().expect("a point").to_owned()).collect()
}

#[tokio::test]
async fn invariant_a1_one_data_directory_restores_its_backups() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    make_source(&source);
    let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
    agent.backup().await;
    std::fs::write(source.join("conf/app.yaml"), "replicas: 5\n").expect("changed");
    assert_eq!(agent.backup().await, 2);
    let expected = Tree::read(&source);
    fleet.caught_up(2).await;
    until_true("node 2 holds all", async || {
        let status = fleet.status(1).await;
        status.nodes.iter().any(|n| n.node_id == 2 && n.missing_bundles == 0)
    })
    .await;
    // A running coordinator locks its data directory.
    let out = fleet.scratch("busy").join("out");
    let busy = export(fleet.node(2).data(), &["--out", text(&out)]).await;
    busy.assert_refused("a running coordinator's directory", Code::Busy, &[]);

    for id in tests::fleet::NODES {
        fleet.node_mut(id).kill();
    }
    for id in [1, 3] {
        std::fs::remove_dir_all(fleet.node(id).data()).expect("the disk is lost");
    }
    let before = Tree::read(fleet.node(2).data());
    let out = fleet.scratch("exported");
    let target = fleet.scratch("restored").join("tree");
    let [one, two, three] = fleet.recovery_shares();
    let variables = [
        ("OUT", text(&out)),
        ("CLUSTER", "harbour"),
        ("TARGET", text(&target)),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
    ];
    let mut page = Runbook::open(&fleet, "one-directory-left.md", &[]);
    let output = page.run_on(fleet.node(2), &variables).await;
    assert!(output.contains("exported harbour@2"), "{output}");
    assert!(output.contains("freshness: unverified"), "{output}");
    page.run_on(fleet.node(2), &variables).await;
    page.run_on(fleet.node(2), &variables).await;
    page.finish();
    assert_same(&expected, &Tree::read(&target));
    assert_same(&before, &Tree::read(fleet.node(2).data()));
}

#[tests::simulated]
async fn invariant_a1_offline_export_reads_unsynced_bundles_from_log() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("app.yaml"), "replicas: 5\n").expect("a small file");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    let request = v1::GetPointRequest {
        cluster_name: "harbour".to_owned(),
        which: Some(v1::get_point_request::Which::Sequence(1)),
        stale: false,
    };
    let mut catalog = fleet.operator(Role::Viewer).catalog(&fleet.address(1));
    let point = catalog.get_point(request).await.answer().expect("a read").point.expect("a point");
    fleet.caught_up(2).await;
    fleet.stop_all().await;
    let node = fleet.node(2);
    // After a power failure, a file that was written but not synced may be missing or empty.
    for (number, id) in bundles_of(&point).into_iter().enumerate() {
        match number % 2 {
            0 => std::fs::remove_file(node.bundle_path(id)).expect("a file of the bundle's"),
            _ => std::fs::write(node.bundle_path(id), b"").expect("a file of the bundle's"),
        }
    }
    let out = fleet.scratch("exported");
    let answer = export(node.data(), &["--out", text(&out)]).await.success().json();
    assert_eq!(names(&answer["exported"]), ["harbour@1"], "{answer}");
    assert_eq!(names(&answer["incomplete"]), [] as [&str; 0], "{answer}");
}

#[tests::simulated]
async fn invariant_a1_offline_export_reports_missing_bundles() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let mut quay = RawCluster::register(&fleet, "quay").await;
    let address = fleet.address(1);
    harbour.backup(&address, &[TestFileContent::file("a", &noise(50_000, 1))]).await;
    let second = harbour.backup(&address, &[TestFileContent::file("b", &noise(50_000, 2))]).await;
    let third = harbour.backup(&address, &[TestFileContent::file("c", &noise(50_000, 3))]).await;
    quay.backup(&address, &[TestFileContent::file("q", b"quay")]).await;
    fleet.stop_all().await;
    let own = |point: &v1::Point, older: &v1::Point| -> Vec<BundleId> {
        let before = bundles_of(older);
        bundles_of(point).into_iter().filter(|id| !before.contains(id)).collect()
    };
    let node = fleet.node(1);
    let missing = own(&third, &second)[0];
    std::fs::remove_file(node.bundle_path(missing)).expect("a bundle is gone");
    let before = Tree::read(node.data());

    // For each cluster, the latest backup that has all its bundles is exported. Newer backups with
    // missing bundles are reported.
    let out = fleet.scratch("all");
    let answer = export(node.data(), &["--out", text(&out)]).await.success().json();
    assert_eq!(names(&answer["exported"]), ["harbour@2", "quay@1"], "{answer}");
    assert_eq!(names(&answer["incomplete"]), ["harbour@3"], "{answer}");
    let lacks = &answer["incomplete"][0]["lacks"];
    assert_eq!(lacks.as_array().map(Vec::len), Some(1), "{lacks}");
    assert_eq!(lacks[0]["id"], missing.to_string());
    assert_eq!(lacks[0]["what"], "is not here");
    assert_eq!(answer["freshness"], "unproven");
    assert_eq!(answer["exported"][0]["committed_known"], true, "after an orderly stop: {answer}");
    assert!(out.join("harbour-2.srx").is_file() && out.join("quay-1.srx").is_file());

    // An explicitly requested backup is never replaced with another.
    let file = fleet.scratch("one").join("third.srx");
    let refused = export(node.data(), &["--point", "harbour@3", "--out", text(&file)]).await;
    refused.assert_refused("an incomplete point", Code::BundleNotFound, &["harbour@3"]);
    assert!(!file.exists());
    let refused = export(node.data(), &["--point", "harbour@9", "--out", text(&file)]).await;
    refused.assert_refused("an unknown point", Code::PointNotFound, &["9"]);
    let refused = export(node.data(), &["nowhere", "--out", text(&file)]).await;
    refused.assert_refused("an unknown cluster", Code::ClusterNotFound, &["harbour, quay"]);

    // A corrupted copy is as unusable as a missing one.
    node.flip_bit(own(&second, &third).first().copied().unwrap_or(bundles_of(&second)[0]));
    let out = fleet.scratch("rotten");
    let answer = export(node.data(), &["harbour", "--all", "--out", text(&out)]).await;
    let answer: Value = serde_json::from_str(&answer.stdout).expect("JSON");
    let incomplete = names(&answer["incomplete"]);
    assert!(incomplete.contains(&"harbour@2".to_owned()), "{answer}");
    assert!(answer.to_string().contains("is damaged"), "{answer}");
    let empty = fleet.scratch("nothing");
    let refused = export(&empty, &["--out", text(&file)]).await;
    refused.assert_refused("no data directory", Code::InvalidConfig, &["HOME"]);
    assert_eq!(before.len(), Tree::read(node.data()).len(), "nothing was added");
}

#[tests::simulated]
async fn invariant_a1_offline_export_skips_and_reports_damaged_log() {
    let settings = tests::TestFleetSettings {
        snapshot_every_entries: 8,
        snapshot_keep_entries: 2,
        ..tests::TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let mut points = 0;
    // Returns the last log index that a Raft snapshot of node 1 covers, according to the file
    // names.
    let covered = |fleet: &Fleet| {
        let found = std::fs::read_dir(fleet.node(1).data().join("snapshots")).expect("there");
        let names = found.flatten().map(|file| file.file_name().into_string().expect("a name"));
        let indexes = names.filter_map(|name| {
            let (_, index) = name.strip_suffix(".snap")?.split_once('-')?;
            u64::from_str_radix(index, 16).ok()
        });
        indexes.max().unwrap_or(0)
    };
    let mut first = None;
    until("a snapshot of node 1 covers a point", async || {
        points += 1;
        let contents = [TestFileContent::file("a", &noise(2_000, points))];
        let point = harbour.backup(&fleet.address(1), &contents).await;
        let first = *first.get_or_insert(point.log_index);
        (points > 3 && covered(&fleet) >= first).then_some(())
    })
    .await;
    fleet.stop_all().await;
    let data = fleet.node(1).data();
    for file in std::fs::read_dir(data.join("log")).expect("there").flatten() {
        let path = file.path();
        if path.extension().is_some_and(|e| e == "wal") {
            let mut bytes = std::fs::read(&path).expect("read");
            bytes[100] ^= 0x10;
            std::fs::write(&path, bytes).expect("written");
        }
    }
    let before = Tree::read(data);
    let out = fleet.scratch("out");
    let answer = export(data, &["--out", text(&out)]).await.success().json();
    let problems = answer["problems"].to_string();
    assert!(problems.contains("at byte"), "{answer}");
    assert!(problems.contains("Raft snapshot"), "{answer}");
    assert!(names(&answer["exported"])[0].starts_with("harbour@"), "{answer}");
    // A Raft snapshot contains only committed entries.
    assert_eq!(answer["exported"][0]["committed_known"], true, "{answer}");
    assert_same(&before, &Tree::read(data));
    // Forced recovery rejects a damaged directory.
    let config = fleet.node(1).config();
    let sure = ["coordinator", "recover", "--force-single", "--config", text(&config)];
    let sure = [&sure[..], &["--yes-i-lost-the-others", "coordinator-1"]].concat();
    let refused = Cli::without_operator().run(&sure).await;
    refused.assert_refused("a damaged directory", Code::Damaged, &["backup export --offline"]);
}

#[tokio::test]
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
    let refused = Cli::without_operator().run(&sure).await;
    refused.assert_refused("a running node", Code::Busy, &[]);
    fleet.node_mut(1).stop().await;
    let refused = Cli::without_operator().run(&sure).await;
    refused.assert_refused("an unneeded recovery", Code::Conflict, &["strongroom status"]);

    for id in [2, 3] {
        fleet.node_mut(id).kill();
    }
    // Their disks are kept, because they are restarted later.
    let refused = Cli::without_operator().run(&force).await;
    refused.assert_refused("nobody typed the name", Code::Conflict, &["\"\""]);
    let mut page = Runbook::open(&fleet, "majority-lost.md", &[fleet.address(1)]);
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
    let admin = fleet.operator(Role::Admin);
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
    assert_eq!(Cli::without_operator().json(&sure).await["recovered"], true);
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

#[tests::simulated]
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
    let answer = Cli::without_operator().json(&sure).await;
    assert_eq!(answer["removed"], serde_json::json!([2, 3]), "{answer}");
    assert_eq!((&answer["lost_bundles"], &answer["lost_points"]), (&2.into(), &2.into()));
    // A second recovery does nothing.
    let again = Cli::without_operator().json(&sure).await;
    assert_eq!(again["recovered"], false, "{again}");

    fleet.start_node(1).await;
    let status = fleet.status(1).await;
    let finding = status.findings.iter().find(|f| f.kind == "recovered-by-force");
    let finding = finding.expect("the finding stands");
    assert!(finding.message.contains("2 of 3 backups"), "{}", finding.message);
    let cluster = status.clusters.iter().find(|c| c.points == 2).expect("harbour");
    let sequence = |point: &Option<v1::Point>| point.as_ref().map(|point| point.sequence);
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

/// Reserves the port that a node will use after the runbook has moved it.
fn new_port() -> (Port, String) {
    let port = Port::reserve();
    let address = port.address();
    (port, address)
}

#[tokio::test]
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
    let mut page = Runbook::open(&fleet, "node-moves.md", &stays);
    // The leader is the node that moves. It transfers leadership first.
    fleet.node_mut(leader).stop().await;
    page.start(fleet.node(leader)).await;
    let (port, address) = new_port();
    page.run_on(fleet.node(leader), &[("ADDRESS", &address)]).await;
    fleet.node_mut(leader).set_port(port);
    let admin = fleet.operator(Role::Admin);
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

#[tokio::test]
async fn operations_filling_disk_is_forecast_and_replaced() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(2), &[TestFileContent::file("a", &noise(100_000, 7))]).await;
    assert!(fleet.node_mut(1).stop().await.success());
    let data = fleet.node(1).data().to_owned();
    write_filling_disk_samples(&data);
    let mut page = Runbook::open(&fleet, "disk-full.md", &fleet.addresses());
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
    fleet.wait_until_serving(&fleet.operator(Role::Admin), 1).await;
    until_true("it is over", async || output(&fleet).await.is_empty()).await;
    let output = page.run(&[]).await;
    assert!(output.contains("coordinator-1"), "{output}");
    page.finish();
}

#[tokio::test]
async fn operations_all_coordinators_move_to_new_addresses() {
    let mut fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let point =
        harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(100_000, 7))]).await;
    let old = fleet.addresses();
    fleet.stop_all().await;
    let mut page = Runbook::open(&fleet, "fleet-moves.md", &old);
    for id in tests::fleet::NODES {
        page.start(fleet.node(id)).await;
    }
    let ports: Vec<(Port, String)> = (0..3).map(|_| new_port()).collect();
    let moves = fleet.scratch("moves").join("moves.sed");
    let lines = old.iter().zip(&ports).map(|(old, (_, new))| format!("s/{old}/{new}/\n"));
    std::fs::write(&moves, lines.collect::<String>()).expect("made");
    let operator: PathBuf = page.operator_file();
    let common = vec![("MOVES", text(&moves)), ("OPERATOR", text(&operator))];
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
    let viewer = fleet.operator(Role::Viewer);
    for id in bundles_of(&point) {
        let bytes = tests::protocol::raw_cluster::read_bundle(&viewer, &fleet.address(2), id).await;
        assert_eq!(BundleId::of(&bytes.expect("it is served")), id);
    }
}

#[test]
fn operations_every_runbook_has_a_test() {
    let directory = tests::host::binary::workspace().join("docs/operations");
    let source = |name: &str| {
        let path = tests::host::binary::workspace().join("tests/it").join(name);
        std::fs::read_to_string(path).expect("a test's file can be read")
    };
    let tests = [
        "recovery/operations.rs",
        "recovery/all_lost.rs",
        "access/ca_rotation.rs",
        "keys/validation.rs",
        "access/renewal.rs",
        "kubernetes/lost_cluster.rs",
        "recovery/loss.rs",
        "neuvector/lost.rs",
        "raft/rolled_back.rs",
        "vault/kubevault.rs",
    ]
    .map(source)
    .concat();
    let index = std::fs::read_to_string(directory.join("README.md")).expect("an index");
    let has_commands = |name: &str| {
        let page = std::fs::read_to_string(directory.join(name));
        page.expect("a page can be read").lines().any(|line| line == "```sh")
    };
    for page in std::fs::read_dir(&directory).expect("a directory") {
        let name = page.expect("an entry").file_name();
        let name = name.to_str().expect("UTF-8").to_owned();
        if !has_commands(&name) {
            continue;
        }
        assert!(index.contains(&format!("({name})")), "{name} is not in the index");
        assert!(tests.contains(&format!("\"{name}\"")), "{name} is followed by no test");
    }
}

/// Returns the path and text of the README and of every page under `docs`.
fn pages() -> Vec<(String, String)> {
    let root = tests::host::binary::workspace();
    let mut pages: Vec<_> = walkdir::WalkDir::new(root.join("docs"))
        .into_iter()
        .map(|entry| entry.expect("docs can be read").into_path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect();
    pages.push(root.join("README.md"));
    let read = |path: PathBuf| {
        let page = std::fs::read_to_string(&path).expect("a page can be read");
        (path.display().to_string(), page)
    };
    pages.into_iter().map(read).collect()
}

/// Returns the concatenated source code of the agent, backup, source, coordinator, protocol and storage crates.
fn sources() -> String {
    let root = tests::host::binary::workspace();
    let rooms = [
        "agent/src",
        "point/src",
        "sources",
        "coordinator/src",
        "coordinator/config/src",
        "coordinator/core/src",
        "coordinator/messages/src",
        "proto/src",
        "storage/src",
        "storage/bucket/src",
    ];
    let files = rooms.iter().flat_map(|room| walkdir::WalkDir::new(root.join(room)));
    let files = files.map(|entry| entry.expect("sources can be read").into_path());
    let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    files.map(|path| std::fs::read_to_string(path).expect("a source can be read")).collect()
}

#[test]
fn operations_pages_name_findings_and_metrics_that_exist() {
    let sources = sources();
    let mut seen = 0;
    for (name, page) in pages() {
        // The phrase may span a line break.
        let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
        let found = ["finding `", "`strongroom_"].into_iter().flat_map(|before| {
            page.match_indices(before).map(move |(at, _)| (before, at + before.len()))
        });
        for (before, at) in found {
            let word = page[at..].split(['`', '{', ' ']).next().expect("a word");
            let word = match before {
                "`strongroom_" => format!("strongroom_{word}"),
                _ => word.to_owned(),
            };
            assert!(sources.contains(&format!("\"{word}\"")), "{name}: there is no {word}");
            seen += 1;
        }
    }
    assert!(seen > 10, "{seen}");
}

#[test]
fn operations_systemd_units_use_documented_config_paths() {
    let root = tests::host::binary::workspace();
    let page = std::fs::read_to_string(root.join("docs/start-machines.md")).expect("a page");
    let page = page.replace("\\\n", " ");
    for (unit, command, file) in [
        ("strongroom-coordinator", "strongroom fleet init ", "coordinator.toml"),
        ("strongroom-coordinator", "strongroom coordinator join ", "coordinator.toml"),
        ("strongroom-agent", "strongroom agent enroll ", "agent.toml"),
    ] {
        let line = page.lines().find(|line| line.contains(command)).expect("an example");
        let directory = line.split("--dir ").nth(1).and_then(|rest| rest.split(' ').next());
        let config = format!("{}/{file}", directory.expect("it says where"));
        let unit = root.join(format!("deploy/systemd/{unit}.service"));
        let text = std::fs::read_to_string(&unit).expect("a unit can be read");
        for needed in [format!("ConditionPathExists={config}\n"), format!("--config {config}\n")] {
            assert!(text.contains(&needed), "{}: {needed}", unit.display());
        }
    }
}

#[tokio::test]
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
    // Node 2 is still running and has a longer log. The command reports this and asks for the
    // node's name as confirmation, which the test does not give.
    let config = fleet.node(1).config();
    let mut command = std::process::Command::new(tests::host::binary::strongroom());
    command.args(["coordinator", "recover", "--force-single", "--config", text(&config)]);
    let done = Cli::finish(command).await;
    assert_ne!(done.exit, 0);
    assert!(done.stderr.contains("newer"), "{}", done.stderr);
    assert!(done.stderr.contains("error[CONFLICT]"), "{}", done.stderr);
}
