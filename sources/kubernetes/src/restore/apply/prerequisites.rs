//! Decides whether a dry run is inconclusive, because the restore first writes an object that the
//! API server needs in order to accept another. Performs no I/O.

use std::collections::{HashMap, HashSet};

use backup::restore::RestoreAction;
use serde_json::Value;

use super::create::is_denied;
use super::rejections::is_immutable;
use crate::api::ApiFailure;
use crate::objects::json_fields::text;
use crate::objects::name::{KindName, ObjectName};
use crate::restore::plan::{PlannedObject, definition};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The objects that earlier waves of a restore are predicted to write.
#[derive(Default)]
pub(crate) struct EarlierWrites {
    by_name: HashMap<String, Vec<ObjectName>>,
    kinds: HashSet<KindName>,
    /// The namespaces that contain any of the objects.
    namespaces: HashSet<String>,
    created_namespaces: HashSet<String>,
    /// The kinds whose CRDs are written.
    defined: HashSet<KindName>,
}

impl EarlierWrites {
    pub(crate) fn add(&mut self, object: &PlannedObject) {
        self.add_name(&object.name);
        self.defined.extend(definition(object));
        if object.action == RestoreAction::Create && object.name.kind.is("", "Namespace") {
            self.created_namespaces.insert(object.name.name.clone());
        }
    }

    fn add_name(&mut self, name: &ObjectName) {
        self.by_name.entry(name.name.clone()).or_default().push(name.clone());
        self.kinds.insert(name.kind.clone());
        self.namespaces.extend(name.namespace.clone());
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &ObjectName> + use<'_> {
        self.by_name.get(name).into_iter().flatten()
    }

    /// Returns why an object cannot be sent for validation at all.
    pub(crate) fn container_of(&self, name: &ObjectName) -> Option<String> {
        if name.namespace.as_ref().is_some_and(|it| self.created_namespaces.contains(it)) {
            return Some("its namespace would be created first".to_owned());
        }
        self.defined.contains(&name.kind).then(|| "its CRD would be restored first".to_owned())
    }

    /// Returns why the rejection of a dry run does not predict the result of the restore.
    pub(crate) fn inconclusive_cause(
        &self,
        object: &PlannedObject,
        failure: &ApiFailure,
    ) -> Option<String> {
        let content: Value = match object.name.kind.group.as_str() {
            RBAC_GROUP => backup::json::parse(&object.bytes).unwrap_or_default(),
            _ => Value::Null,
        };
        self.explain(&object.name, &content["roleRef"], failure)
    }

    fn explain(&self, name: &ObjectName, role: &Value, failure: &ApiFailure) -> Option<String> {
        let message = match failure {
            ApiFailure::Forbidden { .. } => return None,
            _ if failure.is_connection_failure() => return None,
            ApiFailure::Invalid(message) if is_immutable(message) => return None,
            ApiFailure::Invalid(message) => message.as_str(),
            ApiFailure::NotFound => "",
            ApiFailure::Conflict(_) => return Some("another client is changing it".to_owned()),
            other => return Some(other.to_string()),
        };
        let is_visible =
            |it: &&ObjectName| it.namespace.is_none() || it.namespace == name.namespace;
        let first = |it: &ObjectName| format!("{it} would be restored first");
        let mut roles = self.named(text(&role["name"])).filter(is_visible);
        if let Some(role) = roles.find(|it| it.kind.is(RBAC_GROUP, text(&role["kind"]))) {
            return Some(first(role));
        }
        if message.contains("unable to get policy") {
            // A binding is in the same wave as its policy, and the restore retries it.
            return Some("its policy may be restored first".to_owned());
        }
        if message.contains("does not support dry run") {
            return Some(message.to_owned());
        }
        if message.contains("does not match the current range")
            && self.kinds.contains(&KindName::new("networking.k8s.io", "ServiceCIDR"))
        {
            return Some("a ServiceCIDR would be restored first".to_owned());
        }
        if message.contains("failed calling webhook") || message.contains("conversion webhook") {
            // The message has the backend's address, as in `https://NAME.NAMESPACE.svc:443`.
            let namespace = message.split_once(".svc")?.0.rsplit('.').next()?;
            let cause = format!("its webhook's backend in {namespace} would be restored first");
            return self.namespaces.contains(namespace).then_some(cause);
        }
        // Validation depends only on the object, whereas admission may depend on others.
        if !is_denied(message) && !message.contains(" is forbidden: ") {
            return None;
        }
        if message.contains("no params found") && !self.by_name.is_empty() {
            return Some("the parameters of an admission policy may be restored first".to_owned());
        }
        let mut namespaces = self.named(name.namespace.as_deref().unwrap_or_default());
        if let Some(namespace) = namespaces.find(|it| it.kind.is("", "Namespace")) {
            return Some(first(namespace));
        }
        let lowercase = message.to_lowercase();
        let reports_absence =
            ["not found", "not exist", "missing"].iter().any(|it| lowercase.contains(it));
        let is_meant = |it: &&ObjectName| {
            lowercase.contains(&it.kind.kind.to_lowercase())
                || reports_absence && is_denied(message) && it.name != name.name
        };
        let words = message.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '.'));
        let mentioned = words.flat_map(|word| self.named(word.trim_end_matches('.')));
        mentioned.filter(is_visible).find(is_meant).map(first)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_rejections_that_earlier_writes_resolve_are_inconclusive() {
        let name = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let mut earlier = EarlierWrites::default();
        for path in [
            "core/ServiceAccount/shop/robot",
            "core/ServiceAccount/lab/other",
            "core/Secret/shop/web",
            "core/Secret/shop/tls",
            "core/Service/hooks/backend",
            "scheduling.k8s.io/PriorityClass/high",
            "rbac.authorization.k8s.io/Role/shop/reader",
        ] {
            earlier.add_name(&name(path));
        }
        let pod = name("core/Pod/shop/web");
        let forbidden = |cause: &str| format!("pods \"web\" is forbidden: {cause}");
        let account = |name: &str| {
            forbidden(&format!(
                "error looking up service account shop/{name}: serviceaccount \"{name}\" not found"
            ))
        };
        let denied = |cause: &str| format!("admission webhook \"w\" denied the request: {cause}");
        let unreachable = |namespace: &str| {
            format!("failed calling webhook \"w\": Post \"https://backend.{namespace}.svc:443/\"")
        };
        for (message, is_inconclusive) in [
            (account("robot"), true),
            (account("other"), false),
            (forbidden("no PriorityClass with name high was found"), true),
            (forbidden("no PriorityClass with name low was found"), false),
            (forbidden("violates PodSecurity \"restricted:latest\""), false),
            (denied("\"tls\" does not exist"), true),
            (denied("web: missing label"), false),
            (unreachable("hooks"), true),
            (unreachable("elsewhere"), false),
            ("admission webhook \"w\" does not support dry run".to_owned(), true),
            ("Pod \"web\" is invalid: spec.serviceAccountName: robot".to_owned(), false),
        ] {
            let cause = earlier.explain(&pod, &Value::Null, &ApiFailure::Invalid(message.clone()));
            assert_eq!(cause.is_some(), is_inconclusive, "{message}: {cause:?}");
        }
        let binding = name("rbac.authorization.k8s.io/RoleBinding/shop/b");
        for (kind, is_inconclusive) in [("Role", true), ("ClusterRole", false)] {
            let role = json!({"kind": kind, "name": "reader"});
            let cause = earlier.explain(&binding, &role, &ApiFailure::NotFound);
            assert_eq!(cause.is_some(), is_inconclusive, "{kind}");
        }
    }
}
