//! Connects to the fleet as a user, and keeps the user's certificate and trusted CA up to date.

use std::fs::{File, TryLockError};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError};
use std::time::Duration;

use backup::keys::external_keys::ExternalKeys;
use backup::store::SharedStore;
use jiff::tz::TimeZone;
use proto::ca_rotation::CaHistory;
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::renewal;
use proto::tls::{TlsFiles, TlsMaterial};
use proto_types::lock;
use vault_format::vault::SealKey;
use zeroize::Zeroizing;

use crate::connection::bucket_reader::BucketReader;
use crate::connection::config::LastBucket;
use crate::connection::port_forward;
use crate::files::identities::Identities;
use crate::{Client, Config, Error, Observer, ReadLeases, Result};

/// Total retry timeout: long enough for a leader election, and short if the fleet is down.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The user's certificate and the client that uses it.
#[derive(Clone)]
struct ActiveCredentials {
    files: TlsFiles,
    tls: Arc<TlsMaterial>,
    client: Arc<FleetClient>,
    prefetched_ca: Option<PrefetchedCa>,
}

/// The fleet's CAs, fetched together with a workflow's last request.
#[derive(Clone)]
struct PrefetchedCa {
    history: Option<CaHistory>,
    /// When they were received, in elapsed milliseconds.
    received_ms: u64,
}

/// The first connection of a session that reuses it.
type SharedConnection = OnceLock<(Arc<FleetClient>, Arc<Config>)>;

/// An age file and its plaintext.
pub(crate) type DecryptedFile = (Vec<u8>, Zeroizing<String>);

/// Maximum time to wait for certificate renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The age at which a certificate is renewed early, so that its user can stay away for most of its
/// lifetime.
const EARLY_RENEWAL_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Timeout for querying the fleet's CA. It is short because the fleet has just responded.
const CA_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum age of a [`PrefetchedCa`] that replaces a query.
const PREFETCHED_CA_AGE_MS_MAX: u64 = 2000;

/// The environment of a user's workflows. It creates [`Client`]s on demand, so workflows that can
/// run without coordinators take a session. Clones share their state.
#[derive(Clone)]
pub struct Session {
    user_dir: Option<PathBuf>,
    env: Env,
    observer: Arc<dyn Observer>,
    time_zone: TimeZone,
    leases: ReadLeases,
    key_mode_check: Arc<Once>,
    used: Arc<Mutex<Option<ActiveCredentials>>>,
    shared_connection: Option<Arc<SharedConnection>>,
    bucket: Option<Arc<BucketReader>>,
    undo_directory: Option<PathBuf>,
    external_keys: ExternalKeys,
    identities: Arc<Identities>,
    /// The encrypted personal key, so that the user is asked for a PIN only once.
    pub(crate) decrypted_personal_key: Arc<Mutex<Option<DecryptedFile>>>,
}

impl Session {
    /// Creates a session. `user_dir` is not read until it is needed.
    pub fn new(user_dir: Option<PathBuf>, env: Env, observer: Arc<dyn Observer>) -> Self {
        Self {
            user_dir,
            env,
            observer,
            time_zone: TimeZone::UTC,
            leases: ReadLeases::default(),
            key_mode_check: Arc::new(Once::new()),
            used: Arc::default(),
            shared_connection: None,
            bucket: None,
            undo_directory: None,
            external_keys: ExternalKeys::default(),
            identities: Arc::default(),
            decrypted_personal_key: Arc::default(),
        }
    }

    /// Sets the time zone for times in messages. The default is UTC.
    #[must_use]
    pub fn with_time_zone(self, time_zone: TimeZone) -> Self {
        Self { time_zone, ..self }
    }

    /// Journals the session's restores in `directory`, so that they can be
    /// [undone](crate::restore::undo). By default, a session writes no journal.
    #[must_use]
    pub fn with_undo_directory(self, directory: PathBuf) -> Self {
        Self { undo_directory: Some(directory), ..self }
    }

    /// Decrypts the snapshots of auto-unsealed Vaults with `seal` when the session compares, shows,
    /// verifies or restores backups.
    #[must_use]
    pub fn with_vault_seal(mut self, seal: Arc<dyn SealKey>) -> Self {
        self.external_keys.insert(seal);
        self
    }

    /// Decrypts a personal key that is an age file with `identities`. By default, there are none.
    #[must_use]
    pub fn with_identities(self, identities: Identities) -> Self {
        Self { identities: Arc::new(identities), ..self }
    }

    /// Returns the private keys that decrypt age files.
    pub fn identities(&self) -> &Identities {
        &self.identities
    }

    pub(crate) const fn external_keys(&self) -> &ExternalKeys {
        &self.external_keys
    }

    /// Returns the directory of the undo journals, if there is one.
    pub fn undo_directory(&self) -> Option<&Path> {
        self.undo_directory.as_deref()
    }

    /// Returns a session with another observer, for a workflow that runs beside others.
    #[must_use]
    pub fn with_observer(&self, observer: Arc<dyn Observer>) -> Self {
        Self { observer, used: Arc::default(), ..self.clone() }
    }

    /// Returns a session for one workflow, in which [`Self::connect`] connects only once.
    pub(crate) fn with_shared_connection(&self) -> Self {
        Self { shared_connection: Some(Arc::default()), ..self.clone() }
    }

    /// Returns a session that reads backups from a bucket instead of the coordinators.
    #[must_use]
    pub fn with_bucket(&self, bucket: Arc<BucketReader>) -> Self {
        Self { bucket: Some(bucket), ..self.clone() }
    }

    /// Returns the bucket from which backups are read, if there is one.
    pub const fn bucket(&self) -> Option<&Arc<BucketReader>> {
        self.bucket.as_ref()
    }

    /// Makes the commands that `text` recommends read the session's bucket, if it has one.
    pub fn adapt_advice(&self, text: &str) -> String {
        match &self.bucket {
            Some(bucket) => crate::shell::with_bucket_at(text, bucket.url(), bucket.time()),
            None => text.to_owned(),
        }
    }

    /// Returns the backups that this session and those derived from it are reading.
    pub const fn read_leases(&self) -> &ReadLeases {
        &self.leases
    }

    /// Returns the time zone for times in messages.
    pub const fn time_zone(&self) -> &TimeZone {
        &self.time_zone
    }

    /// Registers a backup whose read lease must be released before the process exits.
    pub(crate) fn track_lease(&self, store: &SharedStore) -> Result<()> {
        if let Some(lease) = store.lease() {
            self.leases.add(lease);
        }
        self.observer.prepare_for_interrupt(&self.leases, None)
    }

    /// Sets the message that the observer shows if the process is interrupted from now on.
    pub fn set_interrupt_message(&self, message: &'static str) -> Result<()> {
        self.observer.prepare_for_interrupt(&self.leases, Some(message))
    }

    /// Returns the clock, randomness, network and task spawner.
    pub const fn env(&self) -> &Env {
        &self.env
    }

    /// Returns the receiver of warnings and notes.
    pub fn observer(&self) -> &dyn Observer {
        &*self.observer
    }

    /// Returns the directory that contains `operator.toml`. Fails if none was specified and there
    /// is no home directory.
    pub fn user_dir(&self) -> Result<PathBuf> {
        self.user_dir.clone().ok_or_else(|| {
            Error::usage("cannot locate operator.toml: HOME is not set")
                .with_remedy("pass --user-dir DIR or set STRONGROOM_USER_DIR")
        })
    }

    /// Loads the operator directory and creates a client for its fleet. No request is sent yet.
    pub fn connect(&self) -> Result<Client> {
        let shared = self.shared_connection.as_deref();
        if let Some((connection, config)) = shared.and_then(OnceLock::get).cloned() {
            return Ok(Client { connection, config, session: self.clone() });
        }
        let client = self.connect_with(Config::load(&self.user_dir()?)?, None)?;
        if let Some(shared) = shared {
            shared.get_or_init(|| (client.connection.clone(), client.config.clone()));
        }
        Ok(client)
    }

    /// Creates a client from a loaded config, optionally with a custom timeout for slow calls.
    /// With port forwarding, this blocks while the kubeconfig's credential plugin runs.
    pub fn connect_with(&self, config: Config, call_timeout: Option<Duration>) -> Result<Client> {
        let tls = config.tls.load()?;
        // SSO sessions expire every day, and a failed handshake would not explain that.
        if tls.identity().party.is_sso() {
            config.user()?.require_unexpired(self.env.clock.now(), &self.time_zone)?;
        }
        self.key_mode_check.call_once(|| self.warn_if_world_readable(&config.tls.key));
        let default = RetryPolicy::default();
        let call_timeout = call_timeout.unwrap_or(default.call_timeout);
        let policy = RetryPolicy { total_timeout: RETRY_TIMEOUT, call_timeout, ..default };
        let env = port_forward::apply(config.port_forward.as_ref(), &self.env, true);
        let coordinators = config.coordinators.clone();
        let client =
            FleetClient::with_address_cache(env, coordinators, &tls, policy, config.met.clone())?;
        let used = ActiveCredentials {
            files: config.tls.clone(),
            tls: Arc::new(tls),
            client: client.clone(),
            prefetched_ca: None,
        };
        *self.used.lock().unwrap_or_else(PoisonError::into_inner) = Some(used);
        Ok(Client { connection: client, config: Arc::new(config), session: self.clone() })
    }

    /// Warns if every local user can read the private key. Group access is accepted, because
    /// Kubernetes grants it on volumes with `fsGroup`.
    fn warn_if_world_readable(&self, key: &Path) {
        if std::fs::metadata(key).is_ok_and(|file| file.permissions().mode() & 0o004 != 0) {
            let key = backup::text::escape::path(key);
            self.observer.warn(&format!(
                "the private key {key} is readable by other users, who could use it to act as \
                 you; run `chmod 600 {key}`"
            ));
        }
    }

    /// Returns the most recent connection, if there is one.
    pub fn last_connection(&self) -> Option<Arc<FleetClient>> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.as_ref().map(|used| used.client.clone())
    }

    /// Updates the trusted roots if the fleet's CA has been rotated. Returns whether the
    /// certificate in use was issued by an older CA.
    ///
    /// # Errors
    /// Fails if the fleet does not respond, or reports a root that the trusted root did not
    /// designate.
    #[proto::boxed]
    pub async fn sync_authority(&self) -> Result<bool> {
        Ok(self.sync_authority_with(None).await?.unwrap_or(false))
    }

    /// Like [`Self::sync_authority`], but queries the fleet only without `prefetched`. Returns
    /// `None` if the fleet issues no certificates.
    async fn sync_authority_with(&self, prefetched: Option<PrefetchedCa>) -> Result<Option<bool>> {
        let used = lock(&self.used).clone();
        let Some(ActiveCredentials { files, tls, client, .. }) = used else { return Ok(None) };
        let history = match prefetched {
            Some(prefetched) => prefetched.history,
            None => self.fetch_authorities(&client).await?,
        };
        let Some(history) = history else { return Ok(None) };
        Ok(Some(renewal::follow_authority(&self.env, &files, &tls, &history).await?))
    }

    /// Fetches the fleet's CAs, and saves the bucket's address from the same response.
    async fn fetch_authorities(&self, client: &FleetClient) -> Result<Option<CaHistory>> {
        let (history, bucket) = renewal::fetch_authorities_and_bucket(client).await?;
        if let Some(directory) = &self.user_dir {
            LastBucket::save(directory, bucket);
        }
        Ok(history)
    }

    /// Fetches the fleet's CAs, so that a [`Self::renew_if_due`] that follows at once needs no
    /// request. After a failure, that call queries the fleet itself and reports the error.
    pub(crate) async fn prefetch_authority(&self) {
        let Some(client) = self.last_connection() else { return };
        let fetch = tokio::time::timeout(CA_CHECK_TIMEOUT, self.fetch_authorities(&client));
        let Ok(Ok(history)) = fetch.await else { return };
        let received_ms = self.env.clock.elapsed_millis();
        let mut used = lock(&self.used);
        if let Some(used) = used.as_mut().filter(|used| Arc::ptr_eq(&used.client, &client)) {
            used.prefetched_ca = Some(PrefetchedCa { history, received_ms });
        }
    }

    /// Renews the certificate in use if it is seven days old, two thirds of its lifetime have passed,
    /// or the fleet's CA has been rotated. The first case is silent, because the directory may be
    /// read-only. Otherwise a failure is a warning, because the certificate is still valid. An SSO
    /// certificate is never renewed, but its trusted roots are updated.
    ///
    /// Call it after the last request. `has_answered` is whether the fleet responded to that.
    #[proto::boxed]
    pub async fn renew_if_due(&self, has_answered: bool) {
        let now_ms = self.env.clock.elapsed_millis();
        let prefetched = lock(&self.used).as_mut().and_then(|used| used.prefetched_ca.take());
        let prefetched = prefetched
            .filter(|it| now_ms.saturating_sub(it.received_ms) <= PREFETCHED_CA_AGE_MS_MAX);
        let looked = async {
            // If the fleet did not respond, do not wait for it again.
            if has_answered { self.sync_authority_with(prefetched).await } else { Ok(None) }
        };
        let synced = match tokio::time::timeout(CA_CHECK_TIMEOUT, looked).await {
            Ok(Ok(synced)) => synced,
            Ok(Err(error)) => {
                self.observer.warn(&format!("cannot check for a new fleet CA: {error:#}"));
                None
            }
            // The next session checks again.
            Err(_) => None,
        };
        let used = lock(&self.used).take().filter(|used| !used.tls.identity().party.is_sso());
        let Some(ActiveCredentials { files, tls, client, .. }) = used else { return };
        let (facts, now) = (tls.certificate_metadata(), self.env.clock.now());
        let is_behind = synced == Some(true);
        let is_due = is_behind || facts.renewal_time() <= now;
        let is_early = synced.is_some() && facts.made.plus_millis(EARLY_RENEWAL_AGE_MS) <= now;
        if !(is_due || is_early) || (!has_answered && facts.ends < now) {
            return;
        }
        // Concurrent commands could leave the certificate of one with the key of another.
        let directory = files.key.parent().and_then(|path| File::open(path).ok());
        if let Some(Err(TryLockError::WouldBlock)) = directory.as_ref().map(File::try_lock) {
            return;
        }
        let ask = |request| {
            let client = client.clone();
            async move { renewal::request_certificate(&client, request).await }
        };
        let renewing = renewal::renew_now(&self.env, &files, &tls, &ask);
        if !is_due {
            // Without a quorum, this must not delay every command.
            return drop(tokio::time::timeout(CA_CHECK_TIMEOUT, renewing).await);
        }
        match tokio::time::timeout(RENEWAL_TIMEOUT, renewing).await {
            Ok(Ok(())) => {
                self.observer.note("your certificate was renewed");
                if is_behind {
                    // Report the new CA, so that the rotation no longer waits for this user.
                    client.reconnect();
                    let _ =
                        tokio::time::timeout(CA_CHECK_TIMEOUT, renewal::fetch_authorities(&client))
                            .await;
                }
            }
            Ok(Err(error)) => {
                self.observer.warn(&format!("cannot renew your certificate: {error:#}"))
            }
            Err(_) => self
                .observer
                .warn("cannot renew your certificate: the coordinators did not respond"),
        }
    }
}
