//! Prunes backups and releases the bundles that only they need.
//!
//! The leader proposes the backups that no rule keeps. The rules are evaluated again in log order
//! when the entry is applied (B2).

use proto_types::{Sequence, count};

use super::cluster_deletion;
use crate::command::RemoveBackups;
use crate::handlers::context::ApplyContext;
use crate::levels::PROTECTION_LEVEL;
use crate::limits::{REMOVED_BACKUPS_MAX, REMOVED_RUNS_MAX, VERIFIED_RUNS_MAX};
use crate::model::{BackupRow, Limit, Outcome, Refusal, SequenceRange, check_limit};
use crate::retention::verdicts::needed_by;
use crate::state::State;
use crate::state::preconditions::{require_cluster, require_unfrozen};

pub(crate) fn remove(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RemoveBackups,
) -> Result<Outcome, Refusal> {
    let cluster = require_cluster(state, &command.cluster)?;
    require_unfrozen(state)?;
    check_limit(Limit::Removed, command.runs.len(), REMOVED_RUNS_MAX)?;
    check_limit(Limit::Removed, command.verified.len(), VERIFIED_RUNS_MAX)?;
    let is_named = |backup: &&BackupRow| {
        command.runs.iter().any(|run| (run.first..=run.last).contains(&backup.sequence))
    };
    let verdicts = state.verdicts(cluster, context.now);
    let named = verdicts.prunable_backups().filter(is_named).take(REMOVED_BACKUPS_MAX);
    let mut pruned: Vec<Sequence> = named.map(|backup| backup.sequence).collect();
    if state.level >= PROTECTION_LEVEL && !verdicts.are_replaced(&pruned, &command.verified) {
        pruned.clear();
    }
    let needed = needed_by(pruned.iter().filter_map(|number| state.backup(&cluster.id, *number)));
    for sequence in &pruned {
        state.backups.remove(&(command.cluster, *sequence));
    }
    // These holds have expired.
    state.remove_holds(command.cluster, |sequence, _| pruned.contains(&sequence));
    for (bundle, backups) in needed {
        let row = state.bundle_mut(&bundle).expect("every needed bundle has a row");
        row.backups =
            row.backups.checked_sub(backups).expect("a row counts the points that need it");
        if row.backups == 0 {
            cluster_deletion::release(state, &bundle, Some(context.log.index));
        }
    }
    let removed = pruned.len() as u64;
    let runs: Vec<String> =
        SequenceRange::join(pruned.into_iter()).iter().map(SequenceRange::to_string).collect();
    context.audit_note = format!("{}: {}", count(removed, "point"), runs.join(" "));
    Ok(Outcome::BackupsRemoved { removed })
}
