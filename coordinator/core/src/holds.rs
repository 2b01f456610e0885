//! Holds, which protect a backup from deletion until a date.
//!
//! A hold can be extended, but no user can shorten it. It expires by log time, and not while time
//! is frozen.

use proto_types::{ClusterId, LogTime, Sequence};

use crate::apply::ApplyContext;
use crate::audit::{Actor, AuditSender};
use crate::limits::{HOLD_MS_MAX, HOLDS_PER_CLUSTER_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Limit, Refusal};
use crate::retention::RETENTION_LEVEL;
use crate::state::State;
use crate::{clusters, leases};

/// See [`crate::Command::HoldPoint`]. If an equal or longer hold exists, its expiry time is
/// returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldPoint {
    pub cluster: ClusterId,
    /// The backup's sequence number.
    pub sequence: Sequence,
    /// Log time until which the backup is protected. At most ten years ahead.
    pub until: LogTime,
}

/// An active or expired hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Log time at which the hold expires.
    pub until: LogTime,
    /// Name of the user who created or last extended the hold. Empty if the cluster's agent did.
    pub by: String,
    /// Log time at which the hold was created or last extended.
    pub since: LogTime,
}

impl Hold {
    /// Returns whether this is an agent's hold that was still active at `last_heard`, and so still
    /// prevents pruning.
    ///
    /// An agent renews its hold while a data loss persists. A silent agent does not mean that the
    /// loss is resolved.
    pub(crate) fn outlasts(&self, last_heard: LogTime) -> bool {
        self.by.is_empty() && self.until > last_heard
    }
}

/// Creates or extends a hold.
pub(crate) fn hold(
    state: &mut State,
    context: &ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: HoldPoint,
) -> Result<Outcome, Refusal> {
    let HoldPoint { cluster, sequence, until } = command;
    clusters::require(state, &cluster)?;
    if state.point(&cluster, sequence).is_none() {
        return Err(Refusal::PointUnknown { cluster, sequence });
    }
    let now = context.now;
    if until <= now || until.millis_since(now) > HOLD_MS_MAX {
        return Err(Refusal::InvalidField { field: Field::HoldUntil });
    }
    let key = (cluster, sequence);
    if let Some(stands) = state.holds.get(&key).filter(|hold| hold.until >= until) {
        return Ok(Outcome::PointHeld { until: stands.until });
    }
    let heard = state.newest_point(&cluster).map_or(now, |point| point.committed);
    let still_keeps = |hold: &Hold| state.level >= RETENTION_LEVEL && hold.outlasts(heard);
    let over: Vec<_> = state
        .holds_of(&cluster)
        .filter(|(_, hold)| hold.until <= now && !still_keeps(hold))
        .map(|(sequence, _)| (cluster, sequence))
        .collect();
    for key in over {
        state.holds.remove(&key);
    }
    if !state.holds.contains_key(&key) {
        let have = state.holds_of(&cluster).count() + 1;
        leases::check_limit(Limit::Holds, have, HOLDS_PER_CLUSTER_MAX)?;
    }
    let by = match sender.map(|sender| &sender.actor) {
        Some(Actor::Operator { name, .. }) => name.clone(),
        _ => String::new(),
    };
    state.holds.insert(key, Hold { until, by, since: now });
    Ok(Outcome::PointHeld { until })
}

/// Rejects the operation while any backup of the cluster is held. A deletion is checked when it is
/// requested and again when it is executed.
pub(crate) fn require_none(
    state: &State,
    cluster: &ClusterId,
    now: LogTime,
) -> Result<(), Refusal> {
    if state.has_holds(cluster, now) { Err(Refusal::HoldStands) } else { Ok(()) }
}

/// Removes the expired holds of a deleted cluster.
pub(crate) fn forget(state: &mut State, cluster: &ClusterId) {
    let all: Vec<_> = state.holds_of(cluster).map(|(sequence, _)| (*cluster, sequence)).collect();
    for key in all {
        state.holds.remove(&key);
    }
}

impl State {
    /// Returns a cluster's holds, oldest backup first. May include expired holds.
    pub fn holds_of(&self, cluster: &ClusterId) -> impl Iterator<Item = (Sequence, &Hold)> {
        let (first, last) = (Sequence::new(0), Sequence::new(u64::MAX));
        self.holds
            .range((*cluster, first)..=(*cluster, last))
            .map(|((_, sequence), hold)| (*sequence, hold))
    }

    /// Whether a timed hold or an open finding holds any backup of the cluster.
    pub(crate) fn has_holds(&self, cluster: &ClusterId, now: LogTime) -> bool {
        self.held_until(cluster, now).is_some() || self.finding_holds(cluster).next().is_some()
    }

    /// Returns the latest expiry time among a cluster's active holds, or `None` if there are none.
    pub fn held_until(&self, cluster: &ClusterId, now: LogTime) -> Option<LogTime> {
        self.holds_of(cluster).map(|(_, hold)| hold.until).filter(|until| *until > now).max()
    }
}
