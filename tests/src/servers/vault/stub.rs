//! A stub Vault server that reports whatever status a test configures and serves arbitrary bytes as
//! a snapshot.

use std::io::{self, BufWriter, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::host::ports::Port;
use crate::servers::http_helpers::{self, ResponseBodySender, StreamedHttpResponse};

/// Writes a snapshot.
pub type StubSnapshotWriter = Arc<dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync>;

/// The stub's behavior.
pub struct VaultStubBehavior {
    /// Generates the snapshot to serve.
    pub snapshot: StubSnapshotWriter,
    /// Whether the stub loses leadership and is reelected with every snapshot.
    pub is_reelected: bool,
    /// Whether the stub claims to be the leader but rejects all writes.
    pub is_deposed: bool,
    /// Whether the stub accepts canary writes, which never appear in its snapshots.
    pub takes_canaries: bool,
    /// Number of snapshot requests received.
    pub asked: u64,
}

/// A stub server that runs until it is dropped.
pub struct VaultStub {
    port: Port,
    behavior: Arc<Mutex<VaultStubBehavior>>,
    _serving: AbortOnDropHandle<()>,
}

struct ResponseBodyWriter(ResponseBodySender);

impl Write for ResponseBodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a snapshot writer that writes these bytes.
pub fn fixed_snapshot(bytes: Vec<u8>) -> StubSnapshotWriter {
    Arc::new(move |to| to.write_all(&bytes))
}

fn answer(behavior: &mut VaultStubBehavior, path: &str) -> StreamedHttpResponse {
    let term = if behavior.is_reelected { behavior.asked } else { 0 };
    let body = match path {
        "/v1/sys/seal-status" => {
            json!({"initialized": true, "sealed": false, "storage_type": "raft"})
        }
        "/v1/sys/leader" => json!({"is_self": true, "active_time": term.to_string()}),
        "/v1/sys/storage/raft/snapshot" => {
            behavior.asked += 1;
            let ((answer, parts), write) =
                (http_helpers::streaming_response(200), behavior.snapshot.clone());
            tokio::task::spawn_blocking(move || {
                write(&mut BufWriter::with_capacity(256 << 10, ResponseBodyWriter(parts)))
            });
            return answer;
        }
        _ if behavior.is_deposed => {
            return http_helpers::complete_response(
                500,
                r#"{"errors":["failed to write: node is not the leader"]}"#,
            );
        }
        _ if path.starts_with("/v1/cubbyhole/") && behavior.takes_canaries => json!({}),
        _ => return http_helpers::complete_response(403, r#"{"errors":["permission denied"]}"#),
    };
    http_helpers::complete_response(200, body.to_string())
}

impl VaultStub {
    /// Starts a stub that stays the leader and denies cubbyhole access.
    pub async fn start(snapshot: StubSnapshotWriter) -> Self {
        let behavior = VaultStubBehavior {
            snapshot,
            is_reelected: false,
            is_deposed: false,
            takes_canaries: false,
            asked: 0,
        };
        let (port, behavior) = (Port::reserve(), Arc::new(Mutex::new(behavior)));
        let shared = behavior.clone();
        let serving = http_helpers::serve(&port, move |request| {
            let mut behavior = shared.lock().unwrap_or_else(PoisonError::into_inner);
            std::future::ready(Some(answer(&mut behavior, request.uri().path())))
        });
        Self { _serving: serving.await, port, behavior }
    }

    /// Returns the stub's URL.
    pub fn address(&self) -> String {
        format!("http://{}", self.port.address())
    }

    /// Locks the stub's behavior for reading or changing.
    pub fn behavior(&self) -> MutexGuard<'_, VaultStubBehavior> {
        self.behavior.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
