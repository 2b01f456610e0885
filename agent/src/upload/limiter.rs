//! Bandwidth limit shared by all uploads of a backup.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto_types::env::Clock;

/// Limits the combined bytes per second of several streams.
pub(crate) struct BandwidthLimiter {
    bytes_per_second: u64,
    clock: Arc<dyn Clock>,
    /// Elapsed time in microseconds at which the next bytes may be sent.
    paid_micros: Mutex<u64>,
}

impl BandwidthLimiter {
    /// Creates a limiter. A rate of 0 means unlimited.
    pub(crate) fn new(bytes_per_second: u64, clock: Arc<dyn Clock>) -> Self {
        Self { bytes_per_second, clock, paid_micros: Mutex::new(0) }
    }

    /// Returns the chunk size, chosen to send four times per second so that a slow upload is not
    /// mistaken for a stalled one.
    pub(crate) fn chunk_bytes(&self, most: usize) -> usize {
        const MIN_CHUNK_BYTES: usize = 4 << 10;
        match self.bytes_per_second {
            0 => most,
            rate => usize::try_from(rate / 4).unwrap_or(most).clamp(MIN_CHUNK_BYTES, most),
        }
    }

    /// Waits until `bytes` more bytes may be sent.
    pub(crate) async fn acquire(&self, bytes: usize) {
        let wait = self.reserve(bytes as u64);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    fn reserve(&self, bytes: u64) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let now = self.clock.elapsed_millis().saturating_mul(1000);
        let cost = u128::from(bytes) * 1_000_000 / u128::from(self.bytes_per_second);
        let mut paid = self.paid_micros.lock().unwrap_or_else(PoisonError::into_inner);
        // Idle time does not accumulate into a burst.
        let begin = (*paid).max(now);
        *paid = begin.saturating_add(u64::try_from(cost).unwrap_or(u64::MAX));
        Duration::from_micros(begin - now)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use proto_types::LogTime;

    use super::*;

    #[derive(Default)]
    struct ManualClock(AtomicU64);
    impl Clock for ManualClock {
        fn now(&self) -> LogTime {
            LogTime::ZERO
        }
        fn elapsed_millis(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn upload_limit_spaces_bytes_evenly_without_bursts() {
        let clock = Arc::new(ManualClock::default());
        let limiter = BandwidthLimiter::new(1000, clock.clone());
        assert_eq!(limiter.reserve(500), Duration::ZERO);
        assert_eq!(limiter.reserve(500), Duration::from_millis(500));
        assert_eq!(limiter.reserve(1), Duration::from_secs(1));
        clock.0.store(100_000, Ordering::Relaxed);
        assert_eq!(limiter.reserve(1000), Duration::ZERO);
        assert_eq!(limiter.reserve(1000), Duration::from_secs(1));
        let free = BandwidthLimiter::new(0, clock);
        assert_eq!(free.reserve(u64::MAX), Duration::ZERO);
        assert_eq!(free.chunk_bytes(1 << 20), 1 << 20);
        assert_eq!(
            BandwidthLimiter::new(1 << 20, limiter.clock.clone()).chunk_bytes(1 << 20),
            256 << 10
        );
        assert_eq!(limiter.chunk_bytes(1 << 20), 4 << 10);
    }
}
