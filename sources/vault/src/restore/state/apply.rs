//! The steps of a full restore that modify Vault: unsealing, initialization and the snapshot
//! upload.

use std::time::{Duration, Instant};

use backup::progress::Progress;
use backup::restore::{RestoreAction, RestoreError};
use http::Method;
use proto_types::Code;
use serde_json::Value;
use source_http::{
    ServerClient, ServerError, SnapshotAttemptError, SnapshotRetryPolicy, Token, refusal, resumable,
};

use super::service::{ReloadMarker, RunningStandbys, is_own_mount};
use super::{FullVaultRestore, InitialVaultState, SETTLE_TIMEOUT};
use crate::api::{ActiveVaultNode, Canary, FORCE, SNAPSHOT, VaultEndpoints, root_token};
use crate::key_file::KeyFile;
use crate::restore::nodes::{self, NodeWait, PAUSE};
use crate::restore::preflight::{self, InspectedSnapshot, READ_TIMEOUT_REMEDY};
use crate::restore::private_file::PendingKeyFile;

/// How long to wait for a sealed Vault to unseal. The right keys may not be available.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long nodes with `retry_join` take to join. They try every two seconds.
const RETRY_JOIN_DELAY: Duration = Duration::from_secs(3);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait after an upload. Vault pauses for five seconds after it loads a snapshot.
const POST_UPLOAD_DELAY: Duration = Duration::from_secs(8);

/// Returns whether the leader accepts the root token stored with these keys.
pub(super) async fn accepts_root_token(
    nodes: &VaultEndpoints,
    keys: &KeyFile,
) -> Result<bool, SnapshotAttemptError> {
    let token = Token::new(keys.root_token.clone().unwrap_or_default());
    Ok(root_token::look_up(&nodes.active().await?.server, &token).await?.is_some())
}

/// Returns whether the Vault that a restore initialized with these keys has gained a mount, a policy, an
/// entity, a group or a namespace.
pub(super) async fn has_user_data(
    nodes: &VaultEndpoints,
    keys: &KeyFile,
) -> Result<bool, SnapshotAttemptError> {
    let token = Token::new(keys.root_token.clone().unwrap_or_default());
    let server = nodes.active().await?.server;
    for path in ["sys/mounts", "sys/auth"] {
        let table: Value = server.get(path, Some(&token)).await?.json()?;
        let mut mounts = table["data"].as_object().into_iter().flatten();
        if mounts.any(|(path, it)| !is_own_mount(path, it["type"].as_str().unwrap_or_default())) {
            return Ok(true);
        }
    }
    for path in ["sys/policies/acl", "identity/entity/id", "identity/group/id", "sys/namespaces"] {
        let answer =
            server.request(Method::GET, path, Some(&token)).query("list", true).send().await?;
        let list: Value = if answer.is_not_found() { Value::Null } else { answer.json()? };
        let mut names = list["data"]["keys"].as_array().into_iter().flatten();
        if names.any(|name| !["default", "default-ceiling", "root"].iter().any(|own| name == own)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the HTTP status with which the server refused a request.
fn status_of(error: &ServerError) -> Option<u16> {
    match error {
        ServerError::Refused { status, .. } => Some(status.as_u16()),
        _ => None,
    }
}

impl FullVaultRestore<'_> {
    /// Unseals Vault with the available keys, and plans again.
    pub(super) async fn unseal(&mut self, progress: &dyn Progress) -> Result<(), RestoreError> {
        let mut seal = self.backup.outline.seal.clone();
        seal.threshold =
            self.nodes.iter().map(|node| node.seal_status.threshold).max().unwrap_or(1);
        let given = KeyFile::new(&seal, &self.vault.keys.shares, &self.vault.keys, None);
        let mut before = self.keys_before().unwrap_or_default();
        before.unseal_threshold = seal.threshold;
        let wait = NodeWait::new(UNSEAL_TIMEOUT, progress);
        nodes::wait_until_serving(&mut self.nodes, &[&self.keys, &given, &before], &wait).await.map_err(|error| {
            let remedy = "pass this Vault's current unseal keys with --vault-keys. If its data is already \
             lost, empty the storage of every node and restart the nodes";
            refusal(Code::KeyMissing, format!("cannot save Vault's current data: {error}"), remedy)
        })?;
        self.start = InitialVaultState::Serving(Box::new(
            preflight::check_target(&self.connection, &self.nodes, &self.backup).await?,
        ));
        self.survey().await;
        self.decide()
    }

    /// Uploads the snapshot to the first endpoint that accepts it, and waits until the leader has
    /// replaced its old state.
    pub(super) async fn send(
        &mut self,
        token: &Token,
        paths: &[&'static str],
    ) -> Result<(), RestoreError> {
        let active = match self.upload_target().await {
            Ok(active) => active,
            Err(error) => return Err(self.fail_before_upload(error).await),
        };
        if let Err(error) = self.connection.confirm_leader(&active.server, token).await {
            return Err(self.fail_before_upload(error).await);
        }
        let canary = match Canary::write(&active.server, token).await {
            Ok(canary) => canary,
            Err(error) => return Err(self.fail_before_upload(error.into()).await),
        };

        let marker = self.mark_standbys(&active.server, token).await;
        let mut sent = Err(ServerError::Config("no snapshot endpoint is available".to_owned()));
        for path in paths {
            let request = active.server.request(Method::POST, path, Some(token));
            sent = request
                .upload(self.backup.outline.snapshot())
                .await
                .and_then(|answer| answer.ok())
                .map(|_| *path);
            // Status 400 means that Vault's seal cannot decrypt the snapshot's checksums, so try
            // the next endpoint.
            if sent.as_ref().err().and_then(status_of) != Some(400) {
                break;
            }
        }
        match sent {
            Ok(path) => self.sent_to = Some(path),
            Err(error) => {
                if let Some(marker) = marker {
                    marker.remove(&active.server, token).await;
                }
                return Err(self.handle_failed_upload(error, canary).await);
            }
        }
        let began = Instant::now();
        while match &canary {
            Some(canary) => !canary.is_gone().await && began.elapsed() < SETTLE_TIMEOUT,
            None => began.elapsed() < POST_UPLOAD_DELAY,
        } {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Finds the active node. A Vault standby redirects an upload, but an OpenBao standby accepts it,
    /// and then seals itself.
    async fn upload_target(&self) -> Result<ActiveVaultNode, RestoreError> {
        let nodes = &self.connection.nodes;
        let active = SnapshotRetryPolicy::retry_briefly(async |_| nodes.active().await).await?;
        if !self.is_openbao() {
            return Ok(active);
        }
        nodes.exclusive(&active).await.ok_or_else(|| {
            let message = format!(
                "{} also leads to OpenBao's standbys, which would seal themselves on receiving the \
                 snapshot, and the active node's own address is unreachable",
                active.server.address()
            );
            refusal(
                Code::InvalidArgument,
                message,
                "pass the address of each node with --vault-address",
            )
        })
    }

    /// Waits while the nodes name a leader that is not theirs, as they do until their first election.
    pub(super) async fn wait_for_own_leader(
        &self,
        progress: &dyn Progress,
    ) -> Result<(), RestoreError> {
        let began = Instant::now();
        while let Err(error) = self.connection.nodes.active().await
            && error.code() == Code::WrongCluster
        {
            if began.elapsed() > SETTLE_TIMEOUT {
                return Err(error.into());
            }
            progress.on_wait(&format!("for Vault to elect a leader: {error}"));
            tokio::time::sleep(ELECTION_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Adds the marker if OpenBao has running standbys.
    async fn mark_standbys(
        &mut self,
        active: &ServerClient,
        token: &Token,
    ) -> Option<ReloadMarker> {
        let members = self.live().map_or(0, InspectedSnapshot::members);
        let unsealed = self.nodes.iter().filter(|node| !node.seal_status.sealed).count();
        if !self.is_openbao() || members.max(unsealed) < 2 {
            return None;
        }
        self.standbys = RunningStandbys::Unmarked;
        // The survey did not find the nodes that have joined a temporary Vault.
        if self.discovered.is_empty() {
            self.discovered = self.nodes.clone();
            self.discovered.retain(|node| !node.seal_status.sealed);
        }
        let marker = ReloadMarker::add(active, token).await?;
        if marker.reaches(&self.discovered, token).await {
            self.standbys = RunningStandbys::Marked;
        }
        Some(marker)
    }

    /// Puts the unsealer's previous keys back if Vault still needs them. Returns whether that
    /// succeeded, or `None` if the keys were not replaced.
    async fn revert_unsealer_keys(&self, is_as_before: bool) -> Option<bool> {
        self.secret.as_ref().filter(|secret| secret.action == RestoreAction::Overwrite)?;
        let (cluster, before) = (self.connection.cluster.as_ref()?, self.keys_before()?);
        Some(
            is_as_before
                && matches!(self.start, InitialVaultState::Serving(_))
                && cluster.put_keys(&before).await.is_ok(),
        )
    }

    async fn fail_before_upload(&mut self, error: RestoreError) -> RestoreError {
        self.is_untouched = self.revert_unsealer_keys(true).await != Some(false);
        error
    }

    /// Handles a failed upload. If Vault still has its old state, the unsealer's old keys are put
    /// back.
    async fn handle_failed_upload(
        &mut self,
        error: ServerError,
        canary: Option<Canary<'_>>,
    ) -> RestoreError {
        let status = status_of(&error);
        // A gateway error from a load balancer does not show what Vault did with the snapshot.
        let is_refused = status.is_some_and(|status| status <= 500);
        let is_as_before = is_refused
            || match &canary {
                Some(canary) => canary.exists_after(POST_UPLOAD_DELAY).await,
                None => false,
            };
        if let Some(canary) = canary {
            canary.remove(false).await;
        }
        let reverted = self.revert_unsealer_keys(is_as_before).await;
        self.is_untouched = status.is_some_and(|status| status < 500) && reverted != Some(false);
        let seal = &self.backup.outline.seal;
        if status == Some(400) && !seal.is_shamir() && error.to_string().contains("verify hash") {
            let message = format!(
                "Vault rejected the snapshot, because its seal cannot decrypt it: the snapshot \
                 requires {seal}. Forcing the restore would leave Vault permanently sealed"
            );
            let remedy = "give the servers the seal key of the backup, which a static seal accepts as \
                 `previous_key`. Or start empty nodes with the `seal` stanza of the Vault that was \
                 backed up, and restore to them";
            return refusal(Code::WrongKey, message, remedy);
        }
        let mut text = format!("cannot restore the snapshot to Vault: {error}");
        text += match reverted {
            Some(true) => "; the unsealer's previous keys were restored",
            Some(false) => "; the unsealer now has the backup's keys",
            None => "",
        };
        let remedy = match status {
            Some(300..400) => "pass the address of each Vault node with --vault-address",
            _ if !is_refused || error.to_string().contains("timeout") => READ_TIMEOUT_REMEDY,
            _ => return resumable(error.code(), text, "fix the cause in the Vault log"),
        };
        refusal(error.code(), text, remedy)
    }

    /// Initializes the first node and uploads the snapshot, skipping steps that an earlier run
    /// completed. The other nodes join afterward, because a node that misses the snapshot keeps the
    /// old keys and is locked out.
    pub(super) async fn initialize_and_upload(
        &mut self,
        progress: &dyn Progress,
    ) -> Result<(), RestoreError> {
        let first = match &self.start {
            InitialVaultState::Begun(first) => first.clone(),
            _ => {
                let file = PendingKeyFile::begin(&self.first_keys)?;
                let first = nodes::initialize(&self.nodes[0], &self.backup.outline.seal).await?;
                file.finish(&first.bytes())?;
                first
            }
        };
        let wait = NodeWait::new(SETTLE_TIMEOUT, progress);
        nodes::wait_until_serving(&mut self.nodes[..1], &[&first, &self.keys], &wait).await?;
        if SnapshotRetryPolicy::retry_briefly(async |_| {
            accepts_root_token(&self.connection.nodes, &first).await
        })
        .await?
        {
            let token = Token::new(first.root_token.clone().unwrap_or_default());
            // The plan could not check a Vault that was sealed.
            if matches!(self.start, InitialVaultState::Begun(_))
                && has_user_data(&self.connection.nodes, &first).await?
            {
                let message = "this Vault has gained data since an unfinished restore initialized it; the \
                               snapshot was not uploaded";
                let remedy = "to save that data in a safety file and replace it, repeat the command with --into-other-vault \
                 and --on-conflict overwrite";
                return Err(refusal(Code::Conflict, message, remedy));
            }
            // With auto-unseal and `retry_join`, the others join the temporary Vault unasked.
            if !self.backup.outline.seal.is_shamir() && self.nodes.len() > 1 {
                tokio::time::sleep(RETRY_JOIN_DELAY).await;
                let mut has_joined = false;
                for node in &mut self.nodes[1..] {
                    has_joined |= node.refresh().await?.initialized;
                }
                if has_joined {
                    nodes::wait_until_serving(&mut self.nodes, &[], &wait).await?;
                    self.wait_for_voters(&token, progress).await;
                }
            }
            // With auto-unseal, Vault must confirm that its seal key decrypts the snapshot.
            let path = if self.backup.outline.seal.is_shamir() { FORCE } else { SNAPSHOT };
            self.send(&token, &[path]).await?;
        }
        Ok(())
    }
}
