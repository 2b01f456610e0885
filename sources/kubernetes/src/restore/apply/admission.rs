//! Restores admission controls only after the objects that they could reject, because a backup may
//! contain objects that predate them.
//!
//! Objects that carry admission settings in addition to their main purpose, such as a Namespace
//! with Pod Security labels, are first created without those settings.

use std::collections::BTreeMap;

use backup::restore::{ItemOutcome, RestoreAction};
use serde_json::Value;

use super::{ObjectResult, PlanExecutor, crd_validation};
use crate::api::KubeApi;
use crate::api::kinds::ServedKinds;
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::objects::json_fields::{elements, text};
use crate::objects::name::KindName;
use crate::restore::plan::{LiveObject, PlannedObject, served};

pub(super) const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";
/// Namespace labels and annotations that restrict or mutate Pods.
const NAMESPACE_ADMISSION_KEYS: [&str; 2] =
    ["pod-security.kubernetes.io/enforce", "scheduler.alpha.kubernetes.io/"];
/// Annotations that make a class the default.
const DEFAULT_CLASS_KEYS: [&str; 3] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
    "ingressclass.kubernetes.io/is-default-class",
];

/// Returns the label and annotation prefixes that hold a kind's admission settings, or `None` if it
/// has no such settings.
fn admission_keys(kind: &KindName) -> Option<&'static [&'static str]> {
    match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Namespace") => Some(&NAMESPACE_ADMISSION_KEYS),
        ("storage.k8s.io", "StorageClass") | ("networking.k8s.io", "IngressClass") => {
            Some(&DEFAULT_CLASS_KEYS)
        }
        // A PriorityClass uses the `globalDefault` field instead.
        ("scheduling.k8s.io", "PriorityClass") => Some(&[]),
        _ => None,
    }
}

/// Removes an object's admission settings. Returns the complete object if any were removed.
pub(crate) fn defer_admission_settings(kind: &KindName, object: &mut Value) -> Option<Value> {
    admission_keys(kind)?;
    let whole = object.clone();
    remove_admission_settings(kind, object).then_some(whole)
}

/// Returns whether the planned object has admission settings that the live object lacks.
pub(crate) fn adds_admission_settings(object: &PlannedObject) -> bool {
    let kind = &object.name.kind;
    let wanted = admission_keys(kind).and_then(|_| backup::json::parse(&object.bytes).ok());
    wanted.is_some_and(|wanted| {
        let live = object.target.live.as_ref().map(LiveObject::value).unwrap_or_default();
        let live = admission_settings(kind, &live);
        admission_settings(kind, &wanted).iter().any(|mark| !live.contains(mark))
    })
}

/// Returns an object's admission settings.
fn admission_settings<'a>(kind: &KindName, object: &'a Value) -> Vec<(&'a str, &'a Value)> {
    let Some(marks) = admission_keys(kind) else { return Vec::new() };
    let is_default = marks.is_empty() && object["globalDefault"] == true;
    let default = is_default.then(|| ("globalDefault", &object["globalDefault"]));
    let metadata = ["labels", "annotations"].map(|field| object["metadata"][field].as_object());
    let all = metadata.into_iter().flatten().flatten().map(|(key, value)| (key.as_str(), value));
    all.filter(|(key, _)| marks.iter().any(|mark| key.starts_with(mark))).chain(default).collect()
}

/// Removes an object's admission settings and returns whether it had any.
fn remove_admission_settings(kind: &KindName, object: &mut Value) -> bool {
    let Some(marks) = admission_keys(kind) else { return false };
    if marks.is_empty() {
        let fields = object.as_object_mut();
        return fields.and_then(|fields| fields.remove("globalDefault")) == Some(true.into());
    }
    let mut is_less = false;
    for field in ["labels", "annotations"] {
        let Some(metadata) = object["metadata"].as_object_mut() else { continue };
        let Some(marked) = metadata.get_mut(field).and_then(Value::as_object_mut) else { continue };
        let before = marked.len();
        marked.retain(|key, _| !marks.iter().any(|mark| key.starts_with(mark)));
        if marked.len() < before {
            is_less = true;
            if marked.is_empty() {
                metadata.remove(field);
            }
        }
    }
    is_less
}

/// Returns whether the live object is the partial form of `wanted` that a restore creates first.
pub(crate) fn is_partial_form_of(kind: &KindName, live: &Value, wanted: &Value) -> bool {
    let (mut live, mut wanted) = (live.clone(), wanted.clone());
    if kind.is_crd() {
        return crd_validation::remove_validation(&mut wanted)
            && !crd_validation::remove_validation(&mut live)
            && live == wanted;
    }
    remove_admission_settings(kind, &mut live);
    remove_admission_settings(kind, &mut wanted) && live == wanted
}

/// Returns whether a webhook configuration or an admission policy may see Secrets or ConfigMaps.
fn matches_plain_data(control: &Value) -> bool {
    let of_webhooks = elements(&control["webhooks"]).iter().flat_map(|it| elements(&it["rules"]));
    let of_policy = elements(&control["spec"]["matchConstraints"]["resourceRules"]);
    of_webhooks.chain(of_policy).any(|rule| {
        let has = |field: &str, wanted: &[&str]| {
            let mut values = elements(&rule[field]).iter().map(text);
            values.any(|value| value.split('/').next().is_some_and(|it| wanted.contains(&it)))
        };
        has("operations", &["*", "CREATE", "UPDATE"])
            && has("apiGroups", &["*", ""])
            && has("resources", &["*", "secrets", "configmaps"])
    })
}

/// Returns whether it is certain that no webhook or admission policy sees Secrets or ConfigMaps.
pub(super) async fn ignores_plain_data(api: &KubeApi, kinds: &ServedKinds) -> bool {
    let mut is_ignored = !kinds.is_unavailable(ADMISSION_GROUP);
    let controls = kinds.catalog().iter().map(|(kind, _)| kind);
    for kind in controls.filter(|it| it.group == ADMISSION_GROUP && !it.kind.ends_with("Binding")) {
        let Some(kind) = kinds.get(kind) else { return false };
        let listed = Lister::new(api, kind, ListSelector::default()).all(|listed| {
            let ListEvent::Object(control) = listed else { return };
            is_ignored &= !matches_plain_data(&control);
        });
        if listed.await.is_err() {
            return false;
        }
    }
    is_ignored
}

impl PlannedObject {
    /// Returns the object's path in the backup, before namespace mapping.
    pub(crate) fn backup_path(&self) -> String {
        let (mut name, from) = (self.name.clone(), self.backup.copied_from.clone());
        match (&mut name.namespace, from) {
            (Some(namespace), Some(from)) => *namespace = from,
            (None, Some(from)) => name.name = from,
            (_, None) => {}
        }
        name.to_string()
    }
}

impl PlanExecutor<'_> {
    /// Adds the admission settings to objects that were created without them.
    pub(crate) async fn finish(&self, done: &mut BTreeMap<usize, ObjectResult>) {
        let unfinished = done.iter().filter(|(_, result)| result.is_unfinished);
        let indexes: Vec<usize> = unfinished.map(|(index, _)| *index).collect();
        for index in indexes {
            let object = &self.plan.objects[index];
            let Some(first) = done.get_mut(&index) else { continue };
            if self.dry_run {
                first.prediction.steps.push("its admission settings are restored last".to_owned());
                continue;
            }
            let mut whole = self.write_complete(object).await;
            if whole.outcome == ItemOutcome::Failed {
                first
                    .lacks
                    .push(format!("restored without its admission settings: {}", whole.note));
                (first.outcome, first.failure) = (ItemOutcome::NotEqual, whole.failure);
            } else {
                (whole.outcome, whole.note) = (first.outcome, std::mem::take(&mut first.note));
                whole.failure = first.failure.take();
                *first = whole;
            }
        }
    }

    async fn write_complete(&self, object: &PlannedObject) -> ObjectResult {
        if object.action == RestoreAction::Overwrite {
            return self.write(object).await;
        }
        let Some(kind) = served(&*self.kinds.read().await, object) else {
            return ObjectResult::not_served();
        };
        let existing = match kind.read(self.api, &object.name).await {
            Ok(existing) => existing,
            Err(failure) => return ObjectResult::rejected(&failure),
        };
        let mut again = PlannedObject { action: RestoreAction::Overwrite, ..object.clone() };
        again.target.live = Some(LiveObject::of(&kind, existing));
        self.write(&again).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_only_rules_for_plain_writes_match() {
        for (operation, group, resource, expected) in [
            ("CREATE", "", "configmaps", true),
            ("*", "*", "*/*", true),
            ("DELETE", "", "secrets", false),
            ("CREATE", "", "pods", false),
            ("CREATE", "example.com", "secrets", false),
        ] {
            let rules =
                json!([{"apiGroups": [group], "operations": [operation], "resources": [resource]}]);
            assert_eq!(
                matches_plain_data(&json!({"webhooks": [{"rules": rules}]})),
                expected,
                "{rules}"
            );
            let policy = json!({"spec": {"matchConstraints": {"resourceRules": rules}}});
            assert_eq!(matches_plain_data(&policy), expected, "{rules}");
        }
    }

    #[test]
    fn kubernetes_what_has_admission_settings_is_created_without_them() {
        let labels = |labels: Value| json!({"metadata": {"name": "shop", "labels": labels}});
        let namespace = KindName::new("", "Namespace");
        let whole = labels(json!({"pod-security.kubernetes.io/enforce-version": "latest",
            "pod-security.kubernetes.io/enforce": "baseline", "team": "a"}));
        let mut first = whole.clone();
        assert_eq!(defer_admission_settings(&namespace, &mut first), Some(whole.clone()));
        assert_eq!(first, labels(json!({"team": "a"})));
        assert!(is_partial_form_of(&namespace, &first, &whole));
        assert!(!is_partial_form_of(&namespace, &labels(json!({"team": "b"})), &whole));
        assert_eq!(defer_admission_settings(&namespace, &mut first), None);
        assert_eq!(
            (
                admission_settings(&namespace, &whole).len(),
                admission_settings(&namespace, &first).len()
            ),
            (2, 0)
        );
        let class = KindName::new("scheduling.k8s.io", "PriorityClass");
        let mut usual = json!({"value": 7, "globalDefault": true});
        assert_eq!(admission_settings(&class, &usual), [("globalDefault", &json!(true))]);
        assert!(defer_admission_settings(&class, &mut usual).is_some());
        assert_eq!(usual, json!({"value": 7}));
    }
}
