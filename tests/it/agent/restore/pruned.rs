//! Tests that reading a backup that has just been pruned fails with the cause and the next step.

use backup::store::BackupSelector;
use futures::TryStreamExt;
use proto_types::Code;
use tests::faults::malicious_coordinator::CallFault;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

#[tests::simulated]
async fn reading_a_pruned_backup_names_cause_and_next_step() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "a", b"content");
    story.backup().await;
    let store = story.store(BackupSelector::Newest).await;
    // The reader's lease would keep the coordinator from pruning the backup.
    story.proxy.inject("ReadBundle", CallFault::Refuse(Code::BundleNotFound), usize::MAX);
    story.proxy.inject("GetPoint", CallFault::Refuse(Code::PointNotFound), usize::MAX);
    let error = store.read(store.backup().manifest, 0, 0).try_next().await.unwrap_err();
    assert_eq!(error.code(), Code::BundleNotFound);
    for part in ["prod-eu@1", "pruned", "strongroom backup list"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}
