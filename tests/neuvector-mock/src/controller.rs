//! A running fake NeuVector controller and the methods with which tests control it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::{Value, json};

use crate::auth::{self, Caller};
use crate::listen::{Handler, ListenerSet};
use crate::options::{ControllerOptions, Fault, Identity, Keys};
use crate::replicas::Replica;
use crate::store::ControllerState;
use crate::wire::reply;
use crate::{crypto, export_format, import, routes};

/// A fake NeuVector controller with one or more replicas. Dropping it closes its ports.
pub struct Controller {
    store: Arc<Mutex<ControllerState>>,
}

impl Controller {
    /// Starts a controller. Its ports are open on return.
    ///
    /// # Panics
    /// Panics if the address is not a free loopback address, or if the identity, keys or export are
    /// invalid.
    pub async fn start(start: ControllerOptions) -> Self {
        let (ip, identity) = (start.ip, start.identity.clone());
        let store = tokio::task::spawn_blocking(|| ControllerState::new(start))
            .await
            .expect("a valid start");
        let controller = Self { store: Arc::new(store.into()) };
        controller.add_replica(ip, identity, Duration::ZERO).await;
        controller
    }

    /// Starts a replica on a free loopback address. With a `delay`, its REST port opens after that
    /// time, and its webhooks a second later.
    pub async fn add_replica(&self, ip: IpAddr, identity: Identity, delay: Duration) {
        assert!(ip.is_loopback(), "the mock listens on the loopback only");
        let ports = ListenerSet::default();
        let replica =
            Replica { identity: identity.clone(), ports: ports.clone(), is_paused: false };
        self.store().replicas.running.insert(ip, replica);
        let listening = listen(self.store.clone(), ports.clone(), ip, identity, delay);
        if delay.is_zero() { listening.await } else { ports.spawn(listening) }
    }

    /// Returns the replicas that have died since the last call.
    pub fn take_dead_replicas(&self) -> Vec<IpAddr> {
        std::mem::take(&mut self.store().replicas.dead)
    }

    /// Kills one replica as if it had written the last pair of an import but not finished it.
    pub fn interrupt_import(&self) {
        let replicas = &mut self.store().replicas;
        let ip = *replicas.running.keys().next().expect("a replica runs");
        replicas.kill(ip);
        replicas.set_import_stalled(true);
    }

    /// Returns whether the admission webhook of every replica accepts connections.
    pub async fn has_all_webhooks(&self) -> bool {
        let all: Vec<IpAddr> = self.store().replicas.running.keys().copied().collect();
        let connect = |ip| tokio::net::TcpStream::connect((ip, 20443));
        futures::future::try_join_all(all.into_iter().map(connect)).await.is_ok()
    }

    /// Stops the controller. Listeners and connections are closed on return.
    pub async fn stop(self) {
        self.stop_replicas().await;
    }

    /// Simulates a rolling restart. Key-value pairs survive, but sessions and events do not. The
    /// webhook ports stay closed if the Secret no longer has the key that was current at the first
    /// start.
    pub async fn restart(&self) {
        let replicas = self.stop_replicas().await;
        {
            let mut store = self.store();
            store.sessions.clear();
            store.unused_tokens.clear();
            store.events.clear();
        }
        for (ip, replica) in replicas {
            self.add_replica(ip, replica.identity, Duration::ZERO).await;
        }
    }

    /// Updates the store Secret. If it has no usable current key, the old key is still used for
    /// encryption.
    pub fn set_keys(&self, keys: Keys) {
        let mut store = self.store();
        if crypto::usable(&keys) {
            store.cipher.keys = keys.clone();
        }
        store.secret = keys;
    }

    /// Returns all full keys with their value lines, except keys that an export shows as blank.
    pub fn pairs(&self) -> BTreeMap<String, String> {
        self.store().kv.0.clone()
    }

    /// Sets the value line of a full key.
    pub fn put(&self, key: &str, value: &str) {
        self.store().kv.0.insert(key.to_owned(), value.to_owned());
    }

    /// Removes a full key.
    pub fn remove(&self, key: &str) {
        self.store().kv.0.remove(key);
    }

    /// Encrypts `text` as a field value with the current key.
    pub fn encrypt(&self, text: &str) -> String {
        self.store().cipher.encrypt(text)
    }

    /// Stores an API key that is valid for a year, and returns it as `name:secret`.
    pub fn add_api_key(&self, name: &str, role: &str) -> String {
        let key = json!({"apikey_name": name, "role": role, "expiration_type": "oneyear"});
        let secret = auth::create_key(&mut self.store().kv, &key, "admin").ok();
        format!("{name}:{}", secret.expect("the key has a name"))
    }

    /// Changes the password of a local user.
    pub fn set_password(&self, user: &str, password: &str) {
        self.store()
            .kv
            .amend(&format!("user/{user}"), &json!({"password_hash": crypto::hash(password)}));
    }

    /// Writes the files of the persistent volume into a directory.
    pub fn write_volume(&self, dir: &Path) {
        export_format::write_volume(&self.store(), dir).expect("the volume can be written");
    }

    /// Logs in as `admin` without changing the key-value store, and returns the token.
    pub fn add_session(&self) -> String {
        let (mut store, token) = (self.store(), auth::token());
        let role = if store.kv.fed_role() == "master" { "fedAdmin" } else { "admin" };
        auth::open_session(&mut store, &token, Caller::new("admin", role));
        token
    }

    /// Returns whether the token has an active session.
    pub fn has_session(&self, token: &str) -> bool {
        self.store().sessions.contains_key(token)
    }

    /// Returns the number of active sessions.
    pub fn sessions(&self) -> usize {
        self.store().sessions.len()
    }

    /// Returns all requests to the REST port in order, each as `METHOD /path?query`.
    pub fn requests(&self) -> Vec<String> {
        self.store().requests.clone()
    }

    /// Returns the header sections of each configuration import that was accepted with 206.
    pub fn imports(&self) -> Vec<Vec<String>> {
        self.store().imports.clone()
    }

    /// Completes the running import immediately. Otherwise it completes on its first poll or after
    /// three seconds.
    pub fn finish_import(&self) {
        import::finish(&mut self.store());
    }

    /// Injects a fault. Import faults can be combined.
    pub fn fault(&self, fault: Fault) {
        let mut store = self.store();
        match fault {
            Fault::MissedLocks { endpoints, times, wait } => {
                store.missed_locks = std::iter::repeat_n((endpoints, wait), times as usize);
            }
            Fault::ImportFailsAfter { pairs } => store.next_import.fails_after = Some(pairs),
            Fault::ImportSkips { endpoint } => store.next_import.skips.push(endpoint),
            Fault::NoResponse { polls } => store.next_import.silent_polls = polls,
            Fault::ReplicaDiesDuringExport => store.replicas.dies_during_export = true,
            Fault::ReplicaDiesDuringImport { pairs } => {
                store.next_import.fails_after = Some(pairs);
                store.next_import.kills_replica = true;
            }
            Fault::ImportRejectsLogins(time) => store.replicas.reject_logins_for(time),
            Fault::ResourceMode { group, mode } => store.resource_modes.extend([(group, mode)]),
            Fault::NextDeleteIsLost => store.loses_next_delete = true,
            Fault::EulaBroken(broken) => store.eula_broken = broken,
        }
    }

    async fn stop_replicas(&self) -> BTreeMap<IpAddr, Replica> {
        let replicas = std::mem::take(&mut self.store().replicas.running);
        for replica in replicas.values() {
            replica.ports.close().await;
        }
        replicas
    }

    fn store(&self) -> MutexGuard<'_, ControllerState> {
        lock(&self.store)
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        let store = self.store.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        store.replicas.running.values().for_each(|replica| replica.ports.ending.cancel());
    }
}

/// Opens the ports of one replica.
async fn listen(
    store: Arc<Mutex<ControllerState>>,
    ports: ListenerSet,
    ip: IpAddr,
    identity: Identity,
    delay: Duration,
) {
    let health: Handler = Arc::new(|request| match request.head.uri.path() {
        "/ready" | "/healthz" => reply(200, &json!({})),
        _ => reply(404, &Value::Null),
    });
    ports.open((ip, 18500), None, health).await;
    tokio::time::sleep(delay).await;
    let has_webhooks = lock(&store).can_decrypt_certificates();
    let rest: Handler = Arc::new(move |request| {
        let mut store = lock(&store);
        store.ip = ip;
        routes::handle_request(&mut store, request)
    });
    ports.open((ip, 10443), Some(&identity), rest).await;
    tokio::time::sleep(delay.min(Duration::from_secs(1))).await;
    if has_webhooks {
        let nothing: Handler = Arc::new(|_| reply(404, &Value::Null));
        for port in [20443, 30443] {
            ports.open((ip, port), Some(&Identity::new()), nothing.clone()).await;
        }
    }
}

fn lock(store: &Mutex<ControllerState>) -> MutexGuard<'_, ControllerState> {
    let mut store = store.lock().expect("no request has panicked");
    import::finish_if_unpolled(&mut store);
    store
}
