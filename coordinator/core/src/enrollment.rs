//! Enrollment tokens and the certificate state of each principal.
//!
//! Tracks agents and users that enrolled with a token, and every principal whose certificate was
//! renewed or revoked. Each certificate has a generation, and each enrollment starts a new one.
//! Certificates below a principal's minimum generation are revoked. A revocation raises the minimum
//! above all issued generations.

mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use proto_types::{ClusterId, LogTime, NodeId, SigningPublicKey};

use crate::audit::OperatorRole;
use crate::state::State;

pub(crate) use rules::{create, decide, redeem, renew, restore_principals, revoke, revoke_deleted};

/// A principal, as identified by its certificates. Users with the same name are one principal,
/// regardless of role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrincipalId {
    /// A coordinator.
    Coordinator(NodeId),
    /// The agents of a cluster.
    Agent(ClusterId),
    /// A user.
    Operator(String),
}

/// The certificate state of a principal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PrincipalRow {
    /// The minimum valid generation. Certificates of earlier generations are revoked.
    pub least: u32,
    /// The highest generation ever issued. If it is below `least`, the principal is revoked.
    pub issued: u32,
    /// Log time at which the last certificate was recorded.
    pub since: LogTime,
    /// Expiry time of that certificate, or zero if none is recorded.
    pub ends: LogTime,
    /// For a user, the role granted at enrollment.
    pub role: Option<OperatorRole>,
    /// The last enrollment, used to answer a retry.
    pub enrolled: Option<EnrollmentRecord>,
}

impl PrincipalRow {
    /// Returns whether all of the principal's certificates are revoked.
    pub const fn is_revoked(&self) -> bool {
        self.issued < self.least
    }
}

/// The token and key of an enrollment, kept to make retries idempotent. See [`PrincipalRow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnrollmentRecord {
    /// SHA-256 of the token's secret.
    pub token: [u8; 32],
    /// SHA-256 of the public key that was certified.
    pub key: [u8; 32],
    /// Time until which a retry returns the same outcome.
    pub until: LogTime,
}

/// The identity that an enrollment token grants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnrollGrant {
    /// The agent of one cluster.
    Cluster {
        /// The cluster ID. For a new cluster, the proposer generates it.
        cluster: ClusterId,
        name: String,
        /// The labels for a new cluster.
        labels: BTreeMap<String, String>,
        /// Whether the cluster is already registered. If so, redeeming the token revokes its
        /// existing certificates.
        again: bool,
    },
    /// A user.
    Operator {
        name: String,
        role: OperatorRole,
        /// Whether the user is already enrolled. If so, redeeming the token revokes the existing
        /// certificates.
        again: bool,
    },
    /// Agents of new clusters. Each agent supplies its cluster name and needs approval.
    Clusters {
        /// The labels for the new clusters.
        labels: BTreeMap<String, String>,
    },
}

/// An enrollment token for agents or a user, identified by the SHA-256 hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrollToken {
    pub grant: EnrollGrant,
    /// Number of remaining uses.
    pub left: u32,
    /// Log time at which the token expires.
    pub expires: LogTime,
}

/// An agent enrollment that is waiting for approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingEnrollment {
    /// The cluster name that the agent supplied.
    pub name: String,
    /// The labels from the token.
    pub labels: BTreeMap<String, String>,
    /// The agent's public signing key.
    pub signing_key: SigningPublicKey,
    /// UID of the `kube-system` namespace, for a Kubernetes cluster.
    pub kube_system_uid: Option<String>,
    /// The token and key of the request, and its expiry time.
    pub enrolled: EnrollmentRecord,
    /// Log time of the request.
    pub since: LogTime,
    /// Whether the request was rejected. The row is kept so that the agent cannot retry with the
    /// same token.
    pub rejected: bool,
}

/// See [`crate::Command::CreateEnrolToken`]. Idempotent until the token is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateEnrolToken {
    /// SHA-256 hash of the token's secret. Coordinators never store the secret.
    pub token: [u8; 32],
    pub grant: EnrollGrant,
    /// Number of allowed uses. Must be 1 if the grant names a single principal.
    pub count: u32,
    /// Milliseconds until the token expires.
    pub ttl_ms: u64,
}

/// See [`crate::Command::RedeemEnrolToken`]. Idempotent for the same token and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedeemEnrolToken {
    /// SHA-256 of the token's secret.
    pub token: [u8; 32],
    /// SHA-256 hash of the public key to certify. The sender has proved possession of the key.
    pub key: [u8; 32],
    /// The cluster name if the token does not specify one, otherwise empty.
    pub name: String,
    /// The ID for a cluster that needs approval, generated by the proposer.
    pub candidate: ClusterId,
    /// The agent's public signing key, or zero for a user.
    pub signing_key: SigningPublicKey,
    /// UID of the `kube-system` namespace, for a Kubernetes cluster.
    pub kube_system_uid: Option<String>,
    /// Expiry time of the new certificate.
    pub ends: LogTime,
}

/// See [`crate::Command::RecordCertificate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordCertificate {
    /// The certificate's owner.
    pub party: PrincipalId,
    /// The generation of the certificate being renewed.
    pub generation: u32,
    /// Expiry time of the new certificate.
    pub ends: LogTime,
}

/// See [`crate::Command::RevokeParty`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeParty {
    /// The principal to revoke.
    pub party: PrincipalId,
}

/// See [`crate::Command::DecideEnrolment`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideEnrolment {
    /// The cluster ID of the pending enrollment.
    pub cluster: ClusterId,
    /// `true` to register the cluster, `false` to reject it.
    pub approve: bool,
}

/// The status of an earlier enrollment request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnrollmentStatus {
    /// The principal is enrolled and can be issued a certificate.
    Done {
        party: PrincipalId,
        /// The generation of its certificates.
        generation: u32,
    },
    /// The agent is waiting for approval.
    Waits {
        /// The cluster's ID once it is approved.
        cluster: ClusterId,
    },
    /// The request was rejected, or the principal has since been revoked.
    Refused,
}

/// A snapshot of the certificate revocation state, which is cheap to clone and to compare.
#[derive(Debug, Clone, Default)]
pub struct Revocations {
    parties: OrdMap<PrincipalId, Arc<PrincipalRow>>,
    least_authority: u32,
}

impl Revocations {
    /// Returns whether a certificate is revoked according to [`State::is_certificate_revoked`], or was issued by a
    /// CA that is no longer trusted.
    pub fn is_certificate_revoked(
        &self,
        party: &PrincipalId,
        generation: u32,
        authority: u32,
    ) -> bool {
        is_void(&self.parties, party, generation) || authority < self.least_authority
    }

    /// Returns `true` only if no certificate was recorded or revoked between the two snapshots.
    pub fn is_same(&self, other: &Self) -> bool {
        self.parties.ptr_eq(&other.parties) && self.least_authority == other.least_authority
    }
}

fn is_void(
    parties: &OrdMap<PrincipalId, Arc<PrincipalRow>>,
    party: &PrincipalId,
    generation: u32,
) -> bool {
    parties.get(party).is_some_and(|row| generation < row.least)
}

impl State {
    /// Returns all stored enrollment tokens by the SHA-256 hash of their secret, including used and
    /// expired ones.
    pub fn enroll_tokens(&self) -> impl Iterator<Item = (&[u8; 32], &EnrollToken)> {
        self.enrol_tokens.iter().map(|(hash, token)| (hash, token.as_ref()))
    }

    /// Returns the enrollment token with this hash.
    pub fn enroll_token(&self, hash: &[u8; 32]) -> Option<&EnrollToken> {
        self.enrol_tokens.get(hash).map(AsRef::as_ref)
    }

    /// Returns all principals whose certificates were recorded or revoked.
    pub fn principals(&self) -> impl Iterator<Item = (&PrincipalId, &PrincipalRow)> {
        self.parties.iter().map(|(party, row)| (party, row.as_ref()))
    }

    /// Returns a principal's certificate state.
    pub fn principal(&self, party: &PrincipalId) -> Option<&PrincipalRow> {
        self.parties.get(party).map(AsRef::as_ref)
    }

    /// Returns whether a certificate of this principal and generation is revoked. This does not
    /// cover the removal of a coordinator.
    pub fn is_certificate_revoked(&self, party: &PrincipalId, generation: u32) -> bool {
        is_void(&self.parties, party, generation)
    }

    /// Returns a snapshot of the revocation state.
    pub fn revocations(&self) -> Revocations {
        Revocations { parties: self.parties.clone(), least_authority: self.least_authority() }
    }

    /// Returns the pending and rejected agent enrollments.
    pub fn pending_enrollments(&self) -> impl Iterator<Item = (&ClusterId, &PendingEnrollment)> {
        self.waiting.iter().map(|(cluster, waiting)| (cluster, waiting.as_ref()))
    }

    /// Returns the status of an earlier request with this token and key, if there was one.
    pub fn enrollment_status(
        &self,
        token: &[u8; 32],
        key: &[u8; 32],
        now: LogTime,
    ) -> Option<EnrollmentStatus> {
        let same = |enrolled: &EnrollmentRecord| {
            enrolled.token == *token && enrolled.key == *key && now < enrolled.until
        };
        let done = self.parties.iter().find(|(_, row)| row.enrolled.as_ref().is_some_and(same));
        if let Some((party, row)) = done {
            return Some(if row.is_revoked() {
                EnrollmentStatus::Refused
            } else {
                EnrollmentStatus::Done { party: party.clone(), generation: row.issued }
            });
        }
        let (cluster, waits) = self.waiting.iter().find(|(_, row)| same(&row.enrolled))?;
        Some(match waits.rejected {
            true => EnrollmentStatus::Refused,
            false => EnrollmentStatus::Waits { cluster: *cluster },
        })
    }
}
