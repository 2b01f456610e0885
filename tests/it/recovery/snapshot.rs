//! Tests coordinator snapshots. A snapshot is valid only if one leader produced it from the first
//! byte to the last (invariant S1).

use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use proto::v1::snapshot_part::Part;
use proto_types::Code;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, GrpcResultExt, RawCluster};

use crate::raft::in_process::InProcessFleet;
use tests::faults::crash_points::noise;

/// Amount of test data. It exceeds all buffers between the leader's disk and the output file.
const BYTES: usize = 40 << 20;

/// Starts a fleet with enough data to keep a throttled reader busy for several seconds.
async fn start_fleet_with_data() -> (Fleet, RawCluster) {
    let fleet = Fleet::start().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let contents: Vec<TestFileContent> = (0..4_u64)
        .map(|n| TestFileContent::file(&format!("file-{n}"), &noise(BYTES / 4, 3 + n)))
        .collect();
    harbour.backup(&fleet.address(1), &contents).await;
    (fleet, harbour)
}

fn cli_at(fleet: &Fleet, name: &str, addresses: &[String]) -> Cli {
    let operator = fleet.user(Role::Operator);
    Cli::for_fleet(&fleet.scratch(name), addresses, operator.files())
}

/// Returns the `.partial` file of a snapshot that is being saved to `out`.
fn partial(out: &Path) -> Option<PathBuf> {
    let name = out.file_name().expect("a name").to_str().expect("a plain name").to_owned();
    let directory = std::fs::read_dir(out.parent().expect("a directory")).expect("listed");
    let mut entries = directory.map(|entry| entry.expect("an entry").path());
    entries.find(|path| {
        let found = path.file_name().and_then(|found| found.to_str()).unwrap_or_default();
        found.starts_with(&name) && found.ends_with(".partial")
    })
}

pub(crate) async fn wait_for_partial_snapshot(out: &Path) {
    until_true("the first megabytes are in the file", async || {
        let meta = partial(out).and_then(|path| std::fs::metadata(path).ok());
        meta.is_some_and(|meta| meta.len() > 2 << 20)
    })
    .await;
}

#[tests::simulated(second_tier)]
async fn snapshot_saves_through_any_node_and_inspects_offline() {
    let (mut fleet, _) = start_fleet_with_data().await;
    let leader = fleet.leader().await;
    let follower = Fleet::others(leader)[0];
    let scratch = fleet.scratch("snapshots");
    let out = |name: &str| scratch.join(name).display().to_string();
    let cli = cli_at(&fleet, "operator", &[fleet.address(follower)]);
    let saved = cli.json(&["snapshot", "save", &out("a.snapshot")]).await;
    assert_eq!(saved["verdict"], "good");
    // Another leader may have been elected in the meantime.
    assert!(
        [leader, fleet.leader().await].map(serde_json::Value::from).contains(&saved["leader_id"])
    );
    assert!(saved["bundle_bytes"].as_u64().expect("bytes") > BYTES as u64, "{saved}");
    assert_eq!(saved["state"]["points"], 1);
    assert!(saved["sealed_index"].as_u64() > saved["index"].as_u64(), "{saved}");
    let small = cli.json(&["snapshot", "save", &out("b.snapshot"), "--no-bundles"]).await;
    assert_eq!(
        (&saved["omitted_bundles"], &small["omitted_bundles"]),
        (&0.into(), &saved["bundles"])
    );
    let shown = Cli::finish(cli.table_command(&["snapshot", "inspect", &out("b.snapshot")])).await;
    assert!(shown.stdout.contains("lacks backups that no bucket keeps"), "{shown:?}");
    assert_eq!((&small["includes_bundles"], &small["bundles"]), (&false.into(), &0.into()));
    assert!(small["bytes"].as_u64() < Some(100_000), "{small}");
    // An existing file is never overwritten.
    let refused = cli.run(&["snapshot", "save", &out("b.snapshot")]).await;
    refused.assert_refused("an existing file", Code::AlreadyExists, &["b.snapshot"]);
    // Viewers cannot save a snapshot, because it contains the entire state.
    let viewer = fleet.user(Role::Viewer);
    let viewer = Cli::for_fleet(&fleet.scratch("viewer"), &fleet.addresses(), viewer.files());
    let refused = viewer.run(&["snapshot", "save", &out("c.snapshot")]).await;
    refused.assert_refused("a viewer", Code::PermissionDenied, &["role operator"]);

    fleet.stop_all().await;
    let alone = Cli::without_user();
    let seen = alone.json(&["snapshot", "inspect", &out("a.snapshot")]).await;
    assert_eq!(seen["sums_sha256"], saved["sums_sha256"]);
    // A flipped bit and truncation are both detected.
    let mut bytes = std::fs::read(out("a.snapshot")).expect("the file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(out("bad.snapshot"), &bytes).expect("written");
    let refused = alone.run(&["snapshot", "inspect", &out("bad.snapshot")]).await;
    refused.assert_refused("a flipped bit", Code::Damaged, &["bad.snapshot"]);
    std::fs::write(out("short.snapshot"), &bytes[..middle]).expect("written");
    let refused = alone.run(&["snapshot", "inspect", &out("short.snapshot")]).await;
    refused.assert_refused("a short file", Code::Damaged, &["truncated"]);
    // If no coordinator is reachable, the command fails and leaves no file.
    let refused = cli.run(&["snapshot", "save", &out("d.snapshot")]).await;
    refused.assert_refused("nobody there", Code::Unavailable, &["connect"]);
    assert!(!Path::new(&out("d.snapshot")).exists());
    assert_eq!(partial(Path::new(&out("d.snapshot"))), None, "nothing half-done stays");
}

/// Saves a throttled snapshot while `happens` disrupts the leader, and asserts that the CLI reports
/// a retry. Returns the output of `snapshot inspect` and the ID of the original leader.
async fn save_while(
    fleet: &mut Fleet,
    via: u64,
    name: &str,
    happens: impl AsyncFnOnce(&mut Fleet, u64),
) -> (serde_json::Value, u64) {
    let leader = fleet.leader().await;
    let out = fleet.scratch("snapshots").join(format!("{name}.snapshot"));
    let via = if via == 0 { leader } else { via };
    let mut addresses = fleet.addresses();
    // The CLI tries the first address first, and uses the others for the retry.
    let first = fleet.address(via);
    addresses.retain(|address| *address != first);
    addresses.insert(0, first);
    let cli = cli_at(fleet, name, &addresses);
    let shown = out.display().to_string();
    let command = cli.table_command(&[
        "snapshot",
        "save",
        &shown,
        "--output=wide",
        "--include-bundles",
        "--limit-rate",
        &(10 << 20).to_string(),
    ]);
    let saving = tokio::spawn(Cli::finish(command));
    wait_for_partial_snapshot(&out).await;
    happens(fleet, leader).await;
    let done = saving.await.expect("it ends").success();
    assert!(done.stderr.contains("retrying"), "{done:?}");
    let seen = Cli::without_user().json(&["snapshot", "inspect", &shown]).await;
    assert_eq!(seen["verdict"], "good");
    let digest = seen["state_sha256"].as_str().expect("a digest");
    assert!(done.stdout.contains(digest), "{done:?}");
    (seen, leader)
}

#[tests::simulated(second_tier)]
async fn invariant_s1_paused_leader_cannot_finish_snapshot() {
    let (mut fleet, _) = start_fleet_with_data().await;
    let (saved, old) = save_while(&mut fleet, 0, "paused", async |fleet, leader| {
        fleet.node_mut(leader).pause();
        // The others elect a new leader, and the old one resumes with the stream still open.
        let others = Fleet::others(leader);
        let viewer = fleet.user(Role::Viewer);
        until_true("another leads", async || {
            let mut client = viewer.fleet(&fleet.address(others[0]));
            let request = proto::v1::GetStatusRequest { stale: true, brief: false };
            let status = client.get_status(request).await.answer();
            status.is_ok_and(|s| s.leader_id != leader && s.leader_id != 0)
        })
        .await;
        fleet.node_mut(leader).resume();
    })
    .await;
    assert_ne!(saved["leader_id"], old, "{saved}");
}

#[tests::simulated(second_tier)]
async fn invariant_s1_reelected_leader_cannot_finish_earlier_snapshot() {
    let (mut fleet, _) = start_fleet_with_data().await;
    // The same node leads again, but in a later term than the one in which the snapshot started.
    save_while(&mut fleet, 0, "again", async |fleet, leader| {
        let other = Fleet::others(leader)[0];
        for node in [other, leader] {
            fleet.make_leader(node).await;
        }
    })
    .await;
}

#[tests::second_tier(flavor = "multi_thread")]
async fn invariant_s1_new_leader_applies_acknowledged_entries_first() {
    let mut inside = InProcessFleet::start().await;
    inside.lead(1).await;
    RawCluster::register(&inside.fleet, "early").await;
    // Node 2 appends the next entries to its log but does not apply them.
    inside.brake(2).set(true);
    RawCluster::register(&inside.fleet, "late").await;
    let admin = inside.fleet.user(Role::Admin);
    let mut client = admin.fleet(&inside.fleet.address(1));
    client
        .transfer_leader(v1::TransferLeaderRequest { node_id: 2, ..Default::default() })
        .await
        .answer()
        .expect("done");
    let client = admin.retrying_client(vec![inside.fleet.address(2)]);
    let mut saving = tokio::spawn(async move { tests::sim::snapshot::save(&client).await });
    let hasty = tokio::time::timeout(Duration::from_secs(1), &mut saving).await;
    assert!(hasty.is_err(), "it has not applied what it must have: {:?}", hasty.map(|_| ()));
    inside.brake(2).set(false);
    let state = saving.await.expect("no panic").expect("a snapshot");
    assert!(state.cluster_named("early").is_some());
    assert!(state.cluster_named("late").is_some(), "acknowledged before the save began");
    inside.stop_all().await;
}

#[tests::simulated(second_tier)]
async fn invariant_s1_snapshot_restarts_after_leader_is_killed() {
    let (mut fleet, _) = start_fleet_with_data().await;
    let leader = fleet.leader().await;
    let via = Fleet::others(leader)[1];
    let (saved, old) = save_while(&mut fleet, via, "killed", async |fleet, leader| {
        fleet.node_mut(leader).kill();
    })
    .await;
    assert_ne!(saved["leader_id"], old, "{saved}");
}

/// A key rotation tries to replace a backup's wrapped keys while a slow reader has just started a
/// snapshot. The old wrapped keys must stay until the reader has them.
#[tests::simulated(second_tier)]
async fn invariant_b2_bundles_stay_while_a_snapshot_reads_them() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("big"), noise(BYTES, 3)).expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    let leader = fleet.leader().await;
    let operator = fleet.user(Role::Operator);
    let request = v1::SaveSnapshotRequest {
        include_bundles: true,
        from_leader: false,
        level_max: proto_types::Level::NEWEST.get().into(),
    };
    let stream = operator.fleet(&fleet.address(leader)).save_snapshot(request).await.answer();
    let mut stream = stream.expect("a stream");
    assert!(stream.message().await.expect("an answer").is_some(), "the state is taken");

    let (key, out) = (fleet.recovery_files(), fleet.scratch("keys").join("new"));
    let (key, out) = (key.display().to_string(), out.display().to_string());
    agent.cli.json(&["key", "rotate", "--out", &out, "--recovery-key", &key]).await;
    assert!(agent.backup().await > 1, "backups go on");
    let log = fleet.node(leader).log();
    let refused = log.wait_for("not_proposed", |e| e.field("command") == "replace_wraps").await;
    assert_eq!(refused.field("code"), "BUSY", "{}", refused.line());

    let mut last = None;
    while let Some(part) = stream.message().await.expect("it goes on to its end") {
        last = part.part;
    }
    assert!(matches!(last, Some(Part::Seal(_))), "{last:?}");
    std::fs::write(source.join("small"), "new").expect("made");
    agent.backup().await;
    until_true("the wraps are replaced", async || {
        let status = agent.cli.json(&["key", "status"]).await;
        status["owed"].as_array().expect("a list").is_empty()
    })
    .await;
}
