//! Backs up a Vault: locates it, takes a snapshot, reads the unseal keys, and verifies that they
//! decrypt the snapshot.

use std::time::Instant;

use agent_archive::vault::{Keys, OpenError, Opened, Outline};
use serde_json::json;

use super::api::{FORCE, Nodes, SNAPSHOT, may};
use super::binding::{ConsulBackend, Unsealer, VaultServer};
use super::cluster::Cluster;
use super::key_file::{KeyFile, read_keys};
use super::{VaultConfig, records, take, troubles};
use crate::archives::{
    Endpoint, KEYS, Miss, Origin, Patience, TOKEN, Taken, Token, blocking, read_token,
};
use crate::kubernetes::{Api, ApiFailure};
use crate::sources::{Opening, SourceError, Trouble, consul};

/// The storage backend that provides the snapshot.
enum Storage {
    Raft(Token),
    Consul { endpoint: Endpoint, token: Option<Token>, folder: String },
}

struct Vault<'a> {
    name: &'a str,
    config: &'a VaultConfig,
    opening: &'a Opening<'a>,
    cluster: Option<Cluster>,
    server: Option<VaultServer>,
    nodes: Nodes,
    storage: Storage,
}

/// Result of decrypting a snapshot with the unseal keys.
enum Proof {
    Opened(Box<Opened>, KeyFile),
    Not(Trouble, String),
}

/// Result of one snapshot attempt.
struct Attempt {
    outline: Outline,
    proof: Proof,
    /// Whether the token is known to lack permission to restore.
    is_too_weak: bool,
}

pub(super) async fn take(
    name: &str,
    config: &VaultConfig,
    opening: &Opening<'_>,
) -> Result<Taken, SourceError> {
    let mut vault = Vault::find(name, config, opening).await?;
    let patience = config.patience.within(opening);
    let (unready, left) = vault.wait_for_operator(patience).await;
    let attempt =
        left.until(name, opening.progress, async |is_last| vault.attempt(is_last).await).await;
    let attempt = attempt.map_err(|miss| match (&unready, miss) {
        (Some(phase), Miss::Server(error)) if !error.is_forbidden() => {
            Miss::NotReady(format!("{phase}: {error}")).of_source(name)
        }
        (_, miss) => miss.of_source(name),
    })?;
    let mut taken = vault.items(attempt);
    unready.into_iter().for_each(|why| taken.add_trouble(Trouble::NOT_READY, why));
    Ok(taken)
}

impl<'a> Vault<'a> {
    async fn find(
        name: &'a str,
        config: &'a VaultConfig,
        opening: &'a Opening<'a>,
    ) -> Result<Self, SourceError> {
        let failed = |failure: ApiFailure| {
            SourceError::new(
                name,
                failure.code(),
                format!("cannot read the source {name}: {failure}"),
            )
        };
        let missed = |miss: Miss| miss.of_source(name);
        let own_token = config.token_file.as_deref().map(read_token).transpose();
        let own_token = own_token.map_err(|error| missed(error.into()))?;
        let (mut cluster, mut server, mut endpoint) = (None, None, Endpoint::default());
        let storage = match &config.app_binding {
            None => Storage::Raft(own_token.unwrap_or_default()),
            Some(binding) => {
                let connection = config.connection(opening.sources);
                let api = Api::connect_agent(&connection).await.map_err(failed)?;
                let found =
                    cluster.insert(Cluster::read(api, connection, binding).await.map_err(failed)?);
                if let Some((trouble, words)) = found.binding.obstacle() {
                    return Err(missed(Miss::Never(trouble, words)));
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
                    ("consul" | "", Some(consul), token) => {
                        of_consul(found, consul, token).await.map_err(failed)?
                    }
                    ("raft" | "", _, Some(token)) => Storage::Raft(token),
                    ("raft" | "", _, None) => Storage::Raft(found.token().await.map_err(failed)?),
                    _ => {
                        let words =
                            "Vault's storage backend is consul, but no VaultServer specifies \
                             the Consul address"
                                .to_owned();
                        return Err(missed(Miss::Never(troubles::BACKEND, words)));
                    }
                }
            }
        };
        let endpoint = config.tls.over(endpoint).map_err(|error| missed(error.into()))?;
        let nodes = Nodes::new(&endpoint, &config.addresses, cluster.as_ref());
        Ok(Self { name, config, opening, cluster, server, nodes, storage })
    }

    /// Waits until the VaultServer is ready. Returns the reason if it is still not ready, and the
    /// remaining wait time. A degraded Vault is backed up anyway, because it needs a backup most.
    async fn wait_for_operator(&mut self, patience: Patience) -> (Option<String>, Patience) {
        let (began, Self { name, opening, cluster, server, .. }) = (Instant::now(), self);
        let mut is_first = true;
        let ready = patience.until(name, opening.progress, async |_| {
            if let (Some(cluster), false) = (&*cluster, std::mem::take(&mut is_first))
                && let Ok(now) = cluster.server().await
            {
                *server = now;
            }
            server
                .as_ref()
                .and_then(VaultServer::unready)
                .map_or(Ok(()), |why| Err(Miss::NotReady(why)))
        });
        let unready = ready.await.err().map(|miss| miss.to_string());
        (unready, Patience { wait: patience.wait.saturating_sub(began.elapsed()), ..patience })
    }

    async fn attempt(&self, is_last: bool) -> Result<Attempt, Miss> {
        let (directory, stall) = (self.opening.state_dir, self.config.patience.stall);
        let (outline, is_too_weak) = match &self.storage {
            Storage::Raft(token) => {
                let active = self.nodes.active().await?;
                if self.config.token_file.is_some() {
                    // Nothing else renews a periodic token. Other tokens reject the renewal, which
                    // is harmless.
                    let _ =
                        active.server.post("auth/token/renew-self", Some(token), &json!({})).await;
                }
                let snapshot = take::attested(&active, token, directory, stall, true).await?;
                let rights =
                    may(&active.server, token, [("update", SNAPSHOT), ("update", FORCE)]).await;
                (snapshot.vault(None)?, rights.is_some_and(|rights| rights.contains(&false)))
            }
            Storage::Consul { endpoint, token, folder } => {
                let server = consul::take::reach(std::slice::from_ref(endpoint)).await?;
                let snapshot =
                    consul::take::consistent(&server, token.as_ref(), directory, stall).await?;
                let lacks = |_| Miss::NotReady(format!("Consul has no Vault data under {folder}"));
                (snapshot.vault(Some(folder)).map_err(lacks)?, false)
            }
        };
        match self.prove(&outline).await {
            // A rekey may have happened between the snapshot and its checksums, or may not have
            // reached the key store yet.
            Proof::Not(trouble, why)
                if !is_last && [troubles::KEYS_WRONG, troubles::DAMAGED].contains(&trouble) =>
            {
                Err(Miss::Spoilt(why))
            }
            proof => Ok(Attempt { outline, proof, is_too_weak }),
        }
    }

    /// Reads the unseal keys after the snapshot, and accepts them only if they decrypt it.
    async fn prove(&self, outline: &Outline) -> Proof {
        if !outline.seal.is_shamir() {
            return Proof::Not(
                troubles::SEAL_UNREADABLE,
                format!("Vault is sealed by {}", outline.seal),
            );
        }
        let (keys, prefix) = match self.keys().await {
            Ok(found) => found,
            Err(why) => return Proof::Not(troubles::KEYS_OUT_OF_REACH, why),
        };
        let (closed, tried) = (outline.clone(), keys.clone());
        match blocking(move || closed.open(&tried)).await {
            Ok(opened) => {
                if opened.shares.len() < keys.shares.len() {
                    let (fitting, found) = (opened.shares.len(), keys.shares.len());
                    tracing::warn!(
                        source = self.name,
                        fitting,
                        found,
                        "some unseal keys do not belong to this Vault"
                    );
                }
                let file = KeyFile::new(&outline.seal, &opened.shares, &keys, prefix);
                Proof::Opened(Box::new(opened), file)
            }
            Err(OpenError::Flaw(flaw)) => Proof::Not(troubles::DAMAGED, flaw.to_string()),
            Err(error @ OpenError::Wrong { .. }) => {
                Proof::Not(troubles::KEYS_WRONG, error.to_string())
            }
            Err(error) => Proof::Not(troubles::KEYS_OUT_OF_REACH, error.to_string()),
        }
    }

    async fn keys(&self) -> Result<(Keys, Option<String>), String> {
        match (&self.config.keys_file, &self.cluster) {
            (Some(file), _) => Ok((read_keys(file).map_err(|error| error.to_string())?, None)),
            (None, Some(cluster)) => cluster.keys().await,
            (None, None) => Err("keys_file is not set in agent.toml".to_owned()),
        }
    }

    fn origin(&self, outline: &Outline) -> Origin {
        let mut origin = Origin {
            vault: self.nodes.endpoints.clone(),
            app_binding: self.config.app_binding.as_ref().map(ToString::to_string),
            generation: Some(outline.generation.clone()),
            ..Origin::default()
        };
        if let Storage::Consul { endpoint, folder, .. } = &self.storage {
            (origin.consul, origin.folder) = (vec![endpoint.clone()], Some(folder.clone()));
        }
        origin
    }

    /// Returns whether the previous backup has the keys of this generation.
    fn last_has_keys(&self, outline: &Outline) -> bool {
        let last = || self.opening.items.iter().filter(|item| item.key.source == self.name);
        let generation = last().find_map(Origin::of).and_then(|origin| origin.generation);
        generation.as_ref() == Some(&outline.generation)
            && last().any(|item| item.key.path == KEYS.as_bytes())
    }

    fn items(&self, Attempt { outline, proof, is_too_weak }: Attempt) -> Taken {
        let mut taken = Taken::new(self.name, &self.origin(&outline), records::about(&outline));
        taken.add_snapshot(outline.snapshot().clone());
        if let Storage::Raft(token) | Storage::Consul { token: Some(token), .. } = &self.storage {
            taken.add_key(TOKEN, token.as_bytes().to_vec().into());
        }
        let has_keys = match proof {
            Proof::Opened(opened, file) => {
                taken.add_key(KEYS, file.bytes());
                records::all(&opened.catalog)
                    .for_each(|(path, record)| taken.add_record(path, record));
                if opened.catalog.unopened > 0 {
                    taken.add_trouble(troubles::SEAL_UNREADABLE, "a namespace has its own seal");
                }
                true
            }
            Proof::Not(trouble, why) => {
                taken.add_trouble(trouble, why);
                let stay = self.last_has_keys(&outline);
                stay.then(|| taken.keep_last_keys()).is_some()
            }
        };
        if is_too_weak {
            taken.add_trouble(
                troubles::CANNOT_RESTORE,
                "the token lacks `update` on a snapshot endpoint",
            );
        }
        let unsealer = self.cluster.as_ref().map(|cluster| &cluster.binding.unsealer);
        if self.server.as_ref().is_some_and(|server| server.wipes_out)
            && matches!(unsealer, Some(Unsealer::Secret(_)))
        {
            let trouble = if has_keys { troubles::WIPE_OUT } else { troubles::KEYS_AT_RISK };
            taken.add_trouble(trouble, "terminationPolicy is WipeOut");
        }
        taken
    }
}

async fn of_consul(
    cluster: &Cluster,
    consul: &ConsulBackend,
    own_token: Option<Token>,
) -> Result<Storage, ApiFailure> {
    let endpoint = cluster.with_tls(consul.endpoint.clone(), consul.tls_secret.as_deref()).await?;
    let token = match (own_token, &consul.token_secret) {
        (None, Some(secret)) => Some(cluster.token_in(secret, "aclToken").await?),
        (token, _) => token,
    };
    Ok(Storage::Consul { endpoint, token, folder: consul.folder.clone() })
}
