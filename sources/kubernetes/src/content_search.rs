//! Prepares a Kubernetes object for a search of its contents.

use point::items::document::SecretDisplay;
use serde_json::{Value, json};

use crate::objects::json_fields;
use crate::objects::object_diff::LAST_APPLIED;
use crate::restore::rules::helm_record::HelmRecord;

/// Converts the displayed form of an object to the one that is searched.
pub fn make_searchable(object: &mut Value, secrets: SecretDisplay) {
    if secrets != SecretDisplay::Revealed {
        // It can name an image that the object no longer has. A leaked password in it still matters.
        let pointer = format!("/metadata/annotations/{}", LAST_APPLIED.replace('/', "~1"));
        json_fields::remove(object, &pointer);
        return;
    }
    if let Some(texts) = object.as_object_mut().and_then(|it| it.remove("stringData")) {
        json_patch::merge(object, &json!({"data": texts}));
    }
    if let Some(record) = HelmRecord::decode(&json!({"data": object["data"]})) {
        object["data"]["release"] = record.release;
    }
}
