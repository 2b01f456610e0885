//! gRPC test clients for any role. Each calls one chosen coordinator without retries, so a test
//! sees exactly that coordinator's response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use proto::fleet_client::channel::{ChannelTimeouts, lazy_channel};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::tls::{ClientTls, TlsFiles};
use proto::v1::backup_client::BackupClient;
use proto::v1::catalog_client::CatalogClient;
use proto::v1::fleet_client::FleetClient as FleetServiceClient;
use proto::{ApiError, v1};
use proto_types::{FleetId, SessionId};
use tonic::transport::Channel;

use crate::env;

/// A principal that calls coordinators, with a session for writes.
pub struct TestPrincipal {
    tls: ClientTls,
    files: Option<TlsFiles>,
    session: SessionId,
    sequence: AtomicU64,
}

impl TestPrincipal {
    /// Creates a principal from a certificate. Panics if the files are not a strongroom
    /// certificate.
    pub fn from_files(files: &TlsFiles) -> Self {
        proto::tls::install_crypto_provider();
        let material = files.load().expect("a test's certificate can be read");
        Self::new(material.client(), Some(files.clone()))
    }

    /// Creates a principal that trusts the fleet's CA and presents no client certificate.
    pub fn without_certificate(ca: &std::path::Path, fleet: FleetId) -> Self {
        let ca = std::fs::read(ca).expect("the authority's file can be read");
        proto::tls::install_crypto_provider();
        Self::new(ClientTls::new(&ca, None, fleet).expect("an authority's file"), None)
    }

    /// Creates a principal that has a certificate from one CA and trusts another.
    pub fn trusting(files: &TlsFiles, ca: &std::path::Path, fleet: FleetId) -> Self {
        proto::tls::install_crypto_provider();
        let read = |path| std::fs::read(path).expect("a test's PEM file can be read");
        let own = (read(&files.certificate), read(&files.key));
        let tls = ClientTls::new(&read(&ca.to_owned()), Some((&own.0, &own.1)), fleet)
            .expect("a test's PEM files can be used");
        Self::new(tls, None)
    }

    /// Creates a principal from a TLS client configuration.
    pub fn with_tls(tls: ClientTls) -> Self {
        Self::new(tls, None)
    }

    fn new(tls: ClientTls, files: Option<TlsFiles>) -> Self {
        let session = SessionId::random(&*env().random);
        Self { tls, files, session, sequence: AtomicU64::new(0) }
    }

    /// Returns the PEM files. Panics if the principal has none.
    pub fn files(&self) -> &TlsFiles {
        self.files.as_ref().expect("this party has a certificate")
    }

    /// Returns a channel to one coordinator.
    pub fn channel(&self, address: &str) -> Channel {
        lazy_channel(env().net, address, self.tls.clone(), ChannelTimeouts::default())
    }

    /// Returns a new write ID.
    pub fn write_id(&self) -> v1::WriteId {
        v1::WriteId {
            session_id: Bytes::copy_from_slice(self.session.as_bytes()),
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed) + 1,
        }
    }

    /// Returns a client for one coordinator's `Fleet` service.
    pub fn fleet(&self, address: &str) -> FleetServiceClient<Channel> {
        FleetServiceClient::new(self.channel(address))
    }

    /// Returns a client for one coordinator's `Catalog` service.
    pub fn catalog(&self, address: &str) -> CatalogClient<Channel> {
        CatalogClient::new(self.channel(address))
    }

    /// Returns a client for one coordinator's `Backup` service.
    pub fn backup(&self, address: &str) -> BackupClient<Channel> {
        BackupClient::new(self.channel(address))
    }

    /// Returns the production client for all of `addresses`, which retries. Panics if the principal
    /// has no certificate.
    pub fn retrying_client(&self, addresses: Vec<String>) -> Arc<FleetClient> {
        let tls = self.files().load().expect("a test's certificate can be read");
        FleetClient::new(env(), addresses, &tls, RetryPolicy::default())
            .expect("a client can be made")
    }
}

/// Converts the result of a gRPC call into its message or an API error.
pub trait GrpcResultExt<T> {
    /// Returns the response message, or the API error with its stable code.
    fn answer(self) -> Result<T, ApiError>;
}

impl<T> GrpcResultExt<T> for Result<tonic::Response<T>, tonic::Status> {
    fn answer(self) -> Result<T, ApiError> {
        self.map(tonic::Response::into_inner).map_err(ApiError::from)
    }
}

/// Asserts that `result` is an error with `code` and that its message contains each of `parts`,
/// typically the affected object and the remedy.
#[track_caller]
pub fn assert_refused<T>(
    what: &str,
    result: Result<T, ApiError>,
    code: proto_types::Code,
    parts: &[&str],
) {
    let Err(error) = result else { panic!("{what}: was not refused, expected {code}") };
    assert_eq!(error.code(), code, "{what}: {error}");
    for part in parts {
        assert!(error.message().contains(part), "{what}: {part:?} is not in {:?}", error.message());
    }
}
