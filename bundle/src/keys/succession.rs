//! Key succession. A recovery key signs its successor, so a client with a pinned key can verify the
//! newest one without trusting a coordinator (invariant K3).

use proto_types::{FleetId, LineageStatement, RecoverySuccession, SigningPublicKey};

use crate::keys::recovery_public::RecoveryPublic;
use crate::keys::{RecoverySecret, SigningKey};

/// A previous recovery key, as reported by the coordinators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreviousRecoveryKey {
    /// Its public keys.
    pub key: RecoveryPublic,
    /// Its signature on the succession statement.
    pub signature: [u8; 64],
}

fn succession(
    fleet: FleetId,
    former: &RecoveryPublic,
    next: &RecoveryPublic,
) -> RecoverySuccession {
    RecoverySuccession {
        fleet,
        former: former.fingerprint(),
        hpke: next.hpke,
        signing: next.signing,
    }
}

impl RecoverySecret {
    /// Signs that `next` succeeds this key in this fleet.
    pub fn sign_successor(&self, fleet: FleetId, next: &RecoveryPublic) -> [u8; 64] {
        let statement = succession(fleet, &self.public(), next);
        self.signing_key().sign_raw(&statement.signing_input())
    }
}

impl SigningKey {
    /// Signs that a lineage belongs to this key.
    pub fn sign_lineage(&self, statement: &LineageStatement) -> [u8; 64] {
        self.sign_raw(&statement.signing_input())
    }
}

impl RecoveryPublic {
    /// Returns whether every step from this pinned key to `newest` is signed. `former` lists the
    /// previous keys, oldest first. A key leads to itself without any steps.
    pub fn leads_to(&self, fleet: FleetId, former: &[PreviousRecoveryKey], newest: &Self) -> bool {
        if self == newest {
            return true;
        }
        let Some(start) = former.iter().position(|step| step.key == *self) else { return false };
        let steps = &former[start..];
        let nexts = steps.iter().skip(1).map(|step| &step.key).chain([newest]);
        steps.iter().zip(nexts).all(|(step, next)| {
            let signer = SigningPublicKey::from_bytes(step.key.signing);
            succession(fleet, &step.key, next).is_signed_by(&signer, &step.signature)
        })
    }
}
