//! HTTP request and response types of the fake NeuVector controller, independent of the transport.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

/// A fully buffered request.
pub(crate) struct Request {
    pub(crate) head: http::request::Parts,
    pub(crate) body: Bytes,
    /// The `configuration` field, if the body is a form that has one.
    pub(crate) upload: Option<Bytes>,
}

impl Request {
    /// Returns a header value, or an empty string.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns a query parameter, or an empty string.
    pub(crate) fn query(&self, name: &str) -> &str {
        let mut pairs = self.head.uri.query().unwrap_or_default().split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    /// Parses the body as JSON, or returns null.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// A response. The default value closes the connection without responding.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Vec<u8>,
    /// Whether to use chunked encoding instead of a content length.
    pub(crate) chunked: bool,
    /// Delay before sending.
    pub(crate) hold: Duration,
}

/// A handler's result. Both variants are sent the same way; a rejection is `Err` so that `?` can
/// return it.
pub(crate) type HandlerResult = Result<Reply, Reply>;

/// Builds a JSON response. Null produces an empty body.
pub(crate) fn reply(status: u16, body: &Value) -> Reply {
    let headers = vec![("content-type", "application/json".to_owned())];
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    Reply { status, headers, body, ..Reply::default() }
}

pub(crate) fn ok(body: Value) -> HandlerResult {
    Ok(reply(200, &body))
}

/// Builds an error body. An empty message defaults to the text for the code.
pub(crate) fn error(code: u8, message: &str) -> Value {
    let error = match code {
        1 => "URL not found",
        3 => "Authentication failed",
        7 => "Object not found",
        9 => "Read from cluster failed",
        13 => "Duplicate name",
        14 => "Password is weak",
        17 => "Failed to export",
        18 => "Failed to import",
        25 => "Object access denied",
        _ => "Request in wrong format",
    };
    let message = if message.is_empty() { error } else { message };
    json!({"code": code, "error": error, "message": message})
}

pub(crate) fn refuse(status: u16, code: u8, message: &str) -> Reply {
    reply(status, &error(code, message))
}

/// Returns the object, or a 404 response if it does not exist.
pub(crate) fn require_object(object: Value) -> Result<Value, Reply> {
    if object.is_object() { Ok(object) } else { Err(refuse(404, 7, "")) }
}

/// Rejects the request as malformed unless `fine` is true.
pub(crate) fn require(fine: bool, message: &str) -> Result<(), Reply> {
    if fine { Ok(()) } else { Err(refuse(400, 6, message)) }
}
