//! Parses untyped JSON that users wrote, such as Kubernetes objects and Vault secrets.
//!
//! The parser of `serde_json::Value` replaces an object whose first key is
//! `$serde_json::private::RawValue` with the JSON text in that field, or fails. This one reserves no key.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The string that replaces a value that is nested too deeply.
const CUT: &str = "\0strongroom: nested too deeply";

/// Parses a JSON document without changing any of it.
pub fn parse(json: &[u8]) -> serde_json::Result<Value> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let value = ValueSeed::WHOLE.deserialize(&mut reader)?;
    reader.end().map(|()| value)
}

/// Returns whether encoded JSON lacks a part that [`ValueSeed::CUTTING`] left out.
pub fn is_cut(json: &[u8]) -> bool {
    str::from_utf8(json).is_ok_and(|it| it.contains(r#""\u0000strongroom: nested too deeply""#))
}

/// Deserializes a value, with the number of nested lists and objects to keep.
#[derive(Clone, Copy)]
pub struct ValueSeed(usize);

impl ValueSeed {
    /// Fails at the deserializer's limit of 127 levels.
    pub const WHOLE: Self = Self(usize::MAX);
    /// Cuts a value off before that limit, so that the rest of the document can be read.
    pub const CUTTING: Self = Self(120);
}

impl<'de> DeserializeSeed<'de> for ValueSeed {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<Value, D::Error> {
        match self.0.checked_sub(1) {
            Some(levels) => value.deserialize_any(Self(levels)),
            None => value.deserialize_ignored_any(IgnoredAny).map(|_| CUT.into()),
        }
    }
}

macro_rules! visit_scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for ValueSeed {
    type Value = Value;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }
    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);
    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| list.next_element_seed(self).transpose()).collect()
    }
    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = object.next_key()? {
            fields.insert(name, object.next_value_seed(self)?);
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_key_is_an_ordinary_key() {
        for value in [r#""1""#, r#""{""#, "null", "[-1,1.5,true,18446744073709551615]"] {
            let json = format!(r#"[{{"$serde_json::private::RawValue":{value},"b":{{}}}}]"#);
            for spelling in [json.clone(), json.replace('$', r"\u0024")] {
                assert_eq!(parse(spelling.as_bytes()).unwrap().to_string(), json);
            }
        }
        assert!(parse(b"{} {}").is_err());
    }

    #[test]
    fn deep_value_is_rejected_or_recognizably_cut() {
        for (levels, is_deep) in [(120, false), (121, true), (10_000, true)] {
            let json = "[".repeat(levels) + &"]".repeat(levels);
            let mut reader = serde_json::Deserializer::from_str(&json);
            let read = ValueSeed::CUTTING.deserialize(&mut reader).unwrap().to_string();
            assert_eq!((is_cut(read.as_bytes()), read != json), (is_deep, is_deep));
            assert_eq!(parse(json.as_bytes()).is_err(), levels > 127);
        }
    }
}
