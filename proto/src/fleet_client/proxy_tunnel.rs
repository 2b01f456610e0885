//! Connects to a coordinator through a proxy, or directly if the proxy cannot reach it.
//!
//! `HTTPS_PROXY` is often set for a whole host or cluster, with a proxy that allows only port 443 or
//! has no route to internal addresses. That must not stop backups. Either way, mTLS is end to end.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use hyper::Uri;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls_platform_verifier::ConfigVerifierExt;
use tokio::io::BufReader;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::{Service, service_fn};

use crate::certificate_time::find_tls_error;
use crate::env::proxy::SelectedProxy;
use crate::env::{Connection, Net};
use crate::error::tls_error;
use crate::fleet_client::channel::tls_handshake;
use crate::tls::ClientTls;

/// Connects to `address` and performs the TLS handshake.
///
/// The direct attempt starts when the one through the proxy has failed, or after a third of
/// `timeout`. Each attempt includes the handshake, because a proxy may intercept TLS.
pub(crate) async fn connect(
    net: &dyn Net,
    proxy: &SelectedProxy,
    address: &str,
    tls: &ClientTls,
    timeout: Duration,
) -> io::Result<BufReader<TlsStream<Connection>>> {
    let deadline = Instant::now() + timeout;
    let (proxy_attempt, proxy_finished) = tokio::sync::oneshot::channel::<()>();
    let proxied = pin!(within(deadline, async {
        let _attempt = proxy_attempt;
        let proxy = proxy.as_ref().map_err(|problem| io::Error::other(problem.clone()))?;
        let connection = open_tunnel(net, proxy, address).await?;
        tls_handshake(connection, address, tls.clone()).await
    }));
    let direct = pin!(within(deadline, async {
        let _ = tokio::time::timeout(timeout / 3, proxy_finished).await;
        let connection = net.connect(address).await?;
        tls_handshake(connection, address, tls.clone()).await
    }));
    let (proxy_error, direct) = match select(proxied, direct).await {
        Either::Left((Ok(stream), _)) => return Ok(stream),
        Either::Left((Err(error), direct)) => (error, direct.await),
        Either::Right((Ok(stream), _)) => (timed_out(), Ok(stream)),
        Either::Right((Err(direct_error), proxied)) => match proxied.await {
            Ok(stream) => return Ok(stream),
            Err(error) => (error, Err(direct_error)),
        },
    };
    let name = match proxy {
        Ok(proxy) => format!("the proxy {} (HTTPS_PROXY)", host_and_port(proxy.uri())),
        Err(_) => "the proxy".to_owned(),
    };
    let failure = format!("cannot connect to {address} through {name}: {}", describe(&proxy_error));
    match direct {
        Ok(stream) => {
            tracing::warn!(
                event = "proxy_bypassed",
                "{failure}; connected directly instead. To skip the proxy, add the host to NO_PROXY"
            );
            Ok(stream)
        }
        Err(_) if is_rejected_certificate(&proxy_error) => Err(proxy_error),
        Err(error) if is_rejected_certificate(&error) => Err(error),
        // Any other TLS error may be the proxy's doing, so it is only quoted, and stays retryable.
        Err(error) => Err(io::Error::other(format!(
            "{failure}; a direct connection failed too: {}. Check that the coordinator is running, \
             and that the proxy allows connections to its port without intercepting TLS",
            describe(&error)
        ))),
    }
}

async fn within<T>(
    deadline: Instant,
    attempt: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout_at(deadline, attempt).await.unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the connection timed out")
}

/// Connects to the proxy itself.
async fn connect_to_proxy(net: &dyn Net, proxy: &Intercept) -> io::Result<Connection> {
    let uri = proxy.uri();
    let mut connection = net.connect(&host_and_port(uri)).await?;
    if uri.scheme_str() == Some("https") {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let config = rustls::ClientConfig::with_platform_verifier().map_err(flatten)?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, connection).await;
        connection = Connection::new(stream.map_err(flatten)?, None, None);
    }
    Ok(connection)
}

/// Asks the proxy for a connection to `address`. The proxy resolves the name.
async fn open_tunnel(net: &dyn Net, proxy: &Intercept, address: &str) -> io::Result<Connection> {
    let (uri, scheme) = (proxy.uri().clone(), proxy.uri().scheme_str());
    let destination: Uri = format!("https://{address}").parse().map_err(io::Error::other)?;
    let mut connection = Some(TokioIo::new(connect_to_proxy(net, proxy).await?));
    let connector = service_fn(move |_: Uri| {
        std::future::ready(connection.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)))
    });
    let stream = if matches!(scheme, Some("http" | "https")) {
        let mut tunnel = Tunnel::new(uri, connector);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        tunnel.call(destination).await.map_err(flatten)?
    } else {
        let mut socks = SocksV5::new(uri, connector);
        if let Some((user, password)) = proxy.raw_auth() {
            socks = socks.with_auth(user.to_owned(), password.to_owned());
        }
        socks.call(destination).await.map_err(flatten)?
    };
    Ok(stream.into_inner())
}

/// Returns the proxy's `host:port`, which contains no credentials.
fn host_and_port(proxy: &Uri) -> String {
    let default = match proxy.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        _ => 1080,
    };
    format!("{}:{}", proxy.host().unwrap_or_default(), proxy.port_u16().unwrap_or(default))
}

/// Keeps only the text of the proxy's error, so that it is not taken for a coordinator's TLS error.
fn flatten(error: impl Error) -> io::Error {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    io::Error::other(format!("{error}{cause}"))
}

fn describe(error: &io::Error) -> String {
    tls_error(error).map_or_else(|| error.to_string(), |error| error.message().to_owned())
}

/// Returns whether a coordinator was reached, and rejected this client's certificate.
fn is_rejected_certificate(error: &io::Error) -> bool {
    use rustls::AlertDescription::{
        CertificateExpired, CertificateRequired, DecryptError, UnknownCA,
    };
    matches!(
        find_tls_error(error),
        Some(rustls::Error::AlertReceived(
            CertificateExpired | CertificateRequired | DecryptError | UnknownCA
        ))
    )
}
