//! Enrolls an agent or user that presents only an enrollment token.
//!
//! Like a coordinator's join request, this call needs no client certificate. Therefore an unknown
//! or expired token causes no write, few requests are handled concurrently, and all rejected tokens
//! get the same error.

use coordinator_core::{
    Actor, AuditSender, Command, EnrollGrant, EnrollmentStatus, Outcome, PrincipalId,
    RedeemEnrollToken, Refusal, State, UserRole,
};
use proto::authority::{CertificateTerms, requested_key};
use proto::identity::{Identity, Principal, Role};
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, LogTime, SigningPublicKey, enroll_token_hash};
use subtle::ConstantTimeEq;

use super::join::{JoinService, check_root};
use crate::audit::AuditContext;
use crate::auth::authority::Authority;
use crate::raft::core_request;
use crate::service::ServiceContext;
use crate::service::request::convert;

fn token_refused_error() -> ApiError {
    let refusal = Refusal::EnrollTokenRefused;
    ApiError::new(refusal.code(), refusal.to_string())
}

/// Returns `true` if the token with this hash is still open or was already redeemed with this key.
/// Hashes are compared in constant time, so the response time does not reveal how close a guess
/// was.
fn is_token_usable(state: &State, hash: &[u8; 32], key: &[u8; 32], now: LogTime) -> bool {
    let mut open = false;
    for (candidate, token) in state.enroll_tokens() {
        if bool::from(candidate.ct_eq(hash)) {
            open = token.is_open(now);
        }
    }
    open || state
        .enrollment_status(hash, key, now)
        .is_some_and(|found| found != EnrollmentStatus::Refused)
}

/// Returns the audit log identity of a token's holder. All unknown tokens share one identity, so
/// that guessing cannot flood the log.
fn token_sender(shared: &ServiceContext, state: &State, hash: &[u8; 32]) -> AuditSender {
    let mut first = [0; 8];
    let is_known = state.enroll_token(hash).is_some()
        || state.principals().any(|(_, row)| row.enrolled.is_some_and(|by| by.token == *hash));
    if is_known {
        first.copy_from_slice(&hash[..8]);
    }
    AuditSender { actor: Actor::Token(first), certificate: None, via: shared.config.node_id }
}

/// The principal for which a certificate will be issued.
pub(super) struct EnrolledPrincipal {
    pub(super) party: Principal,
    pub(super) name: String,
    pub(super) generation: u32,
    /// The registered signing key of an agent's cluster.
    pub(super) signing_key: Option<SigningPublicKey>,
}

impl JoinService {
    pub(crate) async fn enroll(
        &self,
        message: v1::EnrolRequest,
    ) -> Result<v1::EnrolResponse, ApiError> {
        let _permit = self.try_acquire_permit()?;
        let shared = self.shared();
        let authority = shared.require_authority()?;
        shared.require_issuing()?;
        let hash = self.token_hash(&message.fleet_id, &message.secret, enroll_token_hash)?;
        let key = requested_key(&message.request)?;
        let view = shared.view(false).await?;
        let now = shared.raft.log_time_now().await;
        let sender = token_sender(shared, &view.state, &hash);
        AuditContext::set_sender(sender.clone());
        if !is_token_usable(&view.state, &hash, &key, now) {
            return Err(token_refused_error());
        }
        check_root(authority, &view.state)?;
        let begins = shared.raft.certifying_time().await;
        // An agent that awaits approval polls repeatedly. Polling must not write to the log.
        let found = match view.state.enrollment_status(&hash, &key, now) {
            Some(found) => found,
            None => {
                self.redeem(&message, authority, &view.state, hash, key, begins, sender).await?
            }
        };
        let state = shared.view(false).await?.state;
        match found {
            EnrollmentStatus::Refused => Err(token_refused_error()),
            EnrollmentStatus::Waits { cluster } => Ok(v1::EnrolResponse {
                pending: true,
                cluster_id: convert::bytes_of(cluster.as_bytes()),
                fleet_name: shared.config.fleet.name.clone(),
                ..Default::default()
            }),
            EnrollmentStatus::Done { party, generation } => {
                let certify = enrolled_principal(&state, &party, generation)?;
                // A retry is recognized by its key, so it could ask for another name.
                if !message.name.is_empty() && message.name != certify.name {
                    let what = format!(
                        "cannot enroll as {:?}: an earlier attempt with the same key already \
                         enrolled as {1}; use the name {1}",
                        message.name, certify.name
                    );
                    return Err(ApiError::new(Code::WrongCluster, what));
                }
                shared.learn_missing_addresses().await;
                let life_ms = shared.config.certificates.life_ms(&certify.party);
                self.enrolled_response(authority, certify, &message.request, begins, life_ms)
            }
        }
    }

    #[allow(clippy::too_many_arguments)]
    async fn redeem(
        &self,
        message: &v1::EnrolRequest,
        authority: &Authority,
        state: &State,
        token: [u8; 32],
        key: [u8; 32],
        begins: LogTime,
        sender: AuditSender,
    ) -> Result<EnrollmentStatus, ApiError> {
        let shared = self.shared();
        let signing_key = if message.signing_key.is_empty() {
            SigningPublicKey::ZERO
        } else {
            SigningPublicKey::from_slice(&message.signing_key)
                .map_err(|_| convert::invalid("signing_key: expected 32 bytes"))?
        };
        let grant = &state.enroll_token(&token).ok_or_else(token_refused_error)?.grant;
        // An agent must not redeem a user's token or vice versa, because it would get a different
        // identity than it expects.
        let is_user = matches!(grant, EnrollGrant::User { .. });
        if is_user != (signing_key == SigningPublicKey::ZERO) {
            return Err(convert::invalid(
                "signing_key: required for agents and not allowed for users; run the command that \
                 was printed with the token",
            ));
        }
        // Guard against mixed-up tokens: a request that names a cluster must not enroll as another
        // one.
        if let EnrollGrant::Cluster { name, .. } = grant
            && !message.name.is_empty()
            && message.name != *name
        {
            let what = format!("the token is for cluster {name}, not {:?}", message.name);
            return Err(ApiError::new(Code::WrongCluster, what));
        }
        if let EnrollGrant::Cluster { cluster, .. } = grant {
            super::require_no_deletion(state, *cluster)?;
        }
        // The key is public, so it authenticates nothing. The agent registers its own key when it
        // begins a lineage, and that needs approval (K3).
        let registered = match grant {
            EnrollGrant::Cluster { cluster, again: true, .. }
                if message.can_replace_signing_key =>
            {
                state.cluster(cluster).map(|row| row.signing_key)
            }
            _ => None,
        };
        let signing_key = registered.unwrap_or(signing_key);
        let candidate = ClusterId::random(&*shared.env.random);
        let life_ms = match grant {
            EnrollGrant::User { name, role, .. } => {
                let party = Principal::User { name: name.clone(), role: role_of(*role) };
                shared.config.certificates.life_ms(&party)
            }
            EnrollGrant::Cluster { .. } | EnrollGrant::Clusters { .. } => {
                shared.config.certificates.life_ms(&Principal::Agent(candidate))
            }
        };
        let command = Command::RedeemEnrollToken(Box::new(RedeemEnrollToken {
            token,
            key,
            name: message.name.clone(),
            candidate,
            signing_key,
            kube_system_uid: Some(message.kube_system_uid.clone()).filter(|uid| !uid.is_empty()),
            ends: begins.plus_millis(life_ms).min(authority.intermediate().expires_at()),
        }));
        let mut request = core_request(None, command);
        request.sender = Some(sender);
        match shared.propose_checked(request).await? {
            Outcome::EnrollmentPending { cluster } => Ok(EnrollmentStatus::Waits { cluster }),
            Outcome::Enrolled { cluster, generation } => {
                let party = match (cluster, grant) {
                    (Some(cluster), _) => PrincipalId::Agent(cluster),
                    (None, EnrollGrant::User { name, .. }) => PrincipalId::User(name.clone()),
                    (None, _) => return Err(crate::service::missing_after_write_error("token")),
                };
                Ok(EnrollmentStatus::Done { party, generation })
            }
            outcome => Err(crate::service::unexpected(&outcome)),
        }
    }

    pub(super) fn enrolled_response(
        &self,
        authority: &Authority,
        certify: EnrolledPrincipal,
        request: &[u8],
        begins: LogTime,
        life_ms: u64,
    ) -> Result<v1::EnrolResponse, ApiError> {
        let shared = self.shared();
        let config = &shared.config;
        let EnrolledPrincipal { party, name, generation, signing_key } = certify;
        let term = CertificateTerms { generation, life_ms };
        let identity = Identity { fleet: config.fleet.id, party };
        let random = &*shared.env.random;
        let certified =
            authority.intermediate().certify_request(&identity, request, &term, begins, random)?;
        tracing::info!(event = "enrolled", party = %identity.party, generation, "client enrolled");
        let (cluster_id, role) = match &identity.party {
            Principal::Agent(cluster) => (convert::bytes_of(cluster.as_bytes()), String::new()),
            Principal::User { role, .. } => (Default::default(), role.as_str().to_owned()),
            Principal::Coordinator(_) => {
                return Err(crate::service::missing_after_write_error("token"));
            }
        };
        let view = shared.raft.local();
        // Use the current recovery key. The config has only the key from when the fleet was
        // initialized.
        let recovery = view
            .state
            .fleet()
            .ok_or_else(|| crate::service::missing_after_write_error("fleet"))?
            .recovery;
        let (members, _) = shared.client_members();
        Ok(v1::EnrolResponse {
            pending: false,
            cluster_id,
            name,
            role,
            certificate_pem: certified.chain,
            fleet_name: config.fleet.name.clone(),
            recovery_hpke: convert::bytes_of(&recovery.hpke),
            recovery_signing: convert::bytes_of(&recovery.signing),
            members,
            signing_key: signing_key
                .map(|key| convert::bytes_of(key.as_bytes()))
                .unwrap_or_default(),
        })
    }
}

pub(crate) const fn role_of(role: UserRole) -> Role {
    match role {
        UserRole::Automation => Role::Automation,
        UserRole::Viewer => Role::Viewer,
        UserRole::Operator => Role::Operator,
        UserRole::Admin => Role::Admin,
    }
}

fn enrolled_principal(
    state: &State,
    party: &PrincipalId,
    generation: u32,
) -> Result<EnrolledPrincipal, ApiError> {
    match party {
        PrincipalId::Agent(cluster) => {
            let row = state
                .cluster(cluster)
                .ok_or_else(|| crate::service::missing_after_write_error("cluster"))?;
            Ok(EnrolledPrincipal {
                party: Principal::Agent(*cluster),
                name: row.name.clone(),
                generation,
                signing_key: Some(row.signing_key),
            })
        }
        PrincipalId::User(name) => {
            let row = state
                .principal(party)
                .ok_or_else(|| crate::service::missing_after_write_error("operator"))?;
            let role =
                role_of(row.role.ok_or_else(|| crate::service::missing_after_write_error("role"))?);
            let party = Principal::User { name: name.clone(), role };
            Ok(EnrolledPrincipal { party, name: name.clone(), generation, signing_key: None })
        }
        PrincipalId::Coordinator(_) => Err(crate::service::missing_after_write_error("token")),
    }
}
