//! Changes to retention policies and cluster labels.
//!
//! A change under which no cluster keeps fewer backups takes effect immediately. Any other becomes
//! a pending change, so that one admin cannot use a policy to bypass the protection against
//! deletion. A newer change replaces a pending one, and does not inherit its approval.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::{ClusterId, LogIndex, LogTime};

use super::ActivePolicies;
use super::policy::{RetentionPlan, RetentionPolicies};
use crate::apply::ApplyContext;
use crate::audit::{Actor, AuditSender};
use crate::limits::WITHDRAWN_MAX;
use crate::outcome::Outcome;
use crate::pending_changes::{self, DelayedAct, DelayedRow};
use crate::refusal::{Field, Refusal};
use crate::rows::Cluster;
use crate::state::State;
use crate::{clusters, fleet};

/// A cluster's labels, by key.
pub type Labels = BTreeMap<String, String>;

/// See [`crate::Command::SetPolicies`]. If equivalent policies are already pending, that change's
/// ID is returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPolicies {
    /// Replaces all current policies.
    pub policies: Arc<RetentionPolicies>,
}

/// See [`crate::Command::SetLabels`]. If the same labels are already pending, that change's ID is
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetLabels {
    pub cluster: ClusterId,
    /// Labels to add or update.
    pub set: Labels,
    /// Keys of the labels to remove.
    pub remove: BTreeSet<String>,
}

impl SetLabels {
    /// Returns `labels` with this change applied.
    pub fn applied_to(&self, labels: &Labels) -> Labels {
        let left = labels.iter().filter(|(key, _)| !self.remove.contains(*key));
        left.chain(&self.set).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

pub(crate) fn set_policies(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &SetPolicies,
) -> Result<Outcome, Refusal> {
    fleet::require(state)?;
    let policies = &command.policies;
    if !policies.are_valid() {
        return Err(Refusal::InvalidField { field: Field::Policies });
    }
    let is_own = matches!(sender.map(|sender| &sender.actor), Some(Actor::Coordinator(_)));
    if is_own && state.accepts_initial_policies() {
        put_policies(state, context.now, policies, "");
        return Ok(Outcome::RetentionSet { act: None, withdrawn: None });
    }
    let by = pending_changes::require_admin(sender)?;
    let waits = state.pending_policies();
    if let Some((act, _)) = waits.filter(|(_, waiting)| waiting.is_equivalent_to(policies)) {
        return Ok(Outcome::RetentionSet { act: Some(act), withdrawn: None });
    }
    let withdrawn = waits.map(|(act, _)| act);
    if state.clusters().any(|cluster| state.policies_keep_less(policies, cluster)) {
        let what = DelayedAct::SetPolicies { policies: policies.clone() };
        let act = pending_changes::begin(state, context, by, what, withdrawn)?;
        return Ok(Outcome::RetentionSet { act: Some(act), withdrawn });
    }
    withdrawn.inspect(|act| withdraw(state, context, *act));
    if state.policies() != Some(policies) {
        put_policies(state, context.now, policies, by);
    }
    Ok(Outcome::RetentionSet { act: None, withdrawn })
}

pub(crate) fn set_labels(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &SetLabels,
) -> Result<Outcome, Refusal> {
    let by = pending_changes::require_admin(sender)?;
    let cluster = clusters::require(state, &command.cluster)?;
    let labels = command.applied_to(&cluster.labels);
    clusters::check_labels(&labels)?;
    let waits = state.pending_labels(&cluster.id);
    if let Some((act, _)) = waits.filter(|(_, waiting)| **waiting == labels) {
        return Ok(Outcome::RetentionSet { act: Some(act), withdrawn: None });
    }
    let withdrawn = waits.map(|(act, _)| act);
    if state.labels_keep_less(&labels, cluster) {
        let what = DelayedAct::SetLabels { cluster: cluster.id, labels };
        let act = pending_changes::begin(state, context, by, what, withdrawn)?;
        return Ok(Outcome::RetentionSet { act: Some(act), withdrawn });
    }
    withdrawn.inspect(|act| withdraw(state, context, *act));
    put_labels(state, &command.cluster, labels);
    Ok(Outcome::RetentionSet { act: None, withdrawn })
}

/// Ends a pending change without executing it.
///
/// Backups that the change was keeping stay protected for one more delay, so that a single admin
/// cannot release them immediately.
pub(crate) fn withdraw(state: &mut State, context: &mut ApplyContext<'_>, act: LogIndex) {
    let keeps_more = |row: &&Arc<DelayedRow>| {
        state.clusters().any(|cluster| {
            let plan = RetentionPlan::of(state.policies(), &cluster.labels);
            state.plan_by(&row.what, cluster).is_some_and(|other| plan.keeps_less_than(&other))
        })
    };
    if let Some(row) = state.acts.get(&act).filter(keeps_more) {
        let due = context.now.plus_millis(state.act_delay.delay_ms);
        let row = Arc::new(DelayedRow { due, ..row.as_ref().clone() });
        let lasting = state.retention.withdrawn.iter().filter(|(_, row)| row.due > context.now);
        let newest = lasting.rev().take(WITHDRAWN_MAX - 1).map(|(act, row)| (*act, row.clone()));
        state.retention.withdrawn = newest.chain([(act, row)]).collect();
    }
    pending_changes::end(state, context, act);
}

/// Activates the policies.
pub(crate) fn put_policies(
    state: &mut State,
    now: LogTime,
    policies: &Arc<RetentionPolicies>,
    by: &str,
) {
    let in_force = ActivePolicies { policies: policies.clone(), by: by.to_owned(), since: now };
    state.retention.in_force = Some(in_force);
}

/// Replaces the cluster's labels.
pub(crate) fn put_labels(state: &mut State, cluster: &ClusterId, labels: Labels) {
    if let Some(row) = state.clusters.get_mut(cluster) {
        Arc::make_mut(row).labels = labels;
    }
}

impl State {
    /// Returns the active policies, with the admin who applied them.
    pub const fn active_policies(&self) -> Option<&ActivePolicies> {
        self.retention.in_force.as_ref()
    }

    /// Returns the active policies.
    pub fn policies(&self) -> Option<&RetentionPolicies> {
        self.active_policies().map(|in_force| &*in_force.policies)
    }

    /// Returns whether the fleet is new enough for a coordinator to set its initial policies.
    pub fn accepts_initial_policies(&self) -> bool {
        self.active_policies().is_none()
            && self.points.is_empty()
            && self.fleet().is_some_and(|fleet| fleet.generation == 0)
    }

    /// Returns the pending policies, with the ID of their change.
    pub fn pending_policies(&self) -> Option<(LogIndex, &RetentionPolicies)> {
        self.acts().find_map(|(act, row)| match &row.what {
            DelayedAct::SetPolicies { policies } => Some((act, &**policies)),
            _ => None,
        })
    }

    /// Returns a cluster's pending labels, with the ID of their change.
    pub fn pending_labels(&self, of: &ClusterId) -> Option<(LogIndex, &Labels)> {
        self.acts().find_map(|(act, row)| match &row.what {
            DelayedAct::SetLabels { cluster, labels } if cluster == of => Some((act, labels)),
            _ => None,
        })
    }

    /// Returns whether a cluster would keep fewer backups under `policies`, with its current or
    /// pending labels.
    pub fn policies_keep_less(&self, policies: &RetentionPolicies, cluster: &Cluster) -> bool {
        self.all_labels(cluster).any(|labels| {
            RetentionPlan::of(Some(policies), labels)
                .keeps_less_than(&RetentionPlan::of(self.policies(), labels))
        })
    }

    /// Returns whether a cluster would keep fewer backups with `labels`, under the active or
    /// pending policies.
    pub fn labels_keep_less(&self, labels: &Labels, cluster: &Cluster) -> bool {
        self.all_policies().any(|policies| {
            RetentionPlan::of(policies, labels)
                .keeps_less_than(&RetentionPlan::of(policies, &cluster.labels))
        })
    }

    /// Returns every retention plan that applies to a cluster: the active one, those of pending
    /// changes and those of recently withdrawn changes.
    pub(super) fn plans<'a>(
        &'a self,
        cluster: &'a Cluster,
        now: LogTime,
    ) -> impl Iterator<Item = RetentionPlan<'a>> {
        let lately = self.retention.withdrawn.values().filter(move |row| row.due > now);
        let lately = lately.filter_map(|row| self.plan_by(&row.what, cluster));
        let all = self.all_policies().flat_map(move |policies| {
            self.all_labels(cluster).map(move |labels| RetentionPlan::of(policies, labels))
        });
        all.chain(lately)
    }

    /// Returns the plan that a cluster would have under this change alone, or `None` if the change
    /// does not concern its retention.
    fn plan_by<'a>(&'a self, act: &'a DelayedAct, of: &Cluster) -> Option<RetentionPlan<'a>> {
        match act {
            DelayedAct::SetPolicies { policies } => {
                Some(RetentionPlan::of(Some(policies), &of.labels))
            }
            DelayedAct::SetLabels { cluster, labels } if *cluster == of.id => {
                Some(RetentionPlan::of(self.policies(), labels))
            }
            _ => None,
        }
    }

    fn all_policies(&self) -> impl Iterator<Item = Option<&RetentionPolicies>> {
        let waiting = self.pending_policies().map(|(_, policies)| Some(policies));
        std::iter::once(self.policies()).chain(waiting)
    }

    fn all_labels<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = &'a Labels> {
        let waiting = self.pending_labels(&cluster.id).map(|(_, labels)| labels);
        std::iter::once(&cluster.labels).chain(waiting)
    }
}
