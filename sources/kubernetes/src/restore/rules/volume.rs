//! Preserves the live size, the `Retain` policy and the protection from pruning during a restore. An
//! expanded disk cannot shrink, and an older setting must not cause protected data to be deleted.
//! Performs no I/O.

use serde_json::{Value, json};

use super::assigned_fields;
use crate::objects::json_fields::{self, text};
use crate::objects::name::KindName;
use crate::objects::quantity::bytes;

pub(crate) const KEEPS_RETAIN: &str = "keeps the reclaim policy Retain: the policy in the backup would delete the data with the volume";

/// The fields of a PVC that only choose its volume.
const IMMUTABLE_CLAIM_FIELDS: [&str; 4] =
    ["storageClassName", "selector", "dataSource", "dataSourceRef"];

/// The annotation whose value is a list of options.
const ARGO_OPTIONS: &str = "argocd.argoproj.io/sync-options";
/// The annotations or labels that keep a tool from deleting or changing an object, with their values.
const PROTECTIONS: [(&str, &[&str]); 6] = [
    ("helm.sh/resource-policy", &["keep"]),
    ("kustomize.toolkit.fluxcd.io/prune", &["disabled"]),
    ("kustomize.toolkit.fluxcd.io/reconcile", &["disabled"]),
    ("kustomize.toolkit.fluxcd.io/ssa", &["ignore"]),
    (ARGO_OPTIONS, &["prune=false", "prune=confirm", "delete=false", "delete=confirm"]),
    ("argocd.argoproj.io/skip-reconcile", &["true"]),
];

/// Returns the field, the key and the value of each mark that protects an object.
fn protections(object: &Value) -> Vec<(&'static str, &'static str, &str)> {
    let mut found = Vec::new();
    for field in ["annotations", "labels"] {
        for (key, known) in PROTECTIONS {
            let values = text(&object["metadata"][field][key]).split(',').map(str::trim);
            let values = values.filter(|it| known.contains(&&*it.to_lowercase()));
            found.extend(values.map(|value| (field, key, value)));
        }
    }
    found
}

/// Copies the settings to preserve from the live object `there` into its replacement `wanted`, and
/// returns notes for the user.
///
/// If the user selected a snapshot's content explicitly (`is_named`), the policy from the backup is
/// applied and a note reports the change.
pub(crate) fn preserve_live_settings(
    kind: &KindName,
    live: &Value,
    wanted: &mut Value,
    is_named: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    let capacity = "/spec/capacity/storage";
    let requested = "/spec/resources/requests/storage";
    if kind.is("", "PersistentVolume") && live["spec"]["claimRef"].is_object() {
        // The capacity of a bound volume reflects the actual disk size.
        notes.extend(preserve_size(capacity, live, wanted, |live, wanted| live != wanted));
    }
    let (volume, wanted_volume) =
        (&live["spec"]["volumeName"], wanted["spec"]["volumeName"].clone());
    let is_bound = kind.is("", "PersistentVolumeClaim") && volume.is_string();
    if is_bound && (wanted_volume.is_null() || wanted_volume == *volume) {
        notes.extend(preserve_size(requested, live, wanted, |live, wanted| {
            bytes(live).zip(bytes(wanted)).is_some_and(|(live, wanted)| live > wanted)
        }));
    }
    if is_bound && wanted_volume == *volume {
        // A controller may have created the PVC again from a newer template.
        for field in IMMUTABLE_CLAIM_FIELDS {
            if live["spec"][field] != wanted["spec"][field] {
                json_patch::merge(wanted, &json!({"spec": {field: null}}));
                json_patch::merge(wanted, &json!({"spec": {field: live["spec"][field]}}));
                notes.push(format!(
                    "has its volume, and keeps its current {field}, which cannot be changed"
                ));
            }
        }
    }
    for (field, key, value) in protections(live) {
        let is_same = |it: &(&str, &str, &str)| {
            (it.0, it.1) == (field, key) && it.2.eq_ignore_ascii_case(value)
        };
        if !protections(wanted).iter().any(is_same) {
            let others = wanted["metadata"][field][key].as_str().filter(|_| key == ARGO_OPTIONS);
            let all = Vec::from_iter(others.into_iter().chain([value])).join(",");
            json_patch::merge(wanted, &json!({"metadata": {field: {key: all}}}));
            notes.push(format!("keeps its current {key}: {value}"));
        }
    }
    let mut kept = live.clone();
    let mut keeping = wanted.clone();
    // Detect the case where the live object retains its data and the replacement would not.
    if !assigned_fields::retain_data(kind, &mut kept)
        && assigned_fields::retain_data(kind, &mut keeping)
    {
        if is_named {
            notes.push(
                "its reclaim policy changes from Retain to the policy in the backup".to_owned(),
            );
        } else {
            *wanted = keeping;
            notes.push(KEEPS_RETAIN.to_owned());
        }
    }
    notes
}

/// Copies the live size at `field` into `wanted` if `stays` returns true, and returns a note about
/// it.
fn preserve_size(
    field: &str,
    live: &Value,
    wanted: &mut Value,
    stays: impl Fn(&str, &str) -> bool,
) -> Option<String> {
    let live = live.pointer(field)?.as_str()?;
    let wanted = wanted.pointer_mut(field)?;
    if !stays(live, wanted.as_str()?) {
        return None;
    }
    let was = std::mem::replace(wanted, live.into());
    let was = was.as_str().unwrap_or_default();
    Some(format!("keeps its current size of {live}; the backup has {was}"))
}

/// Removes the owner reference with which a StatefulSet has a removed replica's PVC deleted. The next
/// pod of that name would otherwise take the PVC along.
pub(crate) fn remove_replica_owner(claim: &mut Value) {
    let name = text(&claim["metadata"]["name"]).to_owned();
    let is_replica = |owner: &Value| {
        owner["kind"] == "Pod" && name.ends_with(&format!("-{}", text(&owner["name"])))
    };
    if let Some(Value::Array(owners)) = claim.pointer_mut("/metadata/ownerReferences") {
        owners.retain(|owner| !is_replica(owner));
        if owners.is_empty() {
            json_fields::remove(claim, "/metadata/ownerReferences");
        }
    }
}

/// Returns how many more bytes one PVC requests than the `live` one, if any.
pub(crate) fn request_growth(live: &Value, wanted: &Value) -> Option<f64> {
    let [live, wanted] =
        [live, wanted].map(|it| bytes(it["spec"]["resources"]["requests"]["storage"].as_str()?));
    Some((wanted? - live?).ceil()).filter(|growth| *growth > 0.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_volumes_keep_live_size_and_retain_policy() {
        let volume = |size: &str, policy: &str, claim: Value| {
            json!({"spec": {"capacity": {"storage": size}, "claimRef": claim,
                "persistentVolumeReclaimPolicy": policy}})
        };
        let bound = || json!({"name": "data", "namespace": "shop"});
        let claim = |size: &str| json!({"spec": {"volumeName": "disk", "resources": {"requests": {"storage": size}}}});
        let content = |policy: &str| json!({"spec": {"deletionPolicy": policy}});
        let storage = "snapshot.storage.k8s.io";
        for (group, kind, live, wanted, expected, notes) in [
            (
                "",
                "PersistentVolume",
                volume("4Gi", "Retain", bound()),
                volume("2Gi", "Delete", bound()),
                volume("4Gi", "Retain", bound()),
                2,
            ),
            (
                "",
                "PersistentVolume",
                volume("4Gi", "Delete", bound()),
                volume("4Gi", "Retain", bound()),
                volume("4Gi", "Retain", bound()),
                0,
            ),
            // An unbound volume gets the size from the backup.
            (
                "",
                "PersistentVolume",
                volume("4Gi", "Delete", Value::Null),
                volume("2Gi", "Delete", Value::Null),
                volume("2Gi", "Delete", Value::Null),
                0,
            ),
            ("", "PersistentVolumeClaim", claim("4Gi"), claim("2048Mi"), claim("4Gi"), 1),
            ("", "PersistentVolumeClaim", claim("2Gi"), claim("4Gi"), claim("4Gi"), 0),
            (
                storage,
                "VolumeSnapshotContent",
                content("Retain"),
                content("Delete"),
                content("Retain"),
                1,
            ),
        ] {
            let (kind, mut kept) = (KindName::new(group, kind), wanted.clone());
            assert_eq!(
                preserve_live_settings(&kind, &live, &mut kept, false).len(),
                notes,
                "{live} {wanted}"
            );
            assert_eq!(kept, expected, "{live} {wanted}");
        }
        // An explicitly selected object gets the policy from the backup, with a note.
        let kind = KindName::new(storage, "VolumeSnapshotContent");
        let mut wanted = content("Delete");
        assert_eq!(preserve_live_settings(&kind, &content("Retain"), &mut wanted, true).len(), 1);
        assert_eq!(wanted, content("Delete"));
    }

    #[test]
    fn protective_marks_stay_in_any_case_and_beside_other_options() {
        let marked = |marks: Value| json!({"metadata": {"annotations": marks}});
        let prune = "kustomize.toolkit.fluxcd.io/prune";
        let live = marked(
            json!({prune: "Disabled", ARGO_OPTIONS: "Force=true, Prune=confirm", "other": "1"}),
        );
        let mut wanted = marked(json!({ARGO_OPTIONS: "Delete=false"}));
        let kind = KindName::new("", "Namespace");
        assert_eq!(preserve_live_settings(&kind, &live, &mut wanted, true).len(), 2);
        assert_eq!(
            wanted,
            marked(json!({prune: "Disabled", ARGO_OPTIONS: "Delete=false,Prune=confirm"}))
        );
        assert!(preserve_live_settings(&kind, &live, &mut wanted, true).is_empty());
    }
}
