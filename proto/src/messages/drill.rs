//! Converts drill results to and from API messages, and verifies their signatures.

use bytes::Bytes;
use proto_types::{
    BundleId, ClusterId, Code, DrillDepth, DrillResult, FleetId, LogTime, Sequence,
    SigningPublicKey,
};

use crate::identity::{Identity, Principal};
use crate::{ApiError, v1};

impl From<&DrillResult> for v1::DrillResult {
    fn from(result: &DrillResult) -> Self {
        Self {
            sequence: result.sequence.get(),
            manifest_id: Bytes::copy_from_slice(result.manifest.as_bytes()),
            depth: result.depth as i32,
            items: result.items,
            duration_ms: result.duration_ms,
            finished_ms: result.finished.as_millis(),
            error: result.error.clone(),
        }
    }
}

impl TryFrom<&v1::DrillResult> for DrillResult {
    type Error = ApiError;

    fn try_from(message: &v1::DrillResult) -> Result<Self, ApiError> {
        let invalid = |text| ApiError::new(Code::InvalidArgument, text);
        let depth = DrillDepth::ALL.into_iter().find(|depth| *depth as i32 == message.depth);
        Ok(Self {
            sequence: Sequence::new(message.sequence),
            manifest: BundleId::from_slice(&message.manifest_id)
                .map_err(|_| invalid("result.manifest_id: expected 32 bytes"))?,
            depth: depth.ok_or_else(|| invalid("result.depth: missing or unknown"))?,
            items: message.items,
            duration_ms: message.duration_ms,
            finished: LogTime::from_millis(message.finished_ms),
            error: message.error.clone(),
        })
    }
}

/// Returns whether the key of a certificate (DER) signed `message`, as
/// [`crate::tls::TlsMaterial::sign`] does. The certificate itself is not verified.
pub fn is_signed_with_certificate(certificate: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else {
        return false;
    };
    let key = &certificate.public_key().subject_public_key.data;
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    algorithms.all.iter().any(|it| it.verify_signature(key, message, signature).is_ok())
}

impl v1::Drill {
    /// Returns whether the drill counts for a policy.
    pub fn counts_for_policy(&self) -> bool {
        !self.supplementary && self.user.is_empty()
    }

    /// Returns whether the signature matches the result and the record's `signer`, and whether a
    /// user's certificate names that user. Whether to trust `signer` is left to the caller.
    pub fn has_valid_signature(&self, fleet: FleetId, cluster: ClusterId) -> bool {
        let Some(Ok(result)) = self.result.as_ref().map(DrillResult::try_from) else {
            return false;
        };
        if self.user.is_empty() {
            return SigningPublicKey::from_slice(&self.signer)
                .is_ok_and(|key| result.is_signed_by((fleet, cluster), &key, &self.signature));
        }
        let party = Identity::from_certificate(&self.signer).map(|identity| identity.party);
        let message = result.signing_input(fleet, cluster);
        matches!(party, Ok(Principal::User { name, .. }) if name == self.user)
            && is_signed_with_certificate(&self.signer, &message, &self.signature)
    }
}
