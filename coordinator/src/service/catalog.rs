//! The `Catalog` gRPC service, which lists backups, manages read leases and streams encrypted
//! bundles.

use coordinator_core::{
    BackupRow, Command, EndReadLease, OpenReadLease, Outcome, RenewLease, State,
};
use futures::StreamExt;
use futures::stream::BoxStream;
use proto::v1::catalog_server::Catalog;
use proto::{ApiError, v1};
use proto_types::{BackupId, Code, LeaseId, LogIndex, LogTime, Sequence};
use tonic::{Request, Status};

use super::ServiceContext;
use super::bulk_reads::RangeStream;
use super::request::adapter::grpc_service;
use super::request::selection::{self, ClusterFilter};
use super::request::{cluster_limit, convert};
use crate::auth::Caller;
use crate::bundle_manager::BucketListingResult;
use crate::state::applied::AppliedStateView;

pub(crate) struct CatalogService(pub(crate) ServiceContext);

type BundleStream = BoxStream<'static, Result<v1::ReadBundleResponse, Status>>;

fn backup_not_found(cluster: &str, what: &str) -> ApiError {
    let list = Code::LIST_BACKUPS;
    let message =
        format!("cluster {cluster:?} has no backup {what}; run {list} to list its backups");
    ApiError::new(Code::PointNotFound, message)
}

fn page_size(requested: u64) -> usize {
    /// Maximum page size. A backup without its bundle list takes about 400 bytes.
    const PAGE_SIZE_MAX: usize = 1000;
    match usize::try_from(requested) {
        Ok(0) | Err(_) => PAGE_SIZE_MAX,
        Ok(requested) => requested.min(PAGE_SIZE_MAX),
    }
}

/// Parses a page token, which holds the generation and log index of the last backup on the previous
/// page.
fn page_token(token: &str) -> Result<Option<(u32, LogIndex)>, ApiError> {
    if token.is_empty() {
        return Ok(None);
    }
    let position = token.split_once('.').and_then(|(generation, index)| {
        Some((generation.parse().ok()?, index.parse().map(LogIndex::new).ok()?))
    });
    position.map(Some).ok_or_else(|| {
        convert::invalid("page_token: pass the next_page_token of the previous page, unchanged")
    })
}

fn matches_filter(state: &State, row: &BackupRow, request: &v1::ListPointsRequest) -> bool {
    let committed = row.committed.as_millis();
    committed >= request.since_ms
        && (request.until_ms == 0 || committed <= request.until_ms)
        && (!request.proved_only || (row.is_complete() && state.absent_of(row) == 0))
}

fn find<'a>(
    view: &'a AppliedStateView,
    cluster: &coordinator_core::Cluster,
    which: &v1::get_point_request::Which,
) -> Result<&'a BackupRow, ApiError> {
    use v1::get_point_request::Which;
    let state = &view.state;
    match which {
        Which::Sequence(sequence) => {
            state.backup(&cluster.id, Sequence::new(*sequence)).ok_or_else(|| {
                let existed = (1..cluster.head.sequence.get()).contains(sequence);
                let reason = match existed && state.policies().is_some() {
                    true => " (it may have been pruned; check `strongroom audit list`)",
                    false => "",
                };
                backup_not_found(&cluster.name, &format!("with number {sequence}{reason}"))
            })
        }
        Which::AtMs(at) => state
            .backup_at(&cluster.id, LogTime::from_millis(*at))
            .ok_or_else(|| backup_not_found(&cluster.name, "at or before that time")),
        Which::Newest(_) => state
            .backup(&cluster.id, cluster.head.sequence)
            .ok_or_else(|| backup_not_found(&cluster.name, "yet")),
    }
}

impl CatalogService {
    async fn bucket_listing(&self, caller: &Caller) -> BucketListingResult {
        match caller.restricted_to() {
            Some(_) => self.0.bundle_manager.bucket_listing_for_agent().await,
            None => self.0.bundle_manager.fresh_bucket_listing().await,
        }
    }

    async fn list(
        &self,
        caller: &Caller,
        message: v1::ListPointsRequest,
    ) -> Result<v1::ListPointsResponse, ApiError> {
        let look = self.bucket_listing(caller).await;
        let view = self.0.view(message.stale).await?;
        let state = &view.state;
        let named = &message.cluster_name;
        let named = (!named.is_empty()).then(|| selection::cluster(state, named)).transpose()?;
        let one = named.map(|cluster| cluster.id).or(caller.restricted_to());
        if let Some(one) = one {
            caller.reader_of(one)?;
        }
        let choice = ClusterFilter::new(one, &message.selector)?;
        let last = page_token(&message.page_token)?;
        let mut rows = Vec::new();
        let mut revoked_clusters = Vec::new();
        for cluster in choice.clusters(state) {
            caller.reader_of(cluster.id)?;
            if convert::is_revoked(state, cluster) {
                revoked_clusters.push(cluster.name.clone());
            }
            for row in state.backups(&cluster.id).rev() {
                if matches_filter(state, row, &message) {
                    rows.push((row, cluster));
                }
                if row.committed.as_millis() < message.back_to_ms {
                    break;
                }
            }
        }
        let total_size = Some(rows.len() as u64);
        // Sort in commit order, which also holds across restores of the fleet.
        let order = |one: (u32, LogIndex), other: (u32, LogIndex)| match message.oldest_first {
            true => one.cmp(&other),
            false => other.cmp(&one),
        };
        rows.retain(|(row, _)| last.is_none_or(|last| order(last, row.commit_position()).is_lt()));
        let size = page_size(message.page_size);
        let more = rows.len() > size;
        if more {
            rows.select_nth_unstable_by(size, |one, other| {
                order(one.0.commit_position(), other.0.commit_position())
            });
            rows.truncate(size);
        }
        rows.sort_unstable_by(|one, other| {
            order(one.0.commit_position(), other.0.commit_position())
        });
        let next_page_token = match rows.last() {
            Some((last, _)) if more => format!("{}.{}", last.generation, last.index),
            Some(_) | None => String::new(),
        };
        Ok(v1::ListPointsResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            points: rows
                .into_iter()
                .map(|(row, cluster)| {
                    convert::with_bucket_seen_time(
                        state,
                        row,
                        &look,
                        convert::backup(state, row, cluster),
                    )
                })
                .collect(),
            next_page_token,
            revoked_clusters,
            total_size,
        })
    }

    pub(super) async fn get(
        &self,
        caller: &Caller,
        message: v1::GetPointRequest,
    ) -> Result<v1::GetPointResponse, ApiError> {
        let look = self.bucket_listing(caller).await;
        let view = self.0.view(message.stale).await?;
        let cluster = selection::cluster(&view.state, &message.cluster_name)?;
        caller.reader_of(cluster.id)?;
        let which = message.which.ok_or_else(|| {
            convert::invalid("specify a backup by number, by time, or as the newest")
        })?;
        let found = find(&view, cluster, &which);
        if !message.stale {
            self.require_newest(caller, &view.state, cluster, &which, found.as_ref().ok().copied())
                .await?;
        }
        let row = found?;
        Ok(v1::GetPointResponse {
            read: Some(self.0.read_info(&view, message.stale)),
            point: Some(convert::with_bucket_seen_time(
                &view.state,
                row,
                &look,
                convert::backup_with_bundles(&view.state, row, cluster),
            )),
            cluster: Some(convert::cluster(&view.state, cluster)),
            fleet_id: convert::bytes_of(self.0.config.fleet.id.as_bytes()),
        })
    }

    /// Fails if the request selects a backup by time, and the bucket has a later one than `found`.
    async fn require_newest(
        &self,
        caller: &Caller,
        state: &State,
        cluster: &coordinator_core::Cluster,
        which: &v1::get_point_request::Which,
        found: Option<&BackupRow>,
    ) -> Result<(), ApiError> {
        let until = LogTime::from_millis(match which {
            v1::get_point_request::Which::Sequence(_) => return Ok(()),
            v1::get_point_request::Which::AtMs(at) => *at,
            v1::get_point_request::Which::Newest(_) => u64::MAX,
        });
        let has_newer = self.0.bundle_manager.catalog_has_newer(state, cluster.id, found, until);
        // Agents must keep backing up. After `POINT_NOT_FOUND`, all releases get the parent of their
        // next backup from a new session.
        let is_agent = caller.restricted_to().is_some();
        let code = match has_newer.await {
            Ok(false) => return Ok(()),
            _ if is_agent => Code::PointNotFound,
            Ok(true) => Code::Rollback,
            Err(error) => return Err(error),
        };
        let name = &cluster.name;
        let instead = found.map_or(String::new(), |row| {
            format!(", or select the older backup by its ID, {}", BackupId::new(name, row.sequence))
        });
        let message = format!(
            "the bucket has a newer backup of cluster {name:?} than the coordinators know, because \
             they were rolled back (finding catalog-ahead); recover it as described in {}{instead}",
            crate::state::divergence::RUNBOOK
        );
        Err(ApiError::new(code, message))
    }

    async fn open_lease(
        &self,
        caller: &Caller,
        message: v1::OpenReadLeaseRequest,
    ) -> Result<v1::OpenReadLeaseResponse, ApiError> {
        let view = self.0.view(false).await?;
        let cluster = selection::cluster(&view.state, &message.cluster_name)?;
        caller.reader_of(cluster.id)?;
        let command = Command::OpenReadLease(OpenReadLease {
            lease: LeaseId::random(&*self.0.env.random),
            cluster: cluster.id,
            sequence: Sequence::new(message.sequence),
            purpose: convert::purpose(message.purpose())?,
            ttl_ms: message.ttl_ms,
        });
        match self.0.write(message.write_id.as_ref(), command).await? {
            Outcome::ReadOpened { lease, .. } => {
                let lease_id = convert::bytes_of(lease.as_bytes());
                Ok(v1::OpenReadLeaseResponse { lease_id, ttl_ms: message.ttl_ms })
            }
            outcome => Err(super::unexpected(&outcome)),
        }
    }

    async fn renew_lease(
        &self,
        caller: &Caller,
        message: v1::RenewReadLeaseRequest,
    ) -> Result<v1::RenewReadLeaseResponse, ApiError> {
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        let view = self.0.view(false).await?;
        let row = view.state.read(&lease).ok_or_else(|| {
            ApiError::new(
                Code::LeaseGone,
                format!(
                    "cannot continue reading this backup: its temporary protection from pruning \
                     (read lease {}) has expired or does not exist; start the restore or \
                     export again",
                    lease.short()
                ),
            )
        })?;
        caller.reader_of(row.cluster)?;
        let command = Command::RenewLease(RenewLease { lease });
        self.0.write(message.write_id.as_ref(), command).await?;
        Ok(v1::RenewReadLeaseResponse {})
    }

    async fn end_lease(
        &self,
        caller: &Caller,
        message: v1::EndReadLeaseRequest,
    ) -> Result<v1::EndReadLeaseResponse, ApiError> {
        let lease = convert::lease_id(&message.lease_id, "lease_id")?;
        // An ended lease is no longer in the state, so ending it again is a no-op.
        if let Some(row) = self.0.view(false).await?.state.read(&lease) {
            caller.reader_of(row.cluster)?;
            let command = Command::EndReadLease(EndReadLease { lease });
            self.0.write(message.write_id.as_ref(), command).await?;
        }
        Ok(v1::EndReadLeaseResponse {})
    }
}

grpc_service!(Catalog for CatalogService {
    type ReadBundleStream = BundleStream;
    type ReadRangesStream = RangeStream;

    fn list_points(v1::ListPointsRequest) -> v1::ListPointsResponse as "ListPoints", Filtered;
    fn get_point(v1::GetPointRequest) -> v1::GetPointResponse as "GetPoint", Filtered;
    fn open_read_lease(v1::OpenReadLeaseRequest)
        -> v1::OpenReadLeaseResponse as "OpenReadLease", Filtered;
    fn renew_read_lease(v1::RenewReadLeaseRequest)
        -> v1::RenewReadLeaseResponse as "RenewReadLease", Filtered;
    fn end_read_lease(v1::EndReadLeaseRequest)
        -> v1::EndReadLeaseResponse as "EndReadLease", Filtered;
    fn read_bundle(v1::ReadBundleRequest)
        -> BundleStream as "ReadBundle", Filtered;
    fn open_backup(v1::OpenBackupRequest) -> v1::OpenBackupResponse as "OpenBackup", Filtered;
    fn read_ranges(v1::ReadRangesRequest) -> RangeStream as "ReadRanges", Filtered;
});

impl CatalogService {
    async fn list_points(
        &self,
        request: Request<v1::ListPointsRequest>,
    ) -> Result<v1::ListPointsResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.list(&caller, request.into_inner()).await
    }

    async fn get_point(
        &self,
        request: Request<v1::GetPointRequest>,
    ) -> Result<v1::GetPointResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.get(&caller, request.into_inner()).await
    }

    async fn open_read_lease(
        &self,
        request: Request<v1::OpenReadLeaseRequest>,
    ) -> Result<v1::OpenReadLeaseResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.open_lease(&caller, request.into_inner()).await
    }

    async fn renew_read_lease(
        &self,
        request: Request<v1::RenewReadLeaseRequest>,
    ) -> Result<v1::RenewReadLeaseResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.renew_lease(&caller, request.into_inner()).await
    }

    async fn end_read_lease(
        &self,
        request: Request<v1::EndReadLeaseRequest>,
    ) -> Result<v1::EndReadLeaseResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        self.end_lease(&caller, request.into_inner()).await
    }

    async fn read_bundle(
        &self,
        request: Request<v1::ReadBundleRequest>,
    ) -> Result<BundleStream, ApiError> {
        let caller = self.0.caller(&request)?;
        let message = request.into_inner();
        let id = convert::bundle_id(&message.bundle_id, "bundle_id")?;
        // Use a linearizable read to see a bundle that was just committed through another node.
        let view = self.0.view(false).await?;
        let not_found = move || {
            ApiError::new(
                Code::BundleNotFound,
                format!("no backup refers to bundle {}", id.short()),
            )
        };
        let cluster = view.state.bundle(&id).ok_or_else(not_found)?.facts.cluster;
        let user = cluster_limit::current_user();
        let require_visible =
            move |state: &State| match cluster_limit::hides(state, user.as_deref(), &cluster) {
                true => Err(not_found()),
                false => Ok(()),
            };
        require_visible(&view.state)?;
        caller.reader_of(cluster)?;
        self.0.record_read(cluster).await?;
        let range = (message.offset, message.length);
        let pieces =
            self.0.bundle_manager.clone().read(id, range, message.skip_verification).await?;
        let shared = self.0.clone();
        // The cluster's labels can change during the read.
        let checked = pieces.map(move |piece| {
            require_visible(&shared.raft.local().state)?;
            piece
        });
        Ok(checked.boxed())
    }
}
