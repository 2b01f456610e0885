//! The steps of a full restore that modify Vault: unsealing, initialization and the snapshot
//! upload.

use std::time::{Duration, Instant};

use http::Method;
use point::restore::{RestoreAction, RestoreError};
use proto_types::Code;
use source_http::{ServerError, SnapshotAttemptError, SnapshotRetryPolicy, Token, refusal};

use super::{FullVaultRestore, InitialVaultState, SETTLE_TIMEOUT};
use crate::api::{Canary, FORCE, VaultEndpoints};
use crate::key_file::KeyFile;
use crate::restore::nodes::{self, PAUSE};
use crate::restore::preflight::{self, READ_TIMEOUT_REMEDY};
use crate::restore::private_file::PendingKeyFile;

/// How long to wait for a sealed Vault to unseal. The right keys may not be available.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait after an upload. Vault pauses for five seconds after it loads a snapshot.
const POST_UPLOAD_DELAY: Duration = Duration::from_secs(8);

/// Returns whether the leader accepts the root token stored with these keys.
pub(super) async fn accepts_root_token(
    nodes: &VaultEndpoints,
    keys: &KeyFile,
) -> Result<bool, SnapshotAttemptError> {
    let token = Token::new(keys.root_token.clone().unwrap_or_default());
    match nodes.active().await?.server.get("auth/token/lookup-self", Some(&token)).await?.ok() {
        Err(error) if error.is_forbidden() => Ok(false),
        known => Ok(known.map(|_| true)?),
    }
}

impl FullVaultRestore<'_> {
    /// Unseals Vault with the available keys, and plans again.
    pub(super) async fn unseal(&mut self) -> Result<(), RestoreError> {
        let mut seal = self.past.outline.seal.clone();
        seal.threshold = self.nodes.iter().map(|node| node.standing.threshold).max().unwrap_or(1);
        let given = KeyFile::new(&seal, &self.vault.keys.shares, &self.vault.keys, None);
        let mut before = self.keys_before().unwrap_or_default();
        before.unseal_threshold = seal.threshold;
        nodes::wait_until_serving(&mut self.nodes, &[&self.keys, &given, &before], UNSEAL_TIMEOUT).await.map_err(|error| {
            let remedy = "pass this Vault's current unseal keys with --vault-keys. If its data is already \
             lost, empty the storage of every node and restart the nodes";
            refusal(Code::KeyMissing, format!("cannot save Vault's current data: {error}"), remedy)
        })?;
        self.start = InitialVaultState::Serving(Box::new(
            preflight::check_target(&self.reach, &self.nodes, &self.past).await?,
        ));
        self.decide()
    }

    /// Uploads the snapshot to the first endpoint that accepts it, and waits until the leader has
    /// replaced its old state.
    pub(super) async fn send(
        &self,
        token: &Token,
        paths: &[&'static str],
    ) -> Result<&'static str, RestoreError> {
        let active =
            SnapshotRetryPolicy::retry_briefly(async |_| self.reach.nodes.active().await).await?;
        let canary = Canary::write(&active.server, token).await?;
        let mut sent = Err(ServerError::Config("no snapshot endpoint is available".to_owned()));
        for path in paths {
            let request = active.server.request(Method::POST, path, Some(token));
            sent = request
                .upload(self.past.outline.snapshot())
                .await
                .and_then(|answer| answer.ok())
                .map(|_| *path);
            // Status 400 means that Vault's seal cannot decrypt the snapshot's checksums, so try
            // the next endpoint.
            if !matches!(&sent, Err(ServerError::Refused { status, .. }) if status.as_u16() == 400)
            {
                break;
            }
        }
        let path = match sent {
            Ok(path) => path,
            Err(error) => return Err(self.handle_failed_upload(error, canary).await),
        };
        let began = Instant::now();
        while match &canary {
            Some(canary) => !canary.is_gone().await && began.elapsed() < SETTLE_TIMEOUT,
            None => began.elapsed() < POST_UPLOAD_DELAY,
        } {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(path)
    }

    /// Handles a failed upload. If Vault still has its old state, the unsealer's old keys are put
    /// back.
    async fn handle_failed_upload(
        &self,
        error: ServerError,
        canary: Option<Canary<'_>>,
    ) -> RestoreError {
        let is_refused = matches!(error, ServerError::Refused { .. });
        let is_as_before = is_refused
            || match &canary {
                Some(canary) => canary.exists_after(POST_UPLOAD_DELAY).await,
                None => false,
            };
        if let Some(canary) = canary {
            canary.remove(false).await;
        }
        let mut words = format!("cannot restore the snapshot to Vault: {error}");
        let is_replaced =
            self.secret.as_ref().is_some_and(|secret| secret.action == RestoreAction::Overwrite);
        if let (Some(cluster), Some(before), true) =
            (&self.reach.cluster, self.keys_before(), is_replaced)
        {
            let is_back = is_as_before
                && matches!(self.start, InitialVaultState::Serving(_))
                && cluster.put_keys(&before).await.is_ok();
            words += if is_back {
                "; the unsealer's previous keys were restored"
            } else {
                "; the unsealer now has the backup's keys"
            };
        }
        let is_slow = !is_refused || words.contains("timeout");
        refusal(
            error.code(),
            words,
            if is_slow {
                READ_TIMEOUT_REMEDY
            } else {
                "check the Vault log, then run the same command again"
            },
        )
    }

    /// Initializes the first node and uploads the snapshot, skipping steps that an earlier run
    /// completed. The other nodes join afterward, because a node that misses the snapshot keeps the
    /// old keys and is locked out.
    pub(super) async fn initialize_and_upload(&mut self) -> Result<(), RestoreError> {
        let first = match &self.start {
            InitialVaultState::Begun(first) => first.clone(),
            _ => {
                let file = PendingKeyFile::begin(&self.first_keys)?;
                let first = nodes::initialize(&self.nodes[0], &self.past.outline.seal).await?;
                file.finish(&first.bytes())?;
                first
            }
        };
        nodes::wait_until_serving(&mut self.nodes[..1], &[&first, &self.keys], SETTLE_TIMEOUT)
            .await?;
        if SnapshotRetryPolicy::retry_briefly(async |_| {
            accepts_root_token(&self.reach.nodes, &first).await
        })
        .await?
        {
            let token = Token::new(first.root_token.clone().unwrap_or_default());
            self.sent_to = Some(self.send(&token, &[FORCE]).await?);
        }
        Ok(())
    }
}
