//! Connects to ports of pods through the API server, like `kubectl port-forward`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};
use k8s_openapi::api::core::v1::Pod;
use proto::ApiError;
use proto::env::Connection;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::Mutex;

use super::kubeconfig::{self, KubeconfigLocation};
use super::{ApiFailure, KubeApi, RequestDescription};
use crate::{KubeConnection, api};

/// Minimum time between two loads of the kubeconfig, each of which may run a credential plugin.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// Limits an attempt that its caller has abandoned. It allows for an interactive credential plugin.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(300);

/// A port of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAddress {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) port: u16,
}

impl PodAddress {
    /// Parses `POD.NAMESPACE.svc:PORT`, the address of a Service that is named after its only pod.
    pub fn parse(address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let (pod, namespace) = host.strip_suffix(".svc")?.split_once('.')?;
        let port = port.parse().ok().filter(|_| is_dns_label(pod) && is_dns_label(namespace))?;
        Some(Self { namespace: namespace.to_owned(), pod: pod.to_owned(), port })
    }

    /// Returns the `kubectl` arguments that select the pod.
    pub fn kubectl_args(&self) -> String {
        format!("-n {} {}", self.namespace, self.pod)
    }
}

/// Returns whether `name` is a valid name for a namespace or a Service (RFC 1123).
pub fn is_dns_label(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) && name.trim_matches('-') == name
}

/// Returns whether this process runs in a pod.
pub fn is_in_pod() -> bool {
    let location = kubeconfig::find(&KubeConnection::default(), false, variable);
    location == Ok(KubeconfigLocation::Pod)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Resolves the defaults as `kubectl` does, to absolute kubeconfig paths and a context name. The
/// result does not depend on the working directory, the environment or the current context.
/// Returns `None` in a pod without a kubeconfig.
pub fn resolve_connection(given: &KubeConnection) -> Result<Option<KubeConnection>, ApiFailure> {
    let KubeconfigLocation::Files(files) = kubeconfig::find(given, true, variable)? else {
        return Ok(None);
    };
    let (file, what) = kubeconfig::read(&files)?;
    let unusable = |problem: String| ApiFailure::Config { what: what.clone(), problem };
    let context = given.context.clone().or(file.current_context).filter(|name| !name.is_empty());
    let context = context.ok_or_else(|| unusable("it has no current context".to_owned()))?;
    if !file.contexts.iter().any(|named| named.name == context) {
        return Err(unusable(format!("it has no context {context:?}")));
    }
    let files = files.iter().map(std::path::absolute).collect::<io::Result<Vec<_>>>();
    let list = files.and_then(|files| match &files[..] {
        [only] => Ok(only.clone()),
        _ => std::env::join_paths(files).map(Into::into).map_err(io::Error::other),
    });
    let list = list.map_err(|error| unusable(error.to_string()))?;
    Ok(Some(KubeConnection { kubeconfig: Some(list), context: Some(context) }))
}

/// Opens connections to the pods of one cluster. Clones share their credentials.
#[derive(Clone)]
pub struct PortForwarder {
    connection: KubeConnection,
    is_interactive: bool,
    /// The time of the last load of the kubeconfig, and its result.
    loaded: Arc<Mutex<(Instant, Result<KubeApi, ApiFailure>)>>,
}

impl PortForwarder {
    /// Loads the kubeconfig, and blocks until its credential plugin has finished, so that the
    /// plugin does not count against a connect timeout. If `is_interactive`, the plugin may prompt
    /// on the terminal. An unusable kubeconfig is reported by [`Self::connect`].
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    pub fn new(connection: KubeConnection, is_interactive: bool) -> Self {
        let api = load(&connection, is_interactive);
        Self { connection, is_interactive, loaded: Arc::new(Mutex::new((Instant::now(), api))) }
    }

    /// Connects to a pod. If nothing listens on the port, the first read fails.
    ///
    /// # Errors
    /// The error kind is `PermissionDenied` if the kubeconfig is unusable or not authorized.
    #[proto::boxed]
    pub async fn connect(&self, address: PodAddress) -> io::Result<Connection> {
        // A separate task outlives the caller's timeout. Otherwise, the token from a slow
        // credential plugin would be discarded on every attempt.
        let this = self.clone();
        let attempt = async move { this.attempt(&address).await };
        tokio::spawn(tokio::time::timeout(ATTEMPT_TIMEOUT, attempt)).await??
    }

    async fn attempt(&self, address: &PodAddress) -> io::Result<Connection> {
        let api = self.loaded.lock().await.1.clone();
        let failure = match async { forward(&api?, address).await }.await {
            Ok(stream) => return Ok(Connection::new(stream, None, None)),
            Err(failure) => failure,
        };
        if failure.is_connection_failure() {
            self.reload_if_due().await;
        }
        Err(describe(&failure, address, self.connection.context.as_deref().unwrap_or_default()))
    }

    /// Loads the kubeconfig again, because a long command can outlive its credentials.
    async fn reload_if_due(&self) {
        let mut loaded = self.loaded.lock().await;
        if loaded.0.elapsed() < RELOAD_INTERVAL {
            return;
        }
        let (connection, is_interactive) = (self.connection.clone(), self.is_interactive);
        if let Ok(api) =
            tokio::task::spawn_blocking(move || load(&connection, is_interactive)).await
        {
            *loaded = (Instant::now(), api);
        }
    }
}

fn load(connection: &KubeConnection, is_interactive: bool) -> Result<KubeApi, ApiFailure> {
    // These functions are async only because of a signature in `kube`. They block, and never yield.
    let api = match is_interactive {
        true => KubeApi::connect(connection).now_or_never(),
        false => KubeApi::connect_agent(connection).now_or_never(),
    };
    api.unwrap_or_else(|| {
        let problem = "it cannot be loaded synchronously".to_owned();
        Err(ApiFailure::Config { what: "the kubeconfig".to_owned(), problem })
    })
}

pub(super) async fn forward(
    api: &KubeApi,
    address: &PodAddress,
) -> Result<ForwardedStream, ApiFailure> {
    let PodAddress { namespace, pod, port } = address;
    let request = RequestDescription { verb: "get", resource: "pods/portforward".to_owned() };
    let pods = ::kube::Api::<Pod>::namespaced(api.client().clone(), namespace);
    let forwarder = pods.portforward(pod, &[*port]).await;
    // The forwarder's task runs until the stream is dropped.
    let mut forwarder = forwarder.map_err(|error| api::failure_of(error, &request))?;
    let (Some(data), Some(error)) = (forwarder.take_stream(*port), forwarder.take_error(*port))
    else {
        return Err(ApiFailure::Answer(format!("no stream for port {port}")));
    };
    Ok(ForwardedStream { address: address.clone(), data, error: error.boxed().fuse() })
}

/// Explains why a port forward could not be opened.
fn describe(failure: &ApiFailure, address: &PodAddress, context: &str) -> io::Error {
    use io::ErrorKind::{Other, PermissionDenied};
    const OTHER_KUBECONFIG: &str =
        "; to use another one, run `strongroom login --kubeconfig FILE --context NAME`";
    let PodAddress { namespace, pod, .. } = address;
    let (kind, cause) = match failure {
        ApiFailure::Forbidden { .. } => (
            PermissionDenied,
            format!(
                "no permission: ask for `get` and `create` on pods/portforward in namespace \
                 {namespace}"
            ),
        ),
        ApiFailure::Config { .. } => (PermissionDenied, format!("{failure}{OTHER_KUBECONFIG}")),
        ApiFailure::Unauthenticated(_) => (PermissionDenied, failure.to_string()),
        ApiFailure::NotFound => (Other, "the pod does not exist or has not started".to_owned()),
        ApiFailure::Invalid(message) | ApiFailure::Failed(message) => {
            (Other, format!("the pod is not running, or its node is unreachable ({message})"))
        }
        _ => (Other, failure.to_string()),
    };
    let message = format!("port forwarding to pod {namespace}/{pod} in context {context} failed");
    let error = ApiError::new(failure.code(), cause).with_flags_in(OTHER_KUBECONFIG);
    io::Error::new(kind, error.during(&message))
}

/// The data of a port forward. The container runtime reports errors on a separate channel, and may
/// leave the data channel open.
pub(super) struct ForwardedStream {
    address: PodAddress,
    data: DuplexStream,
    error: Fuse<BoxFuture<'static, Option<String>>>,
}

impl ForwardedStream {
    /// Fails if the container runtime has reported an error.
    fn check_error(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Poll::Ready(Some(message)) = self.error.poll_unpin(cx) else { return Ok(()) };
        let PodAddress { namespace, pod, port } = &self.address;
        let cause = match message.contains("connection refused") {
            true => format!("nothing listens on port {port}; check the pod's log"),
            false => message,
        };
        Err(io::Error::other(format!("port forwarding to pod {namespace}/{pod} failed: {cause}")))
    }
}

impl AsyncRead for ForwardedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.data).poll_read(cx, buf);
        // Deliver the data first: it may be a TLS alert that explains the error.
        if buf.filled().len() == before {
            self.check_error(cx)?;
        }
        read
    }
}

impl AsyncWrite for ForwardedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.data).poll_write(cx, buf));
        if written.is_err() {
            self.check_error(cx)?;
        }
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.data).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.data).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn address() -> PodAddress {
        PodAddress::parse("sr-0.backup.svc:7401").unwrap()
    }

    /// Writes a kubeconfig whose credential plugin appends a line to `runs` on each run.
    fn write_kubeconfig(directory: &Path, server: &str) -> KubeConnection {
        let credential = r#"{"kind": "ExecCredential", "status": {"token": "t"}}"#;
        let script = format!("echo >> {}/runs; echo '{credential}'", directory.display());
        let exec = serde_json::json!({
            "apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script]
        });
        let file = serde_json::json!({
            "current-context": "hub",
            "contexts": [{"name": "hub", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": server}}],
            "users": [{"name": "u", "user": {"exec": exec}}],
        });
        let path = directory.join("kubeconfig");
        std::fs::write(&path, file.to_string()).unwrap();
        KubeConnection { kubeconfig: Some(path), context: None }
    }

    #[test]
    fn only_per_pod_service_addresses_are_parsed() {
        let expected = PodAddress { namespace: "backup".into(), pod: "sr-0".into(), port: 7401 };
        assert_eq!(address(), expected);
        for other in ["a.svc:1", "a.b.c.svc:1", "a.b.svc.cluster.local:1", "a/x.b.svc:1", "a.b.svc"]
        {
            assert_eq!(PodAddress::parse(other), None, "{other}");
        }
    }

    #[test]
    fn resolving_names_the_current_context() {
        let directory = tempfile::tempdir().unwrap();
        let mut given = write_kubeconfig(directory.path(), "http://unused.invalid");
        assert_eq!(resolve_connection(&given).unwrap().unwrap().context.as_deref(), Some("hub"));
        given.context = Some("typo".to_owned());
        assert!(
            resolve_connection(&given).unwrap_err().to_string().contains("no context \"typo\"")
        );
    }

    #[tokio::test]
    async fn plugin_runs_once_and_refusals_name_the_cause() {
        proto::tls::install_crypto_provider();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let forwarder = PortForwarder::new(write_kubeconfig(directory.path(), &server), false);
        let runs = || std::fs::read(directory.path().join("runs")).unwrap().len();
        assert_eq!(runs(), 1);
        for (code, message, expected) in [
            (403, r#"User "u" cannot get resource "pods/portforward""#, "`create` on pods/portf"),
            (404, "pods not found", "the pod does not exist"),
            (400, "pod sr-0 does not have a host assigned", "the pod is not running"),
        ] {
            let serve = async {
                let (mut client, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(client.read_u8().await.unwrap());
                }
                assert!(
                    request.starts_with(b"GET /api/v1/namespaces/backup/pods/sr-0/portforward")
                );
                let body =
                    serde_json::json!({"status": "Failure", "code": code, "message": message});
                let response = format!("HTTP/1.1 {code} No\r\nconnection: close\r\n\r\n{body}");
                client.write_all(response.as_bytes()).await.unwrap();
            };
            let (result, ()) = tokio::join!(forwarder.connect(address()), serve);
            let error = result.err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(runs(), 1);
    }

    #[tokio::test]
    async fn runtime_error_ends_an_open_stream_after_its_data() {
        let (data, mut pod) = tokio::io::duplex(16);
        let error = std::future::ready(Some("dial: connection refused".to_owned())).boxed().fuse();
        let mut stream = ForwardedStream { address: address(), data, error };
        pod.write_all(b"x").await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'x');
        let error = stream.read_u8().now_or_never().unwrap().unwrap_err();
        assert!(error.to_string().contains("nothing listens on port 7401"), "{error}");
    }
}
