//! Fault-injecting proxy for a real Kubernetes API server.
//!
//! It simulates behavior that the server cannot produce on demand, and forwards all other requests
//! unchanged. Injected responses use the real server's wording. Dry runs change nothing, so they are
//! neither recorded nor subject to faults.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use ::kube::Client;
use ::kube::client::Body;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::servers::kube::KubeServer;

/// A fault to apply to a request instead of forwarding it unchanged.
#[derive(Debug, Clone)]
pub enum KubeProxyFault {
    /// Responds with this status code and a JSON or plain-text body.
    Refuse(u16, Value),
    /// Starts a watch that reports that its resource version is too old.
    ExpiredWatch,
    /// Delays the request until the test notifies it.
    Held(Arc<Notify>),
    /// Forwards the request, and replaces the first string with the second in the response.
    Replace(String, String),
}

impl KubeProxyFault {
    /// Returns the server's response to a list request whose continue token has expired.
    pub fn expired_token() -> Self {
        let message = "The provided continue parameter is too old to display a consistent list \
                       result. You can start a new list without the continue parameter.";
        Self::Refuse(410, status(410, "Expired", message))
    }
}

fn status(code: u16, reason: &str, message: &str) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code})
}

struct KubeFaultRule {
    parts: Vec<String>,
    /// Number of matching requests to forward before the fault applies.
    passing: usize,
    left: usize,
    fault: KubeProxyFault,
}

struct KubeProxyState {
    client: Client,
    rules: Mutex<Vec<KubeFaultRule>>,
    rewrites: Mutex<Vec<(String, String)>>,
    forgotten: Mutex<Vec<http::HeaderName>>,
    seen: Mutex<Vec<String>>,
}

/// A running proxy. It stops with the test's runtime.
pub struct KubeProxy {
    address: String,
    directory: PathBuf,
    state: Arc<KubeProxyState>,
    cut: watch::Sender<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KubeProxy {
    /// Starts a proxy that forwards requests as the server's admin.
    pub async fn start(server: &KubeServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it listens").to_string();
        let state = Arc::new(KubeProxyState {
            client: server.client().clone(),
            rules: Mutex::default(),
            rewrites: Mutex::default(),
            forgotten: Mutex::default(),
            seen: Mutex::default(),
        });
        let (cut, cuts) = watch::channel(());
        let serving = state.clone();
        tokio::spawn(async move {
            loop {
                let Ok((socket, _)) = listener.accept().await else { continue };
                let (state, mut cuts) = (serving.clone(), cuts.clone());
                cuts.mark_unchanged();
                tokio::spawn(async move {
                    let answer = hyper::service::service_fn(move |request| {
                        let state = state.clone();
                        async move { state.answer(request).await }
                    });
                    let builder = Builder::new(TokioExecutor::new());
                    let serving = builder.serve_connection(TokioIo::new(socket), answer);
                    tokio::select! {
                        // Connection errors are for the client to handle.
                        _ = serving => {}
                        _ = cuts.changed() => {}
                    }
                });
            }
        });
        Self { address, directory: server.directory().to_owned(), state, cut }
    }

    /// Returns the kubeconfig path, which all proxies of one server share.
    pub fn kubeconfig_path(&self) -> PathBuf {
        self.directory.join("proxy.kubeconfig")
    }

    /// Writes a kubeconfig that points to this proxy and returns its path.
    pub fn kubeconfig(&self) -> PathBuf {
        let path = self.kubeconfig_path();
        let text = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", self.address)}}],
            "users": [{"name": "proxy", "user": {}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "proxy"}}],
        });
        std::fs::write(&path, text.to_string()).expect("a file can be made");
        path
    }

    /// Applies `fault` to the next `times` requests that contain all of `parts`, such as `GET`,
    /// `/configmaps` or `watch=`. A part that ends with `$` must match at the end.
    pub fn add(&self, parts: &[&str], times: usize, fault: KubeProxyFault) {
        self.add_after(0, parts, times, fault);
    }

    /// Like `add`, but forwards the first `passing` matching requests unchanged.
    pub fn add_after(&self, passing: usize, parts: &[&str], times: usize, fault: KubeProxyFault) {
        let parts = parts.iter().map(|part| (*part).to_owned()).collect();
        lock(&self.state.rules).push(KubeFaultRule { parts, passing, left: times, fault });
    }

    /// Replaces `from` with `to` in the path and query of all later requests.
    pub fn rewrite(&self, from: &str, to: &str) {
        lock(&self.state.rewrites).push((from.to_owned(), to.to_owned()));
    }

    /// Strips a header from all later requests. Without `accept`, the server responds like an older
    /// one that lacks the requested format.
    pub fn strip_header(&self, header: http::HeaderName) {
        lock(&self.state.forgotten).push(header);
    }

    /// Closes all connections.
    pub fn cut(&self) {
        self.cut.send_replace(());
    }

    /// Returns the requests so far that contain all of `parts`, as `METHOD /path?query`.
    pub fn seen(&self, parts: &[&str]) -> Vec<String> {
        let has_all = |line: &&String| parts.iter().all(|part| line.contains(part));
        lock(&self.state.seen).iter().filter(has_all).cloned().collect()
    }
}

impl KubeProxyState {
    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Body>, ::kube::Error> {
        let mut request = buffer_request(request).await?;
        let line = format!("{} {}", request.method(), request.uri());
        // A deletion has its options in the body.
        let is_dry_run = line.contains("dryRun=All")
            || line.starts_with("DELETE")
                && String::from_utf8_lossy(request.body()).contains("dryRun");
        let fault = if is_dry_run {
            None
        } else {
            lock(&self.seen).push(line.clone());
            let mut rules = lock(&self.rules);
            let mut rules = rules.iter_mut();
            let has = |part: &String| {
                part.strip_suffix('$')
                    .map_or_else(|| line.contains(part), |end| line.ends_with(end))
            };
            let rule = rules.find(|rule| rule.left > 0 && rule.parts.iter().all(has));
            rule.and_then(|rule| {
                if rule.passing > 0 {
                    rule.passing -= 1;
                    return None;
                }
                rule.left -= 1;
                Some(rule.fault.clone())
            })
        };
        let mut uri = request.uri().to_string();
        for (from, to) in lock(&self.rewrites).iter() {
            uri = uri.replace(from, to);
        }
        *request.uri_mut() = uri.parse().expect("still an address");
        // The `Host` header names the proxy, not the server.
        request.headers_mut().remove(http::header::HOST);
        for header in lock(&self.forgotten).iter() {
            request.headers_mut().remove(header);
        }
        match fault {
            None => self.client.send(request.map(Body::from)).await,
            Some(KubeProxyFault::Held(release)) => {
                release.notified().await;
                self.client.send(request.map(Body::from)).await
            }
            Some(KubeProxyFault::Refuse(code, Value::String(text))) => Ok(json_answer(code, &text)),
            Some(KubeProxyFault::Refuse(code, body)) => Ok(json_answer(code, &body.to_string())),
            Some(KubeProxyFault::ExpiredWatch) => {
                let message = "too old resource version: 1 (2)";
                let event = json!({"type": "ERROR", "object": status(410, "Expired", message)});
                Ok(json_answer(200, &format!("{event}\n")))
            }
            Some(KubeProxyFault::Replace(from, to)) => {
                // Text replacement needs a JSON response rather than protobuf.
                let is_binary = |accept: &http::HeaderValue| {
                    accept.to_str().is_ok_and(|accept| accept.contains("protobuf"))
                };
                if request.headers().get(http::header::ACCEPT).is_some_and(is_binary) {
                    request.headers_mut().remove(http::header::ACCEPT);
                }
                let text = self.client.request_text(request).await?;
                Ok(json_answer(200, &text.replace(&from, &to)))
            }
        }
    }
}

/// Buffers a request body. Requests are small, whereas responses are streamed.
async fn buffer_request(request: Request<Incoming>) -> Result<Request<Vec<u8>>, ::kube::Error> {
    let (parts, body) = request.into_parts();
    let body = body.collect().await.map_err(::kube::Error::HyperError)?;
    Ok(Request::from_parts(parts, body.to_bytes().to_vec()))
}

fn json_answer(code: u16, text: &str) -> Response<Body> {
    let mut answer = Response::builder().status(code).header("content-type", "application/json");
    if code == 429 {
        // API Priority and Fairness sets this header.
        answer = answer.header("retry-after", "1");
    }
    answer.body(Body::from(text.as_bytes().to_vec())).expect("an answer")
}
