//! Backs up a Vault: locates it, takes a snapshot, reads the unseal keys, and verifies that they
//! decrypt the snapshot.

use std::time::{Duration, Instant};

use backup::source::{SourceError, SourceIssue, SourceOpenContext};
use proto_types::Code;
use source_http::{
    KEYS, ServerEndpoint, ServerError, SnapshotAttemptError, SnapshotOrigin, SnapshotRetryPolicy,
    SnapshotSource, TOKEN, Token, blocking, read_token,
};
use source_kubernetes::{ApiFailure, KubeApi};
use vault_format::vault::{
    DamagedEntry, DecryptedVault, UnsealKeySet, VaultDecryptError, VaultOutline,
};

use super::api::login::{self, VaultLogin};
use super::api::{ActiveVaultNode, FORCE, SNAPSHOT, VaultEndpoints, has_capabilities, snapshot};
use super::binding::{ConsulBackend, Unsealer, VaultServer};
use super::cluster::VaultKubernetesAccess;
use super::consul::auth_methods::AuthMethods;
use super::key_file::{KeyFile, read_keys, read_keys_or_root_token};
use super::{VaultConfig, consul, issues, records};

/// The source's metadata if its backups have, or have lost, a valid root token.
const HAD_ROOT_TOKEN: &[u8] = b"root token";
/// Its metadata otherwise. A delta manifest cannot remove metadata.
const NO_ROOT_TOKEN: &[u8] = b"no root token";
/// Its metadata from a change of the cluster ID until the agent has the new unseal keys.
const REPLACED: &[u8] = b"replaced";

/// The storage backend that provides the snapshot.
enum VaultStorageBackend {
    Raft(Token),
    RaftWithLogin(VaultLogin),
    Consul { endpoint: ServerEndpoint, token: Option<Token>, folder: String },
}

struct VaultBackupRun<'a> {
    name: &'a str,
    config: &'a VaultConfig,
    opening: &'a SourceOpenContext<'a>,
    cluster: Option<VaultKubernetesAccess>,
    server: Option<VaultServer>,
    nodes: VaultEndpoints,
    storage: VaultStorageBackend,
}

/// Result of decrypting a snapshot with the unseal keys.
enum UnsealKeyCheck {
    /// The flag is set if some of the keys decrypt nothing.
    Opened(Box<DecryptedVault>, KeyFile, bool),
    /// The keys decrypt the keyring, but the entire snapshot is unusable.
    Damaged(String, KeyFile),
    Not(SourceIssue, String),
}

/// Result of one snapshot attempt.
struct SnapshotAttempt {
    outline: VaultOutline,
    key_check: UnsealKeyCheck,
    /// Recovery keys and root token of a Vault that uses auto-unseal, if any are configured.
    recovery: Result<Option<KeyFile>, String>,
    access: VaultAccessReport,
}

/// Facts about the Vault and the token that a snapshot was taken with.
#[derive(Default)]
struct VaultAccessReport {
    cluster_id: String,
    /// Whether the token is known to lack permission to restore.
    is_too_weak: bool,
    /// Remaining lifetime of a static token that expires soon.
    expires_in: Option<Duration>,
    /// Whether Vault accepts the root token that is stored with the keys, if there is one.
    is_root_token_valid: Option<bool>,
    /// The ACL auth methods of the Consul that stores Vault's data.
    auth_methods: Option<Result<AuthMethods, ServerError>>,
}

pub(super) async fn take_backup(
    name: &str,
    config: &VaultConfig,
    opening: &SourceOpenContext<'_>,
) -> Result<SnapshotSource, SourceError> {
    let mut vault = VaultBackupRun::find(name, config, opening).await?;
    let wait_limit = config.wait_limit.adjusted_for(opening);
    let (unready, left) = vault.wait_for_operator(wait_limit).await;
    let attempt =
        left.retry(name, opening.progress, async |is_last| vault.attempt(is_last).await).await;
    // Vault reports its cluster ID without a token.
    if let Err(miss) = &attempt
        && [Code::PermissionDenied, Code::InvalidConfig].contains(&miss.code())
        && let Ok(node) = vault.nodes.any_unsealed().await
        && vault.is_replaced(&node.seal_status.cluster_id)
    {
        let message = format!("Vault has another cluster ID than in its last backup: {miss}");
        return Err(SnapshotAttemptError::Never(issues::REPLACED, message).of_source(name));
    }
    let attempt = attempt.map_err(|miss| match (&unready, miss) {
        (Some(phase), SnapshotAttemptError::Server(error)) if !error.is_forbidden() => {
            SnapshotAttemptError::NotReady(format!("{phase}: {error}")).of_source(name)
        }
        (_, miss) => miss.of_source(name),
    })?;
    let mut taken = vault.items(attempt);
    unready.into_iter().for_each(|reason| taken.add_issue(SourceIssue::NOT_READY, reason));
    Ok(taken)
}

impl<'a> VaultBackupRun<'a> {
    async fn find(
        name: &'a str,
        config: &'a VaultConfig,
        opening: &'a SourceOpenContext<'a>,
    ) -> Result<Self, SourceError> {
        let failed = |failure: ApiFailure| SourceError::from_server(name, failure.code(), &failure);
        let missed = |miss: SnapshotAttemptError| miss.of_source(name);
        let own_token = config.token_file.as_deref().map(read_token).transpose();
        let own_token = own_token.map_err(|error| missed(error.into()))?;
        let (mut cluster, mut server, mut endpoint) = (None, None, ServerEndpoint::default());
        let login = config.auth.clone().map(VaultStorageBackend::RaftWithLogin);
        let storage = match &config.app_binding {
            None => login.unwrap_or(VaultStorageBackend::Raft(own_token.unwrap_or_default())),
            Some(binding) => {
                let connection = config.connection(opening.sources);
                let api = KubeApi::connect_agent(&connection).await.map_err(failed)?;
                let found = cluster.insert(
                    VaultKubernetesAccess::read(api, connection, binding).await.map_err(failed)?,
                );
                if let Some((issue, message)) = found.binding.obstacle() {
                    return Err(missed(SnapshotAttemptError::Never(issue, message)));
                }
                server = match found.server().await {
                    // The VaultServer provides only status here, and Vault can be queried directly.
                    Err(failure @ ApiFailure::Forbidden { .. })
                        if found.binding.backend != "consul" =>
                    {
                        tracing::warn!(source = name, %failure, "cannot read the VaultServer; skipping its status check");
                        None
                    }
                    read => read.map_err(failed)?,
                };
                let (own, tls) =
                    (found.binding.endpoint.clone(), found.binding.tls_secret.as_deref());
                endpoint = found.with_tls(own, tls).await.map_err(failed)?;
                let consul = server.as_ref().and_then(|server| server.consul.as_ref());
                match (found.binding.backend.as_str(), consul, own_token) {
                    ("consul" | "", Some(_), _) if login.is_some() => {
                        let message = "`auth` does not apply, because Vault's storage is Consul: \
                                     remove it from agent.toml";
                        let code = Code::InvalidConfig;
                        return Err(missed(SnapshotAttemptError::Other(code, message.to_owned())));
                    }
                    ("consul" | "", Some(consul), token) => {
                        consul_storage(found, consul, token).await.map_err(failed)?
                    }
                    ("raft" | "", _, Some(token)) => VaultStorageBackend::Raft(token),
                    ("raft" | "", _, None) => match login {
                        Some(login) => login,
                        None => VaultStorageBackend::Raft(found.token().await.map_err(failed)?),
                    },
                    _ => {
                        let message =
                            "Vault's storage backend is consul, but no VaultServer specifies \
                             the Consul address"
                                .to_owned();
                        return Err(missed(SnapshotAttemptError::Never(issues::BACKEND, message)));
                    }
                }
            }
        };
        let endpoint = config.tls.apply_to(endpoint).map_err(|error| missed(error.into()))?;
        let nodes = VaultEndpoints::new(&endpoint, &config.addresses, cluster.as_ref());
        Ok(Self { name, config, opening, cluster, server, nodes, storage })
    }

    /// Waits until the VaultServer is ready. Returns the reason if it is still not ready, and the
    /// remaining wait time. A degraded Vault is backed up anyway, because it needs a backup most.
    async fn wait_for_operator(
        &mut self,
        wait_limit: SnapshotRetryPolicy,
    ) -> (Option<String>, SnapshotRetryPolicy) {
        let (began, Self { name, opening, cluster, server, .. }) = (Instant::now(), self);
        let mut is_first = true;
        let ready = wait_limit.retry(name, opening.progress, async |_| {
            if let (Some(cluster), false) = (&*cluster, std::mem::take(&mut is_first))
                && let Ok(now) = cluster.server().await
            {
                *server = now;
            }
            server
                .as_ref()
                .and_then(VaultServer::unready)
                .map_or(Ok(()), |reason| Err(SnapshotAttemptError::NotReady(reason)))
        });
        let unready = ready.await.err().map(|miss| miss.to_string());
        (
            unready,
            SnapshotRetryPolicy {
                wait: wait_limit.wait.saturating_sub(began.elapsed()),
                ..wait_limit
            },
        )
    }

    async fn attempt(&self, is_last: bool) -> Result<SnapshotAttempt, SnapshotAttemptError> {
        let (directory, stall) = (self.opening.state_dir, self.config.wait_limit.stall);
        let (outline, access) = match &self.storage {
            VaultStorageBackend::Raft(token) => {
                let active = self.nodes.active().await?;
                if self.config.token_file.is_some() {
                    login::renew(&active.server, token).await;
                }
                let (outline, access) = self.raft_snapshot(&active, token).await?;
                let expires_in = login::expires_soon(&active.server, token).await;
                (outline, VaultAccessReport { expires_in, ..access })
            }
            VaultStorageBackend::RaftWithLogin(auth) => {
                let active = self.nodes.active().await?;
                let token = auth.log_in(&active, directory).await?;
                let taken = self.raft_snapshot(&active, &token).await;
                login::log_out(&active.server, &token).await;
                // This token is not stored, so its permission to restore does not matter.
                let (outline, access) = taken?;
                (outline, VaultAccessReport { is_too_weak: false, ..access })
            }
            VaultStorageBackend::Consul { endpoint, token, folder } => {
                let server = consul::snapshot::connect(std::slice::from_ref(endpoint)).await?;
                let snapshot =
                    consul::snapshot::take_consistent(&server, token.as_ref(), directory, stall)
                        .await?;
                let lacks = |_| {
                    SnapshotAttemptError::NotReady(format!(
                        "Consul has no Vault data under {folder}"
                    ))
                };
                let outline = snapshot.vault(Some(folder)).map_err(lacks)?;
                // Consul can be backed up while Vault is down.
                let node = self.nodes.any_unsealed().await;
                let cluster_id = node.map(|node| node.seal_status.cluster_id).unwrap_or_default();
                let auth_methods = Some(AuthMethods::fetch(&server, token.as_ref()).await);
                (outline, VaultAccessReport { cluster_id, auth_methods, ..Default::default() })
            }
        };
        match self.verify_keys(&outline).await {
            // A rekey may have happened between the snapshot and its checksums, or may not have
            // reached the key store yet.
            UnsealKeyCheck::Not(issue, reason) if !is_last && issue == issues::KEYS_WRONG => {
                Err(SnapshotAttemptError::Discarded(reason))
            }
            UnsealKeyCheck::Damaged(reason, _) if !is_last => {
                Err(SnapshotAttemptError::Discarded(reason))
            }
            key_check => {
                let recovery = self.recovery_keys(&outline).await;
                let recovery_file = recovery.as_ref().ok().and_then(Option::as_ref);
                let is_root_token_valid =
                    self.check_root_token(&outline, &key_check, recovery_file).await;
                let access = VaultAccessReport { is_root_token_valid, ..access };
                Ok(SnapshotAttempt { outline, key_check, recovery, access })
            }
        }
    }

    /// Returns whether the root token that the backup stores is valid, or `None` if it stores none.
    async fn check_root_token(
        &self,
        outline: &VaultOutline,
        key_check: &UnsealKeyCheck,
        recovery: Option<&KeyFile>,
    ) -> Option<bool> {
        let snapshot = outline.snapshot();
        if let UnsealKeyCheck::Opened(opened, file, _) = key_check
            && let Some(token) = &file.root_token
        {
            return Some(opened.catalog.tokens.accepts(token, snapshot.archive.taken));
        }
        let token = Token::new(recovery?.root_token.clone()?);
        Some(!self.config.root_token_check.is_revoked(&self.nodes, &token, snapshot).await)
    }

    async fn raft_snapshot(
        &self,
        active: &ActiveVaultNode,
        token: &Token,
    ) -> Result<(VaultOutline, VaultAccessReport), SnapshotAttemptError> {
        let (directory, stall) = (self.opening.state_dir, self.config.wait_limit.stall);
        let snapshot = snapshot::take_verified(active, token, directory, stall, true).await?;
        let wanted = [("update", SNAPSHOT), ("update", FORCE)];
        let rights = has_capabilities(&active.server, token, wanted).await;
        let access = VaultAccessReport {
            cluster_id: active.cluster_id.clone(),
            is_too_weak: rights.is_some_and(|rights| rights.contains(&false)),
            ..VaultAccessReport::default()
        };
        Ok((snapshot.vault(None)?, access))
    }

    /// Reads the recovery keys and root token of a Vault that uses auto-unseal.
    async fn recovery_keys(&self, outline: &VaultOutline) -> Result<Option<KeyFile>, String> {
        let (mut keys, prefix) = match (&self.config.keys_file, &self.cluster) {
            _ if outline.seal.is_shamir() => return Ok(None),
            (Some(file), _) => {
                (read_keys_or_root_token(file).map_err(|error| error.to_string())?, None)
            }
            (None, Some(cluster)) => {
                cluster.unsealer_entries().await.map_err(|error| error.to_string())?
            }
            (None, None) => return Ok(None),
        };
        // Recovery keys look like unseal keys in a plain list, and a migration to auto-unseal turns
        // the unseal keys into recovery keys.
        if keys.recovery_keys.is_empty() {
            keys.recovery_keys = keys.shares.drain(..).map(|share| share.hex()).collect();
        }
        let has_any = !keys.recovery_keys.is_empty() || keys.root_token.is_some();
        Ok(has_any.then(|| KeyFile::new(&outline.seal, &keys.shares, &keys, prefix)))
    }

    /// Reads the unseal keys after the snapshot, and accepts them only if they decrypt it.
    async fn verify_keys(&self, outline: &VaultOutline) -> UnsealKeyCheck {
        let (keys, prefix) = match (&self.config.seal, self.keys().await) {
            (seal, found) if outline.seal.is_shamir() => {
                if seal.is_some() {
                    let reason =
                        "ignoring the seal setting, because Vault does not use auto-unseal";
                    tracing::warn!(source = self.name, "{reason}");
                }
                match found {
                    Ok(found) => found,
                    Err(reason) => return UnsealKeyCheck::Not(issues::KEYS_UNAVAILABLE, reason),
                }
            }
            (None, _) => {
                let reason = format!("Vault is sealed by {}", outline.seal);
                return UnsealKeyCheck::Not(issues::SEAL_UNREADABLE, reason);
            }
            // With auto-unseal, only namespaces with their own seal need unseal keys.
            (Some(seal), found) => match (seal.load(), found.unwrap_or_default()) {
                (Ok(seal), (keys, prefix)) => (UnsealKeySet { seal: Some(seal), ..keys }, prefix),
                (Err(error), _) => return UnsealKeyCheck::Not(issues::SEAL_FAILED, error.message),
            },
        };
        let (closed, tried) = (outline.clone(), keys.clone());
        match blocking(move || closed.open(&tried)).await {
            Ok(opened) => {
                let fitting = opened.shares.len() + opened.namespace_shares.len();
                let found = keys.shares.len();
                if outline.seal.is_shamir() && fitting < found {
                    tracing::warn!(
                        source = self.name,
                        fitting,
                        found,
                        "some unseal keys do not belong to this Vault"
                    );
                }
                let mut file = KeyFile::new(&outline.seal, &opened.shares, &keys, prefix);
                file.namespace_keys_hex =
                    opened.namespace_shares.iter().map(|share| share.hex().to_string()).collect();
                UnsealKeyCheck::Opened(Box::new(opened), file, fitting < found)
            }
            Err(VaultDecryptError::Flaw(flaw)) => match outline.matching_shares(&keys) {
                Err(_) if outline.seal.is_shamir() => {
                    UnsealKeyCheck::Not(issues::DAMAGED, flaw.to_string())
                }
                shares => {
                    let file =
                        KeyFile::new(&outline.seal, &shares.unwrap_or_default(), &keys, prefix);
                    UnsealKeyCheck::Damaged(flaw.to_string(), file)
                }
            },
            Err(error @ VaultDecryptError::Seal { .. }) => {
                UnsealKeyCheck::Not(issues::SEAL_FAILED, error.to_string())
            }
            Err(error @ VaultDecryptError::Wrong { .. }) => {
                UnsealKeyCheck::Not(issues::KEYS_WRONG, error.to_string())
            }
            Err(error) => UnsealKeyCheck::Not(issues::KEYS_UNAVAILABLE, error.to_string()),
        }
    }

    async fn keys(&self) -> Result<(UnsealKeySet, Option<String>), String> {
        match (&self.config.keys_file, &self.cluster) {
            (Some(file), _) => Ok((read_keys(file).map_err(|error| error.to_string())?, None)),
            (None, Some(cluster)) => cluster.keys().await,
            (None, None) => Err("keys_file is not set in agent.toml".to_owned()),
        }
    }

    fn origin(&self, outline: &VaultOutline, cluster_id: String) -> SnapshotOrigin {
        let mut origin = SnapshotOrigin {
            vault: self.nodes.endpoints.clone(),
            app_binding: self.config.app_binding.as_ref().map(ToString::to_string),
            generation: Some(outline.generation.clone()),
            cluster_id: Some(cluster_id).filter(|id| !id.is_empty()),
            ..SnapshotOrigin::default()
        };
        if let VaultStorageBackend::Consul { endpoint, folder, .. } = &self.storage {
            (origin.consul, origin.folder) = (vec![endpoint.clone()], Some(folder.clone()));
        }
        origin
    }

    /// Returns whether the agent's credentials last worked for a Vault with another cluster ID.
    fn is_replaced(&self, id: &str) -> bool {
        let mut last = self.opening.items.iter().filter(|item| item.key.source == self.name);
        let last = last.find_map(SnapshotOrigin::of).and_then(|origin| origin.cluster_id);
        self.opening.metadata == REPLACED || !id.is_empty() && last.is_some_and(|last| last != id)
    }

    /// Returns whether the previous backup has the keys of this generation.
    fn last_has_keys(&self, outline: &VaultOutline) -> bool {
        let last = || self.opening.items.iter().filter(|item| item.key.source == self.name);
        let generation = last().find_map(SnapshotOrigin::of).and_then(|origin| origin.generation);
        generation.as_ref() == Some(&outline.generation)
            && last().any(|item| item.key.path == KEYS.as_bytes())
    }

    fn items(
        &self,
        SnapshotAttempt { outline, key_check, mut recovery, access }: SnapshotAttempt,
    ) -> SnapshotSource {
        let VaultAccessReport {
            cluster_id,
            is_too_weak,
            expires_in,
            is_root_token_valid,
            auth_methods,
        } = access;
        let is_replaced = self.is_replaced(&cluster_id);
        let mut about = records::about(&outline);
        if matches!(&key_check, UnsealKeyCheck::Not(issue, _) if *issue == issues::SEAL_UNREADABLE)
        {
            about.push_str(records::NOT_DECRYPTED);
        }
        if let UnsealKeyCheck::Opened(opened, ..) = &key_check
            && !opened.catalog.damaged.is_empty()
        {
            about += &format!("; damaged: {}", DamagedEntry::list(&opened.catalog.damaged));
        }
        let has_sealed_namespaces =
            matches!(&key_check, UnsealKeyCheck::Opened(opened, ..) if opened.catalog.unopened > 0);
        let mut carried_over = Vec::new();
        // Unused keys belong to a sealed namespace if the previous backup could list it.
        if let UnsealKeyCheck::Opened(opened, _, true) = &key_check {
            let sealed = &opened.catalog.sealed_namespaces;
            let mut last = self.opening.items.iter().filter(|item| item.key.source == self.name);
            if last.any(|item| sealed.iter().any(|it| item.key.path.starts_with(it.as_bytes()))) {
                carried_over.extend(sealed.iter().cloned());
            }
        }
        let origin = SnapshotOrigin {
            has_sealed_namespaces,
            carried_over,
            ..self.origin(&outline, cluster_id)
        };
        let mut taken = SnapshotSource::new(self.name, &origin, about);
        taken.add_snapshot(outline.snapshot().clone());
        if let VaultStorageBackend::Raft(token)
        | VaultStorageBackend::Consul { token: Some(token), .. } = &self.storage
        {
            taken.add_key(TOKEN, token.as_bytes().to_vec().into());
        }
        match auth_methods {
            Some(Ok(methods)) => methods.add_to(&mut taken),
            Some(Err(error)) => taken.add_issue(consul::auth_methods::UNREADABLE, error),
            None => {}
        }
        let logs_in = matches!(self.storage, VaultStorageBackend::RaftWithLogin(_));
        // A lost token is missed until it returns, or until Vault has no root token left.
        let had_root_token = is_root_token_valid.unwrap_or_else(|| {
            self.opening.metadata == HAD_ROOT_TOKEN
                && outline.snapshot().root_tokens_fingerprint() != 0
        });
        taken.metadata = if had_root_token { HAD_ROOT_TOKEN } else { NO_ROOT_TOKEN }.to_vec();
        let has_new_keys = match outline.seal.is_shamir() {
            true => matches!(key_check, UnsealKeyCheck::Opened(..)),
            false => matches!(recovery, Ok(Some(_))),
        };
        match is_root_token_valid {
            Some(false) => {
                taken.add_issue(issues::ROOT_TOKEN_REVOKED, "Vault rejects the root token")
            }
            None if had_root_token && has_new_keys => {
                taken.add_issue(issues::ROOT_TOKEN_LOST, "the keys no longer include a root token")
            }
            None if logs_in => taken.add_issue(issues::NO_TOKEN, "there is no root token"),
            Some(true) | None => {}
        }
        let has_keys = match key_check {
            UnsealKeyCheck::Opened(opened, file, _) => {
                if outline.seal.is_shamir() {
                    taken.add_key(KEYS, file.bytes());
                } else if let Ok(Some(recovery)) = &mut recovery {
                    recovery.namespace_keys_hex.clone_from(&file.namespace_keys_hex);
                    recovery.recovery_keys_hex.retain(|key| !file.namespace_keys_hex.contains(key));
                }
                records::configured(&opened.catalog)
                    .chain(records::all(&opened.catalog))
                    .for_each(|(path, record)| taken.add_record(path, record));
                if !origin.carried_over.is_empty() {
                    // These records may be outdated, so only an incomplete backup carries them over.
                    origin.carried_over.iter().for_each(|namespace| taken.keep_last(namespace));
                    taken.add_issue(
                        issues::NAMESPACE_KEYS_WRONG,
                        "a namespace was decrypted before",
                    );
                } else if opened.catalog.unopened > 0 {
                    taken.add_issue(issues::SEAL_UNREADABLE, "a namespace has its own seal");
                }
                // The names are only in the backup, because the reason is logged (invariant K1).
                let damaged = &opened.catalog.damaged;
                if damaged.iter().any(|entry| entry.prevents_startup) {
                    taken.add_issue(issues::CANNOT_RESTART, "Vault needs a damaged entry to start");
                }
                if let damaged @ 1.. = damaged.iter().filter(|it| !it.is_unseal_key_copy()).count()
                {
                    taken.add_issue(issues::DAMAGED, format!("damaged entries: {damaged}"));
                }
                true
            }
            UnsealKeyCheck::Damaged(reason, file) => {
                taken.add_issue(issues::DAMAGED, reason);
                if outline.seal.is_shamir() {
                    taken.add_key(KEYS, file.bytes());
                }
                true
            }
            UnsealKeyCheck::Not(mut source_issue, reason) => {
                if is_replaced && source_issue == issues::KEYS_WRONG {
                    (source_issue, taken.metadata) = (issues::REPLACED, REPLACED.to_vec());
                }
                taken.add_issue(source_issue, reason);
                // With auto-unseal, no key in the unsealer's Secret is needed for decryption.
                !outline.seal.is_shamir()
                    || self.last_has_keys(&outline).then(|| taken.keep_last_keys()).is_some()
            }
        };
        if !outline.seal.is_shamir() {
            let file = recovery.unwrap_or_else(|reason| {
                taken.add_issue(issues::KEYS_UNAVAILABLE, reason);
                None
            });
            match file {
                Some(file) => taken.add_key(KEYS, file.bytes()),
                None if self.last_has_keys(&outline) => taken.keep_last_keys(),
                None => {}
            }
        }
        if let Some(left) = expires_in {
            let left = jiff::SignedDuration::try_from(left).unwrap_or_default();
            taken.add_issue(issues::TOKEN_EXPIRING, format!("the token expires in {left:#}"));
        }
        if is_too_weak {
            taken.add_issue(
                issues::CANNOT_RESTORE,
                "the token lacks `update` on a snapshot endpoint",
            );
        }
        let unsealer = self.cluster.as_ref().map(|cluster| &cluster.binding.unsealer);
        if self.server.as_ref().is_some_and(|server| server.wipes_out)
            && matches!(unsealer, Some(Unsealer::Secret(_)))
        {
            let source_issue = if has_keys { issues::WIPE_OUT } else { issues::KEYS_AT_RISK };
            taken.add_issue(source_issue, "terminationPolicy is WipeOut");
        }
        taken
    }
}

async fn consul_storage(
    cluster: &VaultKubernetesAccess,
    consul: &ConsulBackend,
    own_token: Option<Token>,
) -> Result<VaultStorageBackend, ApiFailure> {
    let endpoint = cluster.with_tls(consul.endpoint.clone(), consul.tls_secret.as_deref()).await?;
    let token = match (own_token, &consul.token_secret) {
        (None, Some(secret)) => Some(cluster.token_in(secret, "aclToken").await?),
        (token, _) => token,
    };
    Ok(VaultStorageBackend::Consul { endpoint, token, folder: consul.folder.clone() })
}
