//! Prepares Kubernetes objects for display, and hides the values of Secrets and other keys.

use backup::items::document::{
    DecryptedItem, DocumentBody, DocumentRenderer, ItemDocument, SecretDisplay,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use bundle::ItemKind;
use serde_json::{Map, Value};

use super::managed_fields;
use super::name::ObjectName;
use super::object_diff::public_fields;

pub(crate) static RENDERER: DocumentRenderer = DocumentRenderer {
    handles: |item, _| item.kind == ItemKind::Object,
    context_files: &[],
    render: |items, _, secrets| items.iter().map(|item| document(item, secrets)).collect(),
};

fn document(stored: &DecryptedItem, secrets: SecretDisplay) -> ItemDocument {
    let object = backup::json::parse(&stored.content).ok().filter(Value::is_object);
    let Some((name, mut object)) = ObjectName::parse(&stored.item.key.path).zip(object) else {
        return ItemDocument::of_bytes(&stored.content, true, secrets);
    };
    managed_fields::take(&mut object);
    let public = public_fields(&name, stored.is_key);
    if let Some(public) = public {
        hide_values(&mut object, public, secrets);
    }
    if secrets == SecretDisplay::Revealed && name.kind.is("", "Secret") {
        decode_data(&mut object);
    }
    ItemDocument { body: DocumentBody::Fields(object), has_secrets: public.is_some() }
}

/// Hides the annotations, and every value outside the `public` fields.
pub(crate) fn hide_values(object: &mut Value, public: &[&str], secrets: SecretDisplay) {
    if let Some(annotations) = object.pointer_mut("/metadata/annotations") {
        secrets.hide_fields(annotations);
    }
    let fields = object.as_object_mut().into_iter().flatten();
    let hidden = fields.filter(|(name, _)| !public.contains(&name.as_str()));
    hidden.for_each(|(_, value)| secrets.hide_fields(value));
}

/// Moves the text values of a Secret from `data` to `stringData`, where they are readable.
fn decode_data(secret: &mut Value) {
    let Some(Value::Object(data)) = secret.as_object_mut().and_then(|it| it.remove("data")) else {
        return;
    };
    let (mut binary, mut texts) = (Map::new(), Map::new());
    for (key, value) in data {
        let bytes = value.as_str().and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
        match bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
            Some(text) => texts.insert(key, text.into()),
            None => binary.insert(key, value),
        };
    }
    for (field, values) in [("data", binary), ("stringData", texts)] {
        if !values.is_empty() {
            secret[field] = values.into();
        }
    }
}
