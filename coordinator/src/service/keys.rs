//! The `Keys` gRPC service: key status, key rotation, share attestation and lineages.
//!
//! It never receives a secret key in plaintext, only public keys, signatures and wrapped keys.

use coordinator_core::finding_kinds::FLEET_RECORD_OUTDATED;
use coordinator_core::{
    AcquireEpoch, AgentInstanceId, ApproveLineage, AttestShare, BeginLineage, Cluster, Command,
    FindingHandle, FormerRecoveryKeyRow, KeyOrders, KeysCommand, OpenUpload, OrderKeys, Outcome,
    RecordKeys, RecoveryPublicKey, ReplaceWraps, RotateRecovery, State,
};
use prost::Message;
use proto::identity::Role;
use proto::v1::keys_server::Keys;
use proto::{ApiError, v1};
use proto_types::{BundleId, ClusterId, Epoch, KeyFingerprint, LeaseId, SigningPublicKey};
use tonic::Request;

use super::ServiceContext;
use super::request::adapter::grpc_service;
use super::request::pagination::{PageSortKey, Paginator};
use super::request::selection::{self, ClusterFilter};
use super::request::{cluster_limit, convert};
use crate::auth::Caller;
use crate::bundle_manager::IncomingBundle;
use crate::raft::core_request;
use coordinator_config::Config;

/// TTL of the upload lease for a wrapped keys file. It can be short because the coordinator uploads
/// the file itself.
const LEASE_MILLIS: u64 = 60 * 1000;

pub(crate) struct KeysService(pub(crate) ServiceContext);

fn parse_array<const N: usize>(bytes: &[u8], field: &str) -> Result<[u8; N], ApiError> {
    bytes.try_into().map_err(|_| convert::invalid(format!("{field}: expected {N} bytes")))
}

fn parse_u8(number: u32, field: &str) -> Result<u8, ApiError> {
    u8::try_from(number).map_err(|_| convert::invalid(format!("{field}: {number} is too large")))
}

fn signing_key(bytes: &[u8]) -> Result<SigningPublicKey, ApiError> {
    Ok(SigningPublicKey::from_bytes(parse_array(bytes, "signing_key")?))
}

pub(super) fn orders(row: KeyOrders) -> v1::KeyOrders {
    v1::KeyOrders { kek: row.kek, kek_done: row.kek_done, dek: row.dek, dek_done: row.dek_done }
}

pub(super) fn former_recovery_keys(state: &State, config: &Config) -> Vec<v1::FormerRecoveryKey> {
    // The CA in an outdated fleet record may still be encrypted to the last of these keys.
    let outdated = FindingHandle::of_fleet(&FLEET_RECORD_OUTDATED).open_finding(state);
    let in_record = outdated.and_then(|_| state.former_recovery_keys().last()).map(|row| row.key);
    let is_needed = |row: &FormerRecoveryKeyRow| {
        state.snapshot_needs_key(row, config.scheduled_snapshots(state).is_some())
            || (row.finished && in_record == Some(row.key))
    };
    let row = |row: &FormerRecoveryKeyRow| v1::FormerRecoveryKey {
        hpke: convert::bytes_of(&row.key.hpke),
        signing: convert::bytes_of(&row.key.signing),
        signature: convert::bytes_of(&row.signature),
        since_ms: row.since.as_millis(),
        finished: row.finished && !is_needed(row),
        needed_by_snapshot: Some(is_needed(row)),
    };
    state.former_recovery_keys().map(row).collect()
}

/// Returns the cluster's key bundles that are still encrypted to a previous recovery key.
fn key_bundles_to_rewrap(state: &State, cluster: &Cluster) -> Option<v1::OwedKeys> {
    let pending = state.is_rotating().then(|| state.key_bundles_to_rewrap(&cluster.id))?;
    let key_bundles = Vec::from_iter(pending.into_iter().map(|(id, sequence)| v1::OwedKeyBundle {
        key_bundle_id: convert::bytes_of(id.as_bytes()),
        sequence: sequence.get(),
    }));
    let cluster = Some(convert::cluster(state, cluster));
    (!key_bundles.is_empty()).then_some(v1::OwedKeys { cluster, key_bundles })
}

fn cluster_keys(state: &State, cluster: &Cluster) -> v1::ClusterKeys {
    v1::ClusterKeys {
        cluster: Some(convert::cluster(state, cluster)),
        orders: Some(orders(state.key_orders(&cluster.id))),
        unapproved: state.lineage_of(&cluster.id).is_some_and(|row| row.unapproved.is_some()),
    }
}

impl KeysService {
    async fn status(
        &self,
        caller: &Caller,
        request: &v1::GetKeyStatusRequest,
    ) -> Result<v1::GetKeyStatusResponse, ApiError> {
        let only = caller.restricted_to();
        let stale = match only.zip(request.expected_head.as_ref()) {
            Some((cluster, head)) if !request.stale => self.has_applied(cluster, head).await,
            _ => request.stale,
        };
        let view = self.0.view(stale).await?;
        let state = &view.state;
        let fleet = state.fleet().ok_or_else(|| super::missing_after_write_error("fleet"))?;
        let choice = match only {
            None => ClusterFilter::of(state, &request.cluster, &request.selector)?,
            Some(_) if request.cluster.is_empty() => ClusterFilter::new(only, &request.selector)?,
            Some(_) => {
                return Err(convert::invalid("cluster: an agent may only query its own cluster"));
            }
        };
        let rows =
            choice.clusters(state).map(|row| (PageSortKey::default().id(row.id.as_bytes()), row));
        let page = Paginator::or_all(request)?.paginate_by(
            rows,
            |row| (cluster_keys(state, row), key_bundles_to_rewrap(state, row)),
            |(keys, pending)| keys.encoded_len() + pending.as_ref().map_or(0, Message::encoded_len),
        );
        let (clusters, pending): (Vec<_>, Vec<_>) = page.rows.into_iter().unzip();
        let attested = state.attestations().filter(|_| only.is_none());
        let is_admin = caller.require_user("read the encrypted root key", Role::Admin).is_ok()
            && cluster_limit::current(state).is_none();
        let authority = state.authority();
        Ok(v1::GetKeyStatusResponse {
            read: Some(self.0.read_info(&view, stale)),
            fleet_id: convert::bytes_of(fleet.id.as_bytes()),
            recovery_hpke: convert::bytes_of(&fleet.recovery.hpke),
            recovery_signing: convert::bytes_of(&fleet.recovery.signing),
            former: former_recovery_keys(state, &self.0.config),
            owed: pending.into_iter().flatten().collect(),
            attested: attested
                .map(|((set, index), row)| v1::AttestedShare {
                    set: convert::bytes_of(set),
                    index: u32::from(*index),
                    threshold: u32::from(row.threshold),
                    total: u32::from(row.total),
                    at_ms: row.at.as_millis(),
                })
                .collect(),
            attest_overdue: state.attestation_summary(state.log_time()).is_overdue,
            clusters,
            next_page_token: page.next_token,
            total_size: Some(page.total),
            root_certificate: authority
                .map(|row| convert::bytes_of(&row.root_certificate))
                .unwrap_or_default(),
            sealed_root_key: authority
                .filter(|_| is_admin)
                .map(|row| convert::bytes_of(&row.sealed_root_key))
                .unwrap_or_default(),
        })
    }

    async fn write_keys_command(
        &self,
        write_id: Option<&v1::WriteId>,
        command: KeysCommand,
    ) -> Result<Outcome, ApiError> {
        self.0.write(write_id, Command::Keys(Box::new(command))).await
    }

    async fn rotate(
        &self,
        message: v1::RotateRecoveryRequest,
    ) -> Result<v1::RotateRecoveryResponse, ApiError> {
        let command = KeysCommand::RotateRecovery(RotateRecovery {
            successor: RecoveryPublicKey {
                hpke: parse_array(&message.hpke, "hpke")?,
                signing: parse_array(&message.signing, "signing")?,
            },
            signature: parse_array(&message.signature, "signature")?,
            sealed_root_key: message.sealed_root_key.to_vec(),
        });
        match self.write_keys_command(message.write_id.as_ref(), command).await? {
            Outcome::RecoveryRotated { generation } => {
                Ok(v1::RotateRecoveryResponse { generation })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    /// Stores a wrapped keys file under its own upload lease, like any other bundle, and replaces
    /// the previous ones with it.
    async fn replace(
        &self,
        caller: &Caller,
        message: v1::ReplaceWrapsRequest,
    ) -> Result<v1::ReplaceWrapsResponse, ApiError> {
        let view = self.0.view(false).await?;
        let cluster = if message.cluster_name.is_empty() {
            caller.agent()?
        } else {
            caller.require_user("replace a cluster's wrapped keys", Role::Admin)?;
            selection::cluster(&view.state, &message.cluster_name)?.id
        };
        self.0.check_size(message.wraps.len() as u64)?;
        let key_bundle = convert::bundle_id(&message.key_bundle_id, "key_bundle_id")?;
        // Validate the write ID early, to fail with a clear error before anything is stored.
        message.write_id.as_ref().map(convert::write_id).transpose()?;
        let (lease, index) = self.open_upload_lease(&view.state, cluster).await?;
        let result = self.store_wrapped_keys(cluster, key_bundle, lease, index, &message).await;
        if result.is_err() {
            let reason = coordinator_core::UploadEnd::Failed;
            let end = Command::EndUpload(coordinator_core::EndUpload { lease, reason });
            // If this fails, the lease expires automatically.
            let _ = self.0.propose_checked(core_request(None, end)).await;
        }
        result
    }

    async fn open_upload_lease(
        &self,
        state: &State,
        cluster: ClusterId,
    ) -> Result<(LeaseId, proto_types::LogIndex), ApiError> {
        let row = state.cluster(&cluster).ok_or_else(|| super::unknown_cluster_error(state))?;
        let mut epoch = row.epoch;
        if row.instance.is_none() {
            // No agent has opened a session in this generation of the fleet.
            let instance = AgentInstanceId::STAND_IN;
            let command = Command::AcquireEpoch(AcquireEpoch { cluster, instance });
            match self.0.propose_checked(core_request(None, command)).await? {
                Outcome::EpochAcquired { epoch: acquired, .. } => epoch = acquired,
                outcome => return Err(super::unexpected(&outcome)),
            }
        }
        let command = Command::OpenUpload(OpenUpload {
            cluster,
            epoch,
            lease: LeaseId::random(&*self.0.env.random),
            parent: row.head.sequence,
            ttl_ms: LEASE_MILLIS,
        });
        match self.0.propose_checked(core_request(None, command)).await? {
            Outcome::UploadOpened { lease, index, .. } => Ok((lease, index)),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn store_wrapped_keys(
        &self,
        cluster: ClusterId,
        key_bundle: BundleId,
        lease: LeaseId,
        index: proto_types::LogIndex,
        message: &v1::ReplaceWrapsRequest,
    ) -> Result<v1::ReplaceWrapsResponse, ApiError> {
        self.0.raft.applied(index).await?;
        let upload = IncomingBundle {
            lease,
            lease_index: index,
            bundle: BundleId::of(&message.wraps),
            bytes: message.wraps.len() as u64,
            offset: 0,
        };
        let state = self.0.raft.local().state;
        let _admitted = self.0.uploads.admit(&state, cluster, upload.bundle, upload.bytes)?;
        let piece = futures::stream::iter([Ok(message.wraps.clone())]);
        self.0.bundle_manager.upload(upload, Box::pin(piece)).await?;
        let added = super::request::upload_lease::describe_added_bundles(
            &self.0,
            lease,
            index,
            &[upload.bundle],
        )
        .await?;
        let [wraps] =
            <[_; 1]>::try_from(added).map_err(|_| super::missing_after_write_error("wraps"))?;
        let command =
            KeysCommand::ReplaceWraps(Box::new(ReplaceWraps { cluster, key_bundle, lease, wraps }));
        match self.write_keys_command(message.write_id.as_ref(), command).await? {
            Outcome::KeysNoted { new } => Ok(v1::ReplaceWrapsResponse { replaced: new }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn attest(
        &self,
        message: v1::AttestShareRequest,
    ) -> Result<v1::AttestShareResponse, ApiError> {
        let command = KeysCommand::AttestShare(AttestShare {
            set: parse_array(&message.set, "set")?,
            key: KeyFingerprint::from_bytes(parse_array(&message.fingerprint, "fingerprint")?),
            index: parse_u8(message.index, "index")?,
            threshold: parse_u8(message.threshold, "threshold")?,
            total: parse_u8(message.total, "total")?,
        });
        self.write_keys_command(message.write_id.as_ref(), command).await?;
        Ok(v1::AttestShareResponse {})
    }

    async fn order(
        &self,
        message: v1::OrderKeysRequest,
    ) -> Result<v1::OrderKeysResponse, ApiError> {
        let view = self.0.view(false).await?;
        let cluster = selection::cluster(&view.state, &message.cluster_name)?.id;
        let (kek, dek) = (message.kek, message.dek);
        let command = KeysCommand::OrderKeys(OrderKeys { cluster, kek, dek });
        self.write_keys_command(message.write_id.as_ref(), command).await?;
        let row = self.0.raft.local().state.key_orders(&cluster);
        Ok(v1::OrderKeysResponse { orders: Some(orders(row)) })
    }

    async fn record(
        &self,
        cluster: ClusterId,
        message: v1::RecordKeysRequest,
    ) -> Result<v1::RecordKeysResponse, ApiError> {
        let command = KeysCommand::RecordKeys(RecordKeys {
            cluster,
            epoch: Epoch::new(message.epoch),
            kek: message.kek,
            dek: message.dek,
        });
        self.write_keys_command(message.write_id.as_ref(), command).await?;
        Ok(v1::RecordKeysResponse {})
    }

    async fn begin(
        &self,
        cluster: ClusterId,
        message: v1::BeginLineageRequest,
    ) -> Result<v1::BeginLineageResponse, ApiError> {
        let command = KeysCommand::BeginLineage(BeginLineage {
            cluster,
            epoch: Epoch::new(message.epoch),
            lineage: message.lineage,
            signing_key: signing_key(&message.signing_key)?,
            signature: parse_array(&message.signature, "signature")?,
        });
        match self.write_keys_command(message.write_id.as_ref(), command).await? {
            Outcome::LineageBegun { lineage, approved } => {
                Ok(v1::BeginLineageResponse { lineage, approved })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn approve(
        &self,
        message: v1::ApproveLineageRequest,
    ) -> Result<v1::ApproveLineageResponse, ApiError> {
        let view = self.0.view(false).await?;
        let command = KeysCommand::ApproveLineage(ApproveLineage {
            cluster: selection::cluster(&view.state, &message.cluster_name)?.id,
            signing_key: signing_key(&message.signing_key)?,
        });
        match self.write_keys_command(message.write_id.as_ref(), command).await? {
            Outcome::KeysNoted { new } => Ok(v1::ApproveLineageResponse { approved: new }),
            outcome => Err(super::unexpected(&outcome)),
        }
    }
}

grpc_service!(Keys for KeysService {
    fn get_key_status(v1::GetKeyStatusRequest)
        -> v1::GetKeyStatusResponse as "GetKeyStatus", Filtered;
    fn rotate_recovery(v1::RotateRecoveryRequest) -> v1::RotateRecoveryResponse as "RotateRecovery";
    fn replace_wraps(v1::ReplaceWrapsRequest)
        -> v1::ReplaceWrapsResponse as "ReplaceWraps", Filtered;
    fn attest_share(v1::AttestShareRequest) -> v1::AttestShareResponse as "AttestShare";
    fn order_keys(v1::OrderKeysRequest) -> v1::OrderKeysResponse as "OrderKeys", Filtered;
    fn record_keys(v1::RecordKeysRequest) -> v1::RecordKeysResponse as "RecordKeys";
    fn begin_lineage(v1::BeginLineageRequest) -> v1::BeginLineageResponse as "BeginLineage";
    fn approve_lineage(v1::ApproveLineageRequest)
        -> v1::ApproveLineageResponse as "ApproveLineage", Filtered;
});

impl KeysService {
    async fn get_key_status(
        &self,
        request: Request<v1::GetKeyStatusRequest>,
    ) -> Result<v1::GetKeyStatusResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        if caller.restricted_to().is_none() {
            caller.require_user("view the key status", Role::Viewer)?;
        }
        self.status(&caller, request.get_ref()).await
    }

    /// Waits briefly for `head` to become the cluster's newest backup on this node. An applied entry
    /// is committed, so only its absence needs a quorum read.
    async fn has_applied(&self, cluster: proto_types::ClusterId, head: &v1::ExpectedHead) -> bool {
        /// Covers a follower's usual delay behind the leader.
        const APPLY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(50);
        let mut views = self.0.raft.watch();
        let applied = views.wait_for(|view| {
            view.state.cluster(&cluster).is_some_and(|row| {
                (row.epoch.get(), row.head.sequence.get()) == (head.epoch, head.sequence)
                    && row.head.manifest.is_some_and(|id| id.as_bytes()[..] == head.manifest_id)
            })
        });
        matches!(tokio::time::timeout(APPLY_TIMEOUT, applied).await, Ok(Ok(_)))
    }

    async fn rotate_recovery(
        &self,
        request: Request<v1::RotateRecoveryRequest>,
    ) -> Result<v1::RotateRecoveryResponse, ApiError> {
        self.0.caller(&request)?.require_user("rotate the recovery key", Role::Admin)?;
        self.rotate(request.into_inner()).await
    }

    async fn replace_wraps(
        &self,
        request: Request<v1::ReplaceWrapsRequest>,
    ) -> Result<v1::ReplaceWrapsResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.replace(&caller, request.into_inner()).await
    }

    async fn attest_share(
        &self,
        request: Request<v1::AttestShareRequest>,
    ) -> Result<v1::AttestShareResponse, ApiError> {
        self.0.caller(&request)?.require_user("attest a share", Role::Operator)?;
        self.attest(request.into_inner()).await
    }

    async fn order_keys(
        &self,
        request: Request<v1::OrderKeysRequest>,
    ) -> Result<v1::OrderKeysResponse, ApiError> {
        self.0.caller(&request)?.require_user("request a key rotation", Role::Admin)?;
        self.order(request.into_inner()).await
    }

    async fn record_keys(
        &self,
        request: Request<v1::RecordKeysRequest>,
    ) -> Result<v1::RecordKeysResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.record(cluster, request.into_inner()).await
    }

    async fn begin_lineage(
        &self,
        request: Request<v1::BeginLineageRequest>,
    ) -> Result<v1::BeginLineageResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        self.begin(cluster, request.into_inner()).await
    }

    async fn approve_lineage(
        &self,
        request: Request<v1::ApproveLineageRequest>,
    ) -> Result<v1::ApproveLineageResponse, ApiError> {
        self.0.caller(&request)?.require_user("approve a signing key", Role::Admin)?;
        self.approve(request.into_inner()).await
    }
}
