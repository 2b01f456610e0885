//! The signed statement with which an agent commits a backup that is identical to the previous one.
//! It refers to the existing manifest and key bundle, so no file is stored.

use ed25519_dalek::{Signature, VerifyingKey};

use crate::{BundleId, ClusterId, Epoch, FleetId, LogTime, Sequence, SigningPublicKey};

const SIGNING_DOMAIN: &[u8] = b"strongroom point statement v1\0";

/// States that a cluster still matches an existing manifest at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupStatement {
    /// The fleet's ID.
    pub fleet: FleetId,
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The cluster's key lineage.
    pub lineage: u32,
    /// The new backup's number.
    pub sequence: Sequence,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// Time at which the agent read the sources, according to its clock.
    pub taken: LogTime,
    /// The manifest that is still current.
    pub manifest: BundleId,
    /// The key bundle that decrypts the manifest.
    pub key_bundle: BundleId,
}

impl BackupStatement {
    /// Returns the signed bytes: the domain separator, then all fields in order, with integers in
    /// little-endian.
    pub fn signing_input(&self) -> Vec<u8> {
        [
            SIGNING_DOMAIN,
            self.fleet.as_bytes(),
            self.cluster.as_bytes(),
            &self.lineage.to_le_bytes(),
            &self.sequence.get().to_le_bytes(),
            &self.epoch.get().to_le_bytes(),
            &self.taken.as_millis().to_le_bytes(),
            self.manifest.as_bytes(),
            self.key_bundle.as_bytes(),
        ]
        .concat()
    }

    /// Returns `true` if `signature` is a valid signature of this statement by `signer`. It is
    /// deterministic, so `apply` may call it.
    pub fn is_signed_by(&self, signer: &SigningPublicKey, signature: &[u8; 64]) -> bool {
        VerifyingKey::from_bytes(signer.as_bytes()).is_ok_and(|key| {
            key.verify_strict(&self.signing_input(), &Signature::from_bytes(signature)).is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer, SigningKey};

    use super::*;

    #[test]
    fn invariant_k3_a_statement_binds_every_field() {
        let key = SigningKey::from_bytes(&[3; 32]);
        let signer = SigningPublicKey::from_bytes(key.verifying_key().to_bytes());
        let good = BackupStatement {
            fleet: FleetId::from_bytes([1; 16]),
            cluster: ClusterId::from_bytes([2; 16]),
            lineage: 0,
            sequence: Sequence::new(2),
            epoch: Epoch::new(1),
            taken: LogTime::from_millis(5),
            manifest: BundleId::from_bytes([4; 32]),
            key_bundle: BundleId::from_bytes([5; 32]),
        };
        let signature = key.sign(&good.signing_input()).to_bytes();
        assert!(good.is_signed_by(&signer, &signature));
        for other in [
            BackupStatement { fleet: FleetId::ZERO, ..good },
            BackupStatement { cluster: ClusterId::ZERO, ..good },
            BackupStatement { lineage: 1, ..good },
            BackupStatement { sequence: Sequence::new(3), ..good },
            BackupStatement { epoch: Epoch::new(2), ..good },
            BackupStatement { taken: LogTime::from_millis(6), ..good },
            BackupStatement { manifest: BundleId::ZERO, ..good },
            BackupStatement { key_bundle: BundleId::ZERO, ..good },
        ] {
            assert!(!other.is_signed_by(&signer, &signature), "{other:?}");
        }
    }
}
