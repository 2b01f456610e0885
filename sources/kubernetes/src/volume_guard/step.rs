//! Decides the agent's next patch for one PV (invariants V2 and V3). Performs no I/O.

use backup::patterns::Patterns;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::marks::{self, DELAY, DELAYED, ERASE_AFTER, ERASURE, FULL_DELAY, IMMEDIATE};
use crate::objects::json_fields::{controller, text};
use crate::objects::normalize::RECLAIM_ANNOTATION;
use crate::objects::quantity;

const POLICY: &str = "persistentVolumeReclaimPolicy";

/// The guard's settings from `agent.toml`.
pub(super) struct VolumeGuardSettings {
    pub(super) is_enabled: bool,
    pub(super) excluded_classes: Vec<String>,
    pub(super) temporary_namespaces: Patterns,
}

/// The clocks, and the other conditions of an erasure.
#[derive(Debug, Clone, Copy)]
pub(super) struct StepConditions {
    pub(super) agent_time: Timestamp,
    pub(super) server_time: Timestamp,
    pub(super) has_uptime: bool,
    /// Whether the coordinators have confirmed the agent's epoch.
    pub(super) is_active: bool,
}

/// The meaning of the annotation [`ERASE_AFTER`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ErasureDate {
    Absent,
    OfOtherClaim,
    Unparsable,
    At(Timestamp),
}

/// The facts about a PV that the guard uses. They take far less memory than the object.
pub(super) struct VolumeState {
    pub(super) name: String,
    pub(super) claim_uid: String,
    pub(super) bytes: u64,
    pub(super) date: ErasureDate,
    label: Option<String>,
    phase: String,
    policy: String,
    record: Option<String>,
    /// `None` if the volume gets the whole delay.
    created: Option<Timestamp>,
    is_terminating: bool,
    is_excluded: bool,
    needs_label: bool,
}

/// One change to a PV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VolumeStep {
    Label(&'static str),
    /// Moves the volume into the bin. Without a date, the annotation stays as it is.
    Retain(Option<Timestamp>),
    /// Sets or removes only the date.
    SetDate(Option<Timestamp>),
    /// Lets Kubernetes erase a volume in the bin.
    Erase,
    /// Lets Kubernetes release and erase a terminating volume.
    Release,
}

impl VolumeState {
    pub(super) fn read(volume: &Value, settings: &VolumeGuardSettings) -> Self {
        let (metadata, spec) = (&volume["metadata"], &volume["spec"]);
        let (annotations, claim) = (&metadata["annotations"], &spec["claimRef"]);
        let time = text(&annotations[ERASE_AFTER]).split_once('/').map(|(_, time)| time);
        let date = match marks::erasure_date(volume) {
            Some(date) => ErasureDate::At(date),
            None if annotations[ERASE_AFTER].is_null() => ErasureDate::Absent,
            None if time.is_some_and(|it| it.parse::<Timestamp>().is_ok()) => {
                ErasureDate::OfOtherClaim
            }
            None => ErasureDate::Unparsable,
        };
        let created = text(&metadata["creationTimestamp"]).parse::<Timestamp>().ok();
        let class = text(&spec["storageClassName"]);
        Self {
            name: text(&metadata["name"]).to_owned(),
            claim_uid: text(&claim["uid"]).to_owned(),
            bytes: quantity::bytes(text(&spec["capacity"]["storage"])).unwrap_or(0.0) as u64,
            date,
            label: marks::erasure(volume).map(str::to_owned),
            phase: text(&volume["status"]["phase"]).to_owned(),
            policy: text(&spec[POLICY]).to_owned(),
            record: annotations[RECLAIM_ANNOTATION].as_str().map(str::to_owned),
            created: created.filter(|_| annotations[FULL_DELAY].is_null()),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
            is_excluded: settings.excluded_classes.iter().any(|it| it == class)
                || settings.temporary_namespaces.matches(text(&claim["namespace"]).as_bytes()),
            needs_label: settings.is_enabled && marks::erasure(volume).is_none(),
        }
    }

    /// Returns the next step. `claim` is the PVC with the UID in `claimRef`, if it exists.
    pub(super) fn step(&self, claim: Option<&Value>, now: &StepConditions) -> Option<VolumeStep> {
        if self.claim_uid.is_empty() {
            return None;
        }
        if self.needs_label && self.phase == "Bound" && self.policy == "Delete" {
            let is_ephemeral = claim.and_then(controller).is_some_and(|it| it["kind"] == "Pod");
            let is_exempt = is_ephemeral || self.is_excluded;
            return Some(VolumeStep::Label(if is_exempt { IMMEDIATE } else { DELAYED }));
        }
        if claim.is_some() {
            return (self.date != ErasureDate::Absent).then_some(VolumeStep::SetDate(None));
        }
        let is_due = |date: Timestamp| {
            let has_expired = now.has_uptime && date <= now.agent_time.min(now.server_time);
            match self.label.as_deref() {
                None | Some(DELAYED) => now.is_active && has_expired,
                label => now.is_active && label == Some(IMMEDIATE),
            }
        };
        if !self.is_delayed() || self.is_released() {
            let is_in_bin = self.phase == "Released" && self.policy == "Retain";
            let has_expired = matches!(self.date, ErasureDate::At(date) if is_due(date));
            return (is_in_bin && self.has_record() && has_expired).then_some(VolumeStep::Erase);
        }
        let start = now.agent_time.max(now.server_time);
        let age = self.created.filter(|it| *it <= start).map(|it| start.duration_since(it));
        let end = start.checked_add(age.map_or(DELAY, |age| age.min(DELAY))).ok()?;
        // With `Retain`, a terminating PV would vanish, and leak its disk.
        match (self.is_terminating, self.date) {
            (true, ErasureDate::At(date)) => is_due(date).then_some(VolumeStep::Release),
            (true, ErasureDate::Unparsable) => None,
            (true, _) => Some(VolumeStep::SetDate(Some(end))),
            (false, ErasureDate::At(date)) => Some(VolumeStep::Retain(Some(date.max(end)))),
            (false, ErasureDate::Unparsable) => Some(VolumeStep::Retain(None)),
            (false, _) => Some(VolumeStep::Retain(Some(end))),
        }
    }

    fn has_record(&self) -> bool {
        self.record.as_deref().and_then(|it| it.strip_prefix("Delete/")) == Some(&*self.claim_uid)
    }

    fn is_delayed(&self) -> bool {
        self.label.as_deref() == Some(DELAYED) && self.policy == "Delete"
    }

    pub(super) fn is_released(&self) -> bool {
        self.phase == "Released" || self.phase == "Failed"
    }

    /// Returns whether the volume relies on later steps of the agent.
    pub(super) fn is_marked(&self) -> bool {
        self.is_delayed() || self.date != ErasureDate::Absent
    }

    pub(super) fn is_in_bin(&self) -> bool {
        self.date != ErasureDate::Absent && (self.is_released() || self.is_terminating)
    }

    /// Returns whether the volume was released although the policy should have prevented it.
    pub(super) fn has_bypassed_guard(&self) -> bool {
        self.is_delayed() && self.is_released() && !self.has_record()
    }

    pub(super) fn is_left_retained(&self) -> bool {
        let is_retained = self.phase == "Bound" && self.policy == "Retain";
        is_retained && self.record.is_some() && self.date == ErasureDate::Absent
    }

    /// Returns whether the guard is meant for this volume.
    pub(super) fn needs_guard(&self) -> bool {
        let is_exempt = self.is_excluded || self.label.as_deref() == Some(IMMEDIATE);
        self.phase == "Bound" && self.policy == "Delete" && !is_exempt
    }
}

impl VolumeStep {
    pub(super) const fn erases(self) -> bool {
        matches!(self, Self::Erase | Self::Release)
    }

    /// Returns the JSON merge patch.
    pub(super) fn patch(self, volume: &Value) -> Value {
        let dated = |date: Option<Timestamp>| {
            let mark = date.map(|date| marks::date_mark(volume, date));
            json!({"metadata": {"annotations": {ERASE_AFTER: mark}}})
        };
        match self {
            Self::Label(value) => json!({"metadata": {"labels": {ERASURE: value}}}),
            Self::Release => Self::Label(IMMEDIATE).patch(volume),
            Self::SetDate(date) => dated(date),
            Self::Retain(date) => {
                let record = format!("Delete/{}", text(&volume["spec"]["claimRef"]["uid"]));
                let mut patch = if date.is_some() { dated(date) } else { json!({}) };
                patch["metadata"]["annotations"][RECLAIM_ANNOTATION] = record.into();
                patch["spec"][POLICY] = "Retain".into();
                patch
            }
            // The record stays, and shows that the guard was not bypassed.
            Self::Erase => {
                json!({"metadata": {"annotations": {ERASE_AFTER: null}}, "spec": {POLICY: "Delete"}})
            }
        }
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;
