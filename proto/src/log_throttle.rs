//! Rate limiting for repeated log messages. The first occurrence is logged, and later ones are
//! logged with a count, at intervals that double from a minute to an hour.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use proto_types::lock;

use crate::backoff::{ExponentialBackoff, doubling};

const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Throttles one kind of log message, separately for each key `K`. The set of keys must be small.
#[derive(Debug, Default)]
pub struct LogThrottle<K = ()>(Mutex<BTreeMap<K, ThrottleState>>);

#[derive(Debug)]
struct ThrottleState {
    intervals: ExponentialBackoff,
    due: Duration,
    count: u64,
}

impl<K: Ord> LogThrottle<K> {
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records an occurrence for the key. If a message is due, returns the number of occurrences
    /// since the last one.
    pub fn due(&self, of: K) -> Option<u64> {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        self.due_at(of, START.elapsed())
    }

    /// Like [`Self::due`], with the time of another monotonic clock.
    pub fn due_at(&self, of: K, now: Duration) -> Option<u64> {
        let mut all = lock(&self.0);
        let intervals = || doubling(INTERVAL_MIN, INTERVAL_MAX);
        let new = || ThrottleState { intervals: intervals(), due: now, count: 0 };
        let state = all.entry(of).or_insert_with(new);
        state.count += 1;
        // After a quiet hour, this is a new problem.
        if now.checked_sub(state.due)? > INTERVAL_MAX {
            state.intervals = intervals();
        }
        state.due = now + state.intervals.next().unwrap_or(INTERVAL_MAX);
        Some(std::mem::take(&mut state.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_logged_first_then_with_backoff() {
        let throttle = LogThrottle::new();
        let due = |of, minute: u64| throttle.due_at(of, Duration::from_secs(minute * 60));
        let minutes: Vec<u64> = (0..200).filter(|minute| due("a", *minute).is_some()).collect();
        assert_eq!(minutes, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert_eq!(due("b", 200), Some(1));
        assert_eq!([due("a", 400), due("a", 401)], [Some(17), Some(1)]);
    }
}
