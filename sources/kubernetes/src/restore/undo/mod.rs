//! Plans the undo of a Kubernetes restore as another restore, whose source is the journal. It differs
//! only in its definition of a conflict: an object that has changed since the first restore.

mod journal;
pub(crate) mod safety;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use std::sync::Arc;

use backup::patterns::Patterns;
use backup::progress::NoProgress;
use backup::restore::{
    ConflictPolicy, FailureReason, JournalRecord, RestoreAction, RestoreError,
    RestoreItemSelection, RestoreOptions, RestoreRun, RestoreUndo, TargetUndo, UndoAction,
    UndoInputs, UndoItem, UndoItemState,
};
use futures::{StreamExt, TryStreamExt, stream};
use proto_types::shell::quoted;
use serde_json::Value;

use self::journal::{ClusterChanges, ObjectChange, ObjectForms};
use super::consequences::deletion_rules::DeletionProposal;
use super::consequences::{self, DataLossPolicy};
use super::plan::{ActionGround, DeletionTime, KubePlan, PlannedDeletion, PlannedObject};
use super::{KubeOptions, KubernetesRestore, KubernetesTarget, apply, planner};
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::terminating;
use crate::restore::rules::{helm_record, user_changes};

const MAX_CONCURRENT_REQUESTS: usize = 32;

/// Inspects the cluster and plans the undo of a restore. Changes nothing.
#[proto::boxed]
pub async fn plan_undo<'p>(
    inputs: UndoInputs<'p>,
) -> Result<Box<dyn TargetUndo + 'p>, RestoreError> {
    let changes: ClusterChanges = JournalRecord::read_index(inputs.record).await?;
    // This plan is made first, so that a later change fails its preconditions.
    let (mut plan, options) = plan_saved_objects(inputs, &changes).await?;
    let mut objects = inspect(&plan, inputs, &changes).await?;
    group_releases(&mut objects, inputs.on_conflict);
    if !matches!(inputs.on_conflict, ConflictPolicy::Overwrite | ConflictPolicy::Recreate) {
        plan.release_warnings.clear();
    }
    let changed = objects.iter().filter(|it| matches!(it.state, Some(UndoItemState::Changed(_))));
    let changed: HashSet<ObjectName> = changed.map(|it| it.name.clone()).collect();
    let pinned = changes.dependents.iter().filter_map(|path| ObjectName::parse(path.as_bytes()));
    let mut proposal =
        DeletionProposal { takes_dependents: true, pinned: pinned.collect(), ..Default::default() };
    let (mut deletions, mut items) = (BTreeMap::new(), BTreeMap::new());
    for ChangedObject { name, existed, state, live, never_delete, .. } in objects {
        let is_foreign = state.is_none();
        let state = state.unwrap_or(UndoItemState::Previous);
        let mut item = UndoItem::decide(name.to_string(), existed, state, inputs.on_conflict);
        let planned = plan.index_of(&name).map(|index| &mut plan.objects[index]);
        match (item.action, planned, live) {
            _ if is_foreign => item.keep("the restore has no record of creating this object"),
            (UndoAction::Unchanged, ..) => {}
            (UndoAction::Revert, Some(object), _)
                if object.action.writes() && !object.target.is_swapped =>
            {
                object.reason.clone_from(&item.reason);
            }
            (UndoAction::Revert, Some(_), _) => {}
            (UndoAction::Revert, None, _) => item.keep("its controller manages it"),
            (UndoAction::Conflict, Some(object), _) => {
                object.propose(ActionGround::Obstacle, RestoreAction::Conflict, &item.reason);
            }
            (_, Some(object), _) => object.exclude(Some(&item.reason)),
            (UndoAction::Delete, _, Some((kind, object))) if never_delete.is_none() => {
                // A created webhook or policy could reject the other changes.
                let time = match name.kind.group.as_str() {
                    "admissionregistration.k8s.io" => DeletionTime::BeforeWrites,
                    _ => DeletionTime::AfterWrites,
                };
                let deletion =
                    PlannedDeletion::new(&kind, name.clone(), object, time, &item.reason);
                deletions.insert(name.clone(), deletion);
            }
            _ => {
                never_delete
                    .into_iter()
                    .for_each(|reason| item.remain(FailureReason::HoldsData, reason));
                proposal.kept.insert(name.clone(), item.reason.clone());
            }
        }
        items.insert(name, item);
    }
    // The deletion of a webhook may remove the cause of a predicted failure.
    if inputs.on_conflict == ConflictPolicy::Skip
        && deletions.values().all(|it| it.time != DeletionTime::BeforeWrites)
    {
        skip_failing(&mut plan, &mut items).await?;
    }
    proposal.names = deletions.keys().cloned().collect();
    let deleted = consequences::deleted_before_pruning(&plan, &deletions, &proposal).await;
    consequences::check_writes(&mut plan, &options, &deleted).await;
    if inputs.on_conflict == ConflictPolicy::Overwrite {
        skip_data_loss(&mut plan, changed);
    }
    let mut kept = consequences::check_deletions(&mut plan, deletions, proposal).await;
    kept.retain(|name, _| items.get(name).is_some_and(|item| item.action == UndoAction::Delete));
    let has_gitops = planner::volumes::safety::has_gitops(&plan, inputs.record, &options);
    let harmless =
        consequences::harmless_to_delete(&plan, kept.keys().cloned().collect(), has_gitops).await;
    for (name, reason) in kept {
        let failure = match harmless.contains(&name) {
            true => {
                let step = format!(
                    "check the reason for keeping it ({reason}), and only then {}",
                    removal(&name, &options)
                );
                FailureReason::NotDeleted.with_step(step)
            }
            false => FailureReason::HoldsData.into(),
        };
        items.entry(name).and_modify(|item| item.remain(failure, reason));
    }
    for name in changes.resumed.iter().filter_map(|path| ObjectName::parse(path.as_bytes())) {
        let mut item = UndoItem::new(name.to_string(), UndoAction::Keep, "");
        let failure =
            FailureReason::Unrestorable.with_step("pause it with its operator's own tools");
        item.remain(failure, "the restore resumed it, and an undo pauses nothing");
        items.insert(name, item);
    }
    planner::volumes::safety::plan(&mut plan, inputs.record, &options).await;
    let (backup, kept_extras) = (inputs.record, Vec::new());
    let restore =
        KubernetesRestore { backup, plan, kept_extras, options, wait: None, applied: None };
    Ok(Box::new(RestoreUndo::of(Box::new(restore), items.into_values().collect()).await?))
}

/// Leaves out the writes that lose data, if they would block the overwrite of other `changed` objects.
/// No policy could otherwise undo those without the loss.
fn skip_data_loss(plan: &mut KubePlan, mut changed: HashSet<ObjectName>) {
    let loses_data = |it: &&mut PlannedObject| {
        (it.ground, it.action) == (ActionGround::DataLoss, RestoreAction::Conflict)
    };
    let blocking: Vec<_> = plan.objects.iter_mut().filter(loses_data).collect();
    for object in &blocking {
        changed.remove(&object.name);
    }
    for object in blocking.into_iter().filter(|_| !changed.is_empty()) {
        object.propose(ActionGround::DataLoss, RestoreAction::Skip, object.reason.clone());
    }
}

/// Leaves out the objects that cannot be put back, which would otherwise postpone all deletions.
async fn skip_failing(
    plan: &mut KubePlan,
    items: &mut BTreeMap<ObjectName, UndoItem>,
) -> Result<(), RestoreError> {
    let run = RestoreRun::with_progress(Arc::new(NoProgress));
    let predicted = apply::validation::validate(plan, ConflictPolicy::Recreate, &run).await?;
    for (object, report) in plan.objects.iter_mut().zip(predicted.items) {
        if let Some((item, failure)) = items.get_mut(&object.name).zip(report.failure) {
            object.exclude(Some(&report.note));
            item.remain(failure, report.note);
        }
    }
    Ok(())
}

/// Returns the step that deletes an object from the cluster of the undo.
fn removal(ObjectName { kind, namespace, name }: &ObjectName, options: &KubeOptions) -> String {
    let flag =
        namespace.as_ref().map(|it| format!(" --namespace {}", quoted(it))).unwrap_or_default();
    let resource = format!("{}.{}", kind.kind.to_lowercase(), kind.group);
    let object = quoted(&format!("{}/{name}", resource.trim_end_matches('.')));
    format!("run `{}`", options.kubectl(&format!("delete {object}{flag}")))
}

/// Plans to put back all objects that the restore overwrote or deleted.
async fn plan_saved_objects(
    inputs: UndoInputs<'_>,
    changes: &ClusterChanges,
) -> Result<(KubePlan, KubeOptions), RestoreError> {
    let connection = changes.connection(inputs.connection);
    let api = KubeApi::connect_as(&connection, true).await?.adaptive();
    changes.check_cluster(&api).await?;
    let saved = changes.objects().filter(|(_, change)| change.existed);
    // Naming the kinds also selects the objects that a restore skips by default.
    let globs: BTreeSet<String> = saved.map(|(name, _)| format!("{}/**", name.kind)).collect();
    let include = Patterns::new(&Vec::from_iter(globs)).unwrap_or_default();
    let into_cluster = Some(api.name().to_owned());
    let target = KubernetesTarget { connection, into_cluster, ..KubernetesTarget::default() };
    let mut options = target.options(RestoreOptions {
        choice: RestoreItemSelection { include, ..RestoreItemSelection::default() },
        on_conflict: ConflictPolicy::Recreate,
        safety_directory: Some(inputs.safety_directory.to_owned()),
    });
    options.on_data_loss = DataLossPolicy::of(inputs.allows_data_loss, inputs.on_conflict);
    options.journaled = changes.objects().map(|(name, _)| name).collect();
    options.deleted =
        changes.objects().filter(|(_, it)| !it.existed).map(|(name, _)| name).collect();
    options.swapped =
        changes.objects().filter(|(_, it)| it.is_swapped).map(|(name, _)| name).collect();
    if !options.choice.include.is_empty() {
        return Ok((planner::plan(inputs.record, &options).await?, options));
    }
    let kinds = ServedKinds::discover(&api).await?;
    Ok((KubePlan::new(api, kinds, changes.cluster_uid().map(str::to_owned)), options))
}

/// An object that the restore planned to change, as it is now.
struct ChangedObject {
    name: ObjectName,
    /// Whether it existed before the restore.
    existed: bool,
    /// `None` if the object has the name of a created one, but another UID.
    state: Option<UndoItemState>,
    live: Option<ServedObject>,
    /// The namespace and name of its Helm release.
    release: Option<(String, String)>,
    /// Why the object is kept, if it would be deleted.
    never_delete: Option<String>,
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

/// Reads the objects in the journal, and determines their states.
async fn inspect(
    plan: &KubePlan,
    inputs: UndoInputs<'_>,
    changes: &ClusterChanges,
) -> Result<Vec<ChangedObject>, RestoreError> {
    let files: Vec<_> = [Some(inputs.record), inputs.result].into_iter().flatten().collect();
    let written = journal::read_written(&files).await?;
    let journaled: Vec<_> = changes.objects().collect();
    let reads: Vec<_> =
        journaled.iter().map(|(name, change)| read(&plan.api, &plan.kinds, name, change)).collect();
    let live: Vec<_> = stream::iter(reads).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
    let mut objects = Vec::new();
    for ((name, change), live) in journaled.into_iter().zip(live) {
        let previous = plan.index_of(&name).map(|index| &plan.objects[index]);
        let value = live.as_ref().map(|(_, object)| object);
        let state = state_of((&name, change), value, previous, &written, inputs);
        let release = value.and_then(helm_record::release_of);
        let release = release.map(|(namespace, name)| (namespace.to_owned(), name.to_owned()));
        let release = previous.and_then(|it| it.adapted.helm_release.clone()).or(release);
        let (existed, never_delete) = (change.existed, change.never_delete.clone());
        objects.push(ChangedObject { name, existed, state, live, release, never_delete });
    }
    // The plan rolls back the revisions that Helm has added since the restore.
    for object in plan.objects.iter().filter(|it| !changes.objects.contains_key(&it.path)) {
        if helm_record::revision_of(&object.name).is_some() && object.action.writes() {
            objects.push(ChangedObject {
                name: object.name.clone(),
                existed: true,
                state: Some(UndoItemState::Changed(
                    "Helm upgraded its release after the restore, so the undo adds or changes this revision".into(),
                )),
                live: None,
                release: object.adapted.helm_release.clone(),
                never_delete: None,
            });
        }
    }
    Ok(objects)
}

/// Determines an object's state. `previous` is its entry in the plan that puts it back.
fn state_of(
    (name, change): (&ObjectName, &ObjectChange),
    live: Option<&Value>,
    previous: Option<&PlannedObject>,
    written: &ObjectForms,
    inputs: UndoInputs<'_>,
) -> Option<UndoItemState> {
    let changed = |how: &str| Some(UndoItemState::Changed(how.to_owned()));
    let written = written.get(&name.to_string()).map_or(&[][..], |forms| &forms[..]);
    let is_terminating = live.is_some_and(|live| terminating::deletion_timestamp(live).is_some());
    let live = match live {
        _ if previous.is_some_and(|it| it.action == RestoreAction::Unchanged) => {
            return Some(UndoItemState::Previous);
        }
        Some(live) if !is_terminating => live,
        _ if !change.existed => return Some(UndoItemState::Previous),
        // An interrupted recreation or a failed replacement leaves the object deleted.
        _ if written.is_empty() || inputs.is_interrupted || change.is_swapped => {
            return Some(UndoItemState::Restored);
        }
        _ => return changed("it was deleted after the restore"),
    };
    let uid = live["metadata"]["uid"].as_str().unwrap_or_default();
    if !change.existed && !inputs.created.ids.contains(uid) {
        let how = "the journal does not show whether the restore created this object";
        return changed(how).filter(|_| !inputs.created.is_complete);
    }
    // An interrupted restore may not have written the object yet.
    let forms = written.iter().map(|form| &form[..]).chain(previous.map(|it| &it.bytes[..]));
    let fields =
        forms.map(|form| user_changes::changed_fields(&name.kind, live, form, &change.volatile));
    match fields.collect::<Option<Vec<_>>>() {
        None => Some(UndoItemState::Restored),
        Some(_) if written.is_empty() => changed("it was created again after the restore"),
        Some(fields) => {
            let closest = fields.into_iter().take(written.len()).min_by_key(Vec::len);
            let closest = closest.unwrap_or_default().join(", ");
            changed(&format!("it changed after the restore: {closest}"))
        }
    }
}

/// Treats each Helm release as one item, which has changed if any of its objects has.
fn group_releases(objects: &mut [ChangedObject], policy: ConflictPolicy) {
    let is_changed = |it: &ChangedObject| matches!(it.state, Some(UndoItemState::Changed(_)));
    let is_record = |it: &ChangedObject| helm_record::revision_of(&it.name).is_some();
    let releases = |filter: &dyn Fn(&ChangedObject) -> bool| -> HashMap<_, _> {
        let found = objects.iter().filter(|it| filter(it));
        found.filter_map(|it| Some((it.release.clone()?, it.name.clone()))).collect()
    };
    let changed = releases(&is_changed);
    let earlier = releases(&|it| is_record(it) && it.existed);
    // Without an earlier revision to roll back to, Helm's later ones would describe deleted objects.
    let upgraded: HashSet<_> =
        releases(&|it| is_record(it) && is_changed(it)).into_keys().collect();
    for object in objects {
        let Some(release) = &object.release else { continue };
        if let (Some(other), Some(UndoItemState::Restored)) = (changed.get(release), &object.state)
        {
            let how =
                format!("its Helm release {} changed after the restore, in {other}", release.1);
            object.state = Some(UndoItemState::Changed(how));
        }
        if upgraded.contains(release)
            && !earlier.contains_key(release)
            && policy != ConflictPolicy::Fail
        {
            object.never_delete = Some("Helm upgraded its release after the restore".to_owned());
        }
    }
}
