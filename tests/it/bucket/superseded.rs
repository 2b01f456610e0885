//! Tests a fleet whose bucket another one has claimed, and the writer of the fleet record.
//! `tests/src/sim/faults/old_fleet.rs` covers delayed deletes.

use std::path::Path;

use coordinator_core::{FLEET_RECORD_DIRECTORY, FleetRecord, PrincipalId, claim_name};
use proto::identity::Role;
use proto::messages::record_signature::SignedRecord;
use proto_types::Code;
use tests::protocol::test_bundles::TestFileContent;
use tests::wait::until_true;
use tests::{Fleet, RawCluster};

use super::recovery::{files, move_to_bucket};
use super::rollback::{fleet_with_bucket, roll_back, start, take_image};
use crate::keys::personal::User;

async fn fleet_in(bucket: &Path) -> Fleet {
    let mut fleet = fleet_with_bucket(bucket);
    start(&mut fleet).await;
    move_to_bucket(&fleet).await;
    fleet
}

/// Returns whether a recovery would find the user revoked.
fn is_revoked_in_record(bucket: &Path, user: &str) -> bool {
    let read = |path: &Path| {
        let name = path.strip_prefix(bucket).ok()?.to_str()?;
        let signed = SignedRecord::decode(name, &std::fs::read(path).ok()?).ok()?;
        FleetRecord::decode(name.parse().ok()?, signed.body()).ok()
    };
    let paths = files(&bucket.join(FLEET_RECORD_DIRECTORY));
    let newest = paths.iter().filter_map(|path| read(path)).max_by_key(FleetRecord::name);
    let user = PrincipalId::User(user.to_owned());
    newest.expect("a record").state().principal(&user).is_some_and(|row| row.is_revoked())
}

#[tests::simulated(second_tier)]
async fn invariant_b7_claim_stops_backups_until_it_is_deleted() {
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_in(bucket.path()).await;
    let (mut harbour, address) = (RawCluster::register(&fleet, "harbour").await, fleet.address(1));
    harbour.backup(&address, &[TestFileContent::file("a", b"before")]).await;

    let claim = bucket.path().join(claim_name(1));
    std::fs::create_dir_all(claim.parent().expect("a directory")).expect("made");
    std::fs::write(&claim, "another fleet").expect("written");
    let refused = harbour.try_backup(&address, &[TestFileContent::file("a", b"fenced")]).await;
    let refused = refused.expect_err("the fleet is superseded");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("generations/1"), "{refused}");
    // A coordinator lists the claims when it starts, and otherwise only twice a minute.
    fleet.stop_all().await;
    start(&mut fleet).await;
    until_true("it is reported", async || fleet.has_finding("fleet-superseded").await).await;

    std::fs::remove_file(&claim).expect("removed");
    fleet.stop_all().await;
    start(&mut fleet).await;
    until_true("it is cleared", async || !fleet.has_finding("fleet-superseded").await).await;
    harbour.open_session(&address).await.expect("a session");
    let backup = harbour.backup(&address, &[TestFileContent::file("a", b"after")]).await;
    assert_eq!(backup.sequence, 2);
}

#[tests::simulated(second_tier)]
async fn rolled_back_fleet_keeps_the_record_of_a_revocation() {
    const OUTDATED: &str = "fleet-record-outdated";
    let bucket = tempfile::tempdir().expect("a directory");
    let mut fleet = fleet_in(bucket.path()).await;
    let _bob = User::new(&fleet, "bob", Role::Viewer).await;
    take_image(&mut fleet).await;
    fleet.admin_cli().json(&["user", "revoke", "bob"]).await;
    assert!(is_revoked_in_record(bucket.path(), "bob"), "the reply follows the record");

    roll_back(&mut fleet).await;
    // Another change is not recorded either, which is reported before its reply.
    RawCluster::register(&fleet, "harbour").await;
    assert!(fleet.has_finding(OUTDATED).await);
    assert!(is_revoked_in_record(bucket.path(), "bob"));

    fleet.admin_cli().json(&["user", "revoke", "bob"]).await;
    until_true("the record is current", async || !fleet.has_finding(OUTDATED).await).await;
    assert!(is_revoked_in_record(bucket.path(), "bob"));
}
