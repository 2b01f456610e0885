//! Warns about policy selectors that match no cluster.

use coordinator_policy::PolicyFile;
use proto::v1;

/// Returns the warning for a policy that applies to no cluster.
pub(super) fn unused_policy(name: &str) -> String {
    format!(
        "policy {name} matches no cluster. Selectors compare labels literally, without wildcards; \
         `strongroom cluster list` shows the labels"
    )
}

/// Returns the warning that replaces those of [`unmatched`] for a user with a cluster limit.
pub(super) fn unchecked(limit: &str) -> String {
    format!("cannot check all selectors: you can see only the clusters that match {limit}")
}

/// Returns a warning for each policy without clusters, and for each unmatched value in the other
/// policies.
pub(super) fn unmatched(file: &PolicyFile, clusters: &[v1::Cluster]) -> Vec<String> {
    let mut warnings = Vec::new();
    for policy in file.policies.list.iter().filter(|policy| !policy.clusters.0.is_empty()) {
        let is_selected = |cluster: &v1::Cluster| {
            policy.clusters.matches(&cluster.labels.clone().into_iter().collect())
        };
        if !clusters.iter().any(is_selected) {
            warnings.push(unused_policy(&policy.name));
            continue;
        }
        for (key, term) in &policy.clusters.0 {
            for value in &term.values {
                if !clusters.iter().any(|cluster| cluster.labels.get(key) == Some(value)) {
                    let name = &policy.name;
                    warnings.push(format!("policy {name}: no cluster has the label {key}={value}"));
                }
            }
        }
    }
    warnings
}
