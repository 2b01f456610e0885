//! Answers Kubernetes API requests from a backup, for `strongroom open`.
//!
//! [`BackupApi::route`] answers a request or names the items that it needs, and
//! [`BackupApi::respond`] builds the answer from their contents. Only `load` performs I/O.

mod access_review;
mod discovery;
mod field_selector;
mod load;
mod objects;
mod response;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use point::items::document::SecretDisplay;
use proto::serving::loopback::{HttpRequest, HttpResponse};
use serde_json::Value;

use self::discovery::ServedResources;
pub use self::load::object_sources;
pub use self::objects::ObjectRequest;
pub use self::response::{kubeconfig, read_failure};
use self::response::{not_found, status};
use crate::{KindCatalog, KindName, ObjectName};

/// An object in the backup's manifest.
#[derive(Debug, Clone)]
struct ObjectEntry {
    /// The index of its item.
    index: usize,
    name: ObjectName,
    /// Whether it is stored as a key, so that any field may be secret.
    is_key: bool,
}

/// The read-only API of one Kubernetes source in one backup.
pub struct BackupApi {
    /// The backup's ID, for messages.
    backup: String,
    resources: ServedResources,
    /// In the order of their paths, as an API server lists them.
    objects: BTreeMap<KindName, Vec<ObjectEntry>>,
    catalog: KindCatalog,
    secrets: SecretDisplay,
}

/// The result of routing a request.
pub enum Route {
    Done(HttpResponse),
    /// The response needs the contents of [`ObjectRequest::items`].
    Read(Box<ObjectRequest>),
}

impl BackupApi {
    fn new(
        backup: String,
        catalog: KindCatalog,
        entries: Vec<ObjectEntry>,
        secrets: SecretDisplay,
    ) -> Self {
        let mut objects: BTreeMap<KindName, Vec<ObjectEntry>> = BTreeMap::new();
        for entry in entries {
            objects.entry(entry.name.kind.clone()).or_default().push(entry);
        }
        let samples = objects.values().map(|entries| &entries[0].name);
        let resources = ServedResources::new(&catalog, samples);
        Self { backup, resources, objects, catalog, secrets }
    }

    /// Returns one object of each kind whose stored version the discovery data leaves open.
    fn version_samples(&self) -> Vec<ObjectEntry> {
        let is_open = |kind| self.catalog.get(kind).is_none_or(|it| it.versions.len() != 1);
        let open = self.objects.iter().filter(|(kind, _)| is_open(*kind));
        open.map(|(_, entries)| entries[0].clone()).collect()
    }

    /// Serves a kind in the version of one of its objects, because nothing can convert them.
    fn use_version_of(&mut self, kind: &KindName, content: &[u8]) {
        let object: Value = serde_json::from_slice(content).unwrap_or_default();
        if let Some(version) = object["apiVersion"].as_str().and_then(|it| it.rsplit('/').next()) {
            self.resources.set_version(kind, version);
        }
    }

    /// Returns whether the backup has a namespace, or any object in it.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.objects.values().flatten().any(|ObjectEntry { name, .. }| {
            name.namespace.as_deref() == Some(namespace)
                || name.kind.is("", "Namespace") && name.name == namespace
        })
    }

    /// Answers a request, or returns the objects that must be read first.
    pub fn route(&self, request: &HttpRequest) -> Route {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let segments = path.split('/').filter(|segment| !segment.is_empty());
        let segments: Vec<_> =
            segments.map(|it| percent_decode_str(it).decode_utf8_lossy()).collect();
        let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
        if request.method == "POST" && path == access_review::PATH {
            return Route::Done(access_review::respond(&request.body));
        }
        if request.method != "GET" {
            let message = format!(
                "{} is a backup, and is read-only. To restore objects into a cluster, run `strongroom restore` outside `strongroom open`",
                self.backup
            );
            return Route::Done(status(405, "MethodNotAllowed", &message));
        }
        let document = match segments[..] {
            ["version"] => Some(discovery::version(self.catalog.server_version())),
            ["healthz" | "livez" | "readyz"] => {
                return Route::Done(HttpResponse::new(200, "text/plain", b"ok".to_vec()));
            }
            // An empty schema. Without one, `kubectl apply` fails before it sees the refusal.
            ["openapi", "v2"] => {
                return Route::Done(HttpResponse::new(200, "application/octet-stream", Vec::new()));
            }
            ["api"] => Some(discovery::core_versions()),
            ["apis"] => Some(self.resources.groups()),
            ["apis", group] => self.resources.group(group),
            ["api", version] => self.resources.list("", version),
            ["apis", group, version] => self.resources.list(group, version),
            ["api", version, ref rest @ ..] => {
                return self.route_objects(("", version), rest, query, &request.accept);
            }
            ["apis", group, version, ref rest @ ..] => {
                return self.route_objects((group, version), rest, query, &request.accept);
            }
            _ => None,
        };
        Route::Done(match document {
            Some(document) => response::json(200, &document),
            None => not_found(&format!("backup {} does not serve {path}", self.backup)),
        })
    }

    fn route_objects(
        &self,
        (group, version): (&str, &str),
        segments: &[&str],
        query: &str,
        accept: &str,
    ) -> Route {
        let missing = |what: String| {
            Route::Done(not_found(&format!("backup {} does not contain {what}", self.backup)))
        };
        let (namespace, plural, rest) = match *segments {
            ["namespaces", namespace, plural, ref rest @ ..] => (Some(namespace), plural, rest),
            [plural, ref rest @ ..] => (None, plural, rest),
            [] => return missing("this path".to_owned()),
        };
        let found = self.resources.find(group, plural);
        let Some((kind, resource)) = found.filter(|(_, it)| it.namespaced || namespace.is_none())
        else {
            return missing(format!("the resource {plural}"));
        };
        if resource.version != version {
            return missing(format!("{plural} in version {version}, only in {}", resource.version));
        }
        let name = match *rest {
            [] => None,
            [name] | [name, "status"] => Some(name),
            [_, subresource, ..] => return missing(format!("the subresource {subresource}")),
        };
        let is_wanted = |entry: &&ObjectEntry| {
            let is_in_namespace = entry.name.namespace.as_deref() == namespace;
            match name {
                Some(name) => is_in_namespace && entry.name.name == name,
                None => is_in_namespace || namespace.is_none(),
            }
        };
        let entries: Vec<ObjectEntry> =
            self.entries_of(kind).iter().filter(is_wanted).cloned().collect();
        let qualified = if group.is_empty() { plural.into() } else { format!("{plural}.{group}") };
        if let Some(name) = name.filter(|_| entries.is_empty()) {
            let mut response = not_found(&format!("{qualified} {name:?} not found"));
            response.warning = self.unlisted_warning(kind);
            return Route::Done(response);
        }
        let crds =
            self.entries_of(&KindName::new("apiextensions.k8s.io", "CustomResourceDefinition"));
        let crd = crds.iter().find(|crd| crd.name.name == qualified).map(|crd| crd.index);
        match ObjectRequest::new((kind, version), entries, crd, name.is_some(), query, accept) {
            Ok(request) => Route::Read(Box::new(request)),
            Err(message) => Route::Done(status(400, "BadRequest", &message)),
        }
    }

    fn entries_of(&self, kind: &KindName) -> &[ObjectEntry] {
        self.objects.get(kind).map_or(&[], Vec::as_slice)
    }

    /// Returns a warning if the agent could not list a kind when it made the backup.
    fn unlisted_warning(&self, kind: &KindName) -> Option<String> {
        self.catalog.selection()?.is_unlisted(kind).then(|| {
            format!(
                "the agent could not list {kind} for {}, so objects may be missing or outdated",
                self.backup
            )
        })
    }
}
