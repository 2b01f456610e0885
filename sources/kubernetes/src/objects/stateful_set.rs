//! The replicas of a StatefulSet, and the names of their PVCs. Performs no I/O.

use std::ops::Range;

use serde_json::Value;

use super::json_fields::{elements, text};

/// Returns the names of a StatefulSet's PVCs, without the ordinal at the end.
pub(crate) fn claim_prefixes(set: &Value) -> impl Iterator<Item = String> {
    let templates = elements(&set["spec"]["volumeClaimTemplates"]).iter();
    templates
        .map(|it| format!("{}-{}-", text(&it["metadata"]["name"]), text(&set["metadata"]["name"])))
}

/// Returns the ordinal of a PVC with one of these prefixes.
pub(crate) fn ordinal(claim: &str, prefixes: &[String]) -> Option<u64> {
    prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse().ok())
}

pub(crate) fn ordinals(set: &Value) -> Range<u64> {
    let start = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    start..start + set["spec"]["replicas"].as_u64().unwrap_or(1)
}

/// Returns a field of the retention policy, such as `whenScaled`.
pub(crate) fn retention<'a>(set: &'a Value, field: &str) -> Option<&'a str> {
    set["spec"]["persistentVolumeClaimRetentionPolicy"][field].as_str()
}
