//! An in-memory network between simulated hosts.
//!
//! It provides byte streams with TCP semantics, in which delay and loss appear as late, in-order
//! delivery or a broken connection. It also simulates one-way and two-way partitions and
//! powered-off hosts. Data arrives no earlier than the next step, so hosts can run each step
//! sequentially.

mod sockets;
mod web;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use proto::env::{Connection, Net};
use tokio::sync::{mpsc, oneshot};

use sockets::{SimSockets, SimTcpStream};

/// Length of a step in milliseconds, which is also the minimum latency between hosts.
pub const STEP: u64 = 5;
/// Maximum bytes in flight in one direction of a connection before the writer blocks.
const WINDOW: usize = 1 << 20;

/// Number of a simulated host. Its address is `10.0.0.<host>:7400`.
pub type HostId = u8;

/// Jitter and loss on all links.
#[derive(Debug, Clone, Copy)]
pub struct NetworkConditions {
    /// Maximum extra latency of a packet, in milliseconds.
    pub jitter: u64,
    /// Packets per thousand that are lost and retransmitted after a delay.
    pub lost: u64,
    /// Packets per hundred thousand that break their connection.
    pub broken: u64,
}

impl NetworkConditions {
    /// No loss and minimal jitter.
    pub const HEALTHY: Self = Self { jitter: 2, lost: 0, broken: 0 };
}

/// The simulated network. Clones share their state.
#[derive(Clone)]
pub struct SimNetwork(Arc<Mutex<SimNetworkState>>);

struct SimNetworkState {
    now: u64,
    random: fastrand::Rng,
    network_conditions: NetworkConditions,
    /// Partitioned links, as (sender, receiver).
    cut: BTreeSet<(HostId, HostId)>,
    /// Powered-off hosts. They send nothing, and packets to them are dropped.
    silent: BTreeSet<HostId>,
    /// The hosts that run coordinators, which are close to each other.
    coordinators: BTreeSet<HostId>,
    /// Extra one-way latency between a coordinator and any other host, in milliseconds.
    distance: u64,
    /// The latest listener on each endpoint, and its host.
    listeners: BTreeMap<Endpoint, (HostId, mpsc::UnboundedSender<Connection>)>,
    pipes: BTreeMap<u64, Pipe>,
    next_pipe: u64,
    due: BTreeMap<(u64, u64), SimNetworkEvent>,
    next_event: u64,
    /// Number of delivered packets.
    arrived: u64,
}

/// One direction of a connection.
struct Pipe {
    from: HostId,
    to: HostId,
    arrived: VecDeque<Vec<u8>>,
    on_the_way: usize,
    last_arrival: u64,
    end: Option<PipeEnding>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Whether the reader was dropped. Further data triggers a reset.
    is_unread: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PipeEnding {
    Finished,
    Broken,
}

enum SimNetworkEvent {
    Bytes { pipe: u64, bytes: Vec<u8> },
    End { pipe: u64, end: PipeEnding },
    Knock { from: HostId, to: Endpoint, answer: oneshot::Sender<io::Result<Connection>> },
    Answer { result: io::Result<Connection>, answer: oneshot::Sender<io::Result<Connection>> },
}

/// Returns a host's `host:port`.
pub fn address(host: HostId) -> String {
    format!("10.0.0.{host}:7400")
}

/// A place where a host can listen.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Endpoint {
    /// The [`address`] of a host.
    Host(HostId),
    /// A loopback port. All hosts share these, like the processes of one machine.
    Loopback(u16),
    /// A local socket.
    Local(PathBuf),
}

impl Endpoint {
    fn parse(address: &str) -> io::Result<Self> {
        let endpoint = address.rsplit_once(':').and_then(|(host, port)| match host {
            "127.0.0.1" | "localhost" | "0.0.0.0" => port.parse().ok().map(Self::Loopback),
            _ => host.strip_prefix("10.0.0.")?.parse().ok().map(Self::Host),
        });
        endpoint.ok_or_else(|| io::ErrorKind::InvalidInput.into())
    }

    /// Returns the address that `host` has on a connection to this endpoint.
    fn socket(&self, host: HostId) -> Option<SocketAddr> {
        match self {
            Self::Host(_) => Some(SocketAddr::from(([10, 0, 0, host], 7400))),
            Self::Loopback(port) => Some(SocketAddr::from(([127, 0, 0, 1], *port))),
            Self::Local(_) => None,
        }
    }
}

impl SimNetwork {
    /// Creates a network with no faults and no hosts.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SimNetworkState {
            now: 0,
            random: fastrand::Rng::with_seed(seed),
            network_conditions: NetworkConditions::HEALTHY,
            cut: BTreeSet::new(),
            silent: BTreeSet::new(),
            coordinators: BTreeSet::new(),
            distance: 0,
            listeners: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next_pipe: 0,
            due: BTreeMap::new(),
            next_event: 0,
            arrived: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, SimNetworkState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the socket interface for a host.
    pub fn sockets(&self, host: HostId) -> Arc<dyn Net> {
        Arc::new(SimSockets { network: self.clone(), host })
    }

    /// Sets the jitter and loss.
    pub fn set_conditions(&self, network_conditions: NetworkConditions) {
        self.lock().network_conditions = network_conditions;
    }

    /// Marks a host as a coordinator, for [`Self::set_distance`].
    pub fn add_coordinator(&self, host: HostId) {
        self.lock().coordinators.insert(host);
    }

    /// Sets the extra one-way latency between the coordinators and all other hosts.
    pub fn set_distance(&self, millis: u64) {
        self.lock().distance = millis;
    }

    /// Blocks or unblocks traffic from one host to another.
    pub fn cut(&self, from: HostId, to: HostId, is_cut: bool) {
        let mut inner = self.lock();
        if is_cut {
            inner.cut.insert((from, to))
        } else {
            inner.cut.remove(&(from, to))
        };
    }

    /// Removes all partitions.
    pub fn heal_partitions(&self) {
        self.lock().cut.clear();
    }

    /// Marks a host as powered off or on.
    pub fn set_powered_off(&self, host: HostId, is_silent: bool) {
        let mut inner = self.lock();
        if is_silent {
            inner.silent.insert(host)
        } else {
            inner.silent.remove(&host)
        };
    }

    /// Returns the number of delivered packets.
    pub fn arrived(&self) -> u64 {
        self.lock().arrived
    }

    /// Delivers the events that are due by `now`, the start of the next step.
    pub fn deliver(&self, now: u64) {
        let mut wake = Vec::new();
        let mut gone = Vec::new();
        {
            let mut inner = self.lock();
            inner.now = now;
            while let Some(entry) = inner.due.first_entry().filter(|entry| entry.key().0 <= now) {
                let event = entry.remove();
                inner.arrive(self, event, &mut wake, &mut gone);
            }
        }
        // Drop connections and wake tasks only after the lock is released, because both can take
        // it.
        drop(gone);
        wake.into_iter().for_each(Waker::wake);
    }
}

impl SimNetworkState {
    fn schedule(&mut self, at: u64, event: SimNetworkEvent) {
        self.next_event += 1;
        self.due.insert((at, self.next_event), event);
    }

    /// Returns a random latency for a packet, including retransmissions.
    fn latency(&mut self) -> u64 {
        let mut takes = STEP + self.random.u64(0..=self.network_conditions.jitter);
        let mut again = 200;
        while again < 5000 && self.random.u64(0..1000) < self.network_conditions.lost {
            takes += again;
            again *= 2;
        }
        takes
    }

    fn distance_between(&self, from: HostId, to: HostId) -> u64 {
        let is_remote = self.coordinators.contains(&from) != self.coordinators.contains(&to);
        if is_remote { self.distance } else { 0 }
    }

    fn is_cut(&self, from: HostId, to: HostId) -> bool {
        self.cut.contains(&(from, to))
    }

    fn send(&mut self, pipe: u64, event: SimNetworkEvent) {
        let distance = self.pipes.get(&pipe).map_or(0, |it| self.distance_between(it.from, it.to));
        let way = self.latency() + distance;
        let now = self.now;
        let Some(pipe) = self.pipes.get_mut(&pipe) else { return };
        pipe.last_arrival = pipe.last_arrival.max(now + way);
        let at = pipe.last_arrival;
        self.schedule(at, event);
    }

    fn arrive(
        &mut self,
        network: &SimNetwork,
        event: SimNetworkEvent,
        wake: &mut Vec<Waker>,
        gone: &mut Vec<io::Result<Connection>>,
    ) {
        let (from, to) = match &event {
            SimNetworkEvent::Bytes { pipe, .. } | SimNetworkEvent::End { pipe, .. } => {
                match self.pipes.get(pipe) {
                    Some(pipe) => (pipe.from, pipe.to),
                    None => return,
                }
            }
            SimNetworkEvent::Knock { from, to: Endpoint::Host(to), .. } => (*from, *to),
            SimNetworkEvent::Knock { from, to, .. } => {
                (*from, self.listeners.get(to).map_or(*from, |(host, _)| *host))
            }
            SimNetworkEvent::Answer { .. } => (0, 0),
        };
        if self.silent.contains(&to) {
            return;
        }
        if self.is_cut(from, to) {
            // Retransmit until the partition ends. Later packets queue behind this one.
            let again = self.now + 100 + self.random.u64(0..200);
            return match &event {
                SimNetworkEvent::Bytes { pipe, .. } | SimNetworkEvent::End { pipe, .. } => {
                    self.hold_back(*pipe, again, event);
                }
                _ => self.schedule(again, event),
            };
        }
        self.arrived += 1;
        match event {
            SimNetworkEvent::Bytes { pipe, bytes } => {
                let is_broken = self.random.u64(0..100_000) < self.network_conditions.broken;
                let Some(found) = self.pipes.get_mut(&pipe) else { return };
                found.on_the_way -= bytes.len();
                wake.extend(found.writer.take());
                if found.is_unread {
                    self.send(
                        pipe ^ 1,
                        SimNetworkEvent::End { pipe: pipe ^ 1, end: PipeEnding::Broken },
                    );
                } else if found.end.is_none() {
                    found.arrived.push_back(bytes);
                    wake.extend(found.reader.take());
                }
                if is_broken {
                    self.end(pipe, PipeEnding::Broken, wake);
                    self.end(pipe ^ 1, PipeEnding::Broken, wake);
                }
            }
            SimNetworkEvent::End { pipe, end } => self.end(pipe, end, wake),
            SimNetworkEvent::Knock { to: endpoint, answer, .. } => {
                let result = match self.listeners.get(&endpoint).cloned() {
                    Some((_, door)) if !door.is_closed() => {
                        let (near, far) = self.connect(network, from, to, &endpoint);
                        // If the listener is gone, drop the connection, which the other end
                        // notices.
                        if let Err(refused) = door.send(far) {
                            gone.push(Ok(refused.0));
                        }
                        Ok(near)
                    }
                    _ => Err(io::ErrorKind::ConnectionRefused.into()),
                };
                // The request was sent before its destination was known, so add both directions.
                let at = self.now + self.latency() + 2 * self.distance_between(from, to);
                self.schedule(at, SimNetworkEvent::Answer { result, answer });
            }
            SimNetworkEvent::Answer { result, answer } => {
                if let Err(result) = answer.send(result) {
                    gone.push(result);
                }
            }
        }
    }

    /// Reschedules a blocked packet and all later packets of its pipe.
    fn hold_back(&mut self, pipe: u64, until: u64, event: SimNetworkEvent) {
        let behind: Vec<_> = self
            .due
            .iter()
            .filter(|(_, event)| matches!(event, SimNetworkEvent::Bytes { pipe: p, .. } | SimNetworkEvent::End { pipe: p, .. } if *p == pipe))
            .map(|(key, _)| *key)
            .collect();
        self.schedule(until, event);
        for key in behind {
            if let Some(event) = self.due.remove(&key) {
                self.schedule(key.0.max(until), event);
            }
        }
        if let Some(pipe) = self.pipes.get_mut(&pipe) {
            pipe.last_arrival = pipe.last_arrival.max(until);
        }
    }

    fn end(&mut self, pipe: u64, end: PipeEnding, wake: &mut Vec<Waker>) {
        if let Some(pipe) = self.pipes.get_mut(&pipe) {
            pipe.end.get_or_insert(end);
            wake.extend(pipe.reader.take());
            wake.extend(pipe.writer.take());
        }
    }

    fn connect(
        &mut self,
        network: &SimNetwork,
        from: HostId,
        to: HostId,
        endpoint: &Endpoint,
    ) -> (Connection, Connection) {
        let socket = |host| endpoint.socket(host);
        let there = self.next_pipe;
        self.next_pipe += 2;
        for (pipe, from, to) in [(there, from, to), (there + 1, to, from)] {
            let new = Pipe {
                from,
                to,
                arrived: VecDeque::new(),
                on_the_way: 0,
                last_arrival: self.now,
                end: None,
                reader: None,
                writer: None,
                is_unread: false,
            };
            self.pipes.insert(pipe, new);
        }
        let stream = |reads, writes| SimTcpStream { network: network.clone(), reads, writes };
        let near = Connection::new(stream(there + 1, there), socket(from), socket(to));
        let far = Connection::new(stream(there, there + 1), socket(to), socket(from));
        (near, far)
    }
}
