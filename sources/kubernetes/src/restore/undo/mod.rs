//! Undoes a Kubernetes restore: restores the objects in its journal, and deletes those that it created.

mod journal;
pub(crate) mod safety;
mod undo_deletions;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use point::patterns::Patterns;
use point::progress::NoProgress;
use point::restore::{
    ConflictPolicy, ItemOutcome, ItemReport, JournalRecord, RestoreAction, RestoreError,
    RestoreItemSelection, RestoreOptions, RestoreRun, RestoreStep, SafetyFile, TargetRestore,
    TargetUndo, UndoAction, UndoInputs, UndoItem, UndoItemState, UndoOutcome,
};
use serde_json::Value;

use self::journal::{ClusterChanges, ObjectChange, ObjectForms};
use self::undo_deletions::{CreatedObjects, DeletionSurvey, is_container};
use super::plan::{DeletionTime, PlannedDeletion, PlannedObject};
use super::{KubernetesRestore, KubernetesTarget};
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::terminating;
use crate::restore::rules::user_changes;

const MAX_CONCURRENT_REQUESTS: usize = 32;

/// Inspects the cluster and plans the undo of a restore. Changes nothing.
#[proto::boxed]
pub async fn plan_undo<'p>(
    inputs: UndoInputs<'p>,
) -> Result<Box<dyn TargetUndo + 'p>, RestoreError> {
    let changes: ClusterChanges = JournalRecord::read_index(inputs.record).await?;
    let connection = changes.connection(inputs.connection);
    let api = KubeApi::connect_as(&connection, true).await?;
    changes.check_cluster(&api).await?;
    let into_cluster = Some(api.name().to_owned());
    let target = KubernetesTarget { connection, into_cluster, ..KubernetesTarget::default() };
    // This plan is made first, so that a later change fails its preconditions.
    let previous = plan_previous(inputs, &target, &changes).await?;
    let kinds = ServedKinds::discover(&api).await?;
    let mut undo =
        KubernetesUndo { inputs, api, changes, previous, deletions: Vec::new(), items: Vec::new() };
    undo.decide(&kinds).await?;
    Ok(Box::new(undo))
}

/// Plans the restore of all objects in the journal, if it has any.
async fn plan_previous<'p>(
    inputs: UndoInputs<'p>,
    target: &KubernetesTarget,
    changes: &ClusterChanges,
) -> Result<Option<KubernetesRestore<'p>>, RestoreError> {
    let saved = changes.objects.iter().filter(|(_, change)| change.existed);
    let saved = saved.filter_map(|(path, _)| ObjectName::parse(path.as_bytes()));
    // Naming the kinds also selects the objects that a restore skips by default.
    let globs: BTreeSet<String> = saved.map(|name| format!("{}/**", name.kind)).collect();
    if globs.is_empty() {
        return Ok(None);
    }
    let include = Patterns::new(&Vec::from_iter(globs)).unwrap_or_default();
    let options = RestoreOptions {
        choice: RestoreItemSelection { include, ..RestoreItemSelection::default() },
        on_conflict: ConflictPolicy::Recreate,
        ..RestoreOptions::default()
    };
    target.plan_objects(inputs.record, options).await.map(Some)
}

struct KubernetesUndo<'p> {
    inputs: UndoInputs<'p>,
    api: KubeApi,
    changes: ClusterChanges,
    /// The restore of the overwritten and deleted objects.
    previous: Option<KubernetesRestore<'p>>,
    /// The deletions of the created objects.
    deletions: Vec<PlannedDeletion>,
    items: Vec<UndoItem>,
}

/// An object with the kind through which it was read.
type ServedObject = (ServedKind, Value);

/// Reads an object in the version in which it was written, if that is still served.
async fn read(
    api: &KubeApi,
    kinds: &ServedKinds,
    name: &ObjectName,
    change: &ObjectChange,
) -> Result<Option<ServedObject>, ApiFailure> {
    let group = &name.kind.group;
    match kinds.in_version(&name.kind, &change.api_version).or_else(|| kinds.get(&name.kind)) {
        Some(kind) => match kind.read(api, name).await {
            Err(ApiFailure::NotFound) => Ok(None),
            object => Ok(Some((kind.clone(), object?))),
        },
        None if kinds.is_unavailable(group) => {
            Err(ApiFailure::Failed(format!("the API group {group} is not responding")))
        }
        None => Ok(None),
    }
}

/// Determines an object's state. `previous` is its entry in the plan that puts it back.
fn state_of(
    (name, change): (&ObjectName, &ObjectChange),
    live: Option<&Value>,
    previous: Option<&PlannedObject>,
    written: &ObjectForms,
) -> UndoItemState {
    let changed = |how: &str| UndoItemState::Changed(how.to_owned());
    let written = written.get(&name.to_string()).map_or(&[][..], |forms| &forms[..]);
    let is_terminating = live.is_some_and(|live| terminating::deletion_timestamp(live).is_some());
    let live = match live {
        _ if previous.is_some_and(|it| it.action == RestoreAction::Unchanged) => {
            return UndoItemState::Previous;
        }
        Some(live) if !is_terminating => live,
        _ if !change.existed => return UndoItemState::Previous,
        _ if written.is_empty() => return UndoItemState::Restored,
        _ => return changed("it was deleted after the restore"),
    };
    // An interrupted restore may not have written the object yet.
    let forms = written.iter().map(|form| &form[..]).chain(previous.map(|it| &it.bytes[..]));
    let fields =
        forms.map(|form| user_changes::changed_fields(&name.kind, live, form, &change.volatile));
    match fields.collect::<Option<Vec<_>>>() {
        None => UndoItemState::Restored,
        Some(_) if written.is_empty() => changed("it was created again after the restore"),
        Some(fields) => {
            let closest = fields.into_iter().take(written.len()).min_by_key(Vec::len);
            changed(&format!(
                "it changed after the restore: {}",
                closest.unwrap_or_default().join(", ")
            ))
        }
    }
}

impl KubernetesUndo<'_> {
    fn previous_object(&self, name: &ObjectName) -> Option<&PlannedObject> {
        let objects = &self.previous.as_ref()?.plan.objects;
        objects.binary_search_by(|object| object.name.cmp(name)).ok().map(|at| &objects[at])
    }

    /// Decides the action for every object that the restore planned to change.
    async fn decide(&mut self, kinds: &ServedKinds) -> Result<(), RestoreError> {
        let files: Vec<_> =
            [Some(self.inputs.record), self.inputs.result].into_iter().flatten().collect();
        let written = journal::read_written(&files).await?;
        let objects = self.changes.objects.iter();
        let objects: Vec<(ObjectName, &ObjectChange)> = objects
            .filter_map(|(path, change)| Some((ObjectName::parse(path.as_bytes())?, change)))
            .collect();
        let reads: Vec<_> =
            objects.iter().map(|(name, change)| read(&self.api, kinds, name, change)).collect();
        let live: Vec<_> =
            stream::iter(reads).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;

        let mut items = BTreeMap::new();
        let (mut created, mut served) = (CreatedObjects::new(), BTreeMap::new());
        let dependents = self.changes.dependents.iter();
        let mut kept: HashSet<ObjectName> =
            dependents.filter_map(|path| ObjectName::parse(path.as_bytes())).collect();
        for ((name, change), live) in objects.into_iter().zip(live) {
            let previous = self.previous_object(&name);
            let state = state_of(
                (&name, change),
                live.as_ref().map(|(_, object)| object),
                previous,
                &written,
            );
            let mut item =
                UndoItem::decide(name.to_string(), change.existed, state, self.inputs.on_conflict);
            match (item.action, previous, live) {
                (UndoAction::Delete, _, Some((kind, object))) => {
                    served.insert(name.clone(), kind);
                    created.insert(name.clone(), object);
                }
                (UndoAction::Revert, None, _) => item.keep("its controller manages it"),
                (UndoAction::Revert, Some(object), _) if object.action == RestoreAction::Skip => {
                    item.keep(object.reason.clone());
                }
                _ => {}
            }
            // An object that is put back without owners no longer depends on a created one.
            let is_released = item.action == UndoAction::Revert
                && previous.is_some_and(|it| it.owners.is_empty());
            if matches!(item.action, UndoAction::Keep | UndoAction::Conflict)
                || change.existed && !is_released
            {
                kept.insert(name.clone());
            }
            items.insert(name, item);
        }

        let survey = DeletionSurvey::list(&self.api, kinds, &created).await;
        let obstacles = survey.obstacles(&created, &kept, |name| {
            self.changes.objects.contains_key(&name.to_string())
        });
        for (name, object) in created {
            match (obstacles.get(&name), items.get_mut(&name)) {
                (Some(reason), Some(item)) => item.keep(reason.clone()),
                _ => {
                    // A created webhook or policy could reject the other changes.
                    let time = match name.kind.group.as_str() {
                        "admissionregistration.k8s.io" => DeletionTime::BeforeWrites,
                        _ => DeletionTime::AfterWrites,
                    };
                    self.deletions.push(PlannedDeletion::new(
                        &served[&name],
                        name.clone(),
                        object,
                        time,
                        "",
                    ));
                }
            }
        }
        self.validate_previous(&mut items).await?;
        self.items = items.into_values().collect();
        Ok(())
    }

    /// Limits the restore to the reverted objects, validates it, and lists its other changes.
    async fn validate_previous(
        &mut self,
        items: &mut BTreeMap<ObjectName, UndoItem>,
    ) -> Result<(), RestoreError> {
        let Some(restore) = &mut self.previous else { return Ok(()) };
        for object in &mut restore.plan.objects {
            match items.get(&object.name).map(|item| item.action) {
                Some(UndoAction::Revert) => {}
                // This also completes the owner references and status after an interrupted undo.
                Some(UndoAction::Unchanged) => {}
                None if object.action.writes() => {
                    let reason = "an object that is put back needs it".to_owned();
                    let item =
                        UndoItem { path: object.path.clone(), action: UndoAction::Revert, reason };
                    items.insert(object.name.clone(), item);
                }
                _ => object.action = RestoreAction::Skip,
            }
        }
        // Operator rules may delete objects too, but not those that the journal has decided on.
        restore.plan.deletions.retain(|deletion| !items.contains_key(&deletion.name));
        // Validation cancels the deletions for objects that are not put back.
        let run = RestoreRun::with_progress(Arc::new(NoProgress));
        let report = restore.dry_run(&run).await?;
        for deletion in &restore.plan.deletions {
            let (path, reason) = (deletion.name.to_string(), deletion.reason.clone());
            items.insert(
                deletion.name.clone(),
                UndoItem { path, action: UndoAction::Delete, reason },
            );
        }
        for predicted in report.into_iter().flat_map(|report| report.items) {
            let name = ObjectName::parse(predicted.path.as_bytes());
            let Some(item) = name.and_then(|name| items.get_mut(&name)) else { continue };
            match predicted.outcome {
                ItemOutcome::Recreated => item.reason += "; it will be deleted and created again",
                ItemOutcome::Failed => {
                    item.reason += &format!("; this will fail: {}", predicted.note)
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Saves the objects that the undo overwrites or deletes (invariant P1).
    async fn save_existing(&self, outcome: &mut UndoOutcome) -> Result<(), RestoreError> {
        let overwritten = self.previous.iter().flat_map(|it| safety::objects_to_save(&it.plan));
        let deleted = self.deletions.iter().map(|deletion| (&deletion.name, &deletion.live, false));
        let saved: Vec<_> = overwritten.chain(deleted).collect();
        if saved.is_empty() {
            return Ok(());
        }
        let record = safety::safety_record(self.changes.cluster_uid(), saved.into_iter());
        let UndoInputs { record: point, safety_directory, .. } = self.inputs;
        outcome
            .safety_files
            .push(SafetyFile::of_record(point, safety_directory, "kubernetes", record).await?);
        Ok(())
    }

    /// Performs the selected deletions, or reports them as failed with the reason `held_back`.
    async fn delete(
        &self,
        is_selected: impl Fn(&PlannedDeletion) -> bool,
        held_back: Option<&str>,
    ) -> Vec<ItemReport> {
        let selected = self.deletions.iter().filter(|deletion| is_selected(deletion));
        let results = stream::iter(selected).map(|deletion| async move {
            let note = match held_back {
                Some(reason) => reason.to_owned(),
                None => deletion.delete(&self.api, false).await.err()?,
            };
            let (path, outcome) = (deletion.name.to_string(), ItemOutcome::Failed);
            Some(ItemReport { path, outcome, note, wave: usize::MAX })
        });
        let results: Vec<_> = results.buffered(MAX_CONCURRENT_REQUESTS).collect().await;
        results.into_iter().flatten().collect()
    }
}

impl TargetUndo for KubernetesUndo<'_> {
    fn items(&self) -> &[UndoItem] {
        &self.items
    }

    fn warnings(&self) -> Vec<String> {
        self.previous.iter().flat_map(|restore| restore.warnings()).collect()
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, UndoOutcome> {
        Box::pin(async move {
            let mut outcome = UndoOutcome::default();
            self.save_existing(&mut outcome).await?;
            let failed = &mut outcome.failed;
            failed.extend(self.delete(|it| it.time == DeletionTime::BeforeWrites, None).await);
            if let Some(restore) = &mut self.previous {
                restore.apply(run).await?;
                let report = restore.compare(run).await?;
                failed.extend(report.items.into_iter().filter(|item| item.outcome.is_bad()));
            }
            // An object that could not be put back may still need the created ones.
            let is_held_back =
                !failed.is_empty() && self.inputs.on_conflict != ConflictPolicy::Skip;
            let reason = "not deleted, because other changes failed; to delete it anyway, pass --on-conflict skip";
            let is_plain = |it: &PlannedDeletion| {
                it.time == DeletionTime::AfterWrites && !is_container(&it.name.kind)
            };
            let undeleted = self.delete(is_plain, is_held_back.then_some(reason)).await;
            let reason = "not deleted, because it may contain an object that was not deleted";
            let held_back = (is_held_back || !undeleted.is_empty()).then_some(reason);
            failed.extend(undeleted);
            failed.extend(self.delete(|it| is_container(&it.name.kind), held_back).await);
            Ok(outcome)
        })
    }
}
