//! Decides when a Vault, Consul or NeuVector source is read between scheduled backups, within the
//! budgets for load and storage. Performs no I/O.

use proto_types::LogTime;
use serde::{Deserialize, Serialize};

const DAY_MILLIS: u64 = 86_400_000;
/// A source is read for at most one part in this many of the time.
const LOAD_DIVISOR: u64 = 50;
/// The bytes that the reads of one source may add in any 24 hours, apart from the last read.
pub(crate) const DAILY_BYTES: u64 = 256 << 20;
/// The capacity of the token bucket. The rest of [`DAILY_BYTES`] refills it over a day.
const BURST_BYTES: u64 = 32 << 20;
const BACKOFF_MILLIS_MAX: u64 = 3_600_000;

/// A source's `interval`, unless it is `"never"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadInterval {
    pub millis: u64,
    /// Whether the budgets apply, and the reads need a retention policy.
    pub is_auto: bool,
}

/// The limit that determines the time of the next read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadLimit {
    Failures,
    Load,
    Storage,
    Interval,
}

/// The effects of a source's earlier reads on its next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadHistory {
    /// When the last read or failed attempt began.
    last: LogTime,
    took_millis: u64,
    failures: u32,
    /// Whether a backup has the source. The first one is free.
    has_backup: bool,
    /// When the token bucket is full again.
    refilled: LogTime,
}

/// Returns the time in which the token bucket gains this many bytes.
const fn refill_millis(bytes: u64) -> u64 {
    bytes.saturating_mul(DAY_MILLIS).div_ceil(DAILY_BYTES - BURST_BYTES)
}

impl ReadHistory {
    /// Takes note of the clock, and of the source's read time in the newest backup. Reads by other
    /// triggers are free, and restart the interval.
    pub fn observe(&mut self, now: LogTime, read: Option<LogTime>) {
        self.has_backup |= read.is_some();
        // Times in the future came from a clock that was ahead.
        self.refilled = self.refilled.minus_millis(self.last.millis_since(now));
        self.last = self.last.min(now);
        if let Some(read) = read.filter(|read| self.last < *read && *read <= now) {
            (self.last, self.failures) = (read, 0);
        } else if self.last == LogTime::ZERO {
            self.last = now;
        }
    }

    /// Records a read whose backup was committed.
    pub fn record_read(&mut self, began: LogTime, took_millis: u64, added_bytes: u64) {
        let cost = if self.has_backup { refill_millis(added_bytes) } else { 0 };
        let refilled = self.refilled.max(began).plus_millis(cost);
        *self = Self { last: began, took_millis, failures: 0, has_backup: true, refilled };
    }

    pub(crate) const fn record_failure(&mut self, began: LogTime) {
        self.last = began;
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns the time between the last read and the next, and the limit that determines it.
    pub fn wait_millis(&self, interval: ReadInterval) -> (u64, ReadLimit) {
        let backoff = interval.millis << self.failures.saturating_sub(1).min(16);
        let storage = self.refilled.minus_millis(refill_millis(BURST_BYTES));
        let mut wait = (interval.millis, ReadLimit::Interval)
            .max((backoff.min(BACKOFF_MILLIS_MAX), ReadLimit::Failures));
        if interval.is_auto {
            wait = wait.max((self.took_millis.saturating_mul(LOAD_DIVISOR), ReadLimit::Load));
            wait = wait.max((storage.millis_since(self.last), ReadLimit::Storage));
        }
        wait
    }

    pub(crate) fn is_due(&self, interval: ReadInterval, now: LogTime) -> bool {
        now.millis_since(self.last) >= self.wait_millis(interval).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const AUTO: ReadInterval = ReadInterval { millis: 5 * MINUTE, is_auto: true };
    const START: LogTime = LogTime::from_millis(1000 * DAY_MILLIS);

    fn backed_up() -> ReadHistory {
        let mut history = ReadHistory::default();
        history.observe(START, Some(START));
        history
    }

    #[test]
    fn budgets_stretch_only_the_automatic_interval() {
        for (took_millis, added_bytes, expected) in [
            (200, 50_000, (5, ReadLimit::Interval)),
            (200, 30 << 20, (5, ReadLimit::Interval)),
            (30_000, 1 << 20, (25, ReadLimit::Load)),
            (30_000, 256 << 20, (24 * 60, ReadLimit::Storage)),
        ] {
            let mut history = backed_up();
            history.record_read(START, took_millis, added_bytes);
            let (wait, limit) = history.wait_millis(AUTO);
            assert_eq!(((wait + 1) / MINUTE, limit), expected);
            let fixed = ReadInterval { is_auto: false, ..AUTO };
            assert_eq!(history.wait_millis(fixed), (AUTO.millis, ReadLimit::Interval));
        }
    }

    #[test]
    fn first_backup_is_free() {
        let mut history = ReadHistory::default();
        history.observe(START, None);
        assert!(!history.is_due(AUTO, START), "the first backup has its own trigger");
        history.record_read(START, 0, 1 << 30);
        assert_eq!(history.wait_millis(AUTO).1, ReadLimit::Interval);
    }

    #[test]
    fn failures_back_off_until_any_backup_reads_the_source() {
        let mut history = backed_up();
        let waits = [(); 6].map(|()| {
            history.record_failure(START);
            history.wait_millis(AUTO).0 / MINUTE
        });
        assert_eq!(waits, [5, 10, 20, 40, 60, 60]);
        let later = START.plus_millis(MINUTE);
        history.observe(later, Some(later));
        assert!(!history.is_due(AUTO, later.plus_millis(AUTO.millis - 1)));
        assert!(history.is_due(AUTO, later.plus_millis(AUTO.millis)));
    }

    #[test]
    fn clock_that_was_ahead_does_not_suspend_reads() {
        let (mut history, ahead) = (backed_up(), START.plus_millis(365 * DAY_MILLIS));
        history.record_read(ahead, 0, 1 << 20);
        for now in [START, START.plus_millis(AUTO.millis)] {
            history.observe(now, Some(ahead));
            assert_eq!(history.is_due(AUTO, now), now > START);
        }
    }

    #[test]
    fn reads_exceed_the_budget_by_at_most_one_snapshot() {
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let bytes_max = 1_u64 << random.u32(16..31);
            let (mut history, mut read) = (backed_up(), START);
            let mut reads: Vec<(LogTime, u64)> = Vec::new();
            let mut idle_from = START;
            for minute in 0..7 * 24 * 60 {
                let now = START.plus_millis(minute * MINUTE);
                // A scheduled backup.
                read = if random.u32(..1000) == 0 { now } else { read };
                history.observe(now, Some(read));
                if !history.is_due(AUTO, now) {
                    continue;
                }
                if random.u32(..10) == 0 {
                    history.record_failure(now);
                    continue;
                }
                let recent = reads.iter().rev();
                let recent = recent.take_while(|(at, _)| now.millis_since(*at) <= DAY_MILLIS);
                let spent: u64 = recent.map(|(_, bytes)| bytes).sum();
                assert!(spent <= DAILY_BYTES && now >= idle_from, "seed {seed}: {spent}");
                let (took_millis, bytes) = (random.u64(..20_000), random.u64(..bytes_max));
                history.record_read(now, took_millis, bytes);
                reads.push((now, bytes));
                (read, idle_from) = (now, now.plus_millis(took_millis * LOAD_DIVISOR));
            }
            assert!(reads.len() > 1, "seed {seed}");
        }
    }
}
