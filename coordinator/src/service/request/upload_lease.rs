//! Looks up the lease under which an agent uploads a backup, and builds the metadata of the
//! uploaded bundles from verified copies.

use std::collections::BTreeMap;

use coordinator_core::AddedBundle;
use proto::ApiError;
use proto_types::{BundleId, ClusterId, LeaseId, NodeId};

use crate::errors::lease_gone;
use crate::service::ServiceContext;

/// Returns the cluster's upload lease if it is live in this node's local state.
pub(crate) fn live_lease(
    shared: &ServiceContext,
    cluster: ClusterId,
    lease: LeaseId,
) -> Result<coordinator_core::UploadLease, ApiError> {
    let state = shared.raft.local().state;
    match state.upload(&lease) {
        Some(row) if row.cluster == cluster => Ok(row.clone()),
        // Treat another cluster's lease as missing, so that its existence is not revealed.
        Some(_) | None => Err(lease_gone(lease)),
    }
}

/// Returns the cluster's upload lease, which may have just been opened through another node.
///
/// A lease that is known locally needs no quorum read. Its contents never change, and `apply` and
/// the bundle gate check that it is still live when that matters.
pub(crate) async fn known_lease(
    shared: &ServiceContext,
    cluster: ClusterId,
    lease: LeaseId,
) -> Result<coordinator_core::UploadLease, ApiError> {
    if let Ok(row) = live_lease(shared, cluster, lease) {
        return Ok(row);
    }
    shared.view(false).await?;
    live_lease(shared, cluster, lease)
}

/// Builds the state's metadata for each new bundle. It comes from this node's verified copy and
/// never from the agent's claims.
pub(crate) async fn describe_added_bundles(
    shared: &ServiceContext,
    lease: LeaseId,
    index: proto_types::LogIndex,
    ids: &[BundleId],
) -> Result<Vec<AddedBundle>, ApiError> {
    let bundle_manager = &shared.bundle_manager;
    // Verifying takes much memory, so only the headers are read concurrently.
    let mut headers = Vec::new();
    for &id in ids {
        if bundle_manager.has_uploaded_object(id, index).await? {
            headers.push(async move {
                bundle_manager.uploaded_object_header(id, index).await.map(|signed| (id, signed))
            });
        }
    }
    let mut in_bucket = BTreeMap::from_iter(futures::future::try_join_all(headers).await?);
    if !in_bucket.is_empty() {
        // This node can see the objects that it wrote, but the other nodes must see them too before
        // a backup is committed (invariant B1).
        bundle_manager.check_bucket_for_write().await?;
    }
    let on_disks: Vec<BundleId> =
        ids.iter().filter(|id| !in_bucket.contains_key(*id)).copied().collect();
    for id in &on_disks {
        bundle_manager.ensure_here(*id, lease, index).await?;
    }
    let holders: BTreeMap<BundleId, Vec<NodeId>> = if on_disks.is_empty() {
        BTreeMap::new()
    } else {
        bundle_manager.claim(lease, index, &on_disks).await?
    };
    let mut added = Vec::with_capacity(ids.len());
    for id in ids {
        let object = in_bucket.remove(id);
        let is_object = object.is_some();
        let signed = match object {
            Some(signed) => signed,
            None => bundle_manager.header(*id).await?,
        };
        added.push(AddedBundle {
            id: *id,
            bytes: signed.file_bytes(),
            header: signed.header_bytes().to_vec(),
            signature: *signed.signature(),
            holders: holders.get(id).cloned().unwrap_or_default(),
            in_bucket: is_object,
            carried: Vec::new(),
        });
    }
    Ok(added)
}
