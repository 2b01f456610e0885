//! Sessions for writes that come without one. A write is sent again when the leader changes, so it needs a
//! number; and the state keeps each session for a day, so one for each write would fill it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use proto_types::SessionId;
use proto_types::env::Random;

/// The sessions that nobody uses now, each with its last number.
#[derive(Default)]
pub(crate) struct Lender(Mutex<Vec<(SessionId, u64)>>);

/// A session of one write alone, until this is dropped: no other one overtakes it.
pub(super) struct Lent<'a> {
    lender: &'a Lender,
    pub(super) write: (SessionId, u64),
}

impl Lender {
    fn idle(&self) -> MutexGuard<'_, Vec<(SessionId, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn lend(&self, random: &dyn Random) -> Lent<'_> {
        let (session, last) = self.idle().pop().unwrap_or_else(|| (SessionId::random(random), 0));
        Lent { lender: self, write: (session, last + 1) }
    }
}

impl Lent<'_> {
    /// The state has forgotten this session.
    pub(super) fn begin_anew(&mut self, random: &dyn Random) {
        self.write = (SessionId::random(random), 1);
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        self.lender.idle().push(self.write);
    }
}

#[cfg(test)]
mod tests {
    use proto_types::env::SystemRandom;

    use super::*;

    #[test]
    fn there_are_as_many_sessions_as_writes_at_one_time() {
        let lender = Lender::default();
        let first = lender.lend(&SystemRandom).write;
        let (second, beside) = (lender.lend(&SystemRandom), lender.lend(&SystemRandom));
        assert_eq!((first.1, second.write), (1, (first.0, 2)));
        assert!(beside.write.0 != first.0 && beside.write.1 == 1);
    }
}
