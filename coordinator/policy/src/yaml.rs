//! Parses YAML into a tree of strings with line numbers.
//!
//! Scalars keep their source text, so labels such as `no`, `1.10` and `007` stay as written.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Location, Spanned};

use super::PolicyFileProblem;

/// A YAML value and its line number.
#[derive(Debug)]
pub(super) struct YamlNode {
    pub(super) line: u32,
    pub(super) value: YamlValue,
}

#[derive(Debug)]
pub(super) enum YamlValue {
    Nothing,
    Text(String),
    List(Vec<YamlNode>),
    Map(Vec<(YamlNode, YamlNode)>),
}

pub(super) fn parse(text: &str) -> Result<YamlNode, PolicyFileProblem> {
    // `!not prod` must not be read as `prod`.
    let options = serde_saphyr::options! { reject_unsupported_tags: true };
    let parsed: Spanned<RawYamlValue> = serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| {
            let message = error.without_snippet().to_string();
            let message = message.split(" at line ").next().unwrap_or_default();
            // Drop the parts of the message that are advice for programmers.
            let message = message
                .split([',', ';'])
                .filter(|part| !part.contains("Options") && !part.contains("_options"));
            let message = message.collect::<Vec<_>>().join(",");
            let message: String = message.chars().filter(|c| !c.is_control()).take(200).collect();
            PolicyFileProblem {
                line: error.location().map_or(1, line),
                what: format!("invalid YAML: {message}"),
            }
        })?;
    Ok(node(parsed, text))
}

fn line(location: Location) -> u32 {
    u32::try_from(location.line()).unwrap_or(u32::MAX).max(1)
}

fn node(parsed: Spanned<RawYamlValue>, text: &str) -> YamlNode {
    let written = || {
        let span = parsed.defined.span();
        let (from, length) = (span.byte_offset()?, span.byte_len()?);
        text.get(from.try_into().ok()?..)?.get(..length.try_into().ok()?)
    };
    let value = match parsed.value {
        RawYamlValue::Nothing => YamlValue::Nothing,
        RawYamlValue::Typed => {
            written().map_or(YamlValue::Nothing, |text| YamlValue::Text(text.to_owned()))
        }
        RawYamlValue::Text(text) => YamlValue::Text(text),
        RawYamlValue::List(list) => {
            YamlValue::List(list.into_iter().map(|one| node(one, text)).collect())
        }
        RawYamlValue::Map(map) => YamlValue::Map(
            map.into_iter().map(|(key, value)| (node(key, text), node(value, text))).collect(),
        ),
    };
    YamlNode { line: line(parsed.defined), value }
}

/// A value as the YAML library returns it.
enum RawYamlValue {
    Nothing,
    /// A scalar that the library parsed as a number or boolean.
    Typed,
    Text(String),
    List(Vec<Spanned<Self>>),
    Map(Vec<(Spanned<Self>, Spanned<Self>)>),
}

impl<'de> Deserialize<'de> for RawYamlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawYamlVisitor)
    }
}

struct RawYamlVisitor;

impl<'de> Visitor<'de> for RawYamlVisitor {
    type Value = RawYamlValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a list or a map")
    }
    fn visit_unit<E: de::Error>(self) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Nothing)
    }
    fn visit_none<E: de::Error>(self) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Nothing)
    }
    fn visit_bool<E: de::Error>(self, _: bool) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Typed)
    }
    fn visit_i64<E: de::Error>(self, _: i64) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Typed)
    }
    fn visit_u64<E: de::Error>(self, _: u64) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Typed)
    }
    fn visit_f64<E: de::Error>(self, _: f64) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Typed)
    }
    fn visit_str<E: de::Error>(self, text: &str) -> Result<RawYamlValue, E> {
        Ok(RawYamlValue::Text(text.to_owned()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<RawYamlValue, A::Error> {
        let all = std::iter::from_fn(|| list.next_element().transpose());
        all.collect::<Result<_, _>>().map(RawYamlValue::List)
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawYamlValue, A::Error> {
        let all = std::iter::from_fn(|| map.next_entry().transpose());
        all.collect::<Result<_, _>>().map(RawYamlValue::Map)
    }
}
