//! Reads and writes the marks of the volume guard on a PV. Performs no I/O.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::objects::json_fields::text;
use crate::objects::normalize::RECLAIM_ANNOTATION;
pub(crate) use crate::objects::normalize::{ERASE_AFTER, ERASURE, FULL_DELAY};

pub(crate) const POLICY: &str = "persistentVolumeReclaimPolicy";
pub(crate) const DELAYED: &str = "delayed";
pub(crate) const IMMEDIATE: &str = "immediate";
/// The annotation that the policy always refuses.
pub(crate) const PROBE: &str = "strongroom.internal/probe";
/// The longest time for which the agent keeps a volume in the bin.
pub(crate) const DELAY: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Returns the value of the label [`ERASURE`].
pub(crate) fn erasure(volume: &Value) -> Option<&str> {
    volume["metadata"]["labels"][ERASURE].as_str()
}

/// Returns when a volume may be erased. A date for another PVC than that of its `claimRef` does
/// not count.
pub(crate) fn erasure_date(volume: &Value) -> Option<Timestamp> {
    let (uid, date) = text(&volume["metadata"]["annotations"][ERASE_AFTER]).split_once('/')?;
    date.parse().ok().filter(|_| !uid.is_empty() && claim_uid(volume) == uid)
}

pub(crate) fn claim_uid(volume: &Value) -> &str {
    text(&volume["spec"]["claimRef"]["uid"])
}

/// Returns the patch that sets `Retain`, and records the policy that it replaces for this PVC.
pub(crate) fn retention(policy: &str, claim_uid: &str) -> Value {
    let annotations = json!({RECLAIM_ANNOTATION: format!("{policy}/{claim_uid}")});
    json!({"metadata": {"annotations": annotations}, "spec": {POLICY: "Retain"}})
}
