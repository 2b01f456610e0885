//! The fleet's current and former certificate authorities (CAs).

use std::sync::Arc;

use imbl::{OrdSet, Vector};
use proto_types::LogTime;

use super::enrollment::PrincipalId;

/// The fleet's CA. `SetAuthority` sets it once, and only rotations replace it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authority {
    /// The DER-encoded root certificate.
    pub root_certificate: Vec<u8>,
    /// The root's private key, encrypted with the recovery key. Coordinators cannot decrypt it.
    pub sealed_root_key: Vec<u8>,
}

/// A CA that was replaced by a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerAuthority {
    /// The root certificate (DER).
    pub root_certificate: Vec<u8>,
    /// The next CA's root key, cross-signed by this root (DER). Empty if the root was unchanged.
    pub link: Vec<u8>,
    /// Log time at which the rotation started.
    pub since: LogTime,
    /// Whether this CA's certificates are no longer trusted.
    pub ended: bool,
}

/// The CA rotation state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CaRotationState {
    /// Former CAs, oldest first. Only the last one can still be trusted.
    pub(crate) former: Vector<Arc<FormerAuthority>>,
    /// During a rotation, the principals that have presented a certificate from the newest CA.
    pub(crate) moved: OrdSet<PrincipalId>,
}
