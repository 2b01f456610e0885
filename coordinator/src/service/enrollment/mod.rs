//! The `Enrolment` gRPC service: enrollment tokens, agent approval, certificate revocation and
//! renewal, and CA rotation.

mod admin_recovery;
mod authority;
mod enroll;
pub(crate) mod join;
mod list;
mod sso_login;

use coordinator_core::{
    ClusterLimit, Command, CreateEnrollToken, DecideEnrollment, EnrollGrant, Outcome,
    PendingChange, PrincipalId, RecordCertificate, RevokeEnrollToken, RevokeParty, SetClusterLimit,
    State, UserRole,
};
use proto::authority::{CertificateTerms, certificate_digest};
use proto::identity::{Identity, Role};
use proto::v1::enrolment_server::Enrolment;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code, is_sso_user_name};
use tonic::Request;

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::{cluster_limit, convert, selection};
use crate::auth::authority::Authority;
use crate::auth::sso_allowlist::AdminAction;
use crate::auth::{Caller, automation};
use crate::raft::core_request;

const TOKEN_TTL_MS_DEFAULT: u64 = 2 * 3_600_000;

pub(crate) struct EnrollmentService(pub(crate) ServiceContext);

/// Refuses to enroll a cluster whose deletion is pending, which would erase the new backups too.
fn require_no_deletion(state: &State, cluster: ClusterId) -> Result<(), ApiError> {
    let deletion = PendingChange::DeleteCluster { cluster };
    let Some((id, _)) = state.pending_changes().find(|(_, row)| row.what == deletion) else {
        return Ok(());
    };
    let message = format!(
        "cannot enroll this cluster name while its deletion is pending, because that would also erase \
         the new backups; to keep the existing backups, run `strongroom pending cancel {id}` first, or \
         else wait for the deletion or choose another name"
    );
    Err(ApiError::new(Code::Conflict, message))
}

fn role_of(word: &str) -> Result<UserRole, ApiError> {
    UserRole::ALL
        .into_iter()
        .find(|role| role.as_str() == word)
        .ok_or_else(|| convert::invalid("role: expected viewer, operator, admin or automation"))
}

fn grant_of(message: &v1::CreateEnrolTokenRequest, id: ClusterId) -> Result<EnrollGrant, ApiError> {
    let labels = message.labels.clone().into_iter().collect();
    match (message.cluster.as_str(), message.operator.as_str()) {
        ("", "") => Ok(EnrollGrant::Clusters { labels, auto_approve: message.auto_approve }),
        _ if message.auto_approve => {
            Err(convert::invalid("auto_approve: not allowed with cluster or operator"))
        }
        (name, "") => Ok(EnrollGrant::Cluster {
            cluster: id,
            name: name.to_owned(),
            labels,
            again: message.again,
        }),
        ("", name) => Ok(EnrollGrant::User {
            name: name.to_owned(),
            role: role_of(&message.role)?,
            again: message.again,
        }),
        _ => Err(convert::invalid("specify exactly one of cluster and operator")),
    }
}

impl ServiceContext {
    /// Returns the CA with which this coordinator issues certificates.
    pub(super) fn require_authority(&self) -> Result<&Authority, ApiError> {
        self.authority.as_deref().ok_or_else(|| {
            ApiError::new(
                Code::Unavailable,
                "this coordinator does not have the CA key; use another coordinator",
            )
        })
    }

    async fn create_enrol_token(
        &self,
        mut message: v1::CreateEnrolTokenRequest,
    ) -> Result<v1::CreateEnrolTokenResponse, ApiError> {
        let token = <[u8; 32]>::try_from(&message.token_hash[..])
            .map_err(|_| convert::invalid("token_hash: expected 32 bytes"))?;
        let state = self.view(false).await?.state;
        if let Ok(known) = selection::cluster(&state, &message.cluster) {
            message.cluster.clone_from(&known.name);
        }
        if let Some(known) = state.cluster_named(&message.cluster) {
            require_no_deletion(&state, known.id)?;
        }
        let command = Command::CreateEnrollToken(Box::new(CreateEnrollToken {
            token,
            grant: grant_of(&message, ClusterId::random(&*self.env.random))?,
            count: message.count.max(1),
            ttl_ms: if message.ttl_ms == 0 { TOKEN_TTL_MS_DEFAULT } else { message.ttl_ms },
        }));
        let (cluster, expires) = match self.write(message.write_id.as_ref(), command).await? {
            Outcome::EnrollTokenCreated { cluster, expires } => (cluster, expires),
            outcome => return Err(super::unexpected(&outcome)),
        };
        let root =
            state.authority().ok_or_else(|| super::missing_after_write_error("authority"))?;
        Ok(v1::CreateEnrolTokenResponse {
            sso_user_reset: false,
            auto_approve: message.auto_approve,
            cluster_limit: cluster_limit::text(&state, &message.operator),
            expires_ms: expires.as_millis(),
            cluster_id: cluster.map(|id| convert::bytes_of(id.as_bytes())).unwrap_or_default(),
            root_sha256: convert::bytes_of(&certificate_digest(&root.root_certificate)),
        })
    }

    async fn revoke(
        &self,
        caller: &Caller,
        message: v1::RevokeRequest,
    ) -> Result<v1::RevokeResponse, ApiError> {
        let has_token = !message.token_hash.is_empty();
        let state = self.view(false).await?.state;
        caller.admin("revoke a certificate", AdminAction::Revoke(&message, &state))?;
        if message.cluster.is_empty() && !caller.is_automation() {
            cluster_limit::require_unlimited(&state, "revoke a user or a token")?;
        }
        let party = match (message.cluster.as_str(), message.operator.as_str(), has_token) {
            ("", "", true) => return self.revoke_token(caller, &message).await,
            (name, "", false) if !name.is_empty() => {
                PrincipalId::Agent(selection::cluster(&state, name)?.id)
            }
            ("", name, false) if !name.is_empty() => PrincipalId::User(name.to_owned()),
            _ => {
                return Err(convert::invalid(
                    "specify exactly one of cluster, operator and token_hash",
                ));
            }
        };
        let command = Command::RevokeParty(RevokeParty { party });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::PartyRevoked { was_known } => {
                let (after, now) = (self.view(false).await?.state, self.raft.log_time_now().await);
                let ended = state.join_tokens().filter(|(hash, token)| {
                    token.expires > now && after.join_tokens().all(|(kept, _)| kept != *hash)
                });
                let join_tokens = ended.map(|(hash, token)| v1::OpenToken {
                    token_hash: convert::bytes_of(&hash[..8]),
                    cluster: token.name.clone(),
                    ..Default::default()
                });
                Ok(v1::RevokeResponse {
                    was_known,
                    join_tokens: join_tokens.collect(),
                    ..Default::default()
                })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn revoke_token(
        &self,
        caller: &Caller,
        message: &v1::RevokeRequest,
    ) -> Result<v1::RevokeResponse, ApiError> {
        let id = <[u8; 8]>::try_from(&message.token_hash[..])
            .map_err(|_| convert::invalid("token_hash: expected 8 bytes"))?;
        // A cluster limit hides all tokens, but automation may revoke its own.
        let (state, user) = (self.raft.read().await?.state, cluster_limit::current_user());
        let tokens = state
            .enroll_tokens()
            .filter(|(_, token)| !caller.is_automation() || user.as_ref() == Some(&token.creator));
        let token = tokens.map(|(hash, _)| *hash).find(|hash| hash.starts_with(&id));
        let token = token.ok_or_else(|| {
            ApiError::new(
                Code::NothingMatches,
                format!(
                    "token {} does not exist or has expired; run `strongroom cluster token list` \
                     to list the valid tokens",
                    hex::encode(id)
                ),
            )
        })?;
        let command = Command::RevokeEnrollToken(RevokeEnrollToken { token });
        match self.write(message.write_id.as_ref(), command).await? {
            Outcome::EnrollTokenRevoked => {}
            outcome => return Err(super::unexpected(&outcome)),
        }
        let enrolled_clusters = clusters_enrolled_with(&self.view(false).await?.state, &token);
        Ok(v1::RevokeResponse { was_known: true, enrolled_clusters, ..Default::default() })
    }

    async fn renew(
        &self,
        caller: &Caller,
        message: v1::RenewCertificateRequest,
    ) -> Result<v1::RenewCertificateResponse, ApiError> {
        caller.require_renewable()?;
        let authority = self.require_authority()?;
        self.require_issuing()?;
        let now = self.raft.certifying_time().await;
        let party = caller.party();
        let life_ms = self.config.certificates.life_ms(party);
        let ends = now.plus_millis(life_ms).min(authority.intermediate().expires_at());
        // Validate the certificate request before writing anything to the log.
        proto::authority::requested_key(&message.request)?;
        let (id, generation) = (caller.party_id(), caller.generation());
        let command = Command::RecordCertificate(RecordCertificate { party: id, generation, ends });
        let request = core_request(None, command);
        match self.propose_checked(request).await? {
            Outcome::CertificateRecorded { .. } => {}
            outcome => return Err(super::unexpected(&outcome)),
        }
        let identity = Identity { fleet: self.config.fleet.id, party: party.clone() };
        let term = CertificateTerms { generation, life_ms };
        let random = &*self.env.random;
        let certified = authority.intermediate().certify_request(
            &identity,
            &message.request,
            &term,
            now,
            random,
        )?;
        Ok(v1::RenewCertificateResponse {
            certificate_pem: certified.chain,
            ends_ms: ends.as_millis(),
        })
    }
}

/// Returns the sorted names of the clusters that enrolled with a token and are not revoked.
fn clusters_enrolled_with(state: &State, token: &[u8; 32]) -> Vec<String> {
    let enrolled = state.clusters().filter(|cluster| {
        state.principal(&PrincipalId::Agent(cluster.id)).is_some_and(|row| {
            !row.is_revoked() && row.enrolled.is_some_and(|by| by.token == *token)
        })
    });
    let mut names: Vec<String> = enrolled.map(|cluster| cluster.name.clone()).collect();
    names.sort_unstable();
    names
}

/// Finds the agent that awaits approval under this name or ID. Agents choose their own names, so a
/// name can be ambiguous.
fn find_waiting_agent(state: &State, named: &str) -> Result<ClusterId, ApiError> {
    let is_meant = |id: &ClusterId, name: &str| name == named || named.parse().ok() == Some(*id);
    let meant = state.pending_enrollments().filter(|(id, row)| is_meant(id, &row.name));
    match meant.map(|(id, _)| *id).collect::<Vec<_>>()[..] {
        [one] => Ok(one),
        [] => Err(ApiError::new(
            Code::ClusterNotFound,
            format!(
                "no agent {named:?} is waiting for approval; run `strongroom cluster pending` to \
                 list the waiting agents"
            ),
        )),
        _ => Err(convert::invalid(format!(
            "several agents named {named:?} are waiting for approval; specify one by its ID"
        ))),
    }
}

grpc_service!(Enrolment for EnrollmentService {
    fn create_enrol_token(v1::CreateEnrolTokenRequest)
        -> v1::CreateEnrolTokenResponse as "CreateEnrolToken";
    fn list_enrolments(v1::ListEnrolmentsRequest)
        -> v1::ListEnrolmentsResponse as "ListEnrolments", Filtered;
    fn decide_enrolment(v1::DecideEnrolmentRequest)
        -> v1::DecideEnrolmentResponse as "DecideEnrolment";
    fn revoke(v1::RevokeRequest) -> v1::RevokeResponse as "Revoke", Filtered;
    fn set_cluster_limit(v1::SetClusterLimitRequest)
        -> v1::SetClusterLimitResponse as "SetClusterLimit";
    fn renew_certificate(v1::RenewCertificateRequest)
        -> v1::RenewCertificateResponse as "RenewCertificate", Filtered;
    fn get_authority(v1::GetAuthorityRequest)
        -> v1::GetAuthorityResponse as "GetAuthority", Filtered;
    fn succeed_authority(v1::SucceedAuthorityRequest)
        -> v1::SucceedAuthorityResponse as "SucceedAuthority";
    fn end_authority(v1::EndAuthorityRequest) -> v1::EndAuthorityResponse as "EndAuthority";
});

impl EnrollmentService {
    async fn create_enrol_token(
        &self,
        request: Request<v1::CreateEnrolTokenRequest>,
    ) -> Result<v1::CreateEnrolTokenResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        let message = request.into_inner();
        if message.recovery_signature.is_empty() || caller.is_automation() {
            let what = match caller.is_automation() {
                true => "create a token for anything but one new cluster",
                false => "create an enrollment token",
            };
            caller.admin(what, AdminAction::CreateToken(&message))?;
            if caller.is_automation() {
                let user = cluster_limit::current_user().unwrap_or_default();
                automation::check_token(&self.0.view(false).await?.state, &user, &message)?;
            }
            if message.again && message.cluster.is_empty() && is_sso_user_name(&message.operator) {
                return self.0.reset_sso_user(message).await;
            }
        } else {
            self.0.authorize_admin_recovery(&caller, &message).await?;
        }
        self.0.create_enrol_token(message).await
    }

    async fn list_enrolments(
        &self,
        request: Request<v1::ListEnrolmentsRequest>,
    ) -> Result<v1::ListEnrolmentsResponse, ApiError> {
        self.0.caller(&request)?.require_user("list enrolled users and agents", Role::Viewer)?;
        self.0.list_enrollments(request.get_ref()).await
    }

    async fn decide_enrolment(
        &self,
        request: Request<v1::DecideEnrolmentRequest>,
    ) -> Result<v1::DecideEnrolmentResponse, ApiError> {
        self.0
            .caller(&request)?
            .admin("approve or reject an agent", AdminAction::DecideEnrollment)?;
        let message = request.into_inner();
        let cluster = match (&*message.cluster, message.cluster_id.is_empty()) {
            ("", _) => convert::cluster_id(&message.cluster_id, "cluster_id")?,
            (named, true) => find_waiting_agent(&self.0.view(false).await?.state, named)?,
            (_, false) => {
                return Err(convert::invalid("specify exactly one of cluster and cluster_id"));
            }
        };
        let command =
            Command::DecideEnrollment(DecideEnrollment { cluster, approve: message.approve });
        match self.0.write(message.write_id.as_ref(), command).await? {
            Outcome::EnrollmentDecided { .. } => Ok(v1::DecideEnrolmentResponse {}),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeRequest>,
    ) -> Result<v1::RevokeResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.0.revoke(&caller, request.into_inner()).await
    }

    async fn set_cluster_limit(
        &self,
        request: Request<v1::SetClusterLimitRequest>,
    ) -> Result<v1::SetClusterLimitResponse, ApiError> {
        self.0.caller(&request)?.require_user("set a user's cluster limit", Role::Admin)?;
        let v1::SetClusterLimitRequest { write_id, user, selector, remove, unlisted } =
            request.into_inner();
        if remove != selector.is_empty() {
            return Err(convert::invalid("specify exactly one of selector and remove"));
        }
        let limit = (!remove).then(|| ClusterLimit(selector.iter().map(selection::term).collect()));
        let command = Command::SetClusterLimit(SetClusterLimit { user, limit, unlisted });
        match self.0.write(write_id.as_ref(), command).await? {
            Outcome::ClusterLimitSet => Ok(v1::SetClusterLimitResponse {}),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<v1::RenewCertificateResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.0.renew(&caller, request.into_inner()).await
    }

    async fn get_authority(
        &self,
        request: Request<v1::GetAuthorityRequest>,
    ) -> Result<v1::GetAuthorityResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        let chain = request.peer_certs().unwrap_or_default();
        self.0.get_authority(&caller, &chain, request.get_ref()).await
    }

    async fn succeed_authority(
        &self,
        request: Request<v1::SucceedAuthorityRequest>,
    ) -> Result<v1::SucceedAuthorityResponse, ApiError> {
        self.0.caller(&request)?.require_user("rotate the CA", Role::Admin)?;
        self.0.succeed_authority(request.into_inner()).await
    }

    async fn end_authority(
        &self,
        request: Request<v1::EndAuthorityRequest>,
    ) -> Result<v1::EndAuthorityResponse, ApiError> {
        self.0.caller(&request)?.require_user("retire a CA", Role::Admin)?;
        self.0.end_authority(request.into_inner()).await
    }
}
