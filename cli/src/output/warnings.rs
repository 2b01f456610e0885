//! Delivers warnings to programs that read JSON output.
//!
//! Warnings are queued until the command prints a JSON object, which gets a `warnings` array. Those that are
//! left at exit go to standard error, which always holds at most one JSON object.

use std::sync::{Mutex, PoisonError};

use backup::text::escape::plain_json;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The warnings of one command that have not been printed yet.
#[derive(Debug, Default)]
pub(super) struct WarningQueue(Mutex<Vec<String>>);

impl WarningQueue {
    /// Queues a warning, unless the same one is already queued.
    pub(super) fn push(&self, message: &str) {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !queue.iter().any(|queued| queued == message) {
            queue.push(message.to_owned());
        }
    }

    /// Moves the queued warnings into `json` if it is an object. Otherwise they stay queued.
    pub(super) fn attach(&self, json: String) -> String {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match with_warnings(&json, &queue) {
            Some(extended) => {
                queue.clear();
                extended
            }
            None => json,
        }
    }

    /// Returns the final text for standard error: the rendered error, if any, with the remaining warnings.
    pub(super) fn final_report(&self, error: Option<String>) -> Option<String> {
        let queue = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let extended = with_warnings(error.as_deref().unwrap_or("{}\n"), &queue);
        extended.map(|json| plain_json(&json)).or(error)
    }
}

/// Appends to the `warnings` array of a JSON object, creating it if necessary. Edits the text, so that the order
/// of fields and the spelling of numbers stay the same.
fn with_warnings(json: &str, warnings: &[String]) -> Option<String> {
    #[derive(Deserialize)]
    struct Object<'a> {
        #[serde(borrow)]
        warnings: Option<&'a RawValue>,
    }
    if warnings.is_empty() || !json.starts_with('{') {
        return None;
    }
    if let Some(existing) = serde_json::from_str::<Object<'_>>(json).ok()?.warnings {
        let existing = existing.get();
        let mut all: Vec<String> = serde_json::from_str(existing).ok()?;
        all.extend_from_slice(warnings);
        // `existing` is a slice of `json`.
        let start = existing.as_ptr().addr() - json.as_ptr().addr();
        let (before, after) = (&json[..start], &json[start + existing.len()..]);
        return Some(format!("{before}{}{after}", serde_json::to_string(&all).ok()?));
    }
    let (fields, end) = json.split_at(json.rfind('}')?);
    let comma = if fields == "{" { "" } else { "," };
    Some(format!("{fields}{comma}\"warnings\":{}{end}", serde_json::to_string(warnings).ok()?))
}

#[cfg(test)]
mod tests {
    use super::with_warnings;

    #[test]
    fn warnings_extend_only_objects() {
        for (json, expected) in [
            ("{}\n", Some("{\"warnings\":[\"w\"]}\n")),
            (r#"{"z":1.0,"a":{}}"#, Some(r#"{"z":1.0,"a":{},"warnings":["w"]}"#)),
            (r#"{"warnings":["v"],"a":1}"#, Some(r#"{"warnings":["v","w"],"a":1}"#)),
            (r#"{"a":{"warnings":[]}}"#, Some(r#"{"a":{"warnings":[]},"warnings":["w"]}"#)),
            (r#"{"warnings":3}"#, None),
            ("[{}]", None),
        ] {
            assert_eq!(with_warnings(json, &["w".to_owned()]).as_deref(), expected, "{json}");
        }
    }
}
