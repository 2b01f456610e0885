//! Orders and groups problems for `status` and the web UI: shared causes, then losses, then the rest.

use std::collections::HashMap;

use coordinator_core::finding_kinds;

use super::health_summary::{HealthProblem, ProblemCause};
use crate::fleet::findings::FindingView;

/// The place of a problem in an overview, first to last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemRank {
    /// A critical problem of the fleet or a coordinator, which leaves every cluster unprotected.
    SharedCause,
    /// Data is missing, and a backup from before the loss is held.
    Loss,
    Other,
}

/// Returns the kind of a finding in words.
pub(super) fn kind_label(kind: &str) -> String {
    kind.replace('-', " ")
}

impl HealthProblem {
    /// Returns the name of the affected cluster, unless the problem is one of the fleet or a coordinator.
    pub fn cluster(&self) -> Option<&str> {
        match &self.cause {
            ProblemCause::Verdict { cluster, .. } | ProblemCause::AgentStopped { cluster } => {
                Some(cluster)
            }
            _ => self.finding()?.cluster.as_deref(),
        }
    }

    fn finding(&self) -> Option<&FindingView> {
        if let ProblemCause::Finding(finding) = &self.cause { Some(finding) } else { None }
    }
}

/// Sorts problems by rank. The most urgent shared cause and the newest loss come first, and other
/// problems keep their order.
pub fn ranked(problems: &[HealthProblem]) -> Vec<&HealthProblem> {
    let mut problems = Vec::from_iter(problems);
    problems.sort_by_cached_key(|problem| {
        let is_kind = |it: &proto_types::FindingKind| kind_label(it.name) == problem.label;
        let order = match (problem.rank, &problem.cause) {
            (ProblemRank::Other, _) | (_, ProblemCause::CoordinatorUnreachable) => 0,
            (ProblemRank::Loss, _) => u64::MAX - problem.finding().map_or(0, |it| it.since_ms),
            _ => finding_kinds::ALL.iter().position(is_kind).map_or(u64::MAX, |at| at as u64 + 1),
        };
        (problem.rank, order)
    });
    problems
}

/// Like [`ranked`], but groups the problems of one kind in different clusters, or on different
/// coordinators. Losses are never grouped, because each needs its own restore.
pub fn grouped(problems: &[HealthProblem]) -> Vec<Vec<&HealthProblem>> {
    let mut groups: Vec<Vec<&HealthProblem>> = Vec::new();
    let (mut counts, mut indexes) = (HashMap::new(), HashMap::new());
    for problem in ranked(problems) {
        let (cluster, node) = (problem.cluster(), problem.finding().and_then(|it| it.node_id));
        let kind = (problem.severity, &problem.label, cluster.is_some(), node.is_some());
        // A cluster's second problem of a kind joins another group, so a group's size counts clusters.
        let repeat = *counts.entry((kind, cluster, node)).and_modify(|it| *it += 1).or_insert(0);
        let index = match problem.rank {
            ProblemRank::Loss => groups.len(),
            _ => *indexes.entry((kind, repeat)).or_insert(groups.len()),
        };
        match groups.get_mut(index) {
            Some(group) => group.push(problem),
            None => groups.push(vec![problem]),
        }
    }
    groups
}

/// Splits ranked rows into those to show and the rest. It shows all shared causes, up to `losses_max`
/// losses, and other rows up to a total of `rows_max`, but at least one of them.
pub fn split_shown<T>(
    rows: Vec<T>,
    rank: impl Fn(&T) -> ProblemRank,
    rows_max: usize,
    losses_max: usize,
) -> (Vec<T>, Vec<T>) {
    let (mut shown, mut rest) = (Vec::new(), Vec::new());
    for row in rows {
        let alike = || shown.iter().filter(|it| rank(it) == rank(&row)).count();
        let has_room = match rank(&row) {
            ProblemRank::SharedCause => true,
            ProblemRank::Loss => alike() < losses_max,
            ProblemRank::Other => shown.len() < rows_max || alike() == 0,
        };
        if has_room { &mut shown } else { &mut rest }.push(row);
    }
    (shown, rest)
}
