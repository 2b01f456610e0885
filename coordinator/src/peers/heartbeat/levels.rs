//! Computes the highest feature level (version of the replicated state) that the fleet may use: the
//! one that every coordinator, voter or not, reports as supported. Only the rise to
//! [`Level::RUNNING`] can do without a member, because a fleet below it cannot remove one.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::Voters;
use proto::ApiError;
use proto_types::{Code, Level, NodeId};

use super::{PeerHeartbeatResponse, RESPONSE_MAX_AGE_MS};

/// The node that prevents the feature level from rising.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LevelBlocker {
    /// The node has not responded in the last few seconds.
    Unresponsive(NodeId),
    /// The node's version is too old.
    Older {
        node: NodeId,
        max: Level,
        /// Its software version.
        version: String,
    },
}

/// Returns the members that have responded recently, with their responses.
fn responsive<'a>(
    members: &BTreeSet<NodeId>,
    answers: &'a BTreeMap<NodeId, PeerHeartbeatResponse>,
    now_ms: u64,
) -> BTreeMap<NodeId, &'a PeerHeartbeatResponse> {
    let recent = answers.iter().filter(|(node, answer)| {
        members.contains(*node) && answer.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms
    });
    recent.map(|(node, answer)| (*node, answer)).collect()
}

/// Returns the highest level that every member supports, or the first member that does not support
/// `wanted`.
pub(crate) fn supported(
    members: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, PeerHeartbeatResponse>,
    now_ms: u64,
    wanted: Level,
) -> Result<Level, LevelBlocker> {
    let answers = responsive(members, answers, now_ms);
    let mut lowest = None;
    for node in members {
        let Some(answer) = answers.get(node) else { return Err(LevelBlocker::Unresponsive(*node)) };
        let max = answer.levels.max;
        if max < wanted {
            let version = answer.version.clone();
            return Err(LevelBlocker::Older { node: *node, max, version });
        }
        lowest = Some(lowest.map_or(max, |lowest: Level| lowest.min(max)));
    }
    lowest.ok_or(LevelBlocker::Unresponsive(NodeId::new(0)))
}

/// What the leader of a fleet below [`Level::RUNNING`] does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LowLevelStep {
    /// Every member that responds supports that level, and they form a quorum.
    Raise,
    /// These members still run at a lower level. One of them has to lead, so that they keep serving.
    Yield(Vec<NodeId>),
    Wait,
}

/// Decides that step. `has_waited` is whether the silent members have had the time to restart.
pub(crate) fn low_level_step(
    members: &BTreeSet<NodeId>,
    voters: &Voters,
    answers: &BTreeMap<NodeId, PeerHeartbeatResponse>,
    now_ms: u64,
    has_waited: bool,
) -> LowLevelStep {
    let answers = responsive(members, answers, now_ms);
    let older = answers.iter().filter(|(_, answer)| answer.levels.max < Level::RUNNING);
    let older: Vec<NodeId> = older.map(|(node, _)| *node).collect();
    let present: BTreeSet<NodeId> = answers.keys().copied().collect();
    if !older.is_empty() {
        LowLevelStep::Yield(older)
    } else if voters.have_majority(&present) && (has_waited || present == *members) {
        LowLevelStep::Raise
    } else {
        LowLevelStep::Wait
    }
}

impl LevelBlocker {
    /// Returns the error for a command that requires level `needed`.
    pub(crate) fn refusal(&self, needed: Level, active: Level) -> ApiError {
        match self {
            Self::Unresponsive(node) => ApiError::new(
                Code::Unavailable,
                format!(
                    "this operation is unavailable until every coordinator confirms that it has \
                     been upgraded, and coordinator {node} has not responded. Bring that \
                     coordinator back online or remove it, then try again. The operation \
                     requires feature level {needed}, and the active feature level is {active}"
                ),
            ),
            Self::Older { node, max, version } => ApiError::new(
                Code::LevelTooLow,
                format!(
                    "coordinator {node} is too old for this operation: it runs strongroom \
                     {version}. Upgrade that coordinator. If its config limits the feature \
                     level with upgrade.level_max, remove that setting. The operation requires \
                     feature level {needed}; that coordinator supports feature levels up to \
                     {max}, and the active one is {active}"
                ),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::feature_levels::FeatureLevelRange;

    const ONE: Level = Level::new(1);
    const TWO: Level = Level::new(2);
    const THREE: Level = Level::new(3);

    fn answer(max: Level, at_ms: u64) -> PeerHeartbeatResponse {
        PeerHeartbeatResponse {
            levels: FeatureLevelRange { min: ONE, max },
            version: "0.1.0".to_owned(),
            ..PeerHeartbeatResponse::at(at_ms)
        }
    }

    #[test]
    fn level_rises_only_when_every_member_supports_it_now() {
        let members: BTreeSet<NodeId> = (1..=3).map(NodeId::new).collect();
        let of = |rows: &[(u64, Level, u64)]| {
            let answers =
                rows.iter().map(|(node, max, at)| (NodeId::new(*node), answer(*max, *at)));
            supported(&members, &answers.collect(), 100_000, TWO)
        };
        let older = |node: u64| {
            let version = "0.1.0".to_owned();
            Err(LevelBlocker::Older { node: NodeId::new(node), max: ONE, version })
        };
        let silent = |node: u64| Err(LevelBlocker::Unresponsive(NodeId::new(node)));
        let now = 100_000;
        for (rows, expected) in [
            (vec![(1, TWO, now), (2, TWO, now), (3, TWO, now)], Ok(TWO)),
            (vec![(1, THREE, now), (2, TWO, now), (3, THREE, now)], Ok(TWO)),
            (vec![(1, THREE, now), (2, THREE, now), (3, THREE, now)], Ok(THREE)),
            (vec![(1, TWO, now), (2, ONE, now), (3, TWO, now)], older(2)),
            (vec![(1, TWO, now), (2, TWO, now)], silent(3)),
            // A stale response does not count, because the node may run another version by now.
            (vec![(1, TWO, now), (2, TWO, now - 5_001), (3, TWO, now)], silent(2)),
            (vec![(1, TWO, now), (2, TWO, now - 5_000), (3, TWO, now)], Ok(TWO)),
            // A non-member is ignored.
            (vec![(1, TWO, now), (2, TWO, now), (3, TWO, now), (4, ONE, now)], Ok(TWO)),
        ] {
            assert_eq!(of(&rows), expected, "{rows:?}");
        }
        assert!(supported(&BTreeSet::new(), &BTreeMap::new(), 0, TWO).is_err());
    }

    #[test]
    fn running_level_needs_a_quorum_and_no_older_member_that_responds() {
        use LowLevelStep::{Raise, Wait, Yield};

        let voters = Voters::of((1..=3).map(NodeId::new).collect());
        // Node 4 is a learner.
        let members: BTreeSet<NodeId> = (1..=4).map(NodeId::new).collect();
        let (new, old, now) = (Level::RUNNING, Level::new(10), 100_000);
        let older = |node| Yield(vec![NodeId::new(node)]);
        for (rows, has_waited, expected) in [
            (vec![(1, new, now), (2, new, now), (3, new, now), (4, new, now)], false, Raise),
            (vec![(1, new, now), (2, new, now)], false, Wait),
            (vec![(1, new, now), (2, new, now)], true, Raise),
            (vec![(1, new, now), (4, new, now)], true, Wait),
            (vec![(1, new, now), (3, old, now)], true, older(3)),
            (vec![(1, new, now), (2, new, now), (3, new, now), (4, old, now)], true, older(4)),
            (vec![(1, new, now), (2, new, now), (3, old, now - 5_001)], false, Wait),
            (vec![(1, new, now), (2, new, now), (3, old, now - 5_001)], true, Raise),
        ] {
            let answers =
                rows.iter().map(|(node, max, at)| (NodeId::new(*node), answer(*max, *at)));
            let step = low_level_step(&members, &voters, &answers.collect(), now, has_waited);
            assert_eq!(step, expected, "{rows:?} {has_waited}");
        }
    }
}
