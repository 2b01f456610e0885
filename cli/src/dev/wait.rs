//! Polls for a condition with a timeout, instead of sleeping for a fixed time.

use std::time::Duration;

use client::{Error, Result};
use proto_types::Code;
use tokio::time::MissedTickBehavior;

/// Short, because each poll is a local call or reads a few lines.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Polls `look` until it returns a value or fails. On a timeout, returns `DEADLINE_EXCEEDED` with
/// the description `fact`.
pub(super) async fn until<T, F>(fact: &str, deadline: Duration, mut look: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<Option<T>>,
{
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let looking = async {
        loop {
            ticks.tick().await;
            if let Some(found) = look().await? {
                return Ok(found);
            }
        }
    };
    match tokio::time::timeout(deadline, looking).await {
        Ok(found) => found,
        Err(_) => Err(Error::new(
            Code::DeadlineExceeded,
            format!("timed out after {} s waiting for {fact}", deadline.as_secs()),
        )),
    }
}
