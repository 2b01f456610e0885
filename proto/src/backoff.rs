//! Exponential backoff for loops that never give up.

use std::time::Duration;

pub use backon::ExponentialBackoff;
use backon::{BackoffBuilder, ExponentialBuilder};

fn endless(min: Duration, max: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new().with_min_delay(min).with_max_delay(max).without_max_times()
}

/// Returns endless delays that double from `min` to `max`.
pub fn doubling(min: Duration, max: Duration) -> ExponentialBackoff {
    endless(min, max).build()
}

/// Like [`doubling`], with jitter, so that many clients do not retry at once.
pub fn retry_delays(min: Duration, max: Duration) -> ExponentialBackoff {
    endless(min, max).with_jitter().build()
}
