//! Computes the highest feature level (version of the replicated state) that the fleet may use: the
//! one that every coordinator, voter or not, reports as supported.

use std::collections::{BTreeMap, BTreeSet};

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

/// Returns the highest level that every member supports, or the first member that does not support
/// `wanted`.
pub(crate) fn supported(
    members: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, PeerHeartbeatResponse>,
    now_ms: u64,
    wanted: Level,
) -> Result<Level, LevelBlocker> {
    let mut lowest = None;
    for node in members {
        let answer =
            answers.get(node).filter(|a| a.at_ms.saturating_add(RESPONSE_MAX_AGE_MS) >= now_ms);
        let Some(answer) = answer else { return Err(LevelBlocker::Unresponsive(*node)) };
        let max = answer.levels.max;
        if max < wanted {
            let version = answer.version.clone();
            return Err(LevelBlocker::Older { node: *node, max, version });
        }
        lowest = Some(lowest.map_or(max, |lowest: Level| lowest.min(max)));
    }
    lowest.ok_or(LevelBlocker::Unresponsive(NodeId::new(0)))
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
}
