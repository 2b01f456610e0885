//! The kinds that an API server serves, and their URLs. They are discovered once per backup or
//! restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::kube::core::discovery::v2::APIGroupDiscovery;
use serde_json::Value;

use super::stored_versions::EarlierStoredVersion;
use super::{ApiFailure, KubeApi, RequestDescription, discovery};
use crate::objects::catalog::{ApiResource, KindCatalog};
use crate::objects::name::{ANY_KIND, KindName, ObjectName};

/// A kind in one API version that the server serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedKind {
    pub name: KindName,
    /// The API version, without the group.
    pub version: String,
    /// The resource name in API paths, for example `configmaps`.
    pub plural: String,
    /// Whether the kind is namespaced.
    pub namespaced: bool,
    /// Whether this version has a `status` subresource.
    pub has_status: bool,
    /// Whether only some of the kind's versions have a `status` subresource.
    pub is_mixed: bool,
    /// The supported verbs, such as `list` and `watch`.
    pub verbs: Vec<String>,
}

impl ServedKind {
    /// Returns the `apiVersion` of its objects.
    pub fn api_version(&self) -> String {
        if self.name.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.name.group, self.version)
        }
    }

    /// Returns the resource with its group, as in RBAC: `deployments.apps`.
    pub fn resource(&self) -> String {
        if self.name.group.is_empty() {
            self.plural.clone()
        } else {
            format!("{}.{}", self.plural, self.name.group)
        }
    }

    /// Returns the collection's URL path in one namespace, or in all.
    pub(crate) fn url(&self, namespace: Option<&str>) -> String {
        let root = if self.name.group.is_empty() { "/api" } else { "/apis" };
        let version = self.api_version();
        match namespace.filter(|_| self.namespaced) {
            Some(namespace) => {
                format!("{root}/{version}/namespaces/{namespace}/{}", self.plural)
            }
            None => format!("{root}/{version}/{}", self.plural),
        }
    }

    /// Describes a request for use in permission errors.
    pub(crate) fn describe_request(
        &self,
        verb: &'static str,
        namespace: Option<&str>,
    ) -> RequestDescription {
        let resource = match namespace {
            Some(namespace) => format!("{} in namespace {namespace}", self.resource()),
            None => self.resource(),
        };
        RequestDescription { verb, resource }
    }

    /// Gets one object from the server.
    pub(crate) async fn read(&self, api: &KubeApi, name: &ObjectName) -> Result<Value, ApiFailure> {
        let url = self.url(name.namespace.as_deref());
        let operation = self.describe_request("get", name.namespace.as_deref());
        api.get(&operation, &url, &name.name).await
    }

    /// Returns whether the kind supports the verb.
    pub fn supports(&self, verb: &str) -> bool {
        self.verbs.iter().any(|known| known == verb)
    }

    /// Returns whether `status` is ordinary content that no controller recomputes. This is the case
    /// for custom kinds without a `status` subresource.
    pub(crate) fn has_status_as_content(&self) -> bool {
        !self.has_status && self.name.is_extension()
    }

    /// Returns whether `status` may be ordinary content in this or any other version of the kind.
    pub(crate) fn may_have_status_as_content(&self) -> bool {
        self.has_status_as_content() || self.is_mixed && self.name.is_extension()
    }

    /// Returns whether the kind supports `list` and `get`.
    pub fn is_listable(&self) -> bool {
        self.supports("list") && self.supports("get")
    }

    /// Returns whether the kind is a read-only view of data kept elsewhere. A kind whose CRD is
    /// being deleted also lacks `create`, but still supports `delete`.
    pub fn is_view(&self) -> bool {
        !self.supports("create") && !self.supports("delete")
    }

    /// Builds the name of an object of this kind.
    pub fn object(&self, namespace: Option<&str>, name: &str) -> ObjectName {
        ObjectName {
            kind: self.name.clone(),
            namespace: namespace.filter(|_| self.namespaced).map(str::to_owned),
            name: name.to_owned(),
        }
    }
}

/// The discovered kinds of an API server.
#[derive(Debug, Clone, Default)]
pub struct ServedKinds {
    kinds: BTreeMap<KindName, ServedKind>,
    /// All served versions, by group and kind.
    served: BTreeMap<KindName, Vec<ServedKind>>,
    unread: BTreeSet<KindName>,
    earlier: BTreeMap<KindName, Arc<Vec<EarlierStoredVersion>>>,
    catalog: KindCatalog,
}

impl ServedKinds {
    /// Runs API discovery.
    #[proto::boxed]
    pub async fn discover(api: &KubeApi) -> Result<Self, ApiFailure> {
        let (groups, version) =
            tokio::try_join!(discovery::groups(api), discovery::server_version(api))?;
        let mut kinds = Self::of(groups);
        kinds.catalog.set_server_version(version);
        Ok(kinds)
    }

    /// Builds the index. Versions are in the server's order of preference.
    fn of(groups: Vec<APIGroupDiscovery>) -> Self {
        let mut kinds = Self::default();
        for group in groups {
            let name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
            for version in group.versions {
                let number = version.version.unwrap_or_default();
                if version.resources.is_empty()
                    && version.freshness.as_deref() == Some(discovery::STALE)
                {
                    kinds.unread.insert(KindName::new(&name, ANY_KIND));
                }
                for resource in version.resources {
                    let kind = resource.response_kind.and_then(|kind| kind.kind);
                    let (Some(kind), Some(plural)) = (kind, resource.resource) else { continue };
                    let namespaced = resource.scope.as_deref() == Some("Namespaced");
                    kinds.catalog.add(ApiResource {
                        cluster_key_secret: None,
                        selection: None,
                        server_version: None,
                        group: name.clone(),
                        kind: kind.clone(),
                        versions: vec![number.clone()],
                        plural: plural.clone(),
                        singular: resource.singular_resource.unwrap_or_default(),
                        short_names: resource.short_names,
                        categories: resource.categories,
                        namespaced,
                    });
                    let mut parts = resource.subresources.iter();
                    kinds.add(ServedKind {
                        name: KindName::new(&name, &kind),
                        version: number.clone(),
                        plural,
                        namespaced,
                        has_status: parts.any(|part| part.subresource.as_deref() == Some("status")),
                        is_mixed: false,
                        verbs: resource.verbs,
                    });
                }
            }
        }
        kinds
    }

    fn add(&mut self, kind: ServedKind) {
        let versions = self.served.entry(kind.name.clone()).or_default();
        versions.push(kind);
        if versions.iter().any(|version| version.has_status != versions[0].has_status) {
            versions.iter_mut().for_each(|version| version.is_mixed = true);
        }
        self.kinds.insert(versions[0].name.clone(), versions[0].clone());
    }

    /// Returns the catalog of kind names.
    pub const fn catalog(&self) -> &KindCatalog {
        &self.catalog
    }

    /// Sets the version in which a kind is read.
    pub(crate) fn choose(&mut self, kind: ServedKind) {
        self.kinds.insert(kind.name.clone(), kind);
    }

    pub(crate) fn set_earlier_versions(
        &mut self,
        name: &KindName,
        earlier: Arc<Vec<EarlierStoredVersion>>,
    ) {
        self.earlier.insert(name.clone(), earlier);
    }

    /// Returns the earlier versions in which the kind's objects may have additional fields.
    pub(crate) fn earlier_versions(&self, name: &KindName) -> Arc<Vec<EarlierStoredVersion>> {
        self.earlier.get(name).cloned().unwrap_or_default()
    }

    /// Updates one kind from a newer discovery result.
    pub(crate) fn adopt(&mut self, newer: &Self, name: &KindName) {
        if newer.is_unavailable(&name.group) {
            self.unread.insert(KindName::new(&name.group, ANY_KIND));
        }
        self.catalog.fill(&newer.catalog, |kind| kind == name);
        if let Some(kind) = newer.kinds.get(name) {
            self.kinds.insert(name.clone(), kind.clone());
            self.served.insert(name.clone(), newer.served.get(name).cloned().unwrap_or_default());
        }
    }

    /// Returns the groups whose aggregated API server is unavailable, each with the kind `*`.
    pub fn unavailable_groups(&self) -> impl Iterator<Item = &KindName> {
        self.unread.iter()
    }

    /// Returns the kinds of a group. Some versions may be served even if another is unavailable.
    pub(crate) fn of_group(&self, group: &str) -> impl Iterator<Item = &KindName> {
        self.kinds.keys().filter(move |kind| kind.group == group)
    }

    /// Returns whether discovery of the group is unavailable.
    pub(crate) fn is_unavailable(&self, group: &str) -> bool {
        self.unread.contains(&KindName::new(group, ANY_KIND))
    }

    /// Returns a kind in its preferred version.
    pub fn get(&self, name: &KindName) -> Option<&ServedKind> {
        self.kinds.get(name)
    }

    /// Returns all served versions of a kind, in the server's order.
    pub(crate) fn versions(&self, name: &KindName) -> impl Iterator<Item = &ServedKind> {
        self.served.get(name).into_iter().flatten()
    }

    /// Returns whether the kind is still served unchanged.
    pub(crate) fn still_serves(&self, kind: &ServedKind) -> bool {
        self.in_version(&kind.name, &kind.api_version()) == Some(kind)
    }

    /// Returns a kind in a specific version.
    pub fn in_version(&self, name: &KindName, api_version: &str) -> Option<&ServedKind> {
        self.served.get(name)?.iter().find(|kind| kind.api_version() == api_version)
    }

    /// Returns all listable kinds in their preferred versions, sorted by name.
    pub fn listable(&self) -> impl Iterator<Item = &ServedKind> {
        self.kinds.values().filter(|kind| kind.is_listable())
    }
}

/// Returns the name of an object received from the server.
pub(crate) fn name_of(kind: &ServedKind, object: &Value) -> Option<ObjectName> {
    let metadata = &object["metadata"];
    Some(kind.object(metadata["namespace"].as_str(), metadata["name"].as_str()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_kinds_use_preferred_version_and_flag_unavailable_groups() {
        let resource = |plural: &str, kind: &str| {
            json!({"resource": plural, "responseKind": {"kind": kind}, "scope": "Namespaced",
                "verbs": ["get", "list"]})
        };
        let groups = json!([
            {"metadata": {}, "versions": [
                {"version": "v1", "freshness": "Current", "resources": [resource("pods", "Pod")]}]},
            {"metadata": {"name": "example.com"}, "versions": [
                {"version": "v2", "resources": [resource("boats", "Boat")]},
                {"version": "v1", "resources": [resource("boats", "Boat"), resource("oars", "Oar")]}]},
            // A stale group keeps its cached resources.
            {"metadata": {"name": "old.io"}, "versions": [
                {"version": "v1", "freshness": "Stale", "resources": [resource("cars", "Car")]}]},
            {"metadata": {"name": "silent.io"}, "versions": [{"version": "v1", "freshness": "Stale"}]},
            {"metadata": {"name": "empty.io"}, "versions": [{"version": "v1", "freshness": "Current"}]},
        ]);
        let kinds = ServedKinds::of(serde_json::from_value(groups).unwrap());
        let known: Vec<(String, String)> =
            kinds.listable().map(|kind| (kind.name.to_string(), kind.url(Some("n")))).collect();
        let known: Vec<(&str, &str)> = known.iter().map(|(a, b)| (&a[..], &b[..])).collect();
        assert_eq!(
            known,
            [
                ("core/Pod", "/api/v1/namespaces/n/pods"),
                ("example.com/Boat", "/apis/example.com/v2/namespaces/n/boats"),
                ("example.com/Oar", "/apis/example.com/v1/namespaces/n/oars"),
                ("old.io/Car", "/apis/old.io/v1/namespaces/n/cars"),
            ]
        );
        let unread: Vec<String> = kinds.unavailable_groups().map(ToString::to_string).collect();
        assert_eq!(unread, ["silent.io/*"]);
    }

    #[test]
    fn kubernetes_kinds_detect_versions_without_status_subresource() {
        let version = |name: &str, has_subresource: bool| {
            let subresources =
                if has_subresource { json!([{"subresource": "status"}]) } else { json!([]) };
            json!({"version": name, "resources": [{"resource": "boats", "responseKind": {"kind": "Boat"},
                "scope": "Namespaced", "verbs": ["get", "list"], "subresources": subresources}]})
        };
        for (subresources, expected) in [
            ([true, true], [false, false]),
            ([false, false], [true, true]),
            ([true, false], [true, true]),
            ([false, true], [true, true]),
        ] {
            let versions = json!([version("v2", subresources[0]), version("v1", subresources[1])]);
            let groups = json!([{"metadata": {"name": "example.com"}, "versions": versions}]);
            let kinds = ServedKinds::of(serde_json::from_value(groups).unwrap());
            let name = KindName::new("example.com", "Boat");
            let actual: Vec<bool> =
                kinds.versions(&name).map(ServedKind::may_have_status_as_content).collect();
            assert_eq!(actual, expected, "{subresources:?}");
            assert_eq!(kinds.get(&name), kinds.versions(&name).next());
        }
    }
}
