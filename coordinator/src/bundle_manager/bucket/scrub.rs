//! Bucket scrubbing: the leader periodically verifies every object, at the same rate as the disk
//! scrub.

use std::time::Duration;

use proto::ApiError;
use proto_types::{BundleId, LogIndex, lock};

use crate::bundle_manager::BundleManager;
use crate::telemetry;
use coordinator_config::ScrubConfig;

/// Interval between checks of whether this node is the leader and a pass is due.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Number of objects verified before the list is refreshed.
const BATCH: usize = 64;

impl BundleManager {
    /// Scrubs the bucket and tracks its unreadable objects, until the future is dropped.
    pub(crate) async fn scrub_bucket(&self, config: ScrubConfig) {
        if self.inner.bucket.is_none() {
            return std::future::pending().await;
        }
        tokio::join!(
            self.run_scrub_passes(config),
            self.retry_failed_reads(config),
            self.record_readability()
        );
    }

    /// Verifies the objects in ID order, in repeated passes. A new leader starts at a random ID, so
    /// that frequent leader changes leave no range unchecked.
    async fn run_scrub_passes(&self, config: ScrubConfig) {
        let mut next = BundleId::ZERO;
        let mut pass_began: Option<u64> = None;
        let mut had_unreadable = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.inner.raft.status().is_leader {
                pass_began = None;
                continue;
            }
            let now = self.inner.env.clock.elapsed_millis();
            let due = match pass_began {
                Some(began) => now.saturating_sub(began) >= config.interval_hours * 3_600_000,
                None => {
                    let mut drawn = [0; 32];
                    self.inner.env.random.fill(&mut drawn);
                    next = BundleId::from_bytes(drawn);
                    true
                }
            };
            // Objects are archived in large numbers, so the first one starts a pass.
            let has_unreadable =
                self.inner.raft.local().state.unreadable_objects().next().is_some();
            let is_new = has_unreadable && !had_unreadable;
            had_unreadable = has_unreadable;
            if !due && !is_new {
                continue;
            }
            pass_began = Some(now);
            let end = next;
            let mut wrapped = false;
            while self.inner.raft.status().is_leader {
                let batch = self.objects_from(next, BATCH);
                let Some((last, ..)) = batch.last().copied() else {
                    if wrapped || end == BundleId::ZERO {
                        break;
                    }
                    (next, wrapped) = (BundleId::ZERO, true);
                    continue;
                };
                for (bundle, generation, bytes) in batch {
                    if wrapped && bundle >= end {
                        break;
                    }
                    if let Err(error) = self.scrub_object(bundle, generation).await {
                        tracing::warn!(%bundle, %error, "cannot scrub a bucket object");
                    }
                    let pause = bytes * 1000 / config.bytes_per_second.max(1);
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                if wrapped && last >= end {
                    break;
                }
                let Some(following) = successor(last) else { break };
                next = following;
            }
        }
    }

    fn objects_from(&self, first: BundleId, count: usize) -> Vec<(BundleId, LogIndex, u64)> {
        let state = self.inner.raft.local().state;
        let objects = state.bundles().filter(|(id, _)| **id >= first);
        let objects = objects.filter_map(|(id, row)| Some((*id, row.object?, row.facts.bytes)));
        objects.take(count).collect()
    }

    /// Verifies one object and returns whether it is intact. A loss is recorded in the log, which
    /// makes every node look for a copy.
    pub(crate) async fn scrub_object(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<bool, ApiError> {
        lock(&self.inner.verified_objects).remove(&(bundle, generation));
        if self.verify_object(bundle, generation).await? {
            telemetry::scrubbed(bundle, "good");
            return Ok(true);
        }
        let state = self.inner.raft.read().await?.state;
        if state.bundle(&bundle).and_then(|row| row.object) != Some(generation) {
            // The object was released in the meantime.
            return Ok(true);
        }
        telemetry::scrubbed(bundle, "damaged");
        self.report_lost_object(bundle, generation).await?;
        Ok(false)
    }
}

fn successor(id: BundleId) -> Option<BundleId> {
    let mut bytes = *id.as_bytes();
    for byte in bytes.iter_mut().rev() {
        let (next, carries) = byte.overflowing_add(1);
        *byte = next;
        if !carries {
            return Some(BundleId::from_bytes(bytes));
        }
    }
    None
}
