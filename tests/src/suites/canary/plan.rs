//! Chooses the fault for one round of the coordinator snapshot consistency test, deterministically
//! from a seed.

/// A fault that is injected while a snapshot is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanaryFault {
    /// The leader is paused before the save, until a new leader has acknowledged writes. The old
    /// leader is then asked for the snapshot and resumed.
    OldLeaderAsked,
    /// The leader is paused, possibly past an election, and resumes with the stream still open.
    LeaderPaused,
    /// The leader is killed with SIGKILL.
    LeaderKilled,
    /// Both followers are paused, which isolates the leader.
    LeaderCutOff,
    /// A user transfers leadership to another node.
    LeaderMoved,
    /// Leadership is transferred away and back, so the same node leads in a later term.
    LeaderMovedAndBack,
    /// One follower is paused.
    FollowerPaused,
    /// One follower is killed with SIGKILL. It may be the node that forwards the stream.
    FollowerKilled,
    /// The `snapshot save` process is killed with SIGKILL.
    SaverKilled,
    /// No fault.
    Nothing,
}

impl CanaryFault {
    /// All faults. Those most likely to expose an incorrect snapshot come first, so that short runs
    /// include them.
    pub const ALL: [Self; 10] = [
        Self::OldLeaderAsked,
        Self::LeaderPaused,
        Self::LeaderKilled,
        Self::LeaderMovedAndBack,
        Self::LeaderCutOff,
        Self::FollowerKilled,
        Self::SaverKilled,
        Self::LeaderMoved,
        Self::FollowerPaused,
        Self::Nothing,
    ];
}

/// Parameters of one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CanaryRoundPlan {
    /// The fault to inject.
    pub happening: CanaryFault,
    /// Delay between the start of the save and the fault, in thousandths of the undisturbed save
    /// duration.
    pub moment: u32,
    /// Duration of a pause, in milliseconds.
    pub pause_ms: u64,
    /// Duration of an undisturbed save, in milliseconds. It is set through `--limit-rate`.
    pub save_ms: u64,
    /// The node to ask for the snapshot: 0 for the leader, 1 or 2 for a follower.
    pub via: usize,
    /// Index of the follower that the fault targets.
    pub whom: usize,
}

impl CanaryRoundPlan {
    /// Generates the plan for a round.
    pub fn generate(seed: u64, round: u32) -> Self {
        // Seed each round separately, so that a single round can be rerun.
        let mut random = fastrand::Rng::with_seed(seed ^ (u64::from(round) + 1) << 32);
        let kind = round as usize % CanaryFault::ALL.len();
        Self {
            happening: CanaryFault::ALL[kind],
            moment: random.u32(0..1100),
            // Ranges from too short to notice to well past an election, which takes up to 1.2 s
            // here.
            pause_ms: random.u64(100..2500),
            save_ms: random.u64(400..1500),
            via: random.usize(0..3),
            whom: random.usize(0..2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canary_plans_are_reproducible_and_vary_by_round() {
        assert_eq!(CanaryRoundPlan::generate(7, 3), CanaryRoundPlan::generate(7, 3));
        assert_ne!(
            CanaryRoundPlan::generate(7, 3),
            CanaryRoundPlan {
                happening: CanaryFault::LeaderMovedAndBack,
                ..CanaryRoundPlan::generate(7, 13)
            }
        );
        assert_ne!(CanaryRoundPlan::generate(7, 3), CanaryRoundPlan::generate(8, 3));
        assert_eq!(CanaryRoundPlan::generate(7, 12).happening, CanaryFault::LeaderKilled);
    }
}
