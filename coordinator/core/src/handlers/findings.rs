//! Command handlers that raise and clear findings, the problems and notices that `status` lists.

use std::sync::Arc;

use proto_types::shared_finding_kinds::KEY_LINEAGE_BEGUN;
use proto_types::{ClusterId, Sequence};

use super::context::ApplyContext;
use super::coverage;
use crate::command::{ClearFinding, RaiseFinding};
use crate::finding_kinds::{BACKUPS_INSIDE_CLUSTER, BUCKET_UNUSED, CLUSTER_MASS_DELETION};
use crate::levels::{ACCEPTED_FINDINGS_LEVEL, LINEAGE_HOLD_LEVEL, PROTECTION_LEVEL};
use crate::limits::{
    FINDING_KIND_BYTES_MAX, FINDING_SUBJECT_BYTES_MAX, FINDING_TEXT_BYTES_MAX,
    FINDINGS_PER_SCOPE_MAX, HELD_PER_FINDING_MAX,
};
use crate::model::{
    Actor, AuditSender, Event, Field, Finding, FindingKey, FindingScope, Limit, Outcome, Refusal,
    check_limit, is_word,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet};
use crate::state::retention::holds::named_in_message;

/// Findings that an agent cannot clear: a compromised host must not release the last good backup.
const CLEARED_BY_USERS_ONLY: [&str; 3] =
    ["source-mass-deletion", "source-mass-overwrite", CLUSTER_MASS_DELETION.name];

/// Warnings about a choice that may be deliberate. A user accepts one by clearing it.
const ACCEPTABLE: [&str; 2] = [BUCKET_UNUSED.name, BACKUPS_INSIDE_CLUSTER.name];

pub(crate) fn raise(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RaiseFinding,
) -> Result<Outcome, Refusal> {
    require_fleet(state)?;
    check_key(&command.key)?;
    if let FindingScope::Cluster(cluster) = &command.key.scope {
        require_cluster(state, cluster)?;
    }
    for text in [&command.message, &command.remedy] {
        if !(1..=FINDING_TEXT_BYTES_MAX).contains(&text.len()) {
            return Err(Refusal::InvalidField { field: Field::FindingText });
        }
    }
    let since = state.findings.get(&command.key).map(|finding| finding.since);
    let new = since.is_none();
    if new {
        let have = state.findings_of(command.key.scope).count() + 1;
        check_limit(Limit::Findings, have, FINDINGS_PER_SCOPE_MAX)?;
        context.events.push(Event::FindingRaised { key: command.key.clone() });
    }
    let finding = Finding {
        severity: command.severity,
        since: since.unwrap_or(context.now),
        last_seen: context.now,
        message: command.message.clone(),
        remedy: command.remedy.clone(),
        held: held_after(state, command),
    };
    state.findings.insert(command.key.clone(), Arc::new(finding));
    Ok(Outcome::FindingRaised { new })
}

/// Raising a finding again never releases a backup: a reinstalled agent does not know the earlier ones.
pub(super) fn held_after(state: &State, command: &RaiseFinding) -> Vec<Sequence> {
    let key = &command.key;
    if state.level < PROTECTION_LEVEL || !matches!(key.scope, FindingScope::Cluster(_)) {
        return Vec::new();
    }
    let mut held = state.findings.get(key).map_or(Vec::new(), |open| state.held_by(key, open));
    held.extend(&command.held);
    held.extend(named_in_message(key, &command.message));
    held.retain(|sequence| sequence.get() > 0);
    held.sort_unstable();
    held.dedup();
    held.truncate(HELD_PER_FINDING_MAX);
    held
}

/// Raises a finding from within a command handler. The text is replicated state, so it must be
/// identical in all releases.
pub(crate) fn raise_internal(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: RaiseFinding,
) {
    let finding = Finding {
        severity: command.severity,
        since: context.now,
        last_seen: context.now,
        message: command.message,
        remedy: command.remedy,
        held: command.held,
    };
    context.events.push(Event::FindingRaised { key: command.key.clone() });
    state.findings.insert(command.key, Arc::new(finding));
}

/// Removes a finding and returns whether it was open.
pub(crate) fn end(state: &mut State, context: &mut ApplyContext<'_>, key: &FindingKey) -> bool {
    let existed = state.findings.remove(key).is_some();
    if existed {
        context.events.push(Event::FindingCleared { key: key.clone() });
    }
    existed
}

pub(crate) fn clear(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    ClearFinding { key }: &ClearFinding,
) -> Outcome {
    let holds = state.findings.get(key).is_some_and(|open| !state.held_by(key, open).is_empty());
    let is_by_user = sender.is_some_and(|sender| matches!(sender.actor, Actor::Operator { .. }));
    if let (true, FindingScope::Cluster(cluster)) = (holds, &key.scope) {
        if is_by_user {
            accept_as_baseline(state, cluster);
        } else if is_cleared_by_users_only(state, key) {
            return Outcome::FindingCleared { existed: false };
        }
    }
    if state.level >= ACCEPTED_FINDINGS_LEVEL && ACCEPTABLE.contains(&key.kind.as_str()) {
        if !is_by_user {
            // The cause is gone. If it returns, so does the warning.
            state.accepted_findings.remove(key);
        } else if state.findings.contains_key(key) {
            state.accepted_findings.insert(key.clone());
        }
    }
    coverage::before_clearing(state, key, is_by_user, context.now);
    Outcome::FindingCleared { existed: end(state, context, key) }
}

fn check_key(key: &FindingKey) -> Result<(), Refusal> {
    if !is_word(&key.kind, FINDING_KIND_BYTES_MAX) {
        return Err(Refusal::InvalidField { field: Field::FindingKind });
    }
    if key.subject.len() > FINDING_SUBJECT_BYTES_MAX || key.subject.chars().any(char::is_control) {
        return Err(Refusal::InvalidField { field: Field::FindingSubject });
    }
    Ok(())
}

fn is_cleared_by_users_only(state: &State, key: &FindingKey) -> bool {
    CLEARED_BY_USERS_ONLY.contains(&key.kind.as_str())
        || state.level >= LINEAGE_HOLD_LEVEL && key.kind == KEY_LINEAGE_BEGUN.name
}

/// Accepts the cluster's current content as intended, after a user has released a held backup.
pub(crate) fn accept_as_baseline(state: &mut State, cluster: &ClusterId) {
    if let Some(cluster) = state.clusters.get_mut(cluster).map(Arc::make_mut) {
        cluster.baseline = cluster.head.sequence;
    }
}
