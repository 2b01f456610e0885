//! Claims stored bundles for an upload in progress, which protects them from deletion, and
//! determines which coordinators hold them.
//!
//! A bundle is acknowledged only while the upload's lease is live, only if it is on stable storage,
//! and never concurrently with a deletion (invariant B2).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code, LeaseId, LogIndex, NodeId};

use storage::ledger::UploadClaim;

use crate::bundle_manager::{BundleHolders, BundleManager, store_error};
use crate::errors::lease_gone;

/// Timeout for a peer's response. A slower peer is not counted as a holder; repair finds its copy
/// later.
const CLAIM_DEADLINE: Duration = Duration::from_secs(3);
/// Additional time for the remaining peers once a quorum has responded.
const STRAGGLER_GRACE: Duration = Duration::from_millis(20);

impl BundleManager {
    /// Claims for the upload those bundles that this node holds, and returns them. The caller must
    /// have waited for the lease's log index.
    pub(crate) async fn acknowledge(
        &self,
        lease: LeaseId,
        ids: &[BundleId],
    ) -> Result<Vec<BundleId>, ApiError> {
        let gate = self.inner.gate.clone().lock_owned().await;
        self.inner.ensure_not_failed()?;
        let state = self.inner.raft.local().state;
        if !state.accepts_bundles_for(&lease) && !ids.iter().all(|id| state.is_needed(id)) {
            self.wake();
            return Err(lease_gone(lease));
        }
        let ids = ids.to_vec();
        self.blocking("acknowledge", move |inner| {
            let _gate = gate;
            inner.check_inline_sync(inner.inline.sync_for(&ids))?;
            let mut held = Vec::new();
            for id in ids {
                if let Some(bytes) = inner.store.size(&id).map_err(store_error)? {
                    if inner.check_ledger(inner.ledger.bundle(&id))?.is_none() {
                        inner.record_held(id, bytes)?;
                    }
                    let claim = UploadClaim { lease, bundle: id, bytes: 0 };
                    inner.check_ledger(inner.ledger.put_claim(claim))?;
                    held.push(id);
                }
            }
            Ok(held)
        })
        .await
    }

    /// Claims one bundle for the upload, and fails if this node does not hold it.
    pub(crate) async fn acknowledge_one(
        &self,
        lease: LeaseId,
        id: BundleId,
    ) -> Result<(), ApiError> {
        if self.acknowledge(lease, &[id]).await?.contains(&id) {
            return Ok(());
        }
        Err(ApiError::new(
            Code::Unavailable,
            format!("bundle {} was removed when its upload ended; upload it again", id.short()),
        ))
    }

    /// Waits until the log is applied up to the lease, then claims the bundles that this node
    /// holds.
    pub(crate) async fn claim_here(
        &self,
        lease: LeaseId,
        index: LogIndex,
        ids: &[BundleId],
    ) -> Result<Vec<BundleId>, ApiError> {
        self.inner.raft.applied(index).await?;
        self.acknowledge(lease, ids).await
    }

    /// Claims the bundles on all coordinators, and returns the holders that a commit may list
    /// (invariant B1).
    pub(crate) async fn claim(
        &self,
        lease: LeaseId,
        index: LogIndex,
        ids: &[BundleId],
    ) -> Result<BundleHolders, ApiError> {
        let voters = self.inner.raft.local().durable_on();
        let mut holders = BundleHolders::new();
        // Non-voters are not counted here. They report their bundles separately.
        let voting = voters.all();
        let mut note = |node: NodeId, held: Vec<BundleId>| {
            for id in held.into_iter().filter(|_| voting.contains(&node)) {
                holders.entry(id).or_default().push(node);
            }
        };
        note(self.inner.this, self.claim_here(lease, index, ids).await?);

        let message = v1::ClaimBundlesRequest {
            lease_id: Bytes::copy_from_slice(lease.as_bytes()),
            lease_log_index: index.get(),
            bundle_ids: ids.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect(),
        };
        let mut answers: FuturesUnordered<_> = self
            .inner
            .peers
            .all()
            .map(|(node, mut peer)| {
                let message = message.clone();
                async move {
                    let call = tokio::time::timeout(CLAIM_DEADLINE, peer.claim_bundles(message));
                    let held: Vec<BundleId> = match call.await {
                        Ok(Ok(reply)) => reply
                            .into_inner()
                            .held_ids
                            .iter()
                            .filter_map(|id| BundleId::from_slice(id).ok())
                            .collect(),
                        // A peer that is unreachable or refuses is not counted.
                        Ok(Err(_)) | Err(_) => Vec::new(),
                    };
                    (node, held)
                }
            })
            .collect();
        let mut answered = BTreeSet::from([self.inner.this]);
        loop {
            let enough = voters.have_majority(&answered);
            let limit = if enough { STRAGGLER_GRACE } else { CLAIM_DEADLINE };
            match tokio::time::timeout(limit, answers.next()).await {
                Ok(Some((node, held))) => {
                    if held.len() == ids.len() {
                        answered.insert(node);
                    }
                    note(node, held);
                }
                Ok(None) | Err(_) => break,
            }
        }
        Ok(holders)
    }
}
