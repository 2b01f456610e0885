//! Validates a backed-up NeuVector in a drill: the export must be complete, and the store Secret in
//! the backup must decrypt its fields.

use std::collections::BTreeMap;

use backup::restore::contents;
use backup::source::{ValidationError, ValidationInput, ValidationResult};
use neuvector_format::{ExportValidation, FieldDecryptError, FieldDecryptor};
use proto_types::{Code, DrillDepth};
use source_http::blocking;

use super::items::{NeuVectorBackup, NeuVectorInstallation};

pub(super) async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    let items = input.items();
    if !items.iter().any(|(_, item)| NeuVectorInstallation::of(item).is_some()) {
        return Ok(DrillDepth::Validate);
    }
    let indexes: Vec<usize> = items.iter().map(|(index, _)| *index).collect();
    let mut contents = contents(input.backup, &indexes).await?;
    let mut files = BTreeMap::new();
    for (index, item) in items {
        let path = String::from_utf8_lossy(&item.key.path).into_owned();
        files.insert(path, contents.remove(&index).unwrap_or_default());
    }
    let backup = NeuVectorBackup::of_files(&files)
        .ok_or_else(|| ValidationError::new(Code::Damaged, "cannot parse the export"))?;
    blocking(move || validate_export(&backup)).await
}

fn validate_export(backup: &NeuVectorBackup) -> ValidationResult {
    let result = ExportValidation::of(&backup.export, &mut FieldDecryptor::of(&backup.secret));
    let errors: Vec<FieldDecryptError> = result.undecryptable_fields().map(|it| it.1).collect();
    let (code, message) = if result.is_damaged() {
        (Code::Damaged, "encrypted fields of the export are damaged")
    } else if errors.iter().any(|error| matches!(error, FieldDecryptError::KeyMissing(_))) {
        (Code::KeyMissing, "the backup lacks a store Secret key that the export needs")
    } else if result.lacks_a_key() {
        (Code::WrongKey, "the store Secret in the backup does not decrypt the export")
    } else if !result.lacking.is_empty() {
        (Code::Partial, "the export lacks endpoints")
    } else if errors.is_empty() {
        return Ok(DrillDepth::Validate);
    } else {
        // The remaining fields need a key that is compiled into another build of NeuVector.
        return Ok(DrillDepth::Decrypt);
    };
    Err(ValidationError::new(code, message))
}
