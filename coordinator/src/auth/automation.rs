//! The permissions of the automation role: a list of methods, and rules for their requests.
//!
//! The role manages the life cycle of the clusters within its limit. Nothing that it may do deletes a
//! backup, weakens the protection that policies require, or gives anyone access to a backup.

use coordinator_config::SsoConfig;
use coordinator_core::{Cluster, Labels, PrincipalId, PrincipalRow, State};
use proto::identity::{Principal, Role};

use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogTime};

use super::Caller;
use super::grant_findings::grant_matcher;

const FIXED_HOLD_DAYS_MAX: u64 = 92;

/// The methods that the role may call. Each must apply the caller's cluster limit.
const METHODS: [&str; 22] = [
    "GetStatus",
    "ListClusters",
    "ListClusterStatuses",
    "ListFindings",
    "ListPoints",
    "ListWaitingActs",
    "GetPolicies",
    "JudgePoints",
    "ListClusterHistories",
    "Watch",
    "CreateEnrolToken",
    "LabelCluster",
    "Revoke",
    "CreateTask",
    "GetTask",
    "ListTasks",
    "HoldPoint",
    "CreateReleasableHold",
    "ReleaseHold",
    "ListHolds",
    "GetAuthority",
    "RenewCertificate",
];

impl Caller {
    pub(crate) const fn is_automation(&self) -> bool {
        matches!(self.party, Principal::User { role: Role::Automation, .. })
    }

    /// Refuses a method that is not open to the automation role, if the caller has that role.
    pub(crate) fn require_method(&self, method: &str) -> Result<(), ApiError> {
        match self.is_automation() && !METHODS.contains(&method) {
            true => Err(self.refuse(&format!("call {method}"), "a role other than automation")),
            false => Ok(()),
        }
    }
}

fn denied(user: &str, what: &str) -> ApiError {
    ApiError::new(Code::PermissionDenied, format!("automation {user} may not {what}; ask an admin"))
}

fn require_within_limit(state: &State, user: &str, labels: &Labels) -> Result<(), ApiError> {
    match state.cluster_limit(user).filter(|limit| !limit.matches(labels)) {
        Some(limit) => Err(denied(user, &format!("set labels that do not match {limit}"))),
        None => Ok(()),
    }
}

/// Checks a token for a new cluster. `apply` checks that its name is new.
pub(crate) fn check_token(
    state: &State,
    user: &str,
    request: &v1::CreateEnrolTokenRequest,
) -> Result<(), ApiError> {
    // Commands accept a name or an ID, so such a name could make another cluster's ID ambiguous.
    if request.cluster.parse::<ClusterId>().is_ok() {
        return Err(denied(user, "use a cluster name of 32 hexadecimal digits"));
    }
    require_within_limit(state, user, &request.labels.clone().into_iter().collect())
}

/// Checks the end of a fixed hold, which outlasts a revocation.
pub(crate) fn check_fixed_hold(until_ms: u64, now: LogTime) -> Result<(), ApiError> {
    if until_ms <= now.as_millis() + FIXED_HOLD_DAYS_MAX * 86_400_000 {
        return Ok(());
    }
    let message = format!(
        "the automation role may not place a hold for more than {FIXED_HOLD_DAYS_MAX} days, unless it is releasable"
    );
    Err(ApiError::new(Code::PermissionDenied, message))
}

/// Checks that `user` may replace a cluster's labels with `labels`.
pub(crate) fn check_labels(
    state: &State,
    sso: Option<&SsoConfig>,
    user: &str,
    cluster: &Cluster,
    labels: &Labels,
) -> Result<(), ApiError> {
    require_within_limit(state, user, labels)?;
    let harm = state.weakened_by_labels(labels, cluster).map(|what| format!("weaken its {what}"));
    let harm = harm.or_else(|| {
        let who = gains_access(state, sso, &cluster.labels, labels)?;
        Some(format!("bring it within {who}"))
    });
    harm.map_or(Ok(()), |harm| {
        Err(denied(user, &format!("give {} these labels, which would {harm}", cluster.name)))
    })
}

/// Returns the kind of selector that matches `after` but not `before`. It names no user, because the
/// role cannot list users.
fn gains_access(
    state: &State,
    sso: Option<&SsoConfig>,
    before: &Labels,
    after: &Labels,
) -> Option<&'static str> {
    let gains = |matches: &dyn Fn(&Labels) -> bool| matches(after) && !matches(before);
    let is_active = |user: &String| {
        !state.principal(&PrincipalId::User(user.clone())).is_some_and(PrincipalRow::is_revoked)
    };
    let users = state.cluster_limits().filter(|(user, _)| is_active(user)).map(|(_, it)| it);
    let groups = sso.into_iter().flat_map(|sso| &sso.groups).filter_map(|it| it.limit.as_ref());
    if users.chain(groups).any(|limit| gains(&|labels| limit.matches(labels))) {
        return Some("the cluster limit of another user or an SSO group");
    }
    // The next `access sync` would sign the cluster into such a grant.
    let is_widened = state.access_log().grants.values().any(|grant| gains(&grant_matcher(grant)));
    is_widened.then_some("the selector of a user's grant")
}
