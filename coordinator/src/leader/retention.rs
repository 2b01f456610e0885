//! Enforces retention on the leader: reads the retained backups back, and proposes to prune the
//! others. `apply` makes the final decision (invariant B2).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::{Cluster, Command, Outcome, SequenceRange, State};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::ApiError;
use proto_types::{BundleId, ClusterId, LogTime, Sequence};

use super::read_budget::ReadBudget;
use crate::raft::core_request;
use crate::service::ServiceContext;
use crate::telemetry;

/// The shortest time between two scans of all backups.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Scans take at most a twentieth of the time.
const IDLE_TO_SCAN_RATIO: u32 = 19;
/// Number of clusters processed concurrently. Commits queue behind their removals.
const CONCURRENT_CLUSTERS: usize = 4;
/// Number of times that the delay after failed read-backs doubles, up to about a minute.
const BACKOFF_STEPS_MAX: u32 = 7;
/// How often the newest backup is read back while it stays the newest, or is in an object store.
const RECHECK_MS: u64 = 3_600_000;

/// The leader's read-back state for one cluster.
#[derive(Debug, Clone, Copy)]
struct ReadBackProgress {
    budget: ReadBudget,
    /// The newest backup at the last read-back, if that one was intact.
    checked: Option<Sequence>,
    /// The monotonic time of the last read-back, or of the first scan.
    checked_ms: u64,
    /// Number of consecutive failed read-backs.
    failures: u32,
}

/// The next task for one cluster.
#[derive(Clone, Copy)]
enum RetentionTask {
    Prune,
    /// Reads the newest backup back, so that `status` learns of damage long before the next scrub.
    CheckNewest,
}

/// The times that decide which task is due.
#[derive(Clone, Copy)]
struct RetentionTimes {
    log: LogTime,
    monotonic_ms: u64,
    grace_ms: u64,
    /// The delay between a successful read-back and that of a newer backup.
    newer_ms: u64,
}

fn next_task(
    state: &State,
    cluster: &Cluster,
    progress: ReadBackProgress,
    now: RetentionTimes,
) -> Option<RetentionTask> {
    let since_check_ms = now.monotonic_ms.saturating_sub(progress.checked_ms);
    if progress.failures > 0 && since_check_ms < 500 << progress.failures.min(BACKOFF_STEPS_MAX) {
        return None;
    }
    if progress.budget.allows_pruning(now.monotonic_ms)
        && state.removal_due(cluster, now.log, now.grace_ms).is_some()
    {
        return Some(RetentionTask::Prune);
    }
    let newest = state.newest_backup(&cluster.id)?.sequence;
    let interval_ms = match progress.checked {
        Some(checked) if checked == newest => RECHECK_MS,
        Some(_) => now.newer_ms,
        None => now.grace_ms,
    };
    let is_due = since_check_ms >= interval_ms;
    (is_due && progress.budget.allows_checking(now.monotonic_ms))
        .then_some(RetentionTask::CheckNewest)
}

/// Runs the due tasks of all clusters whenever this coordinator is the leader, until the future is
/// dropped. A cluster with a slow read-back does not delay the others.
pub(crate) async fn enforce(shared: &ServiceContext) {
    let mut progress: BTreeMap<ClusterId, ReadBackProgress> = BTreeMap::new();
    let mut queue: Vec<(ClusterId, RetentionTask)> = Vec::new();
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut next_scan = tokio::time::Instant::now() + SCAN_INTERVAL_MIN;
    loop {
        while running.len() < CONCURRENT_CLUSTERS
            && let Some((cluster, task)) = queue.pop()
        {
            if let Some(progress) = progress.get(&cluster).copied() {
                busy.insert(cluster);
                running.push(ClusterWork { shared, cluster, progress }.run(task));
            }
        }
        tokio::select! {
            biased;
            Some(work) = running.next() => {
                busy.remove(&work.cluster);
                progress.insert(work.cluster, work.progress);
            }
            () = tokio::time::sleep_until(next_scan), if queue.is_empty() => {
                let began = tokio::time::Instant::now();
                queue = scan(shared, &mut progress).await;
                queue.retain(|(cluster, _)| !busy.contains(cluster));
                next_scan = tokio::time::Instant::now() + SCAN_INTERVAL_MIN.max(began.elapsed() * IDLE_TO_SCAN_RATIO);
            }
        }
    }
}

/// Finds the next task of every cluster.
async fn scan(
    shared: &ServiceContext,
    progress: &mut BTreeMap<ClusterId, ReadBackProgress>,
) -> Vec<(ClusterId, RetentionTask)> {
    let state = shared.raft.local().state;
    if !shared.raft.status().is_leader || state.time_is_frozen() {
        return Vec::new();
    }
    let now = times(shared).await;
    let new = ReadBackProgress {
        budget: ReadBudget::default(),
        checked: None,
        checked_ms: now.monotonic_ms,
        failures: 0,
    };
    let known = |id| progress.get(&id).copied().unwrap_or(new);
    *progress = state.clusters().map(|cluster| (cluster.id, known(cluster.id))).collect();
    let progress = progress.clone();
    let tasks = shared.env.blocking("scan-backups", move || {
        let task =
            |(id, progress)| Some((id, next_task(&state, state.cluster(&id)?, progress, now)?));
        progress.into_iter().filter_map(task).collect()
    });
    tasks.await.unwrap_or_default()
}

async fn times(shared: &ServiceContext) -> RetentionTimes {
    let grace_ms = shared.config.retention.grace_seconds.saturating_mul(1000);
    RetentionTimes {
        log: shared.raft.log_time_now().await,
        monotonic_ms: shared.env.clock.elapsed_millis(),
        grace_ms,
        newer_ms: if shared.bundle_manager.uses_object_store() { RECHECK_MS } else { grace_ms },
    }
}

/// Runs one task of one cluster.
struct ClusterWork<'a> {
    shared: &'a ServiceContext,
    cluster: ClusterId,
    progress: ReadBackProgress,
}

impl ClusterWork<'_> {
    async fn run(mut self, task: RetentionTask) -> Self {
        let result = match task {
            RetentionTask::Prune => self.prune().await,
            RetentionTask::CheckNewest => self.check_newest().await,
        };
        if let Err(error) = result {
            tracing::debug!(cluster = %self.cluster, %error, "retention task failed; retrying later");
        }
        self
    }

    async fn check_newest(&mut self) -> Result<(), ApiError> {
        let state = self.shared.raft.local().state;
        let Some(newest) = state.newest_backup(&self.cluster) else { return Ok(()) };
        let run = SequenceRange { first: newest.sequence, last: newest.sequence };
        self.read_back(&state, &[run], &mut BTreeSet::new()).await.map(drop)
    }

    /// Prunes every backup that is due, in as many log entries as it takes.
    async fn prune(&mut self) -> Result<(), ApiError> {
        let (raft, cluster) = (&self.shared.raft, self.cluster);
        let now = times(self.shared).await;
        let mut intact = BTreeSet::new();
        while !raft.is_gc_paused() {
            let state = raft.local().state;
            // Pruned numbers would hide that the catalog has other backups under them.
            let bundle_manager = &self.shared.bundle_manager;
            if !bundle_manager.knows_catalog_of(&state, cluster) {
                break;
            }
            let copy = state.clone();
            let due = move || copy.removal_due(copy.cluster(&cluster)?, now.log, now.grace_ms);
            let Ok(Some(removal)) = self.shared.env.blocking("scan-backups", due).await else {
                break;
            };
            if !self.read_back(&state, &removal.verified, &mut intact).await? {
                break;
            }
            match raft.propose_here(core_request(None, Command::RemoveBackups(removal))).await? {
                (Outcome::BackupsRemoved { removed }, index) if removed > 0 => {
                    telemetry::backups_removed(cluster, removed);
                    raft.applied(index).await?;
                }
                _ => break,
            }
        }
        Ok(())
    }

    /// Returns whether every bundle of these backups has an intact copy. Skips the bundles in
    /// `intact`, and adds those that it verifies.
    async fn read_back(
        &mut self,
        state: &State,
        backups: &[SequenceRange],
        intact: &mut BTreeSet<BundleId>,
    ) -> Result<bool, ApiError> {
        let (clock, cluster) = (&self.shared.env.clock, self.cluster);
        (self.progress.checked, self.progress.checked_ms) = (None, clock.elapsed_millis());
        self.progress.failures = self.progress.failures.saturating_add(1);
        let (copy, backups) = (state.clone(), backups.to_vec());
        let bundles = move || copy.bundles_to_verify(&cluster, &backups);
        let Ok(bundles) = self.shared.env.blocking("scan-backups", bundles).await else {
            return Ok(false);
        };
        for bundle in bundles {
            let Some(row) = state.bundle(&bundle).filter(|_| !intact.contains(&bundle)) else {
                continue;
            };
            if !self.shared.raft.status().is_leader {
                return Ok(false);
            }
            let is_intact = self.shared.bundle_manager.read_back(bundle).await?;
            self.progress.budget.spend(
                clock.elapsed_millis(),
                row.facts.bytes,
                row.object.is_some(),
            );
            if !is_intact {
                tracing::warn!(%cluster, %bundle, "pruning is postponed: a retained backup has a bundle with no intact copy");
                return Ok(false);
            }
            intact.insert(bundle);
            let pause_us =
                row.facts.bytes * 1_000_000 / self.shared.config.scrub.bytes_per_second.max(1);
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
        }
        self.progress.checked = state.newest_backup(&cluster).map(|backup| backup.sequence);
        self.progress.failures = 0;
        Ok(true)
    }
}
