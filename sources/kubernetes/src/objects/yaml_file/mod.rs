//! Reads and writes YAML in the dialect of Kubernetes tools, with line numbers in errors.

mod documents;

use std::fmt::Display;
use std::path::Path;

use proto::input_file::InputLimit;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::Spanned;

pub(crate) use self::documents::parse_documents;

/// A YAML file cannot be read or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct YamlFileError(pub(crate) String);

impl YamlFileError {
    pub(crate) fn at<T>(node: &Spanned<T>, problem: impl Display) -> Self {
        Self(format!("line {}: {problem}", node.referenced.line()))
    }
}

pub(crate) fn read(path: &Path) -> Result<String, YamlFileError> {
    let text =
        InputLimit::CONFIG.read_text(path).map_err(|error| YamlFileError(error.to_string()))?;
    Ok(text.to_string())
}

/// Parses one document. As in Kubernetes, `0644` is an octal number.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, YamlFileError> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| YamlFileError(error.to_string()))
}

/// Formats an object as one document that kubectl and Helm read back exactly.
pub(crate) fn format(object: &Value) -> String {
    let options = serde_saphyr::ser_options! {
        // Their parser rejects a block that starts with a tab.
        prefer_block_scalars: !object.to_string().contains(r"\t"),
        folded_wrap_chars: usize::MAX,
    };
    serde_saphyr::to_string_with_options(object, options).expect("every JSON value is valid YAML")
}

/// Returns whether go-yaml rejects a character, or reads it as a line break, unless it is escaped.
pub(crate) fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::format;

    #[test]
    fn kubernetes_yaml_is_quoted_only_where_necessary() {
        let object = json!({"a": [{"image": "nginx:1", "size": i64::MAX}], "file": "one\ntwo\n", "on": "0755"});
        let expected = "a:\n- image: nginx:1\n  size: 9223372036854775807\nfile: |\n  one\n  two\n\"on\": \"0755\"\n";
        assert_eq!(format(&object), expected);
        assert_eq!(format(&json!({"a": "\tone\ntwo"})), "a: \"\\tone\\ntwo\"\n");
    }

    #[test]
    fn kubernetes_yaml_keeps_reserved_keys_and_deep_values() {
        let reserved = json!({"$serde_json::private::RawValue": "1"});
        assert_eq!(format(&reserved), "\"$serde_json::private::RawValue\": \"1\"\n");
        let deep = (0..127).fold(json!("end"), |inner, _| json!({"a": inner}));
        assert!(format(&deep).ends_with("a: end\n"));
    }
}
