//! HTTP client for one Vault, Consul or NeuVector server. It follows no redirects and uses no
//! proxy, so tokens reach only the intended server. Bodies are never logged.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::text::escape::plain;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use proto::env::Net;
use proto_types::Code;
use reqwest::multipart::{Form, Part};
use reqwest::{Body, Client, Identity, RequestBuilder, Response, Url};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;
use vault_format::{Product, Snapshot, SnapshotBytes};
use zeroize::Zeroizing;

use super::active_node::{ActiveNodeRetry, TimeoutBudget};
use super::tunnel::Tunnel;
use super::{Spool, blocking, tls_pinning, tls_trust};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for requests that a server can answer from local state.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Default request timeout. Vault blocks all requests while it installs a snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout for the first byte of a snapshot, as a multiple of the stall timeout. A server scans its
/// whole state before it responds.
const FIRST_BYTE_STALLS: u32 = 12;
/// Number of chunks buffered between the network and the disk: a few megabytes.
const CHUNKS_MAX: usize = 16;
const CHUNK: u64 = 256 << 10;
const MESSAGE_CHARS_MAX: usize = 300;

pub type Token = Zeroizing<String>;

/// Connection settings for one server.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ServerEndpoint {
    /// URL, including the scheme.
    pub address: String,
    /// CA certificates in PEM. `None` uses the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// TLS server name, if it differs from the host in the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Pinned server certificate in PEM. Its issuer and validity period are not checked.
    #[serde(skip)]
    pub pin: Option<String>,
    /// Whether the user has disabled certificate verification.
    #[serde(skip)]
    pub is_unverified: bool,
    /// Client certificate and private key in PEM.
    #[serde(skip)]
    pub identity: Option<Zeroizing<String>>,
    /// The network that opens the connections, except those to a loopback address.
    #[serde(skip)]
    pub net: Option<Arc<dyn Net>>,
    /// The cluster in which a restore has forwarded the port: its UID, or else its kubeconfig name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarded_to: Option<String>,
}

impl ServerEndpoint {
    /// Returns the same settings with another address.
    pub fn at(&self, address: &str) -> Self {
        Self { address: address.to_owned(), ..self.clone() }
    }

    pub fn url(&self) -> Result<Url, ServerError> {
        url(&self.address)
    }
}

/// An error from a request to a server.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The connection settings or the request are invalid.
    #[error("{0}")]
    Config(String),
    /// The server did not respond, or the response was incomplete.
    #[error("cannot reach {address}: {why}")]
    Silent { address: String, why: String, is_pin_mismatch: bool },
    /// The server's TLS certificate was rejected. Waiting does not help.
    #[error("cannot connect to {address}: {why}")]
    Certificate { address: String, why: String },
    /// The server returned an error or an unexpected response.
    #[error("{address} returned HTTP {}: {message}", status.as_u16())]
    Refused {
        address: String,
        status: StatusCode,
        /// The server's error message.
        message: String,
    },
    #[error("cannot write the snapshot to a temporary file: {0}")]
    Spool(#[source] std::io::Error),
}

impl ServerError {
    /// Returns whether the server rejected the request, so that it had no effect.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if status.is_client_error())
    }

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Config(_) => Code::InvalidConfig,
            _ if self.is_forbidden() => Code::PermissionDenied,
            Self::Refused { status, .. } if status.is_client_error() => Code::InvalidArgument,
            Self::Silent { .. } | Self::Certificate { .. } | Self::Refused { .. } => {
                Code::Unavailable
            }
            Self::Spool(error) if error.kind() == std::io::ErrorKind::StorageFull => Code::NoSpace,
            Self::Spool(_) => Code::LocalIo,
        }
    }

    /// Returns whether the token is invalid or lacks permission.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if matches!(status.as_u16(), 401 | 403))
    }
}

pub(crate) fn url(address: &str) -> Result<Url, ServerError> {
    let is_plain = |url: &Url| {
        ["http", "https"].contains(&url.scheme()) && url.username().is_empty() && url.has_host()
    };
    Url::parse(address.trim()).ok().filter(is_plain).ok_or_else(|| {
        ServerError::Config(format!(
            "invalid address {address:?}: use https://HOST:PORT or http://HOST:PORT"
        ))
    })
}

/// A server's response.
pub struct ServerResponse {
    address: String,
    pub status: StatusCode,
    /// The target of a redirect.
    pub location: Option<Url>,
    pub body: Zeroizing<Vec<u8>>,
}

impl ServerResponse {
    pub fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    /// Returns whether this is an error response whose body contains `text`.
    pub fn is_error_with(&self, text: &str) -> bool {
        !self.status.is_success() && String::from_utf8_lossy(&self.body).contains(text)
    }

    fn refusal(&self, message: &str) -> ServerError {
        let message = message.split_whitespace().collect::<Vec<_>>().join(" ");
        let message = plain(&message.chars().take(MESSAGE_CHARS_MAX).collect::<String>());
        ServerError::Refused { address: self.address.clone(), status: self.status, message }
    }

    /// Converts a non-success status into an error.
    pub fn ok(self) -> Result<Self, ServerError> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum ServerErrorBody {
            Several { errors: Vec<String> },
            One { message: String },
        }
        match serde_json::from_slice::<ServerErrorBody>(&self.body) {
            _ if self.status.is_success() => Ok(self),
            _ if self.status == StatusCode::TEMPORARY_REDIRECT => Err(self.refusal(
                "a standby node or a proxy redirected the request. Use the address of the active \
                 node, or of a Service that selects it",
            )),
            Ok(ServerErrorBody::Several { errors }) => Err(self.refusal(&errors.join("; "))),
            Ok(ServerErrorBody::One { message }) => Err(self.refusal(&message)),
            Err(_) => Err(self.refusal(&String::from_utf8_lossy(&self.body))),
        }
    }

    /// Parses the body as JSON, regardless of the status.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T, ServerError> {
        let other = |_| self.refusal("unexpected response format");
        serde_json::from_slice(&self.body).map_err(other)
    }

    /// Parses the body of a successful response as JSON.
    pub fn json<T: DeserializeOwned>(self) -> Result<T, ServerError> {
        self.ok()?.body()
    }
}

/// An HTTP client for one server. Consecutive calls reuse the connection, and so reach the same pod
/// behind a Service.
#[derive(Clone)]
pub struct ServerClient {
    client: Client,
    base: Url,
    pub endpoint: ServerEndpoint,
    /// `None` for a product without snapshots.
    product: Option<Product>,
    /// Set if requests must be handled by Vault's active node.
    active_node: Option<Arc<ActiveNodeRetry>>,
    tunnel: Option<Arc<Tunnel>>,
}

impl ServerClient {
    /// Creates a client without connecting.
    pub async fn new(
        endpoint: &ServerEndpoint,
        product: impl Into<Option<Product>>,
    ) -> Result<Self, ServerError> {
        proto::tls::install_crypto_provider();
        let mut base = endpoint.url()?;
        let unusable = |what: &str| ServerError::Config(format!("{what} is not valid PEM"));
        let mut client = Client::builder()
            .no_proxy()
            .http1_only()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .user_agent(concat!("strongroom/", env!("CARGO_PKG_VERSION")))
            .tls_danger_accept_invalid_certs(endpoint.is_unverified);
        if let Some(pem) = &endpoint.pin {
            let pinned = super::tls_pinning::pinned_client_config(pem)
                .ok_or_else(|| unusable("the certificate"))?;
            client = client.tls_backend_preconfigured(pinned);
        } else if let Some(ca) = endpoint.ca.as_ref().filter(|_| !endpoint.is_unverified) {
            let identity = endpoint.identity.as_ref().map(|pem| pem.as_str());
            let config = tls_trust::client_config(ca, identity).map_err(unusable)?;
            client = client.tls_backend_preconfigured(config);
        } else if base.scheme() == "http" || endpoint.is_unverified {
            // A container image may have no CA certificates at all.
            client = client.tls_certs_only([]);
        }
        if let Some(pem) = &endpoint.identity {
            let identity = Identity::from_pem(pem.as_bytes());
            client = client
                .identity(identity.map_err(|_| unusable("the client certificate or its key"))?);
        }
        let host = base.host_str().unwrap_or_default();
        let is_local =
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
        let address = format!("{host}:{}", base.port_or_known_default().unwrap_or(443));
        let net = endpoint.net.clone().filter(|_| !is_local);
        let tunnel = net.map(|net| Tunnel::open(net, address.clone()).map(Arc::new)).transpose();
        let tunnel = tunnel.map_err(|error| {
            ServerError::Config(format!(
                "cannot create a socket for port forwarding in TMPDIR: {error}"
            ))
        })?;
        if let Some(tunnel) = &tunnel {
            client = client.unix_socket(tunnel.socket());
        }
        if let Some(name) = endpoint.server_name.as_ref().filter(|_| base.scheme() == "https") {
            if tunnel.is_none() {
                let found = tokio::net::lookup_host(address).await;
                let found: Vec<SocketAddr> =
                    found.map_err(|error| unreachable_error(endpoint, &error))?.collect();
                client = client.resolve_to_addrs(name, &found);
            }
            if base.set_host(Some(name)).is_err() || base.domain().is_none() {
                return Err(ServerError::Config(format!("{name:?} is not a valid hostname")));
            }
        }
        let client = client.build().map_err(|error| ServerError::Config(cause(&error)))?;
        let (endpoint, product) = (endpoint.clone(), product.into());
        Ok(Self { client, base, endpoint, product, active_node: None, tunnel })
    }

    /// Returns a client that repeats requests that a load balancer routes to a node other than the
    /// active one.
    pub fn for_active_node(self) -> Self {
        Self { active_node: Some(Arc::default()), ..self }
    }

    pub fn address(&self) -> &str {
        &self.endpoint.address
    }

    /// Builds a request to a path under `/v1/`. Each path segment is taken literally.
    pub fn request(&self, method: Method, path: &str, token: Option<&Token>) -> ServerRequest<'_> {
        let request = self.request_at(method, &format!("/v1/{path}"));
        match (self.product, token) {
            (Some(Product::Vault), Some(token)) => request.header("x-vault-token", token),
            (Some(Product::Consul), Some(token)) => request.header("x-consul-token", token),
            _ => request,
        }
    }

    /// Builds a request to an absolute path, without a token.
    pub fn request_at(&self, method: Method, path: &str) -> ServerRequest<'_> {
        let mut url = self.base.clone();
        if let Ok(mut parts) = url.path_segments_mut() {
            parts.pop_if_empty().extend(path.split('/').skip(1));
        }
        let (headers, wait_limit) = (HeaderMap::new(), RESPONSE_TIMEOUT);
        let request = ServerRequest {
            server: self,
            is_repeatable: method == Method::GET || method == "LIST",
            method,
            url,
            headers,
            body: None,
            form: None,
            wait_limit,
        };
        match self.product {
            // Vault Proxy requires this header.
            Some(Product::Vault) => request.header("x-vault-request", "true"),
            Some(Product::Consul) | None => request,
        }
    }

    #[proto::boxed]
    pub async fn get(
        &self,
        path: &str,
        token: Option<&Token>,
    ) -> Result<ServerResponse, ServerError> {
        self.request(Method::GET, path, token).send().await
    }

    pub async fn post(
        &self,
        path: &str,
        token: Option<&Token>,
        body: &impl Serialize,
    ) -> Result<ServerResponse, ServerError> {
        self.request(Method::POST, path, token).json(body).send().await
    }

    /// Sends an unauthenticated GET with a short timeout.
    #[proto::boxed]
    pub async fn probe(&self, path: &str) -> Result<ServerResponse, ServerError> {
        self.request(Method::GET, path, None).short_timeout().send().await
    }

    async fn answer(&self, response: Response) -> Result<ServerResponse, ServerError> {
        let status = response.status();
        let location = response.headers().get(http::header::LOCATION);
        let location = location.and_then(|value| value.to_str().ok()?.parse().ok());
        let body = response.bytes().await.map_err(|error| self.connection_error(&error))?;
        Ok(ServerResponse {
            address: self.address().to_owned(),
            status,
            location,
            body: Zeroizing::new(body.into()),
        })
    }

    fn connection_error(&self, error: &reqwest::Error) -> ServerError {
        match self.tunnel.as_ref().and_then(|tunnel| tunnel.failure()) {
            Some(cause) => unreachable_error(&self.endpoint, &std::io::Error::other(cause)),
            None => unreachable_error(&self.endpoint, error),
        }
    }

    fn stalled(&self, what: &str, after: Duration) -> ServerError {
        let why = format!("{what} for {} s", after.as_secs());
        ServerError::Silent { address: self.address().to_owned(), why, is_pin_mismatch: false }
    }
}

/// Returns the innermost cause. The outer errors include the URL, which may contain a secret's
/// name.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    plain(&causes.last().map(ToString::to_string).unwrap_or_default())
}

fn unreachable_error(
    endpoint: &ServerEndpoint,
    error: &(dyn std::error::Error + 'static),
) -> ServerError {
    let address = endpoint.address.clone();
    let tls_error = proto::certificate_time::find_tls_error(error);
    let is_pin_mismatch = tls_error == Some(&tls_pinning::mismatch_error());
    match tls_trust::explain(error) {
        Some(why) => ServerError::Certificate { address, why },
        None => ServerError::Silent { address, why: cause(error), is_pin_mismatch },
    }
}

/// A request builder.
pub struct ServerRequest<'s> {
    server: &'s ServerClient,
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Option<Body>,
    form: Option<Form>,
    is_repeatable: bool,
    wait_limit: Duration,
}

impl ServerRequest<'_> {
    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        self.url.query_pairs_mut().append_pair(name, &value.to_string());
        self
    }

    pub fn bytes(self, body: Vec<u8>) -> Self {
        Self { body: Some(body.into()), ..self }
    }

    pub fn json(self, body: &impl Serialize) -> Self {
        self.bytes(serde_json::to_vec(body).unwrap_or_default())
    }

    /// Marks a write as safe to repeat even if it may have had an effect.
    pub fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    /// Closes the connection afterward, so that a load balancer that picks a node for each
    /// connection can route the next request to another node.
    pub fn closing_connection(self) -> Self {
        self.header("connection", "close")
    }

    /// Sets a short timeout.
    pub fn short_timeout(self) -> Self {
        Self { wait_limit: SHORT_TIMEOUT, ..self }
    }

    /// Sets the timeout.
    pub fn with_timeout(self, wait_limit: Duration) -> Self {
        Self { wait_limit, ..self }
    }

    /// Adds a header whose value is never logged.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        if let Ok(mut value) = HeaderValue::from_str(value) {
            value.set_sensitive(true);
            self.headers.insert(name, value);
        }
        self
    }

    /// Attaches a file as a multipart form field.
    pub fn file(self, field: &'static str, name: &'static str, bytes: Vec<u8>) -> Self {
        Self { form: Some(Form::new().part(field, Part::bytes(bytes).file_name(name))), ..self }
    }

    fn into_builder(self) -> RequestBuilder {
        let request = self.server.client.request(self.method, self.url).headers(self.headers);
        match self.form {
            Some(form) => request.multipart(form),
            None => request.body(self.body.unwrap_or_default()),
        }
    }

    /// Sends the request, and repeats it if it is meant for the active node and may have reached
    /// another node. A streamed body is sent only once.
    async fn dispatch(self, wait_limit: Option<Duration>) -> reqwest::Result<Response> {
        let (server, method, is_repeatable) =
            (self.server, self.method.clone(), self.is_repeatable);
        let mut request = self.into_builder();
        if let Some(wait_limit) = wait_limit {
            request = request.timeout(wait_limit);
        }
        let (mut attempt, mut timeouts, mut is_closing) = (0, TimeoutBudget::default(), false);
        while let Some((retry, copy)) = server.active_node.as_ref().zip(request.try_clone()) {
            attempt += 1;
            let began = Instant::now();
            let response = copy.send().await;
            timeouts.record(began);
            let status = response.as_ref().ok().map(Response::status);
            let after_outage = ActiveNodeRetry::outage_delay(status, attempt)
                .filter(|_| is_repeatable && !timeouts.is_spent());
            let after_standby = status.and_then(|status| retry.delay(&method, status, attempt));
            let Some(delay) = after_standby.or(after_outage) else { return response };
            drop(response);
            if !is_closing && status.is_none_or(|status| !status.is_client_error()) {
                is_closing = true;
                // A load balancer may have tied the connection to the wrong node.
                request = request.header("connection", "close");
            }
            tokio::time::sleep(delay).await;
        }
        request.send().await
    }

    #[proto::boxed]
    pub async fn send(self) -> Result<ServerResponse, ServerError> {
        let (server, wait_limit) = (self.server, self.wait_limit);
        let response = self.dispatch(Some(wait_limit)).await;
        server.answer(response.map_err(|error| server.connection_error(&error))?).await
    }

    /// Downloads a snapshot at full speed into a spool in `directory`.
    ///
    /// Closes the connection if the network or the local disk makes no progress for `stall`. A
    /// leader cannot step down while it is sending a snapshot, and a pending step-down blocks all
    /// later requests.
    #[proto::boxed]
    pub async fn download(
        self,
        directory: &Path,
        stall: Duration,
    ) -> Result<(HeaderMap, Arc<dyn SnapshotBytes>), ServerError> {
        let server = self.server;
        let mut spool = Spool::begin(directory).map_err(ServerError::Spool)?;
        let first = stall * FIRST_BYTE_STALLS;
        let response = timeout(first, self.dispatch(None)).await;
        let response = response.map_err(|_| server.stalled("no response", first))?;
        let mut response = response.map_err(|error| server.connection_error(&error))?;
        if response.status() != StatusCode::OK {
            let answer = timeout(stall, server.answer(response)).await;
            let answer = answer.map_err(|_| server.stalled("no response", stall))??.ok()?;
            return Err(answer.refusal("the response is not a snapshot"));
        }
        let headers = response.headers().clone();
        let (sender, mut chunks) = mpsc::channel::<bytes::Bytes>(CHUNKS_MAX);
        let writing = blocking(move || {
            while let Some(chunk) = chunks.blocking_recv() {
                spool.write_all(&chunk)?;
            }
            spool.finish()
        });
        let reading = async move {
            loop {
                let chunk = timeout(stall, response.chunk()).await;
                let chunk = chunk.map_err(|_| server.stalled("the download stalled", stall))?;
                let Some(chunk) = chunk.map_err(|error| server.connection_error(&error))? else {
                    return Ok(());
                };
                match timeout(stall, sender.send(chunk)).await {
                    Ok(Ok(())) => {}
                    // The writer reports why it stopped.
                    Ok(Err(_)) => return Ok(()),
                    Err(_) => return Err(ServerError::Spool(std::io::ErrorKind::TimedOut.into())),
                }
            }
        };
        let written = async { writing.await.map_err(ServerError::Spool) };
        let ((), bytes) = futures::future::try_join(reading, written).await?;
        Ok((headers, bytes))
    }

    /// Uploads a snapshot, provided that it is packaged exactly as this product writes it. Vault
    /// exits if an archive member is missing.
    #[proto::boxed]
    pub async fn upload(self, snapshot: &Snapshot) -> Result<ServerResponse, ServerError> {
        let exact = snapshot.require_exact(self.server.product.unwrap_or(snapshot.product));
        exact.map_err(|flaw| {
            ServerError::Config(format!("refusing to upload the snapshot: {flaw}"))
        })?;
        let mut attempt = 0;
        loop {
            attempt += 1;
            let from = snapshot.bytes().open().map_err(ServerError::Spool)?;
            let chunks = futures::stream::try_unfold(from, |mut from| {
                blocking(move || {
                    let mut chunk = Vec::new();
                    from.by_ref().take(CHUNK).read_to_end(&mut chunk)?;
                    Ok::<_, std::io::Error>((!chunk.is_empty()).then_some((chunk, from)))
                })
            });
            let request = Self {
                server: self.server,
                method: self.method.clone(),
                url: self.url.clone(),
                headers: self.headers.clone(),
                body: Some(Body::wrap_stream(chunks)),
                form: None,
                is_repeatable: false,
                wait_limit: UPLOAD_TIMEOUT,
            };
            let response = request.send().await?;
            match ActiveNodeRetry::redirect_delay(response.status, attempt) {
                Some(delay) if self.server.active_node.is_some() => tokio::time::sleep(delay).await,
                _ => return Ok(response),
            }
        }
    }
}
