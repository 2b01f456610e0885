//! The steps of a full restore that keep the nodes connected while their Raft TLS key is replaced.

use std::time::{Duration, Instant};

use backup::progress::Progress;
use backup::restore::RestoreError;
use serde_json::{Value, json};
use source_http::Token;

use super::{FullVaultRestore, InitialVaultState, SETTLE_TIMEOUT};
use crate::restore::nodes::{self, NodeWait, PAUSE};
use crate::restore::stuck_nodes;

/// How long to wait for voters. By default, autopilot promotes a node within 20 seconds.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to try to seal and unseal a node.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(30);

impl FullVaultRestore<'_> {
    /// Returns whether the snapshot replaces the data of another Vault, or of a temporary one.
    pub(super) fn replaces_other_vault(&self) -> bool {
        !matches!(&self.start, InitialVaultState::Serving(it) if it.is_same == Some(true))
    }

    /// Waits for nodes that have just joined to become voters. The leader switches keys without
    /// waiting for the others, which then never receive the snapshot.
    pub(super) async fn wait_for_voters(&self, token: &Token, progress: &dyn Progress) {
        let has_nonvoter = async || {
            let server = self.connection.nodes.active().await.ok()?.server;
            let answer = server.get("sys/storage/raft/configuration", Some(token)).await.ok()?;
            let found: Value = answer.json().ok()?;
            Some(
                found["data"]["config"]["servers"]
                    .as_array()?
                    .iter()
                    .any(|it| it["voter"] == false),
            )
        };
        let (began, mut has_reported) = (Instant::now(), false);
        while began.elapsed() < PROMOTION_TIMEOUT && has_nonvoter().await == Some(true) {
            if !std::mem::replace(&mut has_reported, true) {
                let seconds = PROMOTION_TIMEOUT.as_secs();
                progress
                    .on_wait(&format!("for all Vault nodes to become voters (up to {seconds} s)"));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// With auto-unseal, makes the only node that has data load the snapshot's Raft TLS key, which
    /// the other nodes receive when they join. Sealing and unsealing it does that, but a step-down
    /// does not. Returns whether it succeeded, which takes recovery keys and a privileged token.
    pub(super) async fn reload_raft_key(
        &mut self,
        progress: &dyn Progress,
    ) -> Result<bool, RestoreError> {
        let has_data = |at: &usize| !stuck_nodes::is_empty(&self.nodes[*at].seal_status);
        let with_data: Vec<usize> = (0..self.nodes.len()).filter(has_data).collect();
        let (&[at], 2..) = (&with_data[..], self.nodes.len()) else { return Ok(false) };
        let wait = NodeWait::new(SETTLE_TIMEOUT, progress);
        nodes::wait_until_serving(&mut self.nodes[at..=at], &[], &wait).await?;
        let (node, keys) = (&mut self.nodes[at], &self.keys.recovery_keys_hex);
        if keys.len() < usize::from(node.seal_status.threshold.max(1)) {
            return Ok(false);
        }
        let began = Instant::now();
        while began.elapsed() < RESEAL_TIMEOUT {
            if node.refresh().await.is_ok_and(|status| status.sealed) {
                let submitted = nodes::submit_keys(node, keys, node.seal_status.threshold).await;
                return Ok(submitted.unwrap_or(false));
            }
            let mut is_forbidden = true;
            for token in self.connection.tokens_after() {
                let answer = node.server.post("sys/seal", Some(token), &json!({})).await;
                is_forbidden = answer.and_then(|it| it.ok()).is_err_and(|it| it.is_forbidden());
                if !is_forbidden {
                    break;
                }
            }
            if is_forbidden {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(false)
    }
}
