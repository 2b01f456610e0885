//! Users who log in through the OIDC provider (decision 0040).
//!
//! Their certificates, roles, cluster limits and revocations are stored like those of other users. A
//! revoked SSO user cannot log in.

use std::sync::Arc;

use imbl::OrdMap;
use proto_types::LogTime;

/// The SSO users, and the ID tokens that can no longer be used.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SsoState {
    /// The users by name.
    pub users: OrdMap<String, Arc<SsoUser>>,
    /// The time of the last restore or recovery, which may have lost the use of earlier ID tokens.
    pub tokens_from: LogTime,
}

/// An account at the provider that has logged in.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SsoUser {
    /// SHA-256 of the issuer and the subject, or zero if the user was reset without a recorded login.
    pub subject: [u8; 32],
    /// The email address or user name at the last login. It is only displayed.
    pub identity: String,
    /// The number of times that an admin has reset the user.
    pub resets: u32,
    /// The logins whose ID tokens may still be valid.
    pub logins: Vec<SsoLoginRecord>,
}

/// The use of an ID token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SsoLoginRecord {
    /// SHA-256 of the token's header and payload.
    pub token: [u8; 32],
    /// SHA-256 of the public key to certify. The sender has proved possession of the key.
    pub key: [u8; 32],
    /// The token's issue time, on the provider's clock.
    pub issued: LogTime,
    /// The certificate's expiry time.
    pub ends: LogTime,
}

impl SsoUser {
    /// Returns the login that used this ID token.
    pub fn login(&self, token: &[u8; 32]) -> Option<&SsoLoginRecord> {
        self.logins.iter().find(|login| login.token == *token)
    }
}
