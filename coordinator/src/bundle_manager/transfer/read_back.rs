//! Reads a bundle back from storage to prove that an intact copy exists.

use bytes::Bytes;
use proto::{ApiError, v1};
use proto_types::{BundleId, Code};

use crate::bundle_manager::BundleManager;

impl BundleManager {
    /// Returns whether the bucket, this coordinator or a peer currently has a copy whose SHA-256
    /// matches. Every damaged copy that is found is quarantined and reported to the replicated
    /// state.
    pub(crate) async fn read_back(&self, bundle: BundleId) -> Result<bool, ApiError> {
        let state = self.inner.raft.local().state;
        let Some(row) = state.bundle(&bundle) else { return Ok(false) };
        if let Some(generation) = row.object.filter(|_| !row.depends_on_disks()) {
            self.inner.forget_object(bundle, generation);
            if self.verify_object(bundle, generation).await? {
                return Ok(true);
            }
            self.report_lost_object(bundle, generation).await?;
        }
        if self.holds(bundle).await? {
            match self.verify(bundle).await {
                Ok(true) => return Ok(true),
                Err(error) if error.code() != Code::BundleNotFound => return Err(error),
                Ok(false) | Err(_) => {}
            }
        }
        self.wake();
        // A peer checks its whole copy before it answers. The copy is not stored here, so that a leader
        // with a full disk can still prune.
        for (_, mut peer) in self.inner.peers.all_for_bundles() {
            let bundle_id = Bytes::copy_from_slice(bundle.as_bytes());
            let answer = peer.fetch_bundle(v1::FetchBundleRequest { bundle_id });
            if let Ok(Ok(_)) =
                tokio::time::timeout(Self::copy_timeout(row.facts.bytes), answer).await
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
