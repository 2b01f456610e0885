//! Latency statistics for the log's fdatasync calls over the last minute. The caller decides
//! whether the disk is slow.
//!
//! A sync in progress counts with its elapsed time. Otherwise a hung disk would look idle.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proto_types::lock;
// Tokio's clock, which a simulation can replace.
use tokio::time::Instant;

/// Window for the median. It is short, so that a disk that becomes slow is detected quickly.
const MEDIAN_WINDOW: Duration = Duration::from_secs(10);
/// Window for the 99th percentile.
const P99_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of samples, to bound memory. The oldest are dropped first.
const SAMPLES_MAX: usize = 8192;

/// Records the durations of the log's fdatasync calls. Clones share the samples.
#[derive(Debug, Clone, Default)]
pub struct SyncTimes {
    inner: Arc<Mutex<SyncSamples>>,
}

#[derive(Debug, Default)]
struct SyncSamples {
    /// The end time and duration of each completed sync.
    done: VecDeque<(Instant, Duration)>,
    running: Option<Instant>,
}

/// A summary of recent sync latencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncLatencyStats {
    /// Number of syncs in the last ten seconds.
    pub recent: u32,
    /// Median over the last ten seconds, in microseconds.
    pub median_micros: u64,
    /// 99th percentile over the last minute, in microseconds.
    pub p99_micros: u64,
}

impl SyncTimes {
    /// Runs a sync and records its duration.
    pub(super) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.lock().running = Some(begun);
        let result = sync();
        let mut inner = self.lock();
        inner.running = None;
        inner.record(Instant::now(), begun.elapsed());
        result
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> SyncLatencyStats {
        self.lock().stats(Instant::now())
    }

    // Poisoning is ignored, because a panic cannot leave the data inconsistent.
    fn lock(&self) -> MutexGuard<'_, SyncSamples> {
        lock(&self.inner)
    }
}

impl SyncSamples {
    fn record(&mut self, ended: Instant, took: Duration) {
        self.done.push_back((ended, took));
        while self.done.len() > SAMPLES_MAX
            || self.done.front().is_some_and(|(at, _)| ended.duration_since(*at) > P99_WINDOW)
        {
            self.done.pop_front();
        }
    }

    fn stats(&self, now: Instant) -> SyncLatencyStats {
        let running = self.running.map(|begun| (now, now.saturating_duration_since(begun)));
        let within = |age: Duration| {
            let all = self.done.iter().copied().chain(running);
            let kept = all.filter(move |(at, _)| now.saturating_duration_since(*at) <= age);
            let mut micros: Vec<u64> =
                kept.map(|(_, took)| u64::try_from(took.as_micros()).unwrap_or(u64::MAX)).collect();
            micros.sort_unstable();
            micros
        };
        let (recent, minute) = (within(MEDIAN_WINDOW), within(P99_WINDOW));
        let at = |micros: &[u64], rank: usize| micros.get(rank).copied().unwrap_or(0);
        SyncLatencyStats {
            recent: u32::try_from(recent.len()).unwrap_or(u32::MAX),
            median_micros: at(&recent, recent.len() / 2),
            p99_micros: at(&minute, (minute.len() * 99).div_ceil(100).saturating_sub(1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_times_cover_recent_and_running_syncs() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut inner = SyncSamples::default();
        assert_eq!(inner.stats(start), SyncLatencyStats::default());
        for second in 0..100 {
            inner.record(at(second), Duration::from_micros(if second < 95 { 200 } else { 9000 }));
        }
        // The ten-second window covers the samples at 89 to 99 seconds, five of which are slow.
        let expected = SyncLatencyStats { recent: 11, median_micros: 200, p99_micros: 9000 };
        assert_eq!(inner.stats(at(99)), expected);
        let later = inner.stats(at(104));
        assert_eq!((later.recent, later.median_micros), (6, 9000));
        // A long idle period, followed by a sync that hangs.
        assert_eq!(inner.stats(at(300)).recent, 0);
        inner.running = Some(at(300));
        let hangs = SyncLatencyStats { recent: 1, median_micros: 2_000_000, p99_micros: 2_000_000 };
        assert_eq!(inner.stats(at(302)), hangs);
        assert!(inner.done.len() <= 61, "samples older than a minute are dropped");
    }
}
