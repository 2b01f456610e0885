//! Decides when an admin must review access, and which changes wait for that review.
//!
//! Coordinators that return to an earlier state lose the revocations made since. The finding
//! `access-unreviewed` is open until the review. `apply` raises it for a snapshot restore and a forced
//! recovery. Only agents and the bucket's catalog reveal that the coordinators' disks were rolled back.

use coordinator_core::finding_kinds::{
    ACCESS_UNREVIEWED, CATALOG_AHEAD, RECOVERED_BY_FORCE, RESTORED,
};
use coordinator_core::{Cluster, FindingHandle, FindingScope, RaiseFinding, State};
use proto::{ApiError, v1};
use proto_types::access::{AccessChange, AccessEntry, ClusterSet, Grantee};
use proto_types::{ClusterId, Code};

/// An agent's finding about lost access log entries. Its subject is the short hash of the rejected head.
const LOG_REJECTED: &str = "access-log-rejected";
/// An agent's finding about lost backups.
const HEAD_ROLLED_BACK: &str = "head-rolled-back";

pub(crate) fn finding() -> FindingHandle {
    FindingHandle::of_fleet(&ACCESS_UNREVIEWED)
}

/// Returns why a review is due, if it is. `state` must not be filtered by a cluster limit.
pub(crate) fn reason(state: &State) -> Option<&str> {
    finding().open_finding(state).map(|open| open.message.as_str())
}

/// Returns the error for an action that needs the review first. `action` completes "cannot".
pub(crate) fn refusal(action: &str) -> ApiError {
    let remedy = ACCESS_UNREVIEWED.remedy;
    let message = format!("cannot {action} until an admin has reviewed access: {remedy}");
    ApiError::new(Code::PermissionDenied, message)
}

/// Returns whether an entry from the user `sender` adds access on the basis of the current log.
/// `encoded_set` has the clusters of a grant, unless the state does.
pub(crate) fn adds_access(
    state: &State,
    entry: &AccessEntry,
    encoded_set: &[u8],
    sender: &str,
) -> bool {
    let log = state.access_log();
    match &entry.change {
        // A reset takes nothing from the current log.
        _ if entry.index == 1 => false,
        // The admin of a restored fleet becomes a signer with the recovery key.
        AccessChange::Signers(signers) => {
            signers.iter().any(|(user, key)| user != sender && log.signers.get(user) != Some(key))
        }
        AccessChange::Grant { clusters, .. } if clusters.is_zero() => false,
        AccessChange::Grant { clusters, users, .. } => {
            let sent = ClusterSet::decode(encoded_set).ok().filter(|set| set.root() == *clusters);
            let Some(after) = state.cluster_set(clusters).or(sent.as_ref()) else { return true };
            !users.iter().all(|grantee| is_within_grant(state, grantee, after))
        }
    }
}

fn is_within_grant(state: &State, grantee: &Grantee, after: &ClusterSet) -> bool {
    let Some(grant) = state.access_log().grants.get(&grantee.user) else { return false };
    let Some(before) = state.cluster_set(&grant.clusters) else { return false };
    grant.key == grantee.key
        && grantee.selectors.iter().all(|selector| grant.selectors.contains(selector))
        && after.leaves().iter().all(|leaf| before.leaves_of(leaf.id).contains(leaf))
}

/// Returns whether an agent's finding rejects the log as it is now.
fn rejects_head(state: &State, kind: &str, subject: &str) -> bool {
    kind == LOG_REJECTED && state.access_log().head.is_some_and(|head| head.hash.short() == subject)
}

/// Returns whether a cluster's agent has rejected the current log.
pub(crate) fn is_log_rejected(state: &State, cluster: ClusterId) -> bool {
    let mut open = state.findings_of(FindingScope::Cluster(cluster));
    open.any(|(key, _)| rejects_head(state, &key.kind, &key.subject))
}

/// The findings that show that a loss of backups is already known.
const LOST_BACKUPS: [&str; 4] =
    [HEAD_ROLLED_BACK, CATALOG_AHEAD.name, RESTORED.name, RECOVERED_BY_FORCE.name];

/// Returns the finding to raise if an agent's report is the first sign that changes were lost.
pub(crate) fn after_report(
    state: &State,
    cluster: &Cluster,
    reported: &[v1::Finding],
) -> Option<RaiseFinding> {
    reported.iter().find_map(|it| {
        let known: &[&str] = match it.kind.as_str() {
            HEAD_ROLLED_BACK => &LOST_BACKUPS,
            kind if rejects_head(state, kind, &it.subject) => &[LOG_REJECTED],
            _ => return None,
        };
        unless_known(state, known, &format!("the agent of {}", cluster.name))
    })
}

/// Returns the finding to raise if unknown backups in the catalog are the first sign that changes
/// were lost.
pub(crate) fn after_catalog_ahead(state: &State) -> Option<RaiseFinding> {
    unless_known(state, &LOST_BACKUPS, "the bucket's catalog")
}

/// Requires a review of the grants, unless an open finding of a `known` kind already has.
fn unless_known(state: &State, known: &[&str], witness: &str) -> Option<RaiseFinding> {
    let is_due = state.has_access_to_review()
        && reason(state).is_none()
        && !state.findings().any(|(key, _)| known.contains(&key.kind.as_str()));
    is_due.then(|| {
        finding().raise(format!(
            "{witness} shows that the coordinators have lost changes, which may include revocations \
             of users and grants"
        ))
    })
}
