//! Writes and reads the bucket catalog, an index of each cluster's backups in the object store that
//! survives the loss of all coordinators (decision 0030).
//!
//! The coordinator that takes a commit writes a head record before it answers. The leader replaces
//! those with one full record per cluster. It deletes only records that [`super::catalog_check`] has
//! compared with its state.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator_core::finding_kinds::{BUCKET_UNREACHABLE, CATALOG_BEHIND};
use coordinator_core::{
    BUCKET_CHECKS_LEVEL, BundleLocation, CATALOG_LEVEL, CatalogRecord, Cluster, FindingHandle,
    FindingScope, PointRow, PrincipalId, RECOVERY_LEVEL, RecordExtent, RecordName, State, limits,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, ClusterId, Code, LogIndex, Sequence, Severity, Sha256, SignedHeader};
use storage::bucket::{Bucket, BucketError, PART_BYTES, PutOutcome};
use storage::bundles::{BundleError, BundleStore};

use super::{RecheckTimer, finding_text};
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
const REWRITE_MS: u64 = 5_000;
/// Interval between rounds while the catalog is ahead of the state.
pub(crate) const AHEAD_RELIST_MS: u64 = 10_000;
/// Number of head records that wait for the hourly check in an object store.
const HEADS_MAX: usize = 16;
/// How long the catalog may lack a cluster's newest backup before that is critical.
const BEHIND_MS: u64 = 60_000;
/// Number of names to try for a record. Each history of the fleet can have taken one.
const NAMES_MAX: usize = 16;
pub(crate) const CONCURRENT_CLUSTERS: usize = 8;

/// Hashes of the parts of the state that a cluster's full record is made of.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Fingerprint {
    /// Changes that make the previous record point to deleted objects, or outdate its keys or
    /// the backups that findings hold.
    urgent: u64,
    routine: u64,
}

impl Fingerprint {
    /// Computes the fingerprint. Backups after `head` count only if their keys are new.
    fn of(state: &State, cluster: &Cluster, head: Sequence) -> Self {
        let (mut urgent, mut routine) = (DefaultHasher::new(), DefaultHasher::new());
        let agent =
            state.principal(&PrincipalId::Agent(cluster.id)).map(|row| (row.least, row.issued));
        (state.location().changed.get(), cluster.lineage, agent).hash(&mut urgent);
        let mut wraps = BundleId::ZERO;
        for point in state.points(&cluster.id) {
            if point.sequence <= head {
                (point.sequence.get(), point.committed.as_millis()).hash(&mut routine);
            }
            if std::mem::replace(&mut wraps, point.wraps) != wraps {
                wraps.hash(&mut urgent);
            }
        }
        for (sequence, hold) in state.holds_of(&cluster.id) {
            (sequence.get(), hold.until.as_millis()).hash(&mut routine);
        }
        for (sequence, ..) in state.finding_holds(&cluster.id) {
            sequence.get().hash(&mut urgent);
        }
        for (key, finding) in state.findings_of(FindingScope::Cluster(cluster.id)) {
            let loss = finding.loss.as_ref().map(|loss| (loss.end.get(), loss.expires.as_millis()));
            (&key.kind, &key.subject, loss).hash(&mut routine);
        }
        Self { urgent: urgent.finish(), routine: routine.finish() }
    }
}

/// The last full record that this leader wrote for a cluster.
#[derive(Clone, Copy)]
struct WrittenRecord {
    name: RecordName,
    fingerprint: Fingerprint,
    rewrite_after_ms: u64,
    /// The last log index at which the record matched the state.
    matched: LogIndex,
}

impl WrittenRecord {
    /// Returns the backups that are newer than this record, newest first.
    fn successors<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a PointRow> {
        state.points(&self.name.cluster).rev().take_while(|it| it.sequence > self.name.head)
    }

    /// Returns whether a few new backups, which have head records, are the only changes since.
    fn lacks_only_heads(&self, state: &State, cluster: &Cluster) -> bool {
        self.successors(state).nth(HEADS_MAX).is_none()
            && self.successors(state).all(|it| state.point(&cluster.id, it.parent).is_some())
            && Fingerprint::of(state, cluster, self.name.head) == self.fingerprint
    }
}

/// The leader's catalog state between rounds.
#[derive(Default)]
struct CatalogSync {
    /// The fleet's generation, the last change of the storage location, whether records are
    /// written, and whether those of earlier generations are kept.
    phase: (u32, u64, bool, bool),
    written: BTreeMap<ClusterId, WrittenRecord>,
    /// The fingerprints of all clusters at the last complete round.
    synced: Vec<(ClusterId, Fingerprint)>,
    /// Elapsed time at which the next round is due even if nothing changed.
    next_round_ms: u64,
    recheck: RecheckTimer,
    /// The elapsed time since which the catalog has lacked each cluster's newest backup.
    behind: BTreeMap<ClusterId, u64>,
}

/// Keeps the catalog current while this node is the leader, until the future is dropped.
pub(crate) async fn maintain(bundle_manager: &BundleManager, is_trial: bool) {
    let mut sync = CatalogSync::default();
    let mut has_failed = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = bundle_manager.inner.raft.local();
        let (state, location) = (&view.state, view.state.location());
        let was_used = location.changed.get() != 0;
        // A trial shares the bucket with a running fleet, and a new fleet may await its restore.
        if is_trial
            || bundle_manager.inner.bucket.is_none()
            || !bundle_manager.inner.raft.status().is_leader
            || (!was_used && state.clusters().next().is_none())
            || bundle_manager.require_not_superseded().is_err()
        {
            sync = CatalogSync::default();
            continue;
        }
        let is_written = state.level() >= CATALOG_LEVEL && was_used && location.settled;
        let generation = state.fleet().map_or(0, |fleet| fleet.generation);
        let phase =
            (generation, location.changed.get(), is_written, state.keeps_earlier_generations());
        if sync.phase != phase {
            sync = CatalogSync { phase, ..CatalogSync::default() };
        }
        let result = sync.round(bundle_manager, &view, is_written).await;
        if result.is_ok() && is_written {
            let index = sync.matched_index(view.applied);
            bundle_manager.inner.cataloged_index.fetch_max(index.get(), Ordering::SeqCst);
        }
        bundle_manager.update_catalog_findings().await;
        sync.report_behind(bundle_manager, state, result.as_ref().err()).await;
        // One failure may be a lost request or a change of leader.
        if result.is_ok() || has_failed {
            bundle_manager.report_blocked_deletion(result.as_ref().err()).await;
        }
        has_failed = result.is_err();
        if let Err(error) = result {
            if location.to == BundleLocation::Bucket {
                tracing::warn!(%error, "cannot update the catalog in the bucket; will retry");
            }
            if was_used {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

impl CatalogSync {
    /// Returns a log index whose changes every full record includes, after a complete round for the
    /// state at `applied`. In a busy fleet, the records are never all current at once.
    fn matched_index(&mut self, applied: LogIndex) -> LogIndex {
        for (id, fingerprint) in &self.synced {
            if let Some(last) = self.written.get_mut(id).filter(|it| it.fingerprint == *fingerprint)
            {
                last.matched = applied;
            }
        }
        self.written.values().map(|last| last.matched).min().unwrap_or(applied)
    }

    /// Updates the `catalog-behind` findings after the round for `state`.
    async fn report_behind(
        &mut self,
        bundle_manager: &BundleManager,
        state: &State,
        error: Option<&ApiError>,
    ) {
        let now_ms = bundle_manager.inner.env.clock.elapsed_millis();
        for cluster in state.clusters().filter(|_| state.level() >= BUCKET_CHECKS_LEVEL) {
            let finding = FindingHandle::of_cluster(&CATALOG_BEHIND, cluster.id);
            let open = finding.open_finding(state).map(|it| it.severity);
            let command = match (self.behind.get(&cluster.id), error) {
                (None, _) if open.is_some() => {
                    // Another head record may have failed during the round.
                    self.next_round_ms = 0;
                    finding.clear()
                }
                (Some(since_ms), Some(error))
                    if now_ms >= since_ms + BEHIND_MS && open != Some(Severity::Critical) =>
                {
                    finding.raise(behind_message(error.message())).into()
                }
                _ => continue,
            };
            bundle_manager.record_finding(command).await;
        }
    }

    async fn round(
        &mut self,
        bundle_manager: &BundleManager,
        view: &AppliedStateView,
        is_written: bool,
    ) -> Result<(), ApiError> {
        let (inner, state) = (&bundle_manager.inner, view.state.clone());
        let now_ms = inner.env.clock.elapsed_millis();
        let in_bucket = is_written && state.location().to == BundleLocation::Bucket;
        if in_bucket && !state.is_catalog_ahead() && self.recheck.is_due(inner) {
            bundle_manager.forget_checks(&state);
            self.written.retain(|_, last| last.successors(&state).next().is_none());
            self.next_round_ms = 0;
        }
        for cluster in state.clusters() {
            if FindingHandle::of_cluster(&CATALOG_BEHIND, cluster.id).open_finding(&state).is_some()
            {
                self.behind.entry(cluster.id).or_insert(now_ms);
            }
        }
        // An older coordinator does not report a head record that it fails to write.
        let keeps_heads = state.level() >= BUCKET_CHECKS_LEVEL && !inner.is_directory();
        let written = self.written.clone();
        let current = bundle_manager.blocking("fingerprint-clusters", move |_| {
            let of = |cluster: &Cluster| match written.get(&cluster.id) {
                _ if !in_bucket => Fingerprint { urgent: 0, routine: 0 },
                Some(last)
                    if keeps_heads
                        && last.name.head != cluster.head.sequence
                        && last.lacks_only_heads(&state, cluster) =>
                {
                    last.fingerprint
                }
                _ => Fingerprint::of(&state, cluster, cluster.head.sequence),
            };
            Ok(state.clusters().map(|cluster| (cluster.id, of(cluster))).collect::<Vec<_>>())
        });
        let current = current.await?;
        if current == self.synced && now_ms < self.next_round_ms && self.behind.is_empty() {
            return Ok(());
        }
        self.next_round_ms = 0;
        let state = &view.state;
        if state.location().changed.get() == 0 {
            // A bucket that the fleet has never used has no marker, unless the fleet was rolled back.
            (self.synced, self.next_round_ms) = (current.clone(), now_ms + RELIST_MS);
        } else {
            bundle_manager.check_bucket().await?;
        }
        let names = bundle_manager.list_catalog(None).await?;
        // A cluster whose records cannot be read must not keep the others out of the catalog.
        let mut errors = bundle_manager.check_catalog(&names).await?;
        let checks = bundle_manager.last_checks(state);
        let generation = self.phase.0;
        let is_obsolete = |name: &RecordName| {
            let is_ours = checks.is_known(name) && name.generation == generation;
            let is_unused = !in_bucket && (is_ours || checks.is_merged(name));
            is_written && (state.was_deleted(&name.cluster) || is_unused)
        };
        let obsolete: Vec<RecordName> = names.iter().copied().filter(is_obsolete).collect();
        let deleted = bundle_manager
            .blocking("delete-catalog-records", move |inner| delete(inner, &obsolete))
            .await;
        let has_leftovers = deleted.is_err();
        match deleted {
            // These are the records of deleted clusters, which a recovery ignores.
            Err(error) if in_bucket => {
                tracing::warn!(%error, "cannot delete a deleted cluster's catalog record; will retry");
            }
            deleted => deleted?,
        }
        self.written.retain(|id, _| in_bucket && state.cluster(id).is_some());

        let mut next_round_ms = if in_bucket { now_ms + RELIST_MS } else { u64::MAX };
        if checks.is_ahead() || has_leftovers {
            next_round_ms = now_ms + AHEAD_RELIST_MS;
        }
        let log_time = bundle_manager.inner.raft.log_time_now().await;
        let (mut due, mut lacking) = (Vec::new(), Vec::new());
        for (id, fingerprint) in current.iter().copied().filter(|_| in_bucket) {
            let listed = Vec::from_iter(names.iter().copied().filter(|name| name.cluster == id));
            let own = Vec::from_iter(listed.iter().copied().filter(|name| checks.is_known(name)));
            // A reader needs the last full record and every later one.
            let last = self.written.get(&id).filter(|last| {
                listed.contains(&last.name)
                    && !own.iter().any(|it| {
                        *it >= last.name && it.generation == generation && checks.is_damaged(it)
                    })
            });
            let is_unlisted = |point: &&PointRow| {
                let mut candidates = if errors.contains_key(&id) { &listed } else { &own }.iter();
                !candidates.any(|name| name.head == point.sequence && !checks.is_damaged(name))
            };
            let due_ms = match last.filter(|last| last.fingerprint.urgent == fingerprint.urgent) {
                None => now_ms,
                Some(last) => match last.successors(state).filter(is_unlisted).last() {
                    Some(_) if self.behind.contains_key(&id) => now_ms,
                    // Its head record may still be on its way.
                    Some(it) => {
                        now_ms + REWRITE_MS.saturating_sub(log_time.millis_since(it.committed))
                    }
                    None if last.fingerprint == fingerprint => continue,
                    None => last.rewrite_after_ms,
                },
            };
            if due_ms <= now_ms {
                lacking.push(state.newest_point(&id).filter(is_unlisted).map(|_| id));
                due.push((id, own));
            } else {
                next_round_ms = next_round_ms.min(due_ms);
            }
        }
        if !due.is_empty() {
            bundle_manager.confirm_not_superseded().await?;
        }
        let writes = due.into_iter().map(|(id, own)| {
            let (state, index) = (view.state.clone(), view.applied);
            let (damaged, own): (Vec<_>, Vec<_>) =
                own.into_iter().partition(|it| checks.is_damaged(it));
            bundle_manager.blocking("write-full-record", move |inner| {
                // The record must sort after those that it replaces, also in an idle fleet.
                let taken = damaged
                    .iter()
                    .filter(|it| it.generation == generation && it.index.get() < u64::MAX / 2);
                let first = taken.map(|it| LogIndex::new(it.index.get() + 1)).fold(index, Ord::max);
                let (name, bytes) = write(inner, &state, first, &id, RecordExtent::Full)?;
                let cluster = state.cluster(&id).expect("its record was written");
                let fingerprint = Fingerprint::of(&state, cluster, name.head);
                let mut older = own;
                let keeps_earlier = state.keeps_earlier_generations();
                older.retain(|other| match other.generation < generation {
                    true => !keeps_earlier,
                    false => *other < name,
                });
                // The newest of this generation's older records stays, in case this one gets damaged.
                if let Some(at) = older.iter().rposition(|other| other.generation == generation) {
                    older.remove(at);
                }
                older.extend(damaged.into_iter().filter(|it| {
                    *it != name
                        && (it.generation == generation
                            || it.generation < generation && !keeps_earlier)
                }));
                // A retention policy may protect them. The next rewrite tries again.
                if let Err(error) = delete(inner, &older) {
                    tracing::debug!(%error, "cannot delete a replaced catalog record");
                }
                let rewrite_after_ms = now_ms + REWRITE_MS + bytes;
                Ok((id, WrittenRecord { name, fingerprint, rewrite_after_ms, matched: index }))
            })
        });
        let results = futures::stream::iter(writes).buffered(CONCURRENT_CLUSTERS);
        let results: Vec<_> = results.collect().await;
        self.written.extend(results.iter().flatten().copied());
        errors.extend(
            lacking.into_iter().zip(&results).filter_map(|(id, it)| id.zip(it.clone().err())),
        );
        let since = |id: &ClusterId| (*id, self.behind.get(id).copied().unwrap_or(now_ms));
        self.behind = errors.keys().filter(|_| in_bucket).map(since).collect();
        errors.into_values().next().map_or(Ok(()), Err)?;
        results.into_iter().try_for_each(|result| result.map(drop))?;
        (self.synced, self.next_round_ms) = (current, next_round_ms);
        Ok(())
    }
}

impl BundleManager {
    /// Raises a finding while a catalog error keeps released objects in the bucket, and clears it afterward.
    async fn report_blocked_deletion(&self, error: Option<&ApiError>) {
        let state = self.inner.raft.local().state;
        let outage = FindingHandle::of_node(&BUCKET_UNREACHABLE, self.inner.this);
        let finding = FindingHandle::of_fleet(&BUCKET_UNREACHABLE);
        let is_unreported = error.is_some()
            && state.level() >= RECOVERY_LEVEL
            && state.location().to == BundleLocation::Bucket
            && outage.open_finding(&state).is_none()
            && state.objects_to_delete().next().is_some();
        let due = error.filter(|_| is_unreported).map(|error| {
            let message = format!(
                "cannot update the catalog, so pruned objects are not deleted: {}. If the bucket \
                 is full, add space",
                error.message()
            );
            finding.raise_as(Severity::Warning, finding_text(message))
        });
        if let Some(command) = finding.reconcile(&state, due) {
            self.record_finding(command).await;
        }
    }

    /// Records a cluster's newest backup in the catalog. The backup is committed already, so a failure
    /// only raises a finding, which makes the leader retry.
    pub(crate) async fn write_head_record(&self, view: &AppliedStateView, cluster: ClusterId) {
        let (state, index) = (view.state.clone(), view.applied);
        if state.location().to != BundleLocation::Bucket || state.level() < CATALOG_LEVEL {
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
        let finding = FindingHandle::of_cluster(&CATALOG_BEHIND, cluster);
        let due = finding.raise_as(Severity::Info, behind_message(&error));
        let command = finding.reconcile(&self.inner.raft.local().state, Some(due));
        if let Some(command) = command.filter(|_| view.state.level() >= BUCKET_CHECKS_LEVEL) {
            self.record_finding(command).await;
        }
    }

    /// Writes a full record of every cluster. A move to the bucket needs them before it finishes,
    /// because a recovery finds neither the earlier backups nor their new objects without them.
    pub(crate) async fn write_full_records(&self, view: &AppliedStateView) -> Result<(), ApiError> {
        if view.state.level() < CATALOG_LEVEL {
            return Ok(());
        }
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
            let parse = |path: &str| path.split_once('/')?.1.parse().ok();
            let mut names: Vec<RecordName> =
                listed.iter().filter_map(|object| parse(&object.name)).collect();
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

fn behind_message(cause: &str) -> String {
    finding_text(format!("the newest backup cannot be found in the bucket's catalog: {cause}"))
}

/// Writes a record and reads it back, except that the leader reads new head records. Returns its
/// name and size.
///
/// A fleet that was rolled back reuses log indexes, so the name may belong to a record of its other
/// history. That record stays, and this one takes the next index.
fn write(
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

fn delete(inner: &BundleManagerInner, names: &[RecordName]) -> Result<(), ApiError> {
    if names.is_empty() {
        return Ok(());
    }
    let bucket = inner.bucket_for_deletes()?;
    names.iter().try_for_each(|name| bucket.delete(&path(*name)).map_err(|error| failed(&error)))
}

pub(crate) fn bucket(inner: &BundleManagerInner) -> Result<Bucket, ApiError> {
    Ok(inner.objects(LogIndex::new(0))?.bucket().clone())
}

fn path(name: RecordName) -> String {
    format!("{DIRECTORY}/{name}")
}

pub(crate) fn failed(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Unavailable, error_chain(error))
}
