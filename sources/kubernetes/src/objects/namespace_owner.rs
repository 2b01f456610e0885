//! The team that may restore a namespace with `NamespaceRestore` resources.

use serde_json::Value;

use super::terminating;

/// The annotation with which an admin opts in a Namespace, and names its owner.
pub(crate) const OWNER_ANNOTATION: &str = "strongroom.internal/restore-owner";

/// Returns the owner of a Namespace that is opted in, and is not being deleted.
pub(crate) fn owner_of(namespace: &Value) -> Option<&str> {
    let owner = namespace["metadata"]["annotations"][OWNER_ANNOTATION].as_str();
    owner.filter(|it| !it.is_empty() && terminating::deletion_timestamp(namespace).is_none())
}

/// Returns the owner in the content of a backed-up Namespace.
pub fn backed_up_owner(content: &[u8]) -> Option<String> {
    owner_of(&backup::json::parse(content).ok()?).map(str::to_owned)
}
