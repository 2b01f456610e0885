//! An agent's signed statement that it has applied the access log.

use super::wire::{Reader, VERSION};
use super::{AccessError, LogPosition};
use crate::statements::key_rotation::verify;
use crate::{ClusterId, FleetId, SigningPublicKey};

const DOMAIN: &[u8] = b"strongroom access acknowledgement v1\0";

/// States that only the readers as of `position` can decrypt the cluster's future backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The last applied entry.
    pub position: LogPosition,
    /// Whether some older backups cannot be decrypted with a personal key yet.
    pub is_backfilling: bool,
}

impl Acknowledgement {
    /// Length of a signed acknowledgement.
    pub const LEN: usize = 1 + LogPosition::LEN + 1 + 64;

    /// Returns the encoding, signed with `sign`, which must use the cluster's signing key.
    pub fn sign(
        &self,
        (fleet, cluster): (FleetId, ClusterId),
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Vec<u8> {
        let body = self.body();
        let signature = sign(&[DOMAIN, fleet.as_bytes(), cluster.as_bytes(), &body].concat());
        [&body[..], &signature].concat()
    }

    /// Parses an acknowledgement. Returns `None` unless it is valid and `signer` signed it.
    pub fn verify(
        bytes: &[u8],
        (fleet, cluster): (FleetId, ClusterId),
        signer: &SigningPublicKey,
    ) -> Option<Self> {
        let (body, signature) = bytes.split_last_chunk()?;
        let parsed = Self::decode(body).ok()?;
        let input = [DOMAIN, fleet.as_bytes(), cluster.as_bytes(), body].concat();
        verify(signer, &input, signature).then_some(parsed)
    }

    fn body(&self) -> Vec<u8> {
        [&[VERSION][..], &self.position.to_vec(), &[self.is_backfilling.into()]].concat()
    }

    fn decode(body: &[u8]) -> Result<Self, AccessError> {
        let mut reader = Reader::versioned(body)?;
        let position = LogPosition::from_slice(&reader.array::<{ LogPosition::LEN }>()?)?;
        let is_backfilling = reader.array()? != [0];
        reader.finish(Self { position, is_backfilling })
    }
}
