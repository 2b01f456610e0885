//! Mutual TLS between all parts: one certificate, its key, and the fleet's CA, from PEM files.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use proto_types::{Code, FleetId, file_text};
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde::Deserialize;
use tokio::sync::Notify;

use crate::authority::{Facts, PrivateKey, certificates_of};
use crate::certificate_time;
use crate::error::ApiError;
use crate::identity::{Identity, coordinator_server_name};
use crate::input_file::InputLimit;
use crate::pinned::PinnedRoot;
use crate::trust::Trust;

/// Where the PEM files are.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The fleet's CA certificate.
    pub ca: PathBuf,
    /// This party's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Certificate, key and CA, read and understood. All may be replaced while they are used.
pub struct TlsMaterial {
    trust: Arc<Trust>,
    own: Arc<OwnCertificate>,
    identity: Identity,
    client: ClientTls,
    /// Told by [`TlsMaterial::take_over`].
    taken_over: Notify,
}

/// What this party shows from its next handshake on.
#[derive(Debug)]
struct OwnCertificate(RwLock<Renewed>);

/// A certificate with its key, ready to be shown.
#[derive(Debug, Clone)]
pub struct Renewed {
    certified: Arc<CertifiedKey>,
    facts: Facts,
}

impl OwnCertificate {
    fn now(&self) -> Renewed {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.now().certified)
    }
    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.now().certified)
    }
}

/// What a client of a fleet's coordinators shows, whom it trusts, and the name it expects.
#[derive(Clone)]
pub struct ClientTls {
    pub(crate) config: Arc<rustls::ClientConfig>,
    pub(crate) server: ServerName<'static>,
}

impl ClientTls {
    /// Trusts the CA of `ca_pem`, expects a coordinator of `fleet`, and shows `certificate_pem`
    /// with its `key_pem` where they are given.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` when something is not PEM, or the key is not the certificate's.
    pub fn new(
        ca_pem: &[u8],
        own: Option<(&[u8], &[u8])>,
        fleet: FleetId,
    ) -> Result<Self, ApiError> {
        let trust = Trust::of(roots_of(ca_pem)?)?;
        let own = own.map(|(certificate_pem, key_pem)| certified(certificate_pem, key_pem));
        let own = own.transpose()?.map(|own| Arc::new(OwnCertificate(RwLock::new(own))));
        Self::showing(trust, own, fleet)
    }

    fn showing(
        trust: Arc<Trust>,
        own: Option<Arc<OwnCertificate>>,
        fleet: FleetId,
    ) -> Result<Self, ApiError> {
        let builder =
            rustls::ClientConfig::builder().dangerous().with_custom_certificate_verifier(trust);
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(own),
        };
        // A resumed session is that of the certificate of before.
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { config: Arc::new(config), server: server_name(fleet)? })
    }

    /// Trusts whatever coordinator of `fleet` is certified below the root certificate with this
    /// SHA-256, which must be in the chain it shows; shows no certificate.
    ///
    /// # Errors
    /// None that a fleet's id can cause.
    pub fn pinned(pin: [u8; 32], fleet: FleetId) -> Result<Self, ApiError> {
        let mut config = rustls::ClientConfig::builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedRoot::new(pin)))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { config: Arc::new(config), server: server_name(fleet)? })
    }
}

pub(crate) fn unusable(what: &str, why: &str) -> ApiError {
    ApiError::new(
        Code::Unauthenticated,
        format!("cannot use the {what}: {why}; check that it is the correct PEM file"),
    )
}

fn untrusted_new_certificate(error: &rustls::Error) -> ApiError {
    match certificate_time::explain(error, "the new certificate") {
        Some(message) => ApiError::new(Code::Unauthenticated, message),
        None => unusable("new certificate", &error.to_string()),
    }
}

fn roots_of(ca_pem: &[u8]) -> Result<Vec<Vec<u8>>, ApiError> {
    CertificateDer::pem_slice_iter(ca_pem)
        .map(|der| der.map(|der| der.to_vec()).map_err(|error| unusable("ca", &error.to_string())))
        .collect()
}

fn certified(certificate_pem: &[u8], key_pem: &[u8]) -> Result<Renewed, ApiError> {
    let chain = CertificateDer::pem_slice_iter(certificate_pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unusable("certificate", &error.to_string()))?;
    let leaf =
        chain.first().ok_or_else(|| unusable("certificate", "the file contains no certificate"))?;
    let facts = Facts::of(leaf)?;
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .map_err(|error| unusable("key", &error.to_string()))?;
    let provider = rustls::crypto::ring::default_provider();
    let certified = CertifiedKey::from_der(chain, key, &provider)
        .map_err(|error| unusable("certificate's private key", &error.to_string()))?;
    Ok(Renewed { certified: Arc::new(certified), facts })
}

fn server_name(fleet: FleetId) -> Result<ServerName<'static>, ApiError> {
    ServerName::try_from(coordinator_server_name(fleet))
        .map_err(|error| ApiError::new(Code::Internal, error.to_string()))
}

/// Makes ring the process's TLS provider. Call once, first thing in `main`.
pub fn install_crypto_provider() {
    // A second call finds it installed, which is what was wanted.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

impl TlsFiles {
    /// The same files with relative paths taken from `directory`.
    #[must_use]
    pub fn relative_to(&self, directory: &Path) -> Self {
        Self {
            ca: directory.join(&self.ca),
            certificate: directory.join(&self.certificate),
            key: directory.join(&self.key),
        }
    }

    /// Reads all three.
    ///
    /// # Errors
    /// When a file cannot be read or holds no PEM certificate of a strongroom party; names the
    /// file.
    pub fn load(&self) -> Result<TlsMaterial, ApiError> {
        let read = |path: &Path, what: &str| {
            let bytes = InputLimit::PEM.read(path).map_err(|error| {
                ApiError::new(
                    Code::Unauthenticated,
                    format!("cannot read the {what} file {}: {error}", path.display()),
                )
            })?;
            Ok::<_, ApiError>(file_text(&bytes).map_or(bytes, |text| text.into_bytes().into()))
        };
        let certificate_pem = read(&self.certificate, "certificate")?;
        let (_, pem) = x509_parser::pem::parse_x509_pem(&certificate_pem).map_err(|_| {
            ApiError::new(
                Code::Unauthenticated,
                format!("{} contains no PEM certificate", self.certificate.display()),
            )
        })?;
        let identity = Identity::from_certificate(&pem.contents)?;
        let (ca_pem, key_pem) = (read(&self.ca, "ca")?, read(&self.key, "key")?);
        let own = match certified(&certificate_pem, &key_pem) {
            Ok(own) => own,
            // A renewal was interrupted between certificate and key.
            Err(error) => match self.left_key().map(|key| certified(&certificate_pem, &key)) {
                Some(Ok(own)) => {
                    self.adopt_next_key()?;
                    own
                }
                _ => return Err(error.during(&self.names())),
            },
        };
        let trust = roots_of(&ca_pem).and_then(Trust::of);
        let trust = trust.map_err(|error| error.during(&self.names()))?;
        TlsMaterial::new(trust, own, identity)
    }

    fn names(&self) -> String {
        format!("{}, {}, {}", self.ca.display(), self.certificate.display(), self.key.display())
    }
}

impl TlsMaterial {
    /// Who this certificate says we are.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    fn new(trust: Arc<Trust>, own: Renewed, identity: Identity) -> Result<Self, ApiError> {
        let own = Arc::new(OwnCertificate(RwLock::new(own)));
        let client = ClientTls::showing(trust.clone(), Some(own.clone()), identity.fleet)?;
        Ok(Self { trust, own, identity, client, taken_over: Notify::new() })
    }

    /// When its certificate was made and ends.
    #[must_use]
    pub fn facts(&self) -> Facts {
        self.own.now().facts
    }

    /// Its certificate, DER.
    #[must_use]
    pub fn certificate(&self) -> Vec<u8> {
        self.own.now().certified.cert.first().map(|der| der.to_vec()).unwrap_or_default()
    }

    /// A certificate that may take the place of this one: of the same party, for this key, trusted
    /// now.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` when it is anything else.
    pub fn certified(&self, chain: &str, key: &PrivateKey) -> Result<Renewed, ApiError> {
        let renewed = certified(chain.as_bytes(), key.to_pem().as_bytes())?;
        let all = certificates_of(chain.as_bytes())?;
        if Identity::from_certificate(&all[0])? != self.identity {
            return Err(unusable("new certificate", "it was issued for a different identity"));
        }
        let trusted = self.trust.verify_client_cert(&all[0], &all[1..], UnixTime::now()).map(drop);
        trusted.map_err(|error| untrusted_new_certificate(&error))?;
        Ok(renewed)
    }

    /// The roots that are trusted (DER), the newest first.
    #[must_use]
    pub fn trusted(&self) -> Vec<Vec<u8>> {
        self.trust.roots()
    }

    /// Trusts these roots (DER) and no others, in every handshake from now on.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` when there is none, or one is no certificate; then nothing changes.
    pub fn trust_from_now_on(&self, roots: Vec<Vec<u8>>) -> Result<(), ApiError> {
        self.trust.change(roots)
    }

    /// Shows it in every handshake from now on; connections that are open stay as they are.
    pub fn use_from_now_on(&self, renewed: Renewed) {
        *self.own.0.write().unwrap_or_else(PoisonError::into_inner) = renewed;
    }

    /// Waits until somebody else's certificate was taken over, since this was last asked. For whoever renews it.
    pub(crate) async fn taken_over(&self) {
        self.taken_over.notified().await;
    }

    /// Shows what `other` shows and trusts whom it trusts, from now on. Whether that is anything else than before.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` when it is of another party, or not valid now; then nothing changes.
    pub fn take_over(&self, other: &Self) -> Result<bool, ApiError> {
        let new = other.own.now();
        let chain = &new.certified.cert;
        if other.identity != self.identity {
            return Err(unusable("new certificate", "it was issued for a different identity"));
        }
        let trusted = other.trust.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        trusted.map_err(|error| untrusted_new_certificate(&error))?;
        if other.certificate() == self.certificate() && other.trusted() == self.trusted() {
            return Ok(false);
        }
        self.trust_from_now_on(other.trusted())?;
        self.use_from_now_on(new);
        self.taken_over.notify_one();
        Ok(true)
    }

    /// For a server that takes only clients of the same CA, or such as show no certificate: those
    /// get a word, and from nobody but the service that lets parties in more than that.
    ///
    /// # Errors
    /// When there is nothing to verify clients by.
    pub fn server(&self) -> Result<Arc<rustls::ServerConfig>, ApiError> {
        let mut config = rustls::ServerConfig::builder()
            .with_client_cert_verifier(self.trust.clone())
            .with_cert_resolver(self.own.clone());
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Who was let in by a certificate shows it again each time: it may have ended.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// For a client of this fleet's coordinators.
    #[must_use]
    pub fn client(&self) -> ClientTls {
        self.client.clone()
    }
}
