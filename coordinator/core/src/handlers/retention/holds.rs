//! Holds, which protect a backup from deletion until a date.
//!
//! A backup has at most one fixed hold, which can be extended but not shortened, and one
//! releasable hold for each user. Holds expire by log time, and not while time is frozen.

use proto_types::{ClusterId, LogTime, Sequence};

use crate::command::HoldBackup;
use crate::handlers::context::ApplyContext;
use crate::handlers::pending_queue::require_admin;
use crate::levels::{AUTOMATION_LEVEL, RETENTION_LEVEL};
use crate::limits::{HOLD_MS_MAX, HOLDS_PER_CLUSTER_MAX};
use crate::model::{
    AccessProblem, Actor, AuditSender, Field, Hold, Limit, Outcome, PrincipalId, PrincipalRow,
    Refusal, check_limit,
};
use crate::state::State;
use crate::state::preconditions::require_cluster;

/// Creates or extends a hold. A releasable one can also be shortened, or released with a time of zero.
pub(crate) fn hold(
    state: &mut State,
    context: &ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: HoldBackup,
    is_releasable: bool,
) -> Result<Outcome, Refusal> {
    let HoldBackup { cluster, sequence, until } = command;
    require_cluster(state, &cluster)?;
    if state.backup(&cluster, sequence).is_none() {
        return Err(Refusal::BackupUnknown { cluster, sequence });
    }
    let by = match sender.map(|sender| &sender.actor) {
        Some(Actor::User { name, .. }) => name.clone(),
        _ if is_releasable => return Err(AccessProblem::UserNeeded.into()),
        _ => String::new(),
    };
    let now = context.now;
    let named = if state.level >= AUTOMATION_LEVEL { sequence } else { Sequence::new(0) };
    let held = |until| Outcome::BackupHeld { until, sequence: named };
    let hold = Hold { until, by, since: now, is_releasable };
    let key = hold.key(cluster, sequence);
    if is_releasable && until == LogTime::ZERO {
        // An admin also releases the holds of revoked users, who no longer can.
        let (before, is_admin) = (state.clone(), require_admin(sender).is_ok());
        let is_gone = |user: &String| {
            before.principal(&PrincipalId::User(user.clone())).is_some_and(PrincipalRow::is_revoked)
        };
        state.remove_holds(cluster, |at, it| {
            at == sequence
                && it.is_releasable
                && (it.by == hold.by || (is_admin && is_gone(&it.by)))
        });
        if state.holds.len() == before.holds.len() {
            return Err(AccessProblem::NoOwnHold.into());
        }
        return Ok(held(until));
    }
    if until <= now || until.millis_since(now) > HOLD_MS_MAX {
        return Err(Refusal::InvalidField { field: Field::HoldUntil });
    }
    if let Some(stands) = state.holds.get(&key).filter(|it| !is_releasable && it.until >= until) {
        return Ok(held(stands.until));
    }
    let last_backup = state.newest_backup(&cluster).map_or(now, |backup| backup.committed);
    let is_renewable = state.level >= RETENTION_LEVEL;
    state.remove_holds(cluster, |_, it| {
        it.until <= now && !(is_renewable && it.outlasts(last_backup))
    });
    if !state.holds.contains_key(&key) {
        // Each kind has its own limit, so that releasable holds cannot crowd out an agent's.
        let alike = state.holds_of(&cluster).filter(|(_, it)| it.is_releasable == is_releasable);
        check_limit(Limit::Holds, alike.count() + 1, HOLDS_PER_CLUSTER_MAX)?;
    }
    state.holds.insert(key, hold);
    Ok(held(until))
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
