//! Replicas of the fake NeuVector controller. They share one store, but each has its own address,
//! certificate and listeners.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::listen::ListenerSet;
use crate::options::Identity;

pub(crate) struct Replica {
    /// The certificate that the replica loaded when it started.
    pub(crate) identity: Identity,
    pub(crate) ports: ListenerSet,
    /// Whether the replica is waiting for the end of an import whose replica has died.
    pub(crate) is_paused: bool,
}

#[derive(Default)]
pub(crate) struct ReplicaSet {
    pub(crate) running: BTreeMap<IpAddr, Replica>,
    /// Replicas that have died and were not reported yet.
    pub(crate) dead: Vec<IpAddr>,
    /// Whether the replica that receives the next export request dies.
    pub(crate) dies_during_export: bool,
    /// Whether the last import was left unfinished.
    pub(crate) has_stalled_import: bool,
    /// The time until which a running import has purged all credentials.
    rejects_logins_until: Option<Instant>,
}

impl ReplicaSet {
    /// Closes a replica's listeners and connections.
    pub(crate) fn kill(&mut self, ip: IpAddr) {
        if let Some(replica) = self.running.remove(&ip) {
            replica.ports.ending.cancel();
            self.dead.push(ip);
        }
    }

    /// Records that the last import was interrupted or has ended. Replicas that start later know
    /// nothing of an interrupted import.
    pub(crate) fn set_import_stalled(&mut self, is_stalled: bool) {
        self.has_stalled_import = is_stalled;
        self.running.values_mut().for_each(|replica| replica.is_paused = is_stalled);
    }

    pub(crate) fn is_paused(&self, ip: IpAddr) -> bool {
        self.running.get(&ip).is_some_and(|replica| replica.is_paused)
    }

    pub(crate) fn reject_logins_for(&mut self, time: Duration) {
        self.rejects_logins_until = Some(Instant::now() + time);
    }

    pub(crate) fn rejects_logins(&self) -> bool {
        self.rejects_logins_until.is_some_and(|until| Instant::now() < until)
    }
}
