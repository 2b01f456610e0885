//! Item paths of Kubernetes objects: `group/Kind/namespace/name`, or `group/Kind/name` for
//! cluster-scoped objects.
//!
//! The core group is written `core`. The API version is omitted, so that an object remains the same
//! item when a cluster upgrade serves it in another version (decision 0016).

use std::fmt;

/// The spelling of the core group, whose real name is empty.
const CORE: &str = "core";

/// A placeholder for all kinds of a group whose discovery is unavailable.
pub(crate) const ANY_KIND: &str = "*";

/// An API group and kind, without a version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KindName {
    /// API group; empty for the core group.
    pub group: String,
    /// Kind, for example `ConfigMap`.
    pub kind: String,
}

impl KindName {
    /// Creates a kind name. The core group can be given as an empty string or `core`.
    pub fn new(group: &str, kind: &str) -> Self {
        let group = if group == CORE { "" } else { group };
        Self { group: group.to_owned(), kind: kind.to_owned() }
    }

    /// Returns whether this kind comes from a CRD or an aggregated API server.
    pub(crate) fn is_extension(&self) -> bool {
        const OWN: [&str; 17] = [
            "admissionregistration.k8s.io",
            "apiextensions.k8s.io",
            "apiregistration.k8s.io",
            "authentication.k8s.io",
            "authorization.k8s.io",
            "certificates.k8s.io",
            "coordination.k8s.io",
            "discovery.k8s.io",
            "events.k8s.io",
            "flowcontrol.apiserver.k8s.io",
            "internal.apiserver.k8s.io",
            "networking.k8s.io",
            "node.k8s.io",
            "rbac.authorization.k8s.io",
            "resource.k8s.io",
            "scheduling.k8s.io",
            "storage.k8s.io",
        ];
        self.group.contains('.') && !OWN.contains(&self.group.as_str())
    }

    /// Returns whether this is the given group and kind.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }

    /// Returns whether the kind is `CustomResourceDefinition`.
    pub(crate) fn is_crd(&self) -> bool {
        self.is("apiextensions.k8s.io", "CustomResourceDefinition")
    }
}

impl fmt::Display for KindName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = if self.group.is_empty() { CORE } else { &self.group };
        write!(f, "{group}/{}", self.kind)
    }
}

/// The identity of an object within a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    pub kind: KindName,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    pub name: String,
}

impl ObjectName {
    /// Returns the name as kubectl prints it, such as `deployment.apps/web`.
    pub(crate) fn reference(&self) -> String {
        let separator = if self.kind.group.is_empty() { "" } else { "." };
        format!("{}{separator}{}/{}", self.kind.kind.to_lowercase(), self.kind.group, self.name)
    }

    /// Returns the name of the object's Namespace, if it has one.
    pub(crate) fn namespace_name(&self) -> Option<Self> {
        let kind = KindName::new("", "Namespace");
        Some(Self { kind, namespace: None, name: self.namespace.clone()? })
    }

    /// Returns whether the object's values are hidden, and padded when they are stored.
    pub(crate) fn is_secret(&self) -> bool {
        backup::items::secret_objects::is_secret_object(&self.path())
    }

    /// Parses an item path. Returns `None` if it is not an object path.
    pub fn parse(path: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(path).ok()?;
        let parts: Vec<&str> = text.split('/').collect();
        let (group, kind, namespace, name) = match parts[..] {
            [group, kind, name] => (group, kind, None, name),
            [group, kind, namespace, name] => (group, kind, Some(namespace), name),
            _ => return None,
        };
        let parts = [Some(group), Some(kind), namespace, Some(name)];
        if parts.into_iter().flatten().any(|part| !is_path_segment(part)) {
            return None;
        }
        Some(Self {
            kind: KindName::new(group, kind),
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
        })
    }

    /// Returns the name for use in a request URL. The request builder percent-encodes it.
    pub fn in_url(&self) -> String {
        self.name.clone()
    }

    /// Returns the item path.
    pub fn path(&self) -> Vec<u8> {
        self.to_string().into_bytes()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{}/{namespace}/{}", self.kind, self.name),
            None => write!(f, "{}/{}", self.kind, self.name),
        }
    }
}

/// Returns whether a string is a valid API path segment (`IsValidPathSegmentName`). This is the
/// only rule for the names of roles and bindings.
fn is_path_segment(text: &str) -> bool {
    !text.is_empty() && text != "." && text != ".." && !text.contains(['/', '%'])
}

/// Returns the first object of each kind in a sorted sequence of paths, without parsing the others.
pub(crate) fn one_of_each_kind<'a>(
    paths: impl Iterator<Item = &'a [u8]>,
) -> impl Iterator<Item = ObjectName> {
    let mut last: &[u8] = b"/";
    paths.filter_map(move |path| {
        let name = (!path.starts_with(last)).then(|| ObjectName::parse(path))??;
        let of_kind = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').nth(1);
        last = &path[..=of_kind.map_or(path.len() - 1, |(place, _)| place)];
        Some(name)
    })
}

/// Returns the name of an item that is a Kubernetes object.
pub fn object_name(item: &bundle::Item) -> Option<ObjectName> {
    ObjectName::parse(&item.key.path).filter(|_| item.kind == bundle::ItemKind::Object)
}

/// Returns the name of an item that is a Kubernetes Namespace.
pub fn defined_namespace(item: &bundle::Item) -> Option<String> {
    backup::timeline::namespace_name(item).and_then(|_| Some(object_name(item)?.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_names_round_trip_through_paths() {
        for (path, group, kind, namespace, name) in [
            ("core/Secret/shop/db", "", "Secret", Some("shop"), "db"),
            ("core/Namespace/shop", "", "Namespace", None, "shop"),
            ("apps/Deployment/shop/web", "apps", "Deployment", Some("shop"), "web"),
            (
                "rbac.authorization.k8s.io/ClusterRole/system:node",
                "rbac.authorization.k8s.io",
                "ClusterRole",
                None,
                "system:node",
            ),
        ] {
            let parsed = ObjectName::parse(path.as_bytes()).unwrap();
            assert_eq!(
                parsed,
                ObjectName {
                    kind: KindName { group: group.to_owned(), kind: kind.to_owned() },
                    namespace: namespace.map(str::to_owned),
                    name: name.to_owned(),
                }
            );
            assert_eq!(parsed.path(), path.as_bytes());
        }
        for bad in ["", "a", "a/b", "a/b/c/d/e", "core/Secret//db", "core/Secret/../db", "a/b/c%x"]
        {
            assert_eq!(ObjectName::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(ObjectName::parse(b"core/Secret/\xff/db"), None);
        // Some tools name bindings for guest users like this.
        let guest = "rbac.authorization.k8s.io/RoleBinding/shop/ann x#EXT#@corp?".as_bytes();
        let guest = ObjectName::parse(guest).unwrap();
        let request = ::kube::api::Request::new("/roles");
        let request = request.get(&guest.in_url(), &::kube::api::GetParams::default()).unwrap();
        assert_eq!(request.uri().to_string(), "/roles/ann%20x%23EXT%23@corp%3F");
    }
}
