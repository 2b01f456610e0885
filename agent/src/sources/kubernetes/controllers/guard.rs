//! The guard for one controller. It reports findings, and restores the controller's objects if the
//! controller restarts without them. It sends no requests to a cluster in which nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use proto::env::{BoxFuture, Env};
use proto::v1;
use proto_types::{Code, FindingKind, Sequence};
use serde_json::Value;

use super::follow::{self, Seen, Sight};
use super::holding::Record;
use super::own::{Answer, OwnState};
use super::posture::{self, Surroundings};
use super::recall::{self, Recalled, Search, Told};
use super::restoring::{self, Restored, RestoringError};
use super::standing::{self, Kept, Memory, Objects, Trouble};
use super::unfinished::{Begun, Unfinished};
use super::{AutoRestore, Controller, told};
use crate::backup::BackupError;
use crate::kubernetes::config::mirror_of;
use crate::kubernetes::finding_kinds::CONTROLLER_EMPTY;
use crate::kubernetes::{Connection, KubernetesConfig, Mirror};
use crate::local::Local;
use crate::sources::{Guard, Listener, Watch};

/// Initial retry delay after a failed restore. It doubles on each failure.
const AGAIN_MILLIS: u64 = 30_000;
const AGAIN_MAX_MILLIS: u64 = 15 * 60_000;
/// Retry delay after the controller's history could not be read from the coordinators.
const RECALL_AGAIN_MILLIS: u64 = 5_000;
/// File that records why the last restore failed. It names objects, so it stays on this machine
/// (invariant K1).
const UNRESTORED_FILE: &str = "unrestored.txt";

/// Monitors one controller.
struct ControllerGuard {
    source: String,
    connection: Connection,
    controller: Controller,
    state_dir: PathBuf,
    env: Env,
    place: Place,
    seen: Seen,
    memory: Memory,
    /// The controller's state in recent backups.
    record: Arc<Record>,
    trouble: Option<Trouble>,
    /// A restore that was started and has not completed.
    unfinished: Option<Unfinished>,
    failures: Failures,
    /// If no state was persisted, the earliest time to query the coordinators for history. `None`
    /// once that is done.
    recall_at: Option<u64>,
}

/// Backoff state for consecutive restore failures.
#[derive(Default)]
struct Failures {
    last: Option<(Sequence, Code)>,
    pause_millis: u64,
    /// The earliest time of the next attempt.
    again: u64,
}

/// Where a controller keeps its state.
enum Place {
    /// In Kubernetes objects tracked by the mirror. The last result is cached with the mirror's
    /// change marker.
    Objects(Arc<Mirror>, Option<((u64, bool), Objects)>),
    /// Inside the controller.
    Own(Arc<dyn OwnState>, Answer),
}

impl Place {
    fn own(&self) -> Option<Arc<dyn OwnState>> {
        match self {
            Self::Objects(..) => None,
            Self::Own(state, _) => Some(state.clone()),
        }
    }
}

/// Creates a guard for each controller in the source's configuration. Blocking.
pub(crate) fn guards(kubernetes: &KubernetesConfig, watch: &Watch<'_>) -> Vec<Box<dyn Guard>> {
    let Some(mirror) = watch.follower.and_then(mirror_of) else { return Vec::new() };
    let mut begun = begun(&kubernetes.controllers, watch);
    let guard = |controller: &Controller| {
        let place = Place::Objects(mirror.clone(), None);
        Box::new(ControllerGuard::new(controller, &kubernetes.connection, place, &mut begun, watch))
            as Box<dyn Guard>
    };
    kubernetes.controllers.iter().map(guard).collect()
}

/// Creates the guard for a controller whose state is backed up by a source of another kind.
/// Blocking.
pub(crate) fn of_own_state(
    controller: &Controller,
    connection: &Connection,
    state: Arc<dyn OwnState>,
    watch: &Watch<'_>,
) -> Box<dyn Guard> {
    let (answer, mut begun) = (Answer::default(), begun(std::slice::from_ref(controller), watch));
    let place = Place::Own(state.clone(), answer.clone());
    let guard = ControllerGuard::new(controller, connection, place, &mut begun, watch);
    let asking =
        watch.stop.clone().run_until_cancelled_owned(answer.keep(state, guard.seen.clone()));
    watch.env.spawn.task("query a controller", Box::pin(asking.map(drop)));
    Box::new(guard)
}

/// Loads the restores that were in progress when the agent stopped, so that they can resume.
fn begun(controllers: &[Controller], watch: &Watch<'_>) -> BTreeMap<String, Unfinished> {
    let restored = controllers.iter().filter(|of| of.auto_restore == AutoRestore::OnEmpty);
    let labels: BTreeSet<String> =
        restored.map(|of| format!("{}/{}", watch.source, of.name)).collect();
    Begun::at(watch.state_dir).of(watch.source, &labels)
}

impl Guard for ControllerGuard {
    fn label(&self) -> String {
        format!("{}/{}", self.source, self.controller.name)
    }

    fn listener(&self) -> Arc<dyn Listener> {
        self.record.clone()
    }

    fn look(&mut self, now: u64) -> Vec<v1::Finding> {
        let holding = self.record.get();
        if let Some((point, objects)) = holding.point {
            self.memory.point_holds(now, point, objects);
        }
        // An unknown state must not be mistaken for a stopped workload.
        let Some(Sight { workload, nodes }) = self.seen.get() else {
            self.trouble = None;
            self.memory.is_unseen(now);
            return Vec::new();
        };
        let objects = self.objects();
        let replicas = workload.as_ref().map(|workload| (workload.desired, workload.ready));
        self.trouble = self.memory.look(now, standing::Seen { replicas, objects });
        let label = self.label();
        let restores = self.controller.auto_restore == AutoRestore::OnEmpty;
        let option = self.place.own().map(|own| own.option());
        let trouble =
            self.trouble.map(|trouble| told::of_trouble(trouble, &label, restores, option));
        let mut findings: Vec<v1::Finding> = trouble.into_iter().collect();
        if let Some((point, code)) = self.failures.last {
            findings.push(told::not_restored(&label, point, code.as_str(), option));
        }
        if let Some(workload) = &workload {
            let init_config = self.controller.init_config.as_ref();
            let around = Surroundings {
                nodes,
                init_config: match &self.place {
                    Place::Objects(mirror, _) => init_config.and_then(|name| mirror.has(name)),
                    Place::Own(..) => holding.init_config,
                },
                is_restored: restores && option.is_some(),
                key_secret: holding.key_secret,
            };
            let weak = posture::weaknesses(workload, around);
            findings.extend(weak.into_iter().map(|weak| told::of_weakness(weak, &label)));
        }
        findings
    }

    fn kinds(&self) -> &'static [&'static FindingKind] {
        &told::KINDS
    }

    fn is_unsure(&self, now: u64, kind: &str) -> bool {
        let is_unknown = self.seen.get().is_none() || self.memory.is_undecided(now);
        let is_of_objects = kind == CONTROLLER_EMPTY.name && self.memory.is_unsure_of_objects(now);
        let is_unread = self.recall_at.is_some()
            && self.record.get().newest.is_some()
            && recall::WITNESSES.iter().any(|known| known.name == kind);
        told::KINDS.iter().any(|known| known.name == kind) && is_unknown
            || is_of_objects
            || is_unread
    }

    fn wanted(&self) -> Vec<(Sequence, u64)> {
        let unfinished = self.unfinished.iter().flat_map(|begun| [begun.point, begun.safety]);
        let unfinished = unfinished.map(|point| (point, standing::HOLD_MILLIS));
        unfinished.chain(self.memory.wanted(self.record.get().newest)).collect()
    }

    fn notes(&self) -> Value {
        if self.recall_at.is_some() {
            // Persist nothing, so that the next agent also queries the history.
            return Value::Null;
        }
        let key_secret = self.record.get().key_secret == Some(true);
        let kept = standing::Kept { key_secret, ..self.memory.kept() };
        serde_json::to_value(kept).unwrap_or_default()
    }

    fn act<'a>(&'a mut self, service: &'a Local) -> BoxFuture<'a, Result<(), BackupError>> {
        Box::pin(async move {
            self.recall_if_due(service).await;
            self.restore_if_due(service).await
        })
    }
}

impl ControllerGuard {
    fn new(
        controller: &Controller,
        connection: &Connection,
        place: Place,
        begun: &mut BTreeMap<String, Unfinished>,
        watch: &Watch<'_>,
    ) -> Self {
        let (seen, label) = (Seen::default(), format!("{}/{}", watch.source, controller.name));
        let (clock, stop) = (watch.env.clock.clone(), watch.stop.clone());
        let workload = controller.workload.clone();
        let task = follow::follow(connection.clone(), workload, seen.clone(), clock, stop);
        watch.env.spawn.task("watch a controller", Box::pin(task));
        let kept = watch.notes.get(&label).cloned();
        let kept = kept.and_then(|notes| serde_json::from_value::<Kept>(notes).ok());
        let recall_at = kept.is_none().then_some(0);
        let kept = kept.unwrap_or_default();
        Self {
            source: watch.source.to_owned(),
            connection: connection.clone(),
            controller: controller.clone(),
            state_dir: watch.state_dir.to_owned(),
            env: watch.env.clone(),
            seen,
            memory: Memory::new(kept),
            record: Arc::new(Record::new(watch.source, controller, place.own(), kept.key_secret)),
            place,
            trouble: None,
            unfinished: begun.remove(&label),
            failures: Failures::default(),
            recall_at,
        }
    }

    /// Returns the state of the controller's objects. The mirror is searched again only after a
    /// change.
    fn objects(&mut self) -> Objects {
        match &mut self.place {
            Place::Objects(mirror, Some((known, objects))) if *known == mirror.mark() => *objects,
            Place::Objects(mirror, found) => {
                found.insert((mirror.mark(), mirror.objects(&self.controller))).1
            }
            Place::Own(_, answer) => {
                let objects = answer.get(&self.seen);
                if objects == Objects::Empty {
                    self.memory.has_fallen();
                }
                objects
            }
        }
    }

    /// Recovers the previous agent's knowledge of the controller from the coordinators, if that is
    /// due.
    async fn recall_if_due(&mut self, service: &Local) {
        let is_due = self.recall_at.is_some_and(|at| self.env.clock.elapsed_millis() >= at);
        let Some(newest) = self.record.get().newest.filter(|_| is_due) else { return };
        let again = match self.recall(service, newest).await {
            Ok(is_done) => !is_done,
            Err(error) => {
                let (controller, code) = (self.label(), error.code());
                tracing::warn!(controller, %code, "cannot read older backups for the controller");
                code.is_retryable() && code != Code::BundleNotFound
            }
        };
        self.recall_at = again.then(|| self.env.clock.elapsed_millis() + RECALL_AGAIN_MILLIS);
        // The next check reevaluates the earlier observation.
        self.trouble = self.trouble.filter(|trouble| !matches!(trouble, Trouble::Empty(_)));
    }

    /// Searches the backup history and returns whether the search is complete.
    async fn recall(&mut self, service: &Local, newest: Sequence) -> Result<bool, RestoringError> {
        let (label, own) = (self.label(), self.place.own());
        if newest.get() == 1 || (own.is_none() && self.controller.objects.is_empty()) {
            return Ok(true);
        }
        let before = Told::of(&service.standing().await.map_err(BackupError::from)?, &label);
        let is_held = self.record.get().point.is_some_and(|(point, _)| point >= newest);
        if is_held && before == Told::default() {
            return Ok(true);
        }
        let Some(access) = service.access().await else { return Ok(false) };
        let search = Search::new(before, self.env.clock.now().as_millis());
        let recalled =
            recall::recall(access, &self.env, self.record.clone(), newest, search).await?;
        tracing::info!(event = "controller_recalled", controller = label, ?recalled);
        let option = own.map(|own| own.option());
        let doubt = match recalled {
            Recalled::Nothing => None,
            Recalled::Wanted(point, objects) => {
                self.memory.recall(point, objects);
                // Some objects were restored, and no restore is pending for the rest.
                let is_left = before.is_unfinished && is_held && self.unfinished.is_none();
                is_left.then(|| told::in_doubt(&label, None, option))
            }
            Recalled::InDoubt(point) => Some(told::in_doubt(&label, Some(point), option)),
        };
        if let Some(finding) = doubt {
            service.tell((vec![finding], Vec::new())).await.map_err(BackupError::from)?;
        }
        Ok(true)
    }

    /// Restores the controller's objects if they are missing and `auto_restore` allows it, or
    /// resumes an unfinished restore.
    async fn restore_if_due(&mut self, service: &Local) -> Result<(), BackupError> {
        let env = self.env.clone();
        let empty = match self.trouble {
            Some(Trouble::Empty(point)) => Some(point),
            Some(Trouble::Missing | Trouble::Stopped) | None => None,
        };
        if empty.is_none() && self.unfinished.is_none() {
            // If the controller turned out not to be empty, keep reporting the failure until its
            // state is confirmed.
            if self.place.own().is_none() || self.objects() == Objects::Held {
                self.failures = Failures::default();
            }
            return Ok(());
        }
        // Until the history is read, the newest backup may be from after the loss.
        let is_due = self.recall_at.is_none()
            && self.memory.runs()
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
        let (point, unfinished) = match (empty, self.unfinished.take()) {
            (Some(point), None) => (point, None),
            (None, Some(mut unfinished)) => {
                unfinished.tries += 1;
                (unfinished.point, Some(unfinished))
            }
            // Everything was lost again. Newer backups may contain only the partial result of the
            // unfinished restore.
            (Some(_), Some(unfinished)) => (unfinished.point, None),
            (None, None) => return Ok(()),
        };
        let label = self.label();
        crate::telemetry::controller_restore_begins(&label, point);
        let work = restoring::Work {
            service: service.clone(),
            env: env.clone(),
            source: self.source.clone(),
            connection: self.connection.clone(),
            own: self.place.own(),
            controller: self.controller.clone(),
            label: label.clone(),
            point,
            unfinished,
            state_dir: self.state_dir.clone(),
        };
        let (result, unfinished) = work.restore().await;
        let done = result.as_ref().map(|done| (done.objects, done.unlike, done.safety));
        crate::telemetry::controller_restored(&label, point, done.map_err(RestoringError::code));
        if let Err(error) = &result {
            let (path, words) =
                (self.state_dir.join(UNRESTORED_FILE), format!("{label}: {error}\n"));
            let write = move || crate::home::replace(&path, words.as_bytes());
            if !matches!(env.blocking("save restore errors", write).await, Ok(Ok(()))) {
                tracing::warn!("cannot save the restore errors");
            }
        }
        let pause_millis = (self.failures.pause_millis * 2).clamp(AGAIN_MILLIS, AGAIN_MAX_MILLIS);
        // Also wait after a successful restore, because watch events arrive with a delay.
        let again = env.clock.elapsed_millis() + pause_millis;
        let last = result.as_ref().err().map(|error| (point, error.code()));
        self.failures = Failures { last, pause_millis, again };
        // A conflict means that the controller has state again, which must not be overwritten.
        let is_own = self.place.own().is_some();
        let goes_on = last.is_some_and(|(_, code)| !is_own || code != Code::Conflict);
        self.unfinished = unfinished.or_else(|| before.filter(|_| goes_on));
        match result {
            Ok(Restored { objects, unlike, safety }) => {
                let finding = match is_own {
                    true => told::state_restored(&label, unlike, point),
                    false => told::restored(&label, objects, unlike, point, safety),
                };
                announce(service, finding).await;
                Ok(())
            }
            // A newer agent is active for the cluster.
            Err(RestoringError::Backup(error)) if error.code() == Code::StaleEpoch => Err(error),
            Err(_) => Ok(()),
        }
    }

    /// Abandons a restore that has exhausted its attempts, and returns the finding to report.
    async fn give_up(&mut self) -> Option<v1::Finding> {
        let env = self.env.clone();
        let now_ms = env.clock.now().as_millis();
        let unfinished = self.unfinished.take_if(|unfinished| unfinished.is_over(now_ms))?;
        let (begun, label) = (Begun::at(&self.state_dir), self.label());
        let ended = env.blocking("end a restore", move || begun.note(&label, None)).await;
        if !matches!(ended, Ok(Ok(()))) {
            tracing::warn!("cannot record that the restore was abandoned");
        }
        self.failures.last = None;
        let Unfinished { point, safety, left, written, .. } = unfinished;
        Some(match left {
            Some(left) => told::restored(&self.label(), written, left.len(), point, safety),
            None => told::given_up(
                &self.label(),
                point,
                safety,
                self.place.own().map(|own| own.option()),
            ),
        })
    }
}

/// Reports a finding that a user must clear.
async fn announce(service: &Local, finding: v1::Finding) {
    if let Err(error) = service.tell((vec![finding], Vec::new())).await {
        tracing::warn!(%error, "cannot report the completed restore");
    }
}
