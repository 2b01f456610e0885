//! Tracks the address at which agents and users reach each coordinator.
//!
//! Each coordinator has its own `external_address` in its config. The coordinators exchange the
//! addresses that they know in the leader's heartbeat and keep them in memory, so one that restarts
//! also learns the address of a peer that is down.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use proto::v1;
use proto_types::{NodeId, lock};

use coordinator_config::Member;

/// The address to give to agents and users for one coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientAddress {
    /// Its external address.
    External(String),
    /// Its Raft address, because it has no external address.
    Raft(String),
    /// No address. Other coordinators have external addresses, so clients probably cannot reach its
    /// Raft address.
    Unknown,
}

impl ClientAddress {
    pub(crate) fn known(&self) -> Option<&str> {
        match self {
            Self::External(address) | Self::Raft(address) => Some(address),
            Self::Unknown => None,
        }
    }

    pub(crate) fn external(&self) -> Option<&str> {
        match self {
            Self::External(address) => Some(address),
            Self::Raft(_) | Self::Unknown => None,
        }
    }
}

/// The external addresses that this coordinator knows.
pub(crate) struct ExternalAddresses {
    this: NodeId,
    /// An empty address means that the coordinator is known to have none.
    known: Mutex<BTreeMap<NodeId, String>>,
}

impl ExternalAddresses {
    pub(crate) fn new(this: NodeId, own: Option<String>) -> Self {
        Self { this, known: Mutex::new(BTreeMap::from([(this, own.unwrap_or_default())])) }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        lock(&self.known)
    }

    /// Returns the known addresses of this coordinator and of `members`, to send to a peer.
    pub(crate) fn to_messages(
        &self,
        members: &BTreeMap<NodeId, Member>,
    ) -> Vec<v1::ExternalAddress> {
        let known = self.known();
        let current =
            known.iter().filter(|(node, _)| **node == self.this || members.contains_key(node));
        current
            .map(|(node, address)| v1::ExternalAddress {
                node_id: node.get(),
                address: address.clone(),
            })
            .collect()
    }

    /// Records the addresses in the leader's heartbeat. The leader polls every member, so they
    /// replace the known ones.
    pub(crate) fn record_from_leader(&self, reported: &[v1::ExternalAddress]) {
        let others = reported.iter().filter(|entry| entry.node_id != self.this.get());
        self.known()
            .extend(others.map(|entry| (NodeId::new(entry.node_id), entry.address.clone())));
    }

    /// Records the addresses in a peer's status. Its own address replaces the known one. The others
    /// may be outdated, so they only fill gaps.
    pub(crate) fn record_from_peer(&self, peer: NodeId, reported: &[v1::ExternalAddress]) {
        let mut known = self.known();
        known.remove(&peer);
        for entry in reported {
            known.entry(NodeId::new(entry.node_id)).or_insert_with(|| entry.address.clone());
        }
        // Older releases report nothing and have no external address.
        known.entry(peer).or_default();
    }

    /// Returns the address to give to clients for each of `members`.
    pub(crate) fn resolve(
        &self,
        members: &BTreeMap<NodeId, Member>,
    ) -> BTreeMap<NodeId, ClientAddress> {
        let known = self.known();
        let has_external = |node| known.get(node).is_some_and(|address| !address.is_empty());
        let any_external = has_external(&self.this) || members.keys().any(has_external);
        let resolve = |(node, member): (&NodeId, &Member)| {
            let address = match known.get(node) {
                Some(address) if !address.is_empty() => ClientAddress::External(address.clone()),
                None if any_external => ClientAddress::Unknown,
                Some(_) | None => ClientAddress::Raft(member.address.clone()),
            };
            (*node, address)
        };
        members.iter().map(resolve).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> BTreeMap<NodeId, Member> {
        let member = |id| Member { name: format!("node-{id}"), address: format!("raft-{id}") };
        (1..=3).map(|id| (NodeId::new(id), member(id))).collect()
    }

    fn started(id: u64, own: &str) -> ExternalAddresses {
        ExternalAddresses::new(NodeId::new(id), Some(own.to_owned()))
    }

    fn heartbeat(leader: &ExternalAddresses, follower: &ExternalAddresses) {
        follower.record_from_leader(&leader.to_messages(&members()));
        leader.record_from_peer(follower.this, &follower.to_messages(&members()));
    }

    fn resolved(node: &ExternalAddresses) -> String {
        let all = node.resolve(&members());
        all.values().map(|address| address.known().unwrap_or("?")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn fleet_without_external_addresses_uses_raft_addresses() {
        assert_eq!(resolved(&ExternalAddresses::new(NodeId::new(1), None)), "raft-1 raft-2 raft-3");
    }

    #[test]
    fn raft_address_is_withheld_until_the_peer_responds() {
        let leader = started(1, "a");
        assert_eq!(resolved(&leader), "a ? ?");
        heartbeat(&leader, &ExternalAddresses::new(NodeId::new(2), None));
        assert_eq!(resolved(&leader), "a raft-2 ?");
        leader.record_from_peer(NodeId::new(3), &[]);
        assert_eq!(resolved(&leader), "a raft-2 raft-3", "an older release");
    }

    #[test]
    fn restarted_coordinators_learn_a_stopped_peers_address() {
        let leader = started(1, "a");
        heartbeat(&leader, &started(3, "c"));
        let follower = started(2, "b");
        heartbeat(&leader, &follower);
        assert_eq!(resolved(&follower), "a b c");
        let restarted_leader = started(1, "a");
        heartbeat(&restarted_leader, &follower);
        assert_eq!(resolved(&restarted_leader), "a b c");
    }

    #[test]
    fn changed_address_replaces_the_old_one_everywhere() {
        let (leader, follower) = (started(1, "a"), started(2, "b"));
        heartbeat(&leader, &started(3, "old"));
        heartbeat(&leader, &follower);
        let restarted = started(3, "new");
        heartbeat(&leader, &restarted);
        leader.record_from_peer(follower.this, &follower.to_messages(&members()));
        heartbeat(&leader, &follower);
        for node in [&leader, &follower, &restarted] {
            assert_eq!(resolved(node), "a b new");
        }
    }
}
