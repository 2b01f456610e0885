//! Commands for users who log in through the OIDC provider.

use crate::model::{ClusterLimit, SsoLoginRecord, UserRole};

/// See [`crate::Command::SsoLogin`]. The proposer has verified the ID token. Idempotent for the same
/// token and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SsoLogin {
    /// SHA-256 of the issuer and the subject.
    pub subject: [u8; 32],
    /// The user's email address or user name at the provider.
    pub identity: String,
    /// The role of the user's group.
    pub role: UserRole,
    /// The cluster limit of the user's group.
    pub limit: Option<ClusterLimit>,
    pub login: SsoLoginRecord,
}

/// See [`crate::Command::ResetSsoUser`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResetSsoUser {
    pub user: String,
}
