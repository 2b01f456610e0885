//! Enrollment tokens and the certificate state of each principal.
//!
//! Tracks agents and users that enrolled with a token, and every principal whose certificate was
//! renewed or revoked. Each certificate has a generation, and each enrollment starts a new one.
//! Certificates below a principal's minimum generation are revoked. A revocation raises the minimum
//! above all issued generations.

use std::collections::BTreeMap;

use proto_types::{ClusterId, LogTime, NodeId, SigningPublicKey};

/// A principal, as identified by its certificates. Users with the same name are one principal,
/// regardless of role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrincipalId {
    /// A coordinator.
    Coordinator(NodeId),
    /// The agents of a cluster.
    Agent(ClusterId),
    /// A user.
    User(String),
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
    pub role: Option<UserRole>,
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
    User {
        name: String,
        role: UserRole,
        /// Whether the user is already enrolled. If so, redeeming the token revokes the existing
        /// certificates.
        again: bool,
    },
    /// Agents of new clusters. Each agent supplies its cluster name.
    Clusters {
        /// The labels for the new clusters.
        labels: BTreeMap<String, String>,
        /// Whether a cluster is registered immediately. Otherwise, it needs an admin's approval.
        auto_approve: bool,
    },
}

impl EnrollGrant {
    /// Returns whether the grant registers clusters that no admin has named or approved.
    pub const fn is_auto_approved(&self) -> bool {
        matches!(self, Self::Clusters { auto_approve: true, .. })
    }
}

/// An enrollment token for agents or a user, identified by the SHA-256 hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrollToken {
    pub grant: EnrollGrant,
    /// Number of remaining uses. A revocation sets it to zero.
    pub left: u32,
    /// Log time at which the token expires.
    pub expires: LogTime,
    /// The user who created it. Empty if that was not a user, or is not recorded.
    pub creator: String,
}

impl EnrollGrant {
    /// Returns whether it enrolls a user with the automation role.
    pub const fn is_for_automation(&self) -> bool {
        matches!(self, Self::User { role: UserRole::Automation, .. })
    }

    /// Returns whether it enrolls neither a user nor an agent of an existing cluster.
    pub const fn is_for_new_clusters(&self) -> bool {
        matches!(self, Self::Clusters { .. } | Self::Cluster { again: false, .. })
    }
}

impl EnrollToken {
    /// Returns whether the token has uses left and has not expired.
    pub fn is_open(&self, now: LogTime) -> bool {
        self.left > 0 && self.expires > now
    }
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

/// The role that a user's certificate grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRole {
    /// Can make only a list of calls. It sorts first, so that it never passes for another role.
    Automation,
    /// Has read-only access.
    Viewer,
    /// Can back up and restore.
    Operator,
    /// Can change the fleet.
    Admin,
}

impl UserRole {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Automation, Self::Viewer, Self::Operator, Self::Admin];

    /// Returns the role name as it appears in certificates.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Automation => "automation",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}
