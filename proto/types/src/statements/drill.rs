//! The signed result of a drill, which checks that a backup can be restored.

use ed25519_dalek::{Signature, VerifyingKey};

use crate::{BundleId, ClusterId, FleetId, LogTime, Sequence, SigningPublicKey};

const SIGNING_DOMAIN: &[u8] = b"strongroom drill result v1\0";

/// How thoroughly a drill checked a backup, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrillDepth {
    /// Every item was decrypted, but a snapshot's own keys were not available.
    Decrypt = 1,
    /// Every item was decrypted and validated as its source requires.
    Validate = 2,
    /// The Kubernetes objects were restored into a scratch cluster and compared.
    Restore = 3,
}

impl DrillDepth {
    /// All depths, from least to most thorough.
    pub const ALL: [Self; 3] = [Self::Decrypt, Self::Validate, Self::Restore];

    /// Returns the name used in findings, the audit log and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Decrypt => "decrypt",
            Self::Validate => "validate",
            Self::Restore => "restore",
        }
    }
}

/// The result of one drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillResult {
    /// The backup's number.
    pub sequence: Sequence,
    /// The backup's manifest.
    pub manifest: BundleId,
    /// The depth that the drill reached or, if it failed, attempted.
    pub depth: DrillDepth,
    /// Number of items that were checked.
    pub items: u64,
    /// How long the drill took.
    pub duration_ms: u64,
    /// When the drill ended, according to the signer's clock.
    pub finished: LogTime,
    /// An error code and source names, never an item name (K1). Empty if the drill passed.
    pub error: String,
}

impl DrillResult {
    /// Returns whether the drill passed.
    pub const fn has_passed(&self) -> bool {
        self.error.is_empty()
    }

    /// Returns the signed bytes: the domain separator, both IDs, then all fields in order, with
    /// integers in little-endian.
    pub fn signing_input(&self, fleet: FleetId, cluster: ClusterId) -> Vec<u8> {
        [
            SIGNING_DOMAIN,
            fleet.as_bytes(),
            cluster.as_bytes(),
            &self.sequence.get().to_le_bytes(),
            self.manifest.as_bytes(),
            &[self.depth as u8],
            &self.items.to_le_bytes(),
            &self.duration_ms.to_le_bytes(),
            &self.finished.as_millis().to_le_bytes(),
            self.error.as_bytes(),
        ]
        .concat()
    }

    /// Returns whether `signature` is a cluster's signature of this result.
    pub fn is_signed_by(
        &self,
        (fleet, cluster): (FleetId, ClusterId),
        signer: &SigningPublicKey,
        signature: &[u8],
    ) -> bool {
        let key = VerifyingKey::from_bytes(signer.as_bytes()).ok();
        key.zip(Signature::from_slice(signature).ok()).is_some_and(|(key, signature)| {
            key.verify_strict(&self.signing_input(fleet, cluster), &signature).is_ok()
        })
    }
}
