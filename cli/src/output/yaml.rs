//! Converts JSON output to block-style YAML with exactly the same data.
//!
//! Every JSON scalar is also a YAML scalar, so scalars are copied from the JSON text instead of being decoded. That
//! keeps field order, the digits of large numbers and the escapes of terminal control characters, and makes no
//! temporary copies of secrets. serde-saphyr would round such numbers, and leaves bidirectional
//! controls unescaped.

use std::fmt;

use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Values nested deeper than this stay in JSON syntax, which bounds the recursion.
const MAX_DEPTH: usize = 32;
/// YAML requires the explicit `? key` syntax for longer keys.
const MAX_IMPLICIT_KEY_BYTES: usize = 1000;
/// Words that some YAML parser reads as a boolean, null or number.
const KEYWORDS: [&str; 12] =
    ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];

/// Appends `json` to `out` as one YAML document that ends with a newline.
pub(super) fn write(json: &str, out: &mut String) -> serde_json::Result<()> {
    match serde_json::from_str::<&RawValue>(json) {
        Ok(value) => write_value(value.get(), 0, false, out),
        // `RawValue` rejects an object with its reserved key. JSON is valid YAML too.
        Err(_) => serde_json::from_str::<serde::de::IgnoredAny>(json)
            .map(|_| out.extend([json.trim_end(), "\n"])),
    }
}

/// Returns `json` as one YAML document.
pub(super) fn from_json(json: &str) -> serde_json::Result<String> {
    let mut yaml = String::new();
    write(json, &mut yaml).map(|()| yaml)
}

fn write_value(
    json: &str,
    depth: usize,
    after_key: bool,
    out: &mut String,
) -> serde_json::Result<()> {
    let entries: Vec<(Option<&RawValue>, &RawValue)> = match json.as_bytes().first() {
        Some(b'{') if depth < MAX_DEPTH => {
            serde_json::Deserializer::from_str(json).deserialize_map(OrderedFields)?
        }
        Some(b'[') if depth < MAX_DEPTH => {
            let items: Vec<&RawValue> = serde_json::from_str(json)?;
            items.into_iter().map(|item| (None, item)).collect()
        }
        _ => Vec::new(),
    };
    if entries.is_empty() {
        out.extend(after_key.then_some(' '));
        write_scalar(json, out);
        out.push('\n');
        return Ok(());
    }
    out.extend(after_key.then_some('\n'));
    let indent = |out: &mut String| out.extend(std::iter::repeat_n("  ", depth));
    for (index, (key, value)) in entries.into_iter().enumerate() {
        // The first entry of a list item continues the line of its dash.
        if after_key || index > 0 {
            indent(out);
        }
        match key.map(RawValue::get) {
            Some(key) if key.len() > MAX_IMPLICIT_KEY_BYTES => {
                out.push_str("? ");
                write_scalar(key, out);
                out.push('\n');
                indent(out);
                out.push(':');
            }
            Some(key) => {
                write_scalar(key, out);
                out.push(':');
            }
            None => out.push_str("- "),
        }
        write_value(value.get(), depth + 1, key.is_some(), out)?;
    }
    Ok(())
}

fn write_scalar(json: &str, out: &mut String) {
    let string = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    for c in string.filter(|text| needs_no_quotes(text)).unwrap_or(json).chars() {
        match c {
            // Whitespace between tokens: a JSON string has no raw newline.
            '\n' => out.push(' '),
            // Not printable in YAML. These occur only inside quotes.
            '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                out.extend(format!("\\u{:x}", u32::from(c)).chars())
            }
            _ => out.push(c),
        }
    }
}

/// Whether every YAML parser reads `text` as this string without quotes.
fn needs_no_quotes(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && !text.ends_with(' ')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " -_./@=".contains(c))
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text))
}

/// Reads the fields of a JSON object in order, without decoding them.
struct OrderedFields;

impl<'de> Visitor<'de> for OrderedFields {
    type Value = Vec<(Option<&'de RawValue>, &'de RawValue)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            fields.push((Some(key), value));
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use backup::text::escape::plain_json;
    use serde_json::{Value, json};

    use super::from_json;

    #[test]
    fn field_order_and_numbers_are_kept() {
        let json =
            r#"{"z":[{"b":1.50,"a":"x y"},[1,2]],"n":123456789012345678901234567890,"e":{}}"#;
        assert_eq!(
            from_json(json).unwrap(),
            "z:\n  - b: 1.50\n    a: x y\n  - - 1\n    - 2\n\"n\": 123456789012345678901234567890\ne: {}\n"
        );
    }

    #[test]
    fn yaml_has_the_same_data_as_json() {
        let long = "k".repeat(2000);
        let deep = (0..40).fold(json!("end"), |inner, _| json!([inner]));
        for text in [
            "no",
            "Off",
            "1e3",
            "0123",
            "",
            "~",
            "null",
            "2026-01-02",
            "a: b",
            "a #b",
            "- a",
            "a ",
            "<<",
            "a\nb\n",
            "\"'\\",
            "\u{1b}[2J\u{9b}\u{202e}\u{ffff}",
            "ü🗄",
            "harbour@12",
            &long,
        ] {
            let value = json!({ text: [text, { "key": text }], "rest": [null, true, [], deep] });
            let yaml = from_json(&plain_json(&value.to_string())).unwrap();
            assert_eq!(plain_json(&yaml), yaml);
            assert_eq!(serde_saphyr::from_str::<Value>(&yaml).unwrap(), value, "{yaml}");
        }
    }
}
