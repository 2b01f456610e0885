//! Reads and writes YAML in the dialect of Kubernetes tools, with line numbers in errors.

mod documents;
mod writer;

use std::fmt::Display;
use std::path::Path;

use proto::input_file::InputLimit;
use serde::de::DeserializeOwned;
use serde_saphyr::Spanned;

pub(crate) use self::documents::parse_documents;
pub(crate) use self::writer::{format, needs_escape};

/// A YAML file cannot be read or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct YamlFileError(pub(crate) String);

impl YamlFileError {
    pub(crate) fn at<T>(node: &Spanned<T>, problem: impl Display) -> Self {
        Self(format!("line {}: {problem}", node.referenced.line()))
    }
}

pub(crate) fn read(path: &Path) -> Result<String, YamlFileError> {
    let text =
        InputLimit::CONFIG.read_text(path).map_err(|error| YamlFileError(error.to_string()))?;
    Ok(text.to_string())
}

/// Parses one document. As in Kubernetes, `0644` is an octal number.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, YamlFileError> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| YamlFileError(error.to_string()))
}
