//! Pool of client sessions for writes that arrive without one.
//!
//! A write is resent when the leader changes, so it needs a session and a sequence number for
//! deduplication. The state keeps each session for a day, so a new session per write would fill the
//! session table.

use std::sync::{Mutex, MutexGuard};

use proto_types::env::Random;
use proto_types::{SessionId, lock};

/// The idle sessions, each with its last sequence number.
#[derive(Default)]
pub(crate) struct SessionPool(Mutex<Vec<(SessionId, u64)>>);

/// Exclusive use of a session for one write, so that no other write overtakes it. Dropping it
/// returns the session to the pool.
pub(crate) struct PooledSession<'a> {
    session_pool: &'a SessionPool,
    pub(crate) write: (SessionId, u64),
}

impl SessionPool {
    fn idle(&self) -> MutexGuard<'_, Vec<(SessionId, u64)>> {
        lock(&self.0)
    }

    pub(crate) fn acquire(&self, random: &dyn Random) -> PooledSession<'_> {
        let (session, last) = self.idle().pop().unwrap_or_else(|| (SessionId::random(random), 0));
        PooledSession { session_pool: self, write: (session, last + 1) }
    }
}

impl PooledSession<'_> {
    /// Switches to a new session after the current one has expired.
    pub(crate) fn reset(&mut self, random: &dyn Random) {
        self.write = (SessionId::random(random), 1);
    }
}

impl Drop for PooledSession<'_> {
    fn drop(&mut self) {
        self.session_pool.idle().push(self.write);
    }
}

#[cfg(test)]
mod tests {
    use proto_types::env::SystemRandom;

    use super::*;

    #[test]
    fn there_is_one_session_per_concurrent_write() {
        let session_pool = SessionPool::default();
        let first = session_pool.acquire(&SystemRandom).write;
        let (second, beside) =
            (session_pool.acquire(&SystemRandom), session_pool.acquire(&SystemRandom));
        assert_eq!((first.1, second.write), (1, (first.0, 2)));
        assert!(beside.write.0 != first.0 && beside.write.1 == 1);
    }
}
