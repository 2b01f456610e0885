//! Pending changes: destructive operations that need a second admin's approval and a delay.
//!
//! The leader executes a change once it is due by log time. Until then, it is visible to all users
//! and any admin can cancel it. No change runs while time is frozen, or while the data that it
//! would delete is being read.

use std::sync::Arc;

use proto_types::{Level, LogTime};

use super::context::ApplyContext;
use super::pending_queue::{begin, end, require_admin};
use super::{cluster_deletion, erasure, holds, pending_queue, policies};
use crate::command::{DecideAct, PerformAct, RequestAct, SetActDelay};
use crate::limits::{ACT_DELAY_FLOOR_MS, ACT_DELAY_MS_MAX};
use crate::model::{ActDelay, AuditSender, DelayedAct, DelayedRow, Field, Outcome, Refusal};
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
    command: &RequestAct,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let requested_by = require_admin(sender)?;
    if let Some((act, _)) = state.acts.iter().find(|(_, row)| row.what == command.what) {
        return Ok(Outcome::ActRequested { act: *act });
    }
    match &command.what {
        DelayedAct::DeleteCluster { cluster } => {
            require_cluster(state, cluster)?;
            holds::require_none(state, cluster, context.now)?;
        }
        DelayedAct::ShortenDelay { delay_ms } => {
            let least = if state.act_delay.has_floor { ACT_DELAY_FLOOR_MS } else { 0 };
            if !(least..state.act_delay.delay_ms).contains(delay_ms) {
                return Err(Refusal::InvalidField { field: Field::ActDelay });
            }
        }
        DelayedAct::SetPolicies { .. } | DelayedAct::SetLabels { .. } => {
            return Err(Refusal::InvalidField { field: Field::RetentionAct });
        }
    }
    let act = begin(state, context, requested_by, command.what.clone(), None)?;
    Ok(Outcome::ActRequested { act })
}

/// Approves or cancels a pending change.
pub(crate) fn decide(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: DecideAct,
) -> Result<Outcome, Refusal> {
    let act = command.act;
    let name = require_admin(sender)?;
    let row = state.acts.get(&act).cloned().ok_or(Refusal::ActUnknown { act })?;
    if !command.approve {
        pending_queue::withdraw(state, context, act);
        return Ok(Outcome::ActDecided { approved: false, due: LogTime::ZERO });
    }
    if row.approved_by.is_some() {
        return Ok(Outcome::ActDecided { approved: true, due: row.due });
    }
    if row.requested_by == name {
        return Err(Refusal::SecondAdminNeeded);
    }
    let due = context.now.plus_millis(state.act_delay.delay_ms);
    let approved_by = Some(name.to_owned());
    let row = DelayedRow { approved_by, due, ..row.as_ref().clone() };
    state.acts.insert(act, Arc::new(row));
    Ok(Outcome::ActDecided { approved: true, due })
}

/// Executes a pending change, after checking again by log time that it is due.
pub(crate) fn perform(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: PerformAct,
) -> Result<Outcome, Refusal> {
    let act = command.act;
    let row = state.acts.get(&act).cloned().ok_or(Refusal::ActUnknown { act })?;
    require_unfrozen(state)?;
    if state.due(&row, context.now).is_none_or(|due| due > context.now) {
        return Err(Refusal::ActNotDue { act });
    }
    match &row.what {
        DelayedAct::DeleteCluster { cluster } => {
            if state.reads.values().any(|lease| lease.cluster == *cluster) {
                return Err(Refusal::ActBlocked { act });
            }
            holds::require_none(state, cluster, context.now)?;
            end(state, context, act);
            erasure::begin(state, context, act, &row, cluster);
            cluster_deletion::delete_cluster(state, context, cluster);
        }
        DelayedAct::ShortenDelay { delay_ms } => {
            end(state, context, act);
            // The minimum may have been set while the change was pending. Older releases ignore it
            // in that case.
            let is_held = state.act_delay.has_floor && state.level >= DELAY_FLOOR_LEVEL;
            let least = if is_held { ACT_DELAY_FLOOR_MS } else { 0 };
            state.act_delay.delay_ms = least.max(*delay_ms);
        }
        DelayedAct::SetPolicies { policies } => {
            end(state, context, act);
            policies::put_policies(state, context.now, policies, &row.requested_by);
        }
        DelayedAct::SetLabels { cluster, labels } => {
            end(state, context, act);
            policies::put_labels(state, cluster, labels.clone());
        }
    }
    Ok(Outcome::ActPerformed)
}

/// Increases the delay, or sets its one-day minimum.
pub(crate) fn set_delay(state: &mut State, command: SetActDelay) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let floor = command.floor || state.act_delay.has_floor;
    let least = if floor { ACT_DELAY_FLOOR_MS } else { 0 }.max(state.act_delay.delay_ms);
    if !(least..=ACT_DELAY_MS_MAX).contains(&command.delay_ms) {
        return Err(Refusal::InvalidField { field: Field::ActDelay });
    }
    state.act_delay = ActDelay { delay_ms: command.delay_ms, has_floor: floor };
    Ok(Outcome::ActDelaySet { delay_ms: command.delay_ms })
}
