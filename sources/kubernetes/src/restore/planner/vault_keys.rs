//! Keeps the unseal keys of a Vault that was rekeyed or initialized again after the backup. Restoring
//! objects does not change Vault's storage, so the backed-up keys could not unseal it.

use backup::patterns::Patterns;
use serde_json::Value;

use crate::restore::plan::{ActionGround, PlannedObject};

const REASON: &str =
    "the live Secret has other unseal keys, and only a full Vault restore makes the backup's fit";

/// Returns whether a live Secret has an unseal key that the backed-up one lacks.
fn has_other_keys(live: &Value, backed_up: &Value) -> bool {
    live["data"].as_object().into_iter().flatten().any(|(name, value)| {
        let is_key = ["unseal-key", "vault-unseal"].iter().any(|part| name.contains(part));
        is_key && value != "" && backed_up["data"][name] != *value
    })
}

/// Skips the Secrets with such keys, unless they are selected by name.
pub(super) fn keep_live_keys(objects: &mut [PlannedObject], include: &Patterns) {
    for object in objects.iter_mut().filter(|it| it.name.kind.is("", "Secret")) {
        let Some(live) = object.target.live.as_ref().map(|live| live.value()) else { continue };
        if has_other_keys(&live, &object.value()) && !object.is_explicitly_selected(include) {
            object.skip(ActionGround::Omission, REASON);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_differing_live_unseal_keys_are_kept() {
        let backed_up = json!({"data": {"k8s.a-unseal-key-0": "old", "note": "old"}});
        for (data, expected) in [
            (json!({"k8s.a-unseal-key-0": "new"}), true),
            (json!({"k8s.b-unseal-key-0": "new"}), true),
            (json!({"k8s.a-unseal-key-0": "old", "note": "new"}), false),
            (json!({"k8s.a-unseal-key-0": ""}), false),
            (Value::Null, false),
        ] {
            assert_eq!(has_other_keys(&json!({"data": data}), &backed_up), expected, "{data}");
        }
    }
}
