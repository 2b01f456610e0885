//! Mirrors the files that an agent in a pod must not lose to a Kubernetes Secret, so that the pod
//! needs no persistent volume.
//!
//! The Secret is the source of truth: it overwrites the files at startup. Code that is about to rely
//! on a change calls `IdentitySecret::save` first. All other changes are saved within seconds.

mod files;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::files::HomeError;
use backup::retry_log::RetryLog;
use bundle::Kek;
use k8s_openapi::ByteString;
use proto::env::Env;
use proto_types::env::Random;
use source_kubernetes::{AgentSecret, ApiFailure, SecretData, SecretLocation, TOKEN_ENTRY};
use tokio::sync::Mutex;

pub use files::{
    CA, CERTIFICATE, ENROLLMENT, ENROLLMENT_KEY, KEY, NEXT_SIGNING_KEY, RECOVERY_KEY, SIGNING_KEY,
};

use crate::keys::cluster_key::{KEK_FILE, NEXT_FILE};

/// Interval between saves. It limits the writes of files that change with every backup.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of saves after which both Secrets are checked, in case one was deleted.
const SAVES_PER_CHECK: u64 = 6;

/// The Secret with an agent's identity, and the directory that it mirrors.
pub struct IdentitySecret {
    directory: PathBuf,
    identity: NamedSecret,
    /// The cluster key's Secret. It gets a copy of the signing key, so that it and a new token are
    /// enough to replace a lost identity.
    cluster_key: NamedSecret,
    /// The files as they were last loaded or saved.
    saved: Mutex<SecretData>,
}

struct NamedSecret {
    secret: AgentSecret,
    name: String,
}

impl NamedSecret {
    async fn connect(location: &SecretLocation) -> Result<Self, ApiFailure> {
        let secret = AgentSecret::connect(location).await?.excluded_from_backups();
        Ok(Self { secret, name: format!("{}/{}", location.namespace, location.name) })
    }
}

impl IdentitySecret {
    /// Creates the clients for the two Secrets. Sends no request.
    #[proto::boxed]
    pub async fn connect(
        directory: &Path,
        identity: &SecretLocation,
        cluster_key: &SecretLocation,
    ) -> Result<Arc<Self>, ApiFailure> {
        Ok(Arc::new(Self {
            directory: directory.to_owned(),
            identity: NamedSecret::connect(identity).await?,
            cluster_key: NamedSecret::connect(cluster_key).await?,
            saved: Mutex::default(),
        }))
    }

    fn identity_error(&self, source: ApiFailure) -> HomeError {
        let name = self.identity.name.clone();
        HomeError::IdentitySecret { name, code: source.code(), source: source.into() }
    }

    fn cluster_key_error(&self, source: ApiFailure) -> HomeError {
        let name = self.cluster_key.name.clone();
        HomeError::StoreSecret { name, code: source.code(), source: source.into() }
    }

    /// Returns the UID of the cluster's `kube-system` namespace.
    #[proto::boxed]
    pub async fn cluster_uid(&self) -> Result<String, ApiFailure> {
        self.identity.secret.cluster_uid().await
    }

    /// Replaces the mirrored files with the Secret's content.
    #[proto::boxed]
    pub async fn load(&self) -> Result<(), HomeError> {
        let data = self.identity.secret.read().await.map_err(|error| self.identity_error(error))?;
        files::write_all(&self.directory, &data)?;
        *self.saved.lock().await = files::read_all(&self.directory)?;
        Ok(())
    }

    /// Returns the enrollment token that an admin has put in the Secret, if any.
    #[proto::boxed]
    pub async fn delivered_token(&self) -> Result<Option<String>, HomeError> {
        let data = self.identity.secret.read().await.map_err(|error| self.identity_error(error))?;
        Ok(data.get(TOKEN_ENTRY).map(|token| String::from_utf8_lossy(&token.0).into_owned()))
    }

    /// Returns the content of a mirrored file, or `None` if it does not exist.
    pub fn read(&self, path: &str) -> Result<Option<Vec<u8>>, HomeError> {
        files::read(&self.directory, path)
    }

    /// Writes files to the Secret atomically, and then to the directory. `None` deletes a file.
    #[proto::boxed]
    pub async fn write(
        self: &Arc<Self>,
        changes: Vec<(&'static str, Option<Vec<u8>>)>,
    ) -> Result<(), HomeError> {
        self.spawn_sync(changes, false).await
    }

    /// Writes the files that have changed to the Secret.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), HomeError> {
        self.write(Vec::new()).await
    }

    /// Saves changes periodically, and recreates the Secret if it is deleted.
    pub(crate) async fn save_periodically(self: &Arc<Self>, env: &Env) -> Infallible {
        let failures = RetryLog::new("identity Secret", env.clock.clone());
        let mut saves = 0;
        loop {
            match self.spawn_sync(Vec::new(), saves % SAVES_PER_CHECK == 0).await {
                Ok(()) => failures.succeeded(),
                Err(error) => failures.failed(error.code(), &error),
            }
            saves += 1;
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
    }

    /// Runs [`Self::sync`] in its own task. The caller may be canceled, or share its task with code
    /// that blocks until a save completes.
    async fn spawn_sync(
        self: &Arc<Self>,
        changes: Vec<(&'static str, Option<Vec<u8>>)>,
        is_check: bool,
    ) -> Result<(), HomeError> {
        let this = self.clone();
        let result = tokio::spawn(async move { this.sync(&changes, is_check).await }).await;
        result.map_err(|error| self.identity_error(ApiFailure::Failed(error.to_string())))?
    }

    async fn sync(
        &self,
        changes: &[(&'static str, Option<Vec<u8>>)],
        is_check: bool,
    ) -> Result<(), HomeError> {
        let mut saved = self.saved.lock().await;
        let mut current = files::read_all(&self.directory)?;
        for (path, content) in changes {
            files::set(&mut current, path, content.clone().map(ByteString));
        }
        if is_check || current != *saved {
            let update = self.identity.secret.update(|data| files::merge(data, &saved, &current));
            update.await.map_err(|error| self.identity_error(error))?;
        }
        for (path, content) in changes {
            files::write(&self.directory, path, content.as_deref())?;
        }
        let before = std::mem::replace(&mut *saved, current);
        // Before enrollment, the signing key may be one that the coordinators will refuse.
        if files::get(&before, CERTIFICATE).is_some()
            && let Some(signing) = files::get(&saved, SIGNING_KEY)
            && (is_check || files::get(&before, SIGNING_KEY) != Some(signing))
        {
            let update = self.cluster_key.secret.update(|data| {
                // A deleted Secret is recreated by the cluster key storage, which reports the loss.
                if !data.is_empty() {
                    files::set(data, SIGNING_KEY, Some(signing.clone()));
                }
            });
            update.await.map_err(|error| self.cluster_key_error(error))?;
        }
        Ok(())
    }

    /// Returns the signing key that is stored with the cluster key, if any.
    #[proto::boxed]
    pub async fn signing_key_copy(&self) -> Result<Option<Vec<u8>>, HomeError> {
        let data = self.cluster_key.secret.read().await;
        let data = data.map_err(|error| self.cluster_key_error(error))?;
        Ok(files::get(&data, SIGNING_KEY).map(|key| key.0.clone()))
    }

    /// Stores an enrolled signing key with the cluster key, and generates the cluster key unless
    /// there is one.
    #[proto::boxed]
    pub async fn create_cluster_key(
        &self,
        signing_key: &[u8],
        random: &dyn Random,
    ) -> Result<(), HomeError> {
        let kek = Kek::generate(random).to_text();
        let update = self.cluster_key.secret.update(|data| {
            if !data.contains_key(KEK_FILE) && !data.contains_key(NEXT_FILE) {
                data.insert(KEK_FILE.to_owned(), ByteString(kek.as_bytes().to_vec()));
            }
            files::set(data, SIGNING_KEY, Some(ByteString(signing_key.to_vec())));
        });
        update.await.map_err(|error| self.cluster_key_error(error))
    }
}

/// Makes changes to the state directory durable. It does nothing for an agent whose directory is on
/// a persistent disk.
#[derive(Clone, Default)]
pub(crate) struct StateMirror(pub(crate) Option<Arc<IdentitySecret>>);

impl StateMirror {
    /// See [`IdentitySecret::save`].
    pub(crate) async fn save(&self) -> Result<(), HomeError> {
        match &self.0 {
            Some(secret) => secret.save().await,
            None => Ok(()),
        }
    }

    /// Like [`Self::save`], but blocks, which requires a multi-threaded runtime.
    pub(crate) fn save_blocking(&self) -> Result<(), HomeError> {
        self.0.as_ref().map_or(Ok(()), |secret| crate::keys::cluster_key::wait(secret.save()))
    }

    /// See [`IdentitySecret::save_periodically`].
    pub(crate) async fn save_periodically(&self, env: &Env) -> Infallible {
        match &self.0 {
            Some(secret) => secret.save_periodically(env).await,
            None => std::future::pending().await,
        }
    }
}
