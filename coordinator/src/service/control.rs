//! An in-process handle for the few admin operations that a coordinator's supervisor performs, such
//! as `coordinator up` in a pod. It is not reachable over the network.

use std::sync::Arc;

use coordinator_core::{
    Actor, AuditSender, Command, CreateEnrollToken, EnrollGrant, Outcome, PrincipalId, SetPolicies,
    State, UserRole,
};
use proto::authority::certificate_digest;
use proto::{ApiError, v1};
use proto_types::{AdminAdmission, Code, FleetId, KeyFingerprint};

use super::{ServiceContext, members};
use crate::audit::AuditContext;
use crate::raft::core_request;
use coordinator_policy::PolicyFile;

/// A handle to a running coordinator. Its operations are replicated and audited like any other.
#[derive(Clone)]
pub struct LocalControl(pub(crate) ServiceContext);

/// The facts that a supervisor needs to issue tokens, confirmed by a quorum.
#[derive(Debug, Clone)]
pub struct FleetFacts {
    pub id: FleetId,
    /// SHA-256 of the root certificate.
    pub root: [u8; 32],
    /// Fingerprint of the current recovery key.
    pub recovery: KeyFingerprint,
    /// Name and Raft address of each coordinator, including learners.
    pub coordinators: Vec<(String, String)>,
    /// The addresses that agents and users connect to.
    pub client_addresses: Vec<String>,
    /// The state of the first admin's enrollment.
    pub first_admin: FirstAdminState,
}

/// Whether anyone has become a user since the fleet was initialized.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstAdminState {
    /// The leader has not recorded the first admin yet.
    Unrecorded,
    /// The only user is the named admin that was created with the fleet, and nobody has enrolled.
    Unclaimed(String),
    /// A user has enrolled with a token, the first admin was revoked, or the fleet was restored.
    Claimed,
}

fn first_admin_state(state: &State) -> FirstAdminState {
    // A restored fleet has backups, and its first admin may have credentials from `fleet init`.
    if state.fleet().is_some_and(|fleet| fleet.generation > 0) {
        return FirstAdminState::Claimed;
    }
    let mut users = state.principals().filter_map(|(id, row)| match id {
        // An SSO login must not prevent the first admin from enrolling.
        PrincipalId::User(name) if proto_types::is_sso_user_name(name) => None,
        PrincipalId::User(name) => Some((name, row)),
        PrincipalId::Agent(_) | PrincipalId::Coordinator(_) => None,
    });
    match (users.next(), users.next()) {
        (None, _) => FirstAdminState::Unrecorded,
        // See `FirstAdmin::enrollment_commands`, which uses one digest as both token and key.
        (Some((name, row)), None)
            if !row.is_revoked() && row.enrolled.is_some_and(|by| by.token == by.key) =>
        {
            FirstAdminState::Unclaimed(name.clone())
        }
        (Some(_), _) => FirstAdminState::Claimed,
    }
}

impl LocalControl {
    /// Returns whether this coordinator believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.0.raft.status().is_leader
    }

    /// Returns the reason why this coordinator cannot serve yet, if there is one.
    pub fn initialization_blocker(&self) -> Option<ApiError> {
        self.0.initialization_blocker.get(&self.0.raft.local().state)
    }

    /// Returns whether this coordinator waits for `fleet recover` to restore its state.
    pub fn is_recovering(&self) -> bool {
        self.0.is_recovering(&self.0.raft.local().state)
    }

    /// Reads the fleet's current facts. Fails with `UNAVAILABLE` until the fleet has recorded its CA.
    #[proto::boxed]
    pub async fn facts(&self) -> Result<FleetFacts, ApiError> {
        let view = self.0.view(false).await?;
        let (Some(fleet), Some(authority)) = (view.state.fleet(), view.state.authority()) else {
            return Err(ApiError::new(Code::Unavailable, "the fleet has not recorded its CA"));
        };
        let coordinators = members::all_coordinators(&view).into_values();
        Ok(FleetFacts {
            id: self.0.config.fleet.id,
            root: certificate_digest(&authority.root_certificate),
            recovery: fleet.recovery.fingerprint(),
            coordinators: coordinators.map(|member| (member.name, member.address)).collect(),
            client_addresses: self.0.client_addresses(),
            first_admin: first_admin_state(&view.state),
        })
    }

    /// Returns whether the enrollment token with this hash can still be used.
    #[proto::boxed]
    pub async fn is_enroll_token_open(&self, hash: &[u8; 32]) -> bool {
        let now = self.0.raft.log_time_now().await;
        let state = self.0.raft.local().state;
        state.enroll_token(hash).is_some_and(|token| token.left > 0 && token.expires > now)
    }

    /// Registers a join token for a coordinator.
    #[proto::boxed]
    pub async fn create_join_token(
        &self,
        hash: [u8; 32],
        name: &str,
        address: &str,
        ttl_ms: u64,
    ) -> Result<(), ApiError> {
        let request = v1::CreateJoinTokenRequest {
            write_id: None,
            token_hash: hash.to_vec().into(),
            name: name.to_owned(),
            address: address.to_owned(),
            ttl_ms,
        };
        self.0.create_join_token(request).await.map(drop)
    }

    /// Registers a single-use token that enrolls its holder as the first admin, and replaces any
    /// earlier one. Returns `false` if somebody has enrolled, in which case the caller must discard
    /// the token's secret.
    #[proto::boxed]
    pub async fn create_first_admin_token(
        &self,
        hash: [u8; 32],
        ttl_ms: u64,
    ) -> Result<bool, ApiError> {
        let FirstAdminState::Unclaimed(name) = self.facts().await?.first_admin else {
            return Ok(false);
        };
        let grant = EnrollGrant::User { name, role: UserRole::Admin, again: true };
        let token = CreateEnrollToken { token: hash, grant, count: 1, ttl_ms };
        self.0.write(None, Command::CreateEnrollToken(Box::new(token))).await?;
        // The earlier token may have been used just before this one replaced it.
        Ok(self.facts().await?.first_admin != FirstAdminState::Claimed)
    }

    /// Registers a single-use admin token that the recovery key has authorized, and raises a
    /// finding. The caller vouches that the admission comes from someone who controls the coordinators.
    #[proto::boxed]
    pub async fn admit_admin(
        &self,
        admission: &AdminAdmission,
        signature: &[u8; 64],
    ) -> Result<(), ApiError> {
        AuditContext::scope(self.0.admit_admin(admission, signature)).await.0
    }

    /// Applies a policy file on behalf of `requester`, after running its tests. If it keeps fewer
    /// backups, returns the ID of the pending change, which an admin has to approve.
    #[proto::boxed]
    pub async fn apply_policies(
        &self,
        file: PolicyFile,
        requester: &str,
    ) -> Result<Option<u64>, ApiError> {
        let state = self.0.view(false).await?.state;
        if state.policies() == Some(&file.policies) && state.pending_policies().is_none() {
            return Ok(None);
        }
        file.test(&state)?;
        let command = Command::SetPolicies(SetPolicies { policies: Arc::new(file.policies) });
        let mut request = core_request(None, command);
        let actor = Actor::User { name: requester.to_owned(), role: UserRole::Admin };
        request.sender = Some(AuditSender { actor, certificate: None, via: self.0.config.node_id });
        match self.0.propose_checked(request).await? {
            Outcome::RetentionSet { change_id, .. } => {
                Ok(change_id.map(proto_types::LogIndex::get))
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }
}
