//! Answers `SelfSubjectAccessReview`, which k9s and `kubectl auth can-i` send: only reads are allowed.

use prost::Message;
use proto::serving::loopback::HttpResponse;
use serde_json::{Value, json};

use super::response;

pub(super) const PATH: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// The two fields that lead to the verb in each of the nested messages of a protobuf request.
#[derive(Message)]
struct FirstFields {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    second: Vec<u8>,
}

pub(super) fn respond(body: &[u8]) -> HttpResponse {
    let is_allowed = matches!(verb(body).as_deref(), Some("get" | "list" | "watch"));
    let reason = if is_allowed { "" } else { "a backup is read-only" };
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "metadata": {}, "spec": {}, "status": {"allowed": is_allowed, "reason": reason}});
    response::json(201, &review)
}

fn verb(body: &[u8]) -> Option<String> {
    let Some(envelope) = body.strip_prefix(b"k8s\0") else {
        let review: Value = backup::json::parse(body).ok()?;
        let verbs = ["resourceAttributes", "nonResourceAttributes"];
        return verbs.iter().find_map(|it| review["spec"][it]["verb"].as_str().map(str::to_owned));
    };
    let fields = |bytes: &[u8]| FirstFields::decode(bytes).ok();
    let review = fields(envelope)?.second;
    let spec = fields(&fields(&review)?.second)?;
    let attributes = if spec.first.is_empty() { spec.second } else { spec.first };
    String::from_utf8(fields(&attributes)?.second).ok()
}
