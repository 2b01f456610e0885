//! TLS certificate pinning. Helm charts generate a certificate once, for a name that matches no
//! address, and keep using it long after it expires.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error, crypto};

#[derive(Debug)]
struct PinnedCertVerifier {
    certificates: Vec<CertificateDer<'static>>,
}

/// Returns a TLS config that trusts only the certificates in `pem`, or `None` if there is no
/// certificate.
pub(super) fn pinned_client_config(pem: &str) -> Option<ClientConfig> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let certificates = certificates.ok().filter(|all| !all.is_empty())?;
    let provider = Arc::new(crypto::ring::default_provider());
    let pin = PinnedCertVerifier { certificates };
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().ok()?.dangerous();
    Some(builder.with_custom_certificate_verifier(Arc::new(pin)).with_no_client_auth())
}

/// Returns the error for a certificate that is not pinned.
pub(super) fn mismatch_error() -> Error {
    let message = "the server's TLS certificate does not match the one in its Secret, which \
                   strongroom read from Kubernetes";
    Error::General(message.into())
}

impl ServerCertVerifier for PinnedCertVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _status: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.certificates.iter().any(|pinned| pinned == shown) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(mismatch_error()),
        }
    }

    proto::verify_handshake_signatures!();
}
