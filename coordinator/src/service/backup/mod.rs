//! The `Backup` gRPC service, which agents use to open a session, upload bundles, commit backups
//! and report findings.

pub(crate) mod admission;
mod agent_heartbeat;
mod commit;
mod findings;

use coordinator_core::{
    AcquireEpoch, AgentInstanceId, Command, EndUpload, FindingScope, OpenUpload, Outcome,
    RenewLease, UploadEnd,
};
use proto::v1::backup_server::Backup;
use proto::{ApiError, v1};
use proto_types::{ClusterId, Epoch, LeaseId, NodeId, Sequence};
use tonic::{Request, Streaming};

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::convert;
use super::request::upload_lease::{known_lease, live_lease};
use crate::bundle_manager::IncomingBundle;

pub(crate) struct BackupService(pub(crate) ServiceContext);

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
                .backup(&cluster, row.head.sequence)
                .map(|backup| convert::backup_with_bundles(state, backup, row)),
            former_recovery_keys: super::keys::former_recovery_keys(state, &self.0.config),
            key_orders: Some(super::keys::orders(state.key_orders(&cluster))),
            key_bundles_owed: if state.is_rotating() {
                let pending = state.key_bundles_to_rewrap(&cluster).into_iter();
                pending.map(|(id, _)| convert::bytes_of(id.as_bytes())).collect()
            } else {
                Vec::new()
            },
            level: u32::from(state.level().get()),
            without_findings: state.findings_of(FindingScope::Cluster(cluster)).next().is_none(),
            coordinators: self.0.complete_client_addresses(),
        })
    }

    async fn open_upload(
        &self,
        request: Request<v1::OpenUploadRequest>,
    ) -> Result<v1::OpenUploadResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        let message = request.into_inner();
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
        let (offset, complete) = if self.0.bundle_manager.stores_in_bucket() {
            self.0.bundle_manager.object_offset(id, index).await?
        } else {
            self.0.bundle_manager.upload_offset(id).await?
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
        let holders = self.0.bundle_manager.upload(upload, Box::pin(pieces)).await?;
        Ok(v1::UploadBundleResponse {
            // No node holds a bundle that is stored in the bucket.
            in_bucket: holders.is_empty(),
            holders: holders.into_iter().map(NodeId::get).collect(),
        })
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
}

grpc_service!(Backup for BackupService {
    fn open_agent_session(v1::OpenAgentSessionRequest)
        -> v1::OpenAgentSessionResponse as "OpenAgentSession";
    fn open_upload(v1::OpenUploadRequest) -> v1::OpenUploadResponse as "OpenUpload";
    fn renew_upload(v1::RenewUploadRequest) -> v1::RenewUploadResponse as "RenewUpload";
    fn get_upload_offset(v1::GetUploadOffsetRequest)
        -> v1::GetUploadOffsetResponse as "GetUploadOffset";
    fn upload_bundle(Streaming<v1::UploadBundleRequest>)
        -> v1::UploadBundleResponse as "UploadBundle";
    fn commit_point(v1::CommitPointRequest) -> v1::CommitPointResponse as "CommitPoint";
    fn end_upload(v1::EndUploadRequest) -> v1::EndUploadResponse as "EndUpload";
    fn attend(v1::AttendRequest) -> v1::AttendResponse as "Attend";
    fn report_findings(v1::ReportFindingsRequest) -> v1::ReportFindingsResponse as "ReportFindings";
});

impl BackupService {
    async fn open_agent_session(
        &self,
        request: Request<v1::OpenAgentSessionRequest>,
    ) -> Result<v1::OpenAgentSessionResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.open_session(cluster, request.into_inner()).await
    }

    async fn renew_upload(
        &self,
        request: Request<v1::RenewUploadRequest>,
    ) -> Result<v1::RenewUploadResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.renew(cluster, request.into_inner()).await
    }

    async fn get_upload_offset(
        &self,
        request: Request<v1::GetUploadOffsetRequest>,
    ) -> Result<v1::GetUploadOffsetResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.offset(cluster, request.into_inner()).await
    }

    async fn upload_bundle(
        &self,
        request: Request<Streaming<v1::UploadBundleRequest>>,
    ) -> Result<v1::UploadBundleResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.upload(cluster, request.into_inner()).await
    }

    async fn commit_point(
        &self,
        request: Request<v1::CommitPointRequest>,
    ) -> Result<v1::CommitPointResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.commit(cluster, request.into_inner()).await
    }

    async fn end_upload(
        &self,
        request: Request<v1::EndUploadRequest>,
    ) -> Result<v1::EndUploadResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.end(cluster, request.into_inner()).await
    }

    async fn attend(
        &self,
        request: Request<v1::AttendRequest>,
    ) -> Result<v1::AttendResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        let address = request.remote_addr().map(|address| address.ip());
        self.0.handle_heartbeat(cluster, address, request.into_inner()).await
    }

    async fn report_findings(
        &self,
        request: Request<v1::ReportFindingsRequest>,
    ) -> Result<v1::ReportFindingsResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.report(cluster, request.into_inner()).await
    }
}
