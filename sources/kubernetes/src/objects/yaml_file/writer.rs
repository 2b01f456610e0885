//! Writes YAML that kubectl and Helm read back exactly.
//!
//! Their parser, go-yaml, implements YAML 1.1 with its own deviations, so a round trip through our
//! parser proves nothing. A string is therefore double-quoted unless it has one of two simple forms.

use serde_json::Value;

/// Words that some parser reads as a boolean, a null or a number, in any case.
const KEYWORDS: [&str; 12] =
    ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "inf", "infinity", "nan"];
/// Suffixes of quantities and durations that cannot be part of a number.
const UNITS: [&str; 10] = ["Ki", "Mi", "Gi", "Ti", "k", "M", "G", "m", "s", "h"];
/// YAML limits a key without the `?` indicator to 1024 characters.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;

/// Formats an object as one YAML document.
pub(crate) fn format(object: &Value) -> String {
    let mut text = String::new();
    write_value(object, 0, &mut text);
    text
}

/// Returns whether go-yaml rejects a character, or reads it as a line break, unless it is escaped.
pub(crate) fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Writes a value at the current position, and indents its further lines.
fn write_value(value: &Value, indent: usize, out: &mut String) {
    let margin = " ".repeat(indent);
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { &margin });
                match scalar(name) {
                    key if key.len() <= IMPLICIT_KEY_BYTES_MAX => out.push_str(&key),
                    key => out.push_str(&format!("? {key}\n{margin}")),
                }
                let (inner, is_on_next_line) = match value {
                    Value::Object(fields) => (indent + 2, !fields.is_empty()),
                    Value::Array(elements) => (indent, !elements.is_empty()),
                    _ => (indent + 2, false),
                };
                match is_on_next_line {
                    true => out.push_str(&format!(":\n{:inner$}", "")),
                    false => out.push_str(": "),
                }
                write_value(value, inner, out);
            }
        }
        Value::Array(elements) if !elements.is_empty() => {
            for (index, element) in elements.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { &margin });
                out.push_str("- ");
                write_value(element, indent + 2, out);
            }
        }
        Value::String(text) if is_block(text) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                out.extend([if line.is_empty() { "" } else { margin.as_str() }, line, "\n"]);
            }
        }
        Value::String(text) => out.push_str(&(scalar(text) + "\n")),
        other => out.push_str(&format!("{other}\n")),
    }
}

/// Returns whether a string has several lines, and fits a literal block without an indentation
/// indicator or trailing blank lines.
fn is_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n')
        && body.trim() == body
        && !body.contains(|c: char| needs_escape(c) && c != '\n' && c != '\t')
}

fn is_plain(text: &str) -> bool {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " -_./:@=+".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text));
    is_word || UNITS.contains(&text.trim_start_matches(|c: char| c.is_ascii_digit()))
}

/// Formats a string on one line.
fn scalar(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ if needs_escape(c) => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_yaml_is_quoted_only_where_necessary() {
        let object = json!({"a": [{"image": "nginx:1", "size": "1Gi"}, [1, null], {}],
            "b": {"file": "one\n\n\ttwo\n", "on": "0755", "tab": "\tone\ntwo\u{85}"}});
        let expected = "a:\n- image: nginx:1\n  size: 1Gi\n- - 1\n  - null\n- {}\n\
            b:\n  file: |\n    one\n\n    \ttwo\n  \"on\": \"0755\"\n  tab: \"\\tone\\ntwo\\u0085\"\n";
        assert_eq!(format(&object), expected);
        assert_eq!(crate::objects::yaml_file::parse::<Value>(expected).unwrap(), object);
    }
}
