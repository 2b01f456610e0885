//! Decides which of a restore's writes grant access to the cluster.

use backup::restore::RestoreAction;

use crate::objects::name::ObjectName;

/// The types of the Secrets with which their holders log in to the API server.
const TOKEN_TYPES: [&str; 2] =
    ["kubernetes.io/service-account-token", "bootstrap.kubernetes.io/token"];

/// Returns whether the plan writes a role, a binding or a token, outside the namespaces that it
/// creates. `action_of` returns the planned action for an object.
pub(crate) fn grants_access(
    name: &ObjectName,
    content: &[u8],
    action_of: impl Fn(&ObjectName) -> Option<RestoreAction>,
) -> bool {
    let is_token = || {
        backup::json::parse(content)
            .is_ok_and(|secret| TOKEN_TYPES.iter().any(|it| secret["type"] == *it))
    };
    action_of(name).is_some_and(RestoreAction::writes)
        && name.namespace_name().and_then(|it| action_of(&it)) != Some(RestoreAction::Create)
        && (name.kind.group == "rbac.authorization.k8s.io"
            || name.kind.is("", "Secret") && is_token())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_roles_and_tokens_grant_access_outside_new_namespaces() {
        use RestoreAction::{Conflict, Create, Overwrite, Refused, Skip, Unchanged};
        let binding = "rbac.authorization.k8s.io/RoleBinding/shop/ann";
        for (path, secret_type, action, namespace, expected) in [
            (binding, "", Create, None, true),
            (binding, "", Overwrite, Some(Overwrite), true),
            (binding, "", Create, Some(Create), false),
            (binding, "", Unchanged, None, false),
            (binding, "", Skip, None, false),
            (binding, "", Conflict, None, false),
            (binding, "", Refused, None, false),
            ("rbac.authorization.k8s.io/ClusterRole/ops", "", Create, Some(Create), true),
            ("example.com/Role/shop/ann", "", Create, None, false),
            ("core/Secret/shop/s", TOKEN_TYPES[0], Create, Some(Unchanged), true),
            ("core/Secret/kube-system/s", TOKEN_TYPES[1], Create, None, true),
            ("core/Secret/shop/s", "Opaque", Create, None, false),
        ] {
            let name = ObjectName::parse(path.as_bytes()).unwrap();
            let content = serde_json::json!({"type": secret_type}).to_string();
            let action_of = |it: &ObjectName| if *it == name { Some(action) } else { namespace };
            let found = grants_access(&name, content.as_bytes(), action_of);
            assert_eq!(found, expected, "{path} {action:?} {namespace:?}");
        }
    }
}
