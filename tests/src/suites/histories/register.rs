//! Models a cluster as a compare-and-swap register: clients read its newest backup, and can replace
//! it only if they know the current one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bundle::BundleIdentity;
use bytes::Bytes;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::v1;
use proto_types::env::{Clock, SystemClock};
use proto_types::{BackupStatement, BundleId, Epoch, FleetId, Sequence};
use tonic::transport::Channel;

use crate::fleet::Fleet;
use crate::protocol::raw_cluster::RawCluster;
use crate::protocol::test_bundles::{BackupFiles, ParentBundles, TestFileContent};

/// Longer than a healthy fleet takes to respond, but shorter than an election.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(400);
/// Policy of the retrying client, which resends the same write.
pub(super) const POLICY: RetryPolicy = RetryPolicy {
    call_timeout: CALL_TIMEOUT,
    total_timeout: Duration::from_secs(2),
    delay_min: Duration::from_millis(20),
    delay_max: Duration::from_millis(100),
};

/// A cluster and the state that its simulated agents share.
pub(crate) struct ClusterRegister {
    pub(crate) raw: RawCluster,
    /// One channel per node, without retries.
    pub(crate) nodes: Vec<Channel>,
    /// A client for all nodes, with retries.
    pub(crate) patient: Arc<FleetClient>,
    /// The highest epoch that any client has seen.
    pub(crate) epoch: AtomicU64,
    fleet: FleetId,
    recovery: bundle::RecoveryPublic,
    taken: AtomicU64,
}

impl ClusterRegister {
    /// Registers a cluster and commits its first backup. `policy` configures the retrying client.
    pub(crate) async fn create(fleet: &Fleet, name: &str, policy: RetryPolicy) -> Self {
        let mut raw = RawCluster::register(fleet, name).await;
        raw.backup(&fleet.address(1), &[TestFileContent::file("a", b"first")]).await;
        let patient = {
            let tls = raw.party.files().load().expect("a test's certificate can be read");
            let env = proto::env::Env::system();
            FleetClient::new(env, fleet.addresses(), &tls, policy).expect("a client can be made")
        };
        Self {
            nodes: fleet.addresses().iter().map(|address| raw.party.channel(address)).collect(),
            patient,
            epoch: AtomicU64::new(raw.epoch),
            fleet: fleet.id,
            recovery: fleet.recovery_public(),
            taken: AtomicU64::new(SystemClock.now().as_millis()),
            raw,
        }
    }

    /// Builds the commit request for the backup after `head`. The backup is either unchanged or
    /// carries new content inline.
    pub(crate) fn next_commit_request(
        &self,
        head: &v1::Point,
        epoch: u64,
        is_new: bool,
    ) -> v1::CommitPointRequest {
        let id = |bytes: &[u8]| BundleId::from_slice(bytes).expect("a bundle id");
        let parent =
            ParentBundles { manifest: id(&head.manifest_id), key_bundle: id(&head.key_bundle_id) };
        let sequence = Sequence::new(head.sequence + 1);
        // A unique timestamp distinguishes each backup from all others.
        let taken_ms = self.taken.fetch_add(1, Ordering::Relaxed) + 1;
        let taken = proto_types::LogTime::from_millis(taken_ms);
        let content = if is_new {
            let identity = BundleIdentity {
                fleet: self.fleet,
                cluster: self.raw.id,
                lineage: 0,
                sequence,
                epoch: Epoch::new(epoch),
                created: taken,
            };
            let contents = [TestFileContent::file("a", &taken_ms.to_be_bytes())];
            let files = BackupFiles::encrypt(
                &self.raw.keyring,
                identity,
                parent,
                &contents,
                &self.recovery,
            );
            let all = files.all();
            v1::commit_point_request::Content::Changed(v1::ChangedPoint {
                added: all.iter().map(|encrypted| encrypted.id_bytes()).collect(),
                dropped: head.bundles.iter().map(|bundle| bundle.bundle_id.clone()).collect(),
                manifest_id: files.manifest.id_bytes(),
                key_bundle_id: files.key.id_bytes(),
                wraps_id: files.wraps.id_bytes(),
                carried: all.iter().map(|encrypted| Bytes::from(encrypted.file.clone())).collect(),
            })
        } else {
            let statement = BackupStatement {
                fleet: self.fleet,
                cluster: self.raw.id,
                lineage: 0,
                sequence,
                epoch: Epoch::new(epoch),
                taken,
                manifest: parent.manifest,
                key_bundle: parent.key_bundle,
            };
            let signature = Bytes::copy_from_slice(&self.raw.signing.sign_statement(&statement));
            v1::commit_point_request::Content::Unchanged(v1::UnchangedPoint { signature })
        };
        v1::CommitPointRequest {
            write_id: Some(self.patient.next_write_id()),
            epoch,
            lease_id: Bytes::new(),
            sequence: sequence.get(),
            parent_manifest_id: head.manifest_id.clone(),
            taken_ms,
            content: Some(content),
            proofs: head.proofs.clone(),
            items: head.items,
            logical_bytes: head.logical_bytes,
            ..Default::default()
        }
    }
}
