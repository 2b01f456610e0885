//! Reads strongroom's TOML config files. Unknown keys are rejected, and errors include the file,
//! line, key and a remedy.

use std::path::Path;

use backup::text::escape;
use proto::input_file::InputLimit;
use proto_types::Code;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

/// Reads a config file into `T`, which must deny unknown fields.
///
/// # Errors
/// Returns `INVALID_CONFIG` with the file name and, if known, the line and key.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = InputLimit::CONFIG.read_text(path).map_err(|error| {
        Error::new(
            Code::InvalidConfig,
            format!("cannot read the config file {}: {error}", escape::path(path)),
        )
    })?;
    toml::from_str(&text).map_err(|error| {
        let line = error.span().map(|span| {
            let end = span.start.min(text.len());
            text.as_bytes()[..end].iter().filter(|byte| **byte == b'\n').count() + 1
        });
        // Some `toml` messages end with a newline and a list. Collapse them into one line.
        let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
        let place = match line {
            Some(line) => format!("{} line {line}", escape::path(path)),
            None => escape::path(path),
        };
        Error::new(Code::InvalidConfig, format!("{place}: {message}"))
            .with_remedy(remedy(&message))
            .with_key_suggestion()
    })
}

fn remedy(message: &str) -> &'static str {
    if message.contains("unknown field") {
        "remove the key or correct its name"
    } else if message.contains("missing field") {
        "add the key"
    } else if message.contains("invalid type") {
        "set the key to a value of the expected type"
    } else {
        "correct the line; the file must be valid TOML"
    }
}
