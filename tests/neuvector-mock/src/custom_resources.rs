//! Reloads custom resources at the end of an import, as NeuVector does.

use serde_json::json;

use crate::kv::text;
use crate::store::ControllerState;

const RECORDS: &str = "crd/NvSecurityRule/";

/// Sets each group's mode from the stored record of its resource, and only then updates the record.
/// An outdated record therefore decides the mode until the next reload.
pub(crate) fn reload(store: &mut ControllerState) {
    let records: Vec<_> =
        store.kv.below(RECORDS).map(|(name, record)| (name.to_owned(), record)).collect();
    for (name, record) in records {
        let group = text(&record["profile_name"]);
        let Some(mode) = store.resource_modes.get(group) else { continue };
        store.kv.amend(&format!("group/{group}"), &json!({"policy_mode": record["policy_mode"]}));
        store.kv.amend(&format!("{RECORDS}{name}"), &json!({"policy_mode": mode}));
    }
}
