//! Limits the rate of backups and drills that the coordinators request.

use std::time::Duration;

use proto::env::Env;

/// Allows a burst of requests, and then one per interval.
pub(super) struct RateLimit {
    burst: u64,
    interval_millis: u64,
    /// The monotonic time at which a whole burst is allowed again.
    refilled_millis: u64,
}

impl RateLimit {
    pub(super) const fn new(burst: u64, interval: Duration) -> Self {
        Self { burst, interval_millis: interval.as_secs() * 1000, refilled_millis: 0 }
    }

    /// Counts a request, and returns how many milliseconds it must wait.
    fn admit(&mut self, now_millis: u64) -> u64 {
        self.refilled_millis = self.refilled_millis.max(now_millis) + self.interval_millis;
        (self.refilled_millis - now_millis).saturating_sub(self.burst * self.interval_millis)
    }

    /// Waits until the next request is allowed.
    pub(super) async fn wait(&mut self, env: &Env, work: &str) {
        let delay = Duration::from_millis(self.admit(env.clock.elapsed_millis()));
        if !delay.is_zero() {
            let seconds = delay.as_secs();
            tracing::warn!(
                work,
                seconds,
                "too many requests from the coordinators; delaying this one"
            );
            tokio::time::sleep(delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_allows_a_burst_then_one_per_interval() {
        let mut limit = RateLimit::new(3, Duration::from_secs(10));
        let delays = [0, 0, 0, 0, 10_000, 25_000, 500_000, 500_000].map(|now| limit.admit(now));
        assert_eq!(delays, [0, 0, 0, 10_000, 10_000, 5_000, 0, 0]);
    }
}
