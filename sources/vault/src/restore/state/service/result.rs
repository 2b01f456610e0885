//! Presents the result of a service check in a plan or a report. Performs no I/O.

use std::collections::BTreeMap;

use backup::restore::{FailureReason, ItemOutcome, RestoreAction, TargetReport};
use backup::text::escape::plain;
use proto_types::count;
use source_http::ServerPlanEntry;

use crate::restore::list;

/// The part of a cluster that has a problem.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProblemKind {
    /// A standby that needs a restart.
    Standby,
    /// The standbys whose addresses are unknown.
    UnknownStandbys,
    OlderNode,
    Plugin,
    Policy,
}

impl ProblemKind {
    const fn step(self) -> &'static str {
        match self {
            Self::Standby | Self::UnknownStandbys => {
                "restart the standby nodes one at a time, and unseal them. Until then, keep clients \
                 away from them"
            }
            Self::OlderNode => "stop that node, and upgrade it before you start it again",
            Self::Plugin => {
                "install the missing plugin and restart the nodes, or delete the item if you no \
                 longer need it. The server's log shows the cause"
            }
            Self::Policy => {
                "delete the policy, and write it again without the syntax that the error names"
            }
        }
    }
}

struct ServiceProblem {
    kind: ProblemKind,
    /// An API path, or a node's address.
    path: String,
    cause: String,
}

/// The result of a service check.
#[derive(Default)]
pub(in super::super) struct ServiceReport {
    problems: Vec<ServiceProblem>,
    /// The number of reachable nodes.
    pub(in super::super) nodes: usize,
    /// Whether an OpenBao standby answers reads itself, or may do so.
    pub(super) has_standby_reads: bool,
    /// The mounts that respond on every reachable node.
    pub(super) mounts: Vec<String>,
    pub(super) policies: usize,
    /// The sealed or locked namespaces, each with its cause.
    pub(super) closed_namespaces: BTreeMap<String, String>,
    /// Statements about the checks that could not be made.
    pub(super) unchecked: Vec<String>,
}

impl ServiceReport {
    pub(super) fn add(&mut self, kind: ProblemKind, path: &str, cause: String) {
        self.problems.push(ServiceProblem { kind, path: path.to_owned(), cause });
    }

    fn stale_nodes(&self) -> impl Iterator<Item = &ServiceProblem> {
        self.problems.iter().filter(|it| it.kind == ProblemKind::Standby)
    }

    /// Returns the statements about the checks that could not be made.
    pub(in super::super) fn caveats(&self) -> Vec<String> {
        let closed = self.closed_namespaces.values();
        let closed =
            closed.map(|cause| format!("{cause}. Its mounts and policies were not checked"));
        closed.chain(self.unchecked.iter().cloned()).map(|note| plain(&note)).collect()
    }

    /// Returns the warnings about the nodes of a Vault that differs from the backup.
    pub(in super::super) fn warnings(&self, is_overwritten: bool) -> Vec<String> {
        let stale = self
            .stale_nodes()
            .map(|it| plain(&format!("{} {}; {}", it.path, it.cause, it.kind.step())));
        let restart = (is_overwritten && self.has_standby_reads).then(|| {
            "after this restore, OpenBao's standbys may serve their cached data until you restart \
             them. The restore then names them, and exits with code 6"
                .to_owned()
        });
        stale.chain(self.caveats()).chain(restart).collect()
    }

    /// Returns a refused plan line for each problem.
    pub(in super::super) fn lines(&self) -> Vec<ServerPlanEntry> {
        let line = |ServiceProblem { kind, path, cause }: &ServiceProblem| {
            let reason = format!("{cause}; {}", kind.step());
            ServerPlanEntry::new(path, "service", RestoreAction::Refused, &reason)
        };
        self.problems.iter().map(line).collect()
    }

    /// Adds the result to a report, and returns the addresses of the nodes that need a restart.
    pub(in super::super) fn add_to(&self, report: &mut TargetReport) -> Vec<String> {
        for (line, problem) in self.lines().iter().zip(&self.problems) {
            // Repeating the restore would not help, and would make every standby stale again.
            let failure = FailureReason::Unverified.with_step(problem.kind.step());
            report
                .items
                .push(line.report_with(ItemOutcome::NotEqual, &problem.cause).because(failure));
        }
        let stale = Vec::from_iter(self.stale_nodes().map(|it| it.path.clone()));
        if let Some(mounts) = list(&self.mounts) {
            let nodes = count(self.nodes.saturating_sub(stale.len()) as u64, "node");
            report.notes.push(match self.policies {
                0 => format!("on {nodes}, these mounts respond: {mounts}"),
                number => format!(
                    "on {nodes}, {number} policies load, and these mounts respond: {mounts}"
                ),
            });
        }
        report.notes.extend(self.caveats());
        report.details.insert("working_mounts".to_owned(), self.mounts.clone().into());
        if !self.closed_namespaces.is_empty() {
            let closed = Vec::from_iter(self.closed_namespaces.keys().cloned());
            report.details.insert("closed_namespaces".to_owned(), closed.into());
        }
        stale
    }
}
