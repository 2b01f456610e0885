//! Commands for key management and the certificate authority (CA).

use proto_types::{
    BundleId, ClusterId, Epoch, KeyFingerprint, LeaseId, LogIndex, NodeId, SigningPublicKey,
};

use super::commit::AddedBundle;
use crate::model::{PrincipalId, RecoveryPublicKey};

/// See [`crate::Command::SetAuthority`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAuthority {
    /// The DER-encoded root certificate.
    pub root_certificate: Vec<u8>,
    /// The root's private key, encrypted with the recovery key.
    pub sealed_root_key: Vec<u8>,
}

/// A key management command. All variants share one command tag in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeysCommand {
    /// Starts a recovery key rotation. Agents and coordinators then re-encrypt everything that the
    /// previous key protects. Until they finish, each key decrypts the data that was encrypted with
    /// it.
    RotateRecovery(RotateRecovery),
    /// Replaces a key bundle's wrapped keys with ones that are encrypted with the current recovery
    /// key.
    ReplaceWraps(Box<ReplaceWraps>),
    /// Completes the rotation once nothing is encrypted with a former key. Proposed by the leader.
    FinishRotation,
    /// Starts a new key lineage after a cluster's agent has lost its keys.
    BeginLineage(BeginLineage),
    /// Approves a cluster's new signing key.
    ApproveLineage(ApproveLineage),
    /// Requests a rotation of a cluster's cluster key or data key.
    OrderKeys(OrderKeys),
    /// Records that an agent has performed the requested rotations.
    RecordKeys(RecordKeys),
    /// Records that a share holder still has a share.
    AttestShare(AttestShare),
    /// Records that a coordinator has erased a deleted cluster's keys.
    AcknowledgeErasure(AcknowledgeErasure),
    /// Starts a CA rotation. Both CAs are trusted until the previous one is ended.
    SucceedAuthority(Box<SucceedAuthority>),
    /// Records that a principal presented a certificate from the newest CA.
    ShowAuthority(PrincipalId),
    /// Stops trusting the previous CA.
    EndAuthority {
        /// Whether to proceed even if some agents or users have no certificate from the new CA.
        force: bool,
    },
}

impl KeysCommand {
    /// The command's name, for logs and metric labels.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::RotateRecovery(_) => "rotate_recovery",
            Self::ReplaceWraps(_) => "replace_wraps",
            Self::FinishRotation => "finish_rotation",
            Self::BeginLineage(_) => "begin_lineage",
            Self::ApproveLineage(_) => "approve_lineage",
            Self::OrderKeys(_) => "order_keys",
            Self::RecordKeys(_) => "record_keys",
            Self::AttestShare(_) => "attest_share",
            Self::AcknowledgeErasure(_) => "acknowledge_erasure",
            Self::SucceedAuthority(_) => "succeed_authority",
            Self::ShowAuthority(_) => "show_authority",
            Self::EndAuthority { .. } => "end_authority",
        }
    }

    /// Returns whether the command requires feature level 3.
    pub const fn requires_level_3(&self) -> bool {
        matches!(
            self,
            Self::AcknowledgeErasure(_)
                | Self::SucceedAuthority(_)
                | Self::ShowAuthority(_)
                | Self::EndAuthority { .. }
        )
    }
}

/// See [`KeysCommand::RotateRecovery`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateRecovery {
    /// The new recovery key.
    pub successor: RecoveryPublicKey,
    /// The current recovery key's signature over the [`proto_types::RecoverySuccession`].
    pub signature: [u8; 64],
    /// The root CA's private key, encrypted with the new recovery key. Empty if the fleet has no
    /// CA.
    pub sealed_root_key: Vec<u8>,
}

/// See [`KeysCommand::ReplaceWraps`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplaceWraps {
    pub cluster: ClusterId,
    /// The key bundle that the wrapped keys decrypt.
    pub key_bundle: BundleId,
    /// The lease under which the new file was uploaded.
    pub lease: LeaseId,
    /// The new wrapped keys file, described as in a commit.
    pub wraps: AddedBundle,
}

/// See [`KeysCommand::BeginLineage`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginLineage {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The new lineage, which must be the cluster's current lineage plus one.
    pub lineage: u32,
    /// The signing key for the new lineage.
    pub signing_key: SigningPublicKey,
    /// That key's signature over the [`proto_types::LineageStatement`].
    pub signature: [u8; 64],
}

/// See [`KeysCommand::ApproveLineage`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApproveLineage {
    pub cluster: ClusterId,
    /// The signing key whose fingerprint the user compared.
    pub signing_key: SigningPublicKey,
}

/// See [`KeysCommand::OrderKeys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderKeys {
    pub cluster: ClusterId,
    /// Whether to rotate the cluster key.
    pub kek: bool,
    /// Whether to rotate the data key, which encrypts new data.
    pub dek: bool,
}

/// See [`KeysCommand::RecordKeys`]. The recorded numbers never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordKeys {
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Number of the last completed cluster key rotation request.
    pub kek: u64,
    /// Number of the last completed data key rotation request.
    pub dek: u64,
}

/// See [`KeysCommand::AttestShare`]. The share itself is never sent to the coordinators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttestShare {
    /// The share set's ID.
    pub set: [u8; 5],
    /// Fingerprint of the recovery key that the set reconstructs.
    pub key: KeyFingerprint,
    /// The share's number, starting at 1.
    pub index: u8,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
    /// Number of shares in the set.
    pub total: u8,
}

/// See [`crate::KeysCommand::SucceedAuthority`]. Idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SucceedAuthority {
    /// The new root certificate (DER), or the current one if only the intermediate changes.
    pub root_certificate: Vec<u8>,
    /// The new root's key, cross-signed by the current root (DER). Empty if the root is unchanged.
    pub link: Vec<u8>,
    /// The new root's private key, encrypted with the recovery key.
    pub sealed_root_key: Vec<u8>,
}

/// See [`crate::KeysCommand::AcknowledgeErasure`]. Idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgeErasure {
    /// ID of the pending change that deleted the cluster.
    pub change_id: LogIndex,
    /// The coordinator that has erased its copies.
    pub node: NodeId,
}
