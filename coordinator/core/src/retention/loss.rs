//! Protects the last good backup after a cluster has lost data.
//!
//! A finding holds the backups that it names for as long as it is open. Independently of any agent,
//! the item counts show when a cluster shrinks, so the largest recent backup is kept as well.

use std::sync::Arc;

use proto_types::{ClusterId, Sequence, count};

use super::PROTECTION_LEVEL;
use crate::command::RaiseFinding;
use crate::finding_handle::FindingHandle;
use crate::finding_kinds::CLUSTER_MASS_DELETION;
use crate::rows::{Cluster, Finding, FindingKey, FindingScope, PointRow};
use crate::state::State;

/// How long the largest backup is kept after a cluster shrinks. Changing this, or the thresholds in
/// [`has_shrunk`], changes the results of `apply` and needs a new feature level.
const SHRINK_WINDOW_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// Findings that an agent cannot clear: a compromised host must not release the last good backup.
const CLEARED_BY_USERS_ONLY: [&str; 3] =
    ["source-mass-deletion", "source-mass-overwrite", CLUSTER_MASS_DELETION.name];

/// Findings that are open exactly as long as a whole source is empty.
const SOURCE_IS_EMPTY: [&str; 2] = ["source-emptied", "source-files-emptied"];

/// Level 7 agents name the last good backups only in a finding's message, after these phrases.
const LEVEL_7_PHRASES: [&str; 3] =
    ["last full point: ", "last point with that: ", "last point of the first one: "];

pub(crate) fn is_cleared_by_users_only(key: &FindingKey) -> bool {
    CLEARED_BY_USERS_ONLY.contains(&key.kind.as_str())
}

/// Extracts the backups that the message of a level 7 agent names.
pub(crate) fn named_in_message(key: &FindingKey, message: &str) -> Vec<Sequence> {
    if !matches!(key.scope, FindingScope::Cluster(_)) || !key.kind.starts_with("source-") {
        return Vec::new();
    }
    let Some((_, rest)) = LEVEL_7_PHRASES.iter().find_map(|phrase| message.split_once(phrase))
    else {
        return Vec::new();
    };
    let list = rest.split(';').next().unwrap_or_default().split(", ");
    let mut numbers: Vec<_> = list.filter_map(|n| n.parse().ok()).map(Sequence::new).collect();
    numbers.sort_unstable();
    numbers
}

/// Accepts the cluster's current content as intended, after a user has released a held backup.
pub(crate) fn accept_as_baseline(state: &mut State, cluster: &ClusterId) {
    if let Some(cluster) = state.clusters.get_mut(cluster).map(Arc::make_mut) {
        cluster.baseline = cluster.head.sequence;
    }
}

fn size(point: &PointRow) -> u64 {
    if point.is_empty() { 0 } else { point.items }
}

/// Whether everything is gone, or at least a tenth and three items.
fn has_shrunk(before: u64, now: u64) -> bool {
    now < before && (now == 0 || before - now >= before.div_ceil(10).max(3))
}

/// Whether everything is gone, or more than half and at least five items.
fn is_mass_deletion(before: u64, now: u64) -> bool {
    now < before && (now == 0 || before - now > now.max(4))
}

impl State {
    /// The backups that an open finding holds, oldest first.
    pub fn held_by(&self, key: &FindingKey, finding: &Finding) -> Vec<Sequence> {
        if self.level < PROTECTION_LEVEL {
            Vec::new()
        } else if finding.held.is_empty() {
            named_in_message(key, &finding.message)
        } else {
            finding.held.clone()
        }
    }

    /// Every backup of a cluster that an open finding holds, with that finding.
    pub fn finding_holds(
        &self,
        cluster: &ClusterId,
    ) -> impl Iterator<Item = (Sequence, &FindingKey, &Finding)> {
        self.findings_of(FindingScope::Cluster(*cluster)).flat_map(|(key, finding)| {
            self.held_by(key, finding).into_iter().map(move |sequence| (sequence, key, finding))
        })
    }

    /// The last backup before a source became empty, while that source is still empty.
    pub(crate) fn last_before_emptied(&self, cluster: &ClusterId) -> Option<Sequence> {
        let holds = self.finding_holds(cluster);
        let holds = holds.filter(|(_, key, _)| SOURCE_IS_EMPTY.contains(&key.kind.as_str()));
        holds.map(|(sequence, ..)| sequence).max()
    }

    /// The largest recent backup, if the newest one is considerably smaller.
    pub(super) fn last_before_shrinking(&self, cluster: &Cluster) -> Option<&PointRow> {
        if self.level < PROTECTION_LEVEL {
            return None;
        }
        let newest_first = || {
            self.points(&cluster.id).rev().take_while(|point| point.sequence >= cluster.baseline)
        };
        let newest = newest_first().next()?;
        // Empty backups do not move the window, and neither does a pause before the newest one.
        let window_end = newest_first().skip(1).find(|point| !point.is_empty())?.committed;
        let recent = newest_first()
            .take_while(|point| window_end.millis_since(point.committed) <= SHRINK_WINDOW_MS);
        let largest = recent.reduce(|a, b| if size(b) > size(a) { b } else { a })?;
        has_shrunk(size(largest), size(newest)).then_some(largest)
    }

    /// The finding to raise when a cluster has lost most of its items and its agent is too old to
    /// detect that reliably, together with the first backup that shows the loss.
    pub fn mass_deletion(&self, cluster: &Cluster) -> Option<(RaiseFinding, &PointRow)> {
        if cluster.agent_detects_loss() {
            return None;
        }
        let (largest, newest) =
            (self.last_before_shrinking(cluster)?, self.newest_point(&cluster.id)?);
        let is_loss = |point: &&PointRow| is_mass_deletion(size(largest), size(point));
        let newest_first = || self.points(&cluster.id).rev();
        let first_loss = newest_first().take_while(is_loss).last()?;
        let last_good = newest_first().find(|point| !is_loss(point))?;
        let is_held = |point: &PointRow| {
            self.finding_holds(&cluster.id).any(|(sequence, ..)| sequence == point.sequence)
        };
        let topic = FindingHandle::of_cluster(&CLUSTER_MASS_DELETION, cluster.id);
        if topic.open_finding(self).is_some() || (is_held(largest) && is_held(last_good)) {
            return None;
        }
        let message = format!(
            "the newest backup has {}, but {}@{} had {}; that backup is held",
            count(size(newest), "item"),
            cluster.name,
            largest.sequence,
            size(largest),
        );
        let mut held = vec![largest.sequence, last_good.sequence];
        held.dedup();
        Some((topic.raise(message).holding(held), first_loss))
    }
}
