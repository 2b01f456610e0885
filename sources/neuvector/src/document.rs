//! Prepares NeuVector keys for display. As in diffs, only policy keys and known settings are public.

use backup::items::document::{
    DecryptedItem, DocumentBody, DocumentRenderer, ItemDocument, SecretDisplay,
};
use neuvector_format::{EncryptedField, endpoint, is_public_field};
use serde_json::Value;

use super::diff::DIFF_RENDERER;
use super::items::key_of;

pub(super) static RENDERER: DocumentRenderer = DocumentRenderer {
    handles: DIFF_RENDERER.knows,
    context_files: &[],
    render: |items, _, secrets| items.iter().map(|item| document(item, secrets)).collect(),
};

fn document(stored: &DecryptedItem, secrets: SecretDisplay) -> ItemDocument {
    let (key, text) =
        (key_of(&stored.item).unwrap_or_default(), String::from_utf8_lossy(&stored.content));
    let Ok(mut value) = serde_json::from_str::<Value>(&text) else {
        return ItemDocument::of_bytes(&stored.content, true, secrets);
    };
    let is_public = !stored.is_key
        && endpoint::of_key(&key).is_some_and(|it| it.has_no_secrets())
        && EncryptedField::within(&key, &text).is_empty();
    match &mut value {
        _ if is_public => {}
        Value::Object(fields) => {
            let hidden = fields.iter_mut().filter(|(name, _)| !is_public_field(&key, name));
            hidden.for_each(|(_, value)| secrets.hide(value));
        }
        value => secrets.hide(value),
    }
    ItemDocument { body: DocumentBody::Fields(value), has_secrets: !is_public }
}
