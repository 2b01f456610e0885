//! Scrubbing: verifies every bundle and repairs damaged or missing ones. It runs at full speed on
//! demand, and automatically each week at a limited rate.

use std::time::Duration;

use bytes::Bytes;
use coordinator_core::{BundleRow, State};
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, LogIndex, LogTime};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::BundleManager;
use crate::streams::ReceiverStreamOf;
use crate::telemetry;
use coordinator_config::ScrubConfig;

/// Number of progress messages buffered for a slow reader.
const MESSAGES_IN_FLIGHT: usize = 64;
/// Interval between checks for bundles that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum pause after each bundle, to leave disk time for other work.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// Number of bundles per round, which allows forty million per week.
const BATCH: usize = 4096;

/// The result of scrubbing one bundle.
enum BundleScrubResult {
    Good,
    Damaged { repaired: bool },
    Missing { repaired: bool },
}

impl BundleScrubResult {
    const fn is_lost(&self) -> bool {
        matches!(self, Self::Damaged { repaired: false } | Self::Missing { repaired: false })
    }
}

/// The locations at which a bundle must be verified.
struct ScrubLocations {
    disk: bool,
    /// The generation of its object in the bucket.
    object: Option<LogIndex>,
}

impl BundleManager {
    /// Scrubs every bundle that this node holds or should hold, and streams the progress.
    pub(crate) fn scrub_progress(self) -> ReceiverStreamOf<v1::PeerScrubProgress> {
        let (sender, receiver) = mpsc::channel(MESSAGES_IN_FLIGHT);
        let spawn = self.inner.env.spawn.clone();
        spawn.task(
            "scrub",
            Box::pin(async move {
                if let Err(error) = self.scrub_all(&sender).await {
                    // The client may have disconnected.
                    let _ = sender.send(Err(error.into())).await;
                }
            }),
        );
        ReceiverStream::new(receiver)
    }

    async fn scrub_all(
        &self,
        progress: &mpsc::Sender<Result<v1::PeerScrubProgress, tonic::Status>>,
    ) -> Result<(), ApiError> {
        self.inner.scrubs.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        // A listing finds the objects that were put back.
        if !self.inner.raft.local().state.absent_bundles().is_empty() {
            self.fresh_bucket_listing().await;
        }
        let bundles = self.scrub_targets().await?;
        let mut report =
            v1::PeerScrubProgress { total: bundles.len() as u64, ..Default::default() };
        for (bundle, places) in bundles {
            let mut found = BundleScrubResult::Good;
            if places.disk {
                found = self.scrub_one(bundle).await?;
            }
            if let Some(generation) = places.object {
                match self.scrub_object(bundle, generation).await {
                    Ok(true) => {}
                    Ok(false) => {
                        // A disk copy can be used to recreate the object.
                        let repaired = places.disk && !found.is_lost();
                        found = BundleScrubResult::Damaged { repaired };
                    }
                    // One unreadable object must not hide the state of the others.
                    Err(error) if error.code() == Code::BundleNotFound => {
                        found = BundleScrubResult::Missing { repaired: false };
                    }
                    Err(error) => return Err(error),
                }
            }
            if found.is_lost() {
                report.unrepaired_ids.push(Bytes::copy_from_slice(bundle.as_bytes()));
            }
            match found {
                BundleScrubResult::Good => {}
                BundleScrubResult::Damaged { repaired } => {
                    report.damaged += 1;
                    report.repaired += u64::from(repaired);
                }
                BundleScrubResult::Missing { repaired } => {
                    report.missing += 1;
                    report.repaired += u64::from(repaired);
                }
            }
            report.checked += 1;
            if report.checked.is_multiple_of(16) && progress.send(Ok(report.clone())).await.is_err()
            {
                // Finish the scrub even if the client has disconnected.
                tracing::debug!("the client disconnected; the scrub continues");
            }
        }
        report.done = true;
        let _ = progress.send(Ok(report)).await;
        Ok(())
    }

    /// Returns all bundles that backups need, with the locations at which this node should find
    /// each.
    async fn scrub_targets(&self) -> Result<Vec<(BundleId, ScrubLocations)>, ApiError> {
        let state = self.inner.raft.read().await?.state;
        let places = |row: &BundleRow| ScrubLocations {
            disk: self.is_holder(&state, row),
            object: row.object,
        };
        Ok(state.bundles().map(|(id, row)| (*id, places(row))).collect())
    }

    /// Returns whether this node should have a copy or is recorded as having one.
    pub(super) fn is_holder(&self, state: &State, row: &BundleRow) -> bool {
        state.wants_copies(row) || row.holders.contains(&self.inner.this)
    }

    fn should_hold(&self, bundle: BundleId) -> bool {
        let state = self.inner.raft.local().state;
        state.bundle(&bundle).is_some_and(|row| self.is_holder(&state, row))
    }

    /// Returns whether the copy is intact. A copy that was just removed on purpose counts as
    /// intact.
    async fn verify_held(&self, bundle: BundleId) -> Result<bool, ApiError> {
        match self.verify(bundle).await {
            Err(error) if error.code() == Code::BundleNotFound => Ok(!self.should_hold(bundle)),
            verified => verified,
        }
    }

    /// Repairs the bundle and returns the error code on failure. If another repair or an upload is
    /// still writing it, that task reports the result.
    async fn try_repair(&self, bundle: BundleId) -> Option<Code> {
        self.repair_or_wait(bundle)
            .await
            .err()
            .map(|error| error.code())
            .filter(|code| *code != Code::Busy)
    }

    async fn scrub_one(&self, bundle: BundleId) -> Result<BundleScrubResult, ApiError> {
        let mut problem = None;
        let found = if !self.holds(bundle).await? {
            // It was removed after being selected, because its upload ended or it moved to the
            // bucket.
            if !self.should_hold(bundle) {
                return Ok(BundleScrubResult::Good);
            }
            problem = self.try_repair(bundle).await;
            telemetry::scrubbed(bundle, "missing");
            BundleScrubResult::Missing { repaired: problem.is_none() }
        } else if self.verify_held(bundle).await? {
            telemetry::scrubbed(bundle, "good");
            let now = self.inner.env.clock.now();
            self.blocking("note-scrub", move |inner| {
                inner.check_ledger(inner.ledger.mark_scrubbed(&bundle, now))
            })
            .await?;
            BundleScrubResult::Good
        } else {
            telemetry::scrubbed(bundle, "damaged");
            problem = self.try_repair(bundle).await;
            BundleScrubResult::Damaged { repaired: problem.is_none() }
        };
        // An intact bundle also clears an earlier finding. A lack of disk space has its own
        // finding.
        if problem != Some(Code::NoSpace) {
            self.report_damage(bundle, found.is_lost()).await;
        }
        Ok(found)
    }

    /// Scrubs the bundles that are due at a limited rate. Never returns.
    pub(crate) async fn scrub_periodically(&self, env: &Env, config: ScrubConfig) {
        let interval_ms = config.interval_hours * 3_600_000;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = env.clock.now();
            let due = self
                .blocking("find-due", move |inner| {
                    inner.check_ledger(inner.ledger.due_for_scrub(now, BATCH))
                })
                .await
                .unwrap_or_default();
            for (bundle, row) in due {
                if !is_due(row.last_scrubbed, now, interval_ms) {
                    continue;
                }
                if let Err(error) = self.scrub_one(bundle).await {
                    tracing::warn!(%bundle, %error, "cannot scrub a bundle");
                }
                let pause = row.bytes * 1_000_000 / config.bytes_per_second.max(1);
                tokio::time::sleep(Duration::from_micros(pause).max(PAUSE_MIN)).await;
            }
        }
    }
}

/// Returns whether a copy is due for scrubbing. A scrub time in the future came from a fast clock
/// and is treated as unknown.
fn is_due(last_scrubbed: Option<LogTime>, now: LogTime, interval_ms: u64) -> bool {
    last_scrubbed.is_none_or(|at| at > now || now.millis_since(at) >= interval_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrub_is_due_for_old_or_future_timestamps() {
        let now = LogTime::from_millis(1000);
        for (last, expected) in [
            (None, true),
            (Some(900), true),
            (Some(901), false),
            (Some(1000), false),
            (Some(1001), true),
        ] {
            let last_scrubbed = last.map(LogTime::from_millis);
            assert_eq!(is_due(last_scrubbed, now, 100), expected, "{last:?}");
        }
    }
}
