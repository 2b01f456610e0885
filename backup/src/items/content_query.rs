//! Finds a text in the content of an item. Performs no I/O.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use zeroize::Zeroizing;

use super::document::{DocumentBody, MASK, SecretDisplay};
use crate::diff::fields::child_path;

/// The field of a match in unstructured content.
const WHOLE: &str = "content";
/// How many layers of Base64 or JSON around a secret are removed. A registry password has three.
const LAYERS_MAX: usize = 4;

/// A shorter result of decoding the text is taken for a coincidence.
const DECODED_BYTES_MIN: usize = 5;
const VALUE_BYTES_MAX: usize = 120;

/// A field that contains the text of a search.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldMatch {
    pub field: String,
    /// The start of its first matching line, or a placeholder in a search of secret values.
    pub value: String,
}

/// A text to find in the contents of items.
#[derive(Clone)]
pub struct ContentQuery {
    text: Zeroizing<String>,
    /// Another form of the text, for one that was copied from a manifest.
    variant: Option<Box<Self>>,
    /// Whether secret values are searched.
    pub secrets: SecretDisplay,
}

impl ContentQuery {
    /// Searches everything but secret values. Case is ignored, and `name: value` matches a field.
    pub fn public(text: &str) -> Self {
        let text = text.to_lowercase();
        let unquoted = text.contains(": ").then(|| text.replace(['"', '\''], ""));
        Self::new(&text, unquoted.as_deref(), SecretDisplay::Masked)
    }

    /// Searches all values, including secret and encoded ones. Case matters. The text may be in Base64.
    pub fn secret(text: &str) -> Self {
        let encoded = Zeroizing::new(text.split_whitespace().collect::<String>());
        let bytes = BASE64_STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
        let bytes = Zeroizing::new(bytes.unwrap_or_default());
        let decoded = str::from_utf8(&bytes).ok().map(str::trim);
        let decoded = decoded.filter(|it| it.len() >= DECODED_BYTES_MIN);
        Self::new(text.trim(), decoded, SecretDisplay::Revealed)
    }

    fn new(text: &str, variant: Option<&str>, secrets: SecretDisplay) -> Self {
        let variant = variant.map(|it| Box::new(Self::new(it, None, secrets)));
        Self { text: text.to_owned().into(), variant, secrets }
    }

    /// Returns the fields that contain the text.
    pub fn fields(&self, body: &DocumentBody) -> Vec<FieldMatch> {
        let mut found = Vec::new();
        match body {
            DocumentBody::Fields(fields) => self.collect(fields, "", &String::new, &mut found),
            DocumentBody::Text(text) => found.extend(self.find("", text, &|| WHOLE.to_owned())),
            _ => {}
        }
        found
    }

    /// `path` is called only for a match, because building paths takes longer than searching.
    fn collect(
        &self,
        value: &Value,
        name: &str,
        path: &dyn Fn() -> String,
        found: &mut Vec<FieldMatch>,
    ) {
        let own = match value {
            Value::String(text) => self.find(name, text, path),
            Value::Object(_) | Value::Array(_) => self.find(name, "", path),
            other => self.find(name, &other.to_string(), path),
        };
        if let Some(own) = own {
            return found.push(own);
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            self.collect(value, name, &|| child_path(&path(), name), found);
        }
        for (index, element) in value.as_array().into_iter().flatten().enumerate() {
            let key = || element["name"].as_str().map_or(index.to_string(), str::to_owned);
            self.collect(element, name, &|| format!("{}[{}]", path(), key()), found);
        }
    }

    fn find(&self, name: &str, value: &str, path: &dyn Fn() -> String) -> Option<FieldMatch> {
        if let Some(found) = self.variant.as_ref().and_then(|it| it.find(name, value, path)) {
            return Some(found);
        }
        let text = self.text.as_str();
        if self.secrets == SecretDisplay::Revealed {
            let hidden =
                || FieldMatch { field: path().replace(text, MASK), value: MASK.to_owned() };
            let is_field =
                text.split_once(": ").is_some_and(|it| it.0 == name && value.starts_with(it.1));
            return (is_field || self.is_inside(value, LAYERS_MAX)).then(hidden);
        }
        let field = [name, ": ", if value == MASK { "" } else { value }].concat().to_lowercase();
        self.is_in(&field).then(|| {
            let line = value.lines().find(|line| line.to_lowercase().contains(text));
            let line = line.or(value.lines().next()).unwrap_or_default().trim();
            let (shown, rest) = line.split_at(line.floor_char_boundary(VALUE_BYTES_MAX));
            FieldMatch {
                field: path(),
                value: [shown, if rest.is_empty() { "" } else { "..." }].concat(),
            }
        })
    }

    /// The lines of a text match with any indentation and line endings, and without PEM boundaries.
    fn is_in(&self, value: &str) -> bool {
        let is_needed = |line: &&str| !line.is_empty() && !line.starts_with("-----");
        let mut lines = self.text.lines().map(str::trim).filter(is_needed).peekable();
        match self.text.contains('\n') && lines.peek().is_some() {
            true => lines.all(|line| value.contains(line)),
            false => value.contains(self.text.as_str()),
        }
    }

    fn is_inside(&self, value: &str, layers: usize) -> bool {
        if self.is_in(value) || layers == 0 {
            return self.is_in(value);
        }
        if let Ok(json @ (Value::Object(_) | Value::Array(_))) =
            crate::json::parse(value.as_bytes())
        {
            return self.is_in_json(&json, layers - 1);
        }
        let unescaped = percent_decode_str(value).decode_utf8_lossy();
        if self.is_in(&unescaped) {
            return true;
        }
        // Base64 may be wrapped, or use the URL-safe alphabet.
        let unwrapped: String = value.lines().map(str::trim).collect();
        let standard = value.replace('-', "+").replace('_', "/");
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '+' && it != '/';
        let words =
            [value, &unwrapped, &standard].into_iter().flat_map(|it| it.split(is_separator));
        let words: BTreeSet<&str> = words.filter(|word| word.len() > self.text.len()).collect();
        let mut decoded = words.iter().filter_map(|word| BASE64_STANDARD_NO_PAD.decode(word).ok());
        decoded.any(|bytes| self.is_inside(&String::from_utf8_lossy(&bytes), layers - 1))
    }

    fn is_in_json(&self, value: &Value, layers: usize) -> bool {
        match value {
            Value::String(text) => self.is_inside(text, layers),
            Value::Array(elements) => elements.iter().any(|it| self.is_in_json(it, layers)),
            Value::Object(fields) => fields.values().any(|it| self.is_in_json(it, layers)),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use serde_json::json;

    use super::*;

    #[test]
    fn public_searches_name_each_field_and_ignore_placeholders() {
        let body = DocumentBody::Fields(json!({"replicas": 3, "data": {"db.password": MASK},
            "containers": [{"name": "web", "image": "Nginx:1.26", "args": ["-v", "nginx"]}]}));
        for (text, expected) in [
            ("NGINX", &["containers[web].args[1]", "containers[web].image"][..]),
            ("image: \"nginx:1.26\"", &["containers[web].image"]),
            ("replicas: 3", &["replicas"]),
            ("password", &[r#"data["db.password"]"#]),
            ("args", &["containers[web].args"]),
            ("hidden", &[]),
        ] {
            let found = ContentQuery::public(text).fields(&body).into_iter();
            let mut found: Vec<String> = found.map(|it| it.field).collect();
            found.sort();
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn a_text_of_several_lines_needs_all_of_them() {
        let body = DocumentBody::Fields(
            json!({"leaked": "key: |\n  BEGIN\n  one\n  END\n", "other": "BEGIN\ntwo\nEND"}),
        );
        let found = ContentQuery::secret("BEGIN\r\none\r\nEND").fields(&body);
        assert_eq!(found, [FieldMatch { field: "leaked".into(), value: MASK.into() }]);
    }

    #[test]
    fn a_secret_is_found_as_people_paste_it() {
        let body = DocumentBody::Fields(json!({"password": "hunter2", "user": "bob"}));
        for text in
            ["hunter2 ", "aHVudGVyMg==", "password: hunter2", "-----BEGIN\nhunter2\n-----END"]
        {
            assert_eq!(ContentQuery::secret(text).fields(&body).len(), 1, "{text}");
        }
    }

    #[test]
    fn secrets_are_found_under_any_encoding_and_their_successors_are_not() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let stem: String = (0..random.usize(6..20)).map(|_| random.char(' '..='~')).collect();
            let mut text = format!("{}{stem}2", "u:".repeat(random.usize(..3)));
            if random.bool() {
                text = utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string();
            }
            for _ in 0..random.usize(..LAYERS_MAX) {
                text = match random.u8(..5) {
                    0 => json!({"auths": [text]}).to_string(),
                    1 => format!("data:\n  key: {}\n", BASE64_STANDARD.encode(text)),
                    2 => BASE64_URL_SAFE.encode(text),
                    3 => {
                        let mut wrapped = BASE64_STANDARD.encode(text);
                        wrapped.insert_str(4, "\r\n  ");
                        wrapped
                    }
                    _ => BASE64_STANDARD.encode(text),
                };
            }
            let body = DocumentBody::Fields(json!({"key": text, format!("{stem}2"): "other"}));
            assert_eq!(
                ContentQuery::secret(&format!("{stem}2")).fields(&body),
                [FieldMatch { field: "key".into(), value: MASK.into() }],
                "{seed}"
            );
            assert!(ContentQuery::secret(&format!("{stem}3")).fields(&body).is_empty(), "{seed}");
        }
    }
}
