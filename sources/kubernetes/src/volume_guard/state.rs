//! Classifies a PV for the agent, its findings and the `volumes` command. Performs no I/O.

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::Value;

use super::marks::{self, DELAY, DELAYED, ERASE_AFTER, FULL_DELAY, IMMEDIATE, POLICY};
use crate::objects::json_fields::text;
use crate::objects::normalize::RECLAIM_ANNOTATION;
use crate::objects::quantity;

/// Where a volume is on the way to its erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    /// Its PVC exists.
    Bound,
    /// Its PVC is gone or has another volume, and only the admission policy keeps it.
    Held,
    /// It is retained until its erasure date.
    Bin,
    /// It has no PVC, and nothing is going to erase it.
    Retained,
    /// Kubernetes is free to erase it.
    Erasing,
    /// Kubernetes has deleted its PV.
    Gone,
}

/// The facts about a PV that the guard uses. They take far less memory than the object.
pub(crate) struct VolumeFacts {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) claim_uid: String,
    pub(crate) policy: String,
    pub(crate) label: String,
    /// The erasure date for this PVC, and the annotation that may hold it.
    pub(crate) date: Option<Timestamp>,
    pub(super) date_mark: Option<String>,
    pub(super) record: String,
    pub(super) phase: String,
    pub(super) class: String,
    pub(super) bytes: u64,
    is_terminating: bool,
    /// Whether its PVC is bound to another volume.
    is_displaced: bool,
    /// `None` if the volume gets the whole delay.
    created: Option<Timestamp>,
}

impl VolumeFacts {
    pub(crate) fn read(volume: &Value) -> Self {
        let (metadata, spec) = (&volume["metadata"], &volume["spec"]);
        let annotations = &metadata["annotations"];
        let created = text(&metadata["creationTimestamp"]).parse::<Timestamp>().ok();
        Self {
            name: text(&metadata["name"]).to_owned(),
            namespace: text(&spec["claimRef"]["namespace"]).to_owned(),
            claim_uid: marks::claim_uid(volume).to_owned(),
            policy: text(&spec[POLICY]).to_owned(),
            label: marks::erasure(volume).unwrap_or_default().to_owned(),
            date: marks::erasure_date(volume),
            date_mark: annotations[ERASE_AFTER].as_str().map(str::to_owned),
            record: text(&annotations[RECLAIM_ANNOTATION]).to_owned(),
            phase: text(&volume["status"]["phase"]).to_owned(),
            class: text(&spec["storageClassName"]).to_owned(),
            bytes: quantity::bytes(text(&spec["capacity"]["storage"])).unwrap_or(0.0) as u64,
            is_terminating: !metadata["deletionTimestamp"].is_null(),
            is_displaced: false,
            created: created.filter(|_| annotations[FULL_DELAY].is_null()),
        }
    }

    /// Also returns whether the PVC with the UID in `claimRef` exists, and has no other volume.
    pub(crate) fn with_claim(volume: &Value, claim: Option<&Value>) -> (Self, bool) {
        let mut facts = Self::read(volume);
        let has_claim = facts.note_claim(claim.map(|it| text(&it["spec"]["volumeName"])));
        (facts, has_claim)
    }

    /// Like [`Self::with_claim`], for the PVC's `volumeName`.
    pub(super) fn note_claim(&mut self, volume_name: Option<&str>) -> bool {
        self.is_displaced = volume_name.is_some_and(|it| !it.is_empty() && it != self.name);
        volume_name.is_some() && !self.is_displaced
    }

    /// With `Retain`, a terminating PV would vanish and leak its disk, and Kubernetes would offer a
    /// displaced one to other PVCs.
    pub(super) fn must_stay_held(&self) -> bool {
        self.is_terminating || self.is_displaced
    }

    /// `has_claim` is the result of [`Self::with_claim`].
    pub(crate) fn state(&self, has_claim: bool) -> VolumeState {
        match &*self.policy {
            _ if self.claim_uid.is_empty() => VolumeState::Retained,
            _ if has_claim => VolumeState::Bound,
            "Retain" if self.date.is_some() && self.had_delete() => VolumeState::Bin,
            "Retain" => VolumeState::Retained,
            _ if self.label == DELAYED && !self.is_released() => VolumeState::Held,
            _ => VolumeState::Erasing,
        }
    }

    /// Returns whether the guard keeps the volume, or would if its PVC were gone.
    pub(crate) fn is_guarded(&self) -> bool {
        matches!(self.state(false), VolumeState::Held | VolumeState::Bin)
    }

    /// Returns whether a restore or a user has replaced its policy with `Retain`, without a date.
    pub(crate) fn is_left_retained(&self) -> bool {
        self.policy == "Retain" && !self.record.is_empty() && !self.is_guarded()
    }

    /// Returns whether the volume was released although the policy should have prevented it.
    pub(super) fn has_bypassed_guard(&self) -> bool {
        self.label == DELAYED && self.state(false) == VolumeState::Erasing && !self.had_delete()
    }

    /// Returns whether the volume is in use, and may be erased with its PVC against a user's wish.
    pub(super) fn needs_guard(&self) -> bool {
        self.phase == "Bound" && self.policy == "Delete" && self.label != IMMEDIATE
    }

    pub(super) fn is_released(&self) -> bool {
        self.phase == "Released" || self.phase == "Failed"
    }

    fn had_delete(&self) -> bool {
        self.record.strip_prefix("Delete/") == Some(&*self.claim_uid)
    }

    /// Returns the date for a volume that enters the bin at `now`. The delay is at most its age.
    pub(super) fn date_from(&self, now: Timestamp) -> Timestamp {
        let age = self.created.filter(|it| *it <= now).map(|it| now.duration_since(it));
        now.checked_add(age.map_or(DELAY, |age| age.min(DELAY))).unwrap_or(Timestamp::MAX)
    }

    /// Returns a time before which a guarded volume is not erased, even if its PVC is deleted now.
    pub(crate) fn kept_until(&self, now: Timestamp) -> Option<Timestamp> {
        // The agent may be writing a date that it chose a moment ago.
        let next = self.date_from(now) - SignedDuration::from_mins(2);
        (self.is_guarded() && self.label != IMMEDIATE).then_some(self.date.unwrap_or(next))
    }
}
