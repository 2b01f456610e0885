//! Polling helpers that wait until a condition holds or a deadline passes. Tests use them instead
//! of fixed sleeps.

use std::time::{Duration, Instant};

/// The default timeout. It is generous enough for operations that take seconds on an idle machine
/// to finish on a busy one.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// Minimum and maximum delay between polls. Expensive checks, such as those that run a program, are
/// polled less often so that they do not starve the awaited operation.
const PAUSE: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(500));

/// Polls `ask` until it returns `Some`. Panics after [`PATIENCE`].
pub async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Option<T>) -> T {
    until_in(PATIENCE, what, ask).await
}

/// Polls `ask` until it returns `Some`. Panics after `deadline`.
pub async fn until_in<T>(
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
        tokio::time::sleep((asked.elapsed() * 3).clamp(PAUSE.0, PAUSE.1)).await;
    }
}

/// Polls `ask` until it returns true. Panics after [`PATIENCE`].
pub async fn until_so(what: &str, mut ask: impl AsyncFnMut() -> bool) {
    until(what, async || ask().await.then_some(())).await;
}
