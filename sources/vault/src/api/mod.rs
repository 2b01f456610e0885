//! Vault API calls shared by backup and restore: seal status, leader discovery and token
//! capabilities.

pub(crate) mod login;
mod login_backoff;
pub(crate) mod product;
pub(crate) mod root_token;
pub(crate) mod snapshot;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use backon::ConstantBuilder;
use http::Method;
use proto_types::Code;
use proto_types::env::{Random, SystemRandom};
use serde::Deserialize;
use serde_json::{Value, json};
use source_http::{
    ServerClient, ServerEndpoint, ServerError, SnapshotAttemptError, TimeoutBudget, Token,
};
use vault_format::Product;

use super::cluster::VaultKubernetesAccess;

pub(super) const SNAPSHOT: &str = "sys/storage/raft/snapshot";
pub(super) const FORCE: &str = "sys/storage/raft/snapshot-force";
/// Retry policy for a request that only supplements a snapshot or a plan.
pub(super) const BRIEF_RETRY: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(500)).with_max_times(2);
/// Number of connections to try when several nodes may be behind one address.
const CONNECTION_ATTEMPTS_MAX: usize = 16;
/// Number of `sys/leader` requests per connection, for load balancers that pick a node for each
/// request.
const LEADER_REQUESTS_MAX: usize = 6;
/// How long a standby may take to learn of a commit.
const REPLICATION_LAG_MAX: Duration = Duration::from_secs(5);

/// The endpoints of a Vault cluster.
#[derive(Clone, Default)]
pub(super) struct VaultEndpoints {
    /// Any of these endpoints may respond.
    pub(super) endpoints: Vec<ServerEndpoint>,
    /// Service host name, which every node's certificate includes.
    service: Option<String>,
    /// Namespace of the Vault pods.
    namespace: Option<String>,
    /// Rotates the endpoint that is tried first. A leader that was paused can claim leadership
    /// indefinitely while it accepts no writes.
    turn: Arc<AtomicUsize>,
    /// Whether a standby must prove that it replicates from the leader that it names. After a restore,
    /// a node without a quorum names the leader in the snapshot, which may be production.
    pub(super) verifies_leader: bool,
}

/// Response of `sys/seal-status`.
#[derive(Clone, Deserialize)]
pub(super) struct VaultSealStatus {
    pub(super) initialized: bool,
    pub(super) sealed: bool,
    #[serde(rename = "type", default)]
    pub(super) seal: String,
    #[serde(default)]
    recovery_seal: bool,
    #[serde(rename = "n", default)]
    pub(super) shares: u8,
    #[serde(rename = "t", default)]
    pub(super) threshold: u8,
    #[serde(default)]
    pub(super) progress: u8,
    #[serde(default)]
    pub(super) storage_type: String,
    #[serde(default)]
    pub(super) cluster_id: String,
    #[serde(default)]
    pub(super) cluster_name: String,
    #[serde(default)]
    pub(super) removed_from_cluster: bool,
}

impl VaultSealStatus {
    /// Returns whether Vault is unsealed with Shamir keys. With auto-unseal, older versions report
    /// the type of their recovery keys as the seal type.
    pub(super) fn is_shamir(&self) -> bool {
        self.seal == "shamir" && !self.recovery_seal
    }
}

/// Response of `sys/leader`.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct VaultLeaderStatus {
    is_self: bool,
    /// Identifies one leadership term.
    active_time: String,
    leader_address: String,
    leader_cluster_address: String,
    /// 0 if the node does not report it.
    raft_committed_index: u64,
}

impl VaultLeaderStatus {
    /// Fills in the address if a standby's listener has `redact_addresses`. The standby still redirects
    /// its clients to the leader.
    async fn reveal_address(&mut self, standby: &ServerClient) {
        if !self.is_self
            && self.leader_address.is_empty()
            && let Ok(answer) = standby.probe(SNAPSHOT).await
            && answer.status == http::StatusCode::TEMPORARY_REDIRECT
            && let Some(location) = answer.location
            && location.path().ends_with(SNAPSHOT)
        {
            self.leader_address = location.origin().ascii_serialization();
        }
    }
}

/// The leader that a node knows of.
pub(super) enum NodeLeader {
    None,
    Other,
    /// The node itself, with its advertised address, unless that is redacted.
    Itself(Option<String>),
}

/// A reachable Vault node.
#[derive(Clone)]
pub(super) struct VaultNode {
    pub(super) server: ServerClient,
    pub(super) seal_status: VaultSealStatus,
}

/// The active (leader) node.
pub(super) struct ActiveVaultNode {
    /// Repeats requests that a load balancer routes to a standby node. Use it for all writes.
    pub(super) server: ServerClient,
    /// Empty if Vault does not report it.
    pub(super) cluster_id: String,
    leader_status: VaultLeaderStatus,
}

impl VaultNode {
    pub(super) async fn refresh(&mut self) -> Result<&VaultSealStatus, ServerError> {
        self.seal_status = self.server.probe("sys/seal-status").await?.json()?;
        Ok(&self.seal_status)
    }

    pub(super) async fn leader(&self) -> Result<NodeLeader, ServerError> {
        let mut status = leader_status_of(&self.server).await?;
        status.reveal_address(&self.server).await;
        Ok(match (status.is_self, status.leader_address.is_empty()) {
            (true, is_redacted) => {
                NodeLeader::Itself((!is_redacted).then_some(status.leader_address))
            }
            (false, true) => NodeLeader::None,
            (false, false) => NodeLeader::Other,
        })
    }

    /// Returns whether the node has a leader that is not among a snapshot's Raft `members`.
    pub(super) async fn has_other_leader(&self, members: &[vault_format::Server]) -> bool {
        let status = leader_status_of(&self.server).await.unwrap_or_default();
        let leader = status.leader_cluster_address.rsplit('/').next().unwrap_or_default();
        !leader.is_empty() && !members.is_empty() && members.iter().all(|it| it.address != leader)
    }

    /// Fails if the node is uninitialized or sealed.
    pub(super) fn require_unsealed(self) -> Result<Self, SnapshotAttemptError> {
        let address = self.server.address();
        match self.seal_status {
            VaultSealStatus { initialized: false, .. } => {
                Err(SnapshotAttemptError::NotReady(format!("{address} is not initialized")))
            }
            VaultSealStatus { sealed: true, .. } => {
                Err(SnapshotAttemptError::NotReady(format!("{address} is sealed")))
            }
            _ => Ok(self),
        }
    }
}

impl VaultEndpoints {
    /// Uses the given addresses, or the address of `endpoint` if there are none.
    pub(super) fn new(
        endpoint: &ServerEndpoint,
        addresses: &[String],
        cluster: Option<&VaultKubernetesAccess>,
    ) -> Self {
        let endpoints = match addresses {
            [] => vec![endpoint.clone()],
            _ => addresses.iter().map(|address| endpoint.at(address)).collect(),
        };
        let service = cluster.and_then(|cluster| cluster.binding.service.clone());
        let namespace = cluster.map(|of| of.name.namespace.clone());
        Self { endpoints, service, namespace, turn: Arc::default(), verifies_leader: false }
    }

    /// Connects to a node. If that fails over TLS, retries with the Service name or the first
    /// endpoint's host as the server name.
    pub(super) async fn connect(
        &self,
        endpoint: &ServerEndpoint,
    ) -> Result<VaultNode, ServerError> {
        let ask = async |endpoint: &ServerEndpoint| {
            let server = ServerClient::new(endpoint, Product::Vault).await?;
            let seal_status = server.probe("sys/seal-status").await?.json()?;
            Ok::<_, ServerError>(VaultNode { server, seal_status })
        };
        let first =
            self.endpoints.first().and_then(|first| Some(first.url().ok()?.domain()?.to_owned()));
        let url = endpoint.url()?;
        let alias = self.service.clone().or(first).filter(|name| Some(&**name) != url.domain());
        match ask(endpoint).await {
            Err(error)
                if url.scheme() == "https" && endpoint.server_name.is_none() && alias.is_some() =>
            {
                ask(&ServerEndpoint { server_name: alias, ..endpoint.clone() })
                    .await
                    .map_err(|_| error)
            }
            asked => asked,
        }
    }

    /// Returns the first unsealed node.
    pub(super) async fn any_unsealed(&self) -> Result<VaultNode, SnapshotAttemptError> {
        self.first(async |endpoint| self.connect(endpoint).await?.require_unsealed()).await
    }

    /// Returns the first successful result of `ask`. Asks each endpoint repeatedly, because a load
    /// balancer may route to a node that is sealed, uninitialized or unreachable.
    async fn first<T>(
        &self,
        mut ask: impl AsyncFnMut(&ServerEndpoint) -> Result<T, SnapshotAttemptError>,
    ) -> Result<T, SnapshotAttemptError> {
        let (mut miss, count) = (None, self.endpoints.len());
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % count.max(1);
        let mut endpoints: Vec<&ServerEndpoint> = self.endpoints.iter().collect();
        endpoints.rotate_left(turn);
        let mut timeouts = TimeoutBudget::default();
        for _ in 0..CONNECTION_ATTEMPTS_MAX {
            for endpoint in std::mem::take(&mut endpoints) {
                let began = Instant::now();
                let error = match ask(endpoint).await {
                    Ok(found) => return Ok(found),
                    Err(error) => error,
                };
                timeouts.record(began);
                if error.code() == Code::Unavailable {
                    endpoints.push(endpoint);
                }
                // Prefer the error from a node that responded.
                if miss.is_none() || !matches!(error, SnapshotAttemptError::Server(_)) {
                    miss = Some(error);
                }
            }
            if timeouts.is_spent() {
                break;
            }
        }
        Err(miss
            .unwrap_or_else(|| ServerError::Config("no address is configured".to_owned()).into()))
    }

    /// Finds the node that reports itself as the leader. Standby nodes do not forward snapshot
    /// requests.
    pub(super) async fn active(&self) -> Result<ActiveVaultNode, SnapshotAttemptError> {
        let mut followed = BTreeSet::new();
        self.first(async |endpoint| {
            let node = self.ask_leader(endpoint).await?;
            if node.leader_status.is_self {
                return Ok(node);
            }
            let leader_status = node.leader_status.clone();
            if leader_status.leader_address.is_empty() {
                return Err(SnapshotAttemptError::NotReady(format!(
                    "{} has no leader",
                    endpoint.address
                )));
            }
            for address in self.addresses_of(&leader_status, endpoint) {
                let other = endpoint.at(&address);
                if !followed.insert(address) {
                    continue;
                }
                if let Some(active) =
                    self.ask_leader(&other).await.ok().filter(|of| of.leader_status.is_self)
                {
                    if self.verifies_leader {
                        active.require_follower(&node).await?;
                    }
                    return Ok(active);
                }
            }
            let (standby, leader) =
                (&endpoint.address, backup::text::escape::plain(&leader_status.leader_address));
            Err(SnapshotAttemptError::NotReady(format!(
                "{standby} is a standby node, and the active node is unreachable at {leader}"
            )))
        })
        .await
    }

    /// Returns the active node at an address that leads only to it: the current one, or one that it
    /// advertises. Returns `None` if every address also leads to other nodes, or is unreachable.
    pub(super) async fn exclusive(&self, active: &ActiveVaultNode) -> Option<ActiveVaultNode> {
        let endpoint = &active.server.endpoint;
        let advertised = self.addresses_of(&active.leader_status, endpoint);
        'addresses: for address in [&endpoint.address].into_iter().chain(&advertised) {
            let Ok(node) = self.connect(&endpoint.at(address)).await else { continue };
            for _ in 0..CONNECTION_ATTEMPTS_MAX {
                let request = node.server.request(Method::GET, "sys/leader", None);
                let answer = request.short_timeout().closing_connection().send().await;
                let status: VaultLeaderStatus = answer.and_then(|it| it.json()).unwrap_or_default();
                if !status.is_self || status.active_time != active.leader_status.active_time {
                    continue 'addresses;
                }
            }
            let (cluster_id, leader_status) =
                (active.cluster_id.clone(), active.leader_status.clone());
            return Some(ActiveVaultNode {
                server: node.server.for_active_node(),
                cluster_id,
                leader_status,
            });
        }
        None
    }

    async fn ask_leader(
        &self,
        endpoint: &ServerEndpoint,
    ) -> Result<ActiveVaultNode, SnapshotAttemptError> {
        let VaultNode { server, seal_status } = self.connect(endpoint).await?.require_unsealed()?;
        if !["raft", ""].contains(&&*seal_status.storage_type) {
            let storage = backup::text::escape::plain(&seal_status.storage_type);
            let message =
                format!("Vault's storage backend is {storage}, but only Raft supports snapshots");
            return Err(SnapshotAttemptError::Never(super::issues::BACKEND, message));
        }
        let (mut answer, mut timeouts) =
            (leader_status_of(&server).await, TimeoutBudget::default());
        for _ in 1..LEADER_REQUESTS_MAX {
            if answer.as_ref().is_ok_and(|status| status.is_self) || timeouts.is_spent() {
                break;
            }
            let began = Instant::now();
            answer = leader_status_of(&server).await.or(answer);
            timeouts.record(began);
        }
        let mut leader_status = answer?;
        leader_status.reveal_address(&server).await;
        let (server, cluster_id) = (server.for_active_node(), seal_status.cluster_id);
        Ok(ActiveVaultNode { server, cluster_id, leader_status })
    }

    /// Returns candidate addresses for the leader: its advertised address and, in Kubernetes, its
    /// pod's DNS name. Never downgrades from HTTPS to HTTP, which would expose the token.
    fn addresses_of(
        &self,
        leader_status: &VaultLeaderStatus,
        asked: &ServerEndpoint,
    ) -> Vec<String> {
        let Ok(asked_url) = asked.url() else { return Vec::new() };
        let [own, pod] = [&leader_status.leader_address, &leader_status.leader_cluster_address]
            .map(|at| asked.at(at).url().ok());
        let own = own.filter(|own| own.scheme() == "https" || asked_url.scheme() == "http");
        let of_pod = self.namespace.as_ref().zip(pod).and_then(|(namespace, pod)| {
            let mut url = asked_url.clone();
            let host = pod.domain().filter(|host| !host.contains(".svc"))?;
            url.set_host(Some(&format!("{host}.{namespace}.svc"))).ok().map(|()| url)
        });
        own.into_iter()
            .chain(of_pod)
            .map(|url| url.as_str().trim_end_matches('/').to_owned())
            .collect()
    }
}

async fn leader_status_of(server: &ServerClient) -> Result<VaultLeaderStatus, ServerError> {
    server.probe("sys/leader").await?.json()
}

impl ActiveVaultNode {
    /// Fails unless a standby's Raft log reaches this node's commit index, and does not exceed it.
    async fn require_follower(&self, standby: &Self) -> Result<(), SnapshotAttemptError> {
        let (began, mut index) = (Instant::now(), standby.leader_status.raft_committed_index);
        while index > 0
            && index < self.leader_status.raft_committed_index
            && began.elapsed() < REPLICATION_LAG_MAX
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
            index = leader_status_of(&standby.server).await?.raft_committed_index;
        }
        let latest = leader_status_of(&self.server).await?.raft_committed_index;
        if index == 0 || (self.leader_status.raft_committed_index..=latest).contains(&index) {
            return Ok(());
        }
        let (standby, leader) =
            (standby.server.address(), backup::text::escape::plain(self.server.address()));
        let message = format!(
            "{standby} names {leader} as its active node, but does not replicate from it, so that may \
             be another cluster. Unseal the other nodes of its cluster, and pass the address of each"
        );
        Err(SnapshotAttemptError::Other(Code::WrongCluster, message))
    }

    /// Returns the start of the node's leadership.
    pub(super) fn active_time(&self) -> &str {
        &self.leader_status.active_time
    }

    /// Returns whether the node has been the leader without interruption since it was found. Fails
    /// if no response shows either result.
    pub(super) async fn is_still_leader(&self) -> Result<bool, ServerError> {
        let mut names_same_leader = false;
        for _ in 0..CONNECTION_ATTEMPTS_MAX * LEADER_REQUESTS_MAX {
            let request = self.server.request(Method::GET, "sys/leader", None);
            let now: VaultLeaderStatus =
                request.short_timeout().closing_connection().send().await?.json()?;
            // Another node behind the same address may be cut off, or name an earlier leader.
            if now.is_self {
                return Ok(now.active_time == self.leader_status.active_time);
            }
            names_same_leader = now.leader_address == self.leader_status.leader_address;
        }
        if !names_same_leader {
            return Ok(false);
        }
        let address = self.server.address().to_owned();
        let why = "only standby nodes respond".to_owned();
        Err(ServerError::Silent { address, why, is_pin_mismatch: false })
    }
}

/// Returns the cause and the next step if an error shows that an OpenBao namespace is sealed or locked.
pub(super) fn closed_namespace(error: &ServerError, namespace: &str) -> Option<String> {
    let ServerError::Refused { message, .. } = error else { return None };
    let (state, command) = match message {
        _ if message.contains("namespace is sealed") => ("sealed", "unseal"),
        _ if message.contains("namespace has been locked") => ("locked", "unlock"),
        _ => return None,
    };
    Some(format!(
        "the namespace {namespace} or its parent is {state}; use `bao namespace {command}`"
    ))
}

/// Parses a Vault duration: a number of seconds, or a string such as `1h30m0s`.
pub(super) fn parse_vault_duration(text: &str) -> Option<Duration> {
    let with_units = text.parse::<jiff::SignedDuration>().ok().map(|length| length.unsigned_abs());
    text.parse().map(Duration::from_secs).ok().or(with_units)
}

/// Returns whether a token has each `(capability, path)` pair, or `None` if it cannot query its
/// capabilities.
pub(super) async fn has_capabilities<const N: usize>(
    server: &ServerClient,
    token: &Token,
    wanted: [(&str, &str); N],
) -> Option<[bool; N]> {
    let paths = json!({ "paths": wanted.map(|(_, path)| path).as_slice() });
    let request = server.request(Method::POST, "sys/capabilities-self", Some(token));
    let answer: Value = request.json(&paths).repeatable().send().await.ok()?.json().ok()?;
    Some(wanted.map(|(capability, path)| {
        let mut has = answer["data"][path].as_array().into_iter().flatten();
        has.any(|has| has == "root" || has == capability)
    }))
}

/// An entry in the token's cubbyhole. Its name appears in plaintext in every later snapshot.
pub(super) struct Canary<'a> {
    server: &'a ServerClient,
    token: &'a Token,
    pub(super) name: String,
}

impl<'a> Canary<'a> {
    /// Writes a canary. Returns `None` if the token cannot use a cubbyhole.
    pub(super) async fn write(
        server: &'a ServerClient,
        token: &'a Token,
    ) -> Result<Option<Self>, ServerError> {
        let [high, low] = [(); 2].map(|()| SystemRandom.next_u64());
        let canary = Self { server, token, name: format!("strongroom-{high:016x}{low:016x}") };
        let answer = canary.request(Method::POST).json(&json!({ "is": "a canary" })).send().await?;
        match answer.status.is_client_error() {
            true => Ok(None),
            false => answer.ok().map(|_| Some(canary)),
        }
    }

    fn request(&self, method: Method) -> source_http::ServerRequest<'_> {
        self.server
            .request(method, &format!("cubbyhole/{}", self.name), Some(self.token))
            .repeatable()
    }

    /// Returns whether the canary is missing, its token is no longer valid, or Vault is sealed.
    pub(super) async fn is_gone(&self) -> bool {
        let answer = self.request(Method::GET).short_timeout().send().await;
        answer.is_ok_and(|answer| matches!(answer.status.as_u16(), 403 | 404 | 503))
    }

    /// Waits for `time`, and returns whether the canary still exists.
    pub(super) async fn exists_after(&self, time: Duration) -> bool {
        tokio::time::sleep(time).await;
        self.request(Method::GET)
            .short_timeout()
            .send()
            .await
            .is_ok_and(|answer| answer.status.is_success())
    }

    /// Deletes the canary. Returns whether Vault processed the write or denied it with a client
    /// error. A leftover canary is removed with its token.
    pub(super) async fn remove(&self, is_waited_for: bool) -> bool {
        let request = self.request(Method::DELETE);
        let answer = if is_waited_for { request } else { request.short_timeout() }.send().await;
        answer.is_ok_and(|answer| answer.status.is_success() || answer.status.is_client_error())
    }
}
