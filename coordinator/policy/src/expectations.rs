//! The tests in a policy file, which assert the retention that applies to the fleet's clusters.

use coordinator_core::{
    Cluster, PolicySelector, RetentionPlan, RetentionPolicies, RetentionRule, State,
};
use proto_types::count;

use super::PolicyFileProblem;

/// One test in a policy file.
#[derive(Debug, Clone)]
pub(super) struct PolicyExpectation {
    pub(super) line: u32,
    pub(super) of: ExpectationTarget,
    /// The exact values expected for these rules. Other rules are not checked.
    pub(super) keep: Vec<(RetentionRule, u64)>,
}

/// The clusters that a test applies to.
#[derive(Debug, Clone)]
pub(super) enum ExpectationTarget {
    Cluster(String),
    /// All clusters that match the selector, and the minimum number that must match.
    Clusters(PolicySelector, u64),
}

impl PolicyExpectation {
    /// Returns the reason if the test fails.
    pub(super) fn failure(
        &self,
        policies: &RetentionPolicies,
        state: &State,
    ) -> Option<PolicyFileProblem> {
        let what = match &self.of {
            ExpectationTarget::Cluster(name) => match state.cluster_named(name) {
                Some(cluster) => self.difference(policies, cluster),
                None => Some(format!("the fleet has no cluster {name}")),
            },
            ExpectationTarget::Clusters(selector, least) => {
                let named = || state.clusters().filter(|cluster| selector.matches(&cluster.labels));
                match named().count() as u64 {
                    found if found < *least => Some(format!(
                        "the selector matches {}, expected at least {least}",
                        count(found, "cluster")
                    )),
                    _ => named().find_map(|cluster| self.difference(policies, cluster)),
                }
            }
        }?;
        Some(PolicyFileProblem { line: self.line, what: format!("test failed: {what}") })
    }

    fn difference(&self, policies: &RetentionPolicies, cluster: &Cluster) -> Option<String> {
        let name = &cluster.name;
        self.keep.iter().find_map(|(rule, wanted)| {
            match RetentionPlan::of(Some(policies), &cluster.labels) {
                RetentionPlan::Everything => Some(format!("no policy sets `keep` for {name}")),
                RetentionPlan::Rules(keep, _) if keep.get(*rule) == *wanted => None,
                RetentionPlan::Rules(keep, _) => Some(format!(
                    "{name} has {}: {}, expected {}",
                    rule.as_str(),
                    rule.format_value(keep.get(*rule)),
                    rule.format_value(*wanted)
                )),
            }
        })
    }
}
