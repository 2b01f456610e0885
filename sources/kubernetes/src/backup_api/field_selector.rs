//! Field selectors, such as `metadata.name=web,spec.type!=NodePort`. Any field can be selected.

use serde_json::Value;

/// One requirement of a field selector.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FieldRequirement {
    pub(super) field: String,
    pub(super) value: String,
    pub(super) is_negated: bool,
}

impl FieldRequirement {
    /// Returns the field's value in an object, or `None` if it is absent.
    pub(super) fn value_in<'a>(&self, object: &'a Value) -> Option<&'a Value> {
        self.field.split('.').try_fold(object, |value, name| value.get(name))
    }

    pub(super) fn matches(&self, object: &Value) -> bool {
        let is_equal = match self.value_in(object) {
            Some(Value::String(text)) => *text == self.value,
            // The API server omits empty strings and `false`.
            None | Some(Value::Null) => matches!(self.value.as_str(), "" | "false"),
            Some(other) => self.value.parse::<Value>().is_ok_and(|value| value == *other),
        };
        is_equal != self.is_negated
    }
}

/// Parses a selector. In values, a backslash escapes a backslash, a comma or an equals sign.
pub(super) fn parse(text: &str) -> Result<Vec<FieldRequirement>, String> {
    let invalid = |reason: &str| format!("invalid field selector {text:?}: {reason}");
    let (mut requirements, mut rest) = (Vec::new(), text.trim_start_matches(','));
    while !rest.is_empty() {
        let (field, after) = rest
            .split_once('=')
            .filter(|(field, _)| !field.contains(','))
            .ok_or_else(|| invalid("expected =, == or !="))?;
        let (field, is_negated, after) = match field.strip_suffix('!') {
            Some(field) => (field, true, after),
            None => (field, false, after.strip_prefix('=').unwrap_or(after)),
        };
        let (mut value, mut characters) = (String::new(), after.chars());
        while let Some(character) = characters.next().filter(|it| *it != ',') {
            value.push(match character {
                '=' => return Err(invalid("escape = in a value with a backslash")),
                '\\' => characters
                    .next()
                    .filter(|it| matches!(it, '\\' | ',' | '='))
                    .ok_or_else(|| invalid("invalid escape sequence"))?,
                character => character,
            });
        }
        requirements.push(FieldRequirement { field: field.to_owned(), value, is_negated });
        rest = characters.as_str().trim_start_matches(',');
    }
    Ok(requirements)
}
