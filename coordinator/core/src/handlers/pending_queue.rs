//! Adds and removes pending changes (destructive operations that await approval or a delay),
//! together with the findings that announce them to users.

use std::sync::Arc;

use proto_types::{LogIndex, LogTime};

use super::context::ApplyContext;
use super::findings;
use crate::command::FindingHandle;
use crate::finding_kinds::CHANGE_PENDING;
use crate::levels::TIME_CORRECTION_LEVEL;
use crate::limits::{PENDING_CHANGES_MAX, WITHDRAWN_MAX};
use crate::model::{
    Actor, AuditSender, FindingScope, Limit, PendingChange, PendingChangeRow, Refusal,
    RetentionPlan, UserRole, check_limit,
};
use crate::state::State;

impl PendingChange {
    fn topic(&self, change_id: LogIndex) -> FindingHandle {
        let scope = match self {
            Self::DeleteCluster { cluster } | Self::SetLabels { cluster, .. } => {
                FindingScope::Cluster(*cluster)
            }
            Self::ShortenDelay { .. } | Self::SetPolicies { .. } => FindingScope::Fleet,
        };
        FindingHandle::new(&CHANGE_PENDING, scope, change_id)
    }

    const fn description(&self) -> &'static str {
        match self {
            Self::DeleteCluster { .. } => "the deletion of this cluster and of all its points",
            Self::ShortenDelay { .. } => "a shorter wait for acts that need a second admin",
            Self::SetPolicies { .. } => "policies by which clusters keep fewer points",
            Self::SetLabels { .. } => "labels with which this cluster keeps fewer points",
        }
    }
}

/// Returns the sender's name, or a rejection if the sender is not an admin.
pub(crate) fn require_admin(sender: Option<&AuditSender>) -> Result<&str, Refusal> {
    match sender.map(|sender| &sender.actor) {
        Some(Actor::User { name, role: UserRole::Admin }) => Ok(name),
        _ => Err(Refusal::SecondAdminNeeded),
    }
}

/// Creates a validated pending change and its finding. It replaces `withdrawn`, if set.
pub(crate) fn begin(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    requested_by: &str,
    what: PendingChange,
    withdrawn: Option<LogIndex>,
) -> Result<LogIndex, Refusal> {
    match withdrawn {
        Some(change_id) => withdraw(state, context, change_id),
        None => check_limit(
            Limit::PendingChanges,
            state.pending_changes.len() + 1,
            PENDING_CHANGES_MAX,
        )?,
    }
    let change_id = context.log.index;
    let description = what.description();
    let (remedy, due) = if what.affects_retention() {
        let remedy = format!(
            "`strongroom pending show {change_id}` names the points that would go; if that is wanted, \
             another admin says `strongroom pending approve {change_id}`, and it waits (where there is no \
             other, the wait alone does it); if not, `strongroom pending cancel {change_id}`"
        );
        (remedy, context.now.plus_millis(state.change_delay.delay_ms))
    } else {
        let remedy = format!(
            "if that is wanted, another admin says `strongroom pending approve {change_id}`, and it waits; \
             if not, `strongroom pending cancel {change_id}`"
        );
        (remedy, LogTime::ZERO)
    };
    let finding = what.topic(change_id).raise(format!("{requested_by} asked for {description}"));
    findings::raise_internal(state, context, finding.with_remedy(remedy));
    let (requested_by, requested) = (requested_by.to_owned(), context.now);
    let row = PendingChangeRow { what, requested_by, requested, approved_by: None, due };
    state.pending_changes.insert(change_id, Arc::new(row));
    Ok(change_id)
}

/// Updates the finding of a change that `approver` has approved, so that receivers learn of it.
pub(crate) fn announce_approval(state: &mut State, change_id: LogIndex, approver: &str) {
    let Some(row) = state.pending_changes.get(&change_id) else { return };
    let Some(finding) = state.findings.get_mut(row.what.topic(change_id).key()) else { return };
    let due = i64::try_from(row.due.as_millis()).ok().map(jiff::Timestamp::from_millisecond);
    let due = due.and_then(Result::ok).unwrap_or(jiff::Timestamp::MAX);
    let finding = Arc::make_mut(finding);
    finding.message = format!(
        "{approver} approved {}, which is due on {}; {} requested it",
        row.what.description(),
        due.strftime("%Y-%m-%d at %H:%M UTC"),
        row.requested_by
    );
    finding.remedy = format!("to stop it, run `strongroom pending cancel {change_id}`");
}

/// Removes a pending change and clears its finding.
pub(crate) fn end(state: &mut State, context: &mut ApplyContext<'_>, change_id: LogIndex) {
    if let Some(row) = state.pending_changes.remove(&change_id) {
        findings::end(state, context, row.what.topic(change_id).key());
    }
}

/// Restarts the delay of all pending changes. After a clock jump, the time that has elapsed cannot
/// be trusted.
pub(crate) fn restart_delays(state: &mut State, now: LogTime) {
    let delay_ms = state.change_delay.delay_ms;
    let restarted = state.pending_changes.iter().map(|(change_id, row)| {
        let mut row = row.as_ref().clone();
        if row.approved_by.is_some() || row.what.affects_retention() {
            let due = now.plus_millis(delay_ms);
            // Log time may have been set back, which must not bring a change closer.
            row.due = if state.level >= TIME_CORRECTION_LEVEL { row.due.max(due) } else { due };
        }
        (*change_id, Arc::new(row))
    });
    state.pending_changes = restarted.collect();
}

/// Ends a pending change without executing it.
///
/// Backups that the change was keeping stay protected for one more delay, so that a single admin
/// cannot release them immediately.
pub(crate) fn withdraw(state: &mut State, context: &mut ApplyContext<'_>, change_id: LogIndex) {
    let keeps_more = |row: &&Arc<PendingChangeRow>| {
        state.clusters().any(|cluster| {
            let plan = RetentionPlan::of(state.policies(), &cluster.labels);
            state.plan_by(&row.what, cluster).is_some_and(|other| plan.keeps_less_than(&other))
        })
    };
    if let Some(row) = state.pending_changes.get(&change_id).filter(keeps_more) {
        let due = context.now.plus_millis(state.change_delay.delay_ms);
        let row = Arc::new(PendingChangeRow { due, ..row.as_ref().clone() });
        let lasting = state.retention.withdrawn.iter().filter(|(_, row)| row.due > context.now);
        let newest =
            lasting.rev().take(WITHDRAWN_MAX - 1).map(|(change_id, row)| (*change_id, row.clone()));
        state.retention.withdrawn = newest.chain([(change_id, row)]).collect();
    }
    end(state, context, change_id);
}
