//! Decides the patches of the agent (invariants V2 and V3) and of users for one PV. Performs no I/O.

use backup::patterns::Patterns;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::marks::{self, DELAYED, ERASE_AFTER, ERASURE, IMMEDIATE, POLICY};
use super::state::VolumeFacts;
use super::state::VolumeState::{Bin, Bound, Erasing, Gone, Held, Retained};
use crate::objects::json_fields::controller;

const IN_USE: &str = "it belongs to a PVC that exists";
const NOT_IN_BIN: &str =
    "it is not in the bin. Kubernetes erases it only if you set its reclaim policy to Delete";

/// The guard's settings from `agent.toml`.
pub(super) struct VolumeGuardSettings {
    pub(super) is_enabled: bool,
    pub(super) excluded_classes: Vec<String>,
    pub(super) temporary_namespaces: Patterns,
}

impl VolumeGuardSettings {
    pub(super) fn excludes(&self, volume: &VolumeFacts) -> bool {
        self.excluded_classes.contains(&volume.class)
            || self.temporary_namespaces.matches(volume.namespace.as_bytes())
    }
}

/// The times on the clocks of the agent and of the API server.
pub(super) type ClockTimes = [Timestamp; 2];

impl VolumeFacts {
    /// Returns the agent's patch that labels the volume, moves it into the bin, or removes an
    /// outdated date. `claim` is its PVC, unless that is gone or has another volume.
    pub(super) fn protection(
        &self,
        claim: Option<&Value>,
        settings: &VolumeGuardSettings,
        [agent, server]: ClockTimes,
    ) -> Option<Value> {
        // The policy ignores a mistyped label, so that is replaced too.
        if settings.is_enabled && self.needs_guard() && self.label != DELAYED {
            let is_ephemeral = claim.and_then(controller).is_some_and(|it| it["kind"] == "Pod");
            let is_exempt = self.label.is_empty() && (is_ephemeral || settings.excludes(self));
            let label = if is_exempt { IMMEDIATE } else { DELAYED };
            return Some(json!({"metadata": {"labels": {ERASURE: label}}}));
        }
        let is_unreadable = self.date_mark.as_deref().is_some_and(|mark| {
            mark.split_once('/').is_none_or(|it| it.1.parse::<Timestamp>().is_err())
        });
        match self.state(claim.is_some()) {
            Bound if self.date_mark.is_some() => Some(self.dated(None)),
            Held if self.policy != "Delete" || is_unreadable && !self.must_stay_held() => {
                Some(marks::retention(&self.policy, &self.claim_uid))
            }
            Held if self.must_stay_held() && (is_unreadable || self.date.is_some()) => None,
            Held => Some(self.binned(self.date.max(Some(self.date_from(agent.max(server)))))),
            _ => None,
        }
    }

    /// Returns the agent's patch that lets Kubernetes erase the volume. That always takes a date.
    pub(super) fn expiry(
        &self,
        has_claim: bool,
        has_uptime: bool,
        [agent, server]: ClockTimes,
    ) -> Option<Value> {
        let has_passed = self.date? <= agent.min(server) && has_uptime;
        let is_due = self.label == IMMEDIATE || has_passed && ["", DELAYED].contains(&&*self.label);
        let is_ready = match self.state(has_claim) {
            Bin => self.phase == "Released",
            Held => self.must_stay_held() && self.policy == "Delete",
            _ => false,
        };
        (is_due && is_ready).then(|| self.erasure())
    }

    /// Returns a user's patch that erases the volume, unless it needs none, or the reason for a refusal.
    pub(crate) fn erase(&self, has_claim: bool) -> Result<Option<Value>, &'static str> {
        match self.state(has_claim) {
            Bound => Err(IN_USE),
            Retained => Err(NOT_IN_BIN),
            Held | Bin => Ok(Some(self.erasure())),
            Erasing | Gone => Ok(None),
        }
    }

    /// Returns a user's patch that keeps the volume for at least this long, or else for good.
    pub(crate) fn keep(
        &self,
        has_claim: bool,
        now: Timestamp,
        duration: Option<SignedDuration>,
    ) -> Result<Value, &'static str> {
        let earliest = self.date.unwrap_or_else(|| self.date_from(now));
        let date = duration.map(|it| now.checked_add(it).unwrap_or(Timestamp::MAX).max(earliest));
        let mut patch = self.binned(date);
        patch["metadata"]["labels"][ERASURE] = DELAYED.into();
        match self.state(has_claim) {
            Bound => Err(IN_USE),
            Retained => Err(NOT_IN_BIN),
            Erasing | Gone => Err("Kubernetes is already erasing it"),
            Held if self.must_stay_held() && date.is_none() => Err(
                "its PV is terminating, or its PVC has another volume, so it needs an erasure date",
            ),
            Held | Bin => Ok(patch),
        }
    }

    fn dated(&self, date: Option<Timestamp>) -> Value {
        let mark = date.map(|date| format!("{}/{date:.0}", self.claim_uid));
        json!({"metadata": {"annotations": {ERASE_AFTER: mark}}})
    }

    fn binned(&self, date: Option<Timestamp>) -> Value {
        let mut patch = self.dated(date);
        if self.policy != "Retain" && !self.must_stay_held() {
            json_patch::merge(&mut patch, &marks::retention(&self.policy, &self.claim_uid));
        }
        patch
    }

    /// The record stays, and shows that the guard was not bypassed.
    fn erasure(&self) -> Value {
        let mut patch = self.dated(None);
        patch["spec"][POLICY] = "Delete".into();
        if !self.is_released() {
            patch["metadata"]["labels"][ERASURE] = IMMEDIATE.into();
        }
        patch
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;
#[cfg(test)]
#[path = "user_step_tests.rs"]
mod user_tests;
