//! gRPC channels to the other coordinators. The submodules track their heartbeats and addresses.
//!
//! Every call carries the fleet ID and both node IDs, which are checked so that a node at another
//! node's address is not mistaken for it.

pub(crate) mod external_addresses;
pub(crate) mod feature_levels;
pub(crate) mod heartbeat;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use proto::env::Env;
use proto::fleet_client::channel::{ChannelTimeouts, channel_to_any};
use proto::tls::{ClientTls, TlsMaterial};
use proto::v1::peer_client::PeerClient;
use proto::{ApiError, v1};
use proto_types::{Code, FleetId, NodeId};
use tokio::sync::Notify;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::peers::feature_levels::FeatureLevelRange;
use crate::telemetry;
use coordinator_config::Member;

const FLEET: &str = "strongroom-fleet";
const FROM: &str = "strongroom-from-node";
const TO: &str = "strongroom-to-node";
/// Metadata key for the supported feature levels, as `min-max`.
const LEVELS: &str = "strongroom-levels";
/// Metadata key for a random ID that changes when the caller restarts.
const PROCESS: &str = "strongroom-process";

/// Maximum size of a Raft message. A full batch of 4 KiB entries is far smaller.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A peer that does not report its status within this time is assumed not to be running.
pub(crate) const PEER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of attempts per peer within the timeout. A busy peer may miss the short connection
/// deadline.
const STATUS_ATTEMPTS_MAX: usize = 3;

/// A client for one other coordinator.
pub(crate) type Peer = PeerClient<InterceptedService<Channel, PeerIdentityInterceptor>>;

/// Interceptor that adds the fleet and node IDs to every call.
#[derive(Debug, Clone)]
pub(crate) struct PeerIdentityInterceptor {
    fleet: MetadataValue<Ascii>,
    from: MetadataValue<Ascii>,
    to: MetadataValue<Ascii>,
    process: MetadataValue<Ascii>,
    levels: Arc<OnceLock<MetadataValue<Ascii>>>,
}

impl Interceptor for PeerIdentityInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(FLEET, self.fleet.clone());
        metadata.insert(FROM, self.from.clone());
        metadata.insert(TO, self.to.clone());
        metadata.insert(PROCESS, self.process.clone());
        if let Some(levels) = self.levels.get() {
            metadata.insert(LEVELS, levels.clone());
        }
        Ok(request)
    }
}

/// Checks the IDs in an incoming call against this node's and against the caller's certificate.
pub(crate) fn check_peer_identity(
    metadata: &MetadataMap,
    fleet: FleetId,
    this: NodeId,
    certified: NodeId,
) -> Result<(), ApiError> {
    let get = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok()).unwrap_or("");
    if get(FLEET) != fleet.to_string() {
        return Err(ApiError::new(
            Code::WrongFleet,
            format!(
                "the calling coordinator belongs to another fleet; this is fleet {}",
                fleet.short()
            ),
        ));
    }
    if get(FROM) != certified.to_string() {
        return Err(ApiError::new(
            Code::PermissionDenied,
            format!(
                "the caller claims to be coordinator {}, but its certificate is for coordinator \
                 {certified}",
                get(FROM)
            ),
        ));
    }
    if get(TO) != this.to_string() {
        return Err(ApiError::new(
            Code::InvalidArgument,
            format!(
                "the request is for coordinator {}, but this is coordinator {this}; check the \
                 addresses in `members`",
                get(TO)
            ),
        ));
    }
    Ok(())
}

/// Returns the feature levels that the caller supports.
pub(crate) fn levels_of(metadata: &MetadataMap) -> FeatureLevelRange {
    let advertised = metadata.get(LEVELS).and_then(|value| value.to_str().ok()).unwrap_or("");
    let numbers = advertised
        .split_once('-')
        .and_then(|(min, max)| Some((min.parse::<u32>().ok()?, max.parse::<u32>().ok()?)));
    let (min, max) = numbers.unwrap_or_default();
    FeatureLevelRange::from_reported(min, max)
}

/// Clients for all other coordinators, taken first from the config and later from Raft's
/// membership.
#[derive(Clone)]
pub(crate) struct Peers {
    inner: Arc<PeersInner>,
}

struct PeersInner {
    env: Env,
    this: NodeId,
    process: u64,
    fleet: MetadataValue<Ascii>,
    levels: Arc<OnceLock<MetadataValue<Ascii>>>,
    tls: ClientTls,
    deadlines: ChannelTimeouts,
    known: RwLock<BTreeMap<NodeId, PeerChannels>>,
    /// The members listed in the config.
    seeds: Vec<(NodeId, Member)>,
    /// Number of the CA that issued the certificate that the channels present.
    shown: AtomicU32,
    /// Notified when a peer rejects this node as not being a member of the fleet.
    refused: Notify,
}

struct PeerChannels {
    member: Member,
    /// The process ID in the peer's latest call, if it has called since these channels were created.
    process: Option<u64>,
    /// Client for short, latency-sensitive calls: Raft, claims and status.
    control: Peer,
    /// Client for bundles. It has its own connection, so that full flow control windows cannot
    /// delay heartbeats.
    bulk: Peer,
}

impl Peers {
    /// Creates channels to all other members. They connect on first use.
    pub(crate) fn new(
        env: &Env,
        fleet: FleetId,
        this: NodeId,
        members: &BTreeMap<NodeId, Member>,
        tls: &TlsMaterial,
        connect: Duration,
    ) -> Result<Self, ApiError> {
        let fleet = MetadataValue::try_from(fleet.to_string())
            .map_err(|_| ApiError::new(Code::Internal, "cannot encode an ID as gRPC metadata"))?;
        let inner = PeersInner {
            env: env.clone(),
            this,
            process: env.random.next_u64(),
            fleet,
            levels: Arc::default(),
            tls: tls.client(),
            deadlines: ChannelTimeouts { connect, ..ChannelTimeouts::default() },
            known: RwLock::new(BTreeMap::new()),
            shown: AtomicU32::new(tls.certificate_metadata().authority),
            refused: Notify::new(),
            seeds: members.iter().map(|(node, member)| (*node, member.clone())).collect(),
        };
        let peers = Self { inner: Arc::new(inner) };
        peers.set_members(members);
        Ok(peers)
    }

    /// Sets the supported feature levels that every call advertises.
    pub(crate) fn advertise_levels(&self, levels: FeatureLevelRange) {
        if let Ok(value) = MetadataValue::try_from(format!("{}-{}", levels.min, levels.max)) {
            // This is set only once, at startup.
            let _ = self.inner.levels.set(value);
        }
    }

    /// Reconnects if this node's certificate now comes from a different CA. Existing connections
    /// are valid only while the old CA is trusted.
    pub(crate) fn reconnect_on_ca_change(&self, authority: u32) {
        if self.inner.shown.swap(authority, Ordering::Relaxed) == authority {
            return;
        }
        let mut known = self.inner.known.write().unwrap_or_else(PoisonError::into_inner);
        for (node, known) in known.iter_mut() {
            *known = self.inner.channels_for(*node, known.member.clone());
        }
    }

    /// Reconnects to `node` if its call comes from a new process. A coordinator calls all its peers
    /// when it starts.
    ///
    /// A deleted pod or a rebooted host may leave connections that hang until their keepalive times
    /// out. By then, a rolling update has stopped the next coordinator, and the quorum needs this
    /// one. Calls in progress keep their old connection.
    pub(crate) fn reconnect_on_restart(&self, node: NodeId, metadata: &MetadataMap) {
        let process = metadata.get(PROCESS).and_then(|value| value.to_str().ok()?.parse().ok());
        let is_new = |known: &PeerChannels| process.is_some() && known.process != process;
        let known = self.inner.known.read().unwrap_or_else(PoisonError::into_inner);
        if !known.get(&node).is_some_and(is_new) {
            return;
        }
        drop(known);
        let mut known = self.inner.known.write().unwrap_or_else(PoisonError::into_inner);
        let Some(known) = known.get_mut(&node).filter(|known| is_new(known)) else { return };
        // On the first call, the channels may also lead to an earlier process that never called.
        if known.process.is_some() {
            telemetry::coordinator_restarted(node, &known.member);
        }
        *known = PeerChannels { process, ..self.inner.channels_for(node, known.member.clone()) };
    }

    /// Updates the set of members, keeping the channels whose address is unchanged.
    pub(crate) fn set_members(&self, members: &BTreeMap<NodeId, Member>) {
        let mut known = self.inner.known.write().unwrap_or_else(PoisonError::into_inner);
        known.retain(|node, known| members.get(node) == Some(&known.member));
        for (node, member) in members.iter().filter(|(node, _)| **node != self.inner.this) {
            known.entry(*node).or_insert_with(|| self.inner.channels_for(*node, member.clone()));
        }
    }

    /// Returns a client for a node at the address from Raft's membership, replacing an outdated
    /// one.
    pub(crate) fn get_or_connect(&self, node: NodeId, member: Member) -> Peer {
        let mut known = self.inner.known.write().unwrap_or_else(PoisonError::into_inner);
        match known.get(&node) {
            Some(same) if same.member == member => same.control.clone(),
            Some(_) | None => {
                let new = self.inner.channels_for(node, member);
                let client = new.control.clone();
                known.insert(node, new);
                client
            }
        }
    }

    /// Returns the control client for a node.
    pub(crate) fn get(&self, node: NodeId) -> Option<Peer> {
        let known = self.inner.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&node).map(|known| known.control.clone())
    }

    /// Returns the client for bundles and other long transfers to a node.
    pub(crate) fn for_bundles(&self, node: NodeId) -> Option<Peer> {
        let known = self.inner.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&node).map(|known| known.bulk.clone())
    }

    /// Returns the control clients of all peers.
    pub(crate) fn all(&self) -> impl Iterator<Item = (NodeId, Peer)> + use<> {
        let known = self.inner.known.read().unwrap_or_else(PoisonError::into_inner);
        let all: Vec<_> = known.iter().map(|(id, known)| (*id, known.control.clone())).collect();
        all.into_iter()
    }

    /// Returns clients for all peers and for the members in the config. After a long downtime, none
    /// of the known peers may be left.
    fn all_with_seeds(&self) -> impl Iterator<Item = (NodeId, Peer)> + use<> {
        let known: BTreeMap<NodeId, Peer> = self.all().collect();
        let seeds = self.inner.seeds.iter();
        let others =
            seeds.filter(|(node, _)| *node != self.inner.this && !known.contains_key(node));
        let others: Vec<_> =
            others.map(|(node, member)| (*node, self.inner.client(*node, member))).collect();
        known.into_iter().chain(others)
    }

    /// Requests the status of every other known coordinator and returns the responses received.
    pub(crate) async fn query_statuses(&self) -> Vec<(NodeId, v1::GetNodeStatusResponse)> {
        let asked = self.all_with_seeds().map(|(node, mut peer)| async move {
            let call = async {
                for _ in 0..STATUS_ATTEMPTS_MAX {
                    let answer = peer.get_node_status(v1::GetNodeStatusRequest::default()).await;
                    if let Ok(answer) = answer {
                        return Some((node, answer.into_inner()));
                    }
                }
                None
            };
            tokio::time::timeout(PEER_STATUS_TIMEOUT, call).await.ok().flatten()
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the bulk clients of all peers.
    pub(crate) fn all_for_bundles(&self) -> impl Iterator<Item = (NodeId, Peer)> + use<> {
        let known = self.inner.known.read().unwrap_or_else(PoisonError::into_inner);
        let all: Vec<_> = known.iter().map(|(id, known)| (*id, known.bulk.clone())).collect();
        all.into_iter()
    }

    /// Signals that another coordinator rejected this node.
    pub(crate) fn note_refused(&self) {
        self.inner.refused.notify_one();
    }

    /// Waits until another coordinator rejects this node.
    pub(crate) async fn refused(&self) {
        self.inner.refused.notified().await;
    }

    /// Maximum message size of the peer service.
    pub(crate) const MESSAGE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
}

impl PeersInner {
    fn channels_for(&self, node: NodeId, member: Member) -> PeerChannels {
        let (control, bulk) = (self.client(node, &member), self.client(node, &member));
        PeerChannels { member, process: None, control, bulk }
    }

    fn client(&self, node: NodeId, member: &Member) -> Peer {
        // Try the address from the membership, then the one from the config, so that a fleet that
        // moved as a whole can reconnect. The node that answers must prove its identity.
        let mut addresses = vec![member.address.clone()];
        let seed = self.seeds.iter().find(|(id, _)| *id == node);
        addresses.extend(seed.map(|(_, m)| m.address.clone()).filter(|a| *a != member.address));
        let channel = channel_to_any(
            self.env.without_proxy().net,
            addresses,
            self.tls.clone(),
            self.deadlines,
        );
        let stamp = PeerIdentityInterceptor {
            fleet: self.fleet.clone(),
            from: MetadataValue::from(self.this.get()),
            to: MetadataValue::from(node.get()),
            process: MetadataValue::from(self.process),
            levels: self.levels.clone(),
        };
        PeerClient::with_interceptor(channel, stamp)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}
