//! The plan of a Kubernetes restore: the action for each object, and the data needed to apply it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use backup::restore::{
    DATA_LOSS, Failure, FailureReason, MissingAgent, OmissionReason, PlannedItemView, RestoreAction,
};
use serde_json::Value;
use zeroize::Zeroizing;

use super::volume_plan::VolumePlan;
use crate::api::KubeApi;
use crate::api::kinds::{ServedKind, ServedKinds};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::operator_rules::RelatedObjects;
use crate::objects::terminating;
use crate::restore::rules::order::KubeRestorePhase;

/// An object from the backup with its planned action.
#[derive(Debug, Clone)]
pub struct PlannedObject {
    /// The object's path in the target: `group/Kind/namespace/name`.
    pub path: String,
    /// Planning changes it only through [`Self::propose`].
    pub(super) action: RestoreAction,
    pub(super) ground: ActionGround,
    /// Human-readable reason for the action.
    pub(super) reason: String,
    /// Why the object is refused, if it is.
    pub(super) refusal: Option<Failure>,
    /// Completes the sentence "name it ...", for the reader of the plan.
    pub(super) how_to_name: &'static str,
    pub(super) name: ObjectName,
    /// The normalized object as it will be in the target, without its status.
    pub(super) bytes: Arc<Zeroizing<Vec<u8>>>,
    /// The `apiVersion` in the backup.
    pub(super) version: String,
    /// The kind in the version used for the restore. `None` until its CRD is restored.
    pub(super) kind: Option<ServedKind>,
    /// A human-readable note on how the object was adapted.
    pub(super) remark: &'static str,
    /// Whether the object is included only as a dependency, such as a namespace or volume. It is
    /// created only if it is missing.
    pub(super) is_dependency: bool,
    /// Why the object is skipped although it could be restored.
    pub(super) left_out: Option<OmissionReason>,
    pub(super) adapted: ObjectAdaptation,
    pub(super) backup: BackupDetails,
    pub(super) target: TargetDetails,
}

/// The properties of a planned object that come from the backup.
#[derive(Debug, Clone, Default)]
pub(super) struct BackupDetails {
    /// The backed-up status, if it is restored.
    pub(super) status: Option<Arc<Zeroizing<Vec<u8>>>>,
    /// Whether the backup has the whole status, regardless of whether it is restored.
    pub(super) has_whole_status: bool,
    /// The original namespace, if the object is restored to another one.
    pub(super) copied_from: Option<String>,
    /// The backed-up `managedFields`, if any.
    pub(super) managers: Option<Arc<Value>>,
    /// See [`crate::restore::rules::order::owners`].
    pub(super) owners: Vec<ObjectName>,
    /// Human-readable notes on references and settings that were not carried over.
    pub(super) left_behind: Vec<String>,
    /// Whether the object is stored in the key bundle.
    pub(super) is_key: bool,
    /// Whether the object was being deleted, directly or by cascade, at the time of the backup.
    pub(super) was_terminating: bool,
    /// The storage system's handle for a volume snapshot.
    pub(super) snapshot_handle: Option<String>,
    /// A PVC's volume, if that is missing or belongs to another PVC.
    pub(super) lost_volume: Option<String>,
}

/// The properties of a planned object that planning finds in the target cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct TargetDetails {
    /// The live object, if it differs.
    pub(super) live: Option<LiveObject>,
    /// The UID of the live object.
    pub(super) uid: Option<String>,
    /// The UIDs in the live object's owner references.
    pub(super) owner_uids: Vec<String>,
    /// Whether the live object is being deleted.
    pub(super) is_terminating: bool,
    /// Whether this is a PVC that is replaced, to bind it to its backed-up volume.
    pub(super) is_swapped: bool,
    /// Whether the live object has no status.
    pub(super) lacks_status: bool,
    /// Whether an earlier restore left the live object paused.
    pub(super) is_paused: bool,
    /// Whether an earlier restore still owns fields of the live object.
    pub(super) is_owned_by_restore: bool,
    /// Whether a restore created the object without its admission settings, which are added at the
    /// end.
    pub(super) is_unfinished: bool,
    /// See [`crate::restore::rules::assigned_fields::is_released`].
    pub(super) is_released: bool,
    /// The object with server defaults applied, if those were computed.
    pub(super) with_defaults: Option<Arc<Zeroizing<Vec<u8>>>>,
    /// Whether this is a token Secret that the cluster regenerates.
    pub(super) needs_new_token: bool,
    /// The JSON pointer to the replica count, if a live autoscaler manages it.
    pub(super) autoscaled_count: Option<String>,
}

/// The grounds for proposing an action, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ActionGround {
    /// The comparison with the live object, and the conflict policy.
    Comparison,
    /// The difference is only a step that is left to do, as after an interrupted restore.
    Completion,
    /// The object cannot be written, or is managed elsewhere.
    Obstacle,
    /// The cluster would delete data in response to the write.
    DataLoss,
    /// The object was being deleted. An earlier backup has it intact, unless it is also omitted.
    Terminating,
    /// The object is restored only when it is selected by name.
    Omission,
    /// The object is not part of the restore, even if it matches the backup.
    Exclusion,
}

/// The plan of a Kubernetes restore.
pub struct KubePlan {
    /// Sorted by name.
    pub objects: Vec<PlannedObject>,
    /// The target's name in its kubeconfig.
    pub(super) cluster: String,
    /// The UID of the target's `kube-system` namespace, if the user may read it.
    pub(super) cluster_uid: Option<String>,
    /// Whether it is known to be another cluster than the one that was backed up.
    pub(super) is_other_cluster: bool,
    pub(super) validation: KubeValidation,
    /// Whether a team requested the restore.
    pub(super) is_for_team: bool,
    /// The PVCs that are created, but whose volume is not freed for them.
    pub(crate) pending_claims: HashSet<ObjectName>,
    pub(super) volumes: VolumePlan,
    pub(super) idle_autoscalers: Vec<IdleAutoscaler>,
    /// Unselected CRDs of selected objects that already match the backup.
    pub(super) definitions: HashSet<ObjectName>,
    pub(super) waves: Vec<(KubeRestorePhase, Vec<usize>)>,
    pub(super) api: KubeApi,
    /// The client that finds endangered volumes. For a team, it has the agent's permissions, so the
    /// plan must not name what it reads in other namespaces.
    pub(super) observer: KubeApi,
    pub(super) kinds: ServedKinds,
    /// The Secret of the agent's cluster key, if it is created when missing.
    pub(super) key_secret: Option<ObjectName>,
    pub(super) own_releases: SkippedReleases,
    /// Warnings about the history of Helm releases.
    pub(super) release_warnings: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) deletions: Vec<PlannedDeletion>,
    pub(super) status_pauses: Vec<StatusPause>,
    /// The objects that are not written, but lose fields under a restored CRD.
    pub(super) pruned_objects: Vec<PrunedObject>,
    /// The reasons why overwritten objects must not be deleted and created again.
    pub(super) recreation_obstacles: HashMap<ObjectName, (FailureReason, String)>,
}

impl KubePlan {
    /// Creates a plan that changes nothing.
    pub(super) fn new(api: KubeApi, kinds: ServedKinds, cluster_uid: Option<String>) -> Self {
        Self {
            objects: Vec::new(),
            cluster: api.name().to_owned(),
            cluster_uid,
            validation: KubeValidation::default(),
            is_other_cluster: false,
            is_for_team: false,
            pending_claims: HashSet::new(),
            volumes: VolumePlan::default(),
            idle_autoscalers: Vec::new(),
            release_warnings: Vec::new(),
            definitions: HashSet::new(),
            waves: Vec::new(),
            observer: api.clone(),
            api,
            kinds,
            key_secret: None,
            own_releases: SkippedReleases::default(),
            warnings: Vec::new(),
            deletions: Vec::new(),
            status_pauses: Vec::new(),
            pruned_objects: Vec::new(),
            recreation_obstacles: HashMap::new(),
        }
    }

    /// Returns the index of a planned object.
    pub(super) fn index_of(&self, name: &ObjectName) -> Option<usize> {
        self.objects.binary_search_by(|object| object.name.cmp(name)).ok()
    }

    /// Adds a deletion. If the object is in the backup, it is no longer restored.
    pub(super) fn add_deletion(&mut self, deletion: PlannedDeletion) {
        if let Some(index) = self.index_of(&deletion.name) {
            self.objects[index].exclude(Some(&format!("it is deleted: {}", deletion.reason)));
        }
        self.deletions.push(deletion);
    }

    /// Returns the planned items with their wave indexes.
    pub(super) fn planned(&self) -> impl Iterator<Item = PlannedItemView<'_>> {
        let waves = self.wave_of_each();
        let objects = self.objects.iter().zip(waves).map(|(object, wave)| {
            let view = object.planned(wave);
            match self.validation.refined.get(&object.name) {
                Some((action, reason)) if object.action != RestoreAction::Skip => {
                    let (action, is_written) = (*action, action.writes());
                    PlannedItemView { action, reason: reason.as_str(), is_written, ..view }
                }
                _ if object.action == RestoreAction::Unchanged
                    && self.volume_step(&object.path).is_some() =>
                {
                    PlannedItemView { action: RestoreAction::Overwrite, ..view }
                }
                _ => view,
            }
        });
        objects.chain(self.other_volumes())
    }

    /// Returns the wave index of each object.
    pub(super) fn wave_of_each(&self) -> Vec<usize> {
        let mut waves = vec![0; self.objects.len()];
        for (wave, (_, indexes)) in self.waves.iter().enumerate() {
            indexes.iter().for_each(|index| waves[*index] = wave);
        }
        waves
    }

    /// Returns the objects that will be overwritten.
    pub(super) fn overwritten(&self) -> impl Iterator<Item = &PlannedObject> {
        self.objects.iter().filter(|object| object.action == RestoreAction::Overwrite)
    }
}

impl PlannedObject {
    /// Returns the target-independent view of this object.
    fn planned(&self, wave: usize) -> PlannedItemView<'_> {
        PlannedItemView {
            path: self.path.as_bytes(),
            kind: "object",
            action: self.action,
            reason: &self.reason,
            cause: self.cause(),
            changes: &[],
            bytes: self.bytes.len() as u64,
            is_written: self.action.writes(),
            is_companion: self.is_dependency,
            is_fixed: false,
            left_out: self.left_out,
            wave,
        }
    }

    /// Turns an object that has not been compared with the cluster yet into a dependency from the core
    /// API group that is not in the backup.
    pub(super) fn dependency(
        self,
        name: ObjectName,
        bytes: Arc<Zeroizing<Vec<u8>>>,
        remark: &'static str,
    ) -> Self {
        Self {
            path: name.to_string(),
            name,
            bytes,
            version: "v1".to_owned(),
            remark,
            is_dependency: true,
            backup: BackupDetails::default(),
            adapted: ObjectAdaptation::default(),
            left_out: None,
            ..self
        }
    }

    /// Sets the action, unless the current one has a stronger ground. An object that matches the
    /// backup is not written, so only an exclusion changes its action. Returns whether it was set.
    pub(super) fn propose(
        &mut self,
        ground: ActionGround,
        action: RestoreAction,
        reason: impl Into<String>,
    ) -> bool {
        let is_settled = self.action == RestoreAction::Unchanged
            && (ActionGround::Obstacle..ActionGround::Exclusion).contains(&ground);
        let is_accepted = ground >= self.ground && !is_settled;
        if is_accepted {
            (self.ground, self.action, self.reason) = (ground, action, reason.into());
        }
        is_accepted
    }

    /// Proposes not to restore the object, because that cannot succeed.
    pub(super) fn refuse(&mut self, failure: impl Into<Failure>, reason: impl Into<String>) {
        if self.propose(ActionGround::Obstacle, RestoreAction::Refused, reason) {
            self.refusal = Some(failure.into());
        }
    }

    /// Returns whether the object is refused because the caller may not read it.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.action == RestoreAction::Refused
            && self.refusal == Some(FailureReason::Forbidden.into())
    }

    /// Returns whether the restore pauses the object's operator while it runs.
    pub(crate) fn is_paused_by_restore(&self) -> bool {
        self.action.writes() && self.adapted.pause.as_ref().is_some_and(|it| it.is_applied)
    }

    /// Returns whether the restore writes the object, or resumes it after an earlier restore's pause.
    pub(super) fn is_written_or_resumed(&self) -> bool {
        self.action.writes()
            || self.action == RestoreAction::Unchanged
                && self.target.is_paused
                && self.adapted.pause.is_some()
    }

    /// Proposes to skip the object although it could be restored.
    pub(super) fn skip(&mut self, ground: ActionGround, reason: &str) {
        let reason = format!("{reason}; to restore it anyway, name it {}", self.how_to_name);
        if self.propose(ground, RestoreAction::Skip, reason) {
            self.left_out = Some(match ground {
                ActionGround::Terminating => OmissionReason::Ending,
                _ => OmissionReason::Unnamed,
            });
        }
    }

    /// Skips the object in any case. Without a `reason`, it keeps its current one.
    pub fn exclude(&mut self, reason: Option<&str>) {
        let reason = reason.unwrap_or(&self.reason).to_owned();
        self.propose(ActionGround::Exclusion, RestoreAction::Skip, reason);
    }

    pub const fn action(&self) -> RestoreAction {
        self.action
    }

    /// Returns whether the write is held back because the cluster would delete data in response.
    pub(crate) fn would_lose_data(&self) -> bool {
        self.ground == ActionGround::DataLoss
    }

    pub(super) fn cause(&self) -> Option<&'static str> {
        let detached = self.is_detached().then_some(FailureReason::VolumeDetached.as_str());
        self.would_lose_data().then_some(DATA_LOSS).or(detached)
    }

    /// Returns whether this is a PVC that gets its backed-up volume only if it is replaced.
    pub(super) fn is_detached(&self) -> bool {
        self.ground == ActionGround::Obstacle
            && self.refusal == Some(FailureReason::VolumeDetached.into())
    }

    /// Returns the object as it will be in the target.
    pub(super) fn value(&self) -> Value {
        backup::json::parse(&self.bytes).unwrap_or_default()
    }

    /// Returns the JSON pointers to the fields that comparisons ignore.
    pub(super) fn volatile_fields(&self) -> impl Iterator<Item = &String> {
        self.adapted.volatile.iter().chain(&self.target.autoscaled_count)
    }

    pub(super) const fn is_copy(&self) -> bool {
        self.backup.copied_from.is_some()
    }
}

/// Returns the kind to restore an object as, in the backed-up version if that is served.
pub(super) fn served(kinds: &ServedKinds, object: &PlannedObject) -> Option<ServedKind> {
    let kind = &object.name.kind;
    kinds.in_version(kind, &object.version).or_else(|| kinds.get(kind)).cloned()
}

/// Returns the kind that a CRD defines.
pub(super) fn definition(object: &PlannedObject) -> Option<KindName> {
    if !object.name.kind.is_crd() {
        return None;
    }
    terminating::crd_kind(&object.name, &backup::json::parse(&object.bytes).ok()?)
}

/// An item selected for the restore.
pub(super) struct SelectedObject {
    /// Its index in the manifest.
    pub(super) index: usize,
    pub(super) name: ObjectName,
    /// See [`PlannedObject::is_dependency`].
    pub(super) is_dependency: bool,
}

/// A live object in the cluster.
#[derive(Debug, Clone)]
pub(super) struct LiveObject {
    /// The normalized object, without the status if that is a subresource.
    pub(super) bytes: Zeroizing<Vec<u8>>,
    /// The normalized object plus the status and field managers that a backup would store.
    pub(super) whole: Option<Zeroizing<Vec<u8>>>,
    /// The field managers, as a backup would store them.
    pub(super) managers: Option<Value>,
    /// The resource version, used to detect concurrent changes.
    pub(super) version: String,
    pub(super) uid: String,
}

/// The effects of transforms and rules on one object.
#[derive(Debug, Clone, Default)]
pub(super) struct ObjectAdaptation {
    pub rules: Vec<String>,
    pub transforms: BTreeSet<String>,
    /// The object without the transforms, if any applied.
    pub untransformed: Option<Arc<Zeroizing<Vec<u8>>>>,
    /// The reason to skip the object.
    pub skip: Option<String>,
    /// Warnings that apply if the object is written.
    pub warnings: Vec<String>,
    /// Warnings that apply if the object is created.
    pub creation_warnings: Vec<String>,
    /// Fields that comparisons ignore.
    pub volatile: Vec<String>,
    pub order: u8,
    pub before_owners: bool,
    pub pause: Option<TemporaryPatch>,
    /// Whether the pause is reverted even if other objects were not restored.
    pub always_resume: bool,
    pub stays_paused: bool,
    /// For a pause that remains, a merge patch that removes its fields. Comparisons ignore them, because
    /// the live object may never have been paused or may have been resumed.
    pub without_pause: Option<Value>,
    /// The status fields that are restored even if a controller has already written others.
    pub kept_status: Vec<String>,
    /// The status field that records the generation that the operator has processed.
    pub status_generation: Option<String>,
    pub related: Vec<RelatedObjects>,
    /// Whether the backup was taken while the object had a temporary patch.
    pub is_backed_up_paused: bool,
    pub ready_conditions: Vec<String>,
    /// The namespace and name of the object's Helm release in the backup.
    pub helm_release: Option<(String, String)>,
}

/// A JSON merge patch and its inverse.
#[derive(Debug, Clone)]
pub(super) struct TemporaryPatch {
    pub(super) forward: Value,
    pub(super) inverse: Value,
    /// Whether the patch recreates a rollout state. It is then never applied to an existing workload.
    pub is_rollout: bool,
    /// Whether this restore writes the patch. Otherwise it only reverts that of an earlier run.
    pub is_applied: bool,
}

/// The result of validating a plan.
#[derive(Default)]
pub(super) struct KubeValidation {
    pub(super) is_done: bool,
    /// Whether the user may write none of the objects, so that no write is sent.
    pub(super) is_read_only: bool,
    pub(super) unvalidated_reason: Option<String>,
    pub(super) warnings: Vec<String>,
    /// The action and reason to show, for objects on which validation has more information.
    pub(super) refined: HashMap<ObjectName, (RestoreAction, String)>,
}

/// The objects of strongroom that a restore skips, and the consequences.
#[derive(Default)]
pub(super) struct SkippedReleases {
    pub(super) objects: HashSet<ObjectName>,
    pub(super) warnings: Vec<String>,
    /// Notes for the report.
    pub(super) notes: Vec<String>,
    pub(super) missing_agent: Option<MissingAgent>,
}

/// An object that loses fields, which the restore saves first.
pub(super) struct PrunedObject {
    pub(super) name: ObjectName,
    pub(super) live: LiveObject,
    /// The normalized object without those fields.
    pub(super) remainder: Zeroizing<Vec<u8>>,
}

/// A live object that the restore saves, and that it or the cluster then deletes.
#[derive(Debug, Clone)]
pub(super) struct PlannedDeletion {
    pub(super) name: ObjectName,
    pub(super) kind: ServedKind,
    /// The object at the time of planning.
    pub(super) live: LiveObject,
    pub(super) time: DeletionTime,
    /// Human-readable reason for the deletion.
    pub(super) reason: String,
    /// The objects whose write or deletion leads to this deletion, if any.
    pub(super) causes: Vec<ObjectName>,
}

/// When an object is deleted, relative to the plan's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeletionTime {
    BeforeWrites,
    AfterWrites,
    /// After the objects that it contains.
    Last,
    /// The cluster deletes it once one of its causes is written or deleted.
    WithCause,
    /// The cluster deletes it if its cause has to be recreated.
    WithRecreation,
}

/// A patch to a live object's status that lasts for the duration of the restore.
#[derive(Debug, Clone)]
pub(super) struct StatusPause {
    pub(super) name: ObjectName,
    pub(super) kind: ServedKind,
    pub(super) patch: Value,
    /// The restored object that needs the pause.
    pub(super) cause: ObjectName,
}

/// An autoscaler that must know that it scaled its workload to zero, or it never scales it up.
pub(super) struct IdleAutoscaler {
    pub(super) name: ObjectName,
    pub(super) workload: ObjectName,
    /// Whether the backup says so. Otherwise it only does not show a manual stop.
    pub(super) is_recorded: bool,
}

/// Maximum number of objects that a reason names.
const NAMES_MAX: usize = 10;

/// Joins names for a reason.
pub(crate) fn join_names<T: ToString>(names: impl IntoIterator<Item = T>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    match names.len().saturating_sub(NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMES_MAX].join(", ")),
    }
}
