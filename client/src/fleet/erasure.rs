//! Reports whether the keys of deleted clusters are erased, and which copies may still contain
//! them.

use proto::v1;
use proto::v1::acts_client::ActsClient;
use serde::Serialize;

use crate::access::audit::entry::EntryView;
use crate::datetime::format_millis;
use crate::fleet::pending::ChangeRequestedView;
use crate::{Client, Error, Result};

/// A copy that was made while the keys existed, and that strongroom cannot erase.
#[derive(Debug, Serialize)]
pub struct KeyCopyView {
    /// `export`, `snapshot`, `scheduled-snapshot`, or `disk` for a removed coordinator.
    pub what: &'static str,
    /// Number of the audit log entry.
    pub entry: u64,
    pub time: String,
    pub by: String,
    /// The backup, snapshot name or node.
    pub of: String,
}

/// The state of an erasure on one coordinator.
#[derive(Debug, Serialize)]
pub struct NodeErasureView {
    pub node_id: u64,
    /// `erased`, `waiting`, or `removed` if the node left the fleet without confirming.
    pub state: &'static str,
    pub since: Option<String>,
}

impl NodeErasureView {
    fn of(node: &v1::ErasedOnNode) -> Self {
        let since = (node.acknowledged_ms > 0).then(|| format_millis(node.acknowledged_ms));
        let state = match (&since, node.removed) {
            (Some(_), _) => "erased",
            (None, true) => "removed",
            (None, false) => "waiting",
        };
        Self { node_id: node.node_id, state, since }
    }
}

/// The erasure of a deleted cluster's keys.
#[derive(Debug, Serialize)]
pub struct ErasedView {
    pub cluster: String,
    pub cluster_id: String,
    pub act: u64,
    pub erased: String,
    pub requested_by: String,
    pub approved_by: String,
    /// Whether every current coordinator has confirmed the erasure and the bucket has no keys left.
    pub complete: bool,
    pub nodes: Vec<NodeErasureView>,
    /// Number of objects with keys that remain in the bucket.
    pub objects_left: u64,
    pub copies: Vec<KeyCopyView>,
}

/// Searches the audit log for copies of a cluster's keys, between its registration (`since_ms`) and
/// its erasure (`until_ms`, or 0 if it still exists).
async fn copies(
    client: &Client,
    cluster: &str,
    since_ms: u64,
    until_ms: u64,
) -> Result<Vec<KeyCopyView>> {
    let mut found = Vec::new();
    for (action, what, of_cluster) in [
        ("open-read-lease", "export", true),
        ("save-snapshot", "snapshot", false),
        ("save-scheduled-snapshot", "scheduled-snapshot", false),
        ("remove-node", "disk", false),
    ] {
        let request = v1::ListActsRequest {
            since_ms,
            until_ms,
            act: action.to_owned(),
            cluster: if of_cluster { cluster.to_owned() } else { String::new() },
            ..v1::ListActsRequest::default()
        };
        let entries = client.audit_pages(request, u64::MAX).await?;
        found.extend(entries.iter().filter_map(|entry| copy(what, entry)));
    }
    found.sort_by_key(|copy| copy.entry);
    Ok(found)
}

fn copy(what: &'static str, entry: &EntryView) -> Option<KeyCopyView> {
    let subject = &entry.subject;
    let of = match what {
        // A restore reads the same data but keeps no copy.
        "export" => (subject.text == "export").then(|| {
            subject.sequence.map_or_else(String::new, |sequence| format!("point {sequence}"))
        }),
        // A snapshot without bundles contains only the state, which has no keys.
        "snapshot" => (subject.text == "state and bundles").then(|| subject.text.clone()),
        "disk" => subject.node_id.map(|node| format!("node {node}")),
        _ => Some(subject.text.clone()),
    };
    let is_accepted = entry.code.is_none();
    let by = format!("{} {}", entry.actor.kind, entry.actor.name);
    let (entry, time) = (entry.number, entry.time.clone());
    of.filter(|_| is_accepted).map(|of| KeyCopyView { what, entry, time, by, of })
}

impl Client {
    /// Lists the erasures of all deleted clusters, or of those with this name.
    #[proto::boxed]
    pub async fn list_erasures(&self, name: Option<&str>, stale: bool) -> Result<Vec<ErasedView>> {
        let listed = rpc!(
            self,
            "listing erased keys",
            ActsClient::list_erasures,
            v1::ListErasuresRequest { stale }
        )
        .await?;
        let wanted = |row: &&v1::ErasedKeys| name.is_none_or(|name| row.cluster == name);
        let mut all = Vec::new();
        for row in listed.erasures.iter().filter(wanted) {
            let cluster_id = hex::encode(&row.cluster_id);
            let nodes: Vec<NodeErasureView> = row.nodes.iter().map(NodeErasureView::of).collect();
            let is_waiting = nodes.iter().any(|node| node.state == "waiting");
            all.push(ErasedView {
                cluster: row.cluster.clone(),
                act: row.act,
                erased: format_millis(row.erased_ms),
                requested_by: row.requested_by.clone(),
                approved_by: row.approved_by.clone(),
                complete: !is_waiting && row.objects_left == 0,
                nodes,
                objects_left: row.objects_left,
                copies: copies(self, &cluster_id, row.registered_ms, row.erased_ms).await?,
                cluster_id,
            });
        }
        if let Some(name) = name.filter(|_| all.is_empty()) {
            self.observer().warn(&format!("no erased cluster is named {name:?}"));
        }
        Ok(all)
    }

    /// Requests the deletion of a cluster, and lists the copies of its keys that cannot be erased.
    #[proto::boxed]
    pub async fn delete_cluster(&self, name: &str) -> Result<ChangeRequestedView> {
        let clusters = self.clusters(false).await?;
        let cluster = clusters.iter().find(|cluster| cluster.name == name).ok_or_else(|| {
            Error::new(proto_types::Code::ClusterNotFound, format!("cluster {name:?} not found"))
                .with_remedy("list the clusters with `strongroom cluster list`")
        })?;
        let id = hex::encode(&cluster.cluster_id);
        let copies = copies(self, &id, cluster.registered_ms, 0).await?;
        self.request_change(name, 0, Some(copies)).await
    }
}
