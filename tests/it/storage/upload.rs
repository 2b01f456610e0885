//! Tests invalid input on the upload path: interrupted, repeated and corrupt uploads, commits of
//! missing bundles, and oversized requests. Each gets the right error code, and none stores bad
//! data or loses any.

use bytes::Bytes;
use proto::identity::Role;
use proto::v1;
use proto_types::{BundleId, Code};
use tests::fleet::NODES;
use tests::protocol::client::assert_refused;
use tests::protocol::test_bundles::{TestBundle, TestFileContent};
use tests::wait::until_true;
use tests::{Fleet, GrpcResultExt, RawCluster, TestFleetSettings};

use tests::faults::crash_points::noise;

use crate::raft::restart::bundles_of;

const BUNDLE_BYTES_MAX: u64 = 4 << 20;
const REQUEST_BYTES_MAX: usize = 2 << 20;

fn is_anywhere(fleet: &Fleet, bundle: BundleId) -> bool {
    NODES.into_iter().any(|node| fleet.node(node).bundle_path(bundle).exists())
}

#[tests::simulated(second_tier)]
async fn bad_input_uploads_are_rejected_without_side_effects() {
    let settings = TestFleetSettings {
        bundle_bytes_max: BUNDLE_BYTES_MAX,
        request_bytes_max: REQUEST_BYTES_MAX,
        ..TestFleetSettings::default()
    };
    let fleet = Fleet::start_with(settings).await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let first = cluster.backup(&fleet.address(1), &[TestFileContent::file("a", b"kept")]).await;

    check_interrupted_upload(&fleet, &cluster).await;
    check_repeated_upload(&fleet, &cluster).await;
    check_digest_mismatch(&fleet, &cluster).await;
    unknown_bundles(&fleet, &cluster).await;
    too_large(&fleet, &cluster).await;
    check_invalid_fields(&fleet, &cluster).await;

    // The cluster's backups are unchanged, and new backups still work.
    let request = v1::ListPointsRequest::default();
    let mut catalog = fleet.user(Role::Viewer).catalog(&fleet.address(2));
    let backups = catalog.list_points(request).await.answer().expect("a read").points;
    assert_eq!(backups.len(), 1);
    assert_eq!(backups[0].manifest_id, first.manifest_id);
    let second = cluster.backup(&fleet.address(3), &[TestFileContent::file("a", b"and on")]).await;
    assert_eq!(second.sequence, 2);
    fleet.assert_no_logged_errors(&[]);
}

/// Interrupts an upload twice and resumes it each time from the node's offset.
async fn check_interrupted_upload(fleet: &Fleet, cluster: &RawCluster) {
    let address = fleet.address(2);
    let encrypted = cluster.encrypt(&[TestFileContent::file("big", &noise(900_000, 11))]).config;
    let lease = cluster.open_upload(&address).await.expect("a lease");
    let third = encrypted.file.len() / 3;
    for cut in [third, 2 * third] {
        let (offset, complete) =
            cluster.offset(&address, &lease, encrypted.id()).await.expect("an offset");
        assert!(!complete);
        let offset = usize::try_from(offset).expect("small");
        let begin = RawCluster::begin_message(&lease, &encrypted, offset as u64);
        let sending = cluster.begin(&address, begin);
        sending.send(&encrypted.file[offset..cut]).await;
        // A stream that is closed cleanly but early gets an error with the offset to resume from.
        assert_refused(
            "a stream that ends early",
            sending.finish().await,
            Code::Unavailable,
            &[&format!(" {cut} of {}", encrypted.file.len())],
        );
        assert!(!is_anywhere(fleet, encrypted.id()));
        assert_eq!(
            cluster.offset(&address, &lease, encrypted.id()).await.expect("an offset"),
            (cut as u64, false)
        );
    }
    // Resuming past the stored offset is rejected.
    let gap = RawCluster::begin_message(&lease, &encrypted, 2 * third as u64 + 10);
    let sending = cluster.begin(&address, gap);
    sending.send(&encrypted.file[2 * third + 10..]).await;
    let offset = format!("offset {}", 2 * third + 10);
    assert_refused("a gap", sending.finish().await, Code::Unavailable, &[&offset]);
    // Sending only the remaining bytes completes the upload.
    let sending =
        cluster.begin(&address, RawCluster::begin_message(&lease, &encrypted, 2 * third as u64));
    sending.send(&encrypted.file[2 * third..]).await;
    let holders = sending.finish().await.expect("complete").holders;
    assert!(holders.len() >= 2, "{holders:?}");
    let (offset, complete) =
        cluster.offset(&address, &lease, encrypted.id()).await.expect("an offset");
    assert_eq!((offset, complete), (encrypted.file.len() as u64, true));
    for node in NODES {
        until_true("every node has it whole", async || {
            std::fs::read(fleet.node(node).bundle_path(encrypted.id()))
                .is_ok_and(|bytes| BundleId::of(&bytes) == encrypted.id())
        })
        .await;
    }
    end_upload_lease(fleet, cluster, &lease).await;
}

/// Uploads the same bundle repeatedly through two nodes. It is stored once and acknowledged each
/// time.
async fn check_repeated_upload(fleet: &Fleet, cluster: &RawCluster) {
    let encrypted = cluster.encrypt(&[TestFileContent::file("b", &noise(30_000, 12))]).config;
    let lease = cluster.open_upload(&fleet.address(1)).await.expect("a lease");
    for node in [1, 1, 2] {
        let holders = cluster.upload_with_retries(&fleet.address(node), &lease, &encrypted).await;
        assert!(holders.contains(&node) && holders.len() >= 2, "{holders:?}");
    }
    end_upload_lease(fleet, cluster, &lease).await;
}

/// Uploads content that does not match the announced digest or length.
async fn check_digest_mismatch(fleet: &Fleet, cluster: &RawCluster) {
    let address = fleet.address(1);
    let encrypted = cluster.encrypt(&[TestFileContent::file("c", &noise(30_000, 13))]).config;
    let lease = cluster.open_upload(&address).await.expect("a lease");
    let mut other = encrypted.file.clone();
    other[100] ^= 1;
    let sending = cluster.begin(&address, RawCluster::begin_message(&lease, &encrypted, 0));
    sending.send(&other).await;
    assert_refused(
        "another digest",
        sending.finish().await,
        Code::DigestMismatch,
        &[&encrypted.id().to_string()[..8], "checksum"],
    );
    assert!(!is_anywhere(fleet, encrypted.id()));
    assert_eq!(
        cluster.offset(&address, &lease, encrypted.id()).await.expect("an offset"),
        (0, false),
        "bytes that were a lie are not built upon"
    );
    let mut longer = encrypted.file.clone();
    longer.extend_from_slice(b"and more");
    let sending = cluster.begin(&address, RawCluster::begin_message(&lease, &encrypted, 0));
    sending.send(&longer).await;
    let declared = format!(" {} bytes", encrypted.file.len());
    assert_refused("longer", sending.finish().await, Code::DigestMismatch, &[&declared]);
    assert!(!is_anywhere(fleet, encrypted.id()));
    // The correct content is accepted once the node has released the failed upload.
    cluster.upload_with_retries(&address, &lease, &encrypted).await;
    end_upload_lease(fleet, cluster, &lease).await;
}

/// Commits with a bundle that was never uploaded, with a wrong sequence number, and after the lease
/// has ended.
async fn unknown_bundles(fleet: &Fleet, cluster: &RawCluster) {
    let address = fleet.address(3);
    let files = cluster.encrypt(&[TestFileContent::file("d", b"never sent")]);
    let lease = cluster.open_upload(&address).await.expect("a lease");
    for encrypted in [&files.key, &files.wraps, &files.manifest] {
        cluster.upload(&address, &lease, encrypted).await.expect("taken");
    }
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let refused = cluster.party.backup(&address).commit_point(request).await.answer();
    assert_refused(
        "a bundle nobody has",
        refused,
        Code::BundleNotDurable,
        &[&files.config.id().to_string()[..8], "no coordinator"],
    );
    // A backup whose sequence number does not follow the latest one is rejected.
    let mut request = cluster.commit_request(&lease, cluster.changed(&files));
    request.sequence += 1;
    cluster.upload(&address, &lease, &files.config).await.expect("taken");
    let refused = cluster.party.backup(&address).commit_point(request).await.answer();
    assert_refused("not the next point", refused, Code::StaleHead, &[]);
    end_upload_lease(fleet, cluster, &lease).await;
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let refused = cluster.party.backup(&address).commit_point(request).await.answer();
    assert_refused("after its lease", refused, Code::LeaseGone, &[]);
}

/// Exceeds the size limits for a bundle and for a message.
async fn too_large(fleet: &Fleet, cluster: &RawCluster) {
    let address = fleet.address(1);
    let lease = cluster.open_upload(&address).await.expect("a lease");
    let encrypted: TestBundle =
        cluster.encrypt(&[TestFileContent::file("e", &noise(5_000, 14))]).config;
    let mut begin = RawCluster::begin_message(&lease, &encrypted, 0);
    begin.bytes = BUNDLE_BYTES_MAX + 1;
    let refused = cluster.begin(&address, begin).finish().await;
    assert_refused(
        "a bundle over the limit",
        refused,
        Code::TooLarge,
        &["4194305", "4194304", "bundle_bytes_max"],
    );
    let finding = v1::Finding {
        kind: "source-unreadable".to_owned(),
        message: "x".repeat(REQUEST_BYTES_MAX + 1),
        remedy: "y".to_owned(),
        severity: v1::Severity::Warning.into(),
        ..Default::default()
    };
    let request = cluster.raise_request(finding);
    let refused = cluster.party.backup(&address).report_findings(request).await.answer();
    assert_refused("a message over the limit", refused, Code::TooLarge, &["2097152"]);
    end_upload_lease(fleet, cluster, &lease).await;
}

/// Sends requests with invalid field values.
async fn check_invalid_fields(fleet: &Fleet, cluster: &RawCluster) {
    let address = fleet.address(2);
    let mut backup = cluster.party.backup(&address);
    let short = v1::OpenAgentSessionRequest {
        write_id: Some(cluster.party.write_id()),
        instance_id: Bytes::from_static(b"short"),
        agent: None,
    };
    let refused = backup.open_agent_session(short).await.answer();
    assert_refused("a short id", refused, Code::InvalidArgument, &["instance_id", "16 bytes"]);
    let unnumbered = v1::OpenUploadRequest {
        write_id: Some(v1::WriteId::default()),
        epoch: cluster.epoch,
        parent_sequence: cluster.head_sequence(),
        ttl_ms: 1000,
    };
    let refused = backup.open_upload(unnumbered).await.answer();
    assert_refused("an empty write id", refused, Code::InvalidArgument, &["write_id"]);
    let eternal = v1::OpenUploadRequest {
        write_id: Some(cluster.party.write_id()),
        epoch: cluster.epoch,
        parent_sequence: cluster.head_sequence(),
        ttl_ms: u64::MAX,
    };
    let refused = backup.open_upload(eternal).await.answer();
    assert_refused("an eternal lease", refused, Code::InvalidArgument, &["TTL"]);
    let headless = cluster.begin(&address, v1::UploadBundleBegin::default()).finish().await;
    assert_refused("an upload of nothing", headless, Code::InvalidArgument, &["lease_id"]);
}

async fn end_upload_lease(
    fleet: &Fleet,
    cluster: &RawCluster,
    lease: &tests::protocol::raw_cluster::RawUploadLease,
) {
    let request = v1::EndUploadRequest {
        write_id: Some(cluster.party.write_id()),
        lease_id: lease.id.clone(),
        failed: false,
    };
    let ended = cluster.party.backup(&fleet.address(1)).end_upload(request).await.answer();
    ended.expect("an upload can be ended");
}

#[tests::simulated]
async fn bad_input_repeated_write_is_applied_once() {
    let fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let files = cluster.encrypt(&[TestFileContent::file("a", b"once")]);
    let address = fleet.address(1);
    let lease = cluster.open_upload(&address).await.expect("a lease");
    for encrypted in files.all() {
        cluster.upload(&address, &lease, encrypted).await.expect("taken");
    }
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let committed = cluster.commit(&address, request.clone()).await.expect("committed");
    // Repeat the request through every node, as a client would after a lost response.
    for node in NODES {
        let mut backup = cluster.party.backup(&fleet.address(node));
        let again = backup.commit_point(request.clone()).await.answer();
        let again = again.unwrap_or_else(|e| panic!("node {node}: {}: {e}", e.code()));
        let again = again.point.expect("a point");
        assert_eq!(again.sequence, committed.sequence);
        assert_eq!(again.log_index, committed.log_index, "answered with the first result");
    }
    assert_eq!(bundles_of(&committed).len(), 4);
    let admin = fleet.user(Role::Admin);
    let write_id = admin.write_id();
    let mut ids = Vec::new();
    for node in NODES {
        let request = v1::RegisterClusterRequest {
            write_id: Some(write_id.clone()),
            name: "twice".to_owned(),
            signing_key: vec![7; 32].into(),
            ..Default::default()
        };
        let answer = admin.fleet(&fleet.address(node)).register_cluster(request).await.answer();
        ids.push(answer.expect("registered").cluster.expect("a cluster").cluster_id);
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "one cluster, not three: {ids:?}");
    // Another cluster with the same name is rejected.
    let request = v1::RegisterClusterRequest {
        write_id: Some(admin.write_id()),
        name: "twice".to_owned(),
        signing_key: vec![8; 32].into(),
        ..Default::default()
    };
    let refused = admin.fleet(&address).register_cluster(request).await.answer();
    assert_refused("a name twice", refused, Code::AlreadyExists, &["twice"]);
    fleet.assert_no_logged_errors(&[]);
}
