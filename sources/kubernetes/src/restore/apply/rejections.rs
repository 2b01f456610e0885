//! Classifies API server rejections by their message, and retries those that are transient or that
//! concern values which the cluster can assign again.

use std::time::{Duration, Instant};

use backup::restore::{Failure, FailureReason, RestoreAction};
use serde_json::Value;

use super::create::is_denied;
use super::write_log::is_result_unknown;
use super::{ObjectResult, PlanExecutor};
use crate::api::kinds::ServedKind;
use crate::api::{ApiFailure, NO_PERMISSION};
use crate::objects::name::KindName;
use crate::restore::plan::PlannedObject;
use crate::restore::rules::{assigned_fields, legacy_addresses};

/// Timeout for a new ServiceCIDR to take effect, which normally takes under a second.
const RANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for a deleted object's quota usage to be released when the cluster recounts it.
const QUOTA_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for a new admission policy to become visible to binding validation, which normally takes
/// under a second.
const POLICY_DEADLINE: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The step for an object whose kind the cluster does not serve.
pub(crate) const INSTALL_KIND: &str = "install the CRD or API server that provides the kind";

impl PlanExecutor<'_> {
    /// Writes an object, or creates it if `is_gone` is set. If a value is taken or computed by the
    /// cluster, retries without it and adds a note to `notes`.
    pub(crate) async fn send_with_retries(
        &self,
        object: &PlannedObject,
        kind: &ServedKind,
        value: &mut Value,
        notes: &mut Vec<String>,
        is_gone: bool,
    ) -> Result<Value, ApiFailure> {
        let begun = Instant::now();
        loop {
            let result = match is_gone {
                true => self.sender.create_or_apply(object, kind, value).await,
                false => self.sender.send(object, kind, value).await,
            };
            let Err(ApiFailure::Invalid(message)) = &result else { return result };
            if self.dry_run && self.is_for_new_cidr(message) {
                return result;
            }
            let is_room_coming = is_gone && is_quota_held_by_predecessor(message);
            let is_policy_coming = !self.dry_run && self.is_for_new_policy(message);
            if is_room_coming && begun.elapsed() < QUOTA_DEADLINE
                || is_policy_coming && begun.elapsed() < POLICY_DEADLINE
                || self.is_waiting_for_cidr(message)
            {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            if let Some(note) = rewrite_rejected_addresses(&kind.name, value, message) {
                notes.push(note);
                continue;
            }
            match clear_rejected_value(&kind.name, value, message) {
                Some(note) => notes.push(note.to_owned()),
                None => return result,
            }
        }
    }

    /// Returns whether a binding was rejected only because the server does not see its new policy
    /// yet. The server needs the policy to check permissions on its parameters.
    fn is_for_new_policy(&self, message: &str) -> bool {
        let is_policy = |object: &PlannedObject| {
            let kind = &object.name.kind;
            kind.group == "admissionregistration.k8s.io" && kind.kind.ends_with("Policy")
        };
        message.contains("unable to get policy")
            && self.plan.objects.iter().any(|object| object.action.writes() && is_policy(object))
    }

    /// Returns whether a Service's address may be in a ServiceCIDR that this restore writes.
    fn is_for_new_cidr(&self, message: &str) -> bool {
        let is_range = |object: &PlannedObject| {
            object.action.writes() && object.name.kind.is("networking.k8s.io", "ServiceCIDR")
        };
        message.contains("does not match the current range")
            && self.plan.objects.iter().any(is_range)
    }

    /// Returns whether that ServiceCIDR may still take effect. All Services share one deadline.
    fn is_waiting_for_cidr(&self, message: &str) -> bool {
        self.is_for_new_cidr(message)
            && self.ranges_since.get_or_init(Instant::now).elapsed() < RANGE_DEADLINE
    }
}

/// Describes a failed request. It omits the usual advice on permissions, which concerns the agent.
pub(crate) fn describe_failure(failure: &ApiFailure) -> String {
    match failure {
        ApiFailure::Forbidden { verb, resource } => format!("{NO_PERMISSION}{verb} {resource}"),
        other => other.to_string(),
    }
}

/// Returns the reason for a failed request. The server's wording is the only evidence for most.
pub(crate) fn classify(failure: &ApiFailure) -> Failure {
    let message = match failure {
        ApiFailure::Invalid(message) => message,
        ApiFailure::Conflict(_) | ApiFailure::NotFound | ApiFailure::Gone => {
            return FailureReason::Changed.into();
        }
        other => return FailureReason::of_code(other.code()).into(),
    };
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
    Failure::from(match () {
        () if is_denied(message) => FailureReason::Denied,
        () if has(&["because it is being terminated", "definition is terminating"]) => {
            FailureReason::Terminating
        }
        () if has(&["failed calling webhook", "conversion webhook"]) => FailureReason::WebhookDown,
        () if has(&["attempting to grant RBAC permissions", "cannot set blockOwnerDeletion"]) => {
            FailureReason::Forbidden
        }
        () if !has(&[" is forbidden: "]) => FailureReason::Invalid,
        () if has(&["not found", "was found", "does not exist"]) => {
            FailureReason::MissingDependency
        }
        () => FailureReason::Denied,
    })
}

/// Returns the result of a write that failed.
pub(super) fn explain(object: &PlannedObject, failure: &ApiFailure) -> ObjectResult {
    let namespace = object.name.namespace.as_deref().unwrap_or_default();
    let missing = |note: String| ObjectResult::failed(FailureReason::MissingDependency, note);
    let note = match failure {
        ApiFailure::Conflict(_) | ApiFailure::NotFound
            if object.action == RestoreAction::Overwrite =>
        {
            "it changed after the restore was planned, and was not overwritten".to_owned()
        }
        ApiFailure::Gone => {
            "it was partly overwritten, and then changed by another client".to_owned()
        }
        ApiFailure::NotFound if object.name.kind.kind.ends_with("RoleBinding") => {
            return missing("its role or its namespace does not exist".to_owned());
        }
        ApiFailure::NotFound => {
            return missing(format!("its namespace {namespace} does not exist"));
        }
        ApiFailure::Invalid(message) => return explain_message(object, failure, message),
        _ if is_result_unknown(failure) => format!("{failure}; it may have been written"),
        _ => describe_failure(failure),
    };
    ObjectResult::failed(classify(failure), note)
}

/// Rewrites an object's addresses if the server rejected the form of one. Returns a note if so.
fn rewrite_rejected_addresses(
    kind: &KindName,
    object: &mut Value,
    message: &str,
) -> Option<String> {
    let mut rewritten = object.clone();
    let changes = legacy_addresses::canonicalize(kind, &mut rewritten);
    changes.iter().find(|(old, _)| {
        !is_denied(message) && message.contains(&format!("Invalid value: \"{old}\""))
    })?;
    *object = rewritten;
    let changes: Vec<String> = changes.iter().map(|(old, new)| format!("{old} as {new}")).collect();
    Some(format!("this Kubernetes version requires writing {}", changes.join(", ")))
}

/// Removes a rejected value that the cluster can assign itself. Returns a note if anything was
/// removed.
fn clear_rejected_value(
    kind: &KindName,
    object: &mut Value,
    message: &str,
) -> Option<&'static str> {
    if message.contains("clusterIP") && !is_immutable(message) {
        return assigned_fields::clear_cluster_ips(kind, object)
            .then_some("it has a new cluster IP, because the original address is not available");
    }
    (message.contains("priority admission controller computed")
        && assigned_fields::clear_priority(kind, object))
    .then_some("it has the current priority of its PriorityClass, which has changed")
}

/// Returns whether a quota rejected an object only because it still counts the object being
/// replaced.
pub(crate) fn is_quota_held_by_predecessor(message: &str) -> bool {
    let counts = |text: &str| -> Option<Vec<u64>> {
        text.split(',').map(|count| count.trim().split_once('=')?.1.parse().ok()).collect()
    };
    let parts = || {
        let (_, numbers) = message.split_once("exceeded quota: ")?.1.split_once(", requested: ")?;
        let (requested, numbers) = numbers.split_once(", used: ")?;
        let (used, limited) = numbers.split_once(", limited: ")?;
        Some((counts(requested)?, counts(used)?, counts(limited)?))
    };
    parts().is_some_and(|(requested, used, limited)| {
        requested.iter().all(|count| *count == 1)
            && used.iter().zip(&limited).all(|(used, limited)| used <= limited)
    })
}

/// Returns whether a validation message reports an immutable field.
pub(crate) fn is_immutable(message: &str) -> bool {
    // An admission webhook or policy would also reject the recreated object.
    !is_denied(message)
        && ["immutable", "may not change", "may not be changed", "cannot change", "are forbidden"]
            .iter()
            .any(|phrase| message.contains(phrase))
}

/// Returns the result of a rejection, with the cause and the next step if the server does not state them.
fn explain_message(object: &PlannedObject, failure: &ApiFailure, message: &str) -> ObjectResult {
    if message.contains("status.storedVersions") {
        let step = format!(
            "make the older version the storage version, rewrite the objects with `kubectl get {name} -A -o json | \
             kubectl replace -f -`, and remove the newer version from status.storedVersions with `kubectl edit crd \
             {name} --subresource status`",
            name = object.name.name
        );
        let note = format!(
            "{message}. The cluster has stored objects in a version that the backup's CRD lacks"
        );
        ObjectResult::failed(FailureReason::Blocked.with_step(step), note)
    } else if ["Duplicate value", "must be unique"].iter().any(|it| message.contains(it))
        && object.adapted.untransformed.is_none()
    {
        let note = format!(
            "{message}. A mutating webhook probably added this entry before the backup, and has now added it again"
        );
        ObjectResult::failed(
            FailureReason::Invalid.with_step("get an exemption from the mutating webhook"),
            note,
        )
    } else if ["already allocated", "does not match the current range"]
        .iter()
        .any(|it| message.contains(it))
    {
        ObjectResult::failed(
            FailureReason::Blocked.with_step("make the port or address available"),
            message,
        )
    } else {
        ObjectResult::rejected(failure)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_fields_are_recognized_as_immutable_from_message() {
        for (message, expected) in [
            ("data: Forbidden: field is immutable when `immutable` is set", true),
            ("roleRef: Invalid value: {}: cannot change roleRef", true),
            ("value: Forbidden: may not be changed in an update.", true),
            (
                "spec: Forbidden: updates to statefulset spec for fields other than 'replicas' are forbidden",
                true,
            ),
            ("spec.replicas: Invalid value: -1: must be greater than or equal to 0", false),
            ("admission webhook \"w\" denied the request: HostPath volumes are forbidden", false),
            (
                "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: tags are immutable",
                false,
            ),
        ] {
            assert_eq!(is_immutable(message), expected, "{message}");
        }
    }

    #[test]
    fn kubernetes_a_quota_held_by_replaced_object_is_recognized() {
        for (numbers, expected) in [
            ("requested: configmaps=1, used: configmaps=2, limited: configmaps=2", true),
            (
                "requested: count/a=1,pods=1, used: count/a=2,pods=3, limited: count/a=4,pods=3",
                true,
            ),
            // The quota was lowered in the meantime.
            ("requested: configmaps=1, used: configmaps=3, limited: configmaps=2", false),
            // It is unknown how much of these resources the deletion frees.
            ("requested: requests.cpu=1500m, used: requests.cpu=2, limited: requests.cpu=3", false),
            (
                "requested: requests.storage=8Gi, used: requests.storage=8Gi, limited: requests.storage=8Gi",
                false,
            ),
            ("", false),
        ] {
            let message = format!("configmaps \"c\" is forbidden: exceeded quota: q, {numbers}");
            assert_eq!(is_quota_held_by_predecessor(&message), expected, "{message}");
        }
    }

    #[test]
    fn kubernetes_what_the_cluster_assigns_is_cleared_on_rejection() {
        let taken = "spec.clusterIPs: Invalid value: [\"10.0.0.1\"]: failed to allocate IP 10.0.0.1: \
                     provided IP is already allocated";
        let computed = "pods \"p\" is forbidden: the integer value of priority (100) must not be provided in pod \
                        spec; priority admission controller computed 200 from the given PriorityClass name";
        let pod = |spec: Value| ("Pod", json!({ "spec": spec }));
        for ((kind, mut object), message, expected) in [
            (("Service", json!({"spec": {"clusterIP": "10.0.0.1"}})), taken, Some(json!({}))),
            (
                pod(
                    json!({"priorityClassName": "c", "priority": 100, "preemptionPolicy": "Never"}),
                ),
                computed,
                Some(json!({"priorityClassName": "c"})),
            ),
            // The Pod was created before there was a default PriorityClass.
            (pod(json!({"priority": 0})), computed, None),
            (pod(json!({"priorityClassName": "c", "priority": 100})), taken, None),
        ] {
            let before = object.clone();
            let left = clear_rejected_value(&KindName::new("", kind), &mut object, message);
            assert_eq!(left.is_some(), expected.is_some(), "{before}");
            assert_eq!(object["spec"], expected.unwrap_or_else(|| before["spec"].clone()));
        }
    }
}
