//! Tests that reading a backup that has just been pruned fails with the cause and the next step.

use futures::TryStreamExt;
use point::point_store::PointSelector;
use proto_types::Code;

use crate::story::AgentFixture;
use crate::tree;

#[tokio::test(flavor = "multi_thread")]
async fn reading_a_pruned_backup_names_cause_and_next_step() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "a", b"content");
    story.backup().await;
    let store = story.store(PointSelector::Newest).await;
    story.fleet.lock().points.clear();
    story.fleet.lock().bundles.clear();
    let error = store.read(store.point().manifest, 0, 0).try_next().await.unwrap_err();
    assert_eq!(error.code(), Code::BundleNotFound);
    for part in ["prod-eu@1", "pruned", "strongroom backup list"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}
