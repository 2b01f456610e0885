//! The `Backup` gRPC service, which agents use to open a session, upload bundles, commit backups
//! and report findings.

use std::collections::BTreeMap;

use coordinator_core::{
    AcquireEpoch, AddedBundle, AgentInstanceId, ChangedContent, ClearFinding, Command,
    CommitContent, CommitPoint, EndUpload, FindingKey, FindingScope, OpenUpload, Outcome,
    PROTECTION_LEVEL, RaiseFinding, RenewLease, UploadEnd, limits,
};
use futures::future::try_join_all;
use proto::v1::backup_server::Backup;
use proto::{ApiError, v1};
use proto_types::{
    BundleId, CARRIED_BYTES_MAX, ClusterId, Code, Epoch, LeaseId, LogTime, NodeId, Sequence,
    SignedHeader, count,
};
use tonic::{Request, Response, Status, Streaming};

use super::{ServiceContext, convert};
use crate::applied_state::AppliedStateView;
use crate::bundle_manager::IncomingBundle;
use crate::errors::lease_gone;
use crate::raft::core_request;
use crate::telemetry;

/// Maximum number of findings that one report may raise and clear in total. Each is a log entry.
const FINDINGS_PER_REPORT_MAX: usize = 64;

pub(crate) struct BackupService(pub(crate) ServiceContext);

/// Returns the cluster's upload lease if it is live in this node's local state.
pub(super) fn live_lease(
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
async fn known_lease(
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
pub(super) async fn describe_added_bundles(
    shared: &ServiceContext,
    lease: LeaseId,
    index: proto_types::LogIndex,
    ids: &[BundleId],
) -> Result<Vec<AddedBundle>, ApiError> {
    let keeper = &shared.keeper;
    let mut in_bucket = BTreeMap::new();
    for id in ids {
        if let Some(signed) = keeper.uploaded_object(*id, index).await? {
            in_bucket.insert(*id, signed);
        }
    }
    if !in_bucket.is_empty() {
        // This node can see the objects that it wrote, but the other nodes must see them too before
        // a backup is committed (invariant B1).
        keeper.confirm_bucket().await?;
    }
    let on_disks: Vec<BundleId> =
        ids.iter().filter(|id| !in_bucket.contains_key(*id)).copied().collect();
    for id in &on_disks {
        keeper.ensure_here(*id, lease, index).await?;
    }
    let holders: BTreeMap<BundleId, Vec<NodeId>> = if on_disks.is_empty() {
        BTreeMap::new()
    } else {
        keeper.claim(lease, index, &on_disks).await?
    };
    let mut added = Vec::with_capacity(ids.len());
    for id in ids {
        let object = in_bucket.remove(id);
        let is_object = object.is_some();
        let signed = match object {
            Some(signed) => signed,
            None => keeper.header(*id).await?,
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

/// Returns the coordinators' current addresses, so that agents can find the fleet after all
/// addresses in their config have become obsolete.
fn coordinator_addresses(view: &AppliedStateView) -> Vec<String> {
    view.members.values().map(|member| member.address.clone()).collect()
}

impl BackupService {
    async fn open_session(
        &self,
        cluster: ClusterId,
        message: v1::OpenAgentSessionRequest,
    ) -> Result<v1::OpenAgentSessionResponse, ApiError> {
        let instance: [u8; 16] = message
            .instance_id
            .as_ref()
            .try_into()
            .map_err(|_| convert::invalid("instance_id: expected 16 bytes"))?;
        // An agent that is waiting for its cluster retries repeatedly. Reject it here to avoid a
        // log entry per attempt.
        if self.0.raft.local().state.cluster(&cluster).is_none() {
            let state = self.0.view(false).await?.state;
            state.cluster(&cluster).ok_or_else(|| super::unknown_cluster_error(&state))?;
        }
        let command = Command::AcquireEpoch(AcquireEpoch {
            cluster,
            instance: AgentInstanceId::from_bytes(instance),
        });
        let outcome = self.0.write(message.write_id.as_ref(), command).await?;
        let Outcome::EpochAcquired { epoch, .. } = outcome else {
            return Err(super::unexpected(&outcome));
        };
        self.0.record_agent(cluster, message.agent).await;
        let view = self.0.raft.local();
        let state = &view.state;
        let row =
            state.cluster(&cluster).ok_or_else(|| super::missing_after_write_error("cluster"))?;
        let recovery =
            state.fleet().ok_or_else(|| super::missing_after_write_error("fleet"))?.recovery;
        Ok(v1::OpenAgentSessionResponse {
            fleet_id: convert::bytes_of(self.0.config.fleet.id.as_bytes()),
            cluster: Some(convert::cluster(state, row)),
            epoch: epoch.get(),
            recovery_hpke: convert::bytes_of(&recovery.hpke),
            recovery_signing: convert::bytes_of(&recovery.signing),
            head: state
                .point(&cluster, row.head.sequence)
                .map(|point| convert::point_with_bundles(state, point, row)),
            former_recovery_keys: super::keys::former_recovery_keys(state),
            key_orders: Some(super::keys::orders(state.key_orders(&cluster))),
            key_bundles_owed: if state.is_rotating() {
                let owed = state.key_bundles_to_rewrap(&cluster).into_iter();
                owed.map(|(id, _)| convert::bytes_of(id.as_bytes())).collect()
            } else {
                Vec::new()
            },
            level: u32::from(state.level().get()),
            without_findings: state.findings_of(FindingScope::Cluster(cluster)).next().is_none(),
            coordinators: coordinator_addresses(&view),
        })
    }

    async fn open_upload(
        &self,
        cluster: ClusterId,
        message: v1::OpenUploadRequest,
    ) -> Result<v1::OpenUploadResponse, ApiError> {
        let ttl_ms = message.ttl_ms;
        let command = Command::OpenUpload(OpenUpload {
            cluster,
            epoch: Epoch::new(message.epoch),
            lease: LeaseId::random(&*self.0.env.random),
            parent: Sequence::new(message.parent_sequence),
            ttl_ms,
        });
        match self.0.write(message.write_id.as_ref(), command).await? {
            Outcome::UploadOpened { lease, index, .. } => Ok(v1::OpenUploadResponse {
                lease_id: convert::bytes_of(lease.as_bytes()),
                log_index: index.get(),
                ttl_ms,
            }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn renew(
        &self,
        cluster: ClusterId,
        message: v1::RenewUploadRequest,
    ) -> Result<v1::RenewUploadResponse, ApiError> {
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        self.0.view(false).await?;
        live_lease(&self.0, cluster, lease)?;
        let command = Command::RenewLease(RenewLease { lease });
        self.0.write(message.write_id.as_ref(), command).await?;
        Ok(v1::RenewUploadResponse {})
    }

    async fn offset(
        &self,
        cluster: ClusterId,
        message: v1::GetUploadOffsetRequest,
    ) -> Result<v1::GetUploadOffsetResponse, ApiError> {
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        let index = known_lease(&self.0, cluster, lease).await?.index;
        let id = convert::bundle_id(&message.bundle_id, "bundle_id")?;
        let (offset, complete) = if self.0.keeper.stores_in_bucket() {
            self.0.keeper.object_offset(id, index).await?
        } else {
            self.0.keeper.upload_offset(id).await?
        };
        Ok(v1::GetUploadOffsetResponse { offset, complete })
    }

    async fn upload(
        &self,
        cluster: ClusterId,
        mut stream: Streaming<v1::UploadBundleRequest>,
    ) -> Result<v1::UploadBundleResponse, ApiError> {
        let first = stream.message().await?.and_then(|message| message.part);
        let Some(v1::upload_bundle_request::Part::Begin(begin)) = first else {
            return Err(convert::invalid("an upload must start with a `begin` message"));
        };
        let mut upload = IncomingBundle {
            lease: convert::lease_id(&begin.lease_id, "lease_id")?,
            lease_index: proto_types::LogIndex::new(begin.lease_log_index),
            bundle: convert::bundle_id(&begin.bundle_id, "bundle_id")?,
            bytes: begin.bytes,
            offset: begin.offset,
        };
        self.0.check_size(upload.bytes)?;
        self.0.raft.applied(upload.lease_index).await?;
        // Use the index from the state, not the agent's, because peers wait for this index before
        // they acknowledge.
        upload.lease_index = live_lease(&self.0, cluster, upload.lease)?.index;
        // Check the limits before accepting any data.
        let state = self.0.raft.local().state;
        let _admitted = self.0.uploads.admit(&state, cluster, upload.bundle, upload.bytes)?;
        let pieces = futures::stream::unfold(stream, |mut stream| async move {
            let piece = match stream.message().await {
                Ok(Some(message)) => match message.part {
                    Some(v1::upload_bundle_request::Part::Data(data)) => {
                        convert::check_chunk_size(data)
                    }
                    Some(v1::upload_bundle_request::Part::Begin(_)) | None => {
                        Err(convert::invalid(
                            "an upload must have one `begin` message, followed only by `data` messages",
                        ))
                    }
                },
                Ok(None) => return None,
                Err(status) => Err(ApiError::from(status)),
            };
            Some((piece, stream))
        });
        let holders = self.0.keeper.upload(upload, Box::pin(pieces)).await?;
        Ok(v1::UploadBundleResponse {
            // No node holds a bundle that is stored in the bucket.
            in_bucket: holders.is_empty(),
            holders: holders.into_iter().map(NodeId::get).collect(),
        })
    }

    async fn describe(
        &self,
        lease: LeaseId,
        index: proto_types::LogIndex,
        ids: &[BundleId],
    ) -> Result<Vec<AddedBundle>, ApiError> {
        describe_added_bundles(&self.0, lease, index, ids).await
    }

    /// Validates the bundles that are inlined in the commit and builds their metadata.
    async fn inline_bundles(
        &self,
        changed: &v1::ChangedPoint,
    ) -> Result<Vec<AddedBundle>, ApiError> {
        let bytes: u64 = changed.carried.iter().map(|file| file.len() as u64).sum();
        if bytes > CARRIED_BYTES_MAX {
            return Err(ApiError::new(
                Code::TooLarge,
                format!(
                    "the commit includes {bytes} bytes of bundles, but the limit is \
                     {CARRIED_BYTES_MAX}; upload them first"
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
            self.0.keeper.require_disk_space(first.id, bytes).await?;
        }
        Ok(added)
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
                let added = match self.describe(lease, row.index, &ids).await {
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

    async fn commit(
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
        let command = Command::CommitPoint(Box::new(CommitPoint {
            cluster,
            epoch: Epoch::new(message.epoch),
            lease,
            sequence: Sequence::new(message.sequence),
            parent_manifest,
            taken: LogTime::from_millis(message.taken_ms),
            content: self.content(cluster, lease, message.content).await?,
            proofs: message.proofs.into_iter().map(convert::proof_row).collect::<Result<_, _>>()?,
            items: message.items,
            logical_bytes: message.logical_bytes,
        }));
        // Detect objects lost from the bucket before a new backup depends on them (invariant B1).
        let look = self.0.keeper.fresh_bucket_listing().await;
        let written = self.0.write(message.write_id.as_ref(), command).await;
        let outcome = written.map_err(|error| self.map_lost_head_error(cluster, error))?;
        let Outcome::Committed { sequence, .. } = outcome else {
            return Err(super::unexpected(&outcome));
        };
        let view = self.0.raft.local();
        let state = &view.state;
        let row =
            state.cluster(&cluster).ok_or_else(|| super::missing_after_write_error("cluster"))?;
        // A retried commit can arrive after newer backups have replaced this one.
        let point = state.point(&cluster, sequence).ok_or_else(|| {
            let message = format!("backup {sequence} was committed, but has since been pruned");
            ApiError::new(Code::PointNotFound, message)
        })?;
        telemetry::point_committed(cluster, sequence, point.stored_bytes_added);
        self.0.keeper.write_head_record(&view, cluster).await;
        let generation = state.former_recovery_keys().count();
        Ok(v1::CommitPointResponse {
            point: Some(convert::with_bucket_seen_time(
                state,
                point,
                &look,
                convert::point_with_bundles(state, point, row),
            )),
            key_orders: Some(super::keys::orders(state.key_orders(&cluster))),
            recovery_generation: u32::try_from(generation).unwrap_or(u32::MAX),
            level: u32::from(state.level().get()),
            coordinators: coordinator_addresses(&view),
        })
    }

    /// Converts `BundleNotDurable` to `StaleHead` if the newest backup has lost bundles. Waiting
    /// would not help, so the agent must reload its head and create a full backup.
    fn map_lost_head_error(&self, cluster: ClusterId, error: ApiError) -> ApiError {
        let state = self.0.raft.local().state;
        let head = state.cluster(&cluster).map(|row| row.head.sequence);
        let lost =
            head.and_then(|head| state.point(&cluster, head)).map(|row| state.absent_of(row));
        match lost {
            Some(lost) if lost > 0 && error.code() == Code::BundleNotDurable => ApiError::new(
                Code::StaleHead,
                format!(
                    "the newest backup has lost {} and cannot be the base of an incremental \
                     backup; the next backup must be a full one",
                    count(lost, "bundle")
                ),
            ),
            _ => error,
        }
    }

    async fn end(
        &self,
        cluster: ClusterId,
        message: v1::EndUploadRequest,
    ) -> Result<v1::EndUploadResponse, ApiError> {
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        self.0.view(false).await?;
        // There is nothing to do if the lease has already ended.
        if live_lease(&self.0, cluster, lease).is_ok() {
            let reason = if message.failed { UploadEnd::Failed } else { UploadEnd::Abandoned };
            let command = Command::EndUpload(EndUpload { lease, reason });
            self.0.write(message.write_id.as_ref(), command).await?;
        }
        Ok(v1::EndUploadResponse {})
    }

    async fn report(
        &self,
        cluster: ClusterId,
        message: v1::ReportFindingsRequest,
    ) -> Result<v1::ReportFindingsResponse, ApiError> {
        let view = self.0.view(false).await?;
        view.state.cluster(&cluster).ok_or_else(|| super::unknown_cluster_error(&view.state))?;
        view.state
            .require_epoch(&cluster, Epoch::new(message.epoch))
            .map_err(|refusal| ApiError::new(refusal.code(), refusal.to_string()))?;
        let findings = message.raise.len() + message.clear.len();
        if findings > FINDINGS_PER_REPORT_MAX {
            return Err(ApiError::new(
                Code::TooLarge,
                format!(
                    "a report can contain at most {FINDINGS_PER_REPORT_MAX} findings, but this \
                     one has {findings}"
                ),
            ));
        }
        let standing =
            view.state.findings_of(FindingScope::Cluster(cluster)).filter(|_| message.ask);
        let standing = standing.map(|(key, finding)| v1::Finding {
            since_ms: finding.since.as_millis(),
            kind: key.kind.clone(),
            subject: key.subject.clone(),
            held_points: convert::numbers(&view.state.held_by(key, finding)),
            ..v1::Finding::default()
        });
        let holds_points = view.state.level() >= PROTECTION_LEVEL;
        let answer = v1::ReportFindingsResponse {
            answered: message.ask,
            standing: standing.collect(),
            holds_points,
        };
        let key = |finding: &v1::Finding| FindingKey {
            scope: FindingScope::Cluster(cluster),
            kind: finding.kind.clone(),
            subject: finding.subject.clone(),
        };
        let mut raise = Vec::with_capacity(message.raise.len());
        for finding in message.raise {
            let held = finding.held_points.iter().filter(|_| holds_points);
            raise.push(Command::RaiseFinding(RaiseFinding {
                held: held.take(limits::HELD_PER_FINDING_MAX).copied().map(Sequence::new).collect(),
                key: key(&finding),
                severity: convert::severity_row(finding.severity())?,
                message: finding.message,
                remedy: finding.remedy,
            }));
        }
        let clear =
            message.clear.iter().map(|f| Command::ClearFinding(ClearFinding { key: key(f) }));
        // Raising and clearing are idempotent, so no session is needed. Proposing them concurrently
        // lets them be written to disk in one batch.
        let write = |command| self.0.propose_checked(core_request(None, command));
        try_join_all(raise.into_iter().map(write)).await?;
        try_join_all(clear.map(write)).await?;
        Ok(answer)
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    async fn open_agent_session(
        &self,
        request: Request<v1::OpenAgentSessionRequest>,
    ) -> Result<Response<v1::OpenAgentSessionResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.open_session(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("OpenAgentSession", work).await
    }

    async fn open_upload(
        &self,
        request: Request<v1::OpenUploadRequest>,
    ) -> Result<Response<v1::OpenUploadResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            BackupService::open_upload(self, cluster, request.into_inner()).await
        };
        self.0.handle_rpc("OpenUpload", work).await
    }

    async fn renew_upload(
        &self,
        request: Request<v1::RenewUploadRequest>,
    ) -> Result<Response<v1::RenewUploadResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.renew(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("RenewUpload", work).await
    }

    async fn get_upload_offset(
        &self,
        request: Request<v1::GetUploadOffsetRequest>,
    ) -> Result<Response<v1::GetUploadOffsetResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.offset(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("GetUploadOffset", work).await
    }

    async fn upload_bundle(
        &self,
        request: Request<Streaming<v1::UploadBundleRequest>>,
    ) -> Result<Response<v1::UploadBundleResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.upload(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("UploadBundle", work).await
    }

    async fn commit_point(
        &self,
        request: Request<v1::CommitPointRequest>,
    ) -> Result<Response<v1::CommitPointResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.commit(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("CommitPoint", work).await
    }

    async fn end_upload(
        &self,
        request: Request<v1::EndUploadRequest>,
    ) -> Result<Response<v1::EndUploadResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.end(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("EndUpload", work).await
    }

    async fn attend(
        &self,
        request: Request<v1::AttendRequest>,
    ) -> Result<Response<v1::AttendResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            let address = request.remote_addr().map(|address| address.ip());
            self.0.handle_heartbeat(cluster, address, request.into_inner()).await
        };
        self.0.handle_rpc("Attend", work).await
    }

    async fn report_findings(
        &self,
        request: Request<v1::ReportFindingsRequest>,
    ) -> Result<Response<v1::ReportFindingsResponse>, Status> {
        let work = async {
            let cluster = self.0.caller(&request)?.agent()?;
            self.report(cluster, request.into_inner()).await
        };
        self.0.handle_rpc("ReportFindings", work).await
    }
}
