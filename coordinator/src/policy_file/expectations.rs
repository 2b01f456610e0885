//! The tests in a policy file, which assert the retention that applies to the fleet's clusters.

use coordinator_core::{Cluster, Plan, Policies, Rule, Selector, State};
use proto_types::count;

use super::Problem;

/// One test in a policy file.
#[derive(Debug, Clone)]
pub(super) struct Expectation {
    pub(super) line: u32,
    pub(super) of: Of,
    /// The exact values expected for these rules. Other rules are not checked.
    pub(super) keep: Vec<(Rule, u64)>,
}

/// The clusters that a test applies to.
#[derive(Debug, Clone)]
pub(super) enum Of {
    Cluster(String),
    /// All clusters that match the selector, and the minimum number that must match.
    Clusters(Selector, u64),
}

impl Expectation {
    /// Returns the reason if the test fails.
    pub(super) fn failure(&self, policies: &Policies, state: &State) -> Option<Problem> {
        let what = match &self.of {
            Of::Cluster(name) => match state.cluster_named(name) {
                Some(cluster) => self.difference(policies, cluster),
                None => Some(format!("the fleet has no cluster {name}")),
            },
            Of::Clusters(selector, least) => {
                let named = || state.clusters().filter(|cluster| selector.names(&cluster.labels));
                match named().count() as u64 {
                    found if found < *least => Some(format!(
                        "the selector matches {}, expected at least {least}",
                        count(found, "cluster")
                    )),
                    _ => named().find_map(|cluster| self.difference(policies, cluster)),
                }
            }
        }?;
        Some(Problem { line: self.line, what: format!("test failed: {what}") })
    }

    fn difference(&self, policies: &Policies, cluster: &Cluster) -> Option<String> {
        let name = &cluster.name;
        self.keep.iter().find_map(|(rule, wanted)| {
            match Plan::of(Some(policies), &cluster.labels) {
                Plan::Everything => Some(format!("no policy matches {name}")),
                Plan::Rules(keep, _) if keep.get(*rule) == *wanted => None,
                Plan::Rules(keep, _) => Some(format!(
                    "{name} has {}: {}, expected {}",
                    rule.as_str(),
                    rule.show(keep.get(*rule)),
                    rule.show(*wanted)
                )),
            }
        })
    }
}
