//! The state row for the fleet (one strongroom installation): its identity and the public parts of
//! its recovery key.

use proto_types::{FleetId, KeyFingerprint, LeaseId, LogTime};

/// The public parts of a fleet's recovery key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryPublicKey {
    /// The X25519 key, for HPKE.
    pub hpke: [u8; 32],
    /// The Ed25519 key.
    pub signing: [u8; 32],
}

impl RecoveryPublicKey {
    /// Returns the fingerprint that appears in the headers of key bundles and wrapped keys.
    pub fn fingerprint(&self) -> KeyFingerprint {
        KeyFingerprint::of_recovery_key(&self.hpke, &self.signing)
    }
}

/// The fleet's identity. `InitFleet` creates it, and a rotation can replace its recovery key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fleet {
    pub id: FleetId,
    pub name: String,
    /// Log time at which the fleet was created.
    pub created: LogTime,
    /// The public recovery key with which key bundles are encrypted.
    pub recovery: RecoveryPublicKey,
    /// Number of times that the state was restored from a snapshot.
    pub generation: u32,
    /// The restore that started this generation, unless it is the first.
    pub restored_from: Option<LeaseId>,
}
