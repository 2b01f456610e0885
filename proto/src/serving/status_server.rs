//! The plain HTTP server for Prometheus and Kubernetes probes: `/metrics`, `/health` and `/ready`.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::{FutureExt, StreamExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::time::MissedTickBehavior;

use crate::env::{BoxFuture, Connection, Env, Listener, incoming};
use crate::metric::SECONDS;
use crate::serving::{ConnectionLimits, ConnectionTracker};

/// Time that a client has to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a client has to send its request and read the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit per address keeps one client from blocking the kubelet's probes.
const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits { all: 128, of_one_address: 32 };
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Interval at which recorded samples are merged into their histograms. Without this, they
/// accumulate in memory until the next scrape.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

type ReadinessCheck = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// A running status server. It stops when it is dropped.
pub struct StatusServer {
    endpoints: Arc<Endpoints>,
    task: AbortHandle,
}

struct Endpoints {
    env: Env,
    metrics: PrometheusHandle,
    readiness: OnceLock<ReadinessCheck>,
}

impl StatusServer {
    /// Listens on `address` and installs the process's metrics recorder. `/ready` returns 503 until
    /// [`Self::set_readiness_check`] is called.
    ///
    /// # Errors
    /// Fails if the address is unavailable or a recorder is already installed.
    #[proto::boxed]
    pub async fn start(env: &Env, address: SocketAddr) -> io::Result<Self> {
        let listener = env.net.listen(&address.to_string()).await?;
        let builder = PrometheusBuilder::new().set_buckets(&SECONDS).map_err(io::Error::other)?;
        let recorder = builder.build_recorder();
        let metrics = recorder.handle();
        env.spawn.install_metrics(Box::new(recorder))?;
        Ok(Self::serve(env, listener, metrics))
    }

    fn serve(env: &Env, listener: Box<dyn Listener>, metrics: PrometheusHandle) -> Self {
        let endpoints =
            Arc::new(Endpoints { env: env.clone(), metrics, readiness: OnceLock::new() });
        let (running, task) = abortable(endpoints.clone().run(listener));
        env.spawn.task("status-server", Box::pin(running.map(drop)));
        Self { endpoints, task }
    }

    /// Sets the function that answers `/ready`. It must not block, and returns the reason why the
    /// process is not ready, which is sent to unauthenticated clients. Only the first call counts.
    pub fn set_readiness_check(
        &self,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.endpoints.readiness.get_or_init(|| Box::new(check));
    }
}

impl Drop for StatusServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Endpoints {
    fn run(self: Arc<Self>, listener: Box<dyn Listener>) -> BoxFuture<'static, ()> {
        let tracker = ConnectionTracker::default();
        let mut connections =
            CONNECTION_LIMITS.limit_connections(incoming(listener), tracker, |_| {}).boxed();
        Box::pin(async move {
            let mut upkeep = tokio::time::interval(UPKEEP_INTERVAL);
            upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    Some(Ok(connection)) = connections.next() => {
                        let serving = self.clone().serve_connection(connection);
                        self.env.spawn.task("status-request", serving);
                    }
                    _ = upkeep.tick() => {
                        let metrics = self.metrics.clone();
                        let work = Box::new(move || metrics.run_upkeep());
                        self.env.spawn.blocking("metrics-upkeep", work);
                    }
                }
            }
        })
    }

    /// Answers one request and closes the connection, so that idle clients hold no sockets.
    fn serve_connection(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, ()> {
        let service = service_fn(move |request: Request<Incoming>| -> BoxFuture<'static, _> {
            let (endpoints, path) = (self.clone(), request.uri().path().to_owned());
            Box::pin(async move { Ok::<_, Infallible>(endpoints.respond(&path).await) })
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(REQUEST_BYTES_MAX)
            .keep_alive(false)
            .half_close(true)
            .serve_connection(TokioIo::new(connection), service);
        // A failed request concerns only its client.
        Box::pin(tokio::time::timeout(CONNECTION_TIMEOUT, serving).map(drop))
    }

    async fn respond(&self, path: &str) -> Response<String> {
        let (status, body) = match path {
            "/metrics" => {
                let metrics = self.metrics.clone();
                match self.env.blocking("render-metrics", move || metrics.render()).await {
                    Ok(page) => (StatusCode::OK, page),
                    Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
                }
            }
            "/health" => (StatusCode::OK, "OK".to_owned()),
            "/ready" => {
                match self.readiness.get().map_or(Err("starting".into()), |check| check()) {
                    Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
                    Err(reason) => {
                        (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
                    }
                }
            }
            _ => (StatusCode::NOT_FOUND, "not found: use /metrics, /health or /ready\n".to_owned()),
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    async fn start(address: &str) -> io::Result<(StatusServer, SocketAddr)> {
        let env = Env::system();
        let listener = env.net.listen(address).await?;
        let address = listener.local_address()?;
        let metrics = PrometheusBuilder::new().build_recorder().handle();
        Ok((StatusServer::serve(&env, listener, metrics), address))
    }

    /// Returns the status code and the body.
    async fn get(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        format!("{} {body}", head.split(' ').nth(1).unwrap())
    }

    #[tokio::test]
    async fn only_the_three_known_paths_are_served() {
        // Use IPv6 if the host has it.
        let (_server, address) = start("[::1]:0").await.or(start("127.0.0.1:0").await).unwrap();
        assert_eq!(get(address, "/health").await, "200 OK");
        assert_eq!(get(address, "/metrics?job=a").await, "200 ");
        for path in ["/", "/readyz", "/metrics/more"] {
            assert!(get(address, path).await.starts_with("404 "), "{path}");
        }
    }

    #[tokio::test]
    async fn ready_reports_the_result_of_the_check() {
        static READY: AtomicBool = AtomicBool::new(false);
        let (server, address) = start("127.0.0.1:0").await.unwrap();
        assert_eq!(get(address, "/ready").await, "503 not ready: starting\n");
        server.set_readiness_check(|| {
            READY.load(Ordering::Relaxed).then_some(()).ok_or_else(|| "no leader".to_owned())
        });
        assert_eq!(get(address, "/ready").await, "503 not ready: no leader\n");
        READY.store(true, Ordering::Relaxed);
        assert_eq!(get(address, "/ready").await, "200 ready\n");
    }

    #[tokio::test]
    async fn a_stalled_client_blocks_nobody_and_is_disconnected() {
        let (_server, address) = start("127.0.0.1:0").await.unwrap();
        let mut stalled = TcpStream::connect(address).await.unwrap();
        stalled.write_all(b"GET /hea").await.unwrap();
        assert_eq!(get(address, "/health").await, "200 OK");
        tokio::time::pause();
        let closed = tokio::time::timeout(CONNECTION_TIMEOUT / 2, stalled.read_u8()).await;
        assert!(closed.expect("the server closes the connection").is_err());
    }
}
