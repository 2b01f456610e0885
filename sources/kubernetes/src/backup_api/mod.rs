//! Answers Kubernetes API requests from a backup, for `strongroom open`.
//!
//! [`BackupApi::route`] answers a request or names the items that it needs, and
//! [`BackupApi::respond`] builds the answer from their contents. Only `load` performs I/O.

mod access_review;
mod discovery;
mod field_selector;
mod gaps;
mod load;
mod objects;
mod response;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use backup::diff::field_managers::CreationTime;
use backup::items::document::SecretDisplay;
use percent_encoding::percent_decode_str;
use proto::serving::loopback::{HttpRequest, HttpResponse};
use serde_json::Value;

use self::discovery::ServedResources;
pub use self::load::object_sources;
pub use self::objects::ObjectRequest;
pub use self::response::{kubeconfig, kubeconfig_for, read_failure};
use self::response::{not_found, status};
use crate::objects::json_fields::elements;
use crate::{KindCatalog, KindName, ObjectName};

const CRD: &str = "CustomResourceDefinition";
const IMPERSONATION_REFUSAL: &str = "a backup cannot tell what another user was allowed to do, \
    because it has no authorizer and lacks the default roles. Remove --as, and read the RoleBindings \
    and ClusterRoleBindings instead";
const DRY_RUN_REFUSAL: &str = "a backup supports only the dry runs of a client-side comparison. \
    Run `kubectl diff -f FILE` without --server-side and --prune";

/// An object in the backup's manifest.
#[derive(Debug, Clone)]
struct ObjectEntry {
    /// The index of its item.
    index: usize,
    name: ObjectName,
    /// Whether it is stored as a key, so that any field may be secret.
    is_key: bool,
    created: CreationTime,
}

/// The read-only API of one Kubernetes source in one backup.
pub struct BackupApi {
    /// The backup's ID, for messages.
    backup: String,
    /// The backup's time in Unix seconds.
    time: i64,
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
        (backup, time): (String, i64),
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
        Self { backup, time, resources, objects, catalog, secrets }
    }

    /// Returns the items that decide the versions of each kind whose discovery data leaves them open:
    /// one of its objects, and then its CRD.
    fn version_samples(&self) -> Vec<(KindName, usize)> {
        let is_open = |kind| self.catalog.get(kind).is_none_or(|it| it.versions.len() != 1);
        let objects = self.objects.iter().map(|(kind, entries)| (kind, entries[0].index));
        let crds = self.catalog.iter().filter_map(|(kind, _)| Some((kind, self.crd_of(kind)?)));
        let open = objects.chain(crds).filter(|(kind, _)| is_open(*kind));
        open.map(|(kind, index)| (kind.clone(), index)).collect()
    }

    /// Serves a kind in the version of one of its objects, or in all versions of its CRD if they need
    /// no conversion.
    fn use_versions_of(&mut self, kind: &KindName, content: &[u8]) {
        let object: Value = backup::json::parse(content).unwrap_or_default();
        let spec = &object["spec"];
        let versions: Vec<&Value> = match object["kind"] == CRD && kind.kind != CRD {
            false => vec![&object["apiVersion"]],
            true if spec["conversion"]["strategy"] == "Webhook"
                && self.objects.contains_key(kind) =>
            {
                return;
            }
            true => {
                let served = elements(&spec["versions"]).iter().filter(|it| it["served"] == true);
                served.map(|it| &it["name"]).collect()
            }
        };
        let versions = versions.iter().filter_map(|it| it.as_str()?.rsplit('/').next());
        self.resources.set_versions(kind, versions.map(str::to_owned).collect());
    }

    /// Returns the item of a kind's CRD.
    fn crd_of(&self, kind: &KindName) -> Option<usize> {
        let name = self.resources.qualified_name(kind);
        let crds = self.entries_of(&KindName::new("apiextensions.k8s.io", CRD));
        crds.iter().find(|crd| crd.name.name == name).map(|crd| crd.index)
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
        // Discovery is the same for every user, and kubectl buries its errors.
        let is_discovery = segments.len() <= if path.starts_with("/apis") { 3 } else { 2 };
        if request.is_impersonated && !is_discovery || path.ends_with("/selfsubjectrulesreviews") {
            return Route::Done(status(403, "Forbidden", IMPERSONATION_REFUSAL));
        }
        if request.method == "POST" && path == access_review::PATH {
            return Route::Done(access_review::respond(&request.body));
        }
        if request.method != "GET" && !query.split('&').any(|it| it == "dryRun=All") {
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
                return self.route_objects(("", version), rest, query, request);
            }
            ["apis", group, version, ref rest @ ..] => {
                return self.route_objects((group, version), rest, query, request);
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
        request: &HttpRequest,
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
        if !resource.versions.iter().any(|served| served == version) {
            let served = resource.versions.join(", ");
            return missing(format!("{plural} in version {version}, only in {served}"));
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
        let gap = self.gap(kind, namespace, name);
        if let Some(name) = name.filter(|_| entries.is_empty()) {
            let qualified = self.resources.qualified_name(kind);
            let gap = gap.map(|gap| format!(", but {gap}")).unwrap_or_default();
            return Route::Done(not_found(&format!("{qualified} {name:?} not found{gap}")));
        }
        let body: Value = backup::json::parse(&request.body).unwrap_or_default();
        let is_merge = request.content_type.ends_with("merge-patch+json");
        let patch = match (request.method.as_str(), name) {
            ("GET", _) => None,
            ("PATCH", Some(_)) if is_merge && body.is_object() => Some(body),
            ("POST", None) if body.is_object() => {
                let mut response = response::json(201, &body);
                let name = body["metadata"]["name"].as_str();
                response.warnings.extend(self.gap(kind, namespace, name));
                return Route::Done(response);
            }
            _ => return Route::Done(status(405, "MethodNotAllowed", DRY_RUN_REFUSAL)),
        };
        let (crd, is_get) = (self.crd_of(kind), name.is_some());
        match ObjectRequest::new((kind, version), entries, crd, is_get, query, &request.accept) {
            Ok(mut request) => {
                (request.patch, request.gap) = (patch, gap.filter(|_| !is_get));
                Route::Read(Box::new(request))
            }
            Err(message) => Route::Done(status(400, "BadRequest", &message)),
        }
    }

    fn entries_of(&self, kind: &KindName) -> &[ObjectEntry] {
        self.objects.get(kind).map_or(&[], Vec::as_slice)
    }
}
