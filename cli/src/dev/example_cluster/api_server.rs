//! Answers the Kubernetes API requests that a backup needs: aggregated discovery, list and get.
//!
//! `strongroom open` cannot serve an agent, which skips the kinds of a read-only API.

use proto::serving::loopback::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::history::ClusterObjects;

/// The API version, kind, short names and scope of each resource. Each API version has its own group.
const RESOURCES: [(&str, &str, &[&str], &str); 7] = [
    ("v1", "ConfigMap", &["cm"], "Namespaced"),
    ("v1", "Namespace", &["ns"], "Cluster"),
    ("v1", "Secret", &[], "Namespaced"),
    ("v1", "Service", &["svc"], "Namespaced"),
    ("apps/v1", "Deployment", &["deploy"], "Namespaced"),
    ("apiextensions.k8s.io/v1", "CustomResourceDefinition", &["crd", "crds"], "Cluster"),
    ("harbour.example/v1", "Quay", &[], "Namespaced"),
];

/// Returns the response to a request. Does no I/O.
pub(super) fn respond(request: &HttpRequest, cluster: &ClusterObjects) -> HttpResponse {
    let (path, query) = request.target.split_once('?').unwrap_or((request.target.as_str(), ""));
    if request.method != "GET" || query.contains("watch=") || query.contains("Selector=") {
        let message = "the demo's example cluster supports no writes, watches or selectors";
        return failure(405, "MethodNotAllowed", message);
    }
    match answer(path, cluster) {
        Some(document) => json_response(200, &document),
        None => failure(404, "NotFound", "the demo's example cluster has no such resource"),
    }
}

fn failure(code: u16, reason: &str, message: &str) -> HttpResponse {
    let status = json!({
        "apiVersion": "v1",
        "kind": "Status",
        "status": "Failure",
        "code": code,
        "reason": reason,
        "message": message,
    });
    json_response(code, &status)
}

fn json_response(code: u16, document: &Value) -> HttpResponse {
    HttpResponse::new(code, "application/json", document.to_string().into_bytes())
}

/// Returns the document at `path`, if there is one.
fn answer(path: &str, cluster: &ClusterObjects) -> Option<Value> {
    if matches!(path, "/api" | "/apis") {
        return Some(discovery(path));
    }
    if path == "/version" {
        return Some(json!({"major": "1", "minor": "34", "gitVersion": "v1.34.0"}));
    }
    RESOURCES.into_iter().find_map(|(version, kind, ..)| {
        let rest = path.strip_prefix(&format!("{}/{version}/", root(version)))?;
        let parts: Vec<&str> = rest.split('/').collect();
        let (namespace, resource, name) = match parts[..] {
            [resource] => (None, resource, None),
            [resource, name] => (None, resource, Some(name)),
            ["namespaces", namespace, resource] => (Some(namespace), resource, None),
            ["namespaces", namespace, resource, name] => (Some(namespace), resource, Some(name)),
            _ => return None,
        };
        if resource != plural(kind) {
            return None;
        }
        let mut objects = cluster.objects.iter().filter(|object| {
            object["kind"] == kind
                && namespace.is_none_or(|wanted| object["metadata"]["namespace"] == wanted)
        });
        match name {
            Some(name) => objects.find(|object| object["metadata"]["name"] == name).cloned(),
            None => Some(json!({
                "apiVersion": version,
                "kind": format!("{kind}List"),
                "metadata": {"resourceVersion": cluster.versions.to_string()},
                "items": objects.collect::<Vec<_>>(),
            })),
        }
    })
}

/// Returns the aggregated discovery document at `/api` or `/apis`.
fn discovery(path: &str) -> Value {
    let mut groups = Vec::new();
    for group in RESOURCES.chunk_by(|a, b| a.0 == b.0).filter(|group| root(group[0].0) == path) {
        let (name, version) = group[0].0.split_once('/').unwrap_or(("", group[0].0));
        let resources = group.iter().map(|&(_, kind, short_names, scope)| {
            let categories = matches!(kind, "Deployment" | "Service").then_some("all");
            json!({
                "resource": plural(kind),
                "singularResource": kind.to_lowercase(),
                "responseKind": {"group": name, "version": version, "kind": kind},
                "scope": scope,
                "shortNames": short_names,
                "categories": categories.as_slice(),
                // An agent skips kinds that cannot be created, because they are views of other data.
                "verbs": ["create", "delete", "get", "list"],
            })
        });
        let versions = json!([{"version": version, "resources": resources.collect::<Vec<_>>()}]);
        groups.push(json!({"metadata": {"name": name}, "versions": versions}));
    }
    json!({"apiVersion": "apidiscovery.k8s.io/v2", "kind": "APIGroupDiscoveryList", "items": groups})
}

fn root(api_version: &str) -> &'static str {
    if api_version.contains('/') { "/apis" } else { "/api" }
}

fn plural(kind: &str) -> String {
    format!("{}s", kind.to_lowercase())
}
