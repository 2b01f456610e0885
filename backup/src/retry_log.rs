//! Retry backoff and throttled logging of repeated failures. The log gets one line at the first
//! failure, occasional lines while it persists, and one on recovery.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use proto_types::env::Clock;
use proto_types::{Code, lock};

/// Interval between the first two log lines. It doubles after each line.
const LOG_INTERVAL_MIN_MS: u64 = 60_000;
const LOG_INTERVAL_MAX_MS: u64 = 60 * 60_000;

/// Returns an endless exponential backoff with jitter.
pub fn retry_delays(min: Duration, max: Duration) -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(min)
        .with_max_delay(max)
        .with_jitter()
        .without_max_times()
        .build()
}

/// An ongoing failure: its code, its start time, and when to log it again.
#[derive(Debug, Clone, Copy)]
struct OngoingFailure {
    code: Code,
    since_ms: u64,
    again_ms: u64,
    pause_ms: u64,
}

impl OngoingFailure {
    /// Records another failure, and returns whether to log it.
    fn next(before: Option<Self>, code: Code, now_ms: u64) -> (Self, bool) {
        match before {
            Some(wait) if wait.code == code && now_ms < wait.again_ms => (wait, false),
            Some(wait) if wait.code == code => {
                let pause_ms = (wait.pause_ms * 2).min(LOG_INTERVAL_MAX_MS);
                (Self { again_ms: now_ms + pause_ms, pause_ms, ..wait }, true)
            }
            // A different error code is logged immediately.
            before => {
                let since_ms = before.map_or(now_ms, |wait| wait.since_ms);
                let again_ms = now_ms + LOG_INTERVAL_MIN_MS;
                (Self { code, since_ms, again_ms, pause_ms: LOG_INTERVAL_MIN_MS }, true)
            }
        }
    }
}

/// Tracks and logs the failures of one operation that is retried until it succeeds, across backups.
#[derive(Clone)]
pub struct RetryLog {
    what: Arc<str>,
    clock: Arc<dyn Clock>,
    now: Arc<Mutex<Option<OngoingFailure>>>,
}

impl RetryLog {
    /// Creates a tracker. `what` names the operation in logs.
    pub fn new(what: &str, clock: Arc<dyn Clock>) -> Self {
        Self { what: what.into(), clock, now: Arc::default() }
    }

    /// Records a failure. If it should be logged, returns the number of seconds since the first
    /// failure.
    pub fn record_failure(&self, code: Code) -> Option<u64> {
        let now_ms = self.clock.elapsed_millis();
        let mut wait = lock(&self.now);
        let (next, should_log) = OngoingFailure::next(*wait, code, now_ms);
        *wait = Some(next);
        should_log.then(|| now_ms.saturating_sub(next.since_ms) / 1000)
    }

    /// Records a failure that will be retried, and logs it unless it is throttled.
    pub fn failed(&self, code: Code, error: &dyn Display) {
        if let Some(seconds) = self.record_failure(code) {
            tracing::warn!(
                what = &*self.what, %code, %error, seconds, help = help(code),
                "operation failed; retrying automatically"
            );
        }
    }

    /// Returns whether the operation has failed since its last success.
    pub fn is_failing(&self) -> bool {
        lock(&self.now).is_some()
    }

    /// Records a success, and logs the recovery if the operation was failing.
    pub fn succeeded(&self) {
        let wait = lock(&self.now).take();
        if let Some(wait) = wait {
            let seconds = self.clock.elapsed_millis().saturating_sub(wait.since_ms) / 1000;
            tracing::info!(what = &*self.what, seconds, "recovered after retrying");
        }
    }
}

/// Returns a suggested fix for errors whose message does not include one.
const fn help(code: Code) -> &'static str {
    match code {
        Code::Unauthenticated => {
            "check the clocks. If they are correct, re-enroll the agent: create a token with \
             `strongroom cluster enroll NAME --again`, then run `strongroom agent enroll TOKEN \
             --dir DIR`. The running agent loads the new certificate"
        }
        Code::ClusterNotFound => {
            "if the cluster was deleted permanently, stop this agent. Otherwise, create a token \
             with `strongroom cluster enroll NAME`, then run `strongroom agent enroll TOKEN --dir \
             DIR`"
        }
        Code::WrongFleet => {
            "check that `coordinators` in agent.toml lists the coordinators of this agent's fleet"
        }
        Code::WrongKey => "compare the key fingerprints before you change anything",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_logged_with_backoff_and_on_new_cause() {
        let minute = 60_000;
        let mut wait = None;
        let mut logged_minutes = Vec::new();
        for second in 0..4 * 3600 {
            let (next, should_log) = OngoingFailure::next(wait, Code::Unavailable, second * 1000);
            wait = Some(next);
            logged_minutes.extend(should_log.then_some(second * 1000 / minute));
        }
        assert_eq!(logged_minutes, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        let (other, should_log) = OngoingFailure::next(wait, Code::NoSpace, 240 * minute);
        assert!(should_log && other.since_ms == 0, "{other:?}");
        assert!(!OngoingFailure::next(Some(other), Code::NoSpace, 240 * minute + 1).1);
    }

    #[test]
    fn pauses_grow_to_the_maximum_and_never_end() {
        let seconds = |s| Duration::from_secs(s);
        let pauses: Vec<Duration> = retry_delays(seconds(1), seconds(30)).take(100).collect();
        assert!(
            pauses[0] < seconds(3) && pauses[20..].iter().all(|p| *p >= seconds(30)),
            "{pauses:?}"
        );
    }
}
