//! Applies a Kubernetes restore plan in waves (batches in dependency order), and compares the
//! cluster with the backup.

pub(crate) mod admission;
mod claim_swap;
pub(crate) mod claim_users;
pub(crate) mod compare;
mod crd_validation;
mod create;
mod deletions;
mod field_ownership;
mod idle_autoscalers;
mod owners;
pub(crate) mod pause;
mod prerequisites;
mod reattachment;
pub(super) mod reclaim_policies;
mod recreate;
pub(crate) mod recreate_journal;
pub(crate) mod rejections;
pub(crate) mod related_objects;
pub(crate) mod server_defaults;
pub(crate) mod status;
pub(crate) mod validation;
mod volume_data;
mod volume_steps;
mod withheld;
mod write_log;
mod writer;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use backup::progress::{Phase as Shown, ProgressEvent};
use backup::restore::{
    ConflictPolicy, Failure, FailureReason, ItemOutcome, ItemReport, RestoreAction, RestoreError,
    RestoreRun, TargetReport,
};
use futures::{StreamExt, stream};
use serde_json::Value;
use tokio::sync::{Mutex, RwLock, Semaphore};
use zeroize::Zeroizing;

use self::compare::{ObjectObservation, owner_uids};
use self::deletions::DeletionResults;
use self::prerequisites::EarlierWrites;
use self::recreate::Dependent;
use self::rejections::{classify, describe_failure, explain, is_immutable};
use super::plan::{DeletionTime, KubePlan, PlannedObject, served};

use self::validation::{PlainDataResults, Prediction};
use self::withheld::MissingObjects;
use self::writer::KubeObjectWriter;
use super::volume_plan::VolumeResults;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::{json_fields, normalize};
use crate::restore::rules::decide::LiveObjectState;
use crate::restore::rules::order::KubeRestorePhase;

/// Maximum number of concurrent writes in a wave. Higher concurrency lets etcd batch more writes
/// per sync.
pub(super) const MAX_CONCURRENT_WRITES: usize = 128;
/// Maximum total size of concurrent writes, in KiB. An object can be 1.5 MiB and is held in memory
/// several times.
const MAX_CONCURRENT_KIB: u32 = 16 << 10;
/// Timeout for a new CRD to be served, which normally takes seconds.
const SERVED_DEADLINE: Duration = Duration::from_secs(60);
const SCHEMA_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The results of applying a plan.
pub(super) struct AppliedPlan {
    /// Keyed by the object's index in the plan.
    pub(super) done: BTreeMap<usize, ObjectResult>,
    /// The served kinds, including those of restored CRDs.
    pub(super) kinds: ServedKinds,
    pub(super) started: Instant,
    pub(super) deletions: DeletionResults,
    pub(super) volumes: VolumeResults,
    /// The number of objects that were read back.
    pub(super) compared: u64,
}

/// Applies a plan. With `dry_run`, the server validates each object and persists nothing.
pub(super) async fn apply(
    plan: &KubePlan,
    policy: ConflictPolicy,
    dry_run: bool,
    run: &RestoreRun<'_>,
) -> Result<AppliedPlan, RestoreError> {
    let started = Instant::now();
    let work = PlanExecutor::new(plan, policy, dry_run);
    let mut done: BTreeMap<usize, ObjectResult> = BTreeMap::new();
    let total = plan.objects.iter().filter(|object| object.action.writes()).count() as u64;
    let mut event =
        ProgressEvent { items_changed: total, ..ProgressEvent::begin(Shown::Restoring) };
    let mut missing = None;
    let mut begun = None;
    let mut deletions = DeletionResults::default();
    let mut pause_failures = Vec::new();
    if !plan.volumes.steps.is_empty() {
        run.check_fence().await?;
        work.rescue_volumes().await;
    }
    if !plan.deletions.is_empty() || !plan.status_pauses.is_empty() {
        run.check_fence().await?;
        pause_failures = work.pause_related().await;
        deletions.run(plan, DeletionTime::BeforeWrites, dry_run).await;
        work.wait_for_operators().await;
    }
    for (phase, indexes) in &plan.waves {
        run.check_fence().await?;
        if begun.is_none() {
            begun = Some(work.resume_recreations().await);
        }
        if *phase == KubeRestorePhase::Guards && missing.is_none() {
            // Finish deferred writes first, because an admission webhook may reject requests while
            // its backend is not running.
            missing = Some(work.run_deferred_steps(&mut done).await);
        }
        let mut wave = stream::iter(indexes.iter().copied())
            .map(|index| {
                let (work, object) = (&work, &plan.objects[index]);
                let missing = missing.as_ref().filter(|_| object.action.writes());
                let withheld = missing.and_then(|missing| missing.withhold(object));
                async move {
                    let done = match withheld {
                        Some(result) => result,
                        None => work.restore_object(object).await,
                    };
                    (index, done)
                }
            })
            .buffer_unordered(MAX_CONCURRENT_WRITES);
        while let Some((index, result)) = wave.next().await {
            event.items += u64::from(plan.objects[index].action.writes());
            if !dry_run {
                run.progress.on(event);
            }
            done.insert(index, result);
        }
        if dry_run {
            let mut earlier = work.earlier.write().await;
            for index in indexes.iter().filter(|index| plan.objects[**index].action.writes()) {
                match &done[index].prediction.rejection {
                    Some((_, failure)) if failure.is_connection_failure() => {
                        return Err(failure.clone().into());
                    }
                    _ if done[index].outcome == ItemOutcome::Failed => {}
                    _ => earlier.add(&plan.objects[*index]),
                }
            }
        } else if *phase == KubeRestorePhase::Definitions {
            work.wait_until_served(indexes).await;
        }
    }
    if missing.is_none() {
        run.check_fence().await?;
        let _ = work.run_deferred_steps(&mut done).await;
    }
    if let Some(begun) = begun.filter(|begun| !begun.is_empty()) {
        run.check_fence().await?;
        work.finish_recreations(begun, &mut done).await;
    }
    work.resume_paused(&mut done).await;
    work.resume_related(pause_failures, &mut done).await;
    work.confirm_bindings(&mut done).await;
    work.wake_autoscalers(&mut done).await;
    work.put_back_policies(&done).await;
    let volumes = std::mem::take(&mut *proto_types::lock(&work.volumes));
    let kinds = work.kinds.read().await.clone();
    deletions.finish(plan, &done, dry_run).await;
    Ok(AppliedPlan { done, kinds, started, deletions, volumes, compared: 0 })
}

/// Performs only the steps that cannot wait until the existing objects are saved.
pub(super) async fn retain_doomed(plan: &KubePlan) -> VolumeResults {
    let work = PlanExecutor::new(plan, ConflictPolicy::Fail, false);
    work.retain_doomed().await;
    std::mem::take(&mut *proto_types::lock(&work.volumes))
}

impl AppliedPlan {
    /// Returns the objects that were written or already matched the backup.
    pub(super) fn restored<'p>(&self, plan: &'p KubePlan) -> Vec<&'p PlannedObject> {
        let restored = self
            .done
            .iter()
            .filter(|(_, it)| !matches!(it.outcome, ItemOutcome::Skipped | ItemOutcome::Failed));
        restored.map(|(index, _)| &plan.objects[*index]).collect()
    }

    pub(super) fn report(mut self, plan: &KubePlan) -> TargetReport {
        let waves = plan.wave_of_each();
        let mut report = TargetReport { compared: self.compared, ..TargetReport::default() };
        let waiting =
            self.done.iter().filter(|(_, it)| it.reason() == Some(FailureReason::ControlWithheld));
        let waiting: Vec<String> =
            waiting.map(|(index, _)| plan.objects[*index].backup_path()).collect();
        for (index, object) in plan.objects.iter().enumerate() {
            let Some(done) = self.done.remove(&index) else { continue };
            let ObjectResult { outcome, note, failure, lacks, expected, .. } = done;
            let notes = Some(note).filter(|note| !note.is_empty()).into_iter().chain(lacks);
            let notes = notes.chain(object.backup.left_behind.iter().cloned());
            let note = notes.collect::<Vec<_>>().join("; ");
            let path = object.path.clone();
            report.bytes_written += expected.map_or(0, |(_, bytes)| bytes.len() as u64);
            report.items.push(ItemReport { path, outcome, note, failure, wave: waves[index] });
        }
        volume_data::add_to(&mut report, plan, &self.volumes.bound);
        self.volumes.add_to(&mut report);
        self.deletions.add_to(&mut report);
        if !waiting.is_empty() {
            report.details.insert("waiting".to_owned(), waiting.into());
        }
        report
    }
}

/// The result of restoring one object.
pub(super) struct ObjectResult {
    pub(super) outcome: ItemOutcome,
    pub(super) note: String,
    /// The reason for a bad outcome, other than a conflict.
    pub(super) failure: Option<Failure>,
    /// The UID that the object had after the write.
    pub(super) uid: Option<String>,
    /// Whether the server stored a custom resource with other content than it was sent.
    pub(super) is_altered: bool,
    /// The expected content after the write.
    pub(super) expected: Option<(ServedKind, Arc<Zeroizing<Vec<u8>>>)>,
    /// The content that was read back, if it is not the planned one.
    pub(super) observed: Option<Zeroizing<Vec<u8>>>,
    /// The owner UIDs that the object was written with.
    pub(super) owners: Vec<String>,
    /// Human-readable notes on parts that were omitted, such as owner references.
    pub(super) lacks: Vec<String>,
    /// See [`PlannedObject::is_unfinished`].
    pub(super) is_unfinished: bool,
    /// Whether reverting the temporary patch has been attempted.
    pub(super) is_resumed: bool,
    pub(super) prediction: Prediction,
}

impl ObjectResult {
    pub(super) fn failed(failure: impl Into<Failure>, note: impl Into<String>) -> Self {
        Self { failure: Some(failure.into()), ..Self::new(ItemOutcome::Failed, note) }
    }

    pub(super) fn rejected(failure: &ApiFailure) -> Self {
        Self::failed(classify(failure), describe_failure(failure))
    }

    pub(super) fn not_served() -> Self {
        Self::failed(
            FailureReason::MissingDependency.with_step(rejections::INSTALL_KIND),
            "the cluster does not serve its kind",
        )
    }

    pub(super) fn reason(&self) -> Option<FailureReason> {
        self.failure.as_ref().map(|failure| failure.reason)
    }

    pub(super) fn new(outcome: ItemOutcome, note: impl Into<String>) -> Self {
        Self {
            outcome,
            note: note.into(),
            expected: None,
            observed: None,
            owners: Vec::new(),
            lacks: Vec::new(),
            is_unfinished: false,
            failure: None,
            uid: None,
            is_altered: false,
            is_resumed: false,
            prediction: Prediction::default(),
        }
    }
}

pub(super) struct PlanExecutor<'a> {
    pub(super) api: &'a KubeApi,
    pub(super) sender: KubeObjectWriter<'a>,
    pub(super) plan: &'a KubePlan,
    pub(super) policy: ConflictPolicy,
    pub(super) dry_run: bool,
    /// The served kinds, updated when CRDs are restored.
    pub(super) kinds: RwLock<ServedKinds>,
    /// UIDs of objects that were created or looked up. `None` means that the object does not exist.
    pub(super) uids: RwLock<HashMap<ObjectName, Option<String>>>,
    room_kib: Semaphore,
    /// The time since which Services have waited for a ServiceCIDR that this restore created.
    pub(super) ranges_since: OnceLock<Instant>,
    /// Cached objects with owner references, by the namespace searched.
    pub(super) owned: Mutex<HashMap<Option<String>, Arc<Vec<Dependent>>>>,
    /// In a dry run, the writes of the waves so far.
    pub(super) earlier: RwLock<EarlierWrites>,
    pub(super) plain_data: PlainDataResults,
    volumes: std::sync::Mutex<VolumeResults>,
}

impl<'a> PlanExecutor<'a> {
    fn new(plan: &'a KubePlan, policy: ConflictPolicy, dry_run: bool) -> Self {
        Self {
            api: &plan.api,
            sender: KubeObjectWriter::new(&plan.api, dry_run),
            plan,
            policy,
            dry_run,
            kinds: RwLock::new(plan.kinds.clone()),
            uids: RwLock::default(),
            room_kib: Semaphore::new(MAX_CONCURRENT_KIB as usize),
            ranges_since: OnceLock::new(),
            owned: Mutex::default(),
            earlier: RwLock::default(),
            plain_data: PlainDataResults::default(),
            volumes: Default::default(),
        }
    }

    /// Performs the deferred steps once all possible objects exist. Returns the objects that are
    /// still missing.
    async fn run_deferred_steps(
        &self,
        done: &mut BTreeMap<usize, ObjectResult>,
    ) -> MissingObjects<'_> {
        self.create_schema_violating(done).await;
        // New pods then start with the restored Secrets and templates.
        self.swap_claims(done).await;
        self.update_owner_references(done).await;
        self.finish(done).await;
        self.resume_paused(done).await;
        MissingObjects::after(self.plan, done)
    }

    async fn restore_object(&self, object: &PlannedObject) -> ObjectResult {
        let outcome = match object.action {
            RestoreAction::Create if object.target.is_unfinished => {
                let made = ObjectResult::new(ItemOutcome::Created, "");
                return ObjectResult { is_unfinished: true, ..made };
            }
            RestoreAction::Overwrite if object.target.is_swapped => {
                return ObjectResult::new(ItemOutcome::Recreated, "");
            }
            // Defer the update until the objects that its admission settings affect are restored.
            RestoreAction::Overwrite if admission::adds_admission_settings(object) => {
                let later = match self.dry_run {
                    true => self.write(object).await,
                    false => ObjectResult::new(ItemOutcome::Overwritten, ""),
                };
                return ObjectResult { is_unfinished: !later.outcome.is_bad(), ..later };
            }
            RestoreAction::Create | RestoreAction::Overwrite | RestoreAction::Adjust => {
                return self.write(object).await;
            }
            RestoreAction::Unchanged if self.is_stale(object).await => {
                return self.refresh_references(object).await;
            }
            RestoreAction::Unchanged => {
                let mut done = ObjectResult::new(ItemOutcome::Unchanged, "");
                // An earlier restore was interrupted before these steps.
                if let (true, Some(kind)) = (object.target.lacks_status, &object.kind) {
                    self.write_status(object, kind, None, &mut done).await;
                }
                if let (true, Some(kind)) = (object.target.is_owned_by_restore, &object.kind) {
                    self.restore_field_managers(object, kind, None, &mut done).await;
                }
                return done;
            }
            RestoreAction::Skip => ItemOutcome::Skipped,
            RestoreAction::Conflict | RestoreAction::Refused => ItemOutcome::Failed,
        };
        let failure = object
            .refusal
            .clone()
            .filter(|_| object.action == RestoreAction::Refused || object.is_detached());
        ObjectResult { failure, ..ObjectResult::new(outcome, object.reason.clone()) }
    }

    pub(super) async fn write(&self, object: &PlannedObject) -> ObjectResult {
        match self.dry_run {
            true => self.predict_write(object).await,
            false => self.send_object(object).await,
        }
    }

    /// Sends the requests that write an object.
    pub(super) async fn send_object(&self, object: &PlannedObject) -> ObjectResult {
        let kib = u32::try_from(object.bytes.len() >> 10).unwrap_or(u32::MAX);
        // The semaphore is never closed, so this cannot fail.
        let _room = self.room_kib.acquire_many(kib.clamp(1, MAX_CONCURRENT_KIB)).await;
        let kind = match &object.kind {
            Some(kind) => kind.clone(),
            None => match served(&*self.kinds.read().await, object) {
                Some(kind) => kind,
                None => return ObjectResult::not_served(),
            },
        };
        let mut value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
        value["apiVersion"] = kind.api_version().into();
        // A dry run validates the final form.
        let pause = object.adapted.pause.as_ref().filter(|_| !self.dry_run);
        pause.filter(|patch| patch.is_applied).inspect(|patch| patch.apply(&mut value));
        let mut notes = Vec::new();
        if object.action == RestoreAction::Create && !object.remark.is_empty() {
            notes.push(object.remark.to_owned());
        }
        let mut lacks = self.resolve_owners_with_notes(object, &mut value).await;
        let owners = owner_uids(&value);
        let add_status = |value: &mut Value| {
            // Without a status subresource, the status is an ordinary field.
            if let (false, Some(status)) = (kind.has_status, &object.backup.status) {
                value["status"] = backup::json::parse(status).unwrap_or_default();
            }
        };
        let mut object = Cow::Borrowed(object);
        let mut whole = None;
        if object.action == RestoreAction::Create {
            whole = admission::defer_admission_settings(&kind.name, &mut value);
            if whole.is_some() {
                object.to_mut().target.is_unfinished = true;
            }
            add_status(&mut value);
        }
        let object = &*object;
        if object.action == RestoreAction::Create && object.target.uid.is_some() {
            // This restore has already created the object, and its controller may own these fields now.
            for pointer in &object.adapted.volatile {
                json_fields::remove(&mut value, pointer);
            }
        }
        let mut result = self.send_with_retries(object, &kind, &mut value, &mut notes, false).await;
        let mut outcome = match object.action {
            RestoreAction::Create => ItemOutcome::Created,
            _ => ItemOutcome::Overwritten,
        };
        if let (Err(ApiFailure::Invalid(message)), Some(live)) = (&result, &object.target.live)
            && is_immutable(message)
        {
            outcome = ItemOutcome::Recreated;
            pause.inspect(|patch| patch.apply(&mut value));
            add_status(&mut value);
            let made = self.recreate(object, &kind, live, &mut value, &mut notes, message).await;
            result = match made {
                Ok(made) => made,
                Err(mut done) => {
                    if done.outcome == ItemOutcome::Failed {
                        let failure = ApiFailure::Invalid(done.note.clone());
                        done.prediction.rejection = Some((outcome, failure));
                    }
                    return done;
                }
            };
        }
        match result {
            Ok(written) => {
                if let Some(uid) = written["metadata"]["uid"].as_str() {
                    self.uids.write().await.insert(object.name.clone(), Some(uid.to_owned()));
                    let is_new = object.target.live.as_ref().is_some_and(|live| live.uid != uid);
                    if is_new && outcome == ItemOutcome::Overwritten {
                        notes.push("it was deleted after planning, and has a new UID".to_owned());
                    }
                }
                let altered = validation::altered_fields(&kind, &value, &written);
                let is_altered = altered.is_some();
                lacks.extend(altered.filter(|_| self.dry_run));
                let is_unfinished = whole.is_some();
                let mut value = whole.unwrap_or(value);
                pause.inspect(|patch| patch.revert(&mut value));
                normalize::normalize(&kind.name, &mut value, false);
                let bytes = normalize::encode(&value);
                // The bytes almost always equal the planned ones, so share that allocation.
                let is_as_planned = bytes == *object.bytes;
                let bytes = if is_as_planned { object.bytes.clone() } else { Arc::new(bytes) };
                let expected = Some((kind.clone(), bytes));
                let done = ObjectResult::new(outcome, notes.join("; "));
                let uid = written["metadata"]["uid"].as_str().map(str::to_owned);
                let mut done = ObjectResult {
                    uid,
                    is_altered,
                    expected,
                    owners,
                    lacks,
                    is_unfinished,
                    ..done
                };
                let mut existing = Some(written);
                if outcome != ItemOutcome::Overwritten || object.target.lacks_status {
                    let metadata =
                        existing.as_ref().and_then(|existing| existing.get("metadata")).cloned();
                    if self.write_status(object, &kind, metadata, &mut done).await {
                        existing = None;
                    }
                }
                // An unfinished object keeps the field manager that identifies it.
                if !self.dry_run && !is_unfinished {
                    self.restore_field_managers(object, &kind, existing, &mut done).await;
                }
                done
            }
            Err(failure) => {
                let mut done = explain(object, &failure);
                done.prediction.rejection = Some((outcome, failure));
                done
            }
        }
    }

    /// Returns ownership of a written object's fields to their original managers.
    pub(super) async fn restore_field_managers(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        existing: Option<Value>,
        done: &mut ObjectResult,
    ) {
        if self.dry_run {
            return done.prediction.steps.push("its field managers are restored".to_owned());
        }
        let before = object.target.live.as_ref().and_then(|live| live.managers.as_ref());
        let wanted = object.backup.managers.as_deref().or(before);
        let given = self.sender.return_ownership(&object.name, kind, existing, wanted).await;
        if let Err(failure) = given
            && failure != ApiFailure::NotFound
        {
            done.lacks.push(format!(
                "its field managers (managedFields) could not be restored, which can cause apply conflicts: {failure}; once that is fixed, restore it again"
            ));
        }
    }

    /// Writes the backed-up status through the status subresource, if the kind has one. Returns
    /// whether a write was attempted.
    async fn write_status(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        metadata: Option<Value>,
        done: &mut ObjectResult,
    ) -> bool {
        let status = object.backup.status.as_ref().filter(|it| kind.has_status && it[..] != *b"{}");
        let Some(status) = status else { return false };
        if self.dry_run {
            done.prediction.steps.push("its status is restored".to_owned());
            return false;
        }
        let written = self.sender.write_status(object, kind, status, metadata).await;
        if let Err(failure) = written {
            (done.outcome, done.failure) = (ItemOutcome::NotEqual, Some(classify(&failure)));
            done.note = format!("its status could not be restored: {}", describe_failure(&failure));
        }
        true
    }

    /// Waits until the server serves the kinds of these CRDs.
    async fn wait_until_served(&self, indexes: &[usize]) {
        let waited = indexes.iter().map(|index| &self.plan.objects[*index]);
        if !waited.into_iter().any(|object| object.action.writes()) {
            return;
        }
        // Until the server has loaded a changed schema, it prunes objects with the previous one.
        if indexes.iter().any(|index| self.plan.objects[*index].action == RestoreAction::Overwrite)
        {
            tokio::time::sleep(SCHEMA_DELAY).await;
        }
        let missing = |kinds: &ServedKinds| {
            let mut objects = self.plan.objects.iter().filter(|object| object.kind.is_none());
            objects.any(|object| object.action.writes() && kinds.get(&object.name.kind).is_none())
        };
        let begun = Instant::now();
        while begun.elapsed() < SERVED_DEADLINE {
            if let Ok(kinds) = ServedKinds::discover(self.api).await {
                let is_missing = missing(&kinds);
                *self.kinds.write().await = kinds;
                if !is_missing {
                    return;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads back all written and unchanged objects and compares them with the expected content. A read
/// failure is recorded for its object, so the report of the writes is never lost.
pub(super) async fn compare(plan: &KubePlan, applied: &mut AppliedPlan) {
    let AppliedPlan { done, kinds, compared, .. } = applied;
    let mut indexes = Vec::new();
    let mut expected = Vec::new();
    for (index, result) in done.iter() {
        let planned = &plan.objects[*index];
        let mut object = planned.clone();
        // An object that is still paused does not match the backup.
        object.adapted.pause = None;
        match &result.expected {
            Some((kind, bytes)) => {
                (object.kind, object.bytes) = (Some(kind.clone()), bytes.clone());
            }
            None if result.is_resumed && result.outcome == ItemOutcome::Failed => continue,
            None if planned.action == RestoreAction::Unchanged => {}
            None => continue,
        }
        indexes.push(*index);
        expected.push(object);
    }
    let mut looks = compare::observe(&plan.api, &expected).await;
    for ((index, object), look) in indexes.iter().zip(&expected).zip(&looks) {
        let (Some(result), Ok(look)) = (done.get_mut(index), look) else { continue };
        let as_sent = (object.bytes != plan.objects[*index].bytes).then_some(&*object.bytes);
        result.observed = look.live.as_ref().map(|live| &live.bytes).or(as_sent).cloned();
    }
    server_defaults::ignore_new_defaults(
        &plan.api,
        kinds,
        &mut expected,
        &mut looks,
        ConflictPolicy::Skip,
    )
    .await;
    for ((index, object), look) in indexes.iter().zip(&expected).zip(looks) {
        let namespace = object.name.namespace_name().and_then(|it| done.get(&plan.index_of(&it)?));
        let is_doomed = namespace.is_some_and(|it| it.reason() == Some(FailureReason::Terminating));
        let Some(result) = done.get_mut(index) else { continue };
        let (outcome, reason, difference) = match look {
            Ok(_) if is_doomed => (
                ItemOutcome::NotEqual,
                FailureReason::Terminating,
                "its namespace is being deleted".to_owned(),
            ),
            Ok(ObjectObservation { found: LiveObjectState::Same, .. }) => {
                *compared += 1;
                continue;
            }
            Ok(seen) if result.is_altered && seen.live.is_some() => {
                let step = "restore the CRD too, or get an exemption from the mutating webhook";
                result.failure.get_or_insert(FailureReason::Blocked.with_step(step));
                let note = seen.describe_change(object, None)
                    + ", because the API server dropped or changed fields";
                (ItemOutcome::NotEqual, FailureReason::Blocked, note)
            }
            Ok(seen) => {
                let reason = match result.uid {
                    Some(_) => FailureReason::Overridden,
                    None => FailureReason::Changed,
                };
                (ItemOutcome::NotEqual, reason, seen.describe_change(object, result.uid.as_deref()))
            }
            Err(failure) => {
                let did = match result.outcome {
                    ItemOutcome::Unchanged => "it matched the backup",
                    _ => "it was written",
                };
                let note = format!("{did}, but cannot be read now: {}", describe_failure(&failure));
                (ItemOutcome::NotCompared, FailureReason::Unverified, note)
            }
        };
        *compared += u64::from(outcome == ItemOutcome::NotEqual);
        result.outcome = outcome;
        result.failure.get_or_insert(reason.into());
        let between = if result.note.is_empty() { "" } else { "; " };
        result.note = format!("{difference}{between}{}", result.note);
    }
}
