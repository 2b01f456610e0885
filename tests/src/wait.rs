//! Polling helpers that wait until a condition holds or a deadline passes. Tests use them instead
//! of fixed sleeps.

use std::time::Duration;

use tokio::time::Instant;

/// The default timeout. It is generous enough for operations that take seconds on an idle machine
/// to finish on a busy one.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Minimum and maximum delay between polls. Expensive checks, such as those that run a program, and
/// long waits are polled less often so that they do not starve the awaited operation.
const POLL_DELAY_RANGE: (Duration, Duration) =
    (Duration::from_millis(25), Duration::from_millis(500));

/// Polls `ask` until it returns `Some`. Panics after [`WAIT_TIMEOUT`].
pub async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Option<T>) -> T {
    until_with_timeout(WAIT_TIMEOUT, what, ask).await
}

/// Polls `ask` until it returns `Some`. Panics after `deadline`.
pub async fn until_with_timeout<T>(
    deadline: Duration,
    what: &str,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> T {
    let started = Instant::now();
    loop {
        let asked = Instant::now();
        if let Some(found) = ask().await {
            return found;
        }
        assert!(started.elapsed() < deadline, "not so after {deadline:?}: {what}");
        let delay = (asked.elapsed() * 3).max(started.elapsed() / 8);
        tokio::time::sleep(delay.clamp(POLL_DELAY_RANGE.0, POLL_DELAY_RANGE.1)).await;
    }
}

/// Polls `ask` until it returns true. Panics after [`WAIT_TIMEOUT`].
pub async fn until_true(what: &str, mut ask: impl AsyncFnMut() -> bool) {
    until(what, async || ask().await.then_some(())).await;
}
