//! Changes to retention policies and cluster labels.
//!
//! A change under which no cluster keeps fewer backups takes effect immediately. Any other becomes
//! a pending change, so that one admin cannot use a policy to bypass the protection against
//! deletion. A newer change replaces a pending one, and does not inherit its approval.

use std::sync::Arc;

use proto_types::{ClusterId, LogTime};

use crate::command::{SetLabels, SetPolicies};
use crate::handlers::access::cluster_limits::automation_name;
use crate::handlers::clusters::registration;
use crate::handlers::context::ApplyContext;
use crate::handlers::pending_queue;
use crate::handlers::pending_queue::withdraw;
use crate::levels::AUTOMATION_LEVEL;
use crate::model::{
    AccessProblem, ActivePolicies, Actor, AuditSender, Field, Labels, Outcome, PendingChange,
    Refusal, RetentionPolicies,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet};

pub(crate) fn set_policies(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &SetPolicies,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    let policies = &command.policies;
    if !policies.are_valid() {
        return Err(Refusal::InvalidField { field: Field::Policies });
    }
    let is_own = matches!(sender.map(|sender| &sender.actor), Some(Actor::Coordinator(_)));
    if is_own && state.accepts_initial_policies() {
        put_policies(state, context.now, policies, "");
        return Ok(Outcome::RetentionSet { change_id: None, withdrawn: None });
    }
    let by = pending_queue::require_admin(sender)?;
    let waits = state.pending_policies();
    if let Some((change_id, _)) = waits.filter(|(_, waiting)| waiting.is_equivalent_to(policies)) {
        return Ok(Outcome::RetentionSet { change_id: Some(change_id), withdrawn: None });
    }
    let withdrawn = waits.map(|(change_id, _)| change_id);
    if state.clusters().any(|cluster| state.policies_keep_less(policies, cluster)) {
        let what = PendingChange::SetPolicies { policies: policies.clone() };
        let change_id = pending_queue::begin(state, context, by, what, withdrawn)?;
        return Ok(Outcome::RetentionSet { change_id: Some(change_id), withdrawn });
    }
    withdrawn.inspect(|change_id| withdraw(state, context, *change_id));
    if state.policies() != Some(policies) {
        put_policies(state, context.now, policies, by);
    }
    Ok(Outcome::RetentionSet { change_id: None, withdrawn })
}

pub(crate) fn set_labels(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &SetLabels,
) -> Result<Outcome, Refusal> {
    let is_automation = automation_name(sender).is_some();
    let by = if is_automation { "" } else { pending_queue::require_admin(sender)? };
    let cluster = require_cluster(state, &command.cluster)?;
    let labels = command.applied_to(&cluster.labels);
    registration::check_labels(&labels)?;
    if state.level >= AUTOMATION_LEVEL && labels == cluster.labels {
        return Ok(Outcome::RetentionSet { change_id: None, withdrawn: None });
    }
    let waits = state.pending_labels(&cluster.id);
    if is_automation && waits.is_some() {
        return Err(AccessProblem::LabelsPending.into());
    }
    // Two concurrent changes that each passed the checks could fail them together.
    if is_automation
        && (command.checked != cluster.labels
            || state.weakened_by_labels(&labels, cluster).is_some())
    {
        return Err(AccessProblem::LabelsChanged.into());
    }
    if let Some((change_id, _)) = waits.filter(|(_, waiting)| **waiting == labels) {
        return Ok(Outcome::RetentionSet { change_id: Some(change_id), withdrawn: None });
    }
    let withdrawn = waits.map(|(change_id, _)| change_id);
    if state.labels_keep_less(&labels, cluster) {
        let what = PendingChange::SetLabels { cluster: cluster.id, labels };
        let change_id = pending_queue::begin(state, context, by, what, withdrawn)?;
        return Ok(Outcome::RetentionSet { change_id: Some(change_id), withdrawn });
    }
    withdrawn.inspect(|change_id| withdraw(state, context, *change_id));
    put_labels(state, &command.cluster, labels);
    Ok(Outcome::RetentionSet { change_id: None, withdrawn })
}

/// Activates the policies.
pub(crate) fn put_policies(
    state: &mut State,
    now: LogTime,
    policies: &Arc<RetentionPolicies>,
    by: &str,
) {
    let drills_since = state.active_policies().into_iter().flat_map(|old| {
        let kept = drill_policies(&old.policies)
            .filter(|name| drill_policies(policies).any(|new| new == *name));
        kept.map(|name| (name.to_owned(), old.drills_required_since(name)))
    });
    let (drills_since, policies) = (drills_since.collect(), policies.clone());
    state.retention.in_force =
        Some(ActivePolicies { policies, by: by.to_owned(), since: now, drills_since });
}

/// Returns the names of the policies that require drills.
fn drill_policies(policies: &RetentionPolicies) -> impl Iterator<Item = &str> {
    let drilling = policies.list.iter().filter(|policy| policy.protection.drill_seconds > 0);
    drilling.map(|policy| policy.name.as_str())
}

/// Replaces the cluster's labels.
pub(crate) fn put_labels(state: &mut State, cluster: &ClusterId, labels: Labels) {
    if let Some(row) = state.clusters.get_mut(cluster) {
        Arc::make_mut(row).labels = labels;
    }
}
