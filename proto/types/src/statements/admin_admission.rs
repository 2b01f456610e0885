//! The signed statement with which the fleet's recovery key authorizes an admin token when no admin
//! is left.

use crate::statements::key_rotation::verify;
use crate::{FleetId, LogTime, SigningPublicKey};

const DOMAIN: &[u8] = b"strongroom admin admission v1\0";
const EXPIRING_DOMAIN: &[u8] = b"strongroom admin admission v2\0";

/// States that the holder of a token may become an admin. It is signed by the fleet's recovery key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminAdmission {
    /// The fleet's ID.
    pub fleet: FleetId,
    /// Hash of the token.
    pub token: [u8; 32],
    /// The expiry time of a statement that is stored on its way to the coordinators.
    pub expires: Option<LogTime>,
    /// The admin's name.
    pub name: String,
}

impl AdminAdmission {
    /// Returns the signed bytes: the domain separator, then all fields in order. Only the last
    /// field has a variable length.
    pub fn signing_input(&self) -> Vec<u8> {
        let (domain, expires) = match self.expires {
            Some(time) => (EXPIRING_DOMAIN, time.as_millis().to_be_bytes().to_vec()),
            None => (DOMAIN, Vec::new()),
        };
        [domain, self.fleet.as_bytes(), &self.token, &expires, self.name.as_bytes()].concat()
    }

    /// Returns `true` if `signature` is a valid signature of this statement by `signer`.
    pub fn is_signed_by(&self, signer: &SigningPublicKey, signature: &[u8; 64]) -> bool {
        verify(signer, &self.signing_input(), signature)
    }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer, SigningKey};

    use super::*;

    #[test]
    fn an_admission_signature_binds_every_field() {
        let key = SigningKey::from_bytes(&[7; 32]);
        let signer = SigningPublicKey::from_bytes(key.verifying_key().to_bytes());
        let good = AdminAdmission {
            fleet: FleetId::from_bytes([1; 16]),
            token: [2; 32],
            expires: Some(LogTime::from_millis(3)),
            name: "admin".to_owned(),
        };
        let signature = key.sign(&good.signing_input()).to_bytes();
        assert!(good.is_signed_by(&signer, &signature));
        for other in [
            AdminAdmission { fleet: FleetId::from_bytes([9; 16]), ..good.clone() },
            AdminAdmission { token: [9; 32], ..good.clone() },
            AdminAdmission { expires: Some(LogTime::from_millis(9)), ..good.clone() },
            AdminAdmission { expires: None, ..good.clone() },
            AdminAdmission { name: "admin2".to_owned(), ..good.clone() },
        ] {
            assert!(!other.is_signed_by(&signer, &signature), "{other:?}");
        }
        let stranger = SigningKey::from_bytes(&[8; 32]).verifying_key().to_bytes();
        assert!(!good.is_signed_by(&SigningPublicKey::from_bytes(stranger), &signature));
    }
}
