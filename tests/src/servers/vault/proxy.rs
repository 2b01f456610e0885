//! A proxy in front of a Vault node. It forwards all requests, and lets a test intercept snapshot
//! downloads in flight.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::host::ports::Port;
use crate::servers::http_helpers::{self, ResponseBodySender, StreamedHttpResponse};

/// An intercepted response with status 200, whose body has not been forwarded to the client yet.
pub struct InterceptedResponse {
    /// The response from the server.
    pub from: reqwest::Response,
    /// Sender for the body that the client receives.
    pub to: ResponseBodySender,
}

impl InterceptedResponse {
    /// Forwards one chunk. Returns whether a chunk was forwarded.
    pub async fn forward_chunk(&mut self) -> bool {
        match self.from.chunk().await.map_err(std::io::Error::other).transpose() {
            Some(part) => part.is_ok() & self.to.send(part).await.is_ok(),
            None => false,
        }
    }

    /// Forwards the rest of the body.
    pub async fn forward_all(mut self) {
        while self.forward_chunk().await {}
    }
}

#[derive(Default)]
struct VaultInterceptorState {
    /// Pending interceptions, each with its request path.
    waiting: Vec<(String, oneshot::Sender<InterceptedResponse>)>,
    /// Method and path of each snapshot request.
    calls: Vec<String>,
    /// Whether the proxy fails restore requests instead of forwarding them.
    refuses_restores: bool,
}

/// Handle to the state that all proxies of one Vault cluster share.
#[derive(Clone, Default)]
pub struct VaultInterceptor(Arc<Mutex<VaultInterceptorState>>);

impl VaultInterceptor {
    fn state(&self) -> std::sync::MutexGuard<'_, VaultInterceptorState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Intercepts the next snapshot download that has not started yet.
    pub fn intercept_snapshot(&self) -> oneshot::Receiver<InterceptedResponse> {
        self.intercept_read("sys/storage/raft/snapshot")
    }

    /// Intercepts the next successful GET response for `path`.
    pub fn intercept_read(&self, path: &str) -> oneshot::Receiver<InterceptedResponse> {
        let (sender, receiver) = oneshot::channel();
        self.state().waiting.push((format!("/v1/{path}"), sender));
        receiver
    }

    /// Returns and clears the recorded snapshot requests, formatted like `GET snapshot`.
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state().calls)
    }

    /// Makes restores fail with the error that Vault returns when the body arrives too slowly.
    pub fn refuse_restores(&self, refuses: bool) {
        self.state().refuses_restores = refuses;
    }

    pub(super) async fn serve(&self, port: &Port, node: &Port) -> AbortOnDropHandle<()> {
        let (tap, client, node) = (self.clone(), http_helpers::client(None), node.address());
        http_helpers::serve(port, move |request| {
            tap.clone().proxy_request(client.clone(), node.clone(), request)
        })
        .await
    }

    async fn proxy_request(
        self,
        client: reqwest::Client,
        node: String,
        request: http::Request<Bytes>,
    ) -> Option<StreamedHttpResponse> {
        let (head, body) = request.into_parts();
        let of_snapshots = head.uri.path().strip_prefix("/v1/sys/storage/raft/");
        let of_snapshots = of_snapshots.filter(|rest| rest.starts_with("snapshot"));
        if let Some(path) = of_snapshots {
            let mut seen = self.state();
            seen.calls.push(format!("{} {path}", head.method));
            if seen.refuses_restores && head.method != "GET" {
                return Some(http_helpers::complete_response(
                    500,
                    r#"{"errors":["read tcp: i/o timeout"]}"#,
                ));
            }
        }
        let mut request =
            client.request(head.method.clone(), format!("http://{node}{}", head.uri)).body(body);
        for name in ["x-vault-token", "x-vault-no-request-forwarding"] {
            if let Some(value) = head.headers.get(name) {
                request = request.header(name, value);
            }
        }
        let from = request.send().await.ok()?;
        let (mut answer, to) = http_helpers::streaming_response(from.status().as_u16());
        for name in ["content-type", "location"] {
            answer.headers_mut().extend(
                from.headers()
                    .get(name)
                    .map(|value| (http::HeaderName::from_static(name), value.clone())),
            );
        }
        let is_read = head.method == "GET" && from.status() == 200;
        let (flowing, waiting) = (InterceptedResponse { from, to }, &mut self.state().waiting);
        match waiting.iter().position(|(path, _)| is_read && path == head.uri.path()) {
            Some(test) => drop(waiting.remove(test).1.send(flowing)),
            None => drop(tokio::spawn(flowing.forward_all())),
        }
        Some(answer)
    }
}
