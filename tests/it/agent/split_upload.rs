//! Tests of large backups, whose first config bundles are uploaded while the rest is encrypted.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use agent::backup::BackupRequest;
use backup::progress::{NoProgress, Phase, ProgressEvent};
use proto::identity::Principal;
use proto::v1;
use proto_types::{BundleId, Code, NodeId};
use tests::faults::malicious_coordinator::CallFault;
use tests::faults::proxy::BlackholeProxy;
use tests::wait::{WAIT_TIMEOUT, until_true};
use tests::{Fleet, TestFleetSettings, text};
use tokio::sync::Notify;

use super::fixture::AgentFixture;
use super::tree;
use crate::bucket::store::{is_settled, wait_for_bundle_status};
use crate::retention::pruning::start_fleet_keeping_last_two;

/// Enough files for seven batches of the encryption pipeline, each of which fills a bundle.
const FILES: u64 = 1600;

/// Starts an agent that splits backups of any size, with [`FILES`] files in its source.
async fn splitting_agent(fleet: Fleet) -> AgentFixture {
    let mut story = AgentFixture::in_fleet(fleet, &[]).await;
    let mut config = story.config();
    config.upload.split_bytes_min = 1;
    story.start_agent_with(config);
    for number in 0..FILES {
        tree::write(&story.source(), &format!("file-{number}"), &tree::noise(64, number));
    }
    story
}

fn config_bundles(backup: &v1::Point) -> usize {
    backup.bundles.iter().filter(|bundle| bundle.kind == "config").count()
}

async fn assert_restores(story: &AgentFixture, sequence: u64) {
    let copy = story.path(&format!("copy-{sequence}"));
    story.restore(sequence, &copy).await;
    tree::assert_equal(&story.source(), &copy);
}

/// Waits until the running coordinators store exactly the bundles of these backups.
async fn until_disks_hold_only(story: &AgentFixture, backups: &[&v1::Point]) {
    let bundles = backups.iter().flat_map(|backup| &backup.bundles);
    let ids: Vec<_> = bundles.map(|it| BundleId::from_slice(&it.bundle_id).unwrap()).collect();
    for node in story.fleet.running().into_iter().map(|node| story.fleet.node(node)) {
        let needed: BTreeSet<PathBuf> = ids.iter().map(|id| node.bundle_path(*id)).collect();
        until_true("only the needed bundles are stored", async || {
            BTreeSet::from_iter(node.bundle_files()) == needed
        })
        .await;
    }
}

/// Uses real threads, because the simulation runs encryption to its end in one step.
#[tests::second_tier(flavor = "multi_thread")]
async fn split_backup_reaches_the_bucket_before_reading_ends() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("file://{}", text(bucket.path()));
    let extra = format!("[bucket]\nurl = {url:?}\n[snapshots]\nschedule = \"never\"\n");
    let fleet = Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
    fleet.admin_cli().json(&["fleet", "bundles", "--to", "bucket"]).await;
    wait_for_bundle_status(&fleet, "the bucket is in use", |status| is_settled(status, "bucket"))
        .await;
    let mut story = splitting_agent(fleet).await;

    let (stored, is_stored) = std::sync::mpsc::channel();
    story.proxy.rewrite("UploadBundle", move |_: &mut v1::UploadBundleResponse| {
        let _ = stored.send(());
    });
    let pending = Arc::new(Mutex::new(Some(is_stored)));
    let waiting = pending.clone();
    let pause_reading = move |event: ProgressEvent| {
        if event.phase == Phase::Sealing
            && event.items == FILES - 10
            && let Some(is_stored) = waiting.lock().unwrap().take()
        {
            is_stored.recv_timeout(WAIT_TIMEOUT).expect("a bundle is stored during reading");
        }
    };
    let engine = story.engine.as_mut().unwrap();
    let backup = engine.run(BackupRequest::default(), Arc::new(pause_reading)).await.unwrap();
    engine.wait_for_caching().await;
    assert!(pending.lock().unwrap().is_none(), "reading was paused");
    assert_eq!(config_bundles(&backup), 5);
    assert!(backup.bundles.iter().all(|bundle| bundle.in_bucket), "{backup:?}");
    let calls = story.take_calls();
    assert_eq!(calls["OpenUpload"], 1);
    assert_eq!(calls["UploadBundle"], 8 + 5, "each config bundle is reconfirmed");
    assert_restores(&story, 1).await;
}

#[tests::simulated(second_tier)]
async fn split_backup_survives_leader_loss_and_is_pruned() {
    let fleet = start_fleet_keeping_last_two("").await;
    fleet.make_leader(2).await;
    let mut story = splitting_agent(fleet).await;
    let stored = Arc::new(Notify::new());
    let notify = stored.clone();
    story
        .proxy
        .rewrite("UploadBundle", move |_: &mut v1::UploadBundleResponse| notify.notify_one());
    let (engine, fleet) = (story.engine.as_mut().unwrap(), &mut story.fleet);
    let (first, ()) =
        tokio::join!(Box::pin(engine.run(BackupRequest::default(), Arc::new(NoProgress))), async {
            stored.notified().await;
            fleet.node_mut(2).kill();
        });
    engine.wait_for_caching().await;
    assert_eq!(config_bundles(&first.unwrap()), 5);

    // An incremental backup reuses the blobs in all five bundles.
    tree::write(&story.source(), "file-700", b"changed");
    let second = story.backup().await;
    assert_eq!((second.sequence, config_bundles(&second)), (2, 6));
    assert_restores(&story, 2).await;

    let third = story.try_backup(true).await.unwrap();
    let fourth = story.backup().await;
    assert_eq!(config_bundles(&fourth), 5);
    until_disks_hold_only(&story, &[&third, &fourth]).await;
    assert_restores(&story, 4).await;
}

/// A connection carries a limited amount of data per round trip.
#[tests::simulated(second_tier)]
async fn split_backup_uses_several_connections_unless_it_is_limited() {
    let mut story = splitting_agent(Fleet::start_single().await).await;
    let link = BlackholeProxy::start(&story.fleet.address(1)).await;
    let mut config = story.config();
    (config.upload.split_bytes_min, config.coordinators) = (1, vec![link.address()]);
    story.start_agent_with(config);
    let mut connections = Vec::new();
    for limit_bytes_per_second in [1 << 30, 0] {
        let request = BackupRequest { full: true, limit_bytes_per_second, ..Default::default() };
        let engine = story.engine.as_mut().unwrap();
        Box::pin(engine.run(request, Arc::new(NoProgress))).await.unwrap();
        engine.wait_for_caching().await;
        connections.push(link.accepted());
    }
    assert!(connections[0] == 1 && connections[1] >= 4, "{connections:?}");
    assert_restores(&story, 2).await;
}

#[tests::simulated(second_tier)]
async fn split_backup_continues_at_another_coordinator() {
    let fleet = Fleet::start().await;
    fleet.make_leader(2).await;
    let mut story = splitting_agent(fleet).await;
    let mut config = story.config();
    config.upload.split_bytes_min = 1;
    for node in [2, 3] {
        let principal = Principal::Coordinator(NodeId::new(node));
        let certificate = story.fleet.pki.issue(&format!("proxy-{node}"), principal);
        let address = story.fleet.address(node);
        config.coordinators.push(story.proxy.listen(&certificate, &address, &story.agent).await);
    }
    story.start_agent_with(config);
    let stored = Arc::new(Notify::new());
    let notify = stored.clone();
    story
        .proxy
        .rewrite("UploadBundle", move |_: &mut v1::UploadBundleResponse| notify.notify_one());
    let (engine, fleet) = (story.engine.as_mut().unwrap(), &mut story.fleet);
    let (backup, ()) =
        tokio::join!(Box::pin(engine.run(BackupRequest::default(), Arc::new(NoProgress))), async {
            stored.notified().await;
            // The agent uses the first configured coordinator until it fails.
            fleet.node_mut(1).kill();
        });
    engine.wait_for_caching().await;
    assert_eq!(config_bundles(&backup.unwrap()), 5);
    let calls = story.take_calls();
    assert!(calls.contains_key("GetUploadOffset"), "an upload was resumed: {calls:?}");
    assert_eq!(calls["OpenUpload"], 1, "the backup was not restarted");
    story.fleet.start_node(1).await;
    assert_restores(&story, 1).await;
}

#[tests::simulated(second_tier)]
async fn split_backup_renews_its_lease_and_restarts_without_it() {
    let mut story = splitting_agent(Fleet::start_single().await).await;
    // The config bundles take over a second at this rate, and a renewal is due every 100 ms.
    let request = BackupRequest { limit_bytes_per_second: 100_000, ..BackupRequest::default() };
    story.proxy.rewrite("OpenUpload", |lease: &mut v1::OpenUploadResponse| lease.ttl_ms = 300);
    // The first three renewals never reach this limit. The fourth finds the lease gone.
    story.proxy.inject("RenewUpload", CallFault::BreakRequest(usize::MAX), 3);
    story.proxy.inject("RenewUpload", CallFault::Refuse(Code::LeaseGone), 1);
    let engine = story.engine.as_mut().unwrap();
    let backup = engine.run(request, Arc::new(NoProgress)).await.unwrap();
    engine.wait_for_caching().await;
    assert_eq!((backup.sequence, config_bundles(&backup)), (1, 5));
    let calls = story.take_calls();
    assert_eq!((calls["OpenUpload"], calls["EndUpload"]), (2, 1), "{calls:?}");
    assert!(calls["RenewUpload"] >= 4 + 3, "the second lease is renewed too: {calls:?}");
    assert_restores(&story, 1).await;
}

#[tests::simulated]
async fn split_backup_that_fails_midway_leaves_nothing_behind() {
    let mut story = splitting_agent(Fleet::start_single().await).await;
    // The first five uploads never reach this limit. The sixth starts after a config bundle is stored.
    story.proxy.inject("UploadBundle", CallFault::BreakRequest(usize::MAX), 5);
    story.proxy.inject("UploadBundle", CallFault::Refuse(Code::PermissionDenied), usize::MAX);
    assert_eq!(story.try_backup(false).await.unwrap_err().code(), Code::PermissionDenied);
    let calls = story.take_calls();
    assert_eq!((calls["OpenUpload"], calls["EndUpload"]), (1, 1));
    assert!(story.backups().await.is_empty());
    assert_eq!(std::fs::read_dir(story.path("state/spool")).unwrap().count(), 0);
    until_disks_hold_only(&story, &[]).await;

    story.reset_proxy();
    let backup = story.backup().await;
    assert_eq!((backup.sequence, config_bundles(&backup)), (1, 5));
    assert_eq!(story.take_calls()["UploadBundle"], 8, "bundles on disks are sent once");
}
