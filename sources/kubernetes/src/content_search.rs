//! Prepares a Kubernetes object for a search of its contents.

use std::io::Read;

use backup::items::document::SecretDisplay;
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::read::GzDecoder;
use serde_json::{Value, json};

use crate::objects::json_fields;
use crate::objects::object_diff::LAST_APPLIED;
use crate::restore::rules::helm_record::HelmRecord;

/// The most that is read of a compressed value, which is itself at most 1 MiB.
const UNPACKED_BYTES_MAX: u64 = 64 << 20;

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
    // Prometheus Operator, for example, compresses a configuration that has passwords.
    for field in ["data", "binaryData"] {
        for (_, value) in object.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten()
        {
            if let Some(text) = value.as_str().and_then(gunzip) {
                *value = text.into();
            }
        }
    }
}

fn gunzip(encoded: &str) -> Option<String> {
    let (packed, mut bytes) = (BASE64_STANDARD.decode(encoded).ok()?, Vec::new());
    GzDecoder::new(&packed[..]).take(UNPACKED_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
