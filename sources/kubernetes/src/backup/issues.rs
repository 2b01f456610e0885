//! Defines the problems that a Kubernetes backup can record, such as a missing RBAC permission or
//! an unavailable API, and maps failed list requests to them.

use backup::source::{IssueDetails, SourceIssue};

use crate::api::ApiFailure;
use crate::finding_kinds as finding;

/// The agent's ServiceAccount lacks an RBAC permission.
pub(crate) const FORBIDDEN: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::FORBIDDEN,
    messages: [
        "kind cannot be listed or watched with the agent's RBAC permissions; if it cannot be \
         listed, the newest backup keeps its objects from the previous backup",
        "kinds cannot be listed or watched with the agent's RBAC permissions; for those that \
         cannot be listed, the newest backup keeps the objects from the previous backup",
    ],
    incomplete_reason: Some("kinds forbidden"),
    still_exists: true,
});
/// A kind and all of its objects were deleted during the backup.
pub(crate) const KIND_VANISHED: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::KIND_VANISHED,
    messages: [
        "kind or object was deleted with its CRD during the backup, and is not in the newest backup",
        "kinds or objects were deleted with their CRDs during the backup, and are not in the \
         newest backup",
    ],
    incomplete_reason: Some("vanished with their kind"),
    still_exists: false,
});

/// An aggregated API server or a conversion webhook is down.
pub(crate) const API_UNAVAILABLE: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::API_UNAVAILABLE,
    messages: [
        "API group or kind cannot be listed because its server does not answer; the newest backup keeps its \
         objects from the previous backup",
        "API groups or kinds cannot be listed because their server does not answer; the newest backup keeps their \
         objects from the previous backup",
    ],
    incomplete_reason: Some("unreadable (API does not answer)"),
    still_exists: true,
});
/// A word in `exclude` that could also name a namespace or an object excludes a kind that was backed up before.
pub(crate) const KIND_EXCLUDED: SourceIssue = SourceIssue::new(&IssueDetails {
    finding: &finding::KIND_EXCLUDED,
    messages: [
        "kind is no longer backed up because a word in `exclude` is one of its kubectl names",
        "kinds are no longer backed up because words in `exclude` are their kubectl names",
    ],
    incomplete_reason: None,
    still_exists: false,
});

pub(crate) const ALL: [SourceIssue; 4] = [FORBIDDEN, KIND_VANISHED, API_UNAVAILABLE, KIND_EXCLUDED];

/// Classifies a failure to list one kind while the API server itself is reachable.
pub(crate) fn of_failure(failure: &ApiFailure) -> SourceIssue {
    match failure {
        ApiFailure::Forbidden { .. } => FORBIDDEN,
        ApiFailure::Failed(_) | ApiFailure::OutOfReach(_) => API_UNAVAILABLE,
        _ if failure.is_conversion() => API_UNAVAILABLE,
        _ => SourceIssue::UNREADABLE,
    }
}
