//! Tests full disks. Without space for bundles, a node rejects uploads and recovers automatically.
//! Without space for its log or state, it exits with the cause and resumes once space is freed.

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::faults::tmpfs::Tmpfs;
use tests::protocol::client::assert_refused;
use tests::protocol::raw_cluster::RawUploadLease;
use tests::protocol::test_bundles::TestFileContent;
use tests::skip::skip;
use tests::wait::{until, until_true};
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster, TestFleetSettings};

use tests::faults::crash_points::noise;

use crate::raft::restart::bundles_of;

const RESERVE: u64 = 8 << 20;

fn free(tmpfs: &Tmpfs) -> u64 {
    let space = rustix::fs::statvfs(tmpfs.path()).expect("a file system says how full it is");
    space.f_bavail * space.f_frsize
}

#[tests::second_tier]
async fn bad_input_no_space_under_the_bundles_recovers_automatically() {
    let settings =
        TestFleetSettings { disk_reserve_bytes: RESERVE, ..TestFleetSettings::default() };
    let mut fleet = Fleet::prepare(settings);
    // A log segment is 16 MiB and is preallocated, and there may be a second one.
    let disk = fleet.directory().join("small-disk");
    let Some(tmpfs) = Tmpfs::mount(&disk, 64) else {
        return skip(
            "bad_input_no_space_under_the_bundles_recovers_automatically",
            "mounting is not permitted",
        );
    };
    fleet.node_mut(3).move_data(&tmpfs.path().join("data"));
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"while there is room")]).await;

    // Leave half of the reserve free: there is space for the log, but not for bundles.
    let ballast = tmpfs.path().join("ballast");
    let length = free(&tmpfs) - RESERVE / 2;
    std::fs::write(&ballast, vec![1; usize::try_from(length).expect("small")]).expect("written");
    let files = cluster.encrypt(&[TestFileContent::file("a", &noise(100_000, 1))]);
    let lease = cluster.open_upload(&fleet.address(3)).await.expect("a lease needs no room");
    let refused = cluster.upload(&fleet.address(3), &lease, &files.config).await;
    assert_refused(
        "an upload to a full disk",
        refused,
        Code::NoSpace,
        &["8.0 MiB", "automatically"],
    );
    assert!(!fleet.node(3).bundle_path(files.config.id()).exists());

    // The backup succeeds through another node, because a quorum has space.
    for encrypted in files.all() {
        let holders = cluster.upload_with_retries(&fleet.address(1), &lease, encrypted).await;
        assert_eq!(holders, [1, 2]);
    }
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let backup = cluster.commit(&fleet.address(1), request).await.expect("committed");

    // Small backups carry their bundles in the Raft log, where the full node could not reject them.
    // They must now be uploaded first.
    until("points that bring their bundles along are refused", async || {
        let files = cluster.encrypt(&[TestFileContent::file("a", b"small")]);
        let mut changed = cluster.changed(&files);
        changed.carried =
            files.all().iter().map(|encrypted| encrypted.file.clone().into()).collect();
        let none = RawUploadLease { id: bytes::Bytes::new(), index: 0 };
        let request = cluster.commit_request(&none, changed);
        match cluster.commit(&fleet.address(1), request).await {
            Ok(_) => None,
            Err(error) if error.code() == Code::UploadFirst => Some(()),
            Err(error) => panic!("{}: {error}", error.code()),
        }
    })
    .await;

    // There is one finding for the full disk, not one for each bundle that does not fit.
    let finding_kinds = async |fleet: &Fleet| {
        let findings = fleet.status(1).await.findings;
        findings.into_iter().map(|finding| finding.kind).collect::<Vec<_>>()
    };
    until_true("the disk is a finding", async || finding_kinds(&fleet).await == ["disk-full"])
        .await;

    // Once space is freed, the node accepts bundles again and fetches those that it missed.
    std::fs::remove_file(&ballast).expect("removed");
    until_true("nobody has to do anything", async || finding_kinds(&fleet).await.is_empty()).await;
    for bundle in bundles_of(&backup) {
        let path = fleet.node(3).bundle_path(bundle);
        until_true("node 3 has fetched what it missed", async || path.is_file()).await;
    }
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"room again")]).await;
    fleet.assert_no_logged_errors(&[]);
    drop(fleet);
}

#[tests::second_tier]
async fn bad_input_no_space_under_the_log_stops_safely() {
    // Disable the disk reserve.
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 5,
        disk_reserve_bytes: 0,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::prepare(settings);
    let disk = fleet.directory().join("small-disk");
    let Some(tmpfs) = Tmpfs::mount(&disk, 64) else {
        return skip("bad_input_no_space_under_the_log_stops_safely", "mounting is not permitted");
    };

    // If not even a new log fits, the node fails to start and reports the cause.
    tmpfs.fill("ballast");
    fleet.node_mut(3).move_data(&tmpfs.path().join("data"));
    let mut command = fleet.node(3).command();
    command.args(["--output", "json"]);
    let done = Cli::finish(command).await;
    let shown = tmpfs.path().display().to_string();
    done.assert_refused("starting on a full disk", Code::NoSpace, &[&shown]);

    // With space, it starts despite the interrupted first start.
    std::fs::remove_file(tmpfs.path().join("ballast")).expect("removed");
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"acknowledged")]).await;
    fleet.caught_up(3).await;

    // The disk fills up while the node runs. Its next durable write stops it, and the other nodes
    // keep running.
    tmpfs.fill("ballast");
    let mut written = 0;
    let mut ended = None;
    while ended.is_none() {
        written += 1;
        assert!(written < 500, "node 3 still runs on a full disk after {written} writes");
        let finding = v1::Finding {
            kind: "source-unreadable".to_owned(),
            subject: format!("s{}", written % 50),
            message: noise_text(900, written),
            remedy: "none".to_owned(),
            severity: v1::Severity::Warning.into(),
            ..Default::default()
        };
        let request = cluster.raise_request(finding);
        let mut backup = cluster.party.backup(&fleet.address(1));
        match backup.report_findings(request).await.answer() {
            Ok(_) => {}
            // Node 3 may have been the leader.
            Err(error) => assert!(error.is_retryable(), "{}: {error}", error.code()),
        }
        ended = fleet.node_mut(3).exit_status();
    }
    let ended = ended.expect("the loop ended").code();
    assert_eq!(
        ended,
        Some(9),
        "a node that cannot keep its word fails, and says that it is for this"
    );
    let log_text = fleet.node(3).log().text();
    assert!(log_text.contains("No space left on device"), "{}", fleet.node(3).log().tail());
    assert!(log_text.contains("`df -h`"), "{}", fleet.node(3).log().tail());
    fleet.node_mut(3).kill();
    let backup =
        cluster.backup(&fleet.address(2), &[TestFileContent::file("a", b"by the others")]).await;

    // After space is freed and the node is restarted, it has all its data and catches up.
    std::fs::remove_file(tmpfs.path().join("ballast")).expect("removed");
    fleet.start_node(3).await;
    fleet.caught_up(3).await;
    for bundle in bundles_of(&backup) {
        let path = fleet.node(3).bundle_path(bundle);
        until_true("node 3 has fetched what it missed", async || path.is_file()).await;
    }
    let backups = fleet
        .user(Role::Viewer)
        .catalog(&fleet.address(3))
        .list_points(v1::ListPointsRequest::default())
        .await
        .answer()
        .expect("a read");
    assert_eq!(backups.points.len(), 2);
}

#[tests::second_tier]
async fn bad_input_externally_filled_disks_stop_no_coordinator() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 5,
        disk_reserve_bytes: RESERVE,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::prepare(settings);
    let mut disks = Vec::new();
    for id in tests::fleet::NODES {
        let disk = fleet.directory().join(format!("small-disk-{id}"));
        let Some(tmpfs) = Tmpfs::mount(&disk, 56) else {
            return skip(
                "bad_input_externally_filled_disks_stop_no_coordinator",
                "mounting is not permitted",
            );
        };
        fleet.node_mut(id).move_data(&tmpfs.path().join("data"));
        disks.push(tmpfs);
    }
    fleet.start_and_wait().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"while there is room")]).await;
    // A new coordinator allocates its reserve in the background. This is the last placeholder.
    let has_reserve = |disk: &Tmpfs| disk.path().join("data/RESERVE-15").exists();
    until_true("the reserves are allocated", async || disks.iter().all(has_reserve)).await;
    let fill = || disks.iter().for_each(|disk| disk.fill("ballast"));
    fill();
    let kinds = async |fleet: &Fleet| {
        let findings = fleet.status(1).await.findings;
        findings.into_iter().map(|finding| finding.kind).collect::<Vec<_>>()
    };
    until_true("all three are findings", async || kinds(&fleet).await == ["disk-full"; 3]).await;

    // Other processes immediately take any space that is freed. Raft snapshots and log writes still
    // succeed.
    for written in 0..150_u64 {
        fill();
        let finding = v1::Finding {
            kind: "source-unreadable".to_owned(),
            subject: "all".to_owned(),
            message: noise_text(900, written),
            remedy: "none".to_owned(),
            severity: v1::Severity::Warning.into(),
            ..Default::default()
        };
        let request = cluster.raise_request(finding);
        let mut backup = cluster.party.backup(&fleet.address(1));
        backup.report_findings(request).await.answer().expect("it fits into the log");
    }
    for id in tests::fleet::NODES {
        fleet.node_mut(id).require_running();
    }
    // A node that restarts on the full disk has all its data.
    assert!(fleet.node_mut(2).stop().await.success());
    fill();
    fleet.start_node(2).await;
    fleet.caught_up(2).await;

    for disk in &disks {
        std::fs::remove_file(disk.path().join("ballast")).expect("removed");
    }
    until_true("it is over by itself", async || kinds(&fleet).await == ["source-unreadable"]).await;
    cluster.backup(&fleet.address(2), &[TestFileContent::file("a", b"room again")]).await;
    drop(fleet);
}

/// Returns text that compresses poorly.
fn noise_text(length: usize, seed: u64) -> String {
    hex::encode(noise(length / 2, seed))
}

#[tests::second_tier]
async fn bad_input_no_space_for_leaders_snapshot_stops_node() {
    let settings = TestFleetSettings {
        snapshot_every_entries: 20,
        snapshot_keep_entries: 5,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    // Move the node's snapshot directory to a small file system of its own.
    assert!(fleet.node_mut(3).stop().await.success());
    let snapshots = fleet.node(3).data().join("snapshots");
    let before = fleet.directory().join("snapshots-before");
    std::fs::rename(&snapshots, &before).expect("moved");
    let Some(tmpfs) = Tmpfs::mount(&snapshots, 1) else {
        return skip(
            "bad_input_no_space_for_leaders_snapshot_stops_node",
            "mounting is not permitted",
        );
    };
    for entry in std::fs::read_dir(&before).expect("listed") {
        let entry = entry.expect("an entry");
        std::fs::copy(entry.path(), snapshots.join(entry.file_name())).expect("copied");
    }
    fleet.start_node(3).await;
    fleet.caught_up(3).await;

    // Let the other nodes purge the log entries that node 3 misses.
    fleet.node_mut(3).pause();
    tmpfs.fill("ballast");
    for round in 0..40_u8 {
        cluster.backup(&fleet.address(1), &[TestFileContent::file("a", &[round])]).await;
    }
    fleet.node_mut(3).resume();
    until("node 3 ends", async || fleet.node_mut(3).exit_status()).await;
    let last = fleet.node(3).log().tail();
    assert!(last.contains("snapshot file"), "{last}");
    assert!(!fleet.node(3).log().named("fatal").is_empty(), "{last}");
    fleet.node_mut(3).forget();

    std::fs::remove_file(tmpfs.path().join("ballast")).expect("removed");
    fleet.start_node(3).await;
    fleet.caught_up(3).await;
    drop(fleet);
}

#[tests::second_tier]
async fn bad_input_no_space_under_an_agent_raises_finding() {
    let fleet = Fleet::start_single().await;
    let Some(tmpfs) = Tmpfs::mount(&fleet.directory().join("agent-harbour"), 64) else {
        return skip(
            "bad_input_no_space_under_an_agent_raises_finding",
            "mounting is not permitted",
        );
    };
    let source = fleet.scratch("source");
    let change = |seed| std::fs::write(source.join("file"), noise(4 << 20, seed)).expect("written");
    change(1);
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    let is_reported = async || {
        let findings = fleet.status(1).await.findings;
        findings.iter().any(|f| f.kind == "agent-disk-full" && f.cluster_name == "harbour")
    };
    for (backup, seed) in [(2, 2), (3, 3)] {
        tmpfs.fill("ballast");
        change(seed);
        let refused = agent.try_backup().await;
        refused.assert_refused("a full disk", Code::NoSpace, &["state_dir"]);
        until_true("the fleet hears of it", is_reported).await;
        std::fs::remove_file(tmpfs.path().join("ballast")).expect("removed");
        if backup == 3 {
            assert_eq!(agent.backup().await, 2, "nothing of the others was kept");
        }
        // The finding also clears without another backup.
        until_true("it is over by itself", async || !is_reported().await).await;
    }
    drop(agent);
    drop(fleet);
}
