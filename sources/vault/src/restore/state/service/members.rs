//! Finds the nodes of a cluster if the given addresses do not cover them, as behind a load balancer.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_json::Value;
use source_http::Token;

use crate::api::{VaultEndpoints, VaultNode};

/// The unsealed nodes of one cluster.
pub(in super::super) struct ClusterNodes {
    /// Never empty. The active node comes first, if it is reachable.
    pub(in super::super) reachable: Vec<VaultNode>,
    /// The advertised addresses that do not lead to this cluster.
    pub(super) unreachable: Vec<String>,
    /// The number of Raft members.
    pub(super) members: usize,
}

/// Returns the time since which a node is the active one, which also identifies its cluster.
async fn active_since(node: &VaultNode) -> Option<Value> {
    let mut status: Value = node.server.probe("sys/leader").await.ok()?.json().ok()?;
    (status["is_self"] == true).then(|| status["active_time"].take())
}

/// Moves the active nodes to the front, and returns their results of [`active_since`].
async fn sort_by_role(nodes: &mut Vec<VaultNode>) -> Vec<Value> {
    let times = join_all(nodes.iter().map(active_since)).await;
    let mut all: Vec<_> = times.into_iter().zip(nodes.drain(..)).collect();
    all.sort_by_key(|(time, _)| time.is_none());
    nodes.extend(all.iter().map(|(_, node)| node.clone()));
    all.into_iter().filter_map(|(time, _)| time).collect()
}

impl ClusterNodes {
    /// `given` must not be empty.
    pub(in super::super) async fn discover(
        endpoints: &VaultEndpoints,
        given: &[VaultNode],
        members: usize,
        token: &Token,
    ) -> Self {
        let (mut reachable, mut seen) = (given.to_vec(), BTreeSet::new());
        reachable
            .retain(|it| !it.seal_status.sealed && seen.insert(it.server.address().to_owned()));
        // Several addresses that lead to the active node may all be load balancers.
        if sort_by_role(&mut reachable).await.len() > 1 || reachable.is_empty() {
            reachable = reachable.first().or(given.first()).cloned().into_iter().collect();
        }
        let mut all = Self { reachable, unreachable: Vec::new(), members };
        if all.reachable.len() < members {
            all.use_advertised_addresses(endpoints, token).await;
        }
        all
    }

    async fn use_advertised_addresses(&mut self, endpoints: &VaultEndpoints, token: &Token) {
        let Ok(active) = endpoints.active().await else { return };
        let status = active.server.get("sys/ha-status", Some(token)).await;
        let status: Value = status.and_then(|answer| answer.json()).unwrap_or_default();
        let advertised = status["nodes"].as_array().into_iter().flatten();
        let addresses: BTreeSet<&str> =
            advertised.filter_map(|it| it["api_address"].as_str()).collect();
        let own = &self.reachable[0].server.endpoint;
        let connect = async |address: &&str| {
            // The token is never sent in plaintext to a cluster that was reached over TLS.
            (address.starts_with("https:") || own.address.starts_with("http:")).then_some(())?;
            let node = endpoints.connect(&own.at(address)).await.ok()?;
            (node.seal_status.cluster_id == active.cluster_id).then_some(node)
        };
        let mut found =
            Vec::from_iter(join_all(addresses.iter().map(connect)).await.into_iter().flatten());
        // A spare may advertise the addresses of production, and a restore gives it the same cluster ID.
        if sort_by_role(&mut found).await != [active.active_time()] {
            found.clear();
        }
        let is_found = |address: &&str| found.iter().any(|node| node.server.address() == *address);
        self.unreachable =
            addresses.into_iter().filter(|it| !is_found(it)).map(str::to_owned).collect();
        // A given address may be a load balancer or a port forward, so the two sets are not merged.
        if found.len() >= self.reachable.len() {
            self.reachable = found;
        }
    }
}
