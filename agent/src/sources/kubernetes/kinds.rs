//! Which kinds a server serves, and where: asked once per backup or restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::kube::api::{GetParams, Request};
use ::kube::core::discovery::v2::APIGroupDiscovery;
use serde_json::Value;

use super::api::{Api, ApiFailure, Asked};
use super::catalog::{ApiResource, KindCatalog};
use super::decide;
use super::discovery;
use super::earlier::Earlier;
use super::name::{KindName, ObjectName};
use super::select::ANY_KIND;

/// A kind that a server serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kind {
    /// Group and kind.
    pub name: KindName,
    /// The version that the server prefers.
    pub version: String,
    /// As it stands in paths of the API, for example `configmaps`.
    pub plural: String,
    /// Whether its objects live in namespaces.
    pub namespaced: bool,
    /// Whether their status has a door of its own, and is no field like others.
    pub has_status: bool,
    /// Whether its versions differ in that: in some of them whoever makes an object says its status.
    pub is_mixed: bool,
    /// What the API server does with them: `list`, `watch`, …
    pub verbs: Vec<String>,
}

impl Kind {
    /// `apiVersion` of its objects.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.name.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.name.group, self.version)
        }
    }

    /// The resource with its group, as RBAC has it: `deployments.apps`.
    #[must_use]
    pub fn resource(&self) -> String {
        if self.name.group.is_empty() {
            self.plural.clone()
        } else {
            format!("{}.{}", self.plural, self.name.group)
        }
    }

    /// The path of the collection in one namespace, or everywhere.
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

    /// What is asked, for the words of a refusal.
    pub(crate) fn asked(&self, verb: &'static str, namespace: Option<&str>) -> Asked {
        let resource = match namespace {
            Some(namespace) => format!("{} in namespace {namespace}", self.resource()),
            None => self.resource(),
        };
        Asked { verb, resource }
    }

    /// One of its objects, as the server has it.
    pub(crate) async fn read(&self, api: &Api, name: &ObjectName) -> Result<Value, ApiFailure> {
        let url = self.url(name.namespace.as_deref());
        let asked = self.asked("get", name.namespace.as_deref());
        let get = || Request::new(url.clone()).get(&name.in_url(), &GetParams::default());
        api.ask(&asked, get).await
    }

    /// Whether the server can do this with its objects.
    #[must_use]
    pub fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|known| known == verb)
    }

    /// Whether `status` is a field of its objects like any other: whoever makes one says it, and nobody finds it out
    /// again. So it is with defined kinds that have no door of its own for it.
    pub(crate) fn has_status_as_content(&self) -> bool {
        !self.has_status && decide::is_defined(&self.name)
    }

    /// Whether somebody may have said the status of its objects who does not find it out again, whatever this version
    /// has.
    pub(crate) fn says_status(&self) -> bool {
        self.has_status_as_content() || self.is_mixed && decide::is_defined(&self.name)
    }

    /// Whether its objects can be read.
    #[must_use]
    pub fn is_listable(&self) -> bool {
        self.can("list") && self.can("get")
    }

    /// Whether the server only shows what it knows from elsewhere. One whose definition is being deleted lets
    /// nobody make its objects either, but delete them.
    #[must_use]
    pub fn is_view(&self) -> bool {
        !self.can("create") && !self.can("delete")
    }

    /// The name of one of its objects.
    #[must_use]
    pub fn object(&self, namespace: Option<&str>, name: &str) -> ObjectName {
        ObjectName {
            kind: self.name.clone(),
            namespace: namespace.filter(|_| self.namespaced).map(str::to_owned),
            name: name.to_owned(),
        }
    }
}

/// The kinds of a server.
#[derive(Debug, Clone, Default)]
pub struct Kinds {
    kinds: BTreeMap<KindName, Kind>,
    /// Every version that is served, by group and kind.
    served: BTreeMap<KindName, Vec<Kind>>,
    unread: BTreeSet<KindName>,
    earlier: BTreeMap<KindName, Arc<Vec<Earlier>>>,
    catalog: KindCatalog,
}

impl Kinds {
    /// Asks a server what it serves.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn discover(api: &Api) -> Result<Self, ApiFailure> {
        Ok(Self::of(discovery::groups(api).await?))
    }

    /// Versions come in the order in which the server prefers them.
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
                    kinds.add(Kind {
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

    fn add(&mut self, kind: Kind) {
        let versions = self.served.entry(kind.name.clone()).or_default();
        versions.push(kind);
        if versions.iter().any(|version| version.has_status != versions[0].has_status) {
            versions.iter_mut().for_each(|version| version.is_mixed = true);
        }
        self.kinds.insert(versions[0].name.clone(), versions[0].clone());
    }

    /// The names of the kinds.
    #[must_use]
    pub const fn catalog(&self) -> &KindCatalog {
        &self.catalog
    }

    /// From now on a kind is read in this version.
    pub(crate) fn choose(&mut self, kind: Kind) {
        self.kinds.insert(kind.name.clone(), kind);
    }

    pub(super) fn note_earlier(&mut self, name: &KindName, earlier: Arc<Vec<Earlier>>) {
        self.earlier.insert(name.clone(), earlier);
    }

    /// The versions in which a kind's objects may have more than in the one that they are read in.
    pub(crate) fn earlier(&self, name: &KindName) -> Arc<Vec<Earlier>> {
        self.earlier.get(name).cloned().unwrap_or_default()
    }

    /// Takes over what another answer of the server says of a kind.
    pub(super) fn adopt(&mut self, newer: &Self, name: &KindName) {
        if newer.is_silent(&name.group) {
            self.unread.insert(KindName::new(&name.group, ANY_KIND));
        }
        self.catalog.fill(&newer.catalog, |kind| kind == name);
        if let Some(kind) = newer.kinds.get(name) {
            self.kinds.insert(name.clone(), kind.clone());
            self.served.insert(name.clone(), newer.served.get(name).cloned().unwrap_or_default());
        }
    }

    /// Groups whose kinds the server does not know now, because another one that serves them does
    /// not answer; their kind is `*`.
    pub fn unread(&self) -> impl Iterator<Item = &KindName> {
        self.unread.iter()
    }

    /// The kinds of a group: where the server of one version is silent, others may be served all the same.
    pub(crate) fn of_group(&self, group: &str) -> impl Iterator<Item = &KindName> {
        self.kinds.keys().filter(move |kind| kind.group == group)
    }

    /// Whether nobody knows what a group has now.
    pub(crate) fn is_silent(&self, group: &str) -> bool {
        self.unread.contains(&KindName::new(group, ANY_KIND))
    }

    /// A kind in the version that the server prefers.
    #[must_use]
    pub fn get(&self, name: &KindName) -> Option<&Kind> {
        self.kinds.get(name)
    }

    /// A kind in each version that is served, in the server's order.
    pub(crate) fn versions(&self, name: &KindName) -> impl Iterator<Item = &Kind> {
        self.served.get(name).into_iter().flatten()
    }

    /// Whether a kind is served as it was.
    pub(crate) fn still_serves(&self, kind: &Kind) -> bool {
        self.in_version(&kind.name, &kind.api_version()) == Some(kind)
    }

    /// A kind in one version.
    #[must_use]
    pub fn in_version(&self, name: &KindName, api_version: &str) -> Option<&Kind> {
        self.served.get(name)?.iter().find(|kind| kind.api_version() == api_version)
    }

    /// All kinds whose objects can be read, each in the version that the server prefers, by name.
    pub fn listable(&self) -> impl Iterator<Item = &Kind> {
        self.kinds.values().filter(|kind| kind.is_listable())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_kinds_are_known_by_what_the_server_prefers_and_a_silent_group_is_no_empty_one() {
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
            // What was known of it once is known still.
            {"metadata": {"name": "old.io"}, "versions": [
                {"version": "v1", "freshness": "Stale", "resources": [resource("cars", "Car")]}]},
            {"metadata": {"name": "silent.io"}, "versions": [{"version": "v1", "freshness": "Stale"}]},
            {"metadata": {"name": "empty.io"}, "versions": [{"version": "v1", "freshness": "Current"}]},
        ]);
        let kinds = Kinds::of(serde_json::from_value(groups).unwrap());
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
        let unread: Vec<String> = kinds.unread().map(ToString::to_string).collect();
        assert_eq!(unread, ["silent.io/*"]);
    }

    #[test]
    fn kubernetes_kinds_know_whether_some_version_takes_a_status_from_whoever_makes_them() {
        let version = |name: &str, has_door: bool| {
            let doors = if has_door { json!([{"subresource": "status"}]) } else { json!([]) };
            json!({"version": name, "resources": [{"resource": "boats", "responseKind": {"kind": "Boat"},
                "scope": "Namespaced", "verbs": ["get", "list"], "subresources": doors}]})
        };
        for (doors, expected) in [
            ([true, true], [false, false]),
            ([false, false], [true, true]),
            ([true, false], [true, true]),
            ([false, true], [true, true]),
        ] {
            let versions = json!([version("v2", doors[0]), version("v1", doors[1])]);
            let groups = json!([{"metadata": {"name": "example.com"}, "versions": versions}]);
            let kinds = Kinds::of(serde_json::from_value(groups).unwrap());
            let name = KindName::new("example.com", "Boat");
            let says: Vec<bool> = kinds.versions(&name).map(Kind::says_status).collect();
            assert_eq!(says, expected, "{doors:?}");
            assert_eq!(kinds.get(&name), kinds.versions(&name).next());
        }
    }
}
