//! Traits for networking, async tasks and blocking work, and the `Env` handle that carries them, so
//! that a simulation can replace the real implementations.
//!
//! The clock and randomness are in `proto_types::env`.

pub mod local_socket;
pub mod proxy;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use proto_types::env::{Clock, Random, SystemClock, SystemRandom};
use reqwest::{RequestBuilder, Response};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tower::BoxError;

use crate::env::proxy::SelectedProxy;
use crate::log_throttle::LogThrottle;

/// A boxed future that is `Send`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The destination of a server's metrics.
pub type MetricsRecorder = Box<dyn metrics::Recorder + Send + Sync>;

/// Handles to the clock, randomness, network and task spawner. Cloning is cheap.
#[derive(Clone)]
pub struct Env {
    /// Wall clock and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// Source of randomness.
    pub random: Arc<dyn Random>,
    /// Network access.
    pub net: Arc<dyn Net>,
    /// Task spawner.
    pub spawn: Arc<dyn Spawn>,
}

impl Env {
    /// Returns the real operating system environment.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            random: Arc::new(SystemRandom),
            net: Arc::new(TcpNet),
            spawn: Arc::new(TokioSpawn),
        }
    }

    /// Returns this environment with a network that reaches coordinators without a proxy.
    #[must_use]
    pub fn without_proxy(&self) -> Self {
        Self { net: Arc::new(DirectNet(self.net.clone())), ..self.clone() }
    }

    /// Runs blocking work off the async threads and returns its result. Fails if the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.spawn.blocking(
            name,
            Box::new(move || {
                // The work completes even if the caller has stopped waiting.
                let _ = sender.send(work());
            }),
        );
        receiver.await.map_err(|_| BlockingPanicked { name })
    }

    /// Blocks on a future from inside blocking work, for example to receive from a channel.
    ///
    /// # Panics
    /// Panics if called from an async task.
    pub fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        let mut result = None;
        self.spawn.wait(std::pin::pin!(async { result = Some(future.await) }));
        // `wait` returns only after the future has completed.
        result.expect("the awaited result is set")
    }
}

/// The error returned when blocking work panics.
#[derive(Debug, thiserror::Error)]
#[error("task {name} panicked")]
pub struct BlockingPanicked {
    /// Name of the work.
    pub name: &'static str,
}

/// Spawns async tasks and blocking work.
pub trait Spawn: Send + Sync + 'static {
    /// Spawns a task that runs the future to completion.
    fn task(&self, name: &'static str, future: BoxFuture<'static, ()>);
    /// Runs blocking work where it cannot stall async tasks.
    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>);
    /// Runs a future to completion on the current blocking thread.
    fn wait(&self, future: Pin<&mut dyn Future<Output = ()>>);
    /// Sends the metrics of all tasks and blocking work to `recorder`. Fails if there already is one.
    fn install_metrics(&self, recorder: MetricsRecorder) -> io::Result<()> {
        metrics::set_global_recorder(recorder).map_err(|error| io::Error::other(error.to_string()))
    }
}

/// Spawns on Tokio's runtime and blocking thread pool.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokioSpawn;

impl Spawn for TokioSpawn {
    fn task(&self, _name: &'static str, future: BoxFuture<'static, ()>) {
        tokio::spawn(future);
    }
    fn blocking(&self, _name: &'static str, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
    fn wait(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        tokio::runtime::Handle::current().block_on(future);
    }
}

/// Opens sockets.
pub trait Net: Send + Sync + 'static {
    /// Connects to `host:port`.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>>;
    /// Listens on `host:port`. Port 0 selects a free port.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Connects to a local socket.
    fn connect_local<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { Ok(Connection::new(local_socket::connect(path).await?, None, None)) })
    }
    /// Listens on a local socket that only this user can open. Replaces an existing socket.
    fn listen_local(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(local_socket::listen_privately(path)?))
    }
    /// Returns the proxy that channels use for the coordinator at `host:port`, if there is one.
    /// [`Net::connect`] never uses a proxy.
    fn proxy_for(&self, _address: &str) -> Option<SelectedProxy> {
        None
    }
    /// Sends a request to a service outside the fleet. reqwest opens its own sockets, so a
    /// simulated network must override this.
    fn send_http(&self, request: RequestBuilder) -> BoxFuture<'_, Result<Response, BoxError>> {
        Box::pin(async { Ok(request.send().await?) })
    }
}

/// Another network, without its proxy for coordinators.
struct DirectNet(Arc<dyn Net>);

impl Net for DirectNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.0.connect(address)
    }
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.0.listen(address)
    }
    fn connect_local<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Connection>> {
        self.0.connect_local(path)
    }
    fn listen_local(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        self.0.listen_local(path)
    }
    fn send_http(&self, request: RequestBuilder) -> BoxFuture<'_, Result<Response, BoxError>> {
        self.0.send_http(request)
    }
}

/// A listening socket.
pub trait Listener: Send + Sync + 'static {
    /// Returns the local address.
    fn local_address(&self) -> io::Result<SocketAddr>;
    /// Accepts the next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>>;
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A byte stream from the injected network.
pub struct Connection {
    io: Box<dyn Io>,
    local: Option<SocketAddr>,
    remote: Option<SocketAddr>,
    /// Guards that are dropped together with the connection.
    _place: Option<Box<dyn Send + Sync>>,
}

impl Connection {
    /// Wraps a byte stream and its local and remote addresses, if any.
    pub fn new(
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        local: Option<SocketAddr>,
        remote: Option<SocketAddr>,
    ) -> Self {
        Self { io: Box::new(io), local, remote, _place: None }
    }

    /// Wraps a TCP stream and enables `TCP_NODELAY`.
    pub fn of_tcp(stream: TcpStream) -> io::Result<Self> {
        // TLS reads 4 KiB at a time. The buffer fetches two TLS records per system call.
        const READ_BYTES: usize = 32 << 10;
        stream.set_nodelay(true)?;
        let (local, remote) = (stream.local_addr().ok(), stream.peer_addr().ok());
        Ok(Self::new(BufReader::with_capacity(READ_BYTES, stream), local, remote))
    }

    /// Returns the remote address, if any.
    pub const fn remote(&self) -> Option<SocketAddr> {
        self.remote
    }

    /// Attaches a guard that is dropped with the connection.
    #[must_use]
    pub(crate) fn with_guard(self, place: impl Send + Sync + 'static) -> Self {
        Self { _place: Some(Box::new(place)), ..self }
    }

    /// Attaches an additional guard that is dropped with the connection.
    pub(crate) fn add_guard(&mut self, place: impl Send + Sync + 'static) {
        self._place = Some(Box::new((self._place.take(), place)));
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

impl hyper_util::client::legacy::connect::Connection for Connection {
    fn connected(&self) -> hyper_util::client::legacy::connect::Connected {
        hyper_util::client::legacy::connect::Connected::new()
    }
}

impl tonic::transport::server::Connected for Connection {
    type ConnectInfo = tonic::transport::server::TcpConnectInfo;
    fn connect_info(&self) -> Self::ConnectInfo {
        tonic::transport::server::TcpConnectInfo {
            local_addr: self.local,
            remote_addr: self.remote,
        }
    }
}

/// TCP networking provided by the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { Connection::of_tcp(TcpStream::connect(address).await?) })
    }
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(address).await?;
            Ok(Box::new(TcpListener(listener)) as Box<dyn Listener>)
        })
    }
    fn proxy_for(&self, address: &str) -> Option<SelectedProxy> {
        proxy::for_coordinator(address, |name| std::env::var(name).ok())
    }
}

struct TcpListener(tokio::net::TcpListener);

impl Listener for TcpListener {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let (stream, remote) = self.0.accept().await?;
            Ok(Connection { remote: Some(remote), ..Connection::of_tcp(stream)? })
        })
    }
}

/// Returns the stream of connections for tonic to serve. Accept errors do not end it, because they
/// are transient: the peer may have disconnected, or the process may be out of file descriptors.
pub fn incoming(
    listener: Box<dyn Listener>,
) -> impl futures::Stream<Item = io::Result<Connection>> + Send {
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(50);
    let refused = LogThrottle::new();
    futures::stream::unfold((listener, refused), |(mut listener, refused)| async move {
        loop {
            match listener.accept().await {
                Ok(connection) => return Some((Ok(connection), (listener, refused))),
                Err(error) => {
                    if let Some(times) = refused.due(()) {
                        tracing::warn!(%error, times, "failed to accept connections");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    })
}
