//! Builds the warning that coordinators or agents need an upgrade, because their version may let
//! retention prune the last backup from before a data loss.

use coordinator_core::PROTECTION_LEVEL;
use proto::v1;

use crate::name_list::first_names;

/// Returns a warning if a component is too old. `level` is the fleet's active feature level.
pub(crate) fn gap<'a>(
    level: u32,
    clusters: impl Iterator<Item = &'a v1::Cluster>,
) -> Option<String> {
    let needed = u32::from(PROTECTION_LEVEL.get());
    if level < needed {
        return Some(format!(
            "some coordinators are too old to prune safely (the fleet is at feature level \
             {level}, and safe pruning needs level {needed}). While an upgraded coordinator is \
             the leader, nothing is pruned; an older leader prunes without verifying the backups \
             that it keeps. Upgrade all coordinators"
        ));
    }
    let is_outdated = |cluster: &&v1::Cluster| {
        let version = cluster.agent.as_ref().and_then(|agent| agent.version.as_ref());
        !cluster.revoked && cluster.epoch > 0 && version.is_none_or(|agent| agent.level < needed)
    };
    let mut names: Vec<String> = clusters.filter(is_outdated).map(|c| c.name.clone()).collect();
    names.sort();
    (!names.is_empty()).then(|| {
        format!(
            "upgrade the agent of {}: older agents do not detect overwritten data, or every loss \
             within one source, so retention can prune the last good backup",
            first_names(&names)
        )
    })
}
