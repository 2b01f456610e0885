//! A gRPC client for the fleet's coordinators, with failover and retries.
//!
//! Any coordinator can serve a call, so a failed call moves on to the next one. During a leader
//! election, calls are retried until the deadline.

pub mod address_cache;
pub mod channel;
mod failover;
pub mod generation;
pub mod pagination;
pub(crate) mod proxy_tunnel;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use proto_types::{Code, FleetId, SessionId, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tonic::Status;
use tonic::transport::Channel;

use crate::env::Env;
use crate::error::ApiError;
use crate::fleet_client::channel::{ChannelTimeouts, lazy_channel};
use crate::fleet_client::failover::{AttemptOutcome, Failover};
use crate::fleet_client::generation::Generation;
use crate::identity::Principal;
use crate::tls::{ClientTls, TlsMaterial};
use crate::v1;

/// Maximum number of concurrent bundle reads. A coordinator allows 128 requests per certificate.
const BUNDLE_READS_MAX: usize = 96;

/// Timeouts and backoff for retrying calls.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// Timeout for one attempt of a unary call.
    pub call_timeout: Duration,
    /// Timeout for all attempts together.
    pub total_timeout: Duration,
    /// Initial delay between attempts. It grows exponentially up to `delay_max`.
    pub delay_min: Duration,
    /// Maximum delay between attempts.
    pub delay_max: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            call_timeout: Duration::from_secs(10),
            total_timeout: Duration::from_secs(30),
            delay_min: Duration::from_millis(50),
            delay_max: Duration::from_millis(500),
        }
    }
}

/// Holds a channel to each coordinator and prefers the one that responded last.
pub struct FleetClient {
    env: Env,
    fleet: FleetId,
    tls: ClientTls,
    /// Number of the CA that issued the certificate used by the current channels.
    shown: AtomicU32,
    /// The configured coordinators, followed by the discovered ones.
    known: RwLock<Vec<CoordinatorEndpoint>>,
    /// Number of configured coordinators.
    given: usize,
    /// The file in which discovered addresses are cached.
    memory: Option<PathBuf>,
    /// The newest fleet generation seen. It is persisted in `generation_file`.
    newest: Mutex<Generation>,
    generation_file: Option<PathBuf>,
    /// The latest error of each operation that is currently failing.
    errors: Mutex<BTreeMap<String, ApiError>>,
    preferred: AtomicUsize,
    bundle_reads: Semaphore,
    /// Has one permit in a user's client, and none in an agent's.
    large_window: Arc<Semaphore>,
    policy: RetryPolicy,
    session: Mutex<WriteSession>,
}

#[derive(Clone)]
struct CoordinatorEndpoint {
    address: Arc<str>,
    channel: Channel,
}

struct WriteSession {
    id: SessionId,
    sequence: u64,
    /// Time of the last use, in milliseconds on the monotonic clock.
    used_ms: u64,
}

impl WriteSession {
    fn new(env: &Env) -> Self {
        Self {
            id: SessionId::random(&*env.random),
            sequence: 0,
            used_ms: env.clock.elapsed_millis(),
        }
    }
}

/// Name of the file that stores the fleet generation, next to the address cache.
const GENERATION_FILE: &str = "generation.met";

/// Idle time after which the client starts a new session. Coordinators expire a session after a
/// day.
const SESSION_IDLE_MS: u64 = 12 * 60 * 60 * 1000;

impl FleetClient {
    /// Creates a client that connects on first use. Fails if `addresses` is empty.
    pub fn new(
        env: Env,
        addresses: Vec<String>,
        tls: &TlsMaterial,
        policy: RetryPolicy,
    ) -> Result<Arc<Self>, ApiError> {
        let client = Self::of_fleet(env, addresses, &tls.client(), tls.identity().fleet, policy)?;
        client.adopt_certificate(tls);
        Ok(client)
    }

    /// Applies the settings that depend on a new client's certificate.
    fn adopt_certificate(&self, tls: &TlsMaterial) {
        self.shown.store(tls.certificate_metadata().authority, Ordering::Relaxed);
        if matches!(tls.identity().party, Principal::User { .. }) {
            self.large_window.add_permits(1);
        }
    }

    /// Like [`Self::new`], but caches discovered coordinator addresses in the file `memory`, which
    /// does not have to exist yet.
    pub fn with_address_cache(
        env: Env,
        addresses: Vec<String>,
        tls: &TlsMaterial,
        policy: RetryPolicy,
        memory: PathBuf,
    ) -> Result<Arc<Self>, ApiError> {
        let mut client = Self::build(env, addresses, &tls.client(), tls.identity().fleet, policy)?;
        client.adopt_certificate(tls);
        let met = address_cache::read(&memory);
        client.load_generation(&memory);
        client.memory = Some(memory);
        client.set_discovered(&met);
        Ok(Arc::new(client))
    }

    /// Creates a client for a caller that may not have a certificate yet. Fails if `addresses` is
    /// empty.
    pub fn of_fleet(
        env: Env,
        addresses: Vec<String>,
        tls: &ClientTls,
        fleet: FleetId,
        policy: RetryPolicy,
    ) -> Result<Arc<Self>, ApiError> {
        Self::build(env, addresses, tls, fleet, policy).map(Arc::new)
    }

    /// Like [`Self::of_fleet`], but also rejects a fleet older than the generation that is saved
    /// next to the address cache `memory`.
    pub fn of_known_fleet(
        env: Env,
        addresses: Vec<String>,
        tls: &ClientTls,
        fleet: FleetId,
        policy: RetryPolicy,
        memory: &Path,
    ) -> Result<Arc<Self>, ApiError> {
        let mut client = Self::build(env, addresses, tls, fleet, policy)?;
        client.load_generation(memory);
        Ok(Arc::new(client))
    }

    fn load_generation(&mut self, memory: &Path) {
        let file = memory.with_file_name(GENERATION_FILE);
        self.newest = Mutex::new(Generation::read(&file));
        self.generation_file = Some(file);
    }

    fn build(
        env: Env,
        addresses: Vec<String>,
        tls: &ClientTls,
        fleet: FleetId,
        policy: RetryPolicy,
    ) -> Result<Self, ApiError> {
        if addresses.is_empty() {
            return Err(ApiError::new(
                Code::InvalidArgument,
                "no coordinator address is configured: specify at least one",
            ));
        }
        let given = addresses.len();
        let known = addresses.iter().map(|address| new_endpoint(&env, tls, address)).collect();
        let session = Mutex::new(WriteSession::new(&env));
        Ok(Self {
            fleet,
            env,
            tls: tls.clone(),
            shown: AtomicU32::new(0),
            known: RwLock::new(known),
            given,
            memory: None,
            newest: Mutex::default(),
            generation_file: None,
            errors: Mutex::default(),
            preferred: AtomicUsize::new(0),
            bundle_reads: Semaphore::new(BUNDLE_READS_MAX),
            large_window: Arc::new(Semaphore::new(0)),
            policy,
            session,
        })
    }

    /// Returns each known coordinator's address with a client that calls only that coordinator,
    /// without retries.
    pub fn per_coordinator_clients(&self) -> Vec<(Arc<str>, Self)> {
        let alone = |known: &CoordinatorEndpoint| Self {
            env: self.env.clone(),
            fleet: self.fleet,
            tls: self.tls.clone(),
            shown: AtomicU32::new(self.shown.load(Ordering::Relaxed)),
            known: RwLock::new(vec![self::new_endpoint(&self.env, &self.tls, &known.address)]),
            given: 1,
            memory: None,
            newest: Mutex::new(*lock(&self.newest)),
            generation_file: None,
            errors: Mutex::default(),
            preferred: AtomicUsize::new(0),
            bundle_reads: Semaphore::new(BUNDLE_READS_MAX),
            large_window: Arc::new(Semaphore::new(0)),
            policy: RetryPolicy { total_timeout: Duration::ZERO, ..self.policy },
            session: Mutex::new(WriteSession::new(&self.env)),
        };
        let all = self.known.read().unwrap_or_else(PoisonError::into_inner);
        all.iter().map(|known| (known.address.clone(), alone(known))).collect()
    }

    /// Returns the fleet's ID.
    pub const fn fleet(&self) -> FleetId {
        self.fleet
    }

    pub const fn env(&self) -> &Env {
        &self.env
    }

    /// Updates the discovered coordinators from the fleet's current members. They are tried when
    /// the configured ones do not respond, and stay cached until the fleet reports different
    /// members.
    #[proto::boxed]
    pub async fn update_members(&self, members: Vec<String>) {
        if !self.set_discovered(&members) {
            return;
        }
        let Some(memory) = self.memory.clone() else { return };
        let addresses = self.discovered_addresses();
        let written = self.env.blocking("remember-coordinators", move || {
            address_cache::write(&memory, &addresses).map_err(|error| (memory, error))
        });
        // On failure, the addresses remain in memory until the process exits.
        if let Ok(Err((path, error))) = written.await {
            tracing::warn!(path = %path.display(), %error, "cannot save the coordinator addresses");
        }
    }

    /// Like [`Self::update_members`], but for a list that may be incomplete or outdated. Known
    /// addresses are kept, except for the oldest ones if the cache is full.
    #[proto::boxed]
    pub async fn add_members(&self, members: Vec<String>) {
        let (configured, mut all) = (self.configured_addresses(), self.discovered_addresses());
        for address in members.into_iter().take(address_cache::MAX) {
            if !configured.contains(&address) && !all.contains(&address) {
                all.push(address);
            }
        }
        all.drain(..all.len().saturating_sub(address_cache::MAX));
        self.update_members(all).await;
    }

    /// Returns the coordinators that were discovered and not configured.
    pub fn discovered_addresses(&self) -> Vec<String> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known[self.given..].iter().map(|known| known.address.as_ref().to_owned()).collect()
    }

    /// Replaces the discovered coordinators and returns `true` if they changed. An empty list is
    /// ignored.
    fn set_discovered(&self, members: &[String]) -> bool {
        let mut all = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let is_given = |address: &String| all[..self.given].iter().any(|k| *k.address == **address);
        let others: Vec<&String> =
            members.iter().filter(|address| !is_given(address)).take(address_cache::MAX).collect();
        let met = all[self.given..].iter().map(|known| &*known.address);
        if members.is_empty() || others.iter().map(|address| address.as_str()).eq(met) {
            return false;
        }
        let before = all.split_off(self.given);
        all.extend(others.into_iter().map(|address| {
            // Reuse an existing channel.
            let same = before.iter().find(|known| *known.address == **address).cloned();
            same.unwrap_or_else(|| new_endpoint(&self.env, &self.tls, address))
        }));
        true
    }

    /// Returns the ID for a new write. Every retry of the write must send the same ID.
    pub fn next_write_id(&self) -> v1::WriteId {
        let mut session = lock(&self.session);
        let now = self.env.clock.elapsed_millis();
        if now.saturating_sub(session.used_ms) > SESSION_IDLE_MS {
            session.id = SessionId::random(&*self.env.random);
            session.sequence = 0;
        }
        session.used_ms = now;
        session.sequence += 1;
        v1::WriteId {
            session_id: Bytes::copy_from_slice(session.id.as_bytes()),
            sequence: session.sequence,
        }
    }

    /// Starts a new write session, for when the fleet no longer knows the current one.
    pub fn new_session(&self) {
        let mut session = lock(&self.session);
        session.id = SessionId::random(&*self.env.random);
        session.sequence = 0;
    }

    /// Returns the preferred channel and its address, for calls that this client does not retry,
    /// such as streams.
    pub fn channel(&self) -> (Channel, Arc<str>) {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let CoordinatorEndpoint { address, channel } =
            &known[self.preferred.load(Ordering::Relaxed) % known.len()];
        (channel.clone(), address.clone())
    }

    /// Returns a channel with a connection of its own, and so with its own flow-control window.
    pub fn separate_channel(&self, address: &str) -> Channel {
        new_endpoint(&self.env, &self.tls, address).channel
    }

    /// Waits until another bundle read fits in the coordinators' request limit. Keep the permit until
    /// the read ends.
    #[proto::boxed]
    pub async fn bundle_read_permit(&self) -> SemaphorePermit<'_> {
        self.bundle_reads.acquire().await.expect("the semaphore is never closed")
    }

    /// Reserves the memory for a large read-ahead window. One download at a time gets it, and never
    /// an agent's, because an agent has a memory limit.
    pub fn reserve_large_window(&self) -> Option<OwnedSemaphorePermit> {
        self.large_window.clone().try_acquire_owned().ok()
    }

    /// Reconnects if the client certificate now comes from a different CA. Existing connections are
    /// valid only as long as their CA is.
    pub fn reconnect_if_ca_changed(&self, authority: u32) {
        if self.shown.swap(authority, Ordering::Relaxed) != authority {
            self.reconnect();
        }
    }

    /// Makes later calls open new connections, which present the current certificate.
    pub fn reconnect(&self) {
        let mut all = self.known.write().unwrap_or_else(PoisonError::into_inner);
        for one in all.iter_mut() {
            *one = new_endpoint(&self.env, &self.tls, &one.address);
        }
    }

    /// Returns the error of an operation that is currently failing, if any.
    pub fn current_error(&self) -> Option<ApiError> {
        let errors = lock(&self.errors);
        errors.values().next().cloned()
    }

    /// Records the current error of the operation `what`, or clears it.
    pub fn set_current_error(&self, what: &str, reason: Option<ApiError>) {
        let mut errors = lock(&self.errors);
        match reason {
            Some(reason) => drop(errors.insert(what.to_owned(), reason)),
            None => drop(errors.remove(what)),
        }
    }

    /// Rejects a response from a fleet generation that has been superseded, and records the newest
    /// generation seen.
    async fn require_newest(
        &self,
        reported: Option<Generation>,
        address: &str,
    ) -> Result<(), ApiError> {
        let Some(reported) = reported else { return Ok(()) };
        {
            let mut newest = lock(&self.newest);
            if reported.is_before(*newest) {
                return Err(self.superseded_fleet_error(address, reported, *newest));
            }
            if !newest.is_before(reported) {
                return Ok(());
            }
            *newest = reported;
        }
        let Some(path) = self.generation_file.clone() else { return Ok(()) };
        let written = self.env.blocking("remember-generation", move || reported.write(&path)).await;
        // On failure, the generation remains in memory until the process exits.
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "cannot save the fleet generation");
        }
        Ok(())
    }

    fn superseded_fleet_error(
        &self,
        address: &str,
        reported: Generation,
        newest: Generation,
    ) -> ApiError {
        let kept = match &self.generation_file {
            Some(path) => format!(
                "; if the newer fleet has been permanently abandoned, remove {}",
                path.display()
            ),
            None => String::new(),
        };
        ApiError::new(
            Code::Rollback,
            format!(
                "the coordinator at {address} belongs to an old fleet (generation {}) that was \
                 lost and replaced by a newer one (generation {}). Shut down the old \
                 coordinators, and configure the addresses of the current ones{kept}",
                reported.number, newest.number
            ),
        )
    }

    /// Converts the status of a call that this client does not retry, such as a stream. A
    /// superseded fleet is reported as unavailable.
    pub fn convert_status(&self, status: Status, address: &str) -> ApiError {
        let newest = *lock(&self.newest);
        match Generation::of(status.metadata()) {
            Some(reported) if reported.is_before(newest) => ApiError::new(
                Code::Unavailable,
                self.superseded_fleet_error(address, reported, newest).message(),
            ),
            _ => convert_status(status),
        }
    }

    /// Prefers the coordinator at `address`, if it is known.
    pub fn prefer(&self, address: &str) {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = known.iter().position(|known| *known.address == *address) {
            self.preferred.store(at, Ordering::Relaxed);
        }
    }

    /// Switches to the next coordinator, for example after a stream has failed.
    pub fn fail_over(&self) {
        self.preferred.fetch_add(1, Ordering::Relaxed);
    }

    /// Moves on to the next coordinator, unless the client has already left `failed`.
    ///
    /// Concurrent calls fail together. If each moved on, they could arrive at the same coordinator again.
    pub fn move_on_from(&self, failed: &str) {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let next = |at: usize| (*known[at % known.len()].address == *failed).then_some(at + 1);
        let _ = self.preferred.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// Makes a unary call, failing over between coordinators until the retry policy's timeout.
    /// `call` gets a channel for each attempt and must send the same request every time.
    ///
    /// # Errors
    /// Returns the last error if it is not retryable or the timeout has passed. An error that is
    /// specific to one coordinator, such as an address that belongs to another fleet, ends the call
    /// only if all coordinators fail that way.
    pub async fn call<T, F, Fut>(&self, what: &str, call: F) -> Result<T, ApiError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.call_any(what, call).await.map(|(answer, _)| answer)
    }

    /// Like [`Self::call`], but also returns the address that responded.
    pub async fn call_any<T, F, Fut>(&self, what: &str, call: F) -> Result<(T, Arc<str>), ApiError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut failover = Failover::new(self, what);
        loop {
            let (channel, address) = self.channel();
            let mut answer = None;
            let outcome = match tokio::time::timeout(self.policy.call_timeout, call(channel)).await
            {
                Ok(Ok(response)) => {
                    let reported = Generation::of(response.metadata());
                    answer = Some(response.into_inner());
                    AttemptOutcome::Response(reported)
                }
                Ok(Err(status)) => AttemptOutcome::Error(status),
                Err(_) => AttemptOutcome::Timeout,
            };
            if failover.accepts(outcome, &address).await?
                && let Some(answer) = answer
            {
                return Ok((answer, address));
            }
        }
    }

    /// Calls the coordinator at `address` once, without a timeout.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the call, is unreachable, belongs to a superseded fleet, or
    /// is unknown to this client.
    pub async fn call_one<T, Fut>(
        &self,
        address: &str,
        call: impl FnOnce(Channel) -> Fut,
    ) -> Result<T, ApiError>
    where
        Fut: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let channel = {
            let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
            known.iter().find(|known| *known.address == *address).map(|it| it.channel.clone())
        };
        let gone = || ApiError::new(Code::Unavailable, format!("{address} is not a coordinator"));
        let answer = call(channel.ok_or_else(gone)?).await;
        let answer = answer.map_err(|status| self.convert_status(status, address))?;
        self.require_newest(Generation::of(answer.metadata()), address).await?;
        Ok(answer.into_inner())
    }

    /// Returns the configured coordinator addresses.
    pub fn configured_addresses(&self) -> Vec<String> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known[..self.given].iter().map(|known| known.address.as_ref().to_owned()).collect()
    }

    fn count(&self) -> usize {
        self.known.read().unwrap_or_else(PoisonError::into_inner).len()
    }
}

/// Converts a coordinator's status to an error. A local disk error becomes `Unavailable`, because
/// another coordinator may be able to serve the request.
pub fn convert_status(status: Status) -> ApiError {
    let error = ApiError::from(status);
    match error.code() {
        Code::LocalIo => error.wrapped(Code::Unavailable, error.message()),
        _ => error,
    }
}

fn new_endpoint(env: &Env, tls: &ClientTls, address: &str) -> CoordinatorEndpoint {
    let channel = lazy_channel(env.net.clone(), address, tls.clone(), ChannelTimeouts::default());
    CoordinatorEndpoint { address: address.into(), channel }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_calls_leave_a_failed_coordinator() {
        crate::tls::install_crypto_provider();
        let env = Env::system();
        let fleet = FleetId::random(&*env.random);
        let tls = ClientTls::pinned([0; 32], fleet).unwrap();
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(String::from).to_vec();
        let policy =
            RetryPolicy { total_timeout: Duration::from_secs(5), ..RetryPolicy::default() };
        let client = FleetClient::of_fleet(env, addresses, &tls, fleet, policy).unwrap();
        // The channels are never used. As many calls as coordinators fail at the same time.
        let together = tokio::sync::Barrier::new(3);
        let call = || {
            client.call_any("testing", |_| async {
                if &*client.channel().1 != "127.0.0.1:1" {
                    return Ok(tonic::Response::new(()));
                }
                together.wait().await;
                Err(ApiError::new(Code::Unavailable, "no quorum").into())
            })
        };
        let answers = tokio::join!(call(), call(), call());
        for answer in <[_; 3]>::from(answers) {
            assert_eq!(&*answer.unwrap().1, "127.0.0.1:2");
        }
    }

    #[tokio::test]
    async fn partial_member_list_keeps_known_addresses() {
        crate::tls::install_crypto_provider();
        let list = |text: &str| text.split(' ').map(String::from).collect::<Vec<_>>();
        let fleet = FleetId::from_bytes([7; 16]);
        let (tls, policy) = (ClientTls::pinned([0; 32], fleet).unwrap(), RetryPolicy::default());
        let client =
            FleetClient::of_fleet(Env::system(), list("a:1"), &tls, fleet, policy).unwrap();
        client.update_members(list("a:1 b:1 c:1")).await;
        client.add_members(list("a:1 d:1 c:1 d:1")).await;
        assert_eq!(client.discovered_addresses(), list("b:1 c:1 d:1"));
        let many: Vec<_> = (0..address_cache::MAX).map(|port| format!("e:{port}")).collect();
        client.add_members(many.clone()).await;
        assert_eq!(client.discovered_addresses(), many, "a full cache drops the oldest");
        client.update_members(list("a:1 d:1")).await;
        assert_eq!(client.discovered_addresses(), list("d:1"));
    }

    #[test]
    fn what_fails_on_local_io_is_retryable_elsewhere() {
        for (code, expected) in
            [(Code::LocalIo, Code::Unavailable), (Code::Conflict, Code::Conflict)]
        {
            let error = convert_status(ApiError::new(code, "cannot open /data/x").into());
            assert_eq!((error.code(), error.message()), (expected, "cannot open /data/x"));
        }
    }
}
