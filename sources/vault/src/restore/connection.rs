//! Resolves the addresses, tokens and unseal keys for a Vault restore from the user's options, the
//! Kubernetes cluster and the backup.

use backup::restore::RestoreError;
use backup::text::escape::plain;
use proto_types::Code;
use source_http::{
    BackedUpSource, KEYS, ServerClient, ServerEndpoint, SnapshotOrigin, Token, refusal,
};
use source_kubernetes::{ApiFailure, KubeApi};
use vault_format::vault::{SealKey, UnsealKeySet, VaultOutline};

use super::super::api::{Canary, VaultEndpoints, VaultSealStatus};
use super::super::cluster::VaultKubernetesAccess;
use super::super::key_file::KeyFile;
use super::{OtherKeyFiles, VaultTarget};

pub(super) struct VaultConnection {
    pub(super) nodes: VaultEndpoints,
    /// Set only if Vault is reached through an AppBinding or one was specified, so that a drill
    /// against another address does not change the cluster's keys.
    pub(super) cluster: Option<VaultKubernetesAccess>,
    /// The unsealer's current keys.
    pub(super) of_unsealer: Option<UnsealKeySet>,
    /// Keys from the backup, the user and the unsealer.
    pub(super) keys: UnsealKeySet,
    pub(super) backup_keys: KeyFile,
    /// The cluster ID that the agent recorded. Older backups have none.
    pub(super) cluster_id: Option<String>,
    /// Tokens that may be valid for the target's current state.
    live: Vec<Token>,
    /// Tokens that are valid for the backed-up state.
    backup_tokens: Vec<Token>,
    /// The token for the state that replaced a safety file's, if the target is that file's server.
    undo_token: Option<Token>,
    is_token_given: bool,
    may_be_another: bool,
}

/// The item of a safety file with a token for its own state, with which an undo verifies its result.
pub(super) const REPLACED_TOKEN: &str = "replaced-token";

/// The warning for a target that a cluster ID cannot distinguish from the backed-up Vault.
pub(super) const OTHER_NODES: &str = "this Vault has the backup's cluster ID, but other Raft nodes, so \
    one may be a restored copy of the other. Check that it is the intended target";

pub(super) fn cluster_error(failure: &ApiFailure) -> RestoreError {
    let remedy = "pass --kubeconfig for the cluster that has the AppBinding, or connect to Vault directly \
     with --vault-address";
    refusal(failure.code(), failure, remedy)
}

impl VaultConnection {
    /// Resolves the target. `needs_cluster` is whether the AppBinding recorded in the backup must
    /// exist.
    pub(super) async fn of(
        vault: &VaultTarget,
        source: &BackedUpSource<'_>,
        needs_cluster: bool,
    ) -> Result<Self, RestoreError> {
        let of_origin = source.origin.app_binding.as_ref().filter(|_| vault.addresses.is_empty());
        let name = vault.app_binding.clone().or(of_origin.and_then(|name| name.parse().ok()));
        let mut cluster = None;
        if let Some(name) = &name {
            let connection = vault.connection.clone();
            let read = async {
                VaultKubernetesAccess::read(
                    KubeApi::connect(&connection).await?,
                    connection.clone(),
                    name,
                )
                .await
            };
            match read.await {
                Ok(found) => cluster = Some(found),
                Err(_) if !needs_cluster && vault.app_binding.is_none() => {}
                Err(failure) => return Err(cluster_error(&failure)),
            }
        }
        let nodes = nodes(vault, source, cluster.as_ref(), needs_cluster).await?;
        let file = source.file(KEYS).await?;
        let others = source.backup.external_keys().get::<OtherKeyFiles>();
        let others = others.and_then(|it| it.0.get(source.origin.generation.as_ref()?));
        let files = file.iter().chain(others.into_iter().flatten());
        let mut files = files.filter_map(|bytes| serde_json::from_slice::<KeyFile>(bytes).ok());
        let backup_keys = files.next().unwrap_or_default();
        let other_shares = Vec::from_iter(files.flat_map(|it| it.keys("a later backup").shares));
        let (mut of_unsealer, mut of_binding) = (None, None);
        if let Some(cluster) = &cluster {
            of_unsealer = cluster.keys_now().await.map_err(|failure| cluster_error(&failure))?;
            of_binding = cluster.token().await.ok();
        }
        let mut keys = backup_keys.keys("the backup");
        let replaced = source.file(REPLACED_TOKEN).await?;
        let replaced = replaced.and_then(|it| source_http::token_of(&String::from_utf8_lossy(&it)));
        let backup_tokens = [keys.root_token.clone(), replaced, source.token().await?];
        let backup_tokens = backup_tokens.into_iter().flatten().collect();
        let root_of = |keys: Option<&UnsealKeySet>| keys?.root_token.clone();
        let live = [
            vault.token.clone(),
            root_of(Some(&vault.keys)),
            root_of(of_unsealer.as_ref()),
            of_binding,
        ];
        // The session's seal key is for all backups, including those that have unseal keys.
        let seal = source.backup.external_keys().get::<std::sync::Arc<dyn SealKey>>();
        keys.seal = seal.filter(|_| keys.shares.is_empty()).cloned();
        keys.extend(vault.keys.clone());
        keys.extend(of_unsealer.clone().unwrap_or_default());
        keys.shares.extend(other_shares);
        let is_undo = source.backup.is_safety_file()
            && vault.may_be_another
            && vault.addresses.is_empty()
            && name.is_none();
        Ok(Self {
            undo_token: source.token().await?.filter(|_| is_undo),
            nodes,
            cluster,
            of_unsealer,
            keys,
            backup_keys,
            cluster_id: source.origin.cluster_id.clone(),
            live: live.into_iter().flatten().collect(),
            backup_tokens,
            is_token_given: vault.token.is_some(),
            may_be_another: vault.may_be_another,
        })
    }

    /// Fails unless the target is known to be the Vault that was backed up, or the user allowed
    /// another. `is_same` is `None` if its identity is unknown. Returns whether it is the same Vault.
    pub(super) fn require_same(
        &self,
        node: &ServerClient,
        is_same: Option<bool>,
    ) -> Result<bool, RestoreError> {
        if is_same == Some(true) || self.may_be_another {
            return Ok(is_same == Some(true));
        }
        let address = plain(node.address());
        let message = match is_same {
            Some(_) => {
                format!("{address} is not the Vault that was backed up; nothing was changed")
            }
            None => format!(
                "cannot tell whether {address} is the Vault that was backed up, because the backup \
                 or the server provides no cluster ID; nothing was changed"
            ),
        };
        let remedy = match self.keys.shares.is_empty() && self.cluster_id.is_none() {
            true => {
                "pass the snapshot's unseal keys with --vault-keys, so that it can be identified. To \
                 restore into this Vault anyway, pass --into-other-vault"
            }
            false => "to restore into this Vault anyway, pass --into-other-vault",
        };
        Err(refusal(Code::WrongCluster, message, remedy).unchanged())
    }

    /// Adds the keys and the root token of the target's current state.
    pub(super) fn add_live_keys(&mut self, file: &KeyFile) {
        let keys = file.keys("the unfinished restore");
        self.live.splice(..0, keys.root_token.clone());
        self.keys.extend(keys);
    }

    pub(super) fn given_token(&self) -> Option<&Token> {
        self.live.first().filter(|_| self.is_token_given)
    }

    /// Fails if the user's token is invalid, such as a stale one in the environment.
    pub(super) async fn require_known_token(
        &self,
        server: &ServerClient,
    ) -> Result<(), RestoreError> {
        let Some(token) = self.given_token().filter(|_| self.undo_token.is_none()) else {
            return Ok(());
        };
        let answer = server.get("auth/token/lookup-self", Some(token)).await?;
        // OpenBao does not name the cause, but it shows its mounts to every valid token.
        let is_invalid = answer.status == http::StatusCode::FORBIDDEN
            && (answer.is_error_with("invalid token")
                || server.get("sys/internal/ui/mounts", Some(token)).await?.status
                    == answer.status);
        if !is_invalid {
            return Ok(());
        }
        let message = "Vault does not recognize the token from VAULT_TOKEN, BAO_TOKEN or \
                       --vault-token-file; nothing was changed";
        let remedy =
            "use a different token, or omit it to use the root token stored with the unseal keys";
        Err(refusal(Code::PermissionDenied, message, remedy).unchanged().with_flags())
    }

    /// Fails if `leader` was named by a standby that does not replicate a new write from it. Two idle
    /// clusters can have the same commit index.
    pub(super) async fn confirm_leader(
        &self,
        leader: &ServerClient,
        token: &Token,
    ) -> Result<(), RestoreError> {
        if self.nodes.endpoints.iter().any(|given| given.address == leader.address()) {
            return Ok(());
        }
        let Ok(Some(canary)) = Canary::write(leader, token).await else { return Ok(()) };
        let error = self.nodes.active().await.err().filter(|it| it.code() == Code::WrongCluster);
        canary.remove(false).await;
        error.map_or(Ok(()), |error| Err(error.into()))
    }

    pub(super) fn is_service(&self, endpoint: &ServerEndpoint) -> bool {
        let binding = self.cluster.as_ref().map(|cluster| &cluster.binding);
        binding.is_some_and(|of| of.service.is_some() && of.endpoint.address == endpoint.address)
    }

    /// Returns the tokens to try before the restore. A token from the user replaces the others,
    /// and tokens from the backup are never sent to a different Vault.
    pub(super) fn tokens(&self, is_same: bool) -> Vec<&Token> {
        let others = self.live.iter().chain(self.backup_tokens.iter().filter(|_| is_same));
        let others = others.take(if self.is_token_given { 1 } else { usize::MAX });
        self.undo_token.iter().chain(others).collect()
    }

    /// Returns the tokens to try after the state is restored.
    pub(super) fn tokens_after(&self) -> impl Iterator<Item = &Token> {
        self.backup_tokens.iter().chain(&self.live)
    }

    /// Returns the origin to record in a safety file.
    pub(super) fn origin(&self, outline: Option<&VaultOutline>) -> SnapshotOrigin {
        SnapshotOrigin {
            vault: self.nodes.endpoints.clone(),
            app_binding: self.cluster.as_ref().map(|cluster| cluster.name.to_string()),
            generation: outline.map(|outline| outline.generation.clone()),
            ..SnapshotOrigin::default()
        }
    }
}

/// Returns whether a node belongs to the Vault with this cluster ID, or with this cluster name if
/// the ID is unknown. Returns `None` if neither identifies the Vault.
pub(super) fn is_same_vault(
    seal_status: &VaultSealStatus,
    id: Option<&str>,
    name: Option<&str>,
) -> Option<bool> {
    if let Some(id) = id.filter(|id| !id.is_empty() && !seal_status.cluster_id.is_empty()) {
        return Some(seal_status.cluster_id == id);
    }
    // Vault stores the name as JSON, and only if it generated the name. A name from the server's
    // configuration identifies nothing.
    let name = name?;
    let stored: serde_json::Value = serde_json::from_str(name).unwrap_or_default();
    let name = stored["name"].as_str().unwrap_or(name);
    let is_generated = |name: &str| name.starts_with("vault-cluster-");
    (is_generated(name) && is_generated(&seal_status.cluster_name))
        .then(|| name == seal_status.cluster_name)
}

/// Resolves the node endpoints. `wants_each` is whether every node is needed, rather than any one.
async fn nodes(
    vault: &VaultTarget,
    source: &BackedUpSource<'_>,
    cluster: Option<&VaultKubernetesAccess>,
    wants_each: bool,
) -> Result<VaultEndpoints, RestoreError> {
    let origin = &source.origin;
    let is_named = |endpoint: &&ServerEndpoint| {
        let is_it = |address: &String| endpoint.at(address).url().ok() == endpoint.url().ok();
        vault.addresses.is_empty() || vault.addresses.iter().any(is_it)
    };
    let mut addresses = vault.addresses.clone();
    if addresses.is_empty() && vault.app_binding.is_none() {
        addresses = origin.vault.iter().map(|endpoint| endpoint.address.clone()).collect();
    }
    if cluster.is_none() && addresses.iter().all(String::is_empty) {
        let remedy = "pass --vault-address or --app-binding, or set VAULT_ADDR";
        return Err(refusal(
            Code::InvalidArgument,
            "the file does not record Vault's address",
            remedy,
        ));
    }
    let mut endpoint = origin.vault.iter().find(is_named).cloned().unwrap_or_default();
    if let Some(cluster) = cluster {
        let (own, tls) = (cluster.binding.endpoint.clone(), cluster.binding.tls_secret.as_deref());
        let own = cluster.with_tls(own, tls).await.map_err(|failure| cluster_error(&failure))?;
        endpoint = ServerEndpoint { ca: own.ca.clone().or(endpoint.ca), ..own };
        // A Service does not route to sealed pods.
        if wants_each
            && vault.addresses.is_empty()
            && addresses.iter().all(|at| *at == endpoint.address)
        {
            let pods = cluster.server().await.ok().flatten().map(|server| cluster.pods(&server));
            addresses = pods.into_iter().flatten().chain([endpoint.address.clone()]).collect();
        }
    }
    let mut nodes = VaultEndpoints::new(&vault.tls.apply_to(endpoint)?, &addresses, cluster);
    nodes.verifies_leader = true;
    let (forwarding, connection) = (&vault.forwarding, &vault.connection);
    forwarding.apply(&mut nodes.endpoints, &origin.vault, source.backup, connection).await?;
    for endpoint in nodes.endpoints.iter_mut().filter(|_| vault.tls.ca.is_none()) {
        *endpoint = endpoint.clone().with_recorded_trust(&origin.vault).await;
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_is_identified_by_id_or_generated_name() {
        let check = |[id, name]: [&str; 2], stored_id, stored_name| {
            let status = serde_json::json!({
                "initialized": true, "sealed": false, "cluster_id": id, "cluster_name": name});
            is_same_vault(&serde_json::from_value(status).unwrap(), stored_id, stored_name)
        };
        let stored = Some(r#"{"name":"vault-cluster-1","id":""}"#);
        assert_eq!(check(["a", "prod"], Some("a"), None), Some(true));
        assert_eq!(check(["b", "vault-cluster-1"], Some("a"), stored), Some(false));
        assert_eq!(check(["a", "vault-cluster-1"], None, stored), Some(true));
        assert_eq!(check(["a", "vault-cluster-2"], None, stored), Some(false));
        assert_eq!(check(["a", "prod"], None, stored), None);
        assert_eq!(check(["a", "vault-cluster-1"], None, None), None);
        assert_eq!(check(["", ""], Some("a"), None), None);
    }
}
