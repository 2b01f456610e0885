//! Authentication by mTLS client certificate, and the role checks that handlers run before doing
//! any work. The submodules issue, renew and revoke certificates, and limit requests.

pub(crate) mod access_review;
pub(crate) mod authority;
pub(crate) mod automation;
pub(crate) mod ca_rotation;
pub(crate) mod certificates;
mod first_admin;
pub(crate) mod grant_findings;
pub(crate) mod request_limiter;
pub(crate) mod revocation;
pub(crate) mod sso;
pub(crate) mod sso_allowlist;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use coordinator_core::{Actor, AuditSender, PrincipalId, Refusal, State, UserRole};
use proto::ApiError;
use proto::authority::CertificateMetadata;
use proto::identity::{Identity, Principal, Role};
use proto_types::{ClusterId, Code, FleetId, LogTime, NodeId, Sha256, lock};
use tonic::transport::CertificateDer;
use tonic::{Request, Status};

use crate::telemetry;

fn no_certificate() -> ApiError {
    ApiError::new(
        Code::Unauthenticated,
        "the connection has no client certificate; connect with a certificate and key issued for \
         this fleet",
    )
}

/// Returns the error for a revoked certificate.
pub(crate) fn revoked_error(party: &Principal) -> ApiError {
    if party.is_sso() {
        return ApiError::new(
            Code::Unauthenticated,
            "the SSO session has ended: it expired, the user was revoked or reset, another login \
             changed the role or cluster limit, or the fleet was restored",
        )
        .with_metadata(proto::detail::SSO_SESSION_ENDED, true);
    }
    let refusal = Refusal::CertificateVoid;
    ApiError::new(refusal.code(), refusal.to_string())
}

/// Interceptor that rejects requests without a client certificate, regardless of the handler's own
/// checks. It guards every service except the one for joining.
pub(crate) fn require_certificate(request: Request<()>) -> Result<Request<()>, Status> {
    match request.peer_certs() {
        Some(certificates) if !certificates.is_empty() => Ok(request),
        Some(_) | None => {
            let refused = no_certificate();
            // Refusals of unidentified callers are only counted in metrics.
            telemetry::request("none", refused.code().as_str(), 0.0);
            telemetry::unauthenticated();
            Err(refused.into())
        }
    }
}

fn party_id(party: &Principal) -> PrincipalId {
    match party {
        Principal::Coordinator(node) => PrincipalId::Coordinator(*node),
        Principal::Agent(cluster) => PrincipalId::Agent(*cluster),
        Principal::User { name, .. } => PrincipalId::User(name.clone()),
    }
}

/// The parsed contents of a client certificate.
#[derive(Debug, Clone)]
pub(crate) struct ParsedClientCertificate {
    identity: Identity,
    facts: CertificateMetadata,
    /// SHA-256 of the certificate.
    sha256: [u8; 32],
}

impl ParsedClientCertificate {
    /// Returns the principal's ID in the replicated state and the certificate's attributes.
    pub(crate) fn party(&self) -> (PrincipalId, CertificateMetadata) {
        (party_id(&self.identity.party), self.facts)
    }
}

/// Cache of parsed certificates. Every call carries one, and parsing takes longer than many calls
/// do.
#[derive(Debug, Default)]
pub(crate) struct ClientCertificateCache(Mutex<HashMap<[u8; 32], ParsedClientCertificate>>);

/// Maximum number of cached certificates. The cache is cleared when it is full.
const CERTIFICATES_MAX: usize = 4096;

impl ClientCertificateCache {
    /// Parses a DER certificate that TLS has already verified, or returns the cached result.
    pub(crate) fn read(&self, leaf: &[u8]) -> Result<ParsedClientCertificate, ApiError> {
        let sha256 = Sha256::digest(leaf);
        let mut known = lock(&self.0);
        if let Some(certified) = known.get(&sha256) {
            return Ok(certified.clone());
        }
        let facts = CertificateMetadata::of(leaf)?;
        let certified =
            ParsedClientCertificate { identity: Identity::from_certificate(leaf)?, facts, sha256 };
        if known.len() >= CERTIFICATES_MAX {
            known.clear();
        }
        known.insert(sha256, certified.clone());
        Ok(certified)
    }
}

/// The caller of a request, authenticated by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    party: Principal,
    /// SHA-256 of the certificate.
    certificate: [u8; 32],
    facts: CertificateMetadata,
}

impl Caller {
    /// Identifies the caller from the connection's certificate, which [`crate::auth::revocation`]
    /// has already parsed.
    pub(crate) fn of<T>(request: &Request<T>, fleet: FleetId) -> Result<Self, ApiError> {
        Self::of_connection(request.extensions().get(), &|| request.peer_certs(), fleet)
    }

    fn of_connection(
        parsed: Option<&ParsedClientCertificate>,
        certificates: &dyn Fn() -> Option<Arc<Vec<CertificateDer<'static>>>>,
        fleet: FleetId,
    ) -> Result<Self, ApiError> {
        if let Some(ParsedClientCertificate { identity, facts, sha256 }) = parsed.cloned() {
            return Self::from_identity(identity, sha256, facts, fleet);
        }
        // Parsing failed earlier, so parse again to get the error.
        let certificates = certificates().ok_or_else(no_certificate)?;
        let leaf = certificates.first().ok_or_else(|| {
            ApiError::new(Code::Unauthenticated, "the client certificate chain is empty")
        })?;
        let ParsedClientCertificate { identity, facts, sha256 } =
            ClientCertificateCache::default().read(leaf)?;
        Self::from_identity(identity, sha256, facts, fleet)
    }

    pub(crate) const fn party(&self) -> &Principal {
        &self.party
    }

    /// Returns the caller's ID in the replicated state.
    pub(crate) fn party_id(&self) -> PrincipalId {
        party_id(&self.party)
    }

    /// Returns the generation of the caller's certificate.
    pub(crate) const fn generation(&self) -> u32 {
        self.facts.generation
    }

    /// Returns the number of the CA that issued the caller's certificate.
    pub(crate) const fn authority(&self) -> u32 {
        self.facts.authority
    }

    /// Rejects a certificate that is revoked, was issued by a retired CA, or has expired since the
    /// connection was established.
    pub(crate) fn require_valid(&self, state: &State, now: LogTime) -> Result<(), ApiError> {
        let is_outdated = self.facts.ends <= now || self.facts.authority < state.least_authority();
        if self.party.is_sso() && is_outdated {
            return Err(revoked_error(&self.party));
        }
        if self.facts.ends <= now {
            return Err(ApiError::new(
                Code::Unauthenticated,
                format!(
                    "the certificate of {} has expired; connect with a newer certificate",
                    self.party
                ),
            ));
        }
        if self.facts.authority < state.least_authority() {
            return Err(ApiError::new(
                Code::Unauthenticated,
                format!(
                    "the certificate of {} was issued by a retired CA; enroll again with a new token",
                    self.party
                ),
            ));
        }
        // A removed coordinator gets a more specific error elsewhere.
        let is_coordinator = matches!(self.party, Principal::Coordinator(_));
        if !is_coordinator && state.is_certificate_revoked(&self.party_id(), self.facts.generation)
        {
            return Err(revoked_error(&self.party));
        }
        Ok(())
    }

    fn from_identity(
        identity: Identity,
        certificate: [u8; 32],
        facts: CertificateMetadata,
        fleet: FleetId,
    ) -> Result<Self, ApiError> {
        if identity.fleet != fleet {
            return Err(ApiError::new(
                Code::WrongFleet,
                format!(
                    "the certificate belongs to fleet {}, but this is fleet {}; use a certificate \
                     issued for this fleet",
                    identity.fleet.short(),
                    fleet.short()
                ),
            ));
        }
        Ok(Self { party: identity.party, certificate, facts })
    }

    /// Returns the caller as an audit log sender, authenticated by coordinator `via`.
    pub(crate) fn sender(&self, via: NodeId) -> AuditSender {
        let actor = match &self.party {
            Principal::Coordinator(node) => Actor::Coordinator(*node),
            Principal::Agent(cluster) => Actor::Agent(*cluster),
            Principal::User { name, role } => Actor::User {
                name: name.clone(),
                role: match role {
                    Role::Automation => UserRole::Automation,
                    Role::Viewer => UserRole::Viewer,
                    Role::Operator => UserRole::Operator,
                    Role::Admin => UserRole::Admin,
                },
            },
        };
        AuditSender { actor, certificate: Some(self.certificate), via }
    }

    fn refuse(&self, what: &str, needs: &str) -> ApiError {
        ApiError::new(
            Code::PermissionDenied,
            format!("{} may not {what}: this requires {needs}", self.party),
        )
    }

    /// Requires a coordinator, and returns its node ID.
    pub(crate) fn coordinator(&self) -> Result<NodeId, ApiError> {
        match &self.party {
            Principal::Coordinator(node) => Ok(*node),
            Principal::Agent(_) | Principal::User { .. } => {
                Err(self.refuse("call this method", "a coordinator's certificate"))
            }
        }
    }

    /// Requires an agent, and returns the cluster that its certificate names.
    pub(crate) fn agent(&self) -> Result<ClusterId, ApiError> {
        match &self.party {
            Principal::Agent(cluster) => Ok(*cluster),
            Principal::Coordinator(_) | Principal::User { .. } => {
                Err(self.refuse("back up", "an agent's certificate"))
            }
        }
    }

    /// Requires a user with at least the role `least`. For the admin role, it refuses SSO users:
    /// [`Self::admin`] has the exceptions.
    pub(crate) fn require_user(&self, what: &str, least: Role) -> Result<(), ApiError> {
        self.require_role(what, least)?;
        if least == Role::Admin && self.party.is_sso() {
            return Err(self.refuse(what, "an admin who enrolled with a token, not through SSO"));
        }
        Ok(())
    }

    fn require_role(&self, what: &str, least: Role) -> Result<(), ApiError> {
        match &self.party {
            Principal::User { role, .. } if *role >= least => Ok(()),
            // Only the methods in `automation::METHODS` get this far.
            _ if self.is_automation() && least < Role::Admin => Ok(()),
            Principal::User { .. } | Principal::Agent(_) | Principal::Coordinator(_) => {
                Err(self.refuse(what, &format!("the role {}", least.as_str())))
            }
        }
    }

    /// Requires permission to read the cluster's encrypted data. Users may read every cluster, and
    /// an agent only its own.
    pub(crate) fn reader_of(&self, cluster: ClusterId) -> Result<(), ApiError> {
        match &self.party {
            Principal::User { .. } => Ok(()),
            Principal::Agent(own) if *own == cluster => Ok(()),
            Principal::Agent(_) | Principal::Coordinator(_) => Err(self.refuse(
                "read this cluster's data",
                "a user's certificate or that of the cluster's own agent",
            )),
        }
    }

    /// Returns the only cluster that this caller may see, if it is restricted to one.
    pub(crate) const fn restricted_to(&self) -> Option<ClusterId> {
        match &self.party {
            Principal::Agent(cluster) => Some(*cluster),
            Principal::Coordinator(_) | Principal::User { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([1; 16]);
    const FACTS: CertificateMetadata = CertificateMetadata {
        generation: 2,
        authority: 0,
        made: LogTime::ZERO,
        ends: LogTime::from_millis(9000),
    };

    fn caller(party: Principal) -> Caller {
        Caller::from_identity(Identity { fleet: FLEET, party }, [3; 32], FACTS, FLEET).unwrap()
    }

    #[test]
    fn another_fleet_is_refused() {
        let identity = Identity { fleet: FLEET, party: Principal::Coordinator(NodeId::new(1)) };
        let error = Caller::from_identity(identity, [3; 32], FACTS, FleetId::from_bytes([2; 16]))
            .unwrap_err();
        assert_eq!(error.code(), Code::WrongFleet);
    }

    #[test]
    fn each_principal_has_only_its_permissions() {
        let own = ClusterId::from_bytes([7; 16]);
        let other = ClusterId::from_bytes([8; 16]);
        let node = caller(Principal::Coordinator(NodeId::new(1)));
        let agent = caller(Principal::Agent(own));
        let viewer = caller(Principal::User { name: "v".into(), role: Role::Viewer });
        let admin = caller(Principal::User { name: "a".into(), role: Role::Admin });

        assert!(node.coordinator().is_ok());
        assert!(agent.coordinator().is_err());
        assert!(admin.coordinator().is_err());
        assert_eq!(agent.agent().unwrap(), own);
        assert!(admin.agent().is_err());
        assert!(node.agent().is_err());
        assert!(admin.require_user("register", Role::Admin).is_ok());
        assert!(viewer.require_user("register", Role::Admin).is_err());
        assert!(agent.require_user("look", Role::Viewer).is_err());
        assert!(agent.reader_of(own).is_ok());
        assert_eq!(agent.reader_of(other).unwrap_err().code(), Code::PermissionDenied);
        assert!(viewer.reader_of(other).is_ok());
        assert!(node.reader_of(own).is_err());
        assert_eq!(agent.restricted_to(), Some(own));
    }

    #[test]
    fn audit_names_the_party_and_its_certificate() {
        let via = NodeId::new(4);
        let admin = caller(Principal::User { name: "a".into(), role: Role::Admin });
        let actor = Actor::User { name: "a".into(), role: UserRole::Admin };
        assert_eq!(admin.sender(via), AuditSender { actor, certificate: Some([3; 32]), via });
        let cluster = ClusterId::from_bytes([7; 16]);
        assert_eq!(caller(Principal::Agent(cluster)).sender(via).actor, Actor::Agent(cluster));
        let node = NodeId::new(1);
        assert_eq!(
            caller(Principal::Coordinator(node)).sender(via).actor,
            Actor::Coordinator(node)
        );
    }

    #[test]
    fn a_certificate_expires_on_open_connection() {
        let agent = caller(Principal::Agent(ClusterId::from_bytes([7; 16])));
        let state = State::new();
        assert!(agent.require_valid(&state, LogTime::from_millis(8999)).is_ok());
        let refused = agent.require_valid(&state, LogTime::from_millis(9000)).unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
    }
}
