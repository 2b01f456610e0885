//! Keeps one intact full record per cluster in the bucket catalog, on the leader (decision 0030).
//!
//! It deletes only records that [`super::catalog_check`] has compared with the state.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering;

use coordinator_core::finding_kinds::{BUCKET_UNREACHABLE, CATALOG_BEHIND};
use coordinator_core::{
    BackupRow, BundleLocation, Cluster, FindingHandle, FindingScope, PrincipalId, RecordExtent,
    RecordName, State,
};
use futures::StreamExt;
use proto::ApiError;
use proto_types::{BundleId, ClusterId, LogIndex, Sequence, Severity};

use super::catalog::{
    AHEAD_RELIST_MS, BACKOFF, CONCURRENT_CLUSTERS, POLL_INTERVAL, RELIST_MS, REWRITE_MS,
    behind_message, delete, write,
};
use super::{RecheckTimer, finding_text};
use crate::bundle_manager::BundleManager;
use crate::state::applied::AppliedStateView;

/// Number of head records that wait for the hourly check in an object store.
const HEADS_MAX: usize = 16;
/// How long the catalog may lack a cluster's newest backup before that is critical.
const BEHIND_MS: u64 = 60_000;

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
        for backup in state.backups(&cluster.id) {
            if backup.sequence <= head {
                (backup.sequence.get(), backup.committed.as_millis()).hash(&mut routine);
            }
            if std::mem::replace(&mut wraps, backup.wraps) != wraps {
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
    fn successors<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a BackupRow> {
        state.backups(&self.name.cluster).rev().take_while(|it| it.sequence > self.name.head)
    }

    /// Returns whether a few new backups, which have head records, are the only changes since.
    fn lacks_only_heads(&self, state: &State, cluster: &Cluster) -> bool {
        self.successors(state).nth(HEADS_MAX).is_none()
            && self.successors(state).all(|it| state.backup(&cluster.id, it.parent).is_some())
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
pub(crate) async fn maintain(bundle_manager: &BundleManager) {
    let mut sync = CatalogSync::default();
    let mut has_failed = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = bundle_manager.inner.raft.local();
        let (state, location) = (&view.state, view.state.location());
        let was_used = location.changed.get() != 0;
        // A new fleet may await its restore.
        if bundle_manager.inner.bucket.is_none()
            || !bundle_manager.inner.raft.status().is_leader
            || (!was_used && state.clusters().next().is_none())
            || bundle_manager.require_not_superseded().is_err()
        {
            sync = CatalogSync::default();
            continue;
        }
        let is_written = was_used && location.settled;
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
        for cluster in state.clusters() {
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
        let keeps_heads = !inner.is_directory();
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
            if last.is_none() && self.written.contains_key(&id)
                || own.iter().any(|it| it.generation == generation && checks.is_damaged(it))
            {
                tracing::warn!(event = "catalog_damaged", cluster = %id, "catalog records were overwritten or deleted; check who can write to the bucket");
            }
            let is_unlisted = |backup: &&BackupRow| {
                let mut candidates = if errors.contains_key(&id) { &listed } else { &own }.iter();
                !candidates.any(|name| name.head == backup.sequence && !checks.is_damaged(name))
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
                lacking.push(state.newest_backup(&id).filter(is_unlisted).map(|_| id));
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
}
