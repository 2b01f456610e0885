//! Tests `backup export --data-dir`, which reads the data directory of a stopped coordinator.

use std::path::Path;

use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use serde_json::Value;
use tests::faults::crash_points::noise;
use tests::host::tree::{Tree, assert_same};
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster, Runbook, text, until};

use crate::raft::restart::bundles_of;

pub(super) fn make_source(source: &Path) {
    std::fs::create_dir_all(source.join("conf")).expect("made");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("conf/app.yaml"), "replicas: 3\n").expect("made");
    std::fs::write(source.join("conf/big"), noise(1_500_000, 31)).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
}

/// Runs `backup export --data-dir` on a data directory and returns the result, which may be an
/// error.
async fn export(data: &Path, more: &[&str]) -> tests::cli::CliOutput {
    let mut arguments = vec!["backup", "export", "--data-dir", text(data)];
    arguments.extend(more);
    Cli::without_user().run(&arguments).await
}

fn names(list: &Value) -> Vec<String> {
    let rows = list.as_array().expect("a list").iter();
    rows.map(|row| row["point"].as_str().expect("a point").to_owned()).collect()
}

#[tests::second_tier]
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
    let mut page = Runbook::open(&fleet, "lost-coordinators.md#restore-from-a-data-directory", &[]);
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
    let mut catalog = fleet.user(Role::Viewer).catalog(&fleet.address(1));
    let backup = catalog.get_point(request).await.answer().expect("a read").point.expect("a point");
    fleet.caught_up(2).await;
    fleet.stop_all().await;
    let node = fleet.node(2);
    // After a power failure, a file that was written but not synced may be missing or empty.
    for (number, id) in bundles_of(&backup).into_iter().enumerate() {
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

#[tests::simulated(second_tier)]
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
    let own = |backup: &v1::Point, older: &v1::Point| -> Vec<BundleId> {
        let before = bundles_of(older);
        bundles_of(backup).into_iter().filter(|id| !before.contains(id)).collect()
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
    let refused = export(node.data(), &["--backup", "harbour@3", "--out", text(&file)]).await;
    refused.assert_refused("an incomplete point", Code::BundleNotFound, &["harbour@3"]);
    assert!(!file.exists());
    let refused = export(node.data(), &["--backup", "harbour@9", "--out", text(&file)]).await;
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

#[tests::simulated(second_tier)]
async fn invariant_a1_offline_export_skips_and_reports_damaged_log() {
    let settings = tests::TestFleetSettings {
        snapshot_every_entries: 8,
        snapshot_keep_entries: 2,
        ..tests::TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let mut backups = 0;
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
        backups += 1;
        let contents = [TestFileContent::file("a", &noise(2_000, backups))];
        let backup = harbour.backup(&fleet.address(1), &contents).await;
        let first = *first.get_or_insert(backup.log_index);
        (backups > 3 && covered(&fleet) >= first).then_some(())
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
    let refused = Cli::without_user().run(&sure).await;
    refused.assert_refused("a damaged directory", Code::Damaged, &["backup export --data-dir"]);
}
