//! Validates backed-up Kubernetes objects in a drill: each must parse, and be the object that its
//! path names.

use backup::restore::contents;
use backup::source::{ValidationError, ValidationInput, ValidationResult};
use bundle::ItemKind;
use proto_types::{Code, DrillDepth};
use serde_json::Value;

use crate::objects::name::ObjectName;

/// Approximate size of the objects that are held in memory at once.
const BATCH_BYTES: u64 = 16 << 20;

pub(crate) async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    let (mut batches, mut bytes) = (vec![Vec::new()], 0);
    for (index, item) in input.items() {
        if item.kind != ItemKind::Object {
            continue;
        }
        if bytes >= BATCH_BYTES {
            batches.push(Vec::new());
            bytes = 0;
        }
        bytes += item.size;
        batches.last_mut().into_iter().for_each(|batch| batch.push(index));
    }
    for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
        let (contents, manifest) =
            (contents(input.backup, &batch).await?, input.backup.manifest().clone());
        let invalid = input.backup.env().blocking("parse objects", move || {
            batch.into_iter().find(|index| {
                let path = &manifest.items[*index].key.path;
                !contents.get(index).is_some_and(|content| is_object_at(path, content))
            })
        });
        let invalid = invalid.await.map_err(|error| ValidationError::new(Code::Internal, error))?;
        if let Some(index) = invalid {
            let message = format!("item {index} of the backup is not a valid Kubernetes object");
            return Err(ValidationError::new(Code::Damaged, message));
        }
    }
    Ok(DrillDepth::Validate)
}

fn is_object_at(path: &[u8], content: &[u8]) -> bool {
    let object: Value = backup::json::parse(content).unwrap_or_default();
    ObjectName::parse(path).is_some_and(|name| {
        object["apiVersion"].is_string()
            && object["kind"] == name.kind.kind
            && object["metadata"]["name"] == name.name
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_must_parse_and_match_its_path() {
        let secret = br#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}}"#;
        assert!(is_object_at(b"core/Secret/shop/db", secret));
        assert!(!is_object_at(b"core/Secret/shop/db", &secret[..40]));
        for path in ["core/Secret/shop/other", "core/ConfigMap/shop/db", "db"] {
            assert!(!is_object_at(path.as_bytes(), secret), "{path}");
        }
    }
}
