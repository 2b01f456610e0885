//! Tracks the bucket objects that exist but cannot be read.
//!
//! An archived object is recorded as unreadable at once. After any other failure, the object is read
//! again until it either succeeds, or has failed for two minutes in which the bucket's marker was
//! readable. An outage therefore marks nothing. The leader retries the recorded objects.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator_core::limits::RECORDED_HOLDERS_MAX;
use coordinator_core::{BundleRow, Command, RecordReadability};
use proto::ApiError;
use proto_types::{BundleId, Code, LogIndex, lock};
use storage::bundles::BundleError;

use crate::bundle_manager::{BundleManager, BundleManagerInner, store_error};
use crate::errors::error_chain;
use crate::raft::core_request;
use coordinator_config::ScrubConfig;

const RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// Number of consecutive failed retries after which an object is unreadable.
const RETRIES_MAX: u32 = 6;
/// Number of suspected objects, and of recorded ones, that are retried in one round.
const BATCH: usize = 32;
/// Maximum number of suspected objects. The next scrub finds any others again.
const SUSPECTS_MAX: usize = 1024;

/// Decides from this node's reads which objects are unreadable. Does no I/O.
#[derive(Debug, Default)]
pub(crate) struct ReadFailures {
    /// The objects whose last read failed, each with its number of failed retries.
    suspects: BTreeMap<BundleId, u32>,
    /// The results to record in the log: `true` if the object is unreadable.
    unrecorded: BTreeMap<BundleId, bool>,
}

impl ReadFailures {
    fn suspect(&mut self, bundle: BundleId) {
        if self.suspects.len() < SUSPECTS_MAX {
            self.suspects.entry(bundle).or_default();
        }
    }

    fn forget(&mut self, bundle: BundleId) {
        self.suspects.remove(&bundle);
        self.unrecorded.remove(&bundle);
    }

    fn conclude(&mut self, bundle: BundleId, is_unreadable: bool) {
        self.suspects.remove(&bundle);
        self.unrecorded.insert(bundle, is_unreadable);
    }

    /// Counts a failed retry. If the rest of the bucket fails too, all counts start again.
    fn retry_failed(&mut self, bundle: BundleId, is_outage: bool) {
        if is_outage {
            self.suspects.values_mut().for_each(|retries| *retries = 0);
        } else if let Some(retries) = self.suspects.get_mut(&bundle) {
            *retries += 1;
            if *retries >= RETRIES_MAX {
                self.conclude(bundle, true);
            }
        }
    }
}

impl BundleManagerInner {
    /// Notes that an object could not be read, and returns the error for the reader.
    ///
    /// An unreadable object has the code of a lost one, so that agents of every version make a full
    /// backup, and drills fail.
    pub(crate) fn object_read_error(
        &self,
        (bundle, generation): (BundleId, LogIndex),
        error: BundleError,
    ) -> ApiError {
        let state = self.raft.local().state;
        let row = state.bundle(&bundle).filter(|row| row.object == Some(generation));
        let (Some(row), BundleError::Bucket { source }) = (row, &error) else {
            return store_error(error);
        };
        self.forget_object(bundle, generation);
        if !row.has_unreadable_object() {
            tracing::warn!(%bundle, %error, "cannot read a bucket object");
            if !source.is_archived() {
                lock(&self.read_failures).suspect(bundle);
                return store_error(error);
            }
            lock(&self.read_failures).conclude(bundle, true);
            self.readability_changed.notify_one();
        }
        ApiError::new(Code::BundleNotFound, error_chain(&error))
    }

    /// Notes that an object was read intact.
    pub(crate) fn note_readable(&self, bundle: BundleId) {
        if self.raft.local().state.bundle(&bundle).is_some_and(BundleRow::has_unreadable_object) {
            lock(&self.read_failures).conclude(bundle, false);
            self.readability_changed.notify_one();
        } else {
            lock(&self.read_failures).forget(bundle);
        }
    }
}

impl BundleManager {
    /// Records this node's results in the log, until the future is dropped.
    pub(crate) async fn record_readability(&self) {
        loop {
            self.inner.readability_changed.notified().await;
            while let Err(error) = self.record_results().await {
                tracing::debug!(%error, "cannot record unreadable bucket objects; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn record_results(&self) -> Result<(), ApiError> {
        loop {
            let results = lock(&self.inner.read_failures).unrecorded.clone();
            let results: Vec<_> = results.into_iter().take(RECORDED_HOLDERS_MAX).collect();
            if results.is_empty() {
                return Ok(());
            }
            let select = |wanted: bool| -> Vec<BundleId> {
                results.iter().filter(|(_, it)| *it == wanted).map(|(id, _)| *id).collect()
            };
            let record = RecordReadability { unreadable: select(true), readable: select(false) };
            self.inner.raft.propose(core_request(None, Command::RecordReadability(record))).await?;
            let mut failures = lock(&self.inner.read_failures);
            for (bundle, recorded) in results {
                if failures.unrecorded.get(&bundle) == Some(&recorded) {
                    failures.unrecorded.remove(&bundle);
                }
            }
        }
    }

    /// Reads the suspected objects again and, on the leader, the recorded ones, until the future is
    /// dropped.
    pub(crate) async fn retry_failed_reads(&self, config: ScrubConfig) {
        let mut last = BundleId::ZERO;
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.retry_suspects(config).await;
            // Continue at once while objects are readable again.
            let mut has_progress = true;
            while has_progress && self.inner.raft.status().is_leader {
                let state = self.inner.raft.local().state;
                let recorded = state.unreadable_objects().map(|(id, _)| *id);
                let batch: Vec<BundleId> = recorded.filter(|id| *id > last).take(BATCH).collect();
                has_progress = false;
                for bundle in &batch {
                    has_progress |= self.read_again(*bundle, config).await;
                }
                has_progress &= batch.len() == BATCH;
                last = batch.get(BATCH - 1).copied().unwrap_or(BundleId::ZERO);
            }
        }
    }

    async fn retry_suspects(&self, config: ScrubConfig) {
        let suspects: Vec<BundleId> =
            lock(&self.inner.read_failures).suspects.keys().copied().take(BATCH).collect();
        for bundle in suspects {
            if self.read_again(bundle, config).await {
                lock(&self.inner.read_failures).suspects.remove(&bundle);
                continue;
            }
            let marker = self.blocking("look-at-mark", |inner| inner.check_bucket_marker());
            let is_outage = marker.await.is_err();
            lock(&self.inner.read_failures).retry_failed(bundle, is_outage);
            self.inner.readability_changed.notify_one();
            if is_outage {
                return;
            }
        }
    }

    /// Verifies a bundle's object at the rate of the scrub. Returns `false` if the read fails.
    async fn read_again(&self, bundle: BundleId, config: ScrubConfig) -> bool {
        let state = self.inner.raft.local().state;
        let object = state.bundle(&bundle).and_then(|row| Some((row.object?, row.facts.bytes)));
        let Some((generation, bytes)) = object else { return true };
        if self.scrub_object(bundle, generation).await.is_err() {
            return false;
        }
        let pause = bytes * 1000 / config.bytes_per_second.max(1);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_failures_in_a_working_bucket_count() {
        let (bundle, mut failures) = (BundleId::of(b"object"), ReadFailures::default());
        let fail = |failures: &mut ReadFailures, times: u32, is_outage: bool| {
            for _ in 0..times {
                failures.suspect(bundle);
                failures.retry_failed(bundle, is_outage);
            }
            failures.unrecorded.get(&bundle).copied()
        };
        assert_eq!(fail(&mut failures, RETRIES_MAX - 1, false), None);
        assert_eq!(fail(&mut failures, 10 * RETRIES_MAX, true), None);
        assert_eq!(fail(&mut failures, RETRIES_MAX - 1, false), None);
        failures.forget(bundle);
        assert_eq!(fail(&mut failures, RETRIES_MAX - 1, false), None);
        assert_eq!(fail(&mut failures, 1, false), Some(true));
    }
}
