//! Server-side connection limits and TLS handshakes. The certificate can be renewed at runtime, and
//! each handshake presents the current one.

pub mod loopback;
pub mod status_server;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{Stream, StreamExt};
use proto_types::lock;
use rustls::{ServerConfig, ServerConnection};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::env::Connection;
use crate::identity::{Identity, Principal};

/// TLS handshake timeout, which limits how long an idle client can hold a socket.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent handshakes. A lower limit would let a few idle clients block all
/// others. The connection limits are the effective bound.
const HANDSHAKES_MAX: usize = 1 << 16;

/// Limits on concurrent connections, counted from the start of the handshake.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Maximum number of connections in total.
    pub all: usize,
    /// Maximum number of connections per IP address. An IPv6 /64 network counts as one address,
    /// because one client typically has a whole /64.
    pub of_one_address: usize,
}

/// Number of connections reserved for coordinators and users. At most half of the total is
/// reserved.
const RESERVED_CONNECTIONS: usize = 64;

#[derive(Debug, Default)]
struct ConnectionCounts {
    all: usize,
    agents: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// Tracks the open connections. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct ConnectionTracker(Arc<Mutex<ConnectionCounts>>);

/// The usage of a connection limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionUsage {
    /// Number of open connections.
    pub held: usize,
    /// Maximum number of connections.
    pub max: usize,
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
struct ConnectionPermit {
    inside: Arc<Mutex<ConnectionCounts>>,
    address: Option<IpAddr>,
}

/// Returns the listen address for `port` on all interfaces: IPv6 and IPv4, or only IPv4 if the host
/// has no IPv6.
pub fn wildcard_address(port: u16) -> SocketAddr {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)) {
        Ok(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
        Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

fn client_network(address: IpAddr) -> IpAddr {
    const NETWORK: u128 = u128::MAX << 64;
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & NETWORK).into(),
        address @ IpAddr::V4(_) => address,
    }
}

impl ConnectionPermit {
    fn try_acquire(
        inside: &Arc<Mutex<ConnectionCounts>>,
        connection_limits: ConnectionLimits,
        address: Option<IpAddr>,
    ) -> Option<Self> {
        let address = address.map(client_network);
        let mut now = lock(inside);
        let of_address = address.and_then(|address| now.by_address.get(&address).copied());
        if now.all >= connection_limits.all
            || of_address.unwrap_or(0) >= connection_limits.of_one_address
        {
            return None;
        }
        now.all += 1;
        if let Some(address) = address {
            *now.by_address.entry(address).or_default() += 1;
        }
        drop(now);
        Some(Self { inside: inside.clone(), address })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut now = lock(&self.inside);
        now.all -= 1;
        let Some(address) = self.address else { return };
        if let Some(count) = now.by_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                now.by_address.remove(&address);
            }
        }
    }
}

/// A permit for one of the connections available to agents, released on drop.
#[derive(Debug)]
struct AgentConnectionPermit(Arc<Mutex<ConnectionCounts>>);

impl AgentConnectionPermit {
    fn try_acquire(inside: &Arc<Mutex<ConnectionCounts>>, agents_max: usize) -> Option<Self> {
        let mut now = lock(inside);
        if now.agents >= agents_max {
            return None;
        }
        now.agents += 1;
        drop(now);
        Some(Self(inside.clone()))
    }
}

impl Drop for AgentConnectionPermit {
    fn drop(&mut self) {
        lock(&self.0).agents -= 1;
    }
}

fn is_agent(session: &ServerConnection) -> bool {
    let leaf = session.peer_certificates().and_then(|chain| chain.first());
    let identity = leaf.and_then(|leaf| Identity::from_certificate(leaf).ok());
    identity.is_some_and(|identity| matches!(identity.party, Principal::Agent(_)))
}

impl ConnectionLimits {
    /// Returns the maximum number of agent connections.
    fn agents_max(self) -> usize {
        self.all - RESERVED_CONNECTIONS.min(self.all / 2)
    }

    /// Returns the usage of the total limit and of the agent limit.
    pub fn usage(self, held: &ConnectionTracker) -> (ConnectionUsage, ConnectionUsage) {
        let now = lock(&held.0);
        let agents = ConnectionUsage { held: now.agents, max: self.agents_max() };
        (ConnectionUsage { held: now.all, max: self.all }, agents)
    }

    /// Closes agent connections that exceed the agent limit, so that coordinators and users can
    /// always connect. Agents can fail over to another coordinator.
    pub fn limit_agents(
        self,
        connections: impl Stream<Item = io::Result<TlsStream<Connection>>> + Send,
        held: ConnectionTracker,
        refused: impl Fn(Option<IpAddr>) + Send,
    ) -> impl Stream<Item = io::Result<TlsStream<Connection>>> + Send {
        let inside = held.0;
        connections.filter_map(move |connection| {
            let kept = connection.map(|mut connection| {
                let (io, session) = connection.get_mut();
                if is_agent(session) {
                    let Some(place) =
                        AgentConnectionPermit::try_acquire(&inside, self.agents_max())
                    else {
                        refused(io.remote().map(|remote| remote.ip()));
                        return None;
                    };
                    io.add_guard(place);
                }
                Some(connection)
            });
            std::future::ready(kept.transpose())
        })
    }

    /// Yields the connections that are within the limits. The others are closed immediately and
    /// reported to `refused`.
    pub fn limit_connections(
        self,
        connections: impl Stream<Item = io::Result<Connection>> + Send,
        held: ConnectionTracker,
        refused: impl Fn(Option<IpAddr>) + Send,
    ) -> impl Stream<Item = io::Result<Connection>> + Send {
        let inside = held.0;
        connections.filter_map(move |connection| {
            let admitted = connection.map(|connection| {
                let address = connection.remote().map(|remote| remote.ip());
                let place = ConnectionPermit::try_acquire(&inside, self, address);
                if place.is_none() {
                    refused(address);
                }
                place.map(|place| connection.with_guard(place))
            });
            std::future::ready(admitted.transpose())
        })
    }
}

/// Performs the TLS handshakes and yields the connections that complete one.
pub fn accept_tls(
    connections: impl Stream<Item = io::Result<Connection>> + Send,
    config: Arc<ServerConfig>,
) -> impl Stream<Item = io::Result<TlsStream<Connection>>> + Send {
    let acceptor = TlsAcceptor::from(config);
    connections
        .map(move |connection| {
            let acceptor = acceptor.clone();
            async move {
                let accepted =
                    tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(connection?));
                accepted.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
            }
        })
        .buffer_unordered(HANDSHAKES_MAX)
        .filter_map(|handshake| async move {
            handshake
                .inspect_err(|error| tracing::debug!(%error, "TLS handshake failed"))
                .ok()
                .map(Ok)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_cannot_use_reserved_connections() {
        for (all, expected) in [(1, 1), (8, 4), (100, 50), (1000, 936), (8192, 8128)] {
            assert_eq!(
                ConnectionLimits { all, of_one_address: all }.agents_max(),
                expected,
                "{all}"
            );
        }
    }

    #[test]
    fn doors_limit_connections_per_address_and_in_total() {
        let inside = Arc::new(Mutex::new(ConnectionCounts::default()));
        let connection_limits = ConnectionLimits { all: 4, of_one_address: 2 };
        let take = |address: &str| {
            ConnectionPermit::try_acquire(&inside, connection_limits, address.parse().ok())
        };
        let first = [take("10.0.0.1"), take("10.0.0.1")];
        assert!(first.iter().all(Option::is_some));
        assert!(take("10.0.0.1").is_none());
        assert!(take("::ffff:10.0.0.1").is_none(), "the same address");
        // Two addresses in one /64 network count as one client.
        let second = [take("2001:db8::1"), take("2001:db8::2")];
        assert!(second.iter().all(Option::is_some));
        assert!(take("10.0.0.2").is_none(), "all places are taken");
        drop(first);
        assert!(take("2001:db8::3").is_none());
        assert!(take("2001:db8:0:1::3").is_some());
        drop(second);
        let inside = lock(&inside);
        assert_eq!((inside.all, inside.by_address.len()), (0, 0));
    }
}
