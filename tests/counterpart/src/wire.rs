//! Requests and answers, apart from the connections that carry them.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

/// A request that has been read to its end.
pub(crate) struct Request {
    pub(crate) head: http::request::Parts,
    pub(crate) body: Bytes,
    /// The field `configuration`, if the body is a form that has one.
    pub(crate) upload: Option<Bytes>,
}

impl Request {
    /// A header, or the empty text.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// A parameter of the query, or the empty text.
    pub(crate) fn query(&self, name: &str) -> &str {
        let mut pairs = self.head.uri.query().unwrap_or_default().split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    /// The body as JSON, or null.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// An answer. The default one closes the connection without a word.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Vec<u8>,
    /// Whether it is sent without a length.
    pub(crate) chunked: bool,
    /// How long it is held back.
    pub(crate) hold: Duration,
}

/// Both sides are sent alike; a refusal is an error so that `?` can return it.
pub(crate) type Answer = Result<Reply, Reply>;

/// An answer in JSON. Null stands for no body.
pub(crate) fn reply(status: u16, body: &Value) -> Reply {
    let headers = vec![("content-type", "application/json".to_owned())];
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    Reply { status, headers, body, ..Reply::default() }
}

pub(crate) fn ok(body: Value) -> Answer {
    Ok(reply(200, &body))
}

/// The body of a refusal. Without a message it repeats the text of its code.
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

/// An object that the store must have.
pub(crate) fn found(object: Value) -> Result<Value, Reply> {
    if object.is_object() { Ok(object) } else { Err(refuse(404, 7, "")) }
}

/// Refuses a request as malformed unless it is `fine`.
pub(crate) fn require(fine: bool, message: &str) -> Result<(), Reply> {
    if fine { Ok(()) } else { Err(refuse(400, 6, message)) }
}
