//! Exchanges an OIDC ID token for a short-lived user certificate, and resets SSO users.
//!
//! A login needs no client certificate. Therefore nothing is proposed before the token is verified.

use coordinator_config::SsoConfig;
use coordinator_core::{
    AccessProblem, Actor, AuditSender, Command, Outcome, ResetSsoUser, SsoLogin, SsoLoginRecord,
};
use proto::authority::{requested_key, sso_nonce};
use proto::identity::Principal;
use proto::{ApiError, v1};
use proto_types::Code;

use super::enroll::{EnrolledPrincipal, role_of};
use super::join::{JoinService, check_root};
use crate::audit::AuditContext;
use crate::errors::refusal_error;
use crate::raft::core_request;
use crate::service::{ServiceContext, missing_after_write_error, unexpected};

impl ServiceContext {
    /// Returns the `[sso]` section. Without it, this coordinator serves no SSO user.
    pub(crate) fn sso_config(&self) -> Result<&SsoConfig, ApiError> {
        self.config.sso.as_ref().ok_or_else(|| {
            let message = format!("SSO is not configured on coordinator {}", self.config.name);
            ApiError::new(Code::SsoNotConfigured, message)
        })
    }

    /// Handles `user add NAME --again` for an SSO user, who needs no token.
    pub(super) async fn reset_sso_user(
        &self,
        message: v1::CreateEnrolTokenRequest,
    ) -> Result<v1::CreateEnrolTokenResponse, ApiError> {
        let command = Command::ResetSsoUser(ResetSsoUser { user: message.operator });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::AccessRecorded { .. } => {
                Ok(v1::CreateEnrolTokenResponse { sso_user_reset: true, ..Default::default() })
            }
            outcome => Err(unexpected(&outcome)),
        }
    }
}

impl JoinService {
    pub(super) async fn sso_settings(&self) -> Result<v1::GetSsoSettingsResponse, ApiError> {
        let config = self.shared().sso_config()?;
        let _permit = self.provider.try_acquire_permit()?;
        Ok(v1::GetSsoSettingsResponse {
            issuer: config.issuer.clone(),
            client_id: config.client_id.clone(),
            client_secret: config.client_secret.clone().unwrap_or_default(),
            scopes: config.scopes.clone(),
            redirect_port: config.redirect_port.into(),
            device_flow: config.device_flow,
            groups_claim: config.groups_claim.clone(),
            ca_pem: self.provider.read_ca(config).await?.unwrap_or_default().into(),
        })
    }

    pub(super) async fn log_in(
        &self,
        message: v1::SsoLoginRequest,
    ) -> Result<v1::SsoLoginResponse, ApiError> {
        let shared = self.shared();
        let config = shared.sso_config()?;
        let _permit = self.provider.try_acquire_permit()?;
        let authority = shared.require_authority()?;
        shared.require_issuing()?;
        if message.fleet_id[..] != shared.config.fleet.id.as_bytes()[..] {
            let what = "the profile belongs to another fleet; ask for this fleet's profile";
            return Err(ApiError::new(Code::WrongFleet, what));
        }
        let (key, nonce) = (requested_key(&message.request)?, sso_nonce(&message.request)?);
        let sender = |actor| AuditSender { actor, certificate: None, via: shared.config.node_id };
        // All rejected tokens share one identity, so that they cannot flood the audit log.
        AuditContext::set_sender(sender(Actor::Token([0; 8])));
        let token = self
            .provider
            .verify(config, (&message.id_token, &message.access_token), &nonce)
            .await?;

        let state = shared.view(false).await?.state;
        check_root(authority, &state)?;
        let begins = shared.raft.certifying_time().await;
        let ends =
            begins.plus_millis(config.lifetime_ms).min(authority.intermediate().expires_at());
        let (name, role) = (state.sso_name(&token.subject, &token.identity), token.group.role);
        AuditContext::set_sender(sender(Actor::User { name, role }));
        let command = Command::SsoLogin(Box::new(SsoLogin {
            subject: token.subject,
            identity: token.identity.clone(),
            role,
            limit: token.group.limit.clone(),
            login: SsoLoginRecord { token: token.hash, key, issued: token.issued, ends },
        }));
        let generation = match shared.propose_checked(core_request(None, command)).await? {
            Outcome::Enrolled { generation, .. } => generation,
            outcome => return Err(unexpected(&outcome)),
        };

        // A concurrent login may have chosen the name, and a retry keeps the first expiry time.
        let state = shared.view(false).await?.state;
        let name = state.sso_name(&token.subject, &token.identity);
        let login = state.sso_user(&name).and_then(|user| user.login(&token.hash));
        let ends = login.ok_or_else(|| missing_after_write_error("SSO login"))?.ends;
        if ends <= begins {
            return Err(refusal_error(&AccessProblem::SsoTokenUsed.into()));
        }
        shared.learn_missing_addresses().await;
        let party = Principal::User { name: name.clone(), role: role_of(role) };
        let user = EnrolledPrincipal { party, name, generation, signing_key: None };
        let life_ms = ends.millis_since(begins);
        let enrollment =
            self.enrolled_response(authority, user, &message.request, begins, life_ms)?;
        Ok(v1::SsoLoginResponse {
            enrolment: Some(enrollment),
            ends_ms: ends.as_millis(),
            identity: token.identity,
            cluster_limit: token.group.limit.map(|limit| limit.to_string()).unwrap_or_default(),
        })
    }
}
