//! Tests the per-cluster storage quota, and the finding for a damaged Raft snapshot.

use proto_types::Code;
use tests::fleet::NODES;
use tests::protocol::client::assert_refused;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Fleet, RawCluster, TestFleetSettings};

use tests::faults::crash_points::noise;

#[tests::simulated(second_tier)]
async fn bad_input_upload_over_quota_is_rejected_before_transfer() {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for node in NODES {
        fleet.node(node).edit_config("[limits]\n", "[limits]\ncluster_bytes_max = 200000\n");
    }
    fleet.start_and_wait().await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", &noise(150_000, 1))]).await;

    let files = harbour.encrypt(&[TestFileContent::file("b", &noise(100_000, 2))]);
    let lease = harbour.open_upload(&fleet.address(2)).await.expect("a lease adds no bytes");
    let refused = harbour.upload(&fleet.address(2), &lease, &files.config).await;
    assert_refused(
        "an upload beyond the limit",
        refused,
        Code::LimitReached,
        &["harbour", "195.3 KiB", "limits.cluster_bytes_max"],
    );
    assert_eq!(harbour.offset(&fleet.address(2), &lease, files.config.id()).await.unwrap().0, 0);

    // Each cluster has its own quota, and a small backup still fits.
    let mut quay = RawCluster::register(&fleet, "quay").await;
    quay.backup(&fleet.address(2), &[TestFileContent::file("a", &noise(150_000, 3))]).await;
    harbour.backup(&fleet.address(3), &[TestFileContent::file("c", b"small")]).await;
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn damaged_snapshot_raises_finding() {
    let settings = TestFleetSettings { snapshot_every_entries: 15, ..TestFleetSettings::default() };
    let mut fleet = Fleet::start_with(settings).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let snapshots = fleet.node(3).data().join("snapshots");
    let files = || {
        let mut files: Vec<_> = std::fs::read_dir(&snapshots)
            .expect("listed")
            .map(|entry| entry.expect("an entry").path())
            .filter(|path| path.extension().is_some_and(|e| e == "snap"))
            .collect();
        files.sort();
        files
    };
    let mut round = 0;
    while files().len() < 2 {
        round += 1;
        assert!(round < 60, "no second snapshot");
        cluster
            .backup(&fleet.address(3), &[TestFileContent::file("a", format!("{round}").as_bytes())])
            .await;
    }
    assert!(fleet.node_mut(3).stop().await.success());
    let newest = files().pop().expect("two");
    let mut bytes = std::fs::read(&newest).expect("read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&newest, bytes).expect("written");
    fleet.start_node(3).await;
    let fleet = &fleet;
    let stands = async || {
        let status = fleet.status(1).await;
        status.findings.iter().any(|f| f.kind == "snapshot-damaged" && f.node_id == 3)
    };
    until_true("the finding stands", async || stands().await).await;
    assert!(!newest.exists(), "it was put aside");
    until_true("the file is removed", async || {
        std::fs::read_dir(&snapshots)
            .expect("listed")
            .all(|e| e.expect("an entry").path().extension().is_none_or(|e| e != "damaged"))
    })
    .await;
    assert!(stands().await, "until a person clears it");
    fleet.assert_no_logged_errors(&["snapshot_damaged"]);
}
