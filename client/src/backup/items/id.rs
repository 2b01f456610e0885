//! Identifies an item in ASCII text, although its path can contain any bytes.

use std::fmt;

use bundle::ItemKey;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use proto_types::Code;

use crate::Error;

const PATH_ESCAPES: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
const SOURCE_ESCAPES: &AsciiSet = &PATH_ESCAPES.add(b'/');

/// The source and path of an item. Its text form is `SOURCE/PATH`, percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemId(ItemKey);

impl ItemId {
    /// Creates the ID of the item at `path` in `source`.
    pub fn new(source: &str, path: &[u8]) -> Self {
        Self(ItemKey { source: source.to_owned(), path: path.to_vec() })
    }

    /// Parses the text form. Any text is accepted, but need not name an existing item.
    pub fn parse(text: &str) -> Self {
        let (source, path) = text.split_once('/').unwrap_or((text, ""));
        let path: Vec<u8> = percent_decode_str(path).collect();
        Self::new(&percent_decode_str(source).decode_utf8_lossy(), &path)
    }

    /// Returns the path for display, or the source's name for its root.
    pub fn name(&self) -> String {
        match self.0.path.is_empty() {
            true => self.0.source.clone(),
            false => String::from_utf8_lossy(&self.0.path).into_owned(),
        }
    }

    pub(crate) const fn key(&self) -> &ItemKey {
        &self.0
    }

    pub(crate) fn not_found(&self, place: &str) -> Error {
        Error::new(Code::NothingMatches, format!("{} is not in {place}", self.name()))
            .with_remedy("search the backup for the item's name, or choose another backup")
    }
}

impl fmt::Display for ItemId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = percent_encode(self.0.source.as_bytes(), SOURCE_ESCAPES);
        write!(formatter, "{source}/{}", percent_encode(&self.0.path, PATH_ESCAPES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_the_text_form() {
        for byte in 0..=u8::MAX {
            let id = ItemId::new("a/ü%41", &[byte, b'4', b'1', b'/', byte]);
            assert!(id.to_string().bytes().all(|byte| byte.is_ascii_graphic()));
            assert_eq!(ItemId::parse(&id.to_string()), id);
        }
    }
}
