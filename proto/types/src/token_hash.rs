//! Hashes of join and enrollment tokens, which the coordinator and the token's creator must compute
//! identically.

use crate::{FleetId, Sha256};

const DOMAIN: &[u8] = b"strongroom join token v1\0";
const ENROLL_DOMAIN: &[u8] = b"strongroom enrolment token v1\0";

/// Returns the hash under which the fleet stores a join token: SHA-256 over a domain separator, the
/// fleet ID and the secret.
pub fn join_token_hash(fleet: FleetId, secret: &[u8; 32]) -> [u8; 32] {
    Sha256::digest_parts(&[DOMAIN, fleet.as_bytes(), secret])
}

/// Returns the hash under which the fleet stores an enrollment token. It is computed like a join
/// token's, with a different domain separator.
pub fn enroll_token_hash(fleet: FleetId, secret: &[u8; 32]) -> [u8; 32] {
    Sha256::digest_parts(&[ENROLL_DOMAIN, fleet.as_bytes(), secret])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_hashes_are_stable_and_fleet_specific() {
        let hash = join_token_hash(FleetId::from_bytes([7; 16]), &[9; 32]);
        assert_eq!(
            hex::encode(hash),
            "0c140efb664c8d514375eba9618527b63b1f6490456e6ffbdd1224db9cff8d85"
        );
        assert_ne!(hash, join_token_hash(FleetId::from_bytes([8; 16]), &[9; 32]));
        let hash = enroll_token_hash(FleetId::from_bytes([7; 16]), &[9; 32]);
        assert_eq!(
            hex::encode(hash),
            "75d9065d82b5ed7ae5a26312b33fe9504b2e024a407c938db40f5752cc957fc1"
        );
        assert_ne!(hash, enroll_token_hash(FleetId::from_bytes([8; 16]), &[9; 32]));
    }
}
