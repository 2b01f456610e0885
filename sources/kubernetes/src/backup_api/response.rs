//! The `Status` responses of the API, and the kubeconfig with which clients reach it.

use base64::prelude::{BASE64_STANDARD, Engine};
use proto::serving::loopback::{HttpResponse, LoopbackServer};
use serde_json::{Value, json};

use crate::api::BACKUP_USER;

pub(super) const JSON: &str = "application/json";

pub(super) fn json(code: u16, document: &Value) -> HttpResponse {
    HttpResponse::new(code, JSON, document.to_string().into_bytes())
}

/// Returns a failure whose message kubectl prints.
pub(super) fn status(code: u16, reason: &str, message: &str) -> HttpResponse {
    let status = json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
        "code": code, "reason": reason, "message": message});
    json(code, &status)
}

pub(super) fn not_found(message: &str) -> HttpResponse {
    status(404, "NotFound", message)
}

/// Returns the response to a request whose objects cannot be read.
pub fn read_failure(message: &str) -> HttpResponse {
    status(500, "InternalError", message)
}

/// Returns a kubeconfig whose context is named after the backup. A restore refuses to use it.
pub fn kubeconfig(server: &LoopbackServer, backup: &str, namespace: Option<&str>) -> String {
    kubeconfig_for(server, backup, BACKUP_USER, namespace)
}

/// Returns a kubeconfig with one cluster and one context, which are both called `name`.
pub fn kubeconfig_for(
    server: &LoopbackServer,
    name: &str,
    user: &str,
    namespace: Option<&str>,
) -> String {
    let authority = BASE64_STANDARD.encode(&server.certificate);
    let cluster = json!({"server": server.url, "certificate-authority-data": authority});
    let context =
        json!({"cluster": name, "user": user, "namespace": namespace.unwrap_or("default")});
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": user, "user": {"token": server.token}}],
        "contexts": [{"name": name, "context": context}],
    });
    format!("{config:#}\n")
}
