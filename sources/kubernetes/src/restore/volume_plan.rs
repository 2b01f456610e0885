//! The part of a plan that keeps existing volumes from being erased, and returns them to their PVCs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;

use backup::restore::{Failure, PlannedItemView, RestoreAction};
use serde_json::Value;

use super::plan::{ActionGround, DeletionTime, KubePlan, PlannedDeletion, PlannedObject};
use super::rules::reach::{self, Reach};
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};

#[derive(Default)]
pub(super) struct VolumePlan {
    /// The changes to existing volumes, by path.
    pub(super) steps: BTreeMap<String, VolumeStep>,
    /// The PVC of each volume that an unfinished deletion would erase.
    pub(super) endangered: BTreeMap<String, ObjectName>,
    pub(super) safety: VolumeSafety,
    /// The new PVCs whose volumes cannot be read, and so are not reserved for them.
    pub(super) unchecked: BTreeSet<ObjectName>,
    /// The PVCs that are replaced to bind them to their earlier volumes, grouped by workload.
    pub(super) swaps: Vec<Vec<ObjectName>>,
    /// The results of the steps that preceded the safety copy.
    pub(super) early: VolumeResults,
}

/// The step that makes volumes safe before anything else is changed.
#[derive(Default)]
pub(super) struct VolumeSafety {
    /// Empty if the caller may not patch volumes.
    pub(super) reach: Reach,
    /// Whether the volume guard's policy is in force.
    pub(super) is_guarded: bool,
    /// Whether the plan writes a resource of Flux or Argo CD without the guard, which a team may not.
    pub(super) needs_admin: bool,
    /// The plan's line about this step.
    pub(super) warning: Option<String>,
    /// Whether the restore leaves volumes with `Retain` in place of their own policy.
    pub(super) has_retained: AtomicBool,
    /// Whether the step failed, and the user has accepted that.
    pub(super) has_failed: bool,
}

/// The changes to one existing volume.
pub(super) struct VolumeStep {
    pub(super) volume: String,
    pub(super) claim: ObjectName,
    /// Whether a deletion that has already begun could reclaim the volume.
    pub(super) is_doomed: bool,
    /// Whether the volume is reserved for the PVC. Otherwise it is only retained.
    pub(super) attaches: bool,
    /// Whether the PV is terminating, and is first replaced with a new one for the same disk.
    pub(super) is_recreated: bool,
    /// Whether it gets its earlier reclaim policy once it is bound.
    pub(super) puts_back: bool,
    pub(super) reason: String,
}

pub(super) fn volume_name(name: &str) -> ObjectName {
    let kind = KindName::new("", "PersistentVolume");
    ObjectName { kind, namespace: None, name: name.to_owned() }
}

impl KubePlan {
    /// Returns the patch that an existing volume needs before anything else is changed.
    pub(super) fn precaution_for(&self, volume: &Value) -> Option<Value> {
        let safety = Some(&self.volumes.safety).filter(|it| it.reach.covers(volume))?;
        let patch = reach::precaution(volume, safety.is_guarded, jiff::Timestamp::now())?;
        // The user has accepted the loss of a volume whose deletion the plan shows.
        let name = volume_name(text(&volume["metadata"]["name"]));
        let is_lost = |it: &PlannedDeletion| it.time == DeletionTime::WithCause && it.name == name;
        // `Retain` lets a terminating PV vanish, so only the step that replaces it may set that.
        let is_replaced = self.volume_step(&name.to_string()).is_some_and(|it| it.is_recreated);
        let is_skipped = is_replaced && !safety.is_guarded || self.deletions.iter().any(is_lost);
        (!is_skipped).then_some(patch)
    }

    /// Returns the PVC of a step, unless the restore leaves it alone.
    pub(super) fn restored_claim(&self, step: &VolumeStep) -> Option<&PlannedObject> {
        let claim = &self.objects[self.index_of(&step.claim)?];
        (claim.action != RestoreAction::Refused && claim.ground < ActionGround::DataLoss)
            .then_some(claim)
    }

    /// Returns the step for the volume with this path, if it will take place.
    pub(super) fn volume_step(&self, path: &str) -> Option<&VolumeStep> {
        self.volumes
            .steps
            .get(path)
            .filter(|step| step.is_doomed || self.restored_claim(step).is_some())
    }

    /// Returns the steps for volumes that are not among the planned objects.
    pub(super) fn other_volumes(&self) -> impl Iterator<Item = PlannedItemView<'_>> {
        self.volumes.steps.keys().filter_map(|path| {
            let step = self.volume_step(path)?;
            self.index_of(&volume_name(&step.volume)).is_none().then_some(PlannedItemView {
                path: path.as_bytes(),
                kind: "object",
                action: RestoreAction::Overwrite,
                reason: &step.reason,
                cause: None,
                changes: &[],
                bytes: 0,
                is_written: false,
                is_companion: true,
                is_fixed: false,
                left_out: None,
                wave: 0,
            })
        })
    }
}

/// The steps' changes to the volumes.
#[derive(Default)]
pub(crate) struct VolumeResults {
    /// The notes and the failure of each changed volume, by name.
    pub(crate) changes: BTreeMap<String, (Vec<String>, Option<Failure>)>,
    /// The volumes that were read back with the policy `Retain`.
    pub(crate) retained: BTreeSet<String>,
    /// The volumes whose erasure may have begun before they were retained.
    pub(crate) erasing: BTreeSet<String>,
    /// The volumes that were seen bound to their restored PVCs.
    pub(crate) bound: BTreeSet<String>,
}
