//! Separates the TLS server name (SNI) from the name that the certificate must have.
//!
//! A client sends the DNS name that it dials, so that an Ingress or Gateway with TLS passthrough can
//! route the connection to one coordinator. The certificate must always be valid for the fleet's
//! coordinator name, so it needs no entry for an external address.

use std::sync::Arc;

use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, DnsName, ServerName, UnixTime};

/// Returns the host of a `host:port` address if it is a DNS name.
pub(crate) fn dns_name_of(address: &str) -> Option<ServerName<'static>> {
    let (host, _) = proto_types::split_address(address).ok()?;
    DnsName::try_from(host.to_owned()).ok().map(ServerName::DnsName)
}

/// Verifies server certificates against one name, regardless of the SNI.
#[derive(Debug)]
pub(crate) struct FixedNameVerifier {
    inner: Arc<dyn ServerCertVerifier>,
    name: ServerName<'static>,
}

impl FixedNameVerifier {
    pub(crate) fn new(inner: Arc<dyn ServerCertVerifier>, name: ServerName<'static>) -> Self {
        Self { inner, name }
    }
}

impl ServerCertVerifier for FixedNameVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _sni: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.inner.verify_server_cert(end_entity, intermediates, &self.name, ocsp_response, now)
    }

    crate::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests {
    use proto_types::env::{Clock, SystemClock, SystemRandom};
    use proto_types::{FleetId, NodeId};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    use tokio::io::AsyncWriteExt;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use crate::authority::{
        CertificateTerms, PrivateKey, RootCa, certificate_digest, certificate_pem, certificates_of,
    };
    use crate::identity::{Identity, Principal, coordinator_server_name};
    use crate::tls::ClientTls;

    const FLEET: FleetId = FleetId::from_bytes([7; 16]);

    /// Returns a coordinator of `FLEET`, and clients that trust its root and expect a coordinator of
    /// `expected`: one with the CA and one with a pin.
    fn coordinator_and_clients(expected: FleetId) -> (TlsAcceptor, [ClientTls; 2]) {
        crate::tls::install_crypto_provider();
        let now = SystemClock.now();
        let root = RootCa::create(FLEET, 0, now, &SystemRandom).unwrap();
        let ca = root.intermediate(FLEET, 0, now, &SystemRandom).unwrap();
        let identity = Identity { fleet: FLEET, party: Principal::Coordinator(NodeId::new(1)) };
        let (key, terms) =
            (PrivateKey::generate().unwrap(), CertificateTerms::first(&identity.party));
        let chain = ca.certify(&identity, &key, &terms, now, &SystemRandom).unwrap().chain;
        let server = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(
            certificates_of(chain.as_bytes()).unwrap(),
            PrivateKeyDer::from_pem_slice(key.to_pem().as_bytes()).unwrap(),
        );
        let clients = [
            ClientTls::new(certificate_pem(root.certificate()).as_bytes(), None, expected).unwrap(),
            ClientTls::pinned(certificate_digest(root.certificate()), expected).unwrap(),
        ];
        (TlsAcceptor::from(std::sync::Arc::new(server.unwrap())), clients)
    }

    /// Performs a handshake in memory and returns the SNI that the server received.
    async fn handshake(
        server: &TlsAcceptor,
        tls: &ClientTls,
        address: &str,
    ) -> std::io::Result<String> {
        let (near, far) = tokio::io::duplex(64 << 10);
        let connecting = TlsConnector::from(tls.config.clone()).connect(tls.sni_for(address), near);
        let (connected, accepted) = tokio::join!(connecting, server.accept(far));
        connected?;
        Ok(accepted?.get_ref().1.server_name().unwrap_or_default().to_owned())
    }

    #[tokio::test]
    async fn dialed_dns_name_is_sent_as_sni() {
        let (server, clients) = coordinator_and_clients(FLEET);
        let fleet_name = coordinator_server_name(FLEET);
        for tls in &clients {
            for (address, sni) in [
                ("backup-0.example.com:443", "backup-0.example.com"),
                ("backup-0.example.com.:443", "backup-0.example.com"),
                ("192.0.2.1:7401", &fleet_name),
                ("[2001:db8::1]:7401", &fleet_name),
            ] {
                assert_eq!(handshake(&server, tls, address).await.unwrap(), sni);
            }
        }
    }

    #[tokio::test]
    async fn coordinator_presents_a_certificate_but_sidecar_does_not() {
        let probe = |stream: tokio::io::DuplexStream| {
            let connection = crate::env::Connection::new(stream, None, None);
            crate::fleet_client::channel::presents_certificate(connection, "192.0.2.1:7401")
        };
        let (server, _) = coordinator_and_clients(FLEET);
        let (near, far) = tokio::io::duplex(64 << 10);
        assert!(tokio::join!(probe(near), server.accept(far)).0);
        for response in ["", "HTTP/1.1 503 Service Unavailable\r\n\r\n"] {
            let (near, mut far) = tokio::io::duplex(64 << 10);
            far.write_all(response.as_bytes()).await.unwrap();
            far.shutdown().await.unwrap();
            assert!(!probe(near).await, "{response:?}");
        }
    }

    #[tokio::test]
    async fn certificate_for_only_the_dialed_name_is_rejected() {
        let (server, clients) = coordinator_and_clients(FleetId::from_bytes([8; 16]));
        let address = format!("{}:7401", coordinator_server_name(FLEET));
        for tls in &clients {
            let error = handshake(&server, tls, &address).await.unwrap_err();
            assert!(error.to_string().contains("not valid for name"), "{error}");
        }
    }
}
