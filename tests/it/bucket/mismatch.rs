//! Tests for a coordinator whose bucket differs from its peers', for example because of an
//! unmounted share, a copy, or a different endpoint.

use std::path::Path;
use std::time::Duration;

use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use tests::protocol::client::GrpcResultExt;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_with_timeout;
use tests::{Fleet, RawCluster, S3, TestFleetSettings, until};

use crate::bucket::store::{is_settled, wait_for_bundle_status};

/// Returns, for each backup as this node reports it: the sequence number, whether a bundle is
/// missing, and whether it was checked against the bucket.
async fn backups(fleet: &Fleet, node: u64) -> Vec<(u64, bool, bool)> {
    let mut catalog = fleet.user(Role::Viewer).catalog(&fleet.address(node));
    let listed = catalog.list_points(v1::ListPointsRequest::default()).await.answer();
    let backups = listed.expect("a read").points.into_iter();
    backups.map(|p| (p.sequence, p.absent_bundles > 0, p.bucket_seen_ms > 0)).collect()
}

/// Returns the first answer of [`backups`] for which the bucket was listed in time.
async fn checked_backups(fleet: &Fleet, node: u64) -> Vec<(u64, bool, bool)> {
    until("the bucket is listed", async || {
        Some(backups(fleet, node).await).filter(|all| all.iter().any(|backup| backup.2))
    })
    .await
}

/// Returns the message of this node's `bucket-differs` finding, if any.
async fn mismatch_finding(fleet: &Fleet, node: u64) -> Option<String> {
    let findings = fleet.status(1).await.findings.into_iter();
    let mut of_node = findings.filter(|f| f.kind == "bucket-differs" && f.node_id == node);
    of_node.next().map(|finding| finding.message)
}

/// Starts an S3 server and returns it with its coordinator config.
fn store(directory: &Path) -> (S3, String) {
    let s3 = S3::start(directory);
    let config = s3.config("url", "bundles");
    (s3, config)
}

/// Starts a fleet with one bucket config per coordinator, and makes the first one the leader.
async fn fleet_with(buckets: [&str; 3]) -> Fleet {
    let mut fleet = Fleet::prepare(TestFleetSettings::default());
    for (id, bucket) in (1..).zip(buckets) {
        fleet.node(id).edit_config("[limits]", &format!("[bucket]\n{bucket}[limits]"));
    }
    fleet.start_on_disks().await;
    fleet.make_leader(1).await;
    fleet
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_seen_by_one_coordinator_is_rejected() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [(_s3, right), (alone, wrong)] = directories.each_ref().map(|d| store(d.path()));
    let fleet = fleet_with([&right, &right, &wrong]).await;
    let admin = fleet.user(Role::Admin);
    let set_location = async |node| {
        let home = v1::BundleHome::Bucket.into();
        let request = v1::SetBundleHomeRequest { write_id: Some(admin.write_id()), home };
        admin.fleet(&fleet.address(node)).set_bundle_home(request).await.answer()
    };
    let refused = set_location(3).await.expect_err("the others have another one");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.to_string().contains("coordinator 1 and coordinator 2"), "{refused}");
    assert!(!alone.objects("bundles").iter().any(|name| name.ends_with("strongroom.json")));
    set_location(1).await.expect("most have it");
}

#[tests::second_tier(flavor = "multi_thread", worker_threads = 1)]
async fn bucket_copy_on_one_coordinator_is_not_trusted() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [(s3, right), (copy, wrong)] = directories.each_ref().map(|d| store(d.path()));
    let mut fleet = fleet_with([&right; 3]).await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "settled", |status| is_settled(status, "bucket")).await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"in the right one")]).await;
    assert!(fleet.node_mut(3).stop().await.success());
    // The running coordinators replace their probes at any time.
    let is_live_probe = |name: &str| name.contains("/signs/1/") || name.contains("/signs/2/");
    for name in s3.objects("bundles").into_iter().filter(|name| !is_live_probe(name)) {
        copy.put(&name, &s3.read(&name));
    }
    fleet.node(3).edit_config(&right, &wrong);
    fleet.start_node(3).await;

    // The copy has the marker and every object that existed when it was made.
    let lost = harbour
        .try_backup(&fleet.address(3), &[TestFileContent::file("a", b"into the copy")])
        .await;
    let lost = lost.expect_err("the others would not find it");
    assert_eq!(lost.code(), Code::Unavailable, "{lost}");
    assert_eq!(backups(&fleet, 3).await, [(1, false, false)]);
    harbour.open_session(&fleet.address(1)).await.expect("a session");
    harbour.backup(&fleet.address(1), &[TestFileContent::file("a", b"not in the copy")]).await;
    assert_eq!(backups(&fleet, 3).await, [(2, false, false), (1, false, false)]);
    assert_eq!(checked_backups(&fleet, 1).await, [(2, false, true), (1, false, true)]);
    let finding = async || mismatch_finding(&fleet, 3).await;
    let message = until_with_timeout(Duration::from_secs(90), "a finding says so", finding).await;
    assert!(message.contains("coordinator 1 and coordinator 2"), "{message}");
    assert_eq!(mismatch_finding(&fleet, 1).await, None);
    assert_eq!(checked_backups(&fleet, 1).await, [(2, false, true), (1, false, true)]);

    assert!(fleet.node_mut(3).stop().await.success());
    fleet.node(3).edit_config(&wrong, &right);
    fleet.start_node(3).await;
    harbour.backup(&fleet.address(3), &[TestFileContent::file("a", b"with the others")]).await;
    until("the finding goes", async || mismatch_finding(&fleet, 3).await.is_none().then_some(()))
        .await;
    let all = [(3, false, true), (2, false, true), (1, false, true)];
    assert_eq!(checked_backups(&fleet, 3).await, all);
}
