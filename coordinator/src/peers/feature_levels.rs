//! Checks that the feature levels (versions of the replicated state) that this coordinator supports
//! are compatible with its peers and with the fleet's active level.

use proto::ApiError;
use proto_types::{Code, Level, NodeId};

/// The range of feature levels that a node supports. `upgrade.level_max` can lower the maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FeatureLevelRange {
    /// The lowest fleet or peer level that it replicates with. It is not [`Level::RUNNING`], because
    /// a peer exits if this exceeds its own maximum.
    pub(crate) min: Level,
    /// The highest level that it can apply, decode and serve.
    pub(crate) max: Level,
}

impl FeatureLevelRange {
    /// Returns this version's levels, with `max` as the maximum if given. A config file cannot
    /// exceed this version's level, but a test can.
    pub(crate) fn up_to(max: Option<Level>) -> Self {
        Self { min: Level::OLDEST, max: max.unwrap_or(Level::NEWEST) }
    }

    /// Parses the levels that another node reports. A node that reports none supports only level 1.
    pub(crate) fn from_reported(min: u32, max: u32) -> Self {
        let level = |number: u32| u16::try_from(number).ok().filter(|n| *n > 0).map(Level::new);
        Self { min: level(min).unwrap_or_default(), max: level(max).unwrap_or_default() }
    }

    /// Checks that this node can work with a peer in a fleet at level `active`. Fails with
    /// `UNSUPPORTED_VERSION`, naming the node that is too old.
    pub(crate) fn check_peer(
        self,
        peer: NodeId,
        theirs: Self,
        active: Level,
    ) -> Result<(), ApiError> {
        let needed = self.min.max(active);
        if theirs.max < needed {
            return Err(ApiError::new(
                Code::UnsupportedVersion,
                format!(
                    "coordinator {peer} is too old for this fleet; upgrade it. If its config \
                     limits the feature level with upgrade.level_max, remove that setting. It \
                     supports feature levels up to {}, but feature level {needed} is required",
                    theirs.max
                ),
            ));
        }
        if theirs.min > self.max {
            return Err(ApiError::new(
                Code::UnsupportedVersion,
                format!(
                    "this coordinator is too old to work with coordinator {peer}; upgrade this \
                     coordinator. Coordinator {peer} requires at least feature level {}, but \
                     this one supports only up to {}",
                    theirs.min, self.max
                ),
            ));
        }
        Ok(())
    }

    /// Warns if this node lets the fleet rise above level `active`, which locks out older versions.
    /// The rise to [`Level::RUNNING`] is not optional.
    pub(crate) fn warn_before_rise(self, active: Level) {
        if (Level::RUNNING..self.max).contains(&active) {
            tracing::warn!(
                event = "level_will_rise",
                "the feature level rises from {active} to {} as soon as every coordinator supports \
                 it. After that, you cannot roll back a coordinator, and older CLIs cannot read new \
                 scheduled snapshots. To prevent the rise, set upgrade.level_max = {active} on a \
                 coordinator before you upgrade the last one; see docs/operations/upgrade.md",
                self.max
            );
        }
    }

    /// Checks that this node can participate in a fleet at level `active`. Fails with
    /// `UNSUPPORTED_VERSION` otherwise.
    pub(crate) fn check_fleet(self, active: Level) -> Result<(), ApiError> {
        if active <= self.max {
            return Ok(());
        }
        let reason = if self.max < Level::NEWEST {
            "remove upgrade.level_max from its config".to_owned()
        } else {
            "upgrade strongroom".to_owned()
        };
        Err(ApiError::new(
            Code::UnsupportedVersion,
            format!(
                "this coordinator is too old for the other coordinators (they are at feature \
                 level {active}, and this coordinator supports only up to {}); {reason}",
                self.max
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Level = Level::new(1);
    const TWO: Level = Level::new(2);
    const THREE: Level = Level::new(3);

    #[test]
    fn level_mismatch_names_the_node_to_upgrade() {
        let node = NodeId::new(7);
        let levels = |min, max| FeatureLevelRange { min, max };
        // Columns: own levels, peer's levels, active level, expected advice.
        for (own, theirs, active, blamed) in [
            (levels(ONE, TWO), levels(ONE, TWO), TWO, None),
            (levels(ONE, TWO), levels(ONE, ONE), ONE, None),
            (levels(ONE, TWO), levels(ONE, ONE), TWO, Some("upgrade.level_max")),
            (levels(TWO, THREE), levels(ONE, ONE), ONE, Some("upgrade.level_max")),
            (levels(ONE, ONE), levels(TWO, THREE), ONE, Some("upgrade this coordinator")),
            (levels(ONE, TWO), levels(TWO, THREE), TWO, None),
        ] {
            let checked = own.check_peer(node, theirs, active);
            match blamed {
                None => assert_eq!(checked, Ok(()), "{own:?} {theirs:?} {active}"),
                Some(word) => {
                    let error = checked.unwrap_err();
                    assert_eq!(error.code(), Code::UnsupportedVersion);
                    assert!(error.message().contains("coordinator 7"), "{error}");
                    assert!(error.message().contains(word), "{error}");
                }
            }
        }
        assert_eq!(FeatureLevelRange::from_reported(0, 0), levels(ONE, ONE));
        assert_eq!(FeatureLevelRange::from_reported(1, 70_000), levels(ONE, ONE));
        assert_eq!(FeatureLevelRange::from_reported(2, 3), levels(TWO, THREE));
        assert_eq!(FeatureLevelRange::up_to(None), levels(ONE, Level::NEWEST));
        assert_eq!(FeatureLevelRange::up_to(Some(ONE)), levels(ONE, ONE));
        assert!(levels(ONE, TWO).check_fleet(TWO).is_ok());
        assert!(levels(ONE, ONE).check_fleet(TWO).unwrap_err().message().contains("level_max"));
        let next = Level::new(Level::NEWEST.get() + 1);
        let newer = levels(ONE, Level::NEWEST).check_fleet(next).unwrap_err();
        assert!(newer.message().contains("upgrade strongroom"), "{newer}");
    }
}
