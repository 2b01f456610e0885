//! Repeats requests until Vault's active node handles them. A load balancer may pick another node
//! for every request, including a sealed or unreachable one, so finding the active node once is
//! not enough.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::{Method, StatusCode};

/// With five nodes picked at random, one request in 45,000 never reaches the active node.
const REDIRECTS_MAX: u32 = 48;
const REDIRECT_DELAY: Duration = Duration::from_millis(5);
/// A failed attempt that takes this long has probably timed out.
const SLOW_ATTEMPT: Duration = Duration::from_secs(4);
const SLOW_ATTEMPTS_MAX: u32 = 3;
/// How long a standby node may lag behind a write.
const STANDBY_LAG_MAX: Duration = Duration::from_secs(2);
const STANDBY_LAG_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Decides which responses may have come from a standby node. Only requests that had no effect are
/// repeated.
#[derive(Default)]
pub(super) struct ActiveNodeRetry {
    last_write: Mutex<Option<Instant>>,
}

impl ActiveNodeRetry {
    /// Records the response to attempt number `attempt`. Returns the delay before the next
    /// attempt, or `None` if the response is final.
    ///
    /// A Vault standby forwards or redirects a request. An OpenBao standby first evaluates it
    /// against its own copy of the data, and so may reject a write that depends on a recent one.
    pub(super) fn delay(
        &self,
        method: &Method,
        status: StatusCode,
        attempt: u32,
    ) -> Option<Duration> {
        if let Some(delay) = Self::redirect_delay(status, attempt) {
            return Some(delay);
        }
        if method == Method::GET || method == "LIST" {
            return None;
        }
        let mut last_write = self.last_write.lock().unwrap_or_else(PoisonError::into_inner);
        if status.is_success() {
            *last_write = Some(Instant::now());
        }
        let may_lag = last_write.is_some_and(|at| at.elapsed() < STANDBY_LAG_MAX);
        (may_lag && matches!(status.as_u16(), 400 | 403 | 404)).then_some(STANDBY_LAG_RETRY_DELAY)
    }

    /// Like [`Self::delay`], for snapshot requests, which a standby node always redirects.
    pub(super) fn redirect_delay(status: StatusCode, attempt: u32) -> Option<Duration> {
        (status == StatusCode::TEMPORARY_REDIRECT && attempt < REDIRECTS_MAX)
            .then_some(REDIRECT_DELAY)
    }

    /// Like [`Self::delay`], for a request that is safe to repeat and may have reached a sealed,
    /// uninitialized or unreachable node. `status` is `None` if there was no response.
    pub(super) fn outage_delay(status: Option<StatusCode>, attempt: u32) -> Option<Duration> {
        let is_outage = status.is_none_or(|status| matches!(status.as_u16(), 502..=504));
        (is_outage && attempt < REDIRECTS_MAX).then_some(REDIRECT_DELAY)
    }
}

/// Limits the time spent on nodes that do not respond, while allowing many attempts that fail fast.
#[derive(Default)]
pub struct TimeoutBudget {
    slow_attempts: u32,
}

impl TimeoutBudget {
    /// Records a failed attempt that started at `began`.
    pub fn record(&mut self, began: Instant) {
        self.slow_attempts += u32::from(began.elapsed() >= SLOW_ATTEMPT);
    }

    /// Returns whether too many attempts have timed out.
    pub const fn is_spent(&self) -> bool {
        self.slow_attempts >= SLOW_ATTEMPTS_MAX
    }
}
