//! gRPC channels to coordinators over the injected network, and to an agent's local socket.
//!
//! Coordinator channels set their own timeouts, because the most common failure is a connection
//! that is accepted and then hangs.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use crate::certificate_time::find_tls_error;
use crate::env::{Connection, Net, TcpNet};
use crate::error::ApiError;
use crate::fleet_client::proxy_tunnel;
use crate::tls::ClientTls;
use proto_types::{Code, FleetId};

/// A client's connection window. It covers 48 MiB of read-ahead while h2 withholds the update for up
/// to a third of the window. It reserves no memory: the read-ahead limits the requested data.
const CLIENT_WINDOW_BYTES: u32 = 80 << 20;
/// The connection window between coordinators, which bounds the unread data of concurrent repairs.
const PEER_WINDOW_BYTES: u32 = 40 << 20;

/// Connection and keepalive timeouts for a channel.
#[derive(Debug, Clone, Copy)]
pub struct ChannelTimeouts {
    /// Timeout for the TCP and TLS handshakes together.
    pub connect: Duration,
    /// Interval between keepalive pings.
    pub keep_alive_interval: Duration,
    /// Timeout for the response to a keepalive ping.
    pub keep_alive_timeout: Duration,
}

impl Default for ChannelTimeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(3),
            keep_alive_interval: Duration::from_secs(5),
            keep_alive_timeout: Duration::from_secs(5),
        }
    }
}

/// Creates a channel that connects on first use and reconnects after a failure.
pub fn lazy_channel(
    net: Arc<dyn Net>,
    address: &str,
    tls: ClientTls,
    deadlines: ChannelTimeouts,
) -> Channel {
    channel_with_window(net, vec![address.to_owned()], tls, deadlines, CLIENT_WINDOW_BYTES)
}

/// Like [`lazy_channel`], but for a coordinator's peer. Connects to the first address that responds.
pub fn channel_to_any(
    net: Arc<dyn Net>,
    addresses: Vec<String>,
    tls: ClientTls,
    deadlines: ChannelTimeouts,
) -> Channel {
    channel_with_window(net, addresses, tls, deadlines, PEER_WINDOW_BYTES)
}

fn channel_with_window(
    net: Arc<dyn Net>,
    addresses: Vec<String>,
    tls: ClientTls,
    deadlines: ChannelTimeouts,
    window_bytes: u32,
) -> Channel {
    let addresses: Arc<[String]> = addresses.into();
    let connector = service_fn(move |_: Uri| {
        let (net, addresses, tls) = (net.clone(), addresses.clone(), tls.clone());
        // Split the timeout, so that an address that hangs leaves time for the others.
        let per_address = deadlines.connect / u32::try_from(addresses.len()).unwrap_or(1).max(1);
        async move {
            let mut last =
                std::io::Error::other("cannot connect: no coordinator address is configured");
            for address in addresses.iter() {
                let connecting = connect(&*net, address, &tls, per_address);
                match tokio::time::timeout(per_address, connecting).await {
                    Ok(Ok(stream)) => return Ok(TokioIo::new(stream)),
                    Ok(Err(error)) => last = error,
                    Err(_) => {
                        let what =
                            format!("connection to {address} timed out after {per_address:?}");
                        last = std::io::Error::new(std::io::ErrorKind::TimedOut, what);
                    }
                }
            }
            Err(last)
        }
    });
    // The connector handles the address and TLS. The `http` scheme stops tonic from adding its own
    // TLS.
    Endpoint::from_static("http://coordinator")
        .connect_timeout(deadlines.connect)
        .http2_keep_alive_interval(deadlines.keep_alive_interval)
        .keep_alive_timeout(deadlines.keep_alive_timeout)
        .keep_alive_while_idle(true)
        // A range of 4 MiB and its framing must fit in a stream's window, or its end costs another
        // round trip.
        .initial_stream_window_size(5 << 20)
        .initial_connection_window_size(window_bytes)
        .connect_with_connector_lazy(connector)
}

/// Connects to a coordinator, through the network's proxy if it has one. The caller gives up after
/// `timeout`.
async fn connect(
    net: &dyn Net,
    address: &str,
    tls: &ClientTls,
    timeout: Duration,
) -> std::io::Result<BufReader<TlsStream<Connection>>> {
    let Some(proxy) = net.proxy_for(address) else {
        let connection = net.connect(address).await.map_err(|error| {
            let message = format!("cannot connect to {address}: {error}");
            let cause = ApiError::new(Code::Unavailable, message).caused_by(&error);
            std::io::Error::new(error.kind(), cause)
        })?;
        return tls_handshake(connection, address, tls.clone()).await;
    };
    // Finish before the caller's timeout, whose error would not name the proxy.
    Box::pin(proxy_tunnel::connect(net, &proxy, address, tls, timeout * 9 / 10)).await
}

/// Returns whether the peer answers a TLS handshake with a certificate, which is not verified.
///
/// An open connection does not show that a coordinator is running, because a service mesh's sidecar
/// accepts every connection.
#[proto::boxed]
pub async fn presents_certificate(connection: Connection, address: &str) -> bool {
    // No certificate matches this pin, so the handshake ends as soon as one arrives.
    let Ok(tls) = ClientTls::pinned([0; 32], FleetId::from_bytes([0; 16])) else { return false };
    let Err(error) = tls_handshake(connection, address, tls).await else { return true };
    matches!(find_tls_error(&error), Some(rustls::Error::InvalidCertificate(_)))
}

/// Performs the TLS handshake and waits for the server's first bytes.
///
/// With TLS 1.3, the client finishes the handshake before the server has checked its certificate.
/// Only the next message, HTTP/2 settings or an alert, shows whether it was accepted. Waiting here
/// preserves the reason for a rejection, which would otherwise appear as a broken connection.
pub(crate) async fn tls_handshake(
    connection: Connection,
    address: &str,
    tls: ClientTls,
) -> std::io::Result<BufReader<TlsStream<Connection>>> {
    /// Large enough for the HTTP/2 settings. Larger reads bypass the buffer.
    const FIRST_READ_BYTES: usize = 256;
    let sni = tls.sni_for(address);
    let stream = TlsConnector::from(tls.config).connect(sni, connection).await?;
    let mut stream = BufReader::with_capacity(FIRST_READ_BYTES, stream);
    if stream.fill_buf().await?.is_empty() {
        return Err(std::io::Error::new(
            std::io::ErrorKind::UnexpectedEof,
            "the coordinator closed the connection without responding",
        ));
    }
    Ok(stream)
}

/// Connects to an agent's local socket. Fails with `UNAVAILABLE` if no agent is listening.
#[proto::boxed]
pub async fn unix_channel(path: &std::path::Path) -> Result<Channel, ApiError> {
    local_channel(Arc::new(TcpNet), path).await
}

/// Like [`unix_channel`], over the injected network.
#[proto::boxed]
pub async fn local_channel(net: Arc<dyn Net>, path: &std::path::Path) -> Result<Channel, ApiError> {
    let path = path.to_owned();
    let shown = path.display().to_string();
    Endpoint::from_static("http://agent")
        .connect_with_connector(service_fn(move |_: Uri| {
            let (net, path) = (net.clone(), path.clone());
            async move { net.connect_local(&path).await.map(TokioIo::new) }
        }))
        .await
        .map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            ApiError::new(
                Code::Unavailable,
                format!(
                    "cannot connect to the agent at {shown} ({}): start it with `strongroom agent \
                     run`, or pass its socket with --socket",
                    cause.unwrap_or_else(|| error.to_string())
                ),
            )
            .with_flags_in(", or pass its socket with --socket")
        })
}
