//! The allowlists of admin actions for SSO users and for the automation role.
//!
//! An SSO user may do whatever the viewer and operator roles allow. An action that requires the admin
//! role is refused unless it is listed here, because the provider's administrators can make anyone
//! an SSO admin.

use coordinator_core::State;
use proto::identity::Role;
use proto::{ApiError, v1};
use proto_types::is_sso_user_name;

use super::Caller;

/// An admin action that is open to SSO admins or to automation, at least for some requests.
#[derive(Clone, Copy)]
pub(crate) enum AdminAction<'a> {
    CreateToken(&'a v1::CreateEnrolTokenRequest),
    /// Only new clusters wait for approval.
    DecideEnrollment,
    Revoke(&'a v1::RevokeRequest, &'a State),
    RequestChange,
    DecideChange {
        approve: bool,
    },
    ApplyPolicies,
    LabelCluster,
}

impl AdminAction<'_> {
    /// `super::automation` has the rules that depend on the state.
    fn is_open_to_automation(self) -> bool {
        match self {
            Self::CreateToken(it) => !it.cluster.is_empty() && it.operator.is_empty() && !it.again,
            Self::Revoke(request, _) => request.operator.is_empty(),
            Self::LabelCluster => true,
            _ => false,
        }
    }

    fn is_open_to_sso(self) -> bool {
        match self {
            // Enrolling a cluster again would replace its agent.
            Self::CreateToken(request) => request.operator.is_empty() && !request.again,
            Self::Revoke(request, _) if request.token_hash.is_empty() => {
                request.cluster.is_empty() && is_sso_user_name(&request.operator)
            }
            Self::Revoke(request, state) => state.enroll_tokens().all(|(hash, token)| {
                !hash.starts_with(&request.token_hash) || token.grant.is_for_new_clusters()
            }),
            Self::DecideChange { approve } => !approve,
            Self::DecideEnrollment
            | Self::RequestChange
            | Self::ApplyPolicies
            | Self::LabelCluster => true,
        }
    }
}

impl Caller {
    /// Requires an admin, unless an allowlist opens the action to an SSO admin or to automation.
    pub(crate) fn admin(&self, what: &str, action: AdminAction<'_>) -> Result<(), ApiError> {
        if self.is_automation() && action.is_open_to_automation() {
            return Ok(());
        }
        match action.is_open_to_sso() {
            true => self.require_role(what, Role::Admin),
            false => self.require_user(what, Role::Admin),
        }
    }

    /// Refuses an SSO user, who would otherwise keep access after being removed at the provider.
    pub(crate) fn require_renewable(&self) -> Result<(), ApiError> {
        match self.party.is_sso() {
            true => Err(self.refuse("renew an SSO certificate", "a new login")),
            false => Ok(()),
        }
    }
}
