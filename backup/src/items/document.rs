//! The content of one backed-up item in a form for display, with its secret values hidden unless
//! they are requested. Performs no I/O.

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

use bundle::Item;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::diff::fields::diff_values;
use crate::diff::{DiffContext, ItemPlaintext, RenderedChange, diff_contents, text_of};

/// The placeholder of [`SecretDisplay::Masked`].
pub const MASK: &str = "(hidden)";

/// How secret values are displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretDisplay {
    /// As a fixed placeholder.
    Masked,
    /// As a placeholder that shows only whether two values are equal. For diffs.
    Fingerprinted,
    Revealed,
}

impl SecretDisplay {
    /// Returns the text that replaces a secret value, or `None` if secrets are revealed.
    fn placeholder(self, value: &[u8]) -> Option<String> {
        match self {
            Self::Masked => Some(MASK.to_owned()),
            Self::Fingerprinted => Some(format!("(hidden {})", fingerprint(value))),
            Self::Revealed => None,
        }
    }

    /// Replaces a secret value with its placeholder.
    pub fn hide(self, value: &mut Value) {
        if let Some(placeholder) = self.placeholder(value.to_string().as_bytes()) {
            *value = placeholder.into();
        }
    }

    /// Like [`Self::hide`], but keeps the top-level field names of an object.
    pub fn hide_fields(self, value: &mut Value) {
        match value {
            Value::Object(fields) => fields.values_mut().for_each(|value| self.hide(value)),
            value => self.hide(value),
        }
    }
}

/// Hashes a value with a per-process salt, so that it cannot be looked up in a password table.
fn fingerprint(value: &[u8]) -> String {
    static SALT: OnceLock<u64> = OnceLock::new();
    let salt = SALT.get_or_init(|| RandomState::new().hash_one("salt"));
    hex::encode(&Sha256::new().chain_update(salt.to_le_bytes()).chain_update(value).finalize()[..4])
}

/// The displayable content of an item.
#[derive(Debug, PartialEq, Eq)]
pub enum DocumentBody {
    Fields(Value),
    Text(String),
    /// Describes an item without text, such as a directory or a binary file.
    Description(String),
    /// The reason why the content was not read.
    Unavailable(String),
}

impl DocumentBody {
    /// Compares two versions, each `None` if the item is absent. The note of the result is set if a
    /// version was not read.
    pub fn diff(versions: [Option<&Self>; 2]) -> RenderedChange {
        let [old, new] = versions.map(|body| match body {
            Some(Self::Fields(fields)) => Some(Some(fields)),
            Some(_) => None,
            None => Some(None),
        });
        if let (Some(old), Some(new)) = (old, new) {
            let mut lines = Vec::new();
            diff_values("", [old, new], &mut lines);
            return RenderedChange::of(lines);
        }
        let texts = versions.map(|body| match body {
            Some(Self::Fields(fields)) => Ok(format!("{fields:#}")),
            Some(Self::Text(text)) => Ok(text.clone()),
            Some(Self::Description(text)) => Ok(format!("[{text}]")),
            Some(Self::Unavailable(reason)) => Err(reason),
            None => Ok(String::new()),
        });
        match texts {
            [Ok(old), Ok(new)] => diff_contents(old.as_bytes(), new.as_bytes()),
            [Err(reason), _] | [_, Err(reason)] => {
                RenderedChange { note: Some(reason.clone()), ..RenderedChange::default() }
            }
        }
    }
}

/// An item's content for display.
#[derive(Debug, PartialEq, Eq)]
pub struct ItemDocument {
    pub body: DocumentBody,
    /// Whether the item has secret values, regardless of how they are displayed.
    pub has_secrets: bool,
}

impl ItemDocument {
    /// Creates the document of an item whose content was not read.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self { body: DocumentBody::Unavailable(reason.into()), has_secrets: false }
    }

    /// Creates the document of unstructured content, which is either entirely secret or public.
    pub fn of_bytes(content: &[u8], is_secret: bool, secrets: SecretDisplay) -> Self {
        let placeholder = secrets.placeholder(content).filter(|_| is_secret);
        let body = match placeholder.or_else(|| text_of(content).map(str::to_owned)) {
            Some(text) => DocumentBody::Text(text),
            None if secrets == SecretDisplay::Masked => {
                DocumentBody::Description("binary content".to_owned())
            }
            None => DocumentBody::Description(format!("binary content ({})", fingerprint(content))),
        };
        Self { body, has_secrets: is_secret }
    }
}

/// An item with its decrypted content.
pub struct DecryptedItem {
    pub item: Item,
    /// Empty for a record, whose value is inside a snapshot.
    pub content: ItemPlaintext,
    /// Whether the item is stored as a key.
    pub is_key: bool,
}

/// Builds the documents of one source kind's items.
#[derive(Debug)]
pub struct DocumentRenderer {
    /// Returns whether this renderer handles an item, given the root record of its source.
    pub handles: fn(&Item, Option<&Item>) -> bool,
    /// Files of the same source that rendering needs.
    pub context_files: &'static [&'static str],
    /// Returns one document for each of the items, which belong to one source.
    pub render: fn(&[DecryptedItem], &DiffContext, SecretDisplay) -> Vec<ItemDocument>,
}
