//! Prunes backups and releases the bundles that only they need.
//!
//! The leader proposes the backups that no rule keeps. The rules are evaluated again in log order
//! when the entry is applied (B2).

use std::fmt;

use proto_types::{ClusterId, LogTime, Sequence, count};

use super::PROTECTION_LEVEL;
use super::policy::RetentionPlan;
use super::verdicts::needed_by;
use crate::apply::ApplyContext;
use crate::leases::check_limit;
use crate::limits::{REMOVED_POINTS_MAX, REMOVED_RUNS_MAX, VERIFIED_RUNS_MAX};
use crate::outcome::Outcome;
use crate::refusal::{Limit, Refusal};
use crate::rows::{Cluster, PointRow};
use crate::state::State;
use crate::{cluster_deletion, clusters, time};

/// Batches pruning, because each prune entry evaluates all backups of its cluster. While new
/// backups keep arriving, the leader waits until it can prune one backup per this many evaluated.
const EVALUATED_PER_PRUNED: usize = 256;

/// An inclusive range of sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequenceRange {
    pub first: Sequence,
    pub last: Sequence,
}

impl SequenceRange {
    /// Merges ascending sequence numbers into as few ranges as possible.
    pub fn join(numbers: impl Iterator<Item = Sequence>) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for number in numbers {
            match runs.last_mut() {
                Some(run) if run.last.next() == number => run.last = number,
                Some(_) | None => runs.push(Self { first: number, last: number }),
            }
        }
        runs
    }

    /// Returns whether one of the sorted `runs` contains `number`.
    pub(super) fn any_contains(runs: &[Self], number: Sequence) -> bool {
        let run = runs.get(runs.partition_point(|run| run.last < number));
        run.is_some_and(|run| (run.first..=run.last).contains(&number))
    }
}

impl fmt::Display for SequenceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

/// See [`crate::Command::RemovePoints`]. Backups that are already gone or that a rule keeps are
/// skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovePoints {
    pub cluster: ClusterId,
    /// The backups to prune.
    pub runs: Vec<SequenceRange>,
    /// The backups whose bundles the leader has read back and checked, ascending. From
    /// [`PROTECTION_LEVEL`] on, nothing is pruned unless these alone satisfy the policy.
    pub verified: Vec<SequenceRange>,
}

pub(crate) fn remove(
    state: &mut State,
    context: &mut ApplyContext<'_>,
    command: &RemovePoints,
) -> Result<Outcome, Refusal> {
    let cluster = clusters::require(state, &command.cluster)?;
    time::require_unfrozen(state)?;
    check_limit(Limit::Removed, command.runs.len(), REMOVED_RUNS_MAX)?;
    check_limit(Limit::Removed, command.verified.len(), VERIFIED_RUNS_MAX)?;
    let is_named = |point: &&PointRow| {
        command.runs.iter().any(|run| (run.first..=run.last).contains(&point.sequence))
    };
    let verdicts = state.verdicts(cluster, context.now);
    let named = verdicts.prunable_points().filter(is_named).take(REMOVED_POINTS_MAX);
    let mut going: Vec<Sequence> = named.map(|point| point.sequence).collect();
    if state.level >= PROTECTION_LEVEL && !verdicts.are_replaced(&going, &command.verified) {
        going.clear();
    }
    let needed = needed_by(going.iter().filter_map(|number| state.point(&cluster.id, *number)));
    for sequence in &going {
        state.points.remove(&(command.cluster, *sequence));
        // Remove the expired hold, if there is one.
        state.holds.remove(&(command.cluster, *sequence));
    }
    for (bundle, points) in needed {
        let row = state.bundle_mut(&bundle).expect("every needed bundle has a row");
        row.points = row.points.checked_sub(points).expect("a row counts the points that need it");
        if row.points == 0 {
            cluster_deletion::release(state, &bundle, Some(context.log.index));
        }
    }
    let removed = going.len() as u64;
    let runs: Vec<String> =
        SequenceRange::join(going.into_iter()).iter().map(SequenceRange::to_string).collect();
    context.audit_note = format!("{}: {}", count(removed, "point"), runs.join(" "));
    Ok(Outcome::PointsRemoved { removed })
}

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
    ) -> Option<RemovePoints> {
        if RetentionPlan::of(self.policies(), &cluster.labels) == RetentionPlan::Everything {
            return None;
        }
        let is_old = |point: &&PointRow| now.millis_since(point.committed) >= grace_ms;
        let settled = self.points(&cluster.id).rev().find(is_old)?;
        let below = settled.sequence;
        // An agent that reconnects gets the same grace period to renew its holds.
        let is_let_go = |number: &Sequence| {
            !self.holds.get(&(cluster.id, *number)).is_some_and(|h| h.outlasts(settled.committed))
        };
        let verdicts = self.verdicts(cluster, now);
        let going =
            verdicts.prunable_points().map(|point| point.sequence).take_while(|n| *n < below);
        let going: Vec<Sequence> = going.filter(is_let_go).take(REMOVED_POINTS_MAX).collect();
        let worth = (verdicts.points.len() / EVALUATED_PER_PRUNED).min(REMOVED_POINTS_MAX);
        if below != cluster.head.sequence && going.len() < worth {
            return None;
        }
        let mut runs = SequenceRange::join(going.into_iter());
        runs.truncate(REMOVED_RUNS_MAX);
        let verified =
            if self.level >= PROTECTION_LEVEL { verdicts.to_verify() } else { Vec::new() };
        (!runs.is_empty()).then_some(RemovePoints { cluster: cluster.id, runs, verified })
    }
}
