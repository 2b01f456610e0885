//! Records the results of drills, and keeps a finding open while a failure is unresolved.

use std::sync::Arc;

use proto_types::{ClusterId, DrillDepth, DrillResult};

use super::tasks;
use crate::command::{FindingHandle, RecordDrill};
use crate::finding_kinds::DRILL_FAILED;
use crate::handlers::context::ApplyContext;
use crate::handlers::findings;
use crate::levels::POLICY_DRILL_LEVEL;
use crate::limits::{DRILL_CERTIFICATE_BYTES_MAX, DRILL_SIGNATURE_BYTES_MAX};
use crate::model::{
    Actor, AuditSender, Drill, Field, FindingScope, Outcome, Refusal, TaskKind, TaskRunState,
};
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_fleet};

pub(crate) fn record(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    sender: Option<&AuditSender>,
    command: &RecordDrill,
) -> Result<Outcome, Refusal> {
    let RecordDrill { cluster: id, result, certificate, signature, task } = command;
    let (fleet, cluster) = (require_fleet(state)?.id, require_cluster(state, id)?);
    let (invalid, sequence) = (Refusal::InvalidField { field: Field::Drill }, result.sequence);
    let backup =
        state.backup(id, sequence).ok_or(Refusal::BackupUnknown { cluster: *id, sequence })?;
    let requested = task.and_then(|task| state.task(task)?.sequence);
    if backup.manifest != result.manifest
        || requested.is_some_and(|requested| requested != sequence)
        || !tasks::is_error_text(&result.error)
        || certificate.len() > DRILL_CERTIFICATE_BYTES_MAX
        || signature.len() > DRILL_SIGNATURE_BYTES_MAX
    {
        return Err(invalid);
    }
    let (user, signer) = match sender.map(|sender| &sender.actor) {
        Some(Actor::User { name, .. }) if !certificate.is_empty() && task.is_none() => {
            (name.clone(), certificate.clone())
        }
        // An agent never restores into a cluster for a drill.
        _ if result.depth < DrillDepth::Restore
            && result.is_signed_by((fleet, *id), &cluster.signing_key, signature) =>
        {
            (String::new(), cluster.signing_key.as_bytes().to_vec())
        }
        _ => return Err(invalid),
    };
    if state.drills(id).0.iter().any(|drill| drill.result == *result) {
        return Ok(Outcome::DrillRecorded);
    }
    // A task without a number asks for the newest backup, which a later one may replace meanwhile.
    let was_newest = sequence == cluster.head.sequence
        || task.and_then(|task| state.task(task)).is_some_and(|task| task.sequence.is_none());
    let level = state.level;
    let is_of_old_backup = level >= POLICY_DRILL_LEVEL && !was_newest;
    let (result, signature, recorded) = (result.clone(), signature.clone(), context.now);
    if let Some(task) = *task
        && let Some(run) =
            tasks::link_backup(state, (*id, task), TaskKind::Drill, (sequence, recorded))
    {
        run.state =
            if result.has_passed() { TaskRunState::Succeeded } else { TaskRunState::Failed };
        run.error.clone_from(&result.error);
    }
    let drills = Arc::make_mut(state.drills.entry(*id).or_default());
    drills.add(Drill { result, recorded, user, signer, signature, is_of_old_backup }, level);
    update_finding(state, context, *id, &command.result);
    Ok(Outcome::DrillRecorded)
}

/// Drills by the agent and restores into a scratch cluster check different things, so each has its
/// own finding. The texts are replicated state and must be identical in all releases.
fn update_finding(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    cluster: ClusterId,
    result: &DrillResult,
) {
    let subject = result.depth.max(DrillDepth::Validate).as_str();
    let finding = FindingHandle::new(&DRILL_FAILED, FindingScope::Cluster(cluster), subject);
    if result.has_passed() {
        let is_restore = result.depth == DrillDepth::Restore;
        if !state.drills(&cluster).has_unresolved_failure(is_restore, state.level) {
            findings::end(state, context, finding.key());
        }
        return;
    }
    let message = format!("the drill of backup {} failed: {}", result.sequence, result.error);
    let remedy = "read the output of the drill or the agent's log, fix the cause, and repeat the \
                  drill";
    let mut raise = finding.raise(message);
    remedy.clone_into(&mut raise.remedy);
    findings::raise_internal(state, context, raise);
}
