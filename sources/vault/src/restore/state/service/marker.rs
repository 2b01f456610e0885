//! Detects OpenBao standbys that keep serving their old state after a full restore.
//!
//! A standby answers reads from caches of mounts, policies, identities and keys, which loading a
//! snapshot does not clear. An empty mount is therefore added just before the upload. The snapshot
//! removes it, so a node that still lists it has not reloaded its state.

use std::time::{Duration, Instant};

use http::Method;
use proto_types::env::{Random, SystemRandom};
use serde_json::{Value, json};
use source_http::{ServerClient, Token};

use crate::api::VaultNode;
use crate::restore::nodes::PAUSE;

pub(super) const PREFIX: &str = "strongroom-restore-";
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A mount that exists only until the snapshot is loaded.
pub(in super::super) struct ReloadMarker(String);

impl ReloadMarker {
    /// Adds the mount. Returns `None` if the token may not.
    pub(in super::super) async fn add(active: &ServerClient, token: &Token) -> Option<Self> {
        let path = format!("{PREFIX}{:08x}", SystemRandom.next_u64() >> 32);
        let mount = json!({"type": "kv", "description": "temporary marker of a full restore"});
        let answer = active.post(&format!("sys/mounts/{path}"), Some(token), &mount).await;
        answer.ok()?.status.is_success().then_some(Self(path))
    }

    /// Waits until every node lists the mount. Returns whether they all do.
    pub(in super::super) async fn reaches(&self, nodes: &[VaultNode], token: &Token) -> bool {
        let began = Instant::now();
        for node in nodes {
            loop {
                let answer = node.server.get("sys/mounts", Some(token)).await;
                let mounts: Value = answer.and_then(|it| it.json()).unwrap_or_default();
                if mounts["data"][format!("{}/", self.0)].is_object() {
                    break;
                }
                if began.elapsed() > REPLICATION_TIMEOUT {
                    return false;
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        true
    }

    /// Removes the mount after a failed upload. If that fails too, the next full restore removes it.
    pub(in super::super) async fn remove(self, active: &ServerClient, token: &Token) {
        let path = format!("sys/mounts/{}", self.0);
        let _ = active.request(Method::DELETE, &path, Some(token)).short_timeout().send().await;
    }
}
