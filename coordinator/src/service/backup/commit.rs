//! Handler for `CommitPoint`: validates the content of a new backup and commits it.

use coordinator_core::{
    AddedBundle, ChangedContent, Command, CommitBackup, CommitContent, CommitOrigin, Outcome,
    RecordClusterUids, is_uid,
};
use proto::{ApiError, v1};
use proto_types::{
    BundleId, ClusterId, Code, Epoch, INLINE_BYTES_MAX, LeaseId, LogIndex, LogTime, Sequence,
    SignedHeader, count,
};

use super::BackupService;
use crate::raft::core_request;
use crate::service::request::convert;
use crate::service::request::upload_lease::{describe_added_bundles, known_lease, live_lease};
use crate::service::{keys, missing_after_write_error, unexpected};
use crate::telemetry;

impl BackupService {
    pub(super) async fn commit(
        &self,
        cluster: ClusterId,
        message: v1::CommitPointRequest,
    ) -> Result<v1::CommitPointResponse, ApiError> {
        let lease = (!message.lease_id.is_empty())
            .then(|| convert::lease_id(&message.lease_id, "lease_id"))
            .transpose()?;
        let parent_manifest = if message.parent_manifest_id.is_empty() {
            BundleId::ZERO
        } else {
            convert::bundle_id(&message.parent_manifest_id, "parent_manifest_id")?
        };
        self.record_uids(cluster, &message.kube_system_uids).await;
        let command = Command::CommitBackup(Box::new(CommitBackup {
            origin: Self::origin(&message),
            cluster,
            epoch: Epoch::new(message.epoch),
            lease,
            sequence: Sequence::new(message.sequence),
            parent_manifest,
            taken: LogTime::from_millis(message.taken_ms),
            content: self.content(cluster, lease, message.content).await?,
            source_statuses: message
                .proofs
                .into_iter()
                .map(convert::source_status_row)
                .collect::<Result<_, _>>()?,
            items: message.items,
            logical_bytes: message.logical_bytes,
        }));
        // A superseded fleet must not add to the catalog, where the new fleet would report the backup.
        self.0.bundle_manager.confirm_commit_allowed().await?;
        // A new backup must not depend on objects that a listing has found lost (invariant B1).
        let look = self.0.bundle_manager.bucket_listing_for_agent().await;
        let written = self.0.write(message.write_id.as_ref(), command).await;
        let outcome = written.map_err(|error| self.map_lost_head_error(cluster, error))?;
        let Outcome::Committed { sequence, .. } = outcome else {
            return Err(unexpected(&outcome));
        };
        let view = self.0.raft.local();
        let state = &view.state;
        let row = state.cluster(&cluster).ok_or_else(|| missing_after_write_error("cluster"))?;
        // A retried commit can arrive after newer backups have replaced this one.
        let backup = state.backup(&cluster, sequence).ok_or_else(|| {
            let message = format!("backup {sequence} was committed, but has since been pruned");
            ApiError::new(Code::PointNotFound, message)
        })?;
        telemetry::backup_committed(cluster, sequence, backup.stored_bytes_added);
        self.0.bundle_manager.write_head_record(&view, cluster).await;
        // Only a recovery that claims the bucket after this check is certain to find the record.
        self.0.bundle_manager.confirm_commit_allowed().await?;
        let generation = state.former_recovery_keys().count();
        Ok(v1::CommitPointResponse {
            point: Some(convert::with_bucket_seen_time(
                state,
                backup,
                &look,
                convert::backup_with_bundles(state, backup, row),
            )),
            key_orders: Some(keys::orders(state.key_orders(&cluster))),
            recovery_generation: u32::try_from(generation).unwrap_or(u32::MAX),
            level: u32::from(state.level().get()),
            coordinators: self.0.complete_client_addresses(),
        })
    }

    /// Records the `kube-system` UIDs that are new. A failure does not stop the backup, and the next
    /// commit repeats them.
    async fn record_uids(&self, cluster: ClusterId, reported: &[String]) {
        let state = self.0.raft.local().state;
        let Some(row) = state.cluster(&cluster) else {
            return;
        };
        let uids: Vec<String> = reported
            .iter()
            .take(coordinator_core::limits::OTHER_UIDS_MAX)
            .filter(|uid| is_uid(uid) && !row.known_uids().any(|known| known == *uid))
            .cloned()
            .collect();
        if uids.is_empty() {
            return;
        }
        let command = Command::RecordClusterUids(RecordClusterUids { cluster, uids });
        if let Err(error) = self.0.propose_checked(core_request(None, command)).await {
            tracing::warn!(%cluster, %error, "cannot record the cluster's kube-system UIDs");
        }
    }

    fn origin(message: &v1::CommitPointRequest) -> Option<CommitOrigin> {
        let tasks = message.tasks.iter().take(coordinator_core::limits::OPEN_RUNS_PER_CLUSTER_MAX);
        let sources = message.proofs.iter().map(|status| &status.source);
        let origin = CommitOrigin {
            is_requested: message.requested,
            tasks: tasks.copied().map(LogIndex::new).collect(),
            skipped_sources: sources
                .filter(|it| message.skipped_sources.contains(it))
                .cloned()
                .collect(),
        };
        (origin != CommitOrigin::default()).then_some(origin)
    }

    /// Converts `BundleNotDurable` to `StaleHead` if the newest backup has lost bundles. Waiting
    /// would not help, so the agent must reload its head and create a full backup.
    fn map_lost_head_error(&self, cluster: ClusterId, error: ApiError) -> ApiError {
        let state = self.0.raft.local().state;
        let head = state.cluster(&cluster).map(|row| row.head.sequence);
        let lost =
            head.and_then(|head| state.backup(&cluster, head)).map(|row| state.absent_of(row));
        match lost {
            Some(lost) if lost > 0 && error.code() == Code::BundleNotDurable => ApiError::new(
                Code::StaleHead,
                format!(
                    "cannot make an incremental backup: part of the newest backup's data ({}) is \
                     lost or unreadable. The next backup must be a full one",
                    count(lost, "bundle")
                ),
            ),
            _ => error,
        }
    }

    async fn content(
        &self,
        cluster: ClusterId,
        lease: Option<LeaseId>,
        content: Option<v1::commit_point_request::Content>,
    ) -> Result<CommitContent, ApiError> {
        use v1::commit_point_request::Content as Wire;
        match content {
            None => Err(convert::invalid("content: specify either changed or unchanged")),
            Some(Wire::Unchanged(unchanged)) => Ok(CommitContent::Unchanged {
                signature: unchanged
                    .signature
                    .as_ref()
                    .try_into()
                    .map_err(|_| convert::invalid("unchanged.signature: expected 64 bytes"))?,
            }),
            Some(Wire::Changed(changed)) if !changed.carried.is_empty() => {
                // In `apply`, this routine refusal would cost a bucket request and an audit event.
                if self.0.bundle_manager.stores_in_bucket() {
                    return Err(ApiError::new(
                        Code::UploadFirst,
                        coordinator_core::Refusal::UploadFirst.to_string(),
                    ));
                }
                let added = self.inline_bundles(&changed).await?;
                let lengths = added.iter().map(|bundle| (bundle.id, bundle.bytes));
                self.0.uploads.check_commit(&self.0.raft.local().state, cluster, lengths)?;
                Self::changed(changed, added)
            }
            Some(Wire::Changed(changed)) => {
                let lease = lease.ok_or_else(|| convert::invalid("lease_id: missing"))?;
                let row = match known_lease(&self.0, cluster, lease).await {
                    Ok(row) => row,
                    // A retry of a successful commit finds its lease ended. `apply` recognizes the
                    // retry.
                    Err(error) if error.code() == Code::LeaseGone => {
                        return self.retried_commit_content(changed);
                    }
                    Err(error) => return Err(error),
                };
                if changed.added.len() > coordinator_core::limits::ADDED_MAX {
                    return Err(ApiError::new(
                        Code::TooLarge,
                        format!(
                            "a commit can add at most {} bundles, but this one adds {}",
                            coordinator_core::limits::ADDED_MAX,
                            changed.added.len()
                        ),
                    ));
                }
                let ids = changed
                    .added
                    .iter()
                    .map(|id| convert::bundle_id(id, "added"))
                    .collect::<Result<Vec<_>, _>>()?;
                let added = match describe_added_bundles(&self.0, lease, row.index, &ids).await {
                    Ok(added) => added,
                    // The lease ended in the meantime, perhaps because of a newer agent. `apply`
                    // reports the reason.
                    Err(_) if self.lease_has_ended(cluster, lease).await => {
                        return self.retried_commit_content(changed);
                    }
                    Err(error) => return Err(error),
                };
                let lengths = added.iter().map(|bundle| (bundle.id, bundle.bytes));
                self.0.uploads.check_commit(&self.0.raft.local().state, cluster, lengths)?;
                Self::changed(changed, added)
            }
        }
    }

    /// Validates the bundles that are inlined in the commit and builds their metadata.
    async fn inline_bundles(
        &self,
        changed: &v1::ChangedPoint,
    ) -> Result<Vec<AddedBundle>, ApiError> {
        let bytes: u64 = changed.carried.iter().map(|file| file.len() as u64).sum();
        if bytes > INLINE_BYTES_MAX {
            return Err(ApiError::new(
                Code::TooLarge,
                format!(
                    "cannot commit the backup: the request carries {bytes} bytes of backup data, \
                     but the limit is {INLINE_BYTES_MAX}. The agent must upload the data \
                     first"
                ),
            ));
        }
        if changed.carried.len() != changed.added.len() {
            return Err(convert::invalid("carried: expected one file for each bundle in `added`"));
        }
        let mut added = Vec::with_capacity(changed.added.len());
        for (id, file) in changed.added.iter().zip(&changed.carried) {
            let id = convert::bundle_id(id, "added")?;
            let found = BundleId::of(file);
            if found != id {
                return Err(ApiError::new(
                    Code::DigestMismatch,
                    format!(
                        "checksum mismatch: the data sent as bundle {} has the digest {}",
                        id,
                        found.short()
                    ),
                ));
            }
            let signed = SignedHeader::of_file(file).map_err(|error| {
                let code =
                    if error.is_newer() { Code::UnsupportedVersion } else { Code::InvalidArgument };
                ApiError::new(code, format!("bundle {} has no valid header: {error}", id.short()))
            })?;
            added.push(AddedBundle {
                id,
                bytes: file.len() as u64,
                header: signed.header_bytes().to_vec(),
                signature: *signed.signature(),
                holders: Vec::new(),
                in_bucket: false,
                carried: file.to_vec(),
            });
        }
        if let Some(first) = added.first() {
            self.0.bundle_manager.require_disk_space(first.id, bytes).await?;
        }
        Ok(added)
    }

    /// Returns `true` if a quorum read confirms that the lease has ended.
    async fn lease_has_ended(&self, cluster: ClusterId, lease: LeaseId) -> bool {
        self.0.view(false).await.is_ok() && live_lease(&self.0, cluster, lease).is_err()
    }

    /// Builds the content of a commit whose lease is gone. The state machine accepts it only as a
    /// retry of an earlier commit.
    fn retried_commit_content(&self, changed: v1::ChangedPoint) -> Result<CommitContent, ApiError> {
        Self::changed(changed, Vec::new())
    }

    fn changed(
        changed: v1::ChangedPoint,
        added: Vec<AddedBundle>,
    ) -> Result<CommitContent, ApiError> {
        // A missing ID becomes zero, so that `apply` rejects it and names the missing bundle.
        let optional = |bytes: &[u8], field: &str| {
            if bytes.is_empty() { Ok(BundleId::ZERO) } else { convert::bundle_id(bytes, field) }
        };
        Ok(CommitContent::Changed(ChangedContent {
            added,
            dropped: changed
                .dropped
                .iter()
                .map(|id| convert::bundle_id(id, "dropped"))
                .collect::<Result<_, _>>()?,
            manifest: optional(&changed.manifest_id, "manifest_id")?,
            key_bundle: optional(&changed.key_bundle_id, "key_bundle_id")?,
            wraps: optional(&changed.wraps_id, "wraps_id")?,
        }))
    }
}
