//! Holds: marks that nobody can delete a recovery point before a date. One may be made longer and
//! never shorter, by whomever: it ends by log time, and not while time is frozen.

use proto_types::{ClusterId, LogTime, Sequence};

use crate::apply::Context;
use crate::audit::{Actor, Sender};
use crate::limits::{HOLD_MS_MAX, HOLDS_PER_CLUSTER_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Limit, Refusal};
use crate::retention::RETENTION_LEVEL;
use crate::state::State;
use crate::{clusters, leases};

/// See [`crate::Command::HoldPoint`]. The same one again, or a shorter one, answers with what stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldPoint {
    /// Whose.
    pub cluster: ClusterId,
    /// Its number.
    pub sequence: Sequence,
    /// Log time before which nobody deletes it: at most ten years ahead.
    pub until: LogTime,
}

/// A hold that stands, or stood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Log time at which it ends.
    pub until: LogTime,
    /// Name of the operator who made it, or made it longer; empty: the cluster's agent.
    pub by: String,
    /// Log time of that.
    pub since: LogTime,
}

impl Hold {
    /// Whether it keeps its point from a policy, where its cluster was last heard of then. An agent renews
    /// its hold while a loss lasts; that it has fallen silent is no sign that the loss is over.
    pub(crate) fn outlasts(&self, last_heard: LogTime) -> bool {
        self.by.is_empty() && self.until > last_heard
    }
}

/// Holds a point, or holds it longer.
pub(crate) fn hold(
    state: &mut State,
    context: &Context<'_>,
    sender: Option<&Sender>,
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
        leases::within(Limit::Holds, have, HOLDS_PER_CLUSTER_MAX)?;
    }
    let by = match sender.map(|sender| &sender.actor) {
        Some(Actor::Operator { name, .. }) => name.clone(),
        _ => String::new(),
    };
    state.holds.insert(key, Hold { until, by, since: now });
    Ok(Outcome::PointHeld { until })
}

/// Refuses while a hold of the cluster stands: what a deletion or an erasure asks, when it is
/// requested and once more when it is done.
pub(crate) fn require_none(
    state: &State,
    cluster: &ClusterId,
    now: LogTime,
) -> Result<(), Refusal> {
    if state.has_holds(cluster, now) { Err(Refusal::HoldStands) } else { Ok(()) }
}

/// A cluster is gone, and with it the holds that were over.
pub(crate) fn forget(state: &mut State, cluster: &ClusterId) {
    let all: Vec<_> = state.holds_of(cluster).map(|(sequence, _)| (*cluster, sequence)).collect();
    for key in all {
        state.holds.remove(&key);
    }
}

impl State {
    /// Holds of a cluster's points, oldest point first; those that are over may be among them.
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

    /// When the last hold of a cluster that stands now ends; none stands: `None`.
    #[must_use]
    pub fn held_until(&self, cluster: &ClusterId, now: LogTime) -> Option<LogTime> {
        self.holds_of(cluster).map(|(_, hold)| hold.until).filter(|until| *until > now).max()
    }
}
