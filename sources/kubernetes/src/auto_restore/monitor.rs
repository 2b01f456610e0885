//! Monitors one controller (a Deployment or StatefulSet), reports findings, and restores its
//! objects if it restarts without them. It sends no requests to a cluster in which nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use backup::source::{BackupListener, GuardContext, GuardError, GuardHost, SourceGuard};
use futures::FutureExt;
use proto::env::{BoxFuture, Env};
use proto::v1;
use proto_types::{Code, FindingKind, Sequence};
use serde_json::Value;

use super::backup_coverage::CoverageTracker;
use super::findings;
use super::health::{self, ControllerHealth, ControllerIssue, PersistedHealth};
use super::high_availability::{self, ControllerEnvironment};
use super::history_search::{self, ControllerHistorySearch, HistoryVerdict, PreviousFindings};
use super::internal_state::{InternalState, StateProbe};
use super::run::{self, AutoRestoreError, AutoRestoreSummary};
use super::skipped_backups::SkippedBackups;
use super::unfinished::{RestoreJournal, UnfinishedRestore};
use super::workload_watch::{self, SharedObservation, WorkloadObservation};
use crate::backup::change_watcher::mirror_of;
use crate::backup::mirror::ClusterMirror;
use crate::finding_kinds::CONTROLLER_EMPTY;
use crate::{AutoRestore, KubeConnection, KubernetesConfig, MonitoredController, ObjectPresence};

/// Initial retry delay after a failed restore. It doubles on each failure.
const RETRY_MILLIS: u64 = 30_000;
const RETRY_MAX_MILLIS: u64 = 15 * 60_000;
/// Retry delay after the controller's history could not be read from the coordinators.
const HISTORY_RETRY_MILLIS: u64 = 5_000;
/// File that records why the last restore failed. It names objects, so it stays on this machine
/// (invariant K1).
const UNRESTORED_FILE: &str = "unrestored.txt";

/// Monitors one controller.
struct ControllerGuard {
    source: String,
    connection: KubeConnection,
    controller: MonitoredController,
    state_dir: PathBuf,
    env: Env,
    place: StateLocation,
    seen: SharedObservation,
    memory: ControllerHealth,
    /// The controller's state in recent backups.
    record: Arc<CoverageTracker>,
    issue: Option<ControllerIssue>,
    /// A restore that was started and has not completed.
    unfinished: Option<UnfinishedRestore>,
    /// The backups that the latest restore skipped when it began.
    skipped: Option<SkippedBackups>,
    failures: RestoreBackoff,
    /// If no state was persisted, the earliest time to query the coordinators for history. `None`
    /// once that is done.
    recall_at: Option<u64>,
}

/// Backoff state for consecutive restore failures.
#[derive(Default)]
struct RestoreBackoff {
    last: Option<(Sequence, Code)>,
    pause_millis: u64,
    /// The earliest time of the next attempt.
    again: u64,
}

/// Where a controller keeps its state.
enum StateLocation {
    /// In Kubernetes objects tracked by the mirror. The last result is cached with the mirror's
    /// change marker.
    Objects(Arc<ClusterMirror>, Option<((u64, bool), ObjectPresence)>),
    /// Inside the controller.
    Own(Arc<dyn InternalState>, StateProbe),
}

impl StateLocation {
    fn own(&self) -> Option<Arc<dyn InternalState>> {
        match self {
            Self::Objects(..) => None,
            Self::Own(state, _) => Some(state.clone()),
        }
    }
}

/// Creates a guard for each controller in the source's configuration. Blocking.
pub(crate) fn guards(
    kubernetes: &KubernetesConfig,
    watch: &GuardContext<'_>,
) -> Vec<Box<dyn SourceGuard>> {
    let Some(mirror) = watch.follower.and_then(mirror_of) else { return Vec::new() };
    let mut begun = unfinished_restores(&kubernetes.controllers, watch);
    let guard = |controller: &MonitoredController| {
        let place = StateLocation::Objects(mirror.clone(), None);
        Box::new(ControllerGuard::new(controller, &kubernetes.connection, place, &mut begun, watch))
            as Box<dyn SourceGuard>
    };
    kubernetes.controllers.iter().map(guard).collect()
}

/// Creates the guard for a controller whose state is backed up by a source of another kind.
/// Blocking.
pub fn for_internal_state(
    controller: &MonitoredController,
    connection: &KubeConnection,
    state: Arc<dyn InternalState>,
    watch: &GuardContext<'_>,
) -> Box<dyn SourceGuard> {
    let (answer, mut begun) =
        (StateProbe::default(), unfinished_restores(std::slice::from_ref(controller), watch));
    let place = StateLocation::Own(state.clone(), answer.clone());
    let guard = ControllerGuard::new(controller, connection, place, &mut begun, watch);
    let asking =
        watch.stop.clone().run_until_cancelled_owned(answer.run(state, guard.seen.clone()));
    watch.env.spawn.task("query a controller", Box::pin(asking.map(drop)));
    Box::new(guard)
}

/// Loads the restores that were in progress when the agent stopped, so that they can resume.
fn unfinished_restores(
    controllers: &[MonitoredController],
    watch: &GuardContext<'_>,
) -> BTreeMap<String, UnfinishedRestore> {
    let restored = controllers.iter().filter(|of| of.auto_restore == AutoRestore::OnEmpty);
    let labels: BTreeSet<String> =
        restored.map(|of| format!("{}/{}", watch.source, of.name)).collect();
    RestoreJournal::at(watch.state_dir).for_source(watch.source, &labels)
}

impl SourceGuard for ControllerGuard {
    fn label(&self) -> String {
        format!("{}/{}", self.source, self.controller.name)
    }

    fn listener(&self) -> Arc<dyn BackupListener> {
        self.record.clone()
    }

    fn current_findings(&mut self, now: u64) -> Vec<v1::Finding> {
        let holding = self.record.get();
        match holding.backup {
            Some((backup, objects)) if holding.exported == Some(backup) => {
                self.memory.record_export(now, backup, objects);
            }
            Some((backup, objects)) => self.memory.record_backup(now, backup, objects),
            None => {}
        }
        // An unknown state must not be mistaken for a stopped workload.
        let Some(WorkloadObservation { workload, nodes }) = self.seen.get() else {
            self.issue = None;
            self.memory.record_unobserved(now);
            return Vec::new();
        };
        let objects = self.objects();
        let replicas = workload.as_ref().map(|workload| (workload.desired, workload.ready));
        self.issue = self.memory.observe(now, health::ControllerObservation { replicas, objects });
        let label = self.label();
        let is_automatic = self.controller.auto_restore == AutoRestore::OnEmpty;
        let flag = self.place.own().map(|own| own.restore_flag());
        let issue = self.issue.map(|issue| findings::for_issue(issue, &label, is_automatic, flag));
        let mut findings: Vec<v1::Finding> = issue.into_iter().collect();
        if let Some((backup, code)) = self.failures.last {
            findings.push(findings::not_restored(&label, backup, code.as_str(), flag));
        }
        if let Some(workload) = &workload {
            let init_config = self.controller.init_config.as_ref();
            let around = ControllerEnvironment {
                nodes,
                init_config: match &self.place {
                    StateLocation::Objects(mirror, _) => {
                        init_config.and_then(|name| mirror.has(name))
                    }
                    StateLocation::Own(..) => holding.init_config,
                },
                is_restored: is_automatic && flag.is_some(),
                key_secret: holding.key_secret,
            };
            let weak = high_availability::weaknesses(workload, around);
            findings.extend(weak.into_iter().map(|weak| findings::for_weakness(weak, &label)));
        }
        findings
    }

    fn kinds(&self) -> &'static [&'static FindingKind] {
        &findings::KINDS
    }

    fn is_unsure(&self, now: u64, kind: &str) -> bool {
        let is_unknown = self.seen.get().is_none() || self.memory.is_undecided(now);
        let is_of_objects = kind == CONTROLLER_EMPTY.name && self.memory.is_unsure_of_objects(now);
        let is_unread = self.recall_at.is_some()
            && self.record.get().newest.is_some()
            && history_search::HISTORY_FINDING_KINDS.iter().any(|known| known.name == kind);
        findings::KINDS.iter().any(|known| known.name == kind) && is_unknown
            || is_of_objects
            || is_unread
    }

    fn backups_to_hold(&self) -> Vec<(Sequence, u64)> {
        let unfinished = self.unfinished.iter().flat_map(|begun| [begun.backup, begun.safety]);
        let unfinished = unfinished.map(|backup| (backup, health::HOLD_MILLIS));
        unfinished.chain(self.memory.backup_to_hold(self.record.get().newest)).collect()
    }

    fn persistent_state(&self) -> Value {
        if self.recall_at.is_some() {
            // Persist nothing, so that the next agent also queries the history.
            return Value::Null;
        }
        let key_secret = self.record.get().key_secret == Some(true);
        let kept = health::PersistedHealth { key_secret, ..self.memory.persisted() };
        serde_json::to_value(kept).unwrap_or_default()
    }

    fn act<'a>(
        &'a mut self,
        service: &'a Arc<dyn GuardHost>,
    ) -> BoxFuture<'a, Result<(), GuardError>> {
        Box::pin(async move {
            self.read_history_if_due(service).await;
            self.restore_if_due(service).await
        })
    }
}

impl ControllerGuard {
    fn new(
        controller: &MonitoredController,
        connection: &KubeConnection,
        place: StateLocation,
        begun: &mut BTreeMap<String, UnfinishedRestore>,
        watch: &GuardContext<'_>,
    ) -> Self {
        let (seen, label) =
            (SharedObservation::default(), format!("{}/{}", watch.source, controller.name));
        let (clock, stop) = (watch.env.clock.clone(), watch.stop.clone());
        let workload = controller.workload.clone();
        let task =
            workload_watch::watch_workload(connection.clone(), workload, seen.clone(), clock, stop);
        watch.env.spawn.task("watch a controller", Box::pin(task));
        let kept = watch.notes.get(&label).cloned();
        let kept = kept.and_then(|notes| serde_json::from_value::<PersistedHealth>(notes).ok());
        let recall_at = kept.is_none().then_some(0);
        let kept = kept.unwrap_or_default();
        Self {
            source: watch.source.to_owned(),
            connection: connection.clone(),
            controller: controller.clone(),
            state_dir: watch.state_dir.to_owned(),
            env: watch.env.clone(),
            seen,
            memory: ControllerHealth::new(kept),
            record: Arc::new(CoverageTracker::new(
                watch.source,
                controller,
                place.own(),
                kept.key_secret,
            )),
            place,
            issue: None,
            unfinished: begun.remove(&label),
            skipped: None,
            failures: RestoreBackoff::default(),
            recall_at,
        }
    }

    /// Returns the state of the controller's objects. The mirror is searched again only after a
    /// change.
    fn objects(&mut self) -> ObjectPresence {
        match &mut self.place {
            StateLocation::Objects(mirror, Some((known, objects)))
                if *known == mirror.change_marker() =>
            {
                *objects
            }
            StateLocation::Objects(mirror, found) => {
                found.insert((mirror.change_marker(), mirror.objects(&self.controller))).1
            }
            StateLocation::Own(_, answer) => {
                let objects = answer.get(&self.seen);
                if objects == ObjectPresence::Empty {
                    self.memory.record_failure();
                }
                objects
            }
        }
    }

    /// Recovers the previous agent's knowledge of the controller from the coordinators, if that is
    /// due.
    async fn read_history_if_due(&mut self, service: &Arc<dyn GuardHost>) {
        let is_due = self.recall_at.is_some_and(|at| self.env.clock.elapsed_millis() >= at);
        let Some(newest) = self.record.get().newest.filter(|_| is_due) else { return };
        let again = match self.read_history(service, newest).await {
            Ok(is_done) => !is_done,
            Err(error) => {
                let (controller, code) = (self.label(), error.code());
                tracing::warn!(controller, %code, "cannot read older backups for the controller");
                code.is_retryable() && code != Code::BundleNotFound
            }
        };
        self.recall_at = again.then(|| self.env.clock.elapsed_millis() + HISTORY_RETRY_MILLIS);
        // The next check reevaluates the earlier observation.
        self.issue = self.issue.filter(|issue| !matches!(issue, ControllerIssue::Empty(_)));
    }

    /// Searches the backup history and returns whether the search is complete.
    async fn read_history(
        &mut self,
        service: &Arc<dyn GuardHost>,
        newest: Sequence,
    ) -> Result<bool, AutoRestoreError> {
        let (label, own) = (self.label(), self.place.own());
        if newest.get() == 1 || (own.is_none() && self.controller.objects.is_empty()) {
            return Ok(true);
        }
        let before = PreviousFindings::of(
            &service.list_open_findings().await.map_err(GuardError::from)?,
            &label,
        );
        let is_held = self.record.get().backup.is_some_and(|(backup, _)| backup >= newest);
        if is_held && before == PreviousFindings::default() {
            return Ok(true);
        }
        let Some(access) = service.access().await else { return Ok(false) };
        let now_ms = self.env.clock.now().as_millis();
        let search = ControllerHistorySearch::new(before, now_ms, own.is_some());
        let recalled =
            history_search::search_history(access, &self.env, self.record.clone(), newest, search)
                .await?;
        tracing::info!(event = "controller_recalled", controller = label, ?recalled);
        let flag = own.map(|own| own.restore_flag());
        let doubt = match recalled {
            HistoryVerdict::Nothing => None,
            HistoryVerdict::Wanted(backup, objects) => {
                self.memory.set_restore_backup(backup, objects);
                // Some objects were restored, and no restore is pending for the rest.
                let is_left = before.is_unfinished && is_held && self.unfinished.is_none();
                is_left.then(|| findings::needs_decision(&label, None, flag))
            }
            HistoryVerdict::InDoubt(backup) => {
                Some(findings::needs_decision(&label, Some(backup), flag))
            }
        };
        if let Some(finding) = doubt {
            service.raise(finding).await.map_err(GuardError::from)?;
        }
        Ok(true)
    }

    /// Restores the controller's objects if they are missing and `auto_restore` allows it, or
    /// resumes an unfinished restore.
    async fn restore_if_due(&mut self, service: &Arc<dyn GuardHost>) -> Result<(), GuardError> {
        let env = self.env.clone();
        let empty = match self.issue {
            Some(ControllerIssue::Empty(backup)) => Some(backup),
            Some(ControllerIssue::Missing | ControllerIssue::Stopped) | None => None,
        };
        if empty.is_none() && self.unfinished.is_none() {
            // If the controller turned out not to be empty, keep reporting the failure until its
            // state is confirmed.
            if self.place.own().is_none() || self.objects() == ObjectPresence::Held {
                self.failures = RestoreBackoff::default();
            }
            return Ok(());
        }
        // Until the history is read, the newest backup may be from after the loss.
        let is_due = self.recall_at.is_none()
            && self.memory.is_running()
            && env.clock.elapsed_millis() >= self.failures.again;
        if self.controller.auto_restore != AutoRestore::OnEmpty || !is_due {
            return Ok(());
        }
        if empty.is_none()
            && let Some(finding) = self.give_up().await
        {
            announce(service, finding).await;
            return Ok(());
        }
        let before = self.unfinished.clone();
        let (backup, unfinished) = match (empty, self.unfinished.take()) {
            (Some(backup), None) => (backup, None),
            (None, Some(mut unfinished)) => {
                unfinished.tries += 1;
                (unfinished.backup, Some(unfinished))
            }
            // Everything was lost again. Newer backups may contain only the partial result of the
            // unfinished restore.
            (Some(_), Some(unfinished)) => (unfinished.backup, None),
            (None, None) => return Ok(()),
        };
        self.skipped = self.skipped.filter(|_| before.is_some());
        let skipped = self.skipped_for(backup);
        self.skipped = Some(skipped);
        let label = self.label();
        tracing::warn!(controller = label, point = backup.get(), "controller_restore_begins");
        let work = run::AutoRestoreJob {
            service: service.clone(),
            env: env.clone(),
            source: self.source.clone(),
            connection: self.connection.clone(),
            own: self.place.own(),
            controller: self.controller.clone(),
            label: label.clone(),
            backup,
            unfinished,
            state_dir: self.state_dir.clone(),
        };
        let (result, unfinished) = work.restore().await;
        let done = result.as_ref().map(|done| (done.objects, done.mismatches, done.safety));
        service.record_restore(&label, backup, done.map_err(AutoRestoreError::code));
        if let Err(error) = &result {
            let (path, message) =
                (self.state_dir.join(UNRESTORED_FILE), format!("{label}: {error}\n"));
            let write = move || backup::files::replace(&path, message.as_bytes());
            if !matches!(env.blocking("save restore errors", write).await, Ok(Ok(()))) {
                tracing::warn!("cannot save the restore errors");
            }
        }
        let pause_millis = (self.failures.pause_millis * 2).clamp(RETRY_MILLIS, RETRY_MAX_MILLIS);
        // Also wait after a successful restore, because watch events arrive with a delay.
        let again = env.clock.elapsed_millis() + pause_millis;
        let last = result.as_ref().err().map(|error| (backup, error.code()));
        self.failures = RestoreBackoff { last, pause_millis, again };
        // A conflict means that the controller has state again, which must not be overwritten.
        let is_own = self.place.own().is_some();
        let should_continue = last.is_some_and(|(_, code)| !is_own || code != Code::Conflict);
        self.unfinished = unfinished.or_else(|| before.filter(|_| should_continue));
        match result {
            Ok(AutoRestoreSummary { objects, mismatches, safety }) => {
                let finding = match is_own {
                    true => findings::state_restored(&label, mismatches, backup),
                    false => findings::restored(&label, objects, mismatches, backup, safety),
                };
                announce(service, skipped.add_to(finding)).await;
                Ok(())
            }
            // A newer agent is active for the cluster.
            Err(AutoRestoreError::Backup(error)) if error.code() == Code::StaleEpoch => Err(error),
            Err(_) => Ok(()),
        }
    }

    /// Returns the backups that a restore from `backup` skips.
    fn skipped_for(&self, backup: Sequence) -> SkippedBackups {
        let known = self.skipped.filter(|skipped| skipped.restored == backup);
        known.unwrap_or_else(|| {
            SkippedBackups::new(backup, self.memory.persisted(), self.record.get())
        })
    }

    /// Abandons a restore that has exhausted its attempts, and returns the finding to report.
    async fn give_up(&mut self) -> Option<v1::Finding> {
        let env = self.env.clone();
        let now_ms = env.clock.now().as_millis();
        let unfinished = self.unfinished.take_if(|unfinished| unfinished.is_exhausted(now_ms))?;
        let (begun, label) = (RestoreJournal::at(&self.state_dir), self.label());
        let ended = env.blocking("end a restore", move || begun.record(&label, None)).await;
        if !matches!(ended, Ok(Ok(()))) {
            tracing::warn!("cannot record that the restore was abandoned");
        }
        self.failures.last = None;
        let UnfinishedRestore { backup, safety, left, written, .. } = unfinished;
        let finding = match left {
            Some(left) => findings::restored(&self.label(), written, left.len(), backup, safety),
            None => findings::given_up(
                &self.label(),
                backup,
                safety,
                self.place.own().map(|own| own.restore_flag()),
            ),
        };
        Some(self.skipped_for(backup).add_to(finding))
    }
}

/// Reports a finding that a user must clear.
async fn announce(service: &Arc<dyn GuardHost>, finding: v1::Finding) {
    if let Err(error) = service.raise(finding).await {
        tracing::warn!(%error, "cannot report the completed restore");
    }
}
