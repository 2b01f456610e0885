//! Pending changes: destructive operations that need a second admin's approval and a delay.
//!
//! The leader executes a change once it is due by log time. Until then, it is visible to all users
//! and any admin can cancel it. No change runs while time is frozen, or while the data that it
//! would delete is being read.

use std::sync::Arc;

use proto_types::{ClusterId, Level, LogIndex, LogTime};

use crate::apply::ApplyContext;
use crate::audit::{Actor, AuditSender, OperatorRole};
use crate::finding_handle::FindingHandle;
use crate::finding_kinds::ACT_WAITS;
use crate::limits::{ACT_DELAY_FLOOR_MS, ACT_DELAY_MS, ACT_DELAY_MS_MAX, PENDING_ACTS_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Limit, Refusal};
use crate::retention::{Labels, RetentionPolicies};
use crate::rows::FindingScope;
use crate::state::State;
use crate::{cluster_deletion, clusters, erasure, findings, fleet, holds, leases, retention, time};

/// From this feature level, the minimum delay also applies to changes that were pending when the
/// minimum was set.
const DELAY_FLOOR_LEVEL: Level = Level::new(4);

/// The operation that a pending change performs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DelayedAct {
    /// Deletes a cluster, its backups and the bundles that only they need.
    DeleteCluster { cluster: ClusterId },
    /// Shortens the delay for later changes.
    ShortenDelay { delay_ms: u64 },
    /// Sets retention policies under which some cluster keeps fewer backups.
    SetPolicies {
        /// Replaces all current policies.
        policies: Arc<RetentionPolicies>,
    },
    /// Sets labels under which a cluster keeps fewer backups.
    SetLabels {
        cluster: ClusterId,
        /// The cluster's complete new set of labels.
        labels: Labels,
    },
}

impl DelayedAct {
    /// Returns whether the change affects retention. A fleet's only admin can make such a change
    /// without approval, after the delay.
    pub const fn affects_retention(&self) -> bool {
        matches!(self, Self::SetPolicies { .. } | Self::SetLabels { .. })
    }

    fn topic(&self, act: LogIndex) -> FindingHandle {
        let scope = match self {
            Self::DeleteCluster { cluster } | Self::SetLabels { cluster, .. } => {
                FindingScope::Cluster(*cluster)
            }
            Self::ShortenDelay { .. } | Self::SetPolicies { .. } => FindingScope::Fleet,
        };
        FindingHandle::new(&ACT_WAITS, scope, act)
    }
}

/// A pending change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedRow {
    /// The requested operation.
    pub what: DelayedAct,
    /// Name of the requesting admin.
    pub requested_by: String,
    /// Log time of the request.
    pub requested: LogTime,
    /// Name of the second admin who approved the change.
    pub approved_by: Option<String>,
    /// Time at which the change is executed. Before approval, this is zero, or the earliest
    /// possible time for a retention change.
    pub due: LogTime,
}

/// The delay setting for pending changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActDelay {
    /// Delay in milliseconds, measured from the approval.
    pub delay_ms: u64,
    /// Whether the delay has a permanent minimum of one day.
    pub has_floor: bool,
}

impl Default for ActDelay {
    fn default() -> Self {
        Self { delay_ms: ACT_DELAY_MS, has_floor: false }
    }
}

/// See [`crate::Command::RequestAct`]. If an identical change is already pending, its ID is
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestAct {
    /// The requested operation.
    pub what: DelayedAct,
}

/// See [`crate::Command::DecideAct`]. Repeating an approval returns the same outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideAct {
    /// The change's ID, which is the log index of its request.
    pub act: LogIndex,
    /// `true` to approve the change, `false` to cancel it.
    pub approve: bool,
}

/// See [`crate::Command::PerformAct`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PerformAct {
    /// The change's ID, which is the log index of its request.
    pub act: LogIndex,
}

/// See [`crate::Command::SetActDelay`]. Shortening the delay requires a pending change instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetActDelay {
    /// Must be at least the current delay.
    pub delay_ms: u64,
    /// Sets a minimum delay of one day. This cannot be undone.
    pub floor: bool,
}

/// Returns the sender's name, or a rejection if the sender is not an admin.
pub(crate) fn require_admin(sender: Option<&AuditSender>) -> Result<&str, Refusal> {
    match sender.map(|sender| &sender.actor) {
        Some(Actor::Operator { name, role: OperatorRole::Admin }) => Ok(name),
        _ => Err(Refusal::SecondAdminNeeded),
    }
}

/// Validates a request and creates a pending change.
pub(crate) fn request(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &RequestAct,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let requested_by = require_admin(sender)?;
    if let Some((act, _)) = state.acts.iter().find(|(_, row)| row.what == command.what) {
        return Ok(Outcome::ActRequested { act: *act });
    }
    match &command.what {
        DelayedAct::DeleteCluster { cluster } => {
            clusters::require(state, cluster)?;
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

/// Creates a validated pending change and its finding. It replaces `withdrawn`, if set.
pub(crate) fn begin(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    requested_by: &str,
    what: DelayedAct,
    withdrawn: Option<LogIndex>,
) -> Result<LogIndex, Refusal> {
    match withdrawn {
        Some(act) => retention::withdraw(state, context, act),
        None => leases::check_limit(Limit::ActsWaiting, state.acts.len() + 1, PENDING_ACTS_MAX)?,
    }
    let act = context.log.index;
    let words = match &what {
        DelayedAct::DeleteCluster { .. } => "the deletion of this cluster and of all its points",
        DelayedAct::ShortenDelay { .. } => "a shorter wait for acts that need a second admin",
        DelayedAct::SetPolicies { .. } => "policies by which clusters keep fewer points",
        DelayedAct::SetLabels { .. } => "labels with which this cluster keeps fewer points",
    };
    let (remedy, due) = if what.affects_retention() {
        let remedy = format!(
            "`strongroom pending show {act}` names the points that would go; if that is wanted, \
             another admin says `strongroom pending approve {act}`, and it waits (where there is no \
             other, the wait alone does it); if not, `strongroom pending cancel {act}`"
        );
        (remedy, context.now.plus_millis(state.act_delay.delay_ms))
    } else {
        let remedy = format!(
            "if that is wanted, another admin says `strongroom pending approve {act}`, and it waits; \
             if not, `strongroom pending cancel {act}`"
        );
        (remedy, LogTime::ZERO)
    };
    let finding = what.topic(act).raise(format!("{requested_by} asked for {words}"));
    findings::raise_internal(state, context, finding.with_remedy(remedy));
    let (requested_by, requested) = (requested_by.to_owned(), context.now);
    let row = DelayedRow { what, requested_by, requested, approved_by: None, due };
    state.acts.insert(act, Arc::new(row));
    Ok(act)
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
        retention::withdraw(state, context, act);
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
    time::require_unfrozen(state)?;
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
            retention::put_policies(state, context.now, policies, &row.requested_by);
        }
        DelayedAct::SetLabels { cluster, labels } => {
            end(state, context, act);
            retention::put_labels(state, cluster, labels.clone());
        }
    }
    Ok(Outcome::ActPerformed)
}

/// Increases the delay, or sets its one-day minimum.
pub(crate) fn set_delay(state: &mut State, command: SetActDelay) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let floor = command.floor || state.act_delay.has_floor;
    let least = if floor { ACT_DELAY_FLOOR_MS } else { 0 }.max(state.act_delay.delay_ms);
    if !(least..=ACT_DELAY_MS_MAX).contains(&command.delay_ms) {
        return Err(Refusal::InvalidField { field: Field::ActDelay });
    }
    state.act_delay = ActDelay { delay_ms: command.delay_ms, has_floor: floor };
    Ok(Outcome::ActDelaySet { delay_ms: command.delay_ms })
}

/// Removes a pending change and clears its finding.
pub(crate) fn end(state: &mut State, context: &mut ApplyContext<'_>, act: LogIndex) {
    if let Some(row) = state.acts.remove(&act) {
        findings::end(state, context, row.what.topic(act).key());
    }
}

/// Restarts the delay of all pending changes. After a clock jump, the time that has elapsed cannot
/// be trusted.
pub(crate) fn restart_delays(state: &mut State, now: LogTime) {
    let delay_ms = state.act_delay.delay_ms;
    let anew = state.acts.iter().map(|(act, row)| {
        let mut row = row.as_ref().clone();
        if row.approved_by.is_some() || row.what.affects_retention() {
            row.due = now.plus_millis(delay_ms);
        }
        (*act, Arc::new(row))
    });
    state.acts = anew.collect();
}

impl State {
    /// Returns the pending changes, ordered by ID.
    pub fn acts(&self) -> impl Iterator<Item = (LogIndex, &DelayedRow)> {
        self.acts.iter().map(|(act, row)| (*act, row.as_ref()))
    }

    /// Returns the delay setting for pending changes.
    pub const fn act_delay(&self) -> ActDelay {
        self.act_delay
    }

    /// Returns the time at which a change will be executed, or `None` while it needs approval.
    ///
    /// A retention change needs no approval once its requester has been the only admin for one full
    /// delay. Its own delay starts then.
    pub fn due(&self, row: &DelayedRow, now: LogTime) -> Option<LogTime> {
        if row.approved_by.is_some() {
            return Some(row.due);
        }
        let alone = row
            .what
            .affects_retention()
            .then(|| self.sole_admin_since(&row.requested_by, now))??;
        let waits_ms = if alone == LogTime::ZERO { 0 } else { 2 * self.act_delay.delay_ms };
        Some(row.due.max(alone.plus_millis(waits_ms)))
    }

    /// Returns the changes that the leader should execute now.
    pub fn acts_due(&self, now: LogTime) -> Vec<LogIndex> {
        if self.time_is_frozen() {
            return Vec::new();
        }
        let is_held = |row: &DelayedRow| match &row.what {
            DelayedAct::DeleteCluster { cluster } => self.has_holds(cluster, now),
            _ => false,
        };
        let due =
            self.acts.iter().filter(|(_, row)| self.due(row, now).is_some_and(|due| due <= now));
        let due = due.filter(|(_, row)| !is_held(row));
        due.map(|(act, _)| *act).collect()
    }
}
