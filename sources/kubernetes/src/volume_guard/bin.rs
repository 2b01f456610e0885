//! Decides which volumes are in the bin, and the patches that erase or keep them. Performs no I/O.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::{Value, json};

use super::marks::{self, DELAY, DELAYED, ERASE_AFTER, ERASURE, FULL_DELAY, IMMEDIATE};
use crate::objects::json_fields::text;
use crate::objects::normalize::RECLAIM_ANNOTATION;

const POLICY: &str = "persistentVolumeReclaimPolicy";

/// All PVCs by UID. They must be listed after the PVs, or a new one would seem to be deleted.
pub(crate) type Claims = BTreeMap<String, Value>;

/// Where a volume is on the way to its erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    /// Its PVC exists.
    Bound,
    /// Its PVC is gone, and only the admission policy keeps it.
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

pub(crate) fn claim_uid(volume: &Value) -> &str {
    text(&volume["spec"]["claimRef"]["uid"])
}

fn record(volume: &Value) -> String {
    format!("Delete/{}", claim_uid(volume))
}

/// Returns whether the policy, if it is in force, keeps the volume from being released.
pub(crate) fn is_guarded(volume: &Value) -> bool {
    marks::erasure(volume) == Some(DELAYED)
        && volume["spec"][POLICY] == "Delete"
        && !["Released", "Failed"].contains(&text(&volume["status"]["phase"]))
}

pub(crate) fn state(volume: &Value, claims: &Claims) -> VolumeState {
    let has_marks = marks::erasure_date(volume).is_some()
        && volume["metadata"]["annotations"][RECLAIM_ANNOTATION] == record(volume);
    match text(&volume["spec"][POLICY]) {
        _ if claim_uid(volume).is_empty() => VolumeState::Retained,
        _ if claims.contains_key(claim_uid(volume)) => VolumeState::Bound,
        _ if is_guarded(volume) => VolumeState::Held,
        "Retain" if has_marks => VolumeState::Bin,
        "Delete" => VolumeState::Erasing,
        _ => VolumeState::Retained,
    }
}

/// Returns the volume's erasure date, or the one that the agent would give it now.
fn earliest_erasure(volume: &Value, now: Timestamp) -> Timestamp {
    let created = text(&volume["metadata"]["creationTimestamp"]).parse().unwrap_or(now);
    let age = now.duration_since(created).clamp(SignedDuration::ZERO, DELAY);
    let delay = if volume["metadata"]["annotations"][FULL_DELAY] == "true" { DELAY } else { age };
    marks::erasure_date(volume).unwrap_or(now + delay)
}

/// Returns the number of kept volumes whose PVCs are gone or terminating, and a time before which
/// none is erased. The time also holds for the PVCs that a deletion has not reached yet.
pub(crate) fn kept_until(
    volumes: &[Value],
    claims: &Claims,
    now: Timestamp,
) -> Option<(usize, Timestamp)> {
    let kept = volumes.iter().filter(|it| {
        is_guarded(it)
            || state(it, claims) == VolumeState::Bin && marks::erasure(it) != Some(IMMEDIATE)
    });
    let is_terminating = |claim: &Value| !claim["metadata"]["deletionTimestamp"].is_null();
    let deleted = kept.clone().filter(|it| claims.get(claim_uid(it)).is_none_or(is_terminating));
    // The agent may be writing a date that it chose a moment ago.
    let date = kept.map(|it| earliest_erasure(it, now - SignedDuration::from_mins(1))).min()?;
    Some((deleted.count(), date)).filter(|it| it.0 > 0)
}

fn refusal(state: VolumeState) -> &'static str {
    match state {
        VolumeState::Retained => "it is not in the bin, because it has no erasure date",
        VolumeState::Erasing => "Kubernetes is already erasing it",
        _ => "it belongs to a PVC that exists",
    }
}

/// Returns the patch after which Kubernetes erases the volume, or the reason for a refusal.
pub(crate) fn erase(volume: &Value, claims: &Claims) -> Result<Value, &'static str> {
    let is_wanted =
        claims.values().any(|it| it["spec"]["volumeName"] == volume["metadata"]["name"]);
    match if is_wanted { VolumeState::Bound } else { state(volume, claims) } {
        state @ (VolumeState::Bound | VolumeState::Retained) => Err(refusal(state)),
        _ => Ok(json!({"spec": {POLICY: "Delete"}, "metadata": {"labels": {ERASURE: IMMEDIATE},
            "annotations": {ERASE_AFTER: null, RECLAIM_ANNOTATION: null}}})),
    }
}

/// Returns the patch that keeps the volume for at least this long, or without one for good.
pub(crate) fn keep(
    volume: &Value,
    claims: &Claims,
    now: Timestamp,
    duration: Option<SignedDuration>,
) -> Result<Value, &'static str> {
    let date = duration.map(|it| {
        let wanted = now.checked_add(it).unwrap_or(Timestamp::MAX);
        marks::date_mark(volume, wanted.max(earliest_erasure(volume, now)))
    });
    let mut patch =
        json!({"metadata": {"labels": {ERASURE: DELAYED}, "annotations": {ERASE_AFTER: date}}});
    match state(volume, claims) {
        VolumeState::Bin => {}
        VolumeState::Held if volume["metadata"]["deletionTimestamp"].is_null() => {
            patch["metadata"]["annotations"][RECLAIM_ANNOTATION] = record(volume).into();
            patch["spec"] = json!({POLICY: "Retain"});
        }
        // With `Retain`, a terminating PV vanishes, and leaves its disk behind.
        VolumeState::Held if duration.is_some() => {}
        VolumeState::Held => return Err("its PV is terminating, so it needs an erasure date"),
        state => return Err(refusal(state)),
    }
    Ok(patch)
}

#[cfg(test)]
#[path = "bin_tests.rs"]
mod tests;
