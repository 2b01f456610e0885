//! A rustls certificate verifier whose trusted roots can be replaced at runtime.
//!
//! Verification is delegated to rustls's own verifiers, which are rebuilt for each set of roots.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error, RootCertStore};

use crate::error::ApiError;

/// The currently trusted roots and the verifiers built from them.
pub(crate) struct ReloadableVerifier(RwLock<RootVerifiers>);

#[derive(Clone)]
struct RootVerifiers {
    roots: Vec<Vec<u8>>,
    servers: Arc<dyn ServerCertVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl fmt::Debug for ReloadableVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust").finish_non_exhaustive()
    }
}

impl RootVerifiers {
    fn of(roots: Vec<Vec<u8>>) -> Result<Self, ApiError> {
        let unusable = |reason: String| crate::tls::unusable("ca", &reason);
        let mut store = RootCertStore::empty();
        for root in &roots {
            let root = CertificateDer::from(root.clone());
            store.add(root).map_err(|error| unusable(error.to_string()))?;
        }
        if store.is_empty() {
            return Err(unusable("it contains no certificate".to_owned()));
        }
        let (store, provider) = (Arc::new(store), provider());
        let servers =
            WebPkiServerVerifier::builder_with_provider(store.clone(), provider.clone()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(store, provider).build();
        Ok(Self {
            roots,
            servers: servers.map_err(|error| unusable(error.to_string()))?,
            clients: clients.map_err(|error| unusable(error.to_string()))?,
        })
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl ReloadableVerifier {
    /// Creates a verifier for these roots (DER). Fails with `UNAUTHENTICATED` if `roots` is empty
    /// or contains an invalid certificate.
    pub(crate) fn of(roots: Vec<Vec<u8>>) -> Result<Arc<Self>, ApiError> {
        RootVerifiers::of(roots).map(|now| Arc::new(Self(RwLock::new(now))))
    }

    /// Replaces the roots for new handshakes. Fails like [`ReloadableVerifier::of`], in which case nothing
    /// changes.
    pub(crate) fn set_roots(&self, roots: Vec<Vec<u8>>) -> Result<(), ApiError> {
        let now = RootVerifiers::of(roots)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = now;
        Ok(())
    }

    /// Returns the roots (DER), newest first.
    pub(crate) fn roots(&self) -> Vec<Vec<u8>> {
        self.current().roots
    }

    fn current(&self) -> RootVerifiers {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ServerCertVerifier for ReloadableVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = self.current().servers;
        servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    crate::verify_handshake_signatures!();
}

impl ClientCertVerifier for ReloadableVerifier {
    /// Clients without a certificate must be able to reach the `Join` service.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Each client has only one certificate, so it needs no hint for choosing one.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.current().clients.verify_client_cert(end_entity, intermediates, now)
    }

    crate::verify_handshake_signatures!();
}
