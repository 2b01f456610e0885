//! The access log: a signed hash chain that names the signers, and the clusters that each user may
//! decrypt (decision 0037). `docs/formats-access.md` specifies the encodings.
//!
//! Everything here is deterministic, so `apply` may call it.

mod acknowledgement;
mod cluster_set;
mod entry;
mod log;
#[cfg(test)]
mod tests;
mod wire;

pub use acknowledgement::Acknowledgement;
pub use cluster_set::{ClusterLeaf, ClusterSet, LEAVES_MAX, MembershipProof};
pub use entry::{
    AccessChange, AccessEntry, ClusterPrefix, ENTRY_BYTES_MAX, Grantee, LogPosition,
    PersonalPublicKey, SignedEntry,
};
pub use log::{AccessLogState, Grant, TrustAnchors};

use crate::Code;

/// An invalid entry, cluster set, proof or acknowledgement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The bytes cannot be parsed.
    #[error("the access data is malformed")]
    Malformed,
    /// The bytes have a newer format.
    #[error("the access data was written by a newer version of strongroom")]
    NewerVersion,
    /// The entry does not continue the log.
    #[error("entry {0} of the access log does not follow the previous entry")]
    OutOfOrder(u64),
    /// The signature is invalid, or its author may not sign.
    #[error("entry {0} of the access log is not signed by a signer or by the current recovery key")]
    Untrusted(u64),
    /// The log lacks an entry that was verified earlier.
    #[error("the coordinators' access log lacks entry {0}, which was verified earlier")]
    Rollback(u64),
}

impl AccessError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Malformed | Self::OutOfOrder(_) => Code::Damaged,
            Self::NewerVersion => Code::UnsupportedVersion,
            Self::Untrusted(_) => Code::BadSignature,
            Self::Rollback(_) => Code::Rollback,
        }
    }
}
