//! Protects the RBAC permissions that the restore itself uses. A backup may contain narrower ones,
//! such as those of a backup-only agent, and restoring them would make the restore fail partway.

use std::collections::HashSet;

use ::kube::api::{PostParams, Request};
use backup::restore::RestoreAction;
use serde_json::{Value, json};

use crate::api::kinds::ServedKinds;
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::{KubeApi, RequestDescription};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::plan::{ActionGround, PlannedObject};

const GROUP: &str = "rbac.authorization.k8s.io";
const BINDINGS: [&str; 2] = ["ClusterRoleBinding", "RoleBinding"];
/// Groups that contain all users or all ServiceAccounts. The API server manages their permissions.
const UNIVERSAL_GROUPS: [&str; 2] = ["system:authenticated", "system:serviceaccounts"];

/// Skips objects whose restore would remove permissions from the restoring account.
pub(crate) async fn skip_self_revoking(
    api: &KubeApi,
    kinds: &ServedKinds,
    objects: &mut [PlannedObject],
) {
    let may_take = |object: &PlannedObject| {
        let is_changed =
            matches!(object.action, RestoreAction::Overwrite | RestoreAction::Conflict);
        is_changed && object.name.kind.group == GROUP
    };
    if !objects.iter().any(may_take) {
        return;
    }
    // Older servers do not support `SelfSubjectReview`.
    let Some(account) = CallerIdentity::fetch(api).await else { return };
    // A user who cannot list all RoleBindings may be able to list those in these namespaces.
    let changed = objects.iter().filter(|object| may_take(object));
    let scopes = changed.map(|object| object.name.namespace.clone()).chain([None]).collect();
    let own = account.rbac_objects(api, kinds, &scopes).await;
    for object in objects.iter_mut().filter(|object| may_take(object)) {
        let Some(live) = object.target.live.as_ref().filter(|_| own.contains(&object.name)) else {
            continue;
        };
        let wanted = backup::json::parse(&object.bytes).unwrap_or_default();
        if account.loses_permissions(&live.value(), &wanted) {
            let reason = "overwriting it would remove RBAC permissions that this restore uses";
            object.skip(ActionGround::Omission, reason);
        }
    }
}

/// The identity under which this process is authenticated.
pub(crate) struct CallerIdentity {
    name: String,
    groups: Vec<String>,
}

impl CallerIdentity {
    pub(crate) async fn fetch(api: &KubeApi) -> Option<Self> {
        let operation = RequestDescription {
            verb: "create",
            resource: "selfsubjectreviews.authentication.k8s.io".into(),
        };
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let ask = || {
            let url = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
            Request::new(url).create(&PostParams::default(), review.to_string().into_bytes())
        };
        let answer: Value = api.request(&operation, ask).await.ok()?;
        Some(Self::of(&answer["status"]["userInfo"]))
    }

    fn of(user: &Value) -> Self {
        let groups = user["groups"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let groups = groups.filter(|group| !UNIVERSAL_GROUPS.contains(group)).map(str::to_owned);
        Self {
            name: user["username"].as_str().unwrap_or_default().to_owned(),
            groups: groups.collect(),
        }
    }

    /// Returns the bindings that refer to this identity, and their roles. Bindings that cannot be
    /// listed are ignored.
    pub(crate) async fn rbac_objects(
        &self,
        api: &KubeApi,
        kinds: &ServedKinds,
        scopes: &HashSet<Option<String>>,
    ) -> HashSet<ObjectName> {
        let mut rights = HashSet::new();
        let bindings = BINDINGS.iter().filter_map(|kind| kinds.get(&KindName::new(GROUP, kind)));
        let lists = bindings.flat_map(|kind| scopes.iter().map(move |scope| (kind, scope)));
        for (kind, scope) in lists.filter(|(kind, scope)| kind.namespaced || scope.is_none()) {
            let selector = ListSelector { namespace: scope.clone(), ..ListSelector::default() };
            let all = Lister::new(api, kind, selector).all(|listed| {
                if let ListEvent::Object(binding) = listed
                    && self.is_subject_of(&binding)
                {
                    let text = |value: &Value| value.as_str().map(str::to_owned);
                    let namespace = text(&binding["metadata"]["namespace"]);
                    let role = &binding["roleRef"];
                    let of_role = namespace.clone().filter(|_| role["kind"] == "Role");
                    let role_kind = KindName::new(GROUP, role["kind"].as_str().unwrap_or_default());
                    let names = [
                        (kind.name.clone(), namespace, text(&binding["metadata"]["name"])),
                        (role_kind, of_role, text(&role["name"])),
                    ];
                    rights.extend(names.into_iter().filter_map(|(kind, namespace, name)| {
                        Some(ObjectName { kind, namespace, name: name? })
                    }));
                }
            });
            if let Err(failure) = all.await {
                tracing::debug!(%failure, "cannot determine the RBAC permissions of the restore");
            }
        }
        rights
    }

    /// Returns whether a binding has this identity as a subject.
    pub(crate) fn is_subject_of(&self, binding: &Value) -> bool {
        let is_it = |subject: &Value| {
            let text = |field: &str| subject[field].as_str().unwrap_or_default();
            match text("kind") {
                "Group" => self.groups.iter().any(|group| group == text("name")),
                "ServiceAccount" => {
                    let name =
                        format!("system:serviceaccount:{}:{}", text("namespace"), text("name"));
                    name == self.name
                }
                _ => text("name") == self.name,
            }
        };
        binding["subjects"].as_array().into_iter().flatten().any(is_it)
    }

    /// Returns whether replacing the live role or binding with `wanted` would remove permissions
    /// from this identity.
    fn loses_permissions(&self, live: &Value, wanted: &Value) -> bool {
        if live["roleRef"].is_object() {
            return !self.is_subject_of(wanted) || live["roleRef"] != wanted["roleRef"];
        }
        let rules = |role: &Value| role["rules"].as_array().cloned().unwrap_or_default();
        let wanted = rules(wanted);
        rules(live).iter().any(|rule| !wanted.contains(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_a_restore_detects_loss_of_own_permissions() {
        let account =
            CallerIdentity::of(&json!({"username": "system:serviceaccount:strongroom:agent",
            "groups": ["system:serviceaccounts:strongroom", "system:authenticated"]}));
        let subject =
            |kind: &str, name: &str| json!({"kind": kind, "name": name, "namespace": "strongroom"});
        let binding = |subject: Value, role: &str| json!({"subjects": [subject], "roleRef": {"kind": "ClusterRole", "name": role}});
        let own = binding(subject("ServiceAccount", "agent"), "a");
        for (subject, expected) in [
            (subject("ServiceAccount", "agent"), true),
            (subject("User", "system:serviceaccount:strongroom:agent"), true),
            (subject("Group", "system:serviceaccounts:strongroom"), true),
            (subject("ServiceAccount", "other"), false),
            (subject("Group", "system:authenticated"), false),
            (subject("Group", "agent"), false),
        ] {
            let binding = binding(subject, "a");
            assert_eq!(account.is_subject_of(&binding), expected, "{binding}");
            assert_eq!(account.loses_permissions(&own, &binding), !expected, "{binding}");
        }
        assert!(account.loses_permissions(&own, &binding(own["subjects"][0].clone(), "b")));
        let role = |verbs: &[&[&str]]| {
            let rules = verbs.iter().map(|verbs| json!({"resources": ["secrets"], "verbs": verbs}));
            json!({ "rules": rules.collect::<Vec<_>>() })
        };
        let (lists, writes): (&[&str], &[&str]) = (&["list"], &["list", "patch"]);
        assert!(account.loses_permissions(&role(&[writes]), &role(&[lists])));
        assert!(!account.loses_permissions(&role(&[lists]), &role(&[writes, lists])));
        assert!(!account.loses_permissions(&role(&[]), &role(&[lists])));
    }
}
