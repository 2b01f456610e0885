//! Adapts the number of concurrent requests to a server that rejects some with 429.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto_types::lock;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The initial limit, which is more than a restore uses.
const CONCURRENCY_MAX: usize = 256;
/// The number of accepted requests after which the limit grows by one.
const GROWTH_INTERVAL: usize = 32;
/// How long the server may reject every request before they fail.
const PATIENCE: Duration = Duration::from_secs(120);

/// A concurrency limit that drops at once to the load that the server accepts, and grows slowly.
pub(crate) struct RequestThrottle {
    seats: Semaphore,
    limit: AtomicUsize,
    accepted: AtomicUsize,
    /// The time of the first rejection since the last accepted request.
    rejected_since: Mutex<Option<Instant>>,
}

impl Default for RequestThrottle {
    fn default() -> Self {
        Self {
            seats: Semaphore::new(CONCURRENCY_MAX),
            limit: AtomicUsize::new(CONCURRENCY_MAX),
            accepted: AtomicUsize::default(),
            rejected_since: Mutex::default(),
        }
    }
}

impl RequestThrottle {
    /// Sends a request until the server runs it. `delay` returns how long to wait after a response
    /// that is a rejection.
    pub(crate) async fn run<T, F: Future<Output = T>>(
        &self,
        mut send: impl FnMut() -> F,
        delay: impl Fn(&T) -> Option<Duration>,
    ) -> T {
        loop {
            let mut seat = self.seats.acquire().await.ok();
            let response = send().await;
            let Some(delay) = delay(&response) else {
                *lock(&self.rejected_since) = None;
                let accepted = self.accepted.fetch_add(1, Ordering::Relaxed) + 1;
                let grown = |limit: usize| (limit < CONCURRENCY_MAX).then_some(limit + 1);
                if accepted.is_multiple_of(GROWTH_INTERVAL) && self.set_limit(grown) {
                    self.seats.add_permits(1);
                }
                return response;
            };
            // Only the other requests in flight keep their seats. The last seat waits instead.
            self.limit.fetch_sub(self.seats.forget_permits(CONCURRENCY_MAX), Ordering::Relaxed);
            if let Some(seat) = seat.take_if(|_| self.set_limit(|it| (it > 1).then(|| it - 1))) {
                seat.forget();
            }
            if lock(&self.rejected_since).get_or_insert_with(Instant::now).elapsed() > PATIENCE {
                return response;
            }
            tokio::time::sleep(delay).await;
        }
    }

    fn set_limit(&self, change: impl FnMut(usize) -> Option<usize>) -> bool {
        self.limit.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::{StreamExt, stream};

    use super::*;

    /// Sends 1,000 requests to a server with this many seats. Returns the numbers of accepted
    /// requests and of rejections.
    async fn send_to(seats: usize) -> (usize, usize) {
        let (throttle, busy, rejections) = (RequestThrottle::default(), Cell::new(0), Cell::new(0));
        let send = || async {
            let is_accepted = busy.get() < seats;
            let counter = if is_accepted { &busy } else { &rejections };
            counter.set(counter.get() + 1);
            tokio::time::sleep(Duration::from_millis(if is_accepted { 20 } else { 1 })).await;
            busy.set(busy.get() - usize::from(is_accepted));
            is_accepted
        };
        let delay = |is_accepted: &bool| (!is_accepted).then_some(Duration::from_secs(1));
        let requests = stream::iter(0..1000).map(|_| throttle.run(send, delay));
        let results: Vec<bool> = requests.buffer_unordered(128).collect().await;
        (results.into_iter().filter(|it| *it).count(), rejections.get())
    }

    #[tokio::test(start_paused = true)]
    async fn throttled_requests_slow_down_and_finish() {
        assert_eq!(send_to(128).await, (1000, 0));
        for seats in [1, 3, 40] {
            let (accepted, rejections) = send_to(seats).await;
            assert!(accepted == 1000 && rejections < 170, "{seats}: {accepted}, {rejections}");
        }
        assert_eq!(send_to(0).await.0, 0);
    }
}
