//! Minimal stand-in for `cli::error`, used by the symlinked CLI sources.

use std::fmt;

use proto_types::Code;

/// An error code and message.
#[derive(Debug)]
pub struct CliError(Code, String);

/// The result of a CLI command.
pub type Result<T> = std::result::Result<T, CliError>;

impl CliError {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self(code, message.into())
    }
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }
    #[must_use]
    pub fn with_remedy(self, _: impl Into<String>) -> Self {
        self
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.1)
    }
}
