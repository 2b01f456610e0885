//! What stands before a node of Vault: passes everything on, and hands a test the snapshots that it asks for while they
//! are on their way.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::ports::Port;
use crate::web::{self, Answer, Parts};

/// An answer of which the server has said 200, and the client has heard nothing else.
pub struct Flowing {
    /// What the server sends.
    pub from: reqwest::Response,
    /// What the client gets.
    pub to: Parts,
}

impl Flowing {
    /// Passes on one part; says whether there was one.
    pub async fn step(&mut self) -> bool {
        match self.from.chunk().await.map_err(std::io::Error::other).transpose() {
            Some(part) => part.is_ok() & self.to.send(part).await.is_ok(),
            None => false,
        }
    }

    /// Passes on the rest.
    pub async fn pass(mut self) {
        while self.step().await {}
    }
}

#[derive(Default)]
struct Seen {
    /// Each for a path.
    waiting: Vec<(String, oneshot::Sender<Flowing>)>,
    /// Method and path of each call about snapshots.
    calls: Vec<String>,
    /// What is answered in Vault's place to whoever restores.
    refuses_restores: bool,
}

/// What all fronts of one Vault share.
#[derive(Clone, Default)]
pub struct Tap(Arc<Mutex<Seen>>);

impl Tap {
    fn seen(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next snapshot that nobody has asked for yet.
    #[must_use]
    pub fn next(&self) -> oneshot::Receiver<Flowing> {
        self.next_read("sys/storage/raft/snapshot")
    }

    /// The same of any other answer to GET.
    #[must_use]
    pub fn next_read(&self, path: &str) -> oneshot::Receiver<Flowing> {
        let (sender, receiver) = oneshot::channel();
        self.seen().waiting.push((format!("/v1/{path}"), sender));
        receiver
    }

    /// The calls about snapshots since this was last asked, as `GET snapshot`.
    #[must_use]
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.seen().calls)
    }

    /// Has restores fail as those do whose body comes too slowly.
    pub fn refuse_restores(&self, refuses: bool) {
        self.seen().refuses_restores = refuses;
    }

    pub(super) async fn serve(&self, port: &Port, node: &Port) -> AbortOnDropHandle<()> {
        let (tap, client, node) = (self.clone(), web::client(None), node.address());
        web::serve(port, move |request| tap.clone().pass(client.clone(), node.clone(), request))
            .await
    }

    async fn pass(
        self,
        client: reqwest::Client,
        node: String,
        request: http::Request<Bytes>,
    ) -> Option<Answer> {
        let (head, body) = request.into_parts();
        let of_snapshots = head.uri.path().strip_prefix("/v1/sys/storage/raft/");
        let of_snapshots = of_snapshots.filter(|rest| rest.starts_with("snapshot"));
        if let Some(path) = of_snapshots {
            let mut seen = self.seen();
            seen.calls.push(format!("{} {path}", head.method));
            if seen.refuses_restores && head.method != "GET" {
                return Some(web::whole(500, r#"{"errors":["read tcp: i/o timeout"]}"#));
            }
        }
        let mut request =
            client.request(head.method.clone(), format!("http://{node}{}", head.uri)).body(body);
        if let Some(token) = head.headers.get("x-vault-token") {
            request = request.header("x-vault-token", token);
        }
        let from = request.send().await.ok()?;
        let (mut answer, to) = web::flowing(from.status().as_u16());
        for name in ["content-type", "location"] {
            answer.headers_mut().extend(
                from.headers()
                    .get(name)
                    .map(|value| (http::HeaderName::from_static(name), value.clone())),
            );
        }
        let is_read = head.method == "GET" && from.status() == 200;
        let (flowing, waiting) = (Flowing { from, to }, &mut self.seen().waiting);
        match waiting.iter().position(|(path, _)| is_read && path == head.uri.path()) {
            Some(test) => drop(waiting.remove(test).1.send(flowing)),
            None => drop(tokio::spawn(flowing.pass())),
        }
        Some(answer)
    }
}
