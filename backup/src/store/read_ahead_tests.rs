//! Tests of read-ahead, with a store whose reads take a fixed amount of virtual time.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use proto::env::BoxFuture;
use tokio::sync::Semaphore;

use super::*;
use crate::store::{BackupInfo, BackupStore, RecencyClaim};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const MIB: u64 = 1 << 20;

/// A store whose bundles have `bundle_bytes` bytes. Each read returns its bundle's number plus the
/// number of its range, repeated.
struct DistantStore {
    info: BackupInfo,
    bundle_bytes: u64,
    delay: Duration,
    large_window: Arc<Semaphore>,
}

impl BackupStore for DistantStore {
    fn backup(&self) -> &BackupInfo {
        &self.info
    }

    fn offered_as(&self) -> RecencyClaim {
        RecencyClaim::Exactly
    }

    fn read(
        &self,
        bundle: BundleId,
        offset: u64,
        length: u64,
    ) -> BoxStream<'_, Result<Bytes, StoreError>> {
        let length = if length == 0 { self.bundle_bytes - offset } else { length };
        let mark = bundle.as_bytes()[0] + (offset / RANGE_BYTES_MAX) as u8;
        stream::once(async move {
            tokio::time::sleep(self.delay).await;
            Ok(Bytes::from(vec![mark; length as usize]))
        })
        .boxed()
    }

    fn reserve_large_window(&self) -> Option<OwnedSemaphorePermit> {
        self.large_window.clone().try_acquire_owned().ok()
    }

    fn report_damaged(&self, _bundle: BundleId) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

fn reader(count: u8, listed_bytes: u64, bundle_bytes: u64, delay: Duration) -> ReadAhead {
    let info = crate::testing::info(1, 1, 1, None);
    let large_window = Arc::new(Semaphore::new(0));
    let store: SharedStore = Arc::new(DistantStore { info, bundle_bytes, delay, large_window });
    let entry = |number| BundleEntry {
        id: BundleId::from_bytes([number; 32]),
        kind: "config".to_owned(),
        bytes: listed_bytes,
    };
    let bundles: Vec<_> = (0..count).map(entry).collect();
    ReadAhead::of_bundles(&store, &Env::system(), &bundles)
}

/// Reads all ranges, checks their order and total size, and returns the number of round trips.
async fn round_trips(count: u8, bytes: u64, delay: Duration) -> u128 {
    let (mut reads, started) = (reader(count, bytes, bytes, delay), Instant::now());
    let (mut mark, mut total) = (0, 0);
    while let Some(range) = reads.next().await.unwrap() {
        assert_eq!(range[0], mark);
        assert!(reads.pending.iter().map(|read| read.length).sum::<u64>() <= WINDOW_BYTES_MAX);
        mark += 1;
        total += range.len() as u64;
    }
    assert_eq!(total, u64::from(count) * bytes);
    let trips = started.elapsed().as_millis() / delay.as_millis();
    println!("{count} bundles of {bytes} bytes: {trips} round trips of {delay:?}");
    trips
}

#[tokio::test(start_paused = true)]
async fn reads_overlap_within_and_across_bundles() {
    assert!(round_trips(1, 61 * MIB, ROUND_TRIP).await <= 5);
    assert!(round_trips(100, 2000, ROUND_TRIP).await <= 3);
}

/// Reads four ranges, after which the window is fully grown, and returns its size in MiB.
async fn grown_window(reads: &mut ReadAhead) -> u64 {
    for _ in 0..4 {
        reads.next().await.unwrap().unwrap();
    }
    reads.fill_window();
    reads.pending.iter().map(|read| read.length).sum::<u64>() / MIB
}

#[tokio::test(start_paused = true)]
async fn one_reader_at_a_time_gets_the_large_window() {
    let store: SharedStore = Arc::new(DistantStore {
        info: crate::testing::info(1, 1, 1, None),
        bundle_bytes: 1024 * MIB,
        delay: ROUND_TRIP,
        large_window: Arc::new(Semaphore::new(1)),
    });
    let ranges = || Box::new(bundle_ranges(BundleId::ZERO, 1024 * MIB));
    let mut first = ReadAhead::new(&store, &Env::system(), ranges());
    let mut second = ReadAhead::new(&store, &Env::system(), ranges());
    assert_eq!(grown_window(&mut first).await, 48);
    assert_eq!(grown_window(&mut second).await, 12);
    drop(first);
    assert_eq!(grown_window(&mut second).await, 48);
}

#[tokio::test(start_paused = true)]
async fn slow_link_gets_two_reads_at_a_time() {
    assert_eq!(round_trips(1, 32 * MIB, SLOW_READ * 2).await, 4);
}

#[tokio::test(start_paused = true)]
async fn bundle_with_another_size_than_listed_is_damaged() {
    for bytes in [99, 101] {
        let error = reader(1, 100, bytes, ROUND_TRIP).next().await.unwrap_err();
        assert_eq!(error.code(), Code::Damaged);
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_reader_cancels_its_reads() {
    let mut reads = reader(100, 2000, 2000, ROUND_TRIP);
    reads.fill_window();
    let store = Arc::downgrade(&reads.store);
    tokio::time::sleep(ROUND_TRIP / 10).await;
    drop(reads);
    tokio::time::sleep(ROUND_TRIP / 10).await;
    assert_eq!(store.strong_count(), 0);
}
