//! Converts an export between the two formats that NeuVector restores from.

use std::path::{Path, PathBuf};

use backup::text::escape;
use neuvector_format::{ADVISORY, Export, ExportValidation, VERSION_FILE};
use proto_types::Code;
use serde::Serialize;

use super::{open, require_intact};
use crate::files::private;
use crate::files::staging::StagingDir;
use crate::{Error, Result};

/// A converted export.
#[derive(Serialize)]
pub struct NeuVectorWriteView {
    pub to: String,
    pub keys: usize,
    /// The key numbers that the store Secret must contain.
    pub needs_keys: Vec<u32>,
    /// Whether the available keys decrypted every field.
    pub opened: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advisory: Option<&'static str>,
}

/// Writes the files that controllers load from their persistent volume into the directory `to`. The
/// export must have all sections and be intact, unless `force` is set.
pub fn split(file: &Path, to: &Path, keys: &[PathBuf], force: bool) -> Result<NeuVectorWriteView> {
    let (export, view) = load(file, to, keys, force)?;
    if !export.header.has_all() && !force {
        let message = format!(
            "{} does not have all sections, so the controllers would start with a partial \
             configuration",
            escape::path(file)
        );
        return Err(Error::new(Code::Partial, message)
            .with_remedy("export all sections, or pass --as-it-is to write it anyway"));
    }
    // Write the version file last. Controllers that find it treat any missing file as empty.
    let staging = StagingDir::begin(to, VERSION_FILE)?;
    for (name, text) in export.volume() {
        private::create(&staging.path().join(name), text.as_bytes())?;
    }
    staging.finish()?;
    Ok(view)
}

/// Creates the file `to`, which the NeuVector console can import. The export must be intact, unless
/// `force` is set.
pub fn join(file: &Path, to: &Path, keys: &[PathBuf], force: bool) -> Result<NeuVectorWriteView> {
    let (export, view) = load(file, to, keys, force)?;
    private::create(to, &export.gzip())?;
    Ok(view)
}

fn load(
    file: &Path,
    to: &Path,
    keys: &[PathBuf],
    force: bool,
) -> Result<(Export, NeuVectorWriteView)> {
    let ([export], mut opener) = open([file], keys)?;
    let verdict = ExportValidation::of(&export, &mut opener);
    if !force {
        require_intact(file, &verdict)
            .map_err(|error| error.and_remedy("pass --as-it-is to write it anyway"))?;
    }
    let view = NeuVectorWriteView {
        to: escape::path(to),
        keys: export.pairs.len(),
        needs_keys: verdict.by_key().into_keys().collect(),
        opened: verdict.undecryptable_fields().next().is_none(),
        advisory: (!export.header.has_own_key()).then_some(ADVISORY),
    };
    Ok((export, view))
}
