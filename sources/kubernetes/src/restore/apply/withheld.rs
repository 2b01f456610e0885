//! Decides which objects a failed one holds back. Performs no I/O.
//!
//! A failure holds back only what depends on it: an admission control that would reject every request
//! without it, and a paused object whose operator would regenerate it.

use std::collections::{BTreeMap, HashSet};

use ::kube::core::{Selector, SelectorExt};
use backup::restore::{FailureReason, ItemOutcome, RestoreAction};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use super::ObjectResult;
use super::admission::ADMISSION_GROUP;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::references::{self, Reference};
use crate::restore::plan::{KubePlan, PlannedObject};
use crate::restore::rules::{decide, helm_record};

/// The planned objects that the cluster lacks after the writes so far, or is deleting.
pub(super) struct MissingObjects<'a> {
    plan: &'a KubePlan,
    names: HashSet<&'a ObjectName>,
}

impl<'a> MissingObjects<'a> {
    pub(super) fn after(plan: &'a KubePlan, done: &BTreeMap<usize, ObjectResult>) -> Self {
        let is_missing = |(index, result): &(&usize, &ObjectResult)| {
            let object = &plan.objects[**index];
            match result.reason() {
                Some(FailureReason::Terminating) => true,
                // An object that cannot be read may exist.
                Some(FailureReason::Forbidden) if object.action == RestoreAction::Refused => false,
                Some(FailureReason::LeftPaused) => false,
                _ => result.outcome == ItemOutcome::Failed && object.target.uid.is_none(),
            }
        };
        let names = done.iter().filter(is_missing).map(|(index, _)| &plan.objects[*index].name);
        Self { plan, names: names.collect() }
    }

    fn contains(&self, name: &ObjectName) -> bool {
        self.names.contains(name)
            || name.namespace_name().is_some_and(|it| self.names.contains(&it))
    }

    /// Returns the result for an admission control that is not written, because it would reject the
    /// requests that it matches for lack of its backend or its parameters.
    pub(super) fn withhold(&self, control: &PlannedObject) -> Option<ObjectResult> {
        if self.names.is_empty() || control.name.kind.group != ADMISSION_GROUP {
            return None;
        }
        let value = control.value();
        let webhooks = elements(&value["webhooks"]).iter();
        let mut required = webhooks.filter(|webhook| webhook["failurePolicy"] != "Ignore");
        let backend = required.find_map(|it| self.missing_backend(&it["clientConfig"]["service"]));
        let cause = match backend {
            Some(name) => format!("its backend needs {name}"),
            None => format!("its parameters are in {}", self.missing_parameters(control, &value)?),
        };
        let note = format!("withheld because {cause}, which was not restored");
        Some(ObjectResult::failed(FailureReason::ControlWithheld, note))
    }

    /// Returns a missing object without which a Service has no pods.
    fn missing_backend(&self, service: &Value) -> Option<ObjectName> {
        let namespace = Some(service["namespace"].as_str()?.to_owned());
        let (kind, name) = (KindName::new("", "Service"), text(&service["name"]).to_owned());
        let service = ObjectName { kind, namespace, name };
        if self.contains(&service) {
            return Some(service);
        }
        let labels = &self.plan.objects[self.plan.index_of(&service)?].value()["spec"]["selector"];
        let selector = Some(json!({"matchLabels": labels})).filter(|_| labels.is_object())?;
        let workloads = self.plan.objects.iter().filter(|it| {
            let is_pod = decide::is_pod(&it.name);
            let pointer =
                if is_pod { "/metadata/labels" } else { "/spec/template/metadata/labels" };
            it.name.namespace == service.namespace
                && (is_pod || it.name.kind.group == "apps")
                && it.value().pointer(pointer).is_some_and(|labels| selects(&selector, labels))
        });
        let missing_part = |workload: &PlannedObject| {
            let used = references::of(&workload.name, &workload.value());
            let is_part = |name: &&&ObjectName| {
                ***name == workload.name || used.contains(&Reference::to(name))
            };
            self.names.iter().filter(is_part).min().map(|name| (*name).clone())
        };
        // One intact workload is enough.
        workloads.map(missing_part).collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    /// Returns a missing parameter object of a binding, if it has no other.
    fn missing_parameters(&self, binding: &PlannedObject, value: &Value) -> Option<&'a ObjectName> {
        let wanted = &value["spec"]["paramRef"];
        if wanted["parameterNotFoundAction"] != "Deny" {
            return None;
        }
        let kind = KindName::new(ADMISSION_GROUP, binding.name.kind.kind.strip_suffix("Binding")?);
        let policy = ObjectName {
            kind,
            namespace: None,
            name: text(&value["spec"]["policyName"]).to_owned(),
        };
        let policy = self.plan.index_of(&policy).map(|index| self.plan.objects[index].value());
        // Without a namespace, each one has its own parameters, and a gap affects only that one.
        let parameters = self.plan.objects.iter().filter(|it| {
            it.name.namespace.as_deref() == wanted["namespace"].as_str()
                && policy
                    .as_ref()
                    .is_none_or(|policy| policy["spec"]["paramKind"]["kind"] == *it.name.kind.kind)
                && match wanted["name"].as_str() {
                    Some(name) => it.name.name == name,
                    None => selects(&wanted["selector"], &it.value()["metadata"]["labels"]),
                }
        });
        let missing = parameters.map(|it| self.contains(&it.name).then_some(&it.name));
        missing.collect::<Option<Vec<_>>>()?.into_iter().next()
    }
}

fn selects(selector: &Value, labels: &Value) -> bool {
    let selector = serde_json::from_value::<LabelSelector>(selector.clone()).ok();
    let labels = serde_json::from_value(labels.clone()).unwrap_or_default();
    selector.and_then(|it| Selector::try_from(it).ok()).is_some_and(|it| it.matches(&labels))
}

/// Returns the failed objects that hold data, which an operator could regenerate or discard.
pub(super) fn failed_data<'a>(
    plan: &'a KubePlan,
    done: &BTreeMap<usize, ObjectResult>,
) -> Vec<&'a PlannedObject> {
    let has_failed = |result: &ObjectResult| match result.reason() {
        // No request of the team could ever restore it.
        Some(FailureReason::Forbidden) => !plan.is_for_team,
        Some(FailureReason::LeftPaused) | None => false,
        Some(_) => true,
    };
    let failed = done.iter().filter(|it| has_failed(it.1)).map(|(index, _)| &plan.objects[*index]);
    let holds_data = |kind: &KindName| {
        kind.is_extension()
            || ["Secret", "ConfigMap", "PersistentVolumeClaim"].iter().any(|it| kind.is("", it))
    };
    failed.filter(|object| holds_data(&object.name.kind)).collect()
}

/// Returns whether the operator of a paused object may act on the absence of another. Operators name
/// their objects in labels, owner references and fields, so any mention of a name counts.
pub(super) fn depends_on(paused: &PlannedObject, other: &PlannedObject) -> bool {
    let mentions = |one: &PlannedObject, name: &str| {
        String::from_utf8_lossy(&one.bytes).contains(&format!("\"{name}\""))
    };
    let release = helm_record::revision_of(&other.name).map(|(release, _)| release);
    paused.name != other.name
        && paused.name.namespace == other.name.namespace
        && (mentions(other, &paused.name.name)
            || mentions(paused, &other.name.name)
            || release.is_some_and(|release| {
                release.ends_with(&paused.name.name) || mentions(paused, release)
            }))
}
