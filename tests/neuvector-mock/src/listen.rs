//! TLS and HTTP/1.1 listeners of the fake NeuVector controller.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::options::Identity;
use crate::wire::{Reply, Request};

/// Handles the requests to one port. It may block.
pub(crate) type Handler = Arc<dyn Fn(&Request) -> Reply + Send + Sync>;

/// A set of listeners and their connections, which are shut down together.
#[derive(Clone, Default)]
pub(crate) struct ListenerSet {
    pub(crate) ending: CancellationToken,
    tasks: TaskTracker,
}

impl ListenerSet {
    /// Listens on a port, using TLS if `identity` is set.
    pub(crate) async fn open(
        &self,
        at: (IpAddr, u16),
        identity: Option<&Identity>,
        handler: Handler,
    ) {
        let listener = TcpListener::bind(at).await;
        let listener = listener.unwrap_or_else(|error| panic!("cannot listen on {at:?}: {error}"));
        let (listener, tls, ports) = (Listener(listener), identity.map(acceptor), self.clone());
        self.spawn(async move {
            while let Ok(stream) = listener.accept().await {
                let (tls, handler) = (tls.clone(), handler.clone());
                let _ = stream.set_nodelay(true);
                ports.spawn(async move {
                    let Some(tls) = tls else { return serve(stream, handler).await };
                    if let Ok(stream) = tls.accept(stream).await {
                        serve(stream, handler).await;
                    }
                });
            }
        });
    }

    /// Closes all listeners and connections and waits for them to finish.
    pub(crate) async fn close(&self) {
        self.ending.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Runs `work` until the set is closed.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.ending.clone().run_until_cancelled_owned(work));
    }
}

/// A listener that frees its address when it is dropped.
///
/// Closing the descriptor is not enough. A child process that another thread is starting has a copy
/// of it until the child calls `exec`.
struct Listener(TcpListener);

impl Listener {
    async fn accept(&self) -> io::Result<TcpStream> {
        self.0.accept().await.map(|(stream, _)| stream)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

fn acceptor(identity: &Identity) -> TlsAcceptor {
    let chain = CertificateDer::pem_slice_iter(identity.certificate.as_bytes());
    let chain = chain.collect::<Result<_, _>>().expect("a certificate as PEM");
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).expect("a key as PEM");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
    Arc::new(config.expect("the key fits the certificate")).into()
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, handler: Handler) {
    let service = hyper::service::service_fn(|request| exchange(request, handler.clone()));
    let connection = hyper::server::conn::http1::Builder::new();
    // Connection errors are left to the client to report.
    let _ = connection.serve_connection(TokioIo::new(stream), service).await;
}

async fn exchange(
    request: http::Request<Incoming>,
    handler: Handler,
) -> io::Result<http::Response<BoxBody<Bytes, Infallible>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let mut request = Request { head, body, upload: None };
    request.upload = upload(request.header("content-type"), request.body.clone()).await;
    let reply = tokio::task::spawn_blocking(move || handler(&request)).await?;
    tokio::time::sleep(reply.hold).await;
    // The default reply has an invalid status. The resulting error closes the connection.
    let mut response = http::Response::builder().status(reply.status);
    for (name, value) in reply.headers {
        response = response.header(name, value);
    }
    let body = Bytes::from(reply.body);
    let body = if reply.chunked {
        StreamBody::new(futures::stream::iter([Ok(Frame::data(body))])).boxed()
    } else {
        Full::new(body).boxed()
    };
    response.body(body).map_err(io::Error::other)
}

async fn upload(content_type: &str, body: Bytes) -> Option<Bytes> {
    let boundary = multer::parse_boundary(content_type).ok()?;
    let mut form = multer::Multipart::new(futures::stream::iter([io::Result::Ok(body)]), boundary);
    loop {
        let field = form.next_field().await.ok()??;
        if field.name() == Some("configuration") {
            return field.bytes().await.ok();
        }
    }
}
