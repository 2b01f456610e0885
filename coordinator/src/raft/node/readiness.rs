//! Decides whether this coordinator is ready, for `/ready`.
//!
//! A rolling update stops the next coordinator as soon as this one is ready, so a ready coordinator
//! must be able to take that one's place in the quorum.

/// The reason why a coordinator is not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotReady {
    #[error("shutting down")]
    Stopping,
    #[error("this coordinator is the leader, but a quorum does not respond")]
    NoQuorum,
    #[error("no leader has reached this coordinator recently")]
    NoLeader,
    #[error("catching up with the Raft log")]
    CatchingUp,
    #[error("the fleet is still being initialized or upgraded; see the log")]
    Initializing,
    #[error("waiting to be promoted to a voter")]
    AwaitingPromotion,
}

/// The state that readiness depends on.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadinessInput {
    pub(crate) is_stopping: bool,
    pub(crate) is_leader: bool,
    /// Whether a quorum has recently responded to this node as the leader.
    pub(crate) has_quorum: bool,
    /// Whether this node has applied an entry that it appended as the current leader, and therefore
    /// all entries of earlier leaders.
    pub(crate) has_applied_own_entry: bool,
    /// Whether another leader has recently reached this node.
    pub(crate) has_leader_contact: bool,
    /// Whether this node has applied a recent commit index of another leader.
    pub(crate) is_caught_up: bool,
    /// Whether the fleet has yet to reach its feature level, or to record its identity, its CA or its
    /// first admin.
    pub(crate) awaits_initialization: bool,
    /// Whether this node is a learner that will be promoted automatically.
    pub(crate) awaits_promotion: bool,
}

impl ReadinessInput {
    pub(crate) const fn evaluate(self) -> Result<(), NotReady> {
        let leads = self.is_leader && self.has_quorum;
        // A new leader still counts as a follower of the previous one, so a transfer leaves no gap.
        let follows = self.has_leader_contact && self.is_caught_up;
        if self.is_stopping {
            Err(NotReady::Stopping)
        } else if follows || (leads && self.has_applied_own_entry) {
            if self.awaits_initialization {
                Err(NotReady::Initializing)
            } else if self.awaits_promotion {
                Err(NotReady::AwaitingPromotion)
            } else {
                Ok(())
            }
        } else if leads || self.has_leader_contact {
            Err(NotReady::CatchingUp)
        } else if self.is_leader {
            Err(NotReady::NoQuorum)
        } else {
            Err(NotReady::NoLeader)
        }
    }
}

/// Measures how far a follower is behind the leader, in time.
///
/// Under continuous writes, a follower has rarely applied the latest commit index. It therefore
/// keeps one index as its target, and takes a new one after it has applied that one.
#[derive(Debug, Default)]
pub(crate) struct CatchUpTracker {
    /// A commit index of the leader, and the time at which it arrived.
    target: Option<(u64, u64)>,
    /// The time at which the previous target arrived.
    reached_ms: Option<u64>,
}

impl CatchUpTracker {
    /// Records the commit index in a message from the leader.
    pub(crate) fn record(&mut self, committed: u64, applied: u64, now_ms: u64) {
        if self.target.is_none_or(|(index, _)| applied >= index) {
            self.reached_ms = self.target.replace((committed, now_ms)).map(|(_, at_ms)| at_ms);
        }
    }

    /// Returns the age of the newest target that has been applied, if there is one.
    pub(crate) fn lag_ms(&self, applied: u64, now_ms: u64) -> Option<u64> {
        let reached = self.target.filter(|(index, _)| applied >= *index).map(|(_, at_ms)| at_ms);
        reached.or(self.reached_ms).map(|at_ms| now_ms.saturating_sub(at_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::NotReady::{
        AwaitingPromotion, CatchingUp, Initializing, NoLeader, NoQuorum, Stopping,
    };
    use super::*;

    #[test]
    fn only_a_working_member_of_the_quorum_is_ready() {
        let started = ReadinessInput::default();
        let follower = ReadinessInput { has_leader_contact: true, is_caught_up: true, ..started };
        let elected = ReadinessInput { is_leader: true, has_quorum: true, ..started };
        let leader = ReadinessInput { has_applied_own_entry: true, ..elected };
        for (input, expected) in [
            (started, Err(NoLeader)),
            (follower, Ok(())),
            (ReadinessInput { has_leader_contact: false, ..follower }, Err(NoLeader)),
            (ReadinessInput { is_caught_up: false, ..follower }, Err(CatchingUp)),
            (ReadinessInput { awaits_promotion: true, ..follower }, Err(AwaitingPromotion)),
            (ReadinessInput { is_stopping: true, ..follower }, Err(Stopping)),
            // Leadership has just been transferred to this node.
            (ReadinessInput { is_leader: true, ..follower }, Ok(())),
            (elected, Err(CatchingUp)),
            (leader, Ok(())),
            (ReadinessInput { awaits_initialization: true, ..leader }, Err(Initializing)),
            (ReadinessInput { has_quorum: false, ..leader }, Err(NoQuorum)),
            (ReadinessInput { is_stopping: true, ..leader }, Err(Stopping)),
        ] {
            assert_eq!(input.evaluate(), expected, "{input:?}");
        }
    }

    #[test]
    fn a_restarted_node_must_apply_the_first_commit_index() {
        let mut tracker = CatchUpTracker::default();
        assert_eq!(tracker.lag_ms(90, 0), None);
        tracker.record(100, 90, 1000);
        tracker.record(120, 95, 1200);
        assert_eq!(tracker.lag_ms(99, 1300), None);
        assert_eq!(tracker.lag_ms(100, 1300), Some(300));
    }

    #[test]
    fn continuous_writes_do_not_increase_the_lag() {
        let mut tracker = CatchUpTracker::default();
        // The follower is always 500 entries and 50 ms behind.
        for step in 1..1000 {
            let (applied, now_ms) = (step * 100, step * 10);
            tracker.record(applied + 500, applied, now_ms);
            assert!(step <= 5 || tracker.lag_ms(applied, now_ms).unwrap() < 100, "{step}");
        }
    }

    #[test]
    fn the_lag_grows_while_nothing_is_applied() {
        let mut tracker = CatchUpTracker::default();
        for step in 0..=10 {
            tracker.record(100 + step, 100, step * 1000);
        }
        assert_eq!(tracker.lag_ms(100, 10_000), Some(10_000));
    }
}
