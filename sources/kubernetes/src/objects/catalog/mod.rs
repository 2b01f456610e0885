//! API discovery data: the names by which `kubectl` accepts each kind. Every backup stores it.

mod backup_kinds;
pub(crate) mod name_matching;
pub(crate) mod recorded_selection;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::recorded_selection::RecordedSelection;
use super::name::{KindName, ObjectName};

/// The short names of built-in kinds.
const SHORT: [(&str, &str, &[&str]); 30] = [
    ("", "ConfigMap", &["cm"]),
    ("", "Endpoints", &["ep"]),
    ("", "Event", &["ev"]),
    ("", "LimitRange", &["limits"]),
    ("", "Namespace", &["ns"]),
    ("", "Node", &["no"]),
    ("", "PersistentVolume", &["pv"]),
    ("", "PersistentVolumeClaim", &["pvc"]),
    ("", "Pod", &["po"]),
    ("", "ReplicationController", &["rc"]),
    ("", "ResourceQuota", &["quota"]),
    ("", "Service", &["svc"]),
    ("", "ServiceAccount", &["sa"]),
    ("apiextensions.k8s.io", "CustomResourceDefinition", &["crd", "crds"]),
    ("apps", "DaemonSet", &["ds"]),
    ("apps", "Deployment", &["deploy"]),
    ("apps", "ReplicaSet", &["rs"]),
    ("apps", "StatefulSet", &["sts"]),
    ("autoscaling", "HorizontalPodAutoscaler", &["hpa"]),
    ("batch", "CronJob", &["cj"]),
    ("certificates.k8s.io", "CertificateSigningRequest", &["csr"]),
    ("gateway.networking.k8s.io", "Gateway", &["gtw"]),
    ("gateway.networking.k8s.io", "GatewayClass", &["gc"]),
    ("networking.k8s.io", "Ingress", &["ing"]),
    ("networking.k8s.io", "IPAddress", &["ip"]),
    ("networking.k8s.io", "NetworkPolicy", &["netpol"]),
    ("policy", "PodDisruptionBudget", &["pdb"]),
    ("scheduling.k8s.io", "PriorityClass", &["pc"]),
    ("storage.k8s.io", "StorageClass", &["sc"]),
    ("storage.k8s.io", "VolumeAttributesClass", &["vac"]),
];

/// Returns the short names of a built-in kind.
pub(crate) fn built_in_short_names(kind: &KindName) -> &'static [&'static str] {
    SHORT.iter().find(|(group, of, _)| kind.is(group, of)).map_or(&[], |(.., names)| *names)
}

/// The discovery data of one kind. Its JSON form is stored in manifests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ApiResource {
    pub(crate) group: String,
    pub(crate) kind: String,
    /// The served versions, preferred first.
    pub(crate) versions: Vec<String>,
    pub(crate) plural: String,
    pub(crate) singular: String,
    pub(crate) short_names: Vec<String>,
    pub(crate) categories: Vec<String>,
    pub(crate) namespaced: bool,
    /// For the kind `Secret`, the path of the Secret that holds the agent's cluster key. It is stored
    /// here because older versions ignore unknown fields, but not other kinds of entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_key_secret: Option<String>,
    /// For the kind `Namespace`, the agent's selection. It is stored here for the same reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) selection: Option<Box<RecordedSelection>>,
    /// For the kind `Namespace`, the API server's version, such as `v1.34.3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server_version: Option<String>,
}

/// Resolves the names of kinds. Kinds without an entry still match by their regular plural and built-in short names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindCatalog(BTreeMap<KindName, ApiResource>);

impl KindCatalog {
    /// Decodes a source's metadata. Missing or unknown data gives an empty catalog.
    pub fn decode(metadata: &[u8]) -> Self {
        let mut catalog = Self::default();
        let resources: Vec<ApiResource> = serde_json::from_slice(metadata).unwrap_or_default();
        resources.into_iter().for_each(|resource| catalog.add(resource));
        catalog
    }

    /// Encodes the catalog as a source's metadata. Equal catalogs give equal bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0.values().collect::<Vec<_>>()).unwrap_or_default()
    }

    /// Returns the Secret in which the agent that made the backup stores its cluster key.
    pub(crate) fn cluster_key_secret(&self) -> Option<ObjectName> {
        let path = self.0.get(&KindName::new("", "Secret"))?.cluster_key_secret.as_ref()?;
        ObjectName::parse(path.as_bytes())
    }

    /// Records the Secret in which the agent stores its cluster key.
    pub(crate) fn set_cluster_key_secret(&mut self, secret: Option<&ObjectName>) {
        if let Some(resource) = self.0.get_mut(&KindName::new("", "Secret")) {
            resource.cluster_key_secret = secret.map(ToString::to_string);
        }
    }

    /// Returns the selection of the agent that made the backup. Older agents do not record it.
    pub(crate) fn selection(&self) -> Option<&RecordedSelection> {
        self.0.get(&KindName::new("", "Namespace"))?.selection.as_deref()
    }

    /// Returns a predicate for the paths that the agent is known to have selected.
    pub(crate) fn selected_paths(&self) -> backup::source::loss::PathTest {
        let policy = self.selection().filter(|it| it.labels.is_empty()).and_then(|it| it.policy());
        Box::new(move |path| policy.as_ref().is_some_and(|it| it.0.selection.chooses(path)))
    }

    /// Returns the exclude patterns, except the one that the agent adds for its key Secret.
    pub(crate) fn configured_excludes(&self) -> impl Iterator<Item = &str> {
        let own = self.cluster_key_secret().map(|it| it.to_string());
        let all = self.selection().into_iter().flat_map(|it| &it.exclude);
        all.filter(move |glob| Some(*glob) != own.as_ref()).map(String::as_str)
    }

    /// Describes the settings with which the agent leaves out objects, if it has any.
    pub fn describe_selection(&self) -> Option<String> {
        let selection = self.selection()?;
        let settings = [
            ("include", selection.include.join(" ")),
            ("exclude", self.configured_excludes().collect::<Vec<_>>().join(" ")),
            ("labels", selection.labels.clone()),
        ];
        let settings = settings.iter().filter(|(_, value)| !value.is_empty());
        let settings: Vec<String> =
            settings.map(|(key, value)| format!("{key}: {value}")).collect();
        (!settings.is_empty()).then(|| settings.join("; "))
    }

    /// Records the agent's selection.
    pub(crate) fn set_selection(&mut self, selection: RecordedSelection) {
        if let Some(resource) = self.0.get_mut(&KindName::new("", "Namespace")) {
            resource.selection = Some(Box::new(selection));
        }
    }

    /// Returns the API server's version. Older agents do not record it.
    pub(crate) fn server_version(&self) -> Option<&str> {
        self.0.get(&KindName::new("", "Namespace"))?.server_version.as_deref()
    }

    /// Records the API server's version.
    pub(crate) fn set_server_version(&mut self, version: Option<String>) {
        if let Some(resource) = self.0.get_mut(&KindName::new("", "Namespace")) {
            resource.server_version = version;
        }
    }

    /// Adds a kind, or further versions and names of a known one.
    pub(crate) fn add(&mut self, new: ApiResource) {
        let known =
            self.0.entry(KindName::new(&new.group, &new.kind)).or_insert_with(|| new.clone());
        if known.plural.is_empty() {
            (known.plural, known.singular) = (new.plural, new.singular);
        }
        for (list, additions) in [
            (&mut known.versions, new.versions),
            (&mut known.short_names, new.short_names),
            (&mut known.categories, new.categories),
        ] {
            for addition in additions {
                if !list.contains(&addition) {
                    list.push(addition);
                }
            }
        }
    }

    /// Copies the `wanted` kinds of another catalog that this one lacks.
    pub(crate) fn fill(&mut self, other: &Self, wanted: impl Fn(&KindName) -> bool) {
        for (name, resource) in other.0.iter().filter(|(name, _)| wanted(name)) {
            self.0.entry(name.clone()).or_insert_with(|| resource.clone());
        }
    }

    /// Adds the kind that a CRD defines.
    pub(crate) fn add_crd(&mut self, crd: &Value) {
        let spec = &crd["spec"];
        let Ok(names) = ApiResource::deserialize(&spec["names"]) else { return };
        let group = spec["group"].as_str().unwrap_or_default().to_owned();
        self.add(ApiResource { group, namespaced: spec["scope"] == "Namespaced", ..names });
    }

    /// Adds the kind of an object, if it is unknown.
    pub(crate) fn add_kind_of(&mut self, object: ObjectName) {
        let namespaced = object.namespace.is_some();
        self.0.entry(object.kind).or_insert_with_key(|KindName { group, kind }| ApiResource {
            group: group.clone(),
            kind: kind.clone(),
            namespaced,
            ..ApiResource::default()
        });
    }

    /// Returns whether the catalog is empty, as for a backup without Kubernetes sources.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, kind: &KindName) -> Option<&ApiResource> {
        self.0.get(kind)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&KindName, &ApiResource)> {
        self.0.iter()
    }

    /// Returns whether the text is exactly the name of an API group.
    pub(crate) fn has_group(&self, text: &str) -> bool {
        ["core", "apps", "autoscaling", "batch", "extensions", "policy"].contains(&text)
            || self.0.keys().any(|kind| kind.group == text)
    }

    /// Returns whether the text names any kind in the catalog.
    pub fn matches_any_kind(&self, text: &str) -> bool {
        self.0.keys().any(|kind| self.matches_kind(kind, text))
    }

    /// Returns whether the text names this kind, ignoring case: `Secret`, `secrets`, `deploy`,
    /// `apps/Deployment`, `apps/v1/Deployment`, `deployments.apps`, `deployments.v1.apps`,
    /// `ingress.networking`, or a category.
    pub fn matches_kind(&self, kind: &KindName, text: &str) -> bool {
        let text = text.to_ascii_lowercase();
        let (group, name) = match text.rsplit_once('/') {
            Some((group, name)) => (Some(without_version(group, '/')), name),
            None => match text.split_once('.') {
                Some((name, group)) => (Some(without_version(group, '.')), name),
                None => (None, text.as_str()),
            },
        };
        let is_in_group = |kind: &KindName| match group {
            None => true,
            Some("" | "core") => kind.group.is_empty(),
            Some(group) => {
                let is_prefix =
                    kind.group.strip_prefix(group).is_some_and(|rest| rest.starts_with('.'));
                kind.group.eq_ignore_ascii_case(group)
                    || is_prefix && !text.contains('/') && !self.has_group(group)
            }
        };
        if !is_in_group(kind) {
            return false;
        }
        let is_builtin_short = |&(group, of, short): &(&str, &str, &[&str]), kind: &KindName| {
            short.contains(&name) && kind.is(group, of)
        };
        if self.has_full_name(kind, name) || SHORT.iter().any(|row| is_builtin_short(row, kind)) {
            return true;
        }
        // As in kubectl, a CRD cannot take over another kind's name. `all` omits Secrets, so it is not accepted.
        let is_listed = |resource: &ApiResource| {
            resource.short_names.iter().chain(&resource.categories).any(|known| known == name)
        };
        let is_taken = || {
            let mut builtin = SHORT.iter().filter(|(group, ..)| *group != GATEWAY_API);
            builtin.any(|(group, of, short)| {
                short.contains(&name) && is_in_group(&KindName::new(group, of))
            }) || self.0.keys().any(|other| is_in_group(other) && self.has_full_name(other, name))
        };
        name != "all" && self.0.get(kind).is_some_and(is_listed) && !is_taken()
    }

    /// Returns whether a lowercase word is the kind, its singular or its plural.
    fn has_full_name(&self, kind: &KindName, name: &str) -> bool {
        let is_kind = |text: &str| text.eq_ignore_ascii_case(&kind.kind);
        let is_discovered =
            |resource: &ApiResource| resource.plural == name || resource.singular == name;
        is_kind(name)
            || name.strip_suffix('s').is_some_and(is_kind)
            || name.strip_suffix("es").is_some_and(is_kind)
            || name.strip_suffix("ies").is_some_and(|stem| is_kind(&format!("{stem}y")))
            || !name.is_empty() && self.0.get(kind).is_some_and(is_discovered)
    }

    /// Splits a list of kinds, as `cm,secret` or `cm,secret/db`, into one term per kind. Returns nothing if the text
    /// is not such a list.
    pub fn split_list(&self, text: &str) -> Vec<String> {
        let (list, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
        match list.contains(',') && list.split(',').any(|kind| self.matches_any_kind(kind)) {
            true => list.split(',').map(|kind| format!("{}{rest}", kind.trim())).collect(),
            false => Vec::new(),
        }
    }
}

/// The only group in [`SHORT`] that is installed as CRDs, and so may be absent.
const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// Strips the version from a group written as `VERSION.GROUP` (`kubectl`) or `GROUP/VERSION`
/// (manifests).
fn without_version(group: &str, separator: char) -> &str {
    let is_version = |part: &str| {
        let number = part.strip_prefix('v');
        number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
            && !part.contains(separator)
    };
    if is_version(group) {
        return "";
    }
    match separator {
        '/' => {
            group.split_once('/').filter(|(_, version)| is_version(version)).map_or(group, |p| p.0)
        }
        _ => {
            group.split_once('.').filter(|(version, _)| is_version(version)).map_or(group, |p| p.1)
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    pub(crate) fn catalog() -> KindCatalog {
        let resources = json!([
            {"kind": "Secret", "plural": "secrets", "namespaced": true},
            {"kind": "ConfigMap", "plural": "configmaps", "shortNames": ["cm"], "namespaced": true},
            {"kind": "Namespace", "plural": "namespaces"},
            {"group": "apps", "kind": "StatefulSet", "categories": ["all"], "namespaced": true},
            {"group": "apps.kruise.io", "kind": "StatefulSet", "namespaced": true},
            {"group": "zoo.example.com", "kind": "Mouse", "plural": "mice", "namespaced": true,
                "shortNames": ["ms", "cm", "secret"], "categories": ["animals"]},
            {"group": "zoo.example.com", "kind": "App", "plural": "apps", "namespaced": true},
        ]);
        KindCatalog::decode(resources.to_string().as_bytes())
    }

    #[test]
    fn discovered_names_resolve_like_kubectl() {
        let catalog = catalog();
        assert_eq!(KindCatalog::decode(&catalog.encode()), catalog);
        let mouse = &["zoo.example.com/Mouse"][..];
        for (text, expected) in [
            ("MICE", mouse),
            ("ms", mouse),
            ("animals", mouse),
            ("mice.v1.zoo.example.com", mouse),
            ("mice.zoo", mouse),
            ("cm.zoo.example.com", mouse),
            ("cm", &["core/ConfigMap"]),
            ("secret", &["core/Secret"]),
            ("statefulsets.apps", &["apps/StatefulSet"]),
            ("all", &[]),
            ("", &[]),
        ] {
            let found = catalog.0.keys().filter(|kind| catalog.matches_kind(kind, text));
            assert_eq!(found.map(ToString::to_string).collect::<Vec<_>>(), expected, "{text}");
        }
    }
}
