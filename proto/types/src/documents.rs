//! Parses files that may be JSON or YAML.

use serde_json::Value;

/// Returns the one document of a JSON text or all documents of a YAML text, or `None` if the text is
/// neither.
pub fn json_or_yaml_documents(text: &str) -> Option<Vec<Value>> {
    match serde_json::from_str(text) {
        Ok(document) => Some(vec![document]),
        Err(_) => serde_saphyr::from_multiple(text).ok(),
    }
}
