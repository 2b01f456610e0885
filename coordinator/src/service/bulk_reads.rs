//! The `Catalog` methods that replace many small calls with one, under one quorum confirmation.
//!
//! They return only data that is small and readable at once. The client reads the rest with
//! `ReadBundle`, which waits for repairs and reports errors.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coordinator_core::{Command, OpenReadLease, State};
use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use proto::messages::bulk_read::{MESSAGE_BYTES_MAX, RANGES_MAX, STREAM_BYTES_MAX};
use proto::{ApiError, v1};
use proto_types::{BundleId, ClusterId, Code, LeaseId, Sequence};
use tonic::{Request, Status};

use super::CatalogService;
use super::request::{cluster_limit, convert};
use crate::bundle_manager::BundleManager;

/// Time after which a read, which may be waiting for a repair, is left to `ReadBundle`.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of ranges that one stream reads ahead.
const READS_MAX: u64 = 64;
/// Maximum size of the ranges that one stream reads ahead.
const READ_AHEAD_BYTES_MAX: u64 = 2 << 20;

pub(super) type RangeStream = BoxStream<'static, Result<v1::ReadRangesResponse, Status>>;

/// A range that a response includes.
#[derive(Clone, Copy)]
struct IncludedRange {
    cluster: ClusterId,
    bundle: BundleId,
    offset: u64,
    length: u64,
}

impl IncludedRange {
    /// Subtracts the range from `budget`. Returns `None` if it does not exist or does not fit.
    fn select(
        state: &State,
        (bundle, offset, length): (BundleId, u64, u64),
        budget: &mut u64,
    ) -> Option<Self> {
        let facts = &state.bundle(&bundle)?.facts;
        let rest = facts.bytes.checked_sub(offset)?;
        let length = if length == 0 { rest } else { length };
        if length > rest.min(MESSAGE_BYTES_MAX) {
            return None;
        }
        *budget = budget.checked_sub(length)?;
        Some(Self { cluster: facts.cluster, bundle, offset, length })
    }

    /// Returns `None` if the read fails or is slow.
    async fn read(self, bundle_manager: BundleManager) -> Option<Bytes> {
        let read = async move {
            let mut pieces =
                bundle_manager.read(self.bundle, (self.offset, self.length), false).await.ok()?;
            let mut data = BytesMut::new();
            while let Some(piece) = pieces.next().await {
                data.extend_from_slice(&piece.ok()?.data);
            }
            Some(data.freeze())
        };
        tokio::time::timeout(READ_TIMEOUT, read.boxed()).await.ok()?
    }
}

impl CatalogService {
    pub(super) async fn open_backup(
        &self,
        request: Request<v1::OpenBackupRequest>,
    ) -> Result<v1::OpenBackupResponse, ApiError> {
        let caller = self.0.caller(&request)?;
        let message = request.into_inner();
        let (purpose, ttl_ms) = (message.purpose(), message.ttl_ms);
        let lookup = message.lookup.filter(|lookup| !lookup.stale);
        let mut lookup = lookup.ok_or_else(|| convert::invalid("lookup: missing or stale"))?;
        let lease = match message.new_lease_id.is_empty() {
            true => LeaseId::random(&*self.0.env.random),
            false => convert::lease_id(&message.new_lease_id, "new_lease_id")?,
        };
        let mut backup = self.get(&caller, lookup.clone()).boxed().await?;
        let state = self.0.raft.local().state;
        // Use the cluster that `get` authorized, because its name may since have been reused.
        let cluster = backup.point.as_ref().map_or(&[][..], |backup| &backup.cluster_id[..]);
        let cluster = ClusterId::from_slice(cluster)
            .map_err(|_| ApiError::new(Code::Internal, "the backup has no cluster ID"))?;
        let leased = state.read(&lease).filter(|row| row.cluster == cluster);
        if let Some(sequence) = leased.map(|row| row.sequence) {
            // This is a retry, and the cluster may have a newer backup than the leased one.
            lookup.which = Some(v1::get_point_request::Which::Sequence(sequence.get()));
            backup = self.get(&caller, lookup).boxed().await?;
        } else {
            let sequence = Sequence::new(backup.point.as_ref().map_or(0, |backup| backup.sequence));
            let purpose = convert::purpose(purpose)?;
            let command = OpenReadLease { lease, cluster, sequence, purpose, ttl_ms };
            self.0.write(None, Command::OpenReadLease(command)).boxed().await?;
        }
        // The lease is open, so the call must succeed. No data is sent without its audit event.
        let bundles = match (self.0.record_read(cluster).boxed().await, &backup.point) {
            (Ok(()), Some(backup)) => self.read_opening_bundles(&state, backup).await,
            _ => Vec::new(),
        };
        let lease_id = convert::bytes_of(lease.as_bytes());
        let lease = v1::OpenReadLeaseResponse { lease_id, ttl_ms };
        Ok(v1::OpenBackupResponse { backup: Some(backup), lease: Some(lease), bundles })
    }

    /// Reads a backup's keys and manifests, as far as they fit in one message.
    async fn read_opening_bundles(&self, state: &State, backup: &v1::Point) -> Vec<Bytes> {
        let (mut budget, mut reads) = (MESSAGE_BYTES_MAX, Vec::new());
        for id in
            [&backup.wraps_id, &backup.key_bundle_id, &backup.manifest_id, &backup.base_manifest_id]
        {
            if let Ok(id) = BundleId::from_slice(id)
                && let Some(range) = IncludedRange::select(state, (id, 0, 0), &mut budget)
            {
                reads.push(range.read(self.0.bundle_manager.clone()));
            }
        }
        join_all(reads).await.into_iter().flatten().collect()
    }

    pub(super) async fn read_ranges(
        &self,
        request: Request<v1::ReadRangesRequest>,
    ) -> Result<RangeStream, ApiError> {
        let caller = self.0.caller(&request)?;
        let message = request.into_inner();
        if message.ranges.len() > RANGES_MAX {
            return Err(convert::invalid(format!("ranges: at most {RANGES_MAX} per call")));
        }
        let state = self.0.view(false).await?.state;
        let user = cluster_limit::current_user();
        let (mut budget, mut ranges) = (STREAM_BYTES_MAX, Vec::new());
        for range in &message.ranges {
            let id = convert::bundle_id(&range.bundle_id, "bundle_id")?;
            let is_visible = state.bundle(&id).is_some_and(|row| {
                !cluster_limit::hides(&state, user.as_deref(), &row.facts.cluster)
            });
            ranges.push(match is_visible {
                true => {
                    IncludedRange::select(&state, (id, range.offset, range.length), &mut budget)
                }
                false => None,
            });
        }
        let clusters: BTreeSet<ClusterId> = ranges.iter().flatten().map(|it| it.cluster).collect();
        for cluster in clusters {
            caller.reader_of(cluster)?;
            self.0.record_read(cluster).boxed().await?;
        }
        Ok(self.stream_ranges(ranges, user))
    }

    /// Returns one message for each range, and ends at the first read that fails.
    fn stream_ranges(
        &self,
        ranges: Vec<Option<IncludedRange>>,
        user: Option<String>,
    ) -> RangeStream {
        let largest = ranges.iter().flatten().map(|range| range.length).max().unwrap_or(0);
        let window = (READ_AHEAD_BYTES_MAX / largest.max(1)).min(READS_MAX);
        let (bundle_manager, shared) = (self.0.bundle_manager.clone(), self.0.clone());
        let read = move |range: Option<IncludedRange>| {
            let bundle_manager = bundle_manager.clone();
            async move {
                let Some(range) = range else { return Some(None) };
                Some(Some((range.cluster, range.read(bundle_manager).await?)))
            }
        };
        let respond = move |found: Option<(ClusterId, Bytes)>| {
            // The cluster's labels can change during the read.
            let state = shared.raft.local().state;
            let found = found.filter(|it| !cluster_limit::hides(&state, user.as_deref(), &it.0));
            v1::ReadRangesResponse { data: found.map(|(_, data)| data) }
        };
        let reads = stream::iter(ranges).map(read).buffered(window as usize);
        reads
            .take_while(|read| ready(read.is_some()))
            .filter_map(ready)
            .map(respond)
            .map(Ok)
            .boxed()
    }
}
