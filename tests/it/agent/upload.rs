//! Integration tests for uploads and commits: their round trips, interruptions and rejections.

use std::path::Path;

use proto_types::Code;
use tests::faults::malicious_coordinator::CallFault;
use tests::{Agent, Fleet, round_trips};

use super::fixture::AgentFixture;
use super::tree;

#[tests::simulated]
async fn upload_resumes_after_repeated_interruptions() {
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    tree::write(&source, "big", &tree::noise(8 << 20, 5));
    // The largest bundle's upload breaks each time it starts. Small bundles may use up some of
    // these faults.
    story.proxy.inject("UploadBundle", CallFault::BreakRequest(3 << 20), 4);
    let backup = story.backup().await;
    assert_eq!(backup.sequence, 1);
    assert!(story.take_calls().contains_key("GetUploadOffset"), "an upload was resumed");
    let copy = story.path("copy");
    story.restore(1, &copy).await;
    tree::assert_equal(&source, &copy);
}

#[tests::simulated]
async fn upload_resumes_at_the_same_node_without_sending_again() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "big", &tree::noise(8 << 20, 5));
    story.proxy.inject("UploadBundle", CallFault::BreakRequest(5 << 20), 4);
    story.backup().await;
    let traffic = story.proxy.take_traffic();
    assert!(traffic.contains_key("GetUploadOffset"), "an upload was resumed");
    let uploaded = traffic["UploadBundle"].request_bytes;
    assert!(uploaded < (8 << 20) + 100_000, "sent {uploaded} bytes for 8 MiB");
}

#[tests::simulated]
async fn upload_moves_on_when_a_coordinator_dies() {
    let mut fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    tree::write(&source, "big", &tree::noise(1 << 20, 5));
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    // The agent uses the first configured coordinator until it fails.
    fleet.node_mut(1).kill();
    tree::write(&source, "big", &tree::noise(1 << 20, 6));
    assert_eq!(agent.try_backup().await.success().json()["sequence"], 2);
}

#[tests::simulated]
async fn upload_rejection_fails_cleanly_and_next_backup_succeeds() {
    let mut story = AgentFixture::begin().await;
    // Too large to be sent inline with the commit.
    tree::write(&story.source(), "a", &tree::noise(32 << 10, 1));
    story.proxy.inject("UploadBundle", CallFault::Refuse(Code::PermissionDenied), usize::MAX);
    let error = story.try_backup(false).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
    assert_eq!(story.take_calls()["EndUpload"], 1, "the lease is given up");
    assert!(story.backups().await.is_empty());
    story.reset_proxy();
    assert_eq!(story.backup().await.sequence, 1);
    let spool = std::fs::read_dir(story.path("state/spool")).unwrap().count();
    assert_eq!(spool, 0, "nothing is left in the spool");
}

#[tests::simulated]
async fn upload_restarts_immediately_after_lease_expiry() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "a", &tree::noise(32 << 10, 1));
    story.proxy.inject("UploadBundle", CallFault::Refuse(Code::LeaseGone), 1);
    assert_eq!(story.backup().await.sequence, 1);
    assert_eq!(story.take_calls()["OpenUpload"], 2);
}

#[tests::simulated]
async fn commit_with_lost_response_is_applied_once() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "a", b"b");
    story.proxy.inject("CommitPoint", CallFault::LoseResponse(Code::Unavailable), 2);
    assert_eq!(story.backup().await.sequence, 1);
    assert_eq!(story.backups().await.len(), 1);
    assert_eq!(story.backup().await.sequence, 2);
}

#[tests::simulated]
async fn invariant_e1_agent_does_not_reclaim_epoch_after_error() {
    let mut story = AgentFixture::begin().await;
    story.backup().await;
    tree::write(&story.source(), "a", &tree::noise(32 << 10, 1));
    story.proxy.inject("UploadBundle", CallFault::Refuse(Code::LeaseGone), usize::MAX);
    story.try_backup(false).await.unwrap_err();
    story.reset_proxy();
    // Another agent of the cluster becomes active in the meantime.
    let epoch = story.activate_other_agent().await;
    assert_eq!(story.try_backup(false).await.unwrap_err().code(), Code::StaleEpoch);
    assert_eq!(story.key_status().await.cluster.unwrap().epoch, epoch);
}

/// Adds a line to each of 32 files, and adds a file that is too large for an inline commit.
fn edit_files(source: &Path, round: u8) {
    for number in 0..32 {
        let line = format!("setting number {number} is enabled for this service\n");
        tree::write(source, &format!("plan-{number}"), line.repeat(round.into()).as_bytes());
    }
    tree::write(source, &format!("added-{round}"), &tree::noise(16 << 10, round.into()));
}

#[tests::simulated]
async fn upload_of_many_edits_takes_few_round_trips() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    edit_files(&source, 1);
    agent.backup().await;
    // Lease, upload, commit and confirmation, and at most one round of reads for loss detection.
    edit_files(&source, 2);
    let (_, trips) = round_trips("backup of 32 edits", agent.backup()).await;
    assert!(trips < 8.0, "{trips}");

    agent.kill();
    agent.start().await;
    agent.backup().await;
    edit_files(&source, 3);
    let (_, trips) = round_trips("backup of 32 edits after a restart", agent.backup()).await;
    assert!(trips < 8.0, "{trips}");
}

#[tests::simulated]
async fn upload_of_small_bundles_needs_no_download() {
    let mut story = AgentFixture::begin().await;
    edit_files(&story.source(), 1);
    story.backup().await;
    edit_files(&story.source(), 2);
    story.take_calls();
    story.backup().await;
    let calls = story.take_calls();
    println!("{calls:?}");
    assert!(calls.contains_key("UploadBundle") && !calls.contains_key("ReadBundle"), "{calls:?}");
}
