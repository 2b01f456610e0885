//! Signs the fleet record with a coordinator's certificate, so that a writer of the bucket cannot
//! forge it (decision 0039).

use std::time::Duration;

use prost::Message;
use proto_types::{Code, FleetId, LogTime, Sha256};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use crate::authority::CertificateMetadata;
use crate::error::ApiError;
use crate::identity::{Identity, Principal};
use crate::messages::drill::is_signed_with_certificate;
use crate::tls::TlsMaterial;
use crate::tls::trust::ReloadableVerifier;

/// Separates these signatures from the key's other uses.
const CONTEXT: &[u8] = b"strongroom fleet record v1\0";

#[derive(Clone, PartialEq, Message)]
struct WireSignedRecord {
    #[prost(bytes = "vec", tag = "1")]
    body: Vec<u8>,
    /// The signer's certificate, followed by its issuers (DER).
    #[prost(bytes = "vec", repeated, tag = "2")]
    chain: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "3")]
    signature: Vec<u8>,
}

/// Returns the object to store under `name`: `body` with a signature and the signer's chain.
pub fn sign(tls: &TlsMaterial, name: &str, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
    let (signature, chain) = tls.sign_with_chain(&signing_input(name, &body))?;
    Ok(WireSignedRecord { body, chain, signature }.encode_to_vec())
}

fn signing_input(name: &str, body: &[u8]) -> Vec<u8> {
    [CONTEXT, &Sha256::digest(body)[..], name.as_bytes()].concat()
}

/// An intact record. Its signer is unknown until [`SignedRecord::verify`] succeeds.
#[derive(Debug)]
pub struct SignedRecord {
    body: Vec<u8>,
    certificate: CertificateDer<'static>,
    issuers: Vec<CertificateDer<'static>>,
}

impl SignedRecord {
    /// Decodes the object `name`. Fails with `DAMAGED` if it was changed or renamed after signing.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, ApiError> {
        let damaged = || ApiError::new(Code::Damaged, format!("{name} is damaged"));
        let WireSignedRecord { body, chain, signature } =
            WireSignedRecord::decode(bytes).map_err(|_| damaged())?;
        let mut chain = chain.into_iter().map(CertificateDer::from);
        let certificate = chain.next().ok_or_else(damaged)?;
        if !is_signed_with_certificate(&certificate, &signing_input(name, &body), &signature) {
            return Err(damaged());
        }
        Ok(Self { body, certificate, issuers: chain.collect() })
    }

    /// Returns the signed bytes.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Checks that the signer was a coordinator of `fleet` at the time `at`, with a certificate under
    /// one of `roots` (DER) from CA number `least_authority` or later. Returns its CA number.
    ///
    /// The caller must trust `roots` for a reason other than that the record lists them.
    pub fn verify(
        &self,
        roots: Vec<Vec<u8>>,
        fleet: FleetId,
        least_authority: u32,
        at: LogTime,
    ) -> Result<u32, ApiError> {
        let untrusted = |reason: &str| {
            let message =
                format!("the fleet record is not signed by a trusted coordinator: {reason}");
            ApiError::new(Code::Unauthenticated, message)
        };
        let at = UnixTime::since_unix_epoch(Duration::from_millis(at.as_millis()));
        ReloadableVerifier::of(roots)?
            .verify_client_cert(&self.certificate, &self.issuers, at)
            .map_err(|error| untrusted(&error.to_string()))?;
        let identity = Identity::from_certificate(&self.certificate)?;
        if identity.fleet != fleet || !matches!(identity.party, Principal::Coordinator(_)) {
            let Identity { fleet, party } = identity;
            return Err(untrusted(&format!("it was signed by {party} of fleet {fleet}")));
        }
        let authority = CertificateMetadata::of(&self.certificate)?.authority;
        if authority < least_authority {
            return Err(untrusted("its certificate was issued by a retired CA"));
        }
        Ok(authority)
    }
}

#[cfg(test)]
mod tests {
    use proto_types::env::SystemRandom;
    use proto_types::{ClusterId, NodeId};

    use super::*;
    use crate::authority::{CertificateTerms, PrivateKey, RootCa, certificate_pem};
    use crate::tls::TlsFiles;

    const FLEET: FleetId = FleetId::from_bytes([7; 16]);
    const NOW: LogTime = LogTime::from_millis(1_795_219_200_000);
    const NAME: &str = "catalog/fleet/0-1";

    /// Returns the root of a new CA, and a record that `party` signed under it.
    fn signed_by(party: Principal) -> (Vec<Vec<u8>>, Vec<u8>) {
        crate::tls::install_crypto_provider();
        let root = RootCa::create(FLEET, 0, NOW, &SystemRandom).unwrap();
        let issuer = root.intermediate(FLEET, 0, NOW, &SystemRandom).unwrap();
        let (key, term) = (PrivateKey::generate().unwrap(), CertificateTerms::first(&party));
        let identity = Identity { fleet: FLEET, party };
        let chain = issuer.certify(&identity, &key, &term, NOW, &SystemRandom).unwrap().chain;
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let files = TlsFiles {
            ca: write("ca.pem", &certificate_pem(root.certificate())),
            certificate: write("node.pem", &chain),
            key: write("node.key", &key.to_pem()),
        };
        let bytes = sign(&files.load().unwrap(), NAME, b"body".to_vec()).unwrap();
        (vec![root.certificate().to_vec()], bytes)
    }

    #[test]
    fn changed_or_renamed_record_is_damaged() {
        let (_, bytes) = signed_by(Principal::Coordinator(NodeId::new(1)));
        assert_eq!(SignedRecord::decode(NAME, &bytes).unwrap().body(), b"body");
        assert!(SignedRecord::decode("catalog/fleet/0-2", &bytes).is_err());
        assert!(SignedRecord::decode(NAME, &[]).is_err());
        let mut changed = bytes;
        // The body follows its tag and length.
        changed[2] ^= 1;
        assert!(SignedRecord::decode(NAME, &changed).is_err());
    }

    #[test]
    fn only_a_coordinator_under_a_trusted_ca_can_sign() {
        let (roots, bytes) = signed_by(Principal::Coordinator(NodeId::new(1)));
        let (other_roots, by_agent) = signed_by(Principal::Agent(ClusterId::from_bytes([9; 16])));
        let record = SignedRecord::decode(NAME, &bytes).unwrap();
        assert_eq!(record.verify(roots.clone(), FLEET, 0, NOW).unwrap(), 0);
        assert!(record.verify(other_roots.clone(), FLEET, 0, NOW).is_err(), "another root");
        assert!(record.verify(roots.clone(), FleetId::ZERO, 0, NOW).is_err(), "another fleet");
        assert!(record.verify(roots, FLEET, 1, NOW).is_err(), "a retired CA");
        let by_agent = SignedRecord::decode(NAME, &by_agent).unwrap();
        assert!(by_agent.verify(other_roots, FLEET, 0, NOW).is_err(), "an agent");
    }
}
