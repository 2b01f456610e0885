//! Rate limiting for repeated log messages. The first occurrence is logged, and later ones are
//! logged periodically with a count.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use proto_types::lock;

/// Minimum interval between log messages for one key.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Throttles one kind of log message, separately for each key `K`. The set of keys must be small.
#[derive(Debug)]
pub struct LogThrottle<K = ()>(Mutex<BTreeMap<K, ThrottleState>>);

#[derive(Debug, Default)]
struct ThrottleState {
    logged_at: Option<Instant>,
    since: u64,
}

impl<K: Ord> Default for LogThrottle<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord> LogThrottle<K> {
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records an occurrence for the key. If a message is due, returns the number of occurrences
    /// since the last one.
    pub fn due(&self, of: K) -> Option<u64> {
        self.due_at(of, Instant::now())
    }

    fn due_at(&self, of: K, now: Instant) -> Option<u64> {
        let mut all = lock(&self.0);
        let counted = all.entry(of).or_default();
        counted.since += 1;
        if counted.logged_at.is_some_and(|at| now.duration_since(at) < LOG_INTERVAL) {
            return None;
        }
        counted.logged_at = Some(now);
        Some(std::mem::take(&mut counted.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_logged_first_then_every_minute() {
        let (seldom, begin) = (LogThrottle::new(), Instant::now());
        let due = |of, seconds| seldom.due_at(of, begin + Duration::from_secs(seconds));
        let counts: Vec<u64> = (0..180).filter_map(|seconds| due("a", seconds)).collect();
        assert_eq!(counts, [1, 60, 60]);
        assert_eq!(due("b", 180), Some(1));
    }
}
