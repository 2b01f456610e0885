//! Warns about policy selectors that match no cluster.

use std::time::Duration;

use client::{Client, Result};
use coordinator::policy_file::PolicyFile;
use proto::v1;

use crate::context::Context;

/// How long `policy check` waits for coordinators that it does not need otherwise.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

fn has_selectors(file: &PolicyFile) -> bool {
    file.policies.list.iter().any(|policy| !policy.clusters.0.is_empty())
}

/// Compares the selectors of a file with the labels of the registered clusters.
pub(super) async fn check(file: &PolicyFile, client: &Client, context: &Context) -> Result<()> {
    if has_selectors(file) {
        for warning in unmatched(file, &client.clusters(false).await?) {
            context.screen.warn(&warning);
        }
    }
    Ok(())
}

/// Like [`check`], but only warns if the coordinators are unreachable.
pub(super) async fn check_if_reachable(file: &PolicyFile, context: &Context) {
    if !has_selectors(file) {
        return;
    }
    let checking = async { check(file, &context.connect()?, context).await };
    let cause = match tokio::time::timeout(OPTIONAL_TIMEOUT, checking).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.message().to_owned(),
        Err(_) => "the coordinators did not respond".to_owned(),
    };
    context.screen.warn(&format!(
        "cannot check whether the selectors match any cluster: {cause}. Pass --offline to skip this check"
    ));
}

/// Returns the warning for a policy that applies to no cluster.
pub(super) fn unused_policy(name: &str) -> String {
    format!(
        "policy {name} matches no cluster. Selectors compare labels literally, without wildcards; \
         `strongroom cluster list` shows the labels"
    )
}

/// Returns a warning for each policy without clusters, and for each unmatched value in the other
/// policies.
fn unmatched(file: &PolicyFile, clusters: &[v1::Cluster]) -> Vec<String> {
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
