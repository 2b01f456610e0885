//! Tests that reading a backup's contents from a distant coordinator takes few round trips,
//! and that failed bulk reads fall back to single ones.

use std::sync::Arc;

use backup::inspect::decrypt_all;
use backup::progress::NoProgress;
use bytes::Bytes;
use proto::v1;
use proto_types::Code;
use tests::faults::malicious_coordinator::CallFault;
use tests::round_trips;

use crate::agent::fixture::{AgentFixture, CLUSTER_NAME};
use crate::agent::tree;

const BACKUPS: u64 = 70;

#[tests::simulated(second_tier)]
async fn blobs_of_many_backups_are_downloaded_together() {
    let mut fixture = AgentFixture::begin().await;
    for number in 1..=BACKUPS {
        tree::write(&fixture.source(), &format!("file{number}"), &tree::noise(2000, number));
        fixture.backup().await;
    }
    fixture.proxy.enable_bulk_reads();
    let backup = fixture.open(BACKUPS).await;
    let reading = decrypt_all(&backup, Arc::new(NoProgress));
    let (blobs, trips) = round_trips("blobs of 70 backups", reading).await;
    assert!(blobs.unwrap() >= BACKUPS);
    assert!(trips < 1.9, "{trips}");
}

#[tests::simulated]
async fn invariant_b3_failed_bulk_reads_are_repeated_singly() {
    let mut fixture = AgentFixture::begin().await;
    for number in 1..=3 {
        tree::write(&fixture.source(), &format!("file{number}"), &tree::noise(2000, number));
        fixture.backup().await;
    }
    let damage = |data: &mut Bytes| {
        let mut bytes = data.to_vec();
        bytes[20] ^= 1;
        *data = bytes.into();
    };
    let proxy = &fixture.proxy;
    proxy.enable_bulk_reads();
    proxy.rewrite("OpenBackup", move |it: &mut v1::OpenBackupResponse| {
        it.bundles.iter_mut().for_each(damage);
    });
    proxy.rewrite("ReadRanges", move |it: &mut v1::ReadRangesResponse| {
        it.data.iter_mut().for_each(damage);
    });
    proxy.inject("ReadRanges", CallFault::Refuse(Code::UnsupportedVersion), 1);
    proxy.inject("ReadRanges", CallFault::BreakResponse(1), 1);
    for name in ["refused", "broken", "damaged"] {
        fixture.restore(3, &fixture.path(name)).await;
        tree::assert_equal(&fixture.source(), &fixture.path(name));
    }
    assert_eq!(fixture.take_calls()["ReadRanges"], 3);
}

#[tests::simulated]
async fn retried_open_returns_the_leased_backup() {
    let mut fixture = AgentFixture::begin().await;
    let which = Some(v1::get_point_request::Which::Newest(true));
    let request = v1::OpenBackupRequest {
        lookup: Some(v1::GetPointRequest {
            cluster_name: CLUSTER_NAME.into(),
            which,
            stale: false,
        }),
        purpose: v1::ReadPurpose::Read.into(),
        ttl_ms: 60_000,
        new_lease_id: vec![7; 16].into(),
    };
    for content in ["soup", "lentil stew"] {
        tree::write(&fixture.source(), "menu", content.as_bytes());
        fixture.backup().await;
        let mut catalog = fixture.admin.catalog(&fixture.fleet.address(1));
        let opened = catalog.open_backup(request.clone()).await.unwrap().into_inner();
        assert_eq!(opened.backup.unwrap().point.unwrap().sequence, 1);
        assert_eq!(opened.bundles.len(), 3, "the wrapped keys, the key bundle and the manifest");
    }
}

#[tests::simulated]
async fn only_users_get_the_large_read_ahead_window() {
    let mut fixture = AgentFixture::begin().await;
    tree::write(&fixture.source(), "menu", b"soup");
    fixture.backup().await;
    assert!(fixture.open(1).await.store().reserve_large_window().is_some());
    let agent = fixture.client(&fixture.agent, vec![fixture.proxy.address()]);
    assert!(agent.reserve_large_window().is_none());
}
