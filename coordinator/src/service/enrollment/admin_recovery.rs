//! Grants admin access with the fleet's recovery key when no admin is left.
//!
//! The caller needs both a coordinator's certificate and a signature by the recovery key, which is
//! verified against the replicated state. A finding notifies all admins.

use coordinator_core::finding_kinds::ADMIN_RECOVERED;
use coordinator_core::{Actor, AuditSubject, FindingHandle, FindingScope, Outcome};
use proto::{ApiError, v1};
use proto_types::{AdminAdmission, Code, SigningPublicKey};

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
        let state = self.view(false).await?.state;
        let fleet = state.fleet().ok_or_else(|| missing_after_write_error("fleet"))?;
        let name = message.operator.clone();
        let admission = AdminAdmission { fleet: fleet.id, token, name: name.clone() };
        let signer = SigningPublicKey::from_bytes(fleet.recovery.signing);
        if !admission.is_signed_by(&signer, &signature) {
            return Err(ApiError::new(
                Code::WrongKey,
                "the request is not signed by the fleet's recovery key; pass the shares of that key",
            ));
        }
        self.record_event("recover-admin", AuditSubject::text(&name)).await?;
        let message = format!(
            "admin {name} was granted access with the recovery key and the files of coordinator \
             {node}, not by another admin"
        );
        let remedy = format!(
            "if this was not authorized, run `strongroom user revoke {name}`, then rotate the \
             CA and the recovery key (`strongroom fleet authority rotate`, `strongroom key \
             rotate`); otherwise, clear this finding"
        );
        let finding = FindingHandle::new(&ADMIN_RECOVERED, FindingScope::Fleet, &name);
        let finding = finding.raise(message).with_remedy(remedy);
        match self.propose_checked(core_request(None, finding.into())).await? {
            Outcome::FindingRaised { .. } => Ok(()),
            outcome => Err(unexpected(&outcome)),
        }
    }
}
