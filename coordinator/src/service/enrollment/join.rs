//! The `Join` gRPC service, which adds a coordinator that presents only a one-time token.
//!
//! The service needs no client certificate. Therefore an unknown token causes no write, and few
//! requests are handled concurrently.

use coordinator_core::{
    Actor, AuditSender, Command, CreateJoinToken, JoinToken, Outcome, RedeemJoinToken, Refusal,
    State,
};
use proto::authority::{CertificateTerms, certificate_digest, requested_key};
use proto::identity::{Identity, Principal};
use proto::v1::join_server::Join;
use proto::{ApiError, v1};
use proto_types::{Code, FleetId, LogTime, NodeId, join_token_hash};
use subtle::ConstantTimeEq;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::auth::authority::Authority;
use crate::auth::sso::provider::OidcProvider;
use crate::errors::refusal_error;
use crate::raft::core_request;
use crate::service::request::adapter::grpc_service;
use crate::service::request::convert;
use crate::service::{ServiceContext, members};

/// Maximum number of concurrent unauthenticated requests. Each costs a quorum read, and joins are
/// rare.
const CONCURRENT_JOINS_MAX: usize = 4;
/// Maximum message size. A certificate request and a token take less than 1 KB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 10;

pub(crate) struct JoinService {
    shared: ServiceContext,
    permits: Semaphore,
    pub(super) provider: OidcProvider,
}

/// Returns the unexpired join token with this hash. Hashes are compared in constant time, so the
/// response time does not reveal how close a guess was.
fn find_join_token(state: &State, hash: &[u8; 32], now: LogTime) -> Result<JoinToken, ApiError> {
    let mut found = None;
    for (candidate, token) in state.join_tokens() {
        if bool::from(candidate.ct_eq(hash)) {
            found = Some(token.clone());
        }
    }
    // `apply` checks the expiry again, using log time.
    found
        .filter(|token| token.expires > now)
        .ok_or_else(|| refusal_error(&Refusal::JoinTokenRefused))
}

impl JoinService {
    pub(crate) fn new(shared: ServiceContext) -> Self {
        let provider = OidcProvider::new(shared.env.clone());
        Self { shared, permits: Semaphore::new(CONCURRENT_JOINS_MAX), provider }
    }

    pub(crate) const fn shared(&self) -> &ServiceContext {
        &self.shared
    }

    /// Acquires a permit to handle an unauthenticated request, or fails with `Busy`.
    pub(crate) fn try_acquire_permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        let busy =
            |_| ApiError::new(Code::Busy, "too many coordinators are joining at once; try again");
        self.permits.try_acquire().map_err(busy)
    }

    /// Checks that a presented token is well formed and belongs to this fleet, and hashes it.
    pub(super) fn token_hash(
        &self,
        fleet_id: &[u8],
        secret: &[u8],
        hash: fn(FleetId, &[u8; 32]) -> [u8; 32],
    ) -> Result<[u8; 32], ApiError> {
        let fleet = self.shared.config.fleet.id;
        let secret = Zeroizing::new(secret.to_vec());
        let secret = <&[u8; 32]>::try_from(secret.as_slice())
            .map_err(|_| convert::invalid("secret: expected 32 bytes"))?;
        let asked = FleetId::from_slice(fleet_id)
            .map_err(|_| convert::invalid("fleet_id: expected 16 bytes"))?;
        if asked != fleet {
            return Err(ApiError::new(
                Code::WrongFleet,
                format!(
                    "the token belongs to fleet {}, but this is fleet {}; create a token for this \
                     fleet",
                    asked.short(),
                    fleet.short()
                ),
            ));
        }
        Ok(hash(fleet, secret))
    }

    async fn join(&self, message: v1::JoinFleetRequest) -> Result<v1::JoinFleetResponse, ApiError> {
        let _permit = self.try_acquire_permit()?;
        let authority = self.shared.require_authority()?;
        self.shared.require_issuing()?;
        let hash = self.token_hash(&message.fleet_id, &message.secret, join_token_hash)?;
        let view = self.shared.view(false).await?;
        let now = self.shared.raft.log_time_now().await;
        let token = find_join_token(&view.state, &hash, now)?;
        let key = requested_key(&message.request)?;
        if !message.address.is_empty() && message.address != token.address {
            return Err(convert::invalid(format!(
                "the token is for a coordinator at {}, not at {}; advertise the token's address, \
                 or create another token",
                token.address, message.address
            )));
        }
        check_root(authority, &view.state)?;
        let command = Command::RedeemJoinToken(RedeemJoinToken { token: hash, key });
        let mut request = core_request(None, command);
        request.sender = Some(self.token_sender(&hash));
        let node = match self.shared.propose_checked(request).await? {
            Outcome::NodeAdded { node } => node,
            outcome => return Err(crate::service::unexpected(&outcome)),
        };
        let begins = self.shared.raft.certifying_time().await;
        let config = self.shared.config.clone();
        let settings = self.shared.env.blocking("read-settings", move || config.settings());
        let settings =
            settings.await.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let answer = self.join_response(authority, node, &token, &message.request, begins)?;
        let files = settings.files().iter().map(|file| v1::SettingsFile {
            path: file.path.clone(),
            content: file.content.clone().into(),
        });
        Ok(v1::JoinFleetResponse {
            settings_toml: settings.text(),
            settings_files: files.collect(),
            ..answer
        })
    }

    /// Returns the audit log identity of a known token's holder.
    fn token_sender(&self, hash: &[u8; 32]) -> AuditSender {
        let mut first = [0; 8];
        first.copy_from_slice(&hash[..8]);
        let via = self.shared.config.node_id;
        AuditSender { actor: Actor::Token(first), certificate: None, via }
    }

    fn join_response(
        &self,
        authority: &Authority,
        node: NodeId,
        token: &JoinToken,
        request: &[u8],
        begins: LogTime,
    ) -> Result<v1::JoinFleetResponse, ApiError> {
        let config = &self.shared.config;
        let identity = Identity { fleet: config.fleet.id, party: Principal::Coordinator(node) };
        let env = &self.shared.env;
        let intermediate = authority.intermediate();
        let term = CertificateTerms {
            generation: 0,
            life_ms: config.certificates.life_ms(&identity.party),
        };
        let certified =
            intermediate.certify_request(&identity, request, &term, begins, &*env.random)?;
        let others = members::all_coordinators(&self.shared.raft.local());
        let others = others.into_iter().filter(|(id, _)| *id != node).map(|(id, member)| {
            v1::JoinMember { node_id: id.get(), name: member.name, address: member.address }
        });
        tracing::info!(
            event = "node_joins",
            node = node.get(),
            name = token.name,
            address = token.address,
            "a coordinator is joining with a token"
        );
        Ok(v1::JoinFleetResponse {
            node_id: node.get(),
            name: token.name.clone(),
            address: token.address.clone(),
            certificate_pem: certified.chain,
            authority_pem: intermediate.chain().to_owned(),
            authority_key_pem: intermediate.key().to_pem().to_string(),
            fleet_name: config.fleet.name.clone(),
            recovery_hpke: convert::bytes_of(&config.fleet.recovery_hpke),
            recovery_signing: convert::bytes_of(&config.fleet.recovery_signing),
            members: others.collect(),
            ..v1::JoinFleetResponse::default()
        })
    }
}

/// Checks that this coordinator's CA chains to the root that the token pins.
pub(crate) fn check_root(authority: &Authority, state: &State) -> Result<(), ApiError> {
    let recorded = state.authority().ok_or_else(|| refusal_error(&Refusal::AuthorityMissing))?;
    if recorded.root_certificate == authority.intermediate().root() {
        return Ok(());
    }
    if authority.intermediate().number() < state.authority_number() {
        return Err(ApiError::new(
            Code::Unavailable,
            "this coordinator is still fetching the fleet's new CA; try again",
        ));
    }
    Err(ApiError::new(
        Code::InvalidConfig,
        "this coordinator's CA is not the fleet's CA; correct [authority] in its config",
    ))
}

impl ServiceContext {
    pub(crate) async fn create_join_token(
        &self,
        message: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, ApiError> {
        let token = <[u8; 32]>::try_from(&message.token_hash[..])
            .map_err(|_| convert::invalid("token_hash: expected 32 bytes"))?;
        members::check_address(&message.address)?;
        let view = self.view(false).await?;
        // Only Raft knows the initial members, so `apply` cannot check for conflicts with them.
        for (node, member) in members::all_coordinators(&view) {
            let taken = match () {
                () if member.name == message.name => "name",
                () if member.address == message.address => "address",
                () => continue,
            };
            return Err(ApiError::new(
                Code::AlreadyExists,
                format!("the {taken} already belongs to coordinator {node} ({})", member.name),
            ));
        }
        let command = Command::CreateJoinToken(CreateJoinToken {
            token,
            name: message.name,
            address: message.address,
            ttl_ms: message.ttl_ms,
        });
        let expires = match self.write(message.write_id.as_ref(), command).await? {
            Outcome::JoinTokenCreated { expires } => expires,
            outcome => return Err(crate::service::unexpected(&outcome)),
        };
        let root = view.state.authority().map(|authority| &authority.root_certificate);
        let root = root.ok_or_else(|| refusal_error(&Refusal::AuthorityMissing))?;
        Ok(v1::CreateJoinTokenResponse {
            expires_ms: expires.as_millis(),
            root_sha256: convert::bytes_of(&certificate_digest(root)),
        })
    }
}

grpc_service!(Join for JoinService {
    fn join_fleet(v1::JoinFleetRequest) -> v1::JoinFleetResponse;
    fn enrol(v1::EnrolRequest) -> v1::EnrolResponse;
    fn get_sso_settings(v1::GetSsoSettingsRequest) -> v1::GetSsoSettingsResponse;
    fn sso_login(v1::SsoLoginRequest) -> v1::SsoLoginResponse;
});

impl JoinService {
    async fn join_fleet(
        &self,
        request: Request<v1::JoinFleetRequest>,
    ) -> Result<Response<v1::JoinFleetResponse>, Status> {
        self.shared.handle_rpc("JoinFleet", self.join(request.into_inner())).await
    }

    async fn enrol(
        &self,
        request: Request<v1::EnrolRequest>,
    ) -> Result<Response<v1::EnrolResponse>, Status> {
        self.shared.handle_rpc("Enrol", self.enroll(request.into_inner())).await
    }

    async fn get_sso_settings(
        &self,
        _: Request<v1::GetSsoSettingsRequest>,
    ) -> Result<Response<v1::GetSsoSettingsResponse>, Status> {
        self.shared.handle_rpc("GetSsoSettings", self.sso_settings()).await
    }

    async fn sso_login(
        &self,
        request: Request<v1::SsoLoginRequest>,
    ) -> Result<Response<v1::SsoLoginResponse>, Status> {
        self.shared.handle_rpc("SsoLogin", self.log_in(request.into_inner())).await
    }
}
