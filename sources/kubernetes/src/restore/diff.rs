//! Describes the objects that a restore would change. The values of Secrets, and of
//! objects stored in the key bundle, are never shown.

use backup::diff::{RenderedChange, unified};
use backup::items::document::SecretDisplay::Fingerprinted;
use backup::restore::{ItemDifference, RestoreAction};

use super::plan::{KubePlan, PlannedObject};
use super::rules::assigned_fields;
use crate::objects::document::hide_values;
use crate::objects::object_diff::{diff_fields, public_fields};

/// Describes every planned object that differs from the backup.
pub(super) fn diff(plan: &KubePlan) -> Vec<ItemDifference> {
    let items = plan.objects.iter().zip(plan.planned());
    let items = items.filter(|(_, item)| item.action != RestoreAction::Unchanged);
    items
        .map(|(object, item)| ItemDifference {
            action: item.action,
            reason: item.reason.to_owned(),
            ..describe(object)
        })
        .collect()
}

fn describe(object: &PlannedObject) -> ItemDifference {
    let public = public_fields(&object.name, object.backup.is_key);
    let parsed = |bytes: &[u8]| backup::json::parse(bytes).unwrap_or_default();
    // For an object that does not exist, show the effect of the transforms.
    let before = object
        .target
        .live
        .as_ref()
        .map(|live| &live.bytes)
        .or(object.adapted.untransformed.as_deref());
    let mut versions = before.map(|before| [parsed(before), parsed(&object.bytes)]);
    if let Some([live, wanted]) = versions.as_mut().filter(|_| object.target.live.is_some()) {
        assigned_fields::fill(&object.name.kind, live, wanted);
    }
    let lines = versions.as_ref().map(|versions| diff_fields(versions.each_ref(), public));
    let text = versions.and_then(|versions| {
        let [live, wanted] = versions.map(|mut value| {
            if let Some(public) = public {
                hide_values(&mut value, public, Fingerprinted);
            }
            format!("{value:#}\n")
        });
        unified(None, live.as_bytes(), wanted.as_bytes())
    });
    ItemDifference {
        path: object.path.clone(),
        action: object.action,
        reason: object.reason.clone(),
        cause: object.cause(),
        changes: Vec::new(),
        text: text.filter(|text| !text.is_empty()),
        rendered: RenderedChange::of(lines.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::object_diff::NON_SECRET_FIELDS;

    #[test]
    fn kubernetes_diff_hides_the_values_of_secrets() {
        // These annotations hold copies of the whole object, in plain and compressed form.
        let secret = |password: &str| {
            json!({"kind": "Secret", "metadata": {"name": "s", "labels": {"app": "a"}, "annotations": {
                "kubectl.kubernetes.io/last-applied-configuration": "{\"data\":\"aHVudGVyMg==\"}",
                "objectset.rio.cattle.io/applied": "H4sIAAAAAAAA/6tWSkksSVSyUspNBQA"}},
                "data": {"password": password, "same": "c2FtZQ=="}, "type": "Opaque"})
        };
        let (mut left, mut right) = (secret("aHVudGVyMg=="), secret("aHVudGVyMw=="));
        hide_values(&mut left, &NON_SECRET_FIELDS, Fingerprinted);
        hide_values(&mut right, &NON_SECRET_FIELDS, Fingerprinted);
        assert_ne!(left["data"]["password"], right["data"]["password"]);
        assert_eq!(left["data"]["same"], right["data"]["same"]);
        assert_eq!(left["metadata"], right["metadata"]);
        assert_eq!(
            (&left["type"], &left["metadata"]["labels"]["app"]),
            (&"Opaque".into(), &"a".into())
        );
        // In a custom kind stored in the key bundle, any field may be secret.
        let mut custom = json!({"kind": "Vault", "token": "aHVudGVyMg==", "type": "aHVudGVyMg==",
            "spec": {"deep": {"er": "c2FtZQ=="}}, "list": ["c2FtZQ=="]});
        hide_values(&mut custom, &NON_SECRET_FIELDS[..3], Fingerprinted);
        assert_eq!(custom["kind"], "Vault");
        for text in [left.to_string(), right.to_string(), custom.to_string()] {
            for hidden in ["aHVudGVy", "c2FtZQ", "H4sI"] {
                assert!(!text.contains(hidden), "{text}");
            }
        }
    }
}
