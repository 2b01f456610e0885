//! Acts that would hurt the fleet if one admin did them alone: they are requested, approved by
//! another admin, wait, and are done by the leader when they are due by log time. Until then anybody
//! sees them and any admin may cancel them. Nothing is done while time is frozen, nor while somebody
//! reads what would go.

use std::sync::Arc;

use proto_types::{ClusterId, Level, LogIndex, LogTime};

use crate::apply::Context;
use crate::audit::{Actor, OperatorRole, Sender};
use crate::finding_kinds::ACT_WAITS;
use crate::limits::{ACT_DELAY_FLOOR_MS, ACT_DELAY_MS, ACT_DELAY_MS_MAX, ACTS_WAITING_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Field, Limit, Refusal};
use crate::retention::{Labels, Policies};
use crate::rows::Scope;
use crate::state::State;
use crate::topic::Topic;
use crate::{clusters, erasure, findings, fleet, holds, leases, removal, retention, time};

/// From this level on a floor also holds for what waited already when it was set.
const FLOOR_HOLDS: Level = Level::new(4);

/// What waits to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DelayedAct {
    /// A cluster goes, with its points; what only they needed is deleted.
    DeleteCluster {
        /// Which.
        cluster: ClusterId,
    },
    /// Acts requested from then on wait less.
    ShortenDelay {
        /// Milliseconds.
        delay_ms: u64,
    },
    /// Policies count by which some cluster keeps less.
    SetPolicies {
        /// In the place of all that there are.
        policies: Arc<Policies>,
    },
    /// A cluster gets labels with which it keeps less.
    SetLabels {
        /// Which.
        cluster: ClusterId,
        /// All that it has then.
        labels: Labels,
    },
}

impl DelayedAct {
    /// Whether it changes what is kept: the only admin of a fleet may do that by waiting.
    #[must_use]
    pub const fn is_of_retention(&self) -> bool {
        matches!(self, Self::SetPolicies { .. } | Self::SetLabels { .. })
    }

    fn topic(&self, act: LogIndex) -> Topic {
        let scope = match self {
            Self::DeleteCluster { cluster } | Self::SetLabels { cluster, .. } => {
                Scope::Cluster(*cluster)
            }
            Self::ShortenDelay { .. } | Self::SetPolicies { .. } => Scope::Fleet,
        };
        Topic::new(&ACT_WAITS, scope, act)
    }
}

/// An act that waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedRow {
    /// What.
    pub what: DelayedAct,
    /// Name of the admin who asked for it.
    pub requested_by: String,
    /// Log time of that.
    pub requested: LogTime,
    /// Name of the other admin who approved it.
    pub approved_by: Option<String>,
    /// When it is done. Before it is approved zero, or the earliest time for one of retention.
    pub due: LogTime,
}

/// How long acts wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActDelay {
    /// Milliseconds from the approval.
    pub delay_ms: u64,
    /// Whether it can never be set below a day any more.
    pub has_floor: bool,
}

impl Default for ActDelay {
    fn default() -> Self {
        Self { delay_ms: ACT_DELAY_MS, has_floor: false }
    }
}

/// See [`crate::Command::RequestAct`]. What waits already answers the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestAct {
    /// What.
    pub what: DelayedAct,
}

/// See [`crate::Command::DecideAct`]. Said again it answers the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideAct {
    /// Where in the log it was requested.
    pub act: LogIndex,
    /// Approved; else cancelled.
    pub approve: bool,
}

/// See [`crate::Command::PerformAct`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PerformAct {
    /// Where in the log it was requested.
    pub act: LogIndex,
}

/// See [`crate::Command::SetActDelay`]. A shorter one is an act that waits itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetActDelay {
    /// At least what it is.
    pub delay_ms: u64,
    /// From now on never below a day; cannot be taken back.
    pub floor: bool,
}

/// The admin who sent it.
pub(crate) fn admin(sender: Option<&Sender>) -> Result<&str, Refusal> {
    match sender.map(|sender| &sender.actor) {
        Some(Actor::Operator { name, role: OperatorRole::Admin }) => Ok(name),
        _ => Err(Refusal::SecondAdminNeeded),
    }
}

/// Makes an act known to everybody.
pub(crate) fn request(
    state: &mut State,
    context: &mut Context<'_>,
    sender: Option<&Sender>,
    command: &RequestAct,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let requested_by = admin(sender)?;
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

/// An act that was checked begins to wait, perhaps in the place of another.
pub(crate) fn begin(
    state: &mut State,
    context: &mut Context<'_>,
    requested_by: &str,
    what: DelayedAct,
    withdrawn: Option<LogIndex>,
) -> Result<LogIndex, Refusal> {
    match withdrawn {
        Some(act) => retention::withdraw(state, context, act),
        None => leases::within(Limit::ActsWaiting, state.acts.len() + 1, ACTS_WAITING_MAX)?,
    }
    let act = context.log.index;
    let words = match &what {
        DelayedAct::DeleteCluster { .. } => "the deletion of this cluster and of all its points",
        DelayedAct::ShortenDelay { .. } => "a shorter wait for acts that need a second admin",
        DelayedAct::SetPolicies { .. } => "policies by which clusters keep fewer points",
        DelayedAct::SetLabels { .. } => "labels with which this cluster keeps fewer points",
    };
    let (remedy, due) = if what.is_of_retention() {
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
    findings::note(state, context, finding.with_remedy(remedy));
    let (requested_by, requested) = (requested_by.to_owned(), context.now);
    let row = DelayedRow { what, requested_by, requested, approved_by: None, due };
    state.acts.insert(act, Arc::new(row));
    Ok(act)
}

/// Approves or cancels an act.
pub(crate) fn decide(
    state: &mut State,
    context: &mut Context<'_>,
    sender: Option<&Sender>,
    command: DecideAct,
) -> Result<Outcome, Refusal> {
    let act = command.act;
    let name = admin(sender)?;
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

/// Does an act that is due. Decided here again, by the log's own time.
pub(crate) fn perform(
    state: &mut State,
    context: &mut Context<'_>,
    command: PerformAct,
) -> Result<Outcome, Refusal> {
    let act = command.act;
    let row = state.acts.get(&act).cloned().ok_or(Refusal::ActUnknown { act })?;
    time::require_flowing(state)?;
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
            removal::delete_cluster(state, context, cluster);
        }
        DelayedAct::ShortenDelay { delay_ms } => {
            end(state, context, act);
            // The floor may have come while it waited. Older programs overlook that.
            let is_held = state.act_delay.has_floor && state.level >= FLOOR_HOLDS;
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

/// Makes acts wait longer, or never shorter than a day.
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

/// It waits no more.
pub(crate) fn end(state: &mut State, context: &mut Context<'_>, act: LogIndex) {
    if let Some(row) = state.acts.remove(&act) {
        findings::end(state, context, row.what.topic(act).key());
    }
}

/// After a jump of the clocks the time that an act waited counts for nothing: it waits anew.
pub(crate) fn wait_anew(state: &mut State, now: LogTime) {
    let delay_ms = state.act_delay.delay_ms;
    let anew = state.acts.iter().map(|(act, row)| {
        let mut row = row.as_ref().clone();
        if row.approved_by.is_some() || row.what.is_of_retention() {
            row.due = now.plus_millis(delay_ms);
        }
        (*act, Arc::new(row))
    });
    state.acts = anew.collect();
}

impl State {
    /// Acts that wait, by where in the log they were requested.
    pub fn acts(&self) -> impl Iterator<Item = (LogIndex, &DelayedRow)> {
        self.acts.iter().map(|(act, row)| (*act, row.as_ref()))
    }

    /// How long acts wait.
    #[must_use]
    pub const fn act_delay(&self) -> ActDelay {
        self.act_delay
    }

    /// When an act is done if nothing changes; `None` while it needs an approval. One of retention needs
    /// none from when its admin has been the only one for as long as acts wait, and waits from then.
    #[must_use]
    pub fn due(&self, row: &DelayedRow, now: LogTime) -> Option<LogTime> {
        if row.approved_by.is_some() {
            return Some(row.due);
        }
        let alone =
            row.what.is_of_retention().then(|| self.alone_since(&row.requested_by, now))??;
        let waits_ms = if alone == LogTime::ZERO { 0 } else { 2 * self.act_delay.delay_ms };
        Some(row.due.max(alone.plus_millis(waits_ms)))
    }

    /// Acts that the leader has to do now.
    #[must_use]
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
