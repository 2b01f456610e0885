//! Checks that an export is complete and that all of its encrypted fields can be decrypted.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{EncryptedField, Export, FieldDecryptError, FieldDecryptor, FieldEncryption};

/// The most severe validation result for an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExportStatus {
    /// Nothing is known to be missing, and the available keys, if any, decrypt all fields encrypted
    /// with a store Secret.
    Whole,
    /// Endpoints are missing.
    Incomplete,
    /// Some fields are unusable with any key.
    Damaged,
    /// Some keys are missing or wrong.
    Unopened,
}

/// The result of validating an export.
#[derive(Debug)]
pub struct ExportValidation {
    /// See [`Export::missing_endpoints`].
    pub lacking: Vec<&'static str>,
    /// Every encrypted field, with its decryption error if it has one.
    pub fields: Vec<(EncryptedField, Option<FieldDecryptError>)>,
    has_keys: bool,
}

impl ExportValidation {
    /// Validates an export, trying to decrypt every field.
    pub fn of(export: &Export, opener: &mut FieldDecryptor) -> Self {
        let fields = EncryptedField::all(export);
        opener.prepare(&fields);
        let tried = |field: EncryptedField| {
            let failure = opener.open(&field).err();
            (field, failure)
        };
        let fields = fields.into_iter().map(tried).collect();
        Self { lacking: export.missing_endpoints(), fields, has_keys: !opener.is_empty() }
    }

    /// Returns the fields that could not be decrypted.
    pub fn undecryptable_fields(
        &self,
    ) -> impl Iterator<Item = (&EncryptedField, FieldDecryptError)> {
        self.fields.iter().filter_map(|(field, failure)| Some((field, (*failure)?)))
    }

    /// Returns, for each store Secret key number, how many fields use the key and how many of them
    /// it decrypts.
    pub fn by_key(&self) -> BTreeMap<u32, (usize, usize)> {
        let mut counts = BTreeMap::<u32, (usize, usize)>::new();
        for (field, failure) in &self.fields {
            if let FieldEncryption::Key(number) = field.encryption {
                let (all, open) = counts.entry(number).or_default();
                *all += 1;
                *open += usize::from(matches!(failure, None | Some(FieldDecryptError::Wrapped)));
            }
        }
        counts
    }

    /// Returns the number of fields encrypted with the vendor's hard-coded key.
    pub fn fixed_key_field_count(&self) -> usize {
        self.fields.iter().filter(|(field, _)| field.encryption == FieldEncryption::Fixed).count()
    }

    /// Returns whether any field is unusable. This includes a field that fails with a key that
    /// decrypts other fields.
    pub fn is_damaged(&self) -> bool {
        let by_key = self.by_key();
        self.undecryptable_fields().any(|(_, failure)| match failure {
            FieldDecryptError::Wrapped | FieldDecryptError::Malformed => true,
            FieldDecryptError::WrongKey(number) => {
                by_key.get(&number).is_some_and(|(_, open)| *open > 0)
            }
            FieldDecryptError::KeyMissing(_) | FieldDecryptError::OtherBuild => false,
        })
    }

    /// Returns whether a store Secret key is unavailable or decrypts none of its fields.
    pub fn lacks_a_key(&self) -> bool {
        self.by_key().values().any(|(_, open)| *open == 0)
    }

    /// Returns the overall result.
    pub fn state(&self) -> ExportStatus {
        match self.lacking[..] {
            _ if self.is_damaged() => ExportStatus::Damaged,
            [_, ..] => ExportStatus::Incomplete,
            [] if self.has_keys && self.lacks_a_key() => ExportStatus::Unopened,
            [] => ExportStatus::Whole,
        }
    }
}
