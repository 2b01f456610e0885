//! The discovery documents of a backup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::objects::catalog::{ApiResource, built_in_short_names};
use crate::{KindCatalog, KindName, ObjectName};

/// The kinds that kubectl, Helm and k9s request unasked, for backups without discovery data. The
/// flag marks namespaced kinds.
const EXPECTED_KINDS: [(&str, &str, bool); 8] = [
    ("", "ConfigMap", true),
    ("", "Event", true),
    ("", "Namespace", false),
    ("", "Node", false),
    ("", "Pod", true),
    ("", "Secret", true),
    ("apiextensions.k8s.io", "CustomResourceDefinition", false),
    ("apps", "ReplicaSet", true),
];
/// The kinds in the category `all`, for backups without discovery data.
const CATEGORY_ALL: [&str; 9] = [
    "CronJob",
    "DaemonSet",
    "Deployment",
    "HorizontalPodAutoscaler",
    "Job",
    "Pod",
    "ReplicaSet",
    "Service",
    "StatefulSet",
];
/// Groups that compute their answers, and store no objects.
const COMPUTED_GROUPS: [&str; 3] =
    ["authentication.k8s.io", "authorization.k8s.io", "metrics.k8s.io"];

/// The discovery data of one served kind.
pub(super) struct ServedResource {
    /// The versions in which the objects are the same, except for `apiVersion`.
    pub(super) versions: Vec<String>,
    pub(super) namespaced: bool,
    plural: String,
    short_names: Vec<String>,
    categories: Vec<String>,
}

impl ServedResource {
    /// Uses a backup's discovery data, and derives the names that it lacks from the kind.
    fn new(kind: &KindName, known: &ApiResource) -> Self {
        let mut resource = Self {
            versions: vec![known.versions.first().map_or("v1", String::as_str).to_owned()],
            namespaced: known.namespaced,
            plural: known.plural.clone(),
            short_names: known.short_names.clone(),
            categories: known.categories.clone(),
        };
        if resource.plural.is_empty() {
            resource.plural = regular_plural(&kind.kind.to_lowercase());
            resource.short_names.extend(built_in_short_names(kind).iter().map(|it| it.to_string()));
            let is_in_all = !kind.is_extension() && CATEGORY_ALL.contains(&kind.kind.as_str());
            resource.categories.extend(is_in_all.then(|| "all".to_owned()));
        }
        resource
    }
}

fn regular_plural(singular: &str) -> String {
    match singular.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o']) => format!("{stem}ies"),
        _ if singular == "endpoints" => singular.to_owned(),
        _ if singular.ends_with(['s', 'x']) => format!("{singular}es"),
        _ => format!("{singular}s"),
    }
}

/// All served kinds.
pub(super) struct ServedResources(BTreeMap<KindName, ServedResource>);

impl ServedResources {
    /// Serves the kinds of the catalog, and those of the `samples`.
    pub(super) fn new<'a>(
        catalog: &KindCatalog,
        samples: impl Iterator<Item = &'a ObjectName>,
    ) -> Self {
        let mut resources = BTreeMap::new();
        for (kind, known) in catalog.iter() {
            if !COMPUTED_GROUPS.contains(&kind.group.as_str()) && !kind.is("", "Binding") {
                resources.insert(kind.clone(), ServedResource::new(kind, known));
            }
        }
        let stored = samples.map(|name| (name.kind.clone(), name.namespace.is_some()));
        let expected = EXPECTED_KINDS.map(|(group, kind, is)| (KindName::new(group, kind), is));
        for (kind, namespaced) in stored.chain(expected) {
            let unknown = ApiResource { namespaced, ..ApiResource::default() };
            resources.entry(kind).or_insert_with_key(|kind| ServedResource::new(kind, &unknown));
        }
        Self(resources)
    }

    pub(super) fn set_versions(&mut self, kind: &KindName, versions: Vec<String>) {
        if let Some(resource) = self.0.get_mut(kind).filter(|_| !versions.is_empty()) {
            resource.versions = versions;
        }
    }

    /// Returns the name that the CRD of a served kind has.
    pub(super) fn qualified_name(&self, kind: &KindName) -> String {
        let plural = self.0.get(kind).map_or("", |it| &it.plural);
        format!("{plural}.{}", kind.group).trim_end_matches('.').to_owned()
    }

    pub(super) fn find(&self, group: &str, plural: &str) -> Option<(&KindName, &ServedResource)> {
        self.0.iter().find(|(kind, resource)| kind.group == group && resource.plural == plural)
    }

    /// Returns whether a kind is served and cluster-scoped.
    pub(super) fn is_cluster_scoped(&self, kind: &KindName) -> bool {
        self.0.get(kind).is_some_and(|resource| !resource.namespaced)
    }

    /// Returns the document at `/apis`.
    pub(super) fn groups(&self) -> Value {
        // Clients resolve an ambiguous name to the first group, so built-in groups come first.
        let names: BTreeSet<(bool, &str)> =
            self.0.keys().map(|kind| (kind.is_extension(), kind.group.as_str())).collect();
        let names = names.into_iter().filter(|(_, name)| !name.is_empty());
        let groups: Vec<Value> = names.filter_map(|(_, name)| self.group(name)).collect();
        json!({"apiVersion": "v1", "kind": "APIGroupList", "groups": groups})
    }

    /// Returns the document at `/apis/GROUP`.
    pub(super) fn group(&self, name: &str) -> Option<Value> {
        let resources = self.0.iter().filter(|(kind, _)| kind.group == name);
        let versions = resources.flat_map(|(_, resource)| &resource.versions).map(String::as_str);
        let ranked: BTreeSet<_> =
            versions.map(|it| (it.contains("alpha"), it.contains("beta"), Reverse(it))).collect();
        let versions: Vec<Value> = ranked
            .into_iter()
            .map(|(.., Reverse(it))| json!({"groupVersion": api_version(name, it), "version": it}))
            .collect();
        let preferred = versions.first()?;
        Some(json!({"apiVersion": "v1", "kind": "APIGroup", "name": name, "versions": versions,
            "preferredVersion": preferred}))
    }

    /// Returns the document at `/api/VERSION` or `/apis/GROUP/VERSION`.
    pub(super) fn list(&self, group: &str, version: &str) -> Option<Value> {
        let served = self.0.iter().filter(|(kind, _)| kind.group == group);
        let served = served.filter(|(_, it)| it.versions.iter().any(|served| served == version));
        let resources: Vec<Value> = served
            .map(|(kind, it)| {
                json!({"name": it.plural, "singularName": kind.kind.to_lowercase(),
                    "kind": kind.kind, "namespaced": it.namespaced, "shortNames": it.short_names,
                    "categories": it.categories, "verbs": ["get", "list", "watch"]})
            })
            .collect();
        (!resources.is_empty()).then(|| {
            json!({"apiVersion": "v1", "kind": "APIResourceList",
                "groupVersion": api_version(group, version), "resources": resources})
        })
    }
}

pub(super) fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// Returns the document at `/api`.
pub(super) fn core_versions() -> Value {
    json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []})
}

/// Returns the document at `/version`. Helm and k9s need one even if the version is unknown.
pub(super) fn version(recorded: Option<&str>) -> Value {
    let version = recorded.unwrap_or("v0.0.0-unknown");
    let mut numbers = version.trim_start_matches('v').split('.');
    let (major, minor) = (numbers.next().unwrap_or("0"), numbers.next().unwrap_or("0"));
    // Generated clients require the fields that backups do not record.
    json!({"major": major, "minor": minor, "gitVersion": version, "gitCommit": "",
        "gitTreeState": "", "buildDate": "", "goVersion": "", "compiler": "", "platform": ""})
}
