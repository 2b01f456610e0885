//! Throttled logging of repeated failures. The log gets one line at the first
//! failure, occasional lines while it persists, and one on recovery.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proto::log_throttle::LogThrottle;
use proto_types::env::Clock;
use proto_types::{Code, lock};

/// An ongoing failure: its latest code, and its start time.
struct OngoingFailure {
    code: Code,
    since_ms: u64,
    throttle: LogThrottle,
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
        let new = |since_ms| OngoingFailure { code, since_ms, throttle: LogThrottle::new() };
        let failure = wait.get_or_insert_with(|| new(now_ms));
        // A different error code is logged immediately.
        if failure.code != code {
            *failure = new(failure.since_ms);
        }
        failure.throttle.due_at((), Duration::from_millis(now_ms))?;
        Some(now_ms.saturating_sub(failure.since_ms) / 1000)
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
    fn a_failure_is_logged_once_for_each_new_cause() {
        let log = RetryLog::new("test", Arc::new(proto_types::env::SystemClock));
        let is_logged = |code| log.record_failure(code).is_some();
        let codes = [Code::Unavailable, Code::Unavailable, Code::NoSpace, Code::NoSpace];
        assert_eq!(codes.map(is_logged), [true, false, true, false]);
        log.succeeded();
        assert!(is_logged(Code::NoSpace));
    }
}
