//! Tests for durable state that is damaged or lost while a node is down. The node refuses to start,
//! names the file and the remedy, and never starts empty. The other nodes keep running.

use std::path::{Path, PathBuf};

use proto_types::Code;
use tests::cli::TableTestFailures;
use tests::faults::crash_points::copy_tree;
use tests::protocol::test_bundles::TestFileContent;
use tests::{Cli, Fleet, RawCluster, TestFleetSettings};

/// Lists the files in a directory that have this suffix, oldest first.
fn files(directory: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = std::fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("cannot list {}: {error}", directory.display()))
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.to_string_lossy().ends_with(ending))
        .collect();
    found.sort();
    found
}

/// Flips a bit in the middle of the used part of a file.
fn flip(path: &Path) {
    let mut bytes = std::fs::read(path).expect("the file can be read");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("the file holds something");
    bytes[used / 2] ^= 0x40;
    if bytes[used / 2] == 0x40 {
        // That byte was zero padding between records, so also flip an earlier nonzero byte.
        let at = bytes[..used / 2].iter().rposition(|byte| *byte != 0).expect("a record");
        bytes[at] ^= 0x40;
    }
    std::fs::write(path, bytes).expect("the file can be written");
}

/// A copy of a data directory, restored after each kind of damage.
struct DataDirCopy {
    data: PathBuf,
    copy: PathBuf,
}

impl DataDirCopy {
    fn of(data: &Path) -> Self {
        let copy = data.with_file_name("kept");
        copy_tree(data, &copy);
        Self { data: data.to_owned(), copy }
    }
    fn restore(&self) {
        std::fs::remove_dir_all(&self.data).expect("removed");
        copy_tree(&self.copy, &self.data);
    }
}

/// Starts node 3 and checks that it fails with `code` and a message containing `parts`.
async fn check_start_refused(
    fleet: &Fleet,
    problems: &mut TableTestFailures,
    what: &str,
    code: Code,
    parts: &[&str],
) {
    let mut command = fleet.node(3).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    problems.record(done.check_refused(what, code, parts));
}

#[tests::second_tier]
async fn bad_input_damaged_data_directory_prevents_startup() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 15,
        snapshot_keep_entries: 1,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    for round in 0..12 {
        let content = [TestFileContent::file("a", format!("{round}").as_bytes())];
        cluster.backup(&fleet.address(3), &content).await;
    }
    let snapshots = fleet.node(3).data().join("snapshots");
    tests::wait::until_true("node 3 has a snapshot", async || !files(&snapshots, "").is_empty())
        .await;
    assert!(fleet.node_mut(3).stop().await.success());
    let data = fleet.node(3).data().to_owned();
    let kept = DataDirCopy::of(&data);
    let log = data.join("log");
    let rejoin = "rejoin";
    let mut problems = TableTestFailures::default();

    // Corrupt an acknowledged byte of the log.
    let segment = files(&log, ".wal").into_iter().chain(files(&log, ".log")).next_back();
    let segment = segment.unwrap_or_else(|| {
        files(&log, "").into_iter().find(|path| !path.ends_with("MARKER")).expect("a segment")
    });
    flip(&segment);
    let shown = segment.display().to_string();
    check_start_refused(
        &fleet,
        &mut problems,
        "a damaged log",
        Code::Damaged,
        &[&shown, "at byte", rejoin],
    )
    .await;
    kept.restore();

    // Truncate the log, losing acknowledged entries.
    let used = std::fs::read(&segment).expect("read");
    let end = used.iter().rposition(|byte| *byte != 0).expect("used");
    std::fs::write(&segment, &used[..end / 2]).expect("written");
    check_start_refused(&fleet, &mut problems, "a log cut short", Code::Damaged, &[&shown, rejoin])
        .await;
    kept.restore();

    // Delete the segment, then the marker, then the entire log.
    std::fs::remove_file(&segment).expect("removed");
    check_start_refused(
        &fleet,
        &mut problems,
        "a segment gone",
        Code::Damaged,
        &[&shown, "missing", rejoin],
    )
    .await;
    kept.restore();
    let marker = log.join("MARKER");
    std::fs::remove_file(&marker).expect("removed");
    let shown = marker.display().to_string();
    check_start_refused(
        &fleet,
        &mut problems,
        "the marker gone",
        Code::Damaged,
        &[&shown, "missing", rejoin],
    )
    .await;
    kept.restore();
    std::fs::remove_dir_all(&log).expect("removed");
    let shown = log.display().to_string();
    check_start_refused(&fleet, &mut problems, "the log gone", Code::Damaged, &[&shown, rejoin])
        .await;
    assert!(!log.exists(), "nothing was begun anew");
    kept.restore();

    // Corrupt and then delete every snapshot. The log does not reach back far enough to replace
    // them.
    for snapshot in files(&snapshots, "") {
        flip(&snapshot);
    }
    let shown = snapshots.display().to_string();
    check_start_refused(
        &fleet,
        &mut problems,
        "damaged state",
        Code::Damaged,
        &[&shown, "damaged", rejoin],
    )
    .await;
    kept.restore();
    std::fs::remove_dir_all(&snapshots).expect("removed");
    check_start_refused(&fleet, &mut problems, "state gone", Code::Damaged, &[&shown, rejoin])
        .await;
    kept.restore();

    // The identity file is unreadable, missing, or belongs to another node.
    let home = data.join("HOME");
    std::fs::write(&home, b"strongroom coordinator data directory\nversion 1\nnode").expect("");
    let shown = home.display().to_string();
    check_start_refused(
        &fleet,
        &mut problems,
        "a damaged identity",
        Code::Damaged,
        &[&shown, rejoin],
    )
    .await;
    kept.restore();
    std::fs::remove_file(&home).expect("removed");
    let shown = data.display().to_string();
    check_start_refused(
        &fleet,
        &mut problems,
        "identity gone",
        Code::Damaged,
        &[&shown, "HOME", rejoin],
    )
    .await;
    kept.restore();
    std::fs::remove_dir_all(&data).expect("removed");
    copy_tree(fleet.node(2).data(), &data);
    let parts = [&shown[..], "belongs to node 2", "coordinator is node 3"];
    check_start_refused(&fleet, &mut problems, "another node's data", Code::InvalidConfig, &parts)
        .await;
    kept.restore();

    // Delete everything, as after a disk loss. Its peers know this node, so it is not treated as
    // new.
    std::fs::remove_dir_all(&data).expect("removed");
    for start in ["the first start of a wiped node", "the second start of a wiped node"] {
        let parts = ["coordinator 3", "empty", "data_dir", rejoin];
        check_start_refused(&fleet, &mut problems, start, Code::Damaged, &parts).await;
    }
    kept.restore();

    // A missing or corrupt ledger is rebuilt from the bundles.
    std::fs::remove_dir_all(data.join("ledger")).expect("removed");
    fleet.start_node(3).await;
    fleet.caught_up(3).await;
    assert!(fleet.node_mut(3).stop().await.success());
    for file in files(&data.join("ledger"), "").into_iter().filter(|path| path.is_file()) {
        std::fs::write(file, b"garbage").expect("written");
    }
    fleet.start_node(3).await;
    fleet.caught_up(3).await;
    let status =
        fleet.status_when("all nodes answer", |s| s.nodes.iter().all(|node| node.reachable)).await;
    let bundles: Vec<u64> = status.nodes.iter().map(|node| node.bundle_count).collect();
    assert_eq!(bundles, [48, 48, 48]);
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"and on")]).await;
    problems.assert_none();
}

#[tests::second_tier]
async fn bad_input_busy_directory_or_port_is_named() {
    let mut fleet = Fleet::start().await;
    let address = fleet.address(1);
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    // The metrics address conflicts first. Without it, the gRPC address conflicts.
    done.assert_refused("the same node twice", Code::AddressInUse, &["metrics_listen"]);
    let metrics = fleet.node(1).metrics_address();
    fleet.node(1).edit_config(&format!("metrics_listen = \"{metrics}\""), "");
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    let parts = [&address[..], "`listen`"];
    done.assert_refused("the same address twice", Code::AddressInUse, &parts);
    // With a free address, the directory lock conflicts.
    let port = tests::host::ports::Port::reserve();
    fleet.node(1).edit_config(
        &format!("listen = \"{address}\""),
        &format!("listen = \"{}\"", port.address()),
    );
    let mut command = fleet.node(1).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    let data = fleet.node(1).data().display().to_string();
    let parts = [&data[..]];
    done.assert_refused("the same directory twice", Code::Busy, &parts);
    // The running node is unaffected.
    fleet.node_mut(1).require_running();
    fleet.status(1).await;
    fleet.assert_no_logged_errors(&[]);
}

/// Simulates restoring a disk snapshot. Nothing in the directory shows that it is old.
#[tests::simulated(second_tier)]
async fn damage_rolled_back_directory_is_detected_by_peers() {
    let mut fleet = Fleet::start().await;
    let leader = fleet.leader().await;
    let [old, _] = Fleet::others(leader);
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(leader);
    harbour.backup(&address, &[TestFileContent::file("a", b"first")]).await;
    fleet.caught_up(old).await;
    assert!(fleet.node_mut(old).stop().await.success());
    let (data, kept) = (fleet.node(old).data().to_owned(), fleet.scratch("kept").join("data"));
    tests::faults::crash_points::copy_tree(&data, &kept);
    fleet.start_node(old).await;
    for round in 0..3_u8 {
        harbour.backup(&address, &[TestFileContent::file("a", &[round; 100])]).await;
    }
    fleet.caught_up(old).await;
    let newest = proto::v1::GetPointRequest {
        cluster_name: "harbour".to_owned(),
        which: Some(proto::v1::get_point_request::Which::Newest(true)),
        stale: false,
    };
    let viewer = fleet.user(proto::identity::Role::Viewer);
    let newest = viewer.catalog(&address).get_point(newest).await.expect("a point").into_inner();
    let reached = newest.point.expect("a point").log_index;
    let others = Fleet::others(old);
    for id in others {
        let marks = fleet.node(id).data().join("ACKNOWLEDGED");
        tests::wait::until_true("what it acknowledged is noted", async || {
            let lines = std::fs::read_to_string(&marks).unwrap_or_default();
            let line = lines.lines().find(|line| line.starts_with(&format!("{old} ")));
            line.and_then(|line| line.split(' ').nth(2)?.parse::<u64>().ok()) >= Some(reached)
        })
        .await;
    }
    let set_back = |fleet: &mut Fleet| {
        fleet.node_mut(old).kill();
        std::fs::remove_dir_all(&data).expect("removed");
        tests::faults::crash_points::copy_tree(&kept, &data);
    };
    set_back(&mut fleet);
    fleet.node_mut(old).start();
    assert!(!fleet.node_mut(old).wait_for_exit().await.success());
    let log_text = fleet.node(old).log().tail();
    assert!(log_text.contains("#diverged-histories") && log_text.contains("rejoin"), "{log_text}");
    assert!(!log_text.contains("node scrub"), "{log_text}");

    // Any leader detects the rollback, even after all nodes restart.
    fleet.stop_all().await;
    others.into_iter().for_each(|id| fleet.node_mut(id).start());
    let admin = fleet.user(proto::identity::Role::Admin);
    for id in others {
        fleet.wait_until_serving(&admin, id).await;
    }
    fleet.node_mut(old).start();
    assert!(!fleet.node_mut(old).wait_for_exit().await.success());
    let log_text = fleet.node(old).log().tail();
    assert!(log_text.contains("#diverged-histories"), "{log_text}");

    // If the node starts before the peers that know, the quorum's log wins. The node catches up,
    // and a finding is raised.
    fleet.stop_all().await;
    let starts =
        |fleet: &Fleet| fleet.node(old).log().events().iter().filter(|e| e.is("serving")).count();
    let before = starts(&fleet);
    fleet.node_mut(old).start();
    tests::wait::until_true("it serves", async || starts(&fleet) > before).await;
    others.into_iter().for_each(|id| fleet.node_mut(id).start());
    fleet.ready().await;
    fleet.caught_up(old).await;
    let found = tests::until("it is told", async || {
        let found = fleet.admin_cli().json(&["finding", "list"]).await;
        let is_it = |finding: &&serde_json::Value| finding["kind"] == "disk-set-back";
        let found: Vec<_> = found.as_array()?.iter().filter(is_it).cloned().collect();
        (!found.is_empty()).then_some(found)
    })
    .await;
    let is_of_it = |found: &serde_json::Value| {
        tests::agent::text(found, "message").contains(&format!("coordinator {old} "))
    };
    assert!(found.iter().all(is_of_it), "{found:?}");
    let backups = fleet.admin_cli().json(&["backup", "list", "--cluster", "harbour"]).await;
    assert_eq!(backups.as_array().map(Vec::len), Some(4), "{backups}");
    let status = fleet.status(old).await;
    assert!(status.nodes.iter().all(|node| node.missing_bundles == 0), "{status:?}");
}
