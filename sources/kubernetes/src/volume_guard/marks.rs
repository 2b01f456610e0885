//! Reads the marks of the volume guard on a PV. Performs no I/O.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::objects::json_fields::text;
pub(crate) use crate::objects::normalize::{ERASE_AFTER, ERASURE, FULL_DELAY};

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
    date.parse().ok().filter(|_| !uid.is_empty() && volume["spec"]["claimRef"]["uid"] == uid)
}

/// Returns the value of [`ERASE_AFTER`] for the PVC of a volume's `claimRef`.
pub(crate) fn date_mark(volume: &Value, date: Timestamp) -> String {
    format!("{}/{date:.0}", text(&volume["spec"]["claimRef"]["uid"]))
}
