//! Tests that reading a backup's contents from a distant coordinator takes few round trips.

use std::sync::Arc;

use point::inspect::decrypt_all;
use point::progress::NoProgress;
use tests::round_trips;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

const BACKUPS: u64 = 16;

#[tests::simulated]
async fn blobs_of_many_backups_are_downloaded_together() {
    let mut fixture = AgentFixture::begin().await;
    for number in 1..=BACKUPS {
        tree::write(&fixture.source(), &format!("file{number}"), &tree::noise(2000, number));
        fixture.backup().await;
    }
    let point = fixture.open(BACKUPS).await;
    let reading = decrypt_all(&point, Arc::new(NoProgress));
    let (blobs, trips) = round_trips("blobs of 16 backups", reading).await;
    assert!(blobs.unwrap() >= BACKUPS);
    assert!(trips < 4.0, "{trips}");
}
