//! Command handlers that raise and clear findings, the problems and notices that `status` lists.

use std::sync::Arc;

use proto_types::shared_finding_kinds::KEY_LINEAGE_BEGUN;
use proto_types::{ClusterId, Sequence};

use super::context::ApplyContext;
use super::{coverage, losses};
use crate::command::{ClearFinding, RaiseFinding};
use crate::finding_kinds::{
    BACKUPS_INSIDE_CLUSTER, BUCKET_LOCK_WEAK, BUCKET_OVERWRITES, BUCKET_UNUSED,
    CLUSTER_MASS_DELETION, LOSS_ENDED,
};
use crate::levels::{
    ACCEPTED_FINDINGS_LEVEL, LINEAGE_HOLD_LEVEL, LOSS_LEVEL, PROTECTION_LEVEL, SEPARATE_HOLDS_LEVEL,
};
use crate::limits::{
    FINDING_KIND_BYTES_MAX, FINDING_SUBJECT_BYTES_MAX, FINDING_TEXT_BYTES_MAX,
    FINDINGS_PER_SCOPE_MAX,
};
use crate::model::{
    Actor, AuditSender, Event, Field, Finding, FindingKey, FindingScope, Limit, Outcome, Refusal,
    check_limit, is_word,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet};
use crate::state::retention::holds::named_in_message;

/// Warnings about a choice that may be deliberate. A user accepts one by clearing it.
const ACCEPTABLE: [&str; 4] = [
    BUCKET_UNUSED.name,
    BUCKET_LOCK_WEAK.name,
    BUCKET_OVERWRITES.name,
    BACKUPS_INSIDE_CLUSTER.name,
];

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
    losses::check(command)?;
    let new = !state.findings.contains_key(&command.key);
    // A loss that replaces a merged one needs no more room.
    if new && !losses::make_room(state, command) {
        let have = state.findings_of(command.key.scope).count() + 1;
        check_limit(Limit::Findings, have, FINDINGS_PER_SCOPE_MAX)?;
    }
    let was_routine = state.findings.get(&command.key).is_some_and(|it| it.is_routine_loss());
    let is_significant = command.loss.as_ref().is_some_and(|loss| !loss.is_routine);
    if state.level >= SEPARATE_HOLDS_LEVEL && was_routine && is_significant {
        losses::make_room(state, command);
    }
    store(state, context, command);
    Ok(Outcome::FindingRaised { new })
}

/// Opens or updates a validated finding.
fn store(state: &mut State, context: &mut ApplyContext<'_>, command: &RaiseFinding) {
    let open = state.findings.get(&command.key);
    if open.is_none() {
        context.events.push(Event::FindingRaised { key: command.key.clone() });
    }
    let mut finding = Finding {
        severity: command.severity,
        since: open.map_or(context.now, |open| open.since),
        last_seen: context.now,
        message: command.message.clone(),
        remedy: command.remedy.clone(),
        held: held_after(state, command),
        loss: command.loss.clone(),
    };
    losses::apply_rules(&mut finding, open.map(AsRef::as_ref));
    state.findings.insert(command.key.clone(), Arc::new(finding));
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
    state.limit_holds(key, &mut held);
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
        loss: command.loss,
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
    let is_by_user = sender.is_some_and(|sender| matches!(sender.actor, Actor::User { .. }));
    // Without a loss ID, a user clears every loss of this kind and subject.
    let last = FindingKey {
        loss: if is_by_user && key.loss == 0 { u64::MAX } else { key.loss },
        ..key.clone()
    };
    let others = state.findings.range(key.clone()..=last).map(|(other, _)| other.clone());
    let mut existed = false;
    for other in others.filter(|other| other != key).collect::<Vec<_>>() {
        existed |= clear_one(state, context, &other, is_by_user);
    }
    Outcome::FindingCleared { existed: clear_one(state, context, key, is_by_user) || existed }
}

/// Returns whether the finding was open, and has ended.
fn clear_one(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    key: &FindingKey,
    is_by_user: bool,
) -> bool {
    let holding = state.findings.get(key).filter(|open| !state.held_by(key, open).is_empty());
    let mut successor = None;
    if let (Some(open), FindingScope::Cluster(cluster)) = (holding.cloned(), &key.scope) {
        if is_by_user {
            // The coordinators raise this finding again for as long as the cluster is smaller.
            if state.level < SEPARATE_HOLDS_LEVEL || key.kind == CLUSTER_MASS_DELETION.name {
                accept_as_baseline(state, cluster);
            }
        } else if !state.has_expired(&open, context.now) {
            if is_cleared_by_users_only(state, key) || open.is_routine_loss() {
                return false;
            }
            successor = losses::successor(state, key, &open, context.now);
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
    let existed = end(state, context, key);
    if let Some(successor) = successor {
        losses::make_room(state, &successor);
        store(state, context, &successor);
    }
    existed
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
    losses::CLEARED_BY_USERS_ONLY.contains(&key.kind.as_str())
        || state.level >= LINEAGE_HOLD_LEVEL && key.kind == KEY_LINEAGE_BEGUN.name
        || state.level >= LOSS_LEVEL && key.kind == LOSS_ENDED.name
}

/// Accepts the cluster's current content as intended, after a user has released a held backup.
pub(crate) fn accept_as_baseline(state: &mut State, cluster: &ClusterId) {
    if let Some(cluster) = state.clusters.get_mut(cluster).map(Arc::make_mut) {
        cluster.baseline = cluster.head.sequence;
    }
}
