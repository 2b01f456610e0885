//! The lists of coordinator addresses that agents and users receive.

use std::collections::BTreeSet;

use proto::v1;

use crate::service::{ServiceContext, members};

impl ServiceContext {
    /// Returns the coordinators with the addresses for agents and users, voters first, and whether
    /// all addresses are known. An address that several coordinators share is listed once.
    pub(crate) fn client_members(&self) -> (Vec<v1::JoinMember>, bool) {
        let view = self.raft.local();
        let (members, voters) = (members::all_coordinators(&view), view.voters.all());
        let addresses = self.external_addresses.resolve(&members);
        let mut known: Vec<_> =
            addresses.iter().filter_map(|(node, address)| Some((node, address.known()?))).collect();
        let is_complete = known.len() == members.len();
        known.sort_by_key(|(node, _)| !voters.contains(node));
        let mut seen = BTreeSet::new();
        known.retain(|(_, address)| seen.insert(*address));
        let listed = known.into_iter().map(|(node, address)| v1::JoinMember {
            node_id: node.get(),
            name: members[node].name.clone(),
            address: address.to_owned(),
        });
        (listed.collect(), is_complete)
    }

    /// Returns the known addresses at which agents and users reach the coordinators, voters first.
    pub(crate) fn client_addresses(&self) -> Vec<String> {
        self.client_members().0.into_iter().map(|member| member.address).collect()
    }

    /// Returns the addresses that replace those that an agent has discovered. The list is empty
    /// while an address is unknown, so that the agent keeps its own.
    pub(crate) fn complete_client_addresses(&self) -> Vec<String> {
        match self.client_members() {
            (members, true) => members.into_iter().map(|member| member.address).collect(),
            (_, false) => Vec::new(),
        }
    }

    /// Asks the peers for their addresses if any is unknown, as it is right after a restart. An
    /// enrolling client writes the addresses to its config, so a gap would be permanent.
    pub(crate) async fn learn_missing_addresses(&self) {
        let (_, is_complete) = self.client_members();
        if !is_complete {
            futures::future::join_all(self.peers.all().map(|(node, _)| self.status_of(node))).await;
        }
    }
}
