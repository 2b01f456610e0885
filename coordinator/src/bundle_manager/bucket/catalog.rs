//! Writes and reads the bucket catalog, an index of each cluster's backups in the object store that
//! survives the loss of all coordinators (decision 0030).
//!
//! The coordinator that takes a commit writes a head record before it answers.
//! [`super::catalog_sync`] replaces those with full records.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use coordinator_core::finding_kinds::CATALOG_BEHIND;
use coordinator_core::{
    BackupRow, BundleLocation, CatalogRecord, FindingHandle, RecordExtent, RecordName, State,
    limits,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, ClusterId, Code, LogIndex, Severity, Sha256, SignedHeader};
use storage::bucket::{Bucket, BucketError, PART_BYTES, PutOutcome};
use storage::bundles::{BundleError, BundleStore};

use super::finding_text;
use crate::bundle_manager::{BundleManager, BundleManagerInner, store_error};
use crate::errors::error_chain;
use crate::state::applied::AppliedStateView;

pub(crate) const DIRECTORY: &str = "catalog";
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const BACKOFF: Duration = Duration::from_secs(10);
/// How long a commit waits for its head record. After that, the leader writes the record.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The catalog is listed at least this often, so that deleted records are written again.
pub(crate) const RELIST_MS: u64 = 300_000;
/// A full record is rewritten after this long at the earliest, plus one millisecond per byte.
pub(super) const REWRITE_MS: u64 = 5_000;
/// Interval between rounds while the catalog is ahead of the state.
pub(crate) const AHEAD_RELIST_MS: u64 = 10_000;
/// Number of names to try for a record. Each history of the fleet can have taken one.
const NAMES_MAX: usize = 16;
pub(crate) const CONCURRENT_CLUSTERS: usize = 8;

impl BundleManager {
    /// Records a cluster's newest backup in the catalog. The backup is committed already, so a failure
    /// only raises a finding, which makes the leader retry.
    pub(crate) async fn write_head_record(&self, view: &AppliedStateView, cluster: ClusterId) {
        let (state, index) = (view.state.clone(), view.applied);
        if state.location().to != BundleLocation::Bucket {
            return;
        }
        let writing = self.blocking("write-head-record", move |inner| {
            inner.check_recent_marker()?;
            write(inner, &state, index, &cluster, RecordExtent::Head)
        });
        let error = match tokio::time::timeout(HEAD_TIMEOUT, writing).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(%cluster, error, "the backup is not in the bucket's catalog yet");
        self.request_full_record(cluster, &error).await;
    }

    /// Tells the leader of the clusters whose records are missing in a listing that followed `state`.
    pub(super) async fn report_missing_records(&self, state: &State, names: Vec<RecordName>) {
        if !self.has_fleet_record(state)
            || !state.location().settled
            || self.require_not_superseded().is_err()
        {
            return;
        }
        let mut listed = BTreeMap::new();
        for name in names {
            let (head, has_full) = listed.entry(name.cluster).or_insert((name.head, false));
            (*head, *has_full) =
                (name.head.max(*head), *has_full || name.extent == RecordExtent::Full);
        }
        let now = self.inner.env.clock.now();
        for id in state.clusters().map(|cluster| cluster.id) {
            // The records of newer backups may be on their way.
            let due =
                state.backups(&id).rev().find(|it| now.millis_since(it.committed) > 3 * REWRITE_MS);
            let is_listed = |it: &BackupRow| {
                listed.get(&id).is_some_and(|(head, has_full)| *has_full && *head >= it.sequence)
            };
            if !due.is_none_or(is_listed) {
                self.request_full_record(id, "a record is missing").await;
            }
        }
    }

    /// Raises `catalog-behind`, which makes the leader check the cluster's records at once.
    async fn request_full_record(&self, cluster: ClusterId, cause: &str) {
        let state = self.inner.raft.local().state;
        let finding = FindingHandle::of_cluster(&CATALOG_BEHIND, cluster);
        let due = finding.raise_as(Severity::Info, behind_message(cause));
        if let Some(command) = finding.reconcile(&state, Some(due)) {
            self.record_finding(command).await;
        }
    }

    /// Writes a full record of every cluster. A move to the bucket needs them before it finishes,
    /// because a recovery finds neither the earlier backups nor their new objects without them.
    pub(crate) async fn write_full_records(&self, view: &AppliedStateView) -> Result<(), ApiError> {
        self.confirm_not_superseded().await?;
        let clusters: Vec<ClusterId> = view.state.clusters().map(|cluster| cluster.id).collect();
        let writes = clusters.into_iter().map(|id| {
            let (state, index) = (view.state.clone(), view.applied);
            self.blocking("write-full-record", move |inner| {
                inner.check_bucket_marker()?;
                write(inner, &state, index, &id, RecordExtent::Full).map(drop)
            })
        });
        let results = futures::stream::iter(writes).buffer_unordered(CONCURRENT_CLUSTERS);
        let results: Vec<Result<(), ApiError>> = results.collect().await;
        results.into_iter().collect()
    }

    /// Returns the names of the catalog records of one cluster or of all, sorted.
    pub(crate) async fn list_catalog(
        &self,
        cluster: Option<ClusterId>,
    ) -> Result<Vec<RecordName>, ApiError> {
        self.blocking("list-catalog", move |inner| {
            inner.check_recent_marker()?;
            let directory = cluster.map_or(DIRECTORY.to_owned(), |id| format!("{DIRECTORY}/{id}"));
            let listed = bucket(inner)?.list(&directory).map_err(|error| failed(&error))?;

            let mut names: Vec<RecordName> =
                listed.iter().filter_map(|object| parse_path(&object.name)).collect();
            names.sort_unstable();
            Ok(names)
        })
        .await
    }

    /// Returns the bytes of a record, or `None` if it was deleted after the listing.
    pub(crate) async fn read_record(&self, name: RecordName) -> Result<Option<Vec<u8>>, ApiError> {
        self.try_read_record(name).await?.map_err(|error| failed(&error))
    }

    /// Like [`Self::read_record`], but an archived record is empty, so that it counts as damaged.
    /// The leader then replaces it.
    pub(crate) async fn read_record_unless_archived(
        &self,
        name: RecordName,
    ) -> Result<Option<Vec<u8>>, ApiError> {
        match self.try_read_record(name).await? {
            Err(error) if error.is_archived() => Ok(Some(Vec::new())),
            read => read.map_err(|error| failed(&error)),
        }
    }

    async fn try_read_record(
        &self,
        name: RecordName,
    ) -> Result<Result<Option<Vec<u8>>, BucketError>, ApiError> {
        let bytes_max = usize::try_from(limits::RESTORE_BYTES_MAX).unwrap_or(usize::MAX);
        self.blocking("read-catalog-record", move |inner| {
            Ok(match bucket(inner)?.read_range(&path(name), 0, bytes_max) {
                Err(error) if error.is_not_found() => Ok(None),
                read => read.map(Some),
            })
        })
        .await
    }

    /// Returns the signed header of an object, or `None` if the object is missing or has no
    /// readable header.
    pub(crate) async fn object_header(
        &self,
        bundle: BundleId,
        generation: LogIndex,
    ) -> Result<Option<SignedHeader>, ApiError> {
        self.blocking("read-object-header", move |inner| {
            match inner.objects(generation)?.header(&bundle) {
                Ok(header) => Ok(Some(header)),
                Err(BundleError::NotFound { .. } | BundleError::Header { .. }) => {
                    inner.check_bucket_marker().map(|()| None)
                }
                Err(error) => Err(store_error(error)),
            }
        })
        .await
    }
}

pub(super) fn behind_message(cause: &str) -> String {
    finding_text(format!("the newest backup cannot be found in the bucket's catalog: {cause}"))
}

/// Writes a record and reads it back, except that the leader reads new head records. Returns its
/// name and size.
///
/// A fleet that was rolled back reuses log indexes, so the name may belong to a record of its other
/// history. That record stays, and this one takes the next index.
pub(super) fn write(
    inner: &BundleManagerInner,
    state: &State,
    index: LogIndex,
    cluster: &ClusterId,
    extent: RecordExtent,
) -> Result<(RecordName, u64), ApiError> {
    let bucket = bucket(inner)?;
    for index in (index.get()..).take(NAMES_MAX).map(LogIndex::new) {
        let record = CatalogRecord::of(state, index, cluster, extent)
            .ok_or_else(|| ApiError::new(Code::ClusterNotFound, "the cluster was deleted"))?;
        let (path, bytes) = (path(record.name()), record.encode());
        let (digest, size) = (Sha256::digest(&bytes), bytes.len() as u64);
        let existed = put_new(&bucket, &path, bytes)? == PutOutcome::Existed;
        if (extent == RecordExtent::Head && !existed)
            || bucket.digest(&path).map_err(|error| failed(&error))? == (digest, size)
        {
            return Ok((record.name(), size));
        }
        if !existed {
            delete(inner, &[record.name()])?;
            let message = format!("{path} has a wrong checksum after writing");
            return Err(ApiError::new(Code::Damaged, message));
        }
    }
    Err(ApiError::new(Code::Conflict, "other catalog records have taken this record's name"))
}

/// Writes an object of any size, unless one with this name exists.
pub(crate) fn put_new(bucket: &Bucket, path: &str, bytes: Vec<u8>) -> Result<PutOutcome, ApiError> {
    if bytes.len() <= PART_BYTES {
        return bucket.put_new(path, bytes).map_err(|error| failed(&error));
    }
    if bucket.size(path).map_err(|error| failed(&error))?.is_some() {
        return Ok(PutOutcome::Existed);
    }
    let mut writer = bucket.writer(path, bytes.len() as u64).map_err(|error| failed(&error))?;
    writer.write_all(&bytes).map_err(|error| failed(&error))?;
    writer.finish().map_err(|error| failed(&error))?;
    Ok(PutOutcome::Created)
}

pub(super) fn delete(inner: &BundleManagerInner, names: &[RecordName]) -> Result<(), ApiError> {
    if names.is_empty() {
        return Ok(());
    }
    let bucket = inner.bucket_for_deletes()?;
    names.iter().try_for_each(|name| bucket.delete(&path(*name)).map_err(|error| failed(&error)))
}

pub(crate) fn bucket(inner: &BundleManagerInner) -> Result<Bucket, ApiError> {
    Ok(inner.objects(LogIndex::new(0))?.bucket().clone())
}

pub(super) fn parse_path(path: &str) -> Option<RecordName> {
    path.strip_prefix(DIRECTORY)?.strip_prefix('/')?.parse().ok()
}

fn path(name: RecordName) -> String {
    format!("{DIRECTORY}/{name}")
}

pub(crate) fn failed(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Unavailable, error_chain(error))
}
