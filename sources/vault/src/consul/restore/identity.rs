//! Recognizes the Consul cluster that was backed up, which has no cluster ID. Node IDs are random and
//! persistent, but a recovery replaces the nodes. A recovered cluster is recognized by its data.

use std::collections::BTreeSet;

use backup::restore::RestoreError;
use proto_types::Code;
use serde::Deserialize;
use source_http::{ServerError, blocking, refusal, unusable_snapshot};
use vault_format::Snapshot;
use vault_format::consul::ConsulCatalog;

use super::super::keys::FOLDER;
use super::{ConsulConnection, keys};

/// Number of keys that are compared with a cluster that has no ACLs.
const SAMPLES: usize = 15;

/// Returns the nodes that the token may see.
pub(super) async fn live_nodes(consul: &ConsulConnection) -> Result<ConsulCatalog, ServerError> {
    #[derive(Deserialize)]
    struct CatalogNode {
        #[serde(rename = "ID")]
        id: String,
        #[serde(rename = "Datacenter", default)]
        datacenter: String,
    }
    let answer = consul.server.get("catalog/nodes", consul.token.as_ref()).await?;
    let nodes: Vec<CatalogNode> = match answer.json() {
        Err(error) if error.is_forbidden() => Vec::new(),
        nodes => nodes?,
    };
    let datacenter = nodes.first().map(|node| node.datacenter.clone()).unwrap_or_default();
    let node_ids: BTreeSet<String> =
        nodes.into_iter().map(|node| node.id).filter(|id| !id.is_empty()).collect();
    Ok(ConsulCatalog { node_ids, datacenter, ..ConsulCatalog::default() })
}

/// Returns whether most of a sample of the snapshot's keys exist with the same value and Raft index,
/// which only a restore of the same history gives them.
async fn has_same_keys(
    consul: &ConsulConnection,
    snapshot: &Snapshot,
) -> Result<bool, RestoreError> {
    let snapshot = snapshot.clone();
    let sample = blocking(move || {
        let step = snapshot.types.get(&2).map_or(1, |keys| keys.div_ceil(SAMPLES as u64).max(1));
        let (mut sample, mut seen) = (Vec::new(), 0..);
        let read = snapshot
            .consul(&mut |key| sample.extend(seen.next().filter(|at| at % step == 0).map(|_| key)));
        read.map(|_| sample)
    });
    let (sample, mut same) = (sample.await.map_err(unusable_snapshot)?, 0);
    for key in &sample {
        let path = format!("{FOLDER}{}", String::from_utf8_lossy(&key.name));
        let live = keys::read(consul, &path).await.ok().flatten();
        same += usize::from(
            live.is_some_and(|it| it.modify_index == key.modify_index && it.value == key.value),
        );
    }
    Ok(same * 2 > sample.len())
}

/// Fails if the target is another cluster, unless the user allows that. An empty set of nodes means
/// that they are unknown, which fails only a full restore.
pub(super) async fn require_same_cluster(
    consul: &ConsulConnection,
    (snapshot, backed_up): (&Snapshot, &ConsulCatalog),
    live: &ConsulCatalog,
    is_full: bool,
) -> Result<(), RestoreError> {
    let is_unknown = backed_up.node_ids.is_empty() || live.node_ids.is_empty();
    let shares_nodes = !backed_up.node_ids.is_disjoint(&live.node_ids);
    if consul.overrides.other_cluster || shares_nodes || is_unknown && !is_full {
        return Ok(());
    }
    // Federated datacenters share their ACL system.
    let is_recovered = live.datacenter == backed_up.datacenter
        && match backed_up.acl_created {
            Some(_) => consul.has_backed_up_acls,
            None => has_same_keys(consul, snapshot).await?,
        };
    if is_recovered {
        return Ok(());
    }
    let datacenters = match (live.datacenter.as_str(), backed_up.datacenter.as_str()) {
        (now, then) if now == then || now.is_empty() || then.is_empty() => String::new(),
        (now, then) => {
            backup::text::escape::plain(&format!(", and is in datacenter {now} instead of {then}"))
        }
    };
    let problem = if is_unknown { "cannot be identified as" } else { "has none of the nodes of" };
    let message = format!(
        "{} {problem} the Consul cluster that was backed up{datacenters}; nothing was changed",
        consul.server.address()
    );
    let remedy = "check the address. To restore into this cluster anyway, pass --into-other-consul";
    Err(refusal(Code::WrongCluster, message, remedy))
}
