//! Selects the backups that the leader proposes to prune.

use proto_types::{LogTime, Sequence};

use crate::command::RemoveBackups;
use crate::levels::PROTECTION_LEVEL;
use crate::limits::{REMOVED_BACKUPS_MAX, REMOVED_RUNS_MAX};
use crate::model::{BackupRow, Cluster, RetentionPlan, SequenceRange};
use crate::state::State;

/// Batches pruning, because each prune entry evaluates all backups of its cluster. While new
/// backups keep arriving, the leader waits until it can prune one backup per this many evaluated.
const EVALUATED_PER_PRUNED: usize = 256;

impl State {
    /// Returns the next prune command for a cluster, with as many of the oldest prunable backups as
    /// fit in one entry.
    ///
    /// A backup is not pruned until its successor is `grace_ms` old, because an agent can hold the
    /// last good backup only after it has detected a loss.
    ///
    /// The leader must read back the backups in `verified` before it proposes the command.
    pub fn removal_due(
        &self,
        cluster: &Cluster,
        now: LogTime,
        grace_ms: u64,
    ) -> Option<RemoveBackups> {
        if RetentionPlan::of(self.policies(), &cluster.labels) == RetentionPlan::Everything {
            return None;
        }
        let is_old = |backup: &&BackupRow| now.millis_since(backup.committed) >= grace_ms;
        let settled = self.backups(&cluster.id).rev().find(is_old)?;
        let below = settled.sequence;
        // An agent that reconnects gets the same grace period to renew its holds.
        let is_let_go = |number: &Sequence| {
            !self
                .holds
                .get(&(cluster.id, *number, String::new()))
                .is_some_and(|h| h.outlasts(settled.committed))
        };
        let verdicts = self.verdicts(cluster, now);
        let going =
            verdicts.prunable_backups().map(|backup| backup.sequence).take_while(|n| *n < below);
        let going: Vec<Sequence> = going.filter(is_let_go).take(REMOVED_BACKUPS_MAX).collect();
        let worth = (verdicts.backups.len() / EVALUATED_PER_PRUNED).min(REMOVED_BACKUPS_MAX);
        if below != cluster.head.sequence && going.len() < worth {
            return None;
        }
        let mut runs = SequenceRange::join(going.into_iter());
        runs.truncate(REMOVED_RUNS_MAX);
        let verified =
            if self.level >= PROTECTION_LEVEL { verdicts.to_verify() } else { Vec::new() };
        (!runs.is_empty()).then_some(RemoveBackups { cluster: cluster.id, runs, verified })
    }
}
