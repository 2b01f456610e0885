//! Reads, validates, compares and converts local NeuVector exports, without contacting any server.

pub mod convert;
pub mod diff;

use std::path::{Path, PathBuf};

use backup::text::escape::{self, plain};
use neuvector_format::{
    Export, ExportStatus, ExportValidation, FieldDecryptError, FieldDecryptor, endpoint,
};
use proto_types::Code;
use source_neuvector::{SavedExport, read_secret};

use crate::backup::formats::archive::is_within;
use crate::{Error, Observer, Result};

/// Reads the exports in `files` and the store Secrets in `keys` that decrypt them. Without `keys`,
/// uses the Secrets that were restored with the exports.
pub fn open<const N: usize>(
    files: [&Path; N],
    keys: &[PathBuf],
) -> Result<([Export; N], FieldDecryptor)> {
    let saved =
        files.into_iter().map(SavedExport::read).collect::<std::result::Result<Vec<_>, _>>()?;
    let named =
        keys.iter().map(|file| read_secret(file)).collect::<std::result::Result<Vec<_>, _>>()?;
    let beside =
        saved.iter().filter(|_| named.is_empty()).filter_map(|saved| saved.secret.as_ref());
    let opener = FieldDecryptor::of(named.iter().chain(beside));
    let exports: Vec<Export> = saved.into_iter().map(|saved| saved.export).collect();
    let lost = |_| {
        Error::new(
            Code::Internal,
            "the number of NeuVector exports that were read differs from the number of input \
             files",
        )
    };
    Ok((exports.try_into().map_err(lost)?, opener))
}

/// Returns a predicate for the keys at or below `name`. Fails if none of the exports has such a
/// key.
pub fn key_filter(
    name: Option<&str>,
    exports: &[&Export],
) -> Result<impl Fn(&str) -> bool + use<>> {
    let is_all = |name: &&str| endpoint::PREFIX.starts_with(name.trim_matches('/'));
    let name = name.filter(|name| !is_all(name));
    let meant = name.map(endpoint::resolve_name);
    let is_chosen = move |key: &str| {
        let is_it = |folder: &String| is_within(key.as_bytes(), folder);
        meant.as_ref().is_none_or(|meant| meant.iter().any(is_it))
    };
    let mut keys = exports.iter().flat_map(|export| export.pairs.keys());
    match name.filter(|_| !keys.any(|key| is_chosen(key))) {
        Some(name) => {
            Err(Error::new(Code::NothingMatches, format!("{name} not found in the export"))
                .with_remedy("run `strongroom neuvector list FILE` to list the keys"))
        }
        None => Ok(is_chosen),
    }
}

/// Warns if an export is incomplete.
pub fn warn_if_incomplete(export: &Export, file: &Path, observer: &dyn Observer) {
    let lacking = export.missing_endpoints();
    if !lacking.is_empty() {
        let (file, lacking) = (escape::path(file), lacking.join(", "));
        observer.warn(&format!("{file} is incomplete: it has no keys for {lacking}"));
    }
}

/// Fails unless the export is intact.
pub fn require_intact(file: &Path, verdict: &ExportValidation) -> Result<()> {
    let example = |is_it: fn(&FieldDecryptError) -> bool| {
        let first = verdict
            .undecryptable_fields()
            .find(|(_, failure)| is_it(failure))
            .or(verdict.undecryptable_fields().next());
        first.map(|(field, reason)| (format!("{} {}: {reason}", field.key, field.pointer), reason))
    };
    let (code, message, remedy) = match verdict.state() {
        ExportStatus::Whole => return Ok(()),
        ExportStatus::Incomplete => (
            Code::Partial,
            format!("is incomplete: it has no keys for {}", verdict.lacking.join(", ")),
            "create a new export. A controller that times out on a lock omits an endpoint but \
             still reports success. Importing this file would delete the omitted configuration",
        ),
        ExportStatus::Damaged => (
            Code::Damaged,
            format!(
                "is damaged: {}",
                example(|failure| *failure == FieldDecryptError::Wrapped)
                    .map(|(message, _)| message)
                    .unwrap_or_default()
            ),
            "use an export from before the store Secret was replaced, or re-enter the affected \
             secrets",
        ),
        ExportStatus::Unopened => {
            let (message, reason) =
                example(|failure| *failure != FieldDecryptError::OtherBuild).unzip();
            (
                if matches!(reason, Some(FieldDecryptError::KeyMissing(_))) {
                    Code::KeyMissing
                } else {
                    Code::WrongKey
                },
                format!("cannot be decrypted with these keys: {}", message.unwrap_or_default()),
                "pass the store Secret of the same installation, from the time of the export or \
                 later. Every installation numbers its first key 1, so a matching number does \
                 not mean a matching key",
            )
        }
    };
    Err(Error::new(code, format!("{} {}", escape::path(file), plain(&message))).with_remedy(remedy))
}
