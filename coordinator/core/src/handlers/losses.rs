//! The rules for findings that record a loss: how long they hold their backups, and how they are
//! merged at the limit. Nothing that an agent sends shortens a hold (invariant B6).

use std::sync::Arc;

use proto_types::{LogTime, Sequence, Severity};

use crate::command::RaiseFinding;
use crate::finding_kinds::{CLUSTER_MASS_DELETION, LOSS_ENDED};
use crate::levels::LOSS_LEVEL;
use crate::limits::{
    CLOCK_TOLERANCE_MS, LOSS_HOLD_MS, LOSS_SCOPE_BYTES_MAX, LOSSES_MAX, ROUTINE_LOSS_HOLD_MS,
    ROUTINE_LOSSES_MAX,
};
use crate::model::{Field, Finding, FindingKey, FindingScope, Loss, Refusal};
use crate::state::State;

/// Findings that an agent cannot clear: a compromised host must not release the last good backup.
pub(super) const CLEARED_BY_USERS_ONLY: [&str; 3] =
    ["source-mass-deletion", "source-mass-overwrite", CLUSTER_MASS_DELETION.name];

/// Validates the loss in a command.
pub(super) fn check(command: &RaiseFinding) -> Result<(), Refusal> {
    let is_valid = command.loss.as_ref().map_or(command.key.loss == 0, |loss| {
        command.key.loss != 0
            && matches!(command.key.scope, FindingScope::Cluster(_))
            && loss.scope.len() <= LOSS_SCOPE_BYTES_MAX
            && command.held.contains(&loss.last_good)
    });
    if is_valid { Ok(()) } else { Err(Refusal::InvalidField { field: Field::FindingSubject }) }
}

/// Sets the parts of a raised loss that an agent does not control. `open` is its earlier version.
pub(super) fn apply_rules(finding: &mut Finding, open: Option<&Finding>) {
    let Some(loss) = &mut finding.loss else { return };
    let earlier = open.and_then(|open| open.loss.as_ref());
    let earlier_end = open.and_then(Finding::expires);
    if let Some(earlier) = earlier {
        loss.is_routine &= earlier.is_routine;
        loss.last_good = earlier.last_good;
        // The report that the items have returned does not change the details of the loss.
        if finding.severity == Severity::Info && !loss.is_routine {
            *loss = Loss { is_routine: false, ..earlier.clone() };
        }
    }
    loss.merged = earlier.map(|it| it.merged.clone()).unwrap_or_default();
    // The agent reports on one loss, and knows nothing of those that were merged into it.
    if let Some(open) = open.filter(|_| !loss.merged.is_empty() && earlier_end.is_none()) {
        finding.severity = open.severity;
    }
    let was_routine = earlier.is_some_and(|it| it.is_routine);
    loss.expires = if loss.is_routine {
        finding.severity = Severity::Info;
        finding.last_seen.plus_millis(ROUTINE_LOSS_HOLD_MS).max(earlier_end.unwrap_or_default())
    } else if finding.severity == Severity::Info {
        earlier_end.filter(|_| !was_routine).unwrap_or(finding.last_seen.plus_millis(LOSS_HOLD_MS))
    } else {
        LogTime::ZERO
    };
}

/// Merges two records if a new loss would exceed its limit, and returns whether it did.
///
/// It takes the two of one kind and source that are closest in time. A series of decoys therefore
/// merges with itself, and a record does not collect holds that never expire.
pub(super) fn make_room(state: &mut State, command: &RaiseFinding) -> bool {
    let Some(Loss { is_routine, .. }) = command.loss else { return false };
    let mut peers: Vec<(&FindingKey, &Finding)> = state.findings_of(command.key.scope).collect();
    peers.retain(|(_, it)| it.loss.is_some() && it.is_routine_loss() == is_routine);
    if peers.len() < if is_routine { ROUTINE_LOSSES_MAX } else { LOSSES_MAX } {
        return false;
    }
    let class = |(key, finding): &(&FindingKey, &Finding)| {
        (key.kind.clone(), key.subject.clone(), finding.expires().is_some())
    };
    peers.sort_by_cached_key(class);
    let pairs = peers.windows(2).filter(|pair| class(&pair[0]) == class(&pair[1]));
    let Some([(key, first), (absorbed_key, absorbed)]) =
        pairs.min_by_key(|pair| pair[1].1.last_seen.millis_since(pair[0].1.since))
    else {
        return false;
    };
    let mut merged =
        Finding { last_seen: first.last_seen.max(absorbed.last_seen), ..(*first).clone() };
    merged.held.extend(&absorbed.held);
    merged.held.sort_unstable();
    merged.held.dedup();
    if let Some((loss, other)) = merged.loss.as_mut().zip(absorbed.loss.as_ref()) {
        loss.expires = loss.expires.max(other.expires);
        loss.merged.extend([absorbed_key.loss].iter().chain(&other.merged));
    }
    let (key, absorbed_key) = ((*key).clone(), (*absorbed_key).clone());
    state.findings.remove(&absorbed_key);
    state.findings.insert(key, Arc::new(merged));
    true
}

/// Returns the record that takes over the holds of a finding which an agent clears, unless other
/// significant losses hold the same backups for at least as long. The text is replicated state.
pub(super) fn successor(
    state: &State,
    key: &FindingKey,
    open: &Finding,
    now: LogTime,
) -> Option<RaiseFinding> {
    let FindingScope::Cluster(cluster) = key.scope else { return None };
    let held = state.held_by(key, open);
    let needed = now.plus_millis(LOSS_HOLD_MS - CLOCK_TOLERANCE_MS);
    let is_held_anyway = |backup: &Sequence| {
        state.finding_holds(&cluster).any(|(sequence, other, finding)| {
            sequence == *backup
                && other != key
                && CLEARED_BY_USERS_ONLY.contains(&other.kind.as_str())
                && finding.expires().is_none_or(|at| at >= needed)
        })
    };
    if state.level < LOSS_LEVEL || held.iter().all(is_held_anyway) {
        return None;
    }
    let others = state.findings_of(key.scope).map(|(other, _)| other.loss);
    let head = state.cluster(&cluster)?.head.sequence.get();
    let unused = others.max().unwrap_or(0).saturating_add(1).max(head);
    let loss = Loss { last_good: *held.first()?, ..Loss::default() };
    Some(RaiseFinding {
        key: FindingKey {
            kind: LOSS_ENDED.name.to_owned(),
            loss: if key.loss == 0 { unused } else { key.loss },
            ..key.clone()
        },
        severity: Severity::Info,
        message: format!("the finding {} has ended, and its backup is still held", key.kind),
        remedy: "no action is needed. To release the backup now, run `strongroom finding clear`"
            .to_owned(),
        held,
        loss: Some(open.loss.clone().map_or(loss, |it| Loss { is_routine: false, ..it })),
    })
}
