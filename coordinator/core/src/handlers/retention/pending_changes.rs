//! Pending changes: destructive operations that need a second admin's approval and a delay.
//!
//! The leader executes a change once it is due by log time. Until then, it is visible to all users
//! and any admin can cancel it. No change runs while time is frozen, or while the data that it
//! would delete is being read.

use std::sync::Arc;

use proto_types::{Level, LogTime};

use super::{cluster_deletion, erasure, holds, policies};
use crate::command::{DecideChange, PerformChange, RequestChange, SetChangeDelay};
use crate::handlers::context::ApplyContext;
use crate::handlers::pending_queue;
use crate::handlers::pending_queue::{begin, end, require_admin};
use crate::levels::LOSS_LEVEL;
use crate::limits::{CHANGE_DELAY_FLOOR_MS, CHANGE_DELAY_MS_MAX};
use crate::model::{
    AccessProblem, AuditSender, ChangeDelay, Field, Outcome, PendingChange, PendingChangeRow,
    Refusal,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet, require_unfrozen};

/// From this feature level, the minimum delay also applies to changes that were pending when the
/// minimum was set.
const DELAY_FLOOR_LEVEL: Level = Level::new(4);

/// Validates a request and creates a pending change.
pub(crate) fn request(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &RequestChange,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let requested_by = require_admin(sender)?;
    if let Some((change_id, _)) =
        state.pending_changes.iter().find(|(_, row)| row.what == command.what)
    {
        return Ok(Outcome::ChangeRequested { change_id: *change_id });
    }
    match &command.what {
        PendingChange::DeleteCluster { cluster } => {
            require_cluster(state, cluster)?;
            holds::require_none(state, cluster, context.now)?;
        }
        PendingChange::ShortenDelay { delay_ms } => {
            let least = if state.change_delay.has_floor { CHANGE_DELAY_FLOOR_MS } else { 0 };
            if !(least..state.change_delay.delay_ms).contains(delay_ms) {
                return Err(Refusal::InvalidField { field: Field::ChangeDelay });
            }
        }
        PendingChange::SetPolicies { .. } | PendingChange::SetLabels { .. } => {
            return Err(Refusal::InvalidField { field: Field::RetentionChange });
        }
    }
    let change_id = begin(state, context, requested_by, command.what.clone(), None)?;
    Ok(Outcome::ChangeRequested { change_id })
}

/// Approves or cancels a pending change.
pub(crate) fn decide(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: DecideChange,
) -> Result<Outcome, Refusal> {
    let change_id = command.change_id;
    let name = require_admin(sender)?;
    let row = state
        .pending_changes
        .get(&change_id)
        .cloned()
        .ok_or(Refusal::ChangeUnknown { change_id })?;
    if !command.approve {
        pending_queue::withdraw(state, context, change_id);
        return Ok(Outcome::ChangeDecided { approved: false, due: LogTime::ZERO });
    }
    // The provider's administrators can create any number of SSO admins.
    if state.is_sso_user(name) {
        return Err(AccessProblem::SsoAdmin.into());
    }
    if row.approved_by.is_some() {
        return Ok(Outcome::ChangeDecided { approved: true, due: row.due });
    }
    if row.requested_by == name {
        return Err(Refusal::SecondAdminNeeded);
    }
    let due = context.now.plus_millis(state.change_delay.delay_ms);
    let approved_by = Some(name.to_owned());
    let row = PendingChangeRow { approved_by, due, ..row.as_ref().clone() };
    state.pending_changes.insert(change_id, Arc::new(row));
    if state.level >= LOSS_LEVEL {
        pending_queue::announce_approval(state, change_id, name);
    }
    Ok(Outcome::ChangeDecided { approved: true, due })
}

/// Executes a pending change, after checking again by log time that it is due.
pub(crate) fn perform(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: PerformChange,
) -> Result<Outcome, Refusal> {
    let change_id = command.change_id;
    let row = state
        .pending_changes
        .get(&change_id)
        .cloned()
        .ok_or(Refusal::ChangeUnknown { change_id })?;
    require_unfrozen(state)?;
    if state.due(&row, context.now).is_none_or(|due| due > context.now) {
        return Err(Refusal::ChangeNotDue { change_id });
    }
    match &row.what {
        PendingChange::DeleteCluster { cluster } => {
            if state.reads.values().any(|lease| lease.cluster == *cluster) {
                return Err(Refusal::ChangeBlocked { change_id });
            }
            holds::require_none(state, cluster, context.now)?;
            end(state, context, change_id);
            erasure::begin(state, context, change_id, &row, cluster);
            cluster_deletion::delete_cluster(state, context, cluster);
        }
        PendingChange::ShortenDelay { delay_ms } => {
            end(state, context, change_id);
            // The minimum may have been set while the change was pending. Older releases ignore it
            // in that case.
            let is_held = state.change_delay.has_floor && state.level >= DELAY_FLOOR_LEVEL;
            let least = if is_held { CHANGE_DELAY_FLOOR_MS } else { 0 };
            state.change_delay.delay_ms = least.max(*delay_ms);
        }
        PendingChange::SetPolicies { policies } => {
            end(state, context, change_id);
            policies::put_policies(state, context.now, policies, &row.requested_by);
        }
        PendingChange::SetLabels { cluster, labels } => {
            end(state, context, change_id);
            policies::put_labels(state, cluster, labels.clone());
        }
    }
    Ok(Outcome::ChangePerformed)
}

/// Increases the delay, or sets its one-day minimum.
pub(crate) fn set_delay(state: &mut State, command: SetChangeDelay) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let floor = command.floor || state.change_delay.has_floor;
    let least = if floor { CHANGE_DELAY_FLOOR_MS } else { 0 }.max(state.change_delay.delay_ms);
    if !(least..=CHANGE_DELAY_MS_MAX).contains(&command.delay_ms) {
        return Err(Refusal::InvalidField { field: Field::ChangeDelay });
    }
    state.change_delay = ChangeDelay { delay_ms: command.delay_ms, has_floor: floor };
    Ok(Outcome::ChangeDelaySet { delay_ms: command.delay_ms })
}
