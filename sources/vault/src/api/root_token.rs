//! Asks Vault whether it accepts a root token.

use std::sync::{Arc, Mutex};

use proto_types::{Sha256, lock};
use serde_json::Value;
use source_http::{ServerClient, ServerError, Token};
use vault_format::Snapshot;

use super::VaultEndpoints;

/// Returns a token's properties, or `None` if Vault rejects it.
pub(crate) async fn look_up(
    server: &ServerClient,
    token: &Token,
) -> Result<Option<Value>, ServerError> {
    match server.get("auth/token/lookup-self", Some(token)).await?.json::<Value>() {
        Err(error) if error.is_forbidden() => Ok(None),
        answer => answer.map(|mut answer| Some(answer["data"].take())),
    }
}

/// Checks the root token of a Vault whose snapshots the agent cannot decrypt. Many sites alert on
/// every use of a root token, so an answer is kept until a snapshot shows that root tokens changed.
#[derive(Debug, Clone, Default)]
pub(crate) struct RootTokenCheck(Arc<Mutex<Option<CachedAnswer>>>);

/// A digest of the token and of Vault's root tokens, and whether Vault rejected the token.
type CachedAnswer = ([u8; 32], bool);

impl RootTokenCheck {
    /// Returns whether Vault is known to reject `token`.
    pub(crate) async fn is_revoked(
        &self,
        nodes: &VaultEndpoints,
        token: &Token,
        snapshot: &Snapshot,
    ) -> bool {
        let tokens = snapshot.root_tokens_fingerprint().to_be_bytes();
        let question = Sha256::digest_parts(&[&tokens, token.as_bytes()]);
        if let Some((_, is_revoked)) = lock(&self.0).filter(|(asked, _)| *asked == question) {
            return is_revoked;
        }
        let Ok(node) = nodes.any_unsealed().await else { return false };
        let Ok(found) = look_up(&node.server, token).await else { return false };
        // A token from `token create` has a lease, so the fingerprint does not cover it.
        if found.as_ref().is_none_or(|token| token["path"] == "auth/token/root") {
            *lock(&self.0) = Some((question, found.is_none()));
        }
        found.is_none()
    }
}
