//! Holds, which protect a backup from deletion until a date.
//!
//! A hold can be extended, but no user can shorten it. It expires by log time, and not while time
//! is frozen.

use proto_types::{ClusterId, LogTime};

use crate::command::HoldBackup;
use crate::handlers::context::ApplyContext;
use crate::levels::RETENTION_LEVEL;
use crate::limits::{HOLD_MS_MAX, HOLDS_PER_CLUSTER_MAX};
use crate::model::{Actor, AuditSender, Field, Hold, Limit, Outcome, Refusal, check_limit};
use crate::state::State;
use crate::state::preconditions::require_cluster;

/// Creates or extends a hold.
pub(crate) fn hold(
    state: &mut State,
    context: &ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: HoldBackup,
) -> Result<Outcome, Refusal> {
    let HoldBackup { cluster, sequence, until } = command;
    require_cluster(state, &cluster)?;
    if state.backup(&cluster, sequence).is_none() {
        return Err(Refusal::BackupUnknown { cluster, sequence });
    }
    let now = context.now;
    if until <= now || until.millis_since(now) > HOLD_MS_MAX {
        return Err(Refusal::InvalidField { field: Field::HoldUntil });
    }
    let key = (cluster, sequence);
    if let Some(stands) = state.holds.get(&key).filter(|hold| hold.until >= until) {
        return Ok(Outcome::BackupHeld { until: stands.until });
    }
    let last_backup = state.newest_backup(&cluster).map_or(now, |backup| backup.committed);
    let still_keeps = |hold: &Hold| state.level >= RETENTION_LEVEL && hold.outlasts(last_backup);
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
        check_limit(Limit::Holds, have, HOLDS_PER_CLUSTER_MAX)?;
    }
    let by = match sender.map(|sender| &sender.actor) {
        Some(Actor::User { name, .. }) => name.clone(),
        _ => String::new(),
    };
    state.holds.insert(key, Hold { until, by, since: now });
    Ok(Outcome::BackupHeld { until })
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
