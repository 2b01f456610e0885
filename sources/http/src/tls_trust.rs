//! Verifies server certificates against a configured CA file, and explains verification errors.
//! Like Vault's own client, it also trusts a server certificate that is itself in that file.

use std::sync::Arc;

use proto::certificate_time;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};

#[derive(Debug)]
struct CaFileVerifier {
    trusted: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty())
}

/// Returns a TLS config that trusts the certificates in `ca` and presents `identity`. The error
/// names the input that is invalid.
pub(super) fn client_config(
    ca: &str,
    identity: Option<&str>,
) -> Result<ClientConfig, &'static str> {
    const CA: &str = "the CA certificate";
    let trusted = certificates(ca).ok_or(CA)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
    let verifier = CaFileVerifier { trusted, chains: chains.build().map_err(|_| CA)? };
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().map_err(|_| CA)?.dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    let Some(pem) = identity else { return Ok(builder.with_no_client_auth()) };
    let pair = certificates(pem).zip(PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok());
    pair.and_then(|(chain, key)| builder.with_client_auth_cert(chain, key).ok())
        .ok_or("the client certificate or its key")
}

/// Returns a user-facing explanation if the certificate failed only because it has no chain to a
/// trusted CA. These errors are raised after the validity period has been checked.
fn chain_problem(error: &CertificateError) -> Option<&'static str> {
    match error {
        CertificateError::UnknownIssuer => Some("is not signed by a trusted CA"),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            Some("is signed with an unsupported algorithm")
        }
        // rustls has no variant for this error.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            Some("is a CA certificate that is not in the configured CA file")
        }
        _ => None,
    }
}

/// Explains why the server's certificate was rejected. Returns `None` for all other errors.
pub(super) fn explain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    const SUBJECT: &str = "the server's certificate";
    let Error::InvalidCertificate(invalid) = certificate_time::find_tls_error(error)? else {
        return None;
    };
    let trust = "Add its CA, or the certificate itself, to the CA file";
    certificate_time::explain(error, SUBJECT).or_else(|| {
        Some(match (invalid, chain_problem(invalid)) {
            (_, Some(problem)) => format!("{SUBJECT} {problem}. {trust}"),
            (CertificateError::BadSignature, _) => {
                format!("{SUBJECT} is signed by another CA with the same name. {trust}")
            }
            (CertificateError::NotValidForNameContext { expected, .. }, _) => format!(
                "{SUBJECT} is not valid for {}. Use one of its subject alternative names as the \
                 address or as the TLS server name",
                expected.to_str()
            ),
            _ => format!(
                "{SUBJECT} is invalid: {}",
                backup::text::escape::plain(&invalid.to_string())
            ),
        })
    })
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        status: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.chains.verify_server_cert(shown, chain, name, status, now) {
            Err(Error::InvalidCertificate(error))
                if chain_problem(&error).is_some()
                    && self.trusted.iter().any(|trusted| **trusted == **shown) =>
            {
                verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    proto::verify_handshake_signatures!();
}
