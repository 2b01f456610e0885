//! Object references in the `KIND/NAME` form of kubectl, and the namespace that they default to.

use std::fmt;

use crate::api::ApiFailure;
use crate::api::kubeconfig::{self, KubeconfigLocation};
use crate::{KindCatalog, KindName, KubeConnection, ObjectName};

/// One object, such as `secret/db` or `deployments.apps/web`. The name is never a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectReference {
    /// The kind, in any spelling that kubectl accepts.
    pub kind: String,
    /// The object's name.
    pub name: String,
}

impl ObjectReference {
    /// Parses `KIND/NAME`. Returns `None` if either part is missing.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.rsplit_once('/')?;
        let is_complete = !kind.is_empty() && !name.is_empty();
        is_complete.then(|| Self { kind: kind.to_owned(), name: name.to_owned() })
    }

    /// Returns whether the catalog has a kind with this spelling.
    pub fn has_known_kind(&self, catalog: &KindCatalog) -> bool {
        catalog.matches_any_kind(&self.kind)
    }

    /// Returns whether this refers to `object`, ignoring the namespace. As in kubectl, a built-in
    /// kind hides a custom resource of the same name: `service/web` is never a Knative Service.
    pub fn matches(&self, object: &ObjectName, catalog: &KindCatalog) -> bool {
        let is_named = |kind: &KindName| catalog.matches_kind(kind, &self.kind);
        let is_hidden = || {
            object.kind.is_extension()
                && catalog.iter().any(|(kind, _)| !kind.is_extension() && is_named(kind))
        };
        object.name == self.name && is_named(&object.kind) && !is_hidden()
    }
}

impl fmt::Display for ObjectReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

/// Returns the namespace that kubectl uses without `-n`: the context's, the pod's, or `default`.
pub fn default_namespace(connection: &KubeConnection) -> Result<String, ApiFailure> {
    // A missing context or ServiceAccount is reported when the restore connects.
    let namespace = match kubeconfig::find(connection, true, |name| std::env::var(name).ok())? {
        KubeconfigLocation::Pod => None,
        KubeconfigLocation::Files(files) => {
            let (file, _) = kubeconfig::read(&files)?;
            let name = connection.context.clone().or(file.current_context);
            let named = file.contexts.into_iter().find(|named| Some(&named.name) == name.as_ref());
            named.and_then(|named| named.context?.namespace)
        }
    };
    let of_pod = || {
        let mounted = ::kube::Config::incluster().ok()?.default_namespace;
        Some(std::env::var("POD_NAMESPACE").ok().filter(|name| !name.is_empty()).unwrap_or(mounted))
    };
    let is_set = |name: &String| !name.is_empty();
    Ok(namespace
        .filter(is_set)
        .or_else(of_pod)
        .filter(is_set)
        .unwrap_or_else(|| "default".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::catalog::tests::catalog;

    #[test]
    fn references_match_one_kind_and_an_exact_name() {
        for (text, path, expected) in [
            ("secret/db", "core/Secret/shop/db", true),
            ("secret/d*", "core/Secret/shop/db", false),
            ("secret/db", "core/ConfigMap/shop/db", false),
            ("core/Secret", "core/Secret/shop/db", false),
            ("mice/jerry", "zoo.example.com/Mouse/shop/jerry", true),
            ("statefulset/db", "apps/StatefulSet/shop/db", true),
            ("statefulset/db", "apps.kruise.io/StatefulSet/shop/db", false),
            ("statefulsets.apps.kruise.io/db", "apps.kruise.io/StatefulSet/shop/db", true),
        ] {
            let reference = ObjectReference::parse(text).unwrap();
            let object = ObjectName::parse(path.as_bytes()).unwrap();
            assert_eq!(reference.matches(&object, &catalog()), expected, "{text} {path}");
        }
    }
}
