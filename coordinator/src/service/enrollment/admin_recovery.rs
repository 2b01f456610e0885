//! Grants admin access with the fleet's recovery key when no admin is left.
//!
//! The caller needs a signature by the recovery key, which is verified against the replicated state,
//! and either a coordinator's certificate or the help of its supervisor. A finding notifies all admins.

use coordinator_core::finding_kinds::ADMIN_RECOVERED;
use coordinator_core::{
    Actor, AuditSender, AuditSubject, Command, CreateEnrollToken, EnrollGrant, FindingHandle,
    FindingScope, Outcome, PrincipalId, State, UserRole,
};
use proto::{ApiError, v1};
use proto_types::{AdminAdmission, Code, SigningPublicKey, is_sso_user_name};

use crate::audit::AuditContext;
use crate::auth::Caller;
use crate::raft::core_request;
use crate::service::request::convert;
use crate::service::{ServiceContext, missing_after_write_error, unexpected};

/// Maximum token lifetime. The requester redeems the token immediately.
const TTL_MS_MAX: u64 = 60 * 60 * 1000;

impl ServiceContext {
    /// Authorizes the creation of an admin token, records an audit event and raises a finding.
    pub(crate) async fn authorize_admin_recovery(
        &self,
        caller: &Caller,
        message: &v1::CreateEnrolTokenRequest,
    ) -> Result<(), ApiError> {
        let node = caller.coordinator()?;
        // Attribute the request to root on the coordinator's host, not to the coordinator process.
        let mut sender = caller.sender(self.config.node_id);
        sender.actor = Actor::Console(node);
        AuditContext::set_sender(sender);
        let is_one_admin = message.cluster.is_empty()
            && !message.operator.is_empty()
            && message.role == "admin"
            && message.count == 1
            && message.ttl_ms <= TTL_MS_MAX;
        if !is_one_admin {
            return Err(convert::invalid(
                "the recovery key can only authorize a token for one admin that expires within an hour",
            ));
        }
        let token = <[u8; 32]>::try_from(&message.token_hash[..])
            .map_err(|_| convert::invalid("token_hash: expected 32 bytes"))?;
        let signature = <[u8; 64]>::try_from(&message.recovery_signature[..])
            .map_err(|_| convert::invalid("recovery_signature: expected 64 bytes"))?;
        let (fleet, name) = (self.config.fleet.id, message.operator.clone());
        let admission = AdminAdmission { fleet, token, expires: None, name };
        require_signed(&self.view(false).await?.state, &admission, &signature)?;
        self.report_admin_recovery(&admission.name, &format!("the files of coordinator {node}"))
            .await
    }

    /// Registers the token of an admission that was written to the bootstrap Secret.
    pub(crate) async fn admit_admin(
        &self,
        admission: &AdminAdmission,
        signature: &[u8; 64],
    ) -> Result<(), ApiError> {
        let via = self.config.node_id;
        AuditContext::set_sender(AuditSender {
            actor: Actor::Console(via),
            certificate: None,
            via,
        });
        let state = self.view(false).await?.state;
        require_signed(&state, admission, signature)?;
        let now = self.raft.certifying_time().await;
        let ttl_ms = admission.expires.map_or(0, |expires| expires.millis_since(now));
        let refused = |message: &str| Err(ApiError::new(Code::PermissionDenied, message));
        if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
            return refused(
                "the request has expired, or a clock is wrong: compare the clocks of this machine \
                 and the coordinators (`date`)",
            );
        }
        // A used token stays in the state for as long as its admission is valid.
        match state.enroll_token(&admission.token) {
            Some(token) if token.left > 0 => return Ok(()),
            Some(_) => return refused("the request has already been used"),
            None => {}
        }
        let name = admitted_name(&state, &admission.name);
        self.report_admin_recovery(&name, "write access to the bootstrap Secret").await?;
        let grant = EnrollGrant::User { name, role: UserRole::Admin, again: true };
        let token = CreateEnrollToken { token: admission.token, grant, count: 1, ttl_ms };
        self.write(None, Command::CreateEnrollToken(Box::new(token))).await.map(drop)
    }

    /// Records an audit event and raises a finding. `means` names the second factor.
    async fn report_admin_recovery(&self, name: &str, means: &str) -> Result<(), ApiError> {
        self.record_event("recover-admin", AuditSubject::text(name)).await?;
        let message = format!(
            "admin {name} was granted access with the recovery key and {means}, not by another admin"
        );
        let remedy = format!(
            "if this was not authorized, run `strongroom user revoke {name}`, then rotate the \
             CA and the recovery key (`strongroom fleet authority rotate`, `strongroom key \
             rotate`); otherwise, revoke each login in `strongroom user list` whose machine is lost, and \
             clear this finding"
        );
        let finding = FindingHandle::new(&ADMIN_RECOVERED, FindingScope::Fleet, name);
        let finding = finding.raise(message).with_remedy(remedy);
        match self.propose_checked(core_request(None, finding.into())).await? {
            Outcome::FindingRaised { .. } => Ok(()),
            outcome => Err(unexpected(&outcome)),
        }
    }
}

fn require_signed(
    state: &State,
    admission: &AdminAdmission,
    signature: &[u8; 64],
) -> Result<(), ApiError> {
    let fleet = state.fleet().ok_or_else(|| missing_after_write_error("fleet"))?;
    let signer = SigningPublicKey::from_bytes(fleet.recovery.signing);
    if admission.fleet == fleet.id && admission.is_signed_by(&signer, signature) {
        return Ok(());
    }
    Err(ApiError::new(
        Code::WrongKey,
        "the request is not signed by the fleet's recovery key; pass the shares of that key",
    ))
}

/// Returns `requested` if that user can administer the whole fleet. Otherwise returns a name that
/// nobody has, because an enrollment revokes the other certificates of its name.
fn admitted_name(state: &State, requested: &str) -> String {
    let is_unlimited = |name: &str| state.cluster_limit(name).is_none();
    if !requested.is_empty() && !is_sso_user_name(requested) && is_unlimited(requested) {
        return requested.to_owned();
    }
    let is_invited = |name: &str| {
        let mut grants = state.enroll_tokens().map(|(_, token)| &token.grant);
        grants.any(|grant| matches!(grant, EnrollGrant::User { name: it, .. } if it == name))
    };
    let is_free = |name: &String| {
        state.principal(&PrincipalId::User(name.clone())).is_none()
            && is_unlimited(name)
            && !is_invited(name)
    };
    (2..u32::MAX).map(|number| format!("admin-{number}")).find(is_free).unwrap_or_default()
}
